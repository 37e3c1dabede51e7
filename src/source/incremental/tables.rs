//! The tables whose changes the stream has, and the key by which each can be read.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde::Deserialize;

use super::attached::AttachedPartitions;
use super::partitioned::PartitionedTable;
use crate::common::error::Failure;
use crate::config::internal::SourceConnector;
use crate::postgres::{Session, literal};
use crate::source::catalog::{
    Catalog, Key, Member, Publication, Renamed, Table, TableName, oid_array,
};
use crate::source::change_events::publication::takes_every_table;
use crate::source::restrictions::Restrictions;
use crate::source::table_definition::enum_labels;
use crate::source::{RouteTable, TableDefinition, is_change_table};

/// A selected table, or a partition of one, under whose name the publication sends rows.
#[derive(Debug, Clone)]
pub(crate) struct CapturedTable {
    /// Its present `schema.table`.
    pub(crate) label: String,
    /// The name in its records.
    pub(crate) name: TableName,
    /// The `schema.table` by which the connector selects it, which may be that of its root.
    pub(crate) selected_as: String,
    /// The Event Router takes its rows. Key order is not the order of their events.
    pub(crate) is_outbox: bool,
    pub(crate) origin: Origin,
    /// The partitions whose rows are sent under its name.
    pub(crate) partitions: Vec<Origin>,
    pub(crate) definition: Arc<TableDefinition>,
    pub(crate) estimated_rows: Option<u64>,
    /// Why it has no usable key.
    pub(crate) refusal: Option<String>,
    /// Whether the table has no rows. This is checked only for a new table without a usable key.
    pub(crate) is_known_empty: bool,
    pub(super) exposure: Exposure,
}

impl CapturedTable {
    /// The `schema.table` of each table that it is a partition of, nearest first.
    pub(crate) fn ancestor_labels(&self) -> Vec<String> {
        let roots = self.exposure.roots.iter();
        roots
            .map(|(schema, table)| format!("{schema}.{table}"))
            .collect()
    }
}

/// What decides which values of a table are hidden. Only a listing finds out whether a change is a loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Exposure {
    columns: Vec<(i16, String)>,
    roots: Vec<TableName>,
    has_column_list: bool,
    has_row_filter: bool,
}

impl Exposure {
    pub(super) fn of(table: &Table, publication: &Publication) -> Self {
        let columns = table.columns.iter();
        Self {
            columns: columns.map(|it| (it.number, it.name.clone())).collect(),
            roots: table.ancestor_names.clone(),
            has_column_list: publication.has_column_list(table),
            has_row_filter: publication.has_row_filter(table),
        }
    }
}

/// How a table or a partition has entered the publication.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) oid: u32,
    /// Changes whenever it is added or attached again.
    pub(crate) entry: u32,
    /// The default value for a partition whose rows are sent under another name.
    pub(crate) renamed: Renamed,
    /// The catalog shows no time without its name, and no later change of the publication's options.
    pub(crate) is_as_created: bool,
    /// The catalog shows no time without its name or its publication. Deleted catalog rows do not show.
    pub(crate) is_published_from_start: bool,
    /// If its file was replaced, as by `TRUNCATE` or `SET LOGGED`: an LSN after that. `None` on a standby.
    pub(crate) rewritten_before: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct CapturedTables {
    pub(crate) tables: Vec<CapturedTable>,
    /// The highest OID of all tables, also of those that are not captured.
    pub(crate) newest_oid: u32,
    pub(crate) restrictions: Restrictions,
    /// By OID, the labels of their enums, oldest first.
    pub(crate) enum_labels: BTreeMap<u32, Vec<String>>,
    pub(crate) attached: AttachedPartitions,
    pub(crate) partitioned: Vec<PartitionedTable>,
    /// The `schema.table` of the selected tables that the publication lacks.
    pub(crate) unpublished: Vec<String>,
    /// The connector has no lists, and extends its own publication by every table.
    pub(crate) takes_every_table: bool,
    /// The publication has inserts, updates and deletes.
    pub(crate) has_all_changes: bool,
}

