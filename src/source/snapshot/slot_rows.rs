//! Leaves out of a snapshot the outbox rows whose inserts a slot has, because the stream will deliver them.
//!
//! A row is recognized by its table, event id and key, which an update does not change, unlike its `xmin`. In a
//! table without an id column, it is recognized by all its values.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash as _, Hasher as _};

use foldhash::quality::FixedState;

use super::SnapshotReader;
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::{SourceConnector, TransformKind};
use crate::postgres::row::{Cell, Tuple};
use crate::source::UndeliveredChanges;
use crate::source::row::{Event, Operation, Relation};

#[derive(Default)]
pub(super) struct SlotRows {
    id_columns: Vec<String>,
    key_columns: Vec<String>,
    /// The OID of the table with whose statement the snapshot reads each partition.
    read_with: HashMap<Oid, Oid>,
    /// How many inserts have each hash.
    inserts: HashMap<u64, u32>,
}

impl SlotRows {
    /// Whether the slot has an insert for `row` that no earlier row has taken.
    pub(super) fn take(&mut self, relation: &Relation, row: Tuple<'_>) -> bool {
        let hash = self.hash_row(relation, row);
        match self.inserts.get_mut(&hash) {
            Some(count) if *count > 0 => {
                *count -= 1;
                true
            }
            _ => false,
        }
    }

    fn hash_row(&self, relation: &Relation, row: Tuple<'_>) -> u64 {
        let has_id = relation
            .columns
            .iter()
            .any(|column| self.id_columns.contains(&column.name));
        let mut hasher = FixedState::default().build_hasher();
        let table = self.read_with.get(&relation.oid).unwrap_or(&relation.oid);
        table.hash(&mut hasher);
        if has_id {
            // By name, because a partition or an overridden statement can have its columns in another order.
            for name in self.id_columns.iter().chain(&self.key_columns) {
                let position = relation
                    .columns
                    .iter()
                    .position(|column| column.name == *name);
                position
                    .and_then(|position| text(row, position))
                    .hash(&mut hasher);
            }
        } else {
            for position in 0..row.len() {
                text(row, position).hash(&mut hasher);
            }
        }
        hasher.finish()
    }
}

fn text(row: Tuple<'_>, position: usize) -> Option<&[u8]> {
    match row.cell(position) {
        Cell::Text(text) => Some(text),
        Cell::Null | Cell::Unchanged => None,
    }
}

/// Makes `reader` skip the rows that `changes` inserts. They must reach past the reader's snapshot.
pub(crate) async fn leave_out_inserts(
    reader: &mut SnapshotReader,
    connector: &SourceConnector,
    changes: &mut UndeliveredChanges,
) -> Result<(), Failure> {
    let mut rows = SlotRows::default();
    for transform in &connector.routing.transforms {
        if let TransformKind::EventRouter(router) = &transform.kind {
            rows.id_columns.push(router.id.clone());
            rows.key_columns.push(router.key.clone());
        }
    }
    for table in reader.tables() {
        let partitions = table.with_partitions();
        rows.read_with
            .extend(partitions.map(|partition| (partition.oid, table.oid)));
    }
    while !changes.has_ended() {
        match changes.next_event()? {
            Some(Event::Change(change)) => {
                if let Operation::Insert { new } = change.operation {
                    let hash = rows.hash_row(change.relation, new);
                    *rows.inserts.entry(hash).or_default() += 1;
                }
            }
            Some(_) => {}
            None => changes.fill().await?,
        }
    }
    reader.slot_rows = Some(rows);
    Ok(())
}
