//! `column.rule.*`: what happens before a name is published that nobody has decided on, and how a file decides.

use std::sync::Arc;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::config::properties::OWN;
use crate::config::settings::Settings;
use crate::config::validated::{ColumnRules, Pattern};
use crate::config::{value, with_plain_dots};

#[derive(Debug, Clone, Default)]
pub(crate) struct ColumnMismatch {
    /// The connector stops before it publishes such a name.
    pub(crate) fails: bool,
    /// Expressions for the `schema.table.column` and `schema.table` that may be published.
    accepted: Arc<Vec<Pattern>>,
    /// The entries of rules and transforms that need not match a column.
    absent: Arc<Vec<String>>,
}

impl ColumnMismatch {
    pub(crate) const STRATEGY: &str = "column.rule.mismatch.strategy";
    pub(crate) const ACCEPT_LIST: &str = "column.rule.mismatch.accept.list";
    pub(crate) const ABSENT_LIST: &str = "column.rule.absent.list";

    /// The start of the error.
    pub(crate) const STOPS: &str = "walpost stops before it publishes a hidden value";

    pub(super) fn read(settings: &Settings) -> Self {
        let own = settings.view("", &OWN);
        let absent = settings.get(Self::ABSENT_LIST).unwrap_or_default();
        Self {
            fails: own.choice(Self::STRATEGY) == "fail",
            accepted: Arc::new(own.patterns(Self::ACCEPT_LIST)),
            absent: Arc::new(value::expressions(absent)),
        }
    }

    // Each of these takes the `schema.table` names by which rules match one table.

    pub(crate) fn accepts_by_pattern(&self, tables: &[String], column: &str) -> bool {
        let mut accepted = self.accepted.iter();
        accepted.any(|it| it.matches_column(tables, column))
    }

    /// Whether an entry has the name of `column`. It may have a wildcard for the table.
    pub(crate) fn accepts_column(&self, tables: &[String], column: &str) -> bool {
        let mut accepted = self.accepted.iter();
        accepted.any(|it| it.spells_column(tables, column))
    }

    pub(crate) fn accepts_exactly(&self, tables: &[String], column: &str) -> bool {
        let mut accepted = self.accepted.iter();
        accepted.any(|it| it.spells_table_and_column(tables, column))
    }

    /// Whether an entry matches `column` in this table, but not in the `other` one.
    pub(crate) fn accepts_only_in(&self, tables: &[String], other: &str, column: &str) -> bool {
        let hidden = format!("{other}.{column}");
        let mut accepted = self.accepted.iter();
        accepted.any(|it| it.matches_column(tables, column) && !it.matches(&hidden))
    }

    /// Whether the table may be published without its row filter or its exclusion.
    pub(crate) fn accepts_table(&self, tables: &[String]) -> bool {
        self.accepted.iter().any(|it| it.spells_table(tables))
    }

    /// Whether the `entry` of a rule or a transform is meant for a former or a future name.
    pub(crate) fn may_be_absent(&self, entry: &str) -> bool {
        let mut absent = self.absent.iter();
        absent.any(|it| with_plain_dots(it) == with_plain_dots(entry))
    }

    /// Returns the clause that says how to accept these `schema.table.column` or `schema.table` names.
    pub(crate) fn accept_advice<'p>(&self, paths: impl IntoIterator<Item = &'p str>) -> String {
        let list = Self::extended(&self.accepted, paths);
        format!("set {}={list}", Self::ACCEPT_LIST)
    }

    /// The same as a step. Only the operator knows whether the values may be published.
    pub(crate) fn accept_step<'p>(
        &self,
        instruction: &str,
        paths: impl IntoIterator<Item = &'p str>,
    ) -> Step {
        let list = Self::extended(&self.accepted, paths);
        Step::setting(instruction, Self::ACCEPT_LIST, &list).manual()
    }

    /// Returns the value of the absent list that also has these `entries`.
    pub(crate) fn absent_list<'e>(&'e self, entries: impl IntoIterator<Item = &'e str>) -> String {
        Self::list(self.absent.iter().map(String::as_str).chain(entries))
    }

    /// Returns the value of a list with these `entries`.
    pub(crate) fn list<'e>(entries: impl Iterator<Item = &'e str>) -> String {
        let entries: Vec<String> = entries.map(without_backslashes).collect();
        entries.join(",")
    }

    /// Returns the value of a list that has the `present` expressions, and one for each of the `paths`.
    pub(crate) fn extended<'p>(
        present: &[Pattern],
        paths: impl IntoIterator<Item = &'p str>,
    ) -> String {
        let present = present.iter().map(|it| without_backslashes(it.as_str()));
        let added = paths.into_iter().map(Self::expression);
        Vec::from_iter(present.chain(added)).join(",")
    }

    /// Returns an expression that matches `path`. It has no backslash, whose spelling depends on the file's format.
    pub(crate) fn expression(path: &str) -> String {
        path.replace(
            |it: char| !it.is_alphanumeric() && it != '_' && it != '-',
            ".",
        )
    }
}

