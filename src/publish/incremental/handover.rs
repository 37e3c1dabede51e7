//! What incremental snapshots carry across an automatic restart of the stream.
//!
//! A record that Kafka rejects fails the producer, which then cannot store that the snapshot has failed. Without a
//! handover, every restart would publish the same chunk, and neither the stream nor a stop request would get past it.
//!
//! So the restarted stream fails the snapshot. For that, no chunk is published before the offset lists its snapshot.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::hidden_key::HiddenProgress;
use super::jobs::Job;
use super::waits::{FailedStep, SavedWait};
use super::{IncrementalSnapshots, SnapshotCall};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure, Restart};
use crate::common::record::TableIndex;
use crate::observability::SnapshotPhase;
use crate::publish::requests::StreamRequest;
use crate::source::incremental::Wanted;

/// How long snapshots pause, while streaming continues, after a chunk's topic or schema was unavailable.
const PAUSE: Duration = Duration::from_secs(10);

/// Carries the failure of a snapshot chunk, and unapplied requests to stop a snapshot, across an automatic restart
/// of the stream. Clones share their state.
#[derive(Clone, Default)]
pub(in crate::publish) struct SnapshotHandover(Arc<Mutex<CarriedOver>>);

#[derive(Default)]
struct CarriedOver {
    /// The table and the row selection of the snapshot that published the last chunk. No chunk of another
    /// snapshot can be in flight.
    job: Option<(String, Wanted)>,
    setback: Option<Setback>,
    /// The requests to stop a snapshot that were still waiting when the stream ended.
    stops: Vec<SnapshotCall>,
    waits: Vec<SavedWait>,
    hidden_progress: HiddenProgress,
}

/// How the last snapshot chunk made the stream restart: a row was rejected for good, or could not be published yet.
enum Setback {
    Rejected(Diagnostic),
    Delayed(Diagnostic),
}

impl SnapshotHandover {
    pub(super) fn begin_chunk(&self, job: &Job) {
        self.0.lock().job = Some((job.table.clone(), job.wanted.clone()));
    }

    /// Records that the records in flight are tombstones, and belong to no snapshot. A rejected tombstone must not
    /// fail the snapshot that restores the rows which the other tombstones have deleted.
    pub(super) fn begin_tombstones(&self) {
        self.0.lock().job = None;
    }

    /// Examines the failure that has ended the stream. If a snapshot row was rejected, returns a retriable failure
    /// instead, so that only the snapshot fails and the connector continues.
    pub(in crate::publish) fn on_failure(&self, failure: Failure) -> Failure {
        let is_of_chunk = failure
            .origin()
            .is_some_and(|it| it.table == TableIndex::CHUNK);
        if !is_of_chunk || failure.restart().is_some() {
            return failure;
        }
        match failure.class() {
            Class::Poison | Class::Config => {
                let cause = failure.diagnostic().within("a row cannot be published");
                self.0.lock().setback = Some(Setback::Rejected(cause));
                Failure::retriable("publish a row of an incremental snapshot")
                    .caused_by(failure)
                    .restarting(Restart::Reread)
            }
            // Any other record that was sent and has failed is the victim of an outage.
            Class::Retriable if failure.topic().is_none() || failure.is_about_rights() => {
                self.0.lock().setback = Some(Setback::Delayed(failure.diagnostic()));
                failure
            }
            Class::Retriable | Class::Gap | Class::Internal => failure,
        }
    }
}

impl IncrementalSnapshots {
    /// After a restart of the stream, takes over the waits, the progress by a hidden key and the unapplied stop
    /// requests, and fails or pauses the snapshot whose chunk caused the restart.
    pub(super) fn take_over(&mut self) {
        let state = std::mem::take(&mut *self.handover.0.lock());
        self.hidden_progress = state.hidden_progress;
        self.hidden_progress.restore(&mut self.queue.work.jobs);
        for wait in state.waits {
            wait.restore(&mut self.queue.work.jobs);
        }
        let stops = state.stops.into_iter();
        self.calls
            .waiting
            .extend(stops.filter(|(_, reply)| !reply.is_closed()));
        let Some(((table, wanted), setback)) = state.job.zip(state.setback) else {
            return;
        };
        let Some(id) = self.queue.work.jobs.find(&table, &wanted) else {
            return;
        };
        match setback {
            Setback::Rejected(cause) => self.queue.end(id, SnapshotPhase::Failed, Some(cause)),
            Setback::Delayed(cause) if self.queue.work.jobs.front_id() == Some(id) => {
                self.postpone(&Failure::of(Class::Retriable, cause), FailedStep::Publish);
                self.cycle.pause(PAUSE);
            }
            Setback::Delayed(_) => {}
        }
    }
}

impl Drop for IncrementalSnapshots {
    fn drop(&mut self) {
        self.flush_report();
        self.handover.0.lock().waits = self.waits.save(&self.queue.work.jobs);
        self.handover.0.lock().hidden_progress = std::mem::take(&mut self.hidden_progress);
        self.calls.incoming.close();
        let unread = std::iter::from_fn(|| self.calls.incoming.try_recv().ok());
        let unread = unread.filter_map(|call| match call {
            (StreamRequest::Snapshot(request), reply) => Some((request, reply)),
            _ => None,
        });
        let calls = self.calls.waiting.drain(..).chain(unread);
        self.handover.0.lock().stops = calls.filter(|(request, _)| request.is_stop).collect();
    }
}
