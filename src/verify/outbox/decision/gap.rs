//! Which rows of a table a gap may contain, and whether the table can still have all of them.
//!
//! The time column is assumed to hold the time of the insert. That matters only where no horizon can date a row:
//! the offset has none, or the table was rewritten, restored from a dump or updated. Without a horizon, no
//! transaction is assumed to have been open for more than an hour.
//!
//! The offsets of Debezium and of 0.1.0 have no horizon. In an updated table without a time column, nothing tells a
//! new row from an old one that was updated during the gap, so a recovery may warn of the order or need `--force`.

use super::TableRules;
use super::dates::OVERLAP_US;
use crate::common::text::rfc3339_millis;
use crate::common::xid::FullXid;
use crate::offset::{SkippedRows, Witness, XminSample};
use crate::source::{Condition, FoundRow};

pub(crate) const UNEXPLAINED_DELETES: &str = "rows were deleted from it (or the server is a standby, \
    which does not count deletes), and no delivered event shows how far";

const EMPTY: &str = "it is empty, as when the application deletes its rows at once, and nothing in the \
    offset shows otherwise";

/// What the stored offset and the server say about the start of a table's gap: the commits that the
/// replication slot cannot deliver. The default is no gap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Gap {
    /// The stored offset has samples of transaction ids, which show from which transaction on rows
    /// may be undelivered. Debezium's offsets have none.
    pub(crate) has_horizon: bool,
    /// The newest stored sample of the oldest open transaction that is still valid on this server,
    /// after any failover or restore.
    pub(crate) sample: Option<XminSample>,
    /// The rows of transactions below this id are delivered. `None` if no stored id is valid on this server.
    pub(crate) from_xid: Option<FullXid>,
    pub(crate) witness: Option<Witness>,
    /// The row of the table's last delivered event, if that row still exists.
    pub(crate) row: Option<FoundRow>,
    /// The commit time of the stored offset's transaction. It shows when undelivered rows begin if
    /// the offset has no samples of transaction ids.
    pub(crate) offset_time_ms: Option<i64>,
    /// The table is empty, and the stored offset has no samples of transaction ids. Rows may have
    /// been deleted even if the Postgres statistics count none, because a failover resets them.
    pub(crate) is_empty: bool,
    /// The operator has asked with `--since` to compare the rows from this time on as well.
    pub(crate) since_ms: Option<i64>,
    /// No event of the table that was committed after this time has been delivered.
    pub(crate) last_delivered_ms: Option<i64>,
    /// The table or one of its partitions may have had rows before it was added to the publication,
    /// so newer events may have been streamed while older ones were not.
    pub(crate) is_late: bool,
    /// A recovery selects the table's rows by `mark.unsent.condition`, whatever their age.
    pub(crate) is_unsent: bool,
    /// The rows that `offsets set` may have skipped. They belong to the gap, even if the stream has passed them.
    pub(crate) skipped: Option<SkippedRows>,
}

impl TableRules {
    /// Notes that the table has updates if the row of its last delivered event was written after that event's
    /// commit. Unlike the statistics, this evidence survives a crash. A row from a subtransaction has another
    /// id than its event too, but no later one.
    pub(crate) fn note_updated_witness(&mut self) {
        if let Some((witness, row)) = self.gap.witness.as_ref().zip(self.gap.row) {
            self.activity.has_updates |= self.open_until_ms(row.xid) > Some(witness.commit_ms)
                && row.xid.without_epoch() != witness.xid
                && Some(row.xid) > self.activity.replaced_by;
        }
    }

    /// Returns the conditions that select the rows which the stream may have skipped; `None` if no
    /// stored transaction id marks the start of the gap.
    pub(crate) fn select(&self) -> Option<Vec<Condition>> {
        let mut conditions = vec![Condition::XidFrom(self.gap.from_xid?)];
        match (&self.gap.witness, self.gap.row) {
            // A restore may be why the witness is gone, and then transaction ids are used again.
            (Some(_), None) => conditions.extend(self.gap_from_us().map(Condition::TimeFrom)),
            // Its record shows that the topics were not recreated.
            (Some(witness), _) if self.activity.has_updates => {
                conditions.push(Condition::IdIn(vec![witness.id.clone()]));
            }
            _ => {}
        }
        Some(conditions)
    }

