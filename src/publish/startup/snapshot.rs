//! Publishes the rows that existed before the slot, read with its exported snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, interval};
use tracing::info;

use super::Prepared;
use crate::common::error::Failure;
use crate::common::foreign::release_free_memory;
use crate::common::log::{LogCode, progress, warn};
use crate::common::lsn::ResumePoint;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::mark::checked_tables;
use crate::observability::{SnapshotView, State};
use crate::offset::{OffsetStore, Partial, Stored};
use crate::postgres::{LockWait, Session};
use crate::publish::context::{Context, Learned};
use crate::publish::incremental::{
    automatic_tables, detached_partitions, forget_tables, plan_load, stored_listing,
};
use crate::publish::pipeline::{EventSource, OffsetProgress};
use crate::records::{fixed_change_topic, is_topic, may_supply_keys, route_table};
use crate::source::catalog::{Catalog, Table};
use crate::source::row::{Details, Event};
use crate::source::{
    ChangeSnapshot, ChangedTables, OutboxReader, SnapshotProgress, SnapshotReader, is_change_table,
};
use crate::start::StartupFacts;
use crate::verify::outbox::leave_out_slot_rows;

const LOG_INTERVAL: Duration = Duration::from_secs(10);
const METRICS_INTERVAL: Duration = Duration::from_millis(500);

/// Which rows a snapshot sees.
#[derive(Clone, Copy)]
pub(super) enum TableView<'a> {
    /// Those of the snapshot with this name, which a new slot has exported.
    Exported(&'a str),
    Current,
    /// The current rows, except those whose inserts the slot has.
    WithoutSlotRows,
}

/// Produces every existing row, waits for Kafka's acknowledgements and stores the slot's consistent
/// point, from which the stream continues without a gap. Returns `None` on a shutdown request; the
/// next start takes the snapshot again.
///
/// With exactly-once delivery, the rows and that offset are committed in one Kafka transaction if
/// they fit. The tables with the OIDs `withheld` are left out, and so are those of the initial load, which that
/// offset owes. `time_us` is the source time of change events.
pub(super) async fn take(
    context: &Context,
    learned: &mut Learned,
    ready: &mut Prepared,
    view: TableView<'_>,
    at: ResumePoint,
    time_us: Option<i64>,
    withheld: &[Oid],
) -> Result<Option<Stored>, Failure> {
    let connector = &effective_connector(&ready.session, &context.connector, &ready.facts).await?;
    report_state(context);
    let snapshot_name = match view {
        TableView::Exported(name) => Some(name),
        TableView::Current | TableView::WithoutSlotRows => None,
    };
    let mut rows = SnapshotReader::start_with(&ready.session, connector, snapshot_name, at).await?;
    if matches!(view, TableView::WithoutSlotRows) {
        Box::pin(leave_out_slot_rows(
            &ready.session,
            connector,
            &mut rows,
            at.lsn(),
        ))
        .await?;
    }
    rows.leave_out(&detached_partitions(&ready.store));
    let lost = Box::pin(tables_with_lost_rules(ready)).await?;
    forget_tables(&ready.store, &lost);
    let withheld = &Vec::from_iter(withheld.iter().copied().chain(lost));
    for table in rows.leave_out(withheld) {
        warn!(
            LogCode::TableWithheld,
            "the snapshot leaves out {table}, which has lost a rule, column list or row filter"
        );
    }
    let mut deferred = Vec::new();
    let taken = if connector.change_events.is_some() {
        let keyless = topics_of(
            connector,
            rows.tables().filter(|table| table.change_key().is_none()),
        );
        let mut topics = topics_of_rows(&ready.session, connector, &rows).await;
        // Such a topic is created at its first record, which shows whether the file supplies a key.
        topics.retain(|topic| !keyless.contains(topic));
        if !may_supply_keys(connector) {
            ready.pipeline.sender.producer.expect_keyless(keyless);
        }
        context.telemetry.snapshot_advanced();
        let creation = ready.pipeline.sender.expect_topics(topics);
        let stop = &context.control.stop;
        stop.run_until_cancelled(creation).await.transpose()?;
        context.telemetry.initial_load(None);
        let tables = Vec::from_iter(rows.tables());
        deferred = Box::pin(plan_load(ready, &tables, withheld)).await?;
        context.telemetry.snapshot_advanced();
        rows.leave_out(&deferred);
        Box::pin(rows.sort_outboxes(&ready.session, connector, route_table)).await?;
        let mut rows = Box::pin(ChangeRows::new(rows, connector, ready)).await?;
        rows.snapshot.time_us = time_us;
        rows.snapshot.is_continued = !deferred.is_empty();
        Box::pin(publish(context, learned, ready, &mut rows, (at, None))).await
    } else {
        Box::pin(rows.sort_outboxes(&ready.session, connector, route_table)).await?;
        publish(context, learned, ready, &mut rows, (at, None)).await
    };
    if matches!(taken, Ok(Some(_))) && deferred.is_empty() {
        context.telemetry.snapshot_completed();
    }
    taken
}

