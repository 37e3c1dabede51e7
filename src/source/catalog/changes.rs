//! Queries for changes that the model cannot show. They read the `xmin` of catalog rows, or the files and
//! statistics of tables.

use super::type_members::contained_types;
use super::{Catalog, SCHEMAS_SINCE, oid_array, policies_allow_all};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::postgres::{epoch_microseconds, literal};
use crate::source::StartOptions;

/// What the checks read from the `pg_class` row of another table. It has no file, which `TRUNCATE`, `VACUUM FULL` and
/// `CLUSTER` replace.
const OTHER_TABLE: &str = "ROW(c.oid, relname, relnamespace, relkind, relpersistence, relowner, \
    relispartition, relhassubclass, relreplident, relnatts)";

impl Catalog<'_> {
    /// A value that changes with every schema, enum, publication and partitioned table, with the columns and keys of
    /// `tables`, with the composite types in those columns, and with any DDL on their `pg_class` rows or those of their
    /// partitions and children. Of the other tables it has [`OTHER_TABLE`], and nothing of temporary ones. It costs the
    /// server far less than a [`Coverage`](crate::source::Coverage).
    pub(crate) async fn version(
        self,
        tables: impl Iterator<Item = Oid>,
    ) -> Result<String, Failure> {
        let tables = oid_array(tables);
        let contained = contained_types("SELECT atttypid FROM own_columns");
        let keys = format!("pg_index WHERE indrelid = ANY ({tables}) AND indisunique");
        let mut catalogs = vec![
            "pg_namespace WHERE nspname !~ '^pg_(toast_)?temp_'",
            // It also has rows for temporary tables and for the partitions of indexes.
            "pg_inherits WHERE inhrelid IN (SELECT oid FROM tables)",
            "pg_enum",
            "pg_publication",
            "pg_publication_rel",
            "own_columns",
            "pg_attribute WHERE attnum > 0 AND attrelid = ANY (ARRAY(\
             SELECT (SELECT typrelid FROM pg_type WHERE oid = id) FROM contained GROUP BY id))",
            &keys,
        ];
        if self.session.version().await? / 10_000 >= SCHEMAS_SINCE {
            catalogs.push("pg_publication_namespace");
        }
        let sum = |state: &str, rows: &str| {
            format!("(SELECT count(*) || ':' || sum(hashtext({state})) FROM {rows})")
        };
        let mut sums = vec![sum("state", "tables")];
        // DDL writes a new row version with a new `xmin`, or deletes one.
        sums.extend(catalogs.iter().map(|rows| sum("xmin::text", rows)));
        // Unlike `with_descendants`, the join needs no index lookup for each of thousands of tables.
        let sql = format!(
            "SET LOCAL jit = off; WITH RECURSIVE own (id) AS (SELECT unnest({tables}) \
             UNION SELECT inhrelid FROM pg_inherits JOIN own ON inhparent = id), \
             own_columns AS (SELECT xmin, atttypid FROM pg_attribute \
             WHERE attrelid = ANY ({tables}) AND attnum > 0), {contained}, \
             tables (oid, state) AS (SELECT c.oid, CASE WHEN id IS NOT NULL OR relkind = 'p' \
             THEN c.xmin::text ELSE {OTHER_TABLE}::text END FROM pg_class c LEFT JOIN own ON id = c.oid \
             WHERE relkind IN ('r', 'p', 'f') AND relpersistence <> 't') SELECT ARRAY[{}]",
            sums.join(", ")
        );
        self.session
            .row("look for changes in the catalog", &sql)
            .await
    }

    /// Changes when a table or schema is added to the publication, or removed from it.
    pub(crate) async fn publication_checksum(
        self,
        publication: &str,
        version: u32,
    ) -> Result<u64, Failure> {
        let sql = format!("SELECT {}", members_checksum(publication, version));
        self.session
            .row("read the publication's members", &sql)
            .await
    }
}

/// An SQL expression for [`Catalog::publication_checksum`].
pub(crate) fn members_checksum(publication: &str, version: u32) -> String {
    let schemas = if version / 10_000 >= SCHEMAS_SINCE {
        " UNION ALL SELECT oid, pnpubid FROM pg_publication_namespace"
    } else {
        ""
    };
    format!(
        "(SELECT coalesce(sum(m.oid::bigint), 0) FROM (SELECT oid, prpubid FROM pg_publication_rel\
         {schemas}) m JOIN pg_publication p ON p.oid = m.prpubid WHERE p.pubname = {})",
        literal(publication)
    )
}

