//! Chooses the next command for the thread that runs the snapshot queries, and applies its answers to the queue.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tracing::info;

use super::IncrementalSnapshots;
use super::cycle::{JobState, PlannedJob, ReaderState, WaitingRequests};
use super::hidden_key::hides_planned_key;
use super::queue::wholly_requested;
use super::waits::{FailedStep, JobObstacle};
use crate::common::background;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::warn;
use crate::common::xid::Xid;
use crate::observability::{ConcernKind, SnapshotPhase};
use crate::offset::{HiddenNames, PossibleLoss};
use crate::publish::possible_loss;
use crate::records::{delete_refusal, row_refusal, shares_keys};
use crate::source::incremental::{
    Answer, ChunkReader, Command, Plan, Wanted, Window, is_transient,
};
use crate::source::tables::CapturedTables;

/// How long to wait before a failed snapshot query is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The thread that runs the snapshot queries, and answers each command once. Dropping this value ends the thread.
pub(super) struct ReaderThread {
    commands: mpsc::UnboundedSender<Command>,
    pub(super) answers: mpsc::UnboundedReceiver<Result<Answer, Failure>>,
    _guard: DropGuard,
}

impl ReaderThread {
    pub(super) fn spawn(reader: ChunkReader) -> Result<Self, Failure> {
        let (commands, received) = mpsc::unbounded_channel();
        let (sent, answers) = mpsc::unbounded_channel();
        Ok(Self {
            commands,
            answers,
            _guard: background::spawn("snapshot", async move || {
                reader.serve(received, sent).await
            })?,
        })
    }
}

impl IncrementalSnapshots {
    /// Tells the reader thread, if it is idle, to list the tables, to plan a snapshot or to read a chunk. A listing
    /// that is due comes first, and then a probe.
    pub(super) fn send_next_command(&mut self) {
        if self.cycle.reader != ReaderState::Idle {
            return;
        }
        let (command, busy) = if std::mem::take(&mut self.cycle.must_list) || self.has_requests() {
            let signals = self.queue.work.signals.len();
            let calls = self.calls.waiting.len();
            self.begin_listing();
            let known = self.queue.listed_oids.clone();
            let checked = self.catalog.changed.take_listing().map(Box::new);
            (
                Some(Command::List { known, checked }),
                ReaderState::Listing(WaitingRequests { signals, calls }),
            )
        } else if let Some(probe) = self.probe_command() {
            let began = Instant::now();
            (Some(probe), ReaderState::Probing { began })
        } else {
            let streamed = self.stream.xids.end();
            (self.job_command(), ReaderState::WorkingOnJob { streamed })
        };
        if let Some(command) = command {
            // If the thread has ended, its closed channel of answers reports that.
            drop(self.thread.commands.send(command));
            self.cycle.reader = busy;
        }
    }

    fn probe_command(&mut self) -> Option<Command> {
        self.cycle.job.planned()?;
        let jobs = &self.queue.work.jobs;
        self.waits
            .due_probe(jobs, self.catalog.tables(), Instant::now())
    }

    fn job_command(&mut self) -> Option<Command> {
        if self.cycle.job.is_paused() || self.deletions.is_running() {
            return None;
        }
        let job = self.queue.work.jobs.front()?;
        if let Some(planned) = self.cycle.job.planned_mut() {
            let range = job.scan.next_range().filter(|_| planned.window.is_none())?;
            if let Some(mut must_see) = self.stream.xids.since(planned.unproven) {
                // A standby streams only what it has replayed.
                must_see.retain(|_| !planned.plan.is_standby);
                must_see.extend(&planned.writers);
                planned.window = Some(Window::open(planned.plan.key_positions.clone()));
                planned.latest_keys = job.scan.has_reached_end.then(watch::Sender::default);
                let plan = Arc::clone(&planned.plan);
                let streamed = self.stream.xids.end();
                let max_rows = self.flow.on_request(&range, streamed, Instant::now());
                return Some(Command::Read {
                    plan,
                    range,
                    max_rows,
                    must_see,
                    latest_keys: planned.latest_keys.as_ref().map(watch::Sender::subscribe),
                });
            }
        }
        self.cycle.job.discard_plan();
        let tables = self.catalog.tables();
        Some(Command::Plan {
            table: job.current_table(tables),
            wanted: job.wanted.clone(),
        })
    }

    /// Ends the running snapshot with the result `state`, and queues any automatic snapshots that now have room.
    pub(super) fn end_job(&mut self, state: SnapshotPhase, cause: Option<Diagnostic>) {
        // Other jobs neither take the room of an automatic snapshot nor delay one.
        let job = self.queue.work.jobs.front();
        let makes_room =
            job.is_some_and(|it| it.follows_migration || self.queue.known.needs_snapshot(it.oid));
        // A client sends its next keys only once the status has this result.
        self.checkpoints.has_waiting_client |=
            job.is_some_and(|job| matches!(job.wanted, Wanted::Keys(_)));
        if let Some(id) = self.queue.work.jobs.front_id() {
            self.queue.end(id, state, cause);
        }
        self.cycle.abandon_job();
        self.stream.uncommitted.scan = None;
        self.checkpoints.is_dirty = true;
        if makes_room && let Some(captured) = self.catalog.listed.clone() {
            self.queue_automatic(&captured);
        }
        self.continue_repairs();
    }

