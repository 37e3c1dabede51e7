//! `walpost preview` and `walpost shadow`: the records that a connector would produce.
//!
//! Both read and route as `run` does, through [`crate::source`] and the record builder. `shadow` also applies
//! the checks of the producer and of startup. Neither writes to Kafka or fences the live connector.

pub(crate) mod backlog;
mod causes;
pub(crate) mod changed_defaults;
mod changes;
mod checks;
pub(crate) mod display;
mod driver;
mod fingerprint;
mod listing;
mod live;
mod omitted;
mod outbox_events;
mod pairing;
pub(crate) mod preview;
pub(crate) mod relay;
mod report;
mod rows;
mod setup;
pub(crate) mod shadow;
mod topics;

pub(crate) use preview::PreviewRequest;
pub(crate) use shadow::ShadowRequest;

use std::time::Duration;

use crate::common::error::Failure;
use crate::common::record::{Origin, Record, TableIndex, wall_clock_ms, wall_clock_us};
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::records::{Conversion, Dropped, Item, Outcome, Poison, RecordBuilder, route_table};
use crate::registry::Resolver;
use crate::source::ResolvedTable;
use crate::source::row::{Boundary, Details, Event, Operation};
use crate::source::tables::ColumnDecisions;
use fingerprint::Time;
use omitted::{OmittedRow, OmittedTables};

/// What `run` would do with an event.
enum Prediction {
    Publish(Box<Record<'static>>, Origin, Time),
    Poison(Poison),
    /// The producer would reject its record.
    Rejected(Poison),
    /// The transforms drop the event with this id.
    Filtered(Option<String>),
    /// The connector does not read this row or message, which would be an event with this id.
    Unread(String),
    /// The file omits the row's table.
    Omitted(OmittedRow),
    /// The file asks for no change event of this kind.
    Skipped,
}

/// Turns events into predictions.
struct Router {
    session: Session,
    record_builder: RecordBuilder,
    resolver: Resolver,
    run_id: String,
    publishes_changes: bool,
    wants_messages: bool,
    omitted: OmittedTables,
    decisions: ColumnDecisions,
    /// Where BEGIN and END records would have gone so far.
    metadata_topic: Option<String>,
}

impl Router {
    /// `patience`: how long the live connector may take to register a new Avro schema.
    async fn connect(
        connector: &SourceConnector,
        purpose: &str,
        patience: Duration,
    ) -> Result<Self, Failure> {
        let run_id = uuid::Uuid::new_v4().to_string();
        Ok(Self {
            session: Session::open(&connector.database, purpose).await?,
            record_builder: RecordBuilder::new(connector, &run_id).with_marking(),
            resolver: Resolver::read_only(&connector.routing.converters, patience),
            run_id,
            publishes_changes: connector.change_events.is_some(),
            wants_messages: connector.wants_messages(),
            omitted: OmittedTables::default(),
            decisions: ColumnDecisions::default(),
            metadata_topic: None,
        })
    }

    /// One prediction for each record of a change event, and otherwise at most one.
    async fn route(
        &mut self,
        event: Event<'_>,
        details: &Details<'_>,
    ) -> Result<Vec<Prediction>, Failure> {
        match self.item(event, details).await? {
            None => Ok(Vec::new()),
            Some(item) => self.predict(item, details).await,
        }
    }

    /// [`Router::route`] for the result of [`Router::item`].
    async fn predict(
        &mut self,
        item: Item<'_>,
        details: &Details<'_>,
    ) -> Result<Vec<Prediction>, Failure> {
        if self.publishes_changes {
            self.change_event(&item, details, wall_clock_us()).await
        } else {
            Ok(Vec::from_iter(self.outbox_event(item).await?))
        }
    }

