//! A sink's offsets in its database: rows of `inbox` under a reserved consumer name, so that they need
//! neither a migration nor another privilege.
//!
//! `event_id` is the key and `digest` the value, as text. `topic:partition` holds a position and
//! `topic:partition:start` its start. `applied_at` is far in the future, which spares them from any cleanup.
//!
//! The rows `topic:partition:history` and `topic:partition:blocked` begin with the position that they
//! describe. They are outdated if that is no longer the stored one.
//!
//! Further rows describe the sink or one of its topics. A restore returns them together with the offsets, and the
//! previous release ignores the rows that it does not know.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

use super::history::History;
use super::legacy_metadata::InboxEvidence;
use super::resume::set_offsets_step;
use super::{Checkpoint, PartitionLog, Position, TopicId, TopicPartition};
use crate::common::error::{Class, Failure};
use crate::common::event_id::Wrapping;
use crate::common::log::LogCode;
use crate::config::{EventHeaders, Parameter, SinkConnector, SqlType, Statement, Versions};
use crate::postgres::{Query, Transactional, literal};
use crate::sink::apply::foreign_keys::Violation;
use crate::sink::apply::inbox::with_install_step;
use crate::sink::apply::retention::RETENTION_MARGIN;
use crate::sink::dlq::blocks::BlockChanges;

const READ: &str = "read the offsets from the inbox";

/// The key of the row that records a first start, even one without partitions.
const STARTED: &str = "started";

/// The key of the row that names the sink's consumer group.
const GROUP: &str = "group";

/// The key of the row with the [`statement_digest`] of the sink's last start. Versions before 0.10.0 do not write it.
const STATEMENT: &str = "statement";

/// The key of the row that `offsets reset` leaves of a sink that has run, if other sinks of the inbox read the same topics.
const RESET: &str = "reset";

/// The key of the row with the last `apply.id.header`. A sink that has only used the default has no such row.
pub(in crate::sink) const ID_HEADER: &str = "id.header";

/// In a row of 0.10.0 or earlier, this follows the position of a history with a custom id header.
const CUSTOM_IDS: &str = " custom-ids";

const HISTORY: &str = ":history";
const BLOCKED: &str = ":blocked";

/// The consumer name of the sink's offsets, as an SQL literal.
pub(in crate::sink) fn consumer(sink: &SinkConnector) -> String {
    literal(&format!("{}{}", SinkConnector::OFFSETS_PREFIX, sink.name))
}

/// Identifies a statement however it is formatted: the SHA-256 of its canonical text, in hexadecimal.
pub(super) fn statement_digest(statement: &Statement) -> String {
    faster_hex::hex_string(&Sha256::digest(statement.canonical().as_bytes()))
}

/// The statement that makes [`StoredOffsets::was_reset`] true, once the sink's rows are deleted.
pub(super) fn record_reset(sink: &SinkConnector) -> String {
    format!(
        "INSERT INTO inbox (consumer, event_id, digest, applied_at) VALUES ({}, '{RESET}', '', '9999-01-01');",
        consumer(sink)
    )
}

/// The statements that store the partition count of each topic of which `stored` knows none. With that count, the next
/// start notices a growth.
pub(super) fn record_partition_counts(
    sink: &SinkConnector,
    stored: &StoredOffsets,
    logs: &BTreeMap<TopicPartition, PartitionLog>,
) -> String {
    let statements: Vec<String> = logs
        .iter()
        .filter(|((topic, partition), log)| {
            *partition == 0 && stored.first_partition_count(topic, log).is_none()
        })
        .map(|(topic_partition, log)| {
            format!(
                "INSERT INTO inbox (consumer, event_id, digest, applied_at) VALUES ({}, {}, '{}', '9999-01-01') \
                 ON CONFLICT (consumer, event_id) DO NOTHING;",
                consumer(sink),
                literal(&count_key(topic_partition, log)),
                log.partitions
            )
        })
        .collect();
    statements.concat()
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

/// The key of a topic's last growth.
fn growth_key(topic: &str, id: TopicId) -> String {
    format!("{topic}:{id}:growth")
}

/// The key of the [`key_format`] with which a topic was last read.
fn key_format_key(topic: &str, id: TopicId) -> String {
    format!("{topic}:{id}:keys")
}

/// The stored name of what `key.converter` removes from a key.
fn key_format(wrapping: Wrapping) -> &'static str {
    match wrapping {
        Wrapping::None => "plain",
        Wrapping::Json => "json",
        Wrapping::JsonWithSchema => "envelope",
    }
}

/// The offset rows of one sink, by key.
#[derive(Debug, Default)]
pub(in crate::sink) struct StoredOffsets(BTreeMap<String, String>);

