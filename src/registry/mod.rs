//! Schema registry clients: ids for the records of a source, schemas for those of a sink.
//!
//! Only a verdict of the registry on one schema is poison. Anything else, such as a proxy's error
//! page, says nothing about the event.
//!
//! `records` encodes with cached schema ids. On a miss it returns the unwritten parts, and the record is held
//! as for an unknown topic while the id is fetched. A sink likewise stops polling at a record with an unknown
//! id.

mod apicurio;
mod auth;
mod client;
mod confluent;
mod ids;
mod reader;
mod resolver;
mod spelling;
mod transport;

pub(crate) use reader::Reader;
pub(crate) use resolver::Resolver;

use std::time::Duration;

use crate::avro::Subject;
use crate::avro::frame::SchemaId;
use crate::common::error::{Class, Failure};
use crate::config::Converters;

/// How long startup waits to learn whether the credentials work.
const STARTUP_PROBE: Duration = Duration::from_secs(3);

/// Identifies a registered schema.
#[derive(Debug, Clone, PartialEq)]
enum Location {
    /// The subject selects Confluent's context.
    Id(SchemaId, Option<String>),
    /// `None` is the latest version.
    Version(Subject, Option<String>),
}

/// A schema as the registry stores it.
struct Document {
    id: u64,
    text: String,
    references: Vec<Location>,
}

/// Contacts the registry of each Avro converter, without changing it.
pub(crate) async fn check(converters: &Converters) -> Vec<Result<String, Failure>> {
    let mut outcomes = Vec::new();
    for options in [converters.key.avro(), converters.value.avro()]
        .into_iter()
        .flatten()
    {
        let probed = client::Client::new(options).probe().await;
        outcomes.push(probed.map(|()| format!("{} is reachable", options.registry.property)));
    }
    outcomes
}

/// Reports wrong credentials or certificates at startup, since the first event may be hours away.
/// An outage does not prevent the start.
pub(crate) async fn verify_access(converters: &Converters) -> Result<(), Failure> {
    let outcomes = tokio::time::timeout(STARTUP_PROBE, Box::pin(check(converters))).await;
    let mut failures = outcomes
        .unwrap_or_default()
        .into_iter()
        .filter_map(Result::err);
    failures
        .find(|failure| failure.class() == Class::Config)
        .map_or(Ok(()), Err)
}
