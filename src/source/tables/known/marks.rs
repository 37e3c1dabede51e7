//! The marks of the tables that a migration or a truncate has changed without change events.
//!
//! A definition that came and went between two listings shows only in the stream, so each layout of the stream that
//! differs from the stored definition waits for the next listing.
//!
//! A remedy clears only what preceded its beginning:
//!
//! - A whole snapshot flags the mark with its first chunk, and each new cause of stale values removes that flag.
//! - A comparison brings a checksum of the definition that it began with, and the LSN of that time. The first
//!   must match a new listing, and the second must follow each cause that the stream has shown.
//!
//! A table's new file proves no truncate, because `VACUUM FULL` creates one too. It only raises a [doubt](super::doubts).

use std::collections::BTreeMap;

use super::entry::Mark;
use super::facts::Layout;
use super::layouts::LayoutEffect;
use super::{KnownTables, MAX_LAYOUTS};
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::observability::{MarkCause, MarkKind, MarkedTable};
use crate::source::row::Change;

/// By table OID and cause, the LSN of the last change in the stream that has outdated a topic.
pub(crate) type StreamedCauses = BTreeMap<(Oid, MarkCause), Lsn>;

impl KnownTables {
    pub(super) fn mark(&self, oid: Oid) -> Option<&Mark> {
        self.entries.get(&oid)?.mark.as_ref()
    }

    fn mark_mut(&mut self, oid: Oid) -> Option<&mut Mark> {
        self.entries.get_mut(&oid)?.mark.as_mut()
    }

    pub(crate) fn is_marked(&self, oid: Oid) -> bool {
        self.mark(oid).is_some()
    }

    /// Returns the mark of the table `oid`, which is created if needed.
    pub(in crate::source::tables) fn add_mark(&mut self, oid: Oid) -> &mut Mark {
        self.mark_count += usize::from(!self.is_marked(oid));
        self.entry(oid).mark.get_or_insert_default()
    }

    pub(in crate::source::tables) fn remove_marks(&mut self, is_removed: impl Fn(Oid) -> bool) {
        for (oid, entry) in &mut self.entries {
            if entry.mark.take_if(|_| is_removed(*oid)).is_some() {
                self.mark_count -= 1;
            }
        }
    }

    /// Marks the topic of the table `oid` as outdated because of `cause`. Returns whether that cause is new for the
    /// table.
    pub(in crate::source::tables) fn raise(
        &mut self,
        oid: Oid,
        cause: MarkCause,
        lsn: u64,
    ) -> bool {
        if !matches!(cause.kind(), MarkKind::DeletedRows | MarkKind::Unknown) {
            self.doubts.newly_marked.insert(oid);
            self.doubts.renew(oid);
        }
        let mark = self.add_mark(oid);
        mark.lsn = mark.lsn.max(lsn);
        if is_stale_by_migration(cause) {
            mark.was_snapshot_queued = false;
        }
        if matches!(cause.kind(), MarkKind::StaleValues | MarkKind::DeletedRows) {
            mark.has_snapshot_begun = false;
        }
        mark.causes.insert(cause)
    }

    pub(super) fn clear(&mut self, oid: Oid, is_cleared: impl Fn(MarkKind) -> bool) {
        self.clear_causes(oid, |cause| is_cleared(cause.kind()));
    }

    pub(in crate::source::tables) fn clear_causes(
        &mut self,
        oid: Oid,
        is_cleared: impl Fn(MarkCause) -> bool,
    ) {
        if let Some(mark) = self.mark_mut(oid) {
            mark.causes.retain(|cause| !is_cleared(*cause));
            if mark.causes.is_empty() {
                self.entry(oid).mark = None;
                self.mark_count -= 1;
            }
        }
    }

    pub(in crate::source::tables) fn causes(&self, oid: Oid) -> impl Iterator<Item = MarkCause> {
        let mark = self.mark(oid).into_iter();
        mark.flat_map(|it| it.causes.iter().copied())
    }

    pub(crate) fn has_mark(&self, oid: Oid, kind: MarkKind) -> bool {
        self.causes(oid).any(|cause| cause.kind() == kind)
    }

    /// Whether the topic of the table `oid` may have missed inserts or updates.
    pub(crate) fn may_lack_rows(&self, oid: Oid) -> bool {
        self.causes(oid).any(may_leave_out_rows)
    }

