//! Finds the columns that are published although a rule means to hide them.

use super::changes::with_record_key;
use super::columns::{BoundColumn, Table};
use super::route_table;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{ColumnMismatch, SourceConnector};
use crate::source::row::Relation;
use crate::source::tables::ExposedColumn;
use crate::source::{ColumnRule, ResolvedTable, TableRouting};

const IN_KEY: &str = "is hidden in the value, but is published in the key; name other columns of the replica \
    identity in message.key.columns, or change the rule so that it shows the column";

const TRUNCATED_INSTEAD: &str = "is not masked, because column.truncate.to.<n>.chars matches it too and takes \
    precedence; remove it from that property";

/// Returns each such column that is not accepted.
pub(crate) fn exposed_columns(
    connector: &SourceConnector,
    relation: &Relation,
    resolved: &ResolvedTable,
) -> Vec<ExposedColumn> {
    let ResolvedTable { facts, rules, .. } = resolved;
    let is_hidden = |rule: &ColumnRule| rule.hidden_as.is_some() || rule.truncate.is_some();
    if !rules.iter().any(is_hidden) && resolved.unqualified_rules.is_empty() {
        return Vec::new();
    }
    let routing = route_table(connector, &relation.schema, &relation.table);
    if matches!(routing, TableRouting::Filtered | TableRouting::Unrouted(_)) {
        return Vec::new();
    }
    let unqualified = resolved.unqualified_rules.iter();
    let mut exposed = Vec::from_iter(unqualified.map(|rule| ExposedColumn {
        path: rule.path.clone(),
        text: rule.text(),
    }));
    // The key of an outbox event is a column of the value, to which the rules apply.
    let options = connector.change_events.as_ref();
    let options = options.filter(|_| matches!(routing, TableRouting::ChangeEvents(_)));
    let keyed = options.map(|it| with_record_key(relation, facts, it));
    let table = Table::new(relation, keyed.as_ref().unwrap_or(facts), rules, connector);
    let tables = &resolved.rule_names;
    for (index, (rule, column)) in rules.iter().zip(&relation.columns).enumerate() {
        if !is_hidden(rule)
            || connector
                .routing
                .columns
                .mismatch
                .accepts(tables, &column.name)
        {
            continue;
        }
        let bound = table.columns.iter().find(|it| it.index == index);
        // A truncation hides nothing of a type whose values are never longer.
        if rule.hidden_as.is_none() && !bound.is_some_and(BoundColumn::is_truncated) {
            continue;
        }
        let cause = if keyed.is_some() && table.key.iter().any(|it| it.index == index) {
            Some(IN_KEY.to_owned())
        } else {
            bound.and_then(|it| cause_in_value(rule, it))
        };
        if let Some((cause, root)) = cause.zip(tables.last()) {
            let path = format!("{root}.{}", column.name);
            let text = format!(
                "column {} {cause}",
                rule.hidden_as.as_ref().unwrap_or(&path)
            );
            exposed.push(ExposedColumn { path, text });
        }
    }
    exposed
}

fn cause_in_value(rule: &ColumnRule, column: &BoundColumn) -> Option<String> {
    let unfit = |outcome: &str, means: &str| {
        format!(
            "is not {outcome}, because a {means} does not apply to type {}; leave it out with \
             column.exclude.list or column.include.list instead",
            column.type_name
        )
    };
    if column.is_masked() {
        None
    } else if rule.mask.is_some() {
        Some(unfit("masked", "mask"))
    } else if rule.hidden_as.is_some() {
        Some(TRUNCATED_INSTEAD.to_owned())
    } else {
        (!column.is_truncatable()).then(|| unfit("truncated", "truncation"))
    }
}

/// Fails with a configuration error if there are `exposed` columns, and `column.rule.mismatch.strategy` is `fail`.
pub(crate) fn verify_hidden(
    connector: &SourceConnector,
    exposed: &[ExposedColumn],
) -> Result<(), Failure> {
    let mismatch = &connector.routing.columns.mismatch;
    if exposed.is_empty() || !mismatch.fails {
        return Ok(());
    }
    let causes = Vec::from_iter(exposed.iter().map(|it| it.text.as_str()));
    let text = format!(
        "walpost stops before it publishes a hidden value ({}=fail), and no change is lost: {}; or, to publish \
         the values, {}",
        ColumnMismatch::STRATEGY,
        causes.join("; "),
        mismatch.accept_advice(exposed.iter().map(|it| it.path.as_str()))
    );
    Err(Failure::config(text).coded(LogCode::ColumnRuleMismatch))
}
