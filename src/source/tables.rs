//! The outbox tables as the catalog has them now: columns, rights, partitions, and what of them is
//! published. The pre-flight check and the snapshot look at them the same way.

use std::collections::{HashMap, HashSet};

use serde::Deserialize;

use super::relation::TableName;
use super::selection::Selection;
use crate::config::TableFilter;
use crate::error::Failure;
use crate::postgres::{Session, literal, qualified};

/// A table as the catalog describes it.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct TableState {
    pub(super) oid: u32,
    pub(super) schema: String,
    pub(super) table: String,
    pub(super) partitioned: bool,
    /// Other tables may inherit from it by `INHERITS`.
    pub(super) has_children: bool,
    /// See [`Selection::parents`].
    #[serde(skip)]
    pub(super) parent: Option<TableName>,
    /// `relreplident`.
    pub(super) identity: String,
    /// It, or a present or future partition, has no usable replica identity: Postgres rejects updates
    /// and deletes once a publication publishes them.
    pub(super) lacks_identity: bool,
    pub(super) may_select: bool,
    pub(super) owned: bool,
    /// Row-level security applies to our role.
    pub(super) row_security: bool,
    /// Row-level security applies, but its policies let our role read every row.
    pub(super) policies_allow_all: bool,
    /// The planner's estimate; negative when it has none.
    pub(super) rows: f64,
    pub(super) columns: Vec<ColumnState>,
    /// Tables that it is a partition of.
    pub(super) ancestors: Option<Vec<TableName>>,
    /// Its partitions that hold rows, with their OIDs.
    pub(super) leaves: Option<Vec<(u32, TableName)>>,
}

/// A column as the catalog describes it.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct ColumnState {
    pub(super) name: String,
    pub(super) generated: bool,
    /// Part of the replica identity.
    pub(super) key: bool,
    /// Its type is `oid` or a domain over it, such as `lo`.
    pub(super) is_oid: bool,
    pub(super) type_oid: u32,
    /// For a timestamp: its value in rows that are older than the column.
    pub(super) missing_value: Option<String>,
}

/// A row of pg_publication_tables; the last two came with Postgres 15.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct PublishedTable {
    schemaname: String,
    tablename: String,
    attnames: Option<Vec<String>>,
    pub(super) rowfilter: Option<String>,
}

/// What a publication sends, by the name under which it is sent.
pub(super) type Published = HashMap<TableName, PublishedTable>;

/// First version whose publications can hold generated columns; its list of columns is exact.
const GENERATED_SINCE: u32 = 18;

impl PublishedTable {
    /// A table without column list and row filter.
    pub(super) fn whole((schemaname, tablename): TableName) -> Self {
        Self {
            schemaname,
            tablename,
            attnames: None,
            rowfilter: None,
        }
    }

    /// Whether the stream of a server of this major version has the column.
    pub(super) fn has(&self, column: &ColumnState, server_major: u32) -> bool {
        let listed = self
            .attnames
            .as_ref()
            .is_none_or(|names| names.contains(&column.name));
        listed
            && (!column.generated || (server_major >= GENERATED_SINCE && self.attnames.is_some()))
    }
}

impl TableState {
    pub(super) fn label(&self) -> String {
        format!("{}.{}", self.schema, self.table)
    }

    pub(super) fn name(&self) -> TableName {
        (self.schema.clone(), self.table.clone())
    }

    /// The name that predicates and column rules see.
    pub(super) fn configured_name(&self, filter: &TableFilter) -> TableName {
        let (schema, table) = self.parent.clone().unwrap_or_else(|| self.name());
        let (schema, table) = filter.known_as(&schema, &table);
        (schema.to_owned(), table.to_owned())
    }

    /// The names under which a publication sends its rows.
    pub(super) fn published_as(&self, via_root: bool) -> Vec<TableName> {
        match &self.leaves {
            Some(leaves) if !via_root => leaves.iter().map(|(_, name)| name.clone()).collect(),
            _ => vec![self.name()],
        }
    }

    /// Whether one of the published tables has it as a partition.
    pub(super) fn is_leaf_of(&self, published: &Published) -> bool {
        let mut ancestors = self.ancestors.iter().flatten();
        ancestors.any(|name| published.contains_key(name))
    }

