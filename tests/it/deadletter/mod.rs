//! Poison events and the dead-letter queue.

mod checkpoint;
mod pending;
pub(crate) mod poison;
mod queue;
