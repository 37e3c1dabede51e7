//! Routes outbox rows as the connector would, and keeps what a comparison needs of each.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use foldhash::quality::FixedState;

use super::fingerprints::{Fingerprint, Fingerprints, is_uuid};
use super::letters::letter_key;
use crate::common::error::Failure;
use crate::common::event_id::decode_event_id;
use crate::common::lsn::{CommitInfo, Lsn};
use crate::common::record::{FastMap, Record, wall_clock_ms};
use crate::common::table::Oid;
use crate::common::xid::FullXid;
use crate::config::SourceConnector;
use crate::kafka::KeyPartitioner;
use crate::postgres::Session;
use crate::records::{Conversion, Form, Item, PoisonCause, RecordBuilder, timestamp_micros};
use crate::registry::Resolver;
use crate::source::row::{Change, Event, Operation, Relation};
use crate::source::{
    OutboxReader, ResolvedTable, RowDetails, RowEvent, RowId, RowPlace, Selection,
    UndeliveredChanges,
};

#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub(super) id: RowId,
    /// The index of the row's table among the compared selections.
    pub(super) table: usize,
    pub(super) order: Order,
    /// The hash that matches the row with a dead-letter record or with a poison event in the slot; 0 if there is
    /// neither.
    pub(super) letter_key: u64,
    pub(super) routed: Routed,
}

#[derive(Debug, Clone)]
pub(crate) enum Routed {
    Record(RoutedRecord),
    Dropped,
    Poison,
}

#[derive(Debug, Clone)]
pub(crate) struct RoutedRecord {
    /// Of the shallow [`Form`] if the record has several, since offsets of earlier releases store that one.
    pub(super) fingerprint: Fingerprint,
    /// Of the record's other forms, which Kafka may have instead.
    pub(super) other_forms: [Option<Fingerprint>; 2],
    /// For an unsent row with a UUID, [`Fingerprint::of_content`] of each form. The application may have reused the
    /// row, so a record with its id proves nothing.
    pub(super) contents: Option<[Option<Fingerprint>; 3]>,
    /// The index of the record's topic in [`RowRouter::topic_names`].
    pub(super) topic: usize,
    /// A hash of topic and key.
    pub(super) key: Option<u64>,
    /// A hash of the record's topic, event id and key, without its value; `None` if its UUID identifies it.
    pub(super) id_and_key: Option<u64>,
    /// A number that gives the record's partition, modulo the topic's partition count; `None` if any
    /// partition is possible.
    pub(super) partition: Option<u32>,
    pub(super) size: usize,
    /// The timestamp of the row's record, if a column sets it.
    pub(super) column_timestamp_ms: Option<i64>,
    pub(super) is_tombstone: bool,
    /// The converter rejects the record. Kafka may have one of its lossy forms.
    pub(super) is_poison: bool,
}

/// What a comparison needs of an event in the slot.
pub(super) enum SlotItem {
    /// An inserted row's record, and its letter key.
    Event(Routed, u64, EventOrigin),
    Message,
    /// The items before it are complete, and end at this LSN.
    Commit(Lsn),
}

/// The OID of a streamed event's table, and its transaction.
pub(super) struct EventOrigin {
    pub(super) table: Oid,
    pub(super) commit: Option<CommitInfo>,
}

/// The column values and system columns that show when an outbox row was written.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Order {
    pub(super) version: Option<i64>,
    pub(super) commit_us: Option<i64>,
    pub(super) sequence: Option<i64>,
    pub(super) time_us: Option<i64>,
    pub(super) xid: FullXid,
    pub(super) place: RowPlace,
    /// The outbox row is marked as sent: it does not meet `mark.unsent.condition`.
    pub(super) is_sent: bool,
}

/// The values that order a row, with the index of the row's table among the compared tables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableRow {
    pub(super) table: usize,
    pub(super) order: Order,
}

/// How much of each outbox row a comparison reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowForm {
    Whole,
    /// Only the columns that identify and date a row's record are read, which is quicker.
    Brief,
}

