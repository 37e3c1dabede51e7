//! Confluent's registry API.

use serde_json::{Value, json};

use super::transport::{Transport, not_avro, unexpected};
use super::{Document, Location};
use crate::avro::Subject;
use crate::avro::frame::SchemaId;
use crate::config::{AvroConverter, SchemaSelection};
use crate::error::Failure;
use crate::http_client::encode_component;

const CONTENT_TYPE: (&str, &str) = ("content-type", "application/vnd.schemaregistry.v1+json");

/// The id of `schema` in `subject`, registering it if the options ask for that.
pub(super) async fn id_of(
    transport: &mut Transport,
    options: &AvroConverter,
    subject: &Subject,
    schema: &str,
) -> Result<Option<u64>, Failure> {
    let action = if options.selection == SchemaSelection::Register {
        "/versions"
    } else {
        ""
    };
    let path = format!(
        "/subjects/{}{action}?normalize={}",
        encode_component(&subject.name),
        options.normalize
    );
    let found = transport
        .post(
            &path,
            &[CONTENT_TYPE],
            json!({ "schema": schema }).to_string(),
        )
        .await?;
    found
        .map(|found| found["id"].as_u64().ok_or_else(unexpected))
        .transpose()
}

pub(super) async fn fetch(
    transport: &mut Transport,
    location: &Location,
) -> Result<Option<Document>, Failure> {
    let (path, id) = match location {
        // Ids are Java ints; a larger one would get a generic 404.
        Location::Id(SchemaId::Number(_, id)) if i32::try_from(*id).is_err() => return Ok(None),
        Location::Id(SchemaId::Number(_, id)) => (format!("/schemas/ids/{id}"), Some(*id)),
        // GUIDs are only read, which needs no number.
        Location::Id(SchemaId::Guid(guid)) => (format!("/schemas/guids/{guid}"), Some(0)),
        Location::Version(subject, version) => {
            let version = version.as_deref().unwrap_or("latest");
            (
                format!(
                    "/subjects/{}/versions/{version}",
                    encode_component(&subject.name)
                ),
                None,
            )
        }
    };
    let Some(found) = transport.get(&path).await? else {
        return Ok(None);
    };
    if found["schemaType"]
        .as_str()
        .is_some_and(|kind| kind != "AVRO")
    {
        return Err(not_avro());
    }
    // Ignoring rules would publish fields unencrypted, or apply them encrypted.
    let has_rules = |kind: &str| found["ruleSet"][kind].get(0).is_some();
    if has_rules("domainRules") || has_rules("encodingRules") {
        return Err(Failure::config(
            "the schema has data contract rules, which are not supported",
        ));
    }
    let references = found["references"].as_array().into_iter().flatten();
    Ok(Some(Document {
        id: id.or(found["id"].as_u64()).ok_or_else(unexpected)?,
        text: found["schema"].as_str().ok_or_else(unexpected)?.to_owned(),
        references: references
            .map(reference)
            .collect::<Option<_>>()
            .ok_or_else(unexpected)?,
    }))
}

fn reference(json: &Value) -> Option<Location> {
    let subject = Subject {
        group: None,
        name: json["subject"].as_str()?.to_owned(),
    };
    Some(Location::Version(
        subject,
        Some(json["version"].as_i64()?.to_string()),
    ))
}
