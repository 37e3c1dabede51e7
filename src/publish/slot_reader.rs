//! The stream's side towards Postgres: events in, status replies and confirmed positions out.

use std::future::Future;

use tokio::time::sleep_until;

use super::progress::StageProgress;
use super::supervisor::Context;
use super::transfer::{BatchEnd, EventSource};
use crate::error::Failure;
use crate::lsn::Lsn;
use crate::observability::{self, Stage};
use crate::offset::Stored;
use crate::source::row::Event;
use crate::source::{Source, Unfinished};

/// A slot being read, and how far each stage has come behind it.
pub(super) struct SlotReader<'c> {
    context: &'c Context,
    pub(super) source: Source,
    progress: StageProgress,
}

impl<'c> SlotReader<'c> {
    pub(super) fn new(context: &'c Context, mut source: Source, at: Lsn) -> Self {
        source.provide_transaction_metadata(context.connector.routing.transaction_topic.is_some());
        Self {
            context,
            source,
            progress: StageProgress::starting_at(at),
        }
    }

    /// Kafka has everything up to `at`.
    pub(super) fn delivered(&mut self, at: Lsn) -> Result<(), Failure> {
        self.progress.delivered(at)?;
        self.context
            .telemetry
            .arrived(self.progress.take_delivered());
        Ok(())
    }

    /// The one place where the slot hears of a position.
    pub(super) async fn confirm(&mut self, stored: Stored) -> Result<(), Failure> {
        let lsn = stored.resume_point().lsn();
        self.progress.stored(lsn)?;
        self.context.stored.set(Some(lsn));
        if self.context.connector.confirm_to_slot {
            self.source.confirm(stored).await?;
        }
        // Also where the slot is never told: nothing is owed to it then, and nothing is remembered.
        self.progress.confirmed(lsn)
    }

    pub(super) fn tell_telemetry(&self) {
        // A slot that is never told is not behind: nothing is owed to it.
        let confirms = self.context.connector.confirm_to_slot;
        let at = |stage| Some(self.progress.at(stage));
        let pending = |stage| self.progress.oldest_pending_us(stage);
        self.context.telemetry.progress(&observability::Progress {
            received: at(Stage::Received),
            delivered: at(Stage::Delivered),
            stored: at(Stage::Stored),
            confirmed: at(Stage::Confirmed).filter(|_| confirms),
            received_commit_us: self.progress.newest_commit_us(),
            receiving_since_us: self.source.receiving_since_us(),
            undelivered_since_us: pending(Stage::Delivered),
            unstored_since_us: pending(Stage::Stored),
            unconfirmed_since_us: pending(Stage::Confirmed).filter(|_| confirms),
        });
    }
}

impl EventSource for SlotReader<'_> {
    fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure> {
        self.source.next_event()
    }

    fn unfinished(&self) -> Unfinished {
        self.source.unfinished()
    }

    fn handed_over(&mut self, batch: BatchEnd) {
        self.progress.received(self.source.received());
        if let Some(end) = batch.last {
            self.progress.ended(end.lsn(), batch.commits);
        }
    }

    /// The server keeps getting its status replies. A stop bounds the wait.
    async fn beside<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.progress.received(self.source.received());
        self.tell_telemetry();
        let mut work = std::pin::pin!(work);
        let context = self.context;
        let mut stopped = std::pin::pin!(async {
            context.control.stop.cancelled().await;
            sleep_until(context.stop_by()).await;
        });
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = &mut stopped => {
                    return Err(Failure::retriable(
                        "shutdown requested while waiting for kafka or postgres",
                    ));
                }
                () = sleep_until(self.source.status_due()) => self.source.report().await?,
            }
        }
    }
}
