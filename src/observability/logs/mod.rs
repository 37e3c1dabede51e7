//! Writes the log, and changes its levels at runtime.

pub(super) mod codes;
pub(super) mod console;
pub(super) mod format;
pub(super) mod loggers;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod panic_tests;
pub(super) mod queue;
pub(super) mod subscriber;
