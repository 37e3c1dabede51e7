//! Corrects the stored position and timeline by what the evidence proves about this server. No I/O.
//!
//! A position only moves back, and never behind the slot's confirmed LSN, so no event is skipped.
//!
//! An heir's position is rewound to the slot's confirmed LSN, unless the server has its last commit. Any position
//! is rewound to a fork that lost only idle WAL. A matching later commit, or a slot that is confirmed up to the
//! position, overrides a fork.

use super::StartupFacts;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::internal::SourceConnector;
use crate::offset::{Gap, Policy, WalEvidence};

impl StartupFacts {
    /// Resolves a fork before the stored offset, if that needs no replay. Any other fork stays a gap.
    pub(super) fn resolve_fork(&mut self) {
        let Some((fork, confirmed)) = self.fork_and_confirmed() else {
            return;
        };
        if Some(confirmed) == self.offset() {
            // A stream from a replica follows its timelines, and this slot has served it up to the offset.
            self.set_timeline_of(confirmed.as_u64() - 1);
            return;
        }
        let has_partial = self.stored.as_ref().is_some_and(|it| it.partial.is_some());
        // A slot that was created after the promotion, as by Patroni, lacks the first new commits.
        if confirmed <= fork
            && !has_partial
            && let Some(evidence) = &mut self.wal_evidence
            && evidence.is_idle_from(fork)
        {
            evidence.at = fork.as_u64();
            self.rewind_to(fork);
        }
    }

    /// The evidence of the last commit alone, and the slot's confirmed LSN, if finding that commit on this
    /// server would prove that the stream has followed the fork.
    pub(super) fn commit_after_fork(
        &self,
        connector: &SourceConnector,
    ) -> Option<(WalEvidence, Lsn)> {
        let (fork, confirmed) = self.fork_and_confirmed()?;
        let (Some(Gap::TimelineForked(_)), _) = self.gap(&Policy::for_source(connector)).ok()?
        else {
            return None;
        };
        let mut evidence = self.wal_evidence.clone()?;
        let commit = evidence.seen.last?;
        evidence.at = commit.lsn + 1;
        evidence.seen.partial = None;
        let decodable = fork.max(confirmed).as_u64()..self.server.wal_position.as_u64();
        let is_synced = self.server.in_recovery && self.slot.as_ref()?.synced;
        let is_free = !self.is_slot_active() && !is_synced;
        (is_free && decodable.contains(&commit.lsn)).then_some((evidence, confirmed))
    }

    /// Takes note that the stream has read this server's WAL at `lsn`.
    pub(super) fn set_timeline_of(&mut self, lsn: u64) {
        let containing = self
            .past_timelines
            .iter()
            .find(|(_, end)| end.as_u64() > lsn);
        if let Some(identity) = self.stored.as_mut().and_then(|it| it.identity.as_mut()) {
            identity.timeline = containing.map_or(self.server.timeline, |(timeline, _)| *timeline);
        }
    }

    /// Lets an heir stream from the slot's confirmed LSN. For an offset that nothing ties to this server's
    /// WAL: a clone can have the same host name, and old offsets record none.
    pub(super) fn distrust_inherited_position(&mut self, connector: &SourceConnector) {
        if self.inheritance.predecessor.is_some()
            && let Some(confirmed) = self.usable_slot(connector).and_then(|slot| slot.confirmed)
            && Some(confirmed) < self.offset()
        {
            self.wal_evidence = None;
            self.rewind_to(confirmed);
        }
    }

    /// Where the offset's timeline has ended, and the slot's confirmed LSN. `None` unless the offset is past
    /// that end, and the slot is intact.
    fn fork_and_confirmed(&self) -> Option<(Lsn, Lsn)> {
        let timeline = self.stored_in_this_database()?.identity.as_ref()?.timeline;
        let &(_, fork) = self
            .past_timelines
            .iter()
            .find(|(past, _)| *past == timeline)?;
        let confirmed = self
            .slot
            .as_ref()
            .filter(|slot| !slot.is_lost())?
            .confirmed?;
        (fork < self.offset()? && self.horizon.recovering.is_none()).then_some((fork, confirmed))
    }

