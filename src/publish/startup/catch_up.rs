//! Publishes the change events that a slot has before a new snapshot's LSN, ahead of that snapshot.
//!
//! Consumers need their deletes. After the snapshot, they would apply them to rows that are newer: a key
//! change with a TOAST placeholder would take the value of whichever row has the old key by then.
//!
//! They count as a part of the snapshot, so no offset is stored and the slot is not confirmed.
//!
//! Such a snapshot takes its LSN from a temporary slot.

use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::Prepared;
use super::open_stream::read_slot;
use super::snapshot::report_state;
use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::publish::context::Context;
use crate::publish::incremental::mark_streamed_causes;
use crate::publish::pipeline::EventSource;
use crate::source::Source;
use crate::source::row::{Details, Event};

/// The changes of a stream that were committed before `end`.
struct EarlierChanges {
    source: Source,
    end: Lsn,
}

/// Enqueues the changes that were committed between `from` and `end`, and releases the slot. Returns `false`
/// on a shutdown request.
pub(super) async fn publish(
    context: &Context,
    ready: &mut Prepared,
    from: Lsn,
    end: Lsn,
) -> Result<bool, Failure> {
    let mut source = read_slot(context, ready, ResumePoint::slot_start(from), None).await?;
    source.report_to(context.losses.clone());
    source.record_silence_in(context.longest_silence_ms.clone());
    info!(until = %end, "publishing the slot's earlier changes before the snapshot");
    source.provide_transaction_metadata(context.connector.routing.transaction_topic.is_some());
    let enqueued = enqueue(context, ready, EarlierChanges { source, end }).await;
    if !matches!(enqueued, Ok(true)) {
        ready.pipeline.sender.abort().await;
    }
    enqueued.map_err(|failure| ready.pipeline.with_table_name(failure))
}

async fn enqueue(
    context: &Context,
    ready: &mut Prepared,
    mut changes: EarlierChanges,
) -> Result<bool, Failure> {
    let pipeline = &mut ready.pipeline;
    let mut control = context.control.clone();
    report_state(context);
    while pipeline.is_holding_record() || !changes.source.has_passed(changes.end) {
        // A continuous flow of changes would starve the session that holds the setup lock.
        yield_now().await;
        if Instant::now() >= changes.source.status_due() {
            changes.source.report().await?;
            pipeline.update_metrics();
        }
        pipeline.verify_slot(&mut changes, &ready.session).await?;
        let reads = pipeline.has_room() && !control.is_paused();
        let holds = pipeline.is_holding_record();
        let status_due = changes.source.status_due();
        tokio::select! {
            biased;
            () = context.control.stop.cancelled() => return Ok(false),
            () = control.pause_changed() => report_state(context),
            progress = pipeline.next_progress() => {
                progress?;
            }
            () = sleep_until(status_due) => {}
            () = std::future::ready(()), if reads && holds => {
                pipeline.read(&mut changes, &ready.session, false).await?;
            }
            filled = changes.source.fill(), if reads => {
                filled?;
                pipeline.read(&mut changes, &ready.session, false).await?;
            }
        }
    }
    mark_streamed_causes(&ready.store, pipeline.take_causes());
    changes.source.stop().await?;
    Ok(true)
}

impl EventSource for EarlierChanges {
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        self.source.next_before(Some(self.end))
    }

    async fn with_keepalive<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.source.with_keepalive(work).await
    }
}
