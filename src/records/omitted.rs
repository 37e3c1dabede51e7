//! Finds the columns that records lack although no rule hides them.
//!
//! It alone decides that a key lacks a column, for `check`, the first start and each row. Different rows would share
//! such a key, so a key is rejected if Postgres does not publish one of its columns, or if
//! `include.unknown.datatypes=false` leaves one out.

use super::changes::with_record_key;
use super::columns::Table;
use super::problem::RowProblem;
use super::{route_table, transform};
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::source::row::Relation;
use crate::source::{ResolvedTable, TableRouting};

/// Why the key of a table's change events lacks a column, with the remedy.
pub(crate) fn incomplete_key(
    connector: &SourceConnector,
    relation: &Relation,
    resolved: &ResolvedTable,
) -> Option<String> {
    let problem = key_problem(connector, relation, resolved)?;
    Some(format!(
        "column {:?} of {}: {}",
        problem.column?, relation.name, problem.reason
    ))
}

/// [`incomplete_key`] as the problem of each row.
pub(super) fn key_problem(
    connector: &SourceConnector,
    relation: &Relation,
    resolved: &ResolvedTable,
) -> Option<RowProblem> {
    const SHARED: &str = "the key would lack this column, so different rows would share a key";
    let options = connector.change_events.as_ref();
    let options = options.filter(|_| has_change_events(connector, relation))?;
    if let Some(column) = resolved.unsent.iter().find(|column| column.is_key) {
        let reason = format!(
            "{SHARED}: it is generated, and Postgres does not publish it; name other columns of the \
             replica identity in message.key.columns"
        );
        return Some(RowProblem::column(&column.name, reason));
    }
    let facts = with_record_key(relation, &resolved.facts, options);
    let table = Table::new(relation, &facts, &resolved.rules, connector);
    let is_read = |index: usize| table.key.iter().any(|column| column.index == index);
    let mut columns = relation.columns.iter().zip(&facts.columns).enumerate();
    let (_, (column, lost)) =
        columns.find(|(index, (_, it))| it.key.is_some() && !is_read(*index))?;
    let reason = format!(
        "{SHARED}: its type {} is not supported; set include.unknown.datatypes=true, or name other \
         columns of the replica identity in message.key.columns",
        lost.pg_type.name
    );
    Some(RowProblem::column(&column.name, reason))
}

/// What to do about a column of an outbox that is left out for its type.
fn unknown_type_remedy(connector: &SourceConnector) -> &'static str {
    if connector.routing.values.include_unknown == Some(true) {
        "include.unknown.datatypes does not cover such an array, so change its type, or name it in \
         column.exclude.list"
    } else {
        "set include.unknown.datatypes=true to publish it as bytes, or name it in column.exclude.list"
    }
}

/// A warning for each column that is left out, and for a key that is not known.
pub(crate) fn omission_warnings(
    connector: &SourceConnector,
    relation: &Relation,
    resolved: &ResolvedTable,
) -> Vec<(LogCode, String)> {
    let has_change_events = has_change_events(connector, relation);
    // A router publishes only the columns that it names, and only a placement can do without its column.
    let is_wanted = |name: &str| {
        let mut placements =
            transform::routers(&connector.routing.transforms).flat_map(|it| &it.placements);
        has_change_events || placements.any(|placement| placement.column == name)
    };
    let table = Table::new(relation, &resolved.facts, &resolved.rules, connector);
    let label = &table.name;
    let mut warnings = Vec::new();
    let columns = relation.columns.iter().zip(&resolved.facts.columns);
    for (index, ((column, facts), rule)) in columns.zip(&resolved.rules).enumerate() {
        let is_published = table.columns.iter().any(|it| it.index == index);
        if rule.is_shown && !is_published && !has_change_events && is_wanted(&column.name) {
            let text = format!(
                "column {label}.{} is left out, because its type {} is not supported; {}",
                column.name,
                facts.pg_type.name,
                unknown_type_remedy(connector)
            );
            warnings.push((LogCode::ColumnOmitted, text));
        }
    }
    for column in resolved.unsent.iter().filter(|it| is_wanted(&it.name)) {
        // Only a placement asks for such a column. All change events lack it alike.
        if column.is_shown && !has_change_events {
            let text = format!(
                "column {label}.{} is left out, because it is generated; name it in column.exclude.list, \
                 or, for a stored one from Postgres 18, set the publication's \
                 publish_generated_columns = stored",
                column.name
            );
            warnings.push((LogCode::ColumnOmitted, text));
        }
    }
    if resolved.is_key_unknown && has_change_events {
        let text = format!(
            "the key that {label} had is no longer in the catalog, so its waiting changes get the columns \
             of their replica identity in the table's order, or a null key without such an index; they \
             may not replace or delete its earlier records"
        );
        warnings.push((LogCode::KeyChanged, text));
    }
    warnings
}

fn has_change_events(connector: &SourceConnector, relation: &Relation) -> bool {
    matches!(
        route_table(connector, &relation.name),
        TableRouting::ChangeEvents(_)
    ) && !connector.reads_only_signals(&relation.name)
}
