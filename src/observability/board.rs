//! What one connector last told, and what follows from it for lag and movement. Pure: time comes
//! in as an argument.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::clock::{Now, Wait, micros, seconds};
use super::concerns::{ConcernKind, Concerns};
use super::delivery_progress::DeliveryProgress;
use super::history::{Behind, History};
use super::reports::{
    Awaited, Backlog, Progress, Queue, ServerHealth, SnapshotView, State, Trouble,
};
use super::telemetry::SAMPLE_INTERVAL;
use super::unresolved::{Attempt, Unresolved};
use crate::common::error::Class;
use crate::common::lsn::Lsn;

/// A sample older than this says nothing about now.
const SAMPLE_MAX_AGE: Duration = SAMPLE_INTERVAL.saturating_mul(3);

/// Positions of the server that we have not reached yet, remembered with their times. When full,
/// every second one goes: lag gets coarser, memory does not grow.
const MARKS_MAX: usize = 128;

/// The reason shown while [`Board::waits_for_registry`] is set.
pub(super) const REGISTRY_WAIT: &str = "waiting for the schema registry";

/// The four stages that a position passes, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Read from the server.
    Received,
    /// Acknowledged by Kafka.
    Delivered,
    /// Durable as the place for a restart.
    Stored,
    /// Told to the slot.
    Confirmed,
}

impl Stage {
    pub(super) const ALL: [Stage; 4] = [
        Stage::Received,
        Stage::Delivered,
        Stage::Stored,
        Stage::Confirmed,
    ];

    pub(super) fn label(self) -> &'static str {
        match self {
            Stage::Received => "received",
            Stage::Delivered => "delivered",
            Stage::Stored => "stored",
            Stage::Confirmed => "confirmed",
        }
    }

    /// The position of this stage.
    pub(super) fn position(self, progress: &Progress) -> Option<Lsn> {
        match self {
            Stage::Received => progress.received,
            Stage::Delivered => progress.delivered,
            Stage::Stored => progress.stored,
            Stage::Confirmed => progress.confirmed,
        }
    }

    /// Commit time of the oldest transaction that has begun to arrive and is not past this stage.
    fn pending_since_us(self, progress: &Progress) -> Option<i64> {
        let whole = match self {
            Stage::Received => None,
            Stage::Delivered => progress.undelivered_since_us,
            Stage::Stored => progress.unstored_since_us,
            Stage::Confirmed => progress.unconfirmed_since_us,
        };
        whole.or(progress.receiving_since_us)
    }
}

/// Distance of a stage from the server. `None` is "cannot be known now".
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) struct Lag {
    pub(super) bytes: Option<u64>,
    pub(super) seconds: Option<f64>,
}

/// The last error, for the status page.
#[derive(Debug, Clone)]
pub(super) struct LastError {
    pub(super) class: Option<Class>,
    pub(super) text: Option<String>,
    pub(super) at: Instant,
}

/// A position of the server, and when it had it by its own clock.
#[derive(Debug, Clone, Copy)]
struct Mark {
    position: Lsn,
    server_us: i64,
    at: Instant,
}

