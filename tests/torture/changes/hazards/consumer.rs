//! A consumer that has followed the topics from their start, and keeps the last row of each key.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::database::{Database, Key, Row, Table};
use crate::changes::harm::Agreement;
use crate::support::{Kafka, Record, Tail};

struct LiveKey {
    row: Row,
    record: Record,
}

pub(super) struct Consumer {
    tail: Tail,
    keys: BTreeMap<Key, LiveKey>,
    pub(super) records_read: u64,
}

impl Consumer {
    /// Creates the topic `PREFIX.TABLE` of each table.
    pub(super) fn of_new_topics(kafka: &Kafka, prefix: &str) -> Self {
        let topics = Table::ALL.map(|table| format!("{prefix}.{}", table.name()));
        kafka.create_topics(&topics.clone().map(|topic| (topic, 3)), &[]);
        let topics = topics.each_ref().map(String::as_str);
        Self {
            tail: Tail::new(&kafka.direct_bootstrap(), &topics),
            keys: BTreeMap::new(),
            records_read: 0,
        }
    }

    pub(super) fn catch_up(&mut self) {
        for record in self.tail.drain_to_high_watermark() {
            self.records_read += 1;
            let key = key_of(&record);
            match row_of(&record) {
                Some(row) => self.keys.insert(key, LiveKey { row, record }),
                None => self.keys.remove(&key),
            };
        }
    }

    /// Another database's row is wrong only under a key that this database has too.
    pub(super) fn compare(&self, database: &mut Database) -> Agreement<Key> {
        let rows = database.rows();
        let mut keys = BTreeSet::from_iter(rows.keys().copied());
        let own = self
            .keys
            .iter()
            .filter(|(_, live)| live.row.origin == database.name());
        keys.extend(own.map(|(key, _)| *key));
        let is_equal = |key: &Key| self.keys.get(key).map(|live| &live.row) == rows.get(key);
        let (equal, wrong) = keys.into_iter().partition(is_equal);
        Agreement { equal, wrong }
    }

    /// Removes the last record of `key` and all before it, as retention does.
    pub(super) fn expire_through(&self, kafka: &Kafka, key: Key) {
        let last = &self.keys[&key].record;
        let partition = (last.topic.clone(), last.partition);
        kafka.delete_records_before(&BTreeMap::from([(partition, last.kafka_offset + 1)]));
    }
}

fn key_of(record: &Record) -> Key {
    let mut tables = Table::ALL.into_iter();
    let key: Value = serde_json::from_str(record.key_text()).unwrap();
    let id = key["payload"]["id"].to_string();
    Key {
        table: tables.find(|it| record.topic.ends_with(it.name())).unwrap(),
        id: id.trim_matches('"').parse().unwrap(),
    }
}

/// Reads an envelope or an unwrapped row; `None` for a delete or a tombstone.
fn row_of(record: &Record) -> Option<Row> {
    let value: Value = serde_json::from_slice(record.value.as_deref()?).unwrap();
    let payload = &value["payload"];
    if payload["__deleted"] == "true" {
        return None;
    }
    let row = payload.get("after").unwrap_or(payload);
    serde_json::from_value(row.clone()).unwrap()
}
