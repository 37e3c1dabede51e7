//! The [`Telemetry`] methods that only a source connector uses.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::clock::Now;
use super::reports::{Awaited, Progress, Queue, ServerHealth, SnapshotView, Trouble};
use super::status::change_events::{InitialLoad, StreamingGuard, TableSnapshot};
use super::status::comparisons::DeadLetterOutcomes;
use super::status::concerns::ConcernKind;
use super::status::lasting::{self, ListedLosses};
use super::status::marking::MarkProgress;
use super::status::marks::MarkStatus;
use super::status::proof::{PossibleLossReport, VerificationReport};
use super::status::role::SlotRole;
use super::status::source::SourceFigures;
use super::telemetry::Telemetry;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::lasting_losses::LossEntry;
use crate::common::log::{LogCode, OngoingError};
use crate::common::lsn::Lsn;

impl Telemetry {
    /// Changes a source's counters and gauges. `update` runs under a lock, and must not call [`Telemetry`].
    pub(crate) fn update_source(&self, update: impl FnOnce(&mut SourceFigures)) {
        update(&mut self.reporter.board.lock().source_figures);
    }

    /// Reports which system a starting source is waiting for. Each start begins with Postgres.
    pub(crate) fn awaits(&self, awaited: Awaited) {
        self.reporter.board.lock().source.awaited = awaited;
    }

    /// Reports whether the slot is known to capture every further commit. A snapshot or a stream
    /// implies that it does.
    pub(crate) fn set_capturing(&self, is_capturing: bool) {
        self.reporter.board.lock().source.is_capturing = is_capturing;
    }

    /// Reports the LSNs that a source has received, delivered, stored and confirmed.
    pub(crate) fn progress(&self, progress: &Progress) {
        let delivered = self.reporter.delivered.load(Ordering::Relaxed);
        self.reporter
            .board
            .lock()
            .progress(progress, delivered, Now::read());
    }

    /// Reports the LSN of an idle offset that is not due yet, or that there is none. Call this before
    /// [`Telemetry::progress`].
    pub(crate) fn set_idle_lsn(&self, lsn: Option<Lsn>) {
        self.reporter.board.lock().source.set_idle_lsn(lsn);
    }

    /// Reports a sample of the Postgres server and the slot, or `None` if the query has failed.
    /// Unknown values are absent from the metrics and `null` in the status, never 0 or stale.
    pub(crate) fn server(&self, sample: Option<ServerHealth>) {
        self.reporter
            .board
            .lock()
            .source
            .server(sample, Now::read());
    }

    /// Reports the state of a source's producer queue.
    pub(crate) fn queue(&self, queue: Queue) {
        let delivered = self.reporter.delivered.load(Ordering::Relaxed);
        self.reporter
            .board
            .lock()
            .queue(queue, delivered, Now::read());
    }

    /// Shows in the status that a source is waiting for a table that it can publish, until
    /// [`Telemetry::has_table`] or the next change of state.
    pub(crate) fn waits_for_table(&self, cause: impl Into<Diagnostic>) {
        self.set_concerns(ConcernKind::AwaitedTable, [cause]);
    }

    pub(crate) fn has_table(&self) {
        self.reporter.board.lock().end_table_wait(Now::read());
    }

    pub(crate) fn awaits_topic(&self, topic: Option<&str>) {
        self.reporter.board.lock().source.awaited_topic = topic.map(str::to_owned);
    }

    /// Reports a problem that makes a source unready without stopping it; a `text` of `None` clears
    /// the problem. The next start clears all problems but [`Trouble::Slot`].
    pub(crate) fn trouble(&self, with: Trouble, text: Option<String>) {
        let code = match with {
            Trouble::Publication => LogCode::TableNotPublished,
            Trouble::Kafka => LogCode::KafkaError,
            Trouble::Slot => LogCode::SlotRetainsWal,
            Trouble::SetUp => LogCode::SlotCreationBlocked,
        };
        self.coded_trouble(with, text.map(|text| OngoingError::new(code, text)));
    }

    /// As [`Telemetry::trouble`], for a problem that has a more specific log code.
    pub(crate) fn coded_trouble(&self, with: Trouble, error: Option<OngoingError>) {
        self.reporter.board.lock().source.trouble(with, error);
    }

    /// Whether a record has waited unusually long for a schema id. The connector is not ready meanwhile.
    pub(crate) fn waits_for_registry(&self, waits: bool) {
        self.reporter.board.lock().source.waits_for_registry = waits;
    }

    /// Counts `n` values that were replaced or omitted in published records. `what` names their
    /// kind, and becomes a metric label.
    pub(crate) fn replaced(&self, what: &'static str, n: u64) {
        self.update_source(|figures| *figures.replaced.entry(what).or_default() += n);
    }

    /// Reports how many outbox tables `table.include.list` names under a former name.
    pub(crate) fn renamed_tables(&self, tables: usize) {
        self.update_source(|figures| figures.renamed_tables = tables);
    }

    /// Why Postgres withholds changes until a standby has them, if it does.
    pub(crate) fn standby_wait(&self, cause: Option<impl Into<Diagnostic>>) {
        self.reporter.board.lock().source.standby_wait = cause.map(Into::into);
    }

    /// Which lock keeps the stream from reading large values, if one does.
    pub(crate) fn lock_wait(&self, cause: Option<Diagnostic>) {
        let wait = &mut self.reporter.board.lock().source.lock_wait;
        let since = wait
            .take()
            .map_or(Now::read().monotonic, |(since, _)| since);
        *wait = cause.map(|cause| (since, cause));
    }

