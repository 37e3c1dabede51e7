//! Drops a source's slot and deletes its offset, for `init --start-over`.
//!
//! The slot goes first. If the command is interrupted between the two, a start finds a gap instead of streaming
//! without a snapshot, and the offset still has what a second run must check.

use super::change::OffsetChange;
use super::delete_superseded;
use crate::common::error::{Class, Failure};
use crate::config::{SourceConnector, Worker};
use crate::kafka::ReadEnd;
use crate::offset::OffsetStore;
use crate::postgres::Session;
use crate::publish::ownership::recall_tables;
use crate::records::route_table;
use crate::source::{LostRestriction, ReplicationSlot, merge_problems};
use crate::start::slot_owner;

/// Whether the connector's store has an offset of it. Creates nothing.
pub(crate) async fn has_offset(worker: &Worker, source: &SourceConnector) -> Result<bool, Failure> {
    let Some(mut store) = OffsetStore::open_if_exists(worker, source).await? else {
        return Ok(false);
    };
    store.load_even_if_invalid().await?;
    Ok(store.loaded().is_some())
}

/// Fails if the slot is another connector's, or if the offset is all that keeps hidden values out of a snapshot.
/// Changes nothing.
pub(crate) async fn verify_start_over(
    worker: &Worker,
    source: &SourceConnector,
    session: &Session,
) -> Result<(), Failure> {
    slot_owner::verify_before_discarding(worker, source, session).await?;
    let (following, earlier) =
        recall_tables(session, worker, source, ReadEnd::HighWatermark).await?;
    let losses = earlier.losses_before_reset(session, &following, route_table);
    let losses = losses.await?;
    let mut problems = Vec::from_iter(losses.iter().map(LostRestriction::without_reset));
    problems.sort();
    problems.dedup();
    match merge_problems(problems) {
        Some(problem) => Err(Failure::of(Class::Config, problem)),
        None => Ok(()),
    }
}

/// The caller has made sure that a slot of that name is in the connector's database.
pub(crate) async fn start_over(
    worker: &Worker,
    source: &SourceConnector,
    session: &Session,
) -> Result<(), Failure> {
    let mut change = OffsetChange::begin(worker, source, "reset").await?;
    // A connector may have run since the caller's check, which was not under the lock.
    verify_start_over(worker, source, session).await?;
    change.lock.check().await?;
    let slot = ReplicationSlot::of(session, source);
    if slot.state().await?.is_some() {
        slot.drop().await?;
    }
    #[cfg(debug_assertions)]
    crate::common::pause::at("start_over_has_dropped_slot").await;
    let reset = async {
        delete_superseded(worker, source, &mut change.store).await?;
        // The present tables have passed the names, and the caller has planned the publication without them.
        change.store.reset_and_forget_names().await
    };
    reset.await.map_err(|failure| {
        failure
            .within("the slot is gone, but the offset may still be stored")
            .detail("Repeat this command before you start the connector.")
    })?;
    change.lock.release().await
}