    fn rewind_to(&mut self, lsn: Lsn) {
        if let Some(stored) = &mut self.stored {
            stored.position = Some(ResumePoint::restored(lsn, None));
            stored.partial = None;
        }
        self.horizon.rewind_to(lsn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offset::{
        CommitStamp, Decision, DecodingOptions, Partial, RecoveryMark, SeenCommits,
    };
    use crate::start::plan::tests::{connector, healthy, lsn};

    /// The offset is at 100, and its timeline has ended at 80.
    fn forked(confirmed: u64, since: u64, last: Option<u64>) -> StartupFacts {
        let mut facts = healthy(&connector(&[]));
        facts.server.timeline = 2;
        facts.past_timelines = vec![(1, lsn(80))];
        facts.slot.as_mut().unwrap().confirmed = Some(lsn(confirmed));
        facts.wal_evidence = Some(WalEvidence {
            at: 100,
            seen: SeenCommits {
                last: last.map(|lsn| CommitStamp { lsn, stamp: 1 }),
                ..SeenCommits::none_since(since)
            },
            options: DecodingOptions::default(),
        });
        facts
    }

    /// `None` for a stop.
    fn resumes_at(facts: &mut StartupFacts) -> Option<u64> {
        facts.resolve_fork();
        match facts.decide(&Policy::for_source(&connector(&[]))) {
            Decision::Resume { at, .. } => Some(at.lsn().as_u64()),
            Decision::Stop(_) => None,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_fork_is_passed_only_with_proof() {
        for (case, confirmed, since, last, expected) in [
            ("only idle WAL is lost", 40, 8, Some(72), Some(80)),
            ("everything is at the fork", 80, 80, None, Some(80)),
            ("a commit begins at the fork", 40, 8, Some(80), None),
            ("a snapshot after the fork", 40, 88, None, None),
            ("a recreated slot", 88, 8, Some(72), None),
            ("a recreated slot that is ahead", 104, 8, Some(72), None),
            ("the stream has followed", 100, 8, Some(88), Some(100)),
        ] {
            assert_eq!(
                resumes_at(&mut forked(confirmed, since, last)),
                expected,
                "{case}"
            );
        }
        let changes: [fn(&mut StartupFacts); 4] = [
            |it| it.wal_evidence = None,
            |it| it.slot = None,
            |it| it.horizon.recovering = Some(RecoveryMark::default()),
            |it| {
                it.stored.as_mut().unwrap().partial = Some(Partial {
                    xid: Some(7),
                    lsn: lsn(64),
                    events: None,
                });
            },
        ];
        for change in changes {
            let mut facts = forked(40, 8, Some(72));
            change(&mut facts);
            assert_eq!(resumes_at(&mut facts), None);
        }
    }

    #[test]
    fn a_matching_commit_overrides_only_the_forks_before_it() {
        let connector = connector(&[]);
        assert!(
            forked(88, 8, Some(72))
                .commit_after_fork(&connector)
                .is_none()
        );
        assert!(
            forked(96, 8, Some(88))
                .commit_after_fork(&connector)
                .is_none()
        );
        let mut facts = forked(40, 8, Some(88));
        facts.server.timeline = 3;
        facts.past_timelines.push((2, lsn(96)));
        assert!(facts.commit_after_fork(&connector).is_some());
        facts.set_timeline_of(88);
        assert_eq!(resumes_at(&mut facts), Some(96));
    }

    #[test]
    fn nothing_after_the_fork_still_counts_as_delivered() {
        let mut facts = forked(40, 8, Some(72));
        facts.horizon.recovered = vec![("public.t".to_owned(), 120)];
        facts.horizon.marked_below = Some(facts.horizon.samples[0].xmin);
        facts.resolve_fork();
        assert!(facts.horizon.samples.is_empty() && facts.horizon.marked_below.is_none());
        assert_eq!(facts.horizon.recovered[0].1, 80);
    }
}
