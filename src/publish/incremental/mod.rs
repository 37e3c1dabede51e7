//! Incremental snapshots of a running stream of change events.
//!
//! A thread runs the queries, so the stream never waits for one. `commands` talks to that
//! thread, `queue` has what is stored with the offset, `known` finds new tables, `events` joins chunks and
//! the stream, `published` records the tables for `verify`, and `handover` outlasts an attempt.
//! `migrations` marks the tables whose topics may be outdated, and `remedies` acts on those marks.
//! `old_keys` publishes the tombstones that precede the snapshot of a table whose key has changed.
//!
//! A request without a signal table goes through the process. A logical message would be a write, and any role
//! could send a condition.

mod checkpoints;
mod commands;
mod cycle;
mod events;
mod handover;
mod known;
mod migrations;
mod obsolete;
mod old_keys;
mod outcome;
mod published;
mod queue;
mod remedies;
mod rewrites;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;
use tracing::info;

use super::context::Context;
use super::drift;
use super::heartbeat::LastWarning;
use super::startup::Prepared;
use super::timer::Timer;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::record::Record;
use crate::comparison::recovery::Facts;
use crate::config::internal::SourceConnector;
use crate::config::{SnapshotMode, SnapshotRequest};
use crate::observability::{MarkedTable, SnapshotReceipt, StreamCall, StreamRequest, Telemetry};
use crate::offset::{OffsetStore, Ownership};
use crate::records::route_table;
use crate::source::LastListing;
use crate::source::incremental::{
    Answer, CapturedTable, CapturedTables, ChunkReader, captured_tables,
};
use checkpoints::Checkpoints;
use commands::ReaderThread;
use cycle::SnapshotCycle;
use events::StreamHistory;
pub(super) use handover::Handover;
pub(crate) use known::exclusion as snapshot_exclusion;
use known::{Known, exclusion};
use migrations::Listing;
use old_keys::Deletions;
pub(crate) use published::{PublishedTable, PublishedTables};
use queue::{Queue, Work, decode, encode};
use remedies::Remedies;

/// How many requests of clients may wait for the list of tables.
const MAX_CALLS: usize = 16;

type SnapshotCall = (SnapshotRequest, oneshot::Sender<SnapshotReceipt>);

/// How the stream starts.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Adoption {
    ExistingSlot,
    NewSlot,
    Snapshot,
}

/// Before the stream starts: records the published tables as those that need no incremental snapshot.
/// With an existing slot, an offset that names such tables stays as it is. Returns the tables that are not
/// recorded because they have lost a restriction. No snapshot may read them.
pub(super) async fn adopt_tables(
    ready: &Prepared,
    adoption: Adoption,
) -> Result<Vec<u32>, Failure> {
    let replaces = adoption != Adoption::ExistingSlot;
    let connector = &ready.connector;
    let log = ready.store.snapshots();
    if connector.change_events.is_none() || (!replaces && log.current().known.is_some()) {
        return Ok(Vec::new());
    }
    let tables = captured_tables(&ready.session, connector, route_table).await?;
    let before = decode::<Known>(log.current().known.as_deref());
    let earlier = before.as_ref().map(|it| it.listing_for(connector, &tables));
    let earlier = earlier.unwrap_or_default();
    let rules = &connector.routing.columns;
    let losses = tables.restrictions.losses(rules, &earlier);
    if replaces || !tables.tables.is_empty() {
        let mut known = Known::new(connector, &tables, &earlier, &losses);
        let before = before.as_ref();
        let mut published = before
            .and_then(|it| it.published.clone())
            .unwrap_or_default();
        let mut migrations = before.map(|it| it.migrations.clone()).unwrap_or_default();
        let listing = Listing {
            connector,
            captured: &tables,
            before,
            now: &known,
        };
        migrations.begin_listing();
        migrations.update(&listing, &mut published);
        // An initial snapshot is repeated until it is complete.
        for table in &tables.tables {
            if adoption == Adoption::Snapshot
                && known.has(table)
                && exclusion(connector, table).is_none()
            {
                migrations.begin_snapshot(table.origin.oid);
                migrations.complete_snapshot(table.origin.oid);
            }
        }
        known.migrations = migrations;
        known.published = Some(published);
        if let Some(wait) = ready.store.loaded_table_wait()
            && wait.system_id == ready.server.system_id
            && wait.database == ready.server.database
        {
            known.start_at(&wait);
            // No initial snapshot reads the tables that were created since the registration.
            if !ready.has_waited && connector.snapshot.mode == SnapshotMode::NoData {
                let newer = tables.tables.iter();
                let newer = newer.filter(|table| known.is_newer_than_connector(table));
                let newer = BTreeSet::from_iter(newer.map(|table| table.origin.oid));
                known.forget(&newer);
            }
        }
        log.set_known(encode(&known));
    }
    Ok(losses.iter().map(|loss| loss.sender).collect())
}

