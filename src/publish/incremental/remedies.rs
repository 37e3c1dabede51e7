//! Reports the tables whose topics are marked as outdated, and clears their marks through an automatic snapshot,
//! a result of `walpost verify` or a dismissal by an operator.
//!
//! Adding or clearing a mark rewrites the offset's tables record. With over 32 queued or 100 automatic snapshots,
//! their results are therefore stored once for each tenth of the tables, and a restart repeats the automatic ones
//! since then.
//!
//! `KnownTables::snapshot_obstacle` decides which tables get no automatic snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::info;

use super::IncrementalSnapshots;
use super::comparisons::compares;
use super::findings::log_finding;
use super::jobs::Job;
use crate::common::table::Oid;
use crate::config::{MigrationStrategy, SnapshotRequest, SourceConnector};
use crate::observability::{
    MarkCause, MarkKind, MarkStatus, MarkedTable, RepairObstacle, SnapshotPhase,
};
use crate::publish::requests::SnapshotReceipt;
use crate::records::record_shape;
use crate::source::incremental::{Plan, Range, Wanted};
use crate::source::row::Change;
use crate::source::tables::{
    CapturedTable, CapturedTables, ComparisonResult, LayoutEffect, StreamedCauses,
};

/// How long the catalog must show no further schema change before automatic snapshots are queued.
pub(super) const QUIET: Duration = Duration::from_secs(10);

/// The longest time for which a series of schema changes can delay automatic snapshots.
const LONGEST_BURST: Duration = Duration::from_secs(300);

/// How many automatic snapshots after schema changes are usually queued at once, because each enlarges the offset.
/// Further tables stay marked until there is room.
const MAX_AUTOMATIC_JOBS: usize = 8;

/// Above this many automatic snapshots, the offset records their completion in groups. Each change of a mark
/// rewrites the state of all tables.
const BULK_SNAPSHOTS: usize = 100;

/// The snapshots of all tables are then queued in at most this many groups. Each group waits for an offset with
/// the state of all tables, and a requested snapshot waits for only one group.
const BULK_GROUPS: usize = 10;

/// A series of schema changes in quick succession. Automatic snapshots wait for its end.
#[derive(Clone, Copy)]
struct Burst {
    began: Instant,
    ends: Instant,
}

#[derive(Default)]
pub(super) struct Remedies {
    /// When to query the catalog for the captured tables again, even if no change of the catalog was noticed.
    pub(super) list_at: Option<Instant>,
    /// The results of `walpost verify` that wait for a new listing of the catalog, which shows whether their tables
    /// have changed since they were compared.
    pub(super) comparisons: Vec<(ComparisonResult, oneshot::Sender<SnapshotReceipt>)>,
    /// How many results of `walpost verify` were waiting when the last listing of the catalog began.
    listed_comparisons: usize,
    burst: Option<Burst>,
    /// For the OID of a table whose topic has stale values, why the table gets no automatic snapshot.
    obstacles: BTreeMap<Oid, String>,
    /// The OIDs of the tables whose topics have stale values or are being repaired, and that may get an automatic
    /// snapshot.
    eligible: BTreeSet<Oid>,
    /// The tables whose rows or records have no usable key.
    keyless: BTreeSet<Oid>,
    /// The marked tables whose topics may be logs of events.
    event_logs: BTreeSet<Oid>,
    /// The tables that have a column list in the publication.
    with_column_list: BTreeSet<Oid>,
}

impl Remedies {
    pub(super) fn is_in_burst(&self) -> bool {
        self.burst.is_some()
    }

    pub(super) fn is_eligible(&self, oid: Oid) -> bool {
        self.eligible.contains(&oid)
    }
}

impl IncrementalSnapshots {
    pub(super) fn begin_listing(&mut self) {
        self.remedies.listed_comparisons = self.remedies.comparisons.len();
        self.queue.known.begin_listing();
        self.deletions.begin_listing();
        self.comparisons.begin_listing();
    }

    pub(super) fn record_layout(&mut self, change: &Change<'_>) {
        let effect = self.queue.known.add_layout(&self.connector, change);
        if effect != LayoutEffect::None {
            self.cycle.must_list |= self.queue.known.has_many_layouts();
            self.remedies.list_at.get_or_insert(Instant::now() + QUIET);
        }
        if effect == LayoutEffect::Stored {
            self.store_marks();
        }
    }