/// Writes an entry of a list so that it can be pasted into any file, as far as it has only escaped dots.
fn without_backslashes(entry: &str) -> String {
    entry.replace(r"\.", "[.]").replace(',', r"\,")
}

impl ColumnRules {
    /// Adds both ways to decide on the columns with these `schema.table.column` names. No rule can hide those that
    /// `hideable` lacks.
    pub(crate) fn with_decision(
        &self,
        mut problem: Diagnostic,
        paths: &[&str],
        hideable: &[&str],
    ) -> Diagnostic {
        let accept = self.mismatch.accept_advice(paths.iter().copied());
        if hideable.is_empty() {
            return problem.detail(format!("To publish the values, {accept}."));
        }
        if self.filter.include.is_empty() {
            let value = ColumnMismatch::extended(&self.filter.exclude, hideable.iter().copied());
            let step = Step::setting("Keep the values hidden", "column.exclude.list", &value);
            problem = problem.step(step);
        } else {
            problem =
                problem.detail("To keep the values hidden, leave them out of column.include.list.");
        }
        problem.caveat(format!("To publish the values, {accept} instead."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SourceConnector;

    fn mismatch_after(advice: &str) -> ColumnMismatch {
        let property = advice.strip_prefix("set ").unwrap().split_once('=');
        let connector = SourceConnector::for_test(&[property.unwrap()]);
        connector.routing.columns.mismatch
    }

    #[test]
    fn the_advice_accepts_a_column_with_any_name_and_keeps_the_earlier_entries() {
        let table = ["s.t".to_owned()];
        let first = mismatch_after(&ColumnMismatch::default().accept_advice(["s.t.tax (id), $"]));
        let second = mismatch_after(&first.accept_advice(["s.t.a"]));
        for column in ["tax (id), $", "a"] {
            assert!(second.accepts_exactly(&table, column), "{column}");
        }
        assert!(!second.accepts_by_pattern(&table, "tax"));
    }

    #[test]
    fn the_advice_declares_an_entry_with_any_syntax_as_absent() {
        let entry = r"s\.t\.a{1,3}";
        let list = ColumnMismatch::default().absent_list([entry]);
        let mismatch = mismatch_after(&format!("set {}={list}", ColumnMismatch::ABSENT_LIST));
        assert!(mismatch.may_be_absent(entry));
        assert!(!mismatch.may_be_absent("s.t.a"));
    }

    #[test]
    fn a_wildcard_is_no_exact_name() {
        let table = ["s.t".to_owned()];
        for (entry, names_column, is_exact) in [
            ("S.T.TAX_1", true, true),
            (r"s\.t\.(tax_1|other)", true, true),
            (r".*\.tax_1", true, false),
            (r"s\.t.*\.tax_1", true, false),
            (r"s\.t\..*", false, false),
            (r"s\.t\.tax_\d+", false, false),
            (r"s\.t\..*_1", false, false),
        ] {
            let mismatch = mismatch_after(&format!("set {}={entry}", ColumnMismatch::ACCEPT_LIST));
            assert!(mismatch.accepts_by_pattern(&table, "tax_1"), "{entry}");
            assert_eq!(
                mismatch.accepts_column(&table, "tax_1"),
                names_column,
                "{entry}"
            );
            assert_eq!(
                mismatch.accepts_exactly(&table, "tax_1"),
                is_exact,
                "{entry}"
            );
            assert!(!mismatch.accepts_table(&table), "{entry}");
        }
    }
}
