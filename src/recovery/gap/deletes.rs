//! Evidence that a table still has the rows of a gap.

use std::time::{Duration, UNIX_EPOCH};

use super::GapRequest;
use super::bound::Bound;
use crate::error::Failure;
use crate::recovery::Comparison;
use crate::source::{ComparedTable, Condition};

const ON_STANDBY: &str = " (or the server is a standby, which does not count deletes)";

impl Comparison {
    /// Why rows of the gap may have been deleted; `None` if there is evidence that they were not.
    pub(super) async fn find_deletes(
        &mut self,
        table: &ComparedTable,
        bound: &Bound<'_>,
        request: &GapRequest,
    ) -> Result<Option<String>, Failure> {
        let reader = &mut self.router.reader;
        let cutoff_us = reader.cleanup_cutoff(table).await?;
        let gap_from_ms = (bound.sample.map(|sample| sample.began_ms))
            .or(bound.witness.map(|witness| witness.commit_ms));
        if let Some((cutoff_us, from_ms)) = cutoff_us.zip(gap_from_ms)
            && cutoff_us.div_euclid(1_000) > from_ms
        {
            return Ok(Some(format!(
                "the cleanup's cutoff, {}, is later than {}, when the gap's oldest transaction may have begun",
                format_time(cutoff_us / 1_000),
                format_time(from_ms)
            )));
        }
        if !bound.late_members.is_empty()
            && reader
                .activity(table, Some(&bound.late_members))
                .await?
                .has_deletes
        {
            return Ok(Some(format!(
                "rows were deleted from a partition that was published late{ON_STANDBY}"
            )));
        }
        if let Some(witness) = bound.witness {
            let inserted_us = witness
                .row_time_us
                .unwrap_or(witness.commit_ms.saturating_mul(1_000));
            let is_unexplained = bound.row.is_none() && cutoff_us <= Some(inserted_us);
            return Ok(is_unexplained.then(|| {
                format!(
                    "the row of the last delivered event, {:?}, is gone, and no cutoff recorded by \
                     sql/cleanup.sql explains that",
                    witness.id
                )
            }));
        }
        if request.horizon.samples.is_empty() && !bound.is_late {
            return Ok(None);
        }
        let had_events = !request.horizon.witnesses_of(&table.label).is_empty();
        let is_explained = cutoff_us.is_some() && gap_from_ms.is_some();
        let xmin = bound.sample.map(|sample| sample.xmin);
        // A rewrite keeps the older rows, and TRUNCATE does not.
        let was_truncated = match bound.activity.replaced_by.filter(|xid| Some(*xid) >= xmin) {
            Some(xid) => !reader.has_row(table, &Condition::XidBelow(xid + 1)).await?,
            None => false,
        };
        let has_deletes = was_truncated
            || (bound.activity.has_deletes && !is_explained)
            || (had_events && !reader.has_row(table, &Condition::All).await?);
        Ok(has_deletes.then(|| {
            format!("rows were deleted from it{ON_STANDBY}, and no delivered event shows how far")
        }))
    }

    /// For an offset without a horizon, whose tables have no published row left to serve as a witness.
    pub(super) async fn find_cleanup_after(
        &mut self,
        offset_ms: Option<i64>,
    ) -> Result<Option<String>, Failure> {
        for table in &self.tables {
            let cutoff_us = self.router.reader.cleanup_cutoff(table).await?;
            if let Some(cutoff_ms) = cutoff_us
                .map(|us| us / 1_000)
                .filter(|ms| Some(*ms) > offset_ms)
            {
                return Ok(Some(format!(
                    "table {} may lack rows of the gap: the cleanup's cutoff, {}, has passed every \
                     delivered row",
                    table.label,
                    format_time(cutoff_ms)
                )));
            }
        }
        Ok(None)
    }
}

fn format_time(ms: i64) -> String {
    const YEAR_9999_MS: i64 = 253_402_300_799_000;
    let since_epoch = Duration::from_millis(ms.clamp(0, YEAR_9999_MS).unsigned_abs());
    humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch).to_string()
}
