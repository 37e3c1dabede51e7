//! Estimates the number of rows of tables, without reading them.

use super::{Catalog, oid_array};
use crate::common::error::Failure;
use crate::common::table::Oid;

const ATTEMPT: &str = "estimate the rows of the tables";

const FILE_PAGES: &str = "pg_relation_size(c.oid) / current_setting('block_size')::int";

/// The smallest likely size of a row of `c`, with its header and its line pointer.
const ROW_BYTES: &str = "(SELECT 28 + coalesce(sum(CASE WHEN attlen > 0 THEN attlen ELSE 4 END), 0) \
    FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)";

impl Catalog<'_> {
    /// Returns the estimated sum of the rows that these tables store themselves, so list each partition.
    /// Without statistics, the estimate is rather too high. The session must not be in a transaction.
    pub(crate) async fn estimated_rows(self, oids: &[Oid]) -> Result<u64, Failure> {
        let sums: Vec<u64> = match self.rows(ATTEMPT, &query(oids, FILE_PAGES)).await {
            Ok(sums) => sums,
            // The size of a file needs a lock, which a migration may hold. Any other error recurs.
            Err(_) => self.rows(ATTEMPT, &query(oids, "relpages")).await?,
        };
        Ok(sums.into_iter().sum())
    }
}

/// `reltuples` needs an `ANALYZE`, and the cumulative statistics are empty after a crash or an upgrade, and on
/// a replica. If both have fewer rows than the table has `pages`, the pages decide.
fn query(oids: &[Oid], pages: &str) -> String {
    format!(
        "SET LOCAL lock_timeout = '200ms'; \
         SELECT coalesce(sum(CASE WHEN counted >= pages THEN counted \
         ELSE pages * current_setting('block_size')::bigint / {ROW_BYTES} END), 0)::bigint \
         FROM (SELECT oid, greatest(reltuples::bigint, pg_stat_get_live_tuples(oid)) AS counted, {pages} AS pages \
         FROM pg_class c WHERE relkind = 'r' AND oid IN (SELECT unnest({}))) c",
        oid_array(oids.iter().copied())
    )
}
