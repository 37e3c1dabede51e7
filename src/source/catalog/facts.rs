//! What the stream does not say of a table: its key, nullability and defaults.
//!
//! A change can outlive its table. The key is then that of the table of the same name, unless the replica
//! identity in the WAL contradicts it. That table says nothing of other columns, because a wrong NOT NULL or
//! default would replace a NULL.
//!
//! A dropped partition gets the key of its root. If no table provides a key, it has the columns of the replica
//! identity's index in the table's order, because the WAL lacks their order in the index. Without such an
//! index, the key is null.
//!
//! Under `REPLICA IDENTITY FULL` the WAL shows no key, so a waiting change gets the table's present one. If a
//! migration waits over 10 s for a synchronous standby, the catalog does not show it yet, and the records of its
//! transaction have less exact schemas.

use std::collections::HashMap;

use super::types::{ColumnType, Types};
use super::{COLUMNS, Catalog, Column, KEYS, Key, LooseKey, Table, select};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::ChangeEvents;
use crate::postgres::literal;
use crate::source::pgoutput::TypeName;
use crate::source::row::{ColumnFacts, PgType, Relation, TableFacts};

/// What is known of a relation apart from the catalog.
#[derive(Default)]
pub(in crate::source) struct Hints {
    /// The names in the stream's Type messages.
    pub(in crate::source) type_names: HashMap<Oid, TypeName>,
    /// The tables that it is or was a partition of.
    pub(in crate::source) roots: Vec<TableName>,
    /// Queries do not see yet how the transaction has altered the table.
    pub(in crate::source) is_catalog_behind: bool,
}

pub(in crate::source) struct Description {
    pub(in crate::source) facts: TableFacts,
    /// The positions of the columns whose types the catalog lacks.
    pub(in crate::source) substituted: Vec<usize>,
    /// For each column, the name that Debezium's snapshots have for its type.
    pub(in crate::source) snapshot_types: Vec<String>,
    pub(in crate::source) unsent: Vec<Generated>,
    /// The name and type OID of each column in the catalog.
    pub(in crate::source) catalog_columns: Vec<(String, Oid)>,
    /// The number and name of each column in the catalog, without the generated ones that the relation lacks.
    pub(in crate::source) numbered_columns: Vec<(i16, String)>,
    /// The table is gone, and neither the WAL nor another table says what its key was.
    pub(in crate::source) is_key_unknown: bool,
    pub(in crate::source) loose_key: Option<LooseKey>,
    pub(in crate::source) is_partitioned: bool,
}

/// A generated column that the relation lacks.
pub(in crate::source) struct Generated {
    pub(in crate::source) name: String,
    pub(in crate::source) is_key: bool,
}

impl Catalog<'_> {
    /// The facts of a relation's columns, from the catalog as it is now.
    ///
    /// For `change_events`, a table without a primary key has the key that Debezium
    /// chooses: all columns of the unique index whose name sorts first. A table that is gone has the key of
    /// its replacement.
    pub(in crate::source) async fn description(
        self,
        relation: &Relation,
        change_events: Option<&ChangeEvents>,
        hints: &Hints,
    ) -> Result<Description, Failure> {
        let attempt = format!("read the catalog for {}", relation.name);
        let by_oid = format!("c.oid = {}", relation.oid);
        let own = self.keyed_table(&attempt, &by_oid).await?;
        let is_gone = own.is_none();
        let mut origin = Origin {
            relation,
            table: own.unwrap_or_default(),
            is_replacement: false,
            change_events,
        };
        // A swap often drops the primary key of the old table, to free its name.
        let is_replaced = is_gone || origin.has_lost_key_order();
        let mut is_key_unknown = false;
        if is_replaced && change_events.is_some() {
            match self.replacement(&attempt, &origin, &hints.roots).await? {
                Some(replacement) => origin = replacement,
                None => is_key_unknown = !origin.is_key_in_wal(),
            }
        }
        let types = self.column_types(&attempt, relation, &hints.type_names, &origin.table);
        let types = types.await?;
        let mut description = origin.description(&types, hints.is_catalog_behind);
        description.is_key_unknown = is_key_unknown;
        if is_key_unknown && relation.replica_identity == b'i' {
            use_identity_as_key(relation, &mut description.facts);
        }
        Ok(description)
    }

    /// The table that has the relation's name now, or else its root, unless the WAL contradicts their keys.
    async fn replacement<'r>(
        self,
        attempt: &str,
        own: &Origin<'r>,
        roots: &[TableName],
    ) -> Result<Option<Origin<'r>>, Failure> {
        for TableName { schema, table } in std::iter::once(&own.relation.name).chain(roots) {
            let by_name = format!(
                "n.nspname = {} AND c.relname = {}",
                literal(schema),
                literal(table)
            );
            let found = self.keyed_table(attempt, &by_name).await?;
            let found = found.map(|table| Origin {
                relation: own.relation,
                table,
                is_replacement: true,
                change_events: own.change_events,
            });
            if let Some(found) = found.filter(Origin::agrees_with_wal) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Only keys and columns, because the stream waits, and describes a root again for each partition.
    async fn keyed_table(self, attempt: &str, condition: &str) -> Result<Option<Table>, Failure> {
        let sql = select(
            &format!("c.relkind = 'p' AS partitioned, {KEYS}, {COLUMNS}"),
            condition,
        );
        Ok(self.rows(attempt, &sql).await?.pop())
    }
}

