//! Where rows are in a table's heap.

/// A row's `ctid`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tid {
    pub(super) block: u32,
    pub(super) item: u16,
}

/// The system columns that order the rows of one transaction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RowPlace {
    /// The row's `cmin`, or [`UNKNOWN_COMMAND`](super::UNKNOWN_COMMAND).
    pub(crate) command: u32,
    pub(crate) tid: Tid,
}

/// Consecutive heap blocks, including `first` and `last`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BlockRange {
    pub(crate) first: u32,
    pub(crate) last: u32,
}
