//! The queue of incremental snapshots, and the results of the snapshots that have ended.
//!
//! A failure is reported until the table's snapshot is repeated or stopped. A snapshot with a condition does not clear
//! the failure of one without, because it publishes only some of the missing rows.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::ended::{EndedSnapshot, EndedSnapshots};
use super::findings::log_findings;
use super::jobs::{Job, JobId, Jobs};
use super::load::LoadProgress;
use super::outcome::{OUTBOX, Refusal, RequestOutcome, WITHHELD};
use super::rewrites::Rewrites;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::table::{Oid, TableName};
use crate::config::syntax::key_list::NamedKeys;
use crate::config::{SnapshotRequest, SourceConnector};
use crate::observability::{SnapshotPhase, TableSnapshot};
use crate::offset::{Backlog, HiddenNames, SnapshotMembers};
use crate::source::LostRestriction;
use crate::source::incremental::{Scan, Wanted};
use crate::source::tables::{
    CapturedTable, CapturedTables, KnownTables, MissingRows, UnsentRows, compare_while_streaming,
};
use crate::start::{decode_tables, warn_if_invalid};

/// How many failed snapshots the offset keeps, so that the status still shows them after a restart.
const STORED_FAILURES: usize = 20;

/// How many snapshots of named keys may be queued. Their keys enlarge every offset.
const MAX_KEY_JOBS: usize = 4;

/// A batch of changed marks is the number of tables divided by this.
const MARK_BATCHES: usize = 10;

/// With more jobs than this, changed marks are stored in batches.
const LONG_QUEUE: usize = 32;

const ANOTHER: &str = "another snapshot of this table has failed: ";

/// The unfinished and the failed incremental snapshots, in the form that the offset stores.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoredQueue {
    /// The requests from the signal table whose tables have not yet been looked up in the catalog.
    #[serde(skip_serializing)]
    pub(super) signals: Vec<SnapshotRequest>,
    #[serde(skip_serializing)]
    pub(super) jobs: Jobs,
    failed: Vec<EndedSnapshot>,
    #[serde(skip_serializing_if = "Rewrites::is_empty")]
    pub(super) rewrites: Rewrites,
    #[serde(skip_serializing_if = "LoadProgress::needs_no_storage")]
    pub(super) load: LoadProgress,
}

impl StoredQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.signals.is_empty()
            && self.jobs.is_empty()
            && self.failed.is_empty()
            && self.rewrites.is_empty()
            && self.load.needs_no_storage()
    }

    /// Returns the queue as a JSON object, and the backlog that this text leaves out.
    pub(super) fn encode(&mut self) -> (Arc<str>, Option<Backlog>) {
        self.load.update(&self.jobs);
        let signals = serde_json::to_string(&self.signals).unwrap_or_default();
        let mut text = format!(r#"{{"signals":{signals},"jobs":["#);
        let backlog = self.jobs.encode(&mut text);
        let other_members = serde_json::to_string(&*self).unwrap_or_default();
        text.push_str("],");
        text.push_str(other_members.trim_start_matches('{'));
        (text.into(), backlog)
    }
}

pub(super) fn decode<T: DeserializeOwned>(text: Option<&str>) -> Option<T> {
    warn_if_invalid(serde_json::from_str(text?).ok())
}

/// How a listing of the captured tables from the catalog differs from the previous listing.
#[derive(Default)]
pub(super) struct Discovery {
    /// Whether the table list in the offset differs from the new listing of the catalog.
    pub(super) must_be_stored: bool,
    pub(super) has_other_tables: bool,
    /// The OIDs of the tables in which the listing has found a change that leaves their topics outdated.
    pub(super) migrated: BTreeSet<Oid>,
    /// Whether any snapshot was stopped because its table was dropped, renamed or deselected.
    pub(super) has_obsolete_snapshots: bool,
    /// How many tables have rows that the stream has not sent.
    pub(super) late_tables: usize,
    /// A warning for each table that gets no automatic snapshot because a mask or filter no longer applies to it.
    pub(super) withheld: BTreeSet<Diagnostic>,
    pub(super) losses: Vec<LostRestriction>,
    /// The OIDs of the tables whose losses a request has accepted.
    pub(super) accepted: HashSet<Oid>,
    /// A warning for each newly attached partition whose changes Postgres 14 may not send. If a table had writes
    /// before it was attached, Postgres 13 and 14 omit its changes until the replication connection is opened again.
    pub(super) unsent_partitions: BTreeSet<String>,
}

