//! Whether rows may have been deleted before a run could compare them.
//!
//! Each run counts the rows that it has verified. If the server's statistics count more deletes than such
//! rows have gone since, other rows were deleted. Statistics miss a truncation or a dropped partition, and a
//! restart can reset them. Rows are then assumed to be deleted oldest first, as in a recovery.
//!
//! An updated row is no longer among the verified ones either, and must not explain a delete.

use super::run::{Part, Run};
use crate::common::error::Failure;
use crate::offset::DeleteCounts;
use crate::source::counted_deletes;

/// How long a session may keep its counts to itself, as Postgres 14 does while the session is idle.
const STATISTICS_DELAY_MS: i64 = 600_000;

/// What a run has found about deletes.
pub(super) struct Deletes {
    /// By part: until when rows may have been deleted that no run has compared.
    pub(super) until_ms: Vec<Option<i64>>,
    pub(super) counts: DeleteCounts,
}

impl Run<'_> {
    /// `new_rows` of this run's rows are known to be no earlier rows under a new `xmin`.
    pub(super) async fn find_deletes(&mut self, new_rows: u64) -> Result<Deletes, Failure> {
        let mut previous = self.previous.deletes;
        let members = self.members();
        let kept = self.parts.iter().map(|part| part.rows.verified).sum();
        let settled: u64 = self.parts.iter().map(|part| part.rows.settled).sum();
        let may_be_renewed =
            |part: &Part| part.activity.has_updates || part.replaced_by().is_some();
        let remaining = if self.parts.iter().any(may_be_renewed) {
            settled.saturating_sub(new_rows).max(kept)
        } else {
            kept
        };
        // The statistics may show only now that rows which went earlier were updated.
        let is_marked = self.comparison.connector.recovery.mark_statement.is_some();
        if !is_marked && self.updates != self.previous.updates {
            previous.uncounted = (0, 0);
        }
        // The statistics also count the rows that a row filter hides.
        let is_filtered = self.parts.iter().any(|part| part.table.has_row_filter());
        let counted = self.counted_deletes.filter(|_| !is_filtered);
        let continued = counted.filter(|_| self.is_same_server);
        let (mut uncounted, mut is_explained) =
            balance(previous, remaining, continued, self.now.time_ms);
        let is_known = |oid: &u32| members.binary_search(oid).is_ok();
        let has_lost_member = !self.previous.members.iter().all(is_known);
        if has_lost_member
            || self
                .parts
                .iter()
                .any(|part| part.replaced_by().is_some() && !part.is_new)
        {
            // Rows may have gone that the statistics will never count.
            uncounted = (0, 0);
            is_explained = is_explained.filter(|is| !is);
        }
        // The lost member may have been a partition of any table.
        let partitioned = || self.parts.iter().filter(|it| it.table.state.partitioned);
        let keeps_older = |part: &Part| {
            partitioned().any(|it| it.table.oid() == part.table.oid() && it.rows.verified > 0)
        };
        let may_lack_member =
            has_lost_member && !(partitioned().count() > 0 && partitioned().all(keeps_older));
        let mut until_ms = Vec::new();
        for part in &self.parts {
            let reader = &mut self.comparison.router.reader;
            let cutoff_us = reader.cleanup_cutoff(&part.table).await?;
            let cutoff_ms = cutoff_us.map(|us| us.div_euclid(1_000));
            let has_deletes = part.activity.has_deletes;
            let is_unexplained = if part.is_new {
                let members = Vec::from_iter(part.table.member_oids());
                cutoff_ms.is_none()
                    && has_deletes
                    && counted_deletes(self.session, &members).await? > Some(0)
            } else {
                let is_emptied = previous.rows > 0 && part.rows.verified == 0;
                has_deletes
                    && is_explained.map_or(is_emptied && remaining < previous.rows, |is| !is)
            };
            let is_unbounded =
                is_unexplained || may_lack_member || self.lacks_witness(part, cutoff_us);
            let now_ms = is_unbounded.then_some(self.now.time_ms);
            let bounded_ms = cutoff_ms.max(self.truncated_by_ms(part));
            until_ms.push(now_ms.or(bounded_ms.filter(|ms| *ms > self.previous.through_ms)));
        }
        let counts = DeleteCounts {
            rows: settled,
            counted: if members == self.previous.members || is_filtered {
                counted
            } else {
                counted_deletes(self.session, &members).await?
            },
            uncounted,
        };
        Ok(Deletes { until_ms, counts })
    }

    /// Whether the row of an event that was just delivered is gone, which the statistics may not show yet.
    fn lacks_witness(&self, part: &Part, cutoff_us: Option<i64>) -> bool {
        let Some(witness) = &part.witness else {
            return false;
        };
        let inserted_us = witness
            .row_time_us
            .unwrap_or(witness.commit_ms.saturating_mul(1_000));
        let is_same_table = |other: &&Part| other.table.oid() == part.table.oid();
        let mut parts = self.parts.iter().filter(is_same_table);
        cutoff_us <= Some(inserted_us) && parts.all(|one| one.rows.witnesses == 0)
    }

    /// The latest time at which the table may have been truncated since the previous run.
    fn truncated_by_ms(&self, part: &Part) -> Option<i64> {
        let xid = part
            .replaced_by()
            .filter(|_| part.rows.before_replacement == 0)?;
        let oldest = self.horizon.samples.first();
        if part.is_new && oldest.is_some_and(|sample| xid < sample.xmin) {
            // That was before the connector, or a day ago.
            return None;
        }
        let later = self.horizon.samples.iter().find(|sample| sample.xmin > xid);
        Some(later.map_or(self.now.time_ms, |sample| sample.time_ms))
    }
}

