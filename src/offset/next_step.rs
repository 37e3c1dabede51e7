//! The one step that a stop at a gap advises. The runbook has the alternatives.

use std::fmt;

use super::{MUST_VERIFY, Mode};
use crate::common::losses;
use crate::common::lsn::Lsn;

const RUNBOOK: &str = "docs/troubleshooting.md#gaps-exit-code-3";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Return to the slot that the offset names.
    UseSlot(String),
    Recover,
    Snapshot,
    ResetOffset,
    /// Let the stream deliver the events that an automatic recovery would skip.
    DisableRecovery,
    /// Continue at the slot's confirmed LSN.
    SetOffset(Lsn),
    ForceRecovery,
}

impl NextStep {
    /// The step, what it cannot restore, and where to find other ways.
    pub(crate) fn advice(&self, mode: Mode) -> String {
        let caveat = match (self, mode) {
            (Self::UseSlot(_), _) => "it exists, and retains the undelivered events",
            (_, Mode::ChangeEvents) => MUST_VERIFY,
            (Self::DisableRecovery, _) => "a recovery would skip them",
            (Self::SetOffset(_), _) => {
                "that skips the gap, and the command says how to publish its remaining rows"
            }
            (Self::ForceRecovery, _) => "that accepts the loss of all other undelivered events",
            (Self::Recover | Self::Snapshot | Self::ResetOffset, _) => losses::OF_DELETED_ROWS,
        };
        format!("{self}; {caveat}; see {RUNBOOK}")
    }
}

impl fmt::Display for NextStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UseSlot(name) => write!(f, "return to that slot with slot.name={name}"),
            Self::Recover => f.write_str("publish the rows that Kafka lacks with \"walpost recover\""),
            Self::Snapshot => f.write_str("publish the current rows with snapshot.mode=when_needed"),
            Self::ResetOffset => f.write_str(
                "run \"walpost offsets reset\", after which a start takes a snapshot if it has to create the slot",
            ),
            Self::DisableRecovery => f.write_str("first deliver the events in the slot, with offset.gap.strategy=stop"),
            Self::SetOffset(lsn) => write!(f, "keep the events in the slot with \"walpost offsets set FILE {lsn}\""),
            Self::ForceRecovery => f.write_str("publish the rows that exist with \"walpost recover --force\""),
        }
    }
}