    /// Lowers the stored LSNs of truncates and schema changes to at most `start`, where the stream begins. After a
    /// failover the WAL may end before a stored LSN, and the stream repeats any later change.
    pub(crate) fn rewind_to(&mut self, start: Lsn) {
        let marks = self
            .entries
            .values_mut()
            .filter_map(|it| Some(&mut it.mark.as_mut()?.lsn));
        for lsn in marks.chain(self.layouts.iter_mut().map(|it| &mut it.lsn)) {
            *lsn = start.as_u64().min(*lsn);
        }
    }

    /// Returns whether the offset must store the marks again.
    pub(crate) fn add_streamed_causes(&mut self, causes: StreamedCauses) -> bool {
        let must_store = !causes.is_empty();
        for ((oid, cause), lsn) in causes {
            self.raise(oid, cause, lsn.as_u64());
        }
        must_store
    }

    /// Keeps the columns of `change`, a table's first change after a Relation message, if they differ from the
    /// stored definition. The catalog must then be listed.
    pub(crate) fn add_layout(
        &mut self,
        connector: &SourceConnector,
        change: &Change<'_>,
    ) -> LayoutEffect {
        let layout = Layout::of(connector, change);
        let effect = match self.definition(layout.oid) {
            Some(stored) if layout.is_that_of(stored) => LayoutEffect::None,
            _ => self.layouts.push(layout),
        };
        if self.note_identity(change.relation) {
            LayoutEffect::Stored
        } else {
            effect
        }
    }

    pub(crate) fn has_layouts(&self) -> bool {
        !self.layouts.is_empty()
    }

    /// Whether so many schema changes from the stream await a comparison with the catalog that the catalog should be
    /// queried now, before they exceed their room in the offset.
    pub(crate) fn has_many_layouts(&self) -> bool {
        self.layouts.len() > MAX_LAYOUTS / 2
    }

    pub(crate) fn begin_listing(&mut self) {
        for layout in self.layouts.iter_mut() {
            layout.precedes_listing = true;
        }
    }

    pub(crate) fn begin_snapshot(&mut self, oid: Oid) {
        if let Some(mark) = self.mark_mut(oid) {
            mark.has_snapshot_begun = true;
            mark.was_snapshot_queued = true;
        }
    }

    pub(crate) fn complete_snapshot(&mut self, oid: Oid) {
        self.doubts.kept_values.remove(&oid);
        let Some(mark) = self.mark_mut(oid).filter(|it| it.has_snapshot_begun) else {
            return;
        };
        mark.has_snapshot_begun = false;
        let is_first = mark.causes.remove(&MarkCause::OldKeysDeleted);
        if !is_first {
            mark.causes.remove(&MarkCause::SecondSnapshotDue);
        }
        self.clear(oid, |kind| kind == MarkKind::StaleValues);
        self.forget_unreviewed_columns(oid);
    }

    /// Marks the table as needing a snapshot, because its old keys are about to get tombstones. A topic with
    /// several Kafka partitions needs a second snapshot: a consumer can read a row of the first one before the
    /// tombstone of that row's old key.
    pub(crate) fn begin_deletion(&mut self, oid: Oid, has_several_partitions: bool) {
        self.raise(oid, MarkCause::OldKeysDeleted, 0);
        if has_several_partitions {
            self.raise(oid, MarkCause::SecondSnapshotDue, 0);
        }
    }

    /// Whether a schema change has left stale values in the topic of the table `oid`, and no snapshot was queued
    /// for that change yet.
    pub(crate) fn needs_snapshot(&self, oid: Oid) -> bool {
        self.causes(oid).any(is_stale_by_migration)
            && self.mark(oid).is_some_and(|it| !it.was_snapshot_queued)
    }

    pub(crate) fn note_queued_snapshot(&mut self, oid: Oid) {
        if let Some(mark) = self.mark_mut(oid) {
            mark.was_snapshot_queued = true;
        }
    }

    /// Keeps the queued snapshot of the table `oid` out of its stored mark, until [`Self::end_deferral`].
    pub(crate) fn defer_progress(&mut self, oid: Oid) {
        if let Some(mark) = self.mark_mut(oid) {
            mark.is_progress_deferred = true;
        }
    }