/// The tables that get an incremental snapshot if the initial one [leaves them out](forget_tables).
pub(super) async fn automatic_tables(ready: &Prepared) -> Result<HashSet<u32>, Failure> {
    let connector = &ready.connector;
    if connector.snapshot.mode == SnapshotMode::InitialOnly {
        return Ok(HashSet::new());
    }
    let mut tables = captured_tables(&ready.session, connector, route_table)
        .await?
        .tables;
    tables.retain(|it| it.refusal.is_none() && exclusion(connector, it).is_none());
    Ok(tables.iter().map(|it| it.origin.oid).collect())
}

/// Before the offset that ends the initial snapshot: records that it lacks the rows of these tables.
pub(super) fn forget_tables(store: &OffsetStore, unread: &BTreeSet<u32>) {
    let log = store.snapshots();
    if !unread.is_empty()
        && let Some(mut known) = decode::<Known>(log.current().known.as_deref())
    {
        known.forget(unread);
        log.set_known(encode(&known));
    }
}

/// Before the offset that ends the initial snapshot: marks the tables of the truncates that preceded it.
pub(super) fn mark_truncates(store: &OffsetStore, truncates: BTreeMap<u32, Lsn>) {
    let log = store.snapshots();
    if let Some(mut known) = decode::<Known>(log.current().known.as_deref()) {
        known.migrations.add_truncates(truncates);
        log.set_known(encode(&known));
    }
}

/// Completes the known tables of an earlier release. Call this after [`OffsetStore::recall`], before the catalog
/// replaces the stored names in `ownership`.
pub(super) fn upgrade_listing(store: &OffsetStore, ownership: &Ownership) {
    let log = store.snapshots();
    if let Some(known) = decode_upgraded(log.current().known.as_deref(), ownership) {
        log.set_known(encode(&known));
    }
}

fn decode_upgraded(known: Option<&str>, ownership: &Ownership) -> Option<Known> {
    let mut known = decode::<Known>(known)?;
    known.upgrade(&ownership.all());
    Some(known)
}

/// The tables, and what was hidden of each, as of the last offset.
pub(super) fn stored_listing(store: &OffsetStore) -> LastListing {
    let known = decode::<Known>(store.snapshots().current().known.as_deref());
    known.map_or_else(LastListing::default, |it| it.listing())
}

/// The same from an offset's list of known tables.
pub(crate) fn listing_in(facts: &Facts) -> LastListing {
    let known = decode_upgraded(facts.known_tables(), &facts.stored_tables());
    known.map_or_else(LastListing::default, |it| it.listing())
}

/// The tables that the connector has published, from an offset's list of known tables.
pub(crate) fn published_in(facts: &Facts) -> PublishedTables {
    let known = decode_upgraded(facts.known_tables(), &facts.stored_tables());
    known.and_then(|it| it.published).unwrap_or_default()
}

/// The marked tables of an offset, which has them under every `migration.strategy`.
pub(crate) fn marked_in(facts: &Facts) -> Vec<MarkedTable> {
    let Some(known) = decode::<Known>(facts.known_tables()) else {
        return Vec::new();
    };
    let published = known.published.unwrap_or_default();
    known.migrations.marked(&published).into_values().collect()
}

/// The OIDs of the tables that are marked for a changed key, or will be once the connector has listed them.
pub(crate) fn changed_keys_in(
    facts: &Facts,
    connector: &SourceConnector,
    captured: &CapturedTables,
) -> BTreeSet<u32> {
    let Some(before) = decode::<Known>(facts.known_tables()) else {
        return BTreeSet::new();
    };
    let now = Known::new(connector, captured, &before.listing(), &[]);
    let listing = Listing {
        connector,
        captured,
        before: Some(&before),
        now: &now,
    };
    let published = before.published.clone().unwrap_or_default();
    before
        .migrations
        .clone()
        .into_changed_keys(&listing, published)
}

