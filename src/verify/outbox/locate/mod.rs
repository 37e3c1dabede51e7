//! Finds the events with an id or a key: their rows, their records and their dead-letter records.
//!
//! A topic that no row uses is skipped with a warning if the `Read` ACL is missing. If a sequence has reused an id
//! and its record has expired, a sink's inbox row of the earlier event counts as that of the later one.

mod search;

use std::collections::{BTreeMap, HashMap, HashSet};

use rdkafka::Message as _;
use rdkafka::Timestamp;
use rdkafka::message::{Headers as _, OwnedMessage};

use super::absent::find_absent;
use super::decision::{Rules, TableRules};
use super::fingerprints::{Fingerprint, Fingerprints, is_uuid};
use super::judge::Judge;
use super::letters::LetteredEvent;
use super::rows::Row;
use super::topics::{content_fingerprint, has_column_timestamps};
use super::{Comparison, RowState, SCAN_MARGIN_MS, letters};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::event_id::decode_event_id;
use crate::common::log::{LogCode, warn};
use crate::config::{RecordTime, SourceConnector, Topics as Subscription};
use crate::offset::Horizon;
use crate::source::Condition;
use crate::verify::outbox::PendingRows;
pub(crate) use search::Target;
pub(crate) use search::{EventQuery, may_publish_to};
use search::{FoundRecord, RecordSearch};

pub(crate) struct LocateRequest<'a> {
    pub(crate) query: &'a EventQuery,
    pub(crate) horizon: &'a Horizon,
    pub(crate) pending: PendingRows,
    /// The topics that sink connectors subscribe to, which are also searched for events whose
    /// outbox rows are gone.
    pub(crate) subscriptions: Vec<&'a Subscription>,
}

#[derive(Debug)]
pub(crate) struct LocatedEvent {
    pub(crate) id: String,
    pub(crate) state: RowState,
    pub(crate) has_row: bool,
    /// The topic of the event's row, or else of its first record.
    pub(crate) topic: Option<String>,
    pub(crate) records: Vec<OwnedMessage>,
    /// Describes the poison event that keeps the connector from delivering this event. The two may be the
    /// same.
    pub(crate) stopped_by: Option<Diagnostic>,
    /// The event type in the event's outbox row.
    row_type: Option<String>,
    row_time_us: Option<i64>,
    /// That time is of a column without a time zone.
    is_time_local: bool,
    /// The fingerprints of the record to which the event's row is routed.
    fingerprints: Vec<Fingerprint>,
}

impl LocatedEvent {
    fn without_row(id: String, state: RowState) -> Self {
        Self {
            id,
            state,
            has_row: false,
            topic: None,
            records: Vec::new(),
            stopped_by: None,
            row_type: None,
            row_time_us: None,
            is_time_local: false,
            fingerprints: Vec::new(),
        }
    }

    /// The event's type, from its row or else from the header `eventType`.
    pub(crate) fn event_type(&self) -> Option<String> {
        self.row_type.clone().or_else(|| {
            let mut headers = self.records.first()?.headers()?.iter();
            let header = headers.find(|header| header.key == "eventType")?;
            Some(decode_event_id(header.value?).into_owned())
        })
    }

    /// The event's time in milliseconds since the epoch, from its row or else from its first record.
    pub(crate) fn time_ms(&self) -> Option<i64> {
        let of_record = || self.records.first()?.timestamp().to_millis();
        self.row_time_us.map(|us| us / 1000).or_else(of_record)
    }

    /// The known times of the event on its way to Kafka, each with the name of its stage.
    ///
    /// Only a topic with `message.timestamp.type=LogAppendTime` knows when a record was published. With
    /// `record.timestamp=processing`, the record may still have waited for Kafka after its timestamp.
    pub(crate) fn times(&self, connector: &SourceConnector) -> Vec<(&'static str, i64)> {
        let has_processing_time = connector.routing.record_time == RecordTime::Processing
            && !has_column_timestamps(connector);
        let mut times = Vec::new();
        // The application or its session has chosen the zone, and nothing records which.
        let written = if self.is_time_local {
            "written, if its column is in UTC"
        } else {
            "written"
        };
        times.extend(self.row_time_us.map(|us| (written, us / 1000)));
        let first = self
            .records
            .iter()
            .map(OwnedMessage::timestamp)
            .min_by_key(|timestamp| timestamp.to_millis());
        match first {
            Some(Timestamp::LogAppendTime(ms)) => times.push(("published", ms)),
            Some(Timestamp::CreateTime(ms)) if has_processing_time => times.push(("processed", ms)),
            Some(Timestamp::CreateTime(ms)) if times.is_empty() => times.push(("written", ms)),
            _ => {}
        }
        times
    }