/// Returns [`DeleteCounts::uncounted`], and whether verified rows explain all deletes if the statistics can
/// tell. At most `kept` of the verified rows are left, or more if rows that went earlier were only updated.
/// `counted` was read before them, so it can only lag.
fn balance(
    previous: DeleteCounts,
    kept: u64,
    counted: Option<u64>,
    now_ms: i64,
) -> ((u64, i64), Option<bool>) {
    let uncounted = match (previous.rows.saturating_sub(kept), previous.uncounted) {
        (0, (_, ms)) if now_ms - ms > STATISTICS_DELAY_MS => (0, 0),
        (0, (rows, ms)) => (rows.saturating_sub(kept - previous.rows), ms),
        (gone, (rows, _)) => (rows + gone, now_ms),
    };
    let deleted = counted
        .zip(previous.counted)
        .and_then(|(now, then)| now.checked_sub(then));
    let left = uncounted.0.saturating_sub(deleted.unwrap_or(0));
    ((left, uncounted.1), deleted.map(|rows| rows <= uncounted.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_are_explained_by_verified_rows_that_have_gone_also_if_the_statistics_lag() {
        let counts = |rows, counted, uncounted| DeleteCounts {
            rows,
            counted: Some(counted),
            uncounted,
        };
        let start = counts(10, 100, (0, 0));
        assert_eq!(balance(start, 7, Some(103), 5), ((0, 5), Some(true)));
        assert_eq!(balance(start, 7, Some(104), 5).1, Some(false));
        assert_eq!(balance(start, 7, Some(100), 5), ((3, 5), Some(true)));
        let lagging = counts(7, 100, (3, 5));
        assert_eq!(balance(lagging, 7, Some(103), 9), ((0, 5), Some(true)));
        assert_eq!(balance(lagging, 7, Some(101), 700_000).1, Some(false));
        assert_eq!(balance(lagging, 9, Some(100), 9).0, (1, 5), "updated");
        assert_eq!(balance(start, 10, Some(0), 5).1, None, "a reset");
        assert_eq!(balance(start, 10, None, 5).1, None, "a standby");
    }
}
