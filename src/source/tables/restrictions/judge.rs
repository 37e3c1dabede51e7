//! Finds what a table would publish although nobody has decided on it. No I/O.

use std::collections::HashMap;

use super::columns::ColumnComparison;
use super::copies::hash_of_columns;
use super::current::Restrictions;
use super::hiding::{Hiding, is_mentioned};
use super::loss::Cause;
use super::seen::{Output, SeenColumn, SeenTable};
use super::undecided::UndecidedColumn;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::{
    Doubt, ExcludedTable, HiddenNames, RowFilter, TableNames, Treatment, UNKNOWN_OID,
};
use crate::source::resolved::RuleNames;

pub(super) struct Judge<'a> {
    connector: &'a SourceConnector,
    names: &'a HiddenNames,
    /// By column name in lower case, the `schema.table` of a table that hides it best, and how.
    hidden: HashMap<String, (Treatment, &'a str)>,
}

impl HiddenNames {
    /// The names that `seen` continues: those of its name, and those that it had under another name. A table with
    /// neither continues the newest other partition of its root.
    pub(super) fn earlier(&self, seen: &SeenTable) -> Vec<&TableNames> {
        let named = self.tables.get(seen.label());
        let mut earlier = Vec::from_iter(named);
        if named.is_none_or(|it| it.oid != seen.oid) {
            let mut tables = self.tables.values().chain(&self.displaced);
            earlier.extend(tables.find(|it| it.oid == seen.oid));
        }
        if earlier.is_empty() {
            let family = self.tables.iter().filter(|(name, table)| {
                let mut names = table.roots.iter().chain([*name]);
                names.any(|it| seen.names.contains(it))
            });
            let newest = family.max_by_key(|(_, it)| (!it.roots.is_empty(), it.oid));
            earlier.extend(newest.map(|(_, table)| table));
        }
        earlier
    }

    /// Whether `seen` was a partition, and no longer is one.
    pub(super) fn is_detached(&self, seen: &SeenTable) -> bool {
        seen.names.len() == 1
            && self
                .earlier(seen)
                .iter()
                .any(|table| table.oid == seen.oid && !table.roots.is_empty())
    }

    pub(super) fn had_column_list(&self, seen: &SeenTable) -> bool {
        self.earlier(seen).iter().any(|table| table.has_column_list)
    }

    pub(super) fn row_filter_of(&self, seen: &SeenTable) -> Option<&RowFilter> {
        let mut earlier = self.earlier(seen).into_iter();
        earlier.find_map(|it| it.row_filter.as_ref())
    }
}

impl<'a> Judge<'a> {
    pub(super) fn new(connector: &'a SourceConnector, names: &'a HiddenNames) -> Self {
        let mut judge = Self {
            connector,
            names,
            hidden: HashMap::new(),
        };
        for (label, table) in &names.tables {
            for (name, column) in table.names_to_guard() {
                judge.add_hidden(label, name, column.treatment);
            }
        }
        judge
    }

    /// Also counts the columns as hidden that only the `listed` tables hide so far.
    pub(super) fn of_listing(
        connector: &'a SourceConnector,
        names: &'a HiddenNames,
        listed: &'a Restrictions,
    ) -> Self {
        let mut judge = Self::new(connector, names);
        let tables = listed.tables.iter().map(|it| &it.seen);
        for seen in tables.filter(|it| it.output == Output::AnyColumn) {
            let columns = seen.columns.iter();
            for column in columns.filter(|column| !column.is_outside_include_list) {
                let treatment = column.treatment.unwrap_or(Treatment::Published);
                judge.add_hidden(seen.label(), &column.name, treatment);
            }
        }
        judge
    }

    fn add_hidden(&mut self, table: &'a str, column: &str, treatment: Treatment) {
        if treatment > Treatment::Published {
            let best = self
                .hidden
                .entry(column.to_lowercase())
                .or_insert((treatment, table));
            *best = (treatment, table).max(*best);
        }
    }

