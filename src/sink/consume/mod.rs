//! The Kafka side of a sink: `group` is a task's consumer, `assignment` buffers its records, and `event` decodes them.

pub(super) mod assignment;
pub(super) mod event;
pub(super) mod group;
mod membership;
pub(super) mod needs;
pub(super) mod offset_client;
pub(super) mod original;
pub(super) mod resent;
mod topics;
