//! Routes the events that a connector has yet to deliver, to find one that would stop it, and the topics that
//! they need. A row that was deleted or corrected is still in the WAL, so only the slot can tell.
//!
//! `check` and `locate` therefore read a temporary copy of the slot, for a limited time; a stored result would
//! outlast its remedy. They copy no active slot, because the copy spills large transactions to disk, and the
//! connector finds poison events itself.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::rows::Rows;
use super::{Prediction, Router, poison_reason};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::record::Record;
use crate::config::{SourceConnector, Worker, poison_advice};
use crate::kafka::{Inspector, Leaders, MISSING_KEY_ADVICE};
use crate::offset::Partial;
use crate::producer::{BatchSize, RecordLimits, producer_options};
use crate::publish::check::plan::EventSources;
use crate::publish::check::rehearsal::Rehearsal;
use crate::publish::effective_connector;
use crate::records::{PoisonCause, route_table};
use crate::source::row::{Details, Event};
use crate::source::{ResolvedTable, Server, SnapshotReader, TemporaryStream};
use crate::start::{Policy, StartupFacts};

/// For the commands that look for single events.
const SEARCH_LIMIT: Duration = Duration::from_secs(10);
const MAX_SNAPSHOT_ROWS: u64 = 100_000;

/// What the next start would meet, as far as it was read.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) events: u64,
    /// Unless the snapshot was read to its end: how many of its rows were.
    pub(crate) partial_snapshot: Option<u64>,
    /// Unless the slot was read to its end: the LSNs that were not.
    pub(crate) unread_wal: Option<Range<Lsn>>,
    /// Why the start would stop before any event. Nothing was read then.
    pub(crate) refusal: Option<Failure>,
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
    is_of_snapshot: bool,
}

impl Backlog {
    /// Looks briefly for the `wanted` events.
    pub(crate) async fn search(
        worker: &Worker,
        connector: &SourceConnector,
        facts: &StartupFacts,
        wanted: BTreeSet<String>,
    ) -> Result<Self, Failure> {
        let sources = EventSources::of(&facts.decide(&Policy::of(connector)), facts)?;
        let mut backlog =
            Self::read(worker, connector, facts, sources, wanted, SEARCH_LIMIT).await?;
        match backlog.refusal.take() {
            Some(refusal) => Err(refusal),
            None => Ok(backlog),
        }
    }

