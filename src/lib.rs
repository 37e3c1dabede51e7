//! walpost moves committed outbox rows from Postgres to Kafka.
//!
//! A straight pipe: [`source`] turns one replication slot into committed rows; [`outbox`] turns a
//! row into a Kafka record or a poison verdict; [`producer`] produces records in order and says which
//! prefix Kafka has acknowledged; [`offset`] makes that prefix survive a restart; only then is the
//! slot told. [`publish`] alone knows all four.

mod admin;
pub mod avro;
mod background;
mod backoff;
mod check_result;
mod cli;
pub mod cluster;
pub mod commands;
mod compat;
pub mod config;
mod control;
pub mod credentials;
pub mod deadletter;
pub mod dry_run;
pub mod error;
mod event_id;
mod file;
pub mod fleet;
pub mod foreign;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod herder;
pub mod http;
mod http_client;
mod kafka;
#[doc(hidden)] // public for its fuzz target
pub mod keystore;
pub mod lsn;
mod mark;
pub mod observability;
pub mod offset;
pub mod outbox;
pub mod postgres;
pub mod producer;
pub mod publish;
pub mod reconcile;
pub mod record;
mod recovery;
#[doc(hidden)] // public for its fuzz target
pub mod redact;
mod registry;
#[cfg(feature = "sabotage")]
mod sabotage;
mod shell;
mod sink;
pub mod source;
pub mod state;
mod systemd;
mod tls;
pub mod traces;
pub mod worker;

#[doc(hidden)] // public for the binary
pub use cli::main;

// The test kit refers to this crate by name.
#[cfg(test)]
extern crate self as walpost;
#[cfg(test)]
#[path = "../tests/support/servers.rs"]
mod test_support;
