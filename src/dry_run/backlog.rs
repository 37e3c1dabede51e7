//! Routes the events that a connector has yet to deliver, to find a poison event and the topics that
//! they need. A row that was deleted or corrected is still in the WAL, so only the slot can tell.
//!
//! `check` and `locate` therefore read a temporary copy of the slot, for a limited time; a stored result would
//! outlast its remedy. They copy no active slot, because the copy spills large transactions to disk, and the
//! connector finds poison events itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::rows::Rows;
use super::{Prediction, Router, poison_reason};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::record::Record;
use crate::config::{SourceConnector, Worker, poison_advice};
use crate::kafka::{Inspector, Leaders, MISSING_KEY_ADVICE};
use crate::producer::{BatchSize, RecordLimits, producer_options};
use crate::records::{PoisonCause, route_table};
use crate::source::row::{Details, Event};
use crate::source::{Server, SnapshotReader, TemporaryStream};
use crate::start::{Decision, Policy, SlotFate, StartupFacts, listing_in};

const TIME_LIMIT: Duration = Duration::from_secs(10);
const MAX_SNAPSHOT_ROWS: u64 = 100_000;

/// What the next start would meet, as far as it was read.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The events are the rows of a snapshot.
    pub(crate) is_snapshot: bool,
    pub(crate) events: u64,
    /// No event is left unread.
    pub(crate) is_complete: bool,
    /// A start would also stream what the slot has from before the snapshot.
    pub(crate) has_unread_slot: bool,
    /// Some events have an Avro schema that only `run` would register.
    pub(crate) has_new_schema: bool,
    /// Some events need a missing topic whose size limit is unknown.
    pub(crate) has_unknown_limit: bool,
    /// The first one. Nothing is read behind it, unless the connector tolerates it.
    pub(crate) poison: Option<PoisonEvent>,
    /// The size of the largest poison row or message.
    poison_bytes: usize,
    /// Why the dead-letter topic may reject a poison event.
    pub(crate) dead_letter_warning: Option<String>,
    /// What would stop the connector at an event, whatever `errors.tolerance` is.
    pub(crate) stop: Option<Failure>,
    pub(crate) topics: BTreeSet<String>,
    /// Those of the wanted ids that the connector would reach.
    pub(crate) reached: BTreeSet<String>,
}

#[derive(Debug)]
pub(crate) struct PoisonEvent {
    pub(crate) id: Option<String>,
    reason: Diagnostic,
}

impl Backlog {
    /// Empty if a start would neither stream nor take a snapshot. Creates no topic or schema, and
    /// leaves the connector's slot alone.
    pub(crate) async fn read(
        worker: &Worker,
        connector: &SourceConnector,
        facts: &StartupFacts,
        wanted: BTreeSet<String>,
    ) -> Result<Self, Failure> {
        let decision = facts.decide(&Policy::of(connector));
        let has_unread_slot = matches!(
            decision,
            Decision::SnapshotAgain {
                slot: SlotFate::Keep(_),
                ..
            }
        );
        let is_snapshot = match decision {
            Decision::Create { snapshot: true } | Decision::SnapshotAgain { .. } => true,
            Decision::Adopt { .. } | Decision::Resume { .. } => false,
            // A copy of the slot would spill every large transaction to the server's disk.
            Decision::Wait { .. } => {
                return Err(Failure::retriable(
                    "the slot is in use, and a running connector finds poison events itself",
                ));
            }
            Decision::Stop(_) => return Err(Failure::gap("the slot has a gap to recover first")),
            Decision::Create { .. } | Decision::Done => {
                return Ok(Self {
                    is_complete: true,
                    ..Self::default()
                });
            }
        };
        let inspector = Inspector::open(&connector.delivery.producer)?;
        let mut scan = Scan {
            router: Router::connect(connector, "backlog", Duration::ZERO).await?,
            limits: RecordLimits::new(&producer_options(worker, connector, BatchSize::default()))?,
            leaders: inspector.topics().await?,
            inspector,
            tolerates: connector.errors.tolerate,
            has_change_events: connector.change_events.is_some(),
            sets_topic_limit: connector
                .delivery
                .topic_creation
                .iter()
                .flat_map(|creation| &creation.groups)
                .any(|group| group.settings.contains_key("max.message.bytes")),
            wanted,
            found: Self {
                is_snapshot,
                has_unread_slot,
                ..Self::default()
            },
        };
        let reading = async {
            if is_snapshot {
                scan.read_snapshot(connector).await
            } else {
                scan.read_slot(connector, facts).await
            }
        };
        let read = tokio::time::timeout(TIME_LIMIT, reading).await;
        match read.unwrap_or(Ok(())) {
            // Postgres cannot send the event, so no tolerance gets past it.
            Err(failure)
                if failure.class() == Class::Poison || failure.code() == LogCode::RowUnreadable =>
            {
                scan.found.stop = Some(failure);
            }
            other => other?,
        }
        if let (Some(letters), Some(_)) = (connector.errors.letters_in_use(), &scan.found.poison) {
            scan.check_dead_letter_size(&letters.topic).await;
        }
        Ok(scan.found)
    }

