//! A publication, and which tables and columns it sends. The rules are those of `pg_publication_tables`,
//! without the partitions that it lists although Postgres cannot publish them.

use std::collections::{HashMap, HashSet};

use serde::Deserialize;

use super::{Catalog, Column, Table, oid_array, with_ancestors, with_descendants};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::postgres::{LockWait, literal};

/// First version whose publications can hold all tables of a schema.
pub(crate) const SCHEMAS_SINCE: u32 = 15;

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Publication {
    pub(crate) name: String,
    /// The transaction that created it, or last changed its options.
    pub(crate) xid: Xid,
    /// Our role may alter it.
    pub(crate) owned: bool,
    pub(crate) all_tables: bool,
    /// The tables of its `EXCEPT` clause, which also stand for their partitions.
    pub(crate) exceptions: HashSet<Oid>,
    pub(crate) via_root: bool,
    pub(crate) inserts: bool,
    pub(crate) updates: bool,
    pub(crate) deletes: bool,
    pub(crate) truncates: bool,
    pub(crate) comment: Option<String>,
    /// The value of `publish` that adds inserts to its operations.
    pub(crate) with_inserts: String,
    /// It publishes updates or deletes, for which its tables need a replica identity.
    pub(crate) needs_identity: bool,
    /// It publishes stored generated columns, which Postgres 18 can.
    pub(crate) generated_columns: bool,
    /// The tables that it names itself, by OID.
    pub(crate) tables: HashMap<Oid, Member>,
    pub(crate) schemas: HashMap<String, Member>,
}

/// The catalog row that puts a table or a schema into a publication.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Member {
    /// Adding the table again creates another row.
    pub(crate) oid: Oid,
    /// The transaction and the command that added it.
    pub(crate) xid: Xid,
    pub(crate) command: u32,
    pub(crate) name: TableName,
    /// See [`Table::has_children`].
    pub(crate) has_children: bool,
    pub(crate) column_list: Option<Vec<String>>,
    pub(crate) has_row_filter: bool,
}

impl Publication {
    /// Whether its options are those of its creation. `ALTER PUBLICATION … SET` renews the publication's `xmin`, which
    /// an older member reveals.
    pub(in crate::source) fn is_unaltered(&self) -> bool {
        self.tables
            .values()
            .chain(self.schemas.values())
            .min_by_key(|member| member.oid)
            .is_some_and(|first| first.xid == self.xid)
    }

    /// The start of the comment of a publication that `init --schema` has created.
    pub(crate) const FOR_SCHEMAS: &str = "walpost publishes the schemas ";

    pub(crate) fn is_for_schemas(&self) -> bool {
        let comment = self.comment.as_deref().unwrap_or_default();
        comment.starts_with(Self::FOR_SCHEMAS)
    }

    /// Whether it has the operations that `init` and `sql/publication.sql` give to an outbox with a key.
    pub(crate) fn has_only_inserts_and_updates(&self) -> bool {
        self.inserts && self.updates && !self.deletes && !self.truncates
    }

    /// The connector's publication before it is created.
    pub(crate) fn planned(connector: &SourceConnector) -> Self {
        Self {
            via_root: connector.publication.via_partition_root,
            ..Self::default()
        }
    }

    fn covers(&self, table: &Table) -> bool {
        self.all_tables
            || self.tables.contains_key(&table.oid)
            || self.schemas.contains_key(&table.name.schema)
    }

    fn covers_ancestor(&self, table: &Table) -> bool {
        let mut ancestors = table.ancestors.iter().zip(&table.ancestor_names);
        ancestors.any(|(oid, name)| {
            (self.all_tables && self.via_root)
                || self.tables.contains_key(oid)
                || self.schemas.contains_key(&name.schema)
        })
    }

    /// Whether its definition selects the table, which need not be publishable.
    pub(crate) fn selects(&self, table: &Table) -> bool {
        let root = table.ancestors.last().unwrap_or(&table.oid);
        !self.exceptions.contains(root) && (self.covers(table) || self.covers_ancestor(table))
    }

    /// Whether it sends the table's rows, under any name.
    pub(crate) fn includes(&self, table: &Table) -> bool {
        !table.is_unpublishable && self.selects(table)
    }

    /// Whether it does so, and not under the name of an ancestor.
    pub(crate) fn has(&self, table: &Table) -> bool {
        self.includes(table) && !(self.via_root && self.covers_ancestor(table))
    }

    /// Whether it sends rows under the table's name, so that `pg_publication_tables` lists it.
    pub(crate) fn sends(&self, table: &Table) -> bool {
        self.has(table) && (self.via_root || !table.partitioned)
    }

