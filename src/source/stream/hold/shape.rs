//! Makes the rows of a window comparable, and finds the columns by which an update names its row. No I/O.
//!
//! A transaction can alter its table, and partitions can order their columns differently. A row is therefore read
//! by *slots*: each column has the same slot in all layouts of the window.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::table::OutboxLayout;
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::postgres::row::{Cell, Span};
use crate::source::pgoutput::{self, Message};
use crate::source::row::Relation;

/// By the OID of each partitioned outbox, the key columns of the partitions that the stream has described.
pub(super) type PartitionKeys = FastMap<Oid, BTreeSet<String>>;

/// A layout in terms of slots.
pub(super) struct Shape {
    pub(super) layout: Arc<OutboxLayout>,
    pub(super) is_partitioned: bool,
    /// The slot of each of its columns.
    pub(super) slots: Vec<usize>,
    /// The number of slots in the window.
    pub(super) width: usize,
    /// The slots by which an update or a delete names its row, in ascending order.
    pub(super) key: Vec<usize>,
    pub(super) is_key_unique: bool,
    /// The window also has its table with another key.
    pub(super) has_other_key: bool,
    /// See [`OutboxLayout::metadata`]; in ascending order.
    pub(super) metadata: Vec<usize>,
    pub(super) payload: Vec<usize>,
}

/// The rows of a message, by slots. A slot that the table lacks counts as unchanged.
pub(super) enum RowChange<'a> {
    Insert(Vec<Cell<'a>>),
    Update {
        old: Option<Vec<Cell<'a>>>,
        new: Vec<Cell<'a>>,
    },
    Delete(Vec<Cell<'a>>),
}

/// The shape of each layout. `without_old_row` has the tables with an update that lacks its old row.
pub(super) fn shapes(
    layouts: &[Arc<OutboxLayout>],
    partitions: &PartitionKeys,
    without_old_row: &BTreeSet<Oid>,
) -> Vec<Shape> {
    let mut names: Vec<&str> = Vec::new();
    let mut shapes: Vec<Shape> = Vec::new();
    let mut by_table: FastMap<Oid, Vec<usize>> = FastMap::default();
    for layout in layouts {
        let relation = &layout.relation;
        let earlier = by_table.entry(relation.oid).or_default();
        let mut slots = Vec::new();
        for (position, column) in relation.columns.iter().enumerate() {
            let known = earlier
                .last()
                .and_then(|before| shapes[*before].slot_in(relation, position))
                .or_else(|| names.iter().position(|name| *name == column.name));
            slots.push(known.unwrap_or_else(|| {
                names.push(&column.name);
                names.len() - 1
            }));
        }
        let partition_key = partitions.get(&layout.root);
        let lacks_old_row = without_old_row.contains(&relation.oid);
        let mut key = sorted_slots(&slots, &key_positions(layout, partition_key, lacks_old_row));
        // The value that an added column has in earlier rows is not in the WAL.
        if !layout.has_key()
            && let Some(first) = earlier.first()
        {
            key.retain(|slot| shapes[*first].slots.contains(slot));
        }
        earlier.push(shapes.len());
        shapes.push(Shape {
            layout: Arc::clone(layout),
            is_partitioned: partition_key.is_some(),
            width: 0,
            key,
            is_key_unique: layout.has_key(),
            has_other_key: false,
            metadata: sorted_slots(&slots, &layout.metadata),
            payload: sorted_slots(&slots, &layout.payload),
            slots,
        });
    }
    for indexes in by_table.values() {
        let has_other_key = indexes
            .windows(2)
            .any(|pair| shapes[pair[0]].key != shapes[pair[1]].key);
        for index in indexes {
            shapes[*index].has_other_key = has_other_key;
            shapes[*index].width = names.len();
        }
    }
    shapes
}

/// The columns by which an update names its row.
///
/// The WAL has the replica identity of the partition, also if its rows are published under the name of a root with
/// a full identity, or with none.
fn key_positions(
    layout: &OutboxLayout,
    partition_key: Option<&BTreeSet<String>>,
    lacks_old_row: bool,
) -> Vec<usize> {
    let relation = &layout.relation;
    let all = 0..relation.columns.len();
    if layout.has_key() {
        return all.filter(|column| relation.columns[*column].key).collect();
    }
    if let Some(names) = partition_key
        && (relation.oid == layout.root || lacks_old_row)
    {
        let key: Vec<usize> = all
            .clone()
            .filter(|column| names.contains(&relation.columns[*column].name))
            .collect();
        if !key.is_empty() {
            return key;
        }
    }
    let has_old_rows = relation.replica_identity == b'f' && !lacks_old_row;
    if has_old_rows || layout.id.is_empty() {
        all.collect()
    } else {
        layout.id.clone()
    }
}

fn sorted_slots(slots: &[usize], positions: &[usize]) -> Vec<usize> {
    let mut sorted: Vec<usize> = positions.iter().map(|position| slots[*position]).collect();
    sorted.sort_unstable();
    sorted
}

impl Shape {
    pub(super) fn table(&self) -> Oid {
        self.layout.relation.oid
    }

    /// `None` for a malformed message, which is reported when it is handled.
    pub(super) fn parse<'a>(&self, message: &'a [u8]) -> Option<RowChange<'a>> {
        let mut spans = Vec::with_capacity(2 * self.slots.len());
        Some(match pgoutput::parse(message, &mut spans).ok()? {
            Message::Insert { .. } => RowChange::Insert(self.cells(message, &spans)),
            Message::Update {
                old_spans,
                new_spans,
                ..
            } => RowChange::Update {
                old: old_spans.map(|old| self.cells(message, &spans[old])),
                new: self.cells(message, &spans[new_spans]),
            },
            Message::Delete { .. } => RowChange::Delete(self.cells(message, &spans)),
            _ => return None,
        })
    }

    fn cells<'a>(&self, message: &'a [u8], spans: &[Span]) -> Vec<Cell<'a>> {
        let mut cells = vec![Cell::Unchanged; self.width];
        for (slot, span) in self.slots.iter().zip(spans) {
            cells[*slot] = span.cell(message);
        }
        cells
    }

    /// See [`OutboxLayout::lacks_payload`]. `cell` reads a slot of the row.
    pub(super) fn lacks_payload<'a>(&self, cell: impl Fn(usize) -> Cell<'a>) -> bool {
        self.layout
            .lacks_payload(|position| cell(self.slots[position]))
    }

    /// The slot that a column of the `altered` table had before, also under another name.
    fn slot_in(&self, altered: &Relation, position: usize) -> Option<usize> {
        let before = &self.layout.relation.columns;
        let column = &altered.columns[position];
        if let Some(known) = before.iter().position(|known| known.name == column.name) {
            return Some(self.slots[known]);
        }
        let replaced = before.get(position)?;
        let is_renamed = replaced.type_oid == column.type_oid
            && altered.columns.iter().all(|now| now.name != replaced.name);
        is_renamed.then(|| self.slots[position])
    }
}
