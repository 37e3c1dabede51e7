//! Decides what the absence of a row's record means, and whether to publish the row. No I/O, no clock.
//!
//! The order of harm, worst first: lose an event or overwrite newer state, reorder a key unannounced,
//! stop for an operator, publish a duplicate. Exactly-once delivery stops rather than risk a duplicate.
//! A row is therefore left out only on proof. A hint only chooses between publishing and stopping.
//!
//! A recovery needs `--force` for a row that could overwrite any producer's newer record on a compacted topic, or
//! whose key has several rows to publish in an unknown order. It also needs it for a row that
//! `snapshot.mode=no_data` may have skipped, that has the id and key of a record with another value, or that has
//! the id of a discarded dead letter which Kafka has deleted. After `offsets set`, it needs it for a row that nothing
//! dates, if the topic has lost its first records. The default recovery also stops at a row that could follow a newer
//! record of its key on any topic.

mod dates;
mod gap;
#[cfg(test)]
mod model;
mod order;
#[cfg(test)]
mod tests;
mod topic;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::fingerprints::Fingerprint;
use super::letters::LetteredEvent;
use super::rows::{Order, Routed, RoutedRecord, Row};
use super::state::{AbsenceReason, RowDecision, RowState};
use crate::common::xid::XidTime;
use crate::offset::{Checkpoint, RowScope};
pub(super) use dates::{MAX_ZONE_OFFSET_MS, TableRules};
pub(super) use gap::{Gap, UNEXPLAINED_DELETES};
pub(super) use order::{LastEvents, Precedence, is_known_to_follow};
pub(super) use topic::{LastRecord, Partition, Topic};

#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) scope: RowScope,
    pub(super) checkpoints: Vec<Checkpoint>,
    /// Rows from before this point may have been published with another routing.
    pub(super) rerouted: Option<XidTime>,
    /// The comparison is for a recovery or repair, which will publish the rows that Kafka lacks.
    pub(super) publishes: bool,
    pub(super) is_recovery: bool,
    /// Neither a command nor a setting has asked for the recovery.
    pub(super) is_default_recovery: bool,
    /// The operator has passed `--force`, so a recovery does not stop at rows that could duplicate
    /// or overwrite an event, but publishes them.
    pub(super) force: bool,
    /// A repair publishes the rows of a key whose order is unknown, unless their topic is compacted.
    pub(super) repairs_in_any_order: bool,
    pub(super) reads_from_start: bool,
    /// No restore or failover has given the ids of delivered events to other rows.
    pub(super) ids_are_stable: bool,
    /// If set, scans of the topics collect the records from this timestamp on that match no
    /// selected outbox row.
    pub(super) unmatched_from_ms: Option<i64>,
    /// The events that background verification has found missing. They stay missing even after their topic's
    /// retention time.
    pub(super) known_missing: HashSet<Fingerprint>,
    /// Until when each topic was compacted, as background verification has seen it.
    pub(super) compacted_until_ms: BTreeMap<String, i64>,
    /// The topics that were truncated or replaced, after which background verification has found
    /// events missing.
    pub(super) lost_topics: BTreeSet<String>,
}

impl Rules {
    pub(super) fn is_known_missing(&self, row: &Row) -> bool {
        row.record()
            .is_some_and(|record| self.known_missing.contains(&record.fingerprint))
    }
}

/// The facts about the connector, its topics and its published rows that may explain why an outbox
/// row has no record in Kafka.
#[derive(Default)]
pub(super) struct Evidence {
    pub(super) is_exactly_once: bool,
    /// The connector has `snapshot.mode=no_data`, so it has never published the rows that predate its slot.
    pub(super) skips_existing_rows: bool,
    /// The connector drops poison events: it has `errors.tolerance=all` without a dead-letter queue.
    pub(super) skips_poison: bool,
    pub(super) max_request_bytes: Option<usize>,
    /// The producer compresses records, so their uncompressed size does not show whether a broker accepts
    /// them.
    pub(super) compresses: bool,
    pub(super) topics: Vec<Topic>,
    /// The dead-lettered and discarded events, by [`super::letters::letter_key`].
    pub(super) letters: HashMap<u64, Vec<LetteredEvent>>,
    /// For each key of an outbox row that was not found in Kafka, by hash: the key's last record in
    /// each partition that has one.
    pub(super) last_records: HashMap<u64, Vec<LastRecord>>,
    /// For each compared table, the span of its rows that were found in Kafka, if any was.
    pub(super) published: Vec<Option<PublishedSpan>>,
}

/// The oldest and the latest of a table's rows whose records were found in Kafka.
#[derive(Clone, Copy)]
pub(super) struct PublishedSpan {
    oldest: Order,
    /// The latest value of the time column in a published row.
    latest_us: Option<i64>,
}

/// A row whose record is not in its topic, although the connector has streamed past the row's
/// commit.
struct Absence<'a> {
    row: &'a Row,
    table: &'a TableRules,
    topic: &'a Topic,
    /// The row was not committed before this time.
    committed_from_ms: Option<i64>,
    rules: &'a Rules,
    evidence: &'a Evidence,
}

