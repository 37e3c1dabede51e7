//! The writing side: one cheap handle per connector, through which a connector reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::board::{Board, Reconciled};
use super::clock::{Now, seconds};
use super::comparisons::Comparisons;
use super::concerns::ConcernKind;
use super::delays::Delays;
use super::incremental::Snapshots;
use super::proof::{LossCause, Proof};
use super::reports::{
    About, Awaited, Backlog, Progress, Queue, ServerHealth, SnapshotView, State, Trouble,
};
use crate::common::error::Class;
use crate::common::log::{LogCode, error, warn};

/// How often the server is asked for a [`ServerHealth`]. One that is three times older
/// counts as unknown.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

const BEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Topics with a series of their own. Topics come from data, so without a limit a column with
/// many values would exhaust whoever stores the metrics; the rest share [`OTHER_TOPICS`].
const TOPICS_MAX: usize = 1_000;

/// Not a valid topic name, so no topic can be mistaken for it.
const OTHER_TOPICS: &str = "(other)";

/// The handle through which one connector reports. Cheap to clone; each call but
/// [`TopicCounter::add`] and [`Telemetry::beat`] takes a short lock: call them per burst or tick,
/// never per record.
#[derive(Debug, Clone)]
pub struct Telemetry {
    pub(super) reporter: Arc<Reporter>,
}

impl Telemetry {
    pub(super) fn new(reporter: Arc<Reporter>) -> Self {
        Self { reporter }
    }

    pub(super) fn reports_as(&self, reporter: &Arc<Reporter>) -> bool {
        Arc::ptr_eq(&self.reporter, reporter)
    }

    /// The connector is now doing this.
    pub fn state(&self, state: State) {
        self.reporter.comparisons().enter(&state);
        self.reporter.board().state(state, Now::read());
        self.beat();
    }

    /// `error`, in words for an operator, has ended the connector.
    pub fn failed(&self, class: Class, error: String) {
        self.failed_with(class.code(), class, error);
    }

    /// As [`Telemetry::failed`], with the code of the cause.
    pub(crate) fn failed_with(&self, code: LogCode, class: Class, error: String) {
        error!(code, error, class = class.label(), "stopped");
        self.state(State::Stopped {
            class: Some(class),
            error: Some(error),
        });
    }

    /// A connector without a slot has taken on work: its consumer group rebalanced, or a comparison
    /// began. The worker that did this work before may be gone.
    pub(crate) fn assigned(&self) {
        self.reporter.assignments.fetch_add(1, Ordering::Relaxed);
    }

    /// The counter of `topic`; resolve it once and keep it.
    pub fn topic(&self, topic: &str) -> TopicCounter {
        let mut topics = self.reporter.topics();
        let name = if topics.len() < TOPICS_MAX || topics.contains_key(topic) {
            topic
        } else {
            OTHER_TOPICS
        };
        let totals = match topics.get(name) {
            Some(totals) => Arc::clone(totals),
            None => Arc::clone(topics.entry(name.to_owned()).or_default()),
        };
        TopicCounter {
            totals,
            reporter: Arc::clone(&self.reporter),
        }
    }

    /// While it starts: whom it waits for now. At first that is Postgres.
    pub fn awaits(&self, whom: Awaited) {
        self.reporter.board().awaits(whom);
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
        self.reporter.board().server(sample, Now::read());
    }

    /// What waits between us and Kafka.
    pub fn queue(&self, queue: Queue) {
        let delivered = self.reporter.delivered.load(Ordering::Relaxed);
        self.reporter.board().queue(queue, delivered, Now::read());
    }

    /// What a sink has before it; `None` when nobody can be asked.
    pub fn backlog(&self, backlog: Option<Backlog>) {
        let applied = self.reporter.delivered.load(Ordering::Relaxed);
        let repeated = self.reporter.repeated.load(Ordering::Relaxed);
        let skipped: u64 = self.reporter.dropped().values().sum();
        let dead_lettered: u64 = self.reporter.dead_letters().values().sum();
        let done = applied + repeated + skipped + dead_lettered;
        self.reporter.board().backlog(backlog, done, Now::read());
    }

