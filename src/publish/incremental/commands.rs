//! Chooses the reader's next command, and applies its answers to the queue.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

use super::queue::wholly_requested;
use super::{Active, Asked, IncrementalSnapshots};
use crate::common::error::Failure;
use crate::common::log::warn;
use crate::observability::{ConcernKind, SnapshotPhase};
use crate::records::{delete_refusal, shares_keys};
use crate::source::incremental::{
    Answer, CapturedTables, Command, Plan, Wanted, Window, is_transient,
};

/// The pause after a query that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl IncrementalSnapshots {
    /// Sends the next command, if there is one and the reader is free.
    pub(super) fn ask(&mut self) {
        if self.asked.is_some() || self.retry_at.is_some() {
            return;
        }
        let (command, asked) = if std::mem::take(&mut self.must_list) || self.has_requests() {
            let signals = self.queue.work.signals.len();
            let calls = self.calls.len();
            self.begin_listing();
            let known = self.queue.known_tables.clone();
            (
                Some(Command::List { known }),
                Asked::Tables { signals, calls },
            )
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
        if self.paused_until.is_some() || self.deletions.is_running() {
            return None;
        }
        let job = self.queue.work.jobs.front()?;
        if let Some(active) = &mut self.active {
            let range = job.scan.next_range().filter(|_| active.window.is_none())?;
            if let Some(mut must_see) = self.streamed.since(active.unproven) {
                // A standby streams only what it has replayed.
                must_see.retain(|_| !active.plan.is_standby);
                must_see.extend(&active.writers);
                active.window = Some(Window::open(active.plan.key_positions.clone()));
                active.latest_keys = job.scan.has_reached_end.then(watch::Sender::default);
                let plan = Arc::clone(&active.plan);
                return Some(Command::Read {
                    plan,
                    range,
                    must_see,
                    latest_keys: active.latest_keys.as_ref().map(watch::Sender::subscribe),
                });
            }
        }
        self.active = None;
        let tables = self.listed.as_ref().map_or(&[][..], |it| &it.tables);
        Some(Command::Plan {
            table: job.current_table(tables),
            wanted: job.wanted.clone(),
        })
    }

    /// Forgets the plan and the window of the first job.
    pub(super) fn deactivate(&mut self) {
        self.active = None;
        if matches!(self.asked, Some(Asked::ForJob(_))) {
            self.asked = Some(Asked::Nothing);
        }
    }

    /// Ends the first job.
    pub(super) fn end_job(&mut self, state: SnapshotPhase, cause: Option<&str>) {
        self.queue.end(0, state, cause);
        self.deactivate();
        self.uncommitted.scan = None;
        self.is_dirty = true;
        if let Some(captured) = self.listed.clone() {
            self.queue_automatic(&captured);
        }
    }

    pub(super) fn on_answer(&mut self, answer: Result<Answer, Failure>) {
        match (self.asked.take(), answer) {
            (Some(Asked::Tables { signals, calls }), Ok(Answer::Tables(tables, next_xid))) => {
                self.listing_warning.log_if_new(Ok(()));
                self.on_tables(&tables, next_xid, (signals, calls));
                self.listed = Some(tables);
            }
            (Some(Asked::Tables { .. }), Err(failure)) => {
                // A lost server is the stream's to report.
                if self.has_requests() || !is_transient(&failure) {
                    self.listing_warning
                        .log_if_new(Err(failure.within("list the tables for snapshots")));
                }
                self.must_list = true;
                self.retry_at = Some(Instant::now() + RETRY_DELAY);
            }
            (Some(Asked::ForJob(unproven)), Ok(Answer::Plan(plan))) => self.on_plan(plan, unproven),
            (Some(Asked::ForJob(unproven)), Ok(Answer::Chunk(chunk))) => {
                if let Some(active) = &mut self.active
                    && let Some(window) = &mut active.window
                {
                    window.on_chunk(chunk);
                    active.writers = Vec::new();
                    active.unproven = unproven;
                }
            }
            (Some(Asked::ForJob(_)), Ok(_)) => {
                self.active = None;
                self.must_list = true;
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
        captured: &CapturedTables,
        next_xid: u32,
        (signals, calls): (usize, usize),
    ) {
        let tables = &captured.tables;
        let requests = self.calls[..calls].iter().map(|(request, _)| request);
        let requests = requests.chain(&self.queue.work.signals[..signals]);
        let requested = wholly_requested(requests, tables);
        let discovery = self.queue.discover(&self.connector, captured, &requested);
        self.telemetry
            .set_concerns(ConcernKind::WithheldSnapshot, discovery.withheld);
        self.telemetry
            .set_concerns(ConcernKind::UnsentPartition, discovery.unsent_partitions);
        if discovery.has_other_tables || self.listed.is_none() {
            self.streamed.distrust_before(next_xid);
        }
        self.queue.work.rewrites.end_listing(captured.newest_oid);
        for _ in 0..discovery.late_tables {
            self.telemetry.late_table();
        }
        for signal in Vec::from_iter(self.queue.work.signals.drain(..signals)) {
            self.queue.apply(&signal, tables).log_for_signal();
        }
        for (request, reply) in Vec::from_iter(self.calls.drain(..calls)) {
            let receipt = self.queue.apply(&request, tables).into_receipt();
            self.receipts.push((u64::MAX, reply, receipt));
        }
        self.follow_marks(captured, &discovery.migrated);
        // Only the first job ever has a key, so this one is new or has started over.
        if self
            .queue
            .work
            .jobs
            .front()
            .is_none_or(|job| job.scan.key.is_empty())
        {
            self.active = None;
            self.uncommitted.scan = None;
        }
        if discovery.late_tables > 0 || discovery.has_obsolete_snapshots || signals > 0 || calls > 0
        {
            self.queued_in = u64::MAX;
            self.is_dirty = true;
        }
        self.is_dirty |= discovery.must_be_stored;
    }

    /// Why the first job may no longer delete its named keys. The configuration may have changed, too.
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
        let tables = self.listed.as_ref().map_or(&[][..], |it| &it.tables);
        if terms.ignores_siblings && shares_keys(&self.connector, plan, tables) {
            return Some(
                "another table now shares its topic and its keys; name the keys again".to_owned(),
            );
        }
        delete_refusal(&self.connector, plan, &plan.unrelated(tables))
    }

    fn on_plan(&mut self, plan: Arc<Plan>, unproven: u64) {
        if let Some(cause) = self.key_refusal(&plan) {
            return self.end_job(SnapshotPhase::Failed, Some(&cause));
        }
        let Some(job) = self.queue.work.jobs.front_mut() else {
            return;
        };
        job.oid = plan.oid;
        if !job.scan.use_key(&plan.key, &plan.order) {
            self.uncommitted.scan = None;
            self.is_dirty = true;
        }
        // A standby does not know who writes to the table, only which transactions have ended.
        let writers = if plan.is_standby {
            Vec::from_iter(self.streamed.floor().map(|floor| floor.wrapping_sub(1)))
        } else {
            plan.writers
                .iter()
                .copied()
                .filter(|xid| !self.streamed.is_ahead(*xid))
                .collect()
        };
        self.active = Some(Active {
            plan,
            writers,
            unproven,
            window: None,
            latest_keys: None,
            is_bound: false,
        });
    }

    /// Tries again later. A job that has published nothing lets the others go first.
    pub(super) fn postpone(&mut self, failure: &Failure) {
        self.active = None;
        self.retry_at = Some(Instant::now() + RETRY_DELAY);
        let jobs = &mut self.queue.work.jobs;
        let has_others = jobs.len() > 1;
        let Some(job) = jobs.front_mut() else { return };
        let cause = failure.to_string();
        let (before, since) = job.obstacle.take().unzip();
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
        job.obstacle = Some((cause, since.unwrap_or_else(Instant::now)));
        if has_others && job.scan.rows == 0 {
            job.scan.suspend();
            jobs.rotate_left(1);
            self.uncommitted.scan = None;
            self.is_dirty = true;
        }
        self.report();
    }
}