/// What one connector last told.
#[derive(Debug)]
pub(super) struct Board {
    state: State,
    state_since: Instant,
    /// Since when it has been starting, or between attempts, without having worked meanwhile.
    interrupted_since: Option<Instant>,
    awaited: Awaited,
    progress: Progress,
    /// Records acknowledged in all, when last told.
    acknowledged: u64,
    sample: Option<ServerHealth>,
    /// The server's clock minus ours.
    skew_us: i64,
    marks: VecDeque<Mark>,
    /// Everything that committed before this time (server's clock) has been received.
    horizon_us: Option<i64>,
    delivery: Wait,
    storing: Wait,
    pub(super) delivery_progress: DeliveryProgress,
    /// The furthest that Kafka ever had everything. What is read again after it is no movement.
    delivered_max: Option<Lsn>,
    received_at: Instant,
    queue: Queue,
    snapshot: Option<SnapshotView>,
    last_error: Option<LastError>,
    pub(super) unresolved: Option<Unresolved>,
    /// The topic that a source's next record waits for.
    pub(super) awaited_topic: Option<String>,
    /// What a sink's subscription lacks.
    pub(super) missing_topics: Option<String>,
    /// Why a sink's read model may be wrong although its events apply.
    pub(super) warnings: Vec<String>,
    pub(super) concerns: Concerns,
    troubles: BTreeMap<Trouble, String>,
    /// A record has waited unusually long for a schema id.
    pub(super) waits_for_registry: bool,
    blocked: Option<Blocked>,
    pub(super) dead_letter_count: super::reports::DeadLetterCount,
    /// Outbox tables that the file has under a former name.
    pub(super) renamed_tables: usize,
    pub(super) synchronous_standby: bool,
    /// Why Postgres withholds changes until a standby has them.
    pub(super) standby_wait: Option<String>,
    /// The last comparison, of whoever compares.
    pub(super) reconciled: Option<Reconciled>,
    /// A sink's.
    backlog: Option<Backlog>,
    /// When a sink last reported its backlog, known or not.
    pub(super) backlog_at: Option<Instant>,
    /// A sink's, the longest first.
    pub(super) stalls: Vec<super::Stall>,
    pub(super) history: History,
}

/// What a comparison has found, and when by our clock.
#[derive(Debug, Clone)]
pub(super) struct Reconciled {
    pub(super) findings: Vec<(&'static str, u64)>,
    pub(super) at_us: i64,
}

/// What dead letters hold back; known only where they keep an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Blocked {
    pub(super) aggregates: usize,
    pub(super) letters: usize,
}

impl Board {
    pub(super) fn new(now: Now) -> Self {
        Self {
            state: State::Starting,
            state_since: now.monotonic,
            interrupted_since: Some(now.monotonic),
            awaited: Awaited::Postgres,
            progress: Progress::default(),
            acknowledged: 0,
            sample: None,
            skew_us: 0,
            marks: VecDeque::new(),
            horizon_us: None,
            delivery: Wait::default(),
            storing: Wait::default(),
            delivery_progress: DeliveryProgress::default(),
            delivered_max: None,
            received_at: now.monotonic,
            queue: Queue::default(),
            snapshot: None,
            last_error: None,
            unresolved: None,
            awaited_topic: None,
            missing_topics: None,
            warnings: Vec::new(),
            concerns: Concerns::default(),
            troubles: BTreeMap::new(),
            waits_for_registry: false,
            blocked: None,
            dead_letter_count: Default::default(),
            renamed_tables: 0,
            synchronous_standby: false,
            standby_wait: None,
            reconciled: None,
            backlog: None,
            backlog_at: None,
            stalls: Vec::new(),
            history: History::new(now),
        }
    }

    pub(super) fn state(&mut self, state: State, now: Now) {
        if state == self.state {
            return; // told again: since when does not change
        }
        match &state {
            State::Retrying { error, .. } => self.explain(None, error, now),
            State::Stopped {
                class,
                error: Some(error),
            } => self.explain(*class, error, now),
            _ => {}
        }
        self.carry_cause(&state, now);
        self.end_table_wait(now);
        let has_failed = matches!(state, State::Starting | State::Retrying { .. })
            && match self.state {
                State::Snapshotting => true,
                // Heartbeats are acknowledged too, but leave nothing to repeat.
                State::Streaming => Stage::Delivered.pending_since_us(&self.progress).is_some(),
                _ => false,
            };
        let failed_after = has_failed.then(|| self.state_age(now));
        self.delivery_progress.interrupted(failed_after, now);
        if matches!(self.state, State::Paused | State::Standby { .. }) {
            self.received_at = now.monotonic; // nothing was asked for until now
        }
        if let State::Stopped { .. } = state {
            self.backlog = None; // nobody looks any more
            self.backlog_at = None;
            self.stalls.clear();
            self.missing_topics = None;
        }
        if let State::Standby { .. } = state {
            // The active process delivers what was pending here.
            (self.progress, self.queue) = Default::default();
            self.horizon_us = None;
            self.snapshot = None;
            (self.delivery, self.storing) = Default::default();
        }
        if state == State::Starting {
            // The slot monitor outlasts attempts, and withdraws its own report.
            self.troubles.retain(|with, _| *with == Trouble::Slot);
            self.awaited_topic = None;
            self.waits_for_registry = false;
            self.blocked = None;
            self.awaited = Awaited::Postgres;
        }
        self.interrupted_since = match &state {
            State::Starting | State::Retrying { .. } => {
                self.interrupted_since.or(Some(now.monotonic))
            }
            _ => None,
        };
        // A sink's records wait through all attempts: they fail on the one side that there is to wait for.
        let trying = |state: &State| matches!(state, State::Streaming | State::Retrying { .. });
        if self.backlog.is_none() || !trying(&self.state) || !trying(&state) {
            self.delivery.pause(now);
        }
        self.storing.pause(now);
        self.state_since = now.monotonic;
        self.state = state;
    }

