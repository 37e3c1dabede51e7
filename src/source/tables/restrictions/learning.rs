//! Adds the names that have passed the rule, and forgets those that no longer matter. No I/O.

use std::collections::{BTreeMap, HashSet};

use super::current::{ListedTable, Restrictions};
use super::hiding::{is_included, is_mentioned};
use super::judge::Judge;
use super::loss::Cause;
use super::seen::{Output, SeenTable};
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::offset::{
    ColumnName, Doubt, HiddenNames, RowFilter, TableNames, Treatment, UNKNOWN_OID,
};
use crate::source::resolved::RuleNames;

/// How many excluded tables are remembered. The oldest are kept, since newer ones are often staging tables.
const EXCLUDED_MAX: usize = 5_000;

/// How many names of vanished tables that hid nothing are remembered, because a table may be swapped in.
const VANISHED_MAX: usize = 200;

impl TableNames {
    /// Takes over the columns of `seen`. A published name that it lacks stays, because a replay may have it.
    pub(super) fn learn_columns(&mut self, seen: &SeenTable) {
        self.move_to(seen.oid);
        self.roots = seen.names[1..].to_vec();
        if seen.output != Output::AnyColumn {
            self.columns.clear();
            self.undecided.clear();
            self.is_named_by_rule = false;
            return;
        }
        let hid_columns = self.hides_columns();
        self.is_named_by_rule = seen.is_named_by_rule;
        let mut has_decision = false;
        // A column that more than an include list has hidden needs the accept list, under any name.
        let guarded: Vec<(String, Option<i16>)> = self
            .hidden_columns()
            .filter(|(_, column)| !column.is_outside_include_list)
            .map(|(name, column)| (name.clone(), column.number))
            .collect();
        for (column, number) in seen.columns.iter().zip(seen.confirmed_numbers()) {
            let Some(treatment) = column.treatment else {
                continue;
            };
            let earlier = self.columns.remove(&column.name);
            let was_undecided = self.undecided.remove(&column.name).is_some();
            let is_new = was_undecided || earlier.is_none();
            if let Some(doubt) = &column.doubt {
                self.undecided.insert(column.name.clone(), doubt.clone());
            } else if is_new {
                has_decision |= column.is_accepted
                    || (treatment > Treatment::Published
                        && (was_undecided || !column.is_outside_include_list));
            }
            let has_lost_list = matches!(column.doubt, Some(Doubt::WasHidden(_)))
                && earlier.is_some_and(|earlier| earlier.is_outside_include_list);
            let is_outside_include_list = (column.is_outside_include_list || has_lost_list)
                && !guarded.iter().any(|(name, other)| {
                    *name == column.name || (number.is_some() && *other == number)
                });
            let learned = ColumnName {
                treatment,
                number: number.or(earlier.and_then(|it| it.number)),
                is_former: false,
                is_dropped: false,
                is_accepted: column.is_accepted
                    && (is_new || earlier.is_some_and(|earlier| earlier.is_accepted)),
                is_coarsened: column.is_coarsened,
                is_outside_include_list,
            };
            self.columns.insert(column.name.clone(), learned);
        }
        self.columns.retain(|name, column| {
            let is_gone = !seen.has(name) && seen.number_in_catalog(name).is_none();
            if is_gone && matches!(column.treatment, Treatment::Partial | Treatment::Hidden) {
                column.is_dropped |= !column.is_former;
                column.is_former = true;
                column.number = None;
            }
            // A decision on a new column shows that the user has seen what became of the dropped one.
            column.is_dropped &= !has_decision;
            !is_gone || !self.undecided.contains_key(name)
        });
        // Nobody had to decide on the names from the time when the table hid nothing.
        if !hid_columns && self.hides_columns() {
            self.columns.retain(|name, _| seen.has(name));
        }
    }