/// The queued and the ended incremental snapshots, with the table list that decides which tables need a snapshot.
pub(super) struct Queue {
    pub(super) work: StoredQueue,
    pub(super) known: KnownTables,
    /// The text of the known tables, which all offsets share until the tables change.
    encoded_known: Option<Arc<str>>,
    /// The OIDs of the tables and partitions that needed no further snapshot after the last listing of the catalog.
    pub(super) listed_oids: Option<BTreeSet<Oid>>,
    /// Whether the known tables have changed since they were last encoded.
    pub(super) is_known_outdated: bool,
    /// How often snapshots have changed marks since the known tables were last encoded.
    pub(super) mark_changes: usize,
    pub(super) ended: EndedSnapshots,
    /// The OIDs of the tables that get no automatic snapshot because a mask or filter no longer applies to them.
    pub(super) withheld: HashSet<Oid>,
    /// The withheld tables that await a decision in the file, which not even a request by exact name reads.
    guarded: HashSet<Oid>,
    /// The OIDs of the tables that have an undecided column.
    pub(super) undecided: HashSet<Oid>,
    /// The LSN at which the present replication stream started.
    start: Lsn,
}

impl Queue {
    /// Restores the snapshot queue from the `stored` offset. `ended` has the results that the status showed before
    /// the stream restarted.
    pub(super) fn new(stored: SnapshotMembers, ended: Vec<TableSnapshot>, start: Lsn) -> Self {
        let mut work: StoredQueue = decode(stored.whole_work().as_deref()).unwrap_or_default();
        let others = ended.into_iter().map(|view| EndedSnapshot {
            view,
            oid: None,
            needs_all_rows: false,
            is_whole: false,
            is_unlisted: false,
            recorded: None,
        });
        let mut ended = EndedSnapshots::default();
        for snapshot in work.failed.drain(..).chain(others) {
            ended.push(snapshot);
        }
        ended.on_checkpoint(0);
        let mut known = decode_tables(stored.known.as_deref());
        known.rewind_to(start);
        Self {
            work,
            listed_oids: known.oids(),
            known,
            encoded_known: stored.known,
            is_known_outdated: false,
            mark_changes: 0,
            ended,
            withheld: HashSet::new(),
            guarded: HashSet::new(),
            undecided: HashSet::new(),
            start,
        }
    }

    /// Encodes the snapshot queue for the offset and passes it to `store`. Returns the checkpoint number that
    /// `store` assigns.
    pub(super) fn checkpoint(&mut self, store: impl FnOnce(SnapshotMembers) -> u64) -> u64 {
        if self.is_known_outdated || self.mark_changes > self.max_unstored_marks() {
            self.encode_known();
        }
        self.work.failed = self.ended.newest_failures(STORED_FAILURES);
        let (work, backlog) = self.work.encode();
        let number = store(SnapshotMembers {
            work: (!self.work.is_empty()).then_some(work),
            known: self.encoded_known.clone(),
            backlog,
        });
        self.ended.on_checkpoint(number);
        self.work.load.on_checkpoint(number);
        number
    }

