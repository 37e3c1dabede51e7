//! Compares the records that a connector makes of recently sent rows with those that the old polling
//! relay wrote for them. `init` and `check` use it.
//!
//! A row is matched to its record by content, because the topic, key or id may be what differs. Records that
//! have the row's `id` header are ignored, because walpost itself may have written them.

mod compare;
mod differences;
mod pairs;
mod poison;
#[cfg(test)]
mod tests;
mod value;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

pub(crate) use self::compare::{Comparison, Likeness, MarkerDoubt};

use self::compare::Evidence;
use self::pairs::{Message, Row, Topic};
use self::poison::PoisonRows;
use super::{Prediction, Router};
use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::table::Oid;
use crate::config::{KafkaProperties, SourceConnector};
use crate::kafka::KeyPartitioner;
use crate::kafka::sample::{KeySample, Samples, sample_records, topic_names};
use crate::postgres::row::Cell;
use crate::records::{Item, Poison};
use crate::source::row::{Change, Details, Event, Operation};
use crate::source::{OutboxReader, ReplicationSlot, RowEvent};
use crate::verify::outbox::outbox_tables;

/// Of the sent and of the unsent rows of each table.
const ROWS: usize = 200;
/// More than [`ROWS`], since partitions fill unevenly and other producers may share a topic.
const RECORDS_PER_TOPIC: usize = 2000;
/// Besides those of the sampled rows. More topics share the same number of records.
const MAX_TOPICS: usize = 20;
const BYTEA: Oid = Oid(17);
const TIME_TYPES: [Oid; 3] = [Oid(1082), Oid(1114), Oid(1184)];

/// Which rows the relay has sent, as SQL conditions.
#[derive(Debug, Clone)]
pub(crate) struct RelayRows {
    /// `None` if the relay deletes them.
    pub(crate) sent: Option<String>,
    /// `None` if the table has no marker.
    pub(crate) unsent: Option<String>,
}

impl RelayRows {
    /// `None` if nothing suggests that the connector replaces a relay.
    pub(crate) fn of(connector: &SourceConnector) -> Option<Self> {
        let unsent = connector.recovery.unsent_condition.clone();
        let statement = connector.recovery.mark_statement.as_ref();
        let verb = statement.and_then(|it| it.sql.split_whitespace().next());
        let sent = match &unsent {
            _ if connector.change_events.is_some() => return None,
            _ if verb.is_some_and(|it| it.eq_ignore_ascii_case("delete")) => None,
            Some(unsent) => Some(format!("{unsent} IS NOT TRUE")),
            None if connector.snapshot.select_overrides.is_empty() => return None,
            None => Some("true".to_owned()),
        };
        Some(Self { sent, unsent })
    }
}

/// The latest rows of the outbox and the latest records of their topics.
#[derive(Debug, Default)]
pub(crate) struct RelaySample {
    evidence: Evidence,
    poison: PoisonRows,
    /// The keys in each topic, or why it could not be read.
    pub(crate) keys: Samples,
    /// Why nothing can be compared.
    obstacle: Option<String>,
}

impl RelaySample {
    pub(crate) fn unavailable(reason: String) -> Self {
        Self {
            obstacle: Some(reason),
            ..Self::default()
        }
    }

    /// Also reads `topics`, which the latest rows may not name. Creates nothing.
    pub(crate) async fn read(
        connector: &SourceConnector,
        rows: &RelayRows,
        topics: &[String],
    ) -> Self {
        let mut sample = Self::default();
        sample.evidence.deletes = rows.sent.is_none();
        sample.evidence.is_unmarked = rows.unsent.is_none();
        // Kafka is read last, so that it has every row that was sent by then.
        if let Err(failure) =
            read_rows(connector, rows, &mut sample.evidence, &mut sample.poison).await
        {
            sample.obstacle = Some(failure.to_string());
        }
        let rows = sample.evidence.sent.iter().chain(&sample.evidence.unsent);
        let names = rows.map(|row| &row.record.topic);
        let names: BTreeSet<_> = names.chain(topics.iter().take(MAX_TOPICS)).collect();
        let names: Vec<String> = names.into_iter().cloned().collect();
        let records = RECORDS_PER_TOPIC * MAX_TOPICS / names.len().max(MAX_TOPICS);
        (sample.keys, sample.evidence.topics) =
            read_topics(&connector.delivery.producer, &names, records).await;
        if !sample.evidence.has_run && sample.evidence.finds_no_row() {
            let others = other_topics(connector, &names, &sample.evidence.sent).await;
            sample.evidence.other_topics = read_each(&connector.delivery.producer, others).await;
        }
        sample
    }

    pub(crate) fn compare(&self, partitioner: KeyPartitioner) -> Comparison {
        let mut comparison = self.compare_records(partitioner);
        self.poison.report(&mut comparison);
        comparison
    }

    fn compare_records(&self, partitioner: KeyPartitioner) -> Comparison {
        if let Some(reason) = &self.obstacle {
            return Comparison::not_proven(reason.as_str());
        }
        let comparison = self.evidence.compare(partitioner);
        match self.keys.values().find_map(|it| it.as_ref().err()) {
            Some(failure) if matches!(comparison.likeness, Likeness::NotProven(_)) => {
                Comparison::not_proven(failure.to_string())
            }
            _ => comparison,
        }
    }
}

