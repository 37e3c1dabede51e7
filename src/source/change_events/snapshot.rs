//! A snapshot for change events, whose rows say whether they are the first or the last.
//!
//! Only the next row shows that, so each row is yielded when the next one has arrived.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::altered::ChangedTables;
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::xid::FullXid;
use crate::postgres::row::OwnedTuple;
use crate::source::row::{Change, Details, Event, Operation, Relation, SnapshotPlace, SnapshotRow};
use crate::source::snapshot::{FIRST_UNSEEN_XID, SnapshotProgress, SnapshotReader, Step};

pub(crate) struct ChangeSnapshot {
    reader: SnapshotReader,
    /// Without it, a table that has changed fails the snapshot.
    changed: Option<ChangedTables>,
    xid: FullXid,
    /// The table whose rows arrive.
    table: Option<Arc<Relation>>,
    /// The place of the next row to arrive, unless it turns out to be the last.
    next_place: SnapshotPlace,
    /// The newest row, which has not been yielded.
    newest: Row,
    /// The row that was yielded last.
    yielded: Row,
    has_read_all: bool,
    /// Whether other tables are read later, so that no row of this snapshot is the last.
    pub(crate) is_continued: bool,
    /// See [`SnapshotRow::time_us`].
    pub(crate) time_us: Option<i64>,
}

#[derive(Default)]
struct Row {
    cells: OwnedTuple,
    /// `None` if there is no row.
    found: Option<(Arc<Relation>, SnapshotPlace)>,
}

impl ChangeSnapshot {
    /// For a `reader` that has not read anything.
    pub(crate) async fn new(mut reader: SnapshotReader) -> Result<Self, Failure> {
        // `txid_current()` would assign an id, which a standby cannot.
        let sql = format!("SELECT {FIRST_UNSEEN_XID} - 1");
        let xid = reader.query("begin the snapshot", &sql).await?.row()?;
        Ok(Self {
            reader,
            changed: None,
            xid,
            table: None,
            next_place: SnapshotPlace::First,
            newest: Row::default(),
            yielded: Row::default(),
            has_read_all: false,
            is_continued: false,
            time_us: None,
        })
    }

    pub(crate) fn repeat_changed_tables(&mut self, changed: ChangedTables) {
        self.changed = Some(changed);
    }

    /// The tables and partitions that were left out since the last call.
    pub(crate) fn take_unread(&mut self) -> BTreeSet<Oid> {
        let changed = self.changed.as_mut();
        changed.map_or_else(BTreeSet::new, ChangedTables::take_unread)
    }

    pub(crate) fn progress(&self) -> SnapshotProgress {
        self.reader.progress()
    }

    /// See [`SnapshotReader::fill`].
    pub(crate) async fn fill(&mut self) -> Result<(), Failure> {
        self.reader.fill().await
    }

    pub(crate) async fn close(self) {
        self.reader.close().await;
    }

    /// See [`SnapshotReader::ask`].
    pub(crate) async fn ask(&mut self) -> Result<bool, Failure> {
        let has_more = match &mut self.changed {
            Some(changed) if !self.reader.is_busy() => {
                Box::pin(changed.ask(&mut self.reader)).await?
            }
            _ => self.reader.ask().await?,
        };
        self.has_read_all = !has_more;
        Ok(!self.has_read_all || self.newest.found.is_some())
    }

    /// See [`SnapshotReader::next_event`].
    pub(crate) fn next_with_details(
        &mut self,
    ) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        if self.has_read_all {
            self.yielded = std::mem::take(&mut self.newest);
            let end = if self.is_continued {
                SnapshotPlace::LastOfTable
            } else {
                SnapshotPlace::Last
            };
            return Ok(self.yielded_event(Some(end)));
        }
        while let Some(step) = self.reader.step()? {
            let row = match step {
                Step::Row(row) => row,
                Step::Relation(relation) => {
                    if self.table.replace(Arc::clone(&relation)).is_some() {
                        self.next_place = SnapshotPlace::FirstOfTable;
                    }
                    return Ok(Some((Event::Relation(relation), Details::default())));
                }
            };
            let place = std::mem::replace(&mut self.next_place, SnapshotPlace::Middle);
            std::mem::swap(&mut self.newest, &mut self.yielded);
            self.newest.cells.copy_from(self.reader.tuple(row));
            self.newest.found = self.table.clone().map(|table| (table, place));
            if self.yielded.found.is_some() {
                let starts_table = place == SnapshotPlace::FirstOfTable;
                return Ok(self.yielded_event(starts_table.then_some(SnapshotPlace::LastOfTable)));
            }
        }
        Ok(None)
    }

    /// `end` is set if no row of its table follows.
    fn yielded_event(&self, end: Option<SnapshotPlace>) -> Option<(Event<'_>, Details<'_>)> {
        let (relation, place) = self.yielded.found.as_ref()?;
        let place = match (*place, end) {
            (SnapshotPlace::First, Some(SnapshotPlace::LastOfTable)) | (_, None) => *place,
            (_, Some(end)) => end,
        };
        let change = Change {
            relation,
            operation: Operation::Read {
                new: self.yielded.cells.as_tuple(),
            },
            lsn: self.reader.lsn(),
            commit: None,
        };
        let details = Details {
            snapshot: Some(SnapshotRow {
                place,
                xid: self.xid,
                time_us: self.time_us,
            }),
            ..Details::default()
        };
        Some((Event::Change(change), details))
    }
}
