//! Finds the updates of the rows that a window has inserted, and applies them when such a row is delivered.
//!
//! No values stay in memory. A first pass notes the keys that updates name. A second pass follows only the rows with
//! those keys, and keeps the places of their changes. That takes about 150 bytes for each updated row.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState};
use std::sync::LazyLock;

use smallvec::SmallVec;

use super::shape::{RowChange, Shape};
use super::spool::Spool;
use crate::common::error::Failure;
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::postgres::row::{Cell, OwnedTuple};

/// Stands for some values of a row. With a full replica identity, a key is as large as its row.
type Digest = [u64; 2];

#[derive(Default)]
pub(super) struct Merger {
    /// By the number of the layout.
    shapes: Vec<Shape>,
    /// The first half of each key that an update names.
    updated_keys: HashSet<u64, foldhash::fast::RandomState>,
    /// By table, the shape of its last change.
    last_shapes: FastMap<Oid, usize>,
    inserted: InsertedRows,
    /// By their metadata, the rows of partitions that were inserted without a payload.
    without_payload: FastMap<Digest, usize>,
    /// The places of the changes that are part of an earlier insert, in ascending order.
    absorbed: Vec<u64>,
}

#[derive(Default)]
struct InsertedRows {
    /// In the order of their inserts.
    rows: Vec<InsertedRow>,
    /// The rows that still exist.
    by_key: BTreeSet<(Digest, usize)>,
}

struct InsertedRow {
    place: u64,
    /// The places of its updates.
    updates: SmallVec<u64, 2>,
    /// The table that has the row now, and its key there.
    table: Oid,
    key: Digest,
}

/// An inserted row with its updates, by slots.
struct UpdatedRow<'a> {
    /// The shape of the insert.
    shape: &'a Shape,
    cells: OwnedTuple,
    /// What to publish instead of `cells`, while the last updates have only emptied the payload.
    before_emptying: Option<OwnedTuple>,
    changed_at: u64,
}

/// The row to publish in place of an insert.
pub(super) struct MergedRow {
    pub(super) row: OwnedTuple,
    /// The LSN of the last update that has changed its record, or 0.
    pub(super) changed_at: u64,
}

impl Merger {
    pub(super) fn new(shapes: Vec<Shape>) -> Self {
        Self {
            shapes,
            ..Self::default()
        }
    }

    pub(super) fn may_have_moves(&self) -> bool {
        self.shapes.iter().any(|shape| shape.is_partitioned)
    }

    /// Takes the next change of an outbox in the first pass.
    pub(super) fn note(&mut self, layout: usize, message: &[u8]) {
        let shape = &self.shapes[layout];
        if message.starts_with(b"U")
            && let Some(RowChange::Update { old, new }) = shape.parse(message)
        {
            let named = old.unwrap_or(new);
            self.updated_keys.insert(key(shape, |slot| named[slot])[0]);
        }
    }

    /// Takes the next change of an outbox in the second pass, which is the next message of the `spool`.
    pub(super) fn add(
        &mut self,
        spool: &Spool,
        layout: usize,
        message: &[u8],
    ) -> Result<(), Failure> {
        self.follow_altered_key(spool, layout)?;
        let shape = &self.shapes[layout];
        match shape.parse(message) {
            Some(RowChange::Insert(new)) => self.insert(spool, layout, &new)?,
            Some(RowChange::Update { old, new }) => {
                let named = old.as_ref().unwrap_or(&new);
                let old_key = key(shape, |slot| named[slot]);
                let new_key = match &old {
                    Some(old) => key(shape, |slot| updated(old[slot], new[slot])),
                    None => old_key,
                };
                if let Some(row) = self.inserted.find(old_key) {
                    self.absorb(spool.place(), row, layout, new_key);
                } else if shape.is_key_unique {
                    // An older row can take the key of one whose delete is not published.
                    self.inserted.remove(new_key);
                }
            }
            Some(RowChange::Delete(old)) => {
                self.inserted.remove(key(shape, |slot| old[slot]));
            }
            None => {}
        }
        Ok(())
    }