    /// Compares the `captured` tables with the offset's list, and queues snapshots of the rows that were not
    /// streamed.
    ///
    /// A table to which a mask or filter no longer applies gets no snapshot, unless its OID is in `requested`: a
    /// request for all rows of a table by its exact name accepts that the hidden values are published.
    pub(super) fn discover(
        &mut self,
        connector: &SourceConnector,
        names: HiddenNames,
        captured: &CapturedTables,
        requested: &HashSet<Oid>,
    ) -> Discovery {
        let (comparison, gaps) = compare_while_streaming(
            connector,
            &self.known,
            names,
            captured,
            requested,
            self.start,
        );
        log_findings(&comparison.findings, connector);
        self.withheld = comparison.losses.iter().map(|loss| loss.sender).collect();
        let guarded = comparison.losses.iter().filter(|it| it.awaits_decision());
        self.guarded = guarded.map(|loss| loss.sender).collect();
        self.undecided = comparison.left_out.into_keys().collect();
        self.known = comparison.known;
        // Their snapshots fail now, and start again once the file has decided on the table.
        let interrupted = self
            .work
            .jobs
            .select(|job| job.oids().find(|oid| self.guarded.contains(oid)));
        self.known
            .forget(&interrupted.into_iter().map(|(_, oid)| oid).collect());
        self.listed_oids = self.known.oids();
        let mut discovery = Discovery {
            must_be_stored: self.encode_known(),
            has_other_tables: gaps.has_other_tables,
            has_obsolete_snapshots: self.stop_obsolete(&captured.tables),
            unsent_partitions: gaps.unsent_partitions,
            migrated: comparison.findings.migrated,
            losses: comparison.losses,
            accepted: gaps.accepted,
            ..Discovery::default()
        };
        self.fail_withheld_jobs(&gaps.tables);
        discovery.has_obsolete_snapshots |= self.review_load(connector, &captured.tables);
        for (table, missing) in gaps.tables {
            self.on_missing_rows(table, missing, &mut discovery);
        }
        discovery
    }

    fn on_missing_rows(
        &mut self,
        table: &CapturedTable,
        missing: MissingRows,
        discovery: &mut Discovery,
    ) {
        match missing {
            MissingRows::Snapshot(UnsentRows::All) => {
                discovery.late_tables += 1;
                self.add_unrequested(table, Wanted::All);
            }
            MissingRows::Snapshot(UnsentRows::Partitions(oids)) => {
                discovery.late_tables += 1;
                for oid in oids {
                    self.add_unrequested(table, Wanted::Partition(oid));
                }
            }
            MissingRows::ExcludedBy(property) => {
                discovery.late_tables += 1;
                let warning = Diagnostic::new(format!(
                    "{} is newly selected or published, or has a newly attached partition, so rows may be \
                     missing from Kafka",
                    table.label
                ))
                .detail(format!("In this configuration, {property} rules out an automatic snapshot."))
                .step(Step::walpost("Take a snapshot of the table", &["snapshot", "--table", &table.label]));
                warn!(LogCode::TablePublishedLate, message = warning.as_field());
            }
            MissingRows::AwaitTruncate(lsn) => {
                self.work.rewrites.expect_truncate(table.origin.oid, lsn);
            }
            MissingRows::Withheld { cause, .. } => {
                discovery.withheld.insert(cause);
            }
        }
    }

    /// Records a table that appeared in the stream as published. Returns whether the offset must be updated.
    pub(super) fn add_streamed_table(&mut self, oid: Oid, name: TableName) -> bool {
        let is_new = self.known.published.add_streamed(oid, name);
        self.is_known_outdated |= is_new;
        is_new
    }

    /// Clears every mark of an outdated topic, and acknowledges the tables that are no longer published.
    pub(super) fn dismiss_all(&mut self) {
        self.known.published.dismiss();
        self.known.dismiss(|_| true);
        self.known.moved.clear();
        self.is_known_outdated = true;
    }

    /// While many tables await a snapshot, changed marks are stored in batches, because each write has all tables.
    /// After a crash, the tables of the last batch are still marked.
    fn max_unstored_marks(&self) -> usize {
        let jobs = &self.work.jobs;
        let is_one_of_many =
            |job: &Job| job.obstacle.is_none() && self.known.is_progress_deferred(job.oid);
        if jobs.len() > LONG_QUEUE || jobs.iter().any(is_one_of_many) {
            self.listed_oids.as_ref().map_or(0, BTreeSet::len) / MARK_BATCHES
        } else {
            0
        }
    }