    pub(super) fn waits_for_table(&self) -> bool {
        self.concerns.has(ConcernKind::AwaitedTable)
    }

    /// Withdraws the wait for a table, whose time must not make the rest of the start look stalled.
    pub(super) fn end_table_wait(&mut self, now: Now) {
        if self.waits_for_table() {
            self.concerns
                .retain(ConcernKind::AwaitedTable, &Default::default());
            self.interrupted_since = Some(now.monotonic);
        }
    }

    /// Keeps the error of an attempt that was delivering. A failed start needs no record: it is resolved by a start.
    fn carry_cause(&mut self, next: &State, now: Now) {
        match (&self.state, next) {
            (State::Streaming | State::Snapshotting, State::Retrying { error, .. }) => {
                let earlier = self.unresolved.take();
                self.unresolved = Some(Unresolved {
                    error: error.clone(),
                    since: earlier.map_or(now.monotonic, |earlier| earlier.since),
                    at: now.monotonic,
                    progress: self.progress,
                    acknowledged: self.acknowledged,
                });
            }
            (_, State::Stopped { .. } | State::Standby { .. }) => self.unresolved = None,
            _ => {}
        }
    }

    pub(super) fn awaits(&mut self, whom: Awaited) {
        self.awaited = whom;
    }

    pub(super) fn awaited(&self) -> Awaited {
        self.awaited
    }

    pub(super) fn trouble(&mut self, with: Trouble, text: Option<String>) {
        match text {
            Some(text) => self.troubles.insert(with, text),
            None => self.troubles.remove(&with),
        };
    }

    pub(super) fn trouble_with(&self, with: Trouble) -> Option<&str> {
        self.troubles.get(&with).map(String::as_str)
    }

    pub(super) fn blocked(&mut self, aggregates: usize, letters: usize) {
        self.blocked = Some(Blocked {
            aggregates,
            letters,
        });
    }

    pub(super) fn blocked_now(&self) -> Option<Blocked> {
        self.blocked
    }

    /// `done` counts events that were applied or found to have been.
    pub(super) fn backlog(&mut self, backlog: Option<Backlog>, done: u64, now: Now) {
        // While nobody can be asked, something is taken to wait.
        let waits = backlog
            .as_ref()
            .is_none_or(|backlog| backlog.records.values().any(|records| *records > 0));
        let before = std::mem::replace(&mut self.acknowledged, done);
        // Where nothing is left, nothing has waited in vain either.
        self.delivery.observe(waits, done != before || !waits, now);
        if done != before || !waits {
            self.unresolved = None;
        }
        self.backlog = backlog;
        self.backlog_at = Some(now.monotonic);
    }

    pub(super) fn backlog_now(&self) -> Option<&Backlog> {
        self.backlog.as_ref()
    }

    pub(super) fn error(&mut self, class: Class, now: Now) {
        self.last_error = Some(LastError {
            class: Some(class),
            text: None,
            at: now.monotonic,
        });
    }

    /// The text belongs to the class counted just before, if no text has taken it yet.
    fn explain(&mut self, class: Option<Class>, text: &str, now: Now) {
        let counted = self
            .last_error
            .as_ref()
            .filter(|last| last.text.is_none())
            .and_then(|last| last.class);
        self.last_error = Some(LastError {
            class: class.or(counted),
            text: Some(text.to_owned()),
            at: now.monotonic,
        });
    }