    /// Indexes a table's rows by another key, if the transaction has altered its replica identity.
    fn follow_altered_key(&mut self, spool: &Spool, layout: usize) -> Result<(), Failure> {
        let shape = &self.shapes[layout];
        if !shape.has_other_key {
            return Ok(());
        }
        let last = self.last_shapes.insert(shape.table(), layout);
        if last.is_none_or(|last| self.shapes[last].key == shape.key) {
            return Ok(());
        }
        let InsertedRows { rows, by_key } = &mut self.inserted;
        let mut existing: Vec<usize> = by_key
            .extract_if(.., |(_, row)| rows[*row].table == shape.table())
            .map(|(_, row)| row)
            .collect();
        existing.sort_unstable();
        for row in existing {
            let cells = self.read_row(spool, row)?.cells;
            let key = key(shape, |slot| cells.as_tuple().cell(slot));
            self.inserted.index(row, shape, key);
        }
        Ok(())
    }

    fn insert(&mut self, spool: &Spool, layout: usize, new: &[Cell<'_>]) -> Result<(), Failure> {
        let shape = &self.shapes[layout];
        let may_move = shape.is_partitioned && shape.lacks_payload(|slot| new[slot]);
        if !may_move && self.updated_keys.is_empty() && self.without_payload.is_empty() {
            return Ok(());
        }
        let key = key(shape, |slot| new[slot]);
        if let Some(row) = self.moved_row(spool, shape, new, key)? {
            self.absorb(spool.place(), row, layout, key);
            return Ok(());
        }
        if !may_move && !shape.has_other_key && !self.updated_keys.contains(&key[0]) {
            return Ok(());
        }
        let row = self.inserted.rows.len();
        self.inserted.rows.push(InsertedRow {
            place: spool.place(),
            updates: SmallVec::new(),
            table: shape.table(),
            key,
        });
        self.inserted.index(row, shape, key);
        if may_move {
            self.without_payload
                .insert(metadata(shape, |slot| new[slot]), row);
        }
        Ok(())
    }

    /// The row that an update has moved to another partition, if the insert of `new` is that update.
    ///
    /// The WAL has such an update as an ordinary delete and insert, and the publication may omit the delete. So a
    /// row counts as moved only if no content can be lost: it has no payload yet, and its record is otherwise the
    /// same.
    fn moved_row(
        &self,
        spool: &Spool,
        shape: &Shape,
        new: &[Cell<'_>],
        key: Digest,
    ) -> Result<Option<usize>, Failure> {
        if self.without_payload.is_empty() {
            return Ok(None);
        }
        let wanted = metadata(shape, |slot| new[slot]);
        let Some(&index) = self.without_payload.get(&wanted) else {
            return Ok(None);
        };
        if self.inserted.rows[index].key == key {
            return Ok(None);
        }
        let row = self.read_row(spool, index)?;
        let cells = row.cells.as_tuple();
        let is_moved = row.before_emptying.is_none()
            && row.shape.lacks_payload(|slot| cells.cell(slot))
            && metadata(row.shape, |slot| cells.cell(slot)) == wanted;
        Ok(is_moved.then_some(index))
    }

    /// Makes the change at `place` part of a row, which then has the `key`.
    fn absorb(&mut self, place: u64, row: usize, layout: usize, key: Digest) {
        self.inserted.rows[row].updates.push(place);
        let old_key = self.inserted.rows[row].key;
        if key != old_key {
            self.inserted.by_key.remove(&(old_key, row));
            self.inserted.index(row, &self.shapes[layout], key);
        }
        self.absorbed.push(place);
    }

    /// Whether any change is part of an earlier insert.
    pub(super) fn has_merged(&self) -> bool {
        !self.absorbed.is_empty()
    }

    pub(super) fn is_absorbed(&self, place: u64) -> bool {
        self.absorbed.binary_search(&place).is_ok()
    }

    /// What has become of the next message of the `spool`. `None` unless it inserts a row that is then updated.
    pub(super) fn merged_row(&self, spool: &Spool) -> Result<Option<MergedRow>, Failure> {
        let rows = &self.inserted.rows;
        let row = match rows.binary_search_by_key(&spool.place(), |row| row.place) {
            Ok(index) if !rows[index].updates.is_empty() => self.read_row(spool, index)?,
            _ => return Ok(None),
        };
        let mut published = row.before_emptying.unwrap_or(row.cells);
        let slots = &row.shape.slots;
        if !slots.iter().copied().eq(0..row.shape.width) {
            let cells = published.as_tuple();
            published = OwnedTuple::from_cells(slots.iter().map(|slot| cells.cell(*slot)));
        }
        Ok(Some(MergedRow {
            row: published,
            changed_at: row.changed_at,
        }))
    }

    /// Reads a row's insert, and applies the updates that were found so far.
    fn read_row(&self, spool: &Spool, index: usize) -> Result<UpdatedRow<'_>, Failure> {
        let inserted = &self.inserted.rows[index];
        let (header, message) = spool.message_at(inserted.place)?;
        let (shape, cells) = self.new_cells(header.layout, &message)?;
        let mut row = UpdatedRow {
            shape,
            cells: OwnedTuple::from_cells(cells.into_iter()),
            before_emptying: None,
            changed_at: 0,
        };
        for place in &inserted.updates {
            let (header, message) = spool.message_at(*place)?;
            let (_, cells) = self.new_cells(header.layout, &message)?;
            row.apply(header.lsn, &cells);
        }
        Ok(row)
    }

    /// The new row of a message that the second pass has taken.
    fn new_cells<'m>(
        &self,
        layout: Option<usize>,
        message: &'m [u8],
    ) -> Result<(&Shape, Vec<Cell<'m>>), Failure> {
        if let Some(shape) = layout.and_then(|layout| self.shapes.get(layout))
            && let Some(RowChange::Insert(new) | RowChange::Update { new, .. }) =
                shape.parse(message)
        {
            return Ok((shape, new));
        }
        Err(Failure::internal(
            "a held change differs from what was written to its temporary file",
        ))
    }
}