    /// The poison event, what it does to the connector, and the remedy.
    pub(crate) fn describe_poison(&self, connector: &SourceConnector) -> Option<Diagnostic> {
        let PoisonEvent { id, reason } = self.poison.as_ref()?;
        let is_change = connector.change_events.is_some();
        let event = match id {
            Some(id) => format!("event {id:?}"),
            None if is_change => "a change event".to_owned(),
            None => "an event without a readable id".to_owned(),
        };
        let summary =
            |effect: &str| format!("{event} is poison ({}), and {effect}", reason.summary);
        let row = if self.is_snapshot {
            "You can also correct the row, or delete the row and lose its event."
        } else {
            "The event is in the WAL, so changing its row does not help."
        };
        if !connector.errors.tolerate {
            let mut stop = reason.clone().detail(row);
            stop.summary = summary("the connector stops there");
            let stop = Failure::of(Class::Poison, stop);
            return Some(poison_advice::explain_for_source(connector, &stop));
        }
        if let Some(letters) = connector.errors.letters_in_use() {
            return Some(summary(&format!("it will go to topic {:?}", letters.topic)).into());
        }
        let remedy = if is_change {
            "Fix the cause before you start the connector."
        } else {
            "Fix the cause before you start the connector, or set errors.deadletterqueue.topic.name to keep \
             the event."
        };
        let skipped = Diagnostic::new(summary("errors.tolerance=all will skip it"));
        Some(skipped.detail(remedy).detail(row))
    }
}

struct Scan {
    router: Router,
    limits: RecordLimits,
    inspector: Inspector,
    leaders: Leaders,
    tolerates: bool,
    has_change_events: bool,
    /// `topic.creation.*` overrides the broker's size limit.
    sets_topic_limit: bool,
    wanted: BTreeSet<String>,
    found: Backlog,
}

impl Scan {
    async fn read_snapshot(&mut self, connector: &SourceConnector) -> Result<(), Failure> {
        let mut database = connector.at(self.router.session.host()).database;
        // The server would finish a sort for a client that has gone.
        let limit = format!("SET statement_timeout = '{}s'", TIME_LIMIT.as_secs() + 1);
        database.initial_statements.push(limit);
        let at = ResumePoint::slot_start(Lsn::MIN);
        let mut reader = SnapshotReader::start(&database, connector, None, at).await?;
        reader.yield_to_locks(&self.router.session).await?;
        reader.ignores_rewrites = true;
        let mut reader = Rows::new(reader, connector).await?;
        // Routing a table costs a catalog query, which an empty one does not need.
        let mut table = None;
        while reader.ask().await? {
            if self.has_stopped() || self.found.events >= MAX_SNAPSHOT_ROWS {
                return Ok(());
            }
            match reader.next_event()? {
                Some((Event::Change(row), details)) => {
                    if table.replace(row.relation.oid) != Some(row.relation.oid) {
                        let relation = Event::Relation(Arc::clone(row.relation));
                        self.route(relation, &details).await?;
                    }
                    self.route(Event::Change(row), &details).await?;
                }
                Some(_) => {}
                None => reader.fill().await?,
            }
        }
        self.found.is_complete = true;
        reader.close().await;
        Ok(())
    }

    async fn read_slot(
        &mut self,
        connector: &SourceConnector,
        facts: &StartupFacts,
    ) -> Result<(), Failure> {
        let end = Server::new(&self.router.session).flushed_position().await?;
        let confirmed = facts.slot.as_ref().and_then(|slot| slot.confirmed);
        let at = facts.offset().max(confirmed).unwrap_or(Lsn::MIN);
        let partial = facts.stored.as_ref().and_then(|stored| stored.partial);
        let delivered = (at, partial, facts.horizon.recovered.clone());
        let session = &self.router.session;
        let tables = facts.stored_tables();
        let listing = listing_in(facts);
        let mut stream =
            TemporaryStream::copy(session, connector, route_table, delivered, tables, &listing)
                .await?;
        while stream.position() < end && !self.has_stopped() {
            match stream.next_with_details() {
                Ok(Some((event, details))) => self.route(event, &details).await?,
                Ok(None) => stream.fill(Duration::from_millis(100)).await?,
                Err(failure) if failure.class() == Class::Poison && !self.tolerates => {
                    self.add_poison(failure.event().map(str::to_owned), failure.diagnostic());
                }
                Err(failure) => return Err(failure),
            }
        }
        self.found.is_complete = stream.position() >= end;
        stream.close().await;
        Ok(())
    }

    fn has_stopped(&self) -> bool {
        self.found.stop.is_some() || (self.found.poison.is_some() && !self.tolerates)
    }

