//! A task: one member of the consumer group with one database connection.
//!
//! This file has the main loop and its retries, `offsets` keeps the database, consumer and topics
//! consistent, `batches` applies records, `foreign_keys` has them wait for their parents, `merges` for
//! their key's earlier records, and `dead_letters` handles the rejected ones. While the database is
//! unavailable, the task stays in the consumer group with its partitions paused.

mod batches;
mod dead_letters;
mod first_start;
mod foreign_keys;
mod merges;
mod offsets;
mod warnings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tracing::{debug, info};

use super::Context;
use super::apply::bisector::RollbackBudget;
use super::apply::leftovers;
use super::apply::read_model::{Fenced, ReadModel};
use super::apply::row_security;
use super::consume::assignment::Assignment;
use super::consume::group::Group;
use super::dlq::writer::DlqWriter;
use super::monitor::progress::Progress;
use super::position::store;
use crate::common::error::{Class, Failure};
use crate::common::log::{CodedMessage, LogCode, warn};
use crate::kafka::is_refusal;
use crate::observability::State;
use crate::outbound::backoff::Backoff;
use crate::outbound::traces::{Operation, Tracer};
use crate::postgres::{Transactional, sqlstate};
use merges::Merge;

/// The poll timeout, which also bounds how long a stop request goes unnoticed.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// How long to retry when tables, functions or privileges disappear, as they do during a restore.
const SCHEMA_GRACE: Duration = Duration::from_secs(15);

/// Fires at most once in its period.
struct Interval {
    period: Duration,
    next: Instant,
}

impl Interval {
    fn new(period: Duration) -> Self {
        Self {
            period,
            next: Instant::now(),
        }
    }

    fn is_due(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.next;
        if is_due {
            self.next = now + self.period;
        }
        is_due
    }
}

/// One consumer and one database connection, run on a thread of their own.
pub(super) struct Task {
    context: Context,
    /// The task's index, from 0 to `tasks.max` - 1.
    number: usize,
    progress: Progress,
    runtime: Runtime,
    backoff: Backoff,
    read_model: Option<ReadModel>,
    dlq_writer: Option<DlqWriter>,
    /// `None`: traces are off.
    tracer: Option<Tracer>,
    has_connected: bool,
    /// The consumer group has rejected the last repeated commit, and that was logged.
    is_commit_failing: bool,
    /// Since when the database has lacked something that the statements need.
    schema_error_since: Option<Instant>,
    /// The maximum number of records in the next batch.
    batch_limit: usize,
    /// Shared by all partitions and batches, since the cause of poison usually is too.
    rollback_budget: RollbackBudget,
    /// The last batch had a record of a blocked key.
    meets_blocks: bool,
    /// By topic. They outlast a rebalance, which a growth always causes.
    merges: BTreeMap<String, Merge>,
    /// The task has not started all its partitions since it began or was paused.
    is_starting: bool,
    resolve_timer: Interval,
    commit_timer: Interval,
    check_timer: Interval,
    report_timer: Interval,
    catalog_timer: Interval,
    /// When a task that waits in a merge reads the offsets of the other tasks.
    merge_timer: Interval,
}

