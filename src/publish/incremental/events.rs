//! Shows the stream's events to the snapshots, and puts each chunk between two of its transactions.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;
use tracing::info;

use super::IncrementalSnapshots;
use super::chunk_flow::SentChunk;
use super::cycle::{OutgoingChunk, Publishing};
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, Xid};
use crate::config::{Boundary, SnapshotRequest};
use crate::observability::SnapshotPhase;
use crate::postgres::Session;
use crate::publish::commit::Backlog;
use crate::publish::pipeline::{BatchEnd, EventSource, Exclusion, Pipeline};
use crate::publish::stream::slot_reader::SlotReader;
use crate::records::{fixed_change_topic, publishes_changes, route_table};
use crate::source::incremental::{Key, Publishable, RowChange, Scan, StreamedXids, Wanted};
use crate::source::row::{Change, Details, Event, Operation, Relation, SnapshotPlace, SnapshotRow};
use crate::source::{ResolvedTable, Source, Unfinished, is_change_table};

/// How many rows of the signal table may wait for their tables to be looked up. Waiting signals enlarge the offset.
const MAX_SIGNALS: usize = 1_000;
const MAX_SIGNAL_BYTES: usize = 256 << 10;

/// The producer sends nothing of an open batch. Batches of this size let Kafka work while the rest of a chunk is
/// converted.
const BATCH_ROWS: usize = 1_024;

/// What incremental snapshots remember of the replication stream's events.
pub(super) struct StreamHistory {
    pub(super) xids: StreamedXids,
    /// The OIDs of the tables that have had no change since their last Relation message. With
    /// `publish_via_partition_root`, Postgres also sends that message for partitions whose names no record has.
    described: BTreeSet<Oid>,
    pub(super) uncommitted: Uncommitted,
    last_commit: Lsn,
}

/// What the stream's open transaction changes in the snapshot queue once it commits.
#[derive(Default)]
pub(super) struct Uncommitted {
    signals: Vec<SnapshotRequest>,
    /// The running snapshot's progress, if the stream's open transaction has changed that progress.
    pub(super) scan: Option<Scan>,
}

impl StreamHistory {
    pub(super) fn new(start: Lsn) -> Self {
        Self {
            xids: StreamedXids::default(),
            described: BTreeSet::new(),
            uncommitted: Uncommitted::default(),
            last_commit: start,
        }
    }
}

impl IncrementalSnapshots {
    /// Whether a chunk of snapshot rows, or a batch of tombstones, is only partly passed to the Kafka producer.
    pub(in crate::publish) fn is_publishing(&self) -> bool {
        !matches!(self.cycle.publishing, Publishing::Stream)
    }

    /// Whether snapshot rows or tombstones can be published without waiting for more data from the replication stream.
    pub(in crate::publish) fn has_rows(&self, source: &Source) -> bool {
        self.is_publishing() || self.may_publish(source)
    }

    /// Whether a chunk or a batch of tombstones may be published at the stream's present position.
    ///
    /// Waiting requests go first, because they may stop the snapshot. The stored offset must list the snapshot, so
    /// that a restart can fail it if Kafka rejects a row.
    fn may_publish(&self, source: &Source) -> bool {
        let planned = self.cycle.job.planned();
        let closes_at = planned.and_then(|it| it.window.as_ref()?.closes_at());
        (self.deletions.has_batch() || closes_at.is_some_and(|lsn| source.has_passed(lsn)))
            && !source.in_transaction()
            && !self.cycle.is_stopping
            && !self.has_requests()
            && self.checkpoints.allow_publishing()
            && (self.may_overlap() || !self.has_rows_in_flight())
    }

    fn has_rows_in_flight(&self) -> bool {
        self.flow.has_chunk_in_flight() || self.store.snapshots().awaits_rows()
    }

    /// Whether the open Kafka transaction should wait for the running snapshot's next chunk. With a commit interval it
    /// does not, because the transaction's deadline could then split a chunk.
    fn backlog(&self) -> Backlog {
        let exactly_once = self.connector.delivery.exactly_once.as_ref();
        let is_polled = exactly_once.is_some_and(|it| it.boundary == Boundary::Poll);
        let has_next_chunk = self.cycle.job.planned().is_some_and(|it| it.is_bound);
        if is_polled && has_next_chunk && self.flow.favors_throughput(self.stream.xids.end()) {
            Backlog::Chunks
        } else {
            Backlog::None
        }
    }

