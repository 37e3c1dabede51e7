//! Tables that entered the publication after their creation. Postgres never sends the rows in between.
//!
//! A table was published late if its row in `pg_publication_rel` has another `xmin` than its
//! creation. A start reports the rows that are newer than the slot's `catalog_xmin`.

use serde::Deserialize;

use super::preflight::SCHEMAS_SINCE;
use crate::config::SourceConnector;
use crate::error::Failure;
use crate::postgres::{Session, literal};

/// A table that was added to the publication in another transaction than the one that created it.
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
}

/// A partitioned table has no gap if its partitions were published before it: each leaf that is older than
/// its membership, directly or through an ancestor.
const BY_TABLE: &str = "SELECT r.oid, r.xmin, r.prpubid, r.prrelid FROM pg_publication_rel r \
    JOIN pg_class c ON c.oid = r.prrelid WHERE CASE c.relkind WHEN 'p' THEN (\
    SELECT bool_and(EXISTS (SELECT FROM pg_partition_ancestors(t.relid) a \
    JOIN pg_publication_rel o ON o.prrelid = a.relid WHERE o.prpubid = r.prpubid AND o.oid < r.oid)) \
    FROM pg_partition_tree(c.oid) t WHERE t.isleaf AND t.relid::oid < r.oid) IS NOT TRUE ELSE true END";

/// OIDs are assigned in order, and a schema covers the tables that are created later.
const BY_SCHEMA: &str = " UNION ALL SELECT s.oid, s.xmin, s.pnpubid, c.oid \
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
             FROM pg_replication_slots WHERE slot_name = {})) IS TRUE, m.xid::text::bigint) \
             FROM ({BY_TABLE}{by_schema}) m (oid, xid, publication, relation) \
             JOIN pg_publication p ON p.oid = m.publication JOIN pg_class c ON c.oid = m.relation \
             JOIN pg_namespace n ON n.oid = c.relnamespace \
             WHERE p.pubname = {} AND NOT EXISTS (SELECT FROM pg_depend d \
             WHERE d.classid = 'pg_type'::regclass AND d.objid = c.reltype AND d.deptype = 'i' \
             AND d.xmin = m.xid)",
            literal(&connector.slot.name),
            literal(&connector.publication.name)
        );
        self.json("look for tables that were added to the publication", &sql)
            .await
    }
}
