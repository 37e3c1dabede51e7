//! Incremental snapshots of a running stream of change events.
//!
//! A *job* is the snapshot of one table, which is read in *chunks*. A *listing* reads the captured tables from the
//! catalog. A *mark* says that a table's topic may be outdated. The *reader* thread runs the queries, so the stream
//! never waits for one.
//!
//! - Running: `cycle` is the state machine, `commands` talks to the reader, and `events` puts chunks into the
//!   stream. `chunk_flow` sizes them, `checkpoints` waits for the offset, and `handover` outlasts a restart of the
//!   stream. `waits` follows the snapshots that are held up. `hidden_key` keeps hidden values out of the offset.
//! - Stored with the offset: `queue` has the jobs and the [known tables](crate::source::tables). `stored_tables`
//!   reads and changes those tables while no stream runs.
//! - `load` queues and follows the tables of `snapshot.method=incremental`.
//! - Schema changes: `findings` logs them, and `remedies` acts on the marks. `old_keys` publishes the
//!   tombstones that precede the snapshot of a table whose key has changed. `alterations` waits for the evidence
//!   that an altered publication has lost nothing. `topics` notices recreated and grown topics.
//! - `comparisons` compares tables with their topics when in doubt, and `repairs` publishes the rows that differ.
//!
//! Without a signal table, a client sends its request to the running process. A logical decoding message would be a
//! write to the database, and would let any role send an SQL condition.

mod alterations;
mod checkpoints;
mod chunk_flow;
mod commands;
mod comparisons;
mod cycle;
mod ended;
mod events;
mod findings;
mod finished;
mod handover;
mod hidden;
mod hidden_key;
mod jobs;
mod load;
mod obsolete;
mod old_keys;
mod outcome;
mod queue;
mod remedies;
mod repairs;
mod rewrites;
mod status;
mod stored_tables;
mod topics;
mod waits;

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::info;

use super::catalog_change::CatalogChange;
use super::context::Context;
use super::possible_loss;
use super::tasks::heartbeat::LastWarning;
use super::timer::Timer;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::record::Record;
use crate::config::{SnapshotRequest, SourceConnector};
use crate::observability::Telemetry;
use crate::offset::{Ending, OffsetStore};
use crate::producer::{Producer, TopicProbe};
use crate::publish::requests::{SnapshotReceipt, StreamCall, StreamCallReceiver, StreamRequest};
use crate::records::{record_shape, route_table};
use crate::source::incremental::{Answer, ChunkReader};
use crate::source::tables::{CapturedTable, CapturedTables, StatisticsWait};
use alterations::AlterationWatch;
use checkpoints::Checkpoints;
use chunk_flow::ChunkFlow;
use commands::ReaderThread;
use comparisons::Comparisons;
use cycle::SnapshotCycle;
use events::StreamHistory;
pub(crate) use finished::FinishedSnapshots;
pub(super) use handover::SnapshotHandover;
use hidden_key::HiddenProgress;
pub(super) use hidden_key::remove_hidden_keys;
pub(crate) use load::load_obstacle;
pub(super) use load::plan_load;
use old_keys::OldKeyDeletions;
use queue::Queue;
use remedies::Remedies;
use status::ReportSchedule;
pub(super) use stored_tables::{
    StreamStart, adopt_tables, adopt_types, automatic_tables, detached_partitions,
    follow_publication, forget_tables, list_tables, mark_streamed_causes, stored_listing,
    stored_topics, upgrade_listing,
};
use topics::TableTopics;
use waits::Waits;

/// How many client requests may wait for the tables to be listed from the catalog.
const MAX_CALLS: usize = 16;

type SnapshotCall = (SnapshotRequest, oneshot::Sender<SnapshotReceipt>);

