//! Acts on what the connector's own comparison has found.
//!
//! Missing and stale rows are published by an automatic snapshot of their keys. It reads each row again and obeys every
//! obstacle, so it neither overtakes a change nor publishes what a snapshot of the table would withhold. The table then
//! gets another comparison. Only a difference that is left, or that may not be repaired, marks the table.
//!
//! A table that is already marked for stale values is not repaired here. Either its snapshot follows, or that snapshot
//! has an obstacle, has failed or was stopped, and then the decision is the operator's.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tracing::info;

use super::IncrementalSnapshots;
use super::comparisons::{BETWEEN_COMPARISONS, NOT_COMPARED};
use super::findings::log_finding;
use super::jobs::Job;
use super::queue::index_by_oid;
use super::remedies::strategy;
use crate::common::table::Oid;
use crate::config::MigrationStrategy;
use crate::observability::{MarkKind, SnapshotPhase};
use crate::source::incremental::{Scan, Wanted};
use crate::source::tables::{CapturedTable, CapturedTables, Evidence, Finding, TableResult};
use crate::verify::changes::AutomaticFindings;

/// How often a table is repaired for one doubt. A row can move to another key during the first repair.
const MAX_REPAIRS: u32 = 2;

#[derive(Default)]
pub(super) struct Repairs {
    /// The `schema.table` of the tables that are being repaired, by OID.
    pub(super) tables: BTreeMap<Oid, String>,
    /// Only one snapshot is queued at a time, because each offset has its keys.
    waiting: VecDeque<Job>,
    /// The OID of that snapshot's table, and its rows.
    queued: Option<(Oid, Wanted)>,
    /// How often each table has been repaired, by OID.
    counts: BTreeMap<Oid, u32>,
}

impl Repairs {
    pub(super) fn forget(&mut self, oid: Oid) {
        self.counts.remove(&oid);
    }

    fn add(&mut self, table: &CapturedTable, snapshots: Vec<(Wanted, Scan)>) {
        let oid = table.origin.oid;
        self.tables.insert(oid, table.label.clone());
        let count = self.counts.entry(oid).or_default();
        *count += 1;
        for (wanted, scan) in snapshots {
            if wanted == Wanted::All {
                *count = MAX_REPAIRS;
            }
            self.waiting.push_back(Job {
                scan,
                follows_migration: true,
                ..Job::of_table(table, wanted)
            });
        }
    }
}

impl IncrementalSnapshots {
    /// `oids` are the tables that were to be compared. The `findings` can also have other partitions of those.
    pub(super) fn apply_findings(
        &mut self,
        oids: &BTreeSet<Oid>,
        mut findings: AutomaticFindings,
        captured: &CapturedTables,
    ) {
        for (table, reason) in &findings.refusals {
            info!(table, "{NOT_COMPARED}: {reason}");
        }
        let checksums = captured.checksums();
        let tables = index_by_oid(&captured.tables);
        let mut ended = oids.clone();
        ended.retain(|oid| !self.queue.known.doubts.is_renewed(*oid));
        for mut result in findings.results {
            let oid = result.version.oid;
            if self.queue.known.doubts.is_renewed(oid) {
                continue;
            }
            if checksums.get(&oid) != Some(&result.version.checksum) {
                if self.comparisons.retry(oid) {
                    ended.remove(&oid);
                }
                continue;
            }
            ended.insert(oid);
            let Some(table) = tables.get(&oid) else {
                self.queue.known.apply_result(&result, false, &checksums);
                continue;
            };
            if result.stale_values == Evidence::Found
                && self.may_repair(table)
                && let Some(snapshots) = findings.repairs.remove(&oid)
            {
                info!(
                    table = table.label,
                    "publishing the missing and stale rows that a comparison has found"
                );
                self.comparisons.repairs.add(table, snapshots);
                self.queue.known.doubts.doubted.insert(oid);
                ended.remove(&oid);
                continue;
            }
            self.ignore_kept_differences(&mut result, table, captured);
            for cause in self.queue.known.apply_result(&result, false, &checksums) {
                log_finding(&table.label, &Finding::of_table(cause), &self.connector);
            }
        }
        for oid in ended {
            self.end_comparison(oid);
        }
        self.store_marks();
        info!(tables = oids.len(), "the comparison has ended");
    }

    fn may_repair(&self, table: &CapturedTable) -> bool {
        let oid = table.origin.oid;
        let count = self.comparisons.repairs.counts.get(&oid);
        strategy(&self.connector) == MigrationStrategy::Snapshot
            && count.is_none_or(|count| *count < MAX_REPAIRS)
            && !self.queue.known.has_mark(oid, MarkKind::StaleValues)
            && !self.queue.known.doubts.kept_values.contains(&oid)
            && self.obstacle(table).is_none()
    }

    /// Keeps the differences that consumers are meant to have from marking the table.
    fn ignore_kept_differences(
        &self,
        result: &mut TableResult,
        table: &CapturedTable,
        captured: &CapturedTables,
    ) {
        let oid = table.origin.oid;
        let known = &self.queue.known;
        let doubts = &known.doubts;
        if result.stale_values == Evidence::Found && doubts.kept_values.contains(&oid) {
            result.stale_values = Evidence::Unknown;
        }
        if result.leftover_rows != Evidence::Found {
            return;
        }
        // Partitions can share a topic, and a dropped one marks only their root.
        let mut related = vec![oid];
        let root = captured.partitioned_table_of(table);
        if let Some(root) = root {
            related.push(root.oid);
            related.extend(root.leaves.keys());
        }
        let mut labels = table.ancestor_labels();
        labels.push(table.label.clone());
        let options = self.connector.change_events.as_ref();
        if related.iter().any(|oid| doubts.kept_rows.contains(oid))
            || root.is_some_and(|root| known.has_mark(root.oid, MarkKind::LeftoverRows))
            || options.is_some_and(|options| labels.iter().any(|label| options.is_pruned(label)))
        {
            result.leftover_rows = Evidence::Unknown;
        }
    }

    /// Queues the next snapshot of a repair, once the previous one has ended.
    pub(super) fn continue_repairs(&mut self) {
        let repairs = &mut self.comparisons.repairs;
        if repairs.tables.is_empty() {
            return;
        }
        if let Some((oid, wanted)) = &repairs.queued
            && let Some(table) = repairs.tables.get(oid)
        {
            if self.queue.work.jobs.find(table, wanted).is_some() {
                return;
            }
            let ended = self.queue.ended.get(table);
            if ended.is_none_or(|ended| ended.view.state != SnapshotPhase::Completed) {
                repairs.waiting.retain(|job| job.oid != *oid);
                repairs.counts.insert(*oid, MAX_REPAIRS);
            }
        }
        repairs
            .waiting
            .retain(|job| self.remedies.is_eligible(job.oid));
        if let Some(job) = repairs.waiting.pop_front() {
            repairs.queued = Some((job.oid, job.wanted.clone()));
            self.queue.enqueue(job);
            self.checkpoints.store_before_publishing();
        } else {
            repairs.queued = None;
            repairs.tables.clear();
            self.schedule_comparisons(BETWEEN_COMPARISONS);
        }
    }
}