    /// `None` if the table may be published. With `warn`, a name that is merely new counts as decided.
    pub(super) fn cause(&self, seen: &SeenTable) -> Option<Cause> {
        let earlier = self.names.earlier(seen);
        if let Some(excluded) = self.lost_exclusion(seen, earlier.is_empty()) {
            return Some(Cause::Exclusion(excluded.clone()));
        }
        if earlier.is_empty()
            && let Some(copy) = self.as_copy(seen)
        {
            return Some(Cause::Exclusion(copy));
        }
        if let Some(filter) = self.unaccepted_filter(seen)
            && let Some(membership) = &seen.membership
            && membership.row_filter.is_none()
        {
            return Some(Cause::RowFilter(filter.clone()));
        }
        if seen.output != Output::AnyColumn {
            return None;
        }
        let fails = self.connector.routing.columns.mismatch.fails;
        // Skipping the changes of a table that has been published would lose them.
        if fails && seen.has_no_listed_column && earlier.is_empty() {
            return Some(Cause::NoListedColumn);
        }
        // The first that is seen of a renamed root may be a new partition. A partition that was published under
        // its root's name is first seen when it is detached.
        let may_continue_a_root =
            earlier.is_empty() && (seen.names.len() > 1 || seen.may_be_detached);
        let mut columns = Vec::new();
        for (column, treatment) in seen.shown_columns() {
            let doubt = self.doubt(seen, &earlier, column, treatment);
            let may_have_lost = |doubt: &Doubt| doubt.is_loss() || may_continue_a_root;
            if let Some(doubt) = doubt.filter(|it| fails || may_have_lost(it)) {
                columns.push(UndecidedColumn {
                    name: column.name.clone(),
                    table: seen.names.last().unwrap_or(seen.label()).clone(),
                    doubt,
                    usage: column.usage,
                });
            }
        }
        (!columns.is_empty()).then_some(Cause::Columns(columns))
    }

