//! Writes the log, and changes its levels at runtime.

pub(super) mod codes;
pub(super) mod console;
pub(super) mod format;
pub(super) mod loggers;
pub(super) mod queue;
pub(super) mod subscriber;
mod targets;
