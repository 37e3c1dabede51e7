//! Logical messages of `walpost_emit` (`sql/message.sql`).
//!
//! Debezium's decoding makes their payload a struct, which `StringConverter` prints as `Struct{…}`.
//! Where a struct is of no use, the payload is instead read like a `jsonb` column.
//!
//! The message itself keeps its payload as a JSON value, which Debezium and `JsonConverter` need.
//! Other messages keep Debezium's bytes.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use serde::Deserialize;
use serde_json::value::RawValue;

use super::schema::{Field, Kind, Schema};
use super::transform;
use super::value::{Struct, Value};
use crate::config::{Converter, SchemaSelection, SourceConnector, TransformKind};

const PAYLOAD: &str = "payload";

static SCHEMA: LazyLock<Arc<Schema>> = LazyLock::new(|| {
    let field = |name: &str, schema| Field {
        name: name.into(),
        schema: Arc::new(schema),
    };
    let texts = ["id", "type", "aggregateid", "aggregatetype"];
    let mut fields = Vec::from(texts.map(|name| field(name, Schema::optional(Kind::String))));
    let json = Schema::logical(Kind::String, "io.debezium.data.Json");
    fields.push(field(PAYLOAD, json.or_null()));
    Arc::new(Schema::optional(Kind::Struct(fields)))
});

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Message<'t> {
    id: String,
    r#type: String,
    aggregateid: String,
    aggregatetype: String,
    #[serde(borrow)]
    payload: &'t RawValue,
    /// Tells SQL's NULL from JSON's. Older versions of the function do not write it.
    walpost_tombstone: Option<bool>,
}

/// How the payload of an emitted message enters the chain of transforms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PayloadForm {
    /// With an inferred schema, as in Debezium.
    Struct,
    Text,
    /// As text, unless a transform then fails because it needs the payload's members.
    TextIfPossible,
}

/// The form for messages with this raw topic. `StringConverter` and a registered Avro schema need the
/// payload's text; other converters work on the struct.
pub(super) fn payload_form(connector: &SourceConnector, topic: &str) -> PayloadForm {
    let chain = &connector.routing.transforms;
    let router = transform::router_for(connector, Cow::Borrowed(topic), Vec::new());
    let Some(router) = router.ok().filter(|it| it.options.payload == PAYLOAD) else {
        return PayloadForm::Struct;
    };
    let converter = match &connector.routing.converters.value {
        Converter::BinaryData(Some(delegate)) => delegate,
        converter => converter,
    };
    let transforms_value = chain
        .iter()
        .any(|it| matches!(&it.kind, TransformKind::Fields(fields) if !fields.of_key));
    use SchemaSelection::{Lookup, Register};
    match converter {
        Converter::String if transforms_value => PayloadForm::TextIfPossible,
        Converter::String => PayloadForm::Text,
        Converter::Avro(avro)
            if router.options.expand.is_some() && !matches!(avro.selection, Register | Lookup) =>
        {
            PayloadForm::Text
        }
        _ => PayloadForm::Struct,
    }
}

/// The members of a message, with the payload as text. `None` if `walpost_emit` did not write it.
pub(super) fn decode(text: &str) -> Option<Struct<'static>> {
    let message: Message<'_> = serde_json::from_str(text).ok()?;
    let payload = message.payload.get();
    if message.walpost_tombstone.is_none() {
        // The older function is known by its UUID and `jsonb`'s order of members. Applications may
        // rely on it to publish a string without quotes, and null as a tombstone.
        let start = format!(
            r#"{{"id": "{}", "type": "#,
            uuid::Uuid::try_parse(&message.id).ok()?
        );
        if !text.starts_with(&start) || payload.starts_with(['"', 'n']) {
            return None;
        }
    }
    let string = |text: String| Value::String(Cow::Owned(text));
    Some(Struct {
        schema: Arc::clone(&SCHEMA),
        values: vec![
            string(message.id),
            string(message.r#type),
            string(message.aggregateid),
            string(message.aggregatetype),
            match message.walpost_tombstone {
                Some(true) => Value::Null,
                _ => string(quoted_document(payload).unwrap_or_else(|| payload.to_owned())),
            },
        ],
    })
}

/// The JSON object or array inside a JSON string. With the older function, this was the way to
/// publish JSON instead of `Struct{…}`, so it must survive installing the current one.
fn quoted_document(payload: &str) -> Option<String> {
    if !payload.starts_with('"') {
        return None;
    }
    let text: String = serde_json::from_str(payload).ok()?;
    let is_document = serde_json::from_str::<&RawValue>(&text)
        .is_ok_and(|json| json.get().starts_with(['{', '[']));
    is_document.then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_string_that_holds_an_object_or_array_loses_its_quotes() {
        for (payload, unquoted) in [
            (r#""{\"plan\":\"dbl\"}""#, Some(r#"{"plan":"dbl"}"#)),
            (r#""[{\"a\":1}]""#, Some(r#"[{"a":1}]"#)),
            (r#""[draft] paid""#, None),
            (r#""{name} paid""#, None),
            (r#""{} and more""#, None),
            (r#""12""#, None),
            (r#"{"a": "{}"}"#, None),
        ] {
            let message = format!(
                r#"{{"id":"1","type":"T","aggregateid":"k","aggregatetype":"o","payload":{payload},"walpost_tombstone":false}}"#
            );
            let expected = Value::String(unquoted.unwrap_or(payload).into());
            assert_eq!(decode(&message).unwrap().values[4], expected);
        }
    }
}
