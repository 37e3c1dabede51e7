//! Poison events and the dead-letter queue.

pub(crate) mod poison;
mod queue;
