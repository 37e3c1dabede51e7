//! A stream from a temporary slot beside the connector's own. The slot ends with the connection,
//! and since nothing resumes from it, whatever was read is confirmed at once.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::common::diagnostic::Step;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, progress, warn};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::{Slot, SourceConnector};
use crate::offset::{OwnTables, Ownership, Partial};
use crate::postgres::{Doing, Session, literal};
use crate::source::row::{Details, Event};
use crate::source::stream::messages::check_messages;
use crate::source::{
    Catalog, LastListing, Replication, ReplicationSlot, RouteTable, SYNCHRONOUS_STANDBY, Server,
    Source, StartOptions, publication_problems,
};

/// No standby waits for this slot, so its reader may pause for longer than a connector.
const SENDER_TIMEOUT: Duration = Duration::from_secs(60);

const STATUS_INTERVAL: Duration = Duration::from_millis(500);

const SPILL_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// First version with `pg_stat_replication_slots`.
const SLOT_STATISTICS_SINCE: u32 = 14;

pub(crate) struct TemporaryStream {
    source: Source,
    read: ResumePoint,
    /// `None` once it has warned, and for a copy, which is read only briefly.
    spill_watch: Option<SpillWatch>,
}

/// A temporary slot cannot reconnect, so it cannot stream in-progress transactions, and the server
/// writes large ones to its disk.
struct SpillWatch {
    session: Session,
    slot: String,
    due: Instant,
}

impl SpillWatch {
    /// Returns whether it has warned. A failed query is no reason to stop reading.
    async fn warn_if_spilling(&mut self) -> bool {
        if Instant::now() < self.due {
            return false;
        }
        self.due = Instant::now() + SPILL_CHECK_INTERVAL;
        let sql = format!(
            "SELECT coalesce(max(spill_bytes), 0) FROM pg_stat_replication_slots WHERE slot_name = {}",
            literal(&self.slot)
        );
        let spilled = self.session.row("read the slot's statistics", &sql);
        let bytes: u64 = spilled.await.unwrap_or(0);
        if bytes > 0 {
            warn!(
                LogCode::SlotSpills,
                slot = self.slot,
                bytes,
                "the temporary slot spills a large transaction to pg_replslot on the server's disk, \
                 whichever tables it changes, until that transaction ends; if disk space is short, \
                 stop this command"
            );
        }
        bytes > 0
    }
}

impl TemporaryStream {
    /// Creates the slot on the server of `session`. The publication must exist. With `also`, the stream includes
    /// what the connector does not read: the rows of these tables, and all logical messages. `listing` is that of
    /// the offset.
    pub(crate) async fn open(
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
        purpose: &str,
        also: Option<OwnTables>,
        listing: &LastListing,
    ) -> Result<Self, Failure> {
        require_stream(session, connector).await?;
        require_publication(session, connector, routing, listing).await?;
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
            messages,
            status_interval: STATUS_INTERVAL,
            ..StartOptions::new(connector, &slot.name, read.lsn(), ownership)
        };
        let mut source = replication.start(options).await?;
        source.set_routing(connector.clone().into(), routing);
        source.provide_transaction_metadata(connector.routing.transaction_topic.is_some());
        progress!(slot = slot.name, lsn = %read.lsn(), "reading new events from a temporary slot");
        let has_statistics = session.version().await? / 10_000 >= SLOT_STATISTICS_SINCE;
        let spill_watch = has_statistics.then(|| SpillWatch {
            session: session.clone(),
            slot: slot.name,
            due: Instant::now() + SPILL_CHECK_INTERVAL,
        });
        Ok(Self {
            source,
            read,
            spill_watch,
        })
    }

    /// Reads what the connector has yet to deliver, from a copy of its slot, so that the slot itself stays
    /// free. Delivered are all commits up to `at`, the `partial` part of a transaction, and the
    /// commits of the `recovered` tables. `tables` are those of the offset. As for the connector, a problem of the
    /// publication shows only at a change that it affects.
    pub(crate) async fn copy(
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
        (at, partial, recovered): (Lsn, Option<Partial>, Vec<(String, u64)>),
        tables: Ownership,
    ) -> Result<Self, Failure> {
        require_stream(session, connector).await?;
        let (replication, name) = copy_slot(session, connector).await?;
        let options = StartOptions {
            skip: partial.filter(|partial| partial.xid.is_some()),
            status_interval: STATUS_INTERVAL,
            ..StartOptions::new(connector, &name, at, tables)
        };
        let mut source = replication.start(options).await?;
        source.set_routing(connector.clone().into(), routing);
        source.skip_recovered(recovered);
        source.provide_transaction_metadata(connector.routing.transaction_topic.is_some());
        if connector.change_events.is_some() {
            source.yield_skipped();
        }
        Ok(Self {
            source,
            read: ResumePoint::slot_start(at),
            spill_watch: None,
        })
    }

    /// Ends the stream without an error in the server's log. A broken connection drops the slot too.
    pub(crate) async fn close(self) {
        let _ = self.source.stop().await;
    }

    /// Every commit up to here has been handed out.
    pub(crate) fn position(&self) -> Lsn {
        self.read.lsn()
    }

    /// See [`Source::next_with_details`].
    pub(crate) fn next_with_details(
        &mut self,
    ) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        let event = self.source.next_with_details()?;
        if let Some((Event::Commit(point) | Event::Idle(point), _)) = &event {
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
        if let Some(watch) = &mut self.spill_watch
            && watch.warn_if_spilling().await
        {
            self.spill_watch = None;
        }
        Ok(())
    }
}