impl RoutedRecord {
    /// A Kafka record with any of these belongs to the row.
    pub(super) fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        std::iter::once(self.fingerprint).chain(self.other_forms.into_iter().flatten())
    }

    /// Whether only a record with the same key and value proves that the row is published.
    pub(super) fn is_found_by_content(&self) -> bool {
        self.id_and_key.is_some()
    }

    /// A Kafka record with any of these proves that the row is published.
    pub(super) fn proofs(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        self.proof_of_each_form().into_iter().flatten()
    }

    pub(super) fn proof_of_each_form(&self) -> [Option<Fingerprint>; 3] {
        let [second, third] = self.other_forms;
        self.contents
            .unwrap_or([Some(self.fingerprint), second, third])
    }
}

impl Order {
    pub(super) fn of(details: &RowDetails<'_>) -> Self {
        Self {
            version: details.version,
            commit_us: details.commit_time.and_then(timestamp_micros),
            sequence: details.sequence,
            time_us: details.time.and_then(timestamp_micros),
            xid: details.xid,
            place: details.place,
            is_sent: details.is_sent,
        }
    }

    /// Whether this row seems to have been inserted before `other` in the same table. This is a hint, not
    /// commit order.
    pub(super) fn seems_older_than(&self, other: &Self) -> bool {
        let order =
            compare(self.sequence, other.sequence).then(compare(self.time_us, other.time_us));
        order.then(self.xid.cmp(&other.xid)).is_lt()
    }
}

/// A hash that identifies a record key within its topic.
pub(super) fn topic_and_key(topic: &str, key: &[u8]) -> u64 {
    FixedState::default().hash_one((topic, key))
}

/// A hash of a record's topic, event id and key, which ignores the key's JSON quotes and schema
/// envelope.
pub(super) fn id_and_key(topic: &str, id: &str, key: Option<&[u8]>) -> u64 {
    FixedState::default().hash_one((topic, id, key.map(decode_event_id)))
}

/// Compares two values; `Equal` unless both are set.
pub(super) fn compare(one: Option<i64>, other: Option<i64>) -> Ordering {
    one.zip(other)
        .map_or(Ordering::Equal, |(one, other)| one.cmp(&other))
}

impl Row {
    pub(super) fn in_table(&self) -> TableRow {
        TableRow {
            table: self.table,
            order: self.order,
        }
    }

    pub(super) fn record(&self) -> Option<&RoutedRecord> {
        match &self.routed {
            Routed::Record(record) => Some(record),
            Routed::Dropped | Routed::Poison => None,
        }
    }

    /// Those of its record, if it has one.
    pub(super) fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> {
        self.record()
            .into_iter()
            .flat_map(RoutedRecord::fingerprints)
    }

    pub(super) fn is_published(&self, absent: &Fingerprints) -> bool {
        self.record()
            .is_some_and(|record| !record.proofs().all(|proof| absent.contains(proof)))
    }
}

pub(super) struct RowRouter {
    pub(super) reader: OutboxReader,
    pub(super) session: Session,
    connector: Arc<SourceConnector>,
    needs_letter_keys: bool,
    records: RecordRouter,
    /// Counts the rows that are read.
    pub(super) progress: Arc<AtomicU64>,
}

/// Turns a row into its record, whether the row comes from its table or from the slot.
struct RecordRouter {
    builder: RecordBuilder,
    resolver: Resolver,
    digester: RecordDigester,
}

/// Reduces the Kafka records of outbox rows to the hashes and facts that a comparison needs, and
/// collects their topic names.
struct RecordDigester {
    id_header: String,
    partitioner: KeyPartitioner,
    /// The timestamp of the records that get none from a column.
    now_ms: i64,
    topic_names: Vec<String>,
    topics: FastMap<String, usize>,
    earliest_timestamp_ms: i64,
}

impl RowRouter {
    pub(super) fn new(
        session: &Session,
        connector: &Arc<SourceConnector>,
        id_header: String,
        reader: OutboxReader,
    ) -> Self {
        Self {
            reader,
            session: session.clone(),
            connector: Arc::clone(connector),
            progress: Arc::default(),
            needs_letter_keys: connector.errors.dead_letters.is_some(),
            records: RecordRouter::new(connector, id_header),
        }
    }

    /// The topics of all rows read so far.
    pub(super) fn topic_names(&self) -> &[String] {
        &self.records.digester.topic_names
    }