    pub(super) fn on_answer(&mut self, answer: Result<Answer, Failure>) {
        match (self.cycle.end_command(), answer) {
            (ReaderState::Listing(requests), Ok(Answer::Tables(tables, next_xid))) => {
                self.catalog.listing_warning.log_if_new(Ok(()));
                self.on_tables(&tables, next_xid, requests);
                if self.catalog.listed.replace(tables).is_none() {
                    self.report_now();
                }
            }
            (ReaderState::Listing(_), Err(failure)) => {
                // The stream already reports an unreachable server.
                if self.has_requests() || !is_transient(&failure) {
                    self.catalog
                        .listing_warning
                        .log_if_new(Err(failure.within("list the tables for snapshots")));
                }
                self.cycle.must_list = true;
                self.cycle.back_off(RETRY_DELAY);
            }
            (ReaderState::Probing { began }, answer) => {
                let jobs = &mut self.queue.work.jobs;
                self.waits.on_probe(jobs, &answer, began, Instant::now());
                self.report();
            }
            (ReaderState::WorkingOnJob { streamed }, Ok(Answer::Plan(plan))) => {
                self.on_plan(plan, streamed)
            }
            (ReaderState::WorkingOnJob { streamed }, Ok(Answer::Chunk(chunk))) => {
                if let Some(planned) = self.cycle.job.planned_mut()
                    && let Some(window) = &mut planned.window
                {
                    self.flow.on_read(chunk.row_count(), Instant::now());
                    window.on_chunk(chunk);
                    planned.writers = Vec::new();
                    planned.unproven = streamed;
                }
            }
            (ReaderState::WorkingOnJob { .. }, Ok(_)) => {
                self.cycle.job.discard_plan();
                self.cycle.must_list = true;
                self.cycle.back_off(RETRY_DELAY / 10);
            }
            (ReaderState::WorkingOnJob { .. }, Err(failure)) if is_transient(&failure) => {
                self.cycle.back_off(RETRY_DELAY);
                let planned = self.cycle.job.planned();
                let writers = planned.map(|it| it.writers.clone()).unwrap_or_default();
                self.postpone(&failure, FailedStep::Read { writers });
            }
            (ReaderState::WorkingOnJob { .. }, Err(failure)) => {
                self.end_job(SnapshotPhase::Failed, Some(failure.diagnostic()));
            }
            _ => {}
        }
    }

    fn on_tables(
        &mut self,
        captured: &CapturedTables,
        next_xid: Xid,
        WaitingRequests { signals, calls }: WaitingRequests,
    ) {
        let tables = &captured.tables;
        let requests = self.calls.waiting[..calls]
            .iter()
            .map(|(request, _)| request);
        let requests = requests.chain(&self.queue.work.signals[..signals]);
        let requested = wholly_requested(requests, tables);
        let names = self.store.with_hidden_names(HiddenNames::clone);
        let discovery = self
            .queue
            .discover(&self.connector, names, captured, &requested);
        self.alterations.follow(&self.connector, &self.queue.known);
        self.report_losses(&discovery.withheld, &discovery.losses);
        if !self.connector.routing.columns.mismatch.fails {
            let listed = &captured.restrictions;
            self.store
                .change_hidden_names(|names| listed.accept(names, &discovery.accepted));
        }
        let stored = self.store.possible_losses().stored();
        if !discovery.unsent_partitions.is_empty() && !stored.is_some_and(|stored| stored.has_gap) {
            // The snapshot after the next start ends the concern, but has no deletes.
            possible_loss::raise(&self.store, PossibleLoss::Gap);
            self.store.write_requests().add();
        }
        self.telemetry
            .set_concerns(ConcernKind::UnsentPartition, discovery.unsent_partitions);
        if discovery.has_other_tables || self.catalog.listed.is_none() {
            self.stream.xids.distrust_before(next_xid);
        }
        self.queue.work.rewrites.end_listing(captured.newest_oid);
        self.telemetry
            .update_source(|figures| figures.late_tables += discovery.late_tables as u64);
        for signal in Vec::from_iter(self.queue.work.signals.drain(..signals)) {
            self.queue.apply(&signal, tables).log_for_signal();
        }
        for (request, reply) in Vec::from_iter(self.calls.waiting.drain(..calls)) {
            let receipt = self.queue.apply(&request, tables).into_receipt();
            self.checkpoints.reply_once_stored(reply, receipt);
        }
        self.follow_topics(captured);
        self.follow_marks(captured, &discovery.migrated);
        // Only the first job ever has a key, so this one is new or has started over.
        if self
            .queue
            .work
            .jobs
            .front()
            .is_none_or(|job| job.scan.key.is_empty())
        {
            self.cycle.job.discard_plan();
            self.stream.uncommitted.scan = None;
        }
        if discovery.late_tables > 0 || discovery.has_obsolete_snapshots || signals > 0 || calls > 0
        {
            self.checkpoints.store_before_publishing();
        }
        self.checkpoints.is_dirty |= discovery.must_be_stored;
    }

