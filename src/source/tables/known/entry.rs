//! What is known about one table, partition or partitioned table.

use std::collections::BTreeSet;

use super::facts::{ColumnMark, StoredTable};
use crate::common::table::TableName;
use crate::config::SourceConnector;
use crate::observability::MarkCause;
use crate::source::catalog::Renamed;
use crate::source::tables::listing::{CapturedTable, Origin};

/// The parts of an entry have different lifetimes. For example, a table that was deselected has no membership, but
/// keeps its key.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct TableEntry {
    /// Set if the table needs no automatic snapshot, because its rows are in Kafka, will be, or are not wanted.
    pub(crate) membership: Option<Membership>,
    /// For a newly attached partition, the LSN from which a new stream has its changes. Postgres 14 may omit those
    /// changes from a stream that starts earlier.
    pub(crate) attached_before: Option<u64>,
    /// A table that is no longer captured keeps its key columns, for comparison with the next table of the same name.
    pub(crate) definition: Option<StoredTable>,
    pub(crate) mark: Option<Mark>,
    /// Set for a table from an offset of 0.5.0 or earlier, which did not record what transforms hide.
    pub(crate) unprobed: Option<Unprobed>,
    /// What 0.5.0 stored instead of a definition.
    pub(crate) column_mark: Option<ColumnMark>,
}

/// How a table was published when the catalog was listed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Membership {
    pub(crate) fingerprint: u32,
    pub(crate) renamed: Renamed,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Unprobed {
    /// The table's name before the upgrade, if the offset had the name.
    pub(crate) name: Option<TableName>,
}

/// Why the topic of a table may be outdated, and how far a snapshot has got in correcting that.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Mark {
    pub(crate) causes: BTreeSet<MarkCause>,
    /// The stored bits that [`MarkCause::Unknown`] stands for.
    pub(crate) unknown_bits: u64,
    /// The LSN of the latest event that has made the topic outdated and that the catalog does not show, such as a
    /// `TRUNCATE`; 0 without such an event.
    pub(crate) lsn: u64,
    /// Whether a snapshot of the whole table has begun since the values in its topic became stale.
    pub(crate) has_snapshot_begun: bool,
    /// Whether a snapshot was queued or begun since the table's last schema change. If that snapshot fails or is
    /// stopped, no automatic snapshot follows.
    pub(crate) was_snapshot_queued: bool,
    /// Whether the offset omits both flags, so that a restart repeats the snapshot unless the offset has its result.
    pub(crate) is_progress_deferred: bool,
}

/// Returns a hash that changes when a table or partition is added to the publication again, or when `sender`, the
/// table whose name its records have, is renamed.
pub(crate) fn fingerprint(origin: &Origin, sender: &CapturedTable) -> u32 {
    hash(origin.entry, &sender.name.to_string())
}

pub(crate) fn hash_of_lists(connector: &SourceConnector) -> u32 {
    let filter = &connector.tables;
    let lists = [&filter.schemas, &filter.tables].map(|names| {
        [&names.include, &names.exclude]
            .map(|list| Vec::from_iter(list.iter().map(|it| it.as_str())))
    });
    let text = serde_json::json!([lists, filter.partitions]).to_string();
    hash(0, &text)
}

fn hash(seed: u32, text: &str) -> u32 {
    text.bytes().fold(seed, |hash, byte| {
        hash.wrapping_mul(16_777_619) ^ u32::from(byte)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hash_of_a_listing_has_its_released_value() {
        let connector = SourceConnector::for_test(&[("include.partitions", "true")]);
        assert_eq!(hash_of_lists(&connector), 0x0db7_347a);
        assert_eq!(hash(16_384, "public.orders"), 0x168b_a3cc);
    }
}
