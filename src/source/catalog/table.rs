//! A table with its columns, keys and partitions, and what follows from them.

use std::collections::{BTreeSet, HashMap};

use serde::Deserialize;

use crate::common::diagnostic::Step;
use crate::common::table::{Oid, TableName};
use crate::common::xid::Xid;
use crate::config::TableFilter;
use crate::postgres::{identifier, row};
use crate::source::row::Relation;

/// The transaction that last gave a table its name or its owner, and that owner.
pub(crate) type Renamed = (Xid, Oid);

/// First version that does not accept a replica identity with an unpublished generated column.
const STRICT_IDENTITY_SINCE: u32 = 18;

/// A table as the catalog has it now. The fields after `is_described` are empty unless that is true,
/// except that the partitions of a described table have those up to `partition_key`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Table {
    pub(crate) oid: Oid,
    pub(crate) name: TableName,
    pub(crate) partitioned: bool,
    pub(crate) is_foreign: bool,
    /// Postgres says that no publication can send its rows, for example because it is unlogged or foreign.
    /// `pg_publication_tables` lists such a partition all the same.
    pub(crate) is_unpublishable: bool,
    /// Other tables may inherit from it by `INHERITS`. This stays true after the last child is dropped,
    /// until the table is analyzed.
    pub(crate) has_children: bool,
    /// Our role may alter it.
    pub(crate) owned: bool,
    /// Its direct parents, and whether it is being detached concurrently.
    pub(crate) inherits: Vec<(Oid, bool)>,
    /// Tables that it is a partition of, nearest first.
    pub(crate) ancestors: Vec<Oid>,
    pub(crate) ancestor_names: Vec<TableName>,
    /// Tables that it inherits from by `INHERITS`, at any depth, highest OID first.
    pub(crate) parents: Vec<Oid>,
    pub(crate) is_described: bool,
    /// `relreplident`.
    pub(crate) identity: char,
    /// The planner's estimate; negative when it has none.
    pub(crate) rows: f64,
    /// The primary key first, then the oldest.
    pub(crate) keys: Vec<Key>,
    /// The columns in its own partition key, also those in expressions.
    pub(crate) partition_key: Vec<String>,
    /// The same for its ancestors.
    pub(crate) ancestor_keys: Vec<String>,
    /// Its partitions at any depth, level by level, and siblings by OID.
    pub(crate) partitions: Vec<Table>,
    pub(crate) columns: Vec<Column>,
    /// `schema.table`, quoted where SQL needs that.
    pub(crate) sql: String,
    /// Read by the same query as `name`. A newer value with an older name would look like a rename that was undone.
    pub(crate) renamed: Renamed,
    pub(crate) server_major: u32,
    /// The search path finds it.
    pub(crate) is_visible: bool,
    pub(crate) may_select: bool,
    /// Row-level security applies to our role.
    pub(crate) row_security: bool,
    /// It has row-level security, but its policies let our role read every row.
    pub(crate) policies_allow_all: bool,
    /// For a table that a connector selects only because it inherits from another, that table.
    pub(crate) listed_parent: Option<TableName>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: String,
    /// `attnum`, which a rename does not change.
    pub(crate) number: i16,
    pub(crate) type_oid: Oid,
    pub(crate) type_modifier: i32,
    pub(crate) generated: bool,
    /// It is generated, and not virtual.
    pub(crate) stored: bool,
    /// The column or its domain forbids NULL.
    pub(crate) not_null: bool,
    /// Its type is `oid` or a domain over it, such as `lo`.
    pub(crate) is_oid: bool,
    pub(crate) is_domain: bool,
    /// An SQL expression. That of a generated column is no default.
    pub(crate) default: Option<String>,
    /// For a timestamp: its value in rows that are older than the column.
    pub(crate) missing_value: Option<String>,
}

/// A unique index.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Key {
    pub(crate) name: String,
    /// An expression has an empty name. The columns of `INCLUDE` follow the first `key_count`.
    pub(crate) columns: Vec<String>,
    pub(crate) key_count: usize,
    pub(crate) is_primary: bool,
    /// `REPLICA IDENTITY USING INDEX` names it.
    pub(crate) is_identity: bool,
    /// It is not deferrable.
    pub(crate) is_immediate: bool,
    pub(crate) is_valid: bool,
    pub(crate) is_partial: bool,
}

impl Column {
    /// The column as the stream describes it. Only [`Table::relation`] knows whether it is in the key.
    pub(crate) fn as_sent(&self) -> row::Column {
        row::Column {
            name: self.name.clone(),
            key: false,
            type_oid: self.type_oid,
            type_modifier: self.type_modifier,
        }
    }
}