impl Task {
    pub(super) fn new(
        context: Context,
        number: usize,
        progress: Progress,
    ) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::internal("start a task's runtime").caused_by(error))?;
        Ok(Self {
            backoff: Backoff::new(context.sink.errors.clone()),
            tracer: Tracer::new(Operation::Process, context.sink.group()),
            batch_limit: batches::small_batch_size(&context.sink),
            rollback_budget: RollbackBudget::new(batches::small_batch_size(&context.sink)),
            context,
            number,
            progress,
            runtime,
            read_model: None,
            dlq_writer: None,
            has_connected: false,
            is_commit_failing: false,
            schema_error_since: None,
            meets_blocks: false,
            merges: BTreeMap::new(),
            is_starting: true,
            resolve_timer: Interval::new(POLL_TIMEOUT),
            commit_timer: Interval::new(Duration::from_secs(1)),
            check_timer: Interval::new(Duration::from_secs(2)),
            report_timer: Interval::new(POLL_TIMEOUT),
            catalog_timer: Interval::new(Duration::from_secs(10)),
            merge_timer: Interval::new(Duration::from_millis(100)),
        })
    }

    /// Consumes and applies records, replacing the consumer when necessary, until the task is
    /// stopped or an error needs an operator. Blocks.
    pub(super) fn run(mut self) -> Result<(), Failure> {
        while !self.is_stopping() {
            self.context.refresh();
            let joined = Group::join(
                &self.context.sink,
                self.number,
                self.context.credentials.kafka.clone(),
            );
            let consumed = joined.and_then(|group| {
                let consumed = self.consume(&mut Assignment::new(
                    &group,
                    &Arc::clone(&self.context.sink),
                ));
                let consumed = consumed.map_err(|failure| retry_if_throttled(failure, &group));
                group.leave(self.context.worker.shutdown_timeout);
                consumed
            });
            if let Err(failure) = consumed {
                let until = self.schedule_retry(failure)?;
                while !self.is_stopping() && Instant::now() < until && !self.context.refresh() {
                    std::thread::sleep(POLL_TIMEOUT.min(until - Instant::now()));
                }
            }
        }
        Ok(())
    }

    /// Consumes and applies records until the task is stopped or the consumer must be replaced.
    fn consume(&mut self, assignment: &mut Assignment<'_>) -> Result<(), Failure> {
        while !self.is_stopping() && !assignment.group.needs_replacement() {
            if self.context.control.is_paused() {
                self.wait_while_paused(assignment)?;
                continue;
            }
            match self.step(assignment) {
                Ok(()) => {}
                Err(failure) if assignment.group.needs_replacement() => return Err(failure),
                Err(failure) if failure.is_caused_by::<Fenced>() => {
                    info!("{failure}; reading them again");
                    assignment.suspend()?;
                }
                Err(failure) => self.back_off(assignment, failure)?,
            }
            self.report(assignment);
        }
        if let Err(failure) = self.store_skipped_offsets(assignment) {
            debug!("store the last offsets: {failure}");
        }
        Ok(())
    }

    /// One iteration of the main loop: connects if necessary, starts newly assigned partitions,
    /// fetches and applies a batch, and runs the periodic commit and checks.
    fn step(&mut self, assignment: &mut Assignment<'_>) -> Result<(), Failure> {
        if self.read_model.is_none() {
            self.connect()?;
        }
        if self.number == 0 && self.catalog_timer.is_due() {
            self.warn_of_unlogged_tables()?;
        }
        assignment.group.subscribe()?;
        if assignment.waits_for_schema() {
            self.block_on(assignment.fetch_schemas_and_buffer(&self.context.sink))
                .map_err(Failure::once_worked)?;
        }
        self.start_unresolved(assignment)?;
        self.limit_merged_topics(assignment)?;
        // Each check applies one batch of repaired events, so a quiet topic must not delay the next check.
        let until_check = self
            .check_timer
            .next
            .saturating_duration_since(Instant::now());
        assignment.fill(self.batch_limit, POLL_TIMEOUT.min(until_check))?;
        if self.context.control.is_paused() {
            return Ok(());
        }
        self.apply_buffered(assignment)?;
        if self.commit_timer.is_due() {
            self.store_skipped_offsets(assignment)?;
            self.commit(assignment);
        }
        if self.check_timer.is_due() {
            self.run_periodic_checks(assignment)?;
        }
        Ok(())
    }

    /// Pauses all partitions and stays in the consumer group until the connector is resumed or
    /// stopped.
    fn wait_while_paused(&mut self, assignment: &mut Assignment<'_>) -> Result<(), Failure> {
        assignment.suspend()?;
        self.merges.clear();
        self.is_starting = true;
        while self.context.control.is_paused() && !self.is_stopping() {
            self.context.telemetry.state(State::Paused);
            self.idle(assignment, POLL_TIMEOUT)?;
        }
        self.context.telemetry.state(State::Streaming);
        Ok(())
    }

    /// Polls once with all partitions paused, to stay in the consumer group.
    fn idle(&mut self, assignment: &mut Assignment<'_>, timeout: Duration) -> Result<(), Failure> {
        if self.commit_timer.is_due() {
            self.commit(assignment);
        }
        assignment.poll(timeout)?;
        self.report(assignment);
        Ok(())
    }

    fn report(&mut self, assignment: &Assignment<'_>) {
        if self.report_timer.is_due() {
            self.report_now(assignment);
        }
    }

    /// Publishes the task's partitions, consumer error and group membership to its `Progress`.
    fn report_now(&self, assignment: &Assignment<'_>) {
        if std::mem::take(&mut assignment.group.state().was_assigned) {
            self.context.telemetry.assigned();
        }
        let mut report = self.progress.get();
        report.partitions = assignment.report();
        report.consumer_error = assignment.group.recent_error();
        report.unjoined_since = if assignment.group.state().is_joined {
            None
        } else {
            report.unjoined_since.or_else(|| Some(Instant::now()))
        };
    }

    /// Connects to the read model's database. The first connection also runs the startup checks.
    fn connect(&mut self) -> Result<(), Failure> {
        self.context.refresh();
        let sink = Arc::clone(&self.context.sink);
        let opened = self.block_on(ReadModel::open(&sink));
        let read_model = self.context.credentials.postgres.record_attempt(opened)?;
        if self.has_connected {
            self.context.telemetry.reconnected();
        } else {
            self.block_on(crate::registry::verify_access(&sink.converters))?;
            self.warn_of_changed_id_header(read_model.db())?;
            self.record_start(&read_model)?;
        }
        self.reconcile_blocks(&read_model)?;
        self.block_on(leftovers::require_repaired(read_model.db(), &sink))?;
        self.read_model = Some(read_model);
        self.has_connected = true;
        self.batch_limit = batches::small_batch_size(&sink);
        info!(task = self.number, "streaming");
        self.context.telemetry.state(State::Streaming);
        Ok(())
    }

    fn read_model(&self) -> Result<&ReadModel, Failure> {
        self.read_model.as_ref().ok_or_else(|| {
            Failure::retriable("not connected to the database").coded(LogCode::PostgresUnreachable)
        })
    }

    /// Clears the reported error and resets the backoff after a success.
    fn clear_error(&mut self) {
        self.progress.get().error = None;
        self.schema_error_since = None;
        if self.backoff.attempts() > 0 {
            self.backoff.reset();
        }
    }

    /// Reports `failure` and waits for the next attempt while staying in the consumer group.
    /// Returns the failure if it is not to be retried.
    fn back_off(
        &mut self,
        assignment: &mut Assignment<'_>,
        failure: Failure,
    ) -> Result<(), Failure> {
        let was_reachable = self
            .read_model
            .take()
            .is_some_and(|it| !self.runtime.block_on(it.is_closed()))
            || row_security::is_cause_of(&failure);
        let until = self.schedule_retry(failure)?;
        assignment.suspend()?;
        while !self.is_stopping() && Instant::now() < until {
            self.idle(assignment, POLL_TIMEOUT.min(until - Instant::now()))?;
            // Stop waiting as soon as an unreachable database accepts connections again.
            if self.backoff.attempts() > 1 && !was_reachable && self.connect().is_ok() {
                break;
            }
        }
        Ok(())
    }

    /// Reports a retriable failure and returns the time of the next attempt. Returns the failure if
    /// it is permanent or the retries are exhausted.
    fn schedule_retry(&mut self, failure: Failure) -> Result<Instant, Failure> {
        // Row-level security is fixed in the database, so the sink waits for that, also at its start.
        let failure = if row_security::is_cause_of(&failure) {
            failure.once_worked()
        } else {
            self.retry_if_restoring(self.retry_if_pooler_unavailable(failure))
        };
        if failure.class() != Class::Retriable {
            return Err(failure);
        }
        if self.is_stopping() {
            return Ok(Instant::now());
        }
        let Some(wait) = self.backoff.next() else {
            return Err(failure);
        };
        let attempt = self.backoff.attempts();
        let error = failure.to_string();
        if self.backoff.is_news(&failure) {
            warn!(failure.code(), %error, attempt, "interrupted, will try again");
        } else {
            debug!(%error, attempt, "interrupted again");
        }
        self.read_model = None;
        self.progress.get().error = Some(CodedMessage::from(&failure));
        let telemetry = &self.context.telemetry;
        telemetry.error(failure.class());
        telemetry.retry();
        telemetry.retrying(&failure, attempt, wait);
        Ok(Instant::now() + wait)
    }

    /// Makes PgBouncer's "server unavailable" errors retriable. PgBouncer reports them with the
    /// SQLSTATE that it uses for wrong credentials.
    fn retry_if_pooler_unavailable(&self, failure: Failure) -> Failure {
        const UNAVAILABLE: [&str; 6] = [
            "_timeout",
            "server conn",
            "server login",
            "cannot connect",
            "no more connections",
            "database system is",
        ];
        let text = failure.to_string();
        let is_transient =
            self.has_connected || UNAVAILABLE.iter().any(|words| text.contains(words));
        match sqlstate(&failure) {
            Some("08P01") if is_transient => failure.once_worked(),
            _ => failure,
        }
    }

    /// Makes an error about a missing object or privilege retriable while `pg_restore` runs, or for
    /// `SCHEMA_GRACE` if the task has connected before. A restore drops and recreates objects.
    fn retry_if_restoring(&mut self, failure: Failure) -> Failure {
        // Undefined table, function, type or schema; no unique index; no privilege; database dropped.
        const MISSING: [&str; 7] = [
            "42P01", "42883", "42704", "3F000", "42P10", "42501", "57P04",
        ];
        if failure.class() != Class::Config
            || !sqlstate(&failure).is_some_and(|code| MISSING.contains(&code))
        {
            return failure;
        }
        let restoring = self.block_on(async {
            let db = Transactional::connect(&self.context.sink.database, "sink").await?;
            store::ensure_no_restore_running(&db).await
        });
        if let Some(restoring) = restoring.err().filter(|it| it.class() == Class::Retriable) {
            self.schema_error_since = None;
            return restoring;
        }
        // The restore may have ended between the error and that check.
        let has_worked =
            self.has_connected || self.block_on(ReadModel::open(&self.context.sink)).is_ok();
        let since = self.schema_error_since.get_or_insert_with(Instant::now);
        if has_worked && since.elapsed() < SCHEMA_GRACE {
            Failure::of(Class::Retriable, failure.diagnostic()).coded_like(&failure)
        } else {
            failure
        }
    }

    fn is_stopping(&self) -> bool {
        self.context.control.stop.is_cancelled()
    }

    /// Runs `work`, and abandons it when a shutdown times out.
    fn block_on<T, E: From<Failure>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let overdue = async {
            self.context.control.stop.cancelled().await;
            tokio::time::sleep(self.context.worker.shutdown_timeout).await;
        };
        self.progress.get().querying_since = Some(Instant::now());
        let done = self.runtime.block_on(async {
            tokio::select! {
                done = work => done,
                () = overdue => Err(Failure::retriable("shutdown timed out").into()),
            }
        });
        self.progress.get().querying_since = None;
        done
    }
}

/// Makes an access failure retriable if the broker is only throttling connections. Only the text of
/// the client's error distinguishes that from wrong credentials.
fn retry_if_throttled(failure: Failure, group: &Group) -> Failure {
    match group.recent_error() {
        Some(error) if failure.is_about_access() && is_refusal(&error.text()) => {
            Failure::retriable("connect to Kafka")
                .caused_by(error.diagnostic)
                .coded(LogCode::KafkaUnreachable)
        }
        _ => failure,
    }
}
