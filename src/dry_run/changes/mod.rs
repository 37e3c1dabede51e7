//! `walpost shadow` for change events, which have no id.
//!
//! The slot is read until the very end. Only that shows whether a late live record belongs to a change
//! after the window, or is one that walpost would not publish.

mod mask;
mod pairing;
mod unpaired;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::causes::{self, Cause};
use super::checks::RecordChecks;
use super::omitted::OmittedTables;
use super::report::{Report, sample};
use super::shadow::{
    BURST, Compared, IDLE, INTERRUPTED_GRACE, PROGRESS_INTERVAL, QUIET, STALLED, ShadowRequest,
    TICK, UNREADABLE, WAL_PAGE, log_progress,
};
use super::topics::Topics;
use super::{Prediction, Router, live, setup};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::record::wall_clock_us;
use crate::config::Worker;
use crate::config::internal::SourceConnector;
use crate::records::{Item, fixed_change_topic, message_topic, raw_topic, route_table};
use crate::source::row::{Details, Event};
use crate::source::{Catalog, Server, TemporaryStream, follow_outboxes};
use mask::Volatile;
use pairing::Pairing;

pub(super) async fn compare(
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
        request,
        connector,
        worker,
        stop,
        router,
        events: 0,
        is_open: true,
        position: None,
        awaits_commit: false,
        is_delivered: false,
        progressed: Instant::now(),
        ticked: Instant::now(),
        logged: Instant::now(),
    };
    let outcome = Box::pin(run.compare()).await;
    let grace = match outcome {
        Err(failure) if run.events == 0 => return Err(failure),
        // An unpaired event may well be in Kafka.
        Err(_) => Duration::MAX,
        Ok(()) if run.is_delivered => Duration::ZERO,
        Ok(()) => request.grace,
    };
    Ok((run.pairing.finish(grace, &mut run.topics), outcome))
}

struct Run<'a> {
    request: &'a ShadowRequest,
    connector: &'a SourceConnector,
    worker: &'a Worker,
    stop: &'a CancellationToken,
    router: Router,
    checks: RecordChecks,
    topics: Topics,
    pairing: Pairing,
    /// The records of the window, and its changes without one.
    events: u64,
    /// The window has not ended.
    is_open: bool,
    /// The commit of the window's newest event.
    position: Option<Lsn>,
    /// That commit has not been read yet.
    awaits_commit: bool,
    /// The live connector has confirmed that commit, so Kafka has all of its records.
    is_delivered: bool,
    /// When an event of the window or a live record was last read.
    progressed: Instant,
    ticked: Instant,
    logged: Instant,
}