/// Whether an offset's known tables, if it has any, were selected by the lists of `connector`.
pub(crate) fn has_same_lists(known: Option<&str>, connector: &SourceConnector) -> bool {
    decode::<Known>(known).is_none_or(|it| it.has_lists_of(connector))
}

/// The `schema.table` of each unfinished snapshot in an offset.
pub(crate) fn queued_tables(work: Option<&str>) -> Vec<String> {
    let jobs = decode::<Work>(work).unwrap_or_default().jobs;
    jobs.into_iter().map(|job| job.table).collect()
}

/// What [`IncrementalSnapshots::next_input`] has waited for.
pub(super) enum Input {
    Answer(Option<Result<Answer, Failure>>),
    Call(StreamCall),
    CatalogChange,
    Timer,
    /// The next tombstones of old keys; none after the last.
    Tombstones(Vec<Record<'static>>),
}

/// The captured tables as last listed from the catalog, and the notification that the catalog has changed.
struct CatalogWatch {
    changed: Arc<Notify>,
    /// The captured tables as last listed from the catalog; `None` before the first listing.
    listed: Option<Arc<CapturedTables>>,
    listing_warning: LastWarning,
}

impl CatalogWatch {
    fn tables(&self) -> &[CapturedTable] {
        self.listed.as_ref().map_or(&[][..], |it| &it.tables[..])
    }
}

/// The requests that clients have sent to the running connector, and that it has not applied yet.
struct ClientCalls {
    incoming: mpsc::Receiver<StreamCall>,
    /// The requests to start or stop a snapshot that wait for a listing of the catalog.
    waiting: Vec<SnapshotCall>,
}

/// Queues a connector's incremental snapshots, and publishes their chunks between the transactions of its stream.
pub(super) struct IncrementalSnapshots {
    connector: Arc<SourceConnector>,
    telemetry: Telemetry,
    store: Arc<OffsetStore>,
    queue: Queue,
    remedies: Remedies,
    deletions: Deletions,
    stream: StreamHistory,
    cycle: SnapshotCycle,
    handover: Handover,
    thread: ReaderThread,
    timer: Timer,
    catalog: CatalogWatch,
    calls: ClientCalls,
    checkpoints: Checkpoints,
}

impl IncrementalSnapshots {
    /// For a stream that starts at `at`; `None` unless it has change events.
    pub(super) fn start(
        context: &Context,
        store: &Arc<OffsetStore>,
        at: Lsn,
    ) -> Result<Option<Box<Self>>, Failure> {
        let connector = &context.connector;
        let Some(options) = &connector.change_events else {
            return Ok(None);
        };
        // A chunk must fit into one Kafka transaction.
        let exactly_once = connector.delivery.exactly_once.as_ref();
        let max_rows = exactly_once.and_then(|it| usize::try_from(it.max_records).ok());
        let max_rows = options
            .chunk_rows
            .min(max_rows.unwrap_or(usize::MAX))
            .max(1);
        let reader = ChunkReader::new(
            context.session_factory(),
            Arc::clone(connector),
            route_table,
            max_rows,
        );
        let (incoming, ended) = context.telemetry.accept_snapshots();
        store.snapshots().start_at(at);
        let mut snapshots = Self {
            connector: Arc::clone(connector),
            telemetry: context.telemetry.clone(),
            store: Arc::clone(store),
            queue: Queue::new(store.snapshots().current(), ended, at),
            remedies: Remedies::default(),
            deletions: Deletions::new(max_rows),
            stream: StreamHistory::new(at),
            cycle: SnapshotCycle::new(),
            handover: context.snapshot_handover.clone(),
            thread: ReaderThread::spawn(reader)?,
            timer: Timer::new(),
            catalog: CatalogWatch {
                changed: Arc::clone(&context.catalog_change),
                listed: None,
                listing_warning: LastWarning::default(),
            },
            calls: ClientCalls {
                incoming,
                waiting: Vec::new(),
            },
            checkpoints: Checkpoints::new(),
        };
        let unfinished = store
            .debezium_snapshots()
            .map(SnapshotRequest::from_debezium_offset);
        for request in unfinished.into_iter().flatten() {
            info!(
                table = request.tables.concat(),
                "starting Debezium's unfinished incremental snapshot over"
            );
            snapshots.queue.work.signals.push(request);
        }
        snapshots.take_over();
        snapshots.proceed(at);
        Ok(Some(Box::new(snapshots)))
    }

