//! The work of the marking thread: ids of delivered rows, batches to retry, and a pending sweep.
//!
//! The delay between retries grows to 2 s for a locked row, and to 5 minutes for a row that the server
//! rejects.
//!
//! Beyond 16 MiB of ids, rows are marked as after a crash.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::info;

use super::{Ids, Target};
use crate::common::log::{CodedMessage, LogCode, warn};
use crate::common::lsn::Lsn;
use crate::observability::{MarkProgress, Telemetry};

/// The most memory for a list of ids: about 380,000 UUIDs, or a million integers.
pub(crate) const MAX_BYTES: usize = 16 << 20;

/// The most ids in one statement, whose row locks the application may have to wait for.
pub(super) const BATCH_ROWS: usize = 2_000;

/// How long a batch that is not full waits for more ids.
const LINGER: Duration = Duration::from_millis(50);

/// Beyond this many batches to retry, a failed one is no longer split: the cause is not a few rows.
const MAX_SPLIT_BATCHES: usize = 4_096;

/// How long a sweep waits for the stream to catch up, before which most unsent rows are undelivered.
const CATCH_UP_WAIT: Duration = Duration::from_secs(30);

pub(super) struct Batch {
    pub(super) ids: Ids,
    /// When its oldest row was delivered.
    pub(super) since: Instant,
    /// See [`Target::server_start_ms`].
    pub(super) server_start_ms: i64,
    /// Why the server has rejected it, unless a row was locked.
    pub(super) error: Option<String>,
}

impl Batch {
    pub(super) fn with_ids(&self, ids: Ids) -> Self {
        Self {
            ids,
            error: self.error.clone(),
            ..*self
        }
    }
}

/// The independent ways in which marking can fail.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Statement,
    Verification,
    Sweep,
}

/// What the marking thread does next.
pub(super) enum Next<T> {
    Work(T),
    /// Wait for a change, or at most this long.
    Wait(Duration),
    Finish,
}

#[derive(Default)]
struct State {
    target: Option<Target>,
    /// The statement has to be checked against the outbox tables again.
    tables_changed: bool,
    fresh: VecDeque<Batch>,
    /// Each with the time of its next attempt.
    retries: VecDeque<(Instant, Batch)>,
    /// New rows and retries take turns, so that neither starves.
    is_retry_turn: bool,
    /// The size and age of the batch that the statement is marking.
    running: Option<(usize, Instant)>,
    /// Of `fresh` and `retries`.
    bytes: usize,
    /// The ids of all rows up to this LSN have been added.
    delivered: Option<Lsn>,
    /// Since when a sweep is needed, and the LSN that the stream should reach first.
    sweep_due: Option<(Instant, Lsn)>,
    sweeping_since: Option<Instant>,
    errors: [Option<CodedMessage>; 3],
    logged_error: Option<String>,
    marked_rows: u64,
    oldest_unsent_seconds: Option<u64>,
    is_closed: bool,
    /// A commit that an earlier run delivered may still be waiting for a synchronous standby.
    awaits_commits: bool,
    /// Work has failed after the queue was closed, and is not retried.
    has_given_up: bool,
    /// Another process holds the slot, so sessions stay open only for remaining work.
    is_standby: bool,
}

#[derive(Clone)]
pub(crate) struct MarkQueue(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    batch_ready: Notify,
    telemetry: Telemetry,
    progress: Arc<AtomicU64>,
}

/// The side of `publish`.
impl MarkQueue {
    pub(super) fn new(telemetry: Telemetry) -> Self {
        Self(Arc::new(Shared {
            state: Mutex::default(),
            batch_ready: Notify::new(),
            telemetry,
            progress: Arc::default(),
        }))
    }

    /// Sets the server of a new attempt. Call this before adding ids.
    pub(crate) fn begin_attempt(&self, target: Target) {
        self.update(|state| {
            state.target = Some(target);
            state.delivered = None;
        });
    }