/// Lists them without the signal table, whose rows are no data.
pub(crate) async fn captured_tables(
    session: &Session,
    connector: &SourceConnector,
    routing: RouteTable,
) -> Result<CapturedTables, Failure> {
    let catalog = Catalog::new(session);
    let filter = &connector.tables;
    let newest_oid = session.number("look for new tables", NEWEST_OID).await?;
    let publication = catalog.publication_of(connector).await?;
    let mut tables = Vec::new();
    let mut roots = HashMap::new();
    let (selection, selected) = catalog.own_tables(filter).await?;
    let partitioned = PartitionedTable::read(catalog, &publication, &selected).await?;
    let listed = (&selection, &selected[..]);
    let restrictions = Restrictions::of(catalog, connector, routing, listed, &publication).await?;
    for table in selected {
        if !table.partitioned || publication.via_root {
            tables.push(table);
            continue;
        }
        let leaves = table
            .leaves()
            .filter(|leaf| filter.takes_leaf(&leaf.name.0, &leaf.name.1));
        roots.extend(leaves.map(|leaf| (leaf.oid, table.configured_name(filter))));
    }
    let mut leaves = Vec::from_iter(roots.keys().copied());
    leaves.sort_unstable();
    tables.extend(catalog.tables(&leaves).await?);
    #[cfg(debug_assertions)]
    crate::common::pause::at("listing_has_read_names").await;
    let options = connector.change_events.as_ref();
    let signals = options.and_then(|it| it.signals.as_ref());
    tables.retain(|it| !signals.is_some_and(|s| s.is(&it.name.0, &it.name.1)));
    // A child by `INHERITS` must not write to the topic of its parent.
    tables.retain(|table| table.listed_parent.is_none());
    let unpublished = tables.extract_if(.., |table| !publication.sends(table));
    let unpublished = unpublished.map(|table| table.label()).collect();
    let members = tables.iter().flat_map(Table::with_partitions);
    let sql = HISTORIES.replace("$1", &oid_array(members.map(|table| table.oid)));
    let sql = sql.replace("$2", &literal(&publication.name));
    let histories: Vec<(u32, History)> = catalog.json("look for new tables", &sql).await?;
    let histories: HashMap<_, _> = histories.into_iter().collect();
    let definitions =
        TableDefinition::read(catalog, connector, &publication, &restrictions, &tables).await?;
    let enum_labels = enum_labels(catalog, &definitions).await?;
    // `None` for a table or partition that was dropped after it had been listed.
    let origin = |table: &Table| {
        let member = oldest_member(&publication, table);
        let history = histories.get(&table.oid)?;
        Some(Origin {
            oid: table.oid,
            renamed: table.renamed,
            rewritten_before: history.rewritten_before,
            entry: history
                .attachments
                .wrapping_add(member.map_or(0, |it| it.oid)),
            is_as_created: history.is_as_created,
            is_published_from_start: history.is_as_created
                && member.is_none_or(|it| it.oid < table.oid),
        })
    };
    let captured = tables.iter().filter_map(|table| {
        let name = table.configured_name(filter);
        let (schema, selected) = roots.get(&table.oid).unwrap_or(&name);
        let rows = table.published_as(false).into_iter().map(|leaf| leaf.rows);
        // Before Postgres 14, a table that was never analyzed has 0 rows instead of -1.
        let fewest = if table.server_major < 14 { 1.0 } else { 0.0 };
        Some(CapturedTable {
            label: table.label(),
            selected_as: format!("{schema}.{selected}"),
            is_outbox: !is_change_table(connector, routing, &name),
            origin: origin(table)?,
            partitions: table
                .leaves()
                .filter(|it| !it.is_unpublishable)
                .filter_map(origin)
                .collect(),
            definition: Arc::clone(definitions.get(&table.oid)?),
            estimated_rows: rows.map(|it| (it >= fewest).then_some(it as u64)).sum(),
            refusal: usable_key(table, &publication).err(),
            is_known_empty: false,
            exposure: Exposure::of(table, &publication),
            name,
        })
    });
    Ok(CapturedTables {
        tables: captured.collect(),
        newest_oid,
        restrictions,
        enum_labels,
        partitioned,
        attached: AttachedPartitions::read(session, &publication, &tables).await?,
        unpublished,
        takes_every_table: takes_every_table(connector, &publication),
        has_all_changes: publication.inserts && publication.updates && publication.deletes,
    })
}