async fn read_rows(
    connector: &SourceConnector,
    rows: &RelayRows,
    evidence: &mut Evidence,
    poison: &mut PoisonRows,
) -> Result<(), Failure> {
    let mut router = Router::connect(connector, "relay comparison", Duration::ZERO).await?;
    let connector = connector.at(router.session.host());
    evidence.has_run = ReplicationSlot::of(&router.session, &connector)
        .state()
        .await?
        .is_some();
    let at = ResumePoint::slot_start(Lsn::MIN);
    let mut reader = OutboxReader::open(&connector.database, None, at).await?;
    reader.yield_to_locks(&router.session).await?;
    for table in outbox_tables(&router.session, &connector).await? {
        let table = Arc::new(table);
        poison.has_computed |= table.columns.has_computed;
        let mut has_records = false;
        for (condition, found, poison) in [
            (&rows.sent, &mut evidence.sent, &mut poison.sent),
            (&rows.unsent, &mut evidence.unsent, &mut poison.unsent),
        ] {
            if let Some(condition) = condition {
                reader.select_latest(&table, condition, ROWS);
                let (routed, read) = route_rows(&mut reader, &mut router, poison).await?;
                has_records |= !routed.is_empty();
                if read > 0 && !has_records {
                    return Err(Failure::config(format!(
                        "the latest rows of {} become no records; walpost preview shows why",
                        table.label
                    )));
                }
                found.extend(routed);
            }
        }
        poison.has_records |= has_records;
    }
    Ok(())
}

/// Returns the rows that become a record, and the number of all rows.
async fn route_rows(
    reader: &mut OutboxReader,
    router: &mut Router,
    poison: &mut Vec<Poison>,
) -> Result<(Vec<Row>, usize), Failure> {
    let mut rows = Vec::new();
    let mut read = 0;
    while reader.ask().await? {
        match reader.next_row()? {
            Some(RowEvent::Relation(it)) => drop(
                router
                    .item(Event::Relation(it), &Details::default())
                    .await?,
            ),
            Some(RowEvent::Row(change, _)) => {
                read += 1;
                match router.outbox_event(Item::Change(change)).await? {
                    Some(Prediction::Publish(record, ..)) => rows.push(Row {
                        record: Message::new(&record),
                        columns: columns(&change),
                    }),
                    Some(Prediction::Poison(event)) => poison.push(event),
                    _ => {}
                }
            }
            None => reader.fill().await?,
        }
    }
    Ok((rows, read))
}

fn columns(change: &Change<'_>) -> BTreeMap<String, Vec<u8>> {
    let Operation::Read { new } = change.operation else {
        return BTreeMap::new();
    };
    let columns = change.relation.columns.iter().enumerate();
    let values = columns.filter_map(|(index, column)| {
        let value = match new.cell(index) {
            Cell::Text(text) if column.type_oid == BYTEA => {
                faster_hex::hex_decode_vec(text.strip_prefix(br"\x")?).ok()?
            }
            Cell::Text(text) if !TIME_TYPES.contains(&column.type_oid) => text.to_vec(),
            _ => return None,
        };
        Some((column.name.clone(), value))
    });
    values.collect()
}

async fn read_topics(
    producer: &KafkaProperties,
    names: &[String],
    records: usize,
) -> (Samples, BTreeMap<String, Topic>) {
    if names.is_empty() {
        return Default::default();
    }
    let read = sample_records(producer, names, records, Topic::add);
    let (keys, mut topics) = read.await.unwrap_or_else(|failure| {
        let keys = Samples::from([(names.join(", "), Err(failure))]);
        (keys, BTreeMap::new())
    });
    for (name, topic) in &mut topics {
        let keys = keys.get(name).and_then(|it| it.as_ref().ok());
        topic.partition_count = keys.map_or(0, KeySample::partition_count);
    }
    (keys, topics)
}

/// Reads other applications' topics separately, because any of them may be deleted meanwhile, or have an open
/// transaction.
async fn read_each(producer: &KafkaProperties, names: Vec<String>) -> BTreeMap<String, Topic> {
    let mut reads = JoinSet::new();
    for name in names {
        let producer = producer.clone();
        reads.spawn(async move { read_topics(&producer, &[name], 2 * ROWS).await.1 });
    }
    reads.join_all().await.into_iter().flatten().collect()
}

/// Where else the relay may have sent `rows`: the topics whose names have the most in common with `own`
/// and with the rows' short values.
async fn other_topics(connector: &SourceConnector, own: &[String], rows: &[Row]) -> Vec<String> {
    const MAX_NAME_BYTES: usize = 249;
    let values = rows.iter().flat_map(|row| row.columns.values());
    let values = values
        .map(Vec::as_slice)
        .filter(|it| it.len() <= MAX_NAME_BYTES);
    let texts = own.iter().map(String::as_bytes).chain(values);
    let known = texts.flat_map(|text| text.windows(4).map(<[u8]>::to_ascii_lowercase));
    let known: BTreeSet<Vec<u8>> = known.collect();
    let mut names = topic_names(&connector.delivery.producer)
        .await
        .unwrap_or_default();
    names.retain(|name| !name.starts_with('_') && !own.contains(name));
    names.sort_by_cached_key(|name| {
        let parts = name.as_bytes().windows(4);
        Reverse(
            parts
                .filter(|it| known.contains(&it.to_ascii_lowercase()))
                .count(),
        )
    });
    names.truncate(MAX_TOPICS);
    names
}
