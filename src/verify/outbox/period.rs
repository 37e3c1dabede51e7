//! Verifies that the rows of a period are in Kafka.
//!
//! Without a time column, commit timestamps or the stored horizons select the period, and all rows are compared if
//! neither reaches back far enough. Rows whose time is NULL are always compared. A `timestamp` column has no time
//! zone, so the period then begins 14 hours earlier.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::decision::{Rules, TableRules};
use super::judge::compare;
use super::{AbsenceReason, Comparison, ComparisonReport, RowState, no_table};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::offset::{Horizon, RowScope};
use crate::source::{Condition, Selection};
use crate::verify::outbox::PendingRows;

/// How long to wait for a connector that makes no progress.
const STALLED_AFTER: Duration = Duration::from_secs(5);
const LONGEST_WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct VerifyRequest<'a> {
    /// Only the rows since this time are compared; `None` compares all rows.
    pub(crate) since_ms: Option<i64>,
    pub(crate) horizon: &'a Horizon,
    pub(crate) pending: PendingRows,
    /// The slot can no longer provide the rows that follow the stored offset.
    pub(crate) has_gap: bool,
    pub(crate) repairs: bool,
    /// The repair also publishes events whose order is unknown.
    pub(crate) force: bool,
}

/// Waits until `position` reaches `target`, stalls, or is `None`: the connector is not running.
pub(crate) async fn wait_for_connector(
    target: Lsn,
    mut position: impl AsyncFnMut() -> Result<Option<Lsn>, Failure>,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut last = (Lsn::MIN, began);
    while let Some(at) = position().await?.filter(|at| *at < target) {
        if at > last.0 {
            last = (at, Instant::now());
        }
        if last.1.elapsed() > STALLED_AFTER || began.elapsed() > LONGEST_WAIT {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Carries out `walpost verify`: checks the outbox rows of a period against Kafka, and chooses
/// those that a repair publishes.
pub(crate) async fn verify_period(
    comparison: &mut Comparison,
    request: &VerifyRequest<'_>,
) -> Result<ComparisonReport, Failure> {
    if comparison.tables.is_empty() {
        return Err(no_table());
    }
    let horizon = request.horizon;
    let mut tables = Vec::new();
    for table in comparison.tables.clone() {
        let since = request
            .since_ms
            .and_then(|ms| comparison.rows_since(&table, ms, horizon));
        let conditions = since.unwrap_or(vec![Condition::All]);
        let mut rules = TableRules::for_verification(comparison, &table, horizon).await?;
        rules.pending = request.pending.clone();
        let newest = horizon.samples.last().filter(|_| request.has_gap);
        rules.gap.from_xid = newest.map(|sample| sample.xmin);
        let table = Arc::new(table);
        tables.push((Selection { table, conditions }, rules));
    }
    let mut rules = Rules {
        publishes: request.repairs,
        repairs_in_any_order: request.force,
        // A repair expects a loss, and would otherwise compare all rows again to confirm it.
        reads_from_start: request.repairs && request.since_ms.is_none(),
        ..Rules::for_verification(&comparison.connector, horizon)
    };
    let mut report = compare(comparison, tables.clone(), &rules).await?;
    let may_predate = report.unknown.contains_key(&AbsenceReason::BeforeConnector);
    if let Some(since_ms) = request.since_ms.filter(|_| may_predate) {
        if has_published_before(comparison, since_ms).await? {
            rules.scope = RowScope::All;
        }
        report = compare(comparison, tables.clone(), &rules).await?;
    }
    if report.has_new_missing && !rules.reads_from_start {
        // A scan from the start of the topics confirms the loss, since a time column may be later than its
        // record's timestamp.
        rules.reads_from_start = true;
        report = compare(comparison, tables, &rules).await?;
    }
    Ok(report)
}

/// Whether one of the last rows before a time is in Kafka, so that later ones do not predate the connector.
async fn has_published_before(comparison: &mut Comparison, since_ms: i64) -> Result<bool, Failure> {
    let selections =
        comparison.in_every_table(&Condition::LastBefore(since_ms.saturating_mul(1_000)));
    let tables = selections.into_iter().map(|selection| {
        let rules = TableRules::of(&selection.table);
        (selection, rules)
    });
    let report = compare(comparison, tables.collect(), &Rules::default()).await?;
    Ok(report.count(RowState::Published) > 0)
}
