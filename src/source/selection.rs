//! The tables of the database, and which of them a connector's lists select.

use std::collections::{HashMap, HashSet};

use serde::Deserialize;

use super::relation::TableName;
use crate::config::TableFilter;
use crate::error::Failure;
use crate::postgres::Session;

/// An ordinary or partitioned table.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct CatalogTable {
    pub(super) oid: u32,
    pub(super) name: TableName,
    pub(super) partitioned: bool,
    pub(super) unlogged: bool,
    /// Tables that it is a partition of, nearest first.
    pub(super) ancestors: Vec<u32>,
    /// Tables that it inherits from by `INHERITS`, at any depth, highest OID first.
    pub(super) parents: Vec<u32>,
}

/// What a connector's lists select.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The outbox tables, without partitions of one: the root stands for them.
    pub(super) tables: Vec<u32>,
    /// For each table that is selected only because it inherits from another, that table.
    pub(super) parents: HashMap<u32, TableName>,
    /// The partitions of the outbox tables.
    pub(super) partitions: HashSet<TableName>,
    /// Tables that would be outbox tables, but no publication can contain them.
    pub(super) unlogged: Vec<TableName>,
}

const TABLES: &str = "WITH RECURSIVE inherited (child, parent) AS (\
    SELECT inhrelid, inhparent FROM pg_inherits JOIN pg_class p ON p.oid = inhparent \
    WHERE p.relkind IN ('r', 'f') UNION \
    SELECT child, inhparent FROM inherited JOIN pg_inherits ON inhrelid = parent) \
    SELECT json_build_array(c.oid::bigint, ARRAY[n.nspname, c.relname], c.relkind = 'p', \
    c.relpersistence = 'u', CASE WHEN c.relispartition THEN ARRAY(SELECT a.relid::oid::bigint \
    FROM pg_partition_ancestors(c.oid) a WHERE a.relid <> c.oid) ELSE '{}' END, \
    coalesce(i.parents, '{}')) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    LEFT JOIN (SELECT child, array_agg(parent::bigint ORDER BY parent DESC) AS parents \
    FROM inherited GROUP BY child) i ON i.child = c.oid \
    WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' \
    AND n.nspname NOT IN ('pg_catalog', 'information_schema') AND n.nspname NOT LIKE 'pg\\_toast%' \
    ORDER BY n.nspname, c.relname";

impl Session {
    /// Every permanent table of the database, by name.
    pub(super) async fn all_tables(&self) -> Result<Vec<CatalogTable>, Failure> {
        self.json("list the tables that match table.include.list", TABLES)
            .await
    }
}

impl Selection {
    pub(super) fn new(filter: &TableFilter, catalog: &[CatalogTable]) -> Self {
        let takes = |table: &CatalogTable| filter.takes(&table.name.0, &table.name.1);
        let listed: HashMap<u32, &TableName> = catalog
            .iter()
            .filter(|table| !table.unlogged && takes(table))
            .map(|table| (table.oid, &table.name))
            .collect();
        let mut selection = Self::default();
        let mut children = Vec::new();
        for table in catalog {
            let (schema, name) = &table.name;
            let is_partition = table.ancestors.iter().any(|oid| listed.contains_key(oid));
            let parent = table.parents.iter().find_map(|oid| listed.get(oid));
            let parent = parent.filter(|_| filter.takes_child(schema, name));
            if table.unlogged {
                if takes(table) || parent.is_some() || (is_partition && filter.partitions) {
                    selection.unlogged.push(table.name.clone());
                }
            } else if is_partition {
                selection.partitions.insert(table.name.clone());
            } else if listed.contains_key(&table.oid) {
                selection.tables.push(table.oid);
            } else if let Some(parent) = parent {
                children.push(table.oid);
                selection.parents.insert(table.oid, (*parent).clone());
            }
        }
        // A snapshot reads them in this order, and older children usually have older events.
        children.sort_unstable();
        selection.tables.append(&mut children);
        selection
    }
}
