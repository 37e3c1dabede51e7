//! Marking and recovery, which observe delivery but take no part in it.

mod clearances;
mod events;
mod outbox_losses;
mod run_queue;
mod streamed;
mod tasks;
mod unmarked;
mod verifier;

use std::sync::Arc;

use tokio::sync::Mutex;

use super::context::Context;
use super::requests::SourceRequests;
use super::startup::Prepared;
use crate::common::error::Failure;
use crate::mark::{MarkQueue, Marker, MarkerOptions, Target};
use crate::observability::Telemetry;
use crate::offset::{HorizonTracker, PossibleLosses};
use crate::source::Server;
use crate::start::{Decision, Start};
pub(super) use events::EventObserver;
pub(super) use outbox_losses::OutboxLosses;
pub(super) use tasks::ObserverTasks;
use verifier::VerifierState;

/// The observers' state, which outlasts the attempts.
pub(crate) struct Observers {
    pub(crate) horizon: HorizonTracker,
    pub(super) causes: OutboxLosses,
    verifier: Arc<Mutex<VerifierState>>,
    marker: Option<Marker>,
    /// [`Observers::finish`] could not mark all delivered rows.
    pub(super) has_unmarked_rows: bool,
}

impl Observers {
    pub(super) fn new(
        telemetry: &Telemetry,
        losses: &PossibleLosses,
        requests: &SourceRequests,
    ) -> Self {
        let horizon = HorizonTracker::default();
        Self {
            causes: OutboxLosses::new(
                horizon.clone(),
                telemetry.clone(),
                losses.clone(),
                requests.clone(),
            ),
            horizon,
            verifier: Arc::default(),
            marker: None,
            has_unmarked_rows: false,
        }
    }

    /// Starts the marking thread, if `mark.sent.statement` is set.
    pub(super) fn start(context: &mut Context) -> Result<(), Failure> {
        if context.connector.recovery.mark_statement.is_some() {
            context.observers.marker = Some(Marker::start(MarkerOptions {
                has_unsent_condition: context.connector.recovery.unsent_condition.is_some(),
                sessions: context.session_factory(),
                horizon: context.observers.horizon.clone(),
                telemetry: context.telemetry.clone(),
            })?);
        }
        Ok(())
    }

    /// Points marking at this attempt's server. An earlier run may have left delivered rows unmarked,
    /// unless the slot is new.
    pub(super) async fn begin_attempt(
        &self,
        ready: &Prepared,
        start: &Start,
    ) -> Result<(), Failure> {
        let Some(queue) = self.mark_queue() else {
            return Ok(());
        };
        queue.begin_attempt(Target {
            connector: Arc::clone(&ready.connector),
            server_start_ms: Server::new(&ready.session).start_ms().await?,
        });
        if !matches!(start, Start::Decided(Decision::Create { .. })) {
            queue.request_sweep(ready.facts.server.wal_position);
        }
        Ok(())
    }

    /// Sets whether another process holds the slot.
    pub(super) fn set_standby(&self, is_standby: bool) {
        if let Some(queue) = self.mark_queue() {
            queue.set_standby(is_standby);
        }
    }

    /// Waits until the delivered rows are marked as sent.
    pub(super) async fn finish(context: &mut Context) {
        if let Some(marker) = context.observers.marker.take() {
            let timeout = context.worker.shutdown_timeout;
            context.observers.has_unmarked_rows = !marker.finish(timeout).await;
        }
    }

    fn mark_queue(&self) -> Option<&MarkQueue> {
        self.marker.as_ref().map(|marker| &marker.queue)
    }
}
