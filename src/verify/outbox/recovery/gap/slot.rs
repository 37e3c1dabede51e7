//! What a slot has up to a recovery's snapshot, and whether the stream may skip that.
//!
//! Normally the recovery publishes the rows that neither Kafka nor the slot has, and the stream then delivers the
//! slot's events in commit order, also with `--force`. The stream could repeat events if Kafka already has some of
//! them, after a restore or a move, or with `mark.unsent.condition`. The recovery then publishes the slot's events from
//! their rows and skips the slot, provided that each event has a row or a record. Otherwise the stream delivers them
//! all, for which exactly-once delivery needs `--force` if Kafka has some of them.
//!
//! The stream must skip the commits of a table that entered the publication late, and a slot that Postgres cannot
//! decode. If such an event has neither a row nor a record, the recovery is refused, and `--force` loses the event.

use std::collections::{HashMap, HashSet};

use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, Xid};
use crate::postgres::is_missing_publication;
use crate::source::Condition;
use crate::start::SlotStart;
use crate::verify::outbox::pending::{SlotEvents, open_slot};
use crate::verify::outbox::rows::{Routed, SlotItem};
use crate::verify::outbox::{Comparison, SCAN_MARGIN_MS};

/// Stands for the table of a logical message.
const NO_TABLE: Oid = Oid::INVALID;

#[derive(Default)]
pub(super) struct SlotBacklog {
    pub(super) events: SlotEvents,
    /// The slot has a change from a time without the publication, and `events` ends before that.
    pub(super) is_undecodable: bool,
    /// Kafka already has some of the events.
    pub(super) is_partly_delivered: bool,
    /// The OIDs of the tables with an event that has neither a row nor a record.
    pub(super) only_in_slot: HashSet<Oid>,
}

/// An insert in the slot.
struct Insert {
    routed: Routed,
    letter_key: u64,
    table: Oid,
    xid: FullXid,
    commit_ms: i64,
}

/// The events for which nothing was found yet, each under its hashes.
#[derive(Default)]
struct Unmatched(HashMap<u64, UnmatchedEvent>);

#[derive(Clone, Copy)]
struct UnmatchedEvent {
    hashes: [u64; 3],
    table: Oid,
}

/// The fingerprints of all forms of a record, or the letter key of a poison event.
fn hashes_of(routed: &Routed, letter_key: u64) -> Option<[u64; 3]> {
    match routed {
        Routed::Record(record) => {
            let [second, third] = record.other_forms;
            let first = record.fingerprint;
            let forms = [first, second.unwrap_or(first), third.unwrap_or(first)];
            Some(forms.map(|form| form.to_stored()))
        }
        Routed::Poison => Some([letter_key; 3]),
        Routed::Dropped => None,
    }
}

impl Unmatched {
    fn add(&mut self, insert: &Insert) {
        if let Some(hashes) = hashes_of(&insert.routed, insert.letter_key) {
            let table = insert.table;
            let event = UnmatchedEvent { hashes, table };
            self.0.extend(hashes.map(|hash| (hash, event)));
        }
    }

    fn remove(&mut self, hash: u64) {
        if let Some(event) = self.0.remove(&hash) {
            for hash in event.hashes {
                self.0.remove(&hash);
            }
        }
    }
}

impl SlotBacklog {
    /// Reads the events of the wanted tables, and looks for their records and rows. `until` is the LSN of the
    /// comparison's snapshot, if it has one.
    pub(super) async fn read(
        comparison: &mut Comparison,
        start: &SlotStart,
        until: Option<Lsn>,
        is_wanted: impl Fn(Oid) -> bool,
    ) -> Result<Self, Failure> {
        let mut backlog = Self::default();
        let mut unmatched = Unmatched::default();
        let mut transaction = Vec::new();
        let mut has_message = false;
        let mut first_xid = FullXid::MAX;
        let mut first_ms = i64::MAX;
        let xmax = comparison.router.reader.xmax;
        let mut changes =
            open_slot(&comparison.router.session, &comparison.connector, start).await?;
        let mut topics = Vec::new();
        let visit = |item: SlotItem| match item {
            SlotItem::Event(routed, letter_key, origin) => {
                if let Some(commit) = origin.commit
                    && is_wanted(origin.table)
                {
                    transaction.push(Insert {
                        routed,
                        letter_key,
                        table: origin.table,
                        xid: Xid::new(commit.xid).widen_near(xmax),
                        commit_ms: commit.time_us.div_euclid(1_000),
                    });
                }
            }
            SlotItem::Message => has_message = is_wanted(NO_TABLE),
            SlotItem::Commit(end) => {
                let precedes_snapshot = until.is_none_or(|until| end <= until);
                if std::mem::take(&mut has_message) && precedes_snapshot {
                    backlog.only_in_slot.insert(NO_TABLE);
                }
                for insert in transaction.drain(..) {
                    if precedes_snapshot && insert.xid < xmax {
                        backlog.events.add(&insert.routed, insert.letter_key);
                        unmatched.add(&insert);
                        first_xid = first_xid.min(insert.xid);
                        first_ms = first_ms.min(insert.commit_ms);
                    }
                }
            }
        };
        let result = comparison
            .router
            .route_slot(&mut changes, &mut topics, visit)
            .await;
        changes.close().await?;
        match result {
            Ok(()) => {}
            Err(failure) if is_missing_publication(&failure) => backlog.is_undecodable = true,
            Err(failure) => return Err(failure.within("read the events in the slot")),
        }
        if backlog.events.is_empty() {
            return Ok(backlog);
        }
        backlog.events.sort();

        let count = unmatched.0.len();
        let from_ms = Some(first_ms.saturating_sub(SCAN_MARGIN_MS));
        let reading = comparison.topics.read(
            topics,
            from_ms,
            unmatched,
            |unmatched, _, _, fingerprint| unmatched.remove(fingerprint.to_stored()),
        );
        let mut unmatched = reading.await?;
        backlog.is_partly_delivered = unmatched.0.len() < count;

        let selections = comparison.in_every_table(&Condition::XidFrom(first_xid));
        let reading = comparison.router.read(&selections, |row, _| {
            for hash in hashes_of(&row.routed, row.letter_key).into_iter().flatten() {
                unmatched.remove(hash);
            }
        });
        reading.await?;
        let tables = unmatched.0.values().map(|event| event.table);
        backlog.only_in_slot.extend(tables);
        Ok(backlog)
    }
}