    /// Marks the topics that the stream has outdated. A listing queues the snapshots that replace stale values.
    pub(super) fn record_causes(&mut self, causes: StreamedCauses) {
        if causes
            .keys()
            .any(|(_, cause)| cause.kind() == MarkKind::StaleValues)
        {
            self.remedies.list_at.get_or_insert(Instant::now() + QUIET);
        }
        if self.queue.known.add_streamed_causes(causes) {
            self.store_marks();
            self.schedule_comparisons(QUIET);
        }
    }

    pub(super) fn store_marks(&mut self) {
        self.queue.is_known_outdated = true;
        self.checkpoints.is_dirty = true;
    }

    /// Acts on the marks of outdated topics after the catalog was listed: applies the waiting results of `walpost
    /// verify` and requests to delete old keys, and schedules automatic snapshots. `changed` has the OIDs of the
    /// tables that the listing has marked.
    pub(super) fn follow_marks(&mut self, captured: &CapturedTables, changed: &BTreeSet<Oid>) {
        // A chunk that waits to be published may be older than the migration.
        let planned = self.cycle.job.planned();
        if planned.is_some_and(|it| changed.contains(&it.plan.oid)) {
            self.cycle.job.discard_plan();
        }
        self.apply_comparisons(captured);
        self.finish_comparison(captured);
        self.review_deletions(captured);
        self.find_obstacles(captured);
        let now = Instant::now();
        let remedies = &mut self.remedies;
        remedies.with_column_list = captured
            .tables
            .iter()
            .filter(|table| table.has_column_list())
            .map(|table| table.origin.oid)
            .collect();
        if !changed.is_empty() && !remedies.eligible.is_empty() {
            let began = remedies.burst.map_or(now, |it| it.began);
            let ends = (now + QUIET).min(began + LONGEST_BURST);
            remedies.burst = Some(Burst { began, ends });
        }
        remedies.burst.take_if(|it| it.ends <= now);
        let for_layouts = self.queue.known.has_layouts().then_some(now + QUIET);
        remedies.list_at = remedies.burst.map(|it| it.ends).or(for_layouts);
        self.queue_automatic(captured);
        self.continue_repairs();
        self.schedule_comparisons(QUIET);
        self.report();
    }

    fn apply_comparisons(&mut self, captured: &CapturedTables) {
        let count = std::mem::take(&mut self.remedies.listed_comparisons);
        for (comparison, reply) in Vec::from_iter(self.remedies.comparisons.drain(..count)) {
            self.queue
                .known
                .apply_comparison(&comparison, &captured.checksums());
            let receipt = SnapshotReceipt {
                marked: self.mark_status().marked_tables,
                ..SnapshotReceipt::default()
            };
            self.checkpoints.reply_once_stored(reply, receipt);
            self.store_marks();
        }
    }

    /// Decides which tables with stale values in their topics may get an automatic snapshot, and stops the
    /// automatic snapshots that are no longer allowed or needed.
    fn find_obstacles(&mut self, captured: &CapturedTables) {
        self.remedies.obstacles.clear();
        self.remedies.eligible.clear();
        self.remedies.keyless.clear();
        self.remedies.event_logs.clear();
        let known = &self.queue.known;
        let is_automatic = strategy(&self.connector) == MigrationStrategy::Snapshot;
        // After a restart, only its snapshot is left of a repair.
        let automatic = self
            .queue
            .work
            .jobs
            .iter()
            .filter(|job| job.follows_migration);
        let mut repaired: BTreeSet<Oid> = automatic.map(|job| job.oid).collect();
        repaired.extend(self.comparisons.repairs.tables.keys());
        for table in &captured.tables {
            let oid = table.origin.oid;
            if table.chunk_key.is_err() || known.lacks_record_key(oid) {
                self.remedies.keyless.insert(oid);
            } else if known.is_outdated_log(&self.connector, table) {
                self.remedies.event_logs.insert(oid);
            }
            let is_repaired = repaired.contains(&oid) && known.awaits_comparison(oid);
            if !is_automatic || !(known.has_mark(oid, MarkKind::StaleValues) || is_repaired) {
                continue;
            }
            match self.obstacle(table) {
                Some(obstacle) => _ = self.remedies.obstacles.insert(oid, obstacle),
                None => _ = self.remedies.eligible.insert(oid),
            }
        }
        let eligible = &self.remedies.eligible;
        let jobs = &self.queue.work.jobs;
        for id in jobs.ids_where(|job| job.follows_migration && !eligible.contains(&job.oid)) {
            self.queue.end(id, SnapshotPhase::Stopped, None);
            self.checkpoints.is_dirty = true;
        }
    }

