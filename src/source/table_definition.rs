//! What the records of a table's existing rows depend on. A migration changes it without change events.
//!
//! For `ADD COLUMN … DEFAULT`, Postgres keeps a constant for the existing rows in the catalog, and rewrites the
//! table for any other default. A default that is set after the column was added does neither.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde::Deserialize;

use super::catalog::{Catalog, Publication, Table, oid_array};
use super::resolved::{ColumnRule, ResolvedTable, RuleNames, expected_relation};
use super::restrictions::Restrictions;
use super::row::{PgType, PgTypeKind, Relation, TableFacts};
use crate::common::error::Failure;
use crate::config::internal::SourceConnector;

#[derive(Debug)]
pub(crate) struct TableDefinition {
    /// As the stream would describe the table.
    pub(crate) relation: Relation,
    pub(crate) facts: TableFacts,
    pub(crate) rules: Vec<ColumnRule>,
    /// For each column of `relation`.
    pub(crate) columns: Vec<ColumnState>,
    /// The highest column number, also of columns that are not sent.
    pub(crate) last_number: i16,
    /// The file of its rows; 0 if it may be newer than `relation`.
    pub(crate) file: u32,
    /// That is not the file with which it was created.
    pub(crate) was_rewritten: bool,
    pub(crate) hides_columns: bool,
    /// From the cumulative statistics, which need no `ANALYZE`.
    pub(crate) live_rows: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ColumnState {
    pub(crate) number: i16,
    /// The catalog has its value for older rows.
    pub(crate) has_missing: bool,
    /// It has a default, or is `NOT NULL`: the default may have been dropped since.
    pub(crate) has_default: bool,
    pub(crate) is_hidden_by_transform: bool,
    /// The enum that it has values of, also in an array or under a domain.
    pub(crate) enum_oid: Option<u32>,
}

#[derive(Deserialize)]
struct Storage {
    oid: u32,
    file: u32,
    live_rows: u64,
    columns: Vec<StoredColumn>,
}

#[derive(Deserialize)]
struct StoredColumn {
    name: String,
    has_missing: bool,
    has_default: bool,
}

/// The tables `$1`, with the columns of those that are also in `$2`.
const STORAGE: &str = "SELECT json_build_array(c.oid::bigint, relfilenode::bigint, \
    greatest(pg_stat_get_live_tuples(c.oid), 0), CASE WHEN c.oid = ANY ($2) THEN \
    ARRAY(SELECT json_build_array(attname, atthasmissing, \
    atthasdef OR attnotnull OR typdefaultbin IS NOT NULL) \
    FROM pg_attribute JOIN pg_type y ON y.oid = atttypid \
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) ELSE '{}' END) \
    FROM pg_class c WHERE c.oid = ANY ($1)";

const LABELS: &str = "SELECT json_build_array(enumtypid::bigint, array_agg(enumlabel ORDER BY oid)) \
    FROM pg_enum WHERE enumtypid = ANY ($1) GROUP BY enumtypid";

impl TableDefinition {
    /// By OID.
    pub(super) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        publication: &Publication,
        restrictions: &Restrictions,
        senders: &[Table],
    ) -> Result<HashMap<u32, Arc<Self>>, Failure> {
        let parts = senders.iter().flat_map(Table::with_partitions);
        let sql = STORAGE.replace("$1", &oid_array(parts.map(|it| it.oid)));
        let sql = sql.replace("$2", &oid_array(senders.iter().map(oldest_part)));
        let found: Vec<Storage> = catalog.json("look for added columns", &sql).await?;
        let found: HashMap<u32, Storage> = found.into_iter().map(|it| (it.oid, it)).collect();
        let types = catalog.types_of(senders).await?;
        let hiding = restrictions.with_hidden_columns(&connector.routing.columns);
        let mut definitions = HashMap::new();
        for sender in senders {
            let name = sender.configured_name(&connector.tables);
            let mut relation = expected_relation(sender, &name, publication);
            let sent = publication.columns(sender);
            for (column, sent) in relation.columns.iter_mut().zip(&sent) {
                column.type_modifier = sent.type_modifier;
            }
            let description =
                types.description(&relation, sender, connector.change_events.as_ref())?;
            let names = RuleNames::of(sender, &connector.tables);
            let resolved = ResolvedTable::described(connector, &relation, description, &names);
            let storage = found.get(&oldest_part(sender));
            let stored = storage.map_or(&[][..], |it| &it.columns[..]);
            let hidden = restrictions.hidden_by_transforms(sender.oid);
            let mut columns = Vec::new();
            for (column, facts) in sent.iter().zip(&resolved.facts.columns) {
                let stored = stored.iter().find(|it| it.name == column.name);
                columns.push(ColumnState {
                    number: column.number,
                    has_missing: stored.is_some_and(|it| it.has_missing),
                    has_default: stored.is_some_and(|it| it.has_default),
                    is_hidden_by_transform: hidden.contains(&column.name.as_str()),
                    enum_oid: enum_of(&facts.pg_type),
                });
            }
            let is_current = stored.iter().all(|it| sender.column(&it.name).is_some());
            let parts = sender.published_as(false).into_iter();
            let definition = Self {
                relation,
                facts: resolved.facts,
                rules: resolved.rules,
                columns,
                last_number: sender.columns.last().map_or(0, |it| it.number),
                file: storage.filter(|_| is_current).map_or(0, |it| it.file),
                was_rewritten: storage.is_some_and(|it| it.file != it.oid),
                hides_columns: hiding.contains(&sender.oid),
                live_rows: parts
                    .filter_map(|it| Some(found.get(&it.oid)?.live_rows))
                    .sum(),
            };
            definitions.insert(sender.oid, Arc::new(definition));
        }
        Ok(definitions)
    }
}

/// The labels of each enum that the tables use, oldest first.
pub(super) async fn enum_labels(
    catalog: Catalog<'_>,
    tables: &HashMap<u32, Arc<TableDefinition>>,
) -> Result<BTreeMap<u32, Vec<String>>, Failure> {
    let columns = tables.values().flat_map(|it| &it.columns);
    let oids = Vec::from_iter(columns.filter_map(|it| it.enum_oid));
    if oids.is_empty() {
        return Ok(BTreeMap::new());
    }
    let sql = LABELS.replace("$1", &oid_array(oids));
    let labels: Vec<(u32, Vec<String>)> = catalog.json("read the labels of enums", &sql).await?;
    Ok(labels.into_iter().collect())
}

fn enum_of(pg_type: &PgType) -> Option<u32> {
    match &pg_type.kind {
        PgTypeKind::Enum(_) => Some(pg_type.oid),
        PgTypeKind::Domain(inner, _) | PgTypeKind::Array(inner) => enum_of(inner),
        _ => None,
    }
}

/// The OID of the table itself, or of the partition that is the most likely to be older than a column.
fn oldest_part(table: &Table) -> u32 {
    let leaves = table.leaves().filter(|leaf| !leaf.is_foreign);
    leaves.map(|leaf| leaf.oid).min().unwrap_or(table.oid)
}