/// The OIDs of the tables that have lost a mask or filter since the offset listed them. That listing precedes the
/// slot, whose creation waits for running migrations. Call this after the snapshot has described its tables.
async fn tables_with_lost_rules(ready: &Prepared) -> Result<BTreeSet<Oid>, Failure> {
    let connector = &ready.connector;
    if connector.change_events.is_none() {
        return Ok(BTreeSet::new());
    }
    let session = Session::open(&connector.database, "snapshot catalog").await?;
    let listing = stored_listing(&ready.store);
    let losses = listing.losses(&session, connector, route_table).await?;
    Ok(losses.iter().map(|loss| loss.sender).collect())
}

/// The topics that a snapshot of change events will probably write to. A table without a page has no rows,
/// and gets no topic.
async fn topics_of_rows(
    session: &Session,
    connector: &SourceConnector,
    rows: &SnapshotReader,
) -> BTreeSet<String> {
    let parts = rows.tables().flat_map(Table::with_partitions);
    let storage = Catalog::new(session).storage(Vec::from_iter(parts.map(|it| it.oid)));
    // The sizes may be waiting for a migration, and each topic is prepared at its first record anyway.
    let storage = storage.await.unwrap_or_default();
    let has_pages = |part: &Table| storage.get(&part.oid).is_some_and(|it| it.bytes > 0);
    topics_of(
        connector,
        rows.tables()
            .filter(|table| table.with_partitions().any(has_pages)),
    )
}

fn topics_of<'t>(
    connector: &SourceConnector,
    tables: impl Iterator<Item = &'t Table>,
) -> BTreeSet<String> {
    tables
        .filter(|table| is_change_table(connector, route_table, &table.name))
        .filter_map(|table| fixed_change_topic(connector, &table.name))
        .filter(|topic| is_topic(topic))
        .collect()
}

/// The connector as the snapshot applies it. Tables without a configured statement get one that follows
/// `mark.unsent.condition`, and no table is left out after a wait.
pub(crate) async fn effective_connector(
    session: &Session,
    connector: &SourceConnector,
    facts: &StartupFacts,
) -> Result<SourceConnector, Failure> {
    let mut connector = if facts.has_waited {
        connector.for_new_tables()
    } else {
        connector.clone()
    };
    if connector.recovery.unsent_condition.is_some() {
        let wait = LockWait::within_query_timeout(session);
        for table in checked_tables(session, &connector, &wait).await? {
            let overrides = &mut connector.snapshot.select_overrides;
            let statement = table.select_unsent();
            overrides.entry(table.label).or_insert(statement);
        }
    }
    Ok(connector)
}

/// Rows that were read from tables.
pub(super) trait TableRows: EventSource {
    /// What logs call the operation.
    const NAME: &str;

    /// See [`SnapshotReader::fill`].
    async fn fill(&mut self) -> Result<(), Failure>;

    /// See [`SnapshotReader::ask`].
    async fn ask(&mut self) -> Result<bool, Failure>;

