//! `walpost shadow` for outbox events, which are paired by their ids.
//!
//! The slot is released when the window ends, so it retains no WAL during the grace time.

use std::time::{Duration, Instant};

use super::causes::Cause;
use super::driver::{BURST, Compared, Driver, Mode, Run};
use super::omitted::OmittedTables;
use super::pairing::Pairing;
use super::report::Report;
use super::topics::Topics;
use super::{Prediction, live, setup};
use crate::common::error::Failure;
use crate::common::log::progress;
use crate::common::lsn::Lsn;
use crate::records::route_table;
use crate::source::row::{Details, Event};
use crate::source::{LastListing, TemporaryStream};

pub(super) async fn compare(run: Run<'_>) -> Result<Compared, Failure> {
    let stop = run.stop;
    let mode = OutboxEvents {
        pairing: Pairing::new(run.connector, run.request.show_values),
        omits_stored_table: false,
    };
    let mut driver = Driver::new(run, mode);
    let compared = stop.run_until_cancelled(compare_window(&mut driver)).await;
    driver.stream = None;
    let outcome = match compared {
        Some(Err(failure)) if driver.run.events == 0 => return Err(failure),
        Some(Err(failure)) => Err(failure),
        Some(Ok(())) => finish(&mut driver).await,
        None => finish_interrupted(&mut driver).await,
    };
    let grace = match outcome {
        Ok(()) => driver.run.request.grace,
        // An unpaired event may well be in Kafka.
        Err(_) => Duration::MAX,
    };
    Ok((driver.mode.pairing.finish(grace), outcome))
}

async fn compare_window(driver: &mut Driver<'_, OutboxEvents>) -> Result<(), Failure> {
    driver.open_slot().await?;
    driver.read_window().await?;
    driver.stream = None;
    progress!(
        waiting = driver.mode.waiting_events(),
        "the window has ended and the slot is released"
    );
    driver.wait_for_live().await?;
    driver.confirm_after_grace().await
}

async fn finish_interrupted(driver: &mut Driver<'_, OutboxEvents>) -> Result<(), Failure> {
    driver.wait_for_live().await?;
    finish(driver).await
}

async fn finish(driver: &mut Driver<'_, OutboxEvents>) -> Result<(), Failure> {
    progress!("reading the remaining records");
    if driver.run.position.is_some() || driver.run.awaits_commit {
        driver.wait_for_all_topics().await?;
    }
    driver.run.topics.close_window()?;
    let unread = driver.read_remaining().await?;
    let Driver { run, mode, .. } = driver;
    mode.settle(None, &mut run.topics);
    let report = &mut mode.pairing.report;
    for topic in unread {
        let text = format!("topic {topic:?} could not be read to the end of the window");
        if run.topics.is_wanted(&topic) {
            return Err(Failure::retriable(text));
        }
        report.unchecked.push(text);
    }
    report.unchecked.extend(run.router.omitted.unchecked());
    if report.identical > 0 {
        if !mode.omits_stored_table {
            find_new_omitted_tables(run, report).await?;
        }
        setup::compare_other_topics(run.connector, &run.router, &run.topics, report).await;
        find_change_events(run, report).await?;
    }
    Ok(())
}

/// The live connector may have begun to read a table during the window.
async fn find_new_omitted_tables(run: &Run<'_>, report: &mut Report) -> Result<(), Failure> {
    let found = OmittedTables::find(&run.router.session, run.worker, run.connector);
    if let (_, Some(cause)) = Box::pin(found).await? {
        report.note(cause);
    }
    Ok(())
}

async fn find_change_events(run: &Run<'_>, report: &mut Report) -> Result<(), Failure> {
    let candidates = live::change_event_topics(&run.router.session, run.connector).await?;
    let mut topics = run.topics.written_by_others();
    topics.retain(|topic| candidates.contains(*topic));
    if !topics.is_empty() {
        report.note(Cause::new(
            format!("change events: only the live connector publishes to {topics:?}"),
            "set change.events=true to publish them too, extend the router's predicate, or capture these \
             tables and messages with another connector",
        ));
    }
    Ok(())
}

struct OutboxEvents {
    pairing: Pairing,
    /// The report already names tables of the stored offset that the file omits.
    omits_stored_table: bool,
}

impl OutboxEvents {
    async fn take(&mut self, run: &mut Run<'_>, prediction: Prediction) -> Result<(), Failure> {
        run.events += u64::from(!matches!(
            prediction,
            Prediction::Unread(_) | Prediction::Omitted(_)
        ));
        let mut rejection = match &prediction {
            Prediction::Publish(record, origin, _) => {
                run.checks.rejection(record, *origin, &run.topics).await
            }
            _ => Ok(None),
        };
        let poison = rejection.as_mut().ok().and_then(Option::take);
        // Also if the check has failed, so that the event counts as pending.
        self.pairing.event(
            poison.map_or(prediction, Prediction::Rejected),
            &mut run.topics,
        );
        rejection.map(drop)
    }
}

impl Mode for OutboxEvents {
    const READS_PAST_WINDOW: bool = false;

    async fn open(&mut self, run: &mut Run<'_>) -> Result<TemporaryStream, Failure> {
        let session = &run.router.session;
        let report = &mut self.pairing.report;
        let (omitted, has_lost) =
            setup::compare(session, run.worker, run.connector, report).await?;
        self.omits_stored_table = has_lost;
        let also = Some(omitted.streamed());
        let following = run.connector.following(omitted.renamed.clone());
        run.router.omitted = omitted;
        let listing = LastListing::default();
        TemporaryStream::open(session, &following, route_table, "shadow", also, &listing).await
    }

    async fn take_event(
        &mut self,
        run: &mut Run<'_>,
        event: Event<'_>,
        details: Details<'_>,
    ) -> Result<(), Failure> {
        for prediction in run.router.route(event, &details).await? {
            run.awaits_commit = true;
            self.take(run, prediction).await?;
        }
        Ok(())
    }

    fn read_kafka(&mut self, topics: &mut Topics) -> Result<bool, Failure> {
        let pairing = &mut self.pairing;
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

    fn has_waiting_records(&self) -> bool {
        self.pairing.has_waiting_records()
    }

    fn settle(&mut self, positions: Option<(Lsn, Lsn)>, topics: &mut Topics) {
        self.pairing.settle(positions, topics);
    }

    fn awaits_live(&self) -> bool {
        self.pairing.waiting_events() > 0 || self.pairing.has_unconfirmed()
    }

    /// Only the events that walpost would not publish need this.
    async fn confirm(&mut self, run: &mut Run<'_>, reading_counts: bool) -> Result<(), Failure> {
        if !self.pairing.has_unconfirmed() {
            return Ok(());
        }
        if std::mem::take(&mut run.awaits_commit) {
            run.position = Some(run.server_position().await?);
        }
        if let Some(position) = run.position {
            let [confirmed, read] = live::positions(&run.router.session, run.connector).await?;
            if confirmed.max(read.filter(|_| reading_counts)) >= Some(position) {
                self.pairing.confirm();
            }
        }
        Ok(())
    }

    fn full_since(&self) -> Option<Instant> {
        (!self.pairing.has_room_for_events()).then_some(self.pairing.progressed)
    }

    fn waiting_events(&self) -> usize {
        self.pairing.waiting_events()
    }

    fn report(&self) -> &Report {
        &self.pairing.report
    }
}
