//! Corrects the stored position and timeline by what the evidence proves about this server. No I/O.
//!
//! A position only moves back, and never behind the slot's confirmed LSN, so no event is skipped.
//!
//! A position is rewound to a fork that lost only idle WAL. A matching later commit, or a slot that is confirmed up
//! to the position, overrides a fork.

use super::StartupFacts;
use super::decision::{Policy, SlotFate};
use super::facts::Findings;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{Gap, WalEvidence};

/// The last step of [`StartupFacts::new`]. It also notes a gap that decoding the slot has shown.
pub(super) fn correct(
    mut facts: StartupFacts,
    connector: &SourceConnector,
    found: &Findings,
) -> StartupFacts {
    resolve_fork(&mut facts);
    if found.has_commit_after_fork
        && let Some(commit) = facts
            .wal_evidence
            .as_ref()
            .and_then(|evidence| evidence.seen.last)
    {
        set_timeline_of(&mut facts, commit.lsn);
        resolve_fork(&mut facts);
    }
    if found.is_wal_checked {
        compare_with_wal(&mut facts, connector, found);
    }
    if found.lacks_publication {
        facts.decoded_gap = Some(Gap::NoPublication);
    }
    facts
}

fn compare_with_wal(facts: &mut StartupFacts, connector: &SourceConnector, found: &Findings) {
    let Some((evidence, _)) = comparable_evidence(facts, connector) else {
        return;
    };
    match &found.replayed {
        Some(replayed) if !evidence.is_contradicted_by(&replayed.seen) => {
            if replayed.lacks_publication {
                // An undecodable change shows no restore, but it is a gap on either side of the offset.
                facts.decoded_gap = Some(Gap::NoPublication);
            }
        }
        // The server has other commits, or its WAL ends before that of the evidence.
        _ => facts.decoded_gap = Some(Gap::WalDiffers),
    }
}

/// Resolves a fork before the stored offset, if that needs no replay. Any other fork stays a gap.
fn resolve_fork(facts: &mut StartupFacts) {
    let Some((fork, confirmed)) = fork_and_confirmed(facts) else {
        return;
    };
    if Some(confirmed) == facts.offset() {
        // A stream from a replica follows its timelines, and this slot has served it up to the offset.
        set_timeline_of(facts, confirmed.as_u64() - 1);
        return;
    }
    let has_partial = facts
        .stored
        .as_ref()
        .is_some_and(|stored| stored.partial.is_some());
    // A slot that was created after the promotion, as by Patroni, lacks the first new commits.
    if confirmed <= fork
        && !has_partial
        && let Some(evidence) = &mut facts.wal_evidence
        && evidence.is_idle_from(fork)
    {
        evidence.at = fork.as_u64();
        rewind_to(facts, fork);
    }
}

/// The evidence of the last commit alone, and the slot's confirmed LSN, if finding that commit on this
/// server would prove that the stream has followed the fork.
pub(super) fn commit_after_fork(
    facts: &StartupFacts,
    connector: &SourceConnector,
) -> Option<(WalEvidence, Lsn)> {
    let (fork, confirmed) = fork_and_confirmed(facts)?;
    let (Some(Gap::TimelineForked(_)), _) = facts.gap(&Policy::of(connector)).ok()? else {
        return None;
    };
    let mut evidence = facts.wal_evidence.clone()?;
    let commit = evidence.seen.last?;
    evidence.at = commit.lsn + 1;
    evidence.seen.partial = None;
    let decodable = fork.max(confirmed).as_u64()..facts.server.wal_position.as_u64();
    let is_synced = facts.server.in_recovery && facts.slot.as_ref()?.synced;
    let is_free = !facts.is_slot_active() && !is_synced;
    (is_free && decodable.contains(&commit.lsn)).then_some((evidence, confirmed))
}

/// Takes note that the stream has read this server's WAL at `lsn`.
fn set_timeline_of(facts: &mut StartupFacts, lsn: u64) {
    let containing = facts
        .past_timelines
        .iter()
        .find(|(_, end)| end.as_u64() > lsn);
    if let Some(identity) = facts
        .stored
        .as_mut()
        .and_then(|stored| stored.identity.as_mut())
    {
        identity.timeline = containing.map_or(facts.server.timeline, |(timeline, _)| *timeline);
    }
}