    /// The statement that keeps updates and deletes working on a published table without a primary key.
    pub(super) fn identity_statement(&self) -> Option<String> {
        // New partitions would not inherit the setting, and Postgres 18 does not accept it for a table
        // with an unpublished generated column. An explicit setting is the owner's decision.
        let generated = self.columns.iter().any(|column| column.generated);
        (self.lacks_identity && self.identity == "d" && !self.partitioned && !generated).then(
            || {
                let name = qualified(&self.schema, &self.table);
                format!("ALTER TABLE ONLY {name} REPLICA IDENTITY FULL")
            },
        )
    }
}

/// There may be thousands of outbox tables, so `CASE` skips what most tables do not have.
///
/// A new partition inherits its parent's primary key, but not its replica identity setting. Postgres 18
/// does not accept an identity with an unpublished generated column.
const TABLES: &str = "SELECT json_build_object('oid', c.oid::bigint, 'schema', n.nspname, \
    'table', c.relname, 'partitioned', c.relkind = 'p', 'identity', c.relreplident, \
    'has_children', c.relkind = 'r' AND c.relhassubclass, \
    'lacks_identity', (SELECT bool_or((r.identity <> 'f' AND i.indimmediate IS NOT TRUE) \
    OR (current_setting('server_version_num')::int >= 180000 AND EXISTS (SELECT FROM pg_attribute g \
    WHERE g.attrelid = r.oid AND g.attgenerated <> '' AND NOT g.attisdropped \
    AND (r.identity = 'f' OR g.attnum = ANY (i.indkey))))) \
    FROM (SELECT l.oid, CASE l.relkind WHEN 'p' THEN 'd' ELSE l.relreplident END AS identity \
    FROM pg_class l WHERE l.oid = ANY (CASE c.relkind WHEN 'p' \
    THEN ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)) ELSE ARRAY[c.oid] END)) r \
    LEFT JOIN pg_index i ON i.indrelid = r.oid \
    AND CASE r.identity WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END), \
    'may_select', has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'), \
    'owned', pg_has_role(c.relowner, 'USAGE'), \
    'row_security', row_security_active(c.oid), \
    'policies_allow_all', CASE WHEN c.relrowsecurity THEN (\
    SELECT (bool_or(polpermissive AND qual = 'true') \
    AND bool_and(polpermissive OR qual = 'true')) IS TRUE \
    FROM (SELECT polpermissive, pg_get_expr(polqual, polrelid) AS qual FROM pg_policy \
    WHERE polrelid = c.oid AND polcmd IN ('r', '*') AND EXISTS (SELECT FROM unnest(polroles) r \
    WHERE CASE r WHEN 0 THEN true ELSE pg_has_role(r, 'USAGE') END)) p) ELSE false END, \
    'rows', coalesce(CASE c.relkind WHEN 'p' THEN (SELECT sum(l.reltuples) \
    FROM pg_partition_tree(c.oid) t JOIN pg_class l ON l.oid = t.relid WHERE t.isleaf) END, \
    c.reltuples), \
    'columns', ARRAY(SELECT json_build_array(a.attname, a.attgenerated <> '', \
    c.relreplident = 'f' OR (a.attnum = ANY (k.indkey)) IS TRUE, \
    a.atttypid = ANY (ARRAY(SELECT oid FROM pg_type WHERE typoutput = 'oidout'::regproc)), \
    a.atttypid::bigint, CASE WHEN a.atttypid IN (1114, 1184) THEN (a.attmissingval::text::text[])[1] END) \
    FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
    ORDER BY a.attnum), \
    'ancestors', CASE WHEN c.relispartition THEN (SELECT json_agg(ARRAY[an.nspname, p.relname]) \
    FROM pg_partition_ancestors(c.oid) t JOIN pg_class p ON p.oid = t.relid \
    JOIN pg_namespace an ON an.oid = p.relnamespace WHERE t.relid <> c.oid) END, \
    'leaves', CASE c.relkind WHEN 'p' THEN (\
    SELECT json_agg(json_build_array(l.oid::bigint, ARRAY[ln.nspname, l.relname]) ORDER BY t.place) \
    FROM pg_partition_tree(c.oid) WITH ORDINALITY t (relid, parent, isleaf, level, place) \
    JOIN pg_class l ON l.oid = t.relid \
    JOIN pg_namespace ln ON ln.oid = l.relnamespace WHERE t.isleaf AND t.relid <> c.oid) END) \
    FROM unnest('{$1}'::oid[]) WITH ORDINALITY w (oid, place) JOIN pg_class c USING (oid) \
    JOIN pg_namespace n ON n.oid = c.relnamespace \
    LEFT JOIN pg_index k ON k.indrelid = c.oid \
    AND CASE c.relreplident WHEN 'd' THEN k.indisprimary WHEN 'i' THEN k.indisreplident END \
    ORDER BY w.place";