    /// Reads the `sources` for at most `limit`. Creates no topic or schema, and leaves the connector's slot alone.
    pub(crate) async fn read(
        worker: &Worker,
        connector: &SourceConnector,
        facts: &StartupFacts,
        sources: EventSources,
        wanted: BTreeSet<String>,
        limit: Duration,
    ) -> Result<Self, Failure> {
        let router = Router::connect(connector, "backlog", Duration::ZERO).await?;
        let mut found = Self::default();
        let rehearsal = match Box::pin(Rehearsal::start(&router.session, connector, facts)).await {
            Ok(rehearsal) => rehearsal,
            Err(failure) if failure.class() == Class::Config => {
                found.refusal = Some(failure);
                return Ok(found);
            }
            Err(failure) => return Err(failure),
        };
        found.partial_snapshot = sources.has_snapshot.then_some(0);
        if let Some((at, _)) = sources.slot {
            found.unread_wal = Some(at..Server::new(&router.session).flushed_position().await?);
        }
        let inspector = Inspector::open(&connector.delivery.producer)?;
        let mut scan = Scan {
            router,
            rehearsal,
            is_in_snapshot: false,
            deadline: Instant::now() + limit,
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
            found,
        };
        let reading = Box::pin(scan.read(facts, sources, limit));
        let read = tokio::time::timeout(limit, reading).await;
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

    /// No event is left unread.
    pub(crate) fn is_complete(&self) -> bool {
        self.partial_snapshot.is_none() && self.unread_wal.is_none() && self.refusal.is_none()
    }

    /// The poison event, what it does to the connector, and the remedy.
    pub(crate) fn describe_poison(&self, connector: &SourceConnector) -> Option<Diagnostic> {
        let PoisonEvent {
            id,
            reason,
            is_of_snapshot,
        } = self.poison.as_ref()?;
        let is_change = connector.change_events.is_some();
        let event = match id {
            Some(id) => format!("event {id:?}"),
            None if is_change => "a change event".to_owned(),
            None => "an event without a readable id".to_owned(),
        };
        let summary =
            |effect: &str| format!("{event} is poison ({}), and {effect}", reason.summary);
        let row = if *is_of_snapshot {
            "The event is a row of the snapshot, so you can still correct it in its table."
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
    rehearsal: Rehearsal,
    is_in_snapshot: bool,
    /// A read that always finds data never yields, so a timeout alone would not end it.
    deadline: Instant,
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
    /// Keeps the order of a start, which publishes earlier changes before its snapshot, but outbox events after it.
    async fn read(
        &mut self,
        facts: &StartupFacts,
        sources: EventSources,
        limit: Duration,
    ) -> Result<(), Failure> {
        if sources.has_snapshot && !self.has_change_events {
            self.read_snapshot(facts, limit).await?;
        }
        if let Some((at, partial)) = sources.slot
            && !self.has_stopped()
        {
            self.read_slot(facts, at, partial).await?;
        }
        if sources.has_snapshot && self.has_change_events && !self.has_stopped() {
            self.read_snapshot(facts, limit).await?;
        }
        Ok(())
    }

    async fn read_snapshot(
        &mut self,
        facts: &StartupFacts,
        limit: Duration,
    ) -> Result<(), Failure> {
        self.is_in_snapshot = true;
        let session = &self.router.session;
        let connector = &effective_connector(session, &self.rehearsal.connector, facts).await?;
        let mut database = connector.at(session.host()).database;
        // The server would finish a sort for a client that has gone.
        let timeout = format!("SET statement_timeout = '{}s'", limit.as_secs() + 1);
        database.initial_statements.push(timeout);
        let at = ResumePoint::slot_start(Lsn::MIN);
        let withheld = Box::pin(self.rehearsal.withheld_tables(session)).await?;
        let mut reader = SnapshotReader::start(&database, connector, None, at).await?;
        reader.leave_out(&withheld);
        reader.yield_to_locks(session).await?;
        reader.ignores_rewrites = true;
        let mut reader = Rows::new(reader, connector).await?;
        // Routing a table costs a catalog query, which an empty one does not need.
        let mut table = None;
        let mut rows = 0;
        while reader.ask().await? {
            if self.has_stopped() || rows >= MAX_SNAPSHOT_ROWS || Instant::now() >= self.deadline {
                return Ok(());
            }
            match reader.next_event()? {
                Some((Event::Change(row), details)) => {
                    if table.replace(row.relation.oid) != Some(row.relation.oid) {
                        let relation = Event::Relation(Arc::clone(row.relation));
                        self.route(relation, &details).await?;
                    }
                    self.route(Event::Change(row), &details).await?;
                    rows += 1;
                    self.found.partial_snapshot = Some(rows);
                }
                Some(_) => {}
                None => reader.fill().await?,
            }
        }
        self.found.partial_snapshot = None;
        reader.close().await;
        Ok(())
    }

    async fn read_slot(
        &mut self,
        facts: &StartupFacts,
        at: Lsn,
        partial: Option<Partial>,
    ) -> Result<(), Failure> {
        self.is_in_snapshot = false;
        let end = self.found.unread_wal.as_ref().map_or(at, |wal| wal.end);
        let delivered = (at, partial, facts.horizon.recovered.clone());
        let session = &self.router.session;
        let connector = &self.rehearsal.connector;
        let tables = self.rehearsal.ownership.clone();
        let mut stream =
            TemporaryStream::copy(session, connector, route_table, delivered, tables).await?;
        while stream.position() < end && !self.has_stopped() && Instant::now() < self.deadline {
            self.found.unread_wal = Some(stream.position()..end);
            let read = match stream.next_with_details() {
                Ok(Some((event, details))) => self.route(event, &details).await,
                Ok(None) => stream.fill(Duration::from_millis(100)).await,
                Err(failure) => Err(failure),
            };
            match read {
                Err(failure) if failure.class() == Class::Poison && !self.tolerates => {
                    self.add_poison(failure.event().map(str::to_owned), failure.diagnostic());
                }
                Err(failure) if failure.class() == Class::Config => self.found.stop = Some(failure),
                other => other?,
            }
        }
        if stream.position() >= end {
            self.found.unread_wal = None;
        }
        stream.close().await;
        Ok(())
    }

    fn has_stopped(&self) -> bool {
        self.found.stop.is_some() || (self.found.poison.is_some() && !self.tolerates)
    }

    fn add_poison(&mut self, id: Option<String>, reason: Diagnostic) {
        self.found.poison.get_or_insert(PoisonEvent {
            id,
            reason,
            is_of_snapshot: self.is_in_snapshot,
        });
    }

    /// Takes the steps of the connector's pipeline, up to its producer.
    async fn predict(
        &mut self,
        event: Event<'_>,
        details: &Details<'_>,
    ) -> Result<Vec<Prediction>, Failure> {
        // The start has judged a snapshot's tables with the replica identities that it is going to set.
        if !self.is_in_snapshot
            && !self
                .rehearsal
                .admits(&event, details, &mut self.router.record_builder)?
        {
            return Ok(Vec::new());
        }
        if let Event::Relation(relation) = &event {
            let session = &self.router.session;
            let builder = &mut self.router.record_builder;
            let ownership = Some(&self.rehearsal.ownership);
            let connector = builder.connector();
            let table = ResolvedTable::read_streamed(
                session,
                connector,
                relation,
                ownership,
                details.stream,
            )
            .await?;
            builder.bind_resolved(relation, &table)?;
            Box::pin(self.rehearsal.bind(session, relation, &table)).await?;
            return Ok(Vec::new());
        }
        let Some(item) = self.router.item(event, details).await? else {
            return Ok(Vec::new());
        };
        let predictions = self.router.predict(item, details).await?;
        if let [Prediction::Poison(poison)] = &predictions[..]
            && let Some(failure) = self.rehearsal.intolerable(&item, poison)
        {
            self.found.stop = Some(failure);
        }
        Ok(predictions)
    }

    async fn route(&mut self, event: Event<'_>, details: &Details<'_>) -> Result<(), Failure> {
        let bytes = size(&event);
        let predictions = match self.predict(event, details).await {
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
                    let reason = poison.advise(Diagnostic::new(table + &poison_reason(&poison)));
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
