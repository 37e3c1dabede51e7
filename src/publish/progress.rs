//! Tracks the LSN of each stage of a running stream, and enforces their order.

use std::collections::VecDeque;

use smallvec::SmallVec;

use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::observability::Stage;

/// The LSN of each stage: received ≥ delivered ≥ stored ≥ confirmed. None ever decreases.
#[derive(Debug)]
pub(super) struct StageProgress {
    received: Lsn,
    delivered: Lsn,
    stored: Lsn,
    confirmed: Lsn,
    /// One entry per batch with commits, kept until it is confirmed.
    commits: VecDeque<BatchMark>,
    /// The events that await their latency, each group with the end LSN of its batch.
    undelivered: VecDeque<(Lsn, CommitGroup)>,
    newest_commit_us: Option<i64>,
}

/// The Postgres transactions that ended in one batch. Times are in microseconds since the epoch.
#[derive(Debug, Default)]
pub(super) struct BatchCommits {
    oldest_us: Option<i64>,
    newest_us: Option<i64>,
    groups: SmallVec<CommitGroup, 8>,
}

/// The events of consecutive transactions that committed within [`GROUP_SPAN_US`] of the first one.
#[derive(Debug, Clone, Copy)]
struct CommitGroup {
    time_us: i64,
    events: u64,
}

/// The lowest bucket of the latency histogram. With it, frequent commits share one update of the histogram.
const GROUP_SPAN_US: u64 = 1_000;

impl BatchCommits {
    pub(super) fn add(&mut self, time_us: i64, events: u64) {
        self.oldest_us.get_or_insert(time_us);
        self.newest_us = Some(time_us);
        if let Some(group) = self.groups.last_mut()
            && group.time_us.abs_diff(time_us) < GROUP_SPAN_US
        {
            group.events += events;
        } else if events > 0 {
            self.groups.push(CommitGroup { time_us, events });
        }
    }
}

/// The data for the lag metrics of one batch.
#[derive(Debug)]
struct BatchMark {
    /// The end LSN of its last commit.
    end: Lsn,
    /// The time of its first commit.
    oldest_us: i64,
}

/// At this limit, new batches are merged into the newest entry. That can overstate the lag in
/// seconds slightly, but never understates it.
const MARKS_MAX: usize = 4096;

/// The same for undelivered groups and their latency. They then take 6 MB.
const GROUPS_MAX: usize = 1 << 18;

impl StageProgress {
    /// Starts every stage at `at`.
    pub(super) fn starting_at(at: Lsn) -> Self {
        Self {
            received: at,
            delivered: at,
            stored: at,
            confirmed: at,
            commits: VecDeque::new(),
            undelivered: VecDeque::new(),
            newest_commit_us: None,
        }
    }

    /// Advances the received LSN.
    pub(super) fn received(&mut self, lsn: Lsn) {
        self.received = self.received.max(lsn);
    }

    /// Records a batch that was read up to the resume LSN `end`, and its commits, if any.
    pub(super) fn add_batch(&mut self, end: Lsn, commits: &BatchCommits) {
        self.received(end);
        let Some(oldest_us) = commits.oldest_us else {
            return;
        };
        self.newest_commit_us = commits.newest_us;
        if self.commits.len() < MARKS_MAX {
            self.commits.push_back(BatchMark { end, oldest_us });
        } else if let Some(newest) = self.commits.back_mut() {
            newest.end = end;
        }
        for group in commits.groups.iter() {
            if self.undelivered.len() < GROUPS_MAX {
                self.undelivered.push_back((end, *group));
            } else if let Some((newest_end, newest)) = self.undelivered.back_mut() {
                *newest_end = end;
                newest.events += group.events;
            }
        }
    }

    /// Commit time of the newest transaction read.
    pub(super) fn newest_commit_us(&self) -> Option<i64> {
        self.newest_commit_us
    }

