//! Operations on offsets, dead-letter queues and preconditions, for sources and sinks.
//!
//! The CLI and the REST API both call this module and only format its results.

pub(crate) mod advice;
pub(crate) mod check;
mod check_changes;
mod check_database;
pub(crate) mod check_order;
pub(crate) mod check_snapshot;
mod check_topics;
pub(crate) mod dlq;
pub(crate) mod findings;
pub(crate) mod load;
pub(crate) mod locate;
pub(crate) mod named_keys;
mod newer_records;
mod offset_change;
pub(crate) mod offsets;
pub(crate) mod recover;
pub(crate) mod resend;
pub(crate) mod shell;
mod skipped;
mod validate;
pub(crate) mod verify;

pub use check::Finding;
pub(crate) use validate::validate;
