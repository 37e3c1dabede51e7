//! Finds the unsent rows whose records are in Kafka.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::queue::BATCH_ROWS;
use super::session::{LEFT_UNSENT, MarkSession};
use super::{Ids, MAX_BYTES};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::xid::FullXid;
use crate::config::SourceConnector;
use crate::offset::Horizon;
use crate::postgres::Session;
use crate::source::{Condition, Server};
use crate::verify::outbox::PublishedRows;

/// Without an unsent condition: the transactions whose rows may be unmarked. Marking gives a row a
/// newer transaction id, which takes it out of the range.
#[derive(Clone, Copy, Default)]
pub(super) struct RowRange {
    pub(super) from: Option<FullXid>,
    pub(super) below: Option<FullXid>,
}

pub(super) struct Swept {
    pub(super) ids: Ids,
    pub(super) server_start_ms: i64,
    /// Set if not all ids fit into memory: the end of the range for the next sweep.
    pub(super) unfinished: Option<FullXid>,
}

pub(super) async fn sweep(
    session: &Session,
    connector: &SourceConnector,
    horizon: &Horizon,
    range: RowRange,
    progress: &Arc<AtomicU64>,
) -> Result<Swept, Failure> {
    let mut published = PublishedRows::open(session, connector, progress).await?;
    // Read afterwards, so that it fails if the server has restarted since the session began.
    let server_start_ms = Server::new(session).start_ms().await?;
    let below = range.below.unwrap_or(published.next_xid());
    let is_comparable = |from: &FullXid| *from <= below && from.is_recent_at(below);
    let condition = match (
        &connector.recovery.unsent_condition,
        range.from.filter(is_comparable),
    ) {
        (Some(_), _) => Condition::Unsent,
        (None, Some(from)) => Condition::XidRange(from, below),
        (None, None) => Condition::XidBelow(below),
    };
    let mut ids = Ids::default();
    let mut unfinished = None;
    let finding = published.for_each(&condition, horizon, |id| match ids.bytes() {
        ..MAX_BYTES => ids.push(Ids::VISIBLE, id),
        _ => unfinished = Some(below),
    });
    finding.await?;
    Ok(Swept {
        ids,
        server_start_ms,
        unfinished,
    })
}

/// Marks the rows that a command has published. A failure is only logged, because the command's
/// events are delivered, and the connector's next start marks them.
pub(crate) async fn mark_published(connector: &SourceConnector) {
    if connector.recovery.mark_statement.is_none() {
        return;
    }
    if connector.recovery.unsent_condition.is_none() {
        return warn!(
            LogCode::MarkingIncomplete,
            "without mark.unsent.condition, the published rows are not marked as sent"
        );
    }
    if let Err(failure) = sweep_and_mark(connector).await {
        warn!(
            LogCode::MarkingIncomplete,
            error = %failure,
            "cannot mark the published rows as sent; the connector marks them when it next starts"
        );
    }
}

async fn sweep_and_mark(connector: &SourceConnector) -> Result<(), Failure> {
    let horizon = Horizon::default();
    let range = RowRange::default();
    let progress = Arc::default();
    loop {
        let session = Session::open(&connector.database, "mark").await?;
        let mut swept = sweep(&session, connector, &horizon, range, &progress).await?;
        let mut session = MarkSession::open(session, connector).await?;
        while !swept.ids.is_empty() {
            let batch = swept
                .ids
                .split_off(swept.ids.len().saturating_sub(BATCH_ROWS));
            let changed = session.mark(&batch).await?;
            if session.has_left_unsent(&batch, changed).await? {
                return Err(Failure::config(LEFT_UNSENT));
            }
        }
        if swept.unfinished.is_none() {
            return Ok(());
        }
    }
}