    /// Whether the stored offset shows that the rows of the transaction `xid` were delivered. That
    /// includes the transaction of the table's last delivered event.
    pub(super) fn is_below_horizon(&self, xid: FullXid) -> bool {
        let mut witness = self.gap.witness.iter().zip(self.gap.row);
        let is_witness =
            witness.any(|(witness, row)| row.xid == xid && witness.xid == xid.without_epoch());
        self.gap
            .from_xid
            .is_some_and(|from| xid < from || is_witness)
    }

    /// The lowest value that the time column can have in a row that the stream has skipped. The
    /// last delivered event shows whether the column's clock is behind the server's, but not the
    /// time zone of later rows, which changes with daylight saving time or with the writer.
    pub(super) fn gap_from_us(&self) -> Option<i64> {
        let gap = &self.gap;
        let us = |ms: i64| ms.saturating_mul(1_000);
        let commit_ms = gap.witness.as_ref().map(|witness| witness.commit_ms);
        let began_us = match gap.sample {
            Some(sample) => us(sample.began_ms),
            None => us(commit_ms.or(gap.offset_time_ms)?).saturating_sub(OVERLAP_US),
        };
        let by_server = began_us.saturating_sub(us(self.zone_ms()));
        let by_witness = gap.witness.as_ref().and_then(|witness| {
            let overlap_us = us(witness.commit_ms).saturating_sub(began_us).max(0);
            Some(witness.row_time_us?.saturating_sub(overlap_us - 1))
        });
        let bounds = [Some(by_server), by_witness, gap.since_ms.map(us)];
        bounds.into_iter().flatten().min()
    }

    /// Why rows that the stream has skipped may have been deleted, assuming that rows are deleted
    /// oldest first. `cutoff_us` is the time up to which the table's cleanup job has deleted rows.
    /// If the offset has no samples of transaction ids, finding a delivered row can still refute
    /// the reason.
    pub(crate) fn find_deletes(&self, cutoff_us: Option<i64>) -> Option<String> {
        let gap = &self.gap;
        let gap_ms = gap
            .sample
            .map(|sample| sample.began_ms)
            .or(gap.witness.as_ref().map(|witness| witness.commit_ms))
            .or((!gap.has_horizon).then(|| gap.offset_time_ms.unwrap_or(0)));
        let cutoff = cutoff_us.map(|us| us.div_euclid(1_000)).zip(gap_ms);
        if let Some((cutoff_ms, gap_ms)) = cutoff.filter(|(cutoff, gap)| cutoff > gap) {
            return Some(format!(
                "the cleanup's cutoff, {}, is later than {}, when the gap's oldest transaction may have begun",
                rfc3339_millis(cutoff_ms),
                rfc3339_millis(gap_ms)
            ));
        }
        let Some(witness) = &gap.witness else {
            // Only a horizon shows that the table has had no event since the cutoff.
            let is_unexplained =
                self.activity.has_deletes && !(gap.has_horizon && cutoff.is_some());
            let reason = is_unexplained.then_some(UNEXPLAINED_DELETES);
            return reason.or(gap.is_empty.then_some(EMPTY)).map(str::to_owned);
        };
        let inserted_us = witness
            .row_time_us
            .unwrap_or(witness.commit_ms.saturating_mul(1_000));
        (gap.row.is_none() && cutoff_us <= Some(inserted_us)).then(|| {
            format!(
                "the row of the last delivered event, {:?}, is gone, and no cutoff that \
                 sql/cleanup.sql has recorded for this table explains that",
                witness.id
            )
        })
    }
}
