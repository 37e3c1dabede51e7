//! Applies a transaction's updates to the rows that it has inserted into one outbox and its partitions. No I/O.
//!
//! A transaction can alter its table, and partitions can order their columns differently. A row is therefore kept
//! by *slots*: one for each column, starting with those of the [`OutboxLayout`].

use std::rc::Rc;

use super::table::{OutboxLayout, cell_at, key_positions, select};
use crate::common::record::FastMap;
use crate::postgres::row::{Cell, OwnedTuple, Span};
use crate::source::pgoutput::Message;
use crate::source::row::Relation;

/// Identifies a held message. The rows of a `COPY` share their LSN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct MessagePlace {
    pub(super) lsn: u64,
    /// Where the message starts in its buffer.
    pub(super) start: usize,
}

/// What merging has made of a message.
#[derive(Debug)]
pub(super) enum Merged {
    /// An insert, with the row to publish in its place.
    Row(OwnedTuple),
    /// A change that is part of an earlier insert.
    Absorbed,
}

pub(super) struct Merger<'a> {
    outbox: &'a OutboxLayout,
    is_partitioned: bool,
    /// The name of each slot.
    names: Vec<String>,
    tables: FastMap<u32, TableRows<'a>>,
    rows: Vec<InsertedRow<'a>>,
    /// By [`OutboxLayout::metadata`], the rows of partitions that were inserted without a payload.
    without_payload: FastMap<Vec<Cell<'a>>, usize>,
    absorbed: Vec<MessagePlace>,
}

/// The outbox or one of its partitions.
struct TableRows<'a> {
    relation: Relation,
    /// The slot of each of its columns.
    slots: Rc<[usize]>,
    /// The slots by which an update or a delete names its row.
    key: Vec<usize>,
    is_key_unique: bool,
    /// The inserted rows that still exist.
    by_key: FastMap<Vec<Cell<'a>>, Vec<usize>>,
}

struct InsertedRow<'a> {
    place: MessagePlace,
    /// The slots of the insert's columns.
    slots: Rc<[usize]>,
    /// The table that has the row now.
    table: u32,
    cells: Vec<Cell<'a>>,
    /// What to publish instead of `cells`, while the last updates have only emptied the payload.
    before_emptying: Option<Vec<Cell<'a>>>,
    is_updated: bool,
}

impl<'a> Merger<'a> {
    pub(super) fn new(outbox: &'a OutboxLayout, is_partitioned: bool) -> Self {
        let mut merger = Self {
            outbox,
            is_partitioned,
            names: Vec::new(),
            tables: FastMap::default(),
            rows: Vec::new(),
            without_payload: FastMap::default(),
            absorbed: Vec::new(),
        };
        merger.describe(Relation::clone(&outbox.relation));
        merger
    }

    pub(super) fn describe(&mut self, relation: Relation) {
        let before = self.tables.remove(&relation.oid);
        let mut slots: Vec<usize> = Vec::new();
        for (position, column) in relation.columns.iter().enumerate() {
            let known = before
                .as_ref()
                .and_then(|before| before.slot_in(&relation, position));
            slots.push(known.unwrap_or_else(|| self.slot(&column.name)));
        }
        let mut key: Vec<usize> = key_positions(&relation)
            .into_iter()
            .map(|position| slots[position])
            .collect();
        let is_full = relation.replica_identity == b'f';
        let is_key_unique = !is_full && !key.is_empty();
        if key.is_empty() {
            key.clone_from(&self.outbox.id);
        }
        let mut existing: Vec<usize> = Vec::new();
        if let Some(before) = before {
            // The value that an added column has in earlier rows is not in the WAL.
            if is_full {
                key.retain(|slot| before.slots.contains(slot));
            }
            existing.extend(before.by_key.into_values().flatten());
            existing.sort_unstable();
        }
        let mut table = TableRows {
            relation,
            slots: slots.into(),
            key,
            is_key_unique,
            by_key: FastMap::default(),
        };
        for row in existing {
            table.add(row, &self.rows[row].cells);
        }
        self.tables.insert(table.relation.oid, table);
    }

    fn slot(&mut self, name: &str) -> usize {
        if let Some(slot) = self.names.iter().position(|known| known == name) {
            return slot;
        }
        self.names.push(name.to_owned());
        self.names.len() - 1
    }

    /// Takes the next message of the outbox or a partition. `spans` are those of its `bytes`.
    pub(super) fn add(
        &mut self,
        place: MessagePlace,
        message: Message,
        bytes: &'a [u8],
        spans: &[Span],
    ) {
        match message {
            Message::Relation(relation) => self.describe(relation),
            Message::Insert { relation, .. } => {
                let new = self.cells(relation, bytes, spans);
                self.insert(place, relation, new);
            }
            Message::Update {
                relation,
                old_spans,
                new_spans,
            } => {
                let new = self.cells(relation, bytes, &spans[new_spans]);
                let old = old_spans.map(|old| self.cells(relation, bytes, &spans[old]));
                self.update(place, relation, old.as_deref(), &new);
            }
            Message::Delete { relation } => {
                let old = self.cells(relation, bytes, spans);
                if let Some(table) = self.tables.get_mut(&relation) {
                    table.take(&old);
                }
            }
            _ => {}
        }
    }

