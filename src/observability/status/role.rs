//! A connector's role and state, as `/status` and the metrics name them.

use crate::observability::reports::State;

/// Whether a connector in this process holds its replication slot, or stands by for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotRole {
    /// The connector runs in this process and, if it is a source, holds its replication slot.
    Active,
    /// Another process holds the replication slot, and this process waits to take over.
    Standby,
    /// The connector is neither active nor a standby: it is starting, retrying, reconciling,
    /// stopped, or paused without its slot.
    None,
}

impl SlotRole {
    pub(crate) fn of(state: &State) -> Self {
        match state {
            State::Snapshotting | State::Streaming | State::Paused | State::Stopping => {
                SlotRole::Active
            }
            State::Standby { .. } => SlotRole::Standby,
            State::Starting
            | State::Reconciling
            | State::PausedWithoutSlot
            | State::Retrying { .. }
            | State::Stopped { .. } => SlotRole::None,
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            SlotRole::Active => "active",
            SlotRole::Standby => "standby",
            SlotRole::None => "none",
        }
    }
}

pub(crate) fn state_label(state: &State) -> &'static str {
    match state {
        State::Starting => "starting",
        State::Standby { .. } => "standby",
        State::Snapshotting => "snapshotting",
        State::Streaming => "streaming",
        State::Paused | State::PausedWithoutSlot => "paused",
        State::Reconciling => "reconciling",
        State::Retrying { .. } => "retrying",
        State::Stopping => "stopping",
        State::Stopped { .. } => "stopped",
    }
}
