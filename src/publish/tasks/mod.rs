//! Periodic work beside the stream. It never advances an offset.
//!
//! [`AttemptTasks`] runs `heartbeat`, the check of the `publication` and a replica's `timeline` for one attempt.
//! `slot_monitor` also runs between attempts, and `transport_advice` only while the attempt streams.

pub(super) mod heartbeat;
pub(super) mod publication;
pub(super) mod slot_monitor;
mod timeline;
pub(super) mod transport_advice;

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::context::Context;
use super::startup::Prepared;
use crate::common::error::Failure;
use crate::config::SourceConnector;
use heartbeat::{Publisher, run_action_query};
use publication::PublicationCheck;

/// A handle to the periodic work of an attempt. Dropping it cancels that work.
pub(super) struct AttemptTasks {
    /// Receiving a request admits its heartbeat.
    requests: mpsc::Receiver<Result<(), Failure>>,
    _task: AbortOnDropHandle<()>,
}

impl AttemptTasks {
    /// The publication and the slot must exist. The start has `checked` the publication at that time or later.
    /// `configured` has the configured names of the tables, so that each check finds the renamed ones itself.
    pub(super) fn start(
        context: &Context,
        configured: Arc<SourceConnector>,
        ready: &Prepared,
        checked: Instant,
    ) -> Self {
        let (sender, requests) = mpsc::channel(1);
        let publisher = Publisher::new(context);
        let check = PublicationCheck::new(context, configured, ready);
        let timeline = timeline::follow(
            context,
            ready.session.clone(),
            Arc::clone(&ready.store),
            ready.facts.server.clone(),
        );
        let task = async move {
            // Each may wait for a lock or for Kafka, which must not hold up the others.
            tokio::join!(
                publisher.run(&sender),
                run_action_query(&publisher.connector, &publisher.credentials),
                check.run(checked),
                timeline
            );
        };
        Self {
            requests,
            _task: AbortOnDropHandle::new(tokio::spawn(task.in_current_span())),
        }
    }

    /// Waits until a heartbeat is due, and lets the task publish it. Cancel-safe.
    ///
    /// # Errors
    /// The converters cannot write a heartbeat, or the task has ended, which it never does by itself.
    pub(super) async fn admit_heartbeat(&mut self) -> Result<(), Failure> {
        let ended = || Failure::internal("the database monitoring task has ended unexpectedly");
        self.requests.recv().await.ok_or_else(ended)?
    }
}
