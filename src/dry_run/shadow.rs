//! `walpost shadow`: compares the records that we would produce with the live connector's.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::causes::Cause;
use super::checks::RecordChecks;
use super::omitted::OmittedTables;
use super::pairing::Pairing;
use super::report::Report;
use super::topics::Topics;
use super::{Prediction, Router, changes, live, setup};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::Worker;
use crate::config::internal::{Config, SourceConnector};
use crate::records::route_table;
use crate::source::row::Event;
use crate::source::{Server, TemporaryStream};

/// Events or records that one side reads before it is the other's turn.
pub(super) const BURST: usize = 2_000;
pub(super) const WAL_PAGE: u64 = 8192;
pub(super) const IDLE: Duration = Duration::from_millis(10);
pub(super) const TICK: Duration = Duration::from_millis(100);
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A live connector that has delivered nothing for this long is not waited for.
pub(super) const STALLED: Duration = Duration::from_secs(5);

/// A side that has been silent for this long has nothing more for now.
pub(super) const QUIET: Duration = Duration::from_secs(2);

/// The grace time after Ctrl-C.
pub(super) const INTERRUPTED_GRACE: Duration = Duration::from_secs(5);

/// A topic that returns no record for this long cannot be read.
pub(super) const UNREADABLE: Duration = Duration::from_secs(10);

/// The options of `walpost shadow`.
#[derive(Debug, Clone)]
pub struct ShadowRequest {
    /// End the window after this time.
    pub duration: Option<Duration>,
    /// End the window after this many events.
    pub events: Option<u64>,
    /// How long to wait for the live connector after the window.
    pub grace: Duration,
    /// Include a pair of records for each cause.
    pub show_values: bool,
    /// Report as JSON.
    pub json: bool,
}

/// Compares until the window ends or `stop` is cancelled, passes the report to `output`, and
/// returns the exit code.
///
/// # Errors
/// `run` would not start, or Postgres or Kafka cannot be read. What was compared until then is still reported.
pub(crate) async fn shadow(
    config: &Config,
    request: &ShadowRequest,
    stop: &CancellationToken,
    output: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let connector = config.single_source("shadow")?;
    let router = Router::connect(connector, "shadow", Duration::from_secs(10)).await?;
    let worker = &config.worker;
    let (report, outcome) = match connector.change_events {
        Some(_) => Box::pin(changes::compare(worker, connector, router, request, stop)).await?,
        None => Box::pin(compare_outbox(worker, connector, router, request, stop)).await?,
    };
    output(&if request.json {
        report.json()
    } else {
        report.text()
    })?;
    match outcome {
        Err(failure) if report.has_findings() => {
            tracing::error!(error = %failure, "the comparison ended early")
        }
        other => other?,
    }
    Ok(report.exit_code())
}

/// What was compared, and whether the comparison reached its end.
pub(super) type Compared = (Report, Result<(), Failure>);

async fn compare_outbox(
    worker: &Worker,
    connector: &SourceConnector,
    router: Router,
    request: &ShadowRequest,
    stop: &CancellationToken,
) -> Result<Compared, Failure> {
    let mut run = Run {
        // Before the slot exists, so that no record of the window precedes the start offsets.
        topics: Topics::open(connector)?,
        pairing: Pairing::new(connector, request.show_values),
        checks: RecordChecks::open(worker, connector)?,
        connector,
        router,
        request,
        events: 0,
        position: None,
        awaits_commit: false,
        worker,
        omits_stored_table: false,
        ticked: Instant::now(),
        logged: Instant::now(),
    };
    let compared = stop.run_until_cancelled(run.compare()).await;
    let outcome = match compared {
        Some(Err(failure)) if run.events == 0 => return Err(failure),
        Some(Err(failure)) => Err(failure),
        Some(Ok(())) => run.finish(Duration::ZERO).await,
        None => run.finish(request.grace.min(INTERRUPTED_GRACE)).await,
    };
    // After a failure, an unpaired event may well be in Kafka.
    let report = run.pairing.finish(if outcome.is_ok() {
        request.grace
    } else {
        Duration::MAX
    });
    Ok((report, outcome))
}

struct Run<'a> {
    request: &'a ShadowRequest,
    connector: &'a SourceConnector,
    worker: &'a Worker,
    /// The report already names tables of the stored offset that the file omits.
    omits_stored_table: bool,
    router: Router,
    checks: RecordChecks,
    topics: Topics,
    pairing: Pairing,
    /// Read from the slot.
    events: u64,
    /// The commit of the newest event.
    position: Option<Lsn>,
    /// That commit has not been read yet.
    awaits_commit: bool,
    ticked: Instant,
    logged: Instant,
}

