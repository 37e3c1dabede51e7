//! What it means that a row's record is not in its topic. No I/O, no clock.
//!
//! A new row is missing if its topic has no hole since before its transaction, which offsets show. Clocks count
//! only for a row whose verdict is questioned, since the offsets of a lost log say nothing.

use super::row_class::{Judge, RowClass, RowFacts};
use crate::common::xid::{FullXid, XidTime};
use crate::verify::outbox::{AbsenceReason, RECORD_SKEW_MS};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The row's event is published, dead-lettered or dropped on purpose.
    Verified,
    /// The row keeps the result of earlier verification runs, because the absence of its Kafka
    /// record proves nothing.
    Unchanged,
    Unverified(AbsenceReason),
    /// The row's topic, or the dead-letter queue, cannot be read.
    Unreadable,
    Missing,
}

/// Which records of a topic retention or compaction may have removed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogFacts {
    /// Retention has removed no record of this transaction or a later one.
    pub(super) complete_from: FullXid,
    /// Retention has removed no record with a later timestamp than this, unless a column sets the timestamps.
    pub(super) deleted_until_ms: i64,
    /// Kafka records up to this timestamp are older than their topic's `retention.ms`.
    pub(super) expired_ms: Option<i64>,
    /// The topic may have been compacted until this time.
    pub(super) compacted_until_ms: Option<i64>,
    /// Tombstones up to this timestamp are older than `delete.retention.ms`.
    pub(super) tombstones_expired_ms: i64,
    /// The topic has records without an event id, so another producer, such as a polling relay, has written
    /// to it.
    pub(super) has_records_without_id: bool,
}

/// The records with the id or key of a row, which may explain why the row's own record is absent. The default
/// has none.
#[derive(Debug, Clone, Default)]
pub(super) struct Related {
    /// The latest timestamp of a record with the row's event id; `i64::MAX` if timestamps do not show when
    /// records were written.
    pub(super) same_id_ms: Option<i64>,
    /// The last record with the row's key in each partition that has one.
    pub(super) same_key: Vec<KeyRecord>,
    /// A row of the same or a later transaction is a tombstone for the row's key. This is also
    /// assumed if too many keys have tombstones to remember them all.
    pub(super) is_tombstoned: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct KeyRecord {
    /// When the record was written; `None` if a column sets its timestamp.
    pub(super) timestamp_ms: Option<i64>,
    /// The `xmin` of the record's outbox row, if that row exists.
    pub(super) row_xid: Option<FullXid>,
    /// The partition has unused offsets before the record, so compaction may have removed an earlier record.
    pub(super) follows_hole: bool,
}

impl LogFacts {
    /// Combines the facts of two topics, so that a record counts as possibly removed if retention
    /// or compaction may have removed it from either topic.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            complete_from: self.complete_from.max(other.complete_from),
            deleted_until_ms: self.deleted_until_ms.max(other.deleted_until_ms),
            compacted_until_ms: self.compacted_until_ms.max(other.compacted_until_ms),
            ..self
        }
    }
}

