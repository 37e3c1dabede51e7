//! Compares a listing of the catalog with the stored definitions, and marks the tables whose topics are outdated.
//!
//! A listing shows only the present state, so these changes go unnoticed if they fall between two listings:
//!
//! - A column of an enum or a composite type is created and filled, and its type is then altered.
//! - A partition is added and removed, a new table leaves the publication and returns, or an enum's label is renamed
//!   and renamed back.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::columns::{Finding, ListedTable};
use super::obstacles::snapshot_exclusion;
use super::operations::follow_options;
use super::unsent::Interval;
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::observability::{MarkCause, MarkKind};
use crate::source::tables::known::KnownTables;
use crate::source::tables::known::destination::Redirection;
use crate::source::tables::known::entry::TableEntry;
use crate::source::tables::known::facts::{Layout, StoredTable, TypeFact, name_hash};
use crate::source::tables::known::key_history::KeyHistory;
use crate::source::tables::known::published::NameHolder;
use crate::source::tables::listing::{CapturedTable, CapturedTables, Origin};
use crate::source::tables::restrictions::LeftOutColumns;

/// The changes in a listing that leave topics outdated.
#[derive(Default)]
pub(crate) struct Findings {
    /// The OIDs of the changed tables.
    pub(crate) migrated: BTreeSet<Oid>,
    /// The reasons to log, by the name that selects each table, so that a table's partitions share one warning.
    pub(crate) warnings: BTreeMap<String, BTreeSet<Finding>>,
    /// The `schema.table` of the selected partitions that a detach has just removed from the publication.
    pub(crate) detached: Vec<String>,
    /// The keys of `warnings` whose tables have a column list in the publication.
    pub(crate) with_column_list: BTreeSet<String>,
}

impl Findings {
    /// Removes the warnings of new topics, for a start whose snapshot fills those topics.
    pub(crate) fn omit_unsent_rows(&mut self) {
        for findings in self.warnings.values_mut() {
            findings.retain(|finding| finding.cause != MarkCause::RowsUnsent);
        }
    }

    fn warn(&mut self, table: &str, findings: impl IntoIterator<Item = Finding>) {
        let warnings = self.warnings.entry(table.to_owned()).or_default();
        warnings.extend(findings);
    }
}

/// Adds the definitions, marks and names to `now`, which has the memberships of `captured`.
pub(super) fn compare(
    connector: &SourceConnector,
    before: &KnownTables,
    captured: &CapturedTables,
    left_out: &LeftOutColumns,
    now: &mut KnownTables,
) -> Findings {
    carry_over(before, now);
    now.publication.clone_from(&connector.publication.name);
    let may_lack_operations = follow_options(connector, before, captured, now);
    for (oid, listed) in &captured.type_members {
        now.types.insert(*oid, TypeFact::of(&listed.members));
    }
    let baseline = Baseline::new(before, captured, may_lack_operations);
    let mut findings = Findings::default();
    for table in captured.tables.iter().filter(|it| it.has_change_events) {
        let left_out = left_out
            .get(&table.origin.oid)
            .map_or(&[][..], Vec::as_slice);
        let mut found = baseline.update_table(connector, table, left_out, now);
        if found.is_empty() {
            continue;
        }
        findings.migrated.insert(table.origin.oid);
        if now.gets_snapshot(connector, table) {
            found.retain(|finding| finding.cause != MarkCause::RowsUnsent);
        }
        // A table that has lost a restriction has its own warning, and a snapshot would expose its values.
        if now.has(table) {
            findings.warn(&table.selected_as, found);
            if table.has_column_list() {
                findings.with_column_list.insert(table.selected_as.clone());
            }
        }
    }
    for table in &captured.tables {
        if !table.has_change_events && !table.is_outbox {
            now.record_drops(table);
        }
    }
    now.assign_moved_topics(captured);
    update_roots(connector, now, captured, &mut findings);
    findings.detached = now.record_detached(before, captured);
    now.published.update(captured);
    forget_former(now, captured);
    now.prune_doubts();
    findings
}