    pub(super) fn progress(&mut self, progress: &Progress, acknowledged: u64, now: Now) {
        let last = std::mem::replace(&mut self.progress, *progress);
        if progress.received < last.received {
            // Begun again from the stored position: whatever was not stored is still to come.
            self.horizon_us = Stage::Stored.pending_since_us(&last).or(self.horizon_us);
        }
        if progress.received > last.received {
            self.received_at = now.monotonic;
        }
        let moved = progress.delivered > self.delivered_max;
        if acknowledged != self.acknowledged {
            self.delivery_progress.queue(self.queue, acknowledged, now);
        }
        // The received position stays behind during a transaction that began before the last commit.
        let is_reading = !self.queue.waits_for_kafka
            && (progress.received > last.received || progress.undelivered_since_us.is_none());
        self.delivery_progress
            .positions(progress, moved, is_reading, now);
        self.delivered_max = self.delivered_max.max(progress.delivered);
        self.observe_delivery(moved, acknowledged, now);
        self.storing.observe(
            progress.delivered > progress.stored,
            progress.stored > last.stored,
            now,
        );
        self.horizon_us = self.horizon_us.max(progress.received_commit_us);
        self.pass_marks();
        if progress.delivered > last.delivered {
            let lag = self.lag(Stage::Delivered, now);
            self.delivery_progress.delivered(lag, now);
        }
    }

    fn observe_delivery(&mut self, moved: bool, acknowledged: u64, now: Now) {
        let last = std::mem::replace(&mut self.acknowledged, acknowledged);
        let waits = self.queue.waits_for_kafka || self.progress.undelivered_since_us.is_some();
        self.delivery
            .observe(waits, moved || acknowledged != last, now);
        let attempt = Attempt {
            age: self.state_age(now),
            progress: &self.progress,
            acknowledged,
            has_moved: moved || acknowledged != last,
            waits_for_kafka: waits,
            server: self.sample.as_ref(),
        };
        if matches!(self.state, State::Streaming | State::Snapshotting) {
            self.unresolved.take_if(|it| it.is_resolved_by(&attempt));
        }
    }

    pub(super) fn server(&mut self, sample: Option<ServerHealth>, now: Now) {
        if let Some(sample) = &sample {
            let age_us = micros(now.since(sample.at));
            if let Some(clock_us) = sample.clock_us {
                self.skew_us = clock_us.saturating_add(age_us).saturating_sub(now.unix_us);
            }
            if self.marks.len() >= MARKS_MAX {
                let mut keep = false;
                self.marks.retain(|_| {
                    keep = !keep;
                    keep
                });
            }
            self.marks.push_back(Mark {
                position: sample.wal_position,
                server_us: self.server_clock_us(now).saturating_sub(age_us),
                at: sample.at,
            });
        }
        self.sample = sample;
        self.pass_marks();
    }

    /// A position of the server that we have received was ahead of every commit before its time.
    fn pass_marks(&mut self) {
        let Some(received) = self.progress.received else {
            return;
        };
        while let Some(mark) = self.marks.front().filter(|mark| mark.position <= received) {
            self.horizon_us = self.horizon_us.max(Some(mark.server_us));
            self.marks.pop_front();
        }
    }

    pub(super) fn queue(&mut self, queue: Queue, acknowledged: u64, now: Now) {
        self.queue = queue;
        self.delivery_progress.queue(queue, acknowledged, now);
        self.observe_delivery(false, acknowledged, now);
    }

    pub(super) fn snapshot(&mut self, snapshot: Option<SnapshotView>, now: Now) {
        if snapshot.map(|view| view.rows) != self.snapshot.map(|view| view.rows) {
            self.received_at = now.monotonic;
        }
        self.snapshot = snapshot;
    }

    /// Now by the clock that commit times are of, as far as it is known.
    pub(super) fn server_clock_us(&self, now: Now) -> i64 {
        now.unix_us.saturating_add(self.skew_us)
    }

    /// The sample, unless it is too old to say anything about now.
    pub(super) fn fresh_sample(&self, now: Now) -> Option<&ServerHealth> {
        self.sample
            .as_ref()
            .filter(|sample| now.since(sample.at) <= SAMPLE_MAX_AGE)
    }

