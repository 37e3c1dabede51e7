//! Finds what a table would publish although nobody has decided on it. No I/O.

use std::collections::HashMap;

use super::columns::{ColumnComparison, Doubt};
use super::current::Restrictions;
use super::hiding::{Hiding, is_mentioned};
use super::loss::{Cause, UndecidedColumn};
use super::seen::{Output, SeenColumn, SeenTable};
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::{ExcludedTable, HiddenNames, RowFilter, TableNames, Treatment, UNKNOWN_OID};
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
            for (name, column) in table.hidden_columns() {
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
            for column in &seen.columns {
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
        // The first that is seen of a renamed root may be a new partition. A partition that was published under
        // its root's name is first seen when it is detached.
        let may_continue_a_root =
            earlier.is_empty() && (seen.names.len() > 1 || seen.may_be_detached);
        let mut columns = Vec::new();
        for (column, treatment) in seen.shown_columns() {
            let doubt = self.doubt(seen, &earlier, column, treatment);
            let may_have_lost = |doubt: &Doubt| doubt.is_loss() || may_continue_a_root;
            if let Some(doubt) = doubt.filter(|it| fails || may_have_lost(it)) {
                let path = seen.path(&column.name);
                columns.push(UndecidedColumn { path, doubt });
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
            let (schema, table) = &excluded.name;
            let is_same = excluded.oid == seen.oid && (is_later || excluded.is_partition);
            // After a restore, any later table can be the one that has vanished.
            (is_same || (excluded.oid == UNKNOWN_OID && is_later))
                && format!("{schema}.{table}") != *seen.label()
                && (excluded.is_dropped_by_transform || connector.tables.excludes(schema, table))
        })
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
            table
                .columns
                .get(&column.name)
                .filter(|it| it.is_accepted)?;
            let doubt = ColumnComparison::new(table, seen, treatment).doubt(column)?;
            let (Doubt::Renamed(hidden) | Doubt::MayBeRenamed(hidden)) = doubt else {
                return None;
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
        if column.is_accepted {
            return self.doubt_of_accepted(seen, earlier, column, treatment);
        }
        let mut truncations = rules.truncate.iter().flat_map(|(_, patterns)| patterns);
        let has_own_rule = treatment == Treatment::Partial
            && (column.by_transform == Hiding::Part
                || truncations.any(|it| it.spells_column(&seen.names, name)));
        let fits_pattern = column.is_chosen || rules.mismatch.accepts_by_pattern(&seen.names, name);
        let comparisons = earlier.iter();
        let comparisons = comparisons.map(|it| ColumnComparison::new(it, seen, treatment));
        let comparisons = Vec::from_iter(comparisons.filter(ColumnComparison::is_needed));
        if comparisons.is_empty() {
            let is_known = earlier.iter().any(|it| it.columns.contains_key(name));
            let (hidden_as, table) = *self.hidden.get(&name.to_lowercase())?;
            // A pattern that also fits the hidden column is meant for other names, so it lets no copy through.
            let is_meant = !earlier.is_empty()
                || column.is_chosen
                || rules.mismatch.accepts_only_in(&seen.names, table, name);
            let is_decided =
                is_known || hidden_as <= treatment || has_own_rule || (fits_pattern && is_meant);
            return (!is_decided).then(|| Doubt::HiddenElsewhere(format!("{table}.{name}")));
        }
        comparisons.iter().find_map(|comparison| {
            comparison.doubt(column).filter(|doubt| match doubt {
                Doubt::WasHidden => true,
                _ if has_own_rule => false,
                Doubt::New | Doubt::MayBeUnlisted => {
                    !(fits_pattern && comparison.has_every_hidden_column())
                }
                _ => true,
            })
        })
    }
}
