//! A database, a connector and a topic, reduced to what decides about a row's fate.

use fastrand::Rng;

use super::setup::{Cleanup, Setup, Version};
use crate::common::xid::{FullXid, XidTime};
use crate::offset::{RowScope, XminSample};
use crate::source::RowPlace;
use crate::verify::outbox::rows::Order;

pub(super) const HOUR: i64 = 3_600_000;
pub(super) const RETENTION: i64 = 24 * HOUR;
const PARTITIONS_MAX: usize = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    pub(super) key: u64,
    pub(super) order: Order,
    pub(super) top_xid: FullXid,
    pub(super) inserted_ms: i64,
    pub(super) column_timestamp_ms: i64,
    pub(super) commit_ms: i64,
    /// The first transaction id that was unused when the event was committed.
    pub(super) next_xid: FullXid,
    pub(super) has_row: bool,
    pub(super) was_delivered: bool,
    /// The connector must not publish the event: `snapshot.mode` skipped it, or a timeline fork removed it.
    pub(super) is_excluded: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) partition: usize,
    pub(super) offset: i64,
    pub(super) key: u64,
    pub(super) timestamp_ms: i64,
    /// The index of the record's event; `None` for a record of another producer.
    pub(super) event: Option<usize>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) sample: XminSample,
    /// The number of events that were committed, which stands for an LSN.
    pub(super) position: usize,
    pub(super) xmax: FullXid,
    pub(super) topic_id: u32,
    pub(super) partitions: usize,
    pub(super) ends: [i64; PARTITIONS_MAX],
}

#[derive(Debug)]
struct Transaction {
    xid: FullXid,
    began_ms: i64,
    events: Vec<Event>,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) setup: Setup,
    pub(super) now: i64,
    next_xid: FullXid,
    xmax: FullXid,
    sequence: i64,
    /// The last version of each key.
    versions: [i64; 3],
    open: Vec<Transaction>,
    /// All committed events, in commit order.
    pub(super) events: Vec<Event>,
    pub(super) was_updated: bool,
    pub(super) rewritten_by: Option<FullXid>,
    pub(super) has_deletes: bool,
    /// The time up to which the cleanup job has deleted rows from the table named `outbox`, as the
    /// job has recorded it.
    pub(super) cutoff_ms: Option<i64>,
    pub(super) log: Vec<Record>,
    pub(super) topic_id: u32,
    pub(super) partitions: usize,
    pub(super) log_starts: [i64; PARTITIONS_MAX],
    pub(super) ends: [i64; PARTITIONS_MAX],
    acknowledged: [i64; PARTITIONS_MAX],
    pub(super) scope: RowScope,
    /// The index of the first event that the connector is responsible for.
    pub(super) start: usize,
    pub(super) streamed: usize,
    pub(super) offset: usize,
    pub(super) readings: Vec<Reading>,
}

