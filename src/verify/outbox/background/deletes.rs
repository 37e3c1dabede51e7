//! Whether rows may have been deleted that the stream never had. While they may, no comparison clears a possible loss.
//!
//! Deletes in the statistics are explained only by as many settled rows that have gone in the same interval.
//! Statistics miss a truncation or a dropped partition, and a restart can reset them. Rows are then assumed to be
//! deleted oldest first, as in a recovery.
//!
//! Without an earlier run, a cause stays for any table with deletes that no cutoff of `cleanup.sql` explains.
//!
//! An idle session reports its deletes only after 10 s, so a cause is cleared only by a run that begins at least 11 s
//! after the cause has ended. The loss of a topic's records needs no such wait. Postgres 13 and 14 can report deletes
//! later still, and those deletes are overlooked.

use super::row_class::RunStart;
use super::snapshot::{Part, Snapshot};
use crate::common::error::Failure;
use crate::source::counted_changes;

/// For each group of tables or partitions in `snapshot`, the time until which rows may have been
/// deleted without having been streamed; `None` if nothing suggests that. `deleted_rows` is the
/// number of already compared rows that are known to be gone.
pub(super) async fn deleted_until_ms(
    snapshot: &mut Snapshot,
    start: &RunStart,
    deleted_rows: u64,
) -> Result<Vec<Option<i64>>, Failure> {
    let parts = &snapshot.parts;
    // The lost member may have been a partition of any table.
    let partitioned = || parts.iter().filter(|it| it.table.state.partitioned);
    let keeps_older = |part: &Part| {
        partitioned().any(|it| it.table.oid() == part.table.oid() && it.rows.kept > 0)
    };
    let may_lack_member = snapshot.has_lost_member(&start.previous)
        && !(partitioned().count() > 0 && partitioned().all(keeps_older));
    let mut until_ms = Vec::new();
    for part in parts {
        let router = &mut snapshot.router;
        let cutoff_us = router.reader.cleanup_cutoff(&part.table).await?;
        let cutoff_ms = cutoff_us.map(|us| us.div_euclid(1_000));
        let is_first = part.is_new || !start.previous.has_run();
        let is_unexplained = if !part.activity.has_deletes {
            false
        } else if is_first {
            let members = Vec::from_iter(part.table.member_oids());
            cutoff_ms.is_none()
                && counted_changes(&router.session, &members)
                    .await?
                    .is_some_and(|counts| counts.deletes > 0)
        } else {
            let is_emptied = deleted_rows > 0 && part.rows.kept == 0;
            start
                .deletes
                .map_or(is_emptied, |deletes| deletes > deleted_rows)
        };
        if is_unexplained || may_lack_member || lacks_witness(parts, part, cutoff_us) {
            until_ms.push(Some(start.now.time_ms));
        } else {
            let bounded_ms = cutoff_ms.max(truncated_by_ms(start, part, is_first));
            until_ms.push(bounded_ms.filter(|ms| *ms > start.previous.through_ms));
        }
    }
    Ok(until_ms)
}

/// Whether the row of the table's last event that was delivered since the previous verification run
/// is gone, although the cleanup job has only deleted older rows, before `cutoff_us`. The Postgres
/// statistics may not show that delete yet.
fn lacks_witness(parts: &[Part], part: &Part, cutoff_us: Option<i64>) -> bool {
    let Some(witness) = &part.witness else {
        return false;
    };
    let commit_us = witness.commit_ms.saturating_mul(1_000);
    let inserted_us = witness.row_time_us.unwrap_or(commit_us);
    let mut of_table = parts
        .iter()
        .filter(|other| other.table.oid() == part.table.oid());
    cutoff_us <= Some(inserted_us) && of_table.all(|one| one.rows.witnesses == 0)
}

/// The latest time at which the table may have been truncated since the previous run.
fn truncated_by_ms(start: &RunStart, part: &Part, is_first: bool) -> Option<i64> {
    let samples = &start.horizon.samples;
    let xid = part
        .activity
        .replaced_by
        .filter(|_| part.rows.before_replacement == 0)?;
    let is_old = if is_first {
        // That was before the connector, or a day ago.
        samples.first().is_some_and(|sample| xid < sample.xmin)
    } else {
        xid < start.window.below
    };
    let later = samples.iter().find(|sample| sample.xmin > xid);
    (!is_old).then(|| later.map_or(start.now.time_ms, |sample| sample.time_ms))
}
