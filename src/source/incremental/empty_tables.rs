//! Finds out whether a new table without a key, or a newly attached partition, is empty.
//!
//! The table's snapshot can only fail, and the partition is usually empty, so it is worth a query to learn that no
//! snapshot is needed.

use std::collections::BTreeSet;

use tracing::debug;

use crate::common::table::Oid;
use crate::postgres::{LockTimeout, Session};
use crate::source::tables::CapturedTable;

/// Sets `is_known_empty` for `table` and its partitions, unless their OIDs are already `known`.
pub(super) async fn find_empty_parts(
    session: &Session,
    table: &mut CapturedTable,
    known: &BTreeSet<Oid>,
) {
    // pg_partman creates each partition as a table, and then attaches it.
    if known.contains(&table.origin.oid) {
        for partition in &mut table.partitions {
            if !partition.is_as_created && !known.contains(&partition.oid) {
                partition.is_known_empty = has_empty_file(session, partition.oid).await;
            }
        }
        return;
    }
    let is_attached = !table.origin.is_as_created && !table.ancestor_labels().is_empty();
    if is_attached || table.chunk_key.is_err() {
        table.origin.is_known_empty = has_empty_file(session, table.origin.oid).await;
    }
}

/// Whether the table's file is empty, so that no open transaction has written a row either. `false` if the
/// table is locked, because the listing waits for this query.
async fn has_empty_file(session: &Session, oid: Oid) -> bool {
    let timeout = LockTimeout::Long.for_transaction();
    let sql = format!(
        "{timeout}; SELECT count(*) FROM pg_class \
         WHERE oid = {oid} AND relkind = 'r' AND pg_relation_size(oid) = 0"
    );
    let found = session.row::<u64>("read a table's size", &sql).await;
    found
        .inspect_err(|failure| debug!(oid = oid.0, "{failure}"))
        .is_ok_and(|count| count > 0)
}
