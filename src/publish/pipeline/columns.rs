//! Finds the poison events that a router's configuration causes, such as by a misspelled column. Every later row
//! of the table has the same fault, so `errors.tolerance=all` must not skip them.

use std::collections::HashMap;
use std::sync::Arc;

use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::records::{Item, Poison, field_name, router_of};
use crate::source::ResolvedTable;
use crate::source::row::Relation;

/// The columns that a router needs, and that are missing or of a wrong type both in the rows being read and in
/// the catalog. A row that is merely older than its column is ordinary poison.
pub(super) struct UnusableColumns {
    connector: Arc<SourceConnector>,
    /// By table OID and column name, the property that names the column.
    properties: HashMap<u32, HashMap<String, String>>,
}

impl UnusableColumns {
    pub(super) fn new(connector: Arc<SourceConnector>) -> Self {
        Self {
            connector,
            properties: HashMap::new(),
        }
    }

    pub(super) fn bind(&mut self, relation: &Relation, table: &ResolvedTable) {
        let Ok(router) = router_of(&self.connector, &relation.schema, &relation.table) else {
            self.properties.remove(&relation.oid);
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
        let mut unusable = router.unusable_columns(&row_types);
        unusable.retain(|name, _| in_catalog.contains_key(name));
        self.properties.insert(relation.oid, unusable);
    }

    /// The error for `poison`, with a configuration error as its cause if its column is unusable. Its class is
    /// poison either way, so that the next start resumes at this row even within a transaction.
    pub(super) fn failure(&self, item: &Item<'_>, poison: Poison) -> Failure {
        let Some(property) = self.property_at_fault(item, &poison) else {
            return poison.into();
        };
        let cause = Failure::config(format!(
            "{property} does not match the table's current columns either"
        ))
        .detail("For that reason, the event is not skipped. Correct that property, or the table.");
        Failure::from(poison).caused_by(cause)
    }

    pub(super) fn property_at_fault(&self, item: &Item<'_>, poison: &Poison) -> Option<&String> {
        let Item::Change(change) = item else {
            return None;
        };
        let properties = self.properties.get(&change.relation.oid)?;
        properties.get(poison.column.as_ref()?)
    }
}
