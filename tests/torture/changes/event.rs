//! A change event, as a consumer reads it.

use serde_json::{Map, Value};

use super::tables::{EXTRA, TABLES, Table};
use crate::support::Record;

/// Stands for a TOAST value that an update has left unchanged, and that walpost has not read from the table.
pub(super) const PLACEHOLDER: &str = "__debezium_unavailable_value";

pub(super) type Columns = Map<String, Value>;

/// An index into [`TABLES`], and the JSON of a key. The key of a truncate is empty.
pub(super) type Key = (usize, String);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Op {
    Read,
    /// A row of an incremental snapshot.
    Incremental,
    Create,
    Update,
    Delete,
    Tombstone,
    Truncate,
}

#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) key: Key,
    /// The number in the topic of a partition or of a renamed table, or else 0.
    pub(super) suffix: u32,
    pub(super) partition: i32,
    pub(super) op: Op,
    /// `source.txId`; 0 in a tombstone.
    pub(super) xid: i64,
    /// `source.lsn`; 0 in a tombstone.
    pub(super) lsn: i64,
    pub(super) after: Columns,
    /// For both halves of a key change, the key in the header.
    pub(super) other_key: Option<Value>,
    /// A header says that a later record replaces its placeholder.
    pub(super) is_replaced: bool,
    /// A header says that its large value may be a later one.
    pub(super) may_be_newer: bool,
}

impl Event {
    pub(super) fn read(record: &Record) -> Self {
        let (table, suffix) = table_of_topic(&record.topic).unwrap();
        let mut value = record.value.as_ref().map_or(Value::Null, |_| record.json());
        let op = match value["op"].as_str() {
            Some("r") if value["source"]["snapshot"] == "incremental" => Op::Incremental,
            Some("r") => Op::Read,
            Some("c") => Op::Create,
            Some("u") => Op::Update,
            Some("d") => Op::Delete,
            Some("t") => Op::Truncate,
            None if record.value.is_none() => Op::Tombstone,
            _ => panic!("not a change event: {}", record.value_text()),
        };
        let header = match op {
            Op::Create => record.header("__debezium.oldkey"),
            _ => record.header("__debezium.newkey"),
        };
        Self {
            key: (table, record.key_text().to_owned()),
            suffix,
            partition: record.partition,
            op,
            xid: value["source"]["txId"].as_i64().unwrap_or(0),
            lsn: lsn(&value["source"]).unwrap_or(0),
            after: value
                .get_mut("after")
                .map(Value::take)
                .and_then(columns)
                .unwrap_or_default(),
            is_replaced: record.header("__walpost.value.replaced").is_some(),
            may_be_newer: record.header("__walpost.value.newer").is_some(),
            other_key: header.map(|key| serde_json::from_str(key).unwrap_or_else(|_| key.into())),
        }
    }
}

/// An incremental snapshot has its LSN only in `sequence`.
fn lsn(source: &Value) -> Option<i64> {
    source["lsn"].as_i64().or_else(|| {
        let sequence: Value = serde_json::from_str(source["sequence"].as_str()?).ok()?;
        sequence[1].as_str()?.parse().ok()
    })
}

/// The index into [`TABLES`] and the [`Event::suffix`]; `None` for the topic of another table.
pub(super) fn table_of_topic(topic: &str) -> Option<(usize, u32)> {
    let (_, name) = topic.rsplit_once(".public.")?;
    let (name, suffix) = name.split_once('_').unwrap_or((name, "0"));
    let table = TABLES.iter().position(|table| table.name == name)?;
    Some((table, suffix.parse().ok()?))
}

pub(super) fn table_index(name: &str) -> usize {
    TABLES.iter().position(|table| table.name == name).unwrap()
}

/// `None` for a JSON null.
pub(super) fn columns(row: Value) -> Option<Columns> {
    match row {
        Value::Object(columns) => Some(columns),
        _ => None,
    }
}

/// The key that the records of `row` must have.
pub(super) fn key_of(table: Table, row: &Columns) -> Value {
    let members = table.key.iter();
    members.map(|name| (*name, row[*name].clone())).collect()
}

/// Describes the first column in which a record differs from a row. If the schema may have changed between
/// the two, a column that a schema change adds, renames or drops need not be in both.
pub(super) fn difference(record: &Columns, row: &Columns, spans_ddl: bool) -> Option<String> {
    record.keys().chain(row.keys()).find_map(|name| {
        let (found, wanted) = (record.get(name), row.get(name));
        let is_unknowable = spans_ddl && name.starts_with(EXTRA) && found.and(wanted).is_none();
        let shown = |value: Option<&Value>| value.map_or("absent".to_owned(), Value::to_string);
        (found != wanted && !is_unknowable)
            .then(|| format!("{name} is {:.40}, not {:.40}", shown(found), shown(wanted)))
    })
}

pub(super) fn describe((table, key): &Key) -> String {
    format!("{} {key}", TABLES[*table].name)
}
