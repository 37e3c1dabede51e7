//! Evidence that a table still has the rows of a gap.

use std::time::{Duration, UNIX_EPOCH};

use super::GapRequest;
use super::bound::Late;
use crate::error::Failure;
use crate::recovery::decision::{Bound, Deletes};
use crate::recovery::{Comparison, Report};
use crate::source::{ComparedTable, Condition};

const ON_STANDBY: &str = " (or the server is a standby, which does not count deletes)";

impl Comparison {
    /// Why rows of the gap may have been deleted; `None` if there is evidence that they were not.
    pub(super) async fn find_deletes(
        &mut self,
        table: &ComparedTable,
        (bound, late): (&Bound<'_>, &Late),
        request: &GapRequest,
    ) -> Result<Option<String>, Failure> {
        let reader = &mut self.router.reader;
        let unexplained = || {
            format!("rows were deleted from it{ON_STANDBY}, and no delivered event shows how far")
        };
        let has_horizon = !request.horizon.samples.is_empty() || late.is_whole;
        match (
            bound.find_deletes(reader.cleanup_cutoff(table).await?),
            bound.witness,
        ) {
            (Some(Deletes::Cutoff { cutoff_ms, gap_ms }), _) => {
                return Ok(Some(format!(
                    "the cleanup's cutoff, {}, is later than {}, when the gap's oldest transaction may have begun",
                    format_time(cutoff_ms),
                    format_time(gap_ms)
                )));
            }
            (Some(Deletes::WitnessIsGone), Some(witness)) => {
                return Ok(Some(format!(
                    "the row of the last delivered event, {:?}, is gone, and no cutoff recorded by \
                     sql/cleanup.sql explains that",
                    witness.id
                )));
            }
            (Some(_), _) if has_horizon => return Ok(Some(unexplained())),
            _ => {}
        }
        if !late.members.is_empty()
            && reader
                .activity(table, Some(&late.members))
                .await?
                .has_deletes
        {
            return Ok(Some(format!(
                "rows were deleted from a partition that was published late{ON_STANDBY}"
            )));
        }
        if bound.witness.is_some() || !has_horizon {
            return Ok(None);
        }
        let had_events = !request.horizon.witnesses_of(&table.label).is_empty();
        let xmin = bound.sample.map(|sample| sample.xmin);
        // A rewrite keeps the older rows, and TRUNCATE does not.
        let was_truncated = match bound.activity.replaced_by.filter(|xid| Some(*xid) >= xmin) {
            Some(xid) => !reader.has_row(table, &Condition::XidBelow(xid + 1)).await?,
            None => false,
        };
        let was_emptied = had_events && !reader.has_row(table, &Condition::All).await?;
        Ok((was_truncated || was_emptied).then(unexplained))
    }

    /// For an offset without a horizon, with a table that has no published row left to serve as a witness.
    pub(super) async fn find_cleanup_after(
        &mut self,
        offset_ms: Option<i64>,
        report: &Report,
    ) -> Result<Option<String>, Failure> {
        for (index, selection) in self.selections.iter().enumerate() {
            if report.tables_with_published.get(index) == Some(&true) {
                continue;
            }
            let table = &selection.table;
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
