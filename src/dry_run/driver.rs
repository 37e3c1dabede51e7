//! Reads the temporary slot and the live connector's topics in turns, for both modes of `shadow`.
//!
//! The driver decides what is read when, and for how long. A [`Mode`] pairs the events with the records.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Router;
use super::checks::RecordChecks;
use super::report::Report;
use super::shadow::ShadowRequest;
use super::topics::Topics;
use crate::common::error::Failure;
use crate::common::log::progress;
use crate::common::lsn::Lsn;
use crate::config::{SourceConnector, Worker};
use crate::source::row::{Details, Event};
use crate::source::{ReplicationSlot, Server, TemporaryStream};

/// Events or records that one side reads before it is the other's turn.
pub(super) const BURST: usize = 2_000;
const WAL_PAGE: u64 = 8192;
const IDLE: Duration = Duration::from_millis(10);
const TICK: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A live connector that has delivered nothing for this long is not waited for.
const STALLED: Duration = Duration::from_secs(5);

/// A side that has been silent for this long has nothing more for now.
const QUIET: Duration = Duration::from_secs(2);

/// The grace time after Ctrl-C.
const INTERRUPTED_GRACE: Duration = Duration::from_secs(5);

/// A topic that returns no record for this long cannot be read.
const UNREADABLE: Duration = Duration::from_secs(10);

/// What was compared, and whether the comparison reached its end.
pub(super) type Compared = (Report, Result<(), Failure>);

/// What differs between outbox events and change events.
pub(super) trait Mode {
    /// Whether it takes the events that follow the window.
    const READS_PAST_WINDOW: bool;

    /// Prepares the comparison, and creates the temporary slot.
    async fn open(&mut self, run: &mut Run<'_>) -> Result<TemporaryStream, Failure>;

    /// Takes an event of the slot, and counts it in `run`.
    async fn take_event(
        &mut self,
        run: &mut Run<'_>,
        event: Event<'_>,
        details: Details<'_>,
    ) -> Result<(), Failure>;

    /// Reads up to [`BURST`] live records. Returns whether there were any.
    fn read_kafka(&mut self, topics: &mut Topics) -> Result<bool, Failure>;

    /// Whether a live record waits for its event.
    fn has_waiting_records(&self) -> bool;

    /// Decides on the waiting records. `positions` are those of the slot and of the server; `None` once the
    /// slot is released.
    fn settle(&mut self, positions: Option<(Lsn, Lsn)>, topics: &mut Topics);

    /// Whether the live connector may still publish something for the window.
    fn awaits_live(&self) -> bool;

    /// Asks whether the live connector has passed the window. `reading_counts`: it need not have confirmed
    /// that position.
    async fn confirm(&mut self, run: &mut Run<'_>, reading_counts: bool) -> Result<(), Failure>;

    /// If no further event fits into memory: when an event was last paired.
    fn full_since(&self) -> Option<Instant>;

    fn waiting_events(&self) -> usize;

    fn report(&self) -> &Report;
}

/// The connections and the window of one comparison.
pub(super) struct Run<'a> {
    pub(super) worker: &'a Worker,
    pub(super) connector: &'a SourceConnector,
    pub(super) request: &'a ShadowRequest,
    pub(super) stop: &'a CancellationToken,
    pub(super) router: Router,
    pub(super) checks: RecordChecks,
    pub(super) topics: Topics,
    /// The events of the window.
    pub(super) events: u64,
    /// The commit of the window's newest event.
    pub(super) position: Option<Lsn>,
    /// That commit has not been read yet.
    pub(super) awaits_commit: bool,
    has_window_ended: bool,
}

impl<'a> Run<'a> {
    pub(super) fn open(
        worker: &'a Worker,
        connector: &'a SourceConnector,
        router: Router,
        request: &'a ShadowRequest,
        stop: &'a CancellationToken,
    ) -> Result<Self, Failure> {
        Ok(Self {
            // Before the slot exists, so that no record of the window precedes the start offsets.
            topics: Topics::open(connector)?,
            checks: RecordChecks::open(worker, connector)?,
            worker,
            connector,
            request,
            stop,
            router,
            events: 0,
            position: None,
            awaits_commit: false,
            has_window_ended: false,
        })
    }

    pub(super) fn is_window_open(&self) -> bool {
        !self.has_window_ended && self.request.events.is_none_or(|limit| self.events < limit)
    }

    pub(super) async fn server_position(&self) -> Result<Lsn, Failure> {
        Server::new(&self.router.session).flushed_position().await
    }
}

pub(super) struct Driver<'a, M> {
    pub(super) run: Run<'a>,
    pub(super) mode: M,
    /// Dropping it releases the slot.
    pub(super) stream: Option<TemporaryStream>,
    /// When the slot last had an event of the window, or was not read for lack of memory.
    slot_active_at: Instant,
    /// When a live record was last read.
    kafka_active_at: Instant,
    ticked: Instant,
    logged: Instant,
}

impl<'a, M: Mode> Driver<'a, M> {
    pub(super) fn new(run: Run<'a>, mode: M) -> Self {
        let now = Instant::now();
        Self {
            run,
            mode,
            stream: None,
            slot_active_at: now,
            kafka_active_at: now,
            ticked: now,
            logged: now,
        }
    }

    pub(super) async fn open_slot(&mut self) -> Result<(), Failure> {
        self.stream = Some(Box::pin(self.mode.open(&mut self.run)).await?);
        Ok(())
    }