    /// Whether the next chunk need not wait for the one in flight. Both must have the same plan, because a record that
    /// Kafka rejects does not name its snapshot.
    fn may_overlap(&self) -> bool {
        self.cycle.job.planned().is_some_and(|it| it.is_bound)
            && !self.deletions.has_batch()
            && self.flow.may_overlap(self.stream.xids.end())
    }

    /// Calls [`Pipeline::read`] with a snapshot chunk or a batch of tombstones if one is due, and otherwise with
    /// the events of the replication stream.
    pub(in crate::publish) async fn read(
        &mut self,
        pipeline: &mut Pipeline,
        reader: &mut SlotReader<'_>,
        (session, to_commit): (&Session, bool),
    ) -> Result<(), Failure> {
        if !self.is_publishing()
            && !pipeline.is_holding_record()
            && self.may_publish(&reader.source)
        {
            if self.deletions.has_batch() {
                self.begin_tombstones(pipeline);
            } else {
                let admitted = self.admit_chunk(pipeline)?;
                self.prepare_chunk();
                self.begin_chunk(pipeline, admitted.as_ref());
            }
        }
        if matches!(self.cycle.publishing, Publishing::Tombstones) {
            // Boxed, so that the stream's future stays small.
            return Box::pin(self.publish_tombstones(pipeline, reader, session)).await;
        }
        let Publishing::Chunk(chunk) = &mut self.cycle.publishing else {
            let mut events = ObservedStream {
                reader,
                snapshots: self,
            };
            let outcome = pipeline.read(&mut events, session, to_commit).await;
            self.record_causes(pipeline.take_causes());
            // Also after a failure, which is followed by a last offset.
            self.proceed(pipeline.resume_lsn().unwrap_or(Lsn::MIN));
            return outcome;
        };
        // Chunks can follow each other without a wait, and the runtime fires timers only while this task yields.
        tokio::task::yield_now().await;
        let rows = chunk.rows.len();
        let began = chunk.began;
        let batch_end = rows.min(chunk.taken + BATCH_ROWS);
        let mut batch = ChunkRows {
            reader,
            chunk,
            batch_end,
            time_us: self.store.source_time().greatest_us(),
        };
        let unpublished = pipeline.unpublished_events;
        let outcome = pipeline.read(&mut batch, session, false).await;
        if let Some(job) = self.queue.work.jobs.front_mut() {
            job.scan.skipped += pipeline.unpublished_events - unpublished;
        }
        match outcome {
            // Otherwise the connector could not run, and so the snapshot could not be stopped.
            Err(failure) if failure.class() == Class::Poison => {
                self.end_job(SnapshotPhase::Failed, Some(failure.diagnostic()));
            }
            Err(failure) => return Err(failure),
            Ok(()) if chunk.taken < rows || pipeline.is_holding_record() => {
                return Ok(());
            }
            Ok(()) => self.end_job_if_read(),
        }
        self.cycle.publishing = Publishing::Stream;
        let at = pipeline.end_chunk(self.backlog())?;
        // A Kafka transaction has the rows and the offset, or neither.
        let checkpoint = self.checkpoint(at, self.connector.delivery.exactly_once.is_none());
        self.waits.on_chunk_sent(checkpoint);
        self.flow.on_sent(SentChunk {
            rows,
            began,
            batches: pipeline.sender.producer.enqueued_batches(),
            checkpoint,
        });
        // No acknowledgement follows a chunk without records.
        self.on_acknowledged(&pipeline.sender.producer, false);
        self.send_next_command();
        Ok(())
    }

