//! `walpost shadow` for change events, which have no id.
//!
//! The slot is read until the very end. Only that shows whether a late live record belongs to a change
//! after the window, or is one that walpost would not publish.
//!
//! A live record that is not the next event of its key may be a duplicate or from before the window. It counts
//! as a different version of that event only once the live connector has confirmed the window, or the grace
//! time is over.

mod mask;
mod pairing;
mod unpaired;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::causes::{self, Cause};
use super::driver::{BURST, Compared, Driver, Mode, Run};
use super::listing::stored_listing;
use super::omitted::OmittedTables;
use super::report::{Report, sample};
use super::topics::Topics;
use super::{Prediction, live, setup};
use crate::common::error::Failure;
use crate::common::log::progress;
use crate::common::lsn::Lsn;
use crate::common::record::wall_clock_us;
use crate::records::{Item, fixed_change_topic, message_topic, raw_topic, route_table};
use crate::source::row::{Details, Event};
use crate::source::{Catalog, TemporaryStream, follow_outboxes};
use mask::Volatile;
use pairing::Pairing;

pub(super) async fn compare(run: Run<'_>) -> Result<Compared, Failure> {
    let mode = ChangeEvents {
        pairing: Pairing::new(run.connector, run.request.show_values),
        is_delivered: false,
    };
    let mut driver = Driver::new(run, mode);
    let outcome = Box::pin(compare_window(&mut driver)).await;
    let Driver { mut run, mode, .. } = driver;
    let grace = match outcome {
        Err(failure) if run.events == 0 => return Err(failure),
        // An unpaired event may well be in Kafka.
        Err(_) => Duration::MAX,
        Ok(()) if mode.is_delivered => Duration::ZERO,
        Ok(()) => run.request.grace,
    };
    Ok((mode.pairing.finish(grace, &mut run.topics), outcome))
}

async fn compare_window(driver: &mut Driver<'_, ChangeEvents>) -> Result<(), Failure> {
    let stop = driver.run.stop;
    let Some(opened) = stop.run_until_cancelled(driver.open_slot()).await else {
        return Ok(());
    };
    opened?;
    driver.read_window().await?;
    progress!(
        waiting = driver.mode.waiting_events(),
        "the window has ended"
    );
    if !driver.wait_for_live().await? {
        driver.confirm_after_grace().await?;
    }
    read_to_the_end(driver).await?;
    if let Some(stream) = driver.stream.take() {
        stream.close().await;
    }
    let run = &driver.run;
    let report = &mut driver.mode.pairing.report;
    if report.identical > 0 {
        setup::compare_other_topics(run.connector, &run.router, &run.topics, report).await;
    }
    Ok(())
}

/// Reads what is in Kafka by now, and the changes of all those records.
async fn read_to_the_end(driver: &mut Driver<'_, ChangeEvents>) -> Result<(), Failure> {
    progress!("reading the remaining records");
    driver.wait_for_all_topics().await?;
    driver.run.topics.close_window()?;
    driver.mode.compare_tables(&mut driver.run).await?;
    driver.run.topics.maintain()?;
    if let Some(topic) = driver.read_remaining().await?.first() {
        return Err(Failure::retriable(format!(
            "topic {topic:?} could not be read to the end of the window"
        )));
    }
    if driver.mode.has_waiting_records() {
        return Err(Failure::retriable(
            "the temporary slot has not caught up with the live connector",
        ));
    }
    Ok(())
}

struct ChangeEvents {
    pairing: Pairing,
    /// The live connector has confirmed the window's last commit, so Kafka has all of its records.
    is_delivered: bool,
}

impl ChangeEvents {
    /// Looks at the tables' topics that have received records although no event names them.
    async fn compare_tables(&mut self, run: &mut Run<'_>) -> Result<(), Failure> {
        let session = &run.router.session;
        let connector = run.connector;
        let (omitted, lost) = Box::pin(OmittedTables::find(session, run.worker, connector)).await?;
        let mut ours = BTreeSet::from([message_topic(connector)]);
        let mut others = BTreeSet::new();
        for table in Catalog::new(session).all_tables().await? {
            let topic = fixed_change_topic(connector, &table.name);
            let topic = topic.unwrap_or_else(|| raw_topic(connector, &table.name));
            if omitted.is_listed(table.oid) {
                ours.insert(topic);
            } else {
                others.insert(topic);
            }
        }
        let written = run.topics.written_by_others();
        ours.retain(|topic| written.contains(topic.as_str()));
        others.retain(|topic| written.contains(topic.as_str()) && !ours.contains(topic));
        if self.pairing.has_dropped_changes() {
            ours.iter().for_each(|topic| run.topics.expect(topic));
        }
        note_omitted(&mut self.pairing.report, lost, &others);
        Ok(())
    }