    pub(crate) fn is_progress_deferred(&self, oid: Oid) -> bool {
        self.mark(oid).is_some_and(|it| it.is_progress_deferred)
    }

    /// Returns whether the table's progress was deferred.
    pub(crate) fn end_deferral(&mut self, oid: Oid) -> bool {
        self.mark_mut(oid)
            .is_some_and(|it| std::mem::take(&mut it.is_progress_deferred))
    }

    /// Marks the topic of the table `oid` as lacking rows that were never streamed. Returns whether that mark is
    /// new.
    pub(crate) fn mark_unsent_rows(&mut self, oid: Oid) -> bool {
        self.raise(oid, MarkCause::RowsUnsent, 0)
    }

    /// Marks the topic of the table `oid` as lacking its rows, which replaces the stale values that it had.
    pub(crate) fn mark_recreated_topic(&mut self, oid: Oid) {
        self.mark_unsent_rows(oid);
        self.clear_causes(oid, |cause| {
            cause != MarkCause::RowsUnsent && is_stale_by_migration(cause)
        });
    }

    /// Whether unsent rows are the only reason for a snapshot of the table `oid`. Those that a comparison leaves
    /// start none by themselves, so an automatic snapshot is then one that fills a topic.
    pub(in crate::source::tables) fn has_only_unsent_rows(&self, oid: Oid) -> bool {
        self.causes(oid)
            .filter(|cause| cause.kind() == MarkKind::StaleValues)
            .eq([MarkCause::RowsUnsent])
    }

    pub(crate) fn dismiss(&mut self, is_dismissed: impl Fn(Oid) -> bool) {
        let marked: Vec<Oid> = self
            .parts(|entry| entry.mark.as_ref())
            .map(|(oid, _)| oid)
            .collect();
        for oid in marked.into_iter().filter(|oid| is_dismissed(*oid)) {
            self.keep_differences(oid);
        }
        self.remove_marks(&is_dismissed);
        self.layouts.retain(|it| !is_dismissed(it.oid));
    }

    /// Returns, by OID, the published tables whose topics are marked as outdated, regardless of
    /// `migration.strategy`.
    pub(crate) fn marked(&self) -> BTreeMap<Oid, MarkedTable> {
        let mut marked = BTreeMap::new();
        if self.mark_count == 0 {
            return marked;
        }
        for (oid, table) in self.published.labels() {
            let causes = Vec::from_iter(self.causes(oid));
            if !causes.is_empty() && self.has_remedy(oid) {
                marked.insert(oid, MarkedTable::new(table, causes));
            }
        }
        marked
    }

    pub(crate) fn lacks_record_key(&self, oid: Oid) -> bool {
        self.definition(oid).is_some_and(|it| it.key.is_empty())
    }

    /// Whether a snapshot or a repair could correct the topic of the table `oid`. Records without a key cannot be
    /// replaced, so the schema changes of such a table are only logged.
    fn has_remedy(&self, oid: Oid) -> bool {
        self.definition(oid).is_some_and(|table| {
            let is_root = table.columns.is_empty();
            is_root || !table.key.is_empty() || self.has_mark(oid, MarkKind::OldKeys)
        })
    }
}

/// After a migration of columns, consumers still have every row, although with earlier values.
fn may_leave_out_rows(cause: MarkCause) -> bool {
    match cause {
        MarkCause::RowsDiffer
        | MarkCause::RowsUnsent
        | MarkCause::KeyReplaced
        | MarkCause::Recreated
        | MarkCause::Returned
        | MarkCause::ChangesUnpublished => true,
        MarkCause::ColumnAdded
        | MarkCause::ColumnRenamed
        | MarkCause::ColumnRetyped
        | MarkCause::ColumnReplaced
        | MarkCause::LabelRenamed
        | MarkCause::ValueUnread
        | MarkCause::Truncated
        | MarkCause::PartitionRemoved
        | MarkCause::OrphansFound
        | MarkCause::KeyChanged
        | MarkCause::OldKeysDeleted
        | MarkCause::SecondSnapshotDue
        | MarkCause::KeyInvented
        | MarkCause::Unknown => false,
    }
}

fn is_stale_by_migration(cause: MarkCause) -> bool {
    cause.kind() == MarkKind::StaleValues && cause != MarkCause::RowsDiffer
}