    /// Counts an event as published although this file gives its row no record, if Kafka has its UUID. It may have
    /// been published before the file was edited, or resent with a corrected file.
    fn adopt_records(&mut self, records: &Records) {
        if self.state != RowState::Dropped || !self.fingerprints.is_empty() || !self.has_unique_id()
        {
            return;
        }
        self.records = records
            .values()
            .flatten()
            .filter(|found| found.id == self.id)
            .map(|found| found.record.clone())
            .collect();
        if let Some(record) = self.records.first() {
            self.topic = Some(record.topic().to_owned());
            self.state = RowState::Published;
        }
    }

    /// Whether the record `copy` matches the event's row. Always true for an event without a row.
    pub(crate) fn may_be(&self, copy: &OwnedMessage) -> bool {
        let topic = self
            .topic
            .as_deref()
            .filter(|_| !self.fingerprints.is_empty());
        topic.is_none_or(|topic| {
            let of_copy = Fingerprint::of(topic, &self.id, copy.key(), copy.payload());
            self.fingerprints.contains(&of_copy)
        })
    }

    /// Whether the event's id is a UUID. Ids from a sequence are used again after a restore.
    pub(crate) fn has_unique_id(&self) -> bool {
        is_uuid(&self.id)
    }
}

/// The records of each event, in offset order.
type Records = HashMap<Fingerprint, Vec<FoundRecord>>;

/// Searches the rows, topics and dead letters of one connector.
pub(crate) struct Locator<'a> {
    comparison: &'a mut Comparison,
}

impl<'a> Locator<'a> {
    pub(crate) fn new(comparison: &'a mut Comparison) -> Self {
        Self { comparison }
    }

    /// Finds the events with the requested id or key: first those without an outbox row, then the
    /// others in row order. A search by id always returns at least one entry.
    pub(crate) async fn locate(
        &mut self,
        request: &LocateRequest<'_>,
    ) -> Result<Vec<LocatedEvent>, Failure> {
        let (query, rows) = self.narrow_and_read(request.query).await?;
        let query = &query;
        let request = &LocateRequest {
            query,
            pending: request.pending.clone(),
            subscriptions: request.subscriptions.clone(),
            ..*request
        };
        let needs_no_search = !query.by_key && !rows.is_empty();
        let mut topics = self.comparison.router.topic_names().to_vec();
        if !needs_no_search || rows.iter().any(|(row, _)| row.record().is_none()) {
            topics = self.possible_topics(&request.subscriptions).await?;
        }
        let (states, mut records) = self
            .find_rows(request, &rows, topics, needs_no_search)
            .await?;
        let mut of_rows = Vec::new();
        let types = self.event_types(&rows).await;
        for ((row, id), state) in rows.iter().zip(states) {
            let fingerprints = Vec::from_iter(row.fingerprints());
            let found = fingerprints.iter().filter_map(|it| records.get(it));
            let found = found.flatten().map(|one| one.record.clone()).collect();
            of_rows.push(LocatedEvent {
                id: id.clone(),
                state,
                has_row: true,
                row_type: types[row.table].get(id).cloned(),
                row_time_us: written_us(row),
                is_time_local: row.order.time_us.is_some()
                    && self.comparison.tables[row.table].columns.time_is_local,
                stopped_by: None,
                fingerprints,
                topic: row
                    .record()
                    .map(|one| self.comparison.router.topic_names()[one.topic].clone()),
                records: found,
            });
        }
        for event in &mut of_rows {
            event.adopt_records(&records);
        }
        if needs_no_search {
            return Ok(of_rows);
        }
        for fingerprint in rows.iter().flat_map(|(row, _)| row.fingerprints()) {
            records.remove(&fingerprint);
        }
        let mut events = events_of_records(records, &of_rows);
        events.extend(self.letters_without_row(query, [&events, &of_rows]).await?);
        events.extend(of_rows);
        if query.by_id && events.is_empty() {
            events.push(LocatedEvent::without_row(
                query.text.clone(),
                RowState::Unknown,
            ));
        }
        Ok(events)
    }

