//! Incremental snapshots of a running stream of change events.
//!
//! A thread runs the queries, so the stream never waits for one. This module sends its commands and takes
//! its answers, `queue` has what is stored with the offset, and `events` joins chunks and the stream.

mod events;
mod queue;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tracing::{info, warn};

use super::context::Context;
use super::heartbeat::LastWarning;
use super::startup::Prepared;
use super::timer::Timer;
use crate::common::background;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::SnapshotRequest;
use crate::config::internal::SourceConnector;
use crate::observability::{SnapshotCall, SnapshotPhase, SnapshotReceipt, Telemetry};
use crate::offset::OffsetStore;
use crate::source::incremental::{
    Answer, CapturedTable, ChunkReader, Command, Plan, Scan, StreamedXids, Window, captured_tables,
    is_transient,
};
use events::Outgoing;
use queue::{Known, Queue, encode};

/// The pause after a query that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How many requests of clients may wait for the list of tables.
const MAX_CALLS: usize = 16;

/// Before the stream starts: records the published tables as those that need no incremental snapshot.
/// Unless `replaces`, an offset that names such tables stays as it is.
pub(super) async fn adopt_tables(ready: &Prepared, replaces: bool) -> Result<(), Failure> {
    let (connector, log) = (&ready.connector, ready.store.snapshots());
    if connector.change_events.is_some() && (replaces || log.current().known.is_none()) {
        let tables = captured_tables(&ready.session, connector).await?;
        if replaces || !tables.is_empty() {
            log.set_known(encode(&Known::new(connector, &tables)));
        }
    }
    Ok(())
}

/// What [`IncrementalSnapshots::next_input`] has waited for.
pub(super) enum Input {
    Answer(Option<Result<Answer, Failure>>),
    Call(SnapshotCall),
    CatalogChange,
    Retry,
}

/// The command that the reader is working on.
enum Asked {
    /// For this many signals and calls.
    Tables { signals: usize, calls: usize },
    /// A plan or a chunk, when [`StreamedXids::end`] was this.
    ForJob(u64),
    /// Its job has ended or started over.
    Nothing,
}

/// The first job, once it has a plan.
struct Active {
    plan: Arc<Plan>,
    /// The next chunk must see these transactions, and the streamed ones from the number `unproven` on.
    writers: Vec<u32>,
    unproven: u64,
    window: Option<Window>,
    /// The pipeline knows the columns of the plan.
    is_bound: bool,
}

pub(super) struct IncrementalSnapshots {
    connector: Arc<SourceConnector>,
    telemetry: Telemetry,
    store: Arc<OffsetStore>,
    queue: Queue,
    streamed: StreamedXids,
    active: Option<Active>,
    outgoing: Option<Outgoing>,
    /// What the open transaction adds to the queue at its commit: signals, and the first job's scan.
    uncommitted: (Vec<SnapshotRequest>, Option<Scan>),
    last_commit: Lsn,
    /// The queue has changed since its last checkpoint.
    is_dirty: bool,
    /// The number of the newest state that is known to be durable.
    stored: u64,
    commands: mpsc::UnboundedSender<Command>,
    answers: mpsc::UnboundedReceiver<Result<Answer, Failure>>,
    _reader: DropGuard,
    asked: Option<Asked>,
    retry_at: Option<Instant>,
    timer: Timer,
    listing_warning: LastWarning,
    catalog_change: Arc<Notify>,
    must_list: bool,
    has_listed: bool,
    incoming: mpsc::Receiver<SnapshotCall>,
    calls: Vec<SnapshotCall>,
    /// Each is sent once the state with its number is durable.
    receipts: Vec<(u64, oneshot::Sender<SnapshotReceipt>, SnapshotReceipt)>,
    is_stopping: bool,
}

