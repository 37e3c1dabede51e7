//! A stream from a temporary slot beside the connector's own. The slot ends with the connection,
//! and since nothing resumes from it, whatever was read is confirmed at once.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::row::Event;
use super::{Foreign, Replication, SYNCHRONOUS_STANDBY, Source, StartOptions};
use crate::config::Slot;
use crate::config::internal::SourceConnector;
use crate::error::Failure;
use crate::lsn::{Lsn, ResumePoint};
use crate::offset::{OwnTables, Ownership};
use crate::postgres::{Session, number};

/// No standby waits for this slot, so its reader may pause for longer than a connector.
const SENDER_TIMEOUT: Duration = Duration::from_secs(60);

const STATUS_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct TemporaryStream {
    source: Source,
    read: ResumePoint,
}

impl TemporaryStream {
    /// Creates the slot on the server of `session`. The publication must exist. With `also`, the stream includes
    /// what the connector does not read: the rows of these tables, and all logical messages.
    pub(crate) async fn open(
        session: &Session,
        connector: &SourceConnector,
        purpose: &str,
        also: Option<OwnTables>,
    ) -> Result<Self, Failure> {
        require_stream(session, connector).await?;
        let slot = Slot {
            name: format!("walpost_{purpose}_{}", uuid::Uuid::new_v4().simple()),
            ..connector.slot.clone()
        };
        let mut replication = Replication::open(&connector.at(session.host()).database).await?;
        replication.sender_timeout = Some(SENDER_TIMEOUT);
        let read = create(session, &mut replication, &slot).await?;
        let messages = connector.wants_messages() || also.is_some();
        let ownership = Ownership::default();
        ownership.recall(also.unwrap_or_default());
        let options = StartOptions {
            slot: slot.name.clone(),
            publication: connector.publication.name.clone(),
            at: read.lsn(),
            messages,
            tables: connector.tables.clone(),
            ownership,
            foreign: Foreign::PassOver,
            stream_params: slot.stream_params,
            status_interval: STATUS_INTERVAL,
            skip: None,
        };
        let mut source = replication.start(options).await?;
        source.provide_transaction_metadata(connector.routing.transaction_topic.is_some());
        tracing::info!(slot = slot.name, lsn = %read.lsn(), "reading new events from a temporary slot");
        Ok(Self { source, read })
    }

    /// Every commit up to here has been handed out.
    pub(crate) fn position(&self) -> Lsn {
        self.read.lsn()
    }

    /// See [`Source::next_event`].
    pub(crate) fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure> {
        let event = self.source.next_event()?;
        if let Some(Event::Commit(point) | Event::Idle(point)) = &event {
            self.read = *point;
        }
        Ok(event)
    }

    /// Waits for more data, at most for `limit`.
    pub(crate) async fn fill(&mut self, limit: Duration) -> Result<(), Failure> {
        self.keep_alive().await?;
        timeout(limit, self.source.fill()).await.unwrap_or(Ok(()))
    }

    /// Sends a status update if one is due, which also releases the WAL that was read.
    pub(crate) async fn keep_alive(&mut self) -> Result<(), Failure> {
        if Instant::now() >= self.source.status_due() {
            self.source.confirm_at(self.read).await?;
            self.source.report().await?;
        }
        Ok(())
    }
}

async fn require_stream(session: &Session, connector: &SourceConnector) -> Result<(), Failure> {
    let name = &connector.publication.name;
    if session.publication(name).await?.is_none() {
        return Err(Failure::config(format!(
            "publication {name:?} does not exist, and this command creates none; check \
             publication.name, or create it for the outbox table (sql/publication.sql)"
        )));
    }
    if let Some(problem) = session.publication_problems(connector).await? {
        return Err(Failure::config(problem));
    }
    // Our confirmations would release commits that no replica has.
    if session.would_be_synchronous_standby().await? {
        return Err(Failure::config(SYNCHRONOUS_STANDBY).within("read a temporary slot"));
    }
    Ok(())
}

async fn create(
    session: &Session,
    replication: &mut Replication,
    slot: &Slot,
) -> Result<ResumePoint, Failure> {
    let mut creation = pin!(replication.create_temporary_slot(slot));
    loop {
        if let Ok(created) = timeout(Duration::from_secs(5), &mut creation).await {
            return Ok(created?.consistent_point);
        }
        for holder in session.slot_creation_waits_for(&slot.name).await? {
            tracing::info!("creating the temporary slot: waiting for the end of {holder}");
        }
    }
}

impl Session {
    /// No slot has been sent anything beyond this position.
    pub(crate) async fn flushed_position(&self) -> Result<Lsn, Failure> {
        const ATTEMPT: &str = "read the server's WAL position";
        let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
                   ELSE pg_current_wal_flush_lsn() END";
        number(
            ATTEMPT,
            self.row(ATTEMPT, sql).await?.get(0).unwrap_or_default(),
        )
    }
}