impl Session {
    /// The tables that `filter` selects, in the order of the selection.
    pub(super) async fn own_tables(
        &self,
        filter: &TableFilter,
    ) -> Result<(Selection, Vec<TableState>), Failure> {
        let selection = Selection::new(filter, &self.all_tables().await?);
        let mut tables = self.tables(&selection.tables).await?;
        for table in &mut tables {
            table.parent = selection.parents.get(&table.oid).cloned();
        }
        Ok((selection, tables))
    }

    /// These tables in this order, without those that are gone.
    pub(super) async fn tables(&self, oids: &[u32]) -> Result<Vec<TableState>, Failure> {
        if oids.is_empty() {
            return Ok(Vec::new());
        }
        let oids: Vec<String> = oids.iter().map(u32::to_string).collect();
        let sql = TABLES.replace("$1", &oids.join(","));
        self.json("read the catalog for the outbox tables", &sql)
            .await
    }

    /// What the publication holds: leaves of partitioned tables, or roots if it publishes by root.
    pub(super) async fn published(&self, publication: &str) -> Result<Published, Failure> {
        let tables: Vec<PublishedTable> =
            self.publication_tables("to_json(t)", publication).await?;
        let name = |table: &PublishedTable| (table.schemaname.clone(), table.tablename.clone());
        let by_name = tables.into_iter().map(|table| (name(&table), table));
        Ok(by_name.collect())
    }

    /// The names in [`Session::published`], which cost the server less.
    pub(super) async fn published_names(
        &self,
        publication: &str,
    ) -> Result<HashSet<TableName>, Failure> {
        let names = self.publication_tables("json_build_array(schemaname, tablename)", publication);
        Ok(names.await?.into_iter().collect())
    }

    async fn publication_tables<T: for<'de> Deserialize<'de>>(
        &self,
        expression: &str,
        publication: &str,
    ) -> Result<Vec<T>, Failure> {
        let sql = format!(
            "SELECT {expression} FROM pg_publication_tables t WHERE pubname = {}",
            literal(publication)
        );
        self.json("list the publication's tables", &sql).await
    }

    /// Whether the publication holds all tables of the schema.
    pub(super) async fn publishes_schema(
        &self,
        publication: &str,
        schema: &str,
    ) -> Result<bool, Failure> {
        let sql = format!(
            "SELECT 1 FROM pg_publication_namespace s JOIN pg_publication p ON p.oid = s.pnpubid \
             JOIN pg_namespace n ON n.oid = s.pnnspid WHERE p.pubname = {} AND n.nspname = {}",
            literal(publication),
            literal(schema)
        );
        let rows = self.rows("list the publication's tables", &sql).await?;
        Ok(!rows.is_empty())
    }

    /// Rows whose first column is JSON.
    pub(crate) async fn json<T: for<'de> Deserialize<'de>>(
        &self,
        attempt: &str,
        sql: &str,
    ) -> Result<Vec<T>, Failure> {
        // The planner overestimates catalog functions, and compiling takes longer than the query.
        let sql = format!("SET LOCAL jit = off; {sql}");
        let rows = self.rows(attempt, &sql).await?;
        rows.iter()
            .map(|row| {
                serde_json::from_str(row.get(0).unwrap_or_default())
                    .map_err(|error| Failure::internal(attempt).caused_by(error))
            })
            .collect()
    }
}
