//! Apicurio's registry API, versions 2 and 3.
//!
//! Apicurio's converter reuses one global id for equal schemas on several topics, while walpost uses each artifact's
//! own id. In front of a key, that id takes part in choosing the partition.

use serde_json::{Value, json};

use super::transport::{Transport, unexpected};
use super::{Document, Location};
use crate::avro::frame::SchemaId;
use crate::avro::{Schema, Subject};
use crate::common::error::Failure;
use crate::config::{AvroConverter, IdKind, RegistryApi, SchemaSelection};
use crate::outbound::http_client::encode_component;

const JSON: (&str, &str) = ("content-type", "application/json");

/// The id of `schema` in `subject`, registering it if the options ask for that.
pub(super) async fn id_of(
    transport: &mut Transport,
    options: &AvroConverter,
    subject: &Subject,
    schema: &str,
) -> Result<Option<u64>, Failure> {
    let (group, artifact) = coordinates(subject);
    let artifacts = format!("/groups/{group}/artifacts");
    let metadata = match (options.api, &options.selection) {
        (RegistryApi::ApicurioV3, SchemaSelection::Register) => {
            let content = json!({"content": schema, "contentType": JSON.1, "references": []});
            let body = json!({"artifactId": subject.name, "artifactType": "AVRO", "firstVersion": {"content": content}});
            let path = format!("{artifacts}?ifExists=FIND_OR_CREATE_VERSION&canonical=false");
            let created = transport.post(&path, &[JSON], body.to_string()).await?;
            created.map(|created| created["version"].clone())
        }
        (RegistryApi::ApicurioV3, _) => {
            let path = format!(
                "/search/versions?groupId={group}&artifactId={artifact}&artifactType=AVRO&canonical=true"
            );
            let found = transport.post(&path, &[JSON], schema.to_owned()).await?;
            found.and_then(|found| found["versions"].get(0).cloned())
        }
        (_, SchemaSelection::Register) => {
            let path = format!("{artifacts}?ifExists=RETURN_OR_UPDATE&canonical=false");
            let headers = [
                JSON,
                ("X-Registry-ArtifactId", &subject.name),
                ("X-Registry-ArtifactType", "AVRO"),
            ];
            transport.post(&path, &headers, schema.to_owned()).await?
        }
        _ => {
            let path = format!("{artifacts}/{artifact}/meta?canonical=true");
            transport.post(&path, &[JSON], schema.to_owned()).await?
        }
    };
    metadata
        .map(|metadata| id_in(&metadata, options.framing.id))
        .transpose()
}

pub(super) async fn fetch(
    transport: &mut Transport,
    options: &AvroConverter,
    location: &Location,
) -> Result<Option<Document>, Failure> {
    let (kind, id) = match location {
        Location::Id(SchemaId::Number(kind, id), _) if i64::try_from(*id).is_ok() => (*kind, *id),
        Location::Id(..) => return Ok(None),
        Location::Version(subject, version) => {
            let path = metadata_path(options.api, subject, version.as_deref());
            let Some(metadata) = transport.get(&path).await? else {
                return Ok(None);
            };
            (options.framing.id, id_in(&metadata, options.framing.id)?)
        }
    };
    let path = format!("/ids/{}s/{id}", id_name(kind));
    let Some(schema) = transport.get(&path).await? else {
        return Ok(None);
    };
    let text = schema.to_string();
    let mut references = Vec::new();
    // References cost another request, which older registries do not serve.
    if Schema::parse(&text, &[]).is_err() {
        let listed = transport
            .get(&format!("{path}/references"))
            .await?
            .unwrap_or_default();
        let listed = listed.as_array().ok_or_else(unexpected)?.iter();
        references = listed
            .map(reference)
            .collect::<Option<_>>()
            .ok_or_else(unexpected)?;
    }
    Ok(Some(Document {
        id,
        text,
        references,
    }))
}

fn metadata_path(api: RegistryApi, subject: &Subject, version: Option<&str>) -> String {
    let (group, artifact) = coordinates(subject);
    let base = format!("/groups/{group}/artifacts/{artifact}");
    match (api, version.map(encode_component)) {
        (RegistryApi::ApicurioV3, Some(version)) => format!("{base}/versions/{version}"),
        (RegistryApi::ApicurioV3, None) => format!("{base}/versions/branch=latest"),
        (_, Some(version)) => format!("{base}/versions/{version}/meta"),
        (_, None) => format!("{base}/meta"),
    }
}

fn coordinates(subject: &Subject) -> (String, String) {
    (
        encode_component(subject.group.as_deref().unwrap_or("default")),
        encode_component(&subject.name),
    )
}

fn id_name(kind: IdKind) -> &'static str {
    match kind {
        IdKind::Global => "globalId",
        IdKind::Content => "contentId",
    }
}

fn id_in(metadata: &Value, kind: IdKind) -> Result<u64, Failure> {
    metadata[id_name(kind)].as_u64().ok_or_else(unexpected)
}

fn reference(json: &Value) -> Option<Location> {
    let text = |name: &str| json[name].as_str().map(str::to_owned);
    let subject = Subject {
        group: text("groupId"),
        name: text("artifactId")?,
    };
    Some(Location::Version(subject, text("version")))
}