    fn progress(&self) -> SnapshotProgress;

    /// Whether the initial load reads further tables afterwards.
    fn is_continued(&self) -> bool {
        false
    }
}

/// As [`take`], for any rows. `end` is the offset to store, with the delivered part of the next
/// transaction.
pub(super) async fn publish(
    context: &Context,
    learned: &mut Learned,
    ready: &mut Prepared,
    rows: &mut impl TableRows,
    end: (ResumePoint, Option<Partial>),
) -> Result<Option<Stored>, Failure> {
    let taken = produce_rows(context, ready, rows, end).await;
    learned.kafka_authenticated |= ready.pipeline.sender.has_found_topic();
    if let Ok(Some(_)) = &taken {
        ready.pipeline.update_metrics();
    }
    context.telemetry.snapshot(None);
    ready.pipeline.sender.abort().await;
    release_free_memory();
    taken.map_err(|failure| ready.pipeline.with_table_name(failure))
}

/// Produces the rows of a snapshot or a recovery, and then stores the offset `at` from which the stream
/// continues. `None` on a shutdown request.
async fn produce_rows<R: TableRows>(
    context: &Context,
    ready: &mut Prepared,
    snapshot: &mut R,
    (at, partial): (ResumePoint, Option<Partial>),
) -> Result<Option<Stored>, Failure> {
    let pipeline = &mut ready.pipeline;
    let mut control = context.control.clone();
    report_state(context);
    let mut reporter = ProgressReporter::new(context, R::NAME);
    let mut ticks = interval(METRICS_INTERVAL);
    let mut unread = true;
    loop {
        // A continuous flow of rows would starve other tasks, including the session that holds the
        // setup lock.
        yield_now().await;
        pipeline.verify_slot(snapshot, &ready.session).await?;
        let reads = pipeline.has_room() && !control.is_paused();
        let holds = pipeline.is_holding_record();
        tokio::select! {
            biased;
            () = context.control.stop.cancelled() => {
                info!("shutdown requested during the {}; it will be taken again at the next start", R::NAME);
                return Ok(None);
            }
            () = control.pause_changed() => report_state(context),
            reached = pipeline.next_progress() => match reached? {
                Some(OffsetProgress::Delivered(_)) => {
                    // If the lock was lost, another instance may have replaced the slot.
                    if let Some(lock) = &ready.lock {
                        lock.check().await?;
                    }
                }
                Some(OffsetProgress::Stored(stored)) => {
                    reporter.log_end(&snapshot.progress(), snapshot.is_continued());
                    return Ok(Some(stored));
                }
                None => {}
            },
            _ = ticks.tick() => {
                reporter.report(&snapshot.progress());
                reporter.report_acknowledged(pipeline.sender.producer.acknowledged_records());
                pipeline.update_metrics();
            }
            () = std::future::ready(()), if reads && holds => {
                pipeline.read(snapshot, &ready.session, false).await?;
            }
            filled = snapshot.fill(), if unread && reads => {
                filled?;
                #[cfg(debug_assertions)]
                crate::common::pause::at("snapshot_batch").await;
                unread = snapshot.ask().await?;
                if unread {
                    pipeline.read(snapshot, &ready.session, false).await?;
                } else {
                    pipeline.end_snapshot(at, partial)?;
                }
            }
        }
    }
}

pub(super) fn report_state(context: &Context) {
    context.telemetry.state(if context.control.is_paused() {
        State::Paused
    } else {
        State::Snapshotting
    });
}

impl EventSource for SnapshotReader {
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        Ok(SnapshotReader::next_event(self)?.map(|event| (event, Details::default())))
    }
}

impl TableRows for SnapshotReader {
    const NAME: &str = "snapshot";

    async fn fill(&mut self) -> Result<(), Failure> {
        SnapshotReader::fill(self).await
    }

    async fn ask(&mut self) -> Result<bool, Failure> {
        SnapshotReader::ask(self).await
    }

