//! Operations on offsets, dead-letter queues and preconditions, for sources and sinks.
//!
//! The CLI and the REST API both call this module and only format its results.

pub(crate) mod check;
pub(crate) mod dlq;
pub(crate) mod offsets;
mod validate;

pub use check::{Finding, check};
pub use validate::validate;

use crate::config::{Config, Connector};
use crate::error::Failure;

/// The connector of a configuration that must contain exactly one.
pub(crate) fn single(config: &Config) -> Result<&Connector, Failure> {
    match config.connectors.as_slice() {
        [connector] => Ok(connector),
        _ => Err(Failure::config("specify exactly one connector file")),
    }
}
