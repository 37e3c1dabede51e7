//! The [`Telemetry`] methods and the counters that only a source connector uses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::clock::Now;
use super::comparisons::Comparisons;
use super::concerns::ConcernKind;
use super::proof::{LossCause, VerificationReport};
use super::reports::{Awaited, Progress, Queue, ServerHealth, SnapshotView, Trouble};
use super::telemetry::Telemetry;

/// A source connector's counters, and the results of its recoveries and verifications.
#[derive(Debug, Default)]
pub(super) struct SourceReports {
    comparisons: Mutex<Comparisons>,
    replaced: Mutex<BTreeMap<&'static str, u64>>,
    pub(super) unconfirmed: AtomicU64,
    pub(super) reorderings: AtomicU64,
    pub(super) other_table_rows: AtomicU64,
    pub(super) late_tables: AtomicU64,
    /// The number of records that Kafka has acknowledged during initial snapshots.
    pub(super) snapshotted: AtomicU64,
    pub(super) in_snapshot: AtomicBool,
    pub(super) snapshot_completed: AtomicBool,
}

impl SourceReports {
    pub(super) fn comparisons(&self) -> MutexGuard<'_, Comparisons> {
        self.comparisons
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn replaced(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.replaced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Telemetry {
    /// Reports which system a starting source is waiting for. Each start begins with Postgres.
    pub fn awaits(&self, awaited: Awaited) {
        self.reporter.board().source.awaits(awaited);
    }

    /// Reports the LSNs that a source has received, delivered, stored and confirmed.
    pub fn progress(&self, progress: &Progress) {
        let delivered = self.reporter.delivered.load(Ordering::Relaxed);
        self.reporter
            .board()
            .progress(progress, delivered, Now::read());
    }

    /// Reports a sample of the Postgres server and the slot, or `None` if the query has failed.
    /// Unknown values are absent from the metrics and `null` in the status, never 0 or stale.
    pub fn server(&self, sample: Option<ServerHealth>) {
        self.reporter.board().source.server(sample, Now::read());
    }

    /// Reports the state of a source's producer queue.
    pub fn queue(&self, queue: Queue) {
        let delivered = self.reporter.delivered.load(Ordering::Relaxed);
        self.reporter.board().queue(queue, delivered, Now::read());
    }

    /// Shows in the status that a source is waiting for a table that it can publish, until
    /// [`Telemetry::has_table`] or the next change of state.
    pub(crate) fn waits_for_table(&self, cause: String) {
        self.set_concerns(ConcernKind::AwaitedTable, BTreeSet::from([cause]));
    }

    pub(crate) fn has_table(&self) {
        self.reporter.board().end_table_wait(Now::read());
    }

    pub(crate) fn awaits_topic(&self, topic: Option<&str>) {
        self.reporter.board().source.awaited_topic = topic.map(str::to_owned);
    }

    /// Reports a problem that makes a source unready without stopping it; a `text` of `None` clears
    /// the problem. The next start clears all problems but [`Trouble::Slot`].
    pub fn trouble(&self, with: Trouble, text: Option<String>) {
        self.reporter.board().source.trouble(with, text);
    }

    /// Whether a record has waited unusually long for a schema id. The connector is not ready meanwhile.
    pub(crate) fn waits_for_registry(&self, waits: bool) {
        self.reporter.board().source.waits_for_registry = waits;
    }

    /// Counts records whose delivery report had no offset.
    pub(crate) fn unconfirmed(&self, records: u64) {
        let unconfirmed = &self.reporter.source.unconfirmed;
        unconfirmed.fetch_add(records, Ordering::Relaxed);
    }

    /// Counts an incident in which a record may have overtaken an earlier one of its partition.
    pub(crate) fn possible_reordering(&self) {
        self.reporter
            .source
            .reorderings
            .fetch_add(1, Ordering::Relaxed);
    }

    /// Counts changes of published tables that are not outbox tables. They are not events, and alerts
    /// on [`Telemetry::dropped`] must not fire for them.
    pub(crate) fn other_table_rows(&self, rows: u64) {
        let counter = &self.reporter.source.other_table_rows;
        counter.fetch_add(rows, Ordering::Relaxed);
    }

    /// Counts a table that was published late, so that its earlier changes were not streamed.
    pub(crate) fn late_table(&self) {
        self.reporter
            .source
            .late_tables
            .fetch_add(1, Ordering::Relaxed);
    }

    /// Counts `n` values that were replaced or omitted in published records. `what` names their
    /// kind, and becomes a metric label.
    pub fn replaced(&self, what: &'static str, n: u64) {
        *self.reporter.source.replaced().entry(what).or_default() += n;
    }

    /// Reports how many outbox tables `table.include.list` names under a former name.
    pub fn renamed_tables(&self, tables: usize) {
        self.reporter.board().source.renamed_tables = tables;
    }

    /// Why Postgres withholds changes until a standby has them, if it does.
    pub(crate) fn standby_wait(&self, cause: Option<String>) {
        self.reporter.board().source.standby_wait = cause;
    }

    /// Whether `synchronous_standby_names` matches the replication connection.
    pub(crate) fn synchronous_standby(&self, matches: bool) {
        self.reporter.board().source.synchronous_standby = matches;
    }

    /// Counts a finished recovery of events from the outbox table. `cause` becomes a metric label,
    /// and `removed_rows` counts events in Kafka whose rows a failover or restore has removed.
    pub(crate) fn recovered(&self, cause: &'static str, published_rows: u64, removed_rows: u64) {
        self.reporter.recent().add_recovery(cause, published_rows);
        self.reporter
            .source
            .comparisons()
            .recovered(cause, published_rows, removed_rows);
    }

    pub(crate) fn marking(&self, progress: super::MarkProgress) {
        self.reporter.source.comparisons().marking = Some(progress);
    }

    /// Reports that this process runs background verification, until it becomes a standby or stops.
    /// `stored` has the earlier results, from the stored offset.
    pub(crate) fn verifies(&self, interval: Option<Duration>, stored: VerificationReport) {
        self.reporter
            .source
            .comparisons()
            .start_verifying(interval, stored, Now::read());
    }

    /// Reports the result or the error of a background verification run.
    pub(crate) fn verified(&self, proof: Result<VerificationReport, &str>) {
        let mut comparisons = self.reporter.source.comparisons();
        if comparisons.is_verifying() {
            self.reporter.recent().add_verification(&proof);
        }
        comparisons.verified(proof, Now::read());
    }

    pub(crate) fn drift_causes(&self, causes: Vec<LossCause>) {
        self.reporter.source.comparisons().drift_causes = causes;
    }

    pub(crate) fn loss_causes(&self, causes: Vec<LossCause>) {
        self.reporter.source.comparisons().loss_causes = causes;
    }

    /// Reports the progress of the initial snapshot, or `None` once it has ended. Records that are
    /// acknowledged meanwhile count as snapshot records.
    pub fn snapshot(&self, progress: Option<SnapshotView>) {
        let of_snapshot = &self.reporter.source.in_snapshot;
        of_snapshot.store(progress.is_some(), Ordering::Relaxed);
        self.reporter.board().source.snapshot(progress, Now::read());
    }

    /// Reports that Kafka has acknowledged the whole initial snapshot.
    pub fn snapshot_completed(&self) {
        self.reporter
            .source
            .snapshot_completed
            .store(true, Ordering::Relaxed);
    }
}
