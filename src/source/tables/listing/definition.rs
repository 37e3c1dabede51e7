//! What the records of a table's existing rows depend on. A migration changes it without change events.
//!
//! For `ADD COLUMN … DEFAULT`, Postgres keeps a constant for the existing rows in the catalog, and rewrites the
//! table for any other default. A default that is set after the column was added does neither.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use super::key_constraint::KeyConstraint;
use super::stamps::{DataFile, TableStamps};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::source::catalog::{Catalog, Publication, Table, TypeMembers, Types, oid_array};
use crate::source::resolved::{ColumnRule, ResolvedTable, RuleNames};
use crate::source::row::{Relation, TableFacts};
use crate::source::tables::restrictions::Restrictions;

#[derive(Debug)]
pub(crate) struct TableDefinition {
    /// As the stream would describe the table.
    pub(crate) relation: Relation,
    pub(crate) facts: TableFacts,
    pub(crate) shape: RecordShape,
    /// For each column of `relation`.
    pub(crate) columns: Vec<ColumnState>,
    /// The highest column number, also of columns that are not sent.
    pub(crate) last_number: i16,
    /// The file of its rows.
    pub(crate) file: u32,
    /// That is not the file with which it was created.
    pub(crate) was_rewritten: bool,
    pub(crate) hides_columns: bool,
    /// From the cumulative statistics, which need no `ANALYZE`.
    pub(crate) live_rows: u64,
    pub(crate) stamps: TableStamps,
    pub(crate) key_constraint: Option<KeyConstraint>,
}

/// Which columns a table's change events have before the transforms.
#[derive(Debug, Default)]
pub(crate) struct RecordShape {
    /// The positions in the relation of the value's columns.
    pub(crate) value: Vec<usize>,
    /// The same for the key, in its order.
    pub(crate) key: Vec<usize>,
    /// The columns that are the key after the transforms. Empty if a transform can give different rows one key, or
    /// routes a record by its content or time.
    pub(crate) final_key: Vec<usize>,
    /// A logical router adds the table's name to the key.
    pub(crate) has_table_in_key: bool,
    /// The schemas of the key's fields, as `JsonConverter` writes them.
    pub(crate) key_schemas: String,
    /// A NULL in one of the columns is published as its default.
    pub(crate) replaces_null: bool,
    pub(crate) destination: Destination,
    /// What [`Destination::key`] would be under each partitioner. Empty if the records have no key.
    pub(crate) keys_by_partitioner: Vec<u32>,
}

/// Hashes of the settings that decide which earlier record a table's change event replaces, after all transforms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Destination {
    pub(crate) topic: u32,
    /// Of the settings that shape the key's bytes, or choose its partition.
    pub(crate) key: u32,
    /// Of the transforms that can drop some of the table's changes. It is 0 if there are none.
    pub(crate) drops: u32,
}

/// Finds the shape of a table's records. The caller provides it, because `source` knows no records.
pub(crate) type ShapeOf =
    fn(&SourceConnector, &Relation, &TableFacts, &[ColumnRule]) -> RecordShape;

#[derive(Debug, Clone, Default)]
pub(crate) struct ColumnState {
    pub(crate) number: i16,
    /// The catalog has its value for older rows.
    pub(crate) has_missing: bool,
    /// It has a default, or is `NOT NULL`: the default may have been dropped since.
    pub(crate) has_default: bool,
    pub(crate) is_hidden_by_transform: bool,
    /// Records have it, and no setting has its exact name.
    pub(crate) is_unnamed: bool,
    /// The OIDs of the enums and composite types that its values are or contain.
    pub(crate) contained_types: Vec<Oid>,
}

#[derive(Deserialize)]
struct Storage {
    oid: Oid,
    file: u32,
    toast: u32,
    live_rows: u64,
    columns: Vec<StoredColumn>,
    stamps: Vec<u32>,
    key_constraints: Vec<(String, Oid)>,
}

#[derive(Deserialize)]
struct StoredColumn {
    name: String,
    has_missing: bool,
    has_default: bool,
}

/// The tables `$1`, with the columns of those that are also in `$2`, and the [`TableStamps::columns`] of those in `$3`.
const STORAGE: &str = "SELECT to_json(t) FROM (SELECT c.oid::bigint, relfilenode::bigint AS file, \
    reltoastrelid::bigint AS toast, CASE WHEN c.oid = ANY ($3) THEN \
    ARRAY(SELECT coalesce((SELECT d.xmin FROM pg_attrdef d WHERE adrelid = attrelid AND adnum = attnum), \
    a.xmin)::text::bigint FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum) \
    ELSE '{}' END AS stamps, \
    ARRAY(SELECT json_build_array(conname, k.oid::bigint) FROM pg_constraint k \
    WHERE conrelid = c.oid AND contype IN ('p', 'u')) AS key_constraints, \
    greatest(pg_stat_get_live_tuples(c.oid), 0) AS live_rows, CASE WHEN c.oid = ANY ($2) THEN \
    ARRAY(SELECT to_json(a) FROM (SELECT attname AS name, atthasmissing AS has_missing, \
    atthasdef OR attnotnull OR typdefaultbin IS NOT NULL AS has_default \
    FROM pg_attribute JOIN pg_type y ON y.oid = atttypid \
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) a) ELSE '{}' END AS columns \
    FROM pg_class c WHERE c.oid = ANY ($1)) t";

/// What a [`TableDefinition`] needs from the catalog, besides its table and the publication.
pub(super) struct DefinitionRows {
    storage: HashMap<Oid, Storage>,
    types: Types,
    members: Vec<TypeMembers>,
}

