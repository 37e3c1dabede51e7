//! The handle through which a connector reports, with the reports that all kinds of connector
//! share. `source_telemetry` and `sink_telemetry` add the methods of sources and sinks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::clock::{Now, seconds};
use super::logs::console::repeat_on_terminal;
use super::metrics::delays::LatencyHistogram;
use super::reports::{About, State};
use super::status::board::{BlockedAggregates, Board};
use super::status::change_events::ChangeEventReports;
use super::status::concerns::ConcernKind;
use super::status::recent::ActivityLog;
use super::status::reconciliation::{ReconciliationRun, ReconciliationScope};
use super::status::servers::Servers;
use super::status::source::SourceReports;
use crate::common::diagnostic::{ConnectorFiles, Diagnostic};
use crate::common::error::{Class, Failure};
use crate::common::log::{CodedMessage, LogCode, error, warn};

const BEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum number of topics with their own metric series; the rest share [`OTHER_TOPICS`].
/// Topic names come from row data, so their number is otherwise unbounded.
const TOPICS_MAX: usize = 1_000;

/// The `topic` label of all topics beyond [`TOPICS_MAX`]. It is not a valid topic name, so it
/// cannot collide with one.
const OTHER_TOPICS: &str = "(other)";

/// The handle through which one connector reports its state and metrics. It is cheap to clone. Most
/// methods take a short lock, so call them per batch or tick, and count records with
/// [`TopicCounter::add`].
#[derive(Debug, Clone)]
pub(crate) struct Telemetry {
    pub(super) reporter: Arc<Reporter>,
}

impl Telemetry {
    pub(super) fn new(reporter: Arc<Reporter>) -> Self {
        Self { reporter }
    }

    /// Reports that the connector has entered `state`, which also counts as a liveness heartbeat.
    pub(crate) fn state(&self, state: State) {
        let code = match &state {
            State::Stopped {
                class: Some(class), ..
            } => class.code(),
            _ => LogCode::TransientError,
        };
        self.enter(state, code, None);
    }

    /// Reports `state`. If the state has an error, `code` is its log code, and `parts` are its parts.
    fn enter(&self, state: State, code: LogCode, parts: Option<Diagnostic>) {
        self.reporter.source.comparisons.lock().enter(&state);
        if let Some(error) = state.error() {
            let facts = parts.as_ref().map(Diagnostic::without_remedy);
            self.reporter
                .recent
                .lock()
                .add_error(code, facts.as_deref().unwrap_or(error));
        }
        let mut board = self.reporter.board.lock();
        if state.error().is_some() {
            board.error_code = code;
            board.error_parts = parts;
        }
        board.state(state, Now::read());
        self.beat();
    }

    /// Reports that `failure` has interrupted the connector, which starts `attempt` after `next_in`.
    pub(crate) fn retrying(&self, failure: &Failure, attempt: u32, next_in: Duration) {
        let state = State::Retrying {
            error: failure.to_string(),
            attempt,
            next_in,
        };
        self.enter(state, failure.code(), Some(failure.diagnostic()));
    }

    /// Logs the `error` that has ended the connector under the log code `code`, and reports the
    /// connector as stopped.
    pub(crate) fn failed(&self, code: LogCode, class: Class, error: impl Into<Diagnostic>) {
        let parts = error.into();
        let error = parts.to_string();
        error!(code, error, class = class.label(), "stopped");
        repeat_on_terminal(code, &parts);
        let state = State::Stopped {
            class: Some(class),
            error: Some(error),
        };
        self.enter(state, code, Some(parts));
    }

    /// Reports that the connector is started or restarted. The run shows in the status together with
    /// its first state.
    pub(crate) fn begin_run(&self) {
        self.reporter.board.lock().next_run = Some(Now::read());
    }

    /// Lets the steps in the connector's status name its `files`.
    pub(crate) fn set_files(&self, files: ConnectorFiles) {
        self.reporter.board.lock().files = Some(files);
    }

