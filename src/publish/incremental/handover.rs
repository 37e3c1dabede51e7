//! What the snapshots of a failed attempt pass on to the next one.
//!
//! A record that Kafka rejects fails the producer, which then cannot store that the snapshot has failed. Left
//! at that, each attempt would publish the same chunk, and neither the stream nor a stop would get past it.
//!
//! So the next attempt fails the snapshot, and no chunk is published before the offset has its job.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::queue::Job;
use super::{IncrementalSnapshots, SnapshotCall};
use crate::common::error::{Class, Failure, Restart};
use crate::common::record::TableIndex;
use crate::observability::{SnapshotPhase, StreamRequest};
use crate::source::incremental::Wanted;

/// How long the stream runs alone after a chunk has waited in vain for its topic or schema.
const PAUSE: Duration = Duration::from_secs(10);

/// Cheap to clone.
#[derive(Clone, Default)]
pub(in crate::publish) struct Handover(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The job of the last chunk, which is the only one that can be in flight.
    job: Option<(String, Wanted)>,
    setback: Option<Setback>,
    /// Requests to stop that were not applied.
    stops: Vec<SnapshotCall>,
}

/// Why the last chunk has ended its attempt.
enum Setback {
    Rejected(String),
    Delayed(String),
}

impl Handover {
    pub(super) fn begin_chunk(&self, job: &Job) {
        self.state().job = Some((job.table.clone(), job.wanted.clone()));
    }

    /// A rejected tombstone must not fail the snapshot that makes up for the others.
    pub(super) fn begin_tombstones(&self) {
        self.state().job = None;
    }

    /// Takes the failure that has ended an attempt. If a row of a chunk has caused it, the result does not
    /// stop the connector.
    pub(in crate::publish) fn on_failure(&self, failure: Failure) -> Failure {
        let is_of_chunk = failure
            .origin()
            .is_some_and(|it| it.table == TableIndex::CHUNK);
        if !is_of_chunk || failure.restart().is_some() {
            return failure;
        }
        match failure.class() {
            Class::Poison | Class::Config => {
                let cause = format!("a row cannot be published: {failure}");
                self.state().setback = Some(Setback::Rejected(cause));
                Failure::retriable("publish a row of an incremental snapshot")
                    .caused_by(failure)
                    .restarting(Restart::Reread)
            }
            // Any other record that was sent and has failed is the victim of an outage.
            Class::Retriable if failure.topic().is_none() || failure.is_about_rights() => {
                self.state().setback = Some(Setback::Delayed(failure.to_string()));
                failure
            }
            Class::Retriable | Class::Gap | Class::Internal => failure,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl IncrementalSnapshots {
    /// Applies what the previous attempt has left to the queue of the stored offset.
    pub(super) fn take_over(&mut self) {
        let state = std::mem::take(&mut *self.handover.state());
        let stops = state.stops.into_iter();
        self.calls
            .waiting
            .extend(stops.filter(|(_, reply)| !reply.is_closed()));
        let Some(((table, wanted), setback)) = state.job.zip(state.setback) else {
            return;
        };
        let mut jobs = self.queue.work.jobs.iter();
        let Some(index) = jobs.position(|it| it.table == table && it.wanted == wanted) else {
            return;
        };
        match setback {
            Setback::Rejected(cause) => self.queue.end(index, SnapshotPhase::Failed, Some(&cause)),
            Setback::Delayed(cause) if index == 0 => {
                self.postpone(&Failure::retriable(cause));
                self.cycle.pause(PAUSE);
            }
            Setback::Delayed(_) => {}
        }
    }
}

impl Drop for IncrementalSnapshots {
    fn drop(&mut self) {
        self.calls.incoming.close();
        let unread = std::iter::from_fn(|| self.calls.incoming.try_recv().ok());
        let unread = unread.filter_map(|call| match call {
            (StreamRequest::Snapshot(request), reply) => Some((request, reply)),
            _ => None,
        });
        let calls = self.calls.waiting.drain(..).chain(unread);
        self.handover.state().stops = calls.filter(|(request, _)| request.is_stop).collect();
    }
}
