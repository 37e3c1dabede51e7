//! A table, a stream and a topic whose truth is known. The topic has one partition.

use std::collections::VecDeque;

use fastrand::Rng;

use crate::common::xid::FullXid;
use crate::offset::{DeliveredEvents, EventBatch};
use crate::verify::outbox::fingerprints::Fingerprint;

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) has_serial_ids: bool,
    pub(super) is_compacted: bool,
    /// Transaction markers leave holes between the offsets.
    pub(super) has_markers: bool,
    /// How far the application's clock is ahead.
    pub(super) skew_ms: i64,
    /// The simulated application sets the time column of some rows minutes into the past. Such a
    /// history has no updates or table rewrites, because verification is documented not to cover
    /// that combination.
    pub(super) backdates: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) event: usize,
    pub(super) xid: FullXid,
    pub(super) time_us: Option<i64>,
    pub(super) payload: u8,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Event {
    pub(super) key: u8,
    pub(super) commit_ms: i64,
    /// Verification covers the event, and the stream has skipped the event or Kafka has lost its record.
    pub(super) is_lost: bool,
    /// Verification may report the event as lost although Kafka has removed its record normally: by
    /// retention, if the topic was replaced before a run noticed, or by compaction in favour of a
    /// record that was then lost.
    pub(super) looks_lost: bool,
    pub(super) was_streamed: bool,
    /// The event's row has been deleted. A restore can bring the row back, although no run may have seen it.
    pub(super) was_deleted: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) offset: i64,
    pub(super) event: usize,
    pub(super) fingerprint: Fingerprint,
}

