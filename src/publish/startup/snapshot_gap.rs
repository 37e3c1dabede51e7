//! Warns if a snapshot passes a gap of an outbox whose deleted rows it lacks.

use tokio::time::Instant;

use super::Prepared;
use crate::common::error::Failure;
use crate::publish::possible_loss;
use crate::start::GapRequest;
use crate::verify::outbox::recovery::find_loss_of_snapshot;

/// Raises the possible loss if rows may have been deleted from `gap`, and returns whether it has. If the slot has had
/// every event since `closed`, this waits until the server's statistics have counted all earlier deletes.
pub(super) async fn raise_loss(
    ready: &Prepared,
    gap: &GapRequest,
    closed: Option<Instant>,
) -> Result<bool, Failure> {
    let finding = find_loss_of_snapshot(&ready.session, &ready.connector, gap, closed);
    let Some(reason) = Box::pin(finding).await? else {
        return Ok(false);
    };
    possible_loss::raise_incomplete_gap(&ready.store, &reason);
    Ok(true)
}
