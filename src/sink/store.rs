//! A sink's offsets in its database: rows of `inbox` under a reserved consumer name, so that they need
//! neither a migration nor another privilege.
//!
//! `event_id` is the key and `digest` the value, as text. `topic:partition` holds a position and
//! `topic:partition:start` its start. `applied_at` is far in the future, which spares them from any cleanup.

use std::collections::BTreeMap;

use super::legacy_metadata::InboxEvidence;
use super::position::{Checkpoint, PartitionLog, Position, TopicPartition};
use super::retention::RETENTION_MARGIN;
use crate::config::{Parameter, SinkConnector, SqlType, Statement, Versions};
use crate::error::Failure;
use crate::postgres::{Query, Transactional, literal, number};

const READ: &str = "read the offsets from the inbox (sql/inbox.sql)";

/// The key of the row that records a first start, even one without partitions.
const STARTED: &str = "started";

/// The consumer name of the sink's offsets, as an SQL literal.
pub(super) fn consumer(sink: &SinkConnector) -> String {
    literal(&format!("{}{}", SinkConnector::OFFSETS_PREFIX, sink.name))
}

fn key((topic, partition): &TopicPartition) -> String {
    format!("{topic}:{partition}")
}

fn start_key(topic_partition: &TopicPartition) -> String {
    key(topic_partition) + ":start"
}

/// The key of the partition count with which a topic was first seen.
fn count_key(topic_partition: &TopicPartition, log: &PartitionLog) -> String {
    format!("{}:{}:partitions", topic_partition.0, log.topic_id)
}

/// The offset rows of one sink, by key.
pub(super) struct StoredOffsets(BTreeMap<String, String>);

