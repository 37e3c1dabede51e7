//! The one record that waits for its topic or schema id to be looked up.

use std::time::Duration;

use super::unpublishable::skip;
use super::{EventSource, Transfer, end_of, wall_clock_ms};
use crate::deadletter::Letter;
use crate::error::{Class, Failure};
use crate::lsn::ResumePoint;
use crate::observability::{REGISTRY_WAIT, Trouble};
use crate::outbox::{Conversion, Item, Pending};
use crate::publish::dead_letters::Unpublishable;
use crate::record::{Origin, Record};
use crate::source::row::Boundary;

/// A longer wait for the schema registry makes the connector unready.
const SLOW_REGISTRY: Duration = Duration::from_secs(3);

/// A record whose topic or schema id is not known yet.
pub(super) struct Held {
    record: Record<'static>,
    /// What the record still lacks.
    pending: Option<Box<Pending>>,
    origin: Origin,
    /// Its letter, should it turn out to be poison: the row is gone by then.
    letter: Option<(Letter, String)>,
    /// Where a restart may begin after it, if that is no commit.
    end: Option<ResumePoint>,
}

impl Transfer {
    /// Keeps the record of an event until its topic is known.
    pub(super) fn hold(
        &mut self,
        item: &Item<'_>,
        record: Record<'static>,
        pending: Option<Box<Pending>>,
        origin: Origin,
    ) {
        let letter = self.dead_letters.as_ref().map(|letters| {
            // The reason is not known yet.
            let trouble = Unpublishable::Refused(String::new());
            let letter = letters.letter(&self.outbox, item, trouble);
            (letter, self.outbox.raw_topic(item))
        });
        self.held = Some(Held {
            record,
            pending,
            origin,
            letter,
            end: end_of(item),
        });
    }

    /// Makes a heartbeat the held record, unless a row is waiting already: the row shows as well
    /// that we are alive.
    pub(super) fn hold_heartbeat(&mut self) -> Result<(), Failure> {
        if self.held.is_none() {
            let (record, pending) = self.outbox.convert_heartbeat(wall_clock_ms())?;
            self.hold_own(record, pending);
        }
        Ok(())
    }

    /// Holds a transaction's BEGIN or END record; `false` if there is none to publish.
    pub(super) fn hold_boundary(
        &mut self,
        boundary: Boundary,
        now_ms: i64,
    ) -> Result<bool, Failure> {
        match self.outbox.boundary(boundary, now_ms) {
            Ok(Conversion::Record(record, pending)) => self.hold_own(record, pending),
            Ok(Conversion::Dropped(_)) => {}
            Err(failure) if self.tolerate => skip(&self.telemetry, &failure),
            Err(failure) => return Err(failure),
        }
        Ok(self.held.is_some())
    }

    fn hold_own(&mut self, record: Record<'static>, pending: Option<Box<Pending>>) {
        self.held = Some(Held {
            record,
            pending,
            origin: self.origin_of_own(),
            letter: None,
            end: None,
        });
    }

    /// Whether a record is held.
    pub(in crate::publish) fn is_holding_record(&self) -> bool {
        self.held.is_some()
    }

    /// Looks up (or creates) the topic that the held record waits for, and enqueues the record.
    /// It may take as long as Kafka is unavailable.
    pub(super) async fn release(&mut self, events: &mut impl EventSource) -> Result<(), Failure> {
        self.tell_telemetry();
        events.beside(self.enqueue_held()).await
    }

    /// Asks the schema registry for what the held record lacks.
    async fn complete_held(&mut self) -> Result<(), Failure> {
        let Some(Held {
            record,
            pending: Some(pending),
            ..
        }) = &mut self.held
        else {
            return Ok(());
        };
        let completing = std::pin::pin!(self.resolver.complete(
            &mut self.outbox,
            record,
            pending,
            wall_clock_ms()
        ));
        let mut completing = std::pin::pin!(self.producer.during(completing));
        if let Ok(completed) = tokio::time::timeout(SLOW_REGISTRY, &mut completing).await {
            return Ok(completed??);
        }
        self.telemetry
            .trouble(Trouble::Kafka, Some(REGISTRY_WAIT.to_owned()));
        let completed = completing.await;
        self.telemetry.trouble(Trouble::Kafka, None);
        Ok(completed??)
    }

    async fn enqueue_held(&mut self) -> Result<(), Failure> {
        let completed = self.complete_held().await;
        let Some(Held { record, origin, .. }) = &self.held else {
            return Ok(());
        };
        let topic = record.topic.as_ref();
        let prepared = match completed {
            Ok(()) => self.producer.prepare_for(record).await,
            failed => failed,
        };
        let outcome = match prepared {
            Ok(()) => {
                let index = self.tally.add_topic(topic, self.telemetry.topic(topic));
                let sent = self.producer.enqueue(record, *origin);
                if sent.is_ok() {
                    self.tally.count(index, record);
                }
                sent
            }
            Err(failure) => Err(failure.at(*origin).of_event(record.event_id())),
        };
        let Some(Held {
            origin,
            letter,
            end,
            ..
        }) = self.held.take()
        else {
            return Ok(());
        };
        match (outcome, letter) {
            (Err(failure), letter) if self.tolerate && failure.class() == Class::Poison => {
                let Some((mut letter, raw_topic)) = letter else {
                    skip(&self.telemetry, &failure);
                    return Ok(());
                };
                letter.reason = failure.to_string();
                self.send_dead_letter(&letter, &raw_topic, origin, wall_clock_ms())?;
                self.reached(end)
            }
            (Ok(()), _) => self.reached(end),
            (Err(failure), _) => Err(failure),
        }
    }
}
