//! Which rows an operator's offset may have skipped. Without these bounds, a recovery could not tell a skipped event
//! from a delivered one whose record has expired.
//!
//! A recovery publishes each missing row within the bounds, however old, and treats the others as a repair does. Only
//! the expired events of about the last second before the stop can then be repeated. After a move, an update or a
//! rewrite, and with Debezium's offset, only the time column shows which rows were skipped. The bounds do not help
//! after a restore, without a previous offset, if the offset already owed existing rows for another reason than
//! `offsets set`, or for a table that is outside the publication or has entered it late.

use serde::{Deserialize, Serialize};

use super::Horizon;
use crate::common::lsn::Lsn;
use crate::common::xid::{FullXid, XidTime};

/// This is a stored format. The default includes every row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SkippedRows {
    /// No skipped transaction has a lower id, or began earlier. The id is 0 if only the time is known.
    pub(crate) since: XidTime,
    /// The ids of transactions that were delivered, but that `since` does not exclude.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) delivered: Vec<u32>,
    /// The transactions from this point on were committed after the new offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) until: Option<XidTime>,
}

impl SkippedRows {
    /// The bounds that hold on a server with other transaction ids.
    pub(crate) fn without_transaction_ids(&self) -> Self {
        Self::after_time(self.since.time_ms)
    }

    pub(crate) fn after_time(time_ms: i64) -> Self {
        Self {
            since: XidTime::new(FullXid::ZERO, time_ms),
            ..Self::default()
        }
    }
}

impl Horizon {
    /// The rows that may be undelivered if the stream has delivered all commits up to `lsn`.
    pub(crate) fn rows_after(&self, lsn: Lsn) -> SkippedRows {
        // A table that was outside the publication has older undelivered rows.
        if !self.late.is_empty() || !self.held.is_empty() {
            return SkippedRows::default();
        }
        let Some(sample) = self.sample_at(lsn) else {
            return SkippedRows::default();
        };
        let delivered = self
            .witnesses
            .values()
            .flatten()
            .filter(|witness| witness.lsn <= lsn && witness.xid.is_normal())
            .filter(|witness| witness.xid.widen_near(sample.xmin) >= sample.xmin)
            .map(|witness| witness.xid.as_u32())
            .collect();
        SkippedRows {
            since: sample.oldest_open(),
            delivered,
            until: None,
        }
    }
}