    /// Returns why `table` must get neither an automatic snapshot nor an automatic repair.
    pub(super) fn obstacle(&self, table: &CapturedTable) -> Option<String> {
        let oid = table.origin.oid;
        if self.queue.withheld.contains(&oid) {
            Some("a mask or filter no longer applies to it".to_owned())
        } else if self.queue.undecided.contains(&oid) {
            Some("one of its columns is undecided".to_owned())
        } else {
            self.queue.known.snapshot_obstacle(&self.connector, table)
        }
    }

    pub(super) fn is_snapshot_due(&self, oid: Oid) -> bool {
        self.remedies.is_eligible(oid) && self.queue.known.needs_snapshot(oid)
    }

    pub(super) fn queue_automatic(&mut self, captured: &CapturedTables) {
        if self.remedies.burst.is_some() || self.remedies.eligible.is_empty() {
            return;
        }
        // Each addition waits for an offset, so several share one.
        let jobs = &self.queue.work.jobs;
        let is_unblocked = |job: &&Job| job.follows_migration && job.obstacle.is_none();
        if jobs.iter().filter(is_unblocked).nth(1).is_some() {
            return;
        }
        let is_bulk = self.remedies.eligible.len() > BULK_SNAPSHOTS;
        let limit = if is_bulk {
            BULK_SNAPSHOTS.max(captured.tables.len() / BULK_GROUPS)
        } else {
            MAX_AUTOMATIC_JOBS
        };
        let queued = jobs.whole_tables();
        let mut automatic = jobs.iter().filter(|it| it.follows_migration).count();
        for table in &captured.tables {
            let oid = table.origin.oid;
            if !self.is_snapshot_due(oid) {
                continue;
            }
            if automatic >= limit {
                return;
            }
            if !queued.contains(&oid) {
                automatic += 1;
                self.queue.add_after_migration(table);
                self.checkpoints.store_before_publishing();
                if is_bulk {
                    self.queue.known.defer_progress(oid);
                } else {
                    self.store_marks();
                }
            }
        }
    }

    pub(super) fn has_whole_job(&self, oid: Oid) -> bool {
        let mut jobs = self.queue.work.jobs.iter();
        jobs.any(|it| it.oid == oid && it.wanted == Wanted::All)
    }

    /// Runs before each chunk is published. Stops an automatic snapshot that has too many rows or would publish a
    /// default for a NULL, and records in the table's mark when a whole snapshot begins.
    pub(super) fn prepare_chunk(&mut self) {
        let (Some(planned), Some(job)) = (self.cycle.job.planned(), self.queue.work.jobs.front())
        else {
            return;
        };
        let connector = &self.connector;
        // Only a listing decides whether a new column beside a hidden one may be published unasked.
        if job.follows_migration
            && !planned.is_bound
            && has_unlisted_column(&planned.plan, self.catalog.tables())
        {
            self.cycle.abandon_job();
            self.cycle.must_list = true;
            return self.send_next_command();
        }
        // The statistics can be wrong, and a default can be newer than the listing.
        if job.follows_migration {
            let plan = &planned.plan;
            let shape = record_shape(
                connector,
                &plan.relation,
                &plan.resolved.facts,
                &plan.resolved.rules,
            );
            let known = &self.queue.known;
            if shape.replaces_null || known.exceeds_max_rows(connector, job.oid, job.scan.rows) {
                info!(
                    table = job.table,
                    "the table exceeds migration.snapshot.max.rows, or a NULL would become a default"
                );
                return self.end_job(SnapshotPhase::Stopped, None);
            }
        }
        if job.wanted == Wanted::All && matches!(job.scan.next_range(), Some(Range::Start)) {
            let oid = job.oid;
            let known = &mut self.queue.known;
            // The snapshot of an unmarked table changes nothing, and encoding all tables for each one is slow.
            if !known.has_layouts() && !known.is_marked(oid) {
                return;
            }
            if !known.has_layouts() && known.is_progress_deferred(oid) {
                return known.begin_snapshot(oid);
            }
            let tables = self.catalog.tables();
            if let Some(table) = tables.iter().find(|it| it.origin.oid == oid) {
                for finding in known.judge_layouts_of(connector, table) {
                    log_finding(&table.selected_as, &finding, connector);
                }
            }
            known.begin_snapshot(oid);
            self.queue.mark_changes += 1;
        }
    }

