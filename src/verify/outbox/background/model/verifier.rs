//! Makes runs on the model's world, with the product's decisions and none of its I/O.

use std::collections::HashSet;

use super::world::{Row, World};
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, XidTime};
use crate::offset::{
    ChangeCounts, DeliveredEvents, Horizon, LogHistory, NewestRow, RowChecksum, TableBaseline,
    VerifiedPosition, XminSample,
};
use crate::verify::outbox::background::absence::{KeyRecord, LogFacts, Outcome, Related};
use crate::verify::outbox::background::row_class::{
    Census, Judge, RowClass, RowFacts, RunStart, TableFacts,
};
use crate::verify::outbox::background::tally::{Closing, Tally};
use crate::verify::outbox::background::window::{Moment, Window};
use crate::verify::outbox::fingerprints::Fingerprint;

#[derive(Debug, Default)]
pub(super) struct Verifier {
    pub(super) position: VerifiedPosition,
    /// The indexes of the simulated events to which a verification run has given a final outcome.
    pub(super) judged: HashSet<usize>,
    pub(super) missing: Vec<usize>,
    known_missing: HashSet<Fingerprint>,
    horizon: Horizon,
    history: LogHistory,
    read_end: i64,
    earlier: [Moment; 2],
}

impl Verifier {
    /// Starts verification with an initial snapshot of all rows, or else after the existing rows.
    pub(super) fn begin(world: &World, has_snapshot: bool) -> Self {
        let mut verifier = Self::default();
        verifier.position.started_ms = world.now_ms;
        if has_snapshot {
            verifier.position.baseline = Some(TableBaseline::OF_NO_ROWS);
        } else {
            verifier.position.below = world.disk.next_xid;
            verifier.position.beginning = XidTime::new(world.disk.next_xid, world.now_ms);
        }
        verifier
    }

    /// Adds a sample of the oldest open transaction. Call this only if the stream has delivered all commits.
    pub(super) fn sample(&mut self, world: &World) {
        let began = world.open.iter().map(|(_, ms)| *ms);
        self.horizon.samples.push(XminSample {
            lsn: Lsn::MIN,
            xmin: world.xmin(),
            time_ms: world.now_ms,
            began_ms: began.fold(world.now_ms, i64::min),
        });
    }

    /// Simulates a restart of the connector. The new process knows only what the stored offset has,
    /// which may lack fingerprints of missing events.
    pub(super) fn restart(&mut self, world: &mut World, changes_routing: bool) {
        world.delivered = DeliveredEvents::of_count(world.delivered.count());
        self.earlier = Default::default();
        if world.rng.u8(..4) == 0 {
            self.known_missing.clear();
        }
        if changes_routing {
            world.routing += 1;
            self.position.routing.changed = Some(XidTime::new(world.disk.next_xid, world.now_ms));
        }
    }

    fn start(&mut self, world: &World) -> RunStart {
        let mut previous = self.position.clone();
        let now = Moment {
            xmin: world.xmin(),
            xmax: world.disk.next_xid,
            time_ms: world.now_ms,
        };
        let has_restarted = previous.server_start_ms != world.server_start_ms && previous.has_run();
        let has_rewound = previous.below > now.xmax || (has_restarted && previous.below > now.xmin);
        let mut restored_from = None;
        if has_rewound || has_restarted {
            self.earlier = Default::default();
            if has_rewound {
                previous.rewind(now.xmin);
                self.history.rewind(now.xmin);
            }
            let survives = |newest: &&NewestRow| {
                let mut rows = world.disk.rows.iter();
                rows.any(|row| row.xid == newest.xid && row.event as i32 == newest.checksum.hash)
            };
            let survivor = previous.newest_rows.iter().rfind(survives);
            restored_from = Some(
                previous
                    .beginning
                    .xid
                    .max(survivor.map_or(FullXid::ZERO, |row| row.xid.next())),
            );
        }
        let sample = self.horizon.samples.last();
        let sample = sample.filter(|sample| sample.time_ms >= world.server_start_ms);
        let sampled = sample.map_or(FullXid::ZERO, |sample| sample.xmin);
        let delivered_below = (!world.backlog.is_empty()).then_some(sampled);
        let position = XidTime::new(previous.below, previous.through_ms);
        let counted = Some(ChangeCounts {
            updates: world.updates,
            deletes: world.deletes,
        });
        let baseline = previous.baseline.unwrap_or_default();
        RunStart {
            window: Window::after(position, now, delivered_below, self.earlier),
            previous,
            horizon: self.horizon.clone(),
            now,
            delivered: world.delivered.clone(),
            server_start_ms: world.server_start_ms,
            restored_from,
            updates: baseline.updates_until(counted),
            deletes: baseline.deletes_until(counted),
        }
    }

    fn log_facts(&mut self, world: &World) -> LogFacts {
        if let Some(is_replaced) = world.lost_log {
            self.history.forget_ends();
            if is_replaced {
                self.history.log_starts = 0;
            }
        }
        if world.log_start > self.history.log_starts {
            let first = world.log.first();
            let until_ms =
                first.map_or(world.now_ms, |record| world.events[record.event].commit_ms);
            let xmax = world.disk.next_xid;
            self.history
                .note_deleted(&[world.log_start], std::iter::empty(), xmax, until_ms);
        }
        LogFacts {
            complete_from: self.history.complete_from,
            deleted_until_ms: self.history.deleted_until_ms,
            compacted_until_ms: world.setup.is_compacted.then_some(i64::MAX),
            ..LogFacts::default()
        }
    }

