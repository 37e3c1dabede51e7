//! What walpost would read from the world's servers, and what it decides.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::world::{RETENTION, World, hash};
use crate::common::lsn::Lsn;
use crate::common::xid::{FullXid, XidTime};
use crate::kafka::TopicEnds;
use crate::offset::{Checkpoint, RowScope, Witness, XminSample};
use crate::source::{Condition, FoundRow, TableActivity, has_cutoff};
use crate::verify::outbox::decision::{
    Evidence, Gap, LastEvents, LastRecord, Partition, Rules, TableRules, Topic,
};
use crate::verify::outbox::fingerprints::Fingerprint;
use crate::verify::outbox::rows::{Routed, RoutedRecord, Row, TableRow};
use crate::verify::outbox::state::RowDecision;

/// The decision on each simulated row that Kafka lacks, with the index of the row's event, in the
/// order of publishing.
pub(super) type Verdicts = Vec<(usize, RowDecision)>;

impl World {
    /// Simulates a recovery on a server that has the stored offset's history up to the position
    /// `shared`. `None` if undelivered rows may have been deleted.
    pub(super) fn recover(&self, shared: usize) -> Option<Verdicts> {
        let (mut table, mut rules) = self.rules(shared);
        let samples = self.samples(shared);
        let newest_ms = self
            .witness(self.offset)
            .map(|(_, newest)| newest.commit_ms);
        let first_ms = samples.first().map(|oldest| oldest.time_ms - 1);
        let gap = &mut table.gap;
        gap.has_horizon = self.setup.has_horizon;
        gap.sample = samples.last().copied();
        gap.from_xid = gap
            .sample
            .map(|one| one.xmin)
            .filter(|_| !self.setup.has_dump);
        gap.offset_time_ms = self.offset_time_ms();
        gap.last_delivered_ms = newest_ms.or(first_ms).or(gap.offset_time_ms);
        gap.is_empty = !gap.has_horizon && self.events.iter().all(|event| !event.has_row);
        let name = ["outbox", "outbox2"][usize::from(self.setup.is_second_table)];
        let cutoff_ms = self.cutoff_ms.filter(|_| has_cutoff(name));
        let newest = self.log.iter().rev().find_map(|record| record.event);
        let has_witness = !gap.has_horizon && newest.is_some_and(|at| self.events[at].has_row);
        if table.find_deletes(cutoff_ms.map(|ms| ms * 1_000)).is_some() && !has_witness {
            return None;
        }
        let conditions = table.select().unwrap_or(vec![Condition::All]);
        rules.is_recovery = true;
        rules.publishes = true;
        Some(self.decide(&conditions, table, &rules))
    }

    pub(super) fn verify(&self) -> Verdicts {
        let (table, rules) = self.rules(self.offset);
        self.decide(&[Condition::All], table, &rules)
    }

    pub(super) fn offset_time_ms(&self) -> Option<i64> {
        let last = self.events[self.start..self.offset].last();
        last.map(|event| event.commit_ms)
            .filter(|_| !self.setup.has_horizon)
    }

    pub(super) fn samples(&self, position: usize) -> Vec<XminSample> {
        let reached = self
            .readings
            .iter()
            .filter(|one| one.position <= position && self.setup.has_horizon);
        reached.map(|reading| reading.sample).collect()
    }

    pub(super) fn witness(&self, position: usize) -> Option<(usize, Witness)> {
        let event = self.events[self.start..position]
            .last()
            .filter(|_| self.setup.has_horizon)?;
        let witness = Witness {
            id: String::new(),
            lsn: Lsn::MIN,
            xid: event.top_xid.without_epoch(),
            commit_ms: event.commit_ms,
            row_time_us: event.order.time_us,
        };
        Some((position - 1, witness))
    }

    /// The rules that walpost would derive from an offset that is stored after `position` events.
    pub(super) fn rules(&self, position: usize) -> (TableRules, Rules) {
        let is_comparable = self.setup.has_horizon && !self.setup.has_dump;
        // Only the checkpoints of the newest one's topic have end offsets.
        let newest_id = self.readings.last().map(|reading| reading.topic_id);
        let checkpoints = self
            .readings
            .iter()
            .filter(|_| is_comparable)
            .map(|reading| {
                let mut topics = BTreeMap::new();
                if Some(reading.topic_id) == newest_id {
                    let ends = reading.ends[..reading.partitions].to_vec();
                    topics.insert(
                        String::new(),
                        TopicEnds {
                            id: reading.topic_id,
                            ends,
                        },
                    );
                }
                Checkpoint {
                    at: XidTime::new(reading.xmax, reading.sample.time_ms),
                    topics,
                }
            });
        let rules = Rules {
            checkpoints: checkpoints.collect(),
            scope: match self.scope {
                _ if !self.setup.has_horizon => RowScope::Unknown,
                RowScope::From(start) if self.setup.has_dump => {
                    RowScope::From(XidTime::new(FullXid::ZERO, start.time_ms))
                }
                scope => scope,
            },
            ..Rules::default()
        };
        let mut table = TableRules {
            time_is_local: self.setup.zone.is_some_and(|zone| zone != 0),
            samples: if is_comparable {
                self.samples(position)
            } else {
                Vec::new()
            },
            activity: TableActivity {
                has_deletes: self.has_deletes,
                has_updates: self.was_updated,
                replaced_by: self.rewritten_by,
                reset_us: None,
            },
            ..TableRules::default()
        };
        if let Some((index, witness)) = self.witness(position) {
            let event = &self.events[index];
            table.gap = Gap {
                witness: Some(witness),
                row: event.has_row.then_some(FoundRow {
                    xid: event.order.xid,
                    time_us: event.order.time_us,
                }),
                ..Gap::default()
            };
        }
        table.set_dates(&rules.checkpoints, rules.scope);
        (table, rules)
    }

