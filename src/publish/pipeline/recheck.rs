//! Rechecks the poison event that stopped the connector, before anything is produced.
//!
//! With exactly-once delivery none of its transaction is visible, so all of it is read again.
//! Without this check, a restart loop would fill the topics with aborted records.

use tokio::time::sleep_until;

use super::{Pipeline, wall_clock_ms};
use crate::common::error::Failure;
use crate::common::record::{Origin, Record, wall_clock_us};
use crate::postgres::Session;
use crate::records::{Item, Outcome};
use crate::source::row::Event;
use crate::source::{ResolvedTable, Source};

/// The next event of the stream, as far as it matters to the check.
enum NextEvent {
    /// Records that the producer or the broker may reject.
    Records(Vec<Record<'static>>, Origin),
    /// Nothing that could stop the connector.
    Harmless,
    /// No event has arrived yet.
    NotReceived,
}

impl Pipeline {
    /// Checks that the first event of `source` can be published. Only the broker can tell for sure,
    /// so the event is sent in a separate transaction, which is aborted.
    ///
    /// # Errors
    /// The event is still poison, or an error of the source or the producer.
    pub(in crate::publish) async fn verify_next_event(
        &mut self,
        source: &mut Source,
        session: &Session,
    ) -> Result<(), Failure> {
        loop {
            match self.convert_next_event(source, session).await? {
                NextEvent::Records(mut records, origin) => {
                    let tried = self.sender.send_and_abort(&mut records, origin).await;
                    return tried.map_err(|failure| self.with_table_name(failure));
                }
                NextEvent::Harmless => return Ok(()),
                NextEvent::NotReceived => tokio::select! {
                    () = sleep_until(source.status_due()) => source.report().await?,
                    filled = source.fill() => filled?,
                },
            }
        }
    }

    /// Converts the next buffered event to a record, without producing it.
    async fn convert_next_event(
        &mut self,
        source: &mut Source,
        session: &Session,
    ) -> Result<NextEvent, Failure> {
        let (item, details) = loop {
            let Some((event, details)) = source.next_with_details()? else {
                return Ok(NextEvent::NotReceived);
            };
            if !self
                .guards
                .hidden
                .admits(&event, &mut self.record_builder)?
            {
                continue;
            }
            match event {
                Event::Commit(_) => return Ok(NextEvent::Harmless),
                Event::Idle(_) | Event::Boundary(_) | Event::Skipped(_) => {}
                Event::Relation(relation) => {
                    let connector = self.record_builder.connector();
                    let ownership = Some(&self.ownership);
                    let stream = details.stream.cloned();
                    let table = ResolvedTable::read_streamed(
                        session,
                        connector,
                        &relation,
                        ownership,
                        stream.as_ref(),
                    );
                    let table = source.with_keepalive(table).await?;
                    self.record_builder.bind_resolved(&relation, &table)?;
                    self.poison.columns.bind(&relation, &table);
                    let watched = self.guards.hidden.bind(session, &relation, &table);
                    source.with_keepalive(watched).await?;
                }
                Event::Change(change) => break (Item::Change(change), details),
                Event::Message(message) => break (Item::Message(message), details),
            }
        };
        let origin = self.tables.origin(&item);
        let resolver = &mut self.resolver;
        let record_builder = &mut self.record_builder;
        let columns = &self.poison.columns;
        let to_failure = |poison| columns.failure(&item, poison);
        let records = if self.publishes_changes {
            let converted =
                resolver.change_records_of(record_builder, &item, &details, wall_clock_us());
            let converted = converted.await?.map_err(to_failure)?;
            Vec::from_iter(converted.records.into_iter().map(|it| it.record))
        } else {
            match resolver
                .record_of(record_builder, &item, wall_clock_ms())
                .await?
                .map_err(to_failure)?
            {
                Outcome::Record(record) => vec![record],
                Outcome::Dropped(_) => Vec::new(),
            }
        };
        Ok(if records.is_empty() {
            NextEvent::Harmless
        } else {
            NextEvent::Records(records, origin)
        })
    }
}