    /// Counts a finished recovery of events from the outbox table. `cause` becomes a metric label,
    /// and `removed_rows` counts events in Kafka whose rows a failover or restore has removed.
    pub(crate) fn recovered(&self, cause: &'static str, published_rows: u64, removed_rows: u64) {
        self.reporter
            .recent
            .lock()
            .add_recovery(cause, published_rows);
        self.reporter
            .source
            .comparisons
            .lock()
            .recovered(cause, published_rows, removed_rows);
    }

    pub(crate) fn marking(&self, progress: MarkProgress) {
        self.reporter.source.comparisons.lock().marking = Some(progress);
    }

    /// Reports that this process runs background verification, until it becomes a standby or stops.
    /// `stored` has the earlier results, from the stored offset.
    pub(crate) fn verifies(&self, interval: Option<Duration>, stored: VerificationReport) {
        self.reporter
            .source
            .comparisons
            .lock()
            .start_verifying(interval, stored, Now::read());
    }

    /// Reports the result or the error of a background verification run.
    pub(crate) fn verified(&self, proof: Result<VerificationReport, &Failure>) {
        let mut comparisons = self.reporter.source.comparisons.lock();
        let is_off =
            matches!(&proof, Ok(proof) if proof.off_reason.is_some() && proof.missing == 0);
        if comparisons.is_verifying() && !is_off {
            self.reporter.recent.lock().add_verification(&proof);
        }
        comparisons.verified(proof, Now::read());
    }

    /// Reports the unmet requirement that turns the default verification off.
    pub(crate) fn verification_off(&self, reason: String) {
        self.reporter
            .source
            .comparisons
            .lock()
            .turn_verification_off(reason, Now::read());
    }

    /// Replaces the status's copy of the possible losses that the source stores with its offset.
    pub(crate) fn possible_losses(&self, entries: &[LossEntry], others: Vec<PossibleLossReport>) {
        self.reporter.board.lock().losses = ListedLosses::of(entries);
        let reports = entries.iter().filter_map(lasting::report).chain(others);
        self.reporter.source.comparisons.lock().stored_losses = reports.collect();
    }

    /// Reports how many events of the dead-letter topic were replayed, and how many are pending or were discarded.
    pub(crate) fn dead_letter_outcomes(&self, outcomes: DeadLetterOutcomes) {
        self.reporter.source.comparisons.lock().dead_letters = outcomes;
    }

    /// Counts an event that a replay has published to `topic`. A standby leaves it to the active process.
    pub(crate) fn replayed(&self, topic: &str, bytes: u64) {
        let role = SlotRole::of(self.reporter.board.lock().current_state());
        if role != SlotRole::Standby {
            self.topic(topic).add_without_progress(bytes);
            self.reporter
                .last_delivered_us
                .store(Now::read().unix_us, Ordering::Relaxed);
        }
    }

    pub(crate) fn loss_causes(&self, causes: Vec<PossibleLossReport>) {
        self.reporter.source.comparisons.lock().loss_causes = causes;
    }

    /// Reports the progress of the initial snapshot, or `None` once it has ended. Records that are
    /// acknowledged meanwhile count as snapshot records.
    pub(crate) fn snapshot(&self, progress: Option<SnapshotView>) {
        let of_snapshot = &self.reporter.source.in_snapshot;
        of_snapshot.store(progress.is_some(), Ordering::Relaxed);
        self.reporter
            .board
            .lock()
            .source
            .snapshot(progress, Now::read());
    }

    /// Reports progress of the initial snapshot without a new row: a finished step, new topics or acknowledgements.
    pub(crate) fn snapshot_advanced(&self) {
        self.reporter.board.lock().snapshot_advanced(Now::read());
    }

    /// Reports that a start has reached `step`, so that a long start does not count as stalled.
    pub(crate) fn startup_reached(&self, step: &'static str) {
        self.reporter
            .board
            .lock()
            .startup_reached(step, Now::read());
    }

    /// Reports that Kafka has acknowledged the whole initial snapshot.
    pub(crate) fn snapshot_completed(&self) {
        self.reporter
            .source
            .snapshot_completed
            .store(true, Ordering::Relaxed);
    }

    /// Counts change events that Kafka has acknowledged, by operation. The operation becomes a
    /// metric label.
    pub(crate) fn change_events(&self, counts: impl IntoIterator<Item = (&'static str, u64)>) {
        let operations = &mut self.reporter.change_events.lock().operations;
        for (operation, count) in counts {
            *operations.entry(operation).or_default() += count;
        }
    }

    /// Reports that the connector streams change events, until the returned guard is dropped.
    pub(crate) fn streams_changes(&self) -> StreamingGuard {
        self.reporter.change_events.lock().start_stream()
    }

    pub(crate) fn marks(&self, marks: MarkStatus) {
        self.reporter.change_events.lock().marks = marks;
    }

    pub(crate) fn initial_load(&self, load: Option<InitialLoad>) {
        self.reporter.change_events.lock().load = load;
    }

    pub(crate) fn listing_tables(&self, is_listing: bool) {
        self.reporter.change_events.lock().is_listing_tables = is_listing;
    }

    pub(crate) fn table_snapshots(&self, tables: Vec<TableSnapshot>) {
        self.reporter.change_events.lock().tables = tables;
    }
}