    /// The row filter that the table must have.
    pub(super) fn unaccepted_filter(&self, seen: &SeenTable) -> Option<&'a RowFilter> {
        let mismatch = &self.connector.routing.columns.mismatch;
        let filter = self.names.row_filter_of(seen);
        filter.filter(|_| !mismatch.accepts_table(&seen.names))
    }

    /// For a table that has its row filter: the transaction that set the filter, if earlier ones may have written
    /// changes without it. Postgres applies the filter that a change was written under.
    pub(super) fn unfiltered_before(&self, seen: &SeenTable) -> Option<Xid> {
        let earlier = self.unaccepted_filter(seen)?;
        let filter = seen.membership.as_ref()?.row_filter.as_ref()?;
        let is_unproven = earlier.oid != seen.oid && !filter.came_with_name;
        (earlier.was_absent || is_unproven).then_some(filter.since)
    }

    /// Taking a published name, or being attached to a published table, is a way to publish an excluded table.
    fn lost_exclusion(&self, seen: &SeenTable, is_later: bool) -> Option<&'a ExcludedTable> {
        let connector = self.connector;
        if self.names.tables.contains_key(seen.label())
            || connector
                .routing
                .columns
                .mismatch
                .accepts_table(&seen.names)
        {
            return None;
        }
        self.names.excluded.iter().find(|excluded| {
            if excluded.is_copy {
                let is_selected_by_name = self.is_selected_by_name(seen);
                return excluded.oid == seen.oid && is_later && !is_selected_by_name;
            }
            let is_same = excluded.oid == seen.oid && (is_later || excluded.is_partition);
            // After a restore, any later table can be the one that has vanished.
            (is_same || (excluded.oid == UNKNOWN_OID && is_later))
                && excluded.name.to_string() != *seen.label()
                && (excluded.is_dropped_by_transform || connector.tables.excludes(&excluded.name))
        })
    }

    /// For a table that was never published: the record that withholds it, if it has the columns of an excluded one.
    fn as_copy(&self, seen: &SeenTable) -> Option<ExcludedTable> {
        let columns = seen.columns.iter().map(|column| &column.name);
        let hash = hash_of_columns(columns.chain(&seen.unsent));
        let name = self.names.excluded_columns.get(&hash)?;
        let mismatch = &self.connector.routing.columns.mismatch;
        // Taking a table out of the exclude list is a decision too.
        let was_excluded = self
            .names
            .excluded
            .iter()
            .any(|excluded| excluded.oid == seen.oid);
        let is_copy = seen.has_change_events
            && !was_excluded
            && self.connector.tables.excludes(name)
            && !mismatch.accepts_table(&seen.names)
            && !self.is_selected_by_name(seen);
        is_copy.then(|| ExcludedTable {
            oid: seen.oid,
            name: name.clone(),
            is_partition: false,
            is_dropped_by_transform: false,
            is_copy: true,
        })
    }

    fn is_selected_by_name(&self, seen: &SeenTable) -> bool {
        let included = &self.connector.tables.tables.include;
        included.iter().any(|entry| entry.spells_table(&seen.names))
    }

    /// An entry that was written for another column is no decision, while the file still means to hide this one.
    fn doubt_of_accepted(
        &self,
        seen: &SeenTable,
        earlier: &[&TableNames],
        column: &SeenColumn,
        treatment: Treatment,
    ) -> Option<Doubt> {
        earlier.iter().find_map(|table| {
            let hidden = match table.undecided.get(&column.name) {
                Some(Doubt::TookAcceptedName(hidden)) => hidden.clone(),
                Some(_) => return None,
                None if !table.columns.get(&column.name)?.is_accepted => return None,
                None => match ColumnComparison::new(table, seen, treatment).doubt(column)? {
                    Doubt::Renamed(hidden) | Doubt::MayBeRenamed(hidden) => hidden,
                    _ => return None,
                },
            };
            let names = RuleNames::from_names(seen.names.clone());
            is_mentioned(self.connector, &names, &hidden).then_some(Doubt::TookAcceptedName(hidden))
        })
    }

    fn doubt(
        &self,
        seen: &SeenTable,
        earlier: &[&TableNames],
        column: &SeenColumn,
        treatment: Treatment,
    ) -> Option<Doubt> {
        let rules = &self.connector.routing.columns;
        let name = &column.name;
        if column.is_unfit {
            return Some(Doubt::Unfit);
        }
        if column.is_accepted {
            return self.doubt_of_accepted(seen, earlier, column, treatment);
        }
        let mut truncations = rules.truncate.iter().flat_map(|(_, patterns)| patterns);
        let has_own_rule = treatment == Treatment::Partial
            && (column.by_transform == Hiding::Part
                || truncations.any(|it| it.spells_column(&seen.names, name)));
        let fits_pattern = column.is_chosen || rules.mismatch.accepts_by_pattern(&seen.names, name);
        let was_outside_list = earlier
            .iter()
            .filter_map(|table| table.columns.get(name))
            .any(|remembered| remembered.is_outside_include_list);
        let mut included = rules.filter.include.iter();
        let is_newly_listed =
            was_outside_list && included.any(|entry| entry.spells_column(&seen.names, name));
        let comparisons: Vec<ColumnComparison<'_>> = earlier
            .iter()
            .map(|table| ColumnComparison::new(table, seen, treatment))
            .collect();
        let mut doubts = Vec::new();
        let stored = earlier.iter().find_map(|table| table.undecided.get(name));
        if let Some(stored) = stored {
            doubts.push(stored.clone());
        } else if comparisons.iter().any(ColumnComparison::is_needed) {
            let needed = comparisons
                .iter()
                .filter(|comparison| comparison.is_needed());
            doubts.extend(needed.filter_map(|comparison| comparison.doubt(column)));
        } else {
            let (hidden_as, table) = *self.hidden.get(&name.to_lowercase())?;
            let is_known = earlier.iter().any(|table| table.columns.contains_key(name))
                || comparisons
                    .iter()
                    .any(|comparison| comparison.was_published_under_another_name(column));
            if is_known || hidden_as <= treatment || (fits_pattern && !earlier.is_empty()) {
                return None;
            }
            doubts.push(Doubt::HiddenElsewhere(table.to_owned()));
        }
        doubts.into_iter().find_map(|doubt| match &doubt {
            Doubt::WasHidden(before) => (*before > treatment && !is_newly_listed).then_some(doubt),
            _ if has_own_rule => None,
            Doubt::New | Doubt::MayBeUnlisted if fits_pattern => {
                let lost = comparisons
                    .iter()
                    .find_map(ColumnComparison::lost_hidden_column)?;
                Some(if doubt.is_loss() {
                    doubt
                } else {
                    Doubt::MayReplace(lost.clone())
                })
            }
            // A pattern that also fits the hidden column is meant for other names, so it lets no copy through.
            Doubt::HiddenElsewhere(table)
                if column.is_chosen || rules.mismatch.accepts_only_in(&seen.names, table, name) =>
            {
                None
            }
            _ => Some(doubt),
        })
    }
}
