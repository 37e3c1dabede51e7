//! The latest reports of one connector, and the stall timers that all kinds of connector share.
//! Functions take the time as an argument, so that tests control it.

use std::time::{Duration, Instant};

use super::concerns::ConcernKind;
use super::history::{History, LagPoint};
use super::lasting::ListedLosses;
use super::reconciliation::ReconciliationRun;
use super::role::SlotRole;
use super::servers::Servers;
use super::sink::SinkBoard;
use super::source::SourceFigures;
use super::source_board::{SourceBoard, Stage};
use super::unresolved::{Attempt, UnresolvedError};
use crate::common::diagnostic::{ConnectorFiles, Diagnostic};
use crate::common::error::Class;
use crate::common::log::{CodedMessage, LogCode};
use crate::observability::clock::{Now, StallTimer};
use crate::observability::metrics::recent_latency::RecentLatency;
use crate::observability::reports::{Backlog, DeadLetterCount, Progress, Queue, State};

/// A connector's most recent error, as `/status` shows it.
#[derive(Debug, Clone)]
pub(in crate::observability) struct LastError {
    pub(in crate::observability) class: Option<Class>,
    pub(in crate::observability) text: Option<String>,
    pub(in crate::observability) at: Instant,
}

/// The latest values that one connector has reported. The parts for other kinds of connector stay
/// empty.
#[derive(Debug)]
pub(in crate::observability) struct Board {
    state: State,
    state_since: Instant,
    /// When the run began that has reported the state.
    pub(super) run: Option<Now>,
    /// When a run began that has yet to report a state.
    pub(in crate::observability) next_run: Option<Now>,
    /// Whether any run has got past its start.
    pub(in crate::observability) has_run: bool,
    /// When the connector's current series of starts and retries began; `None` in all other states.
    interrupted_since: Option<Instant>,
    /// The steps that any start of the connector has reached.
    startup_steps: Vec<&'static str>,
    /// The total of records that Kafka has acknowledged, or that a sink has processed, at the last
    /// report.
    acknowledged: u64,
    delivery: StallTimer,
    last_error: Option<LastError>,
    /// The log code of the latest state that has an error.
    pub(in crate::observability) error_code: LogCode,
    /// The parts of that error, if it was reported with them.
    pub(in crate::observability) error_parts: Option<Diagnostic>,
    pub(in crate::observability) files: Option<ConnectorFiles>,
    pub(in crate::observability) unresolved: Option<UnresolvedError>,
    pub(in crate::observability) blocked: Option<BlockedAggregates>,
    pub(in crate::observability) dead_letter_count: DeadLetterCount,
    pub(in crate::observability) losses: ListedLosses,
    pub(in crate::observability) source: SourceBoard,
    pub(in crate::observability) source_figures: SourceFigures,
    pub(in crate::observability) sink: SinkBoard,
    /// The result of a reconciliation connector's last run.
    pub(in crate::observability) reconciled: Option<ReconciliationRun>,
    pub(in crate::observability) history: History,
    pub(crate) recent_latency: RecentLatency,
    pub(in crate::observability) servers: Option<Servers>,
}

/// The number of aggregates whose later events are held back to keep their order, and of the
/// pending dead-letter records that block them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::observability) struct BlockedAggregates {
    pub(in crate::observability) aggregates: usize,
    pub(in crate::observability) letters: usize,
}

impl Board {
    pub(in crate::observability) fn new(now: Now) -> Self {
        Self {
            state: State::Starting,
            state_since: now.monotonic,
            run: None,
            next_run: None,
            has_run: false,
            interrupted_since: Some(now.monotonic),
            startup_steps: Vec::new(),
            acknowledged: 0,
            delivery: StallTimer::default(),
            last_error: None,
            error_code: LogCode::TransientError,
            error_parts: None,
            files: None,
            unresolved: None,
            blocked: None,
            dead_letter_count: Default::default(),
            losses: ListedLosses::default(),
            source: SourceBoard::new(now),
            source_figures: SourceFigures::default(),
            sink: SinkBoard::default(),
            reconciled: None,
            history: History::new(now),
            recent_latency: RecentLatency::default(),
            servers: None,
        }
    }