impl DefinitionRows {
    pub(super) async fn read(catalog: Catalog<'_>, senders: &[Table]) -> Result<Self, Failure> {
        let parts = senders.iter().flat_map(Table::with_partitions);
        let sql = STORAGE.replace("$1", &oid_array(parts.map(|it| it.oid)));
        let sql = sql.replace("$2", &oid_array(senders.iter().map(oldest_part)));
        let sql = sql.replace("$3", &oid_array(senders.iter().map(|table| table.oid)));
        let storage: Vec<Storage> = catalog.rows("look for added columns", &sql).await?;
        let types = catalog.types_of(senders).await?;
        let members = catalog.type_members(senders).await?;
        Ok(Self {
            storage: storage.into_iter().map(|it| (it.oid, it)).collect(),
            types,
            members,
        })
    }

    /// Returns the definitions of the `senders`, in their order.
    pub(super) fn definitions(
        &self,
        connector: &SourceConnector,
        shape_of: ShapeOf,
        publication: &Publication,
        restrictions: &Restrictions,
        senders: &[Table],
    ) -> Result<Vec<TableDefinition>, Failure> {
        let hidden_by_transforms = restrictions.hidden_by_transforms();
        let hiding = restrictions.with_hidden_columns();
        let unnamed_columns = restrictions.unnamed_columns();
        let contained = self.contained_types();
        let mut definitions = Vec::new();
        for sender in senders {
            let name = sender.configured_name(&connector.tables);
            let sent = publication.columns(sender);
            let relation =
                sender.relation(name, sent.iter().map(|column| column.as_sent()).collect());
            let description =
                self.types
                    .description(&relation, sender, connector.change_events.as_ref())?;
            let names = RuleNames::of(sender, &connector.tables);
            let resolved = ResolvedTable::described(connector, &relation, description, &names);
            let storage = self.storage.get(&oldest_part(sender));
            let stored = storage.map_or(&[][..], |it| &it.columns[..]);
            let hidden = hidden_by_transforms.get(&sender.oid);
            let unnamed = unnamed_columns.get(&sender.oid);
            let mut columns = Vec::new();
            for column in &sent {
                let stored = stored.iter().find(|it| it.name == column.name);
                columns.push(ColumnState {
                    number: column.number,
                    has_missing: stored.is_some_and(|it| it.has_missing),
                    has_default: stored.is_some_and(|it| it.has_default),
                    is_hidden_by_transform: hidden
                        .is_some_and(|it| it.contains(&column.name.as_str())),
                    is_unnamed: unnamed.is_none_or(|names| names.contains(&column.name.as_str())),
                    contained_types: contained.get(&column.type_oid).cloned().unwrap_or_default(),
                });
            }
            let parts = sender.published_as(false).into_iter();
            let shape = shape_of(connector, &relation, &resolved.facts, &resolved.rules);
            let definition = TableDefinition {
                key_constraint: self.key_constraint(sender, &relation, &shape),
                shape,
                relation,
                facts: resolved.facts,
                columns,
                last_number: sender.columns.last().map_or(0, |it| it.number),
                file: storage.map_or(0, |it| it.file),
                was_rewritten: storage.is_some_and(|storage| storage.file != storage.oid.0),
                hides_columns: hiding.contains(&sender.oid),
                live_rows: parts
                    .filter_map(|it| Some(self.storage.get(&it.oid)?.live_rows))
                    .sum(),
                stamps: self.stamps(sender),
            };
            definitions.push(definition);
        }
        Ok(definitions)
    }

    fn key_constraint(
        &self,
        sender: &Table,
        relation: &Relation,
        shape: &RecordShape,
    ) -> Option<KeyConstraint> {
        let columns: Vec<&str> = shape
            .key
            .iter()
            .map(|at| relation.columns[*at].name.as_str())
            .collect();
        let storage = self.storage.get(&sender.oid)?;
        KeyConstraint::of(sender, &columns, &storage.key_constraints)
    }

    fn stamps(&self, sender: &Table) -> TableStamps {
        let mut stamps = TableStamps::default();
        if let Some(storage) = self.storage.get(&sender.oid) {
            stamps.columns.clone_from(&storage.stamps);
        }
        for part in sender.with_partitions() {
            // A partitioned or a foreign table has no file.
            if let Some(storage) = self.storage.get(&part.oid)
                && storage.file != 0
            {
                let file = DataFile {
                    number: storage.file,
                    toast: storage.toast,
                };
                stamps.files.insert(part.oid, file);
            }
        }
        stamps
    }

    /// Returns [`ColumnState::contained_types`] by the OID of a column's type.
    fn contained_types(&self) -> HashMap<Oid, Vec<Oid>> {
        let mut contained: HashMap<Oid, Vec<Oid>> = HashMap::new();
        for members in &self.members {
            for user in &members.used_by {
                contained.entry(*user).or_default().push(members.oid);
            }
        }
        contained
    }

    /// Returns, by OID, each enum and composite type that the sent columns of the `tables` use.
    pub(super) fn type_members(&self, tables: &[TableDefinition]) -> BTreeMap<Oid, TypeMembers> {
        let used: BTreeSet<&Oid> = tables
            .iter()
            .flat_map(|table| &table.columns)
            .flat_map(|column| &column.contained_types)
            .collect();
        self.members
            .iter()
            .filter(|members| used.contains(&members.oid))
            .map(|members| (members.oid, members.clone()))
            .collect()
    }
}

/// The OID of the table itself, or of the partition that is the most likely to be older than a column.
fn oldest_part(table: &Table) -> Oid {
    let leaves = table.leaves().filter(|leaf| !leaf.is_foreign);
    leaves.map(|leaf| leaf.oid).min().unwrap_or(table.oid)
}
