//! What an offset says about rows, so that it stays useful without its slot.
//!
//! Older samples, witnesses and checkpoints are spaced exponentially, because the offset is written
//! many times a second. The encoded horizon is near 1 kB, and checkpoints and verification add at most
//! about 4 kB and 10 kB.
//!
//! The horizon also has the topics' end offsets and checksums of the routing, which show whether an absent record
//! may have been deleted or routed elsewhere. `walpost offsets set` keeps these two.

mod checkpoints;
mod deletes;
mod delivered;
mod encoding;
mod followed_topic;
mod log_history;
mod outbox_loss;
mod skipped;
mod tracker;
mod verified;
mod xid_ranges;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, Xid, XidTime};
pub(crate) use checkpoints::Checkpoint;
pub(crate) use deletes::DeleteStatistics;
use deletes::EarlierDeletes;
pub(crate) use delivered::{ComparedEvents, DeliveredEvents, EventBatch, event_key};
pub(crate) use followed_topic::{FollowedTopic, ReadPartition};
pub(crate) use log_history::LogHistory;
pub(crate) use outbox_loss::{OutboxLoss, OutboxLossKind};
pub(crate) use skipped::SkippedRows;
pub(crate) use tracker::HorizonTracker;
pub(crate) use verified::{
    ChangeCounts, MissingEvents, NewestRow, ROWS_DELETED, RowChecksum, TableBaseline,
    UnverifiedPeriod, VerifiedPosition, VerifiedRouting,
};
pub(crate) use xid_ranges::XidRanges;

/// How long the offset keeps transaction samples and delivered event ids, which a recovery needs
/// after a failover to a lagging standby.
const HISTORY_MS: i64 = 24 * 3_600_000;

/// How long the offset remembers that a table may have had rows before it was added to the
/// publication, if nobody recovers those rows.
const LATE_TABLE_MS: i64 = 7 * HISTORY_MS;

/// How long the offset remembers that rows have vanished, unless that happens again.
const VANISHED_MS: i64 = 30 * HISTORY_MS;

/// The most samples of the oldest open transaction in the stored offset. Falling back to an older
/// sample only makes a recovery read more rows.
const SAMPLES_KEPT: usize = 12;
const WITNESSES_KEPT: usize = 6;

/// The most tables whose last delivered event is stored, because the offset is written many times a second.
const TABLES_WITH_WITNESS: usize = 50;
const TABLES_WITH_HISTORY: usize = 4;

/// The server's WAL position and oldest open transaction at one moment. Once the stored offset has
/// reached `lsn`, the events of every transaction below `xmin` are delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct XminSample {
    pub(crate) lsn: Lsn,
    pub(crate) xmin: FullXid,
    /// When the sample was taken, by the Postgres server's clock.
    pub(crate) time_ms: i64,
    /// A lower bound for the start time of every transaction that was open when the server was
    /// sampled.
    pub(crate) began_ms: i64,
}

/// A delivered event that the stored offset remembers. While its outbox row exists, a cleanup that
/// deletes the oldest rows first has not deleted any later row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Witness {
    /// The text of the event's id column.
    pub(crate) id: String,
    /// The LSN of the first stored offset that includes the event.
    pub(crate) lsn: Lsn,
    /// The event's top-level transaction; [`Xid::INVALID`] for a row of a snapshot.
    pub(crate) xid: Xid,
    pub(crate) commit_ms: i64,
    /// The value of the table's time column.
    pub(crate) row_time_us: Option<i64>,
}

/// Which rows the connector has ever been responsible for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowScope {
    #[default]
    Unknown,
    /// The connector began with a snapshot of all rows.
    All,
    /// The connector is responsible at least for the rows that were committed after this point.
    From(XidTime),
}

/// A table that entered the publication after it may have had rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LateJoin {
    /// The OID of the table that was added to the publication, which may be a partition or child of
    /// the outbox table.
    pub(crate) oid: Oid,
    /// The outbox table, as `schema.table`.
    pub(crate) table: String,
    pub(crate) noticed_ms: i64,
    /// The outbox table's last delivered event before the connector noticed that the table, or a
    /// partition of it, had been added to the publication.
    pub(crate) witness: Option<Witness>,
}