    /// Encodes the known tables for the next checkpoint, and returns whether their text has changed.
    fn encode_known(&mut self) -> bool {
        self.is_known_outdated = false;
        self.mark_changes = 0;
        let encoded = self.known.encode();
        let has_changed = encoded.is_some() && encoded != self.encoded_known;
        if has_changed {
            self.encoded_known = encoded;
        }
        has_changed
    }

    /// Makes each new table need a snapshot if its data file was replaced and the stream, now at `at`, has passed
    /// that point without a `TRUNCATE`. Returns whether there is such a table.
    pub(super) fn forget_unexplained_rewrites(&mut self, at: Lsn) -> bool {
        let tables = self.work.rewrites.take_unexplained(at.as_u64());
        if tables.is_empty() {
            return false;
        }
        self.known.forget(&tables);
        self.is_known_outdated = true;
        true
    }

    /// Fails every queued snapshot that reads a table which has just lost a mask or filter.
    fn fail_withheld_jobs(&mut self, gaps: &[(&CapturedTable, MissingRows)]) {
        let mut causes = HashMap::new();
        for (table, missing) in gaps {
            if let MissingRows::Withheld {
                cause,
                was_readable: true,
            } = missing
            {
                causes.insert(table.origin.oid, cause);
            }
        }
        let cause_of = |job: &Job| job.oids().find_map(|oid| causes.get(&oid).copied());
        for (id, cause) in self.work.jobs.select(cause_of) {
            self.end(id, SnapshotPhase::Failed, Some(cause.clone()));
        }
    }

    pub(super) fn apply(
        &mut self,
        request: &SnapshotRequest,
        tables: &[CapturedTable],
    ) -> RequestOutcome {
        if request.is_stop {
            self.stop(request, tables)
        } else if let Some(keys) = &request.keys {
            self.start_keys(&request.tables.concat(), keys, tables)
        } else {
            self.start(request, tables)
        }
    }

    fn start_keys(
        &mut self,
        label: &str,
        named: &NamedKeys,
        tables: &[CapturedTable],
    ) -> RequestOutcome {
        let added = self.add_keys(label, named, tables);
        RequestOutcome {
            tables: Vec::from_iter(added.is_ok().then(|| label.to_owned())),
            refusals: Vec::from_iter(added.err()),
        }
    }

    /// Queues a snapshot of the `named` keys. One job reads all partitions of a partitioned table, so that they
    /// share one limit of deletes and one result.
    fn add_keys(
        &mut self,
        label: &str,
        named: &NamedKeys,
        tables: &[CapturedTable],
    ) -> Result<(), Refusal> {
        let unmatched = || Refusal::Unmatched(label.to_owned());
        let refused = |cause: &str| Refusal::Failed {
            table: label.to_owned(),
            cause: cause.to_owned(),
        };
        for group in &named.groups {
            if !tables
                .iter()
                .any(|it| it.origin.oid == group.oid && !it.is_outbox)
            {
                return Err(unmatched());
            }
            if self.withheld.contains(&group.oid) {
                return Err(refused(
                    "a mask or filter no longer applies to this table; restore the rule, or take a snapshot of all its rows",
                ));
            }
        }
        let key_jobs = self.work.jobs.iter();
        let key_jobs = key_jobs.filter(|it| matches!(it.wanted, Wanted::Keys(_)));
        if key_jobs.count() >= MAX_KEY_JOBS {
            return Err(refused(
                "too many requests with keys are waiting; repeat this one later",
            ));
        }
        let mut later_keys = VecDeque::from(named.groups.clone());
        let first = later_keys.pop_front().ok_or_else(unmatched)?;
        let is_empty = first.keys.is_empty();
        let wanted = Wanted::Keys(named.terms.clone());
        let id = self.enqueue(Job {
            scan: Scan::of_keys(first.keys),
            later_keys,
            ..Job::new(label.to_owned(), first.oid, wanted)
        });
        info!(table = label, "queued an incremental snapshot");
        // All keys belong to other partitions, but the client still waits for a result.
        if is_empty {
            self.end(id, SnapshotPhase::Completed, None);
        }
        Ok(())
    }