    /// Returns the query to search by and its rows, which it leaves selected. A search for a key reads whole topics,
    /// so a UUID that is a row's id, and no row's key, is searched only as an id.
    async fn narrow_and_read(
        &mut self,
        query: &EventQuery,
    ) -> Result<(EventQuery, Vec<(Row, String)>), Failure> {
        if query.by_id && query.by_key && is_uuid(query.id()) {
            let id = EventQuery::from(Target::Id(query.id().to_owned()));
            let key = EventQuery::from(Target::Key(query.text.clone()));
            let rows = self.read_rows(&id).await?;
            let selections = self.comparison.selections.clone();
            if !rows.is_empty() && self.read_rows(&key).await?.is_empty() {
                self.comparison.select(selections);
                return Ok((id, rows));
            }
        }
        Ok((query.clone(), self.read_rows(query).await?))
    }

    async fn read_rows(&mut self, query: &EventQuery) -> Result<Vec<(Row, String)>, Failure> {
        let mut selections = self.comparison.in_every_table(&if query.by_key {
            Condition::KeyIn(query.key_spellings())
        } else {
            Condition::IdIn(query.id_spellings())
        });
        // For each table that SQL cannot search, the rows that have the key.
        let mut with_key = HashMap::new();
        for (index, selection) in selections.iter_mut().enumerate() {
            if query.by_key && selection.table.columns.key_is_computed {
                let search = self
                    .comparison
                    .find_by_key(selection, |key| query.matches_key(key));
                let found = search.await?;
                *selection = self.comparison.router.reader.narrow(selection, &found);
                with_key.insert(index, found);
            }
            if query.by_key && query.by_id {
                selection
                    .conditions
                    .push(Condition::IdIn(query.id_spellings()));
            }
        }
        self.comparison.select(selections);
        let mut rows = Vec::new();
        self.comparison
            .for_each_row(|row, id| {
                let with_key = with_key.get(&row.table);
                if with_key.is_none_or(|found| found.contains(&row.id)) || query.matches_id(id) {
                    rows.push((row.clone(), id.to_owned()));
                }
            })
            .await?;
        rows.sort_by_key(|(Row { order, .. }, _)| {
            let written = (order.commit_us, order.sequence, order.time_us, order.xid);
            (order.version.unwrap_or(i64::MAX), written)
        });
        Ok(rows)
    }

    /// For each outbox table, the event types of `rows` by event id. They only help to tell events
    /// apart, so a search does without them if they cannot be read.
    async fn event_types(&self, rows: &[(Row, String)]) -> Vec<HashMap<String, String>> {
        let mut types = Vec::new();
        for (index, table) in self.comparison.tables.iter().enumerate() {
            let own = rows.iter().filter(|(row, _)| row.table == index);
            let ids: Vec<&str> = own.map(|(_, id)| id.as_str()).collect();
            let read = table
                .event_types(&self.comparison.router.session, &ids)
                .await;
            types.push(read.unwrap_or_default());
        }
        types
    }

    /// The topics in which to look for an event: those to which outbox rows are routed, and the
    /// readable ones that the routing can produce or a sink reads.
    async fn possible_topics(
        &mut self,
        subscriptions: &[&Subscription],
    ) -> Result<Vec<String>, Failure> {
        self.comparison.find_all_topics().await?;
        let mut topics = self.comparison.router.topic_names().to_vec();
        let mut others = self.comparison.topics.list().await?;
        others.retain(|topic| {
            let is_read = subscriptions.iter().any(|topics| topics.includes(topic));
            !topics.contains(topic)
                && (is_read || may_publish_to(&self.comparison.connector, topic))
        });
        let denial = match self.comparison.topics.partitions(others.clone()).await {
            Ok(_) => return Ok([topics, others].concat()),
            Err(failure) if failure.class() == Class::Config => failure,
            Err(failure) => return Err(failure),
        };
        // A broad template also matches the topics of other applications.
        for topic in others {
            match self.comparison.topics.partitions(vec![topic.clone()]).await {
                Ok(_) => topics.push(topic),
                Err(failure) if failure.class() == Class::Config => {
                    warn!(
                        LogCode::CheckNotRun,
                        topic,
                        error = %failure,
                        "a topic was not searched"
                    );
                }
                Err(failure) => return Err(failure),
            }
        }
        if topics.is_empty() {
            Err(denial)
        } else {
            Ok(topics)
        }
    }