impl Judge<'_> {
    pub(super) fn absence(&self, row: &RowFacts, log: &LogFacts, related: &Related) -> Outcome {
        let is_of_other_relay = row.is_sent == Some(true) && log.has_records_without_id;
        match self.classify(row) {
            RowClass::Skipped => Outcome::Unchanged,
            RowClass::Earlier => Outcome::Unverified(AbsenceReason::BeforeConnector),
            RowClass::Old | RowClass::Undated
                if !is_of_other_relay && self.cannot_be_renewed(row, log, related) =>
            {
                Outcome::Missing
            }
            RowClass::Old => Outcome::Unchanged,
            RowClass::Undated => Outcome::Unverified(AbsenceReason::Undated),
            RowClass::Missing => Self::absence_of_missing(row, log, related),
            RowClass::Questioned if self.is_in_proven_transaction(row) => {
                self.absence_of_questioned(row, log, related)
            }
            _ if is_of_other_relay => Outcome::Unverified(AbsenceReason::OtherRelay),
            RowClass::New | RowClass::NewByStatistics => self.absence_of_new(row, log, related),
            RowClass::Questioned => self.absence_of_questioned(row, log, related),
        }
    }

    /// When the routing of rows to records last changed; zero if it never has.
    fn last_rerouting(&self) -> XidTime {
        self.start.previous.routing.changed.unwrap_or_default()
    }

    /// Whether an earlier verification run has seen this row's record in Kafka, supposing that the
    /// row is an updated one and not a new insert.
    pub(super) fn is_in_proof(&self, row: &RowFacts) -> bool {
        let previous = &self.start.previous;
        let from_ms = previous
            .beginning
            .time_ms
            .max(self.last_rerouting().time_ms);
        let has_only_verified_rows = from_ms == 0 && previous.unproven.is_empty();
        previous.baseline.is_some()
            && (has_only_verified_rows || self.inserted_from_ms(row) > Some(from_ms))
    }

    /// Whether a row without a record must be a new insert, because an updated row would still have a record
    /// with its id. An update may have changed the row's topic, so `log` must cover all topics.
    fn cannot_be_renewed(&self, row: &RowFacts, log: &LogFacts, related: &Related) -> bool {
        let written_from_ms = self.inserted_from_ms(row).unwrap_or(0);
        let written_from_ms = written_from_ms.max(self.start.previous.started_ms);
        let is_retained = log.complete_from == FullXid::ZERO
            || (row.column_timestamp_ms.is_none() && written_from_ms > log.deleted_until_ms);
        let may_be_compacted = log.compacted_until_ms >= Some(written_from_ms);
        self.is_in_proof(row) && is_retained && !may_be_compacted && related.same_id_ms.is_none()
    }

    /// The outcome for a row that was missing before, and still has no record. The row stops counting as
    /// missing once a compacted topic has a later event of its key, which no repair would overwrite.
    fn absence_of_missing(row: &RowFacts, log: &LogFacts, related: &Related) -> Outcome {
        let is_later = |record: &KeyRecord| record.row_xid > Some(row.xid);
        if log.compacted_until_ms.is_some() && related.same_key.iter().any(is_later) {
            return Outcome::Unverified(AbsenceReason::Compacted);
        }
        Outcome::Missing
    }

    /// Whether the stream may have published the row, which an update may have changed since.
    pub(super) fn may_be_delivered(&self, row: &RowFacts) -> bool {
        let delivered = &self.start.delivered;
        delivered.contains(row.event) || delivered.unnamed() != Some(0)
    }

    /// The earliest transaction that can have inserted a new row, and the earliest time of that commit.
    pub(super) fn inserted_from(&self, row: &RowFacts) -> XidTime {
        let window = self.window(row);
        let xid = match self.start.delivered.xid(row.event, self.start.now.xmax) {
            Some(xid) => xid,
            None if self.is_original(row) => row.xid,
            // Updates can have kept the row among the unsettled ones for any time.
            None if self.may_be_delivered(row) => FullXid::ZERO,
            None => window.below.min(row.xid),
        };
        let previous_ms = if xid >= window.below {
            window.previous_ms
        } else {
            0
        };
        XidTime::new(xid, previous_ms.max(self.began_after_ms(xid)))
    }

    fn absence_of_new(&self, row: &RowFacts, log: &LogFacts, related: &Related) -> Outcome {
        let window = self.window(row);
        let XidTime {
            xid: inserted_from,
            time_ms: committed_from_ms,
        } = self.inserted_from(row);
        let was_delivered = self.start.delivered.contains(row.event);
        let is_earlier = |record: &KeyRecord| {
            let has_lower_xid = record.row_xid.is_some_and(|xid| xid < inserted_from);
            let is_from_earlier_run = match record.timestamp_ms {
                Some(ms) => ms < committed_from_ms,
                None => has_lower_xid && record.row_xid < Some(window.below),
            };
            // A copy of a compacted topic has no holes.
            let may_follow_hole = record.follows_hole || row.is_log_lost || was_delivered;
            is_from_earlier_run || (has_lower_xid && !may_follow_hole)
        };
        let may_be_delivered = self.may_be_delivered(row);
        // The key's later record may have been a tombstone, which goes too.
        let may_be_tombstoned = may_be_delivered && committed_from_ms <= log.tombstones_expired_ms;
        let may_be_compacted = log.compacted_until_ms >= Some(committed_from_ms);
        let rerouted_below = self.last_rerouting().xid;

        let reason = if inserted_from < rerouted_below && !was_delivered {
            AbsenceReason::Rerouted
        } else if may_be_delivered && related.same_id_ms >= Some(committed_from_ms - RECORD_SKEW_MS)
        {
            AbsenceReason::MayBeEdited
        } else if may_be_compacted
            && (may_be_tombstoned || !related.same_key.iter().all(is_earlier))
        {
            AbsenceReason::Compacted
        } else if inserted_from < log.complete_from {
            AbsenceReason::RecordsDeleted
        } else {
            return Outcome::Missing;
        };
        Outcome::Unverified(reason)
    }

    fn absence_of_questioned(&self, row: &RowFacts, log: &LogFacts, related: &Related) -> Outcome {
        let explanation = self.explanation_of_questioned(row, log, related);
        // Only a restart questions this row, and by its time it is from before any restore. That time may be wrong.
        if !row.is_log_lost && !self.may_be_missing(row) && self.is_dated_old(row) {
            let may_be_tombstoned = log.compacted_until_ms.is_some()
                && self.inserted_from_ms(row) <= Some(log.tombstones_expired_ms);
            return if explanation.is_some() || may_be_tombstoned {
                Outcome::Unchanged
            } else {
                Outcome::Unverified(AbsenceReason::Undated)
            };
        }
        explanation.map_or(Outcome::Missing, Outcome::Unverified)
    }

    /// Why a row that is compared again, after a restart of Postgres or a topic's loss of records, may lack
    /// its record without a loss.
    fn explanation_of_questioned(
        &self,
        row: &RowFacts,
        log: &LogFacts,
        related: &Related,
    ) -> Option<AbsenceReason> {
        let previous = &self.start.previous;
        let is_original = (previous.renewals.below..self.start.window.below).contains(&row.xid);
        let by_xid = is_original.then(|| self.began_after_ms(row.xid));
        let written_from_ms = by_xid.max(self.inserted_from_ms(row)).unwrap_or(0);
        let written_from_ms = written_from_ms.max(previous.started_ms);
        let record_ms = row.column_timestamp_ms.unwrap_or(written_from_ms);
        let was_retained = log.complete_from == FullXid::ZERO
            || (is_original && row.xid >= log.complete_from)
            || (row.column_timestamp_ms.is_none() && written_from_ms > log.deleted_until_ms);
        let is_earlier = |record: &KeyRecord| {
            let precedes = |ms: Option<i64>| record.timestamp_ms.is_some_and(|own| Some(own) < ms);
            let has_earlier_row = record.row_xid.is_some_and(|xid| xid < row.xid);
            // Either alone is normal for overlapping transactions, or for a clock that is ahead.
            precedes(Some(written_from_ms)) || (has_earlier_row && precedes(self.inserted_ms(row)))
        };
        let is_superseded = related.is_tombstoned || !related.same_key.iter().all(is_earlier);

        if log.compacted_until_ms.is_some() && is_superseded {
            Some(AbsenceReason::Compacted)
        } else if related.same_id_ms.is_some() {
            Some(AbsenceReason::MayBeEdited)
        } else if Some(record_ms) <= log.expired_ms {
            Some(AbsenceReason::Expired)
        } else if !was_retained {
            Some(AbsenceReason::RecordsDeleted)
        } else if !self.was_verified(row) {
            Some(AbsenceReason::Undated)
        } else {
            None
        }
    }

    /// Whether a verification run has seen the Kafka records of all rows that share this row's
    /// `xmin`, since the routing last changed.
    fn is_in_proven_transaction(&self, row: &RowFacts) -> bool {
        let previous = &self.start.previous;
        let rerouted_below = self.last_rerouting().xid;
        (rerouted_below..self.start.window.below).contains(&row.xid)
            && !previous.unproven.contains(row.xid)
    }

    /// Whether an earlier run has seen the record that the current routing gives this row.
    fn was_verified(&self, row: &RowFacts) -> bool {
        let previous = &self.start.previous;
        let rerouted_ms = self.last_rerouting().time_ms;
        let is_in_proven_transaction = self.is_in_proven_transaction(row);
        let is_dated_in_proof =
            self.inserted_from_ms(row) > Some(rerouted_ms.max(previous.beginning.time_ms));
        let restored_from = self.start.restored_from;
        if restored_from.is_none_or(|xid| row.xid < xid && !row.is_log_lost) {
            return is_in_proven_transaction || is_dated_in_proof;
        }
        // A restore can bring back versions of rows that no run has seen, and 0.4.0 has not noted unproven ones.
        let is_original = row.xid >= previous.renewals.below && !previous.renewals.may_be_unsettled;
        previous.baseline.is_some()
            && ((is_in_proven_transaction && is_original) || is_dated_in_proof)
    }
}