impl Run<'_> {
    async fn compare(&mut self) -> Result<(), Failure> {
        let session = &self.router.session;
        let worker = self.worker;
        let connector = self.connector;
        let report = &mut self.pairing.report;
        let (omitted, has_lost) = setup::compare(session, worker, connector, report).await?;
        self.omits_stored_table = has_lost;
        let also = Some(omitted.streamed());
        let following = connector.following(omitted.renamed.clone());
        self.router.omitted = omitted;
        let stream =
            TemporaryStream::open(session, &following, route_table, "shadow", also).await?;
        self.window(stream).await?;
        info!(
            waiting = self.pairing.waiting_events(),
            "the window has ended and the slot is released"
        );
        self.wait_for_live(self.request.grace).await?;
        // Debezium confirms its slot only once a minute. After the grace time, having read an event is enough.
        self.confirm(true).await
    }

    async fn wait_for_live(&mut self, grace: Duration) -> Result<(), Failure> {
        let ended = Instant::now();
        while (self.pairing.waiting_events() > 0 || self.pairing.has_unconfirmed())
            && ended.elapsed() < grace
        {
            if self.tick()? {
                self.confirm(false).await?;
            }
            self.read_only_kafka().await?;
        }
        Ok(())
    }

    /// Asks whether the live connector has passed the events that walpost would not publish.
    async fn confirm(&mut self, reading_counts: bool) -> Result<(), Failure> {
        if self.pairing.has_unconfirmed() && std::mem::take(&mut self.awaits_commit) {
            self.position = Some(Server::new(&self.router.session).flushed_position().await?);
        }
        if let Some(position) = self.position.filter(|_| self.pairing.has_unconfirmed()) {
            let [confirmed, read] = live::positions(&self.router.session, self.connector).await?;
            if confirmed.max(read.filter(|_| reading_counts)) >= Some(position) {
                self.pairing.confirm();
            }
        }
        Ok(())
    }

    /// Reads both sides. The slot is dropped at the end.
    async fn window(&mut self, mut stream: TemporaryStream) -> Result<(), Failure> {
        let opened = Instant::now();
        let mut end = None::<Lsn>;
        let mut last_read = opened;
        while !self.has_enough() {
            let before = self.events;
            self.read_slot(&mut stream).await?;
            let idle = if self.read_kafka()? {
                Duration::ZERO
            } else {
                IDLE
            };
            if self.events > before || self.waits_for_room() {
                last_read = Instant::now();
            }
            if self.waits_for_room() {
                stream.keep_alive().await?;
                sleep(idle).await;
            } else {
                stream.fill(idle).await?;
            }
            // Lets the runtime see a signal while both sides are busy.
            tokio::task::yield_now().await;
            if self.tick()? && self.pairing.has_waiting_records() {
                let server = Server::new(&self.router.session).flushed_position().await?;
                self.pairing
                    .settle(Some((stream.position(), server)), &mut self.topics);
            }
            match end {
                Some(end) if stream.position() >= end => break,
                // At a page boundary the position can lie inside a WAL record, which the slot does not reach.
                Some(end)
                    if end.as_u64().is_multiple_of(WAL_PAGE) && last_read.elapsed() > QUIET =>
                {
                    break;
                }
                None if self
                    .request
                    .duration
                    .is_some_and(|limit| opened.elapsed() >= limit) =>
                {
                    end = Some(Server::new(&self.router.session).flushed_position().await?);
                    last_read = Instant::now();
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn has_enough(&self) -> bool {
        self.request
            .events
            .is_some_and(|limit| self.events >= limit)
    }

    /// At the memory limit we keep pace with a live connector that is working: its own slot retains
    /// that WAL anyway. If it stalls, we read on and count what cannot be compared.
    fn waits_for_room(&self) -> bool {
        !self.pairing.has_room_for_events() && self.pairing.progressed.elapsed() < STALLED
    }

    async fn read_slot(&mut self, stream: &mut TemporaryStream) -> Result<(), Failure> {
        for _ in 0..BURST {
            if self.has_enough() || self.waits_for_room() {
                break;
            }
            let Some((event, details)) = stream.next_with_details()? else {
                break;
            };
            if let Event::Commit(point) | Event::Idle(point) = &event
                && std::mem::take(&mut self.awaits_commit)
            {
                self.position = Some(point.lsn());
            }
            for prediction in self.router.route(event, &details).await? {
                self.awaits_commit = true;
                self.take(prediction).await?;
            }
        }
        Ok(())
    }

    async fn take(&mut self, prediction: Prediction) -> Result<(), Failure> {
        self.events += u64::from(!matches!(
            prediction,
            Prediction::Unread(_) | Prediction::Omitted(_)
        ));
        let mut rejection = match &prediction {
            Prediction::Publish(record, origin, _) => {
                self.checks.rejection(record, *origin, &self.topics).await
            }
            _ => Ok(None),
        };
        let poison = rejection.as_mut().ok().and_then(Option::take);
        // Also if the check has failed, so that the event counts as pending.
        self.pairing.event(
            poison.map_or(prediction, Prediction::Rejected),
            &mut self.topics,
        );
        rejection.map(drop)
    }

    /// Returns whether there were records.
    fn read_kafka(&mut self) -> Result<bool, Failure> {
        let Self {
            topics, pairing, ..
        } = self;
        let mut records = 0;
        while records < BURST
            && pairing.has_room_for_records()
            && let Some(live) = topics.poll(|record| pairing.fingerprint(record))?
        {
            pairing.record(live, false, topics);
            records += 1;
        }
        let mut searched = Vec::new();
        let limit = if pairing.has_room_for_records() {
            BURST
        } else {
            0
        };
        let has_searched = topics.search(limit, |record| {
            let live = pairing.fingerprint(record);
            let is_ours = pairing.misrouted(&live).is_some();
            if record.event_id().is_some() {
                searched.push(live);
            }
            is_ours
        });
        for live in searched {
            pairing.record(live, true, topics);
        }
        Ok(records > 0 || has_searched)
    }

    async fn read_only_kafka(&mut self) -> Result<bool, Failure> {
        let busy = self.read_kafka()?;
        self.pairing.settle(None, &mut self.topics);
        sleep(if busy { Duration::ZERO } else { IDLE }).await;
        Ok(busy)
    }

    /// Waits for `grace`, and reads what is in Kafka by then, so that our own lag hides no record.
    async fn finish(&mut self, grace: Duration) -> Result<(), Failure> {
        self.wait_for_live(grace).await?;
        info!("reading the remaining records");
        // The live connector's topics do not receive their records at the same instant.
        let settled = Instant::now() + QUIET;
        while (self.position.is_some() || self.awaits_commit) && Instant::now() < settled {
            self.tick()?;
            self.read_only_kafka().await?;
        }
        self.topics.close_window()?;
        let mut last_read = Instant::now();
        let mut unread = self.topics.unread();
        while !unread.is_empty() && last_read.elapsed() < UNREADABLE {
            if self.read_only_kafka().await? {
                last_read = Instant::now();
            }
            if self.tick()? {
                unread = self.topics.unread();
            }
        }
        self.pairing.settle(None, &mut self.topics);
        for topic in unread {
            let text = format!("topic {topic:?} could not be read to the end of the window");
            if self.topics.is_wanted(&topic) {
                return Err(Failure::retriable(text));
            }
            self.pairing.report.unchecked.push(text);
        }
        self.pairing
            .report
            .unchecked
            .extend(self.router.omitted.unchecked());
        if self.pairing.report.identical > 0 {
            self.find_new_omitted_tables().await?;
            let report = &mut self.pairing.report;
            setup::compare_other_topics(self.connector, &self.router, &self.topics, report).await;
            self.find_change_events().await?;
        }
        Ok(())
    }

    /// The live connector may have begun to read a table during the window.
    async fn find_new_omitted_tables(&mut self) -> Result<(), Failure> {
        if !self.omits_stored_table {
            let found = OmittedTables::find(&self.router.session, self.worker, self.connector);
            if let (_, Some(cause)) = Box::pin(found).await? {
                self.pairing.report.note(cause);
            }
        }
        Ok(())
    }

    async fn find_change_events(&mut self) -> Result<(), Failure> {
        let candidates = live::change_event_topics(&self.router.session, self.connector).await?;
        let mut topics = self.topics.written_by_others();
        topics.retain(|topic| candidates.contains(*topic));
        if !topics.is_empty() {
            self.pairing.report.note(Cause::new(
                format!("change events: only the live connector publishes to {topics:?}"),
                "set change.events=true to publish them too, extend the router's predicate, or capture these \
                 tables and messages with another connector",
            ));
        }
        Ok(())
    }

    /// Periodic work; returns whether it was due.
    fn tick(&mut self) -> Result<bool, Failure> {
        if self.ticked.elapsed() < TICK {
            return Ok(false);
        }
        self.topics.maintain()?;
        self.ticked = Instant::now();
        if self.logged.elapsed() >= PROGRESS_INTERVAL {
            self.logged = self.ticked;
            log_progress(
                &self.pairing.report,
                self.events,
                self.pairing.waiting_events(),
            );
        }
        Ok(true)
    }
}

pub(super) fn log_progress(report: &Report, events: u64, waiting: usize) {
    info!(
        events,
        identical = report.identical,
        different = report.different,
        waiting,
        not_compared = report.not_compared,
        "comparing"
    );
}
