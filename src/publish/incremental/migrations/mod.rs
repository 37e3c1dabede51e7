//! Marks the tables that a migration or a truncate has changed without change events. No I/O but the log.
//!
//! `facts` has what is stored of each table, `listing` compares the catalog with that, and `encoding` puts it into
//! the offset. A definition that came and went between two listings shows only in the stream, so each layout of
//! the stream that differs from the facts waits for the next listing.
//!
//! A remedy clears only what preceded its beginning:
//!
//! - A whole snapshot flags the mark with its first chunk, and each new cause of stale values removes that flag.
//! - A comparison brings a checksum of the definition that it began with, and the LSN of that time. The first
//!   must match a new listing, and the second must follow each cause that the stream has shown.

mod encoding;
mod facts;
mod listing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::known::exclusion;
use super::published::PublishedTables;
use crate::common::lsn::Lsn;
use crate::config::MigrationStrategy;
use crate::config::internal::SourceConnector;
use crate::observability::{LastComparison, MarkCause, MarkKind, MarkedTable};
use crate::publish::requests::{ComparisonResult, Evidence};
use crate::source::incremental::CapturedTable;
use crate::source::row::Change;
pub(super) use facts::ColumnMark;
use facts::{EnumFact, Layout, ListedTable, StoredTable};
pub(super) use listing::Listing;

/// How many column layouts from the stream the offset stores until they are compared with the catalog.
const MAX_LAYOUTS: usize = 50;

const TWO_KEYS: &str = "consumers would have each row under two keys";
const LOSES_NULL: &str = "a NULL would be published as its column's default";

/// Why the topic of a table may be outdated, and how far a snapshot has got in correcting that.
#[derive(Debug, Clone, Default, PartialEq)]
struct Mark {
    causes: BTreeSet<MarkCause>,
    /// The LSN of the latest event that has made the topic outdated and that the catalog does not show, such as a
    /// `TRUNCATE`; 0 without such an event.
    lsn: u64,
    /// Whether a snapshot of the whole table has begun since the values in its topic became stale.
    has_snapshot_begun: bool,
    /// Whether a snapshot was queued or begun since the table's last schema change. If that snapshot fails or is
    /// stopped, no automatic snapshot follows.
    was_snapshot_queued: bool,
}

/// The table definitions that the offset stores to detect schema changes, and the marks of outdated topics.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "encoding::Encoded", try_from = "encoding::Encoded")]
pub(super) struct Migrations {
    /// The name of the publication when the catalog was last listed.
    publication: String,
    /// The stored definition of each table, by OID. A table that is no longer captured keeps its key columns, for
    /// comparison with the next table of the same name.
    tables: BTreeMap<u32, StoredTable>,
    marks: BTreeMap<u32, Mark>,
    enums: BTreeMap<u32, EnumFact>,
    layouts: Vec<Layout>,
    pub(super) last_comparison: Option<LastComparison>,
}

impl Migrations {
    /// Marks the topic of the table `oid` as outdated because of `cause`. Returns whether that cause is new for the
    /// table.
    fn raise(&mut self, oid: u32, cause: MarkCause, lsn: u64) -> bool {
        let mark = self.marks.entry(oid).or_default();
        mark.lsn = mark.lsn.max(lsn);
        if is_stale_by_migration(cause) {
            mark.was_snapshot_queued = false;
        }
        if matches!(cause.kind(), MarkKind::StaleValues | MarkKind::DeletedRows) {
            mark.has_snapshot_begun = false;
        }
        mark.causes.insert(cause)
    }

    fn clear(&mut self, oid: u32, is_cleared: impl Fn(MarkKind) -> bool) {
        if let Some(mark) = self.marks.get_mut(&oid) {
            mark.causes.retain(|cause| !is_cleared(cause.kind()));
            if mark.causes.is_empty() {
                self.marks.remove(&oid);
            }
        }
    }

    fn causes(&self, oid: u32) -> impl Iterator<Item = MarkCause> {
        let mark = self.marks.get(&oid).into_iter();
        mark.flat_map(|it| it.causes.iter().copied())
    }

    pub(super) fn has(&self, oid: u32, kind: MarkKind) -> bool {
        self.causes(oid).any(|cause| cause.kind() == kind)
    }

