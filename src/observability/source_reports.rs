//! The [`Telemetry`] methods and the counters that only a source connector uses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::clock::Now;
use super::comparisons::Comparisons;
use super::concerns::ConcernKind;
use super::proof::{LossCause, Proof};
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
    /// Those of them that a snapshot read.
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
    /// While it starts: whom it waits for now. At first that is Postgres.
    pub fn awaits(&self, whom: Awaited) {
        self.reporter.board().source.awaits(whom);
    }

    /// How far each stage has come.
    pub fn progress(&self, progress: &Progress) {
        let delivered = self.reporter.delivered.load(Ordering::Relaxed);
        self.reporter
            .board()
            .progress(progress, delivered, Now::read());
    }

    /// What the server says; `None` when it cannot be asked. What is unknown is absent from
    /// metrics and `null` in the status, never 0 and never the last good value.
    pub fn server(&self, sample: Option<ServerHealth>) {
        self.reporter.board().source.server(sample, Now::read());
    }

    /// What waits between us and Kafka.
    pub fn queue(&self, queue: Queue) {
        let delivered = self.reporter.delivered.load(Ordering::Relaxed);
        self.reporter.board().queue(queue, delivered, Now::read());
    }

    /// Asks for attention until [`Telemetry::has_table`] or the next change of state.
    pub(crate) fn waits_for_table(&self, cause: String) {
        self.set_concerns(ConcernKind::AwaitedTable, BTreeSet::from([cause]));
    }

    pub(crate) fn has_table(&self) {
        self.reporter.board().end_table_wait(Now::read());
    }

    pub(crate) fn awaits_topic(&self, topic: Option<&str>) {
        self.reporter.board().source.awaited_topic = topic.map(str::to_owned);
    }

    /// A condition that is no error of the running stream but keeps events from flowing: the
    /// connector is not ready, for this reason, until `None` or the next start.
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

    /// Counts a table whose earlier changes the stream has not sent.
    pub(crate) fn late_table(&self) {
        self.reporter
            .source
            .late_tables
            .fetch_add(1, Ordering::Relaxed);
    }

    /// `n` values were published otherwise than they stand in the row; `what` is a fixed word.
    pub fn replaced(&self, what: &'static str, n: u64) {
        *self.reporter.source.replaced().entry(what).or_default() += n;
    }

    /// So many outbox tables have another name by now than the file says.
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

    /// Counts a finished recovery; `cause` is a fixed word.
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

    /// This process verifies delivery, until it becomes a standby or stops. The offset has `stored`.
    pub(crate) fn verifies(&self, interval: Option<Duration>, stored: Proof) {
        self.reporter
            .source
            .comparisons()
            .start_verifying(interval, stored, Now::read());
    }

    /// The result of a verification, or its error.
    pub(crate) fn verified(&self, proof: Result<Proof, &str>) {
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

    /// How far the snapshot has come; `None` once it is over. What is delivered meanwhile is of it.
    pub fn snapshot(&self, progress: Option<SnapshotView>) {
        let of_snapshot = &self.reporter.source.in_snapshot;
        of_snapshot.store(progress.is_some(), Ordering::Relaxed);
        self.reporter.board().source.snapshot(progress, Now::read());
    }

    /// The snapshot is over because Kafka has all of it.
    pub fn snapshot_completed(&self) {
        self.reporter
            .source
            .snapshot_completed
            .store(true, Ordering::Relaxed);
    }
}
