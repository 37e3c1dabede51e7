//! Explains why a row's record is not in its topic. No I/O.

use std::collections::{HashMap, HashSet};

use super::fingerprints::Fingerprint;
use super::letters::LetteredEvent;
use super::rows::{Order, Routed, RoutedRecord, Row};
use super::topics::TopicState;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{Sample, Scope};

/// How far ahead of UTC a `timestamp` column can be.
pub(super) const MAX_ZONE_OFFSET_MS: i64 = 14 * 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Published,
    /// The connector has not reached it.
    Pending,
    DeadLettered,
    /// By a transform, `errors.tolerance` or `dlq discard`.
    Dropped,
    /// Retention or compaction may have removed it, or it predates the connector.
    Unknown,
    /// It must be in Kafka, and is not.
    Missing,
}

impl State {
    pub(crate) const ALL: [Self; 6] = [
        Self::Published,
        Self::Pending,
        Self::DeadLettered,
        Self::Dropped,
        Self::Unknown,
        Self::Missing,
    ];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Published => "published",
            Self::Pending => "pending",
            Self::DeadLettered => "dead_lettered",
            Self::Dropped => "dropped",
            Self::Unknown => "unknown",
            Self::Missing => "missing",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) state: State,
    /// A later event of its key is in the topic.
    pub(super) is_overtaken: bool,
    /// Publishing it would overwrite that event on a compacted topic.
    pub(super) is_superseded: bool,
    /// It is unknown, and may belong to a gap.
    pub(super) needs_force: bool,
    /// It is unknown because it may be older than the connector.
    pub(super) may_predate: bool,
    /// It belongs to a gap and looks poison. The connector decides that, and logs and counts it.
    is_retried: bool,
}

impl From<State> for Verdict {
    fn from(state: State) -> Self {
        Self {
            state,
            is_overtaken: false,
            is_superseded: false,
            needs_force: false,
            may_predate: false,
            is_retried: false,
        }
    }
}

impl Verdict {
    pub(super) fn needing_force() -> Self {
        Self {
            needs_force: true,
            ..State::Unknown.into()
        }
    }

    pub(super) fn is_to_be_published(self) -> bool {
        (self.state == State::Missing && !self.is_superseded) || self.is_retried
    }
}

#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) scope: Scope,
    /// Missing rows will be published.
    pub(super) publishes: bool,
    /// A wrong `Missing` costs a duplicate instead of a false alarm, so weaker evidence counts.
    pub(super) is_recovery: bool,
    /// Unknown rows of a gap count as missing.
    pub(super) force: bool,
    pub(super) reads_from_start: bool,
    /// No restore or failover has given the ids of delivered events to other rows.
    pub(super) ids_are_stable: bool,
    /// Collect the records from this time on that match no selected row.
    pub(super) unmatched_from_ms: Option<i64>,
    /// These stay missing when their topic's retention passes them.
    pub(super) known_missing: HashSet<Fingerprint>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct TableRules {
    /// The connector has yet to read the rows of this transaction and later ones.
    pub(super) pending_from: Option<u64>,
    /// No selected row was inserted before this time, unless its time column is below `old_below_us`.
    pub(super) selected_from_ms: Option<i64>,
    /// A row with an earlier time may have been delivered long ago, and updated since.
    pub(super) old_below_us: Option<i64>,
    pub(super) witness_time_us: Option<i64>,
    pub(super) witness_commit_ms: Option<i64>,
    pub(super) time_is_local: bool,
    /// By the stored offset, no row after this one was delivered.
    pub(super) last_delivered: Option<Order>,
    /// The selection includes rows from before the gap.
    pub(super) is_open_ended: bool,
    /// The sequence value of a delivered row.
    pub(super) delivered_sequence: Option<i64>,
    /// A delivered transaction.
    pub(super) delivered_xid: Option<u64>,
    /// Up to this transaction, `xmin` does not tell delivered rows from those of the gap.
    pub(super) hidden_through: Option<u64>,
    /// A row with an earlier time has a new `xmin` because it was updated.
    pub(super) updated_below_us: Option<i64>,
    /// Set if the rows are selected for being unsent, whatever their age: the samples that date them.
    pub(super) unsent_samples: Option<Vec<Sample>>,
}