/// Copies the state that outlasts a listing.
fn carry_over(before: &KnownTables, now: &mut KnownTables) {
    for (oid, definition) in before.parts(|it| it.definition.clone()) {
        now.entry(oid).definition = Some(definition);
    }
    for (oid, mark) in before.parts(|it| it.mark.clone()) {
        *now.add_mark(oid) = mark;
    }
    let newer_layouts = before.layouts.iter().filter(|it| !it.precedes_listing);
    now.layouts = newer_layouts.cloned().collect();
    now.published = before.published.clone();
    now.moved.clone_from(&before.moved);
    now.last_comparison = before.last_comparison.clone();
    now.doubts = before.doubts.clone();
}

/// The state that a listing is compared with, indexed for the lookups of each table.
struct Baseline<'k> {
    before: &'k KnownTables,
    /// Whether an operation that is now wanted may have been left out since then.
    may_lack_operations: bool,
    holders: BTreeMap<TableName, NameHolder>,
    /// By OID, the types whose existing values have another text now, each with the cause to report.
    altered_types: BTreeMap<Oid, MarkCause>,
    /// The layouts that were streamed before the listing began, by the [`name_hash`] of their tables.
    layouts: HashMap<u32, Vec<Layout>>,
}

impl<'k> Baseline<'k> {
    fn new(before: &'k KnownTables, captured: &CapturedTables, may_lack_operations: bool) -> Self {
        let mut altered_types = BTreeMap::new();
        for (oid, now) in &captured.type_members {
            if before
                .types
                .get(oid)
                .is_some_and(|fact| !fact.is_kept_by(now))
            {
                let cause = if now.is_enum {
                    MarkCause::LabelRenamed
                } else {
                    MarkCause::ColumnRetyped
                };
                altered_types.insert(*oid, cause);
            }
        }
        let mut layouts: HashMap<u32, Vec<Layout>> = HashMap::new();
        for layout in before.layouts.iter().filter(|it| it.precedes_listing) {
            layouts.entry(layout.name).or_default().push(layout.clone());
        }
        Self {
            before,
            may_lack_operations,
            holders: before.published.holders(),
            altered_types,
            layouts,
        }
    }

    /// Stores the definition of `table` in `now`, and marks the table if needed. Returns the reasons for that mark.
    fn update_table(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
        left_out: &[String],
        now: &mut KnownTables,
    ) -> Vec<Finding> {
        let oid = table.origin.oid;
        let listed = ListedTable::new(connector, &table.definition, left_out);
        if is_pruned(connector, &table.label) {
            now.clear_causes(oid, |cause| cause == MarkCause::PartitionRemoved);
        }
        let mut findings = self.changes_of_rows(connector, table, &listed, now);
        let earlier = self
            .before
            .definition(oid)
            .filter(|it| !it.columns.is_empty());
        if let Some(earlier) = earlier {
            findings.extend(listed.changes_since(earlier, &self.altered_types));
        } else if let Some(mark) = self.before.entries.get(&oid).and_then(|it| it.column_mark) {
            findings.extend(listed.changes_since_release(mark));
        }
        if self.has_new_file(table, earlier) {
            now.doubts.add(oid);
        }
        let mut stored = listed.to_stored(earlier);
        // A key column's new type replaces the constraint too, also if it only widens a `varchar`.
        let has_same_key = findings
            .iter()
            .all(|finding| finding.cause != MarkCause::KeyChanged);
        let earlier_key = earlier
            .filter(|before| has_same_key && before.key == stored.key)
            .and_then(|before| before.history.as_ref()?.key);
        let (key, is_replaced) = table
            .definition
            .key_constraint
            .map(|constraint| KeyHistory::follow(earlier_key, constraint))
            .unzip();
        if is_replaced == Some(true) {
            findings.push(Finding::of_table(MarkCause::KeyReplaced));
        }
        for finding in &findings {
            now.raise(oid, finding.cause, 0);
        }
        stored.partitions = table.partitions.iter().map(|it| it.oid).collect();
        now.entry(oid).definition = Some(stored);
        if let Some(layouts) = self.layouts.get(&name_hash(&table.definition.relation)) {
            findings.extend(now.judge_layouts(layouts, oid, &listed));
        }
        self.follow_settings(connector, table, now, &mut findings);
        // The migration may have replaced a hidden column with one that no rule names.
        if earlier.is_some_and(|it| it.hides_columns) && now.may_have_stale_values(oid) {
            now.entry(oid)
                .definition
                .get_or_insert_default()
                .hides_columns = true;
        }
        now.follow_columns(table, earlier, key);
        findings
    }

