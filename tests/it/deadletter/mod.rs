//! Poison events and the dead-letter queue.

mod pending;
pub(crate) mod poison;
mod queue;
