//! What a record has in place of a TOAST value that its update has left unchanged.

use super::event::PLACEHOLDER;
use crate::support::Connector;

/// These injected bugs of incremental snapshots are hidden by updates that wait for their values, and are complete.
const BUGS_BESIDE_PLACEHOLDERS: [&str; 2] = ["drop-chunk-row", "trust-stream"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Omitted {
    /// The default: walpost reads it from the table, and marks the record if that is not the update's own.
    Read,
    /// The file sets `unavailable.value.placeholder`, and consumers keep their earlier value.
    Placeholder,
}

impl Omitted {
    pub(super) fn of_act(number: u64, environment: &[(&str, &str)]) -> Self {
        let is_needed = environment
            .iter()
            .any(|(_, bug)| BUGS_BESIDE_PLACEHOLDERS.contains(bug));
        if is_needed || number % 16 == 14 {
            Self::Placeholder
        } else {
            Self::Read
        }
    }

    pub(super) fn configure(self, connector: Connector) -> Connector {
        match self {
            Self::Read => connector,
            Self::Placeholder => connector.set("unavailable.value.placeholder", PLACEHOLDER),
        }
    }
}
