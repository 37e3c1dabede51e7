//! The handle through which a connector reports, with the reports that all kinds of connector
//! share. The module of each kind adds its own methods to [`Telemetry`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::board::Board;
use super::change_events::ChangeEventReports;
use super::clock::{Now, seconds};
use super::concerns::ConcernKind;
use super::delays::Delays;
use super::recent::Recent;
use super::reports::{About, State};
use super::sink::SinkReports;
use super::source_reports::SourceReports;
use crate::common::error::Class;
use crate::common::log::{LogCode, error, warn};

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
        self.reporter.source.comparisons().enter(&state);
        self.reporter.recent().add_error_of(&state);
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

    /// Asks for attention, and warns the first time.
    pub(crate) fn add_concern(&self, kind: ConcernKind, cause: String) {
        let is_new = self.reporter.board().source.concerns.add(kind, &cause);
        if is_new {
            warn!(kind.code(), "{cause}");
        }
    }

    /// Replaces the concerns of one kind, and warns of the new ones.
    pub(crate) fn set_concerns(&self, kind: ConcernKind, causes: BTreeSet<String>) {
        for cause in &causes {
            self.add_concern(kind, cause.clone());
        }
        self.reporter.board().source.concerns.retain(kind, &causes);
    }

    /// Events have reached their end just now: so many for each time at which they began.
    pub fn arrived(&self, events: impl Iterator<Item = (i64, u64)>) {
        let now_us = self.reporter.board().source.server_clock_us(Now::read());
        for (began_us, count) in events {
            let took = seconds(now_us.saturating_sub(began_us));
            self.reporter.delays.add(took, count);
        }
    }

    /// An error of `class` arose and was handled.
    pub fn error(&self, class: Class) {
        self.reporter.errors[class_index(class)].fetch_add(1, Ordering::Relaxed);
        self.reporter.board().error(class, Now::read());
    }

    /// One more attempt after a retriable error.
    pub fn retry(&self) {
        self.reporter.retries.fetch_add(1, Ordering::Relaxed);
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

    pub(crate) fn forget_skipped_events(&self) {
        self.reporter.skipped.store(0, Ordering::Relaxed);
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
        if self.reporter.source.in_snapshot.load(Ordering::Relaxed) {
            self.reporter
                .source
                .snapshotted
                .fetch_add(records, Ordering::Relaxed);
        }
        self.reporter
            .last_delivered_us
            .store(Now::read().unix_us, Ordering::Relaxed);
    }

    /// Adds an acknowledged heartbeat. It is no progress while an event waits, since it bypasses events.
    pub(crate) fn add_heartbeat(&self, bytes: u64) {
        if !self.reporter.board().source.queue_now().waits_for_kafka {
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
    topics: Mutex<BTreeMap<String, Arc<TopicTotals>>>,
    dropped: Mutex<BTreeMap<&'static str, u64>>,
    dead_letters: Mutex<BTreeMap<&'static str, u64>>,
    pub(super) errors: [AtomicU64; Class::ALL.len()],
    /// Events that were skipped since the last restart.
    pub(super) skipped: AtomicU64,
    pub(super) retries: AtomicU64,
    pub(super) reconnects: AtomicU64,
    /// Calls of [`Telemetry::assigned`].
    pub(super) assignments: AtomicU64,
    /// Records acknowledged, or events applied, over all topics.
    pub(super) delivered: AtomicU64,
    pub(super) delays: Delays,
    last_delivered_us: AtomicI64,
    /// Milliseconds from `born` to the last beat.
    last_beat_ms: AtomicU64,
    recent: Mutex<Recent>,
    pub(super) source: SourceReports,
    change_events: Mutex<ChangeEventReports>,
    pub(super) sink: SinkReports,
}

impl Reporter {
    pub(super) fn new(about: About, now: Now) -> Self {
        Self {
            about,
            born: now.monotonic,
            board: Mutex::new(Board::new(now)),
            topics: Mutex::default(),
            dropped: Mutex::default(),
            dead_letters: Mutex::default(),
            errors: Default::default(),
            retries: AtomicU64::default(),
            skipped: AtomicU64::default(),
            reconnects: AtomicU64::default(),
            assignments: AtomicU64::default(),
            delivered: AtomicU64::default(),
            delays: Delays::default(),
            last_delivered_us: AtomicI64::default(),
            last_beat_ms: AtomicU64::default(),
            recent: Mutex::default(),
            source: SourceReports::default(),
            change_events: Mutex::default(),
            sink: SinkReports::default(),
        }
    }

    // A panic while one of these locks is held leaves nothing half-written that matters here.
    pub(super) fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn change_events(&self) -> MutexGuard<'_, ChangeEventReports> {
        self.change_events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn topics(&self) -> MutexGuard<'_, BTreeMap<String, Arc<TopicTotals>>> {
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn dropped(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.dropped.lock().unwrap_or_else(PoisonError::into_inner)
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