    fn add_poison(&mut self, id: Option<String>, reason: Diagnostic) {
        self.found.poison.get_or_insert(PoisonEvent { id, reason });
    }

    async fn route(&mut self, event: Event<'_>, details: &Details<'_>) -> Result<(), Failure> {
        let bytes = size(&event);
        let predictions = match self.router.route(event, details).await {
            Ok(predictions) => predictions,
            Err(failure) if failure.class() == Class::Config => {
                self.found.stop.get_or_insert(failure);
                return Ok(());
            }
            Err(failure) => return Err(failure),
        };
        for prediction in predictions {
            let (id, poison) = match prediction {
                Prediction::Publish(mut record, origin, _) => {
                    // The connector renews a commit time that is too old for the topic.
                    if record.timestamp_ms == origin.committed_us.map(|us| us / 1000) {
                        record.timestamp_ms = None;
                    }
                    let why = self.rejection(&record).await;
                    let reason = why.map(|why| {
                        Diagnostic::new(format!("topic {:?}: {why}", record.topic))
                            .steps(self.steps_to_admit(&record))
                    });
                    (record.event_id(), reason)
                }
                Prediction::Poison(poison) if poison.cause == PoisonCause::UnregisteredSchema => {
                    self.found.has_new_schema = true;
                    (poison.event_id, None)
                }
                Prediction::Poison(poison) | Prediction::Rejected(poison) => {
                    let table = poison.table.as_ref().filter(|_| poison.event_id.is_none());
                    let table = table.map_or(String::new(), |table| format!("table {table}, "));
                    let reason = Diagnostic::new(table + &poison_reason(&poison))
                        .steps(poison.remedy.map(|step| *step));
                    (poison.event_id, Some(reason))
                }
                Prediction::Filtered(id) => (id, None),
                Prediction::Unread(_) | Prediction::Omitted(_) | Prediction::Skipped => continue,
            };
            if let Some(reason) = poison {
                self.add_poison(id.clone(), reason);
                self.found.poison_bytes = self.found.poison_bytes.max(bytes);
            }
            self.found.events += 1;
            if !self.has_stopped() {
                self.found
                    .reached
                    .extend(id.filter(|id| self.wanted.contains(id)));
            }
        }
        Ok(())
    }

    /// A topic that walpost creates has room for large records; one that was created by hand may not.
    async fn check_dead_letter_size(&mut self, topic: &str) {
        let Some(limit) = self.size_limit(topic).await else {
            return;
        };
        let bytes = self.found.poison_bytes;
        let sizes = format!("max.message.bytes={limit}, and a poison event has {bytes} bytes");
        if bytes > limit && !self.limits.compresses() {
            self.found.stop.get_or_insert(Failure::poison(format!(
                "the dead-letter topic {topic:?} has {sizes}; raise max.message.bytes"
            )));
        } else if 2 * bytes + 2048 > limit {
            // A dead-letter record escapes the row, and adds the cause.
            self.found.dead_letter_warning = Some(format!(
                "that topic has {sizes}; the connector stops if its dead-letter record does not fit, so \
                 raise max.message.bytes"
            ));
        }
    }

    async fn size_limit(&mut self, topic: &str) -> Option<usize> {
        self.leaders.get(topic)?;
        let settings = self.inspector.topic_settings(topic).await.ok()?;
        settings.max_message_bytes
    }

    /// Why the producer or the broker would reject the record.
    async fn rejection(&mut self, record: &Record<'_>) -> Option<String> {
        let partitions = self.leaders.get(&*record.topic).map(Vec::len);
        if self.found.topics.insert(record.topic.to_string()) {
            match partitions {
                Some(_) => self.limits.look_up(record, &self.inspector).await,
                None => self.assume_default_limit(&record.topic).await,
            }
        }
        let mut reason = self.limits.rejection(record, partitions)?;
        if self.has_change_events && self.limits.lacks_key(record, partitions) {
            reason.push_str(MISSING_KEY_ADVICE);
        }
        Some(reason)
    }

    /// The limit of a topic that does not exist yet cannot be raised.
    fn steps_to_admit(&self, record: &Record<'_>) -> Vec<Step> {
        if !self.leaders.contains_key(&*record.topic) {
            return Vec::new();
        }
        self.limits.steps_to_admit(record)
    }

    async fn assume_default_limit(&mut self, topic: &str) {
        let settings = self.inspector.broker_settings().await.unwrap_or_default();
        match settings
            .message_max_bytes
            .filter(|_| !self.sets_topic_limit)
        {
            Some(bytes) => self.limits.assume_limit(topic, bytes),
            None => self.found.has_unknown_limit = true,
        }
    }
}

/// The bytes of a new row or a message.
fn size(event: &Event<'_>) -> usize {
    match event {
        Event::Change(change) => {
            let cells = (0..change.relation.columns.len()).filter_map(|at| change.new_text(at));
            cells.map(<[u8]>::len).sum()
        }
        Event::Message(message) => message.content.len(),
        _ => 0,
    }
}