impl TableRules {
    /// The earliest timestamp that the row's record can have; `None` if it can have any.
    pub(super) fn earliest_record_ms(&self, row: &Row) -> Option<i64> {
        if let Some(samples) = &self.unsent_samples {
            // The time column may follow a wrong clock, and an update gives a row a new `xmin`.
            let inserted_ms = self.inserted_ms(row)?;
            let sample = samples.iter().rfind(|sample| sample.xmin <= row.order.xid);
            let began_ms =
                sample.map_or(inserted_ms - MAX_ZONE_OFFSET_MS, |sample| sample.began_ms);
            return Some(inserted_ms.min(began_ms));
        }
        let selected_from_ms = self.selected_from_ms.filter(|_| !self.is_old(row));
        selected_from_ms.or_else(|| self.inserted_ms(row))
    }

    /// The row was not inserted before this time.
    pub(super) fn inserted_ms(&self, row: &Row) -> Option<i64> {
        let offset = if self.time_is_local {
            MAX_ZONE_OFFSET_MS
        } else {
            0
        };
        Some(row.order.time_us?.div_euclid(1_000) - offset)
    }

    fn is_pending(&self, row: &Row) -> bool {
        self.pending_from.is_some_and(|xid| row.order.xid >= xid)
    }

    fn is_undelivered(&self, row: &Row) -> bool {
        let own = &row.order;
        self.last_delivered.is_some_and(|last| {
            let is_later = match own.time_us.zip(last.time_us) {
                Some((time, last_time)) => time > last_time,
                None => own.xid > last.xid,
            };
            is_later
                || own
                    .sequence
                    .zip(last.sequence)
                    .is_some_and(|(own, last)| own > last)
        })
    }

    fn is_old(&self, row: &Row) -> bool {
        (row.order.time_us).is_some_and(|us| Some(us) < self.old_below_us)
    }

    /// Whether the row is dated before the gap, and its `xmin` does not contradict that.
    fn looks_delivered(&self, row: &Row) -> bool {
        (self.is_old(row) && Some(row.order.xid) <= self.hidden_through)
            || (row.order.time_us).is_some_and(|us| Some(us) < self.updated_below_us)
    }
}

/// The oldest and newest published row of a table.
#[derive(Debug, Clone, Copy)]
struct PublishedRange {
    oldest: Order,
    newest: Order,
}

/// The newest events of a key.
#[derive(Debug, Default)]
struct LaterEvents {
    published: Option<Order>,
    /// Compaction may have removed it together with all earlier events.
    expired_tombstone: Option<Order>,
}

pub(super) struct Evidence {
    topics: Vec<TopicState>,
    /// By [`super::letters::letter_key`].
    letters: HashMap<u64, Vec<LetteredEvent>>,
    /// `errors.tolerance=all` without a dead-letter queue.
    skips_poison: bool,
    max_request_bytes: Option<usize>,
    /// Brokers check sizes after compression.
    compresses: bool,
    takes_snapshot: bool,
    published: Vec<Option<PublishedRange>>,
    /// For the keys of absent rows.
    later: HashMap<u64, LaterEvents>,
}

impl Evidence {
    pub(super) fn new(
        connector: &SourceConnector,
        topics: Vec<TopicState>,
        events: Vec<LetteredEvent>,
        tables: usize,
    ) -> Self {
        let mut letters: HashMap<u64, Vec<_>> = HashMap::new();
        for event in events {
            letters.entry(event.key()).or_default().push(event);
        }
        let compression = connector.delivery.producer.get("compression.type");
        let max_request = connector.delivery.producer.get("max.request.size");
        Self {
            topics,
            letters,
            skips_poison: connector.errors.tolerate && connector.errors.dead_letters.is_none(),
            max_request_bytes: max_request.and_then(|text| text.trim().parse().ok()),
            compresses: compression.is_some_and(|codec| codec.trim() != "none"),
            takes_snapshot: connector.snapshot.mode != SnapshotMode::NoData,
            published: vec![None; tables],
            later: HashMap::new(),
        }
    }

    pub(super) fn add_published(&mut self, row: &Row) {
        let (oldest, newest) = (row.order, row.order);
        let range = self.published[row.table].get_or_insert(PublishedRange { oldest, newest });
        if row.order.is_older_than(&range.oldest) {
            range.oldest = row.order;
        } else if range.newest.is_older_than(&row.order) {
            range.newest = row.order;
        }
    }

    /// Notes the row's key if later events of it matter.
    pub(super) fn add_absent(&mut self, row: &Row, table: &TableRules, rules: &Rules) {
        let Some(record) = row.record().filter(|_| !table.is_pending(row)) else {
            return;
        };
        let may_be_compacted = self.topics[record.topic].is_compacted != Some(false);
        let may_be_missing = rules.is_recovery || self.is_retained(row, record, table, rules);
        if let Some(key) = record.key
            && may_be_missing
            && (may_be_compacted || rules.publishes)
        {
            self.later.entry(key).or_default();
        }
    }

