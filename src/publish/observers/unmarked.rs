//! Keeps the ids of enqueued rows until a stored offset covers them, and then passes them on to be marked
//! as sent. A restart therefore never marks a row again by its id, which the application may have reused.

use std::collections::{HashSet, VecDeque};

use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::mark::{Ids, MAX_BYTES, MarkQueue};
use crate::records::Item;
use crate::verify::outbox::horizon::WitnessCollector;

/// The rows up to one resume point.
#[derive(Default)]
struct Rows {
    ids: Ids,
    /// Some ids did not fit into memory.
    is_truncated: bool,
}

pub(super) struct UndeliveredRows {
    queue: MarkQueue,
    tables: HashSet<Oid>,
    /// The transaction id of the last event; `None` for a logical message, and for a row without an id.
    last_xid: Option<Xid>,
    /// The text of its id column. The event's record may be held until the row is no longer available.
    last_id: Vec<u8>,
    /// The rows after the last sealed resume point.
    open: Rows,
    /// How many of them belong to complete transactions.
    complete: usize,
    sealed: VecDeque<(Lsn, Rows)>,
    /// Of `sealed`.
    bytes: usize,
}

impl UndeliveredRows {
    pub(super) fn new(queue: MarkQueue) -> Self {
        Self {
            queue,
            tables: HashSet::new(),
            last_xid: None,
            last_id: Vec::new(),
            open: Rows::default(),
            complete: 0,
            sealed: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Call this before the first row of an outbox table.
    pub(super) fn on_table(&mut self, oid: Oid) {
        if self.tables.insert(oid) {
            self.queue.note_new_table();
        }
    }

    pub(super) fn on_event(&mut self, item: &Item<'_>, columns: &WitnessCollector) {
        self.last_xid = None;
        if let Item::Change(change) = item
            && let Some(position) = columns.id_position(change.relation.oid)
            && let Some(id) = change.new_text(position)
        {
            self.last_xid = Some(
                change
                    .commit
                    .map_or(Ids::VISIBLE, |commit| Xid::new(commit.xid)),
            );
            id.clone_into(&mut self.last_id);
        }
    }

    /// Records that the last event's record was enqueued.
    pub(super) fn on_enqueued(&mut self) {
        let Some(xid) = self.last_xid.take() else {
            return;
        };
        if self.bytes + self.open.ids.bytes() < MAX_BYTES {
            self.open
                .ids
                .push(xid, &String::from_utf8_lossy(&self.last_id));
        } else {
            self.open.is_truncated = true;
        }
    }

    /// Records that all rows so far precede the open batch's resume point.
    pub(super) fn on_resume_point(&mut self) {
        self.complete = self.open.ids.len();
    }

    pub(super) fn on_batch_sealed(&mut self, end: Lsn, is_transaction_open: bool) {
        let rest = Rows {
            ids: self.open.ids.split_off(std::mem::take(&mut self.complete)),
            is_truncated: self.open.is_truncated && is_transaction_open,
        };
        let rows = std::mem::replace(&mut self.open, rest);
        if !rows.ids.is_empty() || rows.is_truncated {
            self.bytes += rows.ids.bytes();
            self.sealed.push_back((end, rows));
        }
    }

    /// Without waiting rows, marking need not wait for an idle offset, which is stored late.
    pub(super) fn on_delivered(&self, lsn: Lsn) {
        if self.sealed.is_empty() {
            self.queue.set_delivered(lsn);
        }
    }

    pub(super) fn on_stored(&mut self, lsn: Lsn) {
        while let Some((_, rows)) = self.sealed.pop_front_if(|(end, _)| *end <= lsn) {
            self.bytes -= rows.ids.bytes();
            self.queue.add(&rows.ids);
            if rows.is_truncated {
                self.queue.request_sweep(Lsn::MIN);
            }
        }
        self.queue.set_delivered(lsn);
    }
}

impl Drop for UndeliveredRows {
    /// Kafka may have some of the remaining rows, such as the first part of an interrupted snapshot.
    fn drop(&mut self) {
        if !self.sealed.is_empty() || !self.open.ids.is_empty() || self.open.is_truncated {
            self.queue.request_sweep(Lsn::MIN);
        }
    }
}