    pub(crate) fn set_standby(&self, is_standby: bool) {
        self.0.state.lock().is_standby = is_standby;
    }

    pub(crate) fn note_new_table(&self) {
        self.0.state.lock().tables_changed = true;
    }

    /// Adds the ids of delivered rows. If the queue is full, a sweep marks those rows instead.
    pub(crate) fn add(&self, ids: &Ids) {
        let now = Instant::now();
        self.update(|state| match &state.target {
            Some(target) if state.bytes < MAX_BYTES => {
                let server_start_ms = target.server_start_ms;
                let batches = state.fresh.len();
                state.append(ids, now, server_start_ms);
                if state.fresh.len() > batches {
                    self.0.batch_ready.notify_one();
                }
            }
            _ => state.request_sweep(now, Lsn::MIN),
        });
    }

    /// Records that the ids of all rows up to `lsn` have been added.
    pub(crate) fn set_delivered(&self, lsn: Lsn) {
        let delivered = &mut self.0.state.lock().delivered;
        *delivered = Some(lsn).max(*delivered);
    }

    /// Requests a sweep, preferably once the stream has delivered everything up to `after`.
    pub(crate) fn request_sweep(&self, after: Lsn) {
        self.update(|state| state.request_sweep(Instant::now(), after));
    }

    /// Makes the marking thread finish the remaining work without delays, and end.
    pub(super) fn close(&self) {
        self.update(|state| {
            state.is_closed = true;
            state
                .retries
                .iter_mut()
                .for_each(|(at, _)| *at = Instant::now());
        });
        self.0.batch_ready.notify_one();
    }

    /// A counter that grows while rows are marked, or a sweep reads rows or records.
    pub(super) fn progress(&self) -> &Arc<AtomicU64> {
        &self.0.progress
    }

    pub(super) fn awaits_commits(&self) -> bool {
        self.0.state.lock().awaits_commits
    }

    /// Whether every visible delivered row is marked.
    pub(super) fn is_complete(&self) -> bool {
        self.0.state.lock().is_complete()
    }
}

/// The side of the marking thread.
impl MarkQueue {
    pub(super) async fn wait_for_batch(&self, limit: Duration) {
        let _timed_out = tokio::time::timeout(limit, self.0.batch_ready.notified()).await;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.state.lock().is_closed
    }

    pub(super) fn is_standby(&self) -> bool {
        self.0.state.lock().is_standby
    }

    pub(super) fn take_tables_changed(&self) -> bool {
        std::mem::take(&mut self.0.state.lock().tables_changed)
    }

    /// An LSN up to which every delivered row is marked, if the queue is empty.
    pub(super) fn marked_through(&self) -> Option<Lsn> {
        let state = self.0.state.lock();
        state.delivered.filter(|_| state.is_complete())
    }

    pub(super) fn next_batch(&self) -> Next<(Batch, Target)> {
        const IDLE: Duration = Duration::from_millis(250);
        let now = Instant::now();
        let state = &mut *self.0.state.lock();
        let fresh_at = state.fresh.front().map(|batch| {
            let is_urgent = state.is_closed || state.fresh.len() > 1;
            batch.since + if is_urgent { Duration::ZERO } else { LINGER }
        });
        let retry = state
            .retries
            .iter()
            .enumerate()
            .min_by_key(|(_, (at, _))| *at);
        let retry = retry.map(|(index, (at, _))| (index, *at));
        let is_fresh_due = fresh_at.is_some_and(|at| at <= now);
        state.is_retry_turn ^= true;
        let batch = match retry {
            Some((index, at)) if at <= now && (state.is_retry_turn || !is_fresh_due) => {
                state.retries.remove(index).map(|(_, batch)| batch)
            }
            _ if is_fresh_due => state.fresh.pop_front(),
            _ => None,
        };
        if let Some((batch, target)) = batch.zip(state.target.clone()) {
            state.bytes -= batch.ids.bytes();
            state.running = Some((batch.ids.len(), batch.since));
            return Next::Work((batch, target));
        }
        match fresh_at.into_iter().chain(retry.map(|(_, at)| at)).min() {
            Some(at) => Next::Wait(at.saturating_duration_since(now).min(IDLE)),
            None if state.is_closed && state.sweep_since().is_none() => Next::Finish,
            None => Next::Wait(IDLE),
        }
    }

