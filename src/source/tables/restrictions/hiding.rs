//! How well a column is hidden, by a `column.*` rule or by the chain of transforms.

use std::collections::HashMap;
use std::sync::Arc;

use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::postgres::row::Column;
use crate::source::catalog::{Table, TableName, Types};
use crate::source::resolved::ColumnRule;
use crate::source::row::{Relation, TableFacts};
use crate::source::{RouteTable, TableRouting};

/// How much of a column stays out of its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hiding {
    Nothing,
    Part,
    All,
}

impl Hiding {
    pub(crate) fn of(rule: &ColumnRule) -> Self {
        if !rule.is_shown || rule.mask.is_some() {
            Self::All
        } else if rule.truncate.is_some() {
            Self::Part
        } else {
            Self::Nothing
        }
    }
}

/// Finds what the transforms hide of each column. The caller provides it, because `source` knows no records.
pub(crate) type ProbeChain = fn(&SourceConnector, &Relation, &TableFacts) -> Vec<Hiding>;

/// A selected table, to pass through the transforms under its present or earlier names.
#[derive(Debug)]
pub(super) struct TableProbe {
    connector: Arc<SourceConnector>,
    routing: RouteTable,
    relation: Relation,
    facts: TableFacts,
}

impl TableProbe {
    pub(super) fn new(
        connector: &Arc<SourceConnector>,
        routing: RouteTable,
        relation: &Relation,
        facts: &TableFacts,
    ) -> Self {
        Self {
            connector: Arc::clone(connector),
            routing,
            relation: relation.clone(),
            facts: facts.clone(),
        }
    }

    /// Returns a probe for each of the `tables`, by OID. `types` has the types of their columns.
    pub(super) fn of_tables(
        connector: &SourceConnector,
        routing: RouteTable,
        tables: &[Table],
        types: &Types,
    ) -> Result<HashMap<u32, Arc<Self>>, Failure> {
        let mut probes = HashMap::new();
        let options = connector.change_events.as_ref();
        let shared = Arc::new(connector.clone());
        for table in tables {
            let relation = with_all_columns(table);
            let probe = Self {
                connector: Arc::clone(&shared),
                routing,
                facts: types.description(&relation, table, options)?.facts,
                relation,
            };
            probes.insert(table.oid, Arc::new(probe));
        }
        Ok(probes)
    }

    /// For each column, if the table and its columns had these names. `None` is a name that no transform knows.
    pub(super) fn hiding(
        &self,
        (schema, table): &TableName,
        names: &[Option<&str>],
    ) -> Vec<Hiding> {
        let probe = match (self.routing)(&self.connector, schema, table) {
            TableRouting::ChangeEvents(probe) => probe,
            TableRouting::Filtered => return vec![Hiding::All; names.len()],
            TableRouting::Routed(_) | TableRouting::Unrouted(_) => {
                return vec![Hiding::Nothing; names.len()];
            }
        };
        let mut relation = self.relation.clone();
        relation.schema.clone_from(schema);
        relation.table.clone_from(table);
        for (index, (column, name)) in relation.columns.iter_mut().zip(names).enumerate() {
            column.name = name.map_or_else(|| format!("\0unnamed{index}"), str::to_owned);
        }
        probe(&self.connector, &relation, &self.facts)
    }
}

fn with_all_columns(table: &Table) -> Relation {
    let columns = table.columns.iter().map(|column| Column {
        name: column.name.clone(),
        key: table.is_in_identity(table.identity, &column.name),
        type_oid: column.type_oid,
        type_modifier: column.type_modifier,
    });
    Relation {
        oid: table.oid,
        schema: table.name.0.clone(),
        table: table.name.1.clone(),
        replica_identity: u8::try_from(table.identity).unwrap_or(b'd'),
        columns: columns.collect(),
    }
}
