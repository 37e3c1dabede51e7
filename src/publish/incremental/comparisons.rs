//! Starts the comparisons of the tables that [await one](crate::source::tables::KnownTables::awaits_comparison).
//!
//! A comparison is that of `walpost verify`, on a thread of its own. It only reads, so a pause, a shutdown or a restart
//! simply ends it, and the offset still has its tables. `repairs` acts on its result, after a new listing has shown
//! which tables are still as they were compared.
//!
//! One comparison runs at a time, and reads one table after another. Small tables share one, because each comparison
//! lists the whole catalog. A failure halves their number, until it has found its table. That table is retried a few
//! times if the failure is transient, and otherwise keeps the marks that it has. Nothing of this is a warning.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tracing::info;

use super::IncrementalSnapshots;
use super::jobs::Job;
use super::remedies::{QUIET, strategy};
use super::repairs::Repairs;
use crate::common::background;
use crate::common::control::Control;
use crate::common::error::{Class, Failure};
use crate::common::lsn::Lsn;
use crate::common::record::wall_clock_ms;
use crate::common::table::Oid;
use crate::config::{MigrationStrategy, SourceConnector, Worker};
use crate::postgres::SessionPermits;
use crate::publish::context::Context;
use crate::source::SessionFactory;
use crate::source::tables::CapturedTables;
use crate::verify::changes::{AutomaticFindings, Comparison, MAX_SUSPECTS};
use crate::verify::outbox::DUTY_CYCLE;

/// How long after a takeover the requests of the former process have arrived, or have been given up.
const TAKEOVER_DELAY_MS: i64 = 180_000;

/// The time between two comparisons, in which the offset gets the result of the first one or of its repair.
pub(super) const BETWEEN_COMPARISONS: Duration = Duration::from_secs(2);

/// How much of the duty cycle's pauses may be outstanding, so that a few small comparisons need not wait.
const MAX_OWED_PAUSE: Duration = Duration::from_secs(3_600);

/// How many tables share a comparison at most.
const MAX_TABLES: usize = 1_000;

/// The delay doubles each time, so these take about 40 minutes.
const MAX_RETRIES: u32 = 8;

pub(super) const NOT_COMPARED: &str = "the table was not compared with its topic";

pub(super) struct Comparisons {
    sessions: SessionFactory,
    control: Control,
    has_stood_by: Arc<AtomicBool>,
    /// When to look for tables that can be compared.
    pub(super) check_at: Option<Instant>,
    running: Option<Run>,
    /// When the pauses that the duty cycle owes would end.
    rested_at: Instant,
    max_tables: usize,
    /// The table that was chosen last. The next comparison begins after it, so that no table can starve the others.
    last_oid: Oid,
    /// By OID, how often a table's comparison has failed, and when it may be repeated.
    retries: BTreeMap<Oid, (u32, Instant)>,
    pub(super) repairs: Repairs,
}

struct Run {
    oids: BTreeSet<Oid>,
    receiver: oneshot::Receiver<Outcome>,
    outcome: Option<Outcome>,
    /// Whether a listing of the catalog began after the outcome had arrived.
    precedes_listing: bool,
    _thread: DropGuard,
}

struct Outcome {
    findings: Result<AutomaticFindings, Failure>,
    work_time: Duration,
}

impl Comparisons {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            sessions: context.session_factory(),
            control: context.control.clone(),
            has_stood_by: Arc::clone(&context.has_stood_by),
            check_at: None,
            running: None,
            rested_at: Instant::now(),
            max_tables: MAX_TABLES,
            last_oid: Oid::INVALID,
            retries: BTreeMap::new(),
            repairs: Repairs::default(),
        }
    }

    /// Waits until the running comparison has ended. Returns `None` at once if there is none. Cancel-safe.
    pub(super) async fn finished(&mut self) -> Option<()> {
        let run = self.running.as_mut().filter(|run| run.outcome.is_none())?;
        let outcome = (&mut run.receiver).await.unwrap_or_else(|_| Outcome {
            findings: Err(Failure::internal("the thread of the comparison has ended")),
            work_time: Duration::ZERO,
        });
        run.outcome = Some(outcome);
        Some(())
    }

    pub(super) fn begin_listing(&mut self) {
        if let Some(run) = &mut self.running {
            run.precedes_listing = run.outcome.is_some();
        }
    }

    /// The offset has the takeover now, so a later attempt of this process need not record it again.
    pub(super) fn on_stored(&self) {
        self.has_stood_by.store(false, Ordering::Relaxed);
    }

    /// Returns whether the table `oid` gets another try.
    pub(super) fn retry(&mut self, oid: Oid) -> bool {
        let now = Instant::now();
        let (count, retry_at) = self.retries.entry(oid).or_insert((0, now));
        *retry_at = now + QUIET * 2_u32.pow(*count);
        *count += 1;
        *count <= MAX_RETRIES
    }
}

