//! Finds the columns that change events have only because `include.unknown.datatypes` is unset.

use crate::config::SourceConnector;
use crate::records::types::{self, Measure};
use crate::records::{publishes_changes, transform};
use crate::source::row::{Relation, TableFacts};
use crate::source::{ColumnRule, Hiding};

/// Returns their positions in `relation`, without those that a rule or a transform hides.
pub(crate) fn unknown_columns(
    connector: &SourceConnector,
    relation: &Relation,
    facts: &TableFacts,
    rules: &[ColumnRule],
) -> Vec<usize> {
    let options = &connector.routing.values;
    if options.include_unknown.is_some() || !publishes_changes(connector, &relation.name) {
        return Vec::new();
    }
    let mut positions = Vec::new();
    for (position, column) in relation.columns.iter().enumerate() {
        let pg_type = &facts.columns[position].pg_type;
        let measure = Measure::of(pg_type, column.type_modifier);
        if Hiding::of(&rules[position]) != Hiding::All
            && types::describe(pg_type, measure, options).is_none()
        {
            positions.push(position);
        }
    }
    if !positions.is_empty() && !connector.routing.transforms.is_empty() {
        let hiding = transform::hidden_columns(connector, relation, facts);
        positions.retain(|position| hiding[*position] != Hiding::All);
    }
    positions
}