    /// Whether `table` or one of its partitions has got another data file since its `earlier` definition, or since it
    /// was created after the last listing.
    fn has_new_file(&self, table: &CapturedTable, earlier: Option<&StoredTable>) -> bool {
        let Some(scope) = self.before.scope else {
            return false;
        };
        let history = earlier.and_then(|stored| stored.history.as_ref());
        table.definition.stamps.files.iter().any(|(oid, file)| {
            match history.and_then(|history| history.stamps.files.get(oid)) {
                Some(before) => file.number != before.number,
                None => *oid > scope.newest_oid && file.number != oid.0,
            }
        }) || (history.is_none()
            && earlier.is_some_and(|stored| stored.file != table.definition.file))
    }

    /// Marks `table` if a setting has changed its key, its topic or which of its changes are dropped. The other marks and
    /// `findings` concern the topic that it had until now.
    fn follow_settings(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
        now: &mut KnownTables,
        findings: &mut Vec<Finding>,
    ) {
        let oid = table.origin.oid;
        let earlier = self
            .holders
            .get(&table.name)
            .and_then(|holder| self.before.destination(holder.oid()));
        let redirection = now.follow_destination(table, earlier);
        if redirection == Redirection::NewTopic {
            now.clear_causes(oid, |_| true);
            findings.clear();
        }
        for cause in redirection.causes(snapshot_exclusion(connector, table).is_none()) {
            now.raise(oid, cause, 0);
            findings.push(Finding::of_table(cause));
        }
    }

    /// Returns why the topic of `table` may have rows that the table lacks.
    fn changes_of_rows(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
        listed: &ListedTable<'_>,
        now: &KnownTables,
    ) -> Vec<Finding> {
        let before = self.before;
        let oid = table.origin.oid;
        let holder = self.holders.get(&table.name).copied();
        // A rename or a switch of the publication changes each fingerprint too, and skips no change.
        let is_comparable =
            holder == Some(NameHolder::Listed(oid)) && before.publication == now.publication;
        let interval = Interval { before, now };
        let has_returned = |part: &Origin| is_comparable && interval.has_returned(part);
        let mut causes = Vec::new();
        match holder {
            Some(holder) if holder.oid() != oid => causes.push(MarkCause::Recreated),
            Some(NameHolder::Former(_)) if before.definition(oid).is_some() => {
                causes.push(MarkCause::Returned)
            }
            _ if has_returned(&table.origin) => causes.push(MarkCause::Returned),
            _ => {}
        }
        if let Some(predecessor) = holder.map(NameHolder::oid).filter(|_| !causes.is_empty()) {
            let has_other_key = before
                .definition(predecessor)
                .is_some_and(|it| !listed.has_key_of(it));
            if has_other_key || before.has_mark(predecessor, MarkKind::OldKeys) {
                causes.push(MarkCause::KeyChanged);
            }
        } else if is_pruned(connector, &table.label) {
            if table.partitions.iter().any(has_returned) {
                causes.push(MarkCause::Returned);
            }
        } else if let Some(stored) = before.definition(oid) {
            let kept = table.partitions.iter().filter(|it| !has_returned(it));
            let kept = BTreeSet::from_iter(kept.map(|it| it.oid));
            if stored.partitions.iter().any(|it| !kept.contains(it)) {
                causes.push(MarkCause::PartitionRemoved);
            }
        }
        if before.membership(oid).is_some() && self.may_lack_operations {
            causes.push(MarkCause::ChangesUnpublished);
        }
        causes.into_iter().map(Finding::of_table).collect()
    }
}

