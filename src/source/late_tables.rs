//! Tables that entered the publication after their creation. Postgres never sends the rows in between.
//!
//! A table was published late if its row in `pg_publication_rel` has another `xmin` than its
//! creation, unless [`Session::may_have_missed_rows`] finds that both are of one transaction. A start
//! reports the rows that are newer than the slot's `catalog_xmin`.

use serde::Deserialize;

use super::preflight::SCHEMAS_SINCE;
use crate::config::SourceConnector;
use crate::error::Failure;
use crate::postgres::{Session, is_refusal, literal};

/// A table that was added to the publication under another transaction id than the one that created it.
/// See also [`Session::may_have_missed_rows`].
#[derive(Debug, Deserialize)]
pub(crate) struct LateTable {
    /// OID of the catalog row that publishes it; adding the table again creates another.
    pub(crate) membership: u32,
    pub(crate) oid: u32,
    pub(crate) label: String,
    /// It was added to an existing publication at a time that the slot has not passed yet.
    pub(crate) recent: bool,
    /// The transaction that added it.
    pub(crate) xid: u32,
    pub(crate) created_by: u32,
    /// The command id that added it, if that follows those of its creation. The subtransactions of a
    /// transaction share one command counter, so `None` proves two transactions.
    command: Option<u32>,
    /// Quoted for SQL.
    name: String,
}

/// A partitioned table has no gap if its partitions were published before it: each leaf that is older than
/// its membership, directly or through an ancestor.
const BY_TABLE: &str = "SELECT r.oid, r.xmin, r.cmin, r.prpubid, r.prrelid FROM pg_publication_rel r \
    JOIN pg_class c ON c.oid = r.prrelid WHERE CASE c.relkind WHEN 'p' THEN (\
    SELECT bool_and(EXISTS (SELECT FROM pg_partition_ancestors(t.relid) a \
    JOIN pg_publication_rel o ON o.prrelid = a.relid WHERE o.prpubid = r.prpubid AND o.oid < r.oid)) \
    FROM pg_partition_tree(c.oid) t WHERE t.isleaf AND t.relid::oid < r.oid) IS NOT TRUE ELSE true END";

/// OIDs are assigned in order, and a schema covers the tables that are created later.
const BY_SCHEMA: &str = " UNION ALL SELECT s.oid, s.xmin, s.cmin, s.pnpubid, c.oid \
    FROM pg_publication_namespace s JOIN pg_class c ON c.relnamespace = s.pnnspid AND c.oid < s.oid \
    WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND NOT EXISTS (\
    SELECT FROM pg_publication_rel o WHERE (o.prrelid, o.prpubid) = (c.oid, s.pnpubid) AND o.oid < s.oid)";

impl Session {
    /// The late tables of the connector's publication, including those that are not outbox tables.
    pub(crate) async fn late_tables(
        &self,
        connector: &SourceConnector,
    ) -> Result<Vec<LateTable>, Failure> {
        let has_schemas = self.version().await? / 10_000 >= SCHEMAS_SINCE;
        let by_schema = if has_schemas { BY_SCHEMA } else { "" };
        // DDL rewrites a table's row in pg_class, but not the dependency of its row type, whose `xmin`
        // is therefore the transaction that created the table.
        let sql = format!(
            "SELECT json_build_array(m.oid::bigint, c.oid::bigint, n.nspname || '.' || c.relname, \
             (NOT m.xid = p.xmin AND age(m.xid) BETWEEN 0 AND (SELECT age(catalog_xmin) \
             FROM pg_replication_slots WHERE slot_name = {})) IS TRUE, m.xid::text::bigint, \
             d.xmin::text::bigint, CASE WHEN m.cid::text::bigint > ALL (SELECT e.cmin::text::bigint \
             FROM pg_depend e WHERE (e.refclassid, e.refobjid) = (d.refclassid, c.oid) AND e.xmin = d.xmin \
             AND e.objid < m.oid) THEN m.cid::text::bigint END, format('%I.%I', n.nspname, c.relname)) \
             FROM ({BY_TABLE}{by_schema}) m (oid, xid, cid, publication, relation) \
             JOIN pg_publication p ON p.oid = m.publication JOIN pg_class c ON c.oid = m.relation \
             JOIN pg_namespace n ON n.oid = c.relnamespace \
             JOIN pg_depend d ON d.classid = 'pg_type'::regclass AND d.objid = c.reltype AND d.deptype = 'i' \
             WHERE p.pubname = {} AND NOT d.xmin = m.xid",
            literal(&connector.slot.name),
            literal(&connector.publication.name)
        );
        self.json("look for tables that were added to the publication", &sql)
            .await
    }

    /// Postgres does not tell whether two ids belong to one transaction. This is `false` if the command
    /// ids allow that, and the table shows no write from before it was added.
    pub(crate) async fn may_have_missed_rows(&self, table: &LateTable) -> Result<bool, Failure> {
        let Some(command) = table.command else {
            return Ok(true);
        };
        let (oid, name) = (table.oid, &table.name);
        let (added, created) = (table.xid, table.created_by);
        let age = format!("(SELECT least(age('{added}'::xid), age('{created}'::xid)))");
        // Open writers come first, so that one that commits meanwhile shows in the last statement.
        let sql = format!(
            "SET LOCAL lock_timeout = '100ms'; SET LOCAL row_security = off; \
             SELECT FROM pg_class c WHERE oid IN (SELECT {oid}::oid UNION SELECT relid FROM pg_partition_tree({oid})) \
             AND (pg_stat_get_tuples_deleted(oid) > 0 OR pg_is_in_recovery() OR relfilenode NOT IN (0, oid) \
             OR EXISTS (SELECT FROM pg_locks w JOIN pg_locks x USING (virtualtransaction) \
             WHERE w.relation = c.oid AND w.mode = 'RowExclusiveLock' AND age(x.transactionid) >= {age})); \
             SELECT FROM {name} WHERE age(xmin) >= {age} \
             AND NOT (xmin IN ('{added}', '{created}') AND cmin::text::bigint > {command}) LIMIT 1"
        );
        match self.rows("look for rows of a new table", &sql).await {
            Ok(writes) => Ok(!writes.is_empty()),
            Err(failure) if is_refusal(&failure) => Ok(true),
            Err(failure) => Err(failure),
        }
    }
}
