//! Finds the entries of hiding rules and transforms that match no column, and the column that each may be meant for.

use super::unmatched::without_match;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::config::{ColumnMismatch, Matching, NamedEntry, NamedObject, Pattern, SourceConnector};
use crate::source::catalog::Catalog;

const HIDING_RULES: [&str; 3] = [
    "column.exclude.list",
    "column.mask.with.",
    "column.truncate.to.",
];

#[derive(Debug, Clone)]
pub(crate) struct UnmatchedRule {
    property: String,
    text: String,
    /// `None` for the field of a transform, which is an exact name without its table.
    pattern: Option<Pattern>,
}

/// Returns the entries that match no column of the database, unless the file says that they need not.
pub(crate) async fn unmatched_rules(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
) -> Result<Vec<UnmatchedRule>, Failure> {
    let fields = connector
        .hidden_fields()
        .map(|(property, field)| NamedEntry {
            property,
            text: field.clone(),
            object: NamedObject::Field,
            matching: Matching::Exact,
            may_be_old: true,
        });
    let fields = Vec::from_iter(fields);
    let is_hiding = |it: &&NamedEntry| {
        HIDING_RULES
            .iter()
            .any(|rule| it.property.starts_with(rule))
    };
    let mut entries = Vec::from_iter(connector.named.iter().filter(is_hiding).chain(&fields));
    entries.retain(|it| !connector.routing.columns.mismatch.may_be_absent(&it.text));
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    let unmatched = without_match(entries, &connector.tables, catalog.names(true).await?);
    Ok(unmatched.into_iter().map(UnmatchedRule::of).collect())
}

impl UnmatchedRule {
    pub(in crate::source) fn of(entry: &NamedEntry) -> Self {
        let is_expression = entry.matching == Matching::Expression;
        Self {
            property: entry.property.clone(),
            text: entry.text.clone(),
            pattern: Pattern::new(&entry.text).ok().filter(|_| is_expression),
        }
    }

    /// `table` is a `schema.table`.
    pub(in crate::source) fn matches(&self, table: &str, column: &str) -> bool {
        match &self.pattern {
            Some(pattern) => pattern.matches(&format!("{table}.{column}")),
            None => self.text == column,
        }
    }

    /// Returns the nearest of a table's `columns`, if the entry names one of its `tables` or that column is similar.
    /// No rule can hide one of the `keys`, so only a similar name points to those.
    pub(in crate::source) fn meant_column<'c>(
        &self,
        tables: &[String],
        columns: &[&'c str],
        keys: &[&str],
    ) -> Option<&'c str> {
        let plain = self.text.replace(r"\.", ".").replace("[.]", ".");
        let (table, column) = split_last_name(&plain);
        let words = column.split(|it: char| !it.is_alphanumeric() && it != '_');
        let words = Vec::from_iter(words.map(simplified).filter(|it| !it.is_empty()));
        let distance = |name: &str| {
            let name = simplified(name);
            let distances = words.iter().map(|word| strsim::osa_distance(word, &name));
            distances.min().unwrap_or(usize::MAX)
        };
        // Short names such as `id` and `ip` are similar by chance.
        let tolerance = |name: &str| match simplified(name).chars().count() {
            0..3 => 0,
            3..8 => 1,
            _ => 2,
        };
        let names_table = Pattern::new(table).is_ok_and(|it| it.spells_table(tables));
        let may_be_meant = |name: &&str| {
            distance(name) <= tolerance(name) || (names_table && !keys.contains(name))
        };
        let candidates = columns.iter().copied().filter(may_be_meant);
        candidates.min_by_key(|name| distance(name))
    }

    pub(in crate::source) fn is_entry(&self, pattern: &Pattern) -> bool {
        self.text == pattern.as_str()
    }

    /// `nearest` is the `schema.table.column` that the entry may be meant for.
    pub(in crate::source) fn problem(
        &self,
        connector: &SourceConnector,
        nearest: &str,
    ) -> Diagnostic {
        let Self { property, text, .. } = self;
        let absent = connector.routing.columns.mismatch.absent_advice(text);
        let problem = Diagnostic::new(format!(
            "\"{text}\" in {property} matches no column; the nearest name is {nearest}"
        ))
        .detail(format!(
            "If the entry is meant for a former or a future name, {absent} instead."
        ));
        let value = if self.pattern.is_some() {
            let entries = connector.named.iter();
            let others = entries.filter(|it| it.property == *property && it.text != *text);
            let others = Vec::from_iter(others.filter_map(|it| Pattern::new(&it.text).ok()));
            ColumnMismatch::extended(&others, [nearest])
        } else {
            let fields = connector.hidden_fields();
            let others = fields.filter(|(own, field)| own == property && *field != text);
            let mut fields = Vec::from_iter(others.map(|(_, field)| field.as_str()));
            fields.extend(nearest.rsplit('.').next());
            fields.join(",")
        };
        problem.step(Step::setting(
            "If you mean that column, correct the entry",
            property,
            &value,
        ))
    }
}

/// Splits an expression at its last dot that separates names, and is no wildcard with a repetition.
fn split_last_name(expression: &str) -> (&str, &str) {
    let mut dots = expression.rmatch_indices('.').map(|(at, _)| at);
    match dots.find(|at| !expression[at + 1..].starts_with(['*', '+', '?', '{'])) {
        Some(at) => (&expression[..at], &expression[at + 1..]),
        None => ("", expression),
    }
}

fn simplified(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}