/// Where the offset's timeline has ended, and the slot's confirmed LSN. `None` unless the offset is past
/// that end, and the slot is intact.
fn fork_and_confirmed(facts: &StartupFacts) -> Option<(Lsn, Lsn)> {
    let timeline = facts.stored_in_this_database()?.identity.as_ref()?.timeline;
    let &(_, fork) = facts
        .past_timelines
        .iter()
        .find(|(past, _)| *past == timeline)?;
    let confirmed = facts
        .slot
        .as_ref()
        .filter(|slot| !slot.is_lost())?
        .confirmed?;
    (fork < facts.offset()? && facts.horizon.recovering.is_none()).then_some((fork, confirmed))
}

fn rewind_to(facts: &mut StartupFacts, lsn: Lsn) {
    if let Some(stored) = &mut facts.stored {
        stored.position = Some(ResumePoint::restored(lsn, None));
        stored.partial = None;
    }
    facts.horizon.rewind_to(lsn);
}

/// The evidence that later offsets continue, once it has been checked.
pub(crate) fn wal_evidence_to_keep(
    facts: &StartupFacts,
    connector: &SourceConnector,
) -> Option<WalEvidence> {
    let gap = facts.gap(&Policy::of(connector));
    let has_no_gap = matches!(gap, Ok((None, SlotFate::Keep(_))));
    applicable_wal_evidence(facts).filter(|_| has_no_gap)
}

/// The evidence and the slot's confirmed LSN, if a start would keep the slot and it can still decode
/// some of that WAL.
pub(super) fn comparable_evidence(
    facts: &StartupFacts,
    connector: &SourceConnector,
) -> Option<(WalEvidence, Lsn)> {
    if facts.is_slot_active() || connector.snapshot.mode == SnapshotMode::InitialOnly {
        return None;
    }
    let confirmed = facts.usable_slot(connector)?.confirmed?;
    let evidence = applicable_wal_evidence(facts)?;
    (!evidence.range(confirmed).is_empty()).then_some((evidence, confirmed))
}

/// The stored evidence, without a partly delivered transaction whose commit a standby has yet to
/// replay, or that a promotion has lost. The timeline decides about that transaction.
fn applicable_wal_evidence(facts: &StartupFacts) -> Option<WalEvidence> {
    let mut evidence = facts.wal_evidence.clone()?;
    let timeline = facts.stored.as_ref()?.identity.as_ref()?.timeline;
    let end = evidence.end();
    let is_lost = |(past, fork): &(u32, Lsn)| *past >= timeline && fork.as_u64() < end;
    let is_awaited = facts.server.in_recovery && facts.server.wal_position.as_u64() < end;
    if is_awaited || facts.past_timelines.iter().any(is_lost) {
        evidence.seen.partial = None;
    }
    Some(evidence)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offset::{CommitStamp, DecodingOptions, Partial, RecoveryMark, SeenCommits};
    use crate::start::Decision;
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
        resolve_fork(facts);
        match facts.decide(&Policy::of(&connector(&[]))) {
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
                    is_merged: false,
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
        assert!(commit_after_fork(&forked(88, 8, Some(72)), &connector).is_none());
        assert!(commit_after_fork(&forked(96, 8, Some(88)), &connector).is_none());
        let mut facts = forked(40, 8, Some(88));
        facts.server.timeline = 3;
        facts.past_timelines.push((2, lsn(96)));
        assert!(commit_after_fork(&facts, &connector).is_some());
        set_timeline_of(&mut facts, 88);
        assert_eq!(resumes_at(&mut facts), Some(96));
    }

    #[test]
    fn nothing_after_the_fork_still_counts_as_delivered() {
        let mut facts = forked(40, 8, Some(72));
        facts.horizon.recovered = vec![("public.t".to_owned(), 120)];
        facts.horizon.marked_below = Some(facts.horizon.samples[0].xmin);
        resolve_fork(&mut facts);
        assert!(facts.horizon.samples.is_empty() && facts.horizon.marked_below.is_none());
        assert_eq!(facts.horizon.recovered[0].1, 80);
    }
}
