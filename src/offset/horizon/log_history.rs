//! What background verification remembers of a topic, besides how far it has read. It outlasts the topic's log, and
//! then tells which rows had their records in it.

use serde::{Deserialize, Serialize};

use crate::common::xid::FullXid;

/// How many earlier end offsets are remembered while a long transaction is open.
const ENDS_KEPT: usize = 4;

/// What background verification remembers about a topic's retention, and about the rows that are routed to
/// the topic. The stored names and their order are released. The names are short, because the offset is written
/// many times a second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LogHistory {
    /// The newest transaction with a row for the topic.
    #[serde(rename = "row")]
    pub(crate) needed_by: FullXid,
    /// The sum of the log start offsets, which shows when retention deletes records.
    #[serde(rename = "start")]
    pub(crate) log_starts: i64,
    /// Retention has deleted no record of this transaction or a later one; 0 if it has deleted none at all.
    #[serde(rename = "from")]
    pub(crate) complete_from: FullXid,
    /// Retention has deleted no record of the topic with a later timestamp than this.
    #[serde(rename = "until")]
    pub(crate) deleted_until_ms: i64,
    /// The age at which the topic deletes records, if that is known.
    #[serde(rename = "keep")]
    pub(crate) expiry_ms: Option<i64>,
    /// The records of this transaction and later ones follow the offsets up to which the topic has been read.
    #[serde(rename = "next")]
    pub(super) read_xmax: Option<FullXid>,
    /// The topic's end offsets at recent runs, oldest first, each with a transaction id from which all
    /// records follow those offsets. They are not stored.
    #[serde(skip)]
    pub(super) ends: Vec<(FullXid, Vec<i64>)>,
}

impl LogHistory {
    /// A history that knows only the newest transaction with a row for the topic, as in an offset of release
    /// 0.4.0.
    pub(super) fn needed_by(xid: FullXid) -> Self {
        Self {
            needed_by: xid,
            ..Self::default()
        }
    }

    /// Restores the topic's last end offsets after a restart. `ends` must have been stored together with this
    /// history.
    pub(crate) fn recall_ends(&mut self, ends: Vec<i64>) {
        if self.ends.is_empty() {
            self.ends.extend(self.read_xmax.map(|xmax| (xmax, ends)));
        }
    }

    /// Remembers the topic's end offsets, which were read before `xmax`. Forgets older end offsets that only
    /// transactions below `settled` need.
    pub(crate) fn add_ends(&mut self, xmax: FullXid, ends: Vec<i64>, settled: FullXid) {
        self.read_xmax = Some(xmax);
        self.ends.push((xmax, ends));
        let oldest_needed = self.ends.iter().rposition(|(xmax, _)| *xmax <= settled);
        self.ends.drain(..oldest_needed.unwrap_or(0));
        if self.ends.len() > ENDS_KEPT {
            self.ends.remove(1);
        }
    }

    /// Records that retention has moved the topic's log start offsets to `starts`, before `xmax`
    /// was read, and works out from which transaction on all records remain. `checkpoints` are
    /// earlier end offsets, each with its `xmax`. No deleted record is later than `until_ms`.
    pub(crate) fn note_deleted<'a>(
        &mut self,
        starts: &[i64],
        checkpoints: impl Iterator<Item = (FullXid, &'a [i64])>,
        xmax: FullXid,
        until_ms: i64,
    ) {
        let is_retained = |ends: &[i64]| {
            let mut starts = starts.iter().enumerate();
            starts.all(|(index, start)| start <= ends.get(index).unwrap_or(&0))
        };
        let own = self.ends.iter().filter(|(_, ends)| is_retained(ends));
        let others = checkpoints.filter(|(_, ends)| is_retained(ends));
        let xids = own
            .map(|(xmax, _)| *xmax)
            .chain(others.map(|(xmax, _)| xmax));
        self.complete_from = xids.fold(xmax, FullXid::min).max(self.complete_from);
        self.deleted_until_ms = self.deleted_until_ms.max(until_ms);
        self.log_starts = starts.iter().sum();
    }

    /// Forgets the topic's earlier end offsets, which no longer hold after a truncation.
    pub(crate) fn forget_ends(&mut self) {
        self.read_xmax = None;
        self.ends.clear();
    }

    /// Adjusts the history to a restored server, which uses the transaction ids from `xid` on again.
    pub(crate) fn rewind(&mut self, xid: FullXid) {
        self.complete_from = self.complete_from.min(xid.max(FullXid::new(1)));
        self.needed_by = self.needed_by.min(xid);
        self.forget_ends();
    }
}