    /// Takes over all that a listing of the catalog shows of `seen`.
    pub(super) fn learn_listed(&mut self, seen: &SeenTable) {
        self.learn_columns(seen);
        let Some(membership) = &seen.membership else {
            return;
        };
        self.has_column_list = membership.column_list.is_some() && seen.output == Output::AnyColumn;
        self.columns
            .retain(|name, it| it.treatment != Treatment::Unlisted || seen.has(name));
        let condition = self.row_filter.take().and_then(|it| it.condition);
        self.row_filter = membership.row_filter.as_ref().map(|filter| RowFilter {
            oid: seen.oid,
            condition: filter.condition.clone().or(condition),
            identity: membership.identity,
            was_absent: false,
        });
    }

    /// Forgets the hidden names that the table no longer has, and that the file no longer mentions.
    fn forget_unmentioned(&mut self, connector: &SourceConnector, label: &str, exists: bool) {
        let mut names = vec![label.to_owned()];
        names.extend_from_slice(&self.roots);
        let names = RuleNames::from_names(names);
        // A table that the include list still names may come back under another name.
        let mut known = self.columns.keys();
        let may_exist = exists || known.any(|name| is_included(connector, &names, name));
        self.columns.retain(|name, column| {
            let is_by_rule = matches!(column.treatment, Treatment::Partial | Treatment::Hidden);
            !is_by_rule || (may_exist && !column.is_former) || is_mentioned(connector, &names, name)
        });
    }
}

impl SeenTable {
    /// For each column, its number, unless a later migration may have given its name to another column.
    fn confirmed_numbers(&self) -> Vec<Option<i16>> {
        let columns = self.columns.iter();
        let numbers = Vec::from_iter(columns.map(|it| self.number_in_catalog(&it.name)));
        if numbers.iter().all(Option::is_some) && numbers.is_sorted() {
            return numbers;
        }
        let by_position = (1..).zip(numbers);
        by_position
            .map(|(position, number)| number.filter(|it| *it == position))
            .collect()
    }
}

impl HiddenNames {
    /// Applies `learn` to the names that `seen` continues. Returns whether anything has changed.
    pub(super) fn learn(&mut self, seen: &SeenTable, learn: impl FnOnce(&mut TableNames)) -> bool {
        let earlier = self.earlier(seen);
        let hiding = earlier.iter().find(|it| it.hides_anything());
        let continued = hiding.or(earlier.first()).copied();
        let mut names = continued.cloned().unwrap_or_default();
        learn(&mut names);
        let before = self.tables.get(seen.label());
        if before == Some(&names) {
            return false;
        }
        if before.is_none_or(|it| it.oid != seen.oid) {
            // Its former name keeps its hidden columns, for the next table that takes that name.
            for former in self.tables.values_mut().filter(|it| it.oid == seen.oid) {
                former.move_to(UNKNOWN_OID);
            }
        }
        self.displaced.retain(|it| it.oid != seen.oid);
        let replaced = self.tables.insert(seen.label().clone(), names);
        self.displaced.extend(
            replaced
                .filter(|it| it.oid != seen.oid && it.oid != UNKNOWN_OID && it.hides_anything()),
        );
        true
    }

    /// Adds the tables that are excluded now, and their columns. Returns whether anything was new.
    pub(super) fn add_excluded(&mut self, listed: &Restrictions) -> bool {
        let known: HashSet<Oid> = self.excluded.iter().map(|it| it.oid).collect();
        let new = listed.excluded.iter().filter(|it| !known.contains(&it.oid));
        let count = self.excluded.len();
        let room = EXCLUDED_MAX.saturating_sub(count);
        self.excluded.extend(new.take(room).cloned());
        let has_new_columns = self.add_excluded_columns(&listed.excluded_columns);
        has_new_columns || self.excluded.len() > count
    }

    /// Returns whether a hash was new.
    pub(super) fn add_excluded_columns(&mut self, columns: &BTreeMap<u32, TableName>) -> bool {
        let count = self.excluded_columns.len();
        self.excluded_columns.extend(columns.clone());
        self.excluded_columns.len() > count
    }

