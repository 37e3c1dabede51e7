//! Applies the present rules and transforms to a table under its earlier and its present names.

use std::sync::Arc;

use super::names::{GuardedNames, is_current};
use super::origins::{Origin, origins, settled};
use crate::config::{ColumnMismatch, SourceConnector};
use crate::source::RouteTable;
use crate::source::resolved::{ResolvedTable, RuleNames};
use crate::source::row::Relation;
use crate::source::tables::restrictions::hiding::{Hiding, TableProbe};
use crate::source::tables::restrictions::loss::UnhiddenColumn;

const AMBIGUOUS: &str = " (later migrations have left no proof of whether it is that column)";

/// A column that is published although a rule or a transform means to hide it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExposedColumn {
    /// Its `schema.table.column`.
    pub(crate) path: String,
    /// The cause, and how to hide the column.
    pub(crate) text: String,
}

/// What the columns of a Relation message, a snapshot or a listing mean for the hidden values of their table.
pub(crate) struct Review {
    pub(crate) exposed: Vec<ExposedColumn>,
    /// The `schema.table.column` of the new, published columns of a table that hides others.
    pub(crate) added: Vec<String>,
    pub(super) names: GuardedNames,
    /// Whether the offset needs `names`.
    pub(super) is_guarded: bool,
}

pub(super) struct Reviewer<'a> {
    connector: &'a SourceConnector,
    table: &'a ResolvedTable,
    probe: Option<TableProbe>,
    names: GuardedNames,
    columns: Vec<&'a str>,
    /// How well each column is hidden now.
    hiding: Vec<Hiding>,
}

impl GuardedNames {
    pub(super) fn of(relation: &Relation, table: &ResolvedTable) -> Self {
        let names = column_names(relation);
        let is_numbered = is_current(&names, &table.numbered_columns);
        let columns = names.iter().enumerate().map(|(at, name)| {
            let number = is_numbered.then(|| table.numbered_columns[at].0);
            (number, (*name).to_owned())
        });
        Self {
            table: (relation.schema.clone(), relation.table.clone()),
            rule_names: table.rule_names.clone(),
            root: table.root,
            columns: columns.collect(),
        }
    }
}

impl<'a> Reviewer<'a> {
    pub(super) fn new(
        connector: &'a Arc<SourceConnector>,
        routing: RouteTable,
        relation: &'a Relation,
        table: &'a ResolvedTable,
    ) -> Self {
        let has_transforms = !connector.routing.transforms.is_empty();
        let mut reviewer = Self {
            connector,
            table,
            probe: has_transforms
                .then(|| TableProbe::new(connector, routing, relation, &table.facts)),
            names: GuardedNames::of(relation, table),
            columns: column_names(relation),
            hiding: Vec::new(),
        };
        let columns = Vec::from_iter(reviewer.columns.iter().copied().map(Some));
        let hiding = reviewer.hiding_as(&reviewer.names, &columns).into_iter();
        // The resolved rules include those of a guessed root.
        let hiding = hiding
            .zip(&table.rules)
            .map(|(it, rule)| it.max(Hiding::of(rule)));
        reviewer.hiding = hiding.collect();
        reviewer
    }

    /// For a table without earlier names.
    pub(super) fn alone(&self) -> Review {
        Review {
            exposed: Vec::new(),
            added: Vec::new(),
            names: self.names.clone(),
            is_guarded: self.hiding.iter().any(|it| *it > Hiding::Nothing),
        }
    }

    pub(super) fn since(&self, earlier: &GuardedNames) -> Review {
        let mut review = self.alone();
        review.is_guarded |= self.names.root.is_some();
        if *earlier == self.names {
            return review;
        }
        let origins = origins(
            &earlier.columns,
            &self.columns,
            &self.table.numbered_columns,
        );
        // A table that is no partition has earlier names only if it hid a column, which may just have been dropped.
        let hides = earlier.root.is_none() || self.hiding.iter().any(|it| *it > Hiding::Nothing);
        let settled = settled(&origins, &self.columns);
        for (at, origin) in origins.iter().enumerate() {
            let (number, name) = &mut review.names.columns[at];
            *number = number.or(settled[at].and_then(|it| it.0));
            if origin.candidates.is_empty()
                && hides
                && self.is_exposed(at, Hiding::Part)
                && !self.is_included_by_name(at)
            {
                let table = self.names.rule_names.last();
                review.added.extend(table.map(|it| format!("{it}.{name}")));
            }
        }
        review.exposed = self.exposed_by_any(earlier, &origins);
        review
    }

