//! Which bytes a table's key can have today. It learns that by passing a made-up row through the chain.
//!
//! With Avro schema ids in headers, an earlier key whose bytes are also valid in the new schema does not count
//! as old, and is not deleted.

use std::time::Duration;

use super::decoder::key_parts;
use super::encoder::{Encoder, Image};
use super::json::Members;
use crate::avro::Schema;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{Converter, SourceConnector};
use crate::postgres::row::{Cell, OwnedTuple};
use crate::records::{RecordBuilder, raw_topic};
use crate::registry::Resolver;
use crate::source::incremental::Plan;

/// The value of each text or integer column in the made-up key.
const SAMPLE: &str = "1";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum RegistryAccess {
    ReadOnly,
    /// As the connector has it. A registry that rejects the new schemas must do so before the first tombstone.
    Configured,
}

/// Of a table, or of one of its merged partitions.
pub(super) struct KeyShape {
    encoding: Encoding,
    /// The text by which each decoded key names the connector and the table.
    owner: Option<String>,
    /// Its keys consist of their columns' texts, so one that Postgres does not spell that way cannot occur.
    pub(super) is_plain: bool,
}

enum Encoding {
    /// What precedes the payload, and a sample of the payload.
    Json {
        schema: Vec<u8>,
        payload: String,
    },
    /// An Avro schema id, or the field name that `StringConverter` writes.
    Prefix(Vec<u8>),
    /// Avro with the schema id in a header.
    Datum(Schema),
    /// No record has today's Avro schema, because the registry lacks it.
    Unregistered,
    Length(usize),
}

impl KeyShape {
    /// # Errors
    /// `Config` if the table's rows cannot be published.
    pub(super) async fn probe(
        connector: &SourceConnector,
        plan: &Plan,
        access: RegistryAccess,
    ) -> Result<Self, Failure> {
        let mut encoder = Encoder::new(connector, plan)?;
        let plain = encoder.builder.column_traits(plan.relation.oid).plain_keys;
        let row = OwnedTuple::from_cells((0..plan.relation.columns.len()).map(|at| {
            if plain.contains(&at) {
                Cell::Text(SAMPLE.as_bytes())
            } else {
                Cell::Null
            }
        }));
        let image = Image::Read(row.as_tuple());
        let record = encoder.convert(image).await?.map_err(unpublishable)?;
        let schema = encoder.key_schema(&record);
        let decoded = encoder.decode(record)?.key.unwrap_or_default();
        let text = String::from_utf8_lossy(&decoded).into_owned();
        let converter = &connector.routing.converters.key;
        let has_bare_datum = converter.avro().is_some_and(|it| it.framing.headers);
        let encoding = match (schema, published_key(connector, plan, image, access).await?) {
            (Some(schema), _) if has_bare_datum => Encoding::Datum(schema),
            (_, Some(bytes)) => Encoding::of_sample(converter, &bytes, &text),
            (_, None) => Encoding::Unregistered,
        };
        let parts = key_parts(converter, &decoded).unwrap_or_default();
        let has_only_columns =
            parts.len() == plan.key.len() && parts.iter().all(|it| it.text == SAMPLE);
        let topic = raw_topic(connector, &plan.relation.name);
        let mut owners = [format!("\"{topic}\""), format!("={topic}")].into_iter();
        Ok(Self {
            encoding,
            owner: owners.find(|it| text.contains(it.as_str())),
            is_plain: has_only_columns && plain.len() == plan.key.len() && !has_bare_datum,
        })
    }

    /// `false` only if no row can have a key with these `bytes`.
    pub(super) fn admits(&self, bytes: &[u8], decoded: &[u8]) -> bool {
        match &self.encoding {
            Encoding::Json { schema, payload } => {
                before_payload(bytes, decoded) == schema.as_slice()
                    && have_same_types(payload, &String::from_utf8_lossy(decoded))
            }
            Encoding::Prefix(prefix) => bytes.starts_with(prefix),
            Encoding::Datum(schema) => schema.decode(bytes).is_ok(),
            Encoding::Unregistered => false,
            Encoding::Length(length) => bytes.len() == *length,
        }
    }

    /// Whether today's keys name their connector and table, and this one does not.
    pub(super) fn has_other_owner(&self, decoded: &[u8]) -> bool {
        self.owner
            .as_deref()
            .is_some_and(|own| !String::from_utf8_lossy(decoded).contains(own))
    }
}

impl Encoding {
    fn of_sample(converter: &Converter, bytes: &[u8], decoded: &str) -> Self {
        let prefix = |length: usize| Self::Prefix(bytes.iter().copied().take(length).collect());
        match converter {
            Converter::Json(_) => Self::Json {
                schema: before_payload(bytes, decoded.as_bytes()).to_vec(),
                payload: decoded.to_owned(),
            },
            Converter::Avro(options) => prefix(1 + options.framing.id_bytes),
            Converter::String if decoded.starts_with("Struct{") => {
                prefix(decoded.find('=').map_or(0, |at| at + 1))
            }
            Converter::Short | Converter::Integer | Converter::Long => Self::Length(bytes.len()),
            _ => prefix(0),
        }
    }
}