impl Evidence {
    pub(super) fn add_published(&mut self, row: &Row) {
        let PublishedSpan { oldest, latest_us } =
            self.published[row.table].get_or_insert(PublishedSpan {
                oldest: row.order,
                latest_us: None,
            });
        *latest_us = row.order.time_us.max(*latest_us);
        if row.order.seems_older_than(oldest) {
            *oldest = row.order;
        }
    }

    /// Decides the state of a row whose record was not found in Kafka, and whether a recovery or
    /// repair publishes the row.
    pub(super) fn decide(&self, row: &Row, tables: &[TableRules], rules: &Rules) -> RowDecision {
        if matches!(row.routed, Routed::Dropped) {
            return RowState::Dropped.into();
        }
        let table = &tables[row.table];
        let record = row.record();
        let none = Topic::default();
        let absence = Absence {
            row,
            table,
            topic: record.map_or(&none, |record| &self.topics[record.topic]),
            committed_from_ms: table.committed_from_ms(&row.order),
            rules,
            evidence: self,
        };
        let mut letters = self.letters.get(&row.letter_key).into_iter().flatten();
        if let Some(letter) = letters.rfind(|letter| letter.may_be_of(row, table)) {
            if !(letter.is_deleted && rules.is_recovery) || absence.precedes_gap() {
                return letter.state.into();
            } else if !rules.force {
                return RowDecision::needing_force(AbsenceReason::MayBeDiscarded);
            }
        }
        if table.is_pending(row) {
            return RowState::Pending.into();
        }
        let order = absence.key_order(tables);
        let mut decision = absence.decision(order);
        if rules.is_default_recovery && decision.is_to_be_published() && absence.may_reorder(order)
        {
            decision = RowDecision::needing_force(AbsenceReason::MayReorder);
        }
        decision.precedes_skip = table.precedes_skipped_rows(&row.order);
        match record.filter(|record| !self.is_rejected(record)) {
            _ if !self.skips_poison => decision,
            None => RowDecision {
                is_retried: rules.is_recovery && decision.is_to_be_published(),
                ..RowState::Dropped.into()
            },
            // Only the broker knows whether it was small enough after compression.
            Some(record) if !rules.is_recovery && absence.topic.is_too_large(record) => {
                AbsenceReason::TooLarge.into()
            }
            Some(_) => decision,
        }
    }

    pub(super) fn is_rejected(&self, record: &RoutedRecord) -> bool {
        let topic = &self.topics[record.topic];
        record.is_poison
            || self
                .max_request_bytes
                .is_some_and(|limit| record.size > limit)
            || (topic.is_too_large(record) && !self.compresses)
            || (record.key.is_none() && topic.is_compacted())
    }
}

