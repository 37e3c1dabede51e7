//! The observers' tasks that run as long as a stream: the horizon's sampler, the verifier, and the requests
//! to clear its warnings.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use super::clearances::Clearances;
use super::verifier;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::kafka::WrittenEnds;
use crate::offset::OffsetStore;
use crate::postgres::Session;
use crate::publish::context::Context;
use crate::verify::outbox::horizon::{HorizonSampler, SamplerTask};

/// How long a clean stop reads on to reach a last sample of the horizon. By default, Postgres flushes
/// an asynchronous commit within 600 ms.
const LAST_SAMPLE_WAIT: Duration = Duration::from_millis(800);

/// It does not try if the sample is more than this many bytes of WAL ahead.
const LAST_SAMPLE_DISTANCE: u64 = 1 << 20;

/// The last sample that a clean stop waits for.
struct LastSample {
    /// `None` until it is taken.
    lsn: Option<Lsn>,
    deadline: Instant,
}

/// Dropping it ends the tasks.
pub(in crate::publish) struct ObserverTasks {
    sampler: SamplerTask,
    _verifier: DropGuard,
    verified: Arc<Notify>,
    clearances: Clearances,
    is_stopping: bool,
    last_sample: Option<LastSample>,
}

impl ObserverTasks {
    pub(in crate::publish) fn start(
        context: &Context,
        sampler: HorizonSampler,
        session: &Session,
        store: &Arc<OffsetStore>,
        ends: WrittenEnds,
    ) -> Self {
        let verified = Arc::default();
        Self {
            sampler: sampler.spawn(context.credential_source.clone(), session.clone(), ends),
            _verifier: verifier::start(context, session, Arc::clone(&verified)),
            verified,
            clearances: Clearances::accept(context, store),
            is_stopping: false,
            last_sample: None,
        }
    }

    /// Resolves when a task has made progress. An error ends the attempt. Cancel-safe.
    pub(in crate::publish) async fn changed(&mut self) -> Result<(), Failure> {
        let sampled = tokio::select! {
            sampled = self.sampler.next() => sampled?,
            () = self.verified.notified() => return Ok(()),
            Some(()) = self.clearances.serve() => return Ok(()),
        };
        match (sampled, &mut self.last_sample) {
            (Some(lsn), Some(sample)) => sample.lsn = Some(lsn),
            _ if self.is_stopping => self.last_sample = None,
            _ => self.sampler.late_tables.restart_if_found()?,
        }
        Ok(())
    }

    pub(in crate::publish) fn on_shutdown(&mut self, context: &Context) {
        self.is_stopping = true;
        if !context.control.is_paused() {
            self.sampler.sample_now();
            let wait = LAST_SAMPLE_WAIT.min(context.worker.shutdown_timeout / 5);
            self.last_sample = Some(LastSample {
                lsn: None,
                deadline: Instant::now() + wait,
            });
        }
    }

    /// During a shutdown: until when the stream should read on, given its resume LSN and received LSN.
    pub(in crate::publish) fn read_until(
        &mut self,
        reached: Option<Lsn>,
        received: Lsn,
    ) -> Option<Instant> {
        self.last_sample.take_if(|sample| {
            let is_reached_or_far =
                |lsn: Lsn| Some(lsn) <= reached || lsn.bytes_since(received) > LAST_SAMPLE_DISTANCE;
            sample.lsn.is_some_and(is_reached_or_far) || Instant::now() >= sample.deadline
        });
        self.last_sample.as_ref().map(|sample| sample.deadline)
    }
}