    pub(crate) fn uses(&self, servers: Servers) {
        self.reporter.board.lock().servers = Some(servers);
    }

    /// Reports that a sink's consumer group has rebalanced, or that a reconciliation run has begun.
    /// Either may mean that the worker that did this work before is gone.
    pub(crate) fn assigned(&self) {
        self.reporter.assignments.fetch_add(1, Ordering::Relaxed);
    }

    /// Reports a finished reconciliation run, with the number of keys in each class of finding. The
    /// class becomes a metric label. The next run begins after `interval`.
    pub(crate) fn reconciled(
        &self,
        findings: Vec<(&'static str, u64)>,
        interval: Duration,
        scope: ReconciliationScope,
    ) {
        let at_us = Now::read().unix_us;
        self.reporter.board.lock().reconciled = Some(ReconciliationRun {
            findings,
            at_us,
            interval,
            scope,
        });
    }

    /// Returns the event counter of `topic`. The lookup takes a lock, so callers should keep the
    /// counter.
    pub(crate) fn topic(&self, topic: &str) -> TopicCounter {
        let mut topics = self.reporter.topics.lock();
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
            has_events: true,
        }
    }

    /// Adds a condition that needs an operator to the status, and logs a warning if it is new.
    pub(crate) fn add_concern(&self, kind: ConcernKind, cause: impl Into<Diagnostic>) {
        let cause = cause.into();
        let is_new = self.reporter.board.lock().source.concerns.add(kind, &cause);
        if is_new {
            warn!(kind.code(), message = cause.as_field());
        }
    }

    /// Replaces the conditions of one `kind` that need an operator, and logs a warning for each new
    /// one.
    pub(crate) fn set_concerns(
        &self,
        kind: ConcernKind,
        causes: impl IntoIterator<Item = impl Into<Diagnostic>>,
    ) {
        let mut texts = BTreeSet::new();
        for cause in causes {
            let cause = cause.into();
            texts.insert(cause.to_string());
            self.add_concern(kind, cause);
        }
        self.reporter
            .board
            .lock()
            .source
            .concerns
            .retain(kind, &texts);
    }

    /// Returns a function that replaces the warnings about the database sessions that the connector blocks.
    pub(crate) fn blocked_sessions_listener(
        &self,
    ) -> impl Fn(Vec<Diagnostic>) + Send + Sync + use<> {
        let telemetry = self.clone();
        move |causes| telemetry.set_concerns(ConcernKind::BlockedSession, causes)
    }

    /// Adds events that were just delivered or applied to the latency histogram. Each item is a
    /// commit time or record timestamp, in microseconds since the Unix epoch, and a number of
    /// events.
    pub(crate) fn arrived(&self, events: impl Iterator<Item = (i64, u64)>) {
        let now_us = self
            .reporter
            .board
            .lock()
            .source
            .server_clock_us(Now::read());
        for (began_us, count) in events {
            let took = seconds(now_us.saturating_sub(began_us));
            self.reporter.delays.add(took, count);
        }
    }

    /// Counts an error of `class`, and records it as the connector's last error.
    pub(crate) fn error(&self, class: Class) {
        self.reporter.errors[class as usize].fetch_add(1, Ordering::Relaxed);
        self.reporter.board.lock().error(class, Now::read());
    }

