//! Keeps the last record of each key, as compaction would, and compares those with the rows of their tables.

use std::collections::BTreeMap;

use serde_json::Value;

use super::super::{Scene, Tail};
use super::HIDDEN_COLUMN;

/// For each column: its name, whether it is in the primary key, and the expression for its value in a record.
/// Of the other types, `to_json` agrees with records for integers, booleans, texts, enums and UUIDs.
const COLUMNS: &str = r#"
    select attname::text, coalesce(attnum = any (conkey), false), format(case atttypid
        when 'jsonb'::regtype then '%1$I::text as %1$I'
        when 'timestamptz'::regtype
            then $$to_char(%1$I at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"') as %1$I$$
        else '%I' end, attname)
    from pg_attribute left join pg_constraint on conrelid = attrelid and contype = 'p'
    where attrelid = $1::text::regclass and attnum > 0 and not attisdropped"#;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    partition: i32,
    json: String,
}

pub(super) struct Fold {
    tail: Tail,
    /// By topic, the last `after` of each key that is not deleted.
    topics: BTreeMap<String, BTreeMap<Key, Value>>,
    pub(super) records_read: u64,
}

impl Fold {
    pub(super) fn new(scene: &Scene) -> Self {
        Self {
            tail: Tail::new(&scene.kafka.direct_bootstrap(), &[]),
            topics: BTreeMap::new(),
            records_read: 0,
        }
    }

    /// Describes one difference of each table that has any.
    pub(super) fn differences(
        &mut self,
        scene: &mut Scene,
        tables: &[String],
    ) -> BTreeMap<String, String> {
        for table in tables {
            self.tail.add_topic(&topic(scene, table));
        }
        self.read();
        let mut differences = BTreeMap::new();
        for table in tables {
            let records = self.topics.entry(topic(scene, table)).or_default();
            if let Some(text) = difference(records, rows(scene, table)) {
                differences.insert(table.clone(), text);
            }
        }
        differences
    }

    fn read(&mut self) {
        for record in self.tail.drain_existing() {
            self.records_read += 1;
            let key = Key {
                partition: record.partition,
                json: record.key_text().to_owned(),
            };
            let after = record
                .value
                .as_ref()
                .map_or(Value::Null, |_| record.json()["after"].take());
            assert!(
                after[HIDDEN_COLUMN].is_null(),
                "a hidden value in {}",
                record.topic
            );
            let records = self.topics.entry(record.topic).or_default();
            if after.is_null() {
                records.remove(&key);
            } else {
                records.insert(key, after);
            }
        }
    }
}

fn topic(scene: &Scene, table: &str) -> String {
    format!("{}.public.{table}", scene.name)
}

struct Row {
    key: Value,
    columns: BTreeMap<String, Value>,
}

fn rows(scene: &mut Scene, table: &str) -> Vec<Row> {
    let mut key_names = Vec::new();
    let mut expressions = Vec::new();
    for column in scene.client().query(COLUMNS, &[&table]).unwrap() {
        let name: String = column.get(0);
        if name != HIDDEN_COLUMN {
            expressions.push(column.get::<_, String>(2));
        }
        if column.get::<_, bool>(1) {
            key_names.push(name);
        }
    }
    let query = format!(
        "select to_json(t)::text from (select {} from {table}) t",
        expressions.join(", ")
    );
    let mut rows = Vec::new();
    for row in scene.client().query(&query, &[]).unwrap() {
        let columns: BTreeMap<String, Value> = serde_json::from_str(row.get(0)).unwrap();
        let key = key_names
            .iter()
            .map(|name| (name.clone(), columns[name].clone()));
        let key = Value::Object(key.collect());
        rows.push(Row { key, columns });
    }
    rows
}

/// A column that a record lacks counts as NULL, and one that the table has dropped is ignored.
fn difference(records: &BTreeMap<Key, Value>, mut rows: Vec<Row>) -> Option<String> {
    for (key, after) in records {
        let key: Value = serde_json::from_str(&key.json).unwrap_or_default();
        let Some(index) = rows.iter().position(|row| row.key == key) else {
            return Some(format!("the key {key} has no row, or is in two partitions"));
        };
        for (name, value) in rows.swap_remove(index).columns {
            let published = &after[name.as_str()];
            if *published != value {
                return Some(format!(
                    "the key {key} has {published} in {name}, and its row has {value}"
                ));
            }
        }
    }
    rows.first()
        .map(|row| format!("the row {} has no record", row.key))
}
