//! Operations on offsets, dead-letter queues and preconditions, for sources and sinks.
//!
//! The CLI and the REST API both call this module and only format its results.

pub(crate) mod check;
pub(crate) mod dlq;
pub(crate) mod load;
pub(crate) mod locate;
pub(crate) mod named_keys;
mod newer_records;
pub(crate) mod offsets;
pub(crate) mod recover;
pub(crate) mod resend;
mod validate;
pub(crate) mod verify;

pub(crate) use validate::validate;