/// What the catalog shows of a table's past.
#[derive(Deserialize)]
struct History {
    /// The sum of the transaction ids that attached it and its ancestors.
    attachments: u32,
    rewritten_before: Option<u64>,
    /// No catalog row that decides on its name or its publication is newer than the table.
    is_as_created: bool,
}

/// The dependency of a table's row type dates its creation, because nothing rewrites it. A rename rewrites the
/// row type, attaching rewrites all attributes, and `SET LOGGED` replaces the file. A standby has no command ids.
/// A commit that replaces a file is flushed before it is visible, also with `synchronous_commit=off`.
const HISTORIES: &str = "SELECT json_build_array(c.oid::bigint, json_build_array(\
    (SELECT coalesce(sum(xmin::text::bigint), 0) % 4294967296 FROM pg_inherits WHERE inhrelid = ANY (lineage)), \
    CASE WHEN relfilenode NOT IN (0, c.oid) AND NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() - '0/0' END, \
    NOT pg_is_in_recovery() AND (NOT relispartition OR EXISTS (\
    SELECT FROM pg_attribute WHERE attrelid = c.oid AND attinhcount > 0 AND xmin = d.xmin AND cmin = d.cmin)) \
    AND (SELECT bool_and(age(xid) > age(d.xmin) OR xid = d.xmin AND command::text::bigint <= d.cmin::text::bigint) \
    FROM (SELECT t.xmin, t.cmin FROM pg_class r JOIN pg_type t ON t.oid = r.reltype WHERE r.oid = ANY (lineage) \
    UNION ALL SELECT n.xmin, n.cmin FROM pg_class r JOIN pg_namespace n ON n.oid = r.relnamespace \
    WHERE r.oid = ANY (lineage) \
    UNION ALL SELECT xmin, cmin FROM pg_inherits WHERE inhrelid = ANY (lineage) AND inhrelid <> c.oid \
    UNION ALL SELECT xmin, cmin FROM pg_publication WHERE pubname = $2) versions (xid, command)))) \
    FROM pg_class c JOIN pg_depend d ON classid = 'pg_type'::regclass AND objid = reltype AND deptype = 'i', \
    LATERAL (SELECT c.oid || ARRAY(SELECT relid::oid FROM pg_partition_ancestors(c.oid))) tree (lineage) \
    WHERE c.oid = ANY ($1)";

const NEWEST_OID: &str =
    "SELECT max(oid)::bigint FROM pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> 't'";

fn oldest_member<'p>(publication: &'p Publication, table: &'p Table) -> Option<&'p Member> {
    let names = table.ancestor_names.iter().chain([&table.name]);
    let by_schema = names.filter_map(|(schema, _)| publication.schemas.get(schema));
    publication
        .members_of(table)
        .chain(by_schema)
        .min_by_key(|member| member.oid)
}

/// The first unique index that identifies a row both in queries and in the stream.
pub(super) fn usable_key<'t>(
    table: &'t Table,
    publication: &Publication,
) -> Result<&'t Key, String> {
    let columns = publication.columns(table);
    let leaves = table.published_as(false);
    let flaw = |key: &Key| {
        let column = |name: &String| columns.iter().find(|column| column.name == *name);
        let is_sent = |name: &String| leaves.iter().all(|it| it.is_in_identity(it.identity, name));
        Some(match () {
            () if !key.is_valid => "is invalid",
            () if key.is_partial => "is partial",
            () if !key.is_immediate => "is deferrable",
            () if key.has("") => "has an expression",
            () if !key.key_columns().all(|it| column(it).is_some()) => "has an unpublished column",
            () if !key.key_columns().filter_map(column).all(|it| it.not_null) => "allows NULL",
            () if publication.needs_identity && !key.key_columns().all(is_sent) => {
                "is not part of the replica identity"
            }
            () => return None,
        })
    };
    table
        .keys
        .iter()
        .find(|key| flaw(key).is_none())
        .ok_or_else(|| {
            let flaws = table
                .keys
                .iter()
                .filter_map(|key| Some(format!("{} {}", key.name, flaw(key)?)));
            let cause = match Vec::from_iter(flaws).join(", ") {
                flaws if flaws.is_empty() => "no primary key or unique index".to_owned(),
                flaws => format!("no usable key: index {flaws}"),
            };
            format!(
                "the table has {cause}; add a primary key, or else stop this snapshot and start the \
                 connector once with snapshot.mode=always"
            )
        })
}
