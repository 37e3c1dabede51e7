//! Rows as Postgres sends them: text, in the buffer they arrived in.

use crate::common::table::Oid;

/// A column as the stream describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Column {
    /// Column name.
    pub(crate) name: String,
    /// Part of the replica identity key.
    pub(crate) key: bool,
    /// Type oid.
    pub(crate) type_oid: Oid,
    /// Type modifier; -1 when the type has none.
    pub(crate) type_modifier: i32,
}

/// Where a cell's bytes stand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Span {
    /// SQL NULL.
    Null,
    /// An out-of-line value that the UPDATE did not touch, so the server did not send it.
    Unchanged,
    /// Text from `start` to `end` in the tuple's bytes.
    Text {
        /// First byte.
        start: u32,
        /// One past the last byte.
        end: u32,
    },
}

impl Span {
    /// The value in the tuple's `bytes`.
    #[inline]
    pub(crate) fn cell(self, bytes: &[u8]) -> Cell<'_> {
        match self {
            Span::Null => Cell::Null,
            Span::Unchanged => Cell::Unchanged,
            Span::Text { start, end } => bytes
                .get(start as usize..end as usize)
                .map_or(Cell::Null, Cell::Text),
        }
    }
}

/// A row's values in text form.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tuple<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
}

/// One value of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Cell<'a> {
    /// SQL NULL.
    Null,
    /// Not sent: see [`Span::Unchanged`].
    Unchanged,
    /// Postgres' text form under the session settings of [`crate::postgres`].
    Text(&'a [u8]),
}

impl Cell<'_> {
    /// For a boolean that arrives among a table's rows, and so is not part of a [`QueryResult`](super::QueryResult).
    pub(crate) fn is_true(self) -> bool {
        self == Cell::Text(b"t")
    }
}

/// A copy of a row, which outlives the read buffer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OwnedTuple {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnedTuple {
    pub(crate) fn from_cells<'a>(cells: impl Iterator<Item = Cell<'a>>) -> Self {
        let mut bytes = Vec::new();
        let spans = cells.map(|cell| append(&mut bytes, cell)).collect();
        bytes.shrink_to_fit();
        Self { bytes, spans }
    }

    /// Adds the next column's value.
    pub(crate) fn push(&mut self, cell: Cell<'_>) {
        self.spans.push(append(&mut self.bytes, cell));
    }

    /// Replaces the row, and reuses its memory.
    pub(crate) fn copy_from(&mut self, row: Tuple<'_>) {
        row.bytes.clone_into(&mut self.bytes);
        row.spans.clone_into(&mut self.spans);
    }

    pub(crate) fn as_tuple(&self) -> Tuple<'_> {
        Tuple::new(&self.bytes, &self.spans)
    }
}

#[inline]
fn append(bytes: &mut Vec<u8>, cell: Cell<'_>) -> Span {
    match cell {
        Cell::Null => Span::Null,
        Cell::Unchanged => Span::Unchanged,
        Cell::Text(text) => {
            // A row has at most 1 GB.
            let start = bytes.len() as u32;
            bytes.extend_from_slice(text);
            let end = bytes.len() as u32;
            Span::Text { start, end }
        }
    }
}

impl<'a> Tuple<'a> {
    /// A tuple over `bytes`; every text span must lie inside them (a span that does not reads as
    /// NULL, so parsers check first).
    pub(crate) fn new(bytes: &'a [u8], spans: &'a [Span]) -> Self {
        Self { bytes, spans }
    }

    /// Number of columns.
    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    /// The size of the message that holds the row.
    pub(crate) fn message_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The leading columns, and the last `count`.
    pub(crate) fn split_last(self, count: usize) -> (Self, Self) {
        let (first, last) = self.spans.split_at(self.len().saturating_sub(count));
        (Self::new(self.bytes, first), Self::new(self.bytes, last))
    }

    /// The value at `index`; NULL past the end.
    pub(crate) fn cell(&self, index: usize) -> Cell<'a> {
        self.spans
            .get(index)
            .map_or(Cell::Null, |span| span.cell(self.bytes))
    }
}
