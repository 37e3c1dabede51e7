//! Counts the tables and rows of the initial load. No I/O.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::common::table::Oid;
use crate::observability::{InitialLoad, SnapshotPhase};
use crate::publish::incremental::jobs::{Job, Jobs};
use crate::source::incremental::Wanted;

/// How many failed tables each offset lists. After more failures, snapshots of single tables cannot complete the load.
const MAX_UNLOADED: usize = 100;

/// The results of the initial load's jobs that have ended. The default value stands for no load.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::publish::incremental) struct LoadProgress {
    /// The offset keeps the progress until every table is loaded.
    is_unfinished: bool,
    tables_done: usize,
    tables_failed: usize,
    /// The OIDs of the first tables that have failed or were stopped.
    unloaded: BTreeSet<Oid>,
    /// Only then may its completion clear the possible loss, which could otherwise be about an earlier load's tables.
    #[serde(rename = "has_raised_doubt")]
    pub(super) has_raised_loss: bool,
    rows: u64,
    estimated_rows: Option<u64>,
    #[serde(skip)]
    has_new_failure: bool,
    #[serde(skip)]
    completion: Completion,
}

/// How far the present stream has got in storing that every table is loaded.
#[derive(Clone, Copy, Default, PartialEq)]
enum Completion {
    #[default]
    None,
    AwaitsCheckpoint,
    InCheckpoint(u64),
    Durable,
}

impl LoadProgress {
    pub(super) fn new(jobs: &Jobs) -> Self {
        // Autovacuum never analyzes a nearly empty table, so the sum must do without some tables.
        let initial = jobs.iter().filter(|it| it.is_initial);
        Self {
            is_unfinished: jobs.initial_count() > 0,
            estimated_rows: initial
                .filter_map(|it| it.estimated_rows)
                .reduce(u64::saturating_add),
            ..Self::default()
        }
    }

    pub(in crate::publish::incremental) fn needs_no_storage(&self) -> bool {
        !self.is_unfinished
    }

    /// Counts a job that has ended. Any snapshot of a whole table makes up for that table's failure.
    pub(in crate::publish::incremental) fn on_end(&mut self, job: &Job, state: SnapshotPhase) {
        if state == SnapshotPhase::Completed && job.wanted == Wanted::All {
            let had_failed = self.unloaded.remove(&job.oid);
            self.tables_failed = self.tables_failed.saturating_sub(usize::from(had_failed));
            if job.is_initial || had_failed {
                self.tables_done += 1;
                self.rows += job.scan.rows;
            }
        } else if job.is_initial {
            self.add_failure(job.oid);
        }
    }

    pub(super) fn add_failure(&mut self, oid: Oid) {
        self.has_new_failure = true;
        if self.unloaded.len() >= MAX_UNLOADED || self.unloaded.insert(oid) {
            self.tables_failed += 1;
        }
    }

    pub(super) fn take_new_failure(&mut self) -> bool {
        std::mem::take(&mut self.has_new_failure)
    }

    /// Forgets the failures of the tables that are gone, and returns whether there were any.
    pub(super) fn forget_failures_of(&mut self, is_gone: impl Fn(Oid) -> bool) -> bool {
        let gone = self.unloaded.extract_if(.., |oid| is_gone(*oid)).count();
        self.tables_failed = self.tables_failed.saturating_sub(gone);
        gone > 0
    }

    /// Forgets a load that has ended with failures.
    pub(super) fn dismiss(&mut self, jobs: &Jobs) {
        if self.has_failed(jobs) {
            *self = Self::default();
        }
    }

    fn has_failed(&self, jobs: &Jobs) -> bool {
        jobs.initial_count() == 0 && self.tables_failed > 0
    }

    /// Ends the load if every table is loaded. Call this before it is encoded.
    pub(in crate::publish::incremental) fn update(&mut self, jobs: &Jobs) {
        if self.is_unfinished && jobs.initial_count() == 0 && self.tables_failed == 0 {
            self.is_unfinished = false;
            self.completion = Completion::AwaitsCheckpoint;
        }
    }

    pub(in crate::publish::incremental) fn on_checkpoint(&mut self, number: u64) {
        if self.completion == Completion::AwaitsCheckpoint {
            self.completion = Completion::InCheckpoint(number);
        }
    }

    /// Returns whether the durable checkpoint `stored` is the first one that has the load's completion.
    pub(super) fn on_stored(&mut self, stored: u64) -> bool {
        let completes =
            matches!(self.completion, Completion::InCheckpoint(number) if number <= stored);
        if completes {
            self.completion = Completion::Durable;
        }
        completes
    }

    pub(in crate::publish::incremental) fn view(&self, jobs: &Jobs) -> Option<InitialLoad> {
        let state = match self.completion {
            Completion::None if !self.is_unfinished => return None,
            Completion::Durable => SnapshotPhase::Completed,
            _ if self.has_failed(jobs) => SnapshotPhase::Failed,
            _ => SnapshotPhase::Running,
        };
        let running = jobs.front().filter(|it| it.is_initial);
        Some(InitialLoad {
            state,
            tables: self.tables_done + self.tables_failed + jobs.initial_count(),
            tables_done: self.tables_done,
            tables_failed: self.tables_failed,
            rows: self.rows + running.map_or(0, |it| it.scan.rows),
            estimated_rows: self.estimated_rows,
        })
    }
}