impl FromIterator<(String, String)> for StoredOffsets {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(rows: I) -> Self {
        Self(rows.into_iter().collect())
    }
}

impl StoredOffsets {
    pub(in crate::sink) async fn read(
        db: &Transactional,
        sink: &SinkConnector,
    ) -> Result<Self, Failure> {
        let sql = format!(
            "SET LOCAL enable_seqscan = off; \
             SELECT event_id, convert_from(digest, 'UTF8') FROM inbox WHERE consumer = {}",
            consumer(sink)
        );
        let rows: Vec<(String, Option<String>)> =
            db.rows(READ, &sql).await.map_err(with_install_step)?;
        let stored = rows
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)));
        Ok(stored.collect())
    }

    /// The offsets of every sink in the database, by its name.
    pub(super) async fn read_all(db: &Transactional) -> Result<BTreeMap<String, Self>, Failure> {
        let prefix = SinkConnector::OFFSETS_PREFIX;
        let sql = format!(
            "SET LOCAL enable_seqscan = off; \
             SELECT consumer, event_id, convert_from(digest, 'UTF8') FROM inbox \
             WHERE consumer >= {} AND consumer < {}",
            literal(prefix),
            literal(&prefix.replace(':', ";"))
        );
        let mut all: BTreeMap<String, Self> = BTreeMap::new();
        let rows: Vec<(String, String, Option<String>)> =
            db.rows(READ, &sql).await.map_err(with_install_step)?;
        for (consumer, key, value) in rows {
            if let (Some(name), Some(value)) = (consumer.strip_prefix(prefix), value) {
                all.entry(name.to_owned()).or_default().0.insert(key, value);
            }
        }
        Ok(all)
    }

    pub(super) fn has(&self, topic_partition: &TopicPartition) -> bool {
        self.0.contains_key(&key(topic_partition))
    }

    /// `None` if only older versions have written these offsets.
    pub(in crate::sink) fn group(&self) -> Option<&str> {
        self.0.get(GROUP).map(String::as_str)
    }

    pub(in crate::sink) fn topics(&self) -> BTreeSet<&str> {
        let topics = self.0.keys().filter_map(|key| key.split_once(':'));
        topics.map(|(topic, _)| topic).collect()
    }

    /// The value of a row that begins with a position, and whether that is still the stored one.
    fn annotation<T: DeserializeOwned>(
        &self,
        topic_partition: &TopicPartition,
        suffix: &str,
    ) -> Option<(T, bool)> {
        let key = key(topic_partition);
        let position = self.0.get(&key)?;
        let text = self.0.get(&(key + suffix))?;
        let (described, json) = text.split_at(text.find('{')?);
        Some((
            serde_json::from_str(json).ok()?,
            described.trim_end().trim_end_matches(CUSTOM_IDS) == position,
        ))
    }

    pub(in crate::sink) fn history(&self, topic_partition: &TopicPartition) -> History {
        match self.annotation::<History>(topic_partition, HISTORY) {
            Some((history, true)) => history,
            Some((outdated, false)) => outdated.without_records(),
            None => History::default(),
        }
    }

    /// The foreign key violation of the record at the stored offset.
    pub(in crate::sink) fn violation(&self, topic_partition: &TopicPartition) -> Option<Violation> {
        let (violation, is_current) = self.annotation(topic_partition, BLOCKED)?;
        is_current.then_some(violation)
    }

    /// Whether any partition has a position. A topic's name has no colon.
    pub(super) fn has_positions(&self) -> bool {
        self.0.keys().any(|key| key.matches(':').count() == 1)
    }

    /// Whether the sink has started with this inbox. Other rows do not count, because a running task writes them
    /// unconditionally, and so also into an inbox that has just been emptied.
    pub(in crate::sink) fn has_started(&self) -> bool {
        self.0.contains_key(STARTED) || self.has_positions()
    }

    /// Whether an operator has asked for every event to be applied, although other sinks have applied them too.
    pub(super) fn was_reset(&self) -> bool {
        self.0.contains_key(RESET)
    }

    /// See [`statement_digest`].
    pub(in crate::sink) fn statement(&self) -> Option<&str> {
        self.0.get(STATEMENT).map(String::as_str)
    }

    /// The partition count with which a topic was first seen. Where that was not stored, the offset rows show it.
    pub(in crate::sink) fn first_partition_count(
        &self,
        topic: &str,
        log: &PartitionLog,
    ) -> Option<usize> {
        if let Some(count) = self.0.get(&count_key(&(topic.to_owned(), 0), log)) {
            return count.parse().ok();
        }
        (1..=log.partitions).rev().find(|count| {
            let row = self.get(&(topic.to_owned(), *count as i32 - 1));
            matches!(row, Ok(Some(row)) if row.position.topic_id.matches(log.topic_id))
        })
    }

    pub(in crate::sink) fn growth(&self, topic: &str, id: TopicId) -> Option<&str> {
        self.0.get(&growth_key(topic, id)).map(String::as_str)
    }

    /// Whether the topic was last read with another format of its keys. Versions before 0.10.0 store none.
    pub(in crate::sink) fn has_other_key_format(
        &self,
        topic: &str,
        id: TopicId,
        wrapping: Wrapping,
    ) -> bool {
        self.0
            .get(&key_format_key(topic, id))
            .is_some_and(|last| last != key_format(wrapping))
    }

    /// Whether a partition was added after the sink had begun to read its topic.
    pub(in crate::sink) fn was_added(
        &self,
        topic_partition: &TopicPartition,
        log: &PartitionLog,
    ) -> bool {
        let count = self.0.get(&count_key(topic_partition, log));
        count.is_some_and(|count| {
            count
                .parse()
                .is_ok_and(|count: i32| topic_partition.1 >= count)
        })
    }

    pub(in crate::sink) fn get(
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
                "{READ}: the rows with event_id {:?} and {:?} are invalid",
                key(topic_partition),
                start_key(topic_partition)
            ))
            .step(set_offsets_step(
                "Delete them, and then choose the offset at which to resume in place of OFFSET",
                &[format!("{}:{}", topic_partition.0, topic_partition.1)],
                "OFFSET",
            ))
            .coded(LogCode::OffsetInvalid)
        })
    }
}

