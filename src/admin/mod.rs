//! Operations on offsets, dead-letter queues and preconditions, for sources and sinks.
//!
//! The CLI and the REST API both call this module and only format its results.

pub(crate) mod check;
pub(crate) mod check_broker;
mod check_database;
mod check_topics;
pub(crate) mod dlq;
pub(crate) mod locate;
mod newer_records;
pub(crate) mod offsets;
pub(crate) mod partitioner;
pub(crate) mod recover;
mod skipped;
mod validate;
pub(crate) mod verify;

pub use check::Finding;
pub(crate) use validate::validate;

use crate::config::internal::{Config, Connector, SourceConnector};
use crate::error::Failure;

/// The connector of a configuration that must contain exactly one.
pub(crate) fn single(config: &Config) -> Result<&Connector, Failure> {
    match config.connectors.as_slice() {
        [connector] => Ok(connector),
        _ => Err(Failure::config("specify exactly one connector file")),
    }
}

/// The connector of a configuration that must contain exactly one source.
pub(crate) fn single_source<'c>(
    config: &'c Config,
    command: &str,
) -> Result<&'c SourceConnector, Failure> {
    match single(config)? {
        Connector::Source(source) => Ok(source),
        other => Err(Failure::config(format!(
            "{}: {command} needs a source connector",
            other.origin()
        ))),
    }
}
