//! Finds the columns that are published although a rule means to hide them.

use std::collections::BTreeSet;

use super::changes::with_record_key;
use super::columns::{BoundColumn, Table};
use super::route_table;
use super::transform::missed_columns;
use super::unlisted::{UnlistedTable, unlisted_tables};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::table::Oid;
use crate::config::{ColumnMismatch, SourceConnector};
use crate::source::row::{Relation, TableFacts};
use crate::source::{ColumnRule, Hiding, ResolvedTable, TableRouting};

const IN_KEY: &str = "is hidden in the value, but is published in the key; name other columns of the replica \
    identity in message.key.columns, change the rule so that it shows the column, or leave the table out";

const NOT_A_FIELD: &str = "the record has no such field at that transform; put the transform after the \
    unwrapping, and before any that renames the field";

const TRUNCATED_INSTEAD: &str = "is not masked, because column.truncate.to.<n>.chars matches it too and takes \
    precedence; remove it from that property";

/// A column that is published although a rule or a transform means to hide it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExposedColumn {
    /// Its `schema.table.column`, or the `schema.table` if the cause concerns the whole table.
    path: String,
    /// The cause, and how to hide the column.
    pub(crate) text: String,
    exposure: Exposure,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Exposure {
    InValue,
    /// A mask or a truncation does not hide it in change events, which can do without it.
    Unfit,
    /// No rule removes a column from the record's key.
    InKey,
    /// The include list hides every column of the table with this OID. Accepting the key would publish empty rows.
    OfTable(UnlistedTable, Oid),
}

impl ExposedColumn {
    /// Whether the column is undecided, and so left out, once the connector has run.
    pub(crate) fn is_unfit(&self) -> bool {
        self.exposure == Exposure::Unfit
    }

    /// Whether a connector that has `published` the tables with these OIDs keeps streaming without the values.
    pub(crate) fn is_undecided(&self, published: &BTreeSet<Oid>) -> bool {
        match &self.exposure {
            Exposure::OfTable(_, oid) => !published.contains(oid),
            _ => self.is_unfit(),
        }
    }
}

impl Exposure {
    fn of_column(is_key: bool) -> Self {
        if is_key { Self::InKey } else { Self::InValue }
    }
}

/// Returns each such column that is not accepted.
pub(crate) fn exposed_columns(
    connector: &SourceConnector,
    relation: &Relation,
    resolved: &ResolvedTable,
) -> Vec<ExposedColumn> {
    let ResolvedTable { facts, rules, .. } = resolved;
    let is_hidden = |rule: &ColumnRule| rule.hidden_as.is_some() || rule.truncate.is_some();
    if !rules.iter().any(is_hidden) && connector.hidden_fields().next().is_none() {
        return Vec::new();
    }
    let routing = route_table(connector, &relation.name);
    if matches!(routing, TableRouting::Filtered | TableRouting::Unrouted(_)) {
        return Vec::new();
    }
    if matches!(routing, TableRouting::ChangeEvents(_))
        && let Some(table) = unlisted_table(connector, resolved)
    {
        return vec![ExposedColumn {
            path: table.root.clone(),
            text: table.text(),
            exposure: Exposure::OfTable(table, relation.oid),
        }];
    }
    let mut exposed = Vec::new();
    // The key of an outbox event is a column of the value, to which the rules apply.
    let options = connector.change_events.as_ref();
    let options = options.filter(|_| matches!(routing, TableRouting::ChangeEvents(_)));
    let keyed = options.map(|it| with_record_key(relation, facts, it));
    let table = Table::new(relation, keyed.as_ref().unwrap_or(facts), rules, connector);
    let tables = &resolved.rule_names;
    let mismatch = &connector.routing.columns.mismatch;
    let is_key = |index: usize| keyed.is_some() && table.key.iter().any(|it| it.index == index);
    if keyed.is_some() {
        for (index, property) in missed_columns(connector, relation, facts) {
            let name = &relation.columns[index].name;
            if Hiding::of(&rules[index]) < Hiding::All
                && !mismatch.accepts_column(tables, name)
                && let Some(root) = tables.last()
            {
                let path = format!("{root}.{name}");
                let text = format!("column {path} is in {property}, but {NOT_A_FIELD}");
                let exposure = Exposure::of_column(is_key(index));
                exposed.push(ExposedColumn {
                    path,
                    text,
                    exposure,
                });
            }
        }
    }
    for (index, (rule, column)) in rules.iter().zip(&relation.columns).enumerate() {
        if !is_hidden(rule) || mismatch.accepts_column(tables, &column.name) {
            continue;
        }
        let bound = table.columns.iter().find(|it| it.index == index);
        if !is_meant_to_hide(rule, bound) {
            continue;
        }
        let cause = if is_key(index) {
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
            let exposure = if keyed.is_some() && mismatch.fails && !is_key(index) {
                Exposure::Unfit
            } else {
                Exposure::of_column(is_key(index))
            };
            exposed.push(ExposedColumn {
                path,
                text,
                exposure,
            });
        }
    }
    exposed
}

