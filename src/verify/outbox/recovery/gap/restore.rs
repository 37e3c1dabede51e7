//! Detects a restored copy of the data directory that has written past the stored offset. It has the
//! same timeline, so its WAL looks like that of a server after a restart.
//!
//! The evidence is a transaction id that went back, or a lost witness whose predecessor exists.
//! Deletes can imitate the latter, so it never gives up the intact slot of a table with deletes.
//!
//! If the backup contains the slot and the table has had deletes, a restore is therefore detected only while the
//! server's transaction ids are below the offset's horizon. Conversely, a crash resets the statistics, after which
//! rows that the application has deleted at once can look like a restore.

use super::is_same_row;
use crate::common::error::Failure;
use crate::common::xid::FullXid;
use crate::offset::Horizon;
use crate::source::{ComparedTable, Condition};
use crate::verify::outbox::Comparison;

/// Whether Postgres lacks transactions that the stored offset's history, `horizon`, shows it once
/// had, as after a restore. The server must have started, at `started_ms`, after the newest sample
/// of that history.
pub(crate) async fn lacks_transactions(
    comparison: &mut Comparison,
    horizon: &Horizon,
    started_ms: i64,
    has_slot: bool,
) -> Result<bool, Failure> {
    let Some(sample) = horizon.samples.last() else {
        return Ok(false);
    };
    if comparison.router.reader.is_future_xid(sample.xmin) {
        return Ok(true);
    }
    for table in comparison.tables.clone() {
        // Deletes can look like lost commits, and only the slot has the deleted rows.
        if has_slot
            && comparison
                .router
                .reader
                .activity(&table, None)
                .await?
                .has_deletes
        {
            continue;
        }
        if lacks_only_newest_witness(comparison, &table, horizon).await?
            || has_new_row_below(comparison, sample.xmin, &table, horizon, started_ms).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a row that was written since the server's start has a transaction id below `xmin`.
async fn has_new_row_below(
    comparison: &mut Comparison,
    xmin: FullXid,
    table: &ComparedTable,
    horizon: &Horizon,
    started_ms: i64,
) -> Result<bool, Failure> {
    if table.columns.time.is_none() || table.columns.time_is_local {
        return Ok(false);
    }
    let reader = &mut comparison.router.reader;
    // The writer's clock may be ahead, and a row may be dated in the future.
    let witness_us = horizon
        .witnesses_of(&table.label)
        .last()
        .and_then(|witness| witness.row_time_us);
    let from_us = started_ms
        .saturating_mul(1_000)
        .max(witness_us.unwrap_or(0).saturating_add(1));
    let period = Condition::TimeRange(from_us, reader.time_ms.saturating_mul(1_000));
    let rows = period.and(Condition::XidBelow(xmin));
    reader.has_row(table, &rows).await
}

/// Whether the row of the table's last delivered event is gone while that of an earlier event exists. No
/// cleanup by age causes that.
async fn lacks_only_newest_witness(
    comparison: &mut Comparison,
    table: &ComparedTable,
    horizon: &Horizon,
) -> Result<bool, Failure> {
    let reader = &mut comparison.router.reader;
    for (age, witness) in horizon.witnesses_of(&table.label).iter().rev().enumerate() {
        if is_same_row(witness, reader.find_row(table, &witness.id).await?) {
            return Ok(age > 0);
        }
    }
    Ok(false)
}