    fn start(&mut self, request: &SnapshotRequest, tables: &[CapturedTable]) -> RequestOutcome {
        let matcher = request.matcher();
        let mut outcome = RequestOutcome::default();
        let mut all_names = Vec::new();
        for table in tables {
            let names = [table.label.as_str(), table.selected_as.as_str()];
            all_names.extend(names);
            if !matcher.selects(&names) {
                continue;
            }
            let label = table.label.clone();
            let is_named = is_named(request, table);
            if table.is_outbox && !is_named {
                outcome.refusals.push(Refusal::LeftOut(label, OUTBOX));
                continue;
            }
            let is_accepted = is_named && !self.guarded.contains(&table.origin.oid);
            if self.withheld.contains(&table.origin.oid) && !is_accepted {
                outcome.refusals.push(Refusal::LeftOut(label, WITHHELD));
                continue;
            }
            let wanted = match matcher.condition(&names) {
                Some(sql) => Wanted::Where(sql.to_owned()),
                None => Wanted::All,
            };
            match self.add(table, wanted) {
                Ok(()) => outcome.tables.push(label),
                Err(cause) => outcome.refusals.push(Refusal::Failed {
                    table: label,
                    cause,
                }),
            }
        }
        for text in matcher.unmatched(&all_names) {
            outcome.refusals.push(Refusal::Unmatched(text.to_owned()));
        }
        outcome
    }

    fn stop(&mut self, request: &SnapshotRequest, tables: &[CapturedTable]) -> RequestOutcome {
        let matcher = request.matcher();
        let mut outcome = RequestOutcome::default();
        let by_oid = index_by_oid(tables);
        let stopped = self.work.jobs.select(|job| {
            let selected_as = by_oid
                .get(&job.oid)
                .map_or(&job.table, |it| &it.selected_as);
            let names = [job.table.as_str(), selected_as.as_str()];
            matcher.selects(&names).then(|| job.table.clone())
        });
        for (id, table) in stopped.into_iter().rev() {
            outcome.tables.push(table);
            self.end(id, SnapshotPhase::Stopped, None);
        }
        // A stop request also acknowledges a failed snapshot.
        self.ended.update_failures(|EndedSnapshot { view, .. }| {
            if matcher.selects(&[view.table.as_str()]) {
                view.state = SnapshotPhase::Stopped;
                outcome.tables.push(view.table.clone());
            }
        });
        outcome.tables.sort();
        outcome.tables.dedup();
        outcome
    }

    pub(super) fn add(&mut self, table: &CapturedTable, wanted: Wanted) -> Result<(), String> {
        let id = self.enqueue(Job::of_table(table, wanted));
        if let Err(no_key) = &table.chunk_key {
            let cause = no_key.to_string();
            self.end(id, SnapshotPhase::Failed, Some(Diagnostic::new(&cause)));
            return Err(cause);
        }
        info!(table = table.label, "queued an incremental snapshot");
        Ok(())
    }

    /// Queues a snapshot of rows that the stream has not sent. If a snapshot could harm the topic's earlier
    /// records, marks the table as needing a repair instead.
    pub(super) fn add_unrequested(&mut self, table: &CapturedTable, wanted: Wanted) {
        // Without a usable key, the snapshot publishes nothing, and only its failure reports the table.
        if table.chunk_key.is_ok()
            && let Some(harm) = self.known.harm_to_earlier_records(table)
        {
            if self.known.mark_unsent_rows(table.origin.oid) {
                let warning = Diagnostic::new(format!(
                    "{} gets no automatic snapshot, because {harm}, so rows may be missing from Kafka",
                    table.label
                ))
                .step(Step::walpost("Publish the missing rows", &["verify", "--repair"]));
                warn!(
                    LogCode::RowsChangedWithoutEvents,
                    message = warning.as_field()
                );
            }
            self.is_known_outdated = true;
            return;
        }
        // A failure is logged, and shows in the status.
        drop(self.add(table, wanted));
    }