    pub(in crate::observability) fn state(&mut self, state: State, now: Now) {
        self.run = self.next_run.take().or(self.run);
        if state == self.state {
            return; // A repeated report must not reset the state's age.
        }
        match &state {
            State::Retrying { error, .. } => self.set_last_error(None, error, now),
            State::Stopped {
                class,
                error: Some(error),
            } => self.set_last_error(*class, error, now),
            _ => {}
        }
        self.has_run |= SlotRole::of(&state) != SlotRole::None || state == State::Reconciling;
        self.track_unresolved_error(&state, now);
        self.end_table_wait(now);
        let lasted = self.state_age(now);
        self.source.change_state(&self.state, lasted, &state, now);
        self.sink.total_lag = None;
        match state {
            State::Starting => self.blocked = None,
            // The active process delivers what was pending here.
            State::Standby { .. } | State::PausedWithoutSlot => {
                self.delivery = StallTimer::default()
            }
            State::Stopped { .. } => self.sink.stop(),
            _ => {}
        }
        self.interrupted_since = match &state {
            State::Starting | State::Retrying { .. } => {
                self.interrupted_since.or(Some(now.monotonic))
            }
            _ => None,
        };
        // A sink's stall timer keeps running across retries, because its records stay pending.
        let trying = |state: &State| matches!(state, State::Streaming | State::Retrying { .. });
        if self.sink.backlog_now().is_none() || !trying(&self.state) || !trying(&state) {
            self.delivery.pause(now);
        }
        self.state_since = now.monotonic;
        self.state = state;
    }

    /// Ends a source's wait for a table that it can publish, and restarts the startup timer, so
    /// that the wait does not make the rest of the startup look stalled.
    pub(in crate::observability) fn end_table_wait(&mut self, now: Now) {
        if self.source.waits_for_table() {
            self.source
                .concerns
                .retain(ConcernKind::AwaitedTable, &Default::default());
            self.interrupted_since = Some(now.monotonic);
        }
    }

    /// Restarts the startup timer at a new `step`. Attempts that repeat the same steps make no progress.
    pub(in crate::observability) fn startup_reached(&mut self, step: &'static str, now: Now) {
        if self.state == State::Starting && !self.startup_steps.contains(&step) {
            self.startup_steps.push(step);
            self.interrupted_since = Some(now.monotonic);
        }
    }

    /// Restarts the stall timers of a snapshot for which Kafka is working, so that it may not be reading.
    pub(in crate::observability) fn snapshot_advanced(&mut self, now: Now) {
        if self.state == State::Snapshotting {
            let is_waiting = self.delivery.is_running();
            self.delivery.observe(is_waiting, true, now);
            self.source.received_at = now.monotonic;
        }
    }

    /// Keeps the error that interrupts streaming or a snapshot as unresolved, and drops it when the
    /// connector stops or becomes a standby. Startup errors are not kept, because a successful
    /// start resolves them.
    fn track_unresolved_error(&mut self, next: &State, now: Now) {
        match (&self.state, next) {
            (State::Streaming | State::Snapshotting, State::Retrying { error, .. }) => {
                let earlier = self.unresolved.take();
                self.unresolved = Some(UnresolvedError {
                    error: self.error_message(error),
                    since: earlier.map_or(now.monotonic, |earlier| earlier.since),
                    at: now.monotonic,
                    progress: *self.source.positions(),
                    acknowledged: self.acknowledged,
                });
            }
            (_, State::Stopped { .. } | State::Standby { .. } | State::PausedWithoutSlot) => {
                self.unresolved = None
            }
            _ => {}
        }
    }

    /// Records a sink's backlog, and updates its stall timer. `done` is the total of events that
    /// the sink has applied, skipped or dead-lettered.
    pub(in crate::observability) fn backlog(
        &mut self,
        backlog: Option<Backlog>,
        done: u64,
        now: Now,
    ) {
        // An unknown backlog counts as pending work.
        let waits = backlog
            .as_ref()
            .is_none_or(|backlog| backlog.records.values().any(|records| *records > 0));
        let before = std::mem::replace(&mut self.acknowledged, done);
        // An empty backlog resets the stall timer, as progress does.
        self.delivery.observe(waits, done != before || !waits, now);
        if done != before || !waits {
            self.unresolved = None;
        }
        self.sink.backlog(backlog, now);
    }

