//! Looks up what the stored horizon says about one table.

use super::is_same_row;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, XidTime};
use crate::offset::{ExistingRowsLoss, LateJoin, RowScope, SkippedRows, XminSample};
use crate::source::{ComparedTable, Condition};
use crate::start::{GapRequest, WalHistory};
use crate::verify::outbox::Comparison;
use crate::verify::outbox::decision::{Gap, TableRules};

/// Returns SQL conditions for the rows of `table` that the stream may have skipped, and the rules
/// for deciding which of those rows to publish.
pub(super) async fn select_gap(
    comparison: &mut Comparison,
    table: &ComparedTable,
    request: &GapRequest,
) -> Result<(Vec<Condition>, TableRules), Failure> {
    let horizon = &request.horizon;
    let late = request.late_table(table);
    let members = request.late_members(table);
    let mut gap = Gap {
        has_horizon: !horizon.samples.is_empty() || late.is_some(),
        offset_time_ms: request
            .offset_time_ms
            .filter(|_| horizon.samples.is_empty()),
        last_delivered_ms: request.last_delivered_ms(&table.label, late.is_some()),
        is_late: late.is_some() || !members.is_empty(),
        is_unsent: table.unsent_condition.is_some(),
        ..Gap::default()
    };
    gap.is_empty = request.has_offset
        && !gap.has_horizon
        && !comparison
            .router
            .reader
            .has_row(table, &Condition::All)
            .await?;
    let stored = late.map_or(horizon.witnesses_of(&table.label), |late| {
        late.witness.as_slice()
    });
    let is_shared = |lsn: Lsn| !matches!(request.history, WalHistory::Forked(fork) if lsn > fork);
    for witness in stored.iter().rev().filter(|witness| is_shared(witness.lsn)) {
        let row = comparison
            .router
            .reader
            .find_row(table, &witness.id)
            .await?;
        if request.history != WalHistory::Restored || is_same_row(witness, row) {
            gap.witness = Some(witness.clone());
            gap.row = row;
            break;
        }
    }
    let before_witness = gap
        .witness
        .as_ref()
        .and_then(|one| horizon.sample_at(one.lsn));
    let held = horizon
        .held
        .get(&table.label)
        .filter(|sample| is_shared(sample.lsn));
    gap.sample = match request.history {
        WalHistory::Restored => before_witness.and_then(|sample| limit_to_witness(sample, &gap)),
        _ if late.is_some() => held.copied().or(before_witness),
        _ => horizon
            .samples
            .iter()
            .copied()
            .rfind(|sample| is_shared(sample.lsn)),
    };
    let is_comparable = |xid: &FullXid| {
        request.history != WalHistory::OtherCluster && comparison.router.reader.is_recent_xid(*xid)
    };
    let newest = gap.sample.map(|sample| sample.xmin);
    gap.from_xid = newest.filter(is_comparable);
    if request.existing_rows_loss == Some(ExistingRowsLoss::OffsetSet) && !gap.is_unsent {
        gap.skipped = horizon
            .skipped
            .as_ref()
            // Without a bound or a later horizon, the rows are dated as for any offset without a horizon.
            .filter(|skipped| skipped.since != XidTime::ZERO || gap.has_horizon)
            .map(|skipped| {
                let since = skipped.since.xid;
                if gap.is_late {
                    // A table that was outside the publication can have older undelivered rows.
                    SkippedRows::default()
                } else if request.history == WalHistory::Same
                    && (since == FullXid::ZERO || is_comparable(&since))
                {
                    skipped.clone()
                } else {
                    skipped.without_transaction_ids()
                }
            });
    }
    // A sample from lost WAL says nothing about the transactions that now have its ids.
    let samples = Vec::from_iter(horizon.samples.iter().copied().filter(|sample| {
        is_comparable(&sample.xmin)
            && (request.history == WalHistory::Same || Some(sample.xmin) <= newest)
    }));
    let first_xid = match horizon.scope {
        RowScope::From(start) => Some(start.xid).filter(is_comparable),
        RowScope::All | RowScope::Unknown => None,
    };
    let mut rules = TableRules::with_dates(
        comparison,
        table,
        gap,
        samples,
        request.checkpoints(),
        request.scope(),
    )
    .await?;
    rules.scans_once = true;
    let since = request
        .since_ms
        .and_then(|ms| comparison.rows_since(table, ms, horizon));
    let mut conditions = match rules.select() {
        _ if late.is_some() && rules.gap.witness.is_none() => {
            vec![first_xid.map_or(Condition::All, Condition::XidFrom)]
        }
        Some(conditions) => conditions,
        None if since.is_some() => Vec::new(),
        None => vec![Condition::All],
    };
    if !members.is_empty() {
        rules.gap.from_xid = None;
        conditions.push(Condition::InTables(members, first_xid));
    }
    if rules.gap.is_unsent {
        conditions = vec![Condition::Unsent];
    } else if request.existing_rows_loss.is_some() {
        conditions = vec![Condition::All];
    } else if let Some(more) = since {
        conditions.extend(more);
        rules.gap.since_ms = request.since_ms;
    }
    Ok((conditions, rules))
}

/// The witness's row proves that a restored server has the history up to its own transaction, and no
/// further. A snapshot or an earlier recovery stores a witness with a later LSN, and so with a sample
/// that may be from the lost history.
fn limit_to_witness(sample: XminSample, gap: &Gap) -> Option<XminSample> {
    Some(XminSample {
        xmin: sample.xmin.min(gap.row?.xid.next()),
        began_ms: sample.began_ms.min(gap.witness.as_ref()?.commit_ms),
        ..sample
    })
}

impl GapRequest {
    /// The record that `table` was added to the publication after it may have had rows; `None` if
    /// it was not, or only some of its partitions were.
    fn late_table(&self, table: &ComparedTable) -> Option<&LateJoin> {
        self.horizon.late.iter().find(|late| {
            late.table == table.label && table.members_of(late.oid).len() == table.member_count()
        })
    }

    /// The OIDs of the partitions or children of `table` that were added to the publication after
    /// they may have had rows; empty if that applies to the whole table.
    pub(super) fn late_members(&self, table: &ComparedTable) -> Vec<Oid> {
        let joins = self.horizon.late.iter();
        let joins =
            joins.filter(|late| late.table == table.label && self.late_table(table).is_none());
        joins.flat_map(|late| table.members_of(late.oid)).collect()
    }

    /// A time after which no committed event of `table` has been delivered, if the stored offset shows one.
    fn last_delivered_ms(&self, table: &str, is_late: bool) -> Option<i64> {
        let horizon = &self.horizon;
        // An interrupted recovery has delivered events too.
        if !self.offset_is_newest || horizon.recovering.is_some() {
            return None;
        }
        match (horizon.witnesses_of(table).last(), horizon.samples.first()) {
            (Some(witness), _) => Some(witness.commit_ms),
            (None, None) => self.offset_time_ms,
            (None, Some(_)) if !horizon.has_all_witnesses() => None,
            (None, Some(_)) if is_late => Some(i64::MIN),
            (None, Some(oldest)) => Some(oldest.time_ms - 1),
        }
    }
}
