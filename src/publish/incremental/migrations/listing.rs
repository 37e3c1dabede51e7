//! Compares a listing of the catalog with the stored facts, and logs what that marks.

use std::collections::{BTreeMap, BTreeSet};

use super::Migrations;
use super::facts::{EnumFact, Finding, Layout, ListedTable, name_hash};
use crate::common::log::{LogCode, warn};
use crate::config::internal::SourceConnector;
use crate::observability::{MarkCause, MarkKind};
use crate::publish::incremental::known::KnownTables;
use crate::publish::incremental::published::{NameHolder, PublishedTables};
use crate::records::publishes_changes;
use crate::source::incremental::{CapturedTable, CapturedTables, Origin};

pub(in crate::publish::incremental) struct Listing<'a> {
    pub(in crate::publish::incremental) connector: &'a SourceConnector,
    pub(in crate::publish::incremental) captured: &'a CapturedTables,
    pub(in crate::publish::incremental) before: Option<&'a KnownTables>,
    pub(in crate::publish::incremental) now: &'a KnownTables,
}

/// The reasons why topics are outdated, grouped for the log by the name that selects each table, so that a table's
/// partitions share one warning.
type Warnings<'a> = BTreeMap<&'a str, BTreeSet<Finding>>;

impl Migrations {
    /// Compares a listing of the catalog with the stored table definitions, marks and logs the outdated topics, and
    /// updates `published`. Returns the OIDs of the tables in which it has found a change.
    pub(in crate::publish::incremental) fn update(
        &mut self,
        listing: &Listing<'_>,
        published: &mut PublishedTables,
    ) -> BTreeSet<u32> {
        let mut warnings = Warnings::new();
        let changed = self.apply(listing, published, &mut warnings);
        for (table, findings) in warnings {
            for finding in findings {
                log(table, &finding);
            }
        }
        changed
    }

    /// Returns the OIDs of the tables that would be marked for a changed key after applying `listing`. Logs
    /// nothing.
    pub(in crate::publish::incremental) fn into_changed_keys(
        mut self,
        listing: &Listing<'_>,
        mut published: PublishedTables,
    ) -> BTreeSet<u32> {
        self.begin_listing();
        self.apply(listing, &mut published, &mut Warnings::new());
        let marked = self.marks.keys().copied();
        marked
            .filter(|oid| self.has(*oid, MarkKind::OldKeys))
            .collect()
    }