/// Returns a connection, and the name of a copy of the connector's slot that ends with it.
pub(in crate::source) async fn copy_slot(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(Replication, String), Failure> {
    let name = format!("walpost_copy_{}", uuid::Uuid::new_v4().simple());
    let mut replication = Replication::open(&connector.at(session.host()).database).await?;
    let attempt = format!("make a temporary copy of slot {:?}", connector.slot.name);
    let sql = format!(
        "SELECT 1 FROM pg_copy_logical_replication_slot({}, '{name}', true)",
        literal(&connector.slot.name)
    );
    let connection = &mut replication.connection;
    connection.query(&attempt, Doing::CopyingSlot, &sql).await?;
    Ok((replication, name))
}

async fn require_publication(
    session: &Session,
    connector: &SourceConnector,
    routing: RouteTable,
    listing: &LastListing,
) -> Result<(), Failure> {
    let name = &connector.publication.name;
    if Catalog::new(session).publication(name).await?.is_none() {
        let tables = match connector.change_events {
            Some(_) => "the selected tables, which need a replica identity",
            None => "the outbox table",
        };
        let mut failure = Failure::config(format!(
            "publication {name:?} does not exist, and this command creates none"
        ))
        .detail(format!(
            "Check publication.name, or create it for {tables}."
        ));
        if connector.change_events.is_none() {
            failure = failure.step(Step::walpost_exactly(
                "Print the SQL for an outbox's publication",
                &["sql", "publication"],
            ));
        }
        return Err(failure.coded(LogCode::PublicationMissing));
    }
    if let Some(problem) = publication_problems(session, connector, routing, listing).await? {
        return Err(Failure::of(Class::Config, problem).coded(LogCode::TableNotPublished));
    }
    Ok(())
}

async fn require_stream(session: &Session, connector: &SourceConnector) -> Result<(), Failure> {
    check_messages(connector, session.version().await?)?;
    // Our confirmations would release commits that no replica has.
    if Server::new(session).would_be_synchronous_standby().await? {
        return Err(Failure::config(SYNCHRONOUS_STANDBY)
            .coded(LogCode::SynchronousStandbyMatched)
            .within("read a temporary slot"));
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
        for holder in ReplicationSlot::new(session, &slot.name)
            .creation_waits_for()
            .await?
        {
            progress!("creating the temporary slot: waiting for the end of {holder}");
        }
    }
}
