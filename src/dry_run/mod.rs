//! `walpost preview` and `walpost shadow`: the records that a connector would produce.
//!
//! Both use [`crate::source`] and [`crate::outbox`] as `run` does. Neither has a producer or an
//! offset store, so neither can write to Kafka or fence the live connector.

mod causes;
mod display;
mod fingerprint;
mod pairing;
mod preview;
mod report;
mod shadow;
mod topics;

pub use preview::{PreviewRequest, preview};
pub use shadow::{ShadowRequest, shadow};

use std::time::Duration;

use crate::config::{Config, Connector, SourceConnector};
use crate::error::Failure;
use crate::outbox::{Dropped, Item, Outbox, Outcome, Poison};
use crate::postgres::Session;
use crate::record::{Record, wall_clock_ms};
use crate::registry::Resolver;
use crate::source::row::Event;

/// What `run` would do with an event.
enum Verdict<'a, 'row> {
    Publish(&'a Record<'row>),
    Poison(Poison),
    /// The transforms drop the event with this id.
    Filtered(Option<String>),
}

/// Turns events into verdicts.
struct Router {
    session: Session,
    outbox: Outbox,
    resolver: Resolver,
}

impl Router {
    /// `patience`: how long the live connector may take to register a new Avro schema.
    async fn connect(
        connector: &SourceConnector,
        purpose: &str,
        patience: Duration,
    ) -> Result<Self, Failure> {
        Ok(Self {
            session: Session::connect(&connector.database, purpose).await?,
            outbox: Outbox::new(connector, &uuid::Uuid::new_v4().to_string()),
            resolver: Resolver::read_only(&connector.routing.converters, patience),
        })
    }

    /// Calls `take` if the event is an outbox event, and not a commit or a delete, for example.
    async fn route(
        &mut self,
        event: Event<'_>,
        take: impl FnOnce(Verdict<'_, '_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let item = match event {
            Event::Relation(relation) => {
                let facts = self.session.facts(&relation).await?;
                return self.outbox.bind(&relation, &facts);
            }
            Event::Commit(_) | Event::Idle(_) | Event::Boundary(_) | Event::Skipped(_) => {
                return Ok(());
            }
            Event::Change(change) => Item::Change(change),
            Event::Message(message) => Item::Message(message),
        };
        let outcome = self
            .resolver
            .record_of(&mut self.outbox, &item, wall_clock_ms());
        match outcome.await? {
            Ok(Outcome::Record(record)) => return take(Verdict::Publish(&record)),
            Err(poison) => return take(Verdict::Poison(poison)),
            Ok(Outcome::Dropped(Dropped::Filtered | Dropped::NotRouted)) => {}
            Ok(Outcome::Dropped(_)) => return Ok(()),
        }
        take(Verdict::Filtered(self.outbox.subject(&item).event_id))
    }
}

fn only_source<'a>(config: &'a Config, command: &str) -> Result<&'a SourceConnector, Failure> {
    match &config.connectors[..] {
        [Connector::Source(source)] => Ok(source),
        _ => Err(Failure::config(format!(
            "{command} needs exactly one source connector"
        ))),
    }
}

fn poison_reason(poison: &Poison) -> String {
    match &poison.column {
        Some(column) => format!("column {column:?}: {}", poison.reason),
        None => poison.reason.clone(),
    }
}
