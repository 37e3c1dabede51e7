//! Incremental snapshots: a table is read in key order, in short transactions, while the stream goes on.
//!
//! [`ChunkReader`] runs the queries. What may be published is decided without I/O: a [`Window`] brings a
//! chunk up to the stream's position, and a [`Scan`] knows what is left to read.
//!
//! - A chunk must see every transaction that was streamed before it was requested, and waits for that. Those of
//!   an earlier process are unknown, but a commit that is not visible yet still holds its table lock, so the
//!   snapshot waits for those writers. That also covers a writer whose changes precede the table's publication.
//! - Only Postgres orders keys. So every key that a row moves to with a placeholder is read again, wherever the
//!   cursor is. Once the cursor has reached the end, no further row is added to those, which lets the snapshot
//!   complete under load. For the last ones, the transaction waits for the stream, which tells it their
//!   keys as of its snapshot.
//! - Named keys are read like moved ones. A key gets a delete only if the chunk has no row for it and no change
//!   has touched it since. Keys must be of types whose equal values have one text, and
//!   `records/changes/identity` is asked again for each plan. A chunk of a partition also verifies that none
//!   of its keys belongs to a sibling, except in a repair where no sibling's records can have those keys.
//! - Each chunk verifies that row-level security hides nothing, and compares keys as their index does, because
//!   a tie would skip rows.

mod ambiguity;
mod basis;
mod connection;
mod cursor;
mod empty_tables;
#[cfg(test)]
mod model;
mod partition_tree;
mod plan;
mod reader;
mod scan;
mod spelling;
mod statistics;
mod streamed_xids;
mod wal_end;
mod window;

pub(crate) use super::row_access::Key;
pub(crate) use basis::PlanBasis;
pub(crate) use connection::{ChunkConnection, is_transient};
pub(crate) use cursor::{Step, TableCursor};
pub(crate) use partition_tree::LocatedKey;
pub(crate) use plan::Plan;
pub(crate) use reader::{Answer, ChunkReader, Command};
pub(crate) use scan::{Publishable, Scan};
pub(crate) use spelling::{KeySpeller, Spelling};
pub(crate) use statistics::await_statistics;
pub(crate) use streamed_xids::StreamedXids;
pub(crate) use wal_end::WalEnd;
pub(crate) use window::{RowChange, Window};

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::Visibility;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::config::syntax::key_list::KeyTerms;
use crate::postgres::row::OwnedTuple;
use crate::source::row_access::key_of;

/// The rows of a table that a snapshot publishes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Wanted {
    All,
    /// An SQL condition.
    Where(String),
    /// Those of the partition with this OID.
    Partition(Oid),
    /// Those of the keys in its [`Scan`], and a delete for each key without a row.
    Keys(KeyTerms),
}

/// The rows that a chunk is read from.
#[derive(Debug, Clone)]
pub(crate) enum Range {
    /// The first rows of the table.
    Start,
    /// The rows after a key, up to the table's last key at the start.
    Between(Key, Key),
    Keys(Vec<Key>),
}

/// Where moved rows have gone since their keys were asked for. Without it, a row whose key changes all the
/// time would never be at the key that is read.
#[derive(Debug, Default)]
pub(crate) struct LatestKeys {
    keys: VecDeque<Key>,
    /// How far the stream has been followed.
    pub(crate) passed: Option<Lsn>,
}

impl LatestKeys {
    const MAX_KEYS: usize = 1_000;

    /// Takes a change that [affects the scan](Scan::is_affected_by). The newest keys are kept, because they are
    /// read as soon as the stream reaches the chunk.
    pub(crate) fn follow(&mut self, change: &RowChange) {
        self.keys.extend(change.incomplete_arrival().cloned());
        if self.keys.len() > Self::MAX_KEYS {
            self.keys.pop_front();
        }
    }
}

/// The rows that one transaction has read.
#[derive(Debug)]
pub(crate) struct Chunk {
    rows: Vec<OwnedTuple>,
    extent: Extent,
    visibility: Visibility,
    /// Every transaction that it sees has committed before this LSN.
    lsn: Lsn,
}

impl Chunk {
    pub(crate) fn row_count(&self) -> usize {
        self.rows.len()
    }
}

/// What a chunk stands for, besides its rows.
#[derive(Debug)]
enum Extent {
    /// Rows follow after the first key, up to the second.
    Until(Key, Key),
    /// The rest of the table.
    End,
    /// These keys, also those without a row.
    Keys(Vec<Key>),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::xid::Xid;
    use crate::postgres::row::Cell;

    #[test]
    fn the_newest_keys_of_a_moving_row_are_kept() {
        let key = |id: usize| vec![id.to_string()];
        let mut latest = LatestKeys::default();
        for id in 0..=LatestKeys::MAX_KEYS {
            let row = OwnedTuple::from_cells(std::iter::once(Cell::Unchanged));
            latest.follow(&RowChange {
                xid: Xid::new(1),
                old: Some(key(id)),
                new: Some((key(id + 1), row)),
            });
        }
        assert_eq!(latest.keys.len(), LatestKeys::MAX_KEYS);
        assert_eq!(latest.keys.back(), Some(&key(LatestKeys::MAX_KEYS + 1)));
    }
}