/// What commits with a batch's effects.
#[derive(Default)]
pub(in crate::sink) struct OffsetChanges {
    /// By key: the value that a row must have, its new value, and whether any old value will do.
    rows: BTreeMap<String, (Option<String>, String, bool)>,
    pub(in crate::sink) blocks: BlockChanges,
}

impl OffsetChanges {
    /// A write that records the sink's first start. It succeeds for only one task.
    pub(super) fn first_start() -> Self {
        Self {
            rows: [(STARTED.to_owned(), (None, String::new(), false))].into(),
            ..Self::default()
        }
    }

    /// Changes a partition's stored offset to `next`, provided that its position is still `from`.
    pub(in crate::sink) fn advance(
        &mut self,
        topic_partition: &TopicPartition,
        from: Position,
        next: i64,
        history: &History,
    ) {
        let to = Position { next, ..from };
        self.rows.insert(
            key(topic_partition),
            (Some(from.to_string()), to.to_string(), false),
        );
        self.annotate(key(topic_partition) + HISTORY, to, history);
    }

    /// Tells other tasks that the record at `position` waits for its parent.
    pub(in crate::sink) fn announce(
        &mut self,
        topic_partition: &TopicPartition,
        position: Position,
        violation: &Violation,
    ) {
        self.annotate(key(topic_partition) + BLOCKED, position, violation);
    }

    fn annotate(&mut self, key: String, position: Position, value: &impl Serialize) {
        let json = serde_json::to_string(value).unwrap_or_default();
        self.rows
            .insert(key, (None, format!("{position} {json}"), true));
    }

    pub(super) fn track_group(&mut self, stored: &StoredOffsets, group: &str) {
        if stored.group() != Some(group) {
            self.rows
                .insert(GROUP.to_owned(), (None, group.to_owned(), true));
        }
    }

    /// Returns whether that changes a row.
    pub(in crate::sink) fn track_statement(
        &mut self,
        stored: &StoredOffsets,
        statement: &Statement,
    ) -> bool {
        let digest = statement_digest(statement);
        let has_changed = stored.statement() != Some(digest.as_str());
        if has_changed {
            self.rows.insert(STATEMENT.to_owned(), (None, digest, true));
        }
        has_changed
    }

