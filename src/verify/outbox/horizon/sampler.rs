//! Samples the horizon, and notes tables that entered the publication late, before any sample passes them.
//!
//! Each sample includes a checksum of the publication's members, and each Relation message is
//! checked against it, so a late table is recorded before its new rows overtake the earlier ones. A
//! table that leaves the publication keeps its last sample.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, debug};

use super::deletes::DeleteWatch;
use super::reading::{OpenTransactions, ServerReading};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::record::wall_clock_ms;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::kafka::WrittenEnds;
use crate::offset::{
    Horizon, HorizonTracker, LateJoin, OwnTables, Ownership, RowScope, is_complete,
};
use crate::outbound::credentials::CredentialSource;
use crate::postgres::{Session, SessionPermits};
use crate::source::{Catalog, CatalogListing, ComparedTable, LateTable, RowFilters, Server};
use crate::verify::outbox::{check_tables, routed_tables};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Finds outbox tables that were added to the publication since the connector last checked. The
/// slot lacks their earlier rows.
#[derive(Clone)]
pub(crate) struct LateTables {
    pub(crate) connector: Arc<SourceConnector>,
    pub(crate) horizon: HorizonTracker,
    pub(crate) ownership: Ownership,
    /// The server's `server_version_num`.
    pub(crate) version: u32,
}

impl LateTables {
    /// Finds the outbox tables that were added to the publication after they may have had rows, and
    /// records them for recovery. The stream awaits this, so it must not wait for a migration's
    /// locks.
    pub(crate) async fn find(&self, session: &Session) -> Result<(), Failure> {
        if !self.connector.has_event_ids() {
            return Ok(());
        }
        let members = Catalog::new(session)
            .publication_checksum(&self.connector.publication.name, self.version);
        self.find_if_changed(session, members.await?).await
    }

    /// Records the late tables that the `stored` offset does not list. They were published while a process ran whose
    /// lists did not select them yet, so the checksum of the publication already covers them. Returns their OIDs.
    pub(crate) async fn find_newly_selected(
        &self,
        session: &Session,
        stored: &OwnTables,
    ) -> Result<Vec<Oid>, Failure> {
        if !self.connector.has_event_ids() || stored.is_empty() || !is_complete(stored) {
            return Ok(Vec::new());
        }
        let catalog = Catalog::new(session);
        let mut added = catalog.late_tables(&self.connector).await?;
        added.retain(|table| !stored.contains_key(&table.oid));
        if added.is_empty() {
            return Ok(Vec::new());
        }
        let mut tables = routed_tables(catalog, &self.connector, RowFilters::Skip).await?;
        let can_recover = check_tables(&self.connector, &tables).is_ok();
        tables.retain(|table| table.member_oids().all(|oid| !stored.contains_key(&oid)));
        let mut late = Vec::new();
        for table in added {
            let is_selected = tables
                .iter()
                .any(|routed| !routed.members_of(table.oid).is_empty());
            if is_selected && catalog.may_have_missed_rows(&table).await? {
                late.push(table);
            }
        }
        if late.is_empty() {
            return Ok(Vec::new());
        }
        if self.connector.recovery.requires_recovery() {
            self.horizon.set_can_recover(can_recover);
        }
        self.horizon.update(|horizon| {
            for table in tables {
                note_membership(horizon, table, &late);
            }
        });
        Ok(late.iter().map(|table| table.oid).collect())
    }

    /// Whether the publication has changed since a sample. `members` is the checksum of its current tables and schemas.
    fn has_changed_since_sample(&self, members: u64) -> bool {
        self.horizon.newest_sample().is_some() && self.horizon.members() != members
    }

    fn is_recovery_due(&self) -> bool {
        self.connector.recovery.requires_recovery()
            && self.horizon.has_late_tables()
            && !self.horizon.is_recovery_postponed()
    }

    /// Returns an error that restarts the connector if it is time to recover the rows that a table
    /// had before it was added to the publication.
    pub(crate) fn restart_if_found(&self) -> Result<(), Failure> {
        if self.is_recovery_due() {
            let cause = "its earlier rows are recovered first";
            return Err(Failure::reread(
                "a table entered the publication late",
                cause,
            ));
        }
        Ok(())
    }

