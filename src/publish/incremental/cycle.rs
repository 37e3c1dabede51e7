//! The state machine that takes a snapshot from its plan to its published chunks. No I/O, and nothing is stored.
//!
//! A job is planned once, and then each chunk is read, waits for the stream, and is published. These steps
//! overlap: the next chunk is read while one is published, and the tables can be listed while a chunk waits. So
//! the machine has three concurrent parts:
//!
//! | Part | From | Event | To |
//! |---|---|---|---|
//! | [`ReaderState`] | `Idle` | A command is sent | `Listing`, `Probing` or `WorkingOnJob` |
//! | | `WorkingOnJob` | The job ends, or moves to another partition | `Abandoned` |
//! | | `Listing`, `Probing`, `WorkingOnJob`, `Abandoned` | The answer arrives | `Idle`, or `BackingOff` before a retry |
//! | | `BackingOff` | The timer fires | `Idle` |
//! | [`JobState`] | `Unplanned` | The previous attempt could not publish a chunk in time | `Paused` |
//! | | `Paused` | The pause ends | `Unplanned` |
//! | | `Unplanned` | A plan arrives | `Planned` |
//! | | `Planned` | The job ends, is postponed, or needs a new plan | `Unplanned` |
//! | [`Publishing`] | `Stream` | Rows or tombstones are due between two transactions | `Chunk` or `Tombstones` |
//! | | `Chunk`, `Tombstones` | The producer has every record, or a row fails the job | `Stream` |

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::common::lsn::Lsn;
use crate::common::xid::Xid;
use crate::postgres::row::OwnedTuple;
use crate::source::incremental::{LatestKeys, Plan, Window};

/// Where a connector's incremental snapshots are in the cycle of listing tables, reading a chunk and publishing it.
pub(super) struct SnapshotCycle {
    pub(super) reader: ReaderState,
    pub(super) job: JobState,
    pub(super) publishing: Publishing,
    /// Whether the reader thread's next command must list the tables from the catalog.
    pub(super) must_list: bool,
    /// Whether the connector is shutting down, so that no further chunk may be published.
    pub(super) is_stopping: bool,
}

/// What the thread that runs the snapshot queries is doing. The thread has at most one command at a time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum ReaderState {
    Idle,
    /// A query must be retried, and the reader thread gets no command until the timer fires.
    BackingOff {
        until: Instant,
    },
    /// The reader thread is listing the tables from the catalog, for the requests that were waiting when it began.
    Listing(WaitingRequests),
    /// The reader thread is testing whether the table of a postponed snapshot can be read.
    Probing {
        began: Instant,
    },
    /// The reader thread is planning the first queued snapshot, or reading a chunk of it.
    WorkingOnJob {
        /// How many transactions the stream had delivered when the reader thread got its command.
        streamed: u64,
    },
    /// The reader thread is working on a snapshot that has ended or moved on, so its answer will be ignored.
    Abandoned,
}

/// How many snapshot requests, from the signal table and from clients, preceded a listing of the catalog.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct WaitingRequests {
    pub(super) signals: usize,
    pub(super) calls: usize,
}

/// Whether the first queued snapshot is ready to have its chunks read.
pub(super) enum JobState {
    /// No snapshot is queued, or the first one needs a plan for its queries.
    Unplanned,
    /// No snapshot is planned or read before `until`, so that the stream can catch up. Requests are still answered.
    Paused {
        until: Instant,
    },
    Planned(Box<PlannedJob>),
}

/// The in-memory state of the running snapshot, from the time that its queries are planned.
pub(super) struct PlannedJob {
    pub(super) plan: Arc<Plan>,
    /// The transactions that may have been writing to the table when its snapshot was planned. They must be visible to
    /// the query of the next chunk.
    pub(super) writers: Vec<Xid>,
    /// The sequence number of the first streamed transaction that is not yet known to be visible to queries.
    pub(super) unproven: u64,
    /// The chunk that is being read or awaits publication, with the changes that were streamed meanwhile.
    pub(super) window: Option<Window>,
    /// The channel that tells the snapshot's reader thread the newest keys of rows whose keys keep being updated. It is
    /// used after the scan has reached the table's end.
    pub(super) latest_keys: Option<watch::Sender<LatestKeys>>,
    /// Whether the pipeline has been given the columns of the snapshot's table.
    pub(super) is_bound: bool,
}

/// Which records the pipeline is passing to the Kafka producer.
pub(super) enum Publishing {
    Stream,
    Chunk(OutgoingChunk),
    /// The pipeline holds a batch of tombstones for the keys that a table had before its key changed.
    Tombstones,
}

