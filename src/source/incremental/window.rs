//! Brings a chunk up to the stream's position.
//!
//! A window opens before its chunk is read, and the chunk must see all that was streamed until then. Each
//! later change that the chunk may not have seen is applied to it. So no row is dropped for an update with
//! a TOAST placeholder, and a row that is updated all the time needs no second read.

use super::{Chunk, Extent, Key, key_of};
use crate::common::lsn::Lsn;
use crate::common::record::FastMap;
use crate::common::xid::Xid;
use crate::postgres::row::{Cell, OwnedTuple, Tuple};
use crate::source::server::visibility::{Visibility, XidVisibility};

/// A window that has taken this many bytes of changes gives up, and its rows are read again.
const MAX_BYTES: usize = 16 << 20;

/// What a change costs besides its cells.
const CHANGE_BYTES: usize = 256;

/// A streamed change of the table that is being read. A truncate has neither key.
#[derive(Debug)]
pub(crate) struct RowChange {
    pub(super) xid: Xid,
    pub(super) old: Option<Key>,
    pub(super) new: Option<(Key, OwnedTuple)>,
}

impl RowChange {
    /// `old` and `new` are the rows as the server has sent them. `None` if one of them lacks the key.
    pub(crate) fn new(
        xid: Xid,
        key: &[usize],
        old: Option<Tuple<'_>>,
        new: Option<Tuple<'_>>,
    ) -> Option<Self> {
        let old_key = match old {
            Some(old) => Some(key_of(old, key)?),
            None => None,
        };
        let new = new.map(|new| {
            // The old row has NULL for the columns outside the replica identity.
            let cell = |index| match (new.cell(index), old.map(|old| old.cell(index))) {
                (Cell::Unchanged, Some(Cell::Text(text))) => Cell::Text(text),
                (cell, _) => cell,
            };
            OwnedTuple::from_cells((0..new.len()).map(cell))
        });
        let new = match new {
            Some(row) => Some((key_of(row.as_tuple(), key)?, row)),
            None => None,
        };
        Some(Self {
            xid,
            old: old_key,
            new,
        })
    }

    /// The key that no longer has this row.
    pub(super) fn left(&self) -> Option<&Key> {
        let new = self.new.as_ref().map(|(key, _)| key);
        self.old.as_ref().filter(|old| Some(*old) != new)
    }

    /// The key at which a row has arrived without its TOAST values.
    pub(super) fn incomplete_arrival(&self) -> Option<&Key> {
        let (key, row) = self.new.as_ref()?;
        (self.old.as_ref() != Some(key) && !is_complete(row.as_tuple())).then_some(key)
    }
}

fn is_complete(row: Tuple<'_>) -> bool {
    (0..row.len()).all(|index| row.cell(index) != Cell::Unchanged)
}

/// `new` with the unchanged values of `base`; `None` if it needs them and there is no base.
fn merge(new: Tuple<'_>, base: Option<Tuple<'_>>) -> Option<OwnedTuple> {
    let cell = |index| match (new.cell(index), base) {
        (Cell::Unchanged, Some(base)) => base.cell(index),
        (cell, _) => cell,
    };
    (base.is_some() || is_complete(new)).then(|| OwnedTuple::from_cells((0..new.len()).map(cell)))
}

/// What a chunk has for one key.
#[derive(Debug, Default)]
pub(super) struct KeyState {
    pub(super) row: Option<OwnedTuple>,
    /// A change was applied, so all later ones must be.
    is_changed: bool,
    /// It has a row that must be read again.
    pub(super) is_doubtful: bool,
}

/// A chunk with the changes that have followed it.
#[derive(Debug)]
pub(super) struct Rows {
    pub(super) states: Vec<KeyState>,
    /// The index of each key's state. It is built when it is first needed.
    index: FastMap<Key, usize>,
    pub(super) extent: Extent,
    visibility: Visibility,
    lsn: Lsn,
}

/// One chunk, from the request to its publication.
#[derive(Debug, Default)]
pub(crate) struct Window {
    /// The positions of the key columns.
    key: Vec<usize>,
    /// The changes that have arrived before the chunk.
    early: Vec<RowChange>,
    rows: Option<Rows>,
    /// Of the changes that are kept or were applied.
    bytes: usize,
    is_spoiled: bool,
}

impl Window {
    pub(crate) fn open(key: Vec<usize>) -> Self {
        Self {
            key,
            ..Self::default()
        }
    }

    /// Nothing of the chunk will be published.
    pub(crate) fn spoil(&mut self) {
        self.is_spoiled = true;
        self.early = Vec::new();
    }

    pub(crate) fn on_chunk(&mut self, chunk: Chunk) {
        let state = |row| KeyState {
            row: Some(row),
            ..KeyState::default()
        };
        self.rows = Some(Rows {
            states: chunk.rows.into_iter().map(state).collect(),
            index: FastMap::default(),
            extent: chunk.extent,
            visibility: chunk.visibility,
            lsn: chunk.lsn,
        });
        self.bytes = 0;
        for change in std::mem::take(&mut self.early) {
            self.on_change(change);
        }
    }

