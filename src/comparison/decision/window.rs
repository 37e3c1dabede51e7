//! Which rows a run of background verification compares, and how far it advances.
//!
//! Transaction ids are *settled* up to the oldest transaction that is open or not delivered. A run
//! compares and counts the rows from the previous run's settled id to its own. It also looks at newer rows,
//! so that a long transaction hides no loss, but compares those again once they are settled.

use super::TableRules;
use crate::comparison::rows::Row;
use crate::offset::Horizon;
use crate::source::Condition;

/// The server's state just before a snapshot.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Moment {
    /// Every earlier transaction had ended.
    pub(crate) xmin: u64,
    /// No transaction from this one on had ended.
    pub(crate) xmax: u64,
    pub(crate) time_ms: i64,
}

/// The default selects and counts nothing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Window {
    /// The first transaction to compare. It is `below`, or 0 to compare all rows again.
    pub(crate) from: u64,
    /// Earlier runs have counted the rows below this transaction.
    pub(crate) below: u64,
    pub(crate) settled: u64,
    /// The unsettled rows to look at; `None` while some rows of the snapshot are not delivered.
    pub(crate) unsettled_from: Option<u64>,
    /// The time through which earlier runs have compared all rows, and the one that this run reaches.
    pub(crate) previous_ms: i64,
    pub(crate) through_ms: i64,
    /// Earlier runs have counted no row that was inserted after this time.
    pub(crate) counted_until_ms: i64,
    /// Rows below this transaction may have been counted under an earlier `xmin`.
    pub(crate) renewed_below: u64,
    /// No row from `below` on is the new version of an earlier one, whatever has updated or rewritten it.
    pub(crate) has_only_new_rows: bool,
}

impl Window {
    /// Continues from a transaction id and time. `delivered_below` is set unless the connector has delivered
    /// the whole snapshot. `earlier` are the last two runs that have looked at unsettled rows, oldest first.
    pub(crate) fn after(
        (below, previous_ms): (u64, i64),
        now: Moment,
        delivered_below: Option<u64>,
        earlier: [Moment; 2],
        horizon: &Horizon,
    ) -> Self {
        let settled = now.xmin.min(delivered_below.unwrap_or(u64::MAX)).max(below);
        // At each of these times, no transaction from its id on had ended.
        let samples = horizon.samples.iter().map(|one| (one.xmin, one.began_ms));
        let checkpoints = horizon
            .checkpoints
            .iter()
            .map(|one| (one.xmax, one.time_ms));
        let moments = earlier
            .iter()
            .chain([&now])
            .map(|one| (one.xmax, one.time_ms));
        let unended = samples.chain(checkpoints).chain(moments);
        let times = unended.filter_map(|(xid, ms)| (xid <= settled).then_some(ms));
        Self {
            from: below,
            below,
            settled,
            // The run before the last one, so that only transactions which outlast a whole interval wait.
            unsettled_from: delivered_below
                .is_none()
                .then(|| settled.max(earlier[0].xmax)),
            previous_ms,
            through_ms: times.fold(previous_ms, i64::max),
            ..Self::default()
        }
    }

    pub(crate) fn selects(&self, xid: u64) -> bool {
        (self.from..self.settled).contains(&xid) || self.unsettled_from.is_some_and(|at| xid >= at)
    }

    /// The rows of [`Window::selects`].
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        match (self.from, self.unsettled_from) {
            (0, Some(at)) if at == self.settled => vec![Condition::All],
            (from, Some(at)) if at == self.settled => vec![Condition::XidFrom(from)],
            (from, unsettled) => {
                let settled = match from {
                    0 => Condition::XidBelow(self.settled),
                    _ => Condition::XidRange(from, self.settled),
                };
                let unsettled = unsettled.map(Condition::XidFrom);
                [settled].into_iter().chain(unsettled).collect()
            }
        }
    }

    /// The rows of this transaction were not committed before this time, also under an earlier `xmin`.
    pub(super) fn committed_from_ms(&self, xid: u64) -> Option<i64> {
        (self.has_only_new_rows && xid >= self.below).then_some(self.previous_ms)
    }

    /// Whether this run is the one that counts the rows of a transaction.
    pub(crate) fn is_new(&self, xid: u64) -> bool {
        (self.below..self.settled).contains(&xid)
    }
}

impl TableRules {
    /// Whether no earlier run can have counted the row.
    pub(crate) fn is_uncounted(&self, row: &Row) -> bool {
        let window = &self.window;
        let xid = row.order.xid;
        let uncounted_from_ms = window.previous_ms.max(window.counted_until_ms + 1);
        window.is_new(xid)
            && (window.has_only_new_rows
                || xid >= window.renewed_below
                || self.inserted_ms(&row.order) >= Some(uncounted_from_ms))
    }
}
