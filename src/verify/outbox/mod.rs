//! Compares outbox rows with the connector's topics. It writes nothing. Change events are not compared, because a
//! table keeps no history.
//!
//! `recovery` closes a gap in the slot, `period` serves `walpost verify`, `locate` finds single events,
//! `resend` checks the rows to publish again, and `unsent` finds the rows to mark. Each works on a [`Comparison`].
//! `background` checks each new row while the connector runs, and `horizon` collects the evidence for both it and a
//! later recovery.
//!
//! Rows are routed with the connector's configuration and reduced to fingerprints, which one scan of the topics
//! ticks off (`absent`). Only if some remain are the rows read again, to explain each absence (`judge`).
//!
//! Before a verification reports a loss, it repeats the scan from the start of the topics, in case
//! the time column is wrong. A repair of all rows begins there.
//!
//! A comparison that publishes nothing keeps 8 bytes for each row. It reads rows and topics again for each
//! range of keys whose records fit into memory (`bounded`), so a large compacted topic costs time instead.
//!
//! A comparison needs its snapshot, and so its transaction, while it reads Kafka. Unless it is a recovery, it
//! rolls back to a savepoint after each table, which releases the locks, and a second session ends it if it
//! still blocks a lock request.

mod absent;
mod background;
mod before_slot;
mod bounded;
mod computed;
mod decision;
mod edited;
mod evidence;
mod fingerprints;
pub(crate) mod horizon;
mod judge;
mod key_order;
mod letters;
mod locate;
mod pending;
mod period;
mod progress;
pub(crate) mod recovery;
mod report;
mod resend;
mod routing;
mod rows;
mod state;
mod topics;
mod unsent;
mod wait_timer;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::DropGuard;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::offset::Horizon;
use crate::postgres::Session;
use crate::records::{id_header, router_of};
use crate::source::{
    Catalog, ComparedTable, Condition, KeyNumbers, OrderedRead, OutboxReader, RowFilters, RowId,
    Selection, TableSummary,
};
pub(crate) use background::{
    DUTY_CYCLE, FinishedRun, LOG_LOST, TableDoubts, Verification, VerificationRequest,
    begin_with_snapshot, begin_with_stream, explain_unverified, requirements,
};
pub(crate) use before_slot::{find_rows_before_slot, leave_out_slot_rows};
pub(crate) use computed::{sample_routing_values, sample_versions};
use decision::MAX_ZONE_OFFSET_MS;
pub(crate) use letters::blocked_aggregates;
pub(crate) use locate::Target;
pub(crate) use locate::{EventQuery, LocateRequest, LocatedEvent, Locator, may_publish_to};
pub(crate) use pending::PendingRows;
pub(crate) use period::{VerifyRequest, verify_period, wait_for_connector};
pub(crate) use progress::{log_progress, log_reading};
pub(crate) use report::ComparisonReport;
pub(crate) use resend::{Refusal, plan_resend};
pub(crate) use routing::{last_routing_change, note_routing};
use rows::{Routed, Row, RowForm, RowRouter};
pub(crate) use state::{AbsenceReason, RowState};
use topics::Topics;
pub(crate) use unsent::PublishedRows;
pub(crate) use wait_timer::WaitTimer;

/// How far the clocks that fill a time column may differ from each other, and from the server's.
const CLOCK_SKEW_MS: i64 = 60_000;

/// How far a record's timestamp may precede its row's commit, beyond any measured difference between the clocks.
const RECORD_SKEW_MS: i64 = 1_000;

/// An idle session reports its deletes to the statistics after ten seconds.
pub(crate) const STATISTICS_DELAY: Duration = Duration::from_secs(11);

/// Up to this many rows are kept in memory instead of being read again.
const CACHED_ROWS: usize = 100_000;

/// How much earlier than necessary a scan of the topics starts, to allow for the clocks of brokers and for
/// commits that became visible late.
const SCAN_MARGIN_MS: i64 = 60_000;

/// A comparison of outbox rows with Kafka. It holds a reader of one Postgres snapshot, and a reader
/// of the connector's topics.
pub(crate) struct Comparison {
    connector: Arc<SourceConnector>,
    tables: Vec<ComparedTable>,
    router: RowRouter,
    topics: Topics,
    selections: Vec<Selection>,
    /// The selected rows with their ids, if there are few.
    cache: Option<Vec<(Row, String)>>,
    /// The rows that a recovery or repair has to publish.
    to_publish: HashSet<RowId>,
    /// Those of them that are published after the others, one set after the other.
    deferred: Vec<HashSet<RowId>>,
    /// The OIDs of the tables whose commit timestamps must not order those rows, because they may be those of updates.
    updated_tables: HashSet<Oid>,
    /// How those rows are read to be published.
    ordered_read: OrderedRead,
}