    pub(in crate::observability) fn error(&mut self, class: Class, now: Now) {
        self.last_error = Some(LastError {
            class: Some(class),
            text: None,
            at: now.monotonic,
        });
    }

    /// Records `text` as the connector's last error. Without a `class`, the error takes the class
    /// of a preceding [`Board::error`] call that has no text yet.
    fn set_last_error(&mut self, class: Option<Class>, text: &str, now: Now) {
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

    /// Records a source's WAL positions. `acknowledged` is its total of acknowledged records.
    pub(in crate::observability) fn progress(
        &mut self,
        progress: &Progress,
        acknowledged: u64,
        now: Now,
    ) {
        if acknowledged != self.acknowledged {
            let queue = self.source.queue_now();
            self.source.queue(queue, acknowledged, now);
        }
        let moved = self.source.progress(progress, now);
        self.observe_delivery(moved, acknowledged, now);
    }

    fn observe_delivery(&mut self, moved: bool, acknowledged: u64, now: Now) {
        let last = std::mem::replace(&mut self.acknowledged, acknowledged);
        let waits = self.source.queue_now().waits_for_kafka
            || self.source.positions().undelivered_since_us.is_some();
        self.delivery
            .observe(waits, moved || acknowledged != last, now);
        let attempt = Attempt {
            age: self.state_age(now),
            progress: self.source.positions(),
            acknowledged,
            has_moved: moved || acknowledged != last,
            waits_for_kafka: waits,
            server: self.source.sample.as_ref(),
        };
        if matches!(self.state, State::Streaming | State::Snapshotting) {
            self.unresolved.take_if(|it| it.is_resolved_by(&attempt));
        }
    }

    pub(in crate::observability) fn queue(&mut self, queue: Queue, acknowledged: u64, now: Now) {
        self.source.queue(queue, acknowledged, now);
        self.observe_delivery(false, acknowledged, now);
    }

    /// Adds the current lag and throughput to the history charts. `total` is the number of events
    /// delivered so far.
    pub(in crate::observability) fn sample_history(&mut self, total: u64, now: Now) {
        let lag = self.source.lag(Stage::Delivered, now);
        let records = self
            .sink
            .lag_records()
            .map(|records| records.values().sum());
        let behind = LagPoint {
            seconds: lag.seconds,
            amount: lag.bytes.or(records),
            retained_bytes: self
                .source
                .fresh_sample(now)
                .and_then(|it| it.retained_bytes),
        };
        self.history.add_sample(total, behind, now);
    }

    /// How long the connector has been starting or retrying, over all consecutive attempts.
    pub(super) fn interrupted_for(&self, now: Now) -> Duration {
        let since = self.interrupted_since;
        since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// How long records have been pending without Kafka acknowledging one or, for a sink, without
    /// one being processed.
    pub(super) fn undelivered_for(&self, now: Now) -> Duration {
        self.delivery.duration(now)
    }

    /// Whether a source currently has records that wait for Kafka.
    pub(in crate::observability) fn waits_for_kafka(&self) -> bool {
        self.delivery.is_running()
    }

    pub(in crate::observability) fn current_state(&self) -> &State {
        &self.state
    }

    pub(super) fn state_age(&self, now: Now) -> Duration {
        now.since(self.state_since)
    }

    /// The text and log code of the last error, unless that error was only counted.
    pub(super) fn last_message(&self) -> Option<CodedMessage> {
        let text = self.last_error()?.text.as_ref()?;
        Some(self.error_message(text))
    }

    /// The `text` of the latest state that has an error, with its log code and its parts.
    pub(super) fn error_message(&self, text: &str) -> CodedMessage {
        let parts = self.error_parts.clone();
        CodedMessage::new(self.error_code, parts.unwrap_or_else(|| text.into()))
    }

    pub(super) fn last_error(&self) -> Option<&LastError> {
        self.last_error.as_ref()
    }
}

#[cfg(test)]
#[path = "board_tests.rs"]
mod tests;