    /// Where the server is. What it has sent us may be newer than the sample.
    pub(super) fn server_position(&self, now: Now) -> Option<Lsn> {
        let sampled = self.fresh_sample(now)?.wal_position;
        Some(
            self.progress
                .received
                .map_or(sampled, |lsn| lsn.max(sampled)),
        )
    }

    /// Bytes: the server's position minus the stage's.
    ///
    /// Seconds: the age of the oldest commit that is not past the stage. It is known once its
    /// transaction has begun to arrive. Of what has not, it is estimated: none once the server's
    /// position was reached, else the newest moment of which we know that all commits before it have
    /// come, or the first at which the server was seen to be ahead.
    pub(super) fn lag(&self, stage: Stage, now: Now) -> Lag {
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("frozen") {
            let bytes = Some(0);
            let seconds = Some(0.0);
            return Lag { bytes, seconds };
        }
        let server = self.server_position(now);
        let age = |time_us: i64| seconds(self.server_clock_us(now).saturating_sub(time_us));
        let receiving = match (server, self.progress.received) {
            (Some(server), Some(received)) if received >= server => Some(0.0),
            (Some(_), Some(_)) => {
                let seen = || self.marks.front().map(|mark| mark.server_us);
                self.horizon_us.or_else(seen).map(age)
            }
            _ => None,
        };
        let pending = stage.pending_since_us(&self.progress).map(age);
        Lag {
            bytes: server
                .zip(stage.position(&self.progress))
                .map(|(server, position)| server.bytes_since(position)),
            // Commits arrive in their order, so one that is known is older than all that are not.
            seconds: pending.or(receiving),
        }
    }

    /// Takes a sample for the history, when `total` events are done.
    pub(super) fn remember(&mut self, total: u64, now: Now) {
        let lag = self.lag(Stage::Delivered, now);
        let records = self
            .backlog
            .as_ref()
            .map(|backlog| backlog.records.values().sum());
        let behind = Behind {
            seconds: lag.seconds,
            amount: lag.bytes.or(records),
            retained_bytes: self.fresh_sample(now).and_then(|it| it.retained_bytes),
        };
        self.history.remember(total, behind, now);
    }

    /// How long it has not worked, over all attempts since.
    pub(super) fn interrupted_for(&self, now: Now) -> Duration {
        let since = self.interrupted_since;
        since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// How long records have waited for Kafka without one being acknowledged.
    pub(super) fn undelivered_for(&self, now: Now) -> Duration {
        self.delivery.duration(now)
    }

    /// Whether something waits for Kafka now.
    pub(super) fn waits_for_kafka(&self) -> bool {
        self.delivery.is_running()
    }

    /// How long a delivered position has waited to be stored.
    pub(super) fn unstored_for(&self, now: Now) -> Duration {
        self.storing.duration(now)
    }

    /// How long the server has been ahead of us while nothing arrived. It remains ahead when it stops
    /// answering the slot monitor too.
    pub(super) fn starved_for(&self, now: Now) -> Duration {
        let ahead = self.marks.front();
        ahead.map_or(Duration::ZERO, |mark| {
            now.since(mark.at.max(self.received_at))
        })
    }

    pub(super) fn current_state(&self) -> &State {
        &self.state
    }

    pub(super) fn state_age(&self, now: Now) -> Duration {
        now.since(self.state_since)
    }

    pub(super) fn positions(&self) -> &Progress {
        &self.progress
    }

    pub(super) fn queue_now(&self) -> Queue {
        self.queue
    }

    pub(super) fn snapshot_now(&self) -> Option<SnapshotView> {
        self.snapshot
    }

    pub(super) fn known_troubles(&self) -> impl Iterator<Item = &str> {
        let registry = self.waits_for_registry.then_some(REGISTRY_WAIT);
        registry
            .into_iter()
            .chain(self.troubles.values().map(String::as_str))
    }

    pub(super) fn last_error(&self) -> Option<&LastError> {
        self.last_error.as_ref()
    }
}

#[cfg(test)]
#[path = "board_tests.rs"]
mod tests;