    pub(super) fn add_after_migration(&mut self, table: &CapturedTable) {
        let oid = table.origin.oid;
        self.known.note_queued_snapshot(oid);
        // A failure is logged, and shows in the status.
        drop(self.add(table, Wanted::All));
        let id = self.work.jobs.find(&table.label, &Wanted::All);
        if let Some(job) = id.and_then(|id| self.work.jobs.get_mut(id)) {
            job.follows_migration = true;
        }
    }

    /// Queues `job` and returns its id. A queued snapshot of the same rows starts over, because the client that
    /// asks again may have missed its first rows.
    pub(super) fn enqueue(&mut self, job: Job) -> JobId {
        let outlasts =
            |it: &EndedSnapshot| it.has_failed() && it.needs_all_rows && job.wanted != Wanted::All;
        if !self.ended.get(&job.table).is_some_and(outlasts) {
            self.ended.remove(&job.table);
        }
        let jobs = &mut self.work.jobs;
        let Some(id) = jobs.find(&job.table, &job.wanted) else {
            return jobs.push_back(job);
        };
        if let Some(queued) = jobs.get_mut(id) {
            *queued = Job {
                is_initial: queued.is_initial,
                ..job
            };
        }
        id
    }

    /// Removes the snapshot `id` from the queue, and records `state` as its result. A `cause` is logged as a failure.
    pub(super) fn end(&mut self, id: JobId, state: SnapshotPhase, cause: Option<Diagnostic>) {
        if let Some(job) = self.work.jobs.remove(id) {
            self.work.load.on_end(&job, state);
            self.record_result(&job, state, cause);
        }
    }

    /// Records `state` as the result of a job that was removed from the queue.
    pub(super) fn record_result(
        &mut self,
        job: &Job,
        state: SnapshotPhase,
        cause: Option<Diagnostic>,
    ) {
        if let Some(cause) = &cause {
            warn!(
                LogCode::IncrementalSnapshotFailed,
                "the incremental snapshot of {} has failed, so rows may be missing from Kafka: {cause}",
                job.table
            );
        }
        let is_whole = job.wanted == Wanted::All && state == SnapshotPhase::Completed;
        let mut ended = EndedSnapshot {
            is_whole,
            is_unlisted: is_whole && job.is_unlisted,
            view: job.view(state, cause.as_ref().map(ToString::to_string).as_deref()),
            oid: (!matches!(job.wanted, Wanted::Keys(_))).then_some(job.oid),
            needs_all_rows: cause.is_some()
                && !matches!(job.wanted, Wanted::Where(_) | Wanted::Keys(_)),
            recorded: None,
        };
        ended.view.cause_parts = cause.map(Diagnostic::redacted);
        let was_deferred = job.wanted == Wanted::All && self.known.end_deferral(job.oid);
        // Other rows do not make up for those that a failure has left out.
        let has_kept_values = self.known.doubts.kept_values.contains(&job.oid);
        if is_whole && (self.known.is_marked(job.oid) || has_kept_values) {
            self.known.complete_snapshot(job.oid);
            self.mark_changes += 1;
        } else if was_deferred {
            self.is_known_outdated = true;
        }
        let earlier = self.ended.remove(&job.table);
        if let Some(earlier) = earlier.filter(|it| it.has_failed() && !is_whole) {
            let earlier_cause = earlier.view.cause.unwrap_or_default();
            let earlier_cause = format!("{ANOTHER}{}", earlier_cause.trim_start_matches(ANOTHER));
            ended.view.state = SnapshotPhase::Failed;
            if ended.view.cause.is_none() {
                ended.view.cause = Some(earlier_cause);
                ended.view.cause_parts = earlier.view.cause_parts.map(|mut parts| {
                    parts.summary =
                        format!("{ANOTHER}{}", parts.summary.trim_start_matches(ANOTHER));
                    parts
                });
            }
            ended.needs_all_rows |= earlier.needs_all_rows;
        }
        self.ended.push(ended);
    }