impl IncrementalSnapshots {
    /// For a stream that starts at `at`; `None` unless it has change events.
    pub(super) fn start(
        context: &Context,
        store: &Arc<OffsetStore>,
        at: Lsn,
    ) -> Result<Option<Box<Self>>, Failure> {
        let connector = &context.connector;
        let Some(options) = &connector.change_events else {
            return Ok(None);
        };
        // A chunk must fit into one Kafka transaction.
        let exactly_once = connector.delivery.exactly_once.as_ref();
        let max_rows = exactly_once.and_then(|it| usize::try_from(it.max_records).ok());
        let max_rows = options
            .chunk_rows
            .min(max_rows.unwrap_or(usize::MAX))
            .max(1);
        let reader = ChunkReader::new(context.session_factory(), Arc::clone(connector), max_rows);
        let ((commands, received), (sent, answers)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let (incoming, ended) = context.telemetry.accept_snapshots();
        store.snapshots().start_at(at);
        let mut snapshots = Self {
            connector: Arc::clone(connector),
            telemetry: context.telemetry.clone(),
            store: Arc::clone(store),
            queue: Queue::new(store.snapshots().current(), ended),
            streamed: StreamedXids::default(),
            active: None,
            outgoing: None,
            uncommitted: (Vec::new(), None),
            last_commit: at,
            is_dirty: true,
            stored: 0,
            commands,
            answers,
            _reader: background::spawn("snapshot", async move || {
                reader.serve(received, sent).await
            })?,
            asked: None,
            retry_at: None,
            timer: Timer::new(),
            listing_warning: LastWarning::default(),
            catalog_change: Arc::clone(&context.catalog_change),
            must_list: true,
            has_listed: false,
            incoming,
            calls: Vec::new(),
            receipts: Vec::new(),
            is_stopping: false,
        };
        let unfinished = store
            .debezium_snapshots()
            .map(SnapshotRequest::from_debezium_offset);
        for request in unfinished.into_iter().flatten() {
            info!(
                table = request.tables.concat(),
                "starting Debezium's unfinished incremental snapshot over"
            );
            snapshots.queue.work.signals.push(request);
        }
        snapshots.proceed(at);
        Ok(Some(Box::new(snapshots)))
    }

    /// Cancel-safe. The queue does not change while a chunk is being published.
    pub(super) async fn next_input(snapshots: &mut Option<Box<Self>>) -> Input {
        let Some(this) = snapshots.as_deref_mut().filter(|it| it.outgoing.is_none()) else {
            return std::future::pending().await;
        };
        tokio::select! {
            biased;
            answer = this.answers.recv() => Input::Answer(answer),
            Some(call) = this.incoming.recv(), if this.calls.len() < MAX_CALLS => Input::Call(call),
            () = this.catalog_change.notified() => Input::CatalogChange,
            () = this.timer.until(this.retry_at) => Input::Retry,
        }
    }

    /// `at` is the last resume point that was read.
    pub(super) fn on_input(&mut self, input: Input, at: Lsn) -> Result<(), Failure> {
        match input {
            Input::Answer(Some(answer)) => self.on_answer(answer),
            Input::Answer(None) => return Err(Failure::internal("the snapshot thread has ended")),
            Input::Call(call) => self.calls.push(call),
            Input::CatalogChange => self.must_list = true,
            Input::Retry => self.retry_at = None,
        }
        self.proceed(at);
        Ok(())
    }

    /// Reports what an offset has made durable.
    pub(super) fn on_progress(&mut self) {
        let stored = self.store.snapshots().stored();
        if stored > self.stored {
            self.queue
                .log_ends(std::mem::replace(&mut self.stored, stored), stored);
            self.report();
            for (_, reply, receipt) in self.receipts.extract_if(.., |it| it.0 <= stored) {
                // The client may have gone.
                drop(reply.send(receipt));
            }
        }
    }

    /// No further chunk is begun.
    pub(super) fn on_shutdown(&mut self) {
        self.is_stopping = true;
    }

    fn report(&self) {
        self.telemetry
            .table_snapshots(self.queue.views(self.stored));
    }

    /// Records the queue as of the resume point `at`, and keeps the reader busy.
    fn proceed(&mut self, at: Lsn) {
        if self.is_dirty {
            self.checkpoint(at, false);
        }
        self.ask();
    }

    fn checkpoint(&mut self, at: Lsn, awaits_rows: bool) {
        let log = self.store.snapshots();
        let number = self
            .queue
            .checkpoint(|members| log.push(at, members, awaits_rows));
        for (recorded, ..) in &mut self.receipts {
            *recorded = number.min(*recorded);
        }
        self.is_dirty = false;
        self.report();
    }

    fn has_requests(&self) -> bool {
        !self.calls.is_empty() || !self.queue.work.signals.is_empty()
    }

    /// Sends the next command, if there is one and the reader is free.
    fn ask(&mut self) {
        if self.asked.is_some() || self.retry_at.is_some() {
            return;
        }
        let (command, asked) = if std::mem::take(&mut self.must_list) || self.has_requests() {
            let (signals, calls) = (self.queue.work.signals.len(), self.calls.len());
            (Some(Command::List), Asked::Tables { signals, calls })
        } else {
            (self.job_command(), Asked::ForJob(self.streamed.end()))
        };
        if let Some(command) = command {
            // The end of the thread shows in the answers.
            drop(self.commands.send(command));
            self.asked = Some(asked);
        }
    }

    fn job_command(&mut self) -> Option<Command> {
        let job = self.queue.work.jobs.front()?;
        if let Some(active) = &mut self.active {
            let range = job.scan.next_range().filter(|_| active.window.is_none())?;
            if let Some(mut must_see) = self.streamed.since(active.unproven) {
                // A standby streams only what it has replayed.
                must_see.retain(|_| !active.plan.is_standby);
                must_see.extend(&active.writers);
                active.window = Some(Window::open(active.plan.key_positions.clone()));
                let plan = Arc::clone(&active.plan);
                return Some(Command::Read {
                    plan,
                    range,
                    must_see,
                });
            }
        }
        self.active = None;
        Some(Command::Plan {
            table: (job.table.clone(), job.oid),
            condition: job.condition.clone(),
        })
    }

    /// Forgets the plan and the window of the first job.
    fn deactivate(&mut self) {
        self.active = None;
        if matches!(self.asked, Some(Asked::ForJob(_))) {
            self.asked = Some(Asked::Nothing);
        }
    }

    /// Ends the first job.
    fn end_job(&mut self, state: SnapshotPhase, cause: Option<&str>) {
        self.queue.end(0, state, cause);
        self.deactivate();
        (self.uncommitted.1, self.is_dirty) = (None, true);
    }

    fn on_answer(&mut self, answer: Result<Answer, Failure>) {
        match (self.asked.take(), answer) {
            (Some(Asked::Tables { signals, calls }), Ok(Answer::Tables(tables, next_xid))) => {
                self.listing_warning.log_if_new(Ok(()));
                self.on_tables(&tables, next_xid, (signals, calls));
            }
            (Some(Asked::Tables { .. }), Err(failure)) => {
                // A lost server is the stream's to report.
                if self.has_requests() || !is_transient(&failure) {
                    (self.listing_warning)
                        .log_if_new(Err(failure.within("list the tables for snapshots")));
                }
                (self.must_list, self.retry_at) = (true, Some(Instant::now() + RETRY_DELAY));
            }
            (Some(Asked::ForJob(unproven)), Ok(Answer::Plan(plan))) => self.on_plan(plan, unproven),
            (Some(Asked::ForJob(unproven)), Ok(Answer::Chunk(chunk))) => {
                if let Some(active) = &mut self.active
                    && let Some(window) = &mut active.window
                {
                    window.on_chunk(chunk);
                    (active.writers, active.unproven) = (Vec::new(), unproven);
                }
            }
            (Some(Asked::ForJob(_)), Ok(_)) => {
                (self.active, self.must_list) = (None, true);
                self.retry_at = Some(Instant::now() + RETRY_DELAY / 10);
            }
            (Some(Asked::ForJob(_)), Err(failure)) if is_transient(&failure) => {
                self.postpone(&failure)
            }
            (Some(Asked::ForJob(_)), Err(failure)) => {
                self.end_job(SnapshotPhase::Failed, Some(&failure.to_string()));
            }
            _ => {}
        }
    }

    fn on_tables(
        &mut self,
        tables: &[CapturedTable],
        next_xid: u32,
        (signals, calls): (usize, usize),
    ) {
        let has_changed = self.queue.discover(&self.connector, tables);
        if has_changed || !self.has_listed {
            self.streamed.distrust_before(next_xid);
        }
        self.has_listed = true;
        for signal in Vec::from_iter(self.queue.work.signals.drain(..signals)) {
            let receipt = self.queue.apply(&signal, tables);
            if !signal.is_stop && receipt.tables.is_empty() && receipt.refused.is_empty() {
                warn!(
                    "ignoring a signal: no captured table matches {:?}",
                    signal.tables
                );
            }
        }
        for (request, reply) in Vec::from_iter(self.calls.drain(..calls)) {
            self.receipts
                .push((u64::MAX, reply, self.queue.apply(&request, tables)));
        }
        // Only the first job ever has a key, so this one is new or has started over.
        if (self.queue.work.jobs.front()).is_none_or(|job| job.scan.key.is_empty()) {
            (self.active, self.uncommitted.1) = (None, None);
        }
        self.is_dirty |= has_changed || signals + calls > 0;
    }

    fn on_plan(&mut self, plan: Arc<Plan>, unproven: u64) {
        let Some(job) = self.queue.work.jobs.front_mut() else {
            return;
        };
        job.oid = plan.oid;
        if !job.scan.use_key(&plan.key, &plan.order) {
            (self.uncommitted.1, self.is_dirty) = (None, true);
        }
        // A standby does not know who writes to the table, only which transactions have ended.
        let writers = match plan.is_standby {
            true => Vec::from_iter(self.streamed.floor().map(|floor| floor.wrapping_sub(1))),
            false => (plan
                .writers
                .iter()
                .copied()
                .filter(|xid| !self.streamed.is_ahead(*xid)))
            .collect(),
        };
        self.active = Some(Active {
            plan,
            writers,
            unproven,
            window: None,
            is_bound: false,
        });
    }

    /// Tries again later. A job that has published nothing lets the others go first.
    fn postpone(&mut self, failure: &Failure) {
        (self.active, self.retry_at) = (None, Some(Instant::now() + RETRY_DELAY));
        let jobs = &mut self.queue.work.jobs;
        let has_others = jobs.len() > 1;
        let Some(job) = jobs.front_mut() else { return };
        let cause = failure.to_string();
        if job.obstacle.as_ref() != Some(&cause) {
            match failure.is_about_access() {
                true => warn!(
                    "the incremental snapshot of {} is waiting: {cause}",
                    job.table
                ),
                false => info!(
                    "the incremental snapshot of {} is waiting: {cause}",
                    job.table
                ),
            }
        }
        job.obstacle = Some(cause);
        if has_others && job.scan.rows == 0 {
            job.scan = Scan::default();
            jobs.rotate_left(1);
            (self.uncommitted.1, self.is_dirty) = (None, true);
        }
        self.report();
    }
}
