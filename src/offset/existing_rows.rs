//! The stored reasons why Kafka may lack the rows that exist already.
//!
//! A missing offset does not show that nothing is owed: the slot may have been created by hand, or the offset
//! deleted during a snapshot, or lost with all topics.
//!
//! A whole snapshot ends the warning: one with `snapshot.mode=always`, or incremental snapshots of all tables with no
//! restart between them. A snapshot is not whole if it leaves out a table, or if an override or `mark.unsent.condition`
//! selects its rows. A whole initial snapshot ends the warning as soon as it begins.

use serde::{Deserialize, Serialize};

use crate::common::diagnostic::{Diagnostic, Step};

/// Why nothing shows that Kafka has the rows that precede the stream. The names are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ExistingRowsLoss {
    /// The slot had no offset, or only one of another host, which may be a copy of this server. An outbox
    /// that asks for a snapshot raises this only if its slot cannot be decoded.
    NoOffset,
    /// As `NoOffset`, for a file that hides values. Only the offset knew which tables had lost a rule.
    UnknownRules,
    /// A snapshot was unfinished or due, and the connector streams without it.
    AbandonedSnapshot,
    /// Only in 0.9.0 and earlier: an inherited offset has replaced a snapshot.
    Renamed,
    /// The snapshot of a table in the initial load has failed or was stopped.
    IncompleteLoad,

    /// An operator has set an outbox's offset past events. In 0.8.0 and earlier, past an unfinished snapshot.
    OffsetSet,
    // Only 0.8.0 and earlier raise the following. Their offsets keep these names until the warning is cleared.
    SkippedSnapshot,
    OtherTransforms,
    OtherHost,
}

impl ExistingRowsLoss {
    pub(crate) fn cause(self) -> &'static str {
        match self {
            Self::NoOffset => {
                "the slot had no offset, or only one that was stored with another database.hostname or port, so \
                 nothing shows that Kafka has the rows from before its position"
            }
            Self::UnknownRules => {
                "the slot had no offset, or only one that was stored for another host or database, so \
                 nothing shows that Kafka has the rows from before its position, or which values were hidden; \
                 before any repair or snapshot, check that the exclude lists, column rules and transforms match \
                 the current names of tables and columns"
            }
            Self::AbandonedSnapshot => {
                "the connector has abandoned a snapshot that was unfinished or due, so Kafka may lack its rows"
            }
            Self::OffsetSet => {
                "the offset was set past events or an unfinished snapshot, so Kafka may lack their rows"
            }
            Self::IncompleteLoad => {
                "the initial load of a table has failed or was stopped, so Kafka may lack its rows"
            }
            Self::SkippedSnapshot => {
                "the connector has inherited an offset instead of taking a snapshot, and its predecessor \
                 had skipped the existing rows (snapshot.mode=no_data)"
            }
            Self::Renamed => {
                "the connector has inherited an offset instead of taking a snapshot, and nothing shows that \
                 its topics have the rows that its predecessor has published or skipped"
            }
            Self::OtherHost => {
                "the only offset that names the slot was stored with another database.hostname or port, so \
                 nothing shows that Kafka has this server's rows from before the slot's position"
            }
            Self::OtherTransforms => {
                "the connector has inherited an offset instead of taking a snapshot, and its predecessor \
                 had other transforms, so the existing rows may be in other topics"
            }
        }
    }

    /// The cause and its remedies, for the log and `check`.
    pub(crate) fn warning(self) -> Diagnostic {
        Diagnostic::new(self.cause())
            .detail("If the rows cannot be compared with Kafka, start once with snapshot.mode=always. That snapshot \
                     publishes every row, so consumers get duplicates.")
            .step(Step::walpost(
                "Once the connector streams, publish the rows that Kafka lacks",
                &["verify", "--all", "--repair"],
            ))
    }
}