    /// The selected rows, and whether the topic has each.
    pub(super) fn select(&self, conditions: &[Condition]) -> Vec<(Row, bool)> {
        let mut rows = Vec::with_capacity(self.events.len());
        let mut in_log = 0_u128;
        for record in &self.log {
            in_log |= record.event.map_or(0, |index| 1 << index);
        }
        let fingerprint = Fingerprint::of("", "", None, None);
        for (index, event) in self.events.iter().enumerate() {
            let is_met = |condition: &Condition| match condition {
                Condition::All => true,
                Condition::XidFrom(xid) => event.order.xid >= *xid,
                Condition::XidBelow(xid) => event.order.xid < *xid,
                Condition::XidRange(from, to) => (*from..*to).contains(&event.order.xid),
                Condition::TimeFrom(us) => event.order.time_us >= Some(*us),
                Condition::IdIn(_) => index + 1 == self.offset,
                other => unreachable!("{other:?}"),
            };
            if !event.has_row || !conditions.iter().any(is_met) {
                continue;
            }
            let routed = Routed::Record(RoutedRecord {
                fingerprint,
                topic: 0,
                key: Some(event.key),
                partition: Some(hash(event.key)),
                other_forms: [None; 2],
                contents: None,
                id_and_key: None,
                size: 1,
                column_timestamp_ms: Some(event.column_timestamp_ms),
                is_tombstone: false,
                is_poison: false,
            });
            let row = Row {
                id: index as u64,
                table: 0,
                order: event.order,
                letter_key: 0,
                routed,
            };
            rows.push((row, in_log & (1 << index) != 0));
        }
        rows
    }

    pub(super) fn topic(&self) -> Topic {
        let partition = |index| Partition {
            log_start: self.log_starts[index],
            end: self.ends[index],
            first_ms: self
                .log
                .iter()
                .find(|one| one.partition == index)
                .map(|one| one.timestamp_ms),
        };
        let is_compacted = self.setup.is_compacted;
        Topic {
            partitions: (0..self.partitions).map(partition).collect(),
            expired_ms: (!is_compacted).then_some(self.now - RETENTION),
            tombstones_expired_ms: self.now - RETENTION,
            may_be_compacted: is_compacted,
            has_column_timestamps: self.setup.has_column_timestamps,
            ..Topic::default()
        }
    }

    fn decide(&self, conditions: &[Condition], table: TableRules, rules: &Rules) -> Verdicts {
        let mut rows = self.select(conditions);
        if rows.iter().all(|(_, is_published)| *is_published) {
            return Vec::new();
        }
        let mut topic = self.topic();
        topic.recall("", self.topic_id, &rules.checkpoints);
        let mut evidence = Evidence {
            is_exactly_once: self.setup.is_exactly_once,
            skips_existing_rows: self.setup.skips_existing_rows,
            topics: vec![topic],
            published: vec![None],
            ..Evidence::default()
        };
        rows.retain(|(row, is_published)| {
            if *is_published {
                evidence.add_published(row);
            }
            !is_published
        });
        if rules.publishes || self.setup.is_compacted {
            self.add_last_records(&mut evidence);
        }
        let tables = [table];
        // A table scan has no order.
        self.rng.clone().shuffle(&mut rows);
        let decide = |row: &Row| evidence.decide(row, &tables, rules);
        let mut last = LastEvents::default();
        for pass in [LastEvents::propose, LastEvents::confirm] {
            for (row, _) in &rows {
                let key = evidence.compacted_key(row);
                if let Some(key) = key.filter(|_| decide(row).is_to_be_published()) {
                    pass(&mut last, key, row, &tables);
                }
            }
        }
        // The server's order must not matter.
        let deferred = last.deferred();
        rows.sort_by_key(|(row, _)| (deferred.contains(&row.id), Reverse(row.id)));
        let judge = |(row, _): &(Row, bool)| (row.id as usize, last.judge(row, decide(row), rules));
        rows.iter().map(judge).collect()
    }

    fn add_last_records(&self, evidence: &mut Evidence) {
        let mut positions = [(0, None); 4];
        let mut by_key = [const { Vec::new() }; 3];
        for record in &self.log {
            let (next, after_hole_ms) = &mut positions[record.partition];
            if std::mem::replace(next, record.offset + 1) != record.offset {
                *after_hole_ms = Some(record.timestamp_ms).max(*after_hole_ms);
            }
            let event = record.event.map(|index| &self.events[index]);
            let records: &mut Vec<LastRecord> = &mut by_key[record.key as usize];
            records.retain(|last| last.partition != record.partition);
            records.push(LastRecord {
                partition: record.partition,
                offset: record.offset,
                timestamp_ms: Some(record.timestamp_ms),
                after_hole_ms: *after_hole_ms,
                row: event.filter(|event| event.has_row).map(|event| TableRow {
                    table: 0,
                    order: event.order,
                }),
            });
        }
        evidence.last_records.extend((0..).zip(by_key));
    }
}
