//! The result of a request to start or stop snapshots, as a reply to the client or as warnings in the log.

use crate::common::log::{LogCode, warn};
use crate::publish::requests::SnapshotReceipt;

/// The request matches this outbox table only by a regular expression, and an outbox needs its exact name.
pub(super) const OUTBOX: &str = "a snapshot would repeat the events of this outbox out of order; to accept that, give its exact name";

/// A mask or filter no longer applies to this table, and the request does not or cannot accept that.
pub(super) const WITHHELD: &str =
    "a mask or filter no longer applies to this table; the connector's status has the remedy";

const NO_MATCH: &str = "no table that is selected and published matches it";

#[derive(Default)]
pub(super) struct RequestOutcome {
    /// The tables whose snapshots were queued or stopped.
    pub(super) tables: Vec<String>,
    pub(super) refusals: Vec<Refusal>,
}

/// Why a part of a request starts no snapshot.
pub(super) enum Refusal {
    /// The request leaves out this table, for the cause [`OUTBOX`] or [`WITHHELD`].
    LeftOut(String, &'static str),
    /// The table's snapshot failed as soon as it was queued, which is already logged, or a request for named keys
    /// was rejected.
    Failed { table: String, cause: String },
    /// This table name or regular expression of a snapshot request matches no captured table.
    Unmatched(String),
}

impl RequestOutcome {
    pub(super) fn into_receipt(self) -> SnapshotReceipt {
        let refused = self.refusals.into_iter().map(|refusal| match refusal {
            Refusal::LeftOut(table, cause) => format!("{table}: {cause}"),
            Refusal::Failed { table, cause } => format!("{table}: {cause}"),
            Refusal::Unmatched(text) => format!("{text}: {NO_MATCH}"),
        });
        SnapshotReceipt {
            tables: self.tables,
            refused: refused.collect(),
            ..SnapshotReceipt::default()
        }
    }

    /// Logs why parts of a request from the signal table start no snapshot, because no client waits for a reply.
    pub(super) fn log_for_signal(&self) {
        for refusal in &self.refusals {
            match refusal {
                Refusal::LeftOut(table, cause) => warn!(
                    LogCode::SignalIgnored,
                    "a signal starts no snapshot of {table}: {cause}"
                ),
                Refusal::Failed { .. } => {}
                Refusal::Unmatched(text) => warn!(
                    LogCode::SignalIgnored,
                    "ignoring {text:?} in a signal: {NO_MATCH}"
                ),
            }
        }
    }
}