    /// Clears the marks of outdated topics for the tables that `request` matches. Matching a partitioned table also
    /// clears its partitions.
    pub(super) fn dismiss_marks(&mut self, request: &SnapshotRequest) -> SnapshotReceipt {
        let matcher = request.matcher();
        let mut labels = self.queue.known.published.labels();
        let unmatched = matcher.unmatched(&Vec::from_iter(labels.values().map(String::as_str)));
        let mut receipt = SnapshotReceipt::default();
        if let Some(text) = unmatched.first() {
            receipt
                .refused
                .push(format!("no published table matches {text}"));
            return receipt;
        }
        labels.retain(|_, label| matcher.selects(&[label.as_str()]));
        let partitions = self
            .queue
            .known
            .published
            .partitions_of(|root| labels.contains_key(&root));
        self.queue
            .known
            .dismiss(|oid| labels.contains_key(&oid) || partitions.contains(&oid));
        // Other advice dismisses a table's mark to keep its topic as it is, which must not allow a snapshot.
        if request.tables == [".*"] {
            self.queue.known.dismiss_unknown_restrictions();
            self.cycle.must_list = true;
        }
        self.store_marks();
        receipt.tables.extend(labels.into_values());
        receipt
    }

    pub(super) fn mark_status(&self) -> MarkStatus {
        let known = &self.queue.known;
        let mut marked_tables = Vec::new();
        let compares = compares(&self.connector);
        let pending_comparisons = if compares {
            self.pending_comparisons()
        } else {
            0
        };
        if strategy(&self.connector) != MigrationStrategy::Log {
            let queued = self.queue.work.jobs.whole_tables();
            let mut marked = known.marked();
            // The offset has no mark for these, because an expired record would keep the next comparison from clearing it.
            let repaired = &self.comparisons.repairs.tables;
            for (oid, label) in repaired {
                marked.entry(*oid).or_insert_with(|| {
                    MarkedTable::new(label.clone(), vec![MarkCause::RowsDiffer])
                });
            }
            for (oid, mut table) in marked {
                table.awaits_comparison = compares && known.awaits_comparison(oid);
                if repaired.contains_key(&oid) {
                    table.awaits_snapshot = true;
                } else if table.has(MarkKind::StaleValues) {
                    table.no_snapshot = self.remedies.obstacles.get(&oid).cloned();
                    table.awaits_snapshot = self.remedies.eligible.contains(&oid)
                        && (known.needs_snapshot(oid) || queued.contains(&oid));
                }
                if self.queue.withheld.contains(&oid) {
                    table.no_repair = Some(RepairObstacle::LostRule);
                } else if self.remedies.keyless.contains(&oid) {
                    table.no_repair = Some(RepairObstacle::NoKey);
                } else {
                    table.is_event_log = self.remedies.event_logs.contains(&oid);
                }
                table.has_column_list = table.causes.contains(&MarkCause::Returned)
                    && self.remedies.with_column_list.contains(&oid);
                marked_tables.push(table);
            }
        }
        marked_tables.sort_by(|one, other| one.table.cmp(&other.table));
        MarkStatus {
            marked_tables,
            pending_comparisons: NonZeroU64::new(pending_comparisons),
            last_comparison: known.last_comparison.clone(),
            unused_partitions: self.topics.unused_partitions(&self.connector),
        }
    }
}

/// Whether `plan` reads a table that hides a column, and that has got another one since the `listed` tables were read.
fn has_unlisted_column(plan: &Plan, listed: &[CapturedTable]) -> bool {
    let Some(table) = listed.iter().find(|table| table.origin.oid == plan.oid) else {
        return false;
    };
    let definition = &table.definition;
    definition.hides_columns
        && plan
            .resolved
            .numbered_columns
            .iter()
            .any(|(number, _)| *number > definition.last_number)
}

pub(super) fn strategy(connector: &SourceConnector) -> MigrationStrategy {
    let options = connector.change_events.as_ref();
    options.map_or(MigrationStrategy::Log, |it| it.migration_strategy)
}