    /// For a partition without earlier names. It must hide what the rules of its root hid of the newest of its
    /// `siblings`, and what all of them hid.
    pub(super) fn beside(&self, siblings: &[&GuardedNames]) -> Review {
        let mut review = self.alone();
        let Some(newest) = siblings.last() else {
            return review;
        };
        let mut inherited = GuardedNames::clone(newest);
        inherited.table.clone_from(&self.names.table);
        inherited.rule_names[0].clone_from(&self.names.rule_names[0]);
        review.is_guarded = true;
        review.exposed = self.exposed_beside(&inherited);
        if review.exposed.is_empty()
            && siblings
                .iter()
                .all(|it| !self.exposed_beside(it).is_empty())
        {
            review.exposed = self.exposed_beside(newest);
        }
        review
    }

    /// Returns the column of a loss that a listing has found, if these rows would expose it.
    pub(super) fn confirm(&self, lost: &UnhiddenColumn) -> Option<ExposedColumn> {
        let at = self.columns.iter().position(|it| *it == lost.name)?;
        let path = format!("{}.{}", self.names.rule_names[0], lost.name);
        let rule = if lost.by_transform {
            "transform"
        } else {
            "column rule"
        };
        let text = format!(
            "column {} of {} is no longer hidden; extend its {rule} to {}, and keep the earlier name there",
            lost.label,
            self.names.rule_names[0],
            ColumnMismatch::expression(&path)
        );
        self.is_exposed(at, lost.hiding)
            .then_some(ExposedColumn { path, text })
    }

    /// Returns the columns that are hidden under their `listed` names, but not under the `streamed` ones. A backlog has
    /// them if a rule's name was replaced together with the column's or the table's.
    pub(super) fn hidden_only_as(
        &self,
        listed: &GuardedNames,
        streamed: &GuardedNames,
    ) -> Vec<ExposedColumn> {
        let rules = &self.connector.routing.columns;
        let tables = RuleNames::from_names(listed.rule_names.clone());
        let names = streamed.columns.iter().map(|(number, _)| {
            let (_, name) = listed
                .columns
                .iter()
                .find(|it| number.is_some() && it.0 == *number)?;
            // An include list leaves out every name that it does not know, which says nothing about the values.
            let is_known = rules.filter.include.is_empty() || tables.rule(rules, name).is_shown;
            is_known.then_some(name.as_str())
        });
        self.exposed_against(listed, &Vec::from_iter(names))
    }

    /// Each partition has its own column numbers, and an attached one can have another order.
    fn exposed_beside(&self, sibling: &GuardedNames) -> Vec<ExposedColumn> {
        let is_kept = |name: &&str| sibling.columns.iter().any(|it| it.1 == *name);
        if self.columns.iter().all(is_kept) {
            let former = Vec::from_iter(self.columns.iter().copied().map(Some));
            return self.exposed_since(sibling, &former);
        }
        // This partition's catalog cannot show which of the sibling's columns remain. If no later migration has
        // changed it, their names do, because a rename of any neighbor would otherwise stop the connector.
        let mut remaining = Vec::new();
        if is_current(&self.columns, &self.table.numbered_columns) {
            let numbered = (1..).zip(sibling.columns.iter().map(|it| it.1.clone()));
            remaining.extend(numbered.filter(|it| self.columns.contains(&it.1.as_str())));
        }
        let earlier = (1..).zip(&sibling.columns);
        let earlier = Vec::from_iter(earlier.map(|(number, it)| (Some(number), it.1.clone())));
        self.exposed_by_any(sibling, &origins(&earlier, &self.columns, &remaining))
    }