impl InsertedRows {
    fn index(&mut self, row: usize, shape: &Shape, key: Digest) {
        // The publication may omit the delete or the TRUNCATE that has freed the key.
        if shape.is_key_unique {
            self.remove(key);
        }
        self.rows[row].table = shape.table();
        self.rows[row].key = key;
        self.by_key.insert((key, row));
    }

    /// The newest row with this key.
    fn find(&self, key: Digest) -> Option<usize> {
        let (found, row) = *self.by_key.range(..=(key, usize::MAX)).next_back()?;
        (found == key).then_some(row)
    }

    fn remove(&mut self, key: Digest) {
        if let Some(row) = self.find(key) {
            self.by_key.remove(&(key, row));
        }
    }
}

impl UpdatedRow<'_> {
    fn apply(&mut self, lsn: u64, new: &[Cell<'_>]) {
        let old = self.cells.as_tuple();
        let cells = (0..new.len()).map(|slot| updated(old.cell(slot), new[slot]));
        let cells = OwnedTuple::from_cells(cells);
        let replaced = std::mem::replace(&mut self.cells, cells);
        let published = self.before_emptying.take().unwrap_or(replaced);

        let shape = self.shape;
        let before = published.as_tuple();
        let after = self.cells.as_tuple();
        let has_same_metadata = shape
            .metadata
            .iter()
            .all(|slot| before.cell(*slot) == after.cell(*slot));
        let is_emptied = shape.lacks_payload(|slot| after.cell(slot))
            && !shape.lacks_payload(|slot| before.cell(slot));
        if has_same_metadata && is_emptied {
            self.before_emptying = Some(published);
        } else if !has_same_metadata
            || shape
                .payload
                .iter()
                .any(|slot| before.cell(*slot) != after.cell(*slot))
        {
            self.changed_at = lsn;
        }
    }
}

/// An update omits a TOAST value that it leaves as it is.
fn updated<'a>(old: Cell<'a>, new: Cell<'a>) -> Cell<'a> {
    if new == Cell::Unchanged { old } else { new }
}

/// Identifies a row within the window. `cell` reads a slot of the row.
fn key<'a>(shape: &Shape, cell: impl Fn(usize) -> Cell<'a>) -> Digest {
    digest(shape.table(), &shape.key, cell)
}

/// Stands for a row's record apart from its payload, in any partition of its outbox.
fn metadata<'a>(shape: &Shape, cell: impl Fn(usize) -> Cell<'a>) -> Digest {
    digest(shape.layout.root, &shape.metadata, cell)
}

/// Two outputs of SipHash. Its key is secret, so an application cannot choose values that collide.
fn digest<'a>(oid: Oid, slots: &[usize], cell: impl Fn(usize) -> Cell<'a>) -> Digest {
    static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let mut hasher = SECRET.build_hasher();
    hasher.write_u32(oid.0);
    for slot in slots {
        cell(*slot).hash(&mut hasher);
    }
    let first = hasher.finish();
    hasher.write_u8(0);
    [first, hasher.finish()]
}