    /// Takes note of any event, and returns those that may become records.
    async fn item<'e>(
        &mut self,
        event: Event<'e>,
        details: &Details<'_>,
    ) -> Result<Option<Item<'e>>, Failure> {
        self.record_builder.count(&event);
        match event {
            Event::Relation(relation) => {
                if self.omitted.recognize(&self.session, &relation).await? {
                    return Ok(None);
                }
                let connector = self.record_builder.connector();
                let mut table = ResolvedTable::read_streamed(
                    &self.session,
                    connector,
                    &relation,
                    None,
                    details.stream,
                )
                .await?;
                self.decisions.leave_out(
                    connector,
                    route_table,
                    relation.oid,
                    &relation,
                    &mut table,
                );
                self.record_builder
                    .bind_resolved(&relation, &table)
                    .map(|()| None)
            }
            Event::Boundary(boundary) => self.boundary(boundary).map(|()| None),
            Event::Commit(_) | Event::Idle(_) | Event::Skipped(_) => Ok(None),
            Event::Change(change) => Ok(Some(Item::Change(change))),
            Event::Message(message) => Ok(Some(Item::Message(message))),
        }
    }

    /// Never empty.
    async fn change_event(
        &mut self,
        item: &Item<'_>,
        details: &Details<'_>,
        now_us: i64,
    ) -> Result<Vec<Prediction>, Failure> {
        let converted =
            self.resolver
                .change_records_of(&mut self.record_builder, item, details, now_us);
        let converted = match converted.await? {
            Ok(converted) => converted,
            Err(poison) => return Ok(vec![Prediction::Poison(poison)]),
        };
        if converted.records.is_empty() {
            return Ok(vec![match converted.dropped {
                Some(Dropped::Filtered | Dropped::NotRouted) => Prediction::Filtered(None),
                _ => Prediction::Skipped,
            }]);
        }
        let records = converted.records.into_iter();
        Ok(records
            .map(|change| publish(change.record, item, now_us / 1000))
            .collect())
    }

    /// `None` for a change that is no outbox event, such as a delete.
    async fn outbox_event(&mut self, item: Item<'_>) -> Result<Option<Prediction>, Failure> {
        match item {
            Item::Change(change) if self.omitted.contains(change.relation) => {
                return Ok(self.omitted.row(&change).map(Prediction::Omitted));
            }
            Item::Message(message) if !self.wants_messages => {
                let id = self.omitted.message_id(message.content);
                return Ok(id.map(Prediction::Unread));
            }
            _ => {}
        }
        let now_ms = wall_clock_ms();
        let outcome = self
            .resolver
            .record_of(&mut self.record_builder, &item, now_ms);
        Ok(match outcome.await? {
            Ok(Outcome::Record(record)) => Some(publish(record, &item, now_ms)),
            Err(poison) => Some(Prediction::Poison(poison)),
            Ok(Outcome::Dropped(Dropped::Filtered | Dropped::NotRouted)) => Some(
                Prediction::Filtered(self.record_builder.subject(&item).event_id),
            ),
            Ok(Outcome::Dropped(_)) => {
                let is_new = match item {
                    Item::Change(change) => matches!(change.operation, Operation::Insert { .. }),
                    Item::Message(_) => true,
                };
                let id = self.record_builder.subject(&item).event_id;
                id.filter(|_| is_new).map(Prediction::Unread)
            }
        })
    }

    fn boundary(&mut self, boundary: Boundary) -> Result<(), Failure> {
        if let Conversion::Record(record, _) =
            self.record_builder.boundary(boundary, wall_clock_ms())?
        {
            self.metadata_topic = Some(record.topic.into_owned());
        }
        Ok(())
    }
}

/// `now_ms` is the processing time with which `record` was built.
fn publish(record: Record<'static>, item: &Item<'_>, now_ms: i64) -> Prediction {
    let origin = Origin {
        lsn: item.lsn(),
        table: TableIndex(0),
        committed_us: item.commit().map(|commit| commit.time_us),
    };
    let time = Time::of_event(&record, origin, now_ms);
    Prediction::Publish(Box::new(record), origin, time)
}

fn poison_reason(poison: &Poison) -> String {
    match &poison.column {
        Some(column) => format!("column {column:?}: {}", poison.reason),
        None => poison.reason.clone(),
    }
}
