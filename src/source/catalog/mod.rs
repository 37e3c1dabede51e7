//! The model of the catalog: [`Table`] and [`Publication`], and the queries that read them.
//!
//! Reading the model takes no lock on a user's table, so it never waits behind a migration. That rules
//! out `pg_publication_tables`, `pg_partition_tree`, and `pg_get_expr` with a table; what they return is
//! derived here. The exceptions are [`Catalog::row_filters`], [`Catalog::may_have_missed_rows`],
//! [`Catalog::estimated_rows`] and [`Catalog::storage`].
//!
//! Postgres itself says whether a table can be published at all (`pg_relation_is_publishable`).
//! `pg_publication_tables` is only the oracle of a test; it also lists unlogged and foreign partitions.

pub(super) mod changes;
mod deleted_rows;
mod facts;
mod former_roots;
mod late_tables;
mod listing;
pub(crate) mod locked;
mod loose_key;
mod names;
mod publication;
mod publication_updates;
mod row_estimate;
mod selection;
mod storage;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod type_members;
mod types;

use std::cmp::Reverse;
use std::collections::HashMap;

use serde::de::DeserializeOwned;

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::TableFilter;
use crate::postgres::{LockWait, Session, literal};
pub(crate) use changes::members_checksum;
pub(super) use facts::{Description, Hints};
pub(crate) use late_tables::LateTable;
pub(crate) use listing::CatalogListing;
pub(crate) use loose_key::{LooseKey, Looseness};
pub(super) use names::CatalogNames;
pub(crate) use publication::{Member, Publication, SCHEMAS_SINCE};
pub(crate) use publication_updates::{PublicationRows, UpdateCount};
pub(super) use selection::Selection;
pub(crate) use storage::Storage;
pub(crate) use table::{Column, Key, Renamed, Table};
pub(crate) use type_members::TypeMembers;
pub(super) use types::{Types, text_type};

/// The fields that every [`Table`] has. The flag for a detach came with Postgres 14, hence `to_jsonb`.
/// `pg_relation_is_publishable` bypasses the snapshot, so it misjudges a table that was dropped or set logged since.
const LISTED: &str = "c.oid::bigint, ARRAY[n.nspname, c.relname] AS name, \
    c.relkind = 'p' AS partitioned, c.relkind = 'f' AS is_foreign, \
    c.relkind = 'f' OR c.relpersistence <> 'p' OR pg_relation_is_publishable(c.oid) IS FALSE AS is_unpublishable, \
    c.relkind = 'r' AND c.relhassubclass AS has_children, pg_has_role(c.relowner, 'USAGE') AS owned, \
    ARRAY(SELECT json_build_array(inhparent::bigint, to_jsonb(i) @> '{\"inhdetachpending\": true}') \
    FROM pg_inherits i WHERE inhrelid = c.oid) AS inherits";

/// The fields that the partitions of a described table have too. Each column of a partition key, also
/// one in an expression, depends on its own table.
const KEYS: &str = "c.relreplident AS identity, c.reltuples AS rows, \
    ARRAY(SELECT to_json(k) FROM (SELECT (SELECT relname FROM pg_class WHERE oid = indexrelid) AS name, \
    indnkeyatts AS key_count, indisprimary AS is_primary, \
    indisreplident AS is_identity, indimmediate AS is_immediate, indisvalid AS is_valid, \
    indpred IS NOT NULL AS is_partial, ARRAY(SELECT coalesce((SELECT attname FROM pg_attribute \
    WHERE attrelid = indrelid AND attnum = number), '') FROM unnest(indkey) number) AS columns \
    FROM pg_index WHERE indrelid = c.oid AND indisunique ORDER BY indisprimary DESC, indexrelid) k) AS keys, \
    ARRAY(SELECT attname FROM pg_depend JOIN pg_attribute ON attrelid = objid AND attnum = objsubid \
    WHERE c.relkind = 'p' AND classid = 'pg_class'::regclass AND objid = c.oid AND refobjid = c.oid \
    AND deptype = 'i') AS partition_key";

/// The fields of a described table, besides its columns. The functions return NULL for a table that was just dropped.
const DESCRIBED: &str = "true AS is_described, format('%I.%I', n.nspname, c.relname) AS sql, \
    (SELECT json_build_array(xmin::text::bigint, typowner::bigint) FROM pg_type WHERE oid = reltype) AS renamed, \
    current_setting('server_version_num')::int / 10000 AS server_major, \
    pg_table_is_visible(c.oid) IS TRUE AS is_visible, row_security_active(c.oid) AS row_security, \
    (has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')) IS TRUE AS may_select";