    /// Remembers a copy of an excluded table, so that it stays withheld if either table is altered. Returns whether it
    /// is a new one.
    pub(super) fn note_copy(&mut self, cause: &Cause) -> bool {
        match cause {
            Cause::Exclusion(copy) if copy.is_copy && !self.excluded.contains(copy) => {
                self.excluded.push(copy.clone());
                true
            }
            _ => false,
        }
    }

    /// Takes over a listing once the stream has passed it. An earlier change could still need the older names.
    pub(super) fn follow(&mut self, connector: &SourceConnector, listed: &Restrictions) {
        let judge = Judge::of_listing(connector, self, listed);
        let mut passed = Vec::new();
        let mut undecided = Vec::new();
        for table in listed.with_output() {
            let seen = &table.seen;
            let cause = judge.cause(seen);
            let left_out = match &cause {
                None => Some(&[][..]),
                Some(cause) => cause.left_out(connector),
            };
            match left_out {
                Some(columns) if seen.is_published() || table.has_no_partition => {
                    passed.push(seen.without(columns));
                }
                _ if cause.is_some() => undecided.push(table),
                _ => {}
            }
        }
        for seen in &passed {
            self.learn(seen, |names| {
                names.learn_listed(seen);
                names.forget_unmentioned(connector, seen.label(), true);
            });
        }
        let present: HashSet<&String> = listed.with_output().map(|it| it.seen.label()).collect();
        // An undecided table may be a vanished one under another name.
        if undecided.is_empty() {
            for (label, table) in &mut self.tables {
                table.forget_unmentioned(connector, label, present.contains(label));
            }
            self.excluded.retain(|it| it.oid != UNKNOWN_OID);
        }
        let undecided: HashSet<Oid> = undecided.iter().map(|it| it.seen.oid).collect();
        self.excluded
            .retain(|it| it.oid == UNKNOWN_OID || undecided.contains(&it.oid));
        self.excluded_columns.clear();
        self.add_excluded(listed);
        self.displaced
            .retain(|it| listed.existing.contains(&it.oid));
        self.forget_vanished(&present, &undecided);
    }

    /// A table that hid something is remembered for the next table of its name, unless its root has other partitions.
    fn forget_vanished(&mut self, present: &HashSet<&String>, undecided: &HashSet<Oid>) {
        let partitions = self
            .tables
            .iter()
            .filter(|(name, _)| present.contains(name));
        let roots: HashSet<String> = partitions.flat_map(|(_, it)| it.roots.clone()).collect();
        self.tables.retain(|name, table| {
            present.contains(name)
                || undecided.contains(&table.oid)
                || !table.roots.iter().any(|it| roots.contains(it))
        });
        let is_needed =
            |name: &String, table: &TableNames| present.contains(name) || table.hides_anything();
        let vanished = self.tables.iter().filter(|(name, it)| !is_needed(name, it));
        if vanished.count() > VANISHED_MAX {
            self.tables.retain(|name, table| is_needed(name, table));
        }
    }

    /// Records that `seen` is published without its row filter. Returns whether that was not known.
    pub(super) fn note_absent_filter(&mut self, seen: &SeenTable) -> bool {
        let filter = self.row_filter_of(seen).filter(|it| !it.was_absent);
        let Some(filter) = filter.cloned() else {
            return false;
        };
        // The table's columns have not passed, so it gets no entry of its own.
        for table in self.tables.values_mut().chain(&mut self.displaced) {
            if let Some(own) = table.row_filter.as_mut().filter(|it| **it == filter) {
                own.was_absent = true;
            }
        }
        true
    }
}

impl Restrictions {
    /// Accepts what the tables with these OIDs would publish now. Returns whether the `names` have changed.
    pub(crate) fn accept(&self, names: &mut HiddenNames, oids: &HashSet<Oid>) -> bool {
        let mut has_changed = false;
        for ListedTable { seen, .. } in self.with_output() {
            if oids.contains(&seen.oid) {
                has_changed |= names.learn(seen, |it| it.learn_listed(seen));
            }
        }
        has_changed
    }
}