impl Absence<'_> {
    fn decision(&self, order: Ordering) -> RowDecision {
        // Later records of its key may have been removed since the loss.
        let is_old = self.rules.is_known_missing(self.row)
            && (self.removal().is_some() || self.tombstone_may_have_expired());
        let is_overtaken = order.is_le() || is_old;
        let may_overwrite = is_overtaken && self.topic.may_be_compacted;
        let mut decision = if !self.rules.is_recovery {
            self.explanation(order)
                .map_or(RowState::Missing.into(), RowDecision::from)
        } else if order.is_lt() && self.topic.is_compacted() {
            AbsenceReason::Compacted.into()
        } else if self.precedes_gap() {
            // Time columns can be wrong, and Kafka can lose records. A recreated topic shows neither.
            if may_overwrite {
                AbsenceReason::Compacted.into()
            } else if self.has_old_records() && self.explanation(order).is_none() {
                RowState::Missing.into()
            } else {
                return AbsenceReason::BeforeGap.into();
            }
        } else {
            match self.doubt(may_overwrite).filter(|_| !self.rules.force) {
                Some(reason) => return RowDecision::needing_force(reason),
                None => RowState::Missing.into(),
            }
        };
        decision.is_overtaken = is_overtaken;
        decision.has_lower_version = !is_overtaken && self.has_lower_version();
        decision.is_superseded =
            may_overwrite && !(self.rules.is_recovery && decision.state == RowState::Missing);
        decision
    }

    /// Why a recovery needs `--force` to publish this row: the row may overwrite a later event,
    /// predate the connector, or be a duplicate. A possible duplicate counts only with exactly-once
    /// delivery, or if nothing tells a skipped event from an expired one.
    fn doubt(&self, may_overwrite: bool) -> Option<AbsenceReason> {
        if may_overwrite || self.tombstone_may_have_expired() {
            Some(AbsenceReason::MayOverwrite)
        } else if self.evidence.skips_existing_rows && self.may_predate_connector() {
            Some(AbsenceReason::BeforeConnector)
        } else {
            let is_new =
                self.follows_offset() || (self.was_never_in_topic() && !self.may_be_rerouted());
            let may_be_expired =
                self.table.is_undated_after_skip(&self.row.order) && self.may_precede_log_start();
            ((self.evidence.is_exactly_once || may_be_expired) && !is_new)
                .then_some(AbsenceReason::MayDuplicate)
        }
    }

    /// Why the row's record may be absent without a loss. `order` relates the row to the last record of its
    /// key.
    fn explanation(&self, order: Ordering) -> Option<AbsenceReason> {
        let is_in_gap = self.is_above_horizon() || self.follows_offset();
        if order.is_le() && self.may_be_compacted_away() {
            Some(AbsenceReason::Compacted)
        } else if self.rules.is_known_missing(self.row) {
            None
        } else if self.may_precede_end_of_compaction() {
            Some(AbsenceReason::Compacted)
        } else if self.row.order.is_sent && self.may_be_of_polling_relay() {
            Some(AbsenceReason::OtherRelay)
        } else if self.may_predate_connector() {
            Some(AbsenceReason::BeforeConnector)
        } else if self.may_be_rerouted() {
            Some(AbsenceReason::Rerouted)
        } else if is_in_gap {
            None
        } else if self.tombstone_may_have_expired() {
            Some(AbsenceReason::Compacted)
        } else {
            self.removal()
        }
    }

    /// Whether the row provably predates the commits that the stream has skipped. Only then may a
    /// recovery leave out a row which Kafka may never have had.
    fn precedes_gap(&self) -> bool {
        if self.table.precedes_skipped_rows(&self.row.order) {
            return true;
        }
        if self.table.may_be_skipped(&self.row.order) {
            return false;
        }
        let is_forced = self.rules.force && self.table.gap.since_ms.is_some();
        let latest_us = self.evidence.published[self.row.table].and_then(|span| span.latest_us);
        let is_dated = self.table.is_dated_before_gap(&self.row.order, latest_us);
        ((self.table.is_below_horizon(self.row.order.xid) && !is_forced) || is_dated)
            && !self.follows_offset()
    }

    /// Whether the row was inserted, not just updated or rewritten, by a transaction that the stored offset
    /// may not cover.
    fn is_above_horizon(&self) -> bool {
        self.table.gap.from_xid.is_some()
            && !self.table.is_below_horizon(self.row.order.xid)
            && self.table.has_original_xid(&self.row.order)
    }

    /// Whether the row was committed after the table's last event that the stored offset covers.
    fn follows_offset(&self) -> bool {
        let committed_ms = self.committed_from_ms.unwrap_or(i64::MIN + 1);
        self.table
            .gap
            .last_delivered_ms
            .is_some_and(|ms| committed_ms > ms)
    }

    /// Whether the row's topic seems to predate the gap that is being recovered: the stored offset
    /// shows that the row was delivered, or Kafka has a row of the same table whose time is not
    /// known to follow the start of the gap.
    fn has_old_records(&self) -> bool {
        let table = self.table;
        let published = self.evidence.published[self.row.table];
        let witness_us = table.gap.witness.as_ref().and_then(|one| one.row_time_us);
        let end_us = table.gap_from_us().max(witness_us).unwrap_or(i64::MAX);
        let oldest_us = published.and_then(|span| span.oldest.time_us);
        table.is_below_horizon(self.row.order.xid)
            || table.precedes_skipped_rows(&self.row.order)
            || oldest_us.is_some_and(|us| us <= end_us)
    }

    /// Whether nothing shows that the connector was ever responsible for the row.
    fn may_predate_connector(&self) -> bool {
        let oldest = self.evidence.published[self.row.table].map(|span| span.oldest);
        let mut checkpoints = self.rules.checkpoints.iter();
        let is_covered = self.table.gap.is_unsent
            || checkpoints.any(|one| self.follows(one.at))
            || oldest.is_some_and(|oldest| self.table.seems_later(&self.row.order, &oldest));
        let may_have_skipped = oldest.is_some() || self.evidence.skips_existing_rows;
        !is_covered && !self.is_in_scope().unwrap_or(!may_have_skipped)
    }

    /// Whether nothing shows that the row was inserted after the last change of the routing.
    fn may_be_rerouted(&self) -> bool {
        let order = &self.row.order;
        self.rules.rerouted.is_some_and(|change| {
            if self.table.has_original_xid(order) {
                order.xid < change.xid
            } else {
                !self.follows(change)
            }
        })
    }

    /// Whether another relay may have sent the row, as a record that cannot be matched with it.
    fn may_be_of_polling_relay(&self) -> bool {
        self.is_in_scope() != Some(true)
            || self.topic.has_records_without_id
            || self.row.record().is_none()
    }

    fn is_in_scope(&self) -> Option<bool> {
        match self.rules.scope {
            RowScope::All => Some(true),
            RowScope::From(start) => Some(self.follows(start)),
            RowScope::Unknown => None,
        }
    }

    /// Whether both the row's transaction id and its earliest commit time are at or after `point`.
    fn follows(&self, point: XidTime) -> bool {
        self.row.order.xid >= point.xid && self.committed_from_ms >= Some(point.time_ms)
    }
}
