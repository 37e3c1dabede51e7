//! Watches a sink's lag, stalls and group offsets, beside its tasks.

pub(super) mod after_failure;
mod group_monitor;
pub(super) mod lag_monitor;
pub(super) mod progress;
