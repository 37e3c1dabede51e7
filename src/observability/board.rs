//! The latest reports of one connector, and the stall timers that all kinds of connector share.
//! Functions take the time as an argument, so that tests control it.

use std::time::{Duration, Instant};

use super::clock::{Now, Wait};
use super::concerns::ConcernKind;
use super::history::{Behind, History};
use super::reconciliation::Reconciled;
use super::reports::{Backlog, DeadLetterCount, Progress, Queue, State};
use super::sink::SinkBoard;
use super::source_board::{SourceBoard, Stage};
use super::unresolved::{Attempt, Unresolved};
use crate::common::error::Class;

/// The last error, for the status page.
#[derive(Debug, Clone)]
pub(super) struct LastError {
    pub(super) class: Option<Class>,
    pub(super) text: Option<String>,
    pub(super) at: Instant,
}

/// What one connector last told.
#[derive(Debug)]
pub(super) struct Board {
    state: State,
    state_since: Instant,
    /// Since when it has been starting, or between attempts, without having worked meanwhile.
    interrupted_since: Option<Instant>,
    /// Records acknowledged in all, when last told.
    acknowledged: u64,
    delivery: Wait,
    last_error: Option<LastError>,
    pub(super) unresolved: Option<Unresolved>,
    blocked: Option<Blocked>,
    pub(super) dead_letter_count: DeadLetterCount,
    pub(super) source: SourceBoard,
    pub(super) sink: SinkBoard,
    /// The last comparison, of whoever compares.
    pub(super) reconciled: Option<Reconciled>,
    pub(super) history: History,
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
            acknowledged: 0,
            delivery: Wait::default(),
            last_error: None,
            unresolved: None,
            blocked: None,
            dead_letter_count: Default::default(),
            source: SourceBoard::new(now),
            sink: SinkBoard::default(),
            reconciled: None,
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
        let lasted = self.state_age(now);
        self.source.change_state(&self.state, lasted, &state, now);
        match state {
            State::Starting => self.blocked = None,
            // The active process delivers what was pending here.
            State::Standby { .. } => self.delivery = Wait::default(),
            State::Stopped { .. } => self.sink.stop(),
            _ => {}
        }
        self.interrupted_since = match &state {
            State::Starting | State::Retrying { .. } => {
                self.interrupted_since.or(Some(now.monotonic))
            }
            _ => None,
        };
        // A sink's records wait through all attempts: they fail on the one side that there is to wait for.
        let trying = |state: &State| matches!(state, State::Streaming | State::Retrying { .. });
        if self.sink.backlog_now().is_none() || !trying(&self.state) || !trying(&state) {
            self.delivery.pause(now);
        }
        self.state_since = now.monotonic;
        self.state = state;
    }

    /// Withdraws the wait for a table, whose time must not make the rest of the start look stalled.
    pub(super) fn end_table_wait(&mut self, now: Now) {
        if self.source.waits_for_table() {
            self.source
                .concerns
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
                    progress: *self.source.positions(),
                    acknowledged: self.acknowledged,
                });
            }
            (_, State::Stopped { .. } | State::Standby { .. }) => self.unresolved = None,
            _ => {}
        }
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
        self.sink.backlog(backlog, now);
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

    /// Records a source's WAL positions. `acknowledged` is its total of acknowledged records.
    pub(super) fn progress(&mut self, progress: &Progress, acknowledged: u64, now: Now) {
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

    pub(super) fn queue(&mut self, queue: Queue, acknowledged: u64, now: Now) {
        self.source.queue(queue, acknowledged, now);
        self.observe_delivery(false, acknowledged, now);
    }

    /// Takes a sample for the history, when `total` events are done.
    pub(super) fn remember(&mut self, total: u64, now: Now) {
        let lag = self.source.lag(Stage::Delivered, now);
        let records = self
            .sink
            .backlog_now()
            .map(|backlog| backlog.records.values().sum());
        let behind = Behind {
            seconds: lag.seconds,
            amount: lag.bytes.or(records),
            retained_bytes: self
                .source
                .fresh_sample(now)
                .and_then(|it| it.retained_bytes),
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

    pub(super) fn current_state(&self) -> &State {
        &self.state
    }

    pub(super) fn state_age(&self, now: Now) -> Duration {
        now.since(self.state_since)
    }

    pub(super) fn last_error(&self) -> Option<&LastError> {
        self.last_error.as_ref()
    }
}

#[cfg(test)]
#[path = "board_tests.rs"]
mod tests;