    pub(super) fn track_id_header(&mut self, stored: &StoredOffsets, name: &str) {
        let last = stored.0.get(ID_HEADER);
        if last.map_or(EventHeaders::DEFAULT_ID, String::as_str) != name {
            self.rows
                .insert(ID_HEADER.to_owned(), (None, name.to_owned(), true));
        }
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
            self.rows
                .insert(key, (None, log.partitions.to_string(), false));
        }
    }

    /// Records what [`StoredOffsets::has_other_key_format`] needs. The merge that a change begins must be stored first.
    pub(super) fn track_key_format(
        &mut self,
        stored: &StoredOffsets,
        topic: &str,
        id: TopicId,
        wrapping: Wrapping,
    ) {
        let key = key_format_key(topic, id);
        let name = key_format(wrapping);
        if stored.0.get(&key).map(String::as_str) != Some(name) {
            self.rows.insert(key, (None, name.to_owned(), true));
        }
    }

    /// Replaces a topic's last growth, provided that its row still has the value in `stored`.
    pub(in crate::sink) fn set_growth(
        &mut self,
        stored: &StoredOffsets,
        topic: &str,
        id: TopicId,
        value: String,
    ) {
        let old = stored.growth(topic, id).map(str::to_owned);
        self.rows.insert(growth_key(topic, id), (old, value, false));
    }

    /// Replaces a partition's checkpoint, provided that its rows still have the values in `stored`.
    pub(in crate::sink) fn replace(
        &mut self,
        stored: &StoredOffsets,
        topic_partition: &TopicPartition,
        with: &Checkpoint,
        history: &History,
    ) {
        let is_moved = stored.0.get(&key(topic_partition)) != Some(&with.position.to_string());
        if is_moved || stored.history(topic_partition) != *history {
            // The position's row fences this write, also if it does not change.
            self.rows.insert(
                key(topic_partition),
                (
                    stored.0.get(&key(topic_partition)).cloned(),
                    with.position.to_string(),
                    false,
                ),
            );
            self.annotate(key(topic_partition) + HISTORY, with.position, history);
        }
        let key = start_key(topic_partition);
        let start = with.start.to_string();
        let old = stored.0.get(&key).cloned();
        if old.as_ref() != Some(&start) {
            self.rows.insert(key, (old, start, false));
        }
    }
}

/// Writes [`OffsetChanges`].
pub(in crate::sink) struct OffsetWriter {
    query: Query,
    /// The table's OID when the statement was prepared.
    inbox: i64,
}

const INBOX_OID: &str = "'inbox'::regclass::oid::bigint";

impl OffsetWriter {
    /// Prepares the compare-and-set statement for offsets.
    ///
    /// ON CONFLICT uses the primary key whatever the statistics say, and fails while a restore has
    /// not rebuilt that key. A row that should exist and does not is inserted without a value, and
    /// not counted.
    pub(in crate::sink) async fn prepare(
        db: &Transactional,
        sink: &SinkConnector,
    ) -> Result<Self, Failure> {
        let sql = format!(
            "WITH written AS (INSERT INTO inbox AS i (consumer, event_id, digest, applied_at) \
             SELECT {}, key, CASE WHEN value ->> 0 IS NULL THEN convert_to(value ->> 1, 'UTF8') END, \
             '9999-01-01' FROM jsonb_each($1) ON CONFLICT (consumer, event_id) \
             DO UPDATE SET digest = convert_to($1 -> i.event_id ->> 1, 'UTF8') \
             WHERE i.digest = convert_to($1 -> i.event_id ->> 0, 'UTF8') \
             OR ($1 -> i.event_id -> 2)::boolean RETURNING digest) \
             SELECT count(digest), {INBOX_OID} FROM written",
            consumer(sink)
        );
        let parameters = vec![Parameter::new("changes", SqlType::Jsonb)];
        let attempt = "store the offsets in the inbox";
        let query = db.prepare(attempt, &Statement { sql, parameters }).await?;
        let inbox = db
            .query(attempt, &format!("SELECT {INBOX_OID}"))
            .await?
            .row()?;
        Ok(Self { query, inbox })
    }

