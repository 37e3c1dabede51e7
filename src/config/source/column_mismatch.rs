//! `column.rule.mismatch.*`: what happens if a rule or a transform fails to hide its column.

use std::sync::Arc;

use crate::config::problem::Findings;
use crate::config::properties::OWN;
use crate::config::settings::Settings;
use crate::config::validated::{Pattern, SourceConnector};

#[derive(Debug, Clone, Default)]
pub(crate) struct ColumnMismatch {
    /// The connector stops before it publishes such a column.
    pub(crate) fails: bool,
    /// Expressions for the `schema.table.column` that may be published all the same.
    accepted: Arc<Vec<Pattern>>,
}

impl ColumnMismatch {
    pub(crate) const STRATEGY: &str = "column.rule.mismatch.strategy";
    const ACCEPT_LIST: &str = "column.rule.mismatch.accept.list";

    pub(super) fn read(settings: &Settings) -> Self {
        let own = settings.view("", &OWN);
        Self {
            fails: own.choice(Self::STRATEGY) == "fail",
            accepted: Arc::new(own.patterns(Self::ACCEPT_LIST)),
        }
    }

    /// Whether `column` is accepted under any of the `schema.table` names in `tables`.
    pub(crate) fn accepts(&self, tables: &[String], column: &str) -> bool {
        let mut paths = tables.iter().map(|table| format!("{table}.{column}"));
        paths.any(|path| self.accepted.iter().any(|it| it.matches(&path)))
    }

    /// Returns the advice on how to accept the columns with these `schema.table.column` names.
    pub(crate) fn accept_advice<'p>(&self, paths: impl Iterator<Item = &'p str>) -> String {
        let list = Vec::from_iter(paths.map(Self::expression)).join(",");
        if self.accepted.is_empty() {
            format!("set {}={list}", Self::ACCEPT_LIST)
        } else {
            format!("add {list} to {}", Self::ACCEPT_LIST)
        }
    }

    /// Returns an expression that matches `path`. It has no backslash, whose spelling depends on the file's format.
    pub(crate) fn expression(path: &str) -> String {
        path.replace(
            |it: char| !it.is_alphanumeric() && it != '_' && it != '-',
            ".",
        )
    }
}

/// An outbox's offset does not record columns, so only an include list keeps a renamed one out of dead letters.
pub(super) fn validate(source: &SourceConnector, settings: &Settings, findings: &mut Findings) {
    let rules = &source.routing.columns;
    if rules.mismatch.fails
        && source.change_events.is_none()
        && source.errors.letters_in_use().is_some()
        && rules.can_hide()
        && rules.filter.include.is_empty()
    {
        findings.problem(
            settings.origin(),
            ColumnMismatch::STRATEGY,
            "is fail, but a dead letter would have the value of a renamed column; name the outbox's columns in \
             column.include.list, in place of any column.exclude.list",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{WorkerPairs, source_from_pairs};

    #[test]
    fn the_advice_accepts_a_column_with_any_name() {
        let advice = ColumnMismatch::default().accept_advice(["s.t.tax (id), $"].into_iter());
        let property = advice
            .strip_prefix("set ")
            .unwrap()
            .split_once('=')
            .unwrap();
        let mismatch = SourceConnector::for_test(&[property])
            .routing
            .columns
            .mismatch;
        assert!(mismatch.accepts(&["s.t".to_owned()], "tax (id), $"));
        assert!(!mismatch.accepts(&["s.t".to_owned()], "tax"));
        assert!(
            mismatch
                .accept_advice(["s.t.a"].into_iter())
                .starts_with("add s.t.a to ")
        );
    }

    #[test]
    fn dead_letters_need_an_include_list() {
        for (rule, is_valid) in [
            (("column.exclude.list", "public.outbox.ssn"), false),
            (
                (
                    "column.include.list",
                    "public.outbox.(id|aggregate.*|payload)",
                ),
                true,
            ),
        ] {
            let pairs = [
                ("name", "orders"),
                ("table.include.list", "public.outbox"),
                ("errors.tolerance", "all"),
                ("errors.deadletterqueue.topic.name", "letters"),
                (ColumnMismatch::STRATEGY, "fail"),
                rule,
            ];
            let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let worker = WorkerPairs(vec![("bootstrap.servers".to_owned(), "unused".to_owned())]);
            let source = source_from_pairs("test", pairs.into(), &worker);
            assert_eq!(source.is_ok(), is_valid, "{rule:?}");
        }
    }
}
