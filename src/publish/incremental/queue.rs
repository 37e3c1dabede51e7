//! The queue of incremental snapshots, and the results of the snapshots that have ended.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::info;

use super::findings::log_findings;
use super::outcome::{Refusal, RequestOutcome};
use super::rewrites::Rewrites;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::redact::redact;
use crate::config::SnapshotRequest;
use crate::config::internal::SourceConnector;
use crate::config::key_list::{KeyGroup, NamedKeys};
use crate::observability::{SnapshotPhase, TableSnapshot};
use crate::offset::SnapshotMembers;
use crate::source::incremental::{Scan, Wanted};
use crate::source::tables::{
    CapturedTable, CapturedTables, KnownTables, MissingRows, UnsentRows, compare_while_streaming,
};

/// How many failed snapshots the offset keeps, so that the status still shows them after a restart.
const STORED_FAILURES: usize = 20;

/// How many snapshots of named keys may be queued. Their keys enlarge every offset.
const MAX_KEY_JOBS: usize = 4;

/// How often the known tables are stored while all of them get snapshots with deferred progress.
const DEFERRED_WRITES: usize = 10;

const ANOTHER: &str = "another snapshot of this table has failed: ";

/// A queued or running incremental snapshot of one table, as stored in the offset.
#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) table: String,
    pub(super) oid: u32,
    pub(super) wanted: Wanted,
    estimated_rows: Option<u64>,
    pub(super) scan: Scan,
    /// In a snapshot of named keys of a partitioned table, the keys of the partitions that are still to be read.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub(super) later_keys: VecDeque<KeyGroup>,
    /// Whether `migration.strategy=snapshot` queued this snapshot automatically after a schema change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) follows_migration: bool,
    /// Why the snapshot is waiting for a retry, and since when it has been waiting.
    #[serde(skip)]
    pub(super) obstacle: Option<(String, Instant)>,
}

/// The result of a table's last snapshot, combined with any earlier failure that the snapshot did not make up for.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct EndedSnapshot {
    pub(super) view: TableSnapshot,
    /// The OID of the snapshot's table. `None` if only the name identifies the table, as for a snapshot of named
    /// keys or in the offset of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) oid: Option<u32>,
    /// Whether the snapshot has failed in a way that only a snapshot of the whole table makes up for.
    pub(super) needs_all_rows: bool,
    /// The number of the checkpoint that records the snapshot's end; `None` until that checkpoint is taken.
    #[serde(skip)]
    recorded: Option<u64>,
    /// Whether the snapshot has published all rows of its table, and has ended in the present stream.
    #[serde(skip)]
    is_whole: bool,
}

impl EndedSnapshot {
    pub(super) fn has_failed(&self) -> bool {
        self.view.state == SnapshotPhase::Failed
    }
}

/// The unfinished and the failed incremental snapshots, in the form that the offset stores.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoredQueue {
    /// The requests from the signal table whose tables have not yet been looked up in the catalog.
    pub(super) signals: Vec<SnapshotRequest>,
    /// The unfinished snapshots, in order. Only the first one runs.
    pub(super) jobs: VecDeque<Job>,
    failed: Vec<EndedSnapshot>,
    #[serde(skip_serializing_if = "Rewrites::is_empty")]
    pub(super) rewrites: Rewrites,
}

fn encode(value: &impl Serialize) -> Arc<str> {
    serde_json::to_string(value).unwrap_or_default().into()
}

pub(super) fn decode<T: DeserializeOwned>(text: Option<&str>) -> Option<T> {
    warn_if_invalid(serde_json::from_str(text?).ok())
}

pub(super) fn decode_tables(text: Option<&str>) -> KnownTables {
    let known = text.and_then(|text| warn_if_invalid(KnownTables::decode(text)));
    known.unwrap_or_default()
}

fn warn_if_invalid<T>(decoded: Option<T>) -> Option<T> {
    if decoded.is_none() {
        warn!(
            LogCode::OffsetInvalid,
            "the offset has an invalid state of incremental snapshots; request unfinished ones again"
        );
    }
    decoded
}

