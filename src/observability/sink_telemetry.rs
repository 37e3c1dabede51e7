//! The [`Telemetry`] methods that only a sink connector uses.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::clock::Now;
use super::reports::{Backlog, State};
use super::status::lasting::ListedLosses;
use super::status::sink::SinkFigures;
use super::status::stalls::SinkStall;
use super::telemetry::Telemetry;
use crate::common::diagnostic::Diagnostic;
use crate::common::log::CodedMessage;

impl Telemetry {
    /// Counts a poison event that a sink has skipped.
    pub(crate) fn sink_skipped_event(&self) {
        self.skipped("poison", 1);
        self.reporter.board.lock().losses.skipped_events += 1;
    }

    /// Counts a sink's pending dead-letter records that Kafka has deleted.
    pub(crate) fn sink_lost_dead_letters(&self, records: u64) {
        self.reporter.board.lock().losses.lost_dead_letters += records;
    }

    /// Ends the warnings of both counts. A sink does not store them, so they last until its restart.
    pub(crate) fn dismiss_sink_losses(&self) {
        self.reporter.board.lock().losses = ListedLosses::default();
    }

    /// Changes a sink's counters and gauges. `update` runs under a lock, and must not call [`Telemetry`].
    pub(crate) fn update_sink(&self, update: impl FnOnce(&mut SinkFigures)) {
        update(&mut self.reporter.board.lock().sink.figures);
    }

    /// Reports the records and events that a sink has yet to apply, or `None` if they cannot be
    /// measured.
    pub(crate) fn backlog(&self, backlog: Option<Backlog>) {
        let applied = self.reporter.delivered.load(Ordering::Relaxed);
        let repeated = self.reporter.board.lock().sink.figures.duplicate_events;
        let skipped: u64 = self.reporter.dropped.lock().values().sum();
        let dead_lettered: u64 = self.reporter.dead_letters.lock().values().sum();
        let done = applied + repeated + skipped + dead_lettered;
        self.reporter
            .board
            .lock()
            .backlog(backlog, done, Now::read());
    }

    /// Reports the lag of all partitions of a failed sink by topic, or `None` if it cannot be measured.
    pub(crate) fn total_lag(&self, records: Option<BTreeMap<String, u64>>) {
        let mut board = self.reporter.board.lock();
        // A measurement may end after the restart.
        if matches!(board.current_state(), State::Stopped { .. }) {
            board.sink.total_lag = records;
        }
    }

    /// Replaces the list of a sink's stalled partitions and tasks.
    pub(crate) fn stalls(&self, mut stalls: Vec<SinkStall>) {
        stalls.sort_by_key(|stall| stall.since);
        self.reporter.board.lock().sink.stalls = stalls;
    }

    /// Replaces the reasons why a sink's read model may be wrong, although its events are applied
    /// without errors.
    pub(crate) fn warnings(&self, warnings: Vec<CodedMessage>) {
        self.reporter.board.lock().sink.warnings = warnings;
    }

    pub(crate) fn missing_topics(&self, cause: Option<impl Into<Diagnostic>>) {
        self.reporter.board.lock().sink.missing_topics = cause.map(Into::into);
    }

    /// Counts `n` duplicate or outdated events that a sink has skipped.
    pub(crate) fn repeated(&self, n: u64) {
        self.update_sink(|figures| figures.duplicate_events += n);
    }
}
