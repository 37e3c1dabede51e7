//! The marking thread: runs the statement batch by batch, and sweeps in between.
//!
//! If more than 4,096 rows are locked or rejected, the other rows of their batches stay unsent too.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::open_writers::OpenWriters;
use super::queue::{Batch, MarkQueue, Next, Step};
use super::session::{LEFT_UNSENT, MarkSession};
use super::sweep::{RowRange, Swept, sweep};
use super::{Ids, MarkerOptions, Target, oldest_unsent};
use crate::common::error::{Class, Failure};
use crate::common::log::{CodedMessage, LogCode};
use crate::postgres::{is_lock_conflict, sqlstate};

/// The delay after a failure of the statement, and the first delay after one of a sweep.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A sweep can read many rows and records, so its delay doubles up to this.
const MAX_SWEEP_DELAY: Duration = Duration::from_secs(60);

/// How often to look for a pending sweep or a shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// After a rejected row, a session of this age is replaced, in case the id column has changed its type.
const REPREPARE_AFTER: Duration = Duration::from_secs(10);

/// Returns once the queue is closed and nothing more can be marked.
pub(super) async fn run(options: &MarkerOptions, queue: &MarkQueue) {
    let mut statements = StatementRunner {
        options,
        queue,
        session: None,
    };
    tokio::select! {
        () = statements.run() => {}
        () = run_sweeps(options, queue) => {}
        () = oldest_unsent::watch(options, queue), if options.has_unsent_condition => {}
    }
}

struct StatementRunner<'a> {
    options: &'a MarkerOptions,
    queue: &'a MarkQueue,
    session: Option<MarkSession>,
}

impl StatementRunner<'_> {
    async fn run(&mut self) {
        loop {
            let (mut batch, target) = match self.queue.next_batch() {
                Next::Work(work) => work,
                Next::Wait(limit) => {
                    self.store_progress();
                    if self.queue.is_standby() {
                        self.session = None;
                    }
                    self.queue.wait_for_batch(limit).await;
                    continue;
                }
                Next::Finish => return,
            };
            let failure = match self.mark(&mut batch, &target).await {
                Ok(marked_rows) => {
                    self.queue.set_error(Step::Statement, None);
                    self.queue.finish_batch(marked_rows);
                    continue;
                }
                Err(failure) => failure,
            };
            self.session = None;
            self.queue
                .set_error(Step::Statement, Some(CodedMessage::from(&failure)));
            // Until the tables pass the check, an id may be that of another table's row.
            if failure.class() == Class::Config && sqlstate(&failure).is_none() {
                self.queue.sweep_instead(batch.since);
            } else {
                self.queue.put_back(batch);
            }
            self.queue.finish_batch(0);
            if self.queue.is_closed() {
                return;
            }
            back_off(self.queue, RETRY_DELAY).await;
        }
    }

    /// Returns the number of marked rows. Rows that cannot be marked yet go back into the queue.
    ///
    /// # Errors
    /// A failure that is not specific to some rows.
    async fn mark(&mut self, batch: &mut Batch, target: &Target) -> Result<u64, Failure> {
        let queue = self.queue;
        let session = self.session(batch, target).await?;
        if session.server_start_ms != batch.server_start_ms {
            queue.sweep_instead(batch.since);
            return Ok(0);
        }
        let invisible = session.take_invisible(&mut batch.ids).await?;
        if !invisible.is_empty() {
            queue.retry(batch.with_ids(invisible));
        }
        if batch.ids.is_empty() {
            return Ok(0);
        }
        let marking = async {
            let changed = session.mark(&batch.ids).await?;
            if session.has_left_unsent(&batch.ids, changed).await? {
                let error = CodedMessage::new(LogCode::MarkingIncomplete, LEFT_UNSENT);
                queue.set_error(Step::Verification, Some(error));
                if queue.is_closed() {
                    queue.give_up_sweep();
                } else {
                    queue.sweep_instead(batch.since);
                }
                return Ok(0);
            }
            Ok::<_, Failure>(changed)
        };
        let failure = match marking.await {
            Ok(changed) => return Ok(changed),
            Err(failure) => failure,
        };
        batch.error = match sqlstate(&failure) {
            Some(_) if is_lock_conflict(&failure) => None,
            // If the statement works without rows, one of the rows is the cause.
            Some(_) if session.mark(&Ids::default()).await.is_ok() => {
                self.session
                    .take_if(|session| session.opened.elapsed() > REPREPARE_AFTER);
                Some(failure.to_string())
            }
            _ => return Err(failure),
        };
        let ids = std::mem::take(&mut batch.ids);
        queue.bisect(batch.with_ids(ids));
        Ok(0)
    }

    /// The open session, or a new one if it does not fit the batch or the tables.
    async fn session(
        &mut self,
        batch: &Batch,
        target: &Target,
    ) -> Result<&mut MarkSession, Failure> {
        let tables_changed = self.queue.take_tables_changed();
        let is_usable = |session: &MarkSession| {
            let fits = [batch.server_start_ms, target.server_start_ms];
            !tables_changed && !session.is_closed() && fits.contains(&session.server_start_ms)
        };
        let session = match self.session.take().filter(is_usable) {
            Some(session) => session,
            None => {
                let sessions = &self.options.sessions;
                let (session, connector) = sessions.connect(&target.connector, "mark").await?;
                MarkSession::open(session, &connector).await?
            }
        };
        Ok(self.session.insert(session))
    }

    /// Without an unsent condition, stores with the offset where the next sweep has to begin.
    fn store_progress(&self) {
        if !self.options.has_unsent_condition
            && let Some(lsn) = self.queue.marked_through()
        {
            self.options.horizon.set_marked_through(lsn);
        }
    }
}

