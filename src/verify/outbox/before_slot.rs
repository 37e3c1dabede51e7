//! Finds the outbox rows that a slot without an offset lacks, and whether Kafka may have them.

use super::Comparison;
use super::pending::open_slot;
use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::SourceConnector;
use crate::offset::Ownership;
use crate::postgres::{Session, is_missing_publication};
use crate::source::{SnapshotReader, leave_out_inserts};
use crate::start::{RowsBeforeSlot, SlotStart};

/// Makes `reader` skip the rows that the idle slot has from its `confirmed` LSN on.
pub(crate) async fn leave_out_slot_rows(
    session: &Session,
    connector: &SourceConnector,
    reader: &mut SnapshotReader,
    confirmed: Lsn,
) -> Result<(), Failure> {
    // The snapshot comes first, so that the slot is read past every commit that it sees.
    reader.take_snapshot().await?;
    let start = SlotStart {
        offset: confirmed,
        tables: Ownership::default(),
    };
    let mut changes = open_slot(session, connector, &start).await?;
    let result = leave_out_inserts(reader, connector, &mut changes).await;
    changes.close().await?;
    result
}

pub(crate) async fn find_rows_before_slot(
    session: &Session,
    connector: &SourceConnector,
    confirmed: Lsn,
) -> Result<RowsBeforeSlot, Failure> {
    match Box::pin(has_row_before_slot(session, connector, confirmed)).await {
        Ok(true) => {}
        Ok(false) => return Ok(RowsBeforeSlot::None),
        Err(failure) if is_missing_publication(&failure) => return Ok(RowsBeforeSlot::Undecodable),
        Err(failure) => return Err(failure),
    }
    // The records of a polling relay say nothing about the rows that it has not marked.
    if connector.recovery.unsent_condition.is_some() {
        return Ok(RowsBeforeSlot::Unpublished);
    }
    // No record is read, so the connector needs neither an id header nor the Read ACL.
    let opening = Comparison::open_with_header(session, connector, None, String::new());
    let mut comparison = Box::pin(opening).await?;
    comparison.find_all_topics().await?;
    let topics = comparison.router.topic_names().to_vec();
    let have_had_records = comparison
        .topics
        .blocking(move |reader, _| reader.have_had_records(&topics))
        .await?;
    Ok(if have_had_records {
        RowsBeforeSlot::MaybePublished
    } else {
        RowsBeforeSlot::Unpublished
    })
}

async fn has_row_before_slot(
    session: &Session,
    connector: &SourceConnector,
    confirmed: Lsn,
) -> Result<bool, Failure> {
    let at = ResumePoint::slot_start(confirmed);
    let mut reader = SnapshotReader::start_with(session, connector, None, at).await?;
    leave_out_slot_rows(session, connector, &mut reader, confirmed).await?;
    while reader.progress().rows == 0 && reader.ask().await? {
        if reader.next_event()?.is_none() {
            // Other tasks keep sessions alive, and must not starve.
            tokio::task::yield_now().await;
            reader.fill().await?;
        }
    }
    Ok(reader.progress().rows > 0)
}
