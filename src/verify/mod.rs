//! Compares Postgres with a source's topics, for `walpost verify`. It publishes nothing.
//!
//! `outbox` looks for the record of each outbox row. Background verification, recovery, marking, `locate` and
//! `resend` use the same comparison. `changes` compares the topics of change events with their tables.

pub(crate) mod changes;
pub(crate) mod outbox;