/// The key as Kafka would get it; `None` if its schema is not registered yet.
async fn published_key(
    connector: &SourceConnector,
    plan: &Plan,
    image: Image<'_>,
    access: RegistryAccess,
) -> Result<Option<Vec<u8>>, Failure> {
    let mut connector = connector.clone();
    connector.routing.transaction_topic = None;
    let converters = &mut connector.routing.converters;
    let mut resolver = match access {
        RegistryAccess::Configured => Resolver::new(converters),
        RegistryAccess::ReadOnly => {
            // The value's Avro schema may not be registered yet.
            converters.value = Converter::json(false);
            Resolver::read_only(converters, Duration::ZERO)
        }
    };
    let mut builder = RecordBuilder::new(&connector, "");
    builder.bind_resolved(&plan.relation, &plan.resolved)?;
    let (item, details) = image.event(&plan.relation);
    let converted = match resolver
        .change_records_of(&mut builder, &item, &details, 0)
        .await
    {
        Err(failure)
            if access == RegistryAccess::ReadOnly && failure.code() == LogCode::SchemaMissing =>
        {
            return Ok(None);
        }
        // The row has been encoded locally, so only the lookup can have rejected it.
        Ok(Err(_)) if access == RegistryAccess::ReadOnly => return Ok(None),
        converted => converted?,
    };
    let mut records = converted.map_err(|it| unpublishable(it.reason))?.records;
    let key = records.pop().and_then(|it| it.record.key);
    Ok(Some(key.unwrap_or_default().into_owned()))
}

fn unpublishable(cause: String) -> Failure {
    Failure::config(format!("its rows cannot be published: {cause}"))
}

/// Empty without a schema. With one, only a closing brace follows the payload.
fn before_payload<'b>(bytes: &'b [u8], payload: &[u8]) -> &'b [u8] {
    &bytes[..bytes.len().saturating_sub(payload.len() + 1)]
}

/// Whether two JSON texts have the same members in the same order, with the same types. Null fits each type.
fn have_same_types(sample: &str, other: &str) -> bool {
    if let Some(Members(sample)) = Members::parse(sample)
        && let Some(Members(other)) = Members::parse(other)
    {
        let mut pairs = sample.iter().zip(&other);
        return sample.len() == other.len()
            && pairs.all(|(one, other)| one.0 == other.0 && have_same_types(one.1, other.1));
    }
    let json_type = |text: &str| match text.bytes().next()? {
        b'n' => None,
        b'"' => Some("string"),
        b'{' => Some("object"),
        b'[' => Some("array"),
        b't' | b'f' => Some("boolean"),
        _ => Some("number"),
    };
    json_type(sample)
        .zip(json_type(other))
        .is_none_or(|(one, other)| one == other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::changes::json::SchemaRemover;

    fn shape(encoding: Encoding) -> KeyShape {
        KeyShape {
            encoding,
            owner: Some("\"a.public.t\"".to_owned()),
            is_plain: false,
        }
    }

    #[test]
    fn only_another_schema_name_order_or_type_makes_a_key_old() {
        let json = Converter::json(true);
        let long = r#"{"schema":{"type":"int64"},"payload":1}"#;
        for (converter, sample, key, is_admitted) in [
            (&json, r#"{"id":1}"#, r#"{"id":-20}"#, true),
            (&json, r#"{"id":null}"#, r#"{"id":"a"}"#, true),
            (&json, r#"{"id":"1"}"#, r#"{"id":1}"#, false),
            (&json, r#"{"a":1,"b":1}"#, r#"{"a":1}"#, false),
            (&json, r#"{"a":1,"b":1}"#, r#"{"b":1,"a":1}"#, false),
            (
                &json,
                long,
                r#"{"schema":{"type":"int64"},"payload":20}"#,
                true,
            ),
            (
                &json,
                long,
                r#"{"schema":{"type":"int32"},"payload":1}"#,
                false,
            ),
            (&json, long, "1", false),
            (&Converter::String, "Struct{id=1}", "Struct{id=a}", true),
            (&Converter::String, "Struct{id=1}", "Struct{id2=1}", false),
            (&Converter::String, "1", "a", true),
            (&Converter::Long, "12345678", "1234", false),
        ] {
            let [sampled, decoded] = [sample, key].map(|it| SchemaRemover::default().payload(it));
            let shape = shape(Encoding::of_sample(converter, sample.as_bytes(), sampled));
            assert_eq!(
                shape.admits(key.as_bytes(), decoded.as_bytes()),
                is_admitted,
                "{sample} {key}"
            );
        }
    }

    #[test]
    fn a_bare_datum_is_old_only_if_todays_schema_cannot_read_it() {
        let text = shape(Encoding::Datum(Schema::parse("\"string\"", &[]).unwrap()));
        assert!(!text.admits(&[2], b"1"));
        // The integer 0 has the bytes of the empty string.
        assert!(text.admits(&[0], b"0"));
    }

    #[test]
    fn a_key_field_tells_connectors_apart() {
        let shape = shape(Encoding::Unregistered);
        assert!(!shape.has_other_owner(br#"{"id":1,"shard":"a.public.t"}"#));
        assert!(shape.has_other_owner(br#"{"id":1,"shard":"ba.public.t"}"#));
    }
}