/// The state of the slot and the WAL when a recovery began. It is stored because the recovery changes both,
/// and may be interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct RecoveryMark {
    /// The replication slot was missing or invalidated when the recovery began, so a slot that is
    /// now ahead of the stored offset was created by that recovery.
    pub(crate) slot_lost: bool,
    /// The end of the server's WAL when the recovery began, if that was before the stored offset,
    /// as after a restore.
    pub(crate) wal_end: Option<u64>,
}

/// Checksums of the configuration with which the connector turns rows into records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredRouting {
    pub(crate) properties: u32,
    pub(crate) converters: u32,
    /// When the routing properties or the converters last changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) changed: Option<XidTime>,
}

/// What the stored offset says about outbox rows and topics, so that recovery and verification can tell
/// delivered rows from others even without the slot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Horizon {
    /// Pairs of an LSN and the oldest transaction that was open at that LSN, oldest first.
    pub(crate) samples: Vec<XminSample>,
    /// A few delivered events of each outbox table, oldest first.
    pub(crate) witnesses: BTreeMap<String, Vec<Witness>>,
    /// The server's delete statistics, with which a recovery detects rows that were deleted during a gap.
    pub(crate) deletes: Option<EarlierDeletes>,
    pub(crate) scope: RowScope,
    /// Earlier end offsets of the topics, oldest first. They say nothing about delivery, so they outlast
    /// `offsets set`.
    pub(crate) checkpoints: Vec<Checkpoint>,
    /// A checksum of the publication's tables and schemas, as of the last check for newly added
    /// tables.
    pub(crate) members: u64,
    pub(crate) late: Vec<LateJoin>,
    /// For each outbox table that has left the publication, the last sample of the oldest open
    /// transaction from before it left. A recovery of the table's rows starts there.
    pub(crate) held: BTreeMap<String, XminSample>,
    /// Outbox tables whose commits before an LSN were recovered, so that the stream skips them.
    pub(crate) recovered: Vec<(String, u64)>,
    /// How far background verification has come. This does not depend on the offset's LSN, so it outlasts
    /// `offsets set`.
    pub(crate) verified: Option<VerifiedPosition>,
    /// How many delivered events background verification has yet to compare, if they were counted.
    pub(crate) uncompared: Option<u64>,
    /// When background verification last found that rows were deleted before it could compare them. Such an
    /// application does not delete its oldest rows first, so a witness proves nothing about a gap.
    pub(crate) vanished_ms: Option<i64>,
    /// What `offsets set` has last skipped. It counts only while the offset has the warning about that.
    pub(crate) skipped: Option<SkippedRows>,
    pub(crate) open_cause: Option<OutboxLoss>,
    /// The OIDs of the catalog rows that published tables late, if an operator has accepted their losses. A start
    /// would report those tables again until the slot's `catalog_xmin` has passed them.
    pub(crate) dismissed_late: Vec<Oid>,
    /// Checksums of the connector's routing, which are stored even while background verification is off.
    pub(crate) routing: Option<StoredRouting>,
    pub(crate) recovering: Option<RecoveryMark>,
    /// The delivered outbox rows of transactions below this id have been marked as sent. Used only
    /// without `mark.unsent.condition`.
    pub(crate) marked_below: Option<FullXid>,
}

impl XminSample {
    /// A lower bound for the id and the start time of every transaction that was open at this
    /// sample or began later.
    pub(crate) fn oldest_open(&self) -> XidTime {
        XidTime::new(self.xmin, self.began_ms)
    }
}