/// Lists the connector's outbox tables to which an outbox event router applies.
pub(crate) async fn outbox_tables(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Vec<ComparedTable>, Failure> {
    listed_outbox_tables(Catalog::new(session), connector).await
}

/// [`outbox_tables`] from a `catalog` that may have a listing.
pub(crate) async fn listed_outbox_tables(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
) -> Result<Vec<ComparedTable>, Failure> {
    routed_tables(catalog, connector, RowFilters::Read).await
}

/// Lists the connector's outbox tables to which an outbox event router applies, with or without the
/// publication's row filters.
async fn routed_tables(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    row_filters: RowFilters,
) -> Result<Vec<ComparedTable>, Failure> {
    let router = |table: &TableName| Some(router_of(connector, table).ok()?.options);
    ComparedTable::read_all(catalog, connector, router, row_filters).await
}

/// Fails unless every table can be compared with Kafka.
fn check_tables(connector: &SourceConnector, tables: &[ComparedTable]) -> Result<(), Failure> {
    tables
        .iter()
        .try_for_each(|table| table.check(&connector.database.user, &connector.recovery))
}

fn no_table() -> Failure {
    Failure::config(
        "no table matches table.include.list and a router; logical messages cannot be verified",
    )
    .coded(LogCode::TableMissing)
}

impl Comparison {
    /// Opens a comparison of outbox rows with Kafka, in a new snapshot of the server of `session`.
    /// If `exported` is set, it imports a replication slot's snapshot instead, given by its name
    /// and WAL position.
    pub(crate) async fn open(
        session: &Session,
        connector: &SourceConnector,
        exported: Option<(&str, ResumePoint)>,
    ) -> Result<Self, Failure> {
        Self::open_with_header(session, connector, exported, id_header(connector)?).await
    }

    /// As [`Comparison::open`], for records that have their event id in `header`.
    async fn open_with_header(
        session: &Session,
        connector: &SourceConnector,
        exported: Option<(&str, ResumePoint)>,
        header: String,
    ) -> Result<Self, Failure> {
        let connector = Arc::new(connector.at(session.host()));
        let tables = outbox_tables(session, &connector).await?;
        check_tables(&connector, &tables)?;
        let at = exported.map_or(ResumePoint::slot_start(Lsn::MIN), |(_, at)| at);
        let reader = OutboxReader::open(&connector.database, exported.map(|(name, _)| name), at);
        let mut reader = reader.await?;
        // A recovery keeps its locks, so that no partition with rows of the gap is dropped under it.
        if exported.is_some() {
            reader.keep_locked(&tables).await?;
        } else {
            reader.yield_to_locks(session).await?;
        }
        Ok(Self {
            topics: Topics::open(&connector, header.clone(), reader.time_ms)?,
            router: RowRouter::new(session, &connector, header, reader),
            connector,
            tables,
            selections: Vec::new(),
            cache: None,
            to_publish: HashSet::new(),
            deferred: Vec::new(),
            updated_tables: HashSet::new(),
            ordered_read: OrderedRead::default(),
        })
    }

    /// Checks that the topics of the existing rows may be read, and returns their number.
    pub(crate) async fn check_topics(&mut self) -> Result<usize, Failure> {
        self.find_all_topics().await?;
        let names = self.router.topic_names();
        self.topics.partitions(names.to_vec()).await?;
        Ok(names.len())
    }

    /// Periodically logs how many rows and records have been read, including repeated reads, until
    /// the guard is dropped.
    pub(crate) fn log_progress(&self) -> DropGuard {
        progress::log_reading(
            Arc::clone(&self.router.progress),
            Arc::clone(&self.topics.progress),
        )
    }

    /// Describes for each outbox table which rows the last comparison selected, and which columns
    /// it used.
    pub(crate) fn summary(&self) -> Vec<TableSummary> {
        self.selections.iter().map(Selection::summary).collect()
    }

    /// A reader of the rows that the comparison has chosen to publish, each key's in order.
    pub(crate) async fn into_rows_to_publish(mut self) -> Result<OutboxReader, Failure> {
        self.select_rows_to_publish(self.ordered_read).await?;
        Ok(self.router.reader)
    }

    async fn select_rows_to_publish(&mut self, read: OrderedRead) -> Result<(), Failure> {
        let keys = match read {
            OrderedRead::ByInsert => KeyNumbers::new(),
            OrderedRead::ByVersion | OrderedRead::Preview => self.number_keys().await?,
        };
        self.router.reader.select_in_order(
            &self.selections,
            self.to_publish.clone(),
            &self.deferred,
            &self.updated_tables,
            &keys,
            read,
        );
        Ok(())
    }

    /// Finds the topics of all outbox rows, so that later scans of Kafka also cover those to which
    /// no selected row is routed.
    async fn find_all_topics(&mut self) -> Result<(), Failure> {
        let selections = self.in_every_table(&Condition::OnePerRoute);
        let mut has_poison = false;
        let reading = self.router.read(&selections, |row, _| {
            has_poison |= matches!(row.routed, Routed::Poison);
        });
        reading.await?;
        if !has_poison {
            return Ok(());
        }
        // A template can fail on the one row that stands for a routing value, and not on the others.
        let mut whole = self.in_every_table(&Condition::All);
        whole.retain(|one| one.table.columns.has_computed && !one.table.columns.route_is_computed);
        self.router.read(&whole, |_, _| {}).await
    }

    fn in_every_table(&self, condition: &Condition) -> Vec<Selection> {
        let selection = |table: &ComparedTable| Selection {
            table: Arc::new(table.clone()),
            conditions: vec![condition.clone()],
        };
        self.tables.iter().map(selection).collect()
    }

    /// Returns SQL conditions that select at least the rows of `table` written since `since_ms`.
    /// `None` if there is no time column, commit timestamp or stored transaction id to select them
    /// by.
    fn rows_since(
        &self,
        table: &ComparedTable,
        since_ms: i64,
        horizon: &Horizon,
    ) -> Option<Vec<Condition>> {
        if table.columns.time.is_some() {
            let zone_ms = MAX_ZONE_OFFSET_MS * i64::from(table.columns.time_is_local);
            let since_us = since_ms.saturating_sub(zone_ms).saturating_mul(1_000);
            return Some(vec![Condition::TimeFrom(since_us), Condition::NoTime]);
        }
        if self.router.reader.has_commit_times {
            let condition = Condition::CommitTimeFrom(since_ms.saturating_mul(1_000));
            return Some(vec![condition]);
        }
        let sample = horizon
            .samples
            .iter()
            .rfind(|sample| sample.time_ms <= since_ms)?;
        let is_usable = self.router.reader.is_recent_xid(sample.xmin);
        is_usable.then(|| vec![Condition::XidFrom(sample.xmin)])
    }

    /// Sets which rows of each outbox table the comparison reads from now on.
    fn select(&mut self, selections: Vec<Selection>) {
        self.selections = selections;
        self.cache = None;
        self.to_publish.clear();
        self.deferred.clear();
        self.updated_tables.clear();
        self.ordered_read = OrderedRead::default();
    }

    /// Passes each selected row and its event id to `visit`. [`RowForm::Brief`] is quicker, but
    /// yields only a row's fingerprint, topic, times and transaction id. Returns `false` if the
    /// rows must be read again with all their columns.
    async fn identify_rows(
        &mut self,
        form: RowForm,
        mut visit: impl FnMut(&Row, &str),
    ) -> Result<bool, Failure> {
        if form == RowForm::Brief && self.cache.is_none() {
            let visit = |row: &Row, id: &str, _: Option<&[u8]>| visit(row, id);
            return self
                .router
                .read_identified(&self.selections, form, visit)
                .await;
        }
        self.for_each_row(visit).await.map(|()| true)
    }

    async fn for_each_row(&mut self, mut visit: impl FnMut(&Row, &str)) -> Result<(), Failure> {
        if let Some(rows) = &self.cache {
            rows.iter().for_each(|(row, id)| visit(row, id));
            return Ok(());
        }
        let mut cache = Some(Vec::new());
        let reading = self.router.read(&self.selections, |row, id| {
            visit(row, id);
            match &mut cache {
                Some(rows) if rows.len() < CACHED_ROWS => rows.push((row.clone(), id.to_owned())),
                _ => cache = None,
            }
        });
        reading.await?;
        self.cache = cache;
        Ok(())
    }
}
