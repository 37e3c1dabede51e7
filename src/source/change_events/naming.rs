//! Change events are published only under the name that their table had when they were written. Two
//! tables in one topic would overwrite and delete each other's records, so neither a renamed table nor a
//! child by `INHERITS` takes another table's name, as it does for an outbox.
//!
//! A rename stops nothing, because the new name is a new topic, which needs a snapshot anyway.

use crate::common::table::{Oid, TableName};
use crate::config::{Pattern, Renamed, SourceConnector};
use crate::offset::Own;
use crate::source::{Inventory, RouteTable, TableRouting};

/// Whether the connector has change events, and no router takes the table of this name.
pub(crate) fn is_change_table(
    connector: &SourceConnector,
    routing: RouteTable,
    name: &TableName,
) -> bool {
    connector.change_events.is_some()
        && !matches!(routing(connector, name), TableRouting::Routed(_))
}

/// The connector with the current names of its renamed outbox tables.
pub(crate) fn follow_outboxes(
    connector: &SourceConnector,
    routing: RouteTable,
    mut renamed: Vec<Renamed>,
) -> SourceConnector {
    renamed.retain(|table| !is_change_table(connector, routing, &table.before));
    connector.following(renamed)
}

/// The tables that a rename has taken out of the lists, although those still select the old name.
#[derive(Default)]
pub(crate) struct Deselected {
    pub(crate) warnings: Vec<String>,
    /// An entry of `table.include.list` is left without a table.
    pub(crate) problems: Vec<String>,
}

impl Deselected {
    pub(crate) fn find(
        connector: &SourceConnector,
        routing: RouteTable,
        inventory: &Inventory,
    ) -> Self {
        let mut found = Self::default();
        let is_renamed = |oid: Oid| inventory.renamed.iter().any(|table| table.oid == oid);
        let selected = inventory.own.iter().filter_map(|(oid, own)| match own {
            Own::Table(name) if !is_renamed(*oid) => Some(name.to_string()),
            _ => None,
        });
        let selected: Vec<String> = selected.collect();
        for Renamed { before, now, .. } in &inventory.renamed {
            if !is_change_table(connector, routing, before) || !connector.tables.names(before) {
                continue;
            }
            let before = before.to_string();
            let now = now.to_string();
            let text = format!(
                "table {before} was renamed to {now}, which is not selected, so it is no longer published"
            );
            let is_vacant = |entry: &Pattern| {
                entry.matches(&before) && !selected.iter().any(|name| entry.matches(name))
            };
            if connector.tables.tables.include.iter().any(is_vacant) {
                found.problems.push(format!(
                    "{text}; replace or remove the old name in table.include.list"
                ));
            } else if selected.contains(&before) {
                found.warnings.push(format!(
                    "{text}; the new {before} continues its topic, where rows that only the old table \
                     had are not deleted"
                ));
            } else {
                found.warnings.push(text);
            }
        }
        found
    }
}