    pub(crate) fn on_change(&mut self, change: RowChange) {
        if self.is_spoiled || self.bytes > MAX_BYTES {
            return self.spoil();
        }
        let Some(rows) = &mut self.rows else {
            let cells = change.new.as_ref().map(|(_, row)| row.as_tuple());
            self.bytes += CHANGE_BYTES + cells.map_or(0, |cells| cells.message_bytes());
            return self.early.push(change);
        };
        let visibility = rows.visibility.of(change.xid);
        if change.old.is_none() && change.new.is_none() {
            self.is_spoiled |= visibility != XidVisibility::Visible;
        } else if visibility != XidVisibility::Visible || !rows.index.is_empty() {
            rows.build_index(&self.key);
            self.bytes = self
                .bytes
                .saturating_add_signed(rows.apply(change, visibility));
        }
    }

    /// The LSN that the stream must pass before the window closes; `None` until the chunk has arrived.
    pub(crate) fn closes_at(&self) -> Option<Lsn> {
        self.rows.as_ref().map(|rows| rows.lsn)
    }

    /// `None` if the rows must be read again.
    pub(super) fn close(self) -> Option<(Rows, Vec<usize>)> {
        Some((self.rows.filter(|_| !self.is_spoiled)?, self.key))
    }
}

impl Rows {
    /// Also adds a state for each key that was asked for.
    pub(super) fn build_index(&mut self, key: &[usize]) {
        if !self.index.is_empty() {
            return;
        }
        let keys = self
            .states
            .iter()
            .map(|state| key_of(state.row.as_ref()?.as_tuple(), key));
        self.index = keys
            .zip(0..)
            .filter_map(|(key, at)| Some((key?, at)))
            .collect();
        if let Extent::Keys(keys) = &mut self.extent {
            for key in std::mem::take(keys) {
                self.add_state(key);
            }
        }
    }

    fn add_state(&mut self, key: Key) {
        self.index.entry(key).or_insert_with(|| {
            self.states.push(KeyState::default());
            self.states.len() - 1
        });
    }

    /// The keys whose present state is known. The index must have been built.
    pub(super) fn settled_keys(&self) -> impl Iterator<Item = &Key> {
        let settled = self
            .index
            .iter()
            .filter(|(_, at)| !self.states[**at].is_doubtful);
        settled.map(|(key, _)| key)
    }

    /// The keys that the chunk has found without a row, and that no change has touched since. After a change,
    /// the stream has published what became of the key.
    pub(super) fn absent_keys(&self) -> impl Iterator<Item = &Key> {
        let is_absent = |state: &KeyState| state.row.is_none() && !state.is_changed;
        #[cfg(feature = "sabotage")]
        let is_absent = move |state: &KeyState| {
            is_absent(state) || crate::common::sabotage::is("delete-live-row")
        };
        let index = self.index.iter();
        index.filter_map(move |(key, at)| is_absent(&self.states[*at]).then_some(key))
    }

    /// The state of `key`, if a change with this visibility has to be applied to it.
    fn changed_state(&mut self, key: &Key, visibility: XidVisibility) -> Option<&mut KeyState> {
        let state = &mut self.states[*self.index.get(key)?];
        state.is_changed |= visibility != XidVisibility::Visible;
        state.is_changed.then_some(state)
    }

    /// Returns the growth in bytes.
    fn apply(&mut self, change: RowChange, visibility: XidVisibility) -> isize {
        let size = |row: &Option<OwnedTuple>| {
            row.as_ref()
                .map_or(0, |row| row.as_tuple().message_bytes().cast_signed())
        };
        let mut base = None;
        let mut was_doubtful = false;
        if let Some(state) = change
            .old
            .as_ref()
            .and_then(|key| self.changed_state(key, visibility))
        {
            base = state.row.take();
            was_doubtful = std::mem::take(&mut state.is_doubtful);
        }
        let mut growth = -size(&base);
        let Some((key, new)) = change.new else {
            return growth;
        };
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("drop-chunk-row") {
            return growth;
        }
        let has_moved = change.old.as_ref() != Some(&key);
        // If the chunk has seen the move, it may have another row at the old key.
        base.take_if(|_| has_moved && visibility != XidVisibility::Invisible);
        if base.is_some() && !self.index.contains_key(&key) {
            self.add_state(key.clone());
            growth += CHANGE_BYTES.cast_signed();
        }
        if let Some(state) = self.changed_state(&key, visibility) {
            growth -= size(&state.row);
            state.row = merge(new.as_tuple(), base.as_ref().map(OwnedTuple::as_tuple));
            state.is_doubtful = state.row.is_none() && (has_moved || was_doubtful);
            growth += size(&state.row);
        }
        growth
    }
}
