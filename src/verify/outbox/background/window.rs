//! Which rows a run compares for the first time, and how far it advances.
//!
//! Transaction ids are *settled* up to the oldest transaction that is open or not delivered. A run
//! compares and counts the rows from the previous run's settled id to its own. It also looks at newer rows,
//! so that a long transaction hides no loss, but compares those again once they are settled.

use crate::common::xid::{FullXid, XidTime};
use crate::offset::Horizon;

/// The Postgres server's time and range of open transactions just before a verification run takes
/// its snapshot.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Moment {
    /// Every transaction below this id had ended.
    pub(super) xmin: FullXid,
    /// No transaction from this one on had ended.
    pub(super) xmax: FullXid,
    pub(super) time_ms: i64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Window {
    /// Earlier verification runs have compared with Kafka the rows whose `xmin` is below this
    /// transaction id.
    pub(super) below: FullXid,
    pub(super) settled: FullXid,
    /// Rows from this transaction id on are compared now, and again by a later verification run
    /// because an older transaction may be open. `None` while the connector has not delivered all
    /// commits that the run's snapshot sees.
    pub(super) unsettled_from: Option<FullXid>,
    /// The time through which earlier runs have compared all rows.
    pub(super) previous_ms: i64,
    /// The Postgres server's state at the start of two earlier verification runs and of the current
    /// one, oldest first.
    moments: [Moment; 3],
}

impl Window {
    /// The transactions that a run compares, if earlier runs have reached `previous`. `delivered_below` is
    /// set unless the connector has delivered the whole snapshot. `earlier` are the last two runs at which
    /// the connector had done so, oldest first.
    pub(super) fn after(
        previous: XidTime,
        now: Moment,
        delivered_below: Option<FullXid>,
        earlier: [Moment; 2],
    ) -> Self {
        let settled = now
            .xmin
            .min(delivered_below.unwrap_or(FullXid::MAX))
            .max(previous.xid);
        // The run before the last one, so that only transactions which outlast a whole interval wait.
        let unsettled_from = settled.max(earlier[0].xmax);
        Self {
            below: previous.xid,
            settled,
            unsettled_from: delivered_below.is_none().then_some(unsettled_from),
            previous_ms: previous.time_ms,
            moments: [earlier[0], earlier[1], now],
        }
    }

    /// The latest known time at which no transaction from `xid` on had ended, but at least `previous_ms`.
    pub(super) fn time_before(&self, xid: FullXid, horizon: &Horizon) -> i64 {
        let samples = horizon.samples.iter().map(|sample| sample.oldest_open());
        let checkpoints = horizon.checkpoints.iter().map(|checkpoint| checkpoint.at);
        let moments = self.moments.map(|one| XidTime::new(one.xmax, one.time_ms));
        let points = samples.chain(checkpoints).chain(moments);
        let times = points.filter_map(|point| (point.xid <= xid).then_some(point.time_ms));
        times.fold(self.previous_ms, i64::max)
    }

    /// Extends the range of transactions to verify back to the oldest, for a table or partition
    /// that no verification run has compared.
    pub(super) fn of_new_member(self) -> Self {
        Self {
            below: FullXid::ZERO,
            previous_ms: 0,
            unsettled_from: self.unsettled_from.map(|_| self.settled),
            ..self
        }
    }

    pub(super) fn is_lagging(&self) -> bool {
        self.unsettled_from.is_none()
    }

    pub(super) fn selects(&self, xid: FullXid) -> bool {
        (self.below..self.settled).contains(&xid) || self.unsettled_from.is_some_and(|at| xid >= at)
    }
}
