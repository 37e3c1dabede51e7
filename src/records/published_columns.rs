//! Describes the columns that reach a table's records, for the checks that ask what a setting would change.

use super::columns::Table;
use super::schema::Kind;
use super::{route_table, transform};
use crate::config::SourceConnector;
use crate::source::row::Relation;
use crate::source::{Hiding, ResolvedTable, TableRouting};

#[derive(Debug, Clone)]
pub(crate) struct PublishedColumn {
    pub(crate) name: String,
    /// It can be NULL, and its schema has a default that could stand for the NULL.
    pub(crate) has_null_default: bool,
    /// Its type may have values without a Connect form.
    pub(crate) may_be_unconvertible: bool,
    pub(crate) is_text: bool,
}

/// The columns that a router publishes, or those of the table's change events that no rule or transform hides.
pub(crate) fn published_columns(
    connector: &SourceConnector,
    relation: &Relation,
    resolved: &ResolvedTable,
) -> Vec<PublishedColumn> {
    let mut columns = Table::new(relation, &resolved.facts, &resolved.rules, connector).columns;
    match route_table(connector, &relation.name) {
        TableRouting::Routed(router) => {
            columns.retain(|column| router.options.publishes(&column.name));
        }
        TableRouting::ChangeEvents(_) => {
            let hiding = transform::hidden_columns(connector, relation, &resolved.facts);
            columns.retain(|column| hiding[column.index] != Hiding::All);
        }
        TableRouting::Filtered | TableRouting::Unrouted(_) => columns.clear(),
    }
    columns
        .into_iter()
        .map(|column| PublishedColumn {
            name: column.name.to_string(),
            has_null_default: !resolved.facts.columns[column.index].not_null
                && column.schema.default.is_some(),
            may_be_unconvertible: !column.codec.converts_every_value(),
            is_text: column.schema.kind == Kind::String,
        })
        .collect()
}