    /// Ends the running batch, of which the statement has changed `marked_rows`.
    pub(super) fn finish_batch(&self, marked_rows: u64) {
        self.update(|state| {
            state.running = None;
            state.marked_rows += marked_rows;
        });
        self.0.progress.fetch_add(marked_rows, Relaxed);
    }

    /// Tries `batch` again later. The delay grows with its age.
    pub(super) fn retry(&self, batch: Batch) {
        // Each rejected attempt can leave dead tuples and WAL behind.
        let longest = Duration::from_secs(if batch.error.is_some() { 300 } else { 2 });
        let delay = (batch.since.elapsed() / 8).clamp(Duration::from_millis(10), longest);
        self.update(|state| {
            if state.is_closed && batch.error.is_some() {
                state.has_given_up = true;
            } else {
                state.add_retry(Instant::now() + delay, batch);
            }
        });
    }

    /// Tries each half of `batch` separately, to isolate the rows that cannot be marked.
    pub(super) fn bisect(&self, mut batch: Batch) {
        if batch.ids.len() == 1 || self.0.state.lock().retries.len() >= MAX_SPLIT_BATCHES {
            return self.retry(batch);
        }
        let second_half = batch.ids.split_off(batch.ids.len() / 2);
        self.update(|state| {
            state.add_retry(Instant::now(), batch.with_ids(second_half));
            state.add_retry(Instant::now(), batch);
        });
    }

    /// Puts `batch` back after a failure that no row has caused.
    pub(super) fn put_back(&self, batch: Batch) {
        self.update(|state| {
            state.bytes += batch.ids.bytes();
            state.fresh.push_front(batch);
        });
    }

    /// Leaves rows that were delivered at `since` to a sweep.
    pub(super) fn sweep_instead(&self, since: Instant) {
        self.update(|state| state.request_sweep(since, Lsn::MIN));
    }

    /// Starts the pending sweep once the queue has room for its rows.
    pub(super) fn start_sweep(&self) -> Option<Target> {
        let state = &mut *self.0.state.lock();
        let (since, after) = state.sweep_due?;
        let has_caught_up = state.delivered >= Some(after) || after == Lsn::MIN;
        let is_due = has_caught_up || state.is_closed || since.elapsed() > CATCH_UP_WAIT;
        let has_rows = if state.is_closed {
            !state.fresh.is_empty() || state.running.is_some()
        } else {
            // Under load, one batch is always filling.
            state.fresh.len() > 1
        };
        let is_drained = !has_rows && state.bytes < MAX_BYTES / 2;
        let target = state.target.clone().filter(|_| is_due && is_drained)?;
        state.sweep_due = None;
        state.sweeping_since = Some(since);
        Some(target)
    }

    /// Adds the rows that a sweep has found. Unless `is_complete`, another sweep follows.
    pub(super) fn finish_sweep(&self, ids: &Ids, server_start_ms: i64, is_complete: bool) {
        self.update(|state| {
            let since = state.sweeping_since.take().unwrap_or_else(Instant::now);
            state.append(ids, since, server_start_ms);
            if !is_complete {
                state.request_sweep(since, Lsn::MIN);
            }
        });
        self.0.batch_ready.notify_one();
    }

    pub(super) fn set_error(&self, step: Step, error: Option<CodedMessage>) {
        self.update(|state| state.errors[step as usize] = error);
    }