    fn end_job_if_read(&mut self) {
        let job = self.queue.work.jobs.front_mut();
        let Some(job) = job.filter(|job| job.scan.next_range().is_none()) else {
            return;
        };
        if let Some(group) = job.later_keys.pop_front() {
            job.oid = group.oid;
            job.scan.continue_with(group.keys);
            return self.cycle.abandon_job();
        }
        match job.scan.skipped {
            0 => self.end_job(SnapshotPhase::Completed, None),
            skipped => {
                let cause = format!(
                    "{skipped} of its rows could not be published, and were skipped (errors.tolerance=all); \
                     the log has the causes"
                );
                self.end_job(SnapshotPhase::Failed, Some(cause.into()));
            }
        }
    }

    /// Starts to publish the chunk that was read, unless it must be read again, and asks the reader thread for the
    /// next chunk. A plan that is not bound yet comes with its `admitted` table.
    fn begin_chunk(&mut self, pipeline: &mut Pipeline, admitted: Option<&ResolvedTable>) {
        if let (Some(planned), Some(job)) = (
            self.cycle.job.planned_mut(),
            self.queue.work.jobs.front_mut(),
        ) && let Some(window) = planned.window.take()
            && let Some(lsn) = window.closes_at()
            && let Some(Publishable {
                mut rows,
                mut deletes,
            }) = job.scan.advance(window)
        {
            self.waits.begin_chunk(job);
            // Only an operator may delete keys. The stream has the delete of a row that is gone since a comparison.
            if job.follows_migration {
                job.scan.deletes = 0;
                deletes.clear();
            }
            if let Wanted::Keys(terms) = &job.wanted
                && job.scan.deletes > terms.max_deletes
            {
                job.scan.rows -= rows.len() as u64;
                job.scan.deletes -= deletes.len() as u64;
                let cause = "more of its keys have no row than --max-deletes allows";
                return self.end_job(SnapshotPhase::Failed, Some(cause.into()));
            }
            let first_delete = rows.len();
            rows.extend(deletes.iter().map(|key| planned.plan.deleted_row(key)));
            planned.is_bound = true;
            if let Some(table) = admitted
                && let Err(failure) = pipeline.bind_chunks(&planned.plan.relation, table)
            {
                return self.end_job(SnapshotPhase::Failed, Some(failure.diagnostic()));
            }
            self.handover.begin_chunk(job);
            self.cycle.publishing = Publishing::Chunk(OutgoingChunk {
                plan: Arc::clone(&planned.plan),
                rows,
                first_delete,
                taken: 0,
                began: Instant::now(),
                lsn,
                last_commit: self.stream.last_commit,
            });
        }
        self.send_next_command();
    }

    fn on_event(&mut self, event: &Event<'_>, details: &Details<'_>) {
        match event {
            Event::Skipped(event) => self.on_event(event, details),
            Event::Relation(relation) => _ = self.stream.described.insert(relation.oid),
            Event::Change(change) => {
                if self.stream.described.remove(&change.relation.oid) {
                    self.record_table(change);
                }
                let xid = change
                    .commit
                    .map_or(Xid::INVALID, |commit| Xid::new(commit.xid));
                self.stream.xids.add(xid);
                self.on_signal(change);
                self.on_change(xid, change, details);
                self.on_change_of_sibling(change);
                if matches!(change.operation, Operation::Truncate) {
                    let newest_oid = self
                        .catalog
                        .listed
                        .as_ref()
                        .map_or(Oid::INVALID, |listed| listed.newest_oid);
                    let rewrites = &mut self.queue.work.rewrites;
                    self.checkpoints.is_dirty |=
                        rewrites.add_truncate(change.relation.oid, newest_oid);
                    // Either consumers get the truncate, or it marks the table itself.
                    if self
                        .queue
                        .known
                        .doubts
                        .kept_rows
                        .insert(change.relation.oid)
                    {
                        self.store_marks();
                    }
                }
            }
            Event::Commit(point) => {
                self.stream.last_commit = point.lsn();
                let Uncommitted { signals, scan } = std::mem::take(&mut self.stream.uncommitted);
                self.checkpoints.is_dirty |= !signals.is_empty() || scan.is_some();
                self.queue.work.signals.extend(signals);
                if let (Some(scan), Some(job)) = (scan, self.queue.work.jobs.front_mut()) {
                    job.scan = scan;
                }
            }
            _ => {}
        }
    }