    fn apply<'a>(
        &mut self,
        listing: &Listing<'a>,
        published: &mut PublishedTables,
        warnings: &mut Warnings<'a>,
    ) -> BTreeSet<u32> {
        let Listing {
            connector,
            captured,
            ..
        } = *listing;
        let relabeled = self.update_enums(captured);
        let layouts = Vec::from_iter(self.layouts.extract_if(.., |it| it.precedes_listing));
        let holders = published.holders();
        let earlier = self.clone();
        let mut changed = BTreeSet::new();
        for table in &captured.tables {
            if !publishes_changes(connector, &table.name.0, &table.name.1) {
                continue;
            }
            let oid = table.origin.oid;
            let listed = ListedTable::new(connector, &table.definition);
            let holder = holders.get(&table.name).copied();
            let mut findings = earlier.changes_of_rows(listing, table, &listed, holder);
            let before = earlier.tables.get(&oid).filter(|it| !it.columns.is_empty());
            if let Some(before) = before {
                findings.extend(listed.changes_since(before, &relabeled));
            } else if let Some(mark) = listing.before.and_then(|it| it.column_mark(oid)) {
                findings.extend(listed.changes_since_release(mark));
            }
            for finding in &findings {
                self.raise(oid, finding.cause, 0);
            }
            let mut stored = listed.to_stored(before);
            stored.partitions = table.partitions.iter().map(|it| it.oid).collect();
            self.tables.insert(oid, stored);
            findings.extend(self.judge_layouts(&layouts, table, &listed));
            // The migration may have replaced a hidden column with one that no rule names.
            if before.is_some_and(|it| it.hides_columns) && self.has(oid, MarkKind::StaleValues) {
                self.tables.entry(oid).or_default().hides_columns = true;
            }
            if !findings.is_empty() {
                changed.insert(oid);
            }
            // A table that has lost a restriction has its own warning, and a snapshot would expose its values.
            if listing.now.has(table) {
                warnings
                    .entry(table.selected_as.as_str())
                    .or_default()
                    .extend(findings);
            }
        }
        self.update_roots(captured, warnings);
        self.publication.clone_from(&connector.publication.name);
        published.update(captured);
        self.forget_former(captured, published);
        changed
    }

    /// Stores the present labels of the enum types, and returns the OIDs of the types in which a label was renamed.
    fn update_enums(&mut self, captured: &CapturedTables) -> BTreeSet<u32> {
        let before = std::mem::take(&mut self.enums);
        let mut relabeled = BTreeSet::new();
        for (oid, labels) in &captured.enum_labels {
            if before.get(oid).is_some_and(|it| !it.is_kept_by(labels)) {
                relabeled.insert(*oid);
            }
            self.enums.insert(*oid, EnumFact::of(labels));
        }
        relabeled
    }

    /// Returns why the topic of `table` may have rows that the table lacks. `holder` is the last table that had
    /// this table's name.
    fn changes_of_rows(
        &self,
        listing: &Listing<'_>,
        table: &CapturedTable,
        listed: &ListedTable<'_>,
        holder: Option<NameHolder>,
    ) -> Vec<Finding> {
        let oid = table.origin.oid;
        // A rename or a switch of the publication changes each entry too, and skips no change.
        let is_comparable = holder == Some(NameHolder::Listed(oid))
            && self.publication == listing.connector.publication.name;
        let before = listing.before.filter(|_| is_comparable);
        let has_returned =
            |part: &Origin| before.is_some_and(|it| it.has_returned(listing.now, part));
        let mut causes = Vec::new();
        match holder {
            Some(holder) if holder.oid() != oid => causes.push(MarkCause::Recreated),
            Some(NameHolder::Former(_)) if self.tables.contains_key(&oid) => {
                causes.push(MarkCause::Returned)
            }
            _ if has_returned(&table.origin) => causes.push(MarkCause::Returned),
            _ => {}
        }
        if let Some(predecessor) = holder.map(NameHolder::oid).filter(|_| !causes.is_empty()) {
            let has_other_key = self
                .tables
                .get(&predecessor)
                .is_some_and(|it| !listed.has_key_of(it));
            if has_other_key || self.has(predecessor, MarkKind::OldKeys) {
                causes.push(MarkCause::KeyChanged);
            }
        } else if let Some(stored) = self.tables.get(&oid) {
            let kept = table.partitions.iter().filter(|it| !has_returned(it));
            let kept = BTreeSet::from_iter(kept.map(|it| it.oid));
            if stored.partitions.iter().any(|it| !kept.contains(it)) {
                causes.push(MarkCause::PartitionRemoved);
            }
        }
        causes.into_iter().map(Finding::of_table).collect()
    }

    /// Marks the topic of `table` as outdated if records that were streamed with one of the column `layouts` no longer
    /// match the table's definition. Returns the reasons that are new for the table.
    fn judge_layouts(
        &mut self,
        layouts: &[Layout],
        table: &CapturedTable,
        listed: &ListedTable<'_>,
    ) -> Vec<Finding> {
        let oid = table.origin.oid;
        let name = name_hash(&table.definition.relation);
        let mut new = Vec::new();
        for layout in layouts.iter().filter(|it| it.name == name) {
            let findings = self
                .tables
                .get(&oid)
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
    pub(in crate::publish::incremental) fn judge_layouts_of(
        &mut self,
        connector: &SourceConnector,
        table: &CapturedTable,
    ) {
        let name = name_hash(&table.definition.relation);
        let layouts = Vec::from_iter(self.layouts.extract_if(.., |it| it.name == name));
        let listed = ListedTable::new(connector, &table.definition);
        for finding in self.judge_layouts(&layouts, table, &listed) {
            log(&table.selected_as, &finding);
        }
    }

    /// Marks a partitioned table as possibly differing from its topics if it has lost a partition that was published
    /// under its own name. A detached partition that is still published does not count.
    fn update_roots<'a>(&mut self, captured: &'a CapturedTables, warnings: &mut Warnings<'a>) {
        let listed = captured.tables.iter().map(|it| it.origin.oid);
        let listed = BTreeSet::from_iter(listed.filter(|oid| self.tables.contains_key(oid)));
        for root in &captured.partitioned {
            let stored = self.tables.entry(root.oid).or_default();
            let is_detached = |oid: &u32| !root.leaves.contains_key(oid);
            let (still_published, gone): (Vec<u32>, Vec<u32>) = stored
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
            if !gone.is_empty() {
                self.raise(root.oid, MarkCause::PartitionRemoved, 0);
                let finding = Finding::of_table(MarkCause::PartitionRemoved);
                warnings
                    .entry(root.label.as_str())
                    .or_default()
                    .insert(finding);
            }
        }
    }

    fn forget_former(&mut self, captured: &CapturedTables, published: &PublishedTables) {
        let mut listed = BTreeSet::from_iter(captured.tables.iter().map(|it| it.origin.oid));
        listed.extend(captured.partitioned.iter().map(|it| it.oid));
        let mut kept = BTreeSet::from_iter(published.all().map(|it| it.oid));
        kept.extend(&listed);
        self.marks.retain(|oid, _| kept.contains(oid));
        self.tables.retain(|oid, _| kept.contains(oid));
        for (oid, table) in &mut self.tables {
            if !listed.contains(oid) {
                table.columns.clear();
                table.partitions.clear();
            }
        }
    }
}

fn log(table: &str, finding: &Finding) {
    let text = finding.cause.text();
    let what = match (finding.cause, &finding.column) {
        (MarkCause::ColumnAdded, Some(column)) => {
            format!("column {column} was added to {table} with a default")
        }
        (MarkCause::PartitionRemoved, _) => {
            format!("a partition of {table} was dropped or detached")
        }
        (_, Some(column)) => format!("{table}, column {column}: {text}"),
        (_, None) => format!("{table}: {text}"),
    };
    match finding.cause.kind() {
        MarkKind::StaleValues => warn!(
            LogCode::RowsChangedWithoutEvents,
            "{what}; Postgres sends no change for that, so the records of existing rows are stale until a \
             snapshot (\"walpost snapshot\", or migration.strategy=snapshot) or \"walpost verify --repair\""
        ),
        MarkKind::LeftoverRows => warn!(
            LogCode::RowsChangedWithoutEvents,
            "{what}, so Kafka may keep rows that the table lacks; to delete them, run \"walpost verify --repair\""
        ),
        MarkKind::OldKeys | MarkKind::DeletedRows => warn!(
            LogCode::KeyChanged,
            "{what}, so records with the old key may stay in the topic; run \"walpost verify --repair\""
        ),
    }
}