impl Key {
    /// Its columns without those of `INCLUDE`.
    pub(crate) fn key_columns(&self) -> impl Iterator<Item = &String> {
        self.columns.iter().take(self.key_count)
    }

    pub(crate) fn has(&self, column: &str) -> bool {
        self.columns.iter().any(|name| name == column)
    }
}

impl Table {
    /// `schema.table`, for people.
    pub(crate) fn label(&self) -> String {
        self.name.to_string()
    }

    /// `"schema"."table"`, for the server.
    pub(crate) fn qualified(&self) -> String {
        self.name.quoted()
    }

    /// The steps that let `user` read it.
    pub(crate) fn grant_steps(&self, user: &str) -> Vec<Step> {
        let schema = identifier(&self.name.schema);
        let user = identifier(user);
        Step::statements(
            "As the table's owner, grant the privileges",
            [
                format!("GRANT USAGE ON SCHEMA {schema} TO {user}"),
                format!("GRANT SELECT ON {} TO {user}", self.qualified()),
            ],
        )
    }

    /// Whether row-level security may hide rows from our role.
    pub(crate) fn has_hidden_rows(&self) -> bool {
        self.row_security && !self.policies_allow_all
    }

    /// The name that predicates and column rules see.
    pub(crate) fn configured_name(&self, filter: &TableFilter) -> TableName {
        let name = self.listed_parent.as_ref().unwrap_or(&self.name);
        filter.known_as(name).clone()
    }

    pub(crate) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Describes the table as the stream would, and marks those of the `columns` that are in its identity.
    pub(crate) fn relation(&self, name: TableName, mut columns: Vec<row::Column>) -> Relation {
        for column in &mut columns {
            column.key = self.is_in_identity(self.identity, &column.name)
                && self.column(&column.name).is_some();
        }
        Relation {
            oid: self.oid,
            name,
            replica_identity: u8::try_from(self.identity).unwrap_or(b'd'),
            columns,
        }
    }

    /// Its partitions that hold rows.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = &Table> {
        self.partitions.iter().filter(|table| !table.partitioned)
    }

    pub(crate) fn with_partitions(&self) -> impl Iterator<Item = &Table> {
        std::iter::once(self).chain(&self.partitions)
    }

    /// One of its partitions with its own keys, and otherwise described like this table.
    pub(crate) fn described_partition(&self, partition: &Table) -> Table {
        Table {
            is_described: true,
            columns: self.columns.clone(),
            sql: partition.qualified(),
            server_major: self.server_major,
            may_select: self.may_select,
            ..partition.clone()
        }
    }

    /// The tables under whose names a publication sends its rows.
    pub(crate) fn published_as(&self, via_root: bool) -> Vec<&Table> {
        if via_root || self.leaves().next().is_none() {
            vec![self]
        } else {
            self.leaves().collect()
        }
    }

    /// For a selected table, the tables under whose names the connector takes its rows.
    pub(crate) fn selected_senders(&self, filter: &TableFilter, via_root: bool) -> Vec<&Table> {
        if via_root || !self.partitioned {
            return vec![self];
        }
        let is_taken = |leaf: &&Table| filter.takes_leaf(&leaf.name);
        self.leaves().filter(is_taken).collect()
    }

    /// The index that gives change events their key, unless `message.key.columns` does.
    pub(crate) fn change_key(&self) -> Option<&Key> {
        let keys = self.keys.iter().filter(|key| !key.has(""));
        keys.min_by_key(|key| (!key.is_primary, &key.name))
    }

    /// The columns of that key. Those of `INCLUDE` count, except in a primary key.
    pub(crate) fn change_key_columns(&self) -> Vec<&String> {
        match self.change_key() {
            Some(key) if key.is_primary => key.key_columns().collect(),
            Some(key) => key.columns.iter().collect(),
            None => Vec::new(),
        }
    }

    /// The index that a replica identity setting chooses.
    pub(crate) fn identity_key(&self, setting: char) -> Option<&Key> {
        let is_chosen =
            |key: &&Key| (setting == 'd' && key.is_primary) || (setting == 'i' && key.is_identity);
        self.keys.iter().find(is_chosen)
    }

    /// Whether the column is part of the replica identity under this setting.
    pub(crate) fn is_in_identity(&self, setting: char, column: &str) -> bool {
        let has = |key: &Key| key.key_columns().any(|name| name == column);
        setting == 'f' || self.identity_key(setting).is_some_and(has)
    }

    /// Whether it, or a present or future partition, has no usable replica identity: Postgres rejects
    /// updates and deletes once a publication publishes them.
    pub(crate) fn lacks_identity(&self) -> bool {
        self.parts_without_identity(false).next().is_some()
    }

    /// The table and the partitions to which that applies. `publishes_generated`: the publication has
    /// stored generated columns.
    pub(crate) fn parts_without_identity(
        &self,
        publishes_generated: bool,
    ) -> impl Iterator<Item = &Table> {
        self.with_partitions().filter(move |table| {
            // A new partition inherits its parent's primary key, but not its setting.
            let setting = if table.partitioned {
                'd'
            } else {
                table.identity
            };
            !self.accepts_identity(setting, table.identity_key(setting), publishes_generated)
        })
    }

    /// Whether Postgres can publish updates and deletes of the table, or of a partition, under this
    /// setting and the index that it chooses.
    pub(crate) fn accepts_identity(
        &self,
        setting: char,
        key: Option<&Key>,
        publishes_generated: bool,
    ) -> bool {
        let is_strict = self.server_major >= STRICT_IDENTITY_SINCE;
        let mut unpublished = self
            .columns
            .iter()
            .filter(|it| is_strict && it.generated && !(it.stored && publishes_generated));
        match setting {
            'f' => unpublished.next().is_none(),
            _ => {
                key.is_some_and(|key| key.is_immediate && !unpublished.any(|it| key.has(&it.name)))
            }
        }
    }

    /// The statement that gives a table which [lacks an identity](Table::lacks_identity) one.
    pub(crate) fn identity_statement(&self) -> Option<String> {
        // New partitions would not inherit the setting, and Postgres 18 does not accept it for a table
        // with an unpublished generated column. An explicit setting is the owner's decision.
        let generated = self.columns.iter().any(|column| column.generated);
        (self.identity == 'd' && !self.partitioned && !generated).then(|| {
            let name = self.qualified();
            format!("ALTER TABLE ONLY {name} REPLICA IDENTITY FULL")
        })
    }

    /// The columns in the partition keys of the table and its partitions.
    pub(crate) fn partition_columns(&self) -> BTreeSet<&String> {
        let keys = self.with_partitions().map(|table| &table.partition_key);
        keys.flatten().collect()
    }

    /// The number of columns in the narrowest unique index that has `column`, and otherwise only columns of
    /// partition keys, which Postgres requires in it. Only 1 rules out that two rows have the same value.
    pub(crate) fn unique_width(&self, column: &str) -> Option<usize> {
        let mut allowed = self.partition_columns();
        allowed.extend(&self.ancestor_keys);
        let fits = |key: &&Key| {
            let mut names = key.columns.iter().take(key.key_count);
            names.clone().any(|name| name == column)
                && names.all(|name| name == column || allowed.contains(name))
        };
        let keys = self
            .keys
            .iter()
            .filter(|key| key.is_valid && !key.is_partial);
        keys.filter(fits).map(|key| key.key_count).min()
    }
}