const COLUMNS: &str = "ARRAY(SELECT to_json(a) FROM (SELECT attname AS name, attnum AS number, \
    atttypid::bigint AS type_oid, \
    atttypmod AS type_modifier, attgenerated <> '' AS generated, attgenerated = 's' AS stored, \
    attnotnull OR typnotnull AS not_null, typoutput = 'oidout'::regproc AS is_oid, \
    typtype = 'd' AS is_domain, \
    CASE WHEN atthasdef AND attgenerated = '' THEN (SELECT pg_get_expr(adbin, 0) FROM pg_attrdef \
    WHERE adrelid = attrelid AND adnum = attnum) END AS default, \
    CASE WHEN atttypid IN (1114, 1184) THEN (attmissingval::text::text[])[1] END AS missing_value \
    FROM pg_attribute JOIN pg_type y ON y.oid = atttypid \
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum) a) AS columns";

/// An SQL expression: whether the policies of the table `c` let our role run `command`, as in `polcmd`, on every
/// row. `pg_get_expr` prints a constant without the table.
pub(crate) fn policies_allow_all(command: char) -> String {
    format!(
        "(SELECT bool_or(polpermissive AND allows) \
         AND bool_and(polpermissive OR allows) FROM (SELECT polpermissive, \
         CASE WHEN polqual::text NOT LIKE '{{CONST %' THEN false ELSE pg_get_expr(polqual, 0) = 'true' END AS allows \
         FROM pg_policy WHERE polrelid = c.oid AND polcmd IN ('{command}', '*') AND EXISTS (SELECT FROM unnest(polroles) r \
         WHERE CASE r WHEN 0 THEN true ELSE pg_has_role(r, 'USAGE') END)) p) IS TRUE"
    )
}

const FROM: &str = "FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind IN ('r', 'p', 'f') AND c.relpersistence <> 't' \
    AND n.nspname NOT IN ('pg_catalog', 'information_schema')";

const NO_PARTITION: &str = "c.relkind <> 'f' AND NOT c.relispartition";

/// Reads tables, types and publications from the system catalogs.
#[derive(Clone, Copy)]
pub(crate) struct Catalog<'a> {
    session: &'a Session,
    listing: Option<&'a CatalogListing>,
}

impl<'a> Catalog<'a> {
    pub(crate) fn new(session: &'a Session) -> Self {
        Self {
            session,
            listing: None,
        }
    }

    /// Takes the tables and publications from `listing`, so it does not see later changes, not even our own.
    pub(crate) fn listed(session: &'a Session, listing: &'a CatalogListing) -> Self {
        Self {
            session,
            listing: Some(listing),
        }
    }