    /// Whether each of `tables` has had a snapshot of all its rows, as of the durable checkpoint `stored`.
    pub(super) fn has_published_all(&self, tables: &[CapturedTable], stored: u64) -> bool {
        // Queuing a table removes its result, so this answers during all but the last snapshots.
        if self.ended.count() < tables.len() {
            return false;
        }
        let is_durable = |it: &EndedSnapshot| it.recorded.is_some_and(|number| number <= stored);
        let whole = self.ended.iter().filter(|it| it.is_whole && is_durable(it));
        let oids: HashSet<Oid> = whole.filter_map(|it| it.oid).collect();
        !tables.is_empty() && tables.iter().all(|it| oids.contains(&it.origin.oid))
    }

    /// Logs the completed and stopped snapshots whose results have just become durable in the offset. `before` and
    /// `stored` are the numbers of the previous and the newest durable checkpoint.
    pub(super) fn log_ends(&self, before: u64, stored: u64) {
        let recorded = self
            .ended
            .iter()
            .rev()
            .skip_while(|it| it.recorded.is_none_or(|number| number > stored));
        let newest_first = Vec::from_iter(recorded.take_while(|it| it.recorded > Some(before)));
        let ended = newest_first.into_iter().rev();
        for it in ended.map(|it| &it.view).filter(|it| it.cause.is_none()) {
            info!(
                table = it.table,
                rows = it.rows,
                "incremental snapshot {}",
                it.state.label()
            );
        }
    }

    /// Returns one snapshot status for each table. An ended snapshot shows as running until its end is durable;
    /// `stored` is the number of the newest durable checkpoint.
    pub(super) fn views(&self, stored: u64) -> Vec<TableSnapshot> {
        let jobs = self
            .work
            .jobs
            .iter()
            .enumerate()
            .filter(|(index, job)| *index == 0 || !job.is_unlisted || job.obstacle.is_some())
            .map(|(index, job)| match &job.obstacle {
                Some(obstacle) => TableSnapshot {
                    cause_parts: Some(obstacle.cause.clone()),
                    cause_code: Some(obstacle.code),
                    waiting_seconds: Some(obstacle.since.elapsed().as_secs_f64()),
                    ..job.view(SnapshotPhase::Waiting, Some(&obstacle.cause.to_string()))
                },
                None if index == 0 => job.view(SnapshotPhase::Running, None),
                None => job.view(SnapshotPhase::Queued, None),
            });
        let signals = self
            .work
            .signals
            .iter()
            .filter(|it| !it.is_stop)
            .map(|signal| TableSnapshot {
                table: signal.tables.join(","),
                state: SnapshotPhase::Queued,
                rows: 0,
                deletes: 0,
                estimated_rows: None,
                cause: None,
                cause_parts: None,
                cause_code: None,
                waiting_seconds: None,
            });
        let ended = self.ended.iter().filter_map(|it| match it.recorded {
            Some(number) if number <= stored => (!it.is_unlisted).then(|| it.view.clone()),
            _ => Some(TableSnapshot {
                state: SnapshotPhase::Running,
                cause: None,
                ..it.view.clone()
            }),
        });
        let mut seen = HashSet::new();
        jobs.chain(signals)
            .chain(ended)
            .filter(|it| seen.insert(it.table.clone()))
            .collect()
    }
}

pub(super) fn index_by_oid(tables: &[CapturedTable]) -> HashMap<Oid, &CapturedTable> {
    tables.iter().map(|it| (it.origin.oid, it)).collect()
}

/// Whether the request has the table's exact name, and not only an expression that matches it.
fn is_named(request: &SnapshotRequest, table: &CapturedTable) -> bool {
    let mut names = request.tables.iter();
    names.any(|name| *name == table.label || *name == table.selected_as)
}