    /// Returns the delivery state of each of `rows`, and the Kafka records with the requested id or
    /// key. The search widens only while a state is in doubt: if `tails_first`, recent records of the
    /// keys' partitions and then of all; then whole topics, then all rows as `verify --all` does.
    async fn find_rows(
        &mut self,
        request: &LocateRequest<'_>,
        rows: &[(Row, String)],
        topics: Vec<String>,
        tails_first: bool,
    ) -> Result<(Vec<RowState>, Records), Failure> {
        let rules = Rules {
            reads_from_start: true,
            ..Rules::for_verification(&self.comparison.connector, request.horizon)
        };
        let mut tables = Vec::new();
        for table in self.comparison.tables.clone() {
            let mut table =
                TableRules::for_verification(self.comparison, &table, request.horizon).await?;
            table.pending = request.pending.clone();
            tables.push(table);
        }
        let earliest = rows
            .iter()
            .map(|(row, _)| tables[row.table].earliest_record_ms(row));
        let mut from_ms = earliest
            .min()
            .flatten()
            .filter(|_| tails_first)
            .map(|ms| ms.saturating_sub(SCAN_MARGIN_MS));
        // A sink's state depends on every copy of an event, and a grown topic has copies in other partitions.
        if tails_first
            && request.subscriptions.is_empty()
            && let Some(records) = self
                .search_key_partitions(request.query, rows, from_ms)
                .await?
        {
            return Ok((vec![RowState::Published; rows.len()], records));
        }
        let in_doubt = |state: &RowState| matches!(state, RowState::Missing | RowState::Unknown);
        let records = loop {
            let search = self.record_search(request.query, rows);
            let search =
                self.comparison
                    .topics
                    .read(topics.clone(), from_ms, search, RecordSearch::visit);
            let records = by_fingerprint(search.await?)?;
            let absent = absent_proofs(rows, &records);
            let states = self.states(rows, &absent, &tables, &rules).await?;
            if !states.iter().any(in_doubt) {
                return Ok((states, records));
            }
            if from_ms.take().is_none() {
                break records;
            }
        };
        // Other rows show what compaction has removed, and what predates the connector.
        let all_rows = self.comparison.in_every_table(&Condition::All);
        self.comparison.select(all_rows);
        let (_, absent) = find_absent(self.comparison, &tables, &rules).await?;
        Ok((self.states(rows, &absent, &tables, &rules).await?, records))
    }

    /// The records in the partitions to which `rows` are routed today. `None` unless every row has one there.
    async fn search_key_partitions(
        &mut self,
        query: &EventQuery,
        rows: &[(Row, String)],
        from_ms: Option<i64>,
    ) -> Result<Option<Records>, Failure> {
        let names = self.comparison.router.topic_names();
        let placements: Option<Vec<(String, u32)>> = rows
            .iter()
            .map(|(row, _)| {
                let record = row.record()?;
                Some((names[record.topic].clone(), record.partition?))
            })
            .collect();
        let Some(placements) = placements else {
            return Ok(None);
        };
        let search = self.record_search(query, rows);
        let search = self.comparison.topics.read_partitions(
            placements,
            from_ms,
            search,
            RecordSearch::visit,
        );
        let records = by_fingerprint(search.await?)?;
        let absent = absent_proofs(rows, &records);
        let has_all = rows.iter().all(|(row, _)| row.is_published(&absent));
        Ok(has_all.then_some(records))
    }

    fn record_search(&self, query: &EventQuery, rows: &[(Row, String)]) -> RecordSearch {
        let expected = rows
            .iter()
            .flat_map(|(row, _)| row.fingerprints())
            .collect();
        RecordSearch::new(&self.comparison.connector, query, expected)
    }