    /// Advances the delivered LSN. Fails if that would pass the received LSN.
    pub(super) fn delivered(&mut self, lsn: Lsn) -> Result<(), Failure> {
        self.advance(Stage::Delivered, lsn)
    }

    /// Takes the commit times of the events delivered since the last call, each with its number of events.
    pub(super) fn take_delivered(&mut self) -> impl Iterator<Item = (i64, u64)> {
        let count = self.groups_up_to(self.delivered);
        self.undelivered
            .drain(..count)
            .map(|(_, group)| (group.time_us, group.events))
    }

    fn groups_up_to(&self, lsn: Lsn) -> usize {
        self.undelivered.partition_point(|(end, _)| *end <= lsn)
    }

    /// Advances the stored LSN. Fails if that would pass the delivered LSN.
    pub(super) fn stored(&mut self, lsn: Lsn) -> Result<(), Failure> {
        self.advance(Stage::Stored, lsn)
    }

    /// Advances the confirmed LSN and drops the batches up to it. Fails if that would pass the
    /// stored LSN.
    pub(super) fn confirmed(&mut self, lsn: Lsn) -> Result<(), Failure> {
        self.advance(Stage::Confirmed, lsn)?;
        self.forget_commits(lsn);
        Ok(())
    }

    /// Drops the batches up to `lsn`, which then count as pending at no stage.
    pub(super) fn forget_commits(&mut self, lsn: Lsn) {
        while self.commits.front().is_some_and(|mark| mark.end <= lsn) {
            self.commits.pop_front();
        }
        let count = self.groups_up_to(lsn);
        self.undelivered.drain(..count);
    }

    pub(super) fn at(&self, stage: Stage) -> Lsn {
        match stage {
            Stage::Received => self.received,
            Stage::Delivered => self.delivered,
            Stage::Stored => self.stored,
            Stage::Confirmed => self.confirmed,
        }
    }

    /// Commit time, in microseconds since the epoch, of the oldest transaction read but not yet
    /// past `stage`; `None` when there is none.
    pub(super) fn oldest_pending_us(&self, stage: Stage) -> Option<i64> {
        let at = self.at(stage);
        let first = self.commits.partition_point(|mark| mark.end <= at);
        self.commits.get(first).map(|mark| mark.oldest_us)
    }