/// Runs each requested sweep. Never returns.
async fn run_sweeps(options: &MarkerOptions, queue: &MarkQueue) {
    let mut delay = RETRY_DELAY;
    let mut unfinished = None;
    let mut open_writers: Option<OpenWriters> = None;
    loop {
        sleep(POLL_INTERVAL).await;
        if let Some(writers) = &mut open_writers
            && writers.have_ended().await
        {
            open_writers = None;
            queue.sweep_instead(std::time::Instant::now());
            queue.set_awaits_commits(false);
        }
        if queue.has_failed_step() {
            back_off(queue, delay).await;
            delay = MAX_SWEEP_DELAY.min(delay * 2);
        } else if queue.is_complete() {
            delay = RETRY_DELAY;
        }
        let is_last_attempt = queue.is_closed();
        let Some(target) = queue.start_sweep() else {
            continue;
        };
        let (_, horizon) = options.horizon.current();
        let range = RowRange {
            from: horizon.marked_below,
            below: unfinished,
        };
        let sweeping = async {
            let (session, connector) = options.sessions.connect(&target.connector, "mark").await?;
            if open_writers.is_none() {
                open_writers = OpenWriters::find(&session, &connector).await?;
                queue.set_awaits_commits(open_writers.is_some());
            }
            sweep(&session, &connector, &horizon, range, queue.progress()).await
        };
        match sweeping.await {
            Ok(Swept {
                ids,
                server_start_ms,
                unfinished: below,
            }) => {
                // A statement that still fails sets its error again.
                for step in [Step::Statement, Step::Verification, Step::Sweep] {
                    queue.set_error(step, None);
                }
                // The rows after a range that took several sweeps need one more.
                let is_complete = below.is_none() && unfinished.is_none();
                unfinished = below;
                queue.finish_sweep(&ids, server_start_ms, is_complete);
            }
            Err(failure) => {
                let failure = failure.within("compare the unsent rows with Kafka");
                queue.set_error(Step::Sweep, Some(CodedMessage::from(&failure)));
                queue.finish_sweep(&Ids::default(), 0, false);
                if is_last_attempt {
                    queue.give_up_sweep();
                }
            }
        }
    }
}

/// Sleeps for `delay`, or until the failure is over or the connector stops.
async fn back_off(queue: &MarkQueue, delay: Duration) {
    let end = Instant::now() + delay;
    while Instant::now() < end && queue.has_failed_step() && !queue.is_closed() {
        sleep(POLL_INTERVAL).await;
    }
}
