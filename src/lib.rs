//! walpost publishes outbox rows or change events from Postgres to Kafka, and applies events to read models.
//!
//! - A *source* (`publish`) streams a Postgres replication slot to Kafka, in one of two modes.
//!   - With an *outbox*, each row becomes the record of Debezium's Outbox Event Router. `verify` checks
//!     that Kafka has these events, and recovers them from the table if the slot is lost.
//!   - With *change events*, the inserts, updates and deletes of ordinary tables become Debezium's envelopes.
//!     Incremental snapshots publish a table's rows again while the stream continues, and `verify` compares
//!     the topics with the tables.
//! - A *sink* applies each event from Kafka once to a read model in Postgres, through an inbox table.
//! - A *reconciliation* (`reconcile`) compares business rows, events and the read model.
//!
//! A `worker` runs any number of these connectors, and serves metrics, a web UI and Kafka Connect's
//! REST API. `cli` has the operations that run once.
//!
//! In a source, `source` decodes the slot's rows, `records` turns each into a record, and `producer`
//! sends the records in order. `offset` stores the LSN that Kafka has acknowledged, and only then is
//! the slot confirmed. See `docs/architecture.md`.
//!
//! The crate is a program, not a library. It exposes only [`main`], and hidden entry points for its own
//! tests, benchmarks and fuzz targets.

// A module imports only from its own and earlier layers, and never in a cycle.
// `tests/it/manual/layers.rs` reads the layers from the comments below.

// Layer 1, foundation: shared types, and the configuration.
mod common;
mod config;

// Layer 2, protocols: how to talk to other systems.
mod avro;
mod kafka;
mod observability;
mod outbound;
mod postgres;

// Layer 3, stages: the steps from a row to its stored offset.
mod deadletter;
mod offset;
mod producer;
mod records;
mod registry;
mod source;

// Layer 4, connectors: the three types, and a source's start, marking, recovery and verification.
mod mark;
mod publish;
mod reconcile;
mod sink;
mod start;
mod verify;

// Layer 5, operations: what an operator asks for, through the CLI or the REST API.
mod admin;
mod dry_run;

// Layer 6, interfaces: the server, the command line, and the entry points of tests.
mod cli;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
#[doc(hidden)]
pub mod testing;
mod worker;

pub use cli::main;

// The test kit refers to this crate by name.
#[cfg(test)]
extern crate self as walpost;
// It starts servers in ways that only Linux has, so other systems skip the tests that use it.
#[cfg(test)]
#[cfg(target_os = "linux")]
#[path = "../tests/support/servers.rs"]
mod test_support;