/// How a listing of the captured tables from the catalog differs from the previous listing.
#[derive(Default)]
pub(super) struct Discovery {
    /// Whether the table list in the offset differs from the new listing of the catalog.
    pub(super) must_be_stored: bool,
    pub(super) has_other_tables: bool,
    /// The OIDs of the tables in which the listing has found a change that leaves their topics outdated.
    pub(super) migrated: BTreeSet<u32>,
    /// Whether any snapshot was stopped because its table was dropped, renamed or deselected.
    pub(super) has_obsolete_snapshots: bool,
    /// How many tables have rows that the stream has not sent.
    pub(super) late_tables: usize,
    /// A warning for each table that gets no automatic snapshot because a mask or filter no longer applies to it.
    pub(super) withheld: BTreeSet<String>,
    /// A warning for each newly attached partition whose changes Postgres 14 may not send.
    pub(super) unsent_partitions: BTreeSet<String>,
}

/// The queued and the ended incremental snapshots, with the table list that decides which tables need a snapshot.
pub(super) struct Queue {
    pub(super) work: StoredQueue,
    pub(super) known: KnownTables,
    /// The text of the known tables, which all offsets share until the tables change.
    encoded_known: Option<Arc<str>>,
    /// The OIDs of the tables and partitions that needed no further snapshot after the last listing of the catalog.
    pub(super) listed_oids: Option<BTreeSet<u32>>,
    /// Whether the known tables have changed since they were last encoded.
    pub(super) is_known_outdated: bool,
    /// How many snapshots with deferred progress have cleared their marks since then.
    unstored_completions: usize,
    pub(super) ended: Vec<EndedSnapshot>,
    /// The OIDs of the tables that get no automatic snapshot because a mask or filter no longer applies to them.
    pub(super) withheld: HashSet<u32>,
    /// The LSN at which the present replication stream started.
    start: Lsn,
}

impl Queue {
    /// Restores the snapshot queue from the `stored` offset. `ended` has the results that the status showed before
    /// the stream restarted.
    pub(super) fn new(stored: SnapshotMembers, ended: Vec<TableSnapshot>, start: Lsn) -> Self {
        let mut work: StoredQueue = decode(stored.work.as_deref()).unwrap_or_default();
        let others = ended.into_iter().map(|view| EndedSnapshot {
            view,
            oid: None,
            needs_all_rows: false,
            is_whole: false,
            recorded: None,
        });
        let mut ended = Vec::from_iter(work.failed.drain(..).chain(others));
        let mut seen = HashSet::new();
        ended.retain(|it| seen.insert(it.view.table.clone()));
        ended.iter_mut().for_each(|it| it.recorded = Some(0));
        let mut known = decode_tables(stored.known.as_deref());
        known.rewind_to(start);
        Self {
            work,
            listed_oids: known.oids(),
            known,
            encoded_known: stored.known,
            is_known_outdated: false,
            unstored_completions: 0,
            ended,
            withheld: HashSet::new(),
            start,
        }
    }