    /// Writes the changes. Returns whether every row had the expected value; if not, the
    /// transaction must be rolled back.
    pub(in crate::sink) async fn write(&self, changes: &OffsetChanges) -> Result<bool, Failure> {
        let json = serde_json::json!(changes.rows).to_string();
        let rows =
            self.query
                .rows(&[Some(&json)])
                .await
                .map_err(|failure| match failure.class() {
                    // A constraint or trigger that rejects offset rows is a configuration error, not a
                    // poison event.
                    crate::common::error::Class::Poison => {
                        Failure::of(Class::Config, failure.diagnostic())
                            .coded(LogCode::PostgresError)
                    }
                    _ => failure,
                })?;
        // A restore may have the same offsets, and may not have recreated the triggers yet.
        if rows
            .first()
            .is_some_and(|row| row.get::<_, i64>(1) != self.inbox)
        {
            return Err(
                Failure::retriable("the inbox was recreated, as by pg_restore")
                    .coded(LogCode::SinkDatabaseRestored),
            );
        }
        let written = rows.first().map_or(0, |row| row.get::<_, i64>(0));
        Ok(usize::try_from(written) == Ok(changes.rows.len()))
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
    let sql = format!(
        "SELECT began FROM unnest('{{{times}}}'::bigint[]) AS began WHERE EXISTS (SELECT FROM inbox WHERE \
         consumer = {name} AND applied_at = timestamptz 'epoch' + began * interval '1 microsecond' OFFSET 0)",
        name = literal(&sink.name),
        times = times.join(","),
    );
    let known: Vec<i64> = db.rows(READ, &sql).await.map_err(with_install_step)?;
    Ok(InboxEvidence {
        known: known.into_iter().collect(),
        cleaned_before: cleaned_before_us(db, sink).await?,
        has_waiting: sink.versions == Versions::Delta,
    })
}

/// The time before which cleanup may have deleted inbox rows, in microseconds since the Unix epoch. It
/// deletes the oldest rows first, and none that are younger than the inbox retention.
pub(in crate::sink) async fn cleaned_before_us(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<i64, Failure> {
    let sql = format!(
        "SELECT (extract(epoch FROM least(min(applied_at), now() - interval '1 ms' * {keep})) * 1000000)::bigint \
         FROM inbox WHERE consumer = {name}",
        keep = sink
            .inbox_keep
            .map_or(RETENTION_MARGIN, |keep| keep.min(RETENTION_MARGIN))
            .as_millis(),
        name = literal(&sink.name),
    );
    db.query(READ, &sql).await?.row()
}

/// Fails while `pg_restore` is connected: the inbox may be back before the read model's rows and triggers.
pub(in crate::sink) async fn ensure_no_restore_running(db: &Transactional) -> Result<(), Failure> {
    const RESTORING: &str = "SELECT pid FROM pg_catalog.pg_stat_activity \
        WHERE datname = current_database() AND application_name = 'pg_restore'";
    if db
        .session()
        .has_rows("look for pg_restore", RESTORING)
        .await?
    {
        return Err(Failure::retriable("waiting for pg_restore to finish")
            .coded(LogCode::SinkDatabaseRestored));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::common::recorded;

    #[test]
    fn the_digest_of_a_statement_has_its_released_value() {
        let offered = [Parameter::new("key", SqlType::Text)];
        assert_eq!(
            statement_digest(&Statement::new("SELECT :key", &offered).unwrap()),
            "9f93c7946cd8489bf7c5e05d42142e123cb6e7bc1d90e2ea0173cfd71dccea35"
        );
    }

    #[test]
    fn only_a_position_or_a_first_start_shows_that_the_sink_has_started() {
        for (key, expected) in [
            ("started", true),
            ("t:0", true),
            ("t:0:blocked", false),
            ("group", false),
            ("statement", false),
            ("reset", false),
        ] {
            let stored: StoredOffsets = [(key.to_owned(), String::new())].into_iter().collect();
            assert_eq!(stored.has_started(), expected, "{key}");
        }
    }

    #[test]
    fn the_history_and_group_of_release_8b0a05c_are_read_whole() {
        let stored: Value =
            serde_json::from_str(include_str!("../../../tests/releases/8b0a05c/stored.json"))
                .unwrap();
        let rows = stored["tables"]["inbox"].as_array().unwrap().iter();
        let offsets: StoredOffsets = rows
            .filter_map(|row| {
                let hex = row["digest"].as_str()?.strip_prefix("\\x")?;
                let text = String::from_utf8(faster_hex::hex_decode_vec(hex.as_bytes()).unwrap());
                Some((row["event_id"].as_str()?.to_owned(), text.ok()?))
            })
            .collect();
        let name = stored["name"].as_str().unwrap();
        assert_eq!(offsets.group(), Some(&*format!("connect-{name}-view")));
        let partition = (format!("{name}.loan"), 0);
        let history = serde_json::to_string(&offsets.history(&partition)).unwrap();
        assert!(offsets.0[&(key(&partition) + HISTORY)].ends_with(&history));
    }

    #[test]
    fn the_statement_and_the_reset_of_every_release_are_recognized() {
        let offered = [Parameter::new("id", SqlType::Text)];
        let sql = "insert into effect (event_id, key) values (:id, 'merging')";
        let digest = statement_digest(&Statement::new(sql, &offered).unwrap());
        for deployment in recorded::deployments("sink-rows.json") {
            let [running, reset]: [StoredOffsets; 2] = ["merging", "reset"]
                .map(|sink| recorded::sink_rows(&deployment, sink).into_iter().collect());
            assert_eq!(running.statement(), Some(digest.as_str()));
            assert!(running.0.contains_key(STARTED) && !running.was_reset());
            assert!(reset.was_reset() && !reset.has_started());
        }
    }
}