impl Run<'_> {
    async fn compare(&mut self) -> Result<(), Failure> {
        let stop = self.stop;
        let Some(opened) = stop.run_until_cancelled(self.open()).await else {
            return Ok(());
        };
        let mut stream = opened?;
        self.window(&mut stream).await?;
        self.is_open = false;
        info!(
            waiting = self.pairing.waiting_events,
            "the window has ended"
        );
        self.wait_for_live(&mut stream).await?;
        self.read_to_the_end(&mut stream).await?;
        stream.close().await;
        let report = &mut self.pairing.report;
        if report.identical > 0 {
            setup::compare_other_topics(self.connector, &self.router, &self.topics, report).await;
        }
        Ok(())
    }

    async fn open(&mut self) -> Result<TemporaryStream, Failure> {
        let session = &self.router.session;
        let report = &mut self.pairing.report;
        let (mut omitted, _) = setup::compare(session, self.worker, self.connector, report).await?;
        // Their topics show whether the live connector reads them.
        omitted.tables.clear();
        let following = follow_outboxes(self.connector, route_table, omitted.renamed.clone());
        let also = Some(omitted.streamed());
        TemporaryStream::open(session, &following, route_table, "shadow", also).await
    }

    async fn window(&mut self, stream: &mut TemporaryStream) -> Result<(), Failure> {
        let opened = Instant::now();
        let mut end = None::<Lsn>;
        while self.is_open && !self.stop.is_cancelled() {
            self.step(stream).await?;
            // At a page boundary the position can lie inside a WAL record, which the slot does not reach.
            let is_unreachable = |end: Lsn| {
                end.as_u64().is_multiple_of(WAL_PAGE) && self.progressed.elapsed() > QUIET
            };
            match end {
                Some(end) if stream.position() >= end || is_unreachable(end) => break,
                None if self
                    .request
                    .duration
                    .is_some_and(|limit| opened.elapsed() >= limit) =>
                {
                    end = Some(Server::new(&self.router.session).flushed_position().await?);
                    self.progressed = Instant::now();
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn wait_for_live(&mut self, stream: &mut TemporaryStream) -> Result<(), Failure> {
        let ended = Instant::now();
        let mut interrupted = None;
        while (self.pairing.waiting_events > 0 || self.pairing.unconfirmed.is_some())
            && !self.is_delivered
        {
            if self.stop.is_cancelled() {
                interrupted.get_or_insert_with(Instant::now);
            }
            if ended.elapsed() >= self.request.grace
                || interrupted.is_some_and(|at: Instant| at.elapsed() >= INTERRUPTED_GRACE)
            {
                // Debezium confirms its slot only once a minute. By now, having read a change is enough.
                return self.confirm(true).await;
            }
            if self.step(stream).await? {
                self.confirm(false).await?;
            }
        }
        Ok(())
    }

    /// Asks whether the live connector has passed the window.
    async fn confirm(&mut self, reading_counts: bool) -> Result<(), Failure> {
        if let Some(position) = self.position.filter(|_| !self.awaits_commit) {
            let [confirmed, read] = live::positions(&self.router.session, self.connector).await?;
            self.is_delivered = confirmed >= Some(position);
            if self.is_delivered || (reading_counts && read >= Some(position)) {
                self.pairing.unconfirmed = None;
            }
        }
        Ok(())
    }

    /// Reads what is in Kafka by now, and the changes of all those records.
    async fn read_to_the_end(&mut self, stream: &mut TemporaryStream) -> Result<(), Failure> {
        info!("reading the remaining records");
        // The live connector's topics do not receive their records at the same instant.
        let settled = Instant::now() + QUIET;
        while Instant::now() < settled {
            self.step(stream).await?;
        }
        self.topics.close_window()?;
        self.compare_tables().await?;
        self.topics.maintain()?;
        self.progressed = Instant::now();
        let mut unread = self.topics.unread();
        while (!unread.is_empty() || self.pairing.has_waiting_records())
            && self.progressed.elapsed() < UNREADABLE
        {
            if self.step(stream).await? {
                unread = self.topics.unread();
            }
        }
        match (unread.first(), self.pairing.has_waiting_records()) {
            (Some(topic), _) => Err(Failure::retriable(format!(
                "topic {topic:?} could not be read to the end of the window"
            ))),
            (None, true) => Err(Failure::retriable(
                "the temporary slot has not caught up with the live connector",
            )),
            (None, false) => Ok(()),
        }
    }

    /// Looks at the tables' topics that have received records although no event names them.
    async fn compare_tables(&mut self) -> Result<(), Failure> {
        let session = &self.router.session;
        let connector = self.connector;
        let (omitted, lost) =
            Box::pin(OmittedTables::find(session, self.worker, connector)).await?;
        let mut ours = BTreeSet::from([message_topic(connector)]);
        let mut others = BTreeSet::new();
        for table in Catalog::new(session).all_tables().await? {
            let (schema, name) = &table.name;
            let topic = fixed_change_topic(connector, schema, name);
            let topic = topic.unwrap_or_else(|| raw_topic(connector, schema, name));
            if omitted.is_listed(table.oid) {
                ours.insert(topic);
            } else {
                others.insert(topic);
            }
        }
        let written = self.topics.written_by_others();
        ours.retain(|topic| written.contains(topic.as_str()));
        others.retain(|topic| written.contains(topic.as_str()) && !ours.contains(topic));
        if self.pairing.has_dropped_changes() {
            ours.iter().for_each(|topic| self.topics.expect(topic));
        }
        note_omitted(&mut self.pairing.report, lost, &others);
        Ok(())
    }

    /// Reads both sides for a moment. Returns whether the periodic work was due.
    async fn step(&mut self, stream: &mut TemporaryStream) -> Result<bool, Failure> {
        let is_drained = self.read_slot(stream).await?;
        let idle = if self.read_kafka()? {
            Duration::ZERO
        } else {
            IDLE
        };
        stream.keep_alive().await?;
        if is_drained {
            stream.fill(idle).await?;
        } else if self.waits_for_room() {
            sleep(idle).await;
        }
        // Lets the runtime see a signal while both sides are busy.
        tokio::task::yield_now().await;
        if self.ticked.elapsed() < TICK {
            return Ok(false);
        }
        self.topics.maintain()?;
        if self.pairing.has_waiting_records() {
            let server = Server::new(&self.router.session).flushed_position().await?;
            self.pairing
                .settle(stream.position(), server, &mut self.topics);
        }
        self.ticked = Instant::now();
        if self.logged.elapsed() >= PROGRESS_INTERVAL {
            self.logged = self.ticked;
            log_progress(
                &self.pairing.report,
                self.events,
                self.pairing.waiting_events,
            );
        }
        Ok(true)
    }

    /// At the memory limit we keep pace with a live connector, unless it has stalled.
    fn waits_for_room(&self) -> bool {
        !self.pairing.has_room_for_events() && self.pairing.progressed.elapsed() < STALLED
    }

    /// Returns whether there were records.
    fn read_kafka(&mut self) -> Result<bool, Failure> {
        let pairing = &mut self.pairing;
        let mut records = 0;
        while records < BURST
            && pairing.has_room_for_records()
            && self.topics.poll(|record| pairing.record(record))?.is_some()
        {
            records += 1;
            self.progressed = Instant::now();
        }
        Ok(records > 0)
    }

    /// Returns whether the stream's buffer is empty.
    async fn read_slot(&mut self, stream: &mut TemporaryStream) -> Result<bool, Failure> {
        for _ in 0..BURST {
            if self.waits_for_room() {
                break;
            }
            let Some((event, details)) = stream.next_with_details()? else {
                return Ok(true);
            };
            if let Event::Commit(point) | Event::Idle(point) = &event
                && std::mem::take(&mut self.awaits_commit)
            {
                self.position = Some(point.lsn());
            }
            if let Some(item) = self.router.item(event).await? {
                self.take(&item, details).await?;
            }
        }
        Ok(false)
    }

    async fn take(&mut self, item: &Item<'_>, mut details: Details<'_>) -> Result<(), Failure> {
        // A processing time that equals a time in the change would mask that one too.
        let commit_us = item.commit().map_or(0, |commit| commit.time_us);
        let now_us = wall_clock_us().max(commit_us + 1000);
        details.previous_commit = None;
        let mut predictions = self.router.change_event(item, &details, now_us).await?;
        let counts = self.is_open;
        if counts {
            self.events += predictions.len() as u64;
            self.is_open = self.request.events.is_none_or(|limit| self.events < limit);
            self.awaits_commit = true;
            self.progressed = Instant::now();
        }
        // The records of a change are published together or not at all.
        let mut rejection = None;
        for prediction in &predictions {
            if let (Prediction::Publish(record, origin, _), None) = (prediction, &rejection) {
                rejection = self.checks.rejection(record, *origin, &self.topics).await?;
            }
        }
        if let Some(poison) = rejection {
            predictions = vec![Prediction::Rejected(poison)];
        }
        let volatile = Volatile::new(item, now_us, &self.router.run_id);
        for prediction in &predictions {
            let stops = causes::would_stop(prediction).filter(|_| !self.connector.errors.tolerate);
            if let Prediction::Publish(record, origin, time) = prediction {
                self.topics.expect(&record.topic);
                self.pairing
                    .event((&**record, *origin, *time), &volatile, counts);
            } else if let Some(cause) = stops {
                self.pairing.report.different += 1;
                self.pairing
                    .report
                    .explain(cause, &format!("LSN {}", item.lsn()), None);
            } else if counts {
                self.pairing.dropped(commit_us / 1000);
            }
        }
        Ok(())
    }
}

/// `lost` is the evidence of the stored offset, and `topics` that of Kafka.
fn note_omitted(report: &mut Report, lost: Option<Cause>, topics: &BTreeSet<String>) {
    let written = (!topics.is_empty()).then(|| {
        Cause::new(
            format!(
                "tables: only the live connector publishes to {}",
                sample(topics)
            ),
            "check table.include.list, table.exclude.list and the schema lists",
        )
    });
    for cause in lost.into_iter().chain(written) {
        report.note(cause);
    }
}
