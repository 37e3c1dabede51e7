//! Publishes the tombstones of a table's old keys, between the request for its snapshot and the first chunk.
//!
//! A consumer may apply such a tombstone to a live row. So the offset has the snapshot before the first tombstone
//! is sent. The tombstones are not stored: after a restart the snapshot runs at once, and the table stays marked
//! for the old keys that are left.

use tokio::sync::oneshot;

use super::IncrementalSnapshots;
use super::cycle::Publishing;
use crate::common::error::Failure;
use crate::common::record::Record;
use crate::observability::MarkKind;
use crate::postgres::Session;
use crate::publish::commit::Backlog;
use crate::publish::pipeline::{EventSource, Exclusion, Pipeline};
use crate::publish::requests::SnapshotReceipt;
use crate::publish::stream::slot_reader::SlotReader;
use crate::source::Unfinished;
use crate::source::incremental::Wanted;
use crate::source::row::{Details, Event};
use crate::source::tables::{CapturedTable, CapturedTables, TableVersion};
use crate::verify::changes::OldKeyDeletion;

struct Call {
    request: OldKeyDeletion,
    reply: oneshot::Sender<SnapshotReceipt>,
    /// Whether a listing of the catalog began after the request arrived, and so sees every earlier schema change.
    precedes_listing: bool,
}

/// The waiting and running requests to publish tombstones for the keys that a table had before its key changed.
#[derive(Default)]
pub(super) struct OldKeyDeletions {
    calls: Vec<Call>,
    /// The request whose tombstones are being published. No snapshot chunk is read until it ends.
    running: Option<OldKeyDeletion>,
    batch: Vec<Record<'static>>,
    max_batch: usize,
}

impl OldKeyDeletions {
    pub(super) fn new(max_batch: usize) -> Self {
        Self {
            max_batch,
            ..Self::default()
        }
    }

    pub(super) fn add_request(
        &mut self,
        request: OldKeyDeletion,
        reply: oneshot::Sender<SnapshotReceipt>,
    ) {
        self.calls.push(Call {
            request,
            reply,
            precedes_listing: false,
        });
    }

    pub(super) fn begin_listing(&mut self) {
        self.calls.retain(|call| !call.reply.is_closed());
        for call in &mut self.calls {
            call.precedes_listing = true;
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn has_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Waits for the next batch of tombstones, once the previous batch was taken. An empty batch means that no more
    /// follow. Cancel-safe.
    pub(super) async fn next_batch(&mut self) -> Vec<Record<'static>> {
        match &mut self.running {
            Some(running) if self.batch.is_empty() => {
                let mut batch = Vec::new();
                running
                    .tombstones
                    .recv_many(&mut batch, self.max_batch)
                    .await;
                batch
            }
            _ => std::future::pending().await,
        }
    }
}

impl IncrementalSnapshots {
    /// After the catalog was listed, stops deleting old keys if a table has changed or its snapshot is no longer
    /// queued. Then accepts or rejects the waiting requests to delete old keys.
    pub(super) fn review_deletions(&mut self, captured: &CapturedTables) {
        let is_safe = |it: &TableVersion| {
            self.has_whole_job(it.oid) && self.unchanged_table(captured, it).is_some()
        };
        let running = self.deletions.running.as_ref();
        if running.is_some_and(|it| !it.tables.iter().all(is_safe)) {
            self.end_deletion();
        }
        let calls = Vec::from_iter(
            self.deletions
                .calls
                .extract_if(.., |it| it.precedes_listing),
        );
        for Call { request, reply, .. } in calls {
            let mut receipt = SnapshotReceipt::default();
            match self.begin_deletion(request, captured) {
                Ok(tables) => receipt.tables = tables,
                Err(cause) => receipt.refused.push(cause),
            }
            self.checkpoints.reply_once_stored(reply, receipt);
            self.checkpoints.store_before_publishing();
            self.store_marks();
        }
    }

    /// Returns the table of `version`, if its definition is still the one that `walpost verify` compared and a
    /// snapshot may read it.
    fn unchanged_table<'t>(
        &self,
        captured: &'t CapturedTables,
        version: &TableVersion,
    ) -> Option<&'t CapturedTable> {
        let table = captured
            .tables
            .iter()
            .find(|it| it.origin.oid == version.oid)?;
        let is_readable = table.chunk_key.is_ok() && !self.queue.withheld.contains(&version.oid);
        (is_readable && captured.version_of(table) == version.checksum).then_some(table)
    }

    /// Accepts a request to publish tombstones for old keys, and queues the snapshots that must follow them.
    /// Returns the names of the tables, or why the request is rejected.
    fn begin_deletion(
        &mut self,
        request: OldKeyDeletion,
        captured: &CapturedTables,
    ) -> Result<Vec<String>, String> {
        let mut tables = Vec::new();
        for version in &request.tables {
            let table = self.unchanged_table(captured, version);
            tables.push(table.ok_or("the table has changed since the comparison; try again")?);
        }
        let known = &self.queue.known;
        if !tables
            .iter()
            .any(|it| known.has_mark(it.origin.oid, MarkKind::OldKeys))
        {
            return Err("no change of its key is recorded".to_owned());
        }
        // Consumers would lack live rows for as long as that snapshot takes.
        if let Some(job) = self.queue.work.jobs.front() {
            return Err(format!(
                "the connector is taking a snapshot of {}; try again once it is complete",
                job.table
            ));
        }
        for table in &tables {
            self.queue.add(table, Wanted::All)?;
            self.queue
                .known
                .begin_deletion(table.origin.oid, request.has_several_partitions);
        }
        self.deletions.running = Some(request);
        Ok(tables.iter().map(|it| it.label.clone()).collect())
    }

    pub(super) fn on_tombstones(&mut self, batch: Vec<Record<'static>>) {
        if batch.is_empty() {
            self.end_deletion();
        } else {
            self.deletions.batch = batch;
        }
    }

    /// Stops publishing tombstones. The following snapshot waits for the next checkpoint, which is stored only
    /// after Kafka has acknowledged every tombstone that was sent.
    fn end_deletion(&mut self) {
        self.deletions.running = None;
        self.deletions.batch.clear();
        self.checkpoints.store_before_publishing();
    }

    pub(super) fn begin_tombstones(&mut self, pipeline: &mut Pipeline) {
        self.handover.begin_tombstones();
        pipeline.hold_tombstones(std::mem::take(&mut self.deletions.batch));
        self.cycle.publishing = Publishing::Tombstones;
    }

    pub(super) async fn publish_tombstones(
        &mut self,
        pipeline: &mut Pipeline,
        reader: &mut SlotReader<'_>,
        session: &Session,
    ) -> Result<(), Failure> {
        pipeline
            .read(&mut NoEvents { reader }, session, false)
            .await?;
        if !pipeline.is_holding_record() {
            self.cycle.publishing = Publishing::Stream;
            let at = pipeline.end_chunk(Backlog::None)?;
            self.checkpoint(at, self.connector.delivery.exactly_once.is_none());
        }
        Ok(())
    }
}

/// An event source without events. It keeps the replication connection alive while the pipeline enqueues a batch of
/// tombstones as one transaction.
struct NoEvents<'a, 'c> {
    reader: &'a mut SlotReader<'c>,
}

impl EventSource for NoEvents<'_, '_> {
    fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        Ok(None)
    }

    fn unfinished(&self) -> Unfinished {
        Unfinished {
            is_open: true,
            ..self.reader.unfinished()
        }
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
