//! Follows why snapshots are waiting, and for how long, which decides whether the status asks for attention.
//!
//! A wait lasts until there is evidence that its cause is gone. A postponed snapshot may not get its turn for hours,
//! so a probe reads one row of its table meanwhile, and publishes nothing. A missing topic shows only when a chunk
//! is published, so that wait ends once an offset with the chunk is stored.

use std::time::Duration;

use tokio::time::Instant;

use super::jobs::{Job, JobId, Jobs};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::redact::redact;
use crate::common::xid::Xid;
use crate::observability::{SnapshotPhase, TableSnapshot};
use crate::source::incremental::{Answer, Command, Wanted, is_transient};
use crate::source::tables::CapturedTable;

/// The shortest time between two probes that end no wait.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// No chunk is read during a probe, so a slow probe is followed by this multiple of its duration without one.
const PROBE_SPACING: u32 = 10;

/// The failure of a snapshot's last attempt.
#[derive(Clone)]
pub(super) struct JobObstacle {
    pub(super) cause: Diagnostic,
    pub(super) code: LogCode,
    /// When the first of the consecutive attempts failed.
    pub(super) since: Instant,
    pub(super) step: FailedStep,
}

#[derive(Clone)]
pub(super) enum FailedStep {
    /// A query, which had to see the transactions `writers`.
    Read {
        writers: Vec<Xid>,
    },
    Publish,
}

/// An obstacle with the table and the row selection of its snapshot, which outlast a restart of the stream.
#[derive(Clone)]
pub(super) struct SavedWait {
    table: String,
    wanted: Wanted,
    obstacle: JobObstacle,
}

impl SavedWait {
    fn of(job: &Job) -> Option<Self> {
        let obstacle = job.obstacle.clone()?;
        Some(Self {
            table: job.table.clone(),
            wanted: job.wanted.clone(),
            obstacle,
        })
    }

    pub(super) fn restore(self, jobs: &mut Jobs) {
        if let Some(id) = jobs.find(&self.table, &self.wanted) {
            jobs.set_obstacle(id, Some(self.obstacle));
        }
    }
}

/// A chunk in flight, whose snapshot could not publish its previous one.
struct RetriedChunk {
    wait: SavedWait,
    /// The checkpoint that follows the chunk, once the producer has all its rows.
    checkpoint: Option<u64>,
}

pub(super) struct Waits {
    next_probe: Instant,
    last_probed: Option<JobId>,
    retried: Option<RetriedChunk>,
}

