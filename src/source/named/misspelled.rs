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
    kind: Mismatch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mismatch {
    Entry,
    /// One name of an entry such as `public.item.(snn|pin)`.
    Alternative,
    /// The field exists, but its transform hides it in no table.
    NoEffect,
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
    let alternatives = Vec::from_iter(entries.iter().flat_map(|it| alternatives(it)));
    let mismatch = &connector.routing.columns.mismatch;
    entries.extend(
        alternatives
            .iter()
            .filter(|it| !mismatch.may_be_absent(&it.text)),
    );
    let unmatched = without_match(entries, &connector.tables, catalog.names(true).await?);
    let rules = unmatched.into_iter().map(|entry| {
        let mut rule = UnmatchedRule::of(entry);
        if alternatives.iter().any(|it| std::ptr::eq(it, entry)) {
            rule.kind = Mismatch::Alternative;
        }
        rule
    });
    Ok(rules.collect())
}

/// Returns an entry for each name of a group at the end of `entry`.
fn alternatives(entry: &NamedEntry) -> Vec<NamedEntry> {
    let group = entry
        .text
        .strip_suffix(')')
        .and_then(|it| it.rsplit_once('('));
    let Some((start, names)) = group else {
        return Vec::new();
    };
    let is_name = |name: &&str| name.chars().all(|it| it.is_alphanumeric() || it == '_');
    let names = names.split('|').filter(is_name);
    let with_name = |name: &str| NamedEntry {
        text: format!("{start}{name}"),
        ..entry.clone()
    };
    names
        .map(with_name)
        .filter(|it| Pattern::new(&it.text).is_ok())
        .collect()
}

impl UnmatchedRule {
    pub(in crate::source) fn of(entry: &NamedEntry) -> Self {
        let is_expression = entry.matching == Matching::Expression;
        Self {
            property: entry.property.clone(),
            text: entry.text.clone(),
            pattern: Pattern::new(&entry.text).ok().filter(|_| is_expression),
            kind: Mismatch::Entry,
        }
    }

    /// For the `field` of a transform that hides it in no table, as when its predicate matches no topic.
    pub(in crate::source) fn without_effect(property: String, field: String) -> Self {
        Self {
            property,
            text: field,
            pattern: None,
            kind: Mismatch::NoEffect,
        }
    }

    /// `table` is a `schema.table`.
    pub(in crate::source) fn matches(&self, table: &str, column: &str) -> bool {
        match &self.pattern {
            Some(pattern) => pattern.matches(&format!("{table}.{column}")),
            None => self.text == column && self.kind != Mismatch::NoEffect,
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
        if self.kind == Mismatch::NoEffect {
            return columns.iter().copied().find(|it| *it == self.text);
        }
        let mut parts = self.parts();
        parts.find_map(|part| self.meant_by(part, tables, columns, keys))
    }

    /// The entries that the text has, if something other than a comma separates them.
    fn parts(&self) -> impl Iterator<Item = &str> {
        let parts = self.text.split(|it: char| it == ';' || it.is_whitespace());
        parts.filter(|it| !it.is_empty())
    }

    fn meant_by<'c>(
        &self,
        part: &str,
        tables: &[String],
        columns: &[&'c str],
        keys: &[&str],
    ) -> Option<&'c str> {
        let plain = without_escapes(part);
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
            3..10 => 1,
            _ => 2,
        };
        // The other names of a group show that its table is spelled right, and one may be a former name.
        let names_table = self.kind == Mismatch::Entry
            && Pattern::new(table).is_ok_and(|it| it.spells_table(tables));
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
        let absent =
            format!("If the entry is meant for a former or a future name, {absent} instead.");
        if self.kind == Mismatch::NoEffect {
            let summary =
                format!("\"{text}\" in {property} hides no column, although there is {nearest}");
            let problem = Diagnostic::new(summary)
                .detail("Check that the transform's predicate matches the whole name of the table's topic.")
                .detail(absent);
            return connector
                .routing
                .columns
                .with_decision(problem, &[nearest], &[nearest]);
        }
        let problem = Diagnostic::new(format!(
            "\"{text}\" in {property} matches no column; the nearest name is {nearest}"
        ))
        .detail(absent);
        let value = if self.pattern.is_some() {
            let entries = connector.named.iter();
            let others = entries.filter(|it| it.property == *property && it.text != *text);
            // An entry for many tables still hides their later columns.
            let has_parts = self.parts().count() > 1;
            let is_kept = |part: &&str| {
                has_parts
                    || split_last_name(&without_escapes(part))
                        .0
                        .contains(['*', '+'])
            };
            let kept = others
                .map(|it| it.text.as_str())
                .chain(self.parts().filter(is_kept));
            let others = Vec::from_iter(kept.filter_map(|it| Pattern::new(it).ok()));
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

fn without_escapes(expression: &str) -> String {
    expression.replace(r"\.", ".").replace("[.]", ".")
}

fn simplified(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: &str = "column.exclude.list";

    /// The value that the step gives the rule, if its only entry is taken for a misspelling.
    fn correction(entry: &str, columns: &[&str]) -> Option<String> {
        let connector = SourceConnector::for_test(&[(RULE, entry)]);
        let entry = connector
            .named
            .iter()
            .find(|it| it.property == RULE)
            .unwrap();
        let rule = match alternatives(entry).first() {
            Some(first) => UnmatchedRule {
                kind: Mismatch::Alternative,
                ..UnmatchedRule::of(first)
            },
            None => UnmatchedRule::of(entry),
        };
        let nearest = rule.meant_column(&["s.t".to_owned()], columns, &["id"])?;
        let problem = rule.problem(&connector, &format!("s.t.{nearest}"));
        let value = problem.steps[0].text.replace(&format!("{RULE}="), "");
        Some(value)
    }

    #[test]
    fn a_correction_hides_the_nearest_column_and_all_that_the_entry_did() {
        let columns = ["id", "ssn", "taken", "passport"];
        for (entry, expected) in [
            ("s.t.snn", Some("s.t.ssn")),
            ("s.t.(snn|pin)", Some("s.t.(snn|pin),s.t.ssn")),
            ("s.t.(former|pin)", None),
            ("s.t.ssn;s.u.dob", Some("s.t.ssn,s.u.dob,s.t.ssn")),
            (".*[.]token", Some(".*[.]token,s.t.taken")),
            (".*[.]password", None),
        ] {
            assert_eq!(correction(entry, &columns).as_deref(), expected, "{entry}");
        }
    }
}