    /// The first table under whose name it sends rows of `table`.
    pub(crate) fn sender<'t>(&self, table: &'t Table) -> Option<&'t Table> {
        let senders = table.published_as(self.via_root);
        senders.into_iter().find(|sender| self.has(sender))
    }

    /// The row with the sender's column list and row filter. Neither applies in a published schema.
    fn restriction(&self, sender: &Table) -> Option<&Member> {
        let applies = self.has(sender) && !self.schemas.contains_key(&sender.name.schema);
        self.tables.get(&sender.oid).filter(|_| applies)
    }

    /// The rows that name the table or an ancestor, whether or not Postgres applies their restrictions.
    pub(crate) fn members_of<'p>(&'p self, table: &'p Table) -> impl Iterator<Item = &'p Member> {
        let lineage = table.ancestors.iter().chain([&table.oid]);
        lineage.filter_map(|oid| self.tables.get(oid))
    }

    pub(crate) fn has_row_filter(&self, sender: &Table) -> bool {
        self.restriction(sender)
            .is_some_and(|member| member.has_row_filter)
    }

    pub(crate) fn has_column_list(&self, sender: &Table) -> bool {
        self.restriction(sender)
            .is_some_and(|member| member.column_list.is_some())
    }

    /// The columns that the stream has, or would have if the table were added. Partitions are taken to
    /// share one column list.
    pub(crate) fn columns<'t>(&self, table: &'t Table) -> Vec<&'t Column> {
        let sender = self.sender(table);
        let list = sender.and_then(|sender| self.restriction(sender)?.column_list.as_ref());
        let is_sent = |column: &&Column| match list {
            Some(names) => names.contains(&column.name),
            None => !column.generated || (column.stored && self.generated_columns),
        };
        table.columns.iter().filter(is_sent).collect()
    }

    /// The names of the generated columns that the stream lacks.
    pub(crate) fn unsent_generated(&self, table: &Table) -> Vec<String> {
        let sent = self.columns(table);
        table
            .columns
            .iter()
            .filter(|column| column.generated && sent.iter().all(|other| other.name != column.name))
            .map(|column| column.name.clone())
            .collect()
    }
}

/// `to_jsonb` reads the columns that older versions lack. `$members` is a condition on `prrelid`.
const PUBLICATION: &str = "pubname AS name, p.xmin::text::bigint AS xid, \
    pg_has_role(pubowner, 'USAGE') AS owned, puballtables AS all_tables, pubviaroot AS via_root, \
    obj_description(p.oid, 'pg_publication') AS comment, \
    pubupdate AS updates, pubdelete AS deletes, pubtruncate AS truncates, \
    pubinsert AS inserts, pubupdate OR pubdelete AS needs_identity, \
    concat_ws(', ', 'insert', CASE WHEN pubupdate THEN 'update' END, CASE WHEN pubdelete THEN 'delete' END, \
    CASE WHEN pubtruncate THEN 'truncate' END) AS with_inserts, \
    to_jsonb(p) @> '{\"pubgencols\": \"s\"}' AS generated_columns, \
    ARRAY(SELECT prrelid::bigint FROM pg_publication_rel r WHERE prpubid = p.oid AND $members \
    AND to_jsonb(r) @> '{\"prexcept\": true}') AS exceptions, \
    (SELECT coalesce(json_object_agg(prrelid, m), '{}') FROM (SELECT prrelid, r.oid::bigint, \
    r.xmin::text::bigint AS xid, r.cmin::text::bigint AS command, ARRAY[nspname, relname] AS name, \
    relkind = 'r' AND relhassubclass AS has_children, j ->> 'prqual' IS NOT NULL AS has_row_filter, \
    CASE WHEN j ->> 'prattrs' IS NOT NULL THEN ARRAY(SELECT attname FROM pg_attribute \
    WHERE attrelid = prrelid AND j -> 'prattrs' @> to_jsonb(attnum)) END AS column_list \
    FROM pg_publication_rel r JOIN pg_class c ON c.oid = prrelid JOIN pg_namespace n ON n.oid = relnamespace, \
    to_jsonb(r) j WHERE prpubid = p.oid AND $members AND NOT j @> '{\"prexcept\": true}') m) AS tables";

/// `$members` is a condition on `pnnspid`.
const SCHEMAS: &str = "(SELECT coalesce(json_object_agg(nspname, m), '{}') FROM (SELECT nspname, \
    s.oid::bigint, s.xmin::text::bigint AS xid, s.cmin::text::bigint AS command \
    FROM pg_publication_namespace s JOIN pg_namespace n ON n.oid = pnnspid WHERE pnpubid = p.oid AND $members) m)";