/// Returns the positions of the columns whose mask or truncation does not hide them in the value.
pub(super) fn unfit_columns(
    connector: &SourceConnector,
    relation: &Relation,
    facts: &TableFacts,
    rules: &[ColumnRule],
) -> Vec<usize> {
    if !rules
        .iter()
        .any(|rule| rule.is_shown && (rule.hidden_as.is_some() || rule.truncate.is_some()))
    {
        return Vec::new();
    }
    let table = Table::new(relation, facts, rules, connector);
    let unfit = table.columns.iter().filter(|column| {
        let rule = &rules[column.index];
        is_meant_to_hide(rule, Some(column)) && cause_in_value(rule, column).is_some()
    });
    unfit.map(|column| column.index).collect()
}

/// A truncation hides nothing of a type whose values are never longer.
fn is_meant_to_hide(rule: &ColumnRule, bound: Option<&BoundColumn>) -> bool {
    rule.hidden_as.is_some() || bound.is_some_and(BoundColumn::is_truncated)
}

fn unlisted_table(connector: &SourceConnector, resolved: &ResolvedTable) -> Option<UnlistedTable> {
    if connector.routing.columns.filter.include.is_empty()
        || resolved.rules.is_empty()
        || resolved.rules.iter().any(|rule| rule.is_shown)
    {
        return None;
    }
    Some(UnlistedTable {
        root: resolved.rule_names.last()?.clone(),
        names: resolved.rule_names.clone(),
    })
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
    let rules = &connector.routing.columns;
    if exposed.is_empty() || !rules.mismatch.fails {
        return Ok(());
    }
    let unlisted: Vec<&UnlistedTable> = exposed
        .iter()
        .filter_map(|column| match &column.exposure {
            Exposure::OfTable(table, _) => Some(table),
            Exposure::InValue | Exposure::Unfit | Exposure::InKey => None,
        })
        .collect();
    if !unlisted.is_empty() {
        let problem = unlisted_tables(connector, &unlisted)
            .see("docs/hide-columns.md#a-rule-does-not-hide-its-column");
        return Err(Failure::of(Class::Config, problem).coded(LogCode::ColumnRuleMismatch));
    }
    let causes = Vec::from_iter(exposed.iter().map(|it| it.text.as_str()));
    let paths = Vec::from_iter(exposed.iter().map(|it| it.path.as_str()));
    let hideable = exposed
        .iter()
        .filter(|column| matches!(column.exposure, Exposure::InValue | Exposure::Unfit));
    let hideable = Vec::from_iter(hideable.map(|it| it.path.as_str()));
    let problem = Diagnostic::new(causes.join("; ")).within(ColumnMismatch::STOPS);
    let problem = rules
        .with_decision(problem, &paths, &hideable)
        .see("docs/hide-columns.md#a-rule-does-not-hide-its-column");
    Err(Failure::of(Class::Config, problem).coded(LogCode::ColumnRuleMismatch))
}