    /// The stalled partitions and tasks of a sink.
    pub(crate) fn stalls(&self, mut stalls: Vec<super::Stall>) {
        stalls.sort_by_key(|stall| stall.since);
        self.reporter.board().stalls = stalls;
    }

    /// Why a sink's read model may be wrong although its events apply.
    pub(crate) fn warnings(&self, warnings: Vec<String>) {
        self.reporter.board().warnings = warnings;
    }

    /// Asks for attention, and warns the first time.
    pub(crate) fn add_concern(&self, kind: ConcernKind, cause: String) {
        let is_new = self.reporter.board().concerns.add(kind, &cause);
        if is_new {
            warn!(kind.code(), "{cause}");
        }
    }

    /// Replaces the concerns of one kind, and warns of the new ones.
    pub(crate) fn set_concerns(&self, kind: ConcernKind, causes: BTreeSet<String>) {
        for cause in &causes {
            self.add_concern(kind, cause.clone());
        }
        self.reporter.board().concerns.retain(kind, &causes);
    }

    /// Asks for attention until [`Telemetry::has_table`] or the next change of state.
    pub(crate) fn waits_for_table(&self, cause: String) {
        self.set_concerns(ConcernKind::AwaitedTable, BTreeSet::from([cause]));
    }

    pub(crate) fn has_table(&self) {
        self.reporter.board().end_table_wait(Now::read());
    }

    pub(crate) fn missing_topics(&self, cause: Option<String>) {
        self.reporter.board().missing_topics = cause;
    }

    pub(crate) fn awaits_topic(&self, topic: Option<&str>) {
        self.reporter.board().awaited_topic = topic.map(str::to_owned);
    }

    /// Events have reached their end just now: so many for each time at which they began.
    pub fn arrived(&self, events: impl Iterator<Item = (i64, u64)>) {
        let now_us = self.reporter.board().server_clock_us(Now::read());
        for (began_us, count) in events {
            let took = seconds(now_us.saturating_sub(began_us));
            self.reporter.delays.add(took, count);
        }
    }

    /// `n` events came that had taken effect before.
    pub fn repeated(&self, n: u64) {
        self.reporter.repeated.fetch_add(n, Ordering::Relaxed);
    }

    /// An error of `class` arose and was handled.
    pub fn error(&self, class: Class) {
        self.reporter.errors[class_index(class)].fetch_add(1, Ordering::Relaxed);
        self.reporter.board().error(class, Now::read());
    }

    /// A condition that is no error of the running stream but keeps events from flowing: the
    /// connector is not ready, for this reason, until `None` or the next start.
    pub fn trouble(&self, with: Trouble, text: Option<String>) {
        self.reporter.board().trouble(with, text);
    }

    /// Whether a record has waited unusually long for a schema id. The connector is not ready meanwhile.
    pub(crate) fn waits_for_registry(&self, waits: bool) {
        self.reporter.board().waits_for_registry = waits;
    }