    async fn find_if_changed(&self, session: &Session, members: u64) -> Result<(), Failure> {
        if self.horizon.members() == members {
            return Ok(());
        }
        let Some(newest) = self.horizon.newest_sample() else {
            self.horizon.update(|horizon| horizon.members = members);
            return Ok(());
        };
        // Whether the transaction may have ended after the sample.
        let is_new = |xid: Xid| xid.is_at_or_soon_after(newest.xmin.without_epoch());
        let listing = CatalogListing::read(session, &self.connector).await?;
        let catalog = Catalog::listed(session, &listing);
        let mut added = Vec::new();
        for table in catalog.late_tables(&self.connector).await? {
            // A sample between the two transaction ids proves that they are not one transaction.
            if is_new(table.xid)
                && (!is_new(table.created_by) || catalog.may_have_missed_rows(&table).await?)
            {
                added.push(table);
            }
        }
        let tables = routed_tables(catalog, &self.connector, RowFilters::Skip).await?;
        if self.connector.recovery.requires_recovery() {
            let can_recover = check_tables(&self.connector, &tables).is_ok();
            self.horizon.set_can_recover(can_recover);
        }
        let created = Vec::from_iter(added.iter().filter(|table| {
            is_new(table.created_by) && !self.ownership.has_predecessor(table.oid, &table.label)
        }));
        self.horizon.update(|horizon| {
            for table in created {
                horizon.forget_dropped_table(&table.label, table.created_by);
            }
            for table in tables {
                note_membership(horizon, table, &added);
            }
            horizon.members = members;
        });
        Ok(())
    }
}

/// Why the connector cannot yet recover the rows that tables had before they were added to the
/// publication, if anything prevents that. The stream continues meanwhile, because one table must
/// not stop the others.
pub(crate) async fn postpone_recovery(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    horizon: &HorizonTracker,
) -> Result<Option<Diagnostic>, Failure> {
    if !(connector.recovery.requires_recovery() && horizon.has_late_tables()) {
        return Ok(None);
    }
    let checked = check_tables(
        connector,
        &routed_tables(catalog, connector, RowFilters::Skip).await?,
    );
    horizon.set_can_recover(checked.is_ok());
    Ok(checked.err().map(|failure| {
        failure.diagnostic().within(
            "the recovery of a table that entered the publication late is postponed, so its new events \
             overtake the earlier ones",
        )
    }))
}

/// Records in `horizon` whether `table` is among those newly `added` to the publication. While the
/// stream lacks some of the table's events, this also keeps the transaction id from which to
/// recover its rows.
fn note_membership(horizon: &mut Horizon, mut table: ComparedTable, added: &[LateTable]) {
    let label = table.label.clone();
    let witness = horizon.witnesses_of(&label).last().cloned();
    for oid in added.iter().map(|added| added.oid) {
        if !table.members_of(oid).is_empty() && horizon.late.iter().all(|known| known.oid != oid) {
            horizon.late.push(LateJoin {
                oid,
                table: label.clone(),
                noticed_ms: wall_clock_ms(),
                witness: witness.clone(),
            });
        }
    }
    let misses_events =
        !table.keep_published() || horizon.late.iter().any(|late| late.table == label);
    if let Some(sample) = horizon
        .samples
        .last()
        .filter(|_| misses_events && witness.is_some())
    {
        horizon.held.entry(label).or_insert(*sample);
    } else {
        horizon.held.remove(&label);
    }
}

pub(crate) struct HorizonSampler {
    pub(crate) late_tables: LateTables,
    open_transactions: OpenTransactions,
    deletes: DeleteWatch,
    /// The credentials for opening another session. Set once the stream shares the sampler's session, which
    /// then must not wait for a lock on a table.
    credentials: Option<Arc<CredentialSource>>,
    has_warned: bool,
}

impl HorizonSampler {
    pub(crate) fn new(late_tables: LateTables) -> Self {
        Self {
            open_transactions: OpenTransactions::after(late_tables.horizon.newest_sample()),
            late_tables,
            deletes: DeleteWatch::default(),
            credentials: None,
            has_warned: false,
        }
    }

