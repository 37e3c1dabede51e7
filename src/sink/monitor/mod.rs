//! Watches a sink's lag, stalls and group offsets, beside its tasks.

mod group_monitor;
pub(super) mod lag_monitor;
pub(super) mod progress;