    /// Returns the columns that are hidden less than any of the earlier columns that they can be.
    fn exposed_by_any(&self, earlier: &GuardedNames, origins: &[Origin<'_>]) -> Vec<ExposedColumn> {
        let settled = settled(origins, &self.columns).into_iter();
        let former = Vec::from_iter(settled.map(|it| Some(it?.1.as_str())));
        let mut exposed = self.exposed_since(earlier, &former);
        for (at, origin) in origins.iter().enumerate() {
            let is_lost = |old: &&str| {
                let mut former = former.clone();
                former[at] = Some(*old);
                let hiding = self.hiding_as(earlier, &self.names_since(&former));
                self.is_exposed(at, hiding[at])
            };
            let mut candidates = origin.candidates.iter().map(|it| it.1.as_str());
            if former[at].is_none()
                && let Some(old) = candidates.find(is_lost)
            {
                let mut column = self.describe(earlier, old, self.columns[at]);
                if exposed.iter().all(|it| it.path != column.path) {
                    column.text.push_str(AMBIGUOUS);
                    exposed.push(column);
                }
            }
        }
        exposed
    }

    /// `former` has the earlier name of each column that is not new.
    fn exposed_since(&self, earlier: &GuardedNames, former: &[Option<&str>]) -> Vec<ExposedColumn> {
        self.exposed_against(earlier, &self.names_since(former))
    }

    /// A rule for the table's earlier name can match a new column too, but a row cannot have a name twice.
    fn names_since<'n>(&'n self, former: &[Option<&'n str>]) -> Vec<Option<&'n str>> {
        let mut names = Vec::new();
        for (old, name) in former.iter().zip(&self.columns) {
            let is_free = !former.contains(&Some(*name));
            names.push(old.or(is_free.then_some(*name)));
        }
        names
    }

    /// Returns the columns that would be hidden better if they had these `names` in the `other` table.
    fn exposed_against(&self, other: &GuardedNames, names: &[Option<&str>]) -> Vec<ExposedColumn> {
        let mut exposed = Vec::new();
        for (at, hiding) in self.hiding_as(other, names).into_iter().enumerate() {
            if let Some(old) = names[at].filter(|_| self.is_exposed(at, hiding)) {
                exposed.push(self.describe(other, old, self.columns[at]));
            }
        }
        exposed
    }

    /// Whether the column `at` is hidden less than `expected`, and that is not accepted.
    fn is_exposed(&self, at: usize, expected: Hiding) -> bool {
        let mismatch = &self.connector.routing.columns.mismatch;
        self.hiding[at] < expected && !mismatch.accepts(&self.names.rule_names, self.columns[at])
    }

    /// Whether `column.include.list` has the column `at` by its name, and not by a wildcard. The file then asks for
    /// that column, also if the list lacks its earlier name.
    fn is_included_by_name(&self, at: usize) -> bool {
        let filter = &self.connector.routing.columns.filter;
        let name = self.columns[at];
        filter.exclude.is_empty()
            && self.names.rule_names.iter().any(|table| {
                filter.takes(&format!("{table}.{name}"))
                    && !filter.takes(&format!("{table}.x{name}"))
                    && !filter.takes(&format!("{table}.{name}x"))
            })
    }

    fn hiding_as(&self, table: &GuardedNames, columns: &[Option<&str>]) -> Vec<Hiding> {
        let names = RuleNames::from_names(table.rule_names.clone());
        let mut hiding = Vec::new();
        let mut shown = Vec::new();
        for (at, column) in columns.iter().enumerate() {
            let mut rule = column.map(|it| names.rule(&self.connector.routing.columns, it));
            if let Some(rule) = &mut rule {
                rule.is_shown = rule.is_shown || self.is_included_by_name(at);
            }
            hiding.push(rule.as_ref().map_or(Hiding::Nothing, Hiding::of));
            shown.push(column.filter(|_| rule.is_some_and(|it| it.is_shown)));
        }
        if let Some(probe) = &self.probe {
            for (hiding, transformed) in hiding.iter_mut().zip(probe.hiding(&table.table, &shown)) {
                *hiding = transformed.max(*hiding);
            }
        }
        hiding
    }

    fn describe(&self, earlier: &GuardedNames, old: &str, name: &str) -> ExposedColumn {
        let rules = &self.connector.routing.columns;
        let rule_under =
            |tables: &[String]| RuleNames::from_names(tables.to_vec()).rule(rules, old);
        let rule = rule_under(&earlier.rule_names);
        // A rule for a root must be extended for all its partitions.
        let roots = &earlier.rule_names[1..];
        let level =
            usize::from(!roots.is_empty() && Hiding::of(&rule_under(roots)) > Hiding::Nothing);
        let tables = &self.names.rule_names;
        let path = format!("{}.{name}", tables.get(level).unwrap_or(&tables[0]));
        let expression = ColumnMismatch::expression(&path);
        let extend =
            |property: &str| format!("add {expression} to {property}, and keep both names there");
        let remedy = match (rule.is_shown, rule.mask, rule.truncate) {
            (false, ..) if rules.filter.include.is_empty() => extend("column.exclude.list"),
            (false, ..) => "leave it out of column.include.list".to_owned(),
            (true, Some(length), _) => extend(&format!("column.mask.with.{length}.chars")),
            (true, None, Some(length)) => extend(&format!("column.truncate.to.{length}.chars")),
            (true, None, None) => {
                "extend the transforms and their predicates to both names".to_owned()
            }
        };
        let text = format!(
            "column {path} lacks the rule that hides it as {}.{old}; {remedy}",
            earlier.rule_names[level]
        );
        ExposedColumn { path, text }
    }
}

fn column_names(relation: &Relation) -> Vec<&str> {
    relation.columns.iter().map(|it| it.name.as_str()).collect()
}