    pub(super) fn needs_later_events(&self) -> bool {
        !self.later.is_empty()
    }

    pub(super) fn add_later_event(&mut self, row: &Row, is_published: bool) {
        let Some(record) = row.record() else { return };
        let Some(later) = record.key.and_then(|key| self.later.get_mut(&key)) else {
            return;
        };
        let expires_us = self.topics[record.topic]
            .tombstones_after_ms
            .saturating_mul(1_000);
        let newest = match is_published {
            true => &mut later.published,
            false if record.is_tombstone && row.order.time_us < Some(expires_us) => {
                &mut later.expired_tombstone
            }
            false => return,
        };
        if newest.is_none_or(|newest| newest.precedes(&row.order)) {
            *newest = Some(row.order);
        }
    }

    /// The state of a row that is not published.
    pub(super) fn explain(&self, row: &Row, table: &TableRules, rules: &Rules) -> Verdict {
        if matches!(row.routed, Routed::Dropped) {
            return State::Dropped.into();
        }
        let letters = self.letters.get(&row.letter_key).into_iter().flatten();
        let mut letters = letters.filter(|it| it.may_be_of(row, table));
        if let Some(letter) = letters.next_back() {
            let may_be_resent =
                letter.is_deleted && rules.is_recovery && !self.precedes_gap(row, table);
            match (may_be_resent, rules.force) {
                (false, _) => return letter.state.into(),
                (true, false) => return Verdict::needing_force(),
                (true, true) => {}
            }
        }
        if table.is_pending(row) {
            return State::Pending.into();
        }
        let verdict = self.explain_absence(row, table, rules);
        if !self.skips_poison {
            return verdict;
        }
        match row.record().filter(|record| !self.is_rejected(record)) {
            None => Verdict {
                is_retried: rules.is_recovery && verdict.is_to_be_published(),
                ..State::Dropped.into()
            },
            // Only the broker knows whether it was small enough after compression.
            Some(record) if !rules.is_recovery && self.exceeds_topic_limit(record) => {
                State::Unknown.into()
            }
            Some(_) => verdict,
        }
    }

    /// Whether an event that the connector has passed is missing or unknown.
    fn explain_absence(&self, row: &Row, table: &TableRules, rules: &Rules) -> Verdict {
        let topic = row.record().map(|record| &self.topics[record.topic]);
        let is_compacted = topic.map_or(Some(false), |topic| topic.is_compacted);
        let later = row.record().and_then(|record| self.later.get(&record.key?));
        // A wrong guess of a repair would overwrite newer state.
        let is_cautious = !rules.is_recovery && is_compacted != Some(false);
        let is_overtaken = later
            .and_then(|later| later.published)
            .is_some_and(|newest| match is_cautious {
                true => !row.order.clearly_follows(&newest),
                false => row.order.precedes(&newest),
            });
        let is_superseded = is_overtaken && is_compacted == Some(true);
        let is_deleted = (later.and_then(|later| later.expired_tombstone))
            .is_some_and(|tombstone| !tombstone.precedes(&row.order));
        let may_be_compacted =
            is_compacted != Some(false) && (is_overtaken || (is_deleted && !rules.is_recovery));
        let is_known = row
            .record()
            .is_some_and(|one| rules.known_missing.contains(&one.fingerprint));
        let is_missing = (is_known && !is_superseded)
            || (!may_be_compacted && self.must_be_there(row, table, rules));
        let in_gap = rules.is_recovery && !is_superseded && !self.precedes_gap(row, table);
        let is_missing = is_missing || (in_gap && rules.force);
        Verdict {
            state: if is_missing {
                State::Missing
            } else {
                State::Unknown
            },
            is_overtaken,
            is_superseded,
            needs_force: in_gap && !is_missing,
            may_predate: !is_missing && self.predates_connector(row, table, rules),
            is_retried: false,
        }
    }

    /// Whether the record would be in its topic if it had been delivered, or was certainly not delivered.
    fn must_be_there(&self, row: &Row, table: &TableRules, rules: &Rules) -> bool {
        let is_retained = |record| self.is_retained(row, record, table, rules);
        // If no row from before the gap is in Kafka, the topics were probably recreated.
        let has_old_records = || {
            let oldest = self.published[row.table].and_then(|range| range.oldest.time_us);
            oldest.is_some_and(|us| Some(us) <= table.witness_time_us.max(table.old_below_us))
        };
        if row.is_sent && self.may_be_of_polling_relay(row, table, rules) {
            return false;
        }
        if table.unsent_samples.is_some() {
            // Marking may have missed a delivered row. Later events of its key are not among the rows.
            let is_kept = |record: &RoutedRecord| {
                self.topics[record.topic].is_compacted == Some(false)
                    && self.is_retained(row, record, table, rules)
            };
            return !self.precedes_gap(row, table) || row.record().is_none_or(is_kept);
        }
        table.is_undelivered(row)
            || (!self.predates_connector(row, table, rules)
                && row.record().is_none_or(is_retained)
                && (!table.looks_delivered(row) || has_old_records()))
    }

