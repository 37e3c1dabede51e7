//! The topics folded by key, which must equal the tables.
//!
//! The fold uses nothing but the records, and takes those of a key in the order of their partition,
//! duplicates included. Partitions have no common order, so `source.lsn` relates a key change or a truncate
//! to the records of other keys.
//!
//! A key's last record must be complete, unless the file asks for placeholders.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::Value;

use super::event::{self, Columns, Event, Key, Op, PLACEHOLDER};
use super::harm::Agreement;
use super::omitted::Omitted;
use super::tables::{BODY, TABLES};
use crate::support::checker::{Breach, Findings};

struct Row {
    columns: Columns,
    /// Of its topic.
    suffix: u32,
    /// Of its last record.
    lsn: i64,
    /// The key change through which it has its TOAST value.
    moved_at: Option<i64>,
}

pub(super) struct Fold {
    omitted: Omitted,
    rows: BTreeMap<Key, Row>,
    /// By the LSN of a key change, the row that the old key had at its first delivery.
    moved: HashMap<i64, Option<Row>>,
    /// The last truncate of each table. It locks the table, so every change with a lower LSN precedes it.
    truncated_at: [i64; TABLES.len()],
}

impl Fold {
    pub(super) fn new(omitted: Omitted) -> Self {
        Self {
            omitted,
            rows: BTreeMap::new(),
            moved: HashMap::new(),
            truncated_at: [0; TABLES.len()],
        }
    }

    pub(super) fn apply(&mut self, event: Event) {
        let previous = self.rows.remove(&event.key);
        let key_change = event.other_key.map(|_| event.lsn);
        match event.op {
            Op::Truncate => {
                let last = &mut self.truncated_at[event.key.0];
                *last = event.lsn.max(*last);
            }
            Op::Delete if key_change.is_some() => {
                self.moved.entry(event.lsn).or_insert(previous);
            }
            Op::Delete | Op::Tombstone => {}
            Op::Read | Op::Incremental | Op::Create | Op::Update => {
                let mut row = Row {
                    columns: event.after,
                    suffix: event.suffix,
                    lsn: event.lsn,
                    moved_at: None,
                };
                match previous {
                    _ if self.omitted == Omitted::Read || row.columns[BODY] != PLACEHOLDER => {}
                    Some(mut previous) if key_change.is_none() => {
                        row.columns[BODY] = previous.columns[BODY].take();
                        row.moved_at = previous.moved_at;
                    }
                    _ => row.moved_at = key_change,
                }
                self.rows.insert(event.key, row);
            }
        }
    }

    /// Keeps the rows whose key and topic suffix meet the condition.
    pub(super) fn retain(&mut self, condition: impl Fn(&Key, u32) -> bool) {
        self.rows.retain(|key, row| condition(key, row.suffix));
    }

    fn body<'a>(&'a self, row: &'a Row) -> &'a Value {
        let old_row = row.moved_at.and_then(|lsn| self.moved.get(&lsn)?.as_ref());
        old_row.map_or(&row.columns[BODY], |old_row| self.body(old_row))
    }

    /// Compares with all rows of the tables.
    pub(super) fn compare(
        &self,
        mut tables: BTreeMap<Key, Columns>,
        findings: &mut Findings,
    ) -> Agreement<Key> {
        let mut equal = BTreeSet::new();
        let mut wrong = BTreeSet::new();
        let rows = self.rows.iter();
        for (key, row) in rows.filter(|(key, row)| row.lsn > self.truncated_at[key.0]) {
            let mut folded = row.columns.clone();
            folded[BODY] = self.body(row).clone();
            let (breach, text) = match tables.remove(key) {
                None => (Breach::Ghost, "the table has no such row".to_owned()),
                Some(actual) => match event::difference(&folded, &actual, true) {
                    Some(text) => (Breach::Altered, text),
                    None => {
                        equal.insert(key.clone());
                        continue;
                    }
                },
            };
            wrong.insert(key.clone());
            findings.breach(
                breach,
                format!("{} in the fold: {text}", event::describe(key)),
            );
        }
        for key in tables.keys() {
            let text = format!(
                "{} is in the table, but not in the fold",
                event::describe(key)
            );
            findings.breach(Breach::Lost, text);
        }
        wrong.extend(tables.into_keys());
        Agreement { equal, wrong }
    }
}