    /// Counts a retry after a retriable error.
    pub(crate) fn retry(&self) {
        self.reporter.retries.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a reconnection to Postgres.
    pub(crate) fn reconnected(&self) {
        self.reporter.reconnects.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts `n` events that were skipped deliberately. `reason` becomes a metric label.
    pub(crate) fn dropped(&self, reason: &'static str, n: u64) {
        *self.reporter.dropped.lock().entry(reason).or_default() += n;
    }

    /// As [`Telemetry::dropped`], for events that the configuration does not ask to drop.
    pub(crate) fn skipped(&self, reason: &'static str, n: u64) {
        self.dropped(reason, n);
        let text = format!("an event was skipped ({reason})");
        self.reporter
            .recent
            .lock()
            .add_error(LogCode::EventDropped, &text);
    }

    /// Counts an event that was written to the dead-letter topic. `cause` becomes a metric label.
    pub(crate) fn dead_letter(&self, cause: &'static str) {
        *self.reporter.dead_letters.lock().entry(cause).or_default() += 1;
        self.reporter.board.lock().dead_letter_count.written_at = Some(Instant::now());
        let text = format!("an event was written to the dead-letter topic ({cause})");
        self.reporter
            .recent
            .lock()
            .add_error(LogCode::EventDeadLettered, &text);
    }

    /// The number of pending dead-letter records, or why it is unknown.
    pub(crate) fn dead_letters_pending(&self, pending: Result<usize, &Failure>) {
        let mut board = self.reporter.board.lock();
        let count = &mut board.dead_letter_count;
        count.pending = pending.ok().map(|records| records as u64);
        count.last_pending = count.pending.unwrap_or(count.last_pending);
        count.error = pending.err().map(CodedMessage::from);
    }

    /// Reports whether replaying a dead-letter record can apply an event after later events of its
    /// key.
    pub(crate) fn replay_may_reorder(&self, may: bool) {
        self.reporter
            .board
            .lock()
            .dead_letter_count
            .replay_may_reorder = may;
    }

    /// Reports how many `aggregates` have their later events held back, and how many pending
    /// dead-letter records (`letters`) block them.
    pub(crate) fn blocked(&self, aggregates: usize, letters: usize) {
        self.reporter.board.lock().blocked = Some(BlockedAggregates {
            aggregates,
            letters,
        });
    }

    /// Records a liveness heartbeat of the connector's thread. After 60 s without one,
    /// `/health/live` fails.
    pub(crate) fn beat(&self) {
        self.reporter.beat();
    }

    /// Records liveness heartbeats and history samples forever. Spawn this future on the
    /// connector's thread, so that the heartbeats continue while the connector awaits a server, but
    /// stop if the thread is blocked.
    pub(crate) async fn beating(self) {
        loop {
            self.beat();
            self.reporter.sample_history();
            tokio::time::sleep(BEAT_INTERVAL).await;
        }
    }
}

/// Events and bytes that Kafka acknowledged for one topic.
#[derive(Debug, Clone)]
pub(crate) struct TopicCounter {
    totals: Arc<TopicTotals>,
    reporter: Arc<Reporter>,
    has_events: bool,
}

impl TopicCounter {
    /// For a topic of heartbeats or dead letters, whose records are progress but deliver no event.
    pub(crate) fn without_events(self) -> Self {
        Self {
            has_events: false,
            ..self
        }
    }

    /// Counts acknowledged records and their bytes, without a lock or an allocation.
    pub(crate) fn add(&self, records: u64, bytes: u64) {
        self.totals.events.fetch_add(records, Ordering::Relaxed);
        self.totals.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.reporter
            .delivered
            .fetch_add(records, Ordering::Relaxed);
        if self.reporter.source.in_snapshot.load(Ordering::Relaxed) {
            self.reporter
                .source
                .snapshotted
                .fetch_add(records, Ordering::Relaxed);
        }
        let now_us = Now::read().unix_us;
        self.reporter
            .last_progress_us
            .store(now_us, Ordering::Relaxed);
        if self.has_events && records > 0 {
            self.reporter
                .last_delivered_us
                .store(now_us, Ordering::Relaxed);
        }
    }

    /// Counts an acknowledged heartbeat record. Heartbeats can overtake events, so one does not
    /// count as progress while an event waits for Kafka.
    pub(crate) fn add_heartbeat(&self, bytes: u64) {
        if !self
            .reporter
            .board
            .lock()
            .source
            .queue_now()
            .waits_for_kafka
        {
            return self.add(1, bytes);
        }
        self.add_without_progress(bytes);
    }

    /// Counts a record that is no evidence that the connector's own events are delivered.
    pub(super) fn add_without_progress(&self, bytes: u64) {
        self.totals.events.fetch_add(1, Ordering::Relaxed);
        self.totals.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts acknowledged records that had neither a key nor a partition, so that Kafka does not
    /// keep their order.
    pub(crate) fn add_unkeyed(&self, records: u64) {
        self.totals.unkeyed.fetch_add(records, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(super) struct TopicTotals {
    pub(super) events: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) unkeyed: AtomicU64,
}

/// Everything that one connector has reported through its [`Telemetry`] handles. The parts for
/// other kinds of connector stay empty.
#[derive(Debug)]
pub(super) struct Reporter {
    pub(super) about: About,
    created_at: Instant,
    pub(super) board: Mutex<Board>,
    pub(super) topics: Mutex<BTreeMap<String, Arc<TopicTotals>>>,
    pub(super) dropped: Mutex<BTreeMap<&'static str, u64>>,
    pub(super) dead_letters: Mutex<BTreeMap<&'static str, u64>>,
    pub(super) errors: [AtomicU64; Class::ALL.len()],
    pub(super) retries: AtomicU64,
    pub(super) reconnects: AtomicU64,
    /// The number of consumer group rebalances and reconciliation runs that the connector has
    /// reported.
    pub(super) assignments: AtomicU64,
    /// The number of records that Kafka has acknowledged, or of events that a sink has applied,
    /// over all topics.
    pub(super) delivered: AtomicU64,
    pub(super) delays: LatencyHistogram,
    pub(super) last_delivered_us: AtomicI64,
    /// When any record was last acknowledged, or a sink last committed a batch.
    pub(super) last_progress_us: AtomicI64,
    /// The time from the connector's registration to its last liveness heartbeat.
    last_beat_ms: AtomicU64,
    pub(super) recent: Mutex<ActivityLog>,
    pub(super) source: SourceReports,
    pub(super) change_events: Mutex<ChangeEventReports>,
}

impl Reporter {
    pub(super) fn new(about: About, now: Now) -> Self {
        Self {
            about,
            created_at: now.monotonic,
            board: Mutex::new(Board::new(now)),
            topics: Mutex::default(),
            dropped: Mutex::default(),
            dead_letters: Mutex::default(),
            errors: Default::default(),
            retries: AtomicU64::default(),
            reconnects: AtomicU64::default(),
            assignments: AtomicU64::default(),
            delivered: AtomicU64::default(),
            delays: LatencyHistogram::default(),
            last_delivered_us: AtomicI64::default(),
            last_progress_us: AtomicI64::default(),
            last_beat_ms: AtomicU64::default(),
            recent: Mutex::default(),
            source: SourceReports::default(),
            change_events: Mutex::default(),
        }
    }

    fn sample_history(&self) {
        let total = self.delivered.load(Ordering::Relaxed);
        let now = Now::read();
        let mut board = self.board.lock();
        board.sample_history(total, now);
        board
            .recent_latency
            .add_sample(self.delays.totals(), now.monotonic);
    }

    fn beat(&self) {
        let since_birth = self.created_at.elapsed().as_millis();
        self.last_beat_ms.store(
            u64::try_from(since_birth).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
    }

    /// Returns the time since the last liveness heartbeat of the connector's thread.
    pub(super) fn silent_for(&self, now: Now) -> Duration {
        let last = Duration::from_millis(self.last_beat_ms.load(Ordering::Relaxed));
        now.monotonic
            .saturating_duration_since(self.created_at)
            .saturating_sub(last)
    }

    /// When an event was last delivered or applied, microseconds since the Unix epoch.
    pub(super) fn last_delivered_us(&self) -> Option<i64> {
        match self.last_delivered_us.load(Ordering::Relaxed) {
            0 => None,
            time => Some(time),
        }
    }
}

#[cfg(test)]
#[path = "telemetry_tests.rs"]
mod tests;
