//! The current condition of each connector, and the health checks and `/status` that follow from it.

pub(super) mod actions;
pub(super) mod board;
pub(super) mod change_events;
pub(super) mod comparisons;
pub(super) mod concerns;
mod delivery_progress;
pub(super) mod document;
#[cfg(test)]
pub(super) mod examples;
pub(super) mod health;
mod history;
pub(super) mod lasting;
pub(super) mod marking;
pub(super) mod marks;
pub(super) mod problems;
pub(super) mod proof;
pub(super) mod recent;
pub(super) mod reconciliation;
pub(super) mod remedies;
pub(super) mod role;
pub(super) mod run;
pub(super) mod servers;
pub(super) mod sink;
pub(super) mod source;
pub(super) mod source_board;
pub(super) mod stalls;
mod unresolved;