impl Waits {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            next_probe: now + PROBE_INTERVAL,
            last_probed: None,
            retried: None,
        }
    }

    /// Returns a probe for the next postponed snapshot, if one is due while another snapshot runs.
    pub(super) fn due_probe(
        &mut self,
        jobs: &Jobs,
        tables: &[CapturedTable],
        now: Instant,
    ) -> Option<Command> {
        if now < self.next_probe || jobs.front()?.obstacle.is_some() {
            return None;
        }
        self.next_probe = now + PROBE_INTERVAL;
        let mut probes = jobs.select(|job| match &job.obstacle.as_ref()?.step {
            FailedStep::Read { writers } => Some(Command::Probe {
                table: job.current_table(tables),
                wanted: job.wanted.clone(),
                must_see: writers.clone(),
            }),
            FailedStep::Publish => None,
        });
        if probes.is_empty() {
            return None;
        }
        let next = probes
            .iter()
            .position(|(id, _)| Some(*id) > self.last_probed);
        let (id, probe) = probes.swap_remove(next.unwrap_or(0));
        self.last_probed = Some(id);
        Some(probe)
    }

    /// Applies the `answer` to the last probe. A permanent error ends the wait too, and fails the snapshot in its turn.
    pub(super) fn on_probe(
        &mut self,
        jobs: &mut Jobs,
        answer: &Result<Answer, Failure>,
        began: Instant,
        now: Instant,
    ) {
        let has_ended = match answer {
            Ok(answer) => matches!(answer, Answer::Readable),
            Err(failure) => !is_transient(failure),
        };
        if has_ended && let Some(id) = self.last_probed {
            jobs.set_obstacle(id, None);
            // One migration can postpone many tables.
            self.next_probe = now;
        } else {
            self.next_probe = now + PROBE_INTERVAL.max((now - began) * PROBE_SPACING);
        }
    }

    /// Call this when a chunk of `job` has been read, and is about to be published.
    pub(super) fn begin_chunk(&mut self, job: &mut Job) {
        if let Some(wait) = SavedWait::of(job)
            && matches!(wait.obstacle.step, FailedStep::Publish)
        {
            let checkpoint = None;
            self.retried = Some(RetriedChunk { wait, checkpoint });
        }
        job.obstacle = None;
    }

    pub(super) fn on_chunk_sent(&mut self, checkpoint: u64) {
        if let Some(retried) = &mut self.retried {
            retried.checkpoint.get_or_insert(checkpoint);
        }
    }

    /// `stored` is the number of the newest durable checkpoint.
    pub(super) fn on_stored(&mut self, stored: u64) {
        self.retried
            .take_if(|it| it.checkpoint.is_some_and(|number| number <= stored));
    }

    /// Shows a snapshot as waiting during its retry too, because each gap would restart an alert's delay.
    pub(super) fn show_retry(&self, views: &mut [TableSnapshot]) {
        let Some(RetriedChunk { wait, .. }) = &self.retried else {
            return;
        };
        for view in views {
            if view.table == wait.table && view.state == SnapshotPhase::Running {
                view.state = SnapshotPhase::Waiting;
                view.cause = Some(redact(&wait.obstacle.cause.to_string()).into_owned());
                view.cause_parts = Some(wait.obstacle.cause.clone());
                view.waiting_seconds = Some(wait.obstacle.since.elapsed().as_secs_f64());
            }
        }
    }

    /// Returns all waits for the next stream, because the offset does not store them.
    pub(super) fn save(&self, jobs: &Jobs) -> Vec<SavedWait> {
        let retried = self.retried.iter().map(|it| it.wait.clone());
        jobs.iter()
            .filter_map(SavedWait::of)
            .chain(retried)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::Oid;

    const READ: FailedStep = FailedStep::Read {
        writers: Vec::new(),
    };

    fn job(table: &str, step: Option<FailedStep>) -> Job {
        let mut job = Job::new(table.to_owned(), Oid(1), Wanted::All);
        job.obstacle = step.map(|step| JobObstacle {
            cause: "the attempt has failed".into(),
            code: LogCode::TransientError,
            since: Instant::now(),
            step,
        });
        job
    }

    #[test]
    fn postponed_snapshots_are_probed_in_turn_and_wait_until_their_cause_is_gone() {
        let mut jobs = Jobs::from(vec![
            job("running", None),
            job("locked", Some(READ)),
            job("without_topic", Some(FailedStep::Publish)),
            job("released", Some(READ)),
            job("invalid", Some(READ)),
        ]);
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut waits = Waits::new(start);
        for (began, ended, expected, answer) in [
            (10, 12, "locked", Err(Failure::retriable("lock timeout"))),
            (32, 32, "released", Ok(Answer::Readable)),
            (32, 32, "invalid", Err(Failure::config("no key"))),
            (32, 32, "locked", Ok(Answer::Outdated)),
            (42, 42, "locked", Err(Failure::retriable("lock timeout"))),
        ] {
            assert!(waits.due_probe(&jobs, &[], at(began - 1)).is_none());
            let probe = waits.due_probe(&jobs, &[], at(began));
            assert!(matches!(probe, Some(Command::Probe { table, .. }) if table == expected));
            waits.on_probe(&mut jobs, &answer, at(began), at(ended));
        }
        let waiting = Vec::from_iter(waits.save(&jobs).into_iter().map(|it| it.table));
        assert_eq!(waiting, ["locked", "without_topic"]);
    }

    #[test]
    fn a_wait_for_a_topic_outlasts_its_retry_until_the_chunk_is_stored() {
        let mut retried = job("orders", Some(FailedStep::Publish));
        let since = retried.obstacle.as_ref().unwrap().since;
        let mut waits = Waits::new(since);
        waits.begin_chunk(&mut retried);
        waits.on_chunk_sent(2);
        waits.on_chunk_sent(3);

        // The last chunk removes its job from the queue, and the next stream finds the job in the offset.
        let mut restarted = Jobs::from(vec![job("orders", None)]);
        for wait in waits.save(&Jobs::default()) {
            wait.restore(&mut restarted);
        }
        let restored = restarted.front().unwrap().obstacle.as_ref();
        assert_eq!(restored.map(|it| it.since), Some(since));

        for (stored, expected) in [(1, SnapshotPhase::Waiting), (2, SnapshotPhase::Running)] {
            waits.on_stored(stored);
            let mut views = [retried.view(SnapshotPhase::Running, None)];
            waits.show_retry(&mut views);
            assert_eq!(views[0].state, expected);
        }
    }
}