impl IncrementalSnapshots {
    /// At the start of a stream, schedules the comparison of all tables if the former process may still deliver records.
    pub(super) fn follow_former_process(&mut self) {
        let doubts = &mut self.queue.known.doubts;
        let has_stopped = std::mem::take(&mut doubts.has_stopped);
        let may_deliver_late = !has_stopped
            && self.comparisons.has_stood_by.load(Ordering::Relaxed)
            && self.connector.delivery.exactly_once.is_none()
            && compares(&self.connector);
        if may_deliver_late {
            info!(
                "the former process has not stopped cleanly, so the tables will be compared with their topics"
            );
            doubts.takeover_due_ms = Some(wall_clock_ms() + takeover_delay_ms());
        }
        if has_stopped || may_deliver_late {
            self.store_marks();
        }
    }

    /// Tells the next process, through an offset at `at`, that Kafka has acknowledged every record of this one.
    pub(in crate::publish) fn record_clean_stop(&mut self, at: Lsn) {
        // The queue already counts the rest of that chunk as published.
        if self.is_publishing() {
            return;
        }
        self.queue.known.doubts.has_stopped = true;
        self.queue.is_known_outdated = true;
        self.checkpoint(at, false);
    }

    pub(super) fn pending_comparisons(&self) -> u64 {
        let known = &self.queue.known;
        if known.doubts.takeover_due_ms.is_some() {
            return self.catalog.tables().len() as u64;
        }
        known.awaiting_comparison().count() as u64
    }

    pub(super) fn schedule_comparisons(&mut self, delay: Duration) {
        let is_needed = self.comparisons.running.is_some() || self.pending_comparisons() > 0;
        if is_needed {
            let due = Instant::now() + delay;
            let check_at = &mut self.comparisons.check_at;
            *check_at = Some(check_at.map_or(due, |earlier| earlier.min(due)));
        }
    }

    pub(super) fn check_comparisons(&mut self) -> Result<(), Failure> {
        let comparisons = &mut self.comparisons;
        if comparisons.control.is_paused() {
            comparisons.running = None;
        } else if comparisons.running.is_none()
            && comparisons.repairs.tables.is_empty()
            && comparisons.rested_at <= Instant::now() + MAX_OWED_PAUSE
            && !self.remedies.is_in_burst()
            && let Some(captured) = self.catalog.listed.clone()
        {
            self.doubt_all_if_due(&captured);
            let oids = self.choose_tables(&captured);
            if !oids.is_empty() {
                self.start_comparison(oids)?;
            }
            self.report();
        }
        self.schedule_comparisons(QUIET);
        Ok(())
    }

    fn doubt_all_if_due(&mut self, captured: &CapturedTables) {
        let doubts = &mut self.queue.known.doubts;
        let due = doubts
            .takeover_due_ms
            .take_if(|due| *due <= wall_clock_ms());
        if due.is_some() {
            for table in captured
                .tables
                .iter()
                .filter(|table| table.has_change_events)
            {
                doubts.add(table.origin.oid);
            }
            self.store_marks();
        }
    }

    /// Returns the tables of the next comparison, and gives up those that cannot get one.
    fn choose_tables(&mut self, captured: &CapturedTables) -> BTreeSet<Oid> {
        let max_rows = max_rows(&self.connector);
        let mut row_counts: HashMap<Oid, u64> = HashMap::new();
        if compares(&self.connector) {
            row_counts.extend(captured.partitioned.iter().map(|root| (root.oid, 0)));
            for table in &captured.tables {
                let reason = if table.chunk_key.is_err() {
                    "it has no usable key"
                } else if table.row_count() > max_rows {
                    "it has more rows than migration.snapshot.max.rows"
                } else {
                    row_counts.insert(table.origin.oid, table.row_count());
                    continue;
                };
                if self.queue.known.awaits_comparison(table.origin.oid) {
                    info!(table = table.label, "{NOT_COMPARED}: {reason}");
                }
            }
        }
        let queued: HashSet<Oid> = self.queue.work.jobs.iter().flat_map(Job::oids).collect();
        let mut awaiting: Vec<Oid> = self.queue.known.awaiting_comparison().collect();
        awaiting.sort_by_key(|oid| *oid <= self.comparisons.last_oid);
        let now = Instant::now();
        let mut chosen = BTreeSet::new();
        // A comparison names only so many rows, and the tables should not compete for them.
        let mut room = max_rows.min(MAX_SUSPECTS as u64);
        for oid in awaiting {
            let Some(&rows) = row_counts.get(&oid) else {
                self.end_comparison(oid);
                continue;
            };
            let retry = self.comparisons.retries.get(&oid);
            if queued.contains(&oid)
                || self.is_snapshot_due(oid)
                || retry.is_some_and(|(_, retry_at)| *retry_at > now)
            {
                continue;
            }
            if chosen.len() == self.comparisons.max_tables || (rows > room && !chosen.is_empty()) {
                break;
            }
            room = room.saturating_sub(rows);
            chosen.insert(oid);
            self.comparisons.last_oid = oid;
        }
        chosen
    }

