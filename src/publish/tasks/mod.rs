//! Periodic work beside the stream. It never advances an offset.
//!
//! [`AttemptTasks`] runs `heartbeat`, the check of the `publication` and a replica's `timeline` for one attempt.
//! `slot_monitor` also runs between attempts.

pub(super) mod heartbeat;
pub(super) mod publication;
pub(super) mod slot_monitor;
mod timeline;
