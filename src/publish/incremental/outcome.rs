//! What a request has done, for the client that has sent it or for the log.

use crate::common::log::{LogCode, warn};
use crate::observability::SnapshotReceipt;

const OUTBOX: &str = "a snapshot would repeat the events of this outbox out of order; to accept that, give its exact name";

const WITHHELD: &str =
    "this table has lost what hid its values; to publish them, give its exact name";

const NO_MATCH: &str = "no table that is selected and published matches it";

#[derive(Default)]
pub(super) struct Outcome {
    /// The tables whose snapshots were queued or stopped.
    pub(super) tables: Vec<String>,
    pub(super) refusals: Vec<Refusal>,
}

/// Why a part of a request starts no snapshot.
pub(super) enum Refusal {
    /// This outbox table matches only as a regular expression.
    Outbox(String),
    /// The same for a table that has lost a restriction.
    Withheld(String),
    /// The snapshot has failed at once, and the queue has logged that; or named keys are refused.
    Failed { table: String, cause: String },
    /// This expression matches no table.
    Unmatched(String),
}

impl Outcome {
    pub(super) fn into_receipt(self) -> SnapshotReceipt {
        let refused = self.refusals.into_iter().map(|refusal| match refusal {
            Refusal::Outbox(table) => format!("{table}: {OUTBOX}"),
            Refusal::Withheld(table) => format!("{table}: {WITHHELD}"),
            Refusal::Failed { table, cause } => format!("{table}: {cause}"),
            Refusal::Unmatched(text) => format!("{text}: {NO_MATCH}"),
        });
        SnapshotReceipt {
            tables: self.tables,
            refused: refused.collect(),
            marked: Vec::new(),
        }
    }

    /// A signal has no client, so its refusals go to the log.
    pub(super) fn log_for_signal(&self) {
        for refusal in &self.refusals {
            match refusal {
                Refusal::Outbox(table) => warn!(
                    LogCode::SignalIgnored,
                    "a signal starts no snapshot of {table}: {OUTBOX}"
                ),
                Refusal::Withheld(table) => {
                    warn!(
                        LogCode::SignalIgnored,
                        "a signal starts no snapshot of {table}: {WITHHELD}"
                    )
                }
                Refusal::Failed { .. } => {}
                Refusal::Unmatched(text) => warn!(
                    LogCode::SignalIgnored,
                    "ignoring {text:?} in a signal: {NO_MATCH}"
                ),
            }
        }
    }
}