/// Returns the OIDs of the tables that a request names exactly, without a condition or a list of keys.
pub(super) fn wholly_requested<'r>(
    requests: impl Iterator<Item = &'r SnapshotRequest>,
    tables: &[CapturedTable],
) -> HashSet<Oid> {
    let mut requested = HashSet::new();
    for request in requests.filter(|it| !it.is_stop && it.keys.is_none()) {
        let matcher = request.matcher();
        for table in tables {
            let names = [table.label.as_str(), table.selected_as.as_str()];
            if is_named(request, table) && matcher.condition(&names).is_none() {
                requested.insert(table.origin.oid);
            }
        }
    }
    requested
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::recorded;
    use crate::config::{WorkerPairs, source_from_pairs};

    #[test]
    fn a_list_of_tables_is_stored_only_if_it_has_changed() {
        let pairs = [("name", "c"), ("table.include.list", "public.outbox")];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let connector = source_from_pairs("test", pairs.to_vec(), &WorkerPairs::default()).unwrap();
        let mut queue = Queue::new(SnapshotMembers::default(), Vec::new(), Lsn::MIN);
        let found = [100, 100, 101].map(Oid).map(|newest_oid| {
            let captured = CapturedTables {
                newest_oid,
                ..CapturedTables::default()
            };
            let discovery = queue.discover(
                &connector,
                HiddenNames::default(),
                &captured,
                &HashSet::new(),
            );
            (discovery.must_be_stored, discovery.has_other_tables)
        });
        assert_eq!(found, [(true, true), (false, false), (true, false)]);
    }

    #[test]
    fn only_a_long_queue_stores_marks_in_batches() {
        let mut queue = Queue::new(SnapshotMembers::default(), Vec::new(), Lsn::MIN);
        queue.listed_oids = Some((0..1_000).map(Oid).collect());
        for oid in (0..1_000).map(Oid) {
            queue.enqueue(Job::new(format!("s.t{oid}"), oid, Wanted::All));
        }
        let mut writes = 0;
        while let Some(id) = queue.work.jobs.front_id() {
            queue.work.jobs.remove(id);
            queue.mark_changes += 1;
            queue.checkpoint(|_| 0);
            writes += usize::from(queue.mark_changes == 0);
        }
        assert_eq!((writes, queue.mark_changes), (MARK_BATCHES + LONG_QUEUE, 0));
    }

    #[test]
    fn checkpoints_share_one_text_until_the_tables_change() {
        fn text(queue: &mut Queue) -> Arc<str> {
            let mut known = None;
            queue.checkpoint(|members| {
                known = members.known;
                0
            });
            known.unwrap()
        }
        let stored = SnapshotMembers {
            known: Some("invalid".into()),
            ..SnapshotMembers::default()
        };
        let mut queue = Queue::new(stored, Vec::new(), Lsn::MIN);
        queue.dismiss_all();
        assert_eq!(&*text(&mut queue), "invalid");

        let connector = SourceConnector::for_test(&[]);
        let texts = [(); 2].map(|()| {
            let captured = CapturedTables::default();
            queue.discover(
                &connector,
                HiddenNames::default(),
                &captured,
                &HashSet::new(),
            );
            text(&mut queue)
        });
        assert!(Arc::ptr_eq(&texts[0], &texts[1]));
        queue.add_streamed_table(Oid(7), TableName::new("s", "streamed"));
        assert!(text(&mut queue).contains("streamed"));
    }

    #[test]
    fn the_queue_of_every_release_is_read_whole() {
        recorded::assert_read_whole("walpost_snapshots", &["memory_id"], |text| {
            let mut queue: StoredQueue = serde_json::from_str(text).unwrap();
            let (work, backlog) = queue.encode();
            let members = SnapshotMembers {
                work: Some(work),
                known: None,
                backlog,
            };
            members.whole_work().unwrap().to_string()
        });
    }
}