/// The chunk of snapshot rows that is being passed to the Kafka producer.
pub(super) struct OutgoingChunk {
    pub(super) plan: Arc<Plan>,
    pub(super) rows: Vec<OwnedTuple>,
    /// The index from which the chunk's rows are published as deletes instead of reads.
    pub(super) first_delete: usize,
    /// How many of the chunk's rows the pipeline has taken.
    pub(super) taken: usize,
    pub(super) began: Instant,
    pub(super) lsn: Lsn,
    pub(super) last_commit: Lsn,
}

impl SnapshotCycle {
    pub(super) fn new() -> Self {
        Self {
            reader: ReaderState::Idle,
            job: JobState::Unplanned,
            publishing: Publishing::Stream,
            must_list: true,
            is_stopping: false,
        }
    }

    /// Returns when the reader thread's backoff ends, or without a backoff, when the pause of the snapshots ends.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match (&self.reader, &self.job) {
            (ReaderState::BackingOff { until }, _) | (_, JobState::Paused { until }) => {
                Some(*until)
            }
            _ => None,
        }
    }

    /// Ends the reader thread's backoff, even if it is not due, and ends the pause of the snapshots if that is due.
    pub(super) fn on_timer(&mut self, now: Instant) {
        if matches!(self.reader, ReaderState::BackingOff { .. }) {
            self.reader = ReaderState::Idle;
        }
        if matches!(self.job, JobState::Paused { until } if until <= now) {
            self.job = JobState::Unplanned;
        }
    }

    /// Makes the reader thread idle once it has answered, and returns what it was working on.
    pub(super) fn end_command(&mut self) -> ReaderState {
        std::mem::replace(&mut self.reader, ReaderState::Idle)
    }

    /// Delays the next command of the reader thread, which must be idle.
    pub(super) fn back_off(&mut self, delay: Duration) {
        let until = Instant::now() + delay;
        self.reader = ReaderState::BackingOff { until };
    }

    /// Pauses all snapshots. Call this only before the reader thread's first command.
    pub(super) fn pause(&mut self, duration: Duration) {
        let until = Instant::now() + duration;
        self.job = JobState::Paused { until };
    }

    /// Discards the running snapshot's plan and unpublished chunk, and any answer that is still due for them.
    pub(super) fn abandon_job(&mut self) {
        self.job.discard_plan();
        if matches!(self.reader, ReaderState::WorkingOnJob { .. }) {
            self.reader = ReaderState::Abandoned;
        }
    }
}

impl JobState {
    pub(super) fn is_paused(&self) -> bool {
        matches!(self, Self::Paused { .. })
    }

    pub(super) fn planned(&self) -> Option<&PlannedJob> {
        match self {
            Self::Planned(planned) => Some(planned.as_ref()),
            Self::Unplanned | Self::Paused { .. } => None,
        }
    }

    pub(super) fn planned_mut(&mut self) -> Option<&mut PlannedJob> {
        match self {
            Self::Planned(planned) => Some(planned.as_mut()),
            Self::Unplanned | Self::Paused { .. } => None,
        }
    }

    pub(super) fn latest_keys(&self) -> Option<&watch::Sender<LatestKeys>> {
        self.planned()?.latest_keys.as_ref()
    }

    /// Discards the running snapshot's plan and unpublished chunk. A pause of the snapshots continues.
    pub(super) fn discard_plan(&mut self) {
        if !self.is_paused() {
            *self = Self::Unplanned;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn a_pause_outlasts_a_backoff_and_the_end_of_a_job() {
        let mut cycle = SnapshotCycle::new();
        cycle.pause(HOUR);
        let pause_end = cycle.deadline().unwrap();
        cycle.back_off(2 * HOUR);
        cycle.abandon_job();
        assert!(cycle.deadline().unwrap() > pause_end);
        cycle.on_timer(Instant::now());
        assert_eq!(cycle.deadline(), Some(pause_end));
        cycle.on_timer(pause_end);
        assert_eq!(cycle.deadline(), None);
    }

    #[test]
    fn only_its_answer_frees_a_busy_reader() {
        let listing = ReaderState::Listing(WaitingRequests {
            signals: 1,
            calls: 2,
        });
        let working = ReaderState::WorkingOnJob { streamed: 7 };
        for (busy, answered) in [(listing, listing), (working, ReaderState::Abandoned)] {
            let mut cycle = SnapshotCycle::new();
            cycle.reader = busy;
            cycle.abandon_job();
            cycle.on_timer(Instant::now());
            assert_eq!(cycle.end_command(), answered);
            assert_eq!(cycle.reader, ReaderState::Idle);
        }
    }
}
