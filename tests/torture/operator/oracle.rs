//! Compares the tables with the topics that the connector's file names, without asking walpost.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

use super::deployment::Deployment;
use super::tables::{CHANGE_TABLES, Tables};
use crate::support::{Record, Tail};

/// The `n` of each row, by table and id.
type Rows = BTreeMap<String, i64>;

pub(super) struct Differences {
    /// Rows that have no record, or whose last record has another value.
    missing: Vec<String>,
    /// Keys of change events that have no row, and no delete.
    pub(super) orphaned: Vec<String>,
}

impl Differences {
    /// The writers must have stopped, and the connector must have confirmed their last commit.
    pub(super) fn find(deployment: &mut Deployment<'_>, tables: Tables) -> Self {
        let rows = rows(deployment, tables);
        let published = match tables {
            Tables::Outbox => outbox_events(deployment),
            Tables::ChangeEvents => folded_changes(deployment),
        };
        let missing = rows.keys().filter(|id| published.get(*id) != rows.get(*id));
        // An outbox event whose commit a restore has lost cannot be withdrawn.
        let is_orphaned = |id: &&String| tables == Tables::ChangeEvents && !rows.contains_key(*id);
        Self {
            missing: missing.cloned().collect(),
            orphaned: published.keys().filter(is_orphaned).cloned().collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.orphaned.is_empty()
    }
}

impl fmt::Display for Differences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Kafka lacks {} rows {:?} and keeps {} deleted rows {:?}",
            self.missing.len(),
            Vec::from_iter(self.missing.iter().take(3)),
            self.orphaned.len(),
            Vec::from_iter(self.orphaned.iter().take(3)),
        )
    }
}

fn rows(deployment: &mut Deployment<'_>, tables: Tables) -> Rows {
    let query = match tables {
        Tables::Outbox => "select id::text, (payload ->> 'n')::bigint from outbox".to_owned(),
        Tables::ChangeEvents => CHANGE_TABLES
            .map(|table| format!("select '{table} ' || id, n from {table}"))
            .join(" union all "),
    };
    let rows = deployment.client.query(&query, &[]).unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

fn read(deployment: &Deployment<'_>, topics: &[String]) -> Vec<Record> {
    let topics = Vec::from_iter(topics.iter().map(String::as_str));
    Tail::new(&deployment.kafka.bootstrap(), &topics).drain_existing()
}

fn outbox_events(deployment: &Deployment<'_>) -> Rows {
    let topic = format!("outbox.event.{}", deployment.name);
    let mut rows = Rows::new();
    for record in read(deployment, &[topic]) {
        let id = record.header("id").unwrap().to_owned();
        rows.insert(id, record.json()["n"].as_i64().unwrap());
    }
    rows
}

/// Keeps the last record of each key, as compaction would.
fn folded_changes(deployment: &Deployment<'_>) -> Rows {
    let prefix = deployment.connector["config"]["topic.prefix"]
        .as_str()
        .unwrap();
    let topics = CHANGE_TABLES.map(|table| format!("{prefix}.public.{table}"));
    let mut rows = Rows::new();
    for record in read(deployment, &topics) {
        let (_, table) = record.topic.rsplit_once('.').unwrap();
        let key: Value = serde_json::from_str(record.key_text()).unwrap();
        let id = format!("{table} {}", key["id"]);
        let value = record.value.as_ref().map(|_| record.json());
        match value.and_then(|value| value["after"]["n"].as_i64()) {
            Some(n) => rows.insert(id, n),
            None => rows.remove(&id),
        };
    }
    rows
}