/// An event that incremental snapshots react to, such as a query result, a client's request or a timer.
pub(super) enum SnapshotInput {
    Answer(Option<Result<Answer, Failure>>),
    Call(StreamCall),
    CatalogChange,
    Statistics(StatisticsWait),
    TopicsChanged,
    Compared,
    Timer,
    ReportDue,
    /// The next batch of tombstones for a table's former keys. An empty batch means that no more follow.
    Tombstones(Vec<Record<'static>>),
}

/// The captured tables as last listed from the catalog, and the notification that the catalog has changed.
struct CatalogWatch {
    changed: Arc<CatalogChange>,
    /// The captured tables as last listed from the catalog; `None` before the first listing.
    listed: Option<Arc<CapturedTables>>,
    listing_warning: LastWarning,
}

impl CatalogWatch {
    fn tables(&self) -> &[CapturedTable] {
        self.listed.as_ref().map_or(&[][..], |it| &it.tables[..])
    }
}

/// The requests that clients have sent to the running connector, and that it has not applied yet.
struct ClientCalls {
    incoming: StreamCallReceiver,
    /// The requests to start or stop a snapshot that wait for a listing of the catalog.
    waiting: Vec<SnapshotCall>,
}

/// Queues a connector's incremental snapshots, and publishes their chunks between the transactions of its stream.
pub(super) struct IncrementalSnapshots {
    connector: Arc<SourceConnector>,
    telemetry: Telemetry,
    store: Arc<OffsetStore>,
    queue: Queue,
    remedies: Remedies,
    comparisons: Comparisons,
    deletions: OldKeyDeletions,
    stream: StreamHistory,
    cycle: SnapshotCycle,
    flow: ChunkFlow,
    waits: Waits,
    handover: SnapshotHandover,
    hidden_progress: HiddenProgress,
    finished: FinishedSnapshots,
    thread: ReaderThread,
    timer: Timer,
    catalog: CatalogWatch,
    alterations: AlterationWatch,
    topics: TableTopics,
    calls: ClientCalls,
    checkpoints: Checkpoints,
    reports: ReportSchedule,
}

impl IncrementalSnapshots {
    /// Starts the snapshot thread and resumes the stored snapshots, for a stream that starts at `at`. Returns
    /// `None` if the connector publishes no change events.
    pub(super) fn start(
        context: &Context,
        store: &Arc<OffsetStore>,
        at: Lsn,
        probe: TopicProbe,
    ) -> Result<Option<Box<Self>>, Failure> {
        let connector = &context.connector;
        let Some(options) = &connector.change_events else {
            return Ok(None);
        };
        let exactly_once = connector.delivery.exactly_once.as_ref();
        let max_records = exactly_once.and_then(|it| usize::try_from(it.max_records).ok());
        let flow = ChunkFlow::new(options, max_records);
        let reader = ChunkReader::new(
            context.session_factory(),
            Arc::clone(connector),
            route_table,
            record_shape,
        );
        let streaming = context.telemetry.streams_changes();
        let incoming = context.requests.accept_stream_calls(streaming);
        let ended = context.finished_snapshots.list();
        store.snapshots().start_at(at);
        let mut snapshots = Self {
            connector: Arc::clone(connector),
            telemetry: context.telemetry.clone(),
            store: Arc::clone(store),
            queue: Queue::new(store.snapshots().current(), ended, at),
            remedies: Remedies::default(),
            comparisons: Comparisons::new(context),
            deletions: OldKeyDeletions::new(flow.min_rows),
            stream: StreamHistory::new(at),
            cycle: SnapshotCycle::new(),
            flow,
            waits: Waits::new(Instant::now()),
            handover: context.snapshot_handover.clone(),
            hidden_progress: HiddenProgress::default(),
            finished: context.finished_snapshots.clone(),
            thread: ReaderThread::spawn(reader)?,
            timer: Timer::new(),
            catalog: CatalogWatch {
                changed: Arc::clone(&context.catalog_change),
                listed: None,
                listing_warning: LastWarning::default(),
            },
            alterations: AlterationWatch::new(context.session_factory()),
            topics: TableTopics::new(store.topics().clone(), probe),
            calls: ClientCalls {
                incoming,
                waiting: Vec::new(),
            },
            checkpoints: Checkpoints::new(),
            reports: ReportSchedule::new(),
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
        snapshots.take_over();
        snapshots.follow_former_process();
        snapshots.proceed(at);
        Ok(Some(Box::new(snapshots)))
    }

    /// Waits for the next input to the snapshots. Cancel-safe. Never completes while a chunk is being published,
    /// because the snapshot queue must not change during that time.
    pub(super) async fn next_input(snapshots: &mut Option<Box<Self>>) -> SnapshotInput {
        let Some(this) = snapshots.as_deref_mut().filter(|it| !it.is_publishing()) else {
            return std::future::pending().await;
        };
        let calls = this.calls.waiting.len() + this.remedies.comparisons.len();
        let deadlines = [
            this.cycle.deadline(),
            this.remedies.list_at,
            this.comparisons.check_at,
        ];
        let deadline = deadlines.into_iter().flatten().min();
        tokio::select! {
            biased;
            answer = this.thread.answers.recv() => SnapshotInput::Answer(answer),
            Some(call) = this.calls.incoming.recv(), if calls < MAX_CALLS => SnapshotInput::Call(call),
            () = this.catalog.changed.notified() => SnapshotInput::CatalogChange,
            Some(wait) = this.alterations.finished() => SnapshotInput::Statistics(wait),
            Some(()) = this.comparisons.finished() => SnapshotInput::Compared,
            () = this.topics.changed() => SnapshotInput::TopicsChanged,
            () = this.timer.until(deadline) => SnapshotInput::Timer,
            () = this.reports.due() => SnapshotInput::ReportDue,
            batch = this.deletions.next_batch() => SnapshotInput::Tombstones(batch),
        }
    }

    /// Applies `input` to the snapshots. `at` is the last LSN read from which the stream could resume.
    pub(super) fn on_input(&mut self, input: SnapshotInput, at: Lsn) -> Result<(), Failure> {
        match input {
            SnapshotInput::Answer(Some(answer)) => self.on_answer(answer),
            SnapshotInput::Answer(None) => {
                return Err(Failure::internal("the snapshot thread has ended"));
            }
            SnapshotInput::Call((StreamRequest::Snapshot(request), reply)) => {
                self.calls.waiting.push((request, reply));
            }
            SnapshotInput::Call((StreamRequest::ClearPossibleLosses(id), reply)) => {
                if id.is_none() && self.store.possible_losses().stored().is_some() {
                    self.queue.known.keep_all_differences();
                }
                let receipt = possible_loss::clear(&self.store, id.as_deref());
                if id.is_none() {
                    self.queue.dismiss_all();
                }
                self.checkpoints.reply_once_stored(reply, receipt);
            }
            SnapshotInput::Call((StreamRequest::DismissMarks(request), reply)) => {
                let receipt = self.dismiss_marks(&request);
                self.checkpoints.reply_once_stored(reply, receipt);
            }
            SnapshotInput::Call((StreamRequest::Comparison(result), reply)) => {
                self.remedies.comparisons.push((result, reply));
                self.cycle.must_list = true;
            }
            SnapshotInput::Call((StreamRequest::DeleteOldKeys(request), reply)) => {
                self.deletions.add_request(request, reply);
                self.cycle.must_list = true;
            }
            SnapshotInput::Tombstones(batch) => self.on_tombstones(batch),
            SnapshotInput::CatalogChange | SnapshotInput::Compared => self.cycle.must_list = true,
            SnapshotInput::Statistics(wait) => {
                self.queue.known.statistics_wait = wait;
                self.cycle.must_list = true;
            }
            SnapshotInput::TopicsChanged => self.on_topics_changed(),
            SnapshotInput::ReportDue => self.report_now(),
            SnapshotInput::Timer => {
                let now = Instant::now();
                let due = self.remedies.list_at.take_if(|at| *at <= now);
                self.cycle.must_list |= due.is_some();
                self.cycle.on_timer(now);
                if self.comparisons.check_at.take_if(|at| *at <= now).is_some() {
                    self.check_comparisons()?;
                }
            }
        }
        self.proceed(at);
        Ok(())
    }

    /// After an offset was stored, logs the snapshots that it records as ended, updates the status, and replies to
    /// the clients that were waiting for that offset.
    pub(super) fn on_progress(&mut self) {
        let stored = self.store.snapshots().stored();
        if stored > self.checkpoints.stored {
            self.queue.log_ends(self.checkpoints.stored, stored);
            self.checkpoints.stored = stored;
            self.waits.on_stored(stored);
            self.comparisons.on_stored();
            self.hidden_progress.on_stored(stored);
            self.on_load_stored(stored);
            self.on_topic_marks_stored();
            if self.store.possible_losses().may_lack_existing_rows()
                && self.queue.has_published_all(self.catalog.tables(), stored)
            {
                possible_loss::end(&self.store, Ending::AllRowsPublished);
                self.record_load_failures();
            }
            self.report();
            self.checkpoints.send_due_replies();
            self.update_write_delay();
        }
    }

    /// Takes note of the chunks that Kafka has acknowledged, so that further chunks can follow.
    ///
    /// Without transactions, this also lets the offset have their progress. It then requires that the producer
    /// `has_delivered` an LSN, because only then has it verified that no acknowledged record has expired.
    pub(super) fn on_acknowledged(&mut self, producer: &Producer, has_delivered: bool) {
        if self.connector.delivery.exactly_once.is_none() && !has_delivered {
            return;
        }
        let batches = producer.acknowledged_batches();
        if let Some(checkpoint) = self.flow.on_acknowledged(batches, Instant::now()) {
            self.store.snapshots().on_rows_delivered(checkpoint);
        }
    }

    /// Prevents further chunks from being published. A chunk that is partly published is still finished.
    pub(super) fn on_shutdown(&mut self) {
        self.cycle.is_stopping = true;
    }

    /// Checkpoints any change of the snapshot queue at the LSN `at`, and gives the reader thread its next command.
    fn proceed(&mut self, at: Lsn) {
        if self.queue.forget_unexplained_rewrites(at) {
            self.cycle.must_list = true;
            self.checkpoints.is_dirty = true;
        }
        if self.checkpoints.is_dirty {
            self.checkpoint(at, false);
        }
        if let Some(latest_keys) = self.cycle.job.latest_keys() {
            latest_keys.send_modify(|keys| keys.passed = Some(at));
        }
        self.send_next_command();
    }

    /// Returns the number of the checkpoint.
    fn checkpoint(&mut self, at: Lsn, awaits_rows: bool) -> u64 {
        self.record_load_failures();
        let hidden = HiddenProgress::copy_running(&mut self.queue.work.jobs);
        let log = self.store.snapshots();
        let number = self
            .queue
            .checkpoint(|members| log.push(at, members, awaits_rows));
        if self.checkpoints.has_waiting_client {
            log.note_waiting_client();
        }
        if let Some(scan) = hidden {
            self.hidden_progress.keep(number, scan);
        }
        self.checkpoints.on_taken(number);
        self.update_write_delay();
        self.report();
        number
    }

    fn has_requests(&self) -> bool {
        !self.calls.waiting.is_empty() || !self.queue.work.signals.is_empty()
    }
}