/// A query for whether the catalog of `tables` is unchanged.
///
/// Until a streamed commit is confirmed, the slot's `catalog_xmin` precedes every transaction that
/// overlapped it. No row that describes an outbox, or anything that it depends on, may be newer. Any
/// published table may be an outbox that walpost does not know yet, also one of a published schema.
///
/// A deleted row has no id. It shows as a table that is missing or not published, or in
/// [`Catalog::may_have_lost_members`]. The query locks no table.
pub(in crate::source) fn is_unchanged(
    tables: &[Oid],
    options: &StartOptions,
    version: u32,
) -> String {
    let schemas = if version / 10_000 >= SCHEMAS_SINCE {
        "SELECT xmin, pnnspid FROM pg_publication_namespace WHERE pnpubid = p.oid"
    } else {
        "SELECT xmin, oid FROM pg_namespace WHERE false"
    };
    let known = options.ownership.all();
    format!(
        "SELECT (WITH RECURSIVE tables (id) AS (SELECT unnest({tables})), \
         members (writer, id) AS ({schemas} \
           UNION ALL SELECT xmin, prrelid FROM pg_publication_rel WHERE prpubid = p.oid), \
         objects (id) AS (TABLE tables UNION SELECT id FROM members \
           UNION SELECT c.oid FROM members JOIN pg_class c ON relnamespace = id \
             WHERE relkind IN ('r', 'p') \
           UNION SELECT unnest(ARRAY( \
           SELECT refobjid FROM pg_depend \
             WHERE classid IN ('pg_class'::regclass, 'pg_type'::regclass) AND objid = id \
           UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent = id \
           UNION ALL SELECT typrelid FROM pg_type WHERE oid = id)) FROM objects) \
         SELECT NOT EXISTS (SELECT FROM (SELECT p.xmin UNION ALL SELECT writer FROM members {writers} \
           ) writers (xid) WHERE age(xid) BETWEEN 0 AND age(catalog_xmin)) \
         AND NOT EXISTS (SELECT FROM tables LEFT JOIN pg_class t ON t.oid = id WHERE t.oid IS NULL \
           OR relkind = 'r' AND NOT puballtables AND NOT EXISTS (SELECT FROM pg_class c, members m \
             WHERE c.oid = ANY (t.oid || ARRAY(SELECT pg_partition_ancestors(t.oid)::oid)) \
             AND m.id IN (c.oid, c.relnamespace))) \
         FROM (SELECT ARRAY(TABLE objects)) o (ids)) \
         FROM pg_publication p, pg_replication_slots \
         WHERE pubname = {publication} AND slot_name = {slot} AND catalog_xmin IS NOT NULL",
        tables = oid_array(tables.iter().chain(known.keys()).copied()),
        writers = CATALOGS
            .map(|rows| format!("UNION ALL SELECT xmin FROM {rows} = ANY (ids)"))
            .join(" "),
        publication = literal(&options.publication),
        slot = literal(&options.slot)
    )
}

/// The rows that describe a table, type or schema.
const CATALOGS: [&str; 6] = [
    "pg_class WHERE oid",
    "pg_attribute WHERE attrelid",
    "pg_inherits WHERE inhrelid",
    "pg_type WHERE oid",
    "pg_enum WHERE enumtypid",
    "pg_namespace WHERE oid",
];

/// An SQL expression: whether row-level security hides no row of the table from our role.
pub(in crate::source) fn shows_all_rows(oid: Oid) -> String {
    format!(
        "(SELECT NOT row_security_active(c.oid) OR {} FROM pg_class c WHERE c.oid = {oid})",
        policies_allow_all('r')
    )
}

/// A query for those of the table, its partitions and children that have a newer file than the snapshot shows. It
/// sees `pg_class` as of the snapshot, and the function as it is now. It runs for each table, so it has no join,
/// for which the planner may scan a whole catalog.
pub(in crate::source) fn rewritten(oid: Oid) -> String {
    format!(
        "SET LOCAL jit = off; WITH RECURSIVE tree (id) AS (SELECT {oid}::oid \
         UNION SELECT unnest(ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = id)) FROM tree \
         WHERE (SELECT relhassubclass FROM pg_class WHERE oid = id)) \
         SELECT id FROM tree WHERE (SELECT relfilenode FROM pg_class WHERE oid = id) <> pg_relation_filenode(id)"
    )
}

/// When the statistics were last lost. A crash resets those of the background writer too.
pub(super) const STATISTICS_RESET: &str = "greatest(pg_stat_get_bgwriter_stat_reset_time(), \
    (SELECT pg_stat_get_db_stat_reset_time(oid) FROM pg_database WHERE datname = current_database()))";

/// A query for the fields of a [`TableActivity`](crate::source::TableActivity).
pub(in crate::source) fn activity(tables: &[Oid]) -> String {
    format!(
        "SELECT bool_or(pg_stat_get_tuples_deleted(oid) > 0) OR pg_is_in_recovery() AS has_deletes, \
         bool_or(pg_stat_get_tuples_updated(oid) > 0) OR pg_is_in_recovery() AS has_updates, \
         (array_agg(xmin::text ORDER BY age(xmin)) FILTER (WHERE relfilenode <> oid))[1] AS replaced_by, \
         {} AS reset_us FROM pg_class WHERE oid = ANY ({})",
        epoch_microseconds(STATISTICS_RESET),
        oid_array(tables.iter().copied())
    )
}