    pub(crate) fn session(self) -> &'a Session {
        self.session
    }

    /// Every table of the database that is neither temporary nor foreign, by name. None is described.
    pub(crate) async fn all_tables(self) -> Result<Vec<Table>, Failure> {
        let mut tables = self.all_tables_with_foreign().await?;
        tables.retain(|table| !table.is_foreign);
        Ok(tables)
    }

    pub(in crate::source) async fn all_tables_with_foreign(self) -> Result<Vec<Table>, Failure> {
        match self.listing {
            Some(listing) => Ok(listing.tables.clone()),
            None => self.read_tables(&select(LISTED, "true")).await,
        }
    }

    /// A table, followed by those that it is a partition or child of, highest OID first. None is described.
    pub(crate) async fn lineage(self, oid: Oid) -> Result<Vec<Table>, Failure> {
        let condition = is_in_tree(&with_ancestors(&oid_array([oid])));
        let mut tables = self.read_tables(&select(LISTED, &condition)).await?;
        tables.sort_by_key(|table| (table.oid != oid, Reverse(table.oid)));
        Ok(tables)
    }

    /// Describes these tables in this order, without those that are gone.
    pub(crate) async fn tables(self, oids: &[Oid]) -> Result<Vec<Table>, Failure> {
        let mut tables = HashMap::new();
        let mut unlisted = Vec::new();
        for &oid in oids {
            if let Some(table) = self.listed_table(oid) {
                tables.insert(oid, table.clone());
            } else {
                unlisted.push(oid);
            }
        }
        if !unlisted.is_empty() {
            let condition = is_in(&format!("SELECT unnest({})", oid_array(unlisted)));
            let described = self.describe(&condition).await?;
            tables.extend(described.into_iter().map(|table| (table.oid, table)));
        }
        Ok(oids.iter().filter_map(|oid| tables.remove(oid)).collect())
    }

    fn listed_table(self, oid: Oid) -> Option<&'a Table> {
        self.listing?.described.get(&oid)
    }

    /// Describes `schema.table`, or `table` in the search path, unless it is a partition.
    pub(crate) async fn table_named(self, name: &str) -> Result<Option<Table>, Failure> {
        let condition = format!(
            "{NO_PARTITION} AND (n.nspname || '.' || c.relname = {name} \
             OR c.relname = {name} AND pg_table_is_visible(c.oid))",
            name = literal(name)
        );
        Ok(self.describe(&condition).await?.pop())
    }

    /// Describes the tables, without partitions, whose `schema.table` or one of whose columns matches a
    /// regular expression. Case and the underscores of a column do not count.
    pub(crate) async fn tables_matching(
        self,
        table: Option<&str>,
        column: &str,
    ) -> Result<Vec<Table>, Failure> {
        let condition = format!(
            "{NO_PARTITION} AND (n.nspname || '.' || c.relname ~* {} OR EXISTS (SELECT FROM pg_attribute \
             WHERE attrelid = c.oid AND attnum > 0 AND replace(attname, '_', '') ~* {}))",
            table.map_or_else(|| "NULL".to_owned(), literal),
            literal(column)
        );
        self.describe(&condition).await
    }

    /// The tables that meet a condition on `c` and `n`, by name, each with its partitions.
    async fn describe(self, condition: &str) -> Result<Vec<Table>, Failure> {
        let wanted = "ARRAY(TABLE wanted)";
        let relatives = format!(
            "({}) UNION ({}) EXCEPT TABLE wanted",
            with_ancestors(wanted),
            with_descendants(wanted)
        );
        let fields = format!(
            "{LISTED}, {KEYS}, {COLUMNS}, {DESCRIBED}, \
             c.relrowsecurity AND {} AS policies_allow_all",
            policies_allow_all('r')
        );
        let sql = format!(
            "WITH wanted AS (SELECT c.oid {FROM} AND {condition}) {} UNION ALL {}",
            select(&fields, &is_in("TABLE wanted")),
            select(&format!("{LISTED}, {KEYS}"), &is_in_tree(&relatives))
        );
        Ok(table::assemble(self.read_tables(&sql).await?))
    }

    async fn read_tables(self, sql: &str) -> Result<Vec<Table>, Failure> {
        let mut tables: Vec<Table> = self.rows("read tables from the catalog", sql).await?;
        tables.retain(|it| !TableFilter::is_repack_table(&it.name));
        Ok(table::link(tables))
    }

    /// [`Session::rows`] for a large query on the catalog.
    pub(crate) async fn rows<T: DeserializeOwned>(
        self,
        attempt: &str,
        sql: &str,
    ) -> Result<Vec<T>, Failure> {
        self.session.rows(attempt, &without_jit(sql)).await
    }

    /// [`Self::rows`] for a query that locks tables. The session must not be in a transaction.
    pub(crate) async fn rows_with_locks<T: DeserializeOwned>(
        self,
        wait: LockWait,
        attempt: &str,
        sql: &str,
    ) -> Result<Vec<T>, Failure> {
        let sql = without_jit(sql);
        wait.query(self.session, attempt, &sql).await?.rows()
    }
}

/// The planner overestimates catalog queries, and compiling takes longer than the query.
fn without_jit(sql: &str) -> String {
    format!("SET LOCAL jit = off; {sql}")
}

fn select(fields: &str, condition: &str) -> String {
    format!("SELECT to_json(t) FROM (SELECT {fields} {FROM} AND {condition}) t")
}

fn is_in(query: &str) -> String {
    format!("c.oid IN ({query})")
}

/// [`is_in`] for a recursive query. The planner expects hundreds of rows from one, and would scan all of `pg_class`.
fn is_in_tree(query: &str) -> String {
    format!("c.oid = ANY (ARRAY({query}))")
}

/// An SQL array.
pub(crate) fn oid_array(oids: impl IntoIterator<Item = Oid>) -> String {
    let oids: Vec<String> = oids.into_iter().map(|oid| oid.to_string()).collect();
    format!("'{{{}}}'::oid[]", oids.join(","))
}

/// A query for the column `oid` of the tables in an SQL array, and of their partitions and children. It
/// serves statements that must see the tree of their own snapshot.
pub(crate) fn with_descendants(oids: &str) -> String {
    walk(oids, "inhparent", "inhrelid")
}

fn with_ancestors(oids: &str) -> String {
    walk(oids, "inhrelid", "inhparent")
}

/// Each step is a subquery, because a join would scan all of `pg_inherits` even for one table.
fn walk(oids: &str, from: &str, to: &str) -> String {
    format!(
        "WITH RECURSIVE tree (oid) AS (SELECT unnest({oids}) \
         UNION SELECT unnest(ARRAY(SELECT {to} FROM pg_inherits WHERE {from} = tree.oid)) FROM tree) \
         SELECT oid FROM tree"
    )
}
