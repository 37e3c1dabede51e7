//! Passes the events of committed transactions to background verification, which expects a row for each.

use crate::common::lsn::Lsn;
use crate::common::xid::Xid;
use crate::offset::{EventBatch, HorizonTracker};
use crate::source::row::Change;
use crate::verify::outbox::horizon::WitnessCollector;

pub(super) struct StreamedEvents {
    horizon: HorizonTracker,
    /// Those of the open transaction.
    open: EventBatch,
    /// Those of the open batch's complete transactions, and where the last of these ends.
    committed: EventBatch,
    end: Lsn,
}

impl StreamedEvents {
    pub(super) fn new(horizon: HorizonTracker) -> Self {
        Self {
            horizon,
            open: EventBatch::default(),
            committed: EventBatch::default(),
            end: Lsn::MIN,
        }
    }

    pub(super) fn on_change(&mut self, change: &Change<'_>, columns: &WitnessCollector) {
        let Some(key) = columns.event_key(change) else {
            return;
        };
        match change.commit.map(|commit| Xid::new(commit.xid)) {
            Some(xid) if columns.is_resent(change) => self.open.add_resent(key, xid),
            xid => self.open.add(key, xid),
        }
    }

    pub(super) fn on_commit(&mut self, end: Lsn) {
        self.committed.append(&mut self.open);
        self.end = end;
    }

    pub(super) fn on_batch_sealed(&mut self) {
        if !self.committed.is_empty() {
            let events = std::mem::take(&mut self.committed);
            self.horizon.add_events(self.end, events);
        }
    }
}
