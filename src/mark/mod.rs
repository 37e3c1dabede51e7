//! Marks delivered rows as sent (`mark.sent.statement`), on a thread of its own.
//!
//! `publish` passes the ids of delivered rows through a bounded queue, and never waits for it. Ids
//! that a crash or a full queue has lost are found again by a *sweep*, which marks the unsent rows
//! whose records are in Kafka.
//!
//! The queue is not durable, because the table and Kafka already hold that state. A sweep follows each start,
//! an overflow, and an attempt that ends with unacknowledged rows. Without an unsent condition, the horizon
//! stores the transaction id from which rows may be unmarked.
//!
//! Marking must not cause events. Updates are therefore never events with marking, and `insert_guard` covers
//! inserts.
//!
//! At a shutdown, marking the delivered rows can delay the exit beyond `task.shutdown.graceful.timeout.ms`.

mod ids;
mod insert_guard;
mod oldest_unsent;
mod open_writers;
mod queue;
mod row_security;
mod session;
mod sweep;
mod tables;
mod worker;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::common::background;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::SourceConnector;
use crate::observability::Telemetry;
use crate::offset::HorizonTracker;
use crate::source::SessionFactory;
pub(crate) use ids::Ids;
pub(crate) use queue::{MAX_BYTES, MarkQueue};
pub(crate) use session::check;
pub(crate) use sweep::mark_published;
pub(crate) use tables::{
    checked_tables, find_table_without_unique_ids, verify_tables, verify_unique_index,
};

/// What the marking thread needs of its connector.
pub(crate) struct MarkerOptions {
    pub(crate) sessions: SessionFactory,
    pub(crate) has_unsent_condition: bool,
    pub(crate) horizon: HorizonTracker,
    pub(crate) telemetry: Telemetry,
}

/// The server that an attempt reads from.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) connector: Arc<SourceConnector>,
    /// When the server started. After a failover or restore, a sequence can give a delivered row's id
    /// to another row, so ids are valid only until the server restarts.
    pub(crate) server_start_ms: i64,
}

/// The marking thread, which ends when this is dropped.
pub(crate) struct Marker {
    pub(crate) queue: MarkQueue,
    finished: CancellationToken,
    _thread: DropGuard,
}

impl Marker {
    pub(crate) fn start(options: MarkerOptions) -> Result<Self, Failure> {
        let queue = MarkQueue::new(options.telemetry.clone());
        let finished = CancellationToken::new();
        let work = queue.clone();
        let finish_on_drop = finished.clone().drop_guard();
        let thread = background::spawn("mark", async move || {
            let _finish_on_drop = finish_on_drop;
            worker::run(&options, &work).await;
        })?;
        Ok(Self {
            queue,
            finished,
            _thread: thread,
        })
    }

    /// Marks the remaining rows, and gives up after `patience` without progress. Returns whether all
    /// are marked.
    pub(crate) async fn finish(self, patience: Duration) -> bool {
        self.queue.close();
        let progress = || self.queue.progress().load(Relaxed);
        let mut before = progress();
        while timeout(patience, self.finished.cancelled()).await.is_err() {
            if std::mem::replace(&mut before, progress()) == before {
                break;
            }
        }
        let is_complete = self.queue.is_complete();
        if !is_complete {
            warn!(
                LogCode::MarkingIncomplete,
                "stopped before all delivered rows were marked as sent; the next start marks them, but \
                 a polling relay would send them again"
            );
        } else if self.queue.awaits_commits() {
            warn!(
                LogCode::MarkingIncomplete,
                "a transaction that wrote to the outbox before this run has not ended; if its commit is \
                 waiting for a synchronous standby, its rows may be delivered but not marked as sent"
            );
        }
        is_complete
    }
}
