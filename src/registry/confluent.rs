//! Confluent's registry API.

use serde_json::{Value, json};

use super::transport::{Transport, not_avro, unexpected};
use super::{Document, Location};
use crate::avro::Subject;
use crate::avro::frame::SchemaId;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{AvroConverter, SchemaSelection};
use crate::outbound::http_client::encode_component;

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
        .map(|found| {
            // The registry adds the subject's default rules, and those of the previous version.
            reject_rules(&found)?;
            found["id"].as_u64().ok_or_else(unexpected)
        })
        .transpose()
}

pub(super) async fn versions(
    transport: &mut Transport,
    subject: &Subject,
) -> Result<Vec<u64>, Failure> {
    let path = format!("/subjects/{}/versions", encode_component(&subject.name));
    let listed = transport.get(&path).await?.unwrap_or_else(|| json!([]));
    let mut versions: Vec<u64> = serde_json::from_value(listed).map_err(|_| unexpected())?;
    versions.sort_unstable();
    Ok(versions)
}

pub(super) async fn fetch(
    transport: &mut Transport,
    location: &Location,
) -> Result<Option<Document>, Failure> {
    let (found, id) = match location {
        // Ids are Java ints; a larger one would get a generic 404.
        Location::Id(SchemaId::Number(_, id), _) if i32::try_from(*id).is_err() => return Ok(None),
        Location::Id(SchemaId::Number(_, id), subject) => {
            (by_id(transport, *id, subject.as_deref()).await?, Some(*id))
        }
        // GUIDs are only read, which needs no number.
        Location::Id(SchemaId::Guid(guid), _) => (
            transport.get(&format!("/schemas/guids/{guid}")).await?,
            Some(0),
        ),
        Location::Version(subject, version) => {
            let versions = format!("/subjects/{}/versions", encode_component(&subject.name));
            let path = match version {
                // A reference stays valid after a soft delete of its version.
                Some(version) => format!("{versions}/{version}?deleted=true"),
                None => format!("{versions}/latest"),
            };
            (transport.get(&path).await?, None)
        }
    };
    found.map(|found| document(&found, id)).transpose()
}

async fn by_id(
    transport: &mut Transport,
    id: u64,
    subject: Option<&str>,
) -> Result<Option<Value>, Failure> {
    let path = format!("/schemas/ids/{id}");
    if let Some(subject) = subject {
        let scoped = format!("{path}?subject={}", encode_component(subject));
        if let Some(found) = transport.get(&scoped).await? {
            return Ok(Some(found));
        }
    }
    // Confluent falls back to the default context by itself. A compatible registry may not.
    transport.get(&path).await
}

fn document(found: &Value, id: Option<u64>) -> Result<Document, Failure> {
    if found["schemaType"]
        .as_str()
        .is_some_and(|kind| kind != "AVRO")
    {
        return Err(not_avro());
    }
    reject_rules(found)?;
    let context = context(found["subject"].as_str().unwrap_or_default());
    let references = found["references"].as_array().into_iter().flatten();
    Ok(Document {
        id: id.or(found["id"].as_u64()).ok_or_else(unexpected)?,
        text: found["schema"].as_str().ok_or_else(unexpected)?.to_owned(),
        references: references
            .map(|json| reference(json, context))
            .collect::<Option<_>>()
            .ok_or_else(unexpected)?,
    })
}

/// Ignoring rules would publish fields unencrypted, or apply them encrypted.
fn reject_rules(found: &Value) -> Result<(), Failure> {
    let mut rules = ["domainRules", "encodingRules"]
        .into_iter()
        .filter_map(|kind| found["ruleSet"][kind].as_array())
        .flatten();
    if rules.any(|rule| rule["disabled"] != true) {
        Err(
            Failure::config("the schema has data contract rules, which are not supported")
                .coded(LogCode::SchemaUnsupported),
        )
    } else {
        Ok(())
    }
}

/// The `:.name:` in front of a subject; empty if it has none.
fn context(subject: &str) -> &str {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    end.map_or("", |end| &subject[..end + ":.:".len()])
}

/// A reference without a context of its own is in that of the referring schema.
fn reference(json: &Value, parent_context: &str) -> Option<Location> {
    let name = json["subject"].as_str()?;
    let subject = Subject {
        group: None,
        name: match context(name) {
            "" => format!("{parent_context}{name}"),
            _ => name.to_owned(),
        },
    };
    Some(Location::Version(
        subject,
        Some(json["version"].as_i64()?.to_string()),
    ))
}