    /// Adds `names` to the list of topics to which rows refer by index, before any row is read.
    pub(super) fn add_topics<'a>(&mut self, names: impl Iterator<Item = &'a String>) {
        names.for_each(|name| _ = self.records.digester.topic_index(name));
    }

    /// The earliest timestamp that the router has given to the record of a row.
    pub(super) fn earliest_timestamp_ms(&self) -> i64 {
        self.records.digester.earliest_timestamp_ms
    }

    /// Passes each selected row to `visit`, with its event id and the value of its id column.
    /// Returns `false` if `form` left out columns that may be needed to match a row with its Kafka
    /// record, so the rows must be read again with all their columns.
    pub(super) async fn read_identified(
        &mut self,
        selections: &[Selection],
        form: RowForm,
        mut visit: impl FnMut(&Row, &str, Option<&[u8]>),
    ) -> Result<bool, Failure> {
        let mut is_exact = true;
        let reading = self.route(selections, form, |row, id, id_column| {
            let lacks_content =
                form == RowForm::Brief && selections[row.table].table.is_brief_without_content();
            is_exact &= !lacks_content
                || row
                    .record()
                    .is_some_and(|record| !record.is_found_by_content());
            visit(row, id, id_column);
        });
        reading.await.map(|()| is_exact)
    }

    /// Passes each selected row to `visit`, with its event id.
    pub(super) async fn read(
        &mut self,
        selections: &[Selection],
        mut visit: impl FnMut(&Row, &str),
    ) -> Result<(), Failure> {
        self.route(selections, RowForm::Whole, |row, id, _| visit(row, id))
            .await
    }

    /// Passes each selected row to `visit`, with its event id and the value of its id column.
    pub(super) async fn route(
        &mut self,
        selections: &[Selection],
        form: RowForm,
        mut visit: impl FnMut(&Row, &str, Option<&[u8]>),
    ) -> Result<(), Failure> {
        let id_positions = selections.iter().map(|one| one.table.id_position());
        let id_positions: Vec<_> = id_positions.collect();
        match form {
            RowForm::Brief => self.reader.select_brief(selections),
            RowForm::Whole => self.reader.select(selections),
        }
        while self.reader.ask().await? {
            let (change, details) = match self.reader.next_row()? {
                Some(RowEvent::Row(change, details)) => (change, details),
                Some(RowEvent::Relation(relation)) => {
                    let table =
                        ResolvedTable::read(&self.session, &self.connector, &relation, None);
                    let mut table = table.await?;
                    self.reader
                        .allow_omitted_columns(&relation, &mut table.facts);
                    if form == RowForm::Brief {
                        // A brief row may have NULL in place of its payload.
                        table.published_updates = None;
                    }
                    self.records.builder.bind_resolved(&relation, &table)?;
                    continue;
                }
                None => {
                    // Other tasks keep sessions alive, and must not starve.
                    tokio::task::yield_now().await;
                    self.reader.fill().await?;
                    continue;
                }
            };
            self.progress.fetch_add(1, Relaxed);
            let item = as_streamed(change, self.connector.routing.insert_events);
            let has_letter_key = self.needs_letter_keys && form == RowForm::Whole;
            let letter = if has_letter_key {
                self.records.letter_key(&item, change.relation)
            } else {
                0
            };
            let id_column = id_positions[details.selection].and_then(|at| change.new_text(at));
            let is_unsent = self.connector.recovery.unsent_condition.is_some() && !details.is_sent;
            let routing = self.records.route(&item, is_unsent, |routed, id| {
                visit(&row(&details, letter, routed), id, id_column);
            });
            routing.await?;
        }
        Ok(())
    }

    /// Passes each inserted row, logical message and commit of `changes` to `visit`. Also after a failure,
    /// `topics` has those of the rows that were passed.
    pub(super) async fn route_slot(
        &mut self,
        changes: &mut UndeliveredChanges,
        topics: &mut Vec<String>,
        mut visit: impl FnMut(SlotItem),
    ) -> Result<(), Failure> {
        // Only that key matches a row with a poison event.
        self.needs_letter_keys = true;
        // The stream's relations may be older than those of the compared rows.
        let mut records =
            RecordRouter::new(&self.connector, self.records.digester.id_header.clone());
        while !changes.has_ended() {
            match changes.next_event()? {
                Some(Event::Relation(relation)) => {
                    let table =
                        ResolvedTable::read(&self.session, &self.connector, &relation, None)
                            .await?;
                    records.builder.bind_resolved(&relation, &table)?;
                }
                Some(Event::Change(change))
                    if matches!(change.operation, Operation::Insert { .. }) =>
                {
                    self.progress.fetch_add(1, Relaxed);
                    let item = Item::Change(change);
                    let letter = records.letter_key(&item, change.relation);
                    let origin = EventOrigin {
                        table: change.relation.oid,
                        commit: change.commit,
                    };
                    // Rows are matched with these events by their ids.
                    let is_unsent = false;
                    records
                        .route(&item, is_unsent, |routed, _| {
                            visit(SlotItem::Event(routed, letter, origin))
                        })
                        .await?;
                    topics.extend_from_slice(&records.digester.topic_names[topics.len()..]);
                }
                Some(Event::Message(_)) => visit(SlotItem::Message),
                Some(Event::Commit(end) | Event::Idle(end)) => visit(SlotItem::Commit(end.lsn())),
                Some(_) => {}
                None => changes.fill().await?,
            }
        }
        Ok(())
    }
}