    /// Cancel-safe. The queue does not change while a chunk is being published.
    pub(super) async fn next_input(snapshots: &mut Option<Box<Self>>) -> Input {
        let Some(this) = snapshots.as_deref_mut().filter(|it| !it.is_publishing()) else {
            return std::future::pending().await;
        };
        let calls = this.calls.waiting.len() + this.remedies.comparisons.len();
        let deadlines = [this.cycle.deadline(), this.remedies.list_at];
        let deadline = deadlines.into_iter().flatten().min();
        tokio::select! {
            biased;
            answer = this.thread.answers.recv() => Input::Answer(answer),
            Some(call) = this.calls.incoming.recv(), if calls < MAX_CALLS => Input::Call(call),
            () = this.catalog.changed.notified() => Input::CatalogChange,
            () = this.timer.until(deadline) => Input::Timer,
            batch = this.deletions.next_batch() => Input::Tombstones(batch),
        }
    }

    /// `at` is the last resume point that was read.
    pub(super) fn on_input(&mut self, input: Input, at: Lsn) -> Result<(), Failure> {
        match input {
            Input::Answer(Some(answer)) => self.on_answer(answer),
            Input::Answer(None) => return Err(Failure::internal("the snapshot thread has ended")),
            Input::Call((StreamRequest::Snapshot(request), reply)) => {
                self.calls.waiting.push((request, reply));
            }
            Input::Call((StreamRequest::ClearDrift(id), reply)) => {
                let receipt = drift::clear(&self.store, &self.telemetry, id.as_deref());
                if id.is_none() {
                    self.queue.dismiss_all();
                }
                self.checkpoints.reply_once_stored(reply, receipt);
            }
            Input::Call((StreamRequest::DismissMarks(request), reply)) => {
                let receipt = self.dismiss_marks(&request);
                self.checkpoints.reply_once_stored(reply, receipt);
            }
            Input::Call((StreamRequest::Comparison(result), reply)) => {
                self.remedies.comparisons.push((result, reply));
                self.cycle.must_list = true;
            }
            Input::Call((StreamRequest::DeleteOldKeys(request), reply)) => {
                self.deletions.add_request(request, reply);
                self.cycle.must_list = true;
            }
            Input::Tombstones(batch) => self.on_tombstones(batch),
            Input::CatalogChange => self.cycle.must_list = true,
            Input::Timer => {
                let now = Instant::now();
                let due = self.remedies.list_at.take_if(|at| *at <= now);
                self.cycle.must_list |= due.is_some();
                self.cycle.on_timer(now);
            }
        }
        self.proceed(at);
        Ok(())
    }

    /// Reports what an offset has made durable.
    pub(super) fn on_progress(&mut self) {
        let stored = self.store.snapshots().stored();
        if stored > self.checkpoints.stored {
            self.queue.log_ends(self.checkpoints.stored, stored);
            self.checkpoints.stored = stored;
            self.report();
            self.checkpoints.send_due_replies();
        }
    }

    /// No further chunk is begun.
    pub(super) fn on_shutdown(&mut self) {
        self.cycle.is_stopping = true;
    }

    fn report(&self) {
        self.telemetry.marks(self.mark_status());
        self.telemetry
            .table_snapshots(self.queue.views(self.checkpoints.stored));
    }

    /// Records the queue as of the resume point `at`, and keeps the reader busy.
    fn proceed(&mut self, at: Lsn) {
        if self.queue.forget_unexplained_rewrites(at) {
            self.cycle.must_list = true;
            self.checkpoints.is_dirty = true;
        }
        if self.checkpoints.is_dirty {
            self.checkpoint(at, false);
        }
        if let Some(latest_keys) = self.cycle.job.latest_keys() {
            latest_keys.send_modify(|keys| keys.passed = Some(at));
        }
        self.send_next_command();
    }

    fn checkpoint(&mut self, at: Lsn, awaits_rows: bool) {
        let log = self.store.snapshots();
        let number = self
            .queue
            .checkpoint(|members| log.push(at, members, awaits_rows));
        self.checkpoints.on_taken(number);
        self.report();
    }

    fn has_requests(&self) -> bool {
        !self.calls.waiting.is_empty() || !self.queue.work.signals.is_empty()
    }
}