    /// Reads the server's WAL position and oldest open transaction, and queues them to be stored
    /// with the offset. `None` if the connector's records have no event ids, or if the server
    /// refuses the query, on which delivery does not depend.
    pub(crate) async fn sample(
        &mut self,
        session: &Session,
    ) -> Result<Option<ServerReading>, Failure> {
        let late = &self.late_tables;
        if !late.connector.has_event_ids() {
            return Ok(None);
        }
        if self.deletes.is_due() {
            self.deletes.read(session, &late.ownership).await;
        }
        let reading = async {
            let reading =
                ServerReading::take(session, &late.connector.publication.name, late.version);
            let reading = reading.await?;
            let _permit;
            let has_changed = late.has_changed_since_sample(reading.members);
            let session = if has_changed && self.credentials.is_some() {
                _permit = SessionPermits::of(&late.connector.database).query().await;
                &self.own_session_or(session).await?
            } else {
                session
            };
            late.find_if_changed(session, reading.members).await?;
            Ok::<_, Failure>(reading)
        };
        match reading.await {
            Ok(reading) => {
                late.horizon
                    .add_sample(self.open_transactions.sample(&reading));
                if let Some(statistics) = self.deletes.take_for_sample() {
                    late.horizon.add_deletes(reading.lsn, statistics);
                }
                Ok(Some(reading))
            }
            Err(failure) if failure.class() == Class::Retriable => Err(failure),
            Err(failure) => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    warn!(
                        LogCode::HorizonStalled,
                        error = %failure,
                        "cannot read the open transactions, so a recovery reads more rows"
                    );
                }
                Ok(None)
            }
        }
    }

    /// Records that the connector is responsible for the rows committed from now on, unless such a
    /// starting point is already known. The slot must exist, so that it has every transaction that
    /// ends later.
    pub(crate) async fn start_scope(&mut self, session: &Session) -> Result<(), Failure> {
        let horizon = self.late_tables.horizon.clone();
        if horizon.current().1.scope == RowScope::Unknown
            && let Some(reading) = self.sample(session).await?
        {
            horizon.update(|horizon| horizon.scope = RowScope::From(reading.xid_time()));
        }
        Ok(())
    }

    /// Opens a new Postgres session if the stream is running, and otherwise returns a clone of
    /// `shared`.
    async fn own_session_or(&self, shared: &Session) -> Result<Session, Failure> {
        let Some(credentials) = &self.credentials else {
            return Ok(shared.clone());
        };
        let database = credentials.database(&self.late_tables.connector.database);
        Session::open(&database, "horizon").await
    }

    /// Starts a task that samples the oldest open transaction about every second while WAL
    /// advances.
    pub(crate) fn spawn(
        mut self,
        credentials: Arc<CredentialSource>,
        session: Session,
        ends: WrittenEnds,
    ) -> SamplerTask {
        let (sender, samples) = mpsc::channel(1);
        let requested = Arc::new(Notify::new());
        let late_tables = self.late_tables.clone();
        self.credentials = Some(credentials);
        let task = self.run(session, ends, Arc::clone(&requested), sender);
        SamplerTask {
            late_tables,
            samples,
            requested,
            _task: AbortOnDropHandle::new(tokio::spawn(task.in_current_span())),
        }
    }

    async fn run(
        mut self,
        mut session: Session,
        ends: WrittenEnds,
        requested: Arc<Notify>,
        samples: mpsc::Sender<Option<Lsn>>,
    ) {
        let horizon = self.late_tables.horizon.clone();
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_first = true;
        loop {
            let is_last = tokio::select! {
                _ = ticks.tick() => false,
                () = requested.notified() => true,
            };
            // The statistics lag behind the WAL, so they can change on an idle server.
            if is_last || self.deletes.is_due() {
                self.deletes
                    .read(&session, &self.late_tables.ownership)
                    .await;
            }
            // A sample starts a postponed recovery, which can become due while the server is idle.
            let is_needed = horizon.needs_sample() || self.late_tables.is_recovery_due();
            if !(is_first || is_last || is_needed || self.deletes.has_news()) {
                continue;
            }
            let sampling = async {
                if session.is_closed() {
                    session = self.own_session_or(&session).await?;
                }
                let ends = ends.get();
                let reading = self.sample(&session).await?;
                if let Some(reading) = &reading {
                    horizon.add_checkpoint(reading.xid_time(), ends);
                }
                if let Some(reading) = reading.as_ref().filter(|_| is_last) {
                    Server::new(&session).request_wal_flush(reading.lsn).await?;
                }
                Ok::<_, Failure>(reading)
            };
            // The stream reports an outage itself.
            let reading = sampling
                .await
                .inspect_err(|error| debug!(%error, "cannot sample the open transactions"));
            let reading = reading.ok().flatten();
            is_first &= reading.is_none();
            if samples
                .send(reading.map(|reading| reading.lsn))
                .await
                .is_err()
            {
                return;
            }
        }
    }
}

/// The handle of the task that samples the oldest open transaction. Dropping the handle ends the task.
pub(crate) struct SamplerTask {
    pub(crate) late_tables: LateTables,
    samples: mpsc::Receiver<Option<Lsn>>,
    requested: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

impl SamplerTask {
    pub(crate) fn sample_now(&self) {
        self.requested.notify_one();
    }

    /// Waits for the next attempt to sample the oldest open transaction, and returns the sample's
    /// LSN if it succeeded. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Lsn>, Failure> {
        let sample = self.samples.recv().await;
        sample.ok_or_else(|| Failure::internal("the sampling of open transactions has ended"))
    }
}
