//! Finds the columns that are published although a rule means to hide them.

use super::changes::with_record_key;
use super::columns::Table;
use super::route_table;
use crate::config::internal::SourceConnector;
use crate::source::row::Relation;
use crate::source::{ResolvedTable, TableRouting};

/// A warning with its remedy for each such column.
pub(crate) fn exposed_columns(
    connector: &SourceConnector,
    relation: &Relation,
    resolved: &ResolvedTable,
) -> Vec<String> {
    let ResolvedTable { facts, rules, .. } = resolved;
    let mut warnings = Vec::new();
    if rules.iter().all(|rule| rule.hidden_as.is_none()) {
        return warnings;
    }
    let routing = route_table(connector, &relation.schema, &relation.table);
    if matches!(routing, TableRouting::Filtered | TableRouting::Unrouted(_)) {
        return warnings;
    }
    // The key of an outbox event is a column of the value, to which the rules apply.
    let options = connector.change_events.as_ref();
    let options = options.filter(|_| matches!(routing, TableRouting::ChangeEvents(_)));
    let keyed = options.map(|it| with_record_key(relation, facts, it));
    let table = Table::new(relation, keyed.as_ref().unwrap_or(facts), rules, connector);
    for (index, rule) in rules.iter().enumerate() {
        let Some(name) = &rule.hidden_as else {
            continue;
        };
        if keyed.is_some() && table.key.iter().any(|it| it.index == index) {
            warnings.push(format!(
                "column {name} is hidden in the value, but is published in the key; name other columns of the \
                 replica identity in message.key.columns, or change the rule so that it shows the column"
            ));
            continue;
        }
        let column = table.columns.iter().find(|it| it.index == index);
        let Some(column) = column.filter(|it| !it.is_masked()) else {
            continue;
        };
        warnings.push(if rule.mask.is_some() {
            format!(
                "column {name} is not masked, because a mask does not apply to type {}; leave it out with \
                 column.exclude.list or column.include.list instead",
                column.type_name
            )
        } else {
            format!(
                "column {name} is not masked, because column.truncate.to.<n>.chars matches it too and takes \
                 precedence; remove it from that property"
            )
        });
    }
    warnings
}
