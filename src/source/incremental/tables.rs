//! The tables whose changes the stream has, and the key by which each can be read.

use std::collections::HashMap;

use crate::common::error::Failure;
use crate::config::internal::SourceConnector;
use crate::postgres::Session;
use crate::source::catalog::{Catalog, Key, Member, Publication, Table, TableName, oid_array};

/// A selected table, or a partition of one, under whose name the publication sends rows.
#[derive(Debug, Clone)]
pub(crate) struct CapturedTable {
    pub(crate) oid: u32,
    /// Its present `schema.table`.
    pub(crate) label: String,
    /// The name in its records.
    pub(crate) name: TableName,
    /// The `schema.table` by which the connector selects it, which may be that of its root.
    pub(crate) selected_as: String,
    /// The OID of the catalog row that publishes it; 0 in a publication of all tables.
    pub(crate) membership: u32,
    /// It has been published under this name since it was created.
    pub(crate) is_published_from_start: bool,
    pub(crate) estimated_rows: Option<u64>,
    /// Why it has no usable key.
    pub(crate) refusal: Option<String>,
}

/// Lists them without the signal table, whose rows are no data.
pub(crate) async fn captured_tables(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Vec<CapturedTable>, Failure> {
    let (catalog, filter) = (Catalog::new(session), &connector.tables);
    let publication = catalog.publication_of(connector).await?;
    let (mut tables, mut roots) = (Vec::new(), HashMap::new());
    for table in catalog.own_tables(filter).await?.1 {
        if !table.partitioned || publication.via_root {
            tables.push(table);
            continue;
        }
        let leaves = (table.leaves()).filter(|leaf| filter.takes_leaf(&leaf.name.0, &leaf.name.1));
        roots.extend(leaves.map(|leaf| (leaf.oid, table.configured_name(filter))));
    }
    let mut leaves = Vec::from_iter(roots.keys().copied());
    leaves.sort_unstable();
    tables.extend(catalog.tables(&leaves).await?);
    let options = connector.change_events.as_ref();
    let signals = options.and_then(|it| it.signals.as_ref());
    tables.retain(|it| {
        publication.sends(it) && !signals.is_some_and(|s| s.is(&it.name.0, &it.name.1))
    });
    // A child by `INHERITS` must not write to the topic of its parent.
    tables.retain(|table| table.listed_parent.is_none());
    let oids = oid_array(tables.iter().map(|table| table.oid));
    let creations = (catalog.json("look for new tables", &CREATIONS.replace("$1", &oids))).await?;
    let creations: HashMap<u32, u32> = creations.into_iter().collect();
    let captured = tables.iter().map(|table| {
        let (member, name) = (
            oldest_member(&publication, table),
            table.configured_name(filter),
        );
        let (schema, selected) = roots.get(&table.oid).unwrap_or(&name);
        let is_first = |xid: &u32| member.is_none_or(|it| it.oid < table.oid || it.xid == *xid);
        let rows = table.published_as(false).into_iter().map(|leaf| leaf.rows);
        CapturedTable {
            oid: table.oid,
            label: table.label(),
            selected_as: format!("{schema}.{selected}"),
            membership: member.map_or(0, |it| it.oid),
            is_published_from_start: creations.get(&table.oid).is_some_and(is_first),
            estimated_rows: rows.map(|it| (it >= 0.0).then_some(it as u64)).sum(),
            refusal: usable_key(table, &publication).err(),
            name,
        }
    });
    Ok(captured.collect())
}

/// The transaction that created each table, unless the table has been renamed or attached since. A rename
/// rewrites the table's row type, but not that type's dependency.
const CREATIONS: &str = "SELECT json_build_array(c.oid::bigint, d.xmin::text::bigint) FROM pg_class c \
    JOIN pg_type t ON t.oid = c.reltype JOIN pg_depend d ON d.classid = 'pg_type'::regclass \
    AND d.objid = t.oid AND d.deptype = 'i' WHERE c.oid = ANY ($1) AND t.xmin = d.xmin AND t.cmin = d.cmin \
    AND NOT EXISTS (SELECT FROM pg_inherits i WHERE inhrelid = c.oid AND NOT i.xmin = d.xmin)";

fn oldest_member<'p>(publication: &'p Publication, table: &'p Table) -> Option<&'p Member> {
    let schemas = table.ancestor_schemas.iter().chain([&table.name.0]);
    let by_schema = schemas.filter_map(|schema| publication.schemas.get(schema));
    (publication.members_of(table).chain(by_schema)).min_by_key(|member| member.oid)
}

/// The first unique index that identifies a row both in queries and in the stream.
pub(super) fn usable_key<'t>(
    table: &'t Table,
    publication: &Publication,
) -> Result<&'t Key, String> {
    let (columns, leaves) = (publication.columns(table), table.published_as(false));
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
                "the table has {cause}; add a primary key, or start once with snapshot.mode=always"
            )
        })
}