    /// Advances the LSN of `stage`. Fails if that would pass the preceding stage.
    fn advance(&mut self, stage: Stage, to: Lsn) -> Result<(), Failure> {
        let (now, before, bound) = match stage {
            Stage::Received => (&mut self.received, "server", to),
            Stage::Delivered => (&mut self.delivered, "received", self.received),
            Stage::Stored => (&mut self.stored, "delivered", self.delivered),
            Stage::Confirmed => (&mut self.confirmed, "stored", self.stored),
        };
        if to > bound {
            return Err(Failure::internal(format!(
                "cannot move the {stage:?} position to {to}, past the {before} position {bound}"
            )));
        }
        *now = to.max(*now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    fn lsn(raw: u64) -> Lsn {
        Lsn::new(raw).unwrap()
    }

    fn times(us: i64) -> BatchCommits {
        let mut commits = BatchCommits::default();
        commits.add(us, 1);
        commits
    }

    #[test]
    fn the_events_of_a_backlog_keep_their_own_commit_times() {
        let mut commits = BatchCommits::default();
        // A commit without events, two within a millisecond, a later one, and a clock that was set back.
        for (time_us, events) in [(0, 0), (5_000, 1), (5_900, 2), (60_000_000, 4), (7_000, 1)] {
            commits.add(time_us, events);
        }
        let mut progress = StageProgress::starting_at(lsn(10));
        progress.add_batch(lsn(20), &commits);
        assert_eq!(progress.oldest_pending_us(Stage::Delivered), Some(0));
        progress.delivered(lsn(20)).unwrap();
        let taken: Vec<_> = progress.take_delivered().collect();
        assert_eq!(taken, [(5_000, 3), (60_000_000, 4), (7_000, 1)]);
    }

    #[test]
    fn no_stage_overtakes_the_one_before() {
        let mut progress = StageProgress::starting_at(lsn(10));
        progress.received(lsn(20));
        assert!(progress.delivered(lsn(21)).is_err());
        progress.delivered(lsn(20)).unwrap();
        assert!(progress.confirmed(lsn(15)).is_err(), "not stored yet");
        progress.stored(lsn(15)).unwrap();
        progress.confirmed(lsn(15)).unwrap();
        assert_eq!(progress.at(Stage::Confirmed), lsn(15));
    }

    #[test]
    fn the_age_of_a_stage_is_that_of_its_oldest_pending_commit() {
        let mut progress = StageProgress::starting_at(lsn(10));
        progress.add_batch(lsn(20), &times(100));
        progress.add_batch(lsn(30), &times(200));
        assert_eq!(progress.oldest_pending_us(Stage::Delivered), Some(100));
        progress.delivered(lsn(20)).unwrap();
        assert_eq!(progress.oldest_pending_us(Stage::Delivered), Some(200));
        assert_eq!(progress.oldest_pending_us(Stage::Stored), Some(100));
        progress.delivered(lsn(30)).unwrap();
        progress.stored(lsn(30)).unwrap();
        progress.confirmed(lsn(30)).unwrap();
        assert_eq!(progress.oldest_pending_us(Stage::Confirmed), None);
        assert_eq!(progress.newest_commit_us(), Some(200));
        assert!(progress.commits.is_empty(), "nothing is kept for ever");
    }

    #[test]
    fn each_event_is_told_of_once_when_it_is_delivered() {
        let mut progress = StageProgress::starting_at(lsn(10));
        let taken = |progress: &mut StageProgress| progress.take_delivered().collect::<Vec<_>>();
        for n in 0..GROUPS_MAX as u64 + 10 {
            progress.add_batch(lsn(20 + n), &times(100));
        }
        assert_eq!(progress.undelivered.len(), GROUPS_MAX);
        assert_eq!(taken(&mut progress), []);
        progress.delivered(lsn(21)).unwrap();
        assert_eq!(taken(&mut progress), [(100, 1), (100, 1)]);
        assert_eq!(taken(&mut progress), []);
        progress.delivered(lsn(20 + GROUPS_MAX as u64 + 9)).unwrap();
        let rest: u64 = taken(&mut progress).iter().map(|(_, events)| events).sum();
        assert_eq!(rest, GROUPS_MAX as u64 + 8);
    }

    #[test]
    fn memory_for_what_is_pending_is_bounded() {
        let mut progress = StageProgress::starting_at(lsn(1));
        let count = MARKS_MAX as u64 + 10;
        for n in 1..=count {
            progress.add_batch(lsn(n * 10), &times(n as i64));
        }
        assert_eq!(progress.commits.len(), MARKS_MAX);
        progress.delivered(lsn(count * 10 - 1)).unwrap();
        let oldest = progress.oldest_pending_us(Stage::Delivered);
        assert_eq!(oldest, Some(MARKS_MAX as i64), "too old, never too young");
    }

    proptest::proptest! {
        #[test]
        fn any_interleaving_keeps_the_order(steps in proptest::collection::vec((0u8..4, 1u64..1000), 1..200)) {
            let mut progress = StageProgress::starting_at(lsn(1));
            for (stage, raw) in steps {
                let at = lsn(raw);
                let _refused_is_fine = match stage {
                    0 => { progress.received(at); Ok(()) }
                    1 => progress.delivered(at),
                    2 => progress.stored(at),
                    _ => progress.confirmed(at),
                };
                proptest::prop_assert!(progress.received >= progress.delivered);
                proptest::prop_assert!(progress.delivered >= progress.stored);
                proptest::prop_assert!(progress.stored >= progress.confirmed);
            }
        }
    }
}