    fn progress(&self) -> SnapshotProgress {
        SnapshotReader::progress(self)
    }
}

/// A snapshot of change events, whose offset records the tables that it has left out.
struct ChangeRows {
    snapshot: ChangeSnapshot,
    store: Arc<OffsetStore>,
}

impl ChangeRows {
    async fn new(
        reader: SnapshotReader,
        connector: &SourceConnector,
        ready: &Prepared,
    ) -> Result<Self, Failure> {
        let store = Arc::clone(&ready.store);
        let mut snapshot = ChangeSnapshot::new(reader).await?;
        snapshot.repeat_changed_tables(ChangedTables::new(
            connector.clone(),
            route_table,
            automatic_tables(ready).await?,
            stored_listing(&store),
        ));
        Ok(Self { snapshot, store })
    }
}

impl EventSource for ChangeRows {
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        self.snapshot.next_with_details()
    }
}

impl TableRows for ChangeRows {
    const NAME: &str = "snapshot";

    async fn fill(&mut self) -> Result<(), Failure> {
        self.snapshot.fill().await
    }

    async fn ask(&mut self) -> Result<bool, Failure> {
        let has_more = self.snapshot.ask().await?;
        forget_tables(&self.store, &self.snapshot.take_unread());
        Ok(has_more)
    }

    fn progress(&self) -> SnapshotProgress {
        self.snapshot.progress()
    }

    fn is_continued(&self) -> bool {
        self.snapshot.is_continued
    }
}

impl EventSource for OutboxReader {
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        Ok(OutboxReader::next_event(self)?.map(|event| (event, Details::default())))
    }
}

impl TableRows for OutboxReader {
    const NAME: &str = "recovery";

    async fn fill(&mut self) -> Result<(), Failure> {
        OutboxReader::fill(self).await
    }

    async fn ask(&mut self) -> Result<bool, Failure> {
        OutboxReader::ask(self).await
    }

    fn progress(&self) -> SnapshotProgress {
        OutboxReader::progress(self)
    }
}

/// Reports the snapshot's progress in the log and the metrics.
struct ProgressReporter<'c> {
    context: &'c Context,
    name: &'static str,
    began: Instant,
    last_logged: Instant,
    acknowledged: u64,
}

impl<'c> ProgressReporter<'c> {
    fn new(context: &'c Context, name: &'static str) -> Self {
        let began = Instant::now();
        Self {
            context,
            name,
            began,
            last_logged: began,
            acknowledged: 0,
        }
    }

    fn report(&mut self, progress: &SnapshotProgress) {
        let view = self.update_metrics(progress);
        if self.last_logged.elapsed() >= LOG_INTERVAL {
            self.last_logged = Instant::now();
            progress!(
                rows = view.rows,
                estimated_rows = view.estimated_rows,
                rows_per_second = view.rows_per_second as u64,
                "{} in progress",
                self.name
            );
        }
    }

    /// With exactly-once delivery, the metrics count records only at a commit, which can be minutes away.
    fn report_acknowledged(&mut self, records: u64) {
        if records > self.acknowledged {
            self.acknowledged = records;
            self.context.telemetry.snapshot_advanced();
        }
    }

    fn log_end(&self, progress: &SnapshotProgress, is_continued: bool) {
        let rows = self.update_metrics(progress).rows;
        let seconds = self.began.elapsed().as_secs();
        if is_continued {
            info!(rows, seconds, "the snapshot continues while streaming");
        } else {
            info!(rows, seconds, "{} complete", self.name);
        }
    }

    fn update_metrics(&self, progress: &SnapshotProgress) -> SnapshotView {
        let seconds = self.began.elapsed().as_secs_f64().max(0.001);
        let view = SnapshotView {
            rows: progress.rows,
            estimated_rows: progress.estimated_rows,
            tables_done: progress.tables_done,
            tables: progress.tables_total,
            rows_per_second: progress.rows as f64 / seconds,
        };
        self.context.telemetry.snapshot(Some(view));
        view
    }
}