    /// Whether another relay may have sent the row, as a record that cannot be matched with it.
    fn may_be_of_polling_relay(&self, row: &Row, table: &TableRules, rules: &Rules) -> bool {
        let is_before_start = match rules.scope {
            Scope::All => false,
            Scope::From(xid, ms) => precedes_start(row, table, xid, ms),
            Scope::Unknown => true,
        };
        let topic = row.record().map(|record| &self.topics[record.topic]);
        is_before_start || topic.is_none_or(|topic| topic.has_records_without_id)
    }

    fn is_rejected(&self, record: &RoutedRecord) -> bool {
        record.is_poison
            || self
                .max_request_bytes
                .is_some_and(|limit| record.size > limit)
            || (self.exceeds_topic_limit(record) && !self.compresses)
            || (record.key.is_none() && self.topics[record.topic].is_compacted == Some(true))
    }

    fn exceeds_topic_limit(&self, record: &RoutedRecord) -> bool {
        (self.topics[record.topic].max_record_bytes).is_some_and(|limit| record.size > limit)
    }

    fn is_retained(
        &self,
        row: &Row,
        record: &RoutedRecord,
        table: &TableRules,
        rules: &Rules,
    ) -> bool {
        let topic = &self.topics[record.topic];
        let written_ms = table.earliest_record_ms(row).max(table.inserted_ms(row));
        let written_ms = written_ms.unwrap_or(i64::MIN + 1);
        let reaches_back = |after_ms: &i64| *after_ms < written_ms;
        let partitions = &topic.complete_after_ms;
        let own = record
            .partition
            .and_then(|hash| (hash as usize).checked_rem(partitions.len()));
        // The key's partition may have been added since, unless it has an older record.
        let is_proven = own
            .is_some_and(|partition| reaches_back(&topic.first_record_ms[partition]))
            || partitions.iter().all(reaches_back);
        // A quiet partition is empty, and proves nothing by itself.
        let is_within_retention = topic.retained_after_ms.as_ref().is_some_and(reaches_back)
            && topic.first_record_ms.iter().any(reaches_back);
        is_proven || (rules.is_recovery && is_within_retention)
    }

    fn predates_connector(&self, row: &Row, table: &TableRules, rules: &Rules) -> bool {
        let published = self.published[row.table];
        if published.is_some_and(|range| range.oldest.is_older_than(&row.order)) {
            return false;
        }
        match rules.scope {
            Scope::All => false,
            // The horizon is the better evidence.
            _ if rules.is_recovery && !table.is_open_ended && !table.looks_delivered(row) => false,
            Scope::From(xid, ms) => precedes_start(row, table, xid, ms),
            Scope::Unknown => published.is_some() || !self.takes_snapshot,
        }
    }

    /// Whether a row that Kafka may have had is from before the gap.
    fn precedes_gap(&self, row: &Row, table: &TableRules) -> bool {
        if let Some(samples) = &table.unsent_samples {
            return (samples.last()).is_some_and(|sample| row.order.xid < sample.xmin);
        }
        let newest = self.published[row.table].map(|range| range.newest);
        let precedes_delivered = newest.is_some_and(|newest| row.order.is_older_than(&newest))
            || (row.order.sequence).is_some_and(|own| Some(own) <= table.delivered_sequence);
        // A resent row keeps its sequence id.
        let times = newest.and_then(|newest| row.order.time_us.zip(newest.time_us));
        let is_inserted_later = times.is_some_and(|(own, newest)| own > newest);
        (table.is_open_ended && precedes_delivered && !is_inserted_later)
            || table.looks_delivered(row)
            || table.delivered_xid == Some(row.order.xid)
    }
}

/// Whether the row was written before the connector's first transaction id or time.
fn precedes_start(row: &Row, table: &TableRules, xid: u64, ms: i64) -> bool {
    let is_earlier = |us: i64| us.div_euclid(1_000) < ms && !table.time_is_local;
    row.order.xid < xid || row.order.time_us.is_some_and(is_earlier)
}
