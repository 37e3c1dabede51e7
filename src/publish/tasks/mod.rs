//! Periodic work beside the stream. It never advances an offset.
//!
//! [`AttemptTasks`] runs `heartbeat`, the check of the `publication` and a replica's `timeline` for one attempt.
//! `slot_monitor` also runs between attempts.

pub(super) mod heartbeat;
pub(super) mod publication;
pub(super) mod slot_monitor;
mod timeline;

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::context::Context;
use crate::common::error::Failure;
use crate::offset::OffsetStore;
use crate::postgres::{ServerIdentity, Session};
use heartbeat::{Publisher, run_action_query};
use publication::PublicationCheck;

/// A handle to the periodic work of an attempt. Dropping it cancels that work.
pub(super) struct AttemptTasks {
    /// Receiving a request admits its heartbeat.
    requests: mpsc::Receiver<Result<(), Failure>>,
    _task: AbortOnDropHandle<()>,
}

impl AttemptTasks {
    pub(super) fn start(
        context: &Context,
        session: &Session,
        store: &Arc<OffsetStore>,
        server: &ServerIdentity,
    ) -> Self {
        let (sender, requests) = mpsc::channel(1);
        let publisher = Publisher::new(context);
        let check = PublicationCheck::new(context, session, store);
        let timeline =
            timeline::follow(context, session.clone(), Arc::clone(store), server.clone());
        let task = async move {
            // Each may wait for a lock or for Kafka, which must not hold up the others.
            tokio::join!(
                publisher.run(&sender),
                run_action_query(&publisher.connector, &publisher.credentials),
                check.run(),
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