    /// Records the table and the columns of a streamed change for the offset. Listing the catalog alone would miss
    /// a partition that is created and dropped between two listings.
    fn record_table(&mut self, change: &Change<'_>) {
        let relation = change.relation;
        let name = relation.name.clone();
        let options = self.connector.change_events.as_ref();
        let signals = options.and_then(|it| it.signals.as_ref());
        let is_signal = signals.is_some_and(|it| it.is(&name));
        if !is_signal && is_change_table(&self.connector, route_table, &name) {
            self.checkpoints.is_dirty |= self.queue.add_streamed_table(relation.oid, name);
        }
        if publishes_changes(&self.connector, &relation.name) {
            self.record_layout(change);
        }
    }

    /// If `change` inserts into the signal table, keeps its snapshot request until the transaction commits. As in
    /// Debezium, the columns `id`, `type` and `data` are found by position.
    fn on_signal(&mut self, change: &Change<'_>) {
        let relation = change.relation;
        let options = self.connector.change_events.as_ref();
        let table = options.and_then(|it| it.signals.as_ref());
        if !matches!(change.operation, Operation::Insert { .. })
            || !table.is_some_and(|table| table.is(&relation.name))
        {
            return;
        }
        let [id, kind, data] = [0, 1, 2].map(|it| change.new_text(it).map(String::from_utf8_lossy));
        let waiting = self
            .queue
            .work
            .signals
            .iter()
            .chain(&self.stream.uncommitted.signals);
        let bytes: usize = waiting.clone().map(SnapshotRequest::size).sum();
        let request = match () {
            () if relation.columns.len() != 3 => {
                Err("the table must have the columns id, type and data".to_owned())
            }
            () if waiting.count() >= MAX_SIGNALS
                || bytes + data.as_deref().map_or(0, str::len) > MAX_SIGNAL_BYTES =>
            {
                Err("it is too large, or too many signals are waiting".to_owned())
            }
            () => {
                SnapshotRequest::from_signal(kind.as_deref().unwrap_or_default(), data.as_deref())
            }
        };
        match request {
            Ok(request) => self.stream.uncommitted.signals.extend(request),
            Err(cause) => warn!(
                LogCode::SignalIgnored,
                "ignoring the signal {:.100}: {cause}",
                id.unwrap_or_default()
            ),
        }
    }

    /// Makes the pending chunk be read again if `change` writes one of its keys to another table with the same
    /// topic. A new partition can get a row for a key that the chunk has found absent, and the chunk's delete must
    /// not follow that row's record.
    fn on_change_of_sibling(&mut self, change: &Change<'_>) {
        let (Some(planned), Some(job)) =
            (self.cycle.job.planned_mut(), self.queue.work.jobs.front())
        else {
            return;
        };
        let plan = &planned.plan;
        let relation = change.relation;
        if plan.tree.is_none() || relation.oid == plan.oid {
            return;
        }
        let text = |name: &String| {
            let position = relation.columns.iter().position(|it| it.name == *name)?;
            Some(String::from_utf8_lossy(change.new_text(position)?).into_owned())
        };
        let key: Option<Key> = plan.key.iter().map(text).collect();
        let topic = |it: &Relation| fixed_change_topic(&self.connector, &it.name);
        if key.is_some_and(|key| job.scan.awaits(&key))
            && topic(relation) == topic(&plan.relation)
            && let Some(window) = &mut planned.window
        {
            window.spoil();
        }
    }

