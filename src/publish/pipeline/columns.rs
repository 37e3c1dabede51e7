//! Finds the poison events that a router's configuration causes, such as by a misspelled column. Every later row
//! of the table has the same fault, so `errors.tolerance=all` must neither skip nor dead-letter them.

use std::collections::HashMap;
use std::sync::Arc;

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::records::{Item, Poison, field_name, router_of};
use crate::source::ResolvedTable;
use crate::source::row::Relation;

/// The columns that a router needs, and that the rows being read lack or have with a wrong type, if the catalog does
/// too or if the column was renamed. A row that is merely older than its column is ordinary poison.
pub(in crate::publish) struct UnusableColumns {
    connector: Arc<SourceConnector>,
    /// By table OID and column name, what is wrong with the column.
    faults: HashMap<Oid, HashMap<String, ColumnFault>>,
}

struct ColumnFault {
    /// The property that names the column.
    property: String,
    /// If the catalog has the column: the names under which the rows may have it.
    former_names: Vec<String>,
}

impl UnusableColumns {
    pub(in crate::publish) fn new(connector: Arc<SourceConnector>) -> Self {
        Self {
            connector,
            faults: HashMap::new(),
        }
    }

    pub(in crate::publish) fn bind(&mut self, relation: &Relation, table: &ResolvedTable) {
        let Ok(router) = router_of(&self.connector, &relation.name) else {
            self.faults.remove(&relation.oid);
            return;
        };
        let adjustment = self.connector.routing.values.field_names;
        let mut row_types = HashMap::new();
        for column in &relation.columns {
            row_types.insert(field_name(adjustment, &column.name), column.type_oid);
        }
        let mut catalog_types = HashMap::new();
        for (name, type_oid) in &table.catalog_columns {
            catalog_types.insert(field_name(adjustment, name), *type_oid);
        }
        let in_catalog = router.unusable_columns(&catalog_types);
        let mut faults = HashMap::new();
        for (name, property) in router.unusable_columns(&row_types) {
            let mut former_names = Vec::new();
            if !in_catalog.contains_key(&name) {
                for (former, type_oid) in &row_types {
                    if !catalog_types.contains_key(former)
                        && catalog_types.get(&name) == Some(type_oid)
                    {
                        former_names.push(format!("{former:?}"));
                    }
                }
                if former_names.is_empty() {
                    continue;
                }
                former_names.sort_unstable();
            }
            let fault = ColumnFault {
                property,
                former_names,
            };
            faults.insert(name, fault);
        }
        self.faults.insert(relation.oid, faults);
    }

    /// The error for `poison`, with a configuration error as its cause if its column is unusable. Its class is
    /// poison either way, so that the next start resumes at this row even within a transaction.
    pub(in crate::publish) fn failure(&self, item: &Item<'_>, mut poison: Poison) -> Failure {
        match self.fault(item, &poison) {
            Some(fault) => {
                // That remedy is for a row that is older than its column, and would drop this row's value.
                poison.remedy = None;
                Failure::from(poison).caused_by(fault.failure())
            }
            None => poison.into(),
        }
    }

    pub(in crate::publish) fn is_at_fault(&self, item: &Item<'_>, poison: &Poison) -> bool {
        self.fault(item, poison).is_some()
    }

    fn fault(&self, item: &Item<'_>, poison: &Poison) -> Option<&ColumnFault> {
        let Item::Change(change) = item else {
            return None;
        };
        let faults = self.faults.get(&change.relation.oid)?;
        faults.get(poison.column.as_ref()?)
    }
}

impl ColumnFault {
    fn failure(&self) -> Failure {
        let property = &self.property;
        let failure = if self.former_names.is_empty() {
            Failure::config(format!(
                "{property} does not match the table's current columns either"
            ))
            .detail(
                "For that reason, the event is not skipped. Correct that property, and start the connector \
                 again; it continues with this event. Changing the table does not change the rows that \
                 wait in the slot.",
            )
        } else {
            Failure::config(format!(
                "{property} matches the table, but the row is from a time when the column was probably named {}",
                self.former_names.join(" or ")
            ))
            .detail(
                "For that reason, the event is not skipped. Put the earlier name into that property, and \
                 start the connector again. When it stops at the first row with the new name, change the \
                 property back.",
            )
        };
        failure.see("docs/table-changes.md#rename-or-drop-a-column")
    }
}