    /// For a running snapshot of named keys, returns why it may no longer publish deletes for the keys without a
    /// row. The table or the configuration may have changed since the request.
    fn key_refusal(&self, plan: &Plan) -> Option<String> {
        let job = self.queue.work.jobs.front()?;
        let Wanted::Keys(terms) = &job.wanted else {
            return None;
        };
        let is_same_table = if terms.is_by_partition {
            plan.oid == job.oid && plan.tree.is_some() && terms.order == plan.key_types
        } else {
            terms.order == plan.order
        };
        if !is_same_table || terms.columns != plan.key {
            return Some(
                "the table was replaced or rewritten, or its key has changed; name the keys again"
                    .to_owned(),
            );
        }
        let tables = self.catalog.tables();
        if terms.ignores_siblings && shares_keys(&self.connector, plan, tables) {
            return Some(
                "another table now shares its topic and its keys; name the keys again".to_owned(),
            );
        }
        // An automatic repair publishes no delete.
        let refusal = if job.follows_migration {
            row_refusal
        } else {
            delete_refusal
        };
        refusal(&self.connector, plan, &plan.unrelated(tables))
    }

    fn on_plan(&mut self, plan: Arc<Plan>, unproven: u64) {
        if let Some(cause) = self.key_refusal(&plan) {
            // Nobody has named the keys of an automatic repair, and its table is compared again.
            if self
                .queue
                .work
                .jobs
                .front()
                .is_some_and(|job| job.follows_migration)
            {
                return self.end_job(SnapshotPhase::Stopped, None);
            }
            return self.end_job(SnapshotPhase::Failed, Some(cause.into()));
        }
        let has_hidden_key =
            hides_planned_key(&self.connector, &plan) || self.has_undecided_key(&plan);
        let Some(job) = self.queue.work.jobs.front_mut() else {
            return;
        };
        job.oid = plan.oid;
        self.flow.is_initial_load = job.is_initial;
        let has_same_key = job.scan.use_key(&plan.key, &plan.order);
        let has_same_hiding = job.scan.use_hiding(has_hidden_key);
        if !has_same_key || !has_same_hiding {
            self.stream.uncommitted.scan = None;
            self.checkpoints.is_dirty = true;
        }
        // A standby does not know who writes to the table, only which transactions have ended.
        let writers = if plan.is_standby {
            Vec::from_iter(self.stream.xids.floor().map(Xid::previous))
        } else {
            plan.writers
                .iter()
                .copied()
                .filter(|xid| !self.stream.xids.is_ahead(*xid))
                .collect()
        };
        self.cycle.job = JobState::Planned(Box::new(PlannedJob {
            plan,
            writers,
            unproven,
            window: None,
            latest_keys: None,
            is_bound: false,
        }));
    }

    /// Shows the running snapshot as waiting because of `failure`, and discards its plan. A snapshot that has
    /// published no rows moves to the end of the queue. The caller decides when to retry.
    pub(super) fn postpone(&mut self, failure: &Failure, step: FailedStep) {
        self.cycle.job.discard_plan();
        let jobs = &mut self.queue.work.jobs;
        let has_others = jobs.len() > 1;
        let Some(job) = jobs.front_mut() else { return };
        let cause = failure.diagnostic();
        let (before, since) = job.obstacle.take().map(|it| (it.cause, it.since)).unzip();
        if before.as_ref() != Some(&cause) {
            if failure.is_about_access() {
                warn!(
                    failure.code(),
                    "the incremental snapshot of {} is waiting: {cause}", job.table
                );
            } else {
                info!(
                    "the incremental snapshot of {} is waiting: {cause}",
                    job.table
                );
            }
        }
        job.obstacle = Some(JobObstacle {
            cause,
            code: failure.code(),
            since: since.unwrap_or_else(Instant::now),
            step,
        });
        if has_others && job.scan.rows == 0 {
            job.scan.suspend();
            jobs.move_front_to_back();
            self.stream.uncommitted.scan = None;
            self.checkpoints.is_dirty = true;
        }
        // Blocked tables must not delay the next group of automatic snapshots.
        if let Some(captured) = self.catalog.listed.clone() {
            self.queue_automatic(&captured);
        }
        self.report();
    }
}
