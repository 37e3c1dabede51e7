//! The way of an event to the read model, by positions: whether something can still arrive.
//!
//! Each timeout halves the next, so a stalled connector costs at most two full waits.
//!
//! A snapshot has no LSN, so a marker message is committed after it, with `remote_apply`. The run
//! waits for the slot to pass the marker, and for the consumer to have no records left. Comparing
//! end offsets would fail on transaction markers.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::consumer::Consumer;
use super::verdict::Arrival;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::config::{Database, ReadModel};
use crate::observability::SAMPLE_INTERVAL;
use crate::postgres::Session;
use crate::source::{MARKER_PREFIX, ReplicationSlot};

/// Between two looks at the slot.
const PAUSE: Duration = Duration::from_millis(50);

/// Any server that waits for nobody commits within this time.
const COMMIT: Duration = Duration::from_secs(1);

/// What is waited for at least, so that a connector that works again is seen to.
const LEAST: Duration = Duration::from_secs(2);

/// Source, slot, topics and consumer group.
pub(super) struct Pipeline {
    /// Commits the marks.
    session: Session,
    backend: i32,
    /// How a mark is committed.
    commit: &'static str,
    slot: String,
    consumer: Consumer,
    wait: Duration,
    /// How long to wait next time: half as long after a wait in vain, so that a connector that stands still does
    /// not hold up a run again and again.
    next_wait: Duration,
    /// The connector has been asked not to delay idle offsets.
    has_begun_wait: bool,
}

/// Commits an empty message, which sources pass over. `wait` is a word of `synchronous_commit`.
pub(super) fn mark(wait: &str) -> String {
    format!(
        "BEGIN READ WRITE; SET LOCAL synchronous_commit = {wait}; \
         SELECT pg_logical_emit_message(true, '{MARKER_PREFIX}', ''); COMMIT"
    )
}

/// Our process; and whether a standby that commits wait for only keeps the log. Others may keep a commit from
/// being seen until they have applied it.
const ABOUT: &str = "SELECT pg_backend_pid(), EXISTS (SELECT FROM pg_stat_replication \
    WHERE sync_state IN ('sync', 'quorum') AND replay_lsn IS NULL)";

impl Pipeline {
    /// Connects. With `repairs`, the consumer's progress must be certain.
    pub(super) async fn open(
        source: &Database,
        read: &ReadModel,
        wait: Duration,
        repairs: bool,
    ) -> Result<Self, Failure> {
        let session = Session::open(source, "reconcile").await?;
        let (backend, has_log_only_standby) = session.row("query the backend PID", ABOUT).await?;
        Ok(Self {
            backend,
            commit: if has_log_only_standby {
                "on"
            } else {
                "remote_apply"
            },
            session,
            slot: read.slot.clone(),
            consumer: Consumer::new(read, repairs),
            wait,
            next_wait: wait,
            has_begun_wait: false,
        })
    }

    /// Waits until all that is committed now has reached the read model, or for as long as it may take.
    /// `other` is another session with the source.
    pub(super) async fn await_arrival(&mut self, other: &Session) -> Result<Arrival, Failure> {
        let mut deadline = Instant::now() + self.next_wait;
        if !std::mem::replace(&mut self.has_begun_wait, true) {
            ReplicationSlot::new(&self.session, &self.slot)
                .begin_wait()
                .await?;
            // The time until the connector notices that is no lag.
            deadline += SAMPLE_INTERVAL;
        }
        let arrival = match self.mark(other).await? {
            None => Arrival::Uncommitted,
            Some(mark)
                if self.confirmed(mark, deadline).await?
                    && self.consumer.await_end(deadline).await? =>
            {
                Arrival::Arrived
            }
            Some(_) => Arrival::Pending,
        };
        self.next_wait = match arrival {
            Arrival::Arrived => self.wait,
            _ => (self.next_wait / 2).max(LEAST.min(self.wait)),
        };
        Ok(arrival)
    }

    /// Commits a mark and returns its position, which a slot can reach: asynchronous commits before it are on
    /// disk with it. `None` when a standby keeps the commit waiting, as it may keep others that are published
    /// already and that nobody sees yet.
    async fn mark(&self, other: &Session) -> Result<Option<Lsn>, Failure> {
        let attempt = "write a marker to the WAL";
        let limit = self.next_wait.max(COMMIT);
        let Ok(lsn) = timeout(limit, self.session.row(attempt, &mark(self.commit))).await else {
            // `statement_timeout` does not reach a commit. Let go, it holds on this server.
            let cancel = format!("SELECT pg_cancel_backend({})", self.backend);
            other
                .run("cancel a commit that waits for a standby", &cancel)
                .await?;
            return Ok(None);
        };
        lsn.map(Some)
    }

    /// Up to where events have reached Kafka.
    async fn published(&self) -> Result<Option<Lsn>, Failure> {
        let name = &self.slot;
        // Its connector makes either slot anew when it starts.
        match ReplicationSlot::new(&self.session, name).state().await? {
            None => Err(Failure::retriable(format!(
                "follow events to the read model: slot {name:?} does not exist; set slot.name to the one \
                 that they are published from, or start its connector"
            ))
            .coded(LogCode::SlotMissing)),
            Some(slot) if slot.is_lost() => Err(Failure::retriable(format!(
                "follow events to the read model: slot {name:?} was invalidated; start its connector, \
                 which logs the remedy"
            ))
            .coded(LogCode::SlotInvalidated)),
            Some(slot) => Ok(slot.confirmed),
        }
    }

    /// The progress of the slot and the consumer, and a warning about the consumer group.
    pub(super) async fn describe(&mut self) -> Result<(String, Option<String>), Failure> {
        let published = self.published().await?;
        let published = published.map_or_else(|| "nothing".to_owned(), |lsn| lsn.to_string());
        let (read, warning) = self.consumer.describe().await?;
        let progress = format!("slot {:?} has confirmed {published}; {read}", self.slot);
        Ok((progress, warning))
    }

    async fn confirmed(&self, mark: Lsn, deadline: Instant) -> Result<bool, Failure> {
        loop {
            let published = self.published().await?;
            if published.is_some_and(|published| published >= mark) {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            #[cfg(debug_assertions)]
            crate::common::pause::at("reconcile_waits_for_connector").await;
            sleep(PAUSE).await;
        }
    }
}