impl World {
    /// Creates a random simulation in which the connector has just started, and the outbox table
    /// may have earlier rows.
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut world = Self {
            setup: Setup::draw(&mut rng),
            partitions: rng.usize(1..=3),
            rng,
            now: 1_000 * HOUR,
            next_xid: FullXid::new(100),
            xmax: FullXid::new(100),
            sequence: 0,
            versions: [0; 3],
            open: Vec::new(),
            events: Vec::with_capacity(16),
            was_updated: false,
            rewritten_by: None,
            has_deletes: false,
            cutoff_ms: None,
            log: Vec::with_capacity(16),
            topic_id: 1,
            log_starts: [0; PARTITIONS_MAX],
            ends: [0; PARTITIONS_MAX],
            acknowledged: [0; PARTITIONS_MAX],
            scope: RowScope::All,
            start: 0,
            streamed: 0,
            offset: 0,
            readings: Vec::with_capacity(8),
        };
        for _ in 0..world.rng.usize(..3) {
            world.write();
        }
        world.commit_all();
        world.tick();
        if world.setup.skips_existing_rows {
            world
                .events
                .iter_mut()
                .for_each(|event| event.is_excluded = true);
            world.start = world.events.len();
            world.streamed = world.events.len();
            world.scope = RowScope::From(XidTime::new(world.xmax, world.now));
        }
        world.catch_up();
        world
    }

    pub(super) fn tick(&mut self) {
        self.now += self.rng.i64(1..500);
    }

    /// Simulates one random action of the application, the connector or a server. No such action
    /// makes the stream skip events.
    pub(super) fn step(&mut self, is_streaming: bool) {
        let setup = self.setup;
        match self.rng.u8(..24) {
            0..=6 => self.write(),
            7..=9 => self.commit_any(),
            10..=12 if is_streaming => self.stream(),
            13..=14 if is_streaming => self.sample(),
            15 => self.wait(is_streaming),
            16 if setup.has_updates => self.update(),
            17 if setup.has_rewrites => self.rewrite(),
            18 => self.clean_up(is_streaming),
            19 if setup.is_compacted => self.compact(),
            20 if setup.is_shared => {
                self.tick();
                let key = self.rng.u64(..3);
                self.append(key, self.now, None);
            }
            21 if setup.has_delete_records => {
                let partition = self.rng.usize(..self.partitions);
                let offset = self
                    .rng
                    .i64(self.log_starts[partition]..=self.ends[partition]);
                self.delete_below(partition, offset);
            }
            // A copy cannot show that its source had lost records within their retention.
            22 if setup.has_topic_moves && !setup.has_delete_records => self.move_topic(),
            23 if self.partitions < PARTITIONS_MAX && self.rng.bool() => self.partitions += 1,
            _ => {}
        }
    }

    fn take_xid(&mut self) -> FullXid {
        let xid = self.next_xid;
        self.next_xid = xid.next();
        xid
    }

    /// Inserts a row, in a new transaction or an open one.
    pub(super) fn write(&mut self) {
        self.tick();
        if self.open.len() == self.setup.writers && self.rng.bool() {
            self.commit_any();
            self.tick();
        }
        if self.open.len() < self.setup.writers {
            let xid = self.take_xid();
            let began_ms = self.now;
            let events = Vec::new();
            self.open.push(Transaction {
                xid,
                began_ms,
                events,
            });
        }
        let savepoint = (self.setup.has_savepoints && self.rng.bool()).then(|| self.take_xid());
        self.sequence += 1;
        let last = self.open.len() - 1;
        let transaction = &mut self.open[last];
        transaction.events.push(Event {
            key: self.rng.u64(..3),
            order: Order {
                version: (self.setup.version == Version::OfSchema).then(|| self.rng.i64(1..3)),
                sequence: self.setup.has_sequence.then_some(self.sequence),
                time_us: self
                    .setup
                    .zone
                    .map(|zone| (transaction.began_ms + zone) * 1_000),
                xid: savepoint.unwrap_or(transaction.xid),
                place: RowPlace {
                    command: transaction.events.len() as u32,
                    ..RowPlace::default()
                },
                ..Order::default()
            },
            top_xid: transaction.xid,
            inserted_ms: transaction.began_ms,
            column_timestamp_ms: self.now - [0, 0, 0, 3 * RETENTION][self.rng.usize(..4)],
            commit_ms: 0,
            next_xid: FullXid::ZERO,
            has_row: true,
            was_delivered: false,
            is_excluded: false,
        });
    }

    pub(super) fn commit_any(&mut self) {
        if self.open.is_empty() {
            return;
        }
        self.tick();
        let transaction = self.open.swap_remove(self.rng.usize(..self.open.len()));
        self.xmax = self.xmax.max(transaction.xid.next());
        for mut event in transaction.events {
            self.xmax = self.xmax.max(event.order.xid.next());
            event.commit_ms = self.now;
            event.next_xid = self.next_xid;
            event.order.commit_us = self.setup.has_commit_times.then_some(self.now * 1_000);
            let version = &mut self.versions[event.key as usize];
            if self.setup.version == Version::OfRecreated && self.rng.u8(..3) == 0 {
                *version = 0;
            }
            *version += 1;
            if matches!(
                self.setup.version,
                Version::OfAggregate | Version::OfRecreated
            ) {
                event.order.version = Some(*version);
            }
            event.has_row = self.setup.cleanup != Cleanup::AtOnce;
            self.has_deletes |= !event.has_row;
            self.events.push(event);
        }
    }

    pub(super) fn commit_all(&mut self) {
        while !self.open.is_empty() {
            self.commit_any();
        }
    }

    /// Simulates the delivery of committed events to Kafka. Without exactly-once delivery, the
    /// offset is stored later.
    fn stream(&mut self) {
        self.offset = self.streamed;
        let mut written = [false; PARTITIONS_MAX];
        for index in self.streamed..self.events.len() {
            let event = &mut self.events[index];
            event.was_delivered = true;
            let timestamp_ms = if self.setup.has_column_timestamps {
                event.column_timestamp_ms
            } else {
                event.commit_ms
            };
            let key = event.key;
            written[self.append(key, timestamp_ms, Some(index))] = true;
        }
        self.streamed = self.events.len();
        for (partition, _) in written
            .iter()
            .enumerate()
            .filter(|(_, is_written)| **is_written)
        {
            // A transaction's marker takes an offset.
            self.ends[partition] += i64::from(self.setup.is_exactly_once);
            self.acknowledged[partition] = self.ends[partition];
        }
        if self.setup.is_exactly_once || self.rng.bool() {
            self.offset = self.streamed;
        }
    }

    pub(super) fn catch_up(&mut self) {
        self.stream();
        self.offset = self.streamed;
        self.sample();
    }

    fn sample(&mut self) {
        self.tick();
        let mut xmin = self.xmax;
        let mut began_ms = self.now;
        for transaction in &self.open {
            xmin = xmin.min(transaction.xid);
            began_ms = began_ms.min(transaction.began_ms);
        }
        // The oldest stays, as in a horizon.
        if self.readings.len() == 4 {
            self.readings.remove(self.rng.usize(1..3));
        }
        self.readings.push(Reading {
            sample: XminSample {
                lsn: crate::common::lsn::Lsn::MIN,
                xmin,
                time_ms: self.now,
                began_ms,
            },
            position: self.events.len(),
            xmax: self.xmax,
            topic_id: self.topic_id,
            partitions: self.partitions,
            ends: self.acknowledged,
        });
    }

    /// Advances the simulated clock by hours. No transaction stays open that long.
    pub(super) fn wait(&mut self, is_streaming: bool) {
        self.commit_all();
        if is_streaming {
            self.catch_up();
        }
        self.now += [2 * HOUR, 20 * HOUR, 2 * RETENTION][self.rng.usize(..3)];
        for partition in 0..if self.setup.is_compacted {
            0
        } else {
            self.partitions
        } {
            let mut records = self
                .log
                .iter()
                .filter(|record| record.partition == partition);
            let kept = records.find(|record| record.timestamp_ms >= self.now - RETENTION);
            self.delete_below(
                partition,
                kept.map_or(self.ends[partition], |one| one.offset),
            );
        }
        if is_streaming {
            self.sample();
        }
    }

    /// Gives the rows in `range` the id of a new transaction.
    fn renew(&mut self, range: std::ops::Range<usize>) -> FullXid {
        self.tick();
        let xid = self.take_xid();
        self.xmax = self.next_xid;
        for event in &mut self.events[range] {
            event.order.xid = xid;
            event.order.place = RowPlace::default();
            event.order.commit_us = event.order.commit_us.map(|_| self.now * 1_000);
        }
        xid
    }

    fn update(&mut self) {
        if !self.events.is_empty() {
            let index = self.rng.usize(..self.events.len());
            self.renew(index..index + 1);
            self.was_updated = true;
        }
    }

    fn rewrite(&mut self) {
        self.commit_all();
        self.rewritten_by = Some(self.renew(0..self.events.len()));
    }

    /// Simulates a cleanup job that deletes the oldest outbox rows. Undelivered rows are deleted
    /// only where a recovery could notice that. If the job records its cutoff time, that takes
    /// stored samples of the open transactions.
    pub(super) fn clean_up(&mut self, is_streaming: bool) {
        if self.setup.is_second_table && is_streaming {
            self.tick();
            self.cutoff_ms = Some(self.now);
        }
        let is_recorded = self.setup.cleanup == Cleanup::Recorded;
        let is_noticed = (self.setup.has_horizon || !is_recorded) && !is_streaming;
        let count = self.rng.usize(
            ..=if is_noticed {
                self.events.len()
            } else {
                self.offset
            },
        );
        if self.setup.cleanup == Cleanup::None || count == 0 {
            return;
        }
        let cutoff_ms = self.events[count - 1].inserted_ms + 1;
        for (index, event) in self.events.iter_mut().enumerate() {
            event.has_row &= if is_recorded {
                event.inserted_ms >= cutoff_ms || !(is_noticed || index < self.offset)
            } else {
                index >= count
            };
        }
        self.cutoff_ms = self.cutoff_ms.max(is_recorded.then_some(cutoff_ms));
        self.has_deletes = true;
    }

    /// A lagging standby is promoted. Returns the position of the fork.
    pub(super) fn fork(&mut self) -> usize {
        let mut position = self.rng.usize(self.readings[0].position..=self.offset);
        while (1..self.events.len()).contains(&position)
            && self.events[position].top_xid == self.events[position - 1].top_xid
        {
            position += 1;
        }
        self.open.clear();
        for event in &mut self.events[position..] {
            event.has_row = false;
            event.is_excluded = true;
        }
        self.next_xid = position
            .checked_sub(1)
            .map_or(FullXid::new(100), |last| self.events[last].next_xid);
        position
    }

    /// The database is dumped, and restored on a cluster whose transaction ids are lower or higher.
    pub(super) fn restore_dump(&mut self) {
        self.commit_all();
        self.next_xid = FullXid::new(self.rng.u64(90..130));
        self.renew(0..self.events.len());
        self.was_updated = false;
        self.rewritten_by = None;
    }

    fn append(&mut self, key: u64, timestamp_ms: i64, event: Option<usize>) -> usize {
        let partition = hash(key) as usize % self.partitions;
        let offset = self.ends[partition];
        self.ends[partition] += 1;
        self.log.push(Record {
            partition,
            offset,
            key,
            timestamp_ms,
            event,
        });
        partition
    }

    fn delete_below(&mut self, partition: usize, offset: i64) {
        self.log_starts[partition] = offset;
        self.log
            .retain(|record| record.partition != partition || record.offset >= offset);
    }

    pub(super) fn compact(&mut self) {
        let all = self.log.clone();
        self.log.retain(|one| {
            !all.iter().any(|other| {
                (other.key, other.partition) == (one.key, one.partition)
                    && other.offset > one.offset
            })
        });
    }

    /// The records are copied to another cluster, where they get new offsets.
    fn move_topic(&mut self) {
        self.topic_id += 1;
        let zeros = [0; PARTITIONS_MAX];
        self.log_starts = zeros;
        self.ends = zeros;
        self.acknowledged = zeros;
        for record in &mut self.log {
            record.offset = self.ends[record.partition];
            self.ends[record.partition] += 1;
        }
    }
}

pub(super) fn hash(key: u64) -> u32 {
    key as u32 * 7 + 5
}