impl Horizon {
    /// Forgets what was learned from the WAL after `lsn`, whose LSNs and transaction ids the server may reuse.
    pub(crate) fn rewind_to(&mut self, lsn: Lsn) {
        self.samples.retain(|sample| sample.lsn <= lsn);
        let newest = self.samples.last().copied();
        self.marked_below = self.marked_below.min(newest.map(|sample| sample.xmin));
        for held in self.held.values_mut().filter(|held| held.lsn > lsn) {
            *held = newest.unwrap_or(XminSample {
                lsn,
                xmin: FullXid::ZERO,
                time_ms: 0,
                began_ms: 0,
            });
        }
        for witness in self.witnesses.values_mut().flatten() {
            witness.lsn = witness.lsn.min(lsn);
        }
        for (_, end) in &mut self.recovered {
            *end = lsn.as_u64().min(*end);
        }
    }

    /// The newest sample of the oldest open transaction that was taken at or before the WAL
    /// position `lsn`.
    pub(crate) fn sample_at(&self, lsn: Lsn) -> Option<XminSample> {
        self.samples
            .iter()
            .rfind(|sample| sample.lsn <= lsn)
            .copied()
    }

    /// When background verification last lacked the row of a delivered event, also in its first run.
    pub(crate) fn last_vanished_ms(&self) -> Option<i64> {
        let listed = self
            .verified
            .as_ref()
            .and_then(VerifiedPosition::rows_deleted_ms);
        self.vanished_ms.max(listed)
    }

    /// The remembered delivered events of an outbox table, oldest first.
    pub(crate) fn witnesses_of(&self, table: &str) -> &[Witness] {
        self.witnesses.get(table).map_or(&[], Vec::as_slice)
    }

    /// Whether the stored offset has had room for the last delivered event of every outbox table,
    /// so that a table without an entry has had no event.
    pub(crate) fn has_all_witnesses(&self) -> bool {
        self.witnesses.len() < TABLES_WITH_WITNESS
    }

    /// Forgets the stored history of open transactions and topic end offsets after a move to
    /// another Postgres cluster, whose transaction ids are unrelated.
    pub(crate) fn forget_transaction_ids(&mut self) {
        self.samples.clear();
        self.checkpoints.clear();
        if let RowScope::From(start) = &mut self.scope {
            start.xid = FullXid::ZERO;
        }
    }

    /// Forgets the witnesses of a dropped table, which say nothing about the `table` that the transaction
    /// `created_by` has created under its name. The slot must have no more rows of the dropped table. If that
    /// table had a gap, its witnesses stay, so that a recovery reports the loss.
    pub(crate) fn forget_dropped_table(&mut self, table: &str, created_by: Xid) {
        let had_gap = self.held.contains_key(table) || self.late.iter().any(|it| it.table == table);
        let is_of_new_table = |witness: &Witness| {
            witness.xid != Xid::INVALID && witness.xid.is_at_or_soon_after(created_by)
        };
        // A full list is the only sign that other tables have lost their witnesses.
        if !had_gap
            && self.has_all_witnesses()
            && !self.witnesses_of(table).last().is_some_and(is_of_new_table)
        {
            self.witnesses.remove(table);
        }
    }

    fn add_sample(&mut self, sample: XminSample) {
        self.samples.push(sample);
        thin(&mut self.samples, SAMPLES_KEPT, |sample| sample.time_ms);
        let oldest = sample.time_ms.saturating_sub(LATE_TABLE_MS);
        self.late.retain(|late| late.noticed_ms > oldest);
        self.vanished_ms
            .take_if(|ms| sample.time_ms.saturating_sub(*ms) > VANISHED_MS);
    }

    fn add_witness(&mut self, table: String, witness: Witness) {
        let keeps_history = self.witnesses.len() <= TABLES_WITH_HISTORY;
        let history = self.witnesses.entry(table).or_default();
        if !keeps_history {
            history.clear();
        }
        history.push(witness);
        thin(history, WITNESSES_KEPT, |witness| witness.commit_ms);
        if self.witnesses.len() > TABLES_WITH_WITNESS {
            let newest = |history: &[Witness]| history.last().map(|witness| witness.lsn);
            let quietest = self
                .witnesses
                .iter()
                .min_by_key(|(_, history)| newest(history));
            if let Some(table) = quietest.map(|(table, _)| table.clone()) {
                self.witnesses.remove(&table);
            }
        }
    }
}