fn positions(tables: &[Table]) -> HashMap<Oid, usize> {
    tables.iter().map(|table| table.oid).zip(0..).collect()
}

/// Sorts the tables by name, and finds the ancestors and parents of each among them.
pub(super) fn link(mut tables: Vec<Table>) -> Vec<Table> {
    tables.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let positions = positions(&tables);
    for index in 0..tables.len() {
        let mut above = Table::default();
        let mut parents = BTreeSet::new();
        let mut edges = tables[index].inherits.clone();
        while let Some((oid, is_detaching)) = edges.pop() {
            // Postgres does not publish a partition through the table that it is leaving.
            let Some(&position) = positions.get(&oid).filter(|_| !is_detaching) else {
                continue;
            };
            let parent = &tables[position];
            if parent.partitioned {
                above.ancestors.push(oid);
                above.ancestor_names.push(parent.name.clone());
                above.ancestor_keys.extend_from_slice(&parent.partition_key);
            } else if !parents.insert(oid) {
                continue;
            }
            edges.extend(&parent.inherits);
        }
        let table = &mut tables[index];
        table.ancestors = above.ancestors;
        table.ancestor_names = above.ancestor_names;
        table.ancestor_keys = above.ancestor_keys;
        table.parents = parents.into_iter().rev().collect();
    }
    tables
}

/// The described ones of linked tables, each with its partitions.
pub(super) fn assemble(mut tables: Vec<Table>) -> Vec<Table> {
    let described = tables.iter().filter(|table| table.is_described);
    let mut described: Vec<Table> = described.cloned().collect();
    let positions = positions(&described);
    tables.sort_by_cached_key(|table| {
        let path: Vec<Oid> = table.ancestors.iter().rev().copied().collect();
        (path.len(), path, table.oid)
    });
    for table in &tables {
        for position in table.ancestors.iter().filter_map(|oid| positions.get(oid)) {
            described[*position].partitions.push(table.clone());
        }
    }
    described
}