impl RecordRouter {
    fn new(connector: &SourceConnector, id_header: String) -> Self {
        let mut builder = RecordBuilder::new(connector, "");
        builder.avro().defer_rejections();
        Self {
            builder,
            resolver: Resolver::read_only(&connector.routing.converters, Duration::ZERO),
            digester: RecordDigester {
                id_header,
                partitioner: KeyPartitioner::of(&connector.delivery.producer),
                now_ms: wall_clock_ms(),
                topic_names: Vec::new(),
                topics: FastMap::default(),
                earliest_timestamp_ms: i64::MAX,
            },
        }
    }

    fn letter_key(&mut self, item: &Item<'_>, relation: &Relation) -> u64 {
        let subject = self.builder.subject(item);
        let table = relation.name.to_string();
        letter_key(
            &subject.event_id.unwrap_or_default(),
            Some(&table),
            subject.aggregate.as_deref(),
        )
    }

    /// Passes what becomes of `item`, and its event id, to `emit`. `is_unsent`: a marker says so of its row.
    async fn route(
        &mut self,
        item: &Item<'_>,
        is_unsent: bool,
        emit: impl FnOnce(Routed, &str),
    ) -> Result<(), Failure> {
        let now_ms = self.digester.now_ms;
        let builder = &mut self.builder;
        let expands_payloads = builder.expands_payloads();
        let converted = match builder.convert(item, now_ms) {
            Ok(Conversion::Record(record, None)) if !expands_payloads => {
                let is_poison = false;
                self.digester
                    .digest(&record, &[], is_poison, is_unsent, emit);
                return Ok(());
            }
            Ok(Conversion::Record(record, pending)) => Ok(Some((record.into_owned(), pending))),
            Ok(Conversion::Dropped(_)) => Ok(None),
            Err(poison) => Err(poison),
        };
        let incomplete = match converted {
            Ok(incomplete) => incomplete,
            Err(poison) => {
                let mut forms = Vec::new();
                if expands_payloads || poison.cause == PoisonCause::NullPayload {
                    forms = lossy_forms(builder, &mut self.resolver, item, now_ms).await?;
                }
                let is_poison = true;
                match forms.first() {
                    Some(record) => self
                        .digester
                        .digest(record, &forms, is_poison, is_unsent, emit),
                    None => emit(Routed::Poison, &poison.event_id.unwrap_or_default()),
                }
                return Ok(());
            }
        };
        let Some((mut record, pending)) = incomplete else {
            let id = builder.subject(item).event_id;
            emit(Routed::Dropped, &id.unwrap_or_default());
            return Ok(());
        };
        let mut rejection = None;
        if let Some(mut pending) = pending {
            let completing = self
                .resolver
                .complete(builder, &mut record, &mut pending, now_ms);
            rejection = completing.await?.err();
        }
        let mut forms = Vec::new();
        let is_poison = rejection.is_some_and(|poison| poison.cause == PoisonCause::Unpublishable);
        if (is_poison || builder.may_have_other_form())
            && (is_unsent || !is_uuid(&self.digester.event_id(&record)))
        {
            forms = lossy_forms(builder, &mut self.resolver, item, now_ms).await?;
        }
        self.digester
            .digest(&record, &forms, is_poison, is_unsent, emit);
        Ok(())
    }
}