    /// Lowers the stored LSNs of truncates and schema changes to at most `start`, where the stream begins. After a
    /// failover the WAL may end before a stored LSN, and the stream repeats any later change.
    pub(super) fn start_at(&mut self, start: Lsn) {
        let marks = self.marks.values_mut().map(|it| &mut it.lsn);
        for lsn in marks.chain(self.layouts.iter_mut().map(|it| &mut it.lsn)) {
            *lsn = start.as_u64().min(*lsn);
        }
    }

    pub(super) fn add_truncates(&mut self, truncates: BTreeMap<u32, Lsn>) {
        for (oid, lsn) in truncates {
            self.raise(oid, MarkCause::Truncated, lsn.as_u64());
        }
    }

    /// Keeps the columns of `change`, a table's first change after a Relation message, if they differ from the
    /// stored definition. Returns whether they differ, in which case the catalog must be listed.
    pub(super) fn add_layout(&mut self, connector: &SourceConnector, change: &Change<'_>) -> bool {
        let layout = Layout::of(connector, change);
        let is_new = self
            .tables
            .get(&layout.oid)
            .is_none_or(|it| !layout.is_that_of(it));
        if is_new {
            self.layouts.retain(|it| {
                it.oid != layout.oid
                    || it.name != layout.name
                    || it.columns != layout.columns
                    || it.key != layout.key
            });
            self.layouts.push(layout);
        }
        is_new
    }

    pub(super) fn has_layouts(&self) -> bool {
        !self.layouts.is_empty()
    }

    /// Whether so many schema changes from the stream await a comparison with the catalog that the catalog should be
    /// queried now, before they exceed their room in the offset.
    pub(super) fn has_many_layouts(&self) -> bool {
        self.layouts.len() > MAX_LAYOUTS / 2
    }

    pub(super) fn begin_listing(&mut self) {
        for layout in &mut self.layouts {
            layout.precedes_listing = true;
        }
    }

    pub(super) fn begin_snapshot(&mut self, oid: u32) {
        if let Some(mark) = self.marks.get_mut(&oid) {
            mark.has_snapshot_begun = true;
            mark.was_snapshot_queued = true;
        }
    }

    pub(super) fn complete_snapshot(&mut self, oid: u32) {
        let Some(mark) = self.marks.get_mut(&oid).filter(|it| it.has_snapshot_begun) else {
            return;
        };
        mark.has_snapshot_begun = false;
        let is_first = mark.causes.remove(&MarkCause::OldKeysDeleted);
        if !is_first {
            mark.causes.remove(&MarkCause::SecondSnapshotDue);
        }
        self.clear(oid, |kind| kind == MarkKind::StaleValues);
    }

    /// Marks the table as needing a snapshot, because its old keys are about to get tombstones. A topic with
    /// several Kafka partitions needs a second snapshot: a consumer can read a row of the first one before the
    /// tombstone of that row's old key.
    pub(super) fn begin_deletion(&mut self, oid: u32, has_several_partitions: bool) {
        self.raise(oid, MarkCause::OldKeysDeleted, 0);
        if has_several_partitions {
            self.raise(oid, MarkCause::SecondSnapshotDue, 0);
        }
    }

    /// Whether a schema change has left stale values in the topic of the table `oid`, and no snapshot was queued
    /// for that change yet.
    pub(super) fn needs_snapshot(&self, oid: u32) -> bool {
        self.causes(oid).any(is_stale_by_migration)
            && self
                .marks
                .get(&oid)
                .is_some_and(|it| !it.was_snapshot_queued)
    }

    pub(super) fn note_queued_snapshot(&mut self, oid: u32) {
        if let Some(mark) = self.marks.get_mut(&oid) {
            mark.was_snapshot_queued = true;
        }
    }

    /// Returns why `table` must not get an automatic snapshot after a schema change, or `None` if it may.
    pub(super) fn snapshot_obstacle(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
    ) -> Option<String> {
        let oid = table.origin.oid;
        let definition = &table.definition;
        let max_rows = connector.change_events.as_ref()?.migration_max_rows;
        let reason = if self.tables.get(&oid).is_some_and(|it| it.hides_columns) {
            "it hides a column, so check first that the migration exposes no hidden value"
        } else if self.has(oid, MarkKind::OldKeys) {
            TWO_KEYS
        } else if self.has(oid, MarkKind::DeletedRows) {
            "consumers must first have read the tombstones of its old keys"
        } else if let Some(property) = exclusion(connector, table) {
            return Some(format!("{property} rules it out"));
        } else if table.refusal.is_some() {
            "it has no usable key"
        } else if ListedTable::new(connector, definition).replaces_null() {
            LOSES_NULL
        } else if definition.live_rows.max(table.estimated_rows.unwrap_or(0)) > max_rows {
            "it has more rows than migration.snapshot.max.rows"
        } else if self.causes(oid).any(|it| it == MarkCause::RowsDiffer) {
            "a repair may have withheld its rows on purpose"
        } else {
            return None;
        };
        Some(reason.to_owned())
    }

