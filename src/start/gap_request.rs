//! What a planned recovery knows about its gap. `verify/outbox/recovery` chooses the rows from it.

use crate::common::lsn::Lsn;
use crate::common::text::rfc3339;
use crate::offset::{ExistingRowsLoss, Horizon, NextStep, Ownership};

/// How the server's WAL relates to the WAL that the stored offset refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalHistory {
    Same,
    /// The server's WAL agrees with that of the stored offset up to this LSN, at which the timeline forked.
    Forked(Lsn),
    /// The server was restored, so its WAL agrees with that of the stored offset only up to an unknown LSN.
    Restored,
    /// The stored offset is from another cluster, database or slot, so neither LSNs nor transaction ids are
    /// comparable.
    OtherCluster,
}

/// Where a start would resume reading a slot.
#[derive(Debug, Clone)]
pub(crate) struct SlotStart {
    pub(crate) offset: Lsn,
    /// The outbox tables that the offset lists.
    pub(crate) tables: Ownership,
}

/// What a start without a recovery could still read from the slot.
#[derive(Debug, Clone)]
pub(crate) enum SlotContent {
    /// The slot is lost, or Postgres cannot decode its next changes.
    Nothing,
    /// The changes after the gap, because the slot does not continue from the offset.
    AfterGap(SlotStart),
    /// The changes before the first one from a time without the publication.
    UntilGap(SlotStart),
    /// All changes, except for rows that were written before their table was added to the publication.
    Intact(SlotStart),
}

#[derive(Debug, Clone)]
pub(crate) struct GapRequest {
    pub(crate) history: WalHistory,
    pub(crate) horizon: Horizon,
    pub(crate) has_offset: bool,
    /// Nothing suggests that events after the stored offset were delivered.
    pub(crate) offset_is_newest: bool,
    /// When the offset's transaction was committed, if it has one.
    pub(crate) offset_time_ms: Option<i64>,
    pub(crate) slot: SlotContent,
    /// Whether a recovery also compares with Kafka the tables of which the stream has skipped no
    /// rows.
    pub(crate) all_tables: bool,
    /// A recovery also compares the rows written since this time with Kafka, even if the stored
    /// offset says that they were delivered.
    pub(crate) since_ms: Option<i64>,
    /// The stored warning that Kafka may lack rows of any age. With it, the horizon does not limit the comparison.
    pub(crate) existing_rows_loss: Option<ExistingRowsLoss>,
    pub(crate) force: bool,
    /// What to advise if the tables may lack events of the gap.
    pub(crate) if_rows_are_gone: NextStep,
    /// The connector has planned the recovery itself. So it can take the step that delivers the slot's events, and
    /// it continues with a possible loss if a stop could lose further events.
    pub(crate) is_automatic: bool,
}

impl GapRequest {
    /// The last time that the stored offset knows of.
    pub(crate) fn offset_ms(&self) -> Option<i64> {
        let sampled_ms = self.horizon.samples.last().map(|sample| sample.time_ms);
        sampled_ms.max(self.offset_time_ms)
    }

    /// The step that repeats this recovery with `--force`.
    pub(crate) fn forced(&self) -> NextStep {
        NextStep::ForceRecovery {
            since: self.since(),
        }
    }

    /// The value of `--since`, for a command that repeats this recovery.
    pub(crate) fn since(&self) -> Option<String> {
        self.since_ms.map(rfc3339)
    }
}
