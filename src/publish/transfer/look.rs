//! A look at the event that stopped the connector, before anything is produced.
//!
//! With exactly-once delivery nothing of its transaction is visible, so all of it comes again. Started
//! again and again, a process would fill the topics with what is taken back each time.

use tokio::time::sleep_until;

use super::{Transfer, origin, wall_clock_ms};
use crate::error::Failure;
use crate::outbox::{Item, Outcome};
use crate::postgres::Session;
use crate::record::{Origin, Record};
use crate::source::Source;
use crate::source::row::Event;

/// What the next event is.
enum Next {
    /// It is the producer's to judge.
    Record(Box<Record<'static>>, Origin),
    /// Nothing that could stop the connector.
    Harmless,
    /// It has not arrived.
    Awaited,
}

impl Transfer {
    /// Whether the first event of `source` can be published. Sends nothing.
    ///
    /// # Errors
    /// The event is still poison; what source and producer report.
    pub(in crate::publish) async fn look(
        &mut self,
        source: &mut Source,
        session: &Session,
    ) -> Result<(), Failure> {
        loop {
            match self.next(source, session).await? {
                Next::Record(record, origin) => {
                    self.producer.prepare_for(&record).await?;
                    return self
                        .producer
                        .judge(&record, origin)
                        .map_err(|failure| self.name(failure));
                }
                Next::Harmless => return Ok(()),
                Next::Awaited => tokio::select! {
                    () = sleep_until(source.status_due()) => source.report().await?,
                    filled = source.fill() => filled?,
                },
            }
        }
    }

    async fn next(&mut self, source: &mut Source, session: &Session) -> Result<Next, Failure> {
        let item = loop {
            match source.next_event()? {
                None => return Ok(Next::Awaited),
                Some(Event::Commit(_)) => return Ok(Next::Harmless),
                Some(Event::Idle(_) | Event::Boundary(_) | Event::Skipped(_)) => {}
                Some(Event::Relation(relation)) => {
                    let facts = session.facts(&relation).await?;
                    self.outbox.bind(&relation, &facts)?;
                }
                Some(Event::Change(change)) => break Item::Change(change),
                Some(Event::Message(message)) => break Item::Message(message),
            }
        };
        let origin = origin(&mut self.tables, &item);
        let outcome = self
            .resolver
            .record_of(&mut self.outbox, &item, wall_clock_ms());
        Ok(match outcome.await?? {
            Outcome::Record(record) => Next::Record(Box::new(record), origin),
            Outcome::Dropped(_) => Next::Harmless,
        })
    }
}
