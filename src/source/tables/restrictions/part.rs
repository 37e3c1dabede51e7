//! Finds which values of one table or partition the column rules, the transforms and the publication hide.

use std::sync::Arc;

use super::hiding::{Hiding, TableProbe};
use super::possible_roots::PossibleRoot;
use super::stored::{NamedColumns, NumberedColumn, TableRestriction};
use crate::config::ColumnRules;
use crate::source::catalog::{Table, TableName};
use crate::source::resolved::RuleNames;

/// A table or partition that the connector selects, with its present masks and filters. The publication may lack
/// it.
#[derive(Debug, Clone)]
pub(super) struct Part {
    pub(super) restriction: TableRestriction,
    /// The OID of the table that the include and exclude lists select: this table itself, or its partition root.
    pub(super) selected_oid: u32,
    pub(super) columns: Arc<[NumberedColumn]>,
    /// The OID and the `schema.table` of the table under whose name Postgres streams this table's rows.
    pub(super) sender: (u32, String),
    /// The `schema.table` that the include and exclude lists select: this table itself, or its partition root.
    pub(super) selected: String,
    /// The OIDs of the partitioned tables above this partition.
    pub(super) ancestors: Vec<u32>,
    /// Finds out which of the table's columns the transforms hide; `None` without transforms.
    pub(super) probe: Option<Arc<TableProbe>>,
    /// How much the transforms hide of each of the table's columns, in column order.
    pub(super) transformed: Vec<Hiding>,
}

impl Part {
    /// Records which columns the `rules` and the transforms hide while the table's rows are published under `name`.
    pub(super) fn find_hidden(&mut self, rules: &ColumnRules, name: TableName) {
        self.restriction.transformed_as = Some(name);
        self.transformed = self.probe_as(rules, &self.restriction, self.column_names());
        if self.transformed.iter().all(|it| *it == Hiding::Nothing) {
            self.restriction.transformed_as = None;
        }
        // The offset needs only the columns that another name would show.
        let renamed = self.column_names().zip(&self.transformed);
        let renamed = renamed.map(|(name, hiding)| name.filter(|_| *hiding == Hiding::Nothing));
        let if_renamed = self.probe_as(rules, &self.restriction, renamed);
        let names = RuleNames::from_names(self.restriction.rule_names.clone());
        let named = self.columns.iter().enumerate().filter(|(at, (_, column))| {
            if_renamed[*at] < self.transformed[*at] || is_named_by_rule(rules, &names, column)
        });
        let columns = Vec::from_iter(named.map(|(_, column)| column.clone()));
        let of = self.selected_oid;
        self.restriction.named_columns =
            (!columns.is_empty()).then_some(NamedColumns { of, columns });
    }

    pub(super) fn column_names(&self) -> impl Iterator<Item = Option<&str>> {
        self.columns.iter().map(|(_, name)| Some(name.as_str()))
    }

    /// Returns how much the transforms would hide of each column, if the table had the names in `table` and its
    /// columns had the names in `columns`. `None` stands for a name that no transform knows.
    pub(super) fn probe_as<'n>(
        &self,
        rules: &ColumnRules,
        table: &TableRestriction,
        columns: impl Iterator<Item = Option<&'n str>>,
    ) -> Vec<Hiding> {
        let (Some(probe), Some(name)) = (&self.probe, &table.transformed_as) else {
            return vec![Hiding::Nothing; self.columns.len()];
        };
        // A transform may give the name of an excluded column to another field.
        let names = RuleNames::from_names(table.rule_names.clone());
        let is_shown = |column: &&str| !rules.can_hide() || names.rule(rules, column).is_shown;
        let columns = Vec::from_iter(columns.map(|column| column.filter(is_shown)));
        probe.hiding(name, &columns)
    }

    /// Whether the transforms hide all or a part of any column of the table.
    pub(super) fn is_transformed(&self) -> bool {
        self.restriction.transformed_as.is_some()
    }

    /// Returns a copy of this table's masks and filters for `partition`, whose rows are published under this
    /// table's name.
    pub(super) fn for_partition(&self, partition: &Table) -> Self {
        let mut part = self.clone();
        part.restriction.oid = partition.oid;
        part.restriction.name = partition.label();
        part.ancestors.clone_from(&partition.ancestors);
        part
    }

    pub(super) fn hides(&self, rules: &ColumnRules) -> bool {
        self.restriction.row_filter || self.hides_columns(rules)
    }

    pub(super) fn hides_columns(&self, rules: &ColumnRules) -> bool {
        let now = &self.restriction;
        let names = RuleNames::from_names(now.rule_names.clone());
        let is_hidden =
            |(_, column): &NumberedColumn| Hiding::of(&names.rule(rules, column)) > Hiding::Nothing;
        now.column_list
            || self.is_transformed()
            || (rules.can_hide() && self.columns.iter().any(is_hidden))
    }

    /// Returns the masks and filters that this partition would have had under the stored restriction of its `root`.
    pub(super) fn under(&self, root: &TableRestriction) -> TableRestriction {
        let own_name = self.restriction.rule_names.iter().take(1);
        TableRestriction {
            rule_names: own_name.chain(&root.rule_names).cloned().collect(),
            ..root.clone()
        }
    }

    /// Returns the masks and filters that this table had if it was once a partition of `root`.
    pub(super) fn possibly_under(&self, root: &PossibleRoot) -> TableRestriction {
        let mut before = self.restriction.clone();
        before.rule_names.extend_from_slice(&root.rule_names);
        before.column_list = root.column_list;
        before.row_filter = root.row_filter;
        before.is_guess = true;
        before.transformed_as = self.probe.is_some().then(|| root.name.clone());
        before
    }
}

/// Whether a rule hides `column` by its name, so that a rename would expose it. An include list does not count,
/// because it also hides the renamed column.
fn is_named_by_rule(rules: &ColumnRules, names: &RuleNames, column: &str) -> bool {
    if !rules.can_hide() {
        return false;
    }
    let rule = names.rule(rules, column);
    let is_unlisted = !rule.is_shown && !rules.filter.include.is_empty();
    Hiding::of(&rule) > Hiding::Nothing && !is_unlisted
}