impl Catalog<'_> {
    /// The publications of the database, or only the one of this name.
    pub(crate) async fn publications(
        self,
        name: Option<&str>,
    ) -> Result<Vec<Publication>, Failure> {
        match self.listing.and_then(|listing| listing.publications(name)) {
            Some(publications) => Ok(publications),
            None => self.publications_with(name, "true", "true").await,
        }
    }

    /// With only the member tables and schemas that meet these SQL conditions.
    async fn publications_with(
        self,
        name: Option<&str>,
        table_condition: &str,
        schema_condition: &str,
    ) -> Result<Vec<Publication>, Failure> {
        let fields = PUBLICATION.replace("$members", table_condition);
        let schemas = if self.session.version().await? / 10_000 >= SCHEMAS_SINCE {
            SCHEMAS.replace("$members", schema_condition)
        } else {
            "'{}'::json".to_owned()
        };
        let sql = format!(
            "SELECT to_json(t) FROM (SELECT {fields}, {schemas} AS schemas \
             FROM pg_publication p WHERE pubname = {}) t",
            name.map_or_else(|| "pubname".to_owned(), literal)
        );
        self.rows("read publications from the catalog", &sql).await
    }

    pub(crate) async fn publication(self, name: &str) -> Result<Option<Publication>, Failure> {
        Ok(self.publications(Some(name)).await?.pop())
    }

    /// The connector's publication. While it does not exist, it has no tables.
    pub(crate) async fn publication_of(
        self,
        connector: &SourceConnector,
    ) -> Result<Publication, Failure> {
        let publication = self.publication(&connector.publication.name).await?;
        Ok(publication.unwrap_or_else(|| Publication::planned(connector)))
    }

    /// [`Catalog::publication_of`] without the members that do not concern the tables `oids`, their ancestors or
    /// their partitions. Its cost does not depend on the number of other tables.
    pub(crate) async fn publication_for_tables(
        self,
        connector: &SourceConnector,
        oids: &[Oid],
    ) -> Result<Publication, Failure> {
        let own = oid_array(oids.iter().copied());
        let relatives = format!(
            "ARRAY(({}) UNION ({}))",
            with_ancestors(&own),
            with_descendants(&own)
        );
        let tables = format!("prrelid = ANY ({relatives})");
        let schemas = format!(
            "pnnspid = ANY (ARRAY(SELECT relnamespace FROM pg_class WHERE oid = ANY ({relatives})))"
        );
        let name = Some(connector.publication.name.as_str());
        let publication = self.publications_with(name, &tables, &schemas).await?.pop();
        Ok(publication.unwrap_or_else(|| Publication::planned(connector)))
    }

    /// The row filters for the rows of these tables, as SQL, by the OID of the sender. Printing a filter
    /// waits for a lock on its table.
    pub(crate) async fn row_filters(
        self,
        publication: &Publication,
        tables: &[Table],
    ) -> Result<HashMap<Oid, String>, Failure> {
        let wait = LockWait::within_query_timeout(self.session);
        self.row_filters_within(wait, publication, tables).await
    }

    /// [`Self::row_filters`], which retries only as long as `wait` allows.
    pub(crate) async fn row_filters_within(
        self,
        wait: LockWait,
        publication: &Publication,
        tables: &[Table],
    ) -> Result<HashMap<Oid, String>, Failure> {
        const ATTEMPT: &str = "read the row filters";
        let senders = tables
            .iter()
            .flat_map(|table| table.published_as(publication.via_root));
        let filtered = senders.filter(|sender| publication.has_row_filter(sender));
        let oids: Vec<Oid> = filtered.map(|sender| sender.oid).collect();
        if oids.is_empty() {
            return Ok(HashMap::new());
        }
        let sql = format!(
            "SELECT prrelid, pg_get_expr(prqual, prrelid) \
             FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid \
             WHERE pubname = {} AND prrelid = ANY ({})",
            literal(&publication.name),
            oid_array(oids.iter().copied())
        );
        let filters: Vec<(Oid, Option<String>)> = self.rows_with_locks(wait, ATTEMPT, &sql).await?;
        let filters = filters.into_iter();
        let filters: HashMap<_, _> = filters.filter_map(|(oid, sql)| Some((oid, sql?))).collect();
        // A table that a migration has taken out of the publication must not be read without its filter.
        if !oids.iter().all(|oid| filters.contains_key(oid)) {
            return Err(Failure::retriable(format!(
                "{ATTEMPT}: the publication has just changed; try again"
            )));
        }
        Ok(filters)
    }
}