    async fn states(
        &mut self,
        rows: &[(Row, String)],
        absent: &Fingerprints,
        tables: &[TableRules],
        rules: &Rules,
    ) -> Result<Vec<RowState>, Failure> {
        if rows.iter().all(|(row, _)| row.is_published(absent)) {
            return Ok(vec![RowState::Published; rows.len()]);
        }
        let ids: HashSet<_> = rows.iter().map(|(row, _)| row.id).collect();
        let is_wanted = |row: &Row| ids.contains(&row.id);
        let mut judge = Judge::new(self.comparison, absent, tables, rules, is_wanted).await?;
        let mut states = vec![RowState::Unknown; rows.len()];
        while judge.next_round(self.comparison).await? {
            for ((row, _), state) in rows.iter().zip(&mut states) {
                if let Some(decision) = judge.decide(row) {
                    *state = decision.state;
                }
            }
        }
        Ok(states)
    }

    /// The dead-lettered events with the requested id or key, except for those in `known`.
    async fn letters_without_row(
        &self,
        query: &EventQuery,
        known: [&Vec<LocatedEvent>; 2],
    ) -> Result<Vec<LocatedEvent>, Failure> {
        let mut letters = letters::read(&self.comparison.connector, &[]).await?;
        letters.retain(|letter| {
            let key = letter.aggregate.as_deref();
            query.matches_id(&letter.id) || key.is_some_and(|key| query.matches_key(key))
        });
        // A record with the same sequence id may be another producer's.
        let is_same_event = |event: &LocatedEvent, letter: &LetteredEvent| {
            event.id == letter.id
                && (event.has_row
                    || event.has_unique_id()
                    || letter.state != RowState::DeadLettered)
        };
        letters.retain(|letter| {
            !known
                .into_iter()
                .flatten()
                .any(|event| is_same_event(event, letter))
        });
        let mut ids = HashSet::new();
        // A pending letter follows an earlier discard of the same event, and counts instead of it.
        let letters = letters
            .into_iter()
            .rev()
            .filter(|letter| ids.insert(letter.id.clone()));
        let mut events: Vec<_> = letters
            .map(|letter| LocatedEvent::without_row(letter.id, letter.state))
            .collect();
        events.reverse();
        Ok(events)
    }
}

fn by_fingerprint(search: RecordSearch) -> Result<Records, Failure> {
    let mut records = Records::new();
    for found in search.finish()? {
        records.entry(found.fingerprint).or_default().push(found);
    }
    Ok(records)
}

/// The proofs of `rows` that none of the `records` provides.
fn absent_proofs(rows: &[(Row, String)], records: &Records) -> Fingerprints {
    let mut found: HashSet<Fingerprint> = records.keys().copied().collect();
    for copy in records.values().flatten() {
        found.extend(content_fingerprint(&copy.record, &copy.id));
    }
    let mut absent = Fingerprints::default();
    for record in rows.iter().filter_map(|(row, _)| row.record()) {
        for proof in record.proofs().filter(|proof| !found.contains(proof)) {
            absent.add(proof);
        }
    }
    absent.sort();
    absent
}

/// The commit time of a row that is marked as sent is that of the marking.
fn written_us(row: &Row) -> Option<i64> {
    if row.order.is_sent {
        return row.order.time_us;
    }
    row.order.time_us.or(row.order.commit_us)
}

/// The events of records that match no row, in the order of their first records.
fn events_of_records(records: Records, of_rows: &[LocatedEvent]) -> Vec<LocatedEvent> {
    let place = |record: &OwnedMessage| {
        (
            record.topic().to_owned(),
            record.partition(),
            record.offset(),
        )
    };
    let mut records: Vec<FoundRecord> = records.into_values().flatten().collect();
    records.sort_by_cached_key(|found| place(&found.record));
    let with_row: HashSet<&str> = of_rows.iter().map(|event| event.id.as_str()).collect();
    let mut events = BTreeMap::new();
    let mut indexes = HashMap::new();
    for (index, found) in records.into_iter().enumerate() {
        // A UUID names one event, also if it is in several topics.
        let content = (!is_uuid(&found.id)).then_some(found.fingerprint);
        if content.is_none() && with_row.contains(found.id.as_str()) {
            continue;
        }
        let first = *indexes.entry((found.id.clone(), content)).or_insert(index);
        let event = events.entry(first).or_insert_with(|| LocatedEvent {
            topic: Some(found.record.topic().to_owned()),
            ..LocatedEvent::without_row(found.id, RowState::Published)
        });
        event.records.push(found.record);
    }
    events.into_values().collect()
}
