//! `walpost shadow`: compares the records that we would produce with the live connector's.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::pairing::Pairing;
use super::topics::Topics;
use super::{Router, only_source};
use crate::config::{Config, SourceConnector};
use crate::error::Failure;
use crate::lsn::Lsn;
use crate::source::TemporaryStream;

/// Events or records that one side reads before it is the other's turn.
const BURST: usize = 2_000;
const WAL_PAGE: u64 = 8192;
const IDLE: Duration = Duration::from_millis(10);
const TICK: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A live connector that has delivered nothing for this long is not waited for.
const STALLED: Duration = Duration::from_secs(5);

/// A side that has been silent for this long has nothing more for now.
const QUIET: Duration = Duration::from_secs(2);

/// The options of [`shadow`].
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
/// Postgres or Kafka cannot be read. What was compared until then is still reported.
pub async fn shadow(
    config: &Config,
    request: &ShadowRequest,
    stop: &CancellationToken,
    output: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let connector = only_source(config, "shadow")?;
    let router = Router::connect(connector, "shadow", Duration::from_secs(10)).await?;
    let mut run = Run {
        // Before the slot exists, so that no record of the window precedes the start offsets.
        topics: Topics::open(connector)?,
        pairing: Pairing::new(connector, request.show_values),
        request,
        events: 0,
        ticked: Instant::now(),
        logged: Instant::now(),
    };
    let compared = stop
        .run_until_cancelled(run.compare(connector, router))
        .await;
    let outcome = match compared {
        Some(Err(failure)) if run.events == 0 => return Err(failure),
        Some(Err(failure)) => Err(failure),
        Some(Ok(())) | None => run.catch_up().await,
    };
    // After a failure, an unpaired event may well be in Kafka.
    let report = run.pairing.finish(if outcome.is_ok() {
        request.grace
    } else {
        Duration::MAX
    });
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

struct Run<'a> {
    request: &'a ShadowRequest,
    topics: Topics,
    pairing: Pairing,
    /// Read from the slot.
    events: u64,
    ticked: Instant,
    logged: Instant,
}

impl Run<'_> {
    async fn compare(
        &mut self,
        connector: &SourceConnector,
        router: Router,
    ) -> Result<(), Failure> {
        let stream = TemporaryStream::open(&router.session, connector, "shadow").await?;
        self.window(stream, router).await?;
        info!(
            waiting = self.pairing.waiting_events(),
            "the window has ended and the slot is released"
        );
        let ended = Instant::now();
        while self.pairing.waiting_events() > 0 && ended.elapsed() < self.request.grace {
            self.read_only_kafka().await?;
        }
        Ok(())
    }

    /// Reads both sides. The slot is dropped at the end.
    async fn window(
        &mut self,
        mut stream: TemporaryStream,
        mut router: Router,
    ) -> Result<(), Failure> {
        let opened = Instant::now();
        let (mut end, mut last_read) = (None::<Lsn>, opened);
        while !self.has_enough() {
            let before = self.events;
            self.read_slot(&mut stream, &mut router).await?;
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
                let server = router.session.flushed_position().await?;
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
                    end = Some(router.session.flushed_position().await?);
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

    async fn read_slot(
        &mut self,
        stream: &mut TemporaryStream,
        router: &mut Router,
    ) -> Result<(), Failure> {
        for _ in 0..BURST {
            if self.has_enough() || self.waits_for_room() {
                break;
            }
            let Some(event) = stream.next_event()? else {
                break;
            };
            router
                .route(event, |verdict| {
                    self.events += 1;
                    self.pairing.event(verdict, &mut self.topics);
                    Ok(())
                })
                .await?;
        }
        Ok(())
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
            pairing.record(live, topics);
            records += 1;
        }
        topics.search(BURST, |record| {
            let live = pairing.fingerprint(record);
            pairing.misrouted(&live).is_some()
        });
        Ok(records > 0)
    }

    async fn read_only_kafka(&mut self) -> Result<bool, Failure> {
        self.tick()?;
        let busy = self.read_kafka()?;
        self.pairing.settle(None, &mut self.topics);
        sleep(if busy { Duration::ZERO } else { IDLE }).await;
        Ok(busy)
    }

    /// Reads what is in Kafka by now, so that our own lag makes no event missing.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        info!("reading the remaining records");
        self.topics.close_window()?;
        let mut last_read = Instant::now();
        while self.events > 0 && last_read.elapsed() < QUIET {
            if self.read_only_kafka().await? {
                last_read = Instant::now();
            }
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
            let report = &self.pairing.report;
            info!(
                events = self.events,
                identical = report.identical,
                different = report.different,
                waiting = self.pairing.waiting_events(),
                not_compared = report.not_compared,
                "comparing"
            );
        }
        Ok(true)
    }
}
