//! Finds out whether a new table without a key, or a newly attached partition, is empty.
//!
//! The table's snapshot can only fail, and the partition is usually empty, so it is worth a query to learn that no
//! snapshot is needed.

use tracing::debug;

use crate::postgres::Session;
use crate::source::tables::CapturedTable;

/// Whether the table's file is empty, so that no open transaction has written a row either. `false` if the
/// table is locked, because the listing waits for this query.
pub(super) async fn has_empty_file(session: &Session, table: &CapturedTable) -> bool {
    let oid = table.origin.oid;
    let sql = format!(
        "SET LOCAL lock_timeout = '1s'; SELECT count(*) FROM pg_class \
         WHERE oid = {oid} AND relkind = 'r' AND pg_relation_size(oid) = 0"
    );
    let found = session.number::<u64>("read a table's size", &sql).await;
    found
        .inspect_err(|failure| debug!(table = table.label, "{failure}"))
        .is_ok_and(|count| count > 0)
}