    pub(super) fn has_failed_step(&self) -> bool {
        self.0.state.lock().errors.iter().any(Option::is_some)
    }

    pub(super) fn set_awaits_commits(&self, awaits_commits: bool) {
        self.update(|state| state.awaits_commits = awaits_commits);
    }

    pub(super) fn target(&self) -> Option<Target> {
        self.0.state.lock().target.clone()
    }

    pub(super) fn set_oldest_unsent(&self, seconds: Option<u64>) {
        self.update(|state| state.oldest_unsent_seconds = seconds);
    }

    /// Abandons the pending sweep, after a failure during shutdown.
    pub(super) fn give_up_sweep(&self) {
        self.update(|state| {
            state.sweep_due = None;
            state.has_given_up = true;
        });
        self.0.batch_ready.notify_one();
    }

    /// Changes the state, and reports the result.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let state = &mut *self.0.state.lock();
        change(state);
        let progress = state.progress();
        match &progress.error {
            Some(error) if state.logged_error.as_ref() != Some(error) => {
                warn!(
                    LogCode::MarkingIncomplete,
                    error, "cannot mark delivered rows as sent; delivery continues"
                );
                state.logged_error = Some(error.clone());
            }
            None if state.is_complete() && state.logged_error.take().is_some() => {
                info!("all delivered rows are marked as sent again");
            }
            _ => {}
        }
        self.0.telemetry.marking(progress);
    }
}

impl State {
    fn append(&mut self, ids: &Ids, since: Instant, server_start_ms: i64) {
        let mut rows = ids.iter().peekable();
        while rows.peek().is_some() {
            let has_room = |last: &mut Batch| {
                last.ids.len() < BATCH_ROWS && last.server_start_ms == server_start_ms
            };
            let mut batch = self.fresh.pop_back_if(has_room).unwrap_or_else(|| Batch {
                ids: Ids::default(),
                since,
                server_start_ms,
                error: None,
            });
            let room = BATCH_ROWS - batch.ids.len();
            batch.ids.extend(rows.by_ref().take(room));
            batch.since = batch.since.min(since);
            self.fresh.push_back(batch);
        }
        self.bytes += ids.bytes();
    }

    fn add_retry(&mut self, at: Instant, batch: Batch) {
        self.bytes += batch.ids.bytes();
        self.retries.push_back((at, batch));
    }

    fn request_sweep(&mut self, since: Instant, after: Lsn) {
        let earlier = self.sweep_due.map_or(since, |(earlier, _)| earlier);
        self.sweep_due = Some((since.min(earlier), after));
    }

    fn sweep_since(&self) -> Option<Instant> {
        let due = self.sweep_due.map(|(since, _)| since);
        due.into_iter().chain(self.sweeping_since).min()
    }

    fn is_complete(&self) -> bool {
        self.bytes == 0
            && self.running.is_none()
            && self.sweep_since().is_none()
            && !self.has_given_up
    }

    fn progress(&self) -> MarkProgress {
        let retries = || self.retries.iter().map(|(_, batch)| batch);
        let waiting = self.fresh.iter().chain(retries());
        let waiting = waiting.map(|batch| (batch.ids.len(), batch.since));
        let waiting = waiting.chain(self.running);
        let mut of_rows = retries().filter_map(|batch| batch.error.as_ref());
        let of_step = self.errors.iter().flatten().next();
        MarkProgress {
            marked_rows: self.marked_rows,
            oldest_unsent_seconds: self.oldest_unsent_seconds,
            queued_rows: waiting.clone().map(|(rows, _)| rows as u64).sum(),
            oldest: waiting
                .map(|(_, since)| since)
                .chain(self.sweep_since())
                .min(),
            error: of_step
                .map(CodedMessage::text)
                .or_else(|| of_rows.next().cloned()),
            error_parts: of_step.and_then(CodedMessage::parts),
            error_code: of_step.map(|it| it.code),
        }
    }
}