    fn start_comparison(&mut self, oids: BTreeSet<Oid>) -> Result<(), Failure> {
        for oid in self.queue.known.doubts.begin_comparison() {
            self.comparisons.repairs.forget(oid);
        }
        info!(tables = oids.len(), "comparing tables with their topics");
        let (worker, connector) = self.comparisons.sessions.with_credentials(&self.connector);
        let (sender, receiver) = oneshot::channel();
        let compared = oids.clone();
        let thread = background::spawn("compare", async move || {
            drop(sender.send(Box::pin(compare(&worker, &connector, compared)).await));
        })?;
        self.comparisons.running = Some(Run {
            oids,
            receiver,
            outcome: None,
            precedes_listing: false,
            _thread: thread,
        });
        Ok(())
    }

    /// Applies the outcome of a comparison that has ended before the `captured` tables were listed.
    pub(super) fn finish_comparison(&mut self, captured: &CapturedTables) {
        let comparisons = &mut self.comparisons;
        let Some(Run {
            oids,
            outcome: Some(outcome),
            ..
        }) = comparisons.running.take_if(|run| run.precedes_listing)
        else {
            return;
        };
        comparisons.rested_at =
            comparisons.rested_at.max(Instant::now()) + outcome.work_time * DUTY_CYCLE;
        match outcome.findings {
            Ok(findings) => {
                comparisons.max_tables = MAX_TABLES.min(comparisons.max_tables * 2);
                self.apply_findings(&oids, findings, captured);
            }
            Err(_) if oids.len() > 1 => comparisons.max_tables = oids.len() / 2,
            Err(failure) => {
                let is_transient =
                    failure.class() == Class::Retriable && !failure.is_about_rights();
                let labels = self.queue.known.published.labels();
                for oid in oids {
                    let will_retry = is_transient && self.comparisons.retry(oid);
                    let table = labels.get(&oid).map(String::as_str);
                    info!(table, will_retry, "{NOT_COMPARED}: {failure}");
                    if !will_retry {
                        self.end_comparison(oid);
                    }
                }
            }
        }
        self.schedule_comparisons(BETWEEN_COMPARISONS);
    }

    pub(super) fn end_comparison(&mut self, oid: Oid) {
        self.queue.known.doubts.end(oid);
        self.comparisons.retries.remove(&oid);
        self.comparisons.repairs.forget(oid);
        self.store_marks();
    }
}

async fn compare(worker: &Worker, connector: &SourceConnector, oids: BTreeSet<Oid>) -> Outcome {
    let permits = SessionPermits::of(&connector.database);
    let _slow_permit = permits.slow_verification().await;
    let _permit = permits.verification().await;
    let began = Instant::now();
    let (findings, waited) = match Comparison::open(worker, connector).await {
        Ok(mut comparison) => {
            let findings = comparison
                .compare_automatically(oids, max_rows(connector))
                .await;
            (findings, comparison.waited())
        }
        Err(failure) => (Err(failure), Duration::ZERO),
    };
    Outcome {
        findings,
        work_time: began.elapsed().saturating_sub(waited),
    }
}

pub(super) fn compares(connector: &SourceConnector) -> bool {
    strategy(connector) != MigrationStrategy::Log && max_rows(connector) > 0
}

fn max_rows(connector: &SourceConnector) -> u64 {
    let options = connector.change_events.as_ref();
    options.map_or(0, |options| options.migration_max_rows)
}

fn takeover_delay_ms() -> i64 {
    // A test cannot wait for minutes.
    #[cfg(debug_assertions)]
    if let Ok(Ok(delay)) = std::env::var("WALPOST_TAKEOVER_DELAY_MS").map(|text| text.parse()) {
        return delay;
    }
    TAKEOVER_DELAY_MS
}