    /// Encodes the snapshot queue for the offset and passes it to `store`. Returns the checkpoint number that
    /// `store` assigns.
    pub(super) fn checkpoint(&mut self, store: impl FnOnce(SnapshotMembers) -> u64) -> u64 {
        if self.is_known_outdated || self.are_completions_due() {
            self.encode_known();
        }
        let failed = self.ended.iter().rev().filter(|it| it.has_failed());
        self.work.failed = failed.take(STORED_FAILURES).cloned().collect();
        let StoredQueue {
            signals,
            jobs,
            failed,
            rewrites,
        } = &self.work;
        let is_empty =
            signals.is_empty() && jobs.is_empty() && failed.is_empty() && rewrites.is_empty();
        let number = store(SnapshotMembers {
            work: (!is_empty).then(|| encode(&self.work)),
            known: self.encoded_known.clone(),
        });
        for ended in &mut self.ended {
            ended.recorded.get_or_insert(number);
        }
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
        captured: &CapturedTables,
        requested: &HashSet<u32>,
    ) -> Discovery {
        let (comparison, gaps) =
            compare_while_streaming(connector, &self.known, captured, requested, self.start);
        log_findings(&comparison.findings);
        self.withheld = comparison.losses.iter().map(|loss| loss.sender).collect();
        self.known = comparison.known;
        self.listed_oids = self.known.oids();
        let mut discovery = Discovery {
            must_be_stored: self.encode_known(),
            has_other_tables: gaps.has_other_tables,
            has_obsolete_snapshots: self.stop_obsolete(&captured.tables),
            unsent_partitions: gaps.unsent_partitions,
            migrated: comparison.findings.migrated,
            ..Discovery::default()
        };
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
                warn!(
                    LogCode::TablePublishedLate,
                    "{} is newly selected or published, or has a newly attached partition, so rows may be \
                     missing from Kafka; {property} rules out an automatic snapshot, \"walpost snapshot\" takes one",
                    table.label
                );
            }
            MissingRows::AwaitTruncate(lsn) => {
                self.work.rewrites.expect_truncate(table.origin.oid, lsn);
            }
            MissingRows::Withheld {
                cause,
                was_readable,
            } => {
                if was_readable {
                    self.fail_jobs(table, &cause);
                }
                discovery.withheld.insert(cause);
            }
        }
    }

    /// Records a table that appeared in the stream as published. Returns whether the offset must be updated.
    pub(super) fn add_streamed_table(&mut self, oid: u32, name: (String, String)) -> bool {
        let is_new = self.known.published.add_streamed(oid, name);
        self.is_known_outdated |= is_new;
        is_new
    }

    /// Clears every mark of an outdated topic, and acknowledges the tables that are no longer published.
    pub(super) fn dismiss_all(&mut self) {
        self.known.published.dismiss();
        self.known.dismiss(|_| true);
        self.is_known_outdated = true;
    }

    fn are_completions_due(&self) -> bool {
        let tables = self.listed_oids.as_ref().map_or(0, BTreeSet::len);
        self.unstored_completions > tables / DEFERRED_WRITES
            || (self.unstored_completions > 0 && self.unblocked_automatic_jobs() == 0)
    }

    pub(super) fn unblocked_automatic_jobs(&self) -> usize {
        let jobs = self.work.jobs.iter();
        jobs.filter(|it| it.follows_migration && it.obstacle.is_none())
            .count()
    }

    /// Encodes the known tables for the next checkpoint, and returns whether their text has changed.
    fn encode_known(&mut self) -> bool {
        self.is_known_outdated = false;
        self.unstored_completions = 0;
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

    /// Fails every queued snapshot that reads `table`, because a mask or filter no longer applies to the table.
    fn fail_jobs(&mut self, table: &CapturedTable, cause: &str) {
        while let Some(index) = self
            .work
            .jobs
            .iter()
            .position(|it| it.reads(table.origin.oid))
        {
            self.end(index, SnapshotPhase::Failed, Some(cause));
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
        let index = self.enqueue(Job {
            table: label.to_owned(),
            oid: first.oid,
            wanted: Wanted::Keys(named.terms.clone()),
            estimated_rows: None,
            scan: Scan::of_keys(first.keys),
            later_keys,
            follows_migration: false,
            obstacle: None,
        });
        info!(table = label, "queued an incremental snapshot");
        // All keys belong to other partitions, but the client still waits for a result.
        if is_empty {
            self.end(index, SnapshotPhase::Completed, None);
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
                outcome.refusals.push(Refusal::Outbox(label));
                continue;
            }
            if self.withheld.contains(&table.origin.oid) && !is_named {
                outcome.refusals.push(Refusal::Withheld(label));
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
        for index in (0..self.work.jobs.len()).rev() {
            let job = &self.work.jobs[index];
            let selected_as = tables
                .iter()
                .find(|it| it.origin.oid == job.oid)
                .map_or(&job.table, |it| &it.selected_as);
            if matcher.selects(&[job.table.as_str(), selected_as.as_str()]) {
                outcome.tables.push(job.table.clone());
                self.end(index, SnapshotPhase::Stopped, None);
            }
        }
        // A stop request also acknowledges a failed snapshot.
        for EndedSnapshot { view, .. } in self.ended.iter_mut().filter(|it| it.has_failed()) {
            if matcher.selects(&[view.table.as_str()]) {
                view.state = SnapshotPhase::Stopped;
                outcome.tables.push(view.table.clone());
            }
        }
        outcome.tables.sort();
        outcome.tables.dedup();
        outcome
    }

    pub(super) fn add(&mut self, table: &CapturedTable, wanted: Wanted) -> Result<(), String> {
        let index = self.enqueue(Job {
            table: table.label.clone(),
            oid: table.origin.oid,
            wanted,
            estimated_rows: table.estimated_rows,
            scan: Scan::default(),
            later_keys: VecDeque::new(),
            follows_migration: false,
            obstacle: None,
        });
        if let Some(cause) = &table.refusal {
            self.end(index, SnapshotPhase::Failed, Some(cause));
            return Err(cause.clone());
        }
        info!(table = table.label, "queued an incremental snapshot");
        Ok(())
    }

    /// Queues a snapshot of rows that the stream has not sent. If a snapshot could harm the topic's earlier
    /// records, marks the table as needing a repair instead.
    pub(super) fn add_unrequested(&mut self, table: &CapturedTable, wanted: Wanted) {
        // Without a usable key, the snapshot publishes nothing, and only its failure reports the table.
        if table.refusal.is_none()
            && let Some(harm) = self.known.harm_to_earlier_records(table)
        {
            if self.known.mark_unsent_rows(table.origin.oid) {
                warn!(
                    LogCode::RowsChangedWithoutEvents,
                    "{} gets no automatic snapshot, because {harm}, so rows may be missing from Kafka; \
                     run \"walpost verify --repair\"",
                    table.label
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
        for job in &mut self.work.jobs {
            job.follows_migration |= job.oid == oid && job.wanted == Wanted::All;
        }
    }

    /// Queues `job` and returns its index. A queued snapshot of the same rows starts over, because the client that
    /// asks again may have missed its first rows.
    fn enqueue(&mut self, job: Job) -> usize {
        let outlasts =
            |it: &EndedSnapshot| it.has_failed() && it.needs_all_rows && job.wanted != Wanted::All;
        self.ended
            .retain(|it| it.view.table != job.table || outlasts(it));
        let jobs = &mut self.work.jobs;
        let same = jobs
            .iter()
            .position(|it| it.table == job.table && it.wanted == job.wanted);
        match same {
            Some(index) => jobs[index] = job,
            None => jobs.push_back(job),
        }
        same.unwrap_or(jobs.len() - 1)
    }

    /// Removes the snapshot at `index` from the queue, and records `state` as its result. A `cause` is logged as a
    /// failure.
    pub(super) fn end(&mut self, index: usize, state: SnapshotPhase, cause: Option<&str>) {
        let Some(job) = self.work.jobs.remove(index) else {
            return;
        };
        if let Some(cause) = cause {
            warn!(
                LogCode::IncrementalSnapshotFailed,
                "the incremental snapshot of {} has failed, so rows may be missing from Kafka: {cause}",
                job.table
            );
        }
        let is_whole = job.wanted == Wanted::All && state == SnapshotPhase::Completed;
        let mut ended = EndedSnapshot {
            is_whole,
            view: job.view(state, cause),
            oid: (!matches!(job.wanted, Wanted::Keys(_))).then_some(job.oid),
            needs_all_rows: cause.is_some()
                && !matches!(job.wanted, Wanted::Where(_) | Wanted::Keys(_)),
            recorded: None,
        };
        let was_deferred = job.wanted == Wanted::All && self.known.end_deferral(job.oid);
        // Other rows do not make up for those that a failure has left out.
        if is_whole && self.known.is_marked(job.oid) {
            self.known.complete_snapshot(job.oid);
            if was_deferred {
                self.unstored_completions += 1;
            } else {
                self.is_known_outdated = true;
            }
        } else if was_deferred {
            self.is_known_outdated = true;
        }
        let earlier = self
            .ended
            .extract_if(.., |it| it.view.table == job.table)
            .last();
        if let Some(earlier) = earlier.filter(|it| it.has_failed() && !is_whole) {
            let earlier_cause = earlier.view.cause.unwrap_or_default();
            let earlier_cause = format!("{ANOTHER}{}", earlier_cause.trim_start_matches(ANOTHER));
            ended.view.state = SnapshotPhase::Failed;
            ended.view.cause.get_or_insert(earlier_cause);
            ended.needs_all_rows |= earlier.needs_all_rows;
        }
        self.ended.push(ended);
    }

    /// Whether each of `tables` has had a snapshot of all its rows, as of the durable checkpoint `stored`.
    pub(super) fn has_published_all(&self, tables: &[CapturedTable], stored: u64) -> bool {
        let is_durable = |it: &EndedSnapshot| it.recorded.is_some_and(|number| number <= stored);
        let whole = self.ended.iter().filter(|it| it.is_whole && is_durable(it));
        let oids: HashSet<u32> = whole.filter_map(|it| it.oid).collect();
        !tables.is_empty() && tables.iter().all(|it| oids.contains(&it.origin.oid))
    }

    /// Logs the completed and stopped snapshots whose results have just become durable in the offset. `before` and
    /// `stored` are the numbers of the previous and the newest durable checkpoint.
    pub(super) fn log_ends(&self, before: u64, stored: u64) {
        let is_new = |number: Option<u64>| number.is_some_and(|it| it > before && it <= stored);
        let ended = self.ended.iter().filter(|it| is_new(it.recorded));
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
            .map(|(index, job)| match &job.obstacle {
                Some((cause, since)) => TableSnapshot {
                    waiting_seconds: Some(since.elapsed().as_secs_f64()),
                    ..job.view(SnapshotPhase::Waiting, Some(cause))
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
                waiting_seconds: None,
            });
        let ended = self.ended.iter().map(|it| match it.recorded {
            Some(number) if number <= stored => it.view.clone(),
            _ => TableSnapshot {
                state: SnapshotPhase::Running,
                cause: None,
                ..it.view.clone()
            },
        });
        let mut seen = HashSet::new();
        jobs.chain(signals)
            .chain(ended)
            .filter(|it| seen.insert(it.table.clone()))
            .collect()
    }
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
) -> HashSet<u32> {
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

impl Job {
    fn reads(&self, oid: u32) -> bool {
        self.oid == oid || self.later_keys.iter().any(|group| group.oid == oid)
    }

    /// Returns the `schema.table` that the snapshot reads next. For named keys of a partitioned table that is the
    /// current partition, or the root if the partition is gone.
    pub(super) fn current_table(&self, tables: &[CapturedTable]) -> String {
        let is_by_partition = matches!(&self.wanted, Wanted::Keys(terms) if terms.is_by_partition);
        let partition = tables
            .iter()
            .find(|it| is_by_partition && it.origin.oid == self.oid);
        partition.map_or(&self.table, |it| &it.label).clone()
    }

    fn view(&self, state: SnapshotPhase, cause: Option<&str>) -> TableSnapshot {
        TableSnapshot {
            table: self.table.clone(),
            state,
            rows: self.scan.rows,
            deletes: self.scan.deletes,
            estimated_rows: self.estimated_rows.filter(|_| self.wanted == Wanted::All),
            cause: cause.map(|cause| redact(cause).into_owned()),
            waiting_seconds: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::WorkerPairs;
    use crate::config::internal::source_from_pairs;

    #[test]
    fn a_list_of_tables_is_stored_only_if_it_has_changed() {
        let pairs = [("name", "c"), ("table.include.list", "public.outbox")];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let connector = source_from_pairs("test", pairs.to_vec(), &WorkerPairs::default()).unwrap();
        let mut queue = Queue::new(SnapshotMembers::default(), Vec::new(), Lsn::MIN);
        let found = [100, 100, 101].map(|newest_oid| {
            let captured = CapturedTables {
                newest_oid,
                ..CapturedTables::default()
            };
            let discovery = queue.discover(&connector, &captured, &HashSet::new());
            (discovery.must_be_stored, discovery.has_other_tables)
        });
        assert_eq!(found, [(true, true), (false, false), (true, false)]);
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
            work: None,
        };
        let mut queue = Queue::new(stored, Vec::new(), Lsn::MIN);
        queue.dismiss_all();
        assert_eq!(&*text(&mut queue), "invalid");

        let connector = SourceConnector::for_test(&[]);
        let texts = [(); 2].map(|()| {
            queue.discover(&connector, &CapturedTables::default(), &HashSet::new());
            text(&mut queue)
        });
        assert!(Arc::ptr_eq(&texts[0], &texts[1]));
        queue.add_streamed_table(7, ("s".to_owned(), "streamed".to_owned()));
        assert!(text(&mut queue).contains("streamed"));
    }
}