impl KnownTables {
    /// Marks the table `oid` if records that were streamed with one of the column `layouts` no longer match its
    /// definition. Returns the reasons that are new for the table.
    fn judge_layouts(
        &mut self,
        layouts: &[Layout],
        oid: Oid,
        listed: &ListedTable<'_>,
    ) -> Vec<Finding> {
        let mut new = Vec::new();
        for layout in layouts {
            let findings = self
                .definition(oid)
                .map(|it| listed.changes_since_layout(layout, it));
            for finding in findings.unwrap_or_default() {
                if self.raise(oid, finding.cause, layout.lsn) {
                    new.push(finding);
                }
            }
        }
        new
    }

    /// Compares the column layouts streamed for `table` with its definition now. Call this before a snapshot's
    /// first chunk, or those layouts would mark the topic as outdated after the snapshot.
    pub(crate) fn judge_layouts_of(
        &mut self,
        connector: &SourceConnector,
        table: &CapturedTable,
    ) -> Vec<Finding> {
        let name = name_hash(&table.definition.relation);
        let layouts = self.layouts.take_named(name);
        let listed = ListedTable::new(connector, &table.definition, &[]);
        self.judge_layouts(&layouts, table.origin.oid, &listed)
    }
}

/// Marks a partitioned table as possibly differing from its topics if it has lost a partition that was published
/// under its own name. A detached partition that is still published does not count.
fn update_roots(
    connector: &SourceConnector,
    now: &mut KnownTables,
    captured: &CapturedTables,
    findings: &mut Findings,
) {
    let listed = captured.tables.iter().map(|it| it.origin.oid);
    let listed = BTreeSet::from_iter(listed.filter(|oid| now.definition(*oid).is_some()));
    for root in &captured.partitioned {
        let stored = now.entry(root.oid).definition.get_or_insert_default();
        let is_detached = |oid: &Oid| !root.leaves.contains_key(oid);
        let (still_published, gone): (Vec<Oid>, Vec<Oid>) = stored
            .partitions
            .iter()
            .copied()
            .filter(is_detached)
            .partition(|oid| listed.contains(oid));
        let attached = root
            .leaves
            .keys()
            .copied()
            .filter(|oid| listed.contains(oid));
        stored.partitions = attached.chain(still_published).collect();
        if is_pruned(connector, &root.label) {
            now.clear_causes(root.oid, |cause| cause == MarkCause::PartitionRemoved);
        } else if !gone.is_empty() {
            now.raise(root.oid, MarkCause::PartitionRemoved, 0);
            let finding = Finding::of_table(MarkCause::PartitionRemoved);
            findings.warn(&root.label, [finding]);
        }
    }
}

fn is_pruned(connector: &SourceConnector, label: &str) -> bool {
    let options = connector.change_events.as_ref();
    options.is_some_and(|it| it.is_pruned(label))
}

/// Reduces the definition of each table that is no longer captured to its key, for as long as its name is remembered.
fn forget_former(now: &mut KnownTables, captured: &CapturedTables) {
    let mut listed = BTreeSet::from_iter(captured.tables.iter().map(|it| it.origin.oid));
    listed.extend(captured.partitioned.iter().map(|it| it.oid));
    let mut kept = BTreeSet::from_iter(now.published.all().map(|it| it.oid));
    kept.extend(&listed);
    now.remove_marks(|oid| !kept.contains(&oid));
    for (oid, entry) in &mut now.entries {
        if !kept.contains(oid) {
            entry.definition = None;
        } else if !listed.contains(oid)
            && let Some(definition) = &mut entry.definition
        {
            definition.columns.clear();
            definition.partitions.clear();
            definition.history = None;
        }
    }
    now.entries
        .retain(|_, entry| *entry != TableEntry::default());
}
