//! Finds the rules that would hide a column if they began with its schema.
//!
//! This is judged for each description of a table, so it also covers a table or column that appears later.

use std::collections::HashMap;

use crate::common::error::Failure;
use crate::config::{ColumnMismatch, ColumnRules, Pattern, SourceConnector};
use crate::source::Hiding;
use crate::source::catalog::Catalog;
use crate::source::resolved::ResolvedTable;
use crate::source::row::Relation;

/// A rule that matches nothing, and the published column that it means to hide.
#[derive(Debug, Clone)]
pub(crate) struct UnqualifiedRule {
    /// The column's `schema.table.column`.
    pub(crate) path: String,
    property: String,
    entry: Pattern,
}

impl UnqualifiedRule {
    /// The cause, and how to hide the column.
    pub(crate) fn text(&self) -> String {
        format!(
            "column {} is not hidden, because \"{}\" in {} lacks the schema and matches nothing; write the whole \
             of schema.table.column, such as {}",
            self.path,
            self.entry.as_str(),
            self.property,
            ColumnMismatch::expression(&self.path)
        )
    }
}

/// Reads the catalog at most once, and only if a rule is suspect.
#[derive(Default)]
pub(crate) struct UnqualifiedRules {
    all_columns: Option<Vec<String>>,
    /// By expression, whether it matches one of those.
    has_match: HashMap<String, bool>,
}

impl UnqualifiedRules {
    pub(crate) async fn find(
        &mut self,
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<Vec<UnqualifiedRule>, Failure> {
        let mut found = Vec::new();
        for (column, rule) in relation.columns.iter().zip(&table.rules) {
            let tables = &table.rule_names;
            let mut suspects = suspects(
                &connector.routing.columns,
                tables,
                &column.name,
                Hiding::of(rule),
            );
            let mismatch = &connector.routing.columns.mismatch;
            suspects.retain(|it| {
                !mismatch.accepts_column(tables, &column.name)
                    && !mismatch.may_be_absent(it.entry.as_str())
            });
            for suspect in suspects {
                if !self.has_match(catalog, &suspect.entry).await? {
                    found.push(suspect);
                    break;
                }
            }
        }
        Ok(found)
    }

    /// A rule for the schema `audit` also fits a table of that name, but is no mistake.
    async fn has_match(&mut self, catalog: Catalog<'_>, entry: &Pattern) -> Result<bool, Failure> {
        if self.all_columns.is_none() {
            let names = catalog.names(true).await?;
            self.all_columns = Some(names.column_paths().collect());
        }
        let mut columns = self.all_columns.iter().flatten();
        let known = self.has_match.entry(entry.as_str().to_owned());
        Ok(*known.or_insert_with(|| columns.any(|path| entry.matches(path))))
    }
}

/// Returns the rules that hide more than `hiding`, and match `table.column` or `column`. `tables` has the
/// `schema.table` names under which rules apply to the column.
pub(super) fn suspects(
    rules: &ColumnRules,
    tables: &[String],
    column: &str,
    hiding: Hiding,
) -> Vec<UnqualifiedRule> {
    let mut suspects = Vec::new();
    if hiding == Hiding::All || !rules.can_hide() {
        return suspects;
    }
    // A root comes first, because a rule for it covers all partitions.
    for table in tables.iter().rev() {
        let path = format!("{table}.{column}");
        let ends = Vec::from_iter(path.match_indices('.').map(|(at, _)| &path[at + 1..]));
        let mut add = |property: &dyn Fn() -> String, entries: &[Pattern]| {
            let entries = entries.iter();
            let fitting = entries.filter(|it| ends.iter().any(|end| it.matches(end)));
            suspects.extend(fitting.map(|entry| UnqualifiedRule {
                path: path.clone(),
                property: property(),
                entry: entry.clone(),
            }));
        };
        add(&|| "column.exclude.list".to_owned(), &rules.filter.exclude);
        for (length, entries) in &rules.mask {
            add(&|| format!("column.mask.with.{length}.chars"), entries);
        }
        for (length, entries) in rules.truncate.iter().filter(|_| hiding < Hiding::Part) {
            add(&|| format!("column.truncate.to.{length}.chars"), entries);
        }
    }
    suspects
}