/// What a restore from a disk snapshot brings back.
#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    pub(super) rows: Vec<Row>,
    pub(super) next_xid: FullXid,
    pub(super) time_column_xid: Option<FullXid>,
    pub(super) replaced_by: Option<FullXid>,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) setup: Setup,
    pub(super) now_ms: i64,
    pub(super) events: Vec<Event>,
    pub(super) disk: Disk,
    backup: Option<Disk>,
    /// The simulated server was restored since the last verification run. Deleted rows that have
    /// come back can then cancel out updated rows in the row counts.
    pub(super) is_restored: bool,
    pub(super) was_ever_restored: bool,
    /// The row of each open transaction, and when that began.
    pub(super) open: Vec<(Row, i64)>,
    /// The committed rows that the stream has yet to deliver, each with whether Postgres sends it.
    pub(super) backlog: VecDeque<(Row, bool)>,
    pub(super) updates: u64,
    pub(super) deletes: u64,
    pub(super) server_start_ms: i64,
    /// A number that represents the simulated connector's transforms and converters. Changing it
    /// gives every row a different record.
    pub(super) routing: u8,
    pub(super) delivered: DeliveredEvents,
    pub(super) log: Vec<Record>,
    pub(super) newly_expired: Vec<usize>,
    pub(super) log_start: i64,
    pub(super) log_end: i64,
    /// Set if the log was truncated or replaced since the last run: whether it was replaced.
    pub(super) lost_log: Option<bool>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let setup = Setup {
            has_serial_ids: rng.bool(),
            is_compacted: rng.u8(..4) == 0,
            has_markers: rng.bool(),
            skew_ms: [0, 200, -200, 30_000, -30_000][rng.usize(..5)],
            backdates: rng.u8(..5) == 0,
        };
        Self {
            disk: Disk {
                next_xid: FullXid::new(10),
                time_column_xid: rng.bool().then_some(FullXid::new(5)),
                ..Disk::default()
            },
            rng,
            setup,
            now_ms: 1_000_000_000,
            events: Vec::new(),
            backup: None,
            is_restored: false,
            was_ever_restored: false,
            open: Vec::new(),
            backlog: VecDeque::new(),
            updates: 0,
            deletes: 0,
            server_start_ms: 1,
            routing: 0,
            delivered: DeliveredEvents::of_count(Some(0)),
            log: Vec::new(),
            newly_expired: Vec::new(),
            log_start: 0,
            log_end: 0,
            lost_log: None,
        }
    }

    pub(super) fn tick(&mut self) {
        self.now_ms += [1, 50, 2_000, 100_000][self.rng.usize(..4)];
    }

    pub(super) fn xmin(&self) -> FullXid {
        let open = self.open.iter().map(|(row, _)| row.xid);
        open.fold(self.disk.next_xid, FullXid::min)
    }

    /// The fingerprint of a simulated row's Kafka record. It changes with the routing settings, and
    /// also with the payload if event ids come from a sequence.
    pub(super) fn fingerprint(&self, row: &Row) -> Fingerprint {
        let payload = [
            self.routing,
            row.payload * u8::from(self.setup.has_serial_ids),
        ];
        Fingerprint::of("topic", &row.event.to_string(), None, Some(&payload))
    }

    fn new_xid(&mut self) -> FullXid {
        let xid = self.disk.next_xid;
        self.disk.next_xid = xid.next();
        xid
    }

    pub(super) fn write(&mut self) {
        let is_backdated = self.setup.backdates && self.rng.bool();
        let back_ms = if is_backdated { 300_000 } else { 0 };
        let time_us = (self.now_ms + self.setup.skew_ms - back_ms) * 1_000;
        let row = Row {
            event: self.events.len(),
            xid: self.new_xid(),
            time_us: self.disk.time_column_xid.map(|_| time_us),
            payload: 0,
        };
        self.events.push(Event {
            key: self.rng.u8(..3),
            ..Event::default()
        });
        self.open.push((row, self.now_ms));
    }

    pub(super) fn commit(&mut self, is_sent: bool) {
        if self.open.is_empty() {
            return;
        }
        self.now_ms += 1;
        let (row, _) = self.open.remove(self.rng.usize(..self.open.len()));
        self.events[row.event].commit_ms = self.now_ms;
        self.disk.rows.push(row);
        self.backlog.push_back((row, is_sent));
    }

    pub(super) fn commit_all(&mut self) {
        while !self.open.is_empty() {
            self.commit(true);
        }
    }

    pub(super) fn catch_up(&mut self) {
        while let Some((row, is_sent)) = self.backlog.pop_front() {
            self.events[row.event].is_lost = !is_sent;
            if !is_sent {
                continue;
            }
            self.events[row.event].was_streamed = true;
            let mut batch = EventBatch::default();
            batch.add(row.event as u64, Some(row.xid.without_epoch()));
            self.delivered.add(batch);
            self.append(&row);
        }
    }

    pub(super) fn append(&mut self, row: &Row) {
        self.log.push(Record {
            offset: self.log_end,
            event: row.event,
            fingerprint: self.fingerprint(row),
        });
        self.log_end += 1 + i64::from(self.setup.has_markers);
    }

    pub(super) fn update(&mut self, may_edit: bool) {
        if !self.disk.rows.is_empty() {
            let index = self.rng.usize(..self.disk.rows.len());
            self.disk.rows[index].xid = self.new_xid();
            self.disk.rows[index].payload += u8::from(may_edit && self.rng.bool());
            self.updates += 1;
        }
    }

    /// Rewrites the table, and may add a time column, which gives every row the time of the migration.
    pub(super) fn rewrite(&mut self) {
        self.commit_all();
        let xid = self.new_xid();
        let adds_column = self.disk.time_column_xid.is_none() && self.rng.bool();
        for row in &mut self.disk.rows {
            row.xid = xid;
            row.time_us = row.time_us.or(adds_column.then_some(self.now_ms * 1_000));
        }
        self.disk.replaced_by = Some(xid);
        self.disk.time_column_xid = self.disk.time_column_xid.or(adds_column.then_some(xid));
    }

    /// Deletes the oldest row or the newest. A delete that is rolled back counts in the statistics too.
    pub(super) fn delete(&mut self) {
        let rows = &mut self.disk.rows;
        let deleted = match self.rng.u8(..3) {
            _ if rows.is_empty() => return,
            0 => Some(rows.remove(0)),
            1 => rows.pop(),
            _ => None,
        };
        if let Some(row) = deleted {
            self.events[row.event].was_deleted = true;
        }
        self.new_xid();
        self.deletes += 1;
    }

    /// Deletes some of the oldest records whatever their age, as `retention.bytes` does.
    pub(super) fn expire(&mut self) {
        let kept = self.log.split_off(self.rng.usize(..=self.log.len()));
        self.log_start = kept.first().map_or(self.log_end, |record| record.offset);
        self.newly_expired
            .extend(self.log.iter().map(|record| record.event));
        self.log = kept;
    }

    pub(super) fn compact(&mut self) {
        let key = |record: &Record| self.events[record.event].key;
        let is_last = |record: &&Record| {
            let mut later = self.log.iter().filter(|other| other.offset > record.offset);
            !self.setup.is_compacted || later.all(|other| key(other) != key(record))
        };
        self.log = self.log.iter().filter(is_last).copied().collect();
    }

    /// Truncates the log, deletes the topic, or replaces it with a complete copy.
    pub(super) fn lose_log(&mut self) {
        let (kept, is_replaced) = match self.rng.u8(..3) {
            _ if self.log.is_empty() => return,
            0 => (self.rng.usize(..self.log.len()), false),
            1 => (0, true),
            _ => (self.log.len(), true),
        };
        for record in self.log.split_off(kept) {
            self.events[record.event].is_lost = true;
            self.log_end = self.log_end.min(record.offset);
            let key = self.events[record.event].key;
            for event in self.events.iter_mut().filter(|event| event.key == key) {
                event.looks_lost |= self.setup.is_compacted && event.was_streamed;
            }
        }
        if is_replaced {
            for event in &self.newly_expired {
                self.events[*event].looks_lost = true;
            }
            for (offset, record) in (0..).zip(&mut self.log) {
                record.offset = offset;
            }
            self.log_start = 0;
            self.log_end = self.log.len() as i64;
        }
        self.lost_log = self.lost_log.max(Some(is_replaced));
    }

    /// Restarts the server: cleanly, by a crash, or from the disk as it was at an earlier restart.
    pub(super) fn restart_postgres(&mut self, may_restore: bool) {
        self.open.clear();
        self.catch_up();
        self.server_start_ms = self.now_ms;
        let backup = self.backup.replace(self.disk.clone());
        let restored = backup.filter(|_| may_restore && self.rng.u8(..3) == 0);
        if restored.is_some() || self.rng.u8(..3) == 0 {
            self.updates = 0;
            self.deletes = 0;
        }
        if let Some(disk) = restored {
            self.disk = disk;
            self.backup = None;
            self.is_restored = true;
            self.was_ever_restored = true;
        }
    }
}