    /// One more attempt after a retriable error.
    pub fn retry(&self) {
        self.reporter.retries.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts records whose delivery report had no offset.
    pub(crate) fn unconfirmed(&self, records: u64) {
        let unconfirmed = &self.reporter.unconfirmed;
        unconfirmed.fetch_add(records, Ordering::Relaxed);
    }

    /// Counts an incident in which a record may have overtaken an earlier one of its partition.
    pub(crate) fn possible_reordering(&self) {
        self.reporter.reorderings.fetch_add(1, Ordering::Relaxed);
    }

    /// A connection to Postgres was opened again after it had been lost.
    pub fn reconnected(&self) {
        self.reporter.reconnects.fetch_add(1, Ordering::Relaxed);
    }

    /// `n` events were left out on purpose, for `reason` (a fixed word, never data).
    pub fn dropped(&self, reason: &'static str, n: u64) {
        *self.reporter.dropped().entry(reason).or_default() += n;
        // The other reasons concern no event, or one that the configuration asks to drop.
        if matches!(reason, "poison" | "not_routed") {
            self.reporter.skipped.fetch_add(n, Ordering::Relaxed);
        }
    }

    /// Adds acknowledged change events by operation (a fixed word, never data).
    pub(crate) fn change_events(&self, counts: impl IntoIterator<Item = (&'static str, u64)>) {
        let mut operations = self.reporter.operations();
        for (operation, count) in counts {
            *operations.entry(operation).or_default() += count;
        }
    }

    /// Counts changes of published tables that are not outbox tables. They are not events, and alerts
    /// on [`Telemetry::dropped`] must not fire for them.
    pub(crate) fn other_table_rows(&self, rows: u64) {
        let counter = &self.reporter.other_table_rows;
        counter.fetch_add(rows, Ordering::Relaxed);
    }

    /// Counts a table whose earlier changes the stream has not sent.
    pub(crate) fn late_table(&self) {
        self.reporter.late_tables.fetch_add(1, Ordering::Relaxed);
    }

    /// `n` values were published otherwise than they stand in the row; `what` is a fixed word.
    pub fn replaced(&self, what: &'static str, n: u64) {
        *self.reporter.replaced().entry(what).or_default() += n;
    }

    /// An event went to the dead-letter topic, for `cause` (a fixed word, never data).
    pub fn dead_letter(&self, cause: &'static str) {
        *self.reporter.dead_letters().entry(cause).or_default() += 1;
        self.reporter.board().dead_letter_count.written_at = Some(Instant::now());
    }

    /// The number of pending dead-letter records, or why it is unknown.
    pub(crate) fn dead_letters_pending(
        &self,
        pending: Result<usize, &crate::common::error::Failure>,
    ) {
        let count = &mut self.reporter.board().dead_letter_count;
        count.pending = pending.ok().map(|records| records as u64);
        count.error = pending.err().map(ToString::to_string);
    }

    /// Whether a replay can apply an event after later ones of its key.
    pub(crate) fn replay_may_reorder(&self, may: bool) {
        self.reporter.board().dead_letter_count.replay_may_reorder = may;
    }

    /// Kafka has deleted this many pending dead-letter records.
    pub(crate) fn dead_letters_lost(&self, records: usize) {
        self.reporter.board().dead_letter_count.lost += records as u64;
    }

    /// An operator has restarted the connector, so skipped events and lost dead-letter records no longer
    /// need attention.
    pub(crate) fn acknowledge_losses(&self) {
        self.reporter.skipped.store(0, Ordering::Relaxed);
        self.reporter.board().dead_letter_count.lost = 0;
    }

    /// Dead letters hold back the later events of so many aggregates.
    pub fn blocked(&self, aggregates: usize, letters: usize) {
        self.reporter.board().blocked(aggregates, letters);
    }

    /// So many outbox tables have another name by now than the file says.
    pub fn renamed_tables(&self, tables: usize) {
        self.reporter.board().renamed_tables = tables;
    }

    /// Why Postgres withholds changes until a standby has them, if it does.
    pub(crate) fn standby_wait(&self, cause: Option<String>) {
        self.reporter.board().standby_wait = cause;
    }

    /// Whether `synchronous_standby_names` matches the replication connection.
    pub(crate) fn synchronous_standby(&self, matches: bool) {
        self.reporter.board().synchronous_standby = matches;
    }

    /// What a comparison has found, as many of each class (a fixed word, never data).
    pub fn reconciled(&self, findings: Vec<(&'static str, u64)>) {
        self.reporter.board().reconciled = Some(Reconciled {
            findings,
            at_us: Now::read().unix_us,
        });
    }

    /// Counts a finished recovery; `cause` is a fixed word.
    pub(crate) fn recovered(&self, cause: &'static str, published_rows: u64, removed_rows: u64) {
        self.reporter
            .comparisons()
            .recovered(cause, published_rows, removed_rows);
    }

    pub(crate) fn marking(&self, progress: super::MarkProgress) {
        self.reporter.comparisons().marking = Some(progress);
    }

    /// This process verifies delivery, until it becomes a standby or stops. The offset has `stored`.
    pub(crate) fn verifies(&self, interval: Option<Duration>, stored: Proof) {
        self.reporter
            .comparisons()
            .start_verifying(interval, stored, Now::read());
    }

    /// The result of a verification, or its error.
    pub(crate) fn verified(&self, proof: Result<Proof, &str>) {
        self.reporter.comparisons().verified(proof, Now::read());
    }

    pub(crate) fn forget_skipped_events(&self) {
        self.reporter.skipped.store(0, Ordering::Relaxed);
    }

    pub(crate) fn drift_causes(&self, causes: Vec<LossCause>) {
        self.reporter.comparisons().drift_causes = causes;
    }

    pub(crate) fn loss_causes(&self, causes: Vec<LossCause>) {
        self.reporter.comparisons().loss_causes = causes;
    }

    /// How far the snapshot has come; `None` once it is over. What is delivered meanwhile is of it.
    pub fn snapshot(&self, progress: Option<SnapshotView>) {
        let of_snapshot = &self.reporter.in_snapshot;
        of_snapshot.store(progress.is_some(), Ordering::Relaxed);
        self.reporter.board().snapshot(progress, Now::read());
    }

    /// The snapshot is over because Kafka has all of it.
    pub fn snapshot_completed(&self) {
        self.reporter
            .snapshot_completed
            .store(true, Ordering::Relaxed);
    }

    /// The loop is alive; without a beat for 60 s `/health/live` fails.
    pub fn beat(&self) {
        self.reporter.beat();
    }

    /// Beats for ever. Run it as a task beside the connector's work, on the same thread: it goes on
    /// while that waits for a server, a lock or the next attempt, and stops when the thread is
    /// stuck, which is just what liveness is about.
    pub async fn beating(self) {
        loop {
            self.beat();
            self.reporter.remember();
            tokio::time::sleep(BEAT_INTERVAL).await;
        }
    }
}

/// Events and bytes that Kafka acknowledged for one topic.
#[derive(Debug, Clone)]
pub struct TopicCounter {
    totals: Arc<TopicTotals>,
    reporter: Arc<Reporter>,
}

impl TopicCounter {
    /// Adds acknowledged records and their bytes: a few additions, no lock, no allocation.
    pub fn add(&self, records: u64, bytes: u64) {
        self.totals.events.fetch_add(records, Ordering::Relaxed);
        self.totals.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.reporter
            .delivered
            .fetch_add(records, Ordering::Relaxed);
        if self.reporter.in_snapshot.load(Ordering::Relaxed) {
            self.reporter
                .snapshotted
                .fetch_add(records, Ordering::Relaxed);
        }
        self.reporter
            .last_delivered_us
            .store(Now::read().unix_us, Ordering::Relaxed);
    }

    /// Adds an acknowledged heartbeat. It is no progress while an event waits, since it bypasses events.
    pub(crate) fn add_heartbeat(&self, bytes: u64) {
        if !self.reporter.board().queue_now().waits_for_kafka {
            return self.add(1, bytes);
        }
        self.totals.events.fetch_add(1, Ordering::Relaxed);
        self.totals.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// So many of them had neither key nor partition, so that Kafka keeps them in no order.
    pub fn add_unkeyed(&self, records: u64) {
        self.totals.unkeyed.fetch_add(records, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(super) struct TopicTotals {
    pub(super) events: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) unkeyed: AtomicU64,
}

/// All that one connector has reported. Counters are atomics; the rest is a [`Board`] under a lock.
#[derive(Debug)]
pub(super) struct Reporter {
    pub(super) about: About,
    born: Instant,
    board: Mutex<Board>,
    comparisons: Mutex<Comparisons>,
    snapshots: Mutex<Snapshots>,
    topics: Mutex<BTreeMap<String, Arc<TopicTotals>>>,
    /// Empty unless the connector publishes change events.
    operations: Mutex<BTreeMap<&'static str, u64>>,
    dropped: Mutex<BTreeMap<&'static str, u64>>,
    replaced: Mutex<BTreeMap<&'static str, u64>>,
    dead_letters: Mutex<BTreeMap<&'static str, u64>>,
    pub(super) errors: [AtomicU64; Class::ALL.len()],
    /// Events that were skipped since the last restart.
    pub(super) skipped: AtomicU64,
    pub(super) retries: AtomicU64,
    pub(super) reconnects: AtomicU64,
    pub(super) unconfirmed: AtomicU64,
    pub(super) reorderings: AtomicU64,
    pub(super) other_table_rows: AtomicU64,
    pub(super) late_tables: AtomicU64,
    /// Calls of [`Telemetry::assigned`].
    pub(super) assignments: AtomicU64,
    /// Records acknowledged, or events applied, over all topics.
    pub(super) delivered: AtomicU64,
    /// Those of them that a snapshot read.
    pub(super) snapshotted: AtomicU64,
    in_snapshot: AtomicBool,
    pub(super) snapshot_completed: AtomicBool,
    pub(super) delays: Delays,
    /// Events that had taken effect before.
    pub(super) repeated: AtomicU64,
    last_delivered_us: AtomicI64,
    /// Milliseconds from `born` to the last beat.
    last_beat_ms: AtomicU64,
}

impl Reporter {
    pub(super) fn new(about: About, now: Now) -> Self {
        Self {
            about,
            born: now.monotonic,
            board: Mutex::new(Board::new(now)),
            comparisons: Mutex::default(),
            snapshots: Mutex::default(),
            topics: Mutex::default(),
            operations: Mutex::default(),
            dropped: Mutex::default(),
            replaced: Mutex::default(),
            dead_letters: Mutex::default(),
            errors: Default::default(),
            retries: AtomicU64::default(),
            skipped: AtomicU64::default(),
            reconnects: AtomicU64::default(),
            unconfirmed: AtomicU64::default(),
            reorderings: AtomicU64::default(),
            other_table_rows: AtomicU64::default(),
            late_tables: AtomicU64::default(),
            assignments: AtomicU64::default(),
            delivered: AtomicU64::default(),
            snapshotted: AtomicU64::default(),
            in_snapshot: AtomicBool::default(),
            snapshot_completed: AtomicBool::default(),
            delays: Delays::default(),
            repeated: AtomicU64::default(),
            last_delivered_us: AtomicI64::default(),
            last_beat_ms: AtomicU64::default(),
        }
    }

    // A panic while one of these locks is held leaves nothing half-written that matters here.
    pub(super) fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn comparisons(&self) -> MutexGuard<'_, Comparisons> {
        self.comparisons
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn snapshots(&self) -> MutexGuard<'_, Snapshots> {
        self.snapshots
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn topics(&self) -> MutexGuard<'_, BTreeMap<String, Arc<TopicTotals>>> {
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn operations(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.operations
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn dropped(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.dropped.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn replaced(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.replaced.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn dead_letters(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.dead_letters
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn remember(&self) {
        let total = self.delivered.load(Ordering::Relaxed);
        self.board().remember(total, Now::read());
    }

    fn beat(&self) {
        let since_birth = self.born.elapsed().as_millis();
        self.last_beat_ms.store(
            u64::try_from(since_birth).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
    }

    /// Time since the loop last showed a sign of life.
    pub(super) fn silent_for(&self, now: Now) -> Duration {
        let last = Duration::from_millis(self.last_beat_ms.load(Ordering::Relaxed));
        now.monotonic
            .saturating_duration_since(self.born)
            .saturating_sub(last)
    }

    /// When Kafka last acknowledged a record, microseconds since the Unix epoch.
    pub(super) fn last_delivered_us(&self) -> Option<i64> {
        match self.last_delivered_us.load(Ordering::Relaxed) {
            0 => None,
            time => Some(time),
        }
    }
}

/// Where [`Class::ALL`] has `class`.
pub(super) fn class_index(class: Class) -> usize {
    match class {
        Class::Retriable => 0,
        Class::Config => 1,
        Class::Poison => 2,
        Class::Gap => 3,
        Class::Internal => 4,
    }
}

#[cfg(test)]
#[path = "telemetry_tests.rs"]
mod tests;