    async fn take(
        &mut self,
        run: &mut Run<'_>,
        item: &Item<'_>,
        mut details: Details<'_>,
    ) -> Result<(), Failure> {
        // A processing time that equals a time in the change would mask that one too.
        let commit_us = item.commit().map_or(0, |commit| commit.time_us);
        let now_us = wall_clock_us().max(commit_us + 1000);
        details.previous_commit = None;
        let mut predictions = run.router.change_event(item, &details, now_us).await?;
        let counts = run.is_window_open();
        if counts {
            // The records of a change count, and so does a change without one.
            run.events += predictions.len() as u64;
            run.awaits_commit = true;
        }
        // The records of a change are published together or not at all.
        let mut rejection = None;
        for prediction in &predictions {
            if let (Prediction::Publish(record, origin, _), None) = (prediction, &rejection) {
                rejection = run.checks.rejection(record, *origin, &run.topics).await?;
            }
        }
        if let Some(poison) = rejection {
            predictions = vec![Prediction::Rejected(poison)];
        }
        let volatile = Volatile::new(item, now_us, &run.router.run_id);
        for prediction in &predictions {
            let stops = causes::would_stop(prediction).filter(|_| !run.connector.errors.tolerate);
            if let Prediction::Publish(record, origin, time) = prediction {
                run.topics.expect(&record.topic);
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

impl Mode for ChangeEvents {
    const READS_PAST_WINDOW: bool = true;

    async fn open(&mut self, run: &mut Run<'_>) -> Result<TemporaryStream, Failure> {
        let session = &run.router.session;
        let report = &mut self.pairing.report;
        let (mut omitted, _) = setup::compare(session, run.worker, run.connector, report).await?;
        // Their topics show whether the live connector reads them.
        omitted.tables.clear();
        let following = follow_outboxes(run.connector, route_table, omitted.renamed.clone());
        let also = Some(omitted.streamed());
        let listing = stored_listing(session, run.worker, run.connector).await;
        TemporaryStream::open(session, &following, route_table, "shadow", also, &listing).await
    }

    async fn take_event(
        &mut self,
        run: &mut Run<'_>,
        event: Event<'_>,
        details: Details<'_>,
    ) -> Result<(), Failure> {
        match run.router.item(event, &details).await? {
            Some(item) => self.take(run, &item, details).await,
            None => Ok(()),
        }
    }

    fn read_kafka(&mut self, topics: &mut Topics) -> Result<bool, Failure> {
        let pairing = &mut self.pairing;
        let mut records = 0;
        while records < BURST
            && pairing.has_room_for_records()
            && topics.poll(|record| pairing.record(record))?.is_some()
        {
            records += 1;
        }
        Ok(records > 0)
    }

    fn has_waiting_records(&self) -> bool {
        self.pairing.has_waiting_records()
    }

    fn settle(&mut self, positions: Option<(Lsn, Lsn)>, topics: &mut Topics) {
        if let Some((slot, server)) = positions {
            self.pairing.settle(slot, server, topics);
        }
    }

    fn awaits_live(&self) -> bool {
        (self.pairing.waiting_events > 0 || self.pairing.unconfirmed.is_some())
            && !self.is_delivered
    }

    async fn confirm(&mut self, run: &mut Run<'_>, reading_counts: bool) -> Result<(), Failure> {
        if let Some(position) = run.position.filter(|_| !run.awaits_commit) {
            let [confirmed, read] = live::positions(&run.router.session, run.connector).await?;
            self.is_delivered = confirmed >= Some(position);
            if self.is_delivered || (reading_counts && read >= Some(position)) {
                self.pairing.unconfirmed = None;
            }
        }
        Ok(())
    }

    fn full_since(&self) -> Option<Instant> {
        (!self.pairing.has_room_for_events()).then_some(self.pairing.progressed)
    }

    fn waiting_events(&self) -> usize {
        self.pairing.waiting_events
    }

    fn report(&self) -> &Report {
        &self.pairing.report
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