    /// A tuple by slots. A slot that the table lacks counts as unchanged.
    fn cells(&self, oid: u32, bytes: &'a [u8], spans: &[Span]) -> Vec<Cell<'a>> {
        let mut cells = vec![Cell::Unchanged; self.names.len()];
        if let Some(table) = self.tables.get(&oid) {
            for (slot, span) in table.slots.iter().zip(spans) {
                cells[*slot] = span.cell(bytes);
            }
        }
        cells
    }

    fn insert(&mut self, place: MessagePlace, oid: u32, new: Vec<Cell<'a>>) {
        if let Some(row) = self.moved_row(oid, &new) {
            if let Some(table) = self.tables.get_mut(&self.rows[row].table) {
                table.remove(row, &self.rows[row].cells);
            }
            self.apply(place, row, oid, &new);
            return;
        }
        let Some(table) = self.tables.get_mut(&oid) else {
            return;
        };
        let row = self.rows.len();
        table.add(row, &new);
        if self.is_partitioned && self.outbox.lacks_payload(|slot| cell_at(&new, slot)) {
            self.without_payload.insert(self.outbox.metadata(&new), row);
        }
        self.rows.push(InsertedRow {
            place,
            slots: Rc::clone(&table.slots),
            table: oid,
            cells: new,
            before_emptying: None,
            is_updated: false,
        });
    }

    /// The row that an update has moved to another partition, if the insert of `new` is that update.
    ///
    /// The WAL has such an update as an ordinary delete and insert, and the publication may omit the delete. So a
    /// row counts as moved only if no content can be lost: it has no payload yet, and its record is otherwise the
    /// same.
    fn moved_row(&self, oid: u32, new: &[Cell<'a>]) -> Option<usize> {
        if self.without_payload.is_empty() {
            return None;
        }
        let metadata = self.outbox.metadata(new);
        let index = *self.without_payload.get(&metadata)?;
        let row = &self.rows[index];
        let key = &self.tables.get(&oid)?.key;
        let is_elsewhere = row.table != oid || select(&row.cells, key) != select(new, key);
        let is_incomplete = row.before_emptying.is_none()
            && self.outbox.lacks_payload(|slot| cell_at(&row.cells, slot));
        (is_elsewhere && is_incomplete && self.outbox.metadata(&row.cells) == metadata)
            .then_some(index)
    }

    fn update(
        &mut self,
        place: MessagePlace,
        oid: u32,
        old: Option<&[Cell<'a>]>,
        new: &[Cell<'a>],
    ) {
        let Some(table) = self.tables.get_mut(&oid) else {
            return;
        };
        if let Some(row) = table.take(old.unwrap_or(new)) {
            self.apply(place, row, oid, new);
        } else if old.is_some() && table.is_key_unique {
            // An older row can take the key of one whose delete is not published.
            table.take(new);
        }
    }

    /// Applies the change at `place` to a row that no table has in its index.
    fn apply(&mut self, place: MessagePlace, index: usize, oid: u32, new: &[Cell<'a>]) {
        let outbox = self.outbox;
        let row = &mut self.rows[index];
        let before = match row.before_emptying.take() {
            Some(cells) => cells,
            None => row.cells.clone(),
        };
        row.cells.resize(new.len(), Cell::Unchanged);
        for (cell, value) in row.cells.iter_mut().zip(new) {
            if *value != Cell::Unchanged {
                *cell = *value;
            }
        }
        if outbox.lacks_payload(|slot| cell_at(&row.cells, slot))
            && !outbox.lacks_payload(|slot| cell_at(&before, slot))
            && outbox.metadata(&row.cells) == outbox.metadata(&before)
        {
            row.before_emptying = Some(before);
        }
        row.table = oid;
        row.is_updated = true;
        if let Some(table) = self.tables.get_mut(&oid) {
            table.add(index, &row.cells);
        }
        self.absorbed.push(place);
    }

    /// The LSN of the last change that has become part of an insert.
    pub(super) fn last_absorbed(&self) -> Option<u64> {
        self.absorbed.last().map(|place| place.lsn)
    }

    /// Adds the messages that differ from what the server has sent to `merged`.
    pub(super) fn finish(self, merged: &mut FastMap<MessagePlace, Merged>) {
        for row in self.rows.into_iter().filter(|row| row.is_updated) {
            let cells = row.before_emptying.unwrap_or(row.cells);
            let columns = row.slots.iter().map(|slot| cell_at(&cells, *slot));
            merged.insert(row.place, Merged::Row(OwnedTuple::from_cells(columns)));
        }
        for place in self.absorbed {
            merged.insert(place, Merged::Absorbed);
        }
    }
}

impl<'a> TableRows<'a> {
    /// The slot that a column of the `altered` table had before, also under another name.
    fn slot_in(&self, altered: &Relation, position: usize) -> Option<usize> {
        let before = &self.relation.columns;
        let column = &altered.columns[position];
        if let Some(known) = before.iter().position(|known| known.name == column.name) {
            return Some(self.slots[known]);
        }
        let replaced = before.get(position)?;
        let is_renamed = replaced.type_oid == column.type_oid
            && altered.columns.iter().all(|now| now.name != replaced.name);
        is_renamed.then(|| self.slots[position])
    }

    fn add(&mut self, row: usize, cells: &[Cell<'a>]) {
        let rows = self.by_key.entry(select(cells, &self.key)).or_default();
        // The publication may omit the delete or the TRUNCATE that has freed the key.
        if self.is_key_unique {
            rows.clear();
        }
        rows.push(row);
    }

    /// Removes the newest row with the key of `cells` from the index.
    fn take(&mut self, cells: &[Cell<'a>]) -> Option<usize> {
        self.by_key.get_mut(&select(cells, &self.key))?.pop()
    }

    fn remove(&mut self, row: usize, cells: &[Cell<'a>]) {
        if let Some(rows) = self.by_key.get_mut(&select(cells, &self.key)) {
            rows.retain(|other| *other != row);
        }
    }
}
