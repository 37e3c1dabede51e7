//! Checksums by which the connector recognizes that a table is as a comparison has found it. They are not stored.

use std::collections::BTreeMap;

use serde_json::json;

use super::{CapturedTable, CapturedTables, PartitionedTable};
use crate::common::hash::fnv1a;
use crate::common::table::Oid;

impl CapturedTables {
    /// Returns the version of each table and partitioned table, by OID.
    pub(crate) fn checksums(&self) -> BTreeMap<Oid, u32> {
        let tables = self
            .tables
            .iter()
            .map(|table| (table.origin.oid, self.version_of(table)));
        let roots = self
            .partitioned
            .iter()
            .map(|root| (root.oid, root.version()));
        tables.chain(roots).collect()
    }

    /// Changes with each migration that marks the table.
    pub(crate) fn version_of(&self, table: &CapturedTable) -> u32 {
        let definition = &table.definition;
        let mut facts = vec![json!(table.name)];
        facts.extend(self.options.map(|options| json!(options.xid.as_u32())));
        for part in table.parts() {
            facts.push(json!([part.oid, part.entry, part.renamed]));
        }
        for (at, column) in definition.relation.columns.iter().enumerate() {
            let state = &definition.columns[at];
            let described = &definition.facts.columns[at];
            let members: Vec<&String> = state
                .contained_types
                .iter()
                .filter_map(|oid| self.type_members.get(oid))
                .flat_map(|contained| &contained.members)
                .collect();
            // A command and a connector of neighbouring releases must agree, and 0.10.0 has null here.
            let members = (!members.is_empty()).then_some(members);
            facts.push(json!([
                state.number,
                column.name,
                column.type_oid,
                column.type_modifier
            ]));
            facts.push(json!([described.key, described.default, members]));
        }
        if definition.stamps.has_replaced_file() {
            facts.push(json!(definition.stamps.columns));
        }
        if let Some(key) = definition.key_constraint
            && key.allows_deferral
        {
            facts.push(json!(key.oid));
        }
        fnv1a(json!(facts).to_string().as_bytes())
    }
}

impl PartitionedTable {
    /// Changes with its partitions.
    pub(crate) fn version(&self) -> u32 {
        fnv1a(json!(self.leaves).to_string().as_bytes())
    }
}