    /// Returns how a snapshot could harm the earlier records in the topic of a table that was recreated, or that
    /// has returned to the publication.
    pub(super) fn harm_to_earlier_records(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
    ) -> Option<&'static str> {
        let oid = table.origin.oid;
        let continues_topic = self
            .causes(oid)
            .any(|it| matches!(it, MarkCause::Recreated | MarkCause::Returned));
        if !continues_topic {
            None
        } else if self.has(oid, MarkKind::OldKeys) {
            Some(TWO_KEYS)
        } else {
            ListedTable::new(connector, &table.definition)
                .replaces_null()
                .then_some(LOSES_NULL)
        }
    }

    /// Marks the topic of the table `oid` as lacking rows that were never streamed. Returns whether that mark is
    /// new.
    pub(super) fn mark_unsent_rows(&mut self, oid: u32) -> bool {
        self.raise(oid, MarkCause::RowsUnsent, 0)
    }

    /// Clears the marks that a run of `walpost verify` has disproved, and marks the tables in which it found
    /// differences. `checksums` has each table's definition checksum by OID, read after the comparison; a table
    /// that has changed keeps its marks.
    pub(super) fn apply_comparison(
        &mut self,
        comparison: &ComparisonResult,
        checksums: &BTreeMap<u32, u32>,
    ) {
        for result in &comparison.tables {
            let version = result.version;
            let oid = version.oid;
            let Some(checksum) = checksums.get(&oid) else {
                continue;
            };
            let mark = self.marks.get(&oid);
            if *checksum == version.checksum && mark.is_some_and(|it| it.lsn <= version.lsn) {
                self.clear(oid, |kind| result.evidence(kind) == Evidence::Absent);
            }
            // A table must have a mark while it is known to differ.
            for cause in [MarkCause::RowsDiffer, MarkCause::OrphansFound] {
                let is_found = result.evidence(cause.kind()) == Evidence::Found;
                if is_found && (comparison.is_repair || !self.has(oid, cause.kind())) {
                    self.raise(oid, cause, version.lsn);
                }
            }
        }
        self.last_comparison = Some(comparison.summary.clone());
    }

    pub(super) fn dismiss(&mut self, is_dismissed: impl Fn(u32) -> bool) {
        self.marks.retain(|oid, _| !is_dismissed(*oid));
        self.layouts.retain(|it| !is_dismissed(it.oid));
    }

    /// Returns, by OID, the published tables whose topics are marked as outdated, regardless of
    /// `migration.strategy`.
    pub(super) fn marked(&self, published: &PublishedTables) -> BTreeMap<u32, MarkedTable> {
        let mut marked = BTreeMap::new();
        if self.marks.is_empty() {
            return marked;
        }
        for (oid, table) in published.labels() {
            let causes = Vec::from_iter(self.causes(oid));
            if !causes.is_empty() && self.has_remedy(oid) {
                let table = MarkedTable {
                    table,
                    causes,
                    no_snapshot: None,
                    awaits_snapshot: false,
                    no_repair: None,
                };
                marked.insert(oid, table);
            }
        }
        marked
    }

    pub(super) fn lacks_record_key(&self, oid: u32) -> bool {
        self.tables.get(&oid).is_some_and(|it| it.key.is_empty())
    }

    /// Whether a snapshot or a repair could correct the topic of the table `oid`. Records without a key cannot be
    /// replaced, so the schema changes of such a table are only logged.
    fn has_remedy(&self, oid: u32) -> bool {
        self.tables.get(&oid).is_some_and(|table| {
            let is_root = table.columns.is_empty();
            is_root || !table.key.is_empty() || self.has(oid, MarkKind::OldKeys)
        })
    }
}

fn is_stale_by_migration(cause: MarkCause) -> bool {
    cause.kind() == MarkKind::StaleValues && cause != MarkCause::RowsDiffer
}

pub(super) fn strategy(connector: &SourceConnector) -> MigrationStrategy {
    let options = connector.change_events.as_ref();
    options.map_or(MigrationStrategy::Log, |it| it.migration_strategy)
}