impl StoredOffsets {
    pub(super) async fn read(db: &Transactional, sink: &SinkConnector) -> Result<Self, Failure> {
        let sql = format!(
            "SET LOCAL enable_seqscan = off; \
             SELECT event_id, convert_from(digest, 'UTF8') FROM inbox WHERE consumer = {}",
            consumer(sink)
        );
        let rows = db.rows(READ, &sql).await?;
        let rows = rows
            .iter()
            .filter_map(|row| Some((row.get(0)?.to_owned(), row.get(1)?.to_owned())));
        Ok(Self(rows.collect()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a partition was added after the sink had begun to read its topic.
    pub(super) fn was_added(&self, topic_partition: &TopicPartition, log: &PartitionLog) -> bool {
        let count = self.0.get(&count_key(topic_partition, log));
        count.is_some_and(|count| {
            count
                .parse()
                .is_ok_and(|count: i32| topic_partition.1 >= count)
        })
    }

    pub(super) fn get(
        &self,
        topic_partition: &TopicPartition,
    ) -> Result<Option<Checkpoint>, Failure> {
        let Some(position) = self.0.get(&key(topic_partition)) else {
            return Ok(None);
        };
        let start = self.0.get(&start_key(topic_partition));
        let parsed = start.and_then(|start| Checkpoint::parse(&format!("{position} {start}")));
        parsed.map(Some).ok_or_else(|| {
            Failure::config(format!(
                "{READ}: the rows with event_id {:?} and {:?} are invalid; delete them, and reset the \
                 consumer group to the offset at which to resume",
                key(topic_partition),
                start_key(topic_partition)
            ))
        })
    }
}

/// Conditional writes: for each key, the value that it must have, and the new one.
#[derive(Default)]
pub(super) struct OffsetChanges(BTreeMap<String, (Option<String>, String)>);

impl OffsetChanges {
    /// A write that records the sink's first start. It succeeds for only one task.
    pub(super) fn first_start() -> Self {
        Self([(STARTED.to_owned(), (None, String::new()))].into())
    }

    /// Changes a partition's stored offset to `next`, provided that its position is still `from`.
    pub(super) fn advance(&mut self, topic_partition: &TopicPartition, from: Position, next: i64) {
        let to = Position { next, ..from };
        self.0.insert(
            key(topic_partition),
            (Some(from.to_string()), to.to_string()),
        );
    }

    /// Records what [`StoredOffsets::was_added`] needs, once for each topic.
    pub(super) fn track_topic(
        &mut self,
        stored: &StoredOffsets,
        topic_partition: &TopicPartition,
        log: &PartitionLog,
    ) {
        let key = count_key(topic_partition, log);
        if !stored.0.contains_key(&key) {
            self.0.insert(key, (None, log.partitions.to_string()));
        }
    }

    /// Replaces a partition's checkpoint, provided that its rows still have the values in `stored`.
    pub(super) fn replace(
        &mut self,
        stored: &StoredOffsets,
        topic_partition: &TopicPartition,
        with: &Checkpoint,
    ) {
        for (key, value) in [
            (key(topic_partition), with.position.to_string()),
            (start_key(topic_partition), with.start.to_string()),
        ] {
            let old = stored.0.get(&key).cloned();
            if old.as_ref() != Some(&value) {
                self.0.insert(key, (old, value));
            }
        }
    }
}

/// Writes [`OffsetChanges`].
pub(super) struct OffsetWriter(Query);

impl OffsetWriter {
    /// Prepares the compare-and-set statement for offsets.
    ///
    /// ON CONFLICT uses the primary key whatever the statistics say, and fails while a restore has
    /// not rebuilt that key. A row that should exist and does not is inserted without a value, and
    /// not counted.
    pub(super) async fn prepare(db: &Transactional, sink: &SinkConnector) -> Result<Self, Failure> {
        let sql = format!(
            "WITH written AS (INSERT INTO inbox AS i (consumer, event_id, digest, applied_at) \
             SELECT {}, key, CASE WHEN value ->> 0 IS NULL THEN convert_to(value ->> 1, 'UTF8') END, \
             '9999-01-01' FROM jsonb_each($1) ON CONFLICT (consumer, event_id) \
             DO UPDATE SET digest = convert_to($1 -> i.event_id ->> 1, 'UTF8') \
             WHERE i.digest = convert_to($1 -> i.event_id ->> 0, 'UTF8') RETURNING digest) \
             SELECT count(digest) FROM written",
            consumer(sink)
        );
        let parameters = vec![Parameter::new("changes", SqlType::Jsonb)];
        let attempt = "store the offsets in the inbox (sql/inbox.sql)";
        db.prepare(attempt, &Statement { sql, parameters })
            .await
            .map(Self)
    }

    /// Writes the changes. Returns whether every row had the expected value; if not, the
    /// transaction must be rolled back.
    pub(super) async fn write(&self, changes: &OffsetChanges) -> Result<bool, Failure> {
        let json = serde_json::json!(changes.0).to_string();
        let rows = self
            .0
            .rows(&[Some(&json)])
            .await
            .map_err(|failure| match failure.class() {
                // A constraint or trigger that rejects offset rows is a configuration error, not a
                // poison event.
                crate::error::Class::Poison => Failure::config(failure.to_string()),
                _ => failure,
            })?;
        let written = rows.first().map_or(0, |row| row.get::<_, i64>(0));
        Ok(usize::try_from(written) == Ok(changes.0.len()))
    }
}

/// Looks up which of the transactions that began at `times` have rows in the inbox.
pub(super) async fn evidence(
    db: &Transactional,
    sink: &SinkConnector,
    times: impl Iterator<Item = i64>,
) -> Result<InboxEvidence, Failure> {
    let times: Vec<String> = times.map(|time| time.to_string()).collect();
    if times.is_empty() {
        return Ok(InboxEvidence::default());
    }
    // Cleanup deletes the oldest rows first, and none that are younger than the inbox retention.
    let sql = format!(
        "SELECT (extract(epoch FROM least(min(applied_at), now() - interval '1 ms' * {keep})) * 1000000)::bigint \
         FROM inbox WHERE consumer = {name}; \
         SELECT began FROM unnest('{{{times}}}'::bigint[]) AS began WHERE EXISTS (SELECT FROM inbox WHERE \
         consumer = {name} AND applied_at = timestamptz 'epoch' + began * interval '1 microsecond' OFFSET 0)",
        keep = sink
            .inbox_keep
            .map_or(RETENTION_MARGIN, |keep| keep.min(RETENTION_MARGIN))
            .as_millis(),
        name = literal(&sink.name),
        times = times.join(","),
    );
    let rows = db.rows(READ, &sql).await?;
    let mut times = rows
        .iter()
        .map(|row| number(READ, row.get(0).unwrap_or_default()));
    Ok(InboxEvidence {
        cleaned_before: times.next().unwrap_or(Ok(0))?,
        known: times.collect::<Result<_, _>>()?,
        has_waiting: sink.versions == Versions::Delta,
    })
}

/// Fails while `pg_restore` is connected: the inbox may be back before the read model's rows and triggers.
pub(super) async fn ensure_no_restore_running(db: &Transactional) -> Result<(), Failure> {
    const RESTORING: &str = "SELECT pid FROM pg_catalog.pg_stat_activity \
        WHERE datname = current_database() AND application_name = 'pg_restore'";
    match db
        .session()
        .rows("look for pg_restore", RESTORING)
        .await?
        .is_empty()
    {
        true => Ok(()),
        false => Err(Failure::retriable("waiting for pg_restore to finish")),
    }
}