impl Types {
    /// [`Catalog::description`] for the relation that a described `table` has now.
    pub(in crate::source) fn description(
        &self,
        relation: &Relation,
        table: &Table,
        change_events: Option<&ChangeEvents>,
    ) -> Result<Description, Failure> {
        let types = self.of_columns(relation, &HashMap::new(), table)?;
        let origin = Origin {
            relation,
            table: Table {
                keys: table.keys.clone(),
                columns: table.columns.clone(),
                ..Table::default()
            },
            is_replacement: false,
            change_events,
        };
        Ok(origin.description(&types, false))
    }
}

/// The table from which a relation gets its facts.
struct Origin<'r> {
    relation: &'r Relation,
    table: Table,
    /// It is not the relation's own table.
    is_replacement: bool,
    change_events: Option<&'r ChangeEvents>,
}

impl Origin<'_> {
    fn key(&self) -> Option<&Key> {
        if self.change_events.is_some() {
            return self.table.change_key();
        }
        self.table
            .keys
            .iter()
            .find(|key| !key.has("") && !key.is_partial)
    }

    fn key_columns(&self) -> Vec<&String> {
        if self.change_events.is_some() {
            return self.table.change_key_columns();
        }
        self.key().into_iter().flat_map(Key::key_columns).collect()
    }

    /// A replacement says nothing of the index that the relation had.
    fn loose_key(&self) -> Option<LooseKey> {
        if self.is_replacement {
            return None;
        }
        LooseKey::of(&self.table, self.key()?)
    }

    /// The columns of the replica identity's index.
    fn identity(&self) -> Vec<&String> {
        let has_index = matches!(self.relation.replica_identity, b'd' | b'i');
        let columns = self.relation.columns.iter();
        let columns = columns.filter(|column| has_index && column.key);
        columns.map(|column| &column.name).collect()
    }

    /// Whether the WAL names the columns of the primary key. It never has their order.
    fn wal_has_primary_key(&self) -> bool {
        self.relation.replica_identity == b'd' && !self.identity().is_empty()
    }

    fn is_configured(&self, column: &str) -> bool {
        self.relation.is_configured_key(self.change_events, column)
    }

    fn has_configured_key(&self) -> bool {
        self.relation.has_configured_key(self.change_events)
    }

    /// Whether the key's columns and their order are known without a table.
    fn is_key_in_wal(&self) -> bool {
        self.has_configured_key() || (self.wal_has_primary_key() && self.identity().len() == 1)
    }

    /// Whether the table's key lacks a column of the primary key in the WAL, whose order matters.
    fn has_lost_key_order(&self) -> bool {
        let mut columns = self.relation.columns.iter().enumerate();
        self.wal_has_primary_key()
            && !self.is_key_in_wal()
            && columns.any(|(index, column)| column.key && self.place(index).is_none())
    }

    /// Whether the relation can have had this table's key. A part of it would not be unique.
    fn agrees_with_wal(&self) -> bool {
        if self.has_configured_key() {
            return true;
        }
        let identity = self.identity();
        let key = self.key_columns();
        if self.wal_has_primary_key() {
            return identity.iter().all(|name| key.contains(name));
        }
        let is_identity = |key: &Key| {
            key.key_count == identity.len() && key.key_columns().all(|it| identity.contains(&it))
        };
        let has_identity = match self.relation.replica_identity {
            b'd' => !self
                .key()
                .is_some_and(|it| it.is_primary && it.is_immediate),
            b'i' => self.table.keys.iter().any(is_identity),
            _ => true,
        };
        let is_generated = |name: &str| self.table.column(name).is_some_and(|it| it.generated);
        has_identity && key.iter().all(|it| self.is_sent(it) || is_generated(it))
    }

    fn is_sent(&self, column: &str) -> bool {
        self.relation.columns.iter().any(|it| it.name == column)
    }

    /// The place in the table's key of the relation's column `index`.
    fn place(&self, index: usize) -> Option<usize> {
        let column = self.relation.columns.get(index)?;
        let now = match self.table.column(&column.name) {
            // A replacement can have a wider key.
            Some(_) if self.is_replacement && self.wal_has_primary_key() && !column.key => None,
            None if !self.is_replacement => self.renamed_to(index),
            known => known,
        }?;
        self.key_columns().iter().position(|it| **it == now.name)
    }

    /// The column that has taken the position and type of the relation's column `index`, which the table no
    /// longer has. Without it, a key column that was renamed since would silently leave the key.
    fn renamed_to(&self, index: usize) -> Option<&Column> {
        let columns = self.table.columns.iter();
        let mut sent = columns.filter(|now| !now.generated || self.is_sent(&now.name));
        let type_oid = self.relation.columns.get(index)?.type_oid;
        sent.nth(index)
            .filter(|now| now.type_oid == type_oid && !self.is_sent(&now.name))
    }

    fn description(&self, types: &[ColumnType], is_catalog_behind: bool) -> Description {
        let facts = self.facts(types, is_catalog_behind);
        let substituted = (0..types.len()).filter(|index| types[*index].is_substitute);
        let columns = types.iter().zip(&facts.columns);
        let current = self.table.columns.iter().filter(|_| !is_catalog_behind);
        let own = current.clone().filter(|_| !self.is_replacement);
        let numbered = own.filter(|it| !it.generated || self.is_sent(&it.name));
        Description {
            numbered_columns: numbered.map(|it| (it.number, it.name.clone())).collect(),
            catalog_columns: current.map(|it| (it.name.clone(), it.type_oid)).collect(),
            substituted: substituted.collect(),
            snapshot_types: Vec::from_iter(columns.map(|(it, facts)| snapshot_type(it, facts))),
            unsent: self.unsent(),
            is_key_unknown: false,
            loose_key: self.loose_key(),
            is_partitioned: self.table.partitioned,
            facts,
        }
    }

    fn facts(&self, types: &[ColumnType], is_catalog_behind: bool) -> TableFacts {
        let has_primary_key = self.key().is_some_and(|key| key.is_primary);
        let has_configured_key = self.has_configured_key();
        // A wrong NOT NULL or default would replace a NULL. The key keeps both, because its schema can be a
        // part of its bytes.
        let is_reliable = !self.is_replacement && !is_catalog_behind;
        let columns = self.relation.columns.iter().zip(types).enumerate();
        let columns = columns.map(|(index, (column, column_type))| {
            let place = self.place(index);
            let is_key = if has_configured_key {
                self.is_configured(&column.name)
            } else {
                place.is_some()
            };
            let is_trusted = is_reliable || is_key;
            let known = self.table.column(&column.name).filter(|_| is_trusted);
            let is_primary = is_trusted && has_primary_key && place.is_some();
            ColumnFacts {
                pg_type: column_type.pg_type.clone(),
                not_null: is_primary || known.is_some_and(|column| column.not_null),
                key: place,
                default: known.and_then(|column| column.default.clone()),
            }
        });
        TableFacts {
            columns: columns.collect(),
        }
    }

    fn unsent(&self) -> Vec<Generated> {
        let key = self.key_columns();
        // The catalog's key does not count if the WAL shows another primary key.
        let identity = self.identity();
        let sent_key = key.iter().filter(|name| self.is_sent(name));
        let has_other_key = self.wal_has_primary_key()
            && !(sent_key.count() == identity.len() && identity.iter().all(|it| key.contains(it)));
        let uses_key = !self.has_configured_key() && !has_other_key;
        let columns = self.table.columns.iter();
        let columns = columns.filter(|it| it.generated && !self.is_sent(&it.name));
        let unsent = columns.map(|column| Generated {
            name: column.name.clone(),
            is_key: self.is_configured(&column.name) || (uses_key && key.contains(&&column.name)),
        });
        unsent.collect()
    }
}

/// The index of a replica identity is unique and NOT NULL, and deletes have its columns.
fn use_identity_as_key(relation: &Relation, facts: &mut TableFacts) {
    let columns = relation.columns.iter().zip(&mut facts.columns);
    for (index, (column, facts)) in columns.enumerate() {
        facts.not_null = column.key;
        facts.key = column.key.then_some(index);
    }
}

/// The name that the JDBC driver reports, from which Debezium's snapshots take it.
fn snapshot_type(column_type: &ColumnType, facts: &ColumnFacts) -> String {
    let PgType { schema, name, .. } = &*column_type.pg_type;
    let default = facts.default.as_deref().unwrap_or_default();
    match name.as_str() {
        _ if !column_type.is_in_search_path => format!("\"{schema}\".\"{name}\""),
        _ if !default.contains("nextval(") => name.clone(),
        "int2" => "smallserial".to_owned(),
        "int4" => "serial".to_owned(),
        "int8" => "bigserial".to_owned(),
        _ => name.clone(),
    }
}
