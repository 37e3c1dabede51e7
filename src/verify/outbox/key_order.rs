//! Finds the keys whose missing events a recovery or repair cannot publish in commit order.
//!
//! The rows are read once in the order in which they would be published, and each must be known to follow the
//! previous row of its key. What is checked is therefore what Postgres's sort returns, whichever columns decide it.
//!
//! That read leaves out the payloads. It usually shows that versions move no row and raise no doubt, and one plain sort
//! then orders the rows to publish.

use std::collections::{HashMap, HashSet};

use super::Comparison;
use super::decision::{Rules, TableRules, is_known_to_follow};
use super::rows::{Order, Row, TableRow};
use crate::common::error::Failure;
use crate::source::{OrderedRead, RowId};

/// The rows to publish that have a key.
#[derive(Default)]
pub(super) struct KeyedRows {
    rows: HashMap<RowId, KeyedRow>,
    /// The rows of each key, if several outbox tables are compared.
    by_key: HashMap<u64, Vec<(RowId, TableRow)>>,
    /// The indexes of the tables in which an update may have renewed the commit timestamp of such a row.
    updated_tables: HashSet<usize>,
}

struct KeyedRow {
    key: u64,
    table: usize,
}

impl KeyedRows {
    pub(super) fn add(&mut self, row: &Row, tables: &[TableRules]) {
        let Some(key) = row.record().and_then(|record| record.key) else {
            return;
        };
        let table = row.table;
        self.rows.insert(row.id, KeyedRow { key, table });
        if tables.len() > 1 {
            let of_key = self.by_key.entry(key).or_default();
            of_key.push((row.id, row.in_table()));
        }
        if tables[table].activity.has_updates || row.order.is_sent {
            self.updated_tables.insert(table);
        }
    }

    /// Arranges the rows that `comparison` will publish, and returns the keys whose order is unknown. `last_events`
    /// must follow all other rows.
    pub(super) async fn arrange(
        mut self,
        comparison: &mut Comparison,
        last_events: HashSet<RowId>,
        tables: &[TableRules],
        rules: &Rules,
    ) -> Result<HashSet<u64>, Failure> {
        comparison.deferred = self.later_passes();
        comparison.deferred.push(last_events);
        comparison.updated_tables = self
            .updated_tables
            .iter()
            .map(|index| comparison.selections[*index].table.oid())
            .collect();
        let mut unordered = HashSet::new();
        let keys: HashSet<u64> = self.rows.values().map(|row| row.key).collect();
        if keys.len() == self.rows.len() {
            return Ok(unordered);
        }
        drop(keys);
        comparison
            .select_rows_to_publish(OrderedRead::Preview)
            .await?;
        let selections = &comparison.selections;
        let mut previous_rows: HashMap<u64, TableRow> = HashMap::new();
        let mut is_insert_order = true;
        let reading = comparison.router.reader.preview(|details| {
            is_insert_order &= details.is_in_insert_order;
            let Some(&KeyedRow { key, table }) = self.rows.get(&details.id) else {
                return;
            };
            let row = TableRow {
                table,
                order: Order::of(details),
            };
            let columns = &selections[table].table.columns;
            if let Some(previous) = previous_rows.insert(key, row)
                && !is_known_to_follow(&row, &previous, tables, columns, rules)
            {
                unordered.insert(key);
            }
        });
        reading.await?;
        if is_insert_order {
            comparison.ordered_read = OrderedRead::ByInsert;
        }
        Ok(unordered)
    }

    /// The tables are read one after the other. Where a key's next event is in an earlier table, it and the rest
    /// wait for a further pass over the tables. Returns the rows of each such pass.
    fn later_passes(&mut self) -> Vec<HashSet<RowId>> {
        let mut passes: Vec<HashSet<RowId>> = Vec::new();
        for mut rows in std::mem::take(&mut self.by_key).into_values() {
            let first_xid = rows[0].1.order.xid;
            let has_commit_order = rows.iter().all(|(_, row)| row.order.commit_us.is_some())
                || rows.iter().all(|(_, row)| row.order.xid == first_xid);
            if !has_commit_order {
                continue;
            }
            rows.sort_by_key(|(_, row)| (row.order.commit_us, row.order.place.command, row.table));
            let mut pass = 0;
            for ((_, previous), (id, row)) in rows.iter().zip(&rows[1..]) {
                pass += usize::from(row.table < previous.table);
                if pass > passes.len() {
                    passes.push(HashSet::new());
                }
                if pass > 0 {
                    passes[pass - 1].insert(*id);
                }
            }
        }
        passes
    }
}