/// Thins `entries` towards `count`, so that their ages grow about exponentially and at most one is
/// older than [`HISTORY_MS`].
fn thin<T>(entries: &mut Vec<T>, count: usize, time_ms: impl Fn(&T) -> i64) {
    let Some(now) = entries.last().map(&time_ms) else {
        return;
    };
    let age = |entry: &T| now.saturating_sub(time_ms(entry)).clamp(0, i64::MAX >> 16) + 1_000;
    while entries.get(1).is_some_and(|next| age(next) > HISTORY_MS) {
        entries.remove(0);
    }
    if entries.len() > count {
        let spread = |middle: &usize| (age(&entries[middle - 1]) << 10) / age(&entries[middle + 1]);
        let closest = (1..entries.len() - 1).rev().min_by_key(spread);
        entries.remove(closest.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn at_second(second: u64) -> (XminSample, Witness) {
        let lsn = Lsn::new(0x16_0000_0000 + second * 1_000_000).unwrap();
        let time_ms = 1_800_000_000_000 + second as i64 * 1_000;
        let xmin = FullXid::new((5 << 32) + second * 2_000);
        let sample = XminSample {
            lsn,
            xmin,
            time_ms,
            began_ms: time_ms - 40,
        };
        let witness = Witness {
            id: uuid::Uuid::from_u128(second.into()).to_string(),
            lsn,
            xid: xmin.without_epoch(),
            commit_ms: time_ms,
            row_time_us: Some(time_ms * 1_000 - 1_234),
        };
        (sample, witness)
    }

    #[test]
    fn three_days_of_samples_cover_any_fork_of_the_last_day_in_about_a_kilobyte() {
        let mut horizon = Horizon::default();
        for second in 0..3 * 86_400 {
            let (sample, witness) = at_second(second);
            horizon.add_sample(sample);
            horizon.add_witness("public.outbox".to_owned(), witness);
            if second % 9_973 != 0 {
                continue;
            }
            assert!(horizon.encode().len() < 1_300, "{}", horizon.encode());
            for ago in [0, 1, 7, 60, 3_600, 86_000]
                .into_iter()
                .filter(|ago| *ago <= second)
            {
                let (fork, _) = at_second(second - ago);
                let found = horizon.sample_at(fork.lsn).unwrap();
                let age = (sample.time_ms - found.time_ms) / 1_000;
                assert!(
                    age <= 12 * (ago as i64 + 1),
                    "{age} s for a fork {ago} s ago"
                );
                assert!(horizon.witnesses_of("public.outbox")[0].lsn <= fork.lsn);
            }
        }
    }

    #[test]
    fn only_a_dropped_table_without_a_gap_loses_its_witnesses() {
        let (sample, witness) = at_second(5);
        let mut delivered = Horizon::default();
        delivered.add_witness("t".to_owned(), witness);
        let mut unpublished = delivered.clone();
        unpublished.held.insert("t".to_owned(), sample);
        let mut late = delivered.clone();
        late.late.push(LateJoin {
            oid: Oid(1),
            table: "t".to_owned(),
            noticed_ms: 0,
            witness: None,
        });
        for (mut horizon, created, kept) in [
            (delivered.clone(), 6, 0),
            (delivered, 4, 1),
            (unpublished, 6, 1),
            (late, 6, 1),
        ] {
            horizon.forget_dropped_table("t", at_second(created).1.xid);
            assert_eq!(horizon.witnesses_of("t").len(), kept, "{horizon:?}");
        }
    }

    #[test]
    fn of_many_tables_the_busiest_keep_a_witness() {
        let mut horizon = Horizon::default();
        for second in 0..1_000 {
            horizon.add_witness(format!("t{}.outbox", second % 200), at_second(second).1);
        }
        assert_eq!(horizon.witnesses.len(), TABLES_WITH_WITNESS);
        assert_eq!(horizon.witnesses_of("t199.outbox"), [at_second(999).1]);
        assert_eq!(horizon.witnesses_of("t0.outbox"), []);
    }
}