    fn on_change(&mut self, xid: Xid, change: &Change<'_>, details: &Details<'_>) {
        let relation = change.relation;
        let job = self.queue.work.jobs.front_mut();
        let Some(job) = job.filter(|job| job.oid == relation.oid && !job.scan.key.is_empty())
        else {
            return;
        };
        let (old, new) = match change.operation {
            Operation::Insert { new } | Operation::Read { new } => (None, Some(new)),
            Operation::Update { old, new } => (old.or(Some(new)), Some(new)),
            Operation::Delete => (details.deleted, None),
            Operation::Truncate => (None, None),
        };
        let position = |name: &String| relation.columns.iter().position(|it| it.name == *name);
        let key: Option<Vec<usize>> = job.scan.key.iter().map(position).collect();
        let row = key.and_then(|key| RowChange::new(xid, &key, old, new));
        let scan = &job.scan;
        let uncommitted = &mut self.stream.uncommitted.scan;
        let row = row.filter(|row| {
            if !uncommitted.as_ref().unwrap_or(scan).is_affected_by(row) {
                return true;
            }
            if let Some(latest_keys) = self.cycle.job.latest_keys() {
                latest_keys.send_modify(|keys| keys.follow(row));
            }
            uncommitted
                .get_or_insert_with(|| scan.clone())
                .on_change(row)
        });
        // Without the key, or with too many keys, a row could escape the cursor.
        if row.is_none() {
            if job.scan.rows > 0 {
                info!(
                    table = job.table,
                    "the incremental snapshot starts over, because keys have changed"
                );
            }
            job.scan.restart();
            self.stream.uncommitted.scan = None;
            self.checkpoints.is_dirty = true;
        }
        if let Some(planned) = self.cycle.job.planned_mut()
            && let Some(window) = &mut planned.window
        {
            match row.filter(|_| planned.plan.fits(relation)) {
                Some(row) => window.on_change(row),
                None => window.spoil(),
            }
        }
    }
}

/// An event source that shows each event of the replication stream to the snapshots, and stops when a chunk is due.
struct ObservedStream<'a, 'c> {
    reader: &'a mut SlotReader<'c>,
    snapshots: &'a mut IncrementalSnapshots,
}

impl EventSource for ObservedStream<'_, '_> {
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        if self.snapshots.may_publish(&self.reader.source) {
            return Ok(None);
        }
        let next = self.reader.next_event()?;
        if let Some((event, details)) = &next {
            self.snapshots.on_event(event, details);
        }
        Ok(next)
    }

    fn unfinished(&self) -> Unfinished {
        self.reader.unfinished()
    }

    fn backlog(&self) -> Backlog {
        self.reader.backlog().max(self.snapshots.backlog())
    }

    fn on_batch_enqueued(&mut self, batch: BatchEnd) {
        self.reader.on_batch_enqueued(batch);
    }

    fn exclusion(&self) -> Exclusion {
        self.reader.exclusion()
    }

    async fn with_keepalive<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.reader.with_keepalive(work).await
    }
}

/// An event source that yields the rows of a snapshot chunk as one transaction.
struct ChunkRows<'a, 'c> {
    reader: &'a mut SlotReader<'c>,
    chunk: &'a mut OutgoingChunk,
    /// The index of the first row that is left to the next batch.
    batch_end: usize,
    /// The greatest published source time. The rows include every published change, and no later one.
    time_us: Option<i64>,
}

impl EventSource for ChunkRows<'_, '_> {
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        let chunk = &mut *self.chunk;
        let Some(row) = chunk.rows[..self.batch_end].get(chunk.taken) else {
            return Ok(None);
        };
        let deleted = (chunk.taken >= chunk.first_delete).then(|| row.as_tuple());
        chunk.taken += 1;
        let change = Change {
            relation: &chunk.plan.relation,
            operation: match deleted {
                Some(_) => Operation::Delete,
                None => Operation::Read {
                    new: row.as_tuple(),
                },
            },
            lsn: chunk.lsn,
            commit: None,
        };
        let details = Details {
            deleted,
            previous_commit: Some(chunk.last_commit),
            snapshot: Some(SnapshotRow {
                place: SnapshotPlace::Incremental,
                xid: FullXid::ZERO,
                time_us: self.time_us,
            }),
            ..Details::default()
        };
        Ok(Some((Event::Change(change), details)))
    }

    fn unfinished(&self) -> Unfinished {
        Unfinished {
            is_open: true,
            ..self.reader.unfinished()
        }
    }

    fn backlog(&self) -> Backlog {
        Backlog::Chunks
    }

    fn exclusion(&self) -> Exclusion {
        self.reader.exclusion()
    }

    async fn with_keepalive<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.reader.with_keepalive(work).await
    }
}