    /// Reads both sides until the request's limit, or until Ctrl-C.
    pub(super) async fn read_window(&mut self) -> Result<(), Failure> {
        let opened = Instant::now();
        let duration = self.run.request.duration;
        let mut end = None;
        while self.run.is_window_open() && !self.run.stop.is_cancelled() {
            self.step().await?;
            match end {
                Some(end) if self.has_reached(end) => break,
                None if duration.is_some_and(|limit| opened.elapsed() >= limit) => {
                    end = Some(self.run.server_position().await?);
                    self.slot_active_at = Instant::now();
                }
                _ => {}
            }
        }
        self.run.has_window_ended = true;
        Ok(())
    }

    fn has_reached(&self, end: Lsn) -> bool {
        // At a page boundary the position can lie inside a WAL record, which the slot does not reach.
        let is_unreachable =
            end.as_u64().is_multiple_of(WAL_PAGE) && self.slot_active_at.elapsed() > QUIET;
        is_unreachable || self.slot_position() >= Some(end)
    }

    fn slot_position(&self) -> Option<Lsn> {
        self.stream.as_ref().map(TemporaryStream::position)
    }

    /// Waits for the live connector, at most for the grace time. Returns whether it has passed the window.
    pub(super) async fn wait_for_live(&mut self) -> Result<bool, Failure> {
        let began = Instant::now();
        let mut interrupted = None;
        if self.mode.awaits_live() {
            ReplicationSlot::of(&self.run.router.session, self.run.connector)
                .begin_wait()
                .await?;
        }
        while self.mode.awaits_live() {
            if self.run.stop.is_cancelled() {
                interrupted.get_or_insert_with(Instant::now);
            }
            if began.elapsed() >= self.run.request.grace
                || interrupted.is_some_and(|at: Instant| at.elapsed() >= INTERRUPTED_GRACE)
            {
                return Ok(false);
            }
            if self.step().await? {
                self.mode.confirm(&mut self.run, false).await?;
            }
        }
        Ok(true)
    }

    /// Debezium confirms its slot only once a minute. After the grace time, having read an event is enough.
    pub(super) async fn confirm_after_grace(&mut self) -> Result<(), Failure> {
        self.mode.confirm(&mut self.run, true).await
    }

    /// The live connector's topics do not receive their records at the same instant.
    pub(super) async fn wait_for_all_topics(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        while began.elapsed() < QUIET {
            self.step().await?;
        }
        Ok(())
    }

    /// After [`Topics::close_window`]: reads what was in Kafka by then, so that our own lag hides no record.
    /// Returns the topics that could not be read to their ends.
    pub(super) async fn read_remaining(&mut self) -> Result<BTreeSet<String>, Failure> {
        self.kafka_active_at = Instant::now();
        let mut unread = self.run.topics.unread();
        while (!unread.is_empty() || self.mode.has_waiting_records())
            && self.kafka_active_at.elapsed() < UNREADABLE
        {
            if self.step().await? {
                unread = self.run.topics.unread();
            }
        }
        Ok(unread)
    }

    /// Reads both sides for a moment. Returns whether the periodic work was due.
    async fn step(&mut self) -> Result<bool, Failure> {
        let events = self.run.events;
        let is_drained = self.read_slot().await?;
        let idle = if self.mode.read_kafka(&mut self.run.topics)? {
            self.kafka_active_at = Instant::now();
            Duration::ZERO
        } else {
            IDLE
        };
        let waits_for_room = waits_for_room(&self.mode);
        if self.run.events > events || waits_for_room {
            self.slot_active_at = Instant::now();
        }
        if let Some(stream) = &mut self.stream {
            stream.keep_alive().await?;
            if is_drained {
                stream.fill(idle).await?;
            } else if waits_for_room {
                sleep(idle).await;
            }
        } else {
            self.mode.settle(None, &mut self.run.topics);
            sleep(idle).await;
        }
        // Lets the runtime see a signal while both sides are busy.
        tokio::task::yield_now().await;
        let is_due = self.ticked.elapsed() >= TICK;
        if is_due {
            self.tick().await?;
        }
        Ok(is_due)
    }

    /// Returns whether the stream's buffer is empty.
    async fn read_slot(&mut self) -> Result<bool, Failure> {
        let Some(stream) = &mut self.stream else {
            return Ok(true);
        };
        for _ in 0..BURST {
            let is_wanted = M::READS_PAST_WINDOW || self.run.is_window_open();
            if !is_wanted || waits_for_room(&self.mode) {
                break;
            }
            let Some((event, details)) = stream.next_with_details()? else {
                return Ok(true);
            };
            if let Event::Commit(point) | Event::Idle(point) = &event
                && std::mem::take(&mut self.run.awaits_commit)
            {
                self.run.position = Some(point.lsn());
            }
            self.mode.take_event(&mut self.run, event, details).await?;
        }
        Ok(false)
    }

    /// The periodic work.
    async fn tick(&mut self) -> Result<(), Failure> {
        self.run.topics.maintain()?;
        if let Some(slot) = self.slot_position()
            && self.mode.has_waiting_records()
        {
            let server = self.run.server_position().await?;
            self.mode.settle(Some((slot, server)), &mut self.run.topics);
        }
        self.ticked = Instant::now();
        if self.logged.elapsed() >= PROGRESS_INTERVAL {
            self.logged = self.ticked;
            let report = self.mode.report();
            progress!(
                events = self.run.events,
                identical = report.identical,
                different = report.different,
                waiting = self.mode.waiting_events(),
                not_compared = report.not_compared,
                "comparing"
            );
        }
        Ok(())
    }
}

/// At the memory limit we keep pace with a live connector that is working: its own slot retains that WAL
/// anyway. If it stalls, we read on and count what cannot be compared.
fn waits_for_room(mode: &impl Mode) -> bool {
    mode.full_since().is_some_and(|at| at.elapsed() < STALLED)
}