    pub(super) fn run(&mut self, world: &mut World) {
        let mut start = self.start(world);
        if start.restored_from.is_some() && start.window.is_lagging() {
            world.catch_up();
            start = self.start(world);
        }
        let log = self.log_facts(world);
        let census = census(world, &start);
        let judge = Judge {
            start: &start,
            census: &census,
            known_missing: &self.known_missing,
        };
        let is_in_log_from = |offset, wanted| {
            let mut records = world.log.iter();
            records.any(|record| record.offset >= offset && record.fingerprint == wanted)
        };
        let is_in_log = |wanted| is_in_log_from(0, wanted);
        let mut tally = Tally::default();
        self.missing.clear();
        for row in &world.disk.rows {
            let facts = RowFacts {
                table: 0,
                is_unpublished: false,
                xid: row.xid,
                time_us: row.time_us,
                event: row.event as u64,
                fingerprint: world.fingerprint(row),
                has_recent_record: world.lost_log.is_none()
                    && is_in_log_from(self.read_end, world.fingerprint(row)),
                is_sent: None,
                column_timestamp_ms: None,
                is_log_lost: world.lost_log.is_some(),
            };
            let outcome = match judge.classify(&facts) {
                RowClass::Skipped => continue,
                RowClass::Earlier if row.xid < start.window.below => continue,
                RowClass::Old if !judge.is_in_proof(&facts) => Outcome::Unchanged,
                _ if is_in_log(facts.fingerprint) => Outcome::Verified,
                _ => judge.absence(&facts, &log, &related(world, row)),
            };
            tally.add(&judge, &facts, "", outcome);
            self.judged
                .extend(judge.is_settled(&facts).then_some(row.event));
            self.missing
                .extend((outcome == Outcome::Missing).then_some(row.event));
        }
        let closing = Closing {
            counted: Some(ChangeCounts {
                updates: world.updates,
                deletes: world.deletes,
            }),
            xmax: start.now.xmax,
            unnamed_before: world.delivered.unnamed().unwrap_or(0),
            has_other_tables: false,
            is_recent: &is_in_log,
        };
        let (mut position, compared) = tally.close(&judge, &closing);
        let has_doubt =
            world.lost_log.take().is_some() && tally.doubt_about_lost_logs(&judge).is_some();
        tally.close_lost_logs(&judge, has_doubt, &mut position);
        position.members = vec![Oid(1)];
        let settled = world
            .disk
            .rows
            .iter()
            .filter(|row| row.xid < position.below);
        let newest = settled.max_by_key(|row| row.xid).map(|row| NewestRow {
            xid: row.xid,
            checksum: RowChecksum {
                columns: 1,
                hash: row.event as i32,
            },
            time_ms: world.now_ms,
        });
        position
            .newest_rows
            .retain(|row| start.restored_from.is_none_or(|from| row.xid < from));
        newest
            .into_iter()
            .for_each(|row| position.add_newest_row(row));
        world.delivered.remove(&compared);
        self.history
            .add_ends(start.now.xmax, vec![world.log_end], position.below);
        self.read_end = world.log_end;
        world.newly_expired.clear();
        world.is_restored = false;
        self.known_missing = tally.missing.fingerprints;
        self.position = position;
        if !start.window.is_lagging() {
            self.earlier = [self.earlier[1], start.now];
        }
    }
}

fn census(world: &World, start: &RunStart) -> Census {
    let rows = &world.disk.rows;
    let below = |xid| rows.iter().filter(move |row| row.xid < xid);
    let settled = below(start.window.settled).count() as u64;
    Census {
        tables: vec![TableFacts {
            has_new_time_column: world.disk.time_column_xid >= Some(start.window.below),
            was_never_updated: world.updates == 0,
            replaced_by: world.disk.replaced_by,
            ..TableFacts::default()
        }],
        kept: below(start.window.below).count() as u64,
        kept_in_proof: below(start.window.below)
            .filter(|row| row.xid >= start.previous.beginning.xid)
            .count() as u64,
        settled,
        unsettled: rows.len() as u64 - settled,
        newest_us: below(start.window.settled)
            .filter_map(|row| row.time_us)
            .max(),
        has_null_time: false,
    }
}

fn related(world: &World, row: &Row) -> Related {
    let event = |index: usize| world.events[index];
    let same_id = world.log.iter().rfind(|record| record.event == row.event);
    let last = world
        .log
        .iter()
        .rposition(|record| event(record.event).key == event(row.event).key);
    let same_key = last.map(|index| {
        let record = world.log[index];
        let mut rows = world.disk.rows.iter();
        let own_row = rows.find(|row| world.fingerprint(row) == record.fingerprint);
        KeyRecord {
            timestamp_ms: Some(event(record.event).commit_ms),
            row_xid: own_row.map(|row| row.xid),
            follows_hole: record.offset != index as i64,
        }
    });
    Related {
        same_id_ms: same_id.map(|record| event(record.event).commit_ms),
        same_key: Vec::from_iter(same_key),
        is_tombstoned: false,
    }
}