/// The records of a row in its shallow and its deep [`Form`], as Debezium, an earlier release or
/// `event.converting.failure.handling.mode=warn` writes them. A form that cannot have been published is left out.
async fn lossy_forms(
    builder: &mut RecordBuilder,
    resolver: &mut Resolver,
    item: &Item<'_>,
    now_ms: i64,
) -> Result<Vec<Record<'static>>, Failure> {
    let mut records = Vec::new();
    for form in [Form::Shallow, Form::Deep] {
        let (mut record, pending) = match builder.convert_in_form(item, form, now_ms) {
            Ok(Conversion::Record(record, pending)) => (record.into_owned(), pending),
            Ok(Conversion::Dropped(_)) | Err(_) => continue,
        };
        if let Some(mut pending) = pending {
            let completing = resolver.complete(builder, &mut record, &mut pending, now_ms);
            if completing.await?.is_err() {
                continue;
            }
        }
        records.push(record);
    }
    Ok(records)
}

/// Presents a row that was read from its table as an insert if `skipped.operations` drops inserts, so that
/// the row is dropped too.
fn as_streamed(mut change: Change<'_>, publishes_inserts: bool) -> Item<'_> {
    if let (Operation::Read { new }, false) = (change.operation, publishes_inserts) {
        change.operation = Operation::Insert { new };
    }
    Item::Change(change)
}

fn row(details: &RowDetails<'_>, letter_key: u64, routed: Routed) -> Row {
    Row {
        id: details.id,
        table: details.selection,
        letter_key,
        order: Order::of(details),
        routed,
    }
}

impl RecordDigester {
    fn event_id<'r>(&self, record: &'r Record<'_>) -> Cow<'r, str> {
        let mut headers = record.headers.iter();
        let header = headers.rfind(|header| header.name == self.id_header);
        let id = header.and_then(|id| id.value.as_deref());
        decode_event_id(id.unwrap_or_default())
    }

    /// `forms` is the result of [`lossy_forms`], or empty if the row has only one.
    fn digest(
        &mut self,
        record: &Record<'_>,
        forms: &[Record<'_>],
        is_poison: bool,
        is_unsent: bool,
        emit: impl FnOnce(Routed, &str),
    ) {
        let id = self.event_id(record);
        let fingerprint_of = |record: &Record<'_>| {
            Fingerprint::of(
                &record.topic,
                &id,
                record.key.as_deref(),
                record.value.as_deref(),
            )
        };
        let own = fingerprint_of(record);
        let mut of_forms = forms.iter().map(fingerprint_of);
        let fingerprint = of_forms.next().unwrap_or(own);
        let second = of_forms.find(|other| *other != fingerprint);
        let third = (own != fingerprint && Some(own) != second).then_some(own);
        let has_uuid = is_uuid(&id);
        let contents = (is_unsent && has_uuid).then(|| {
            [Some(record), forms.first(), forms.get(1)].map(|form| {
                let form = form?;
                Fingerprint::of_content(
                    &form.topic,
                    &id,
                    form.key.as_deref(),
                    form.value.as_deref(),
                )
            })
        });
        let topic = &*record.topic;
        let key = record.key.as_deref();
        let by_key = key.and_then(|key| self.partitioner.hash(key));
        let routed = RoutedRecord {
            fingerprint,
            other_forms: [second, third],
            contents,
            topic: self.topic_index(topic),
            key: key.map(|key| topic_and_key(topic, key)),
            partition: record.partition.map(i32::unsigned_abs).or(by_key),
            id_and_key: (is_unsent || !has_uuid).then(|| id_and_key(topic, &id, key)),
            size: record.size(),
            is_tombstone: record.value.is_none(),
            column_timestamp_ms: record.timestamp_ms.filter(|ms| *ms != self.now_ms),
            is_poison,
        };
        let timestamp_ms = record.timestamp_ms.unwrap_or(i64::MAX);
        self.earliest_timestamp_ms = self.earliest_timestamp_ms.min(timestamp_ms);
        emit(Routed::Record(routed), &id);
    }

    fn topic_index(&mut self, topic: &str) -> usize {
        if let Some(index) = self.topics.get(topic) {
            return *index;
        }
        self.topics.insert(topic.to_owned(), self.topic_names.len());
        self.topic_names.push(topic.to_owned());
        self.topic_names.len() - 1
    }
}
