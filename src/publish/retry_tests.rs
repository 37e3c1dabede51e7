use super::Next::{Fail, Restart as Again, Retry, Stop};
use super::Remedy::*;
use super::*;
use crate::common::record::{Origin, TableIndex};

const PLAIN: Situation<'static> = Situation {
    tolerates: false,
    dead_letter_topic: None,
    recovers_gaps: false,
    is_stopping: false,
    aborted: None,
    stored: None,
};
const SKIPS: Situation<'static> = Situation {
    tolerates: true,
    ..PLAIN
};
const HAS_DLQ: Situation<'static> = Situation {
    dead_letter_topic: Some("dlq"),
    ..SKIPS
};
const RECOVERS: Situation<'static> = Situation {
    recovers_gaps: true,
    ..PLAIN
};

const SLOT_TAKEN: Reason = Reason::Restart(Restart::SlotTaken);
const LARGE_BATCH: Reason = Reason::Restart(Restart::SmallerBatches);
const REREAD: Reason = Reason::Restart(Restart::Reread);

fn lsn(raw: u64) -> Lsn {
    Lsn::new(raw).unwrap()
}

fn poison(at: u64, id: &str, topic: Option<&str>) -> Reason {
    Reason::Poison(PoisonEvent {
        event: (lsn(at), Some(id.to_owned())),
        topic: topic.map(str::to_owned),
        error: Box::new(EventRejection {
            message: "no".into(),
            is_about_missing_key: false,
        }),
    })
}

fn rejected(at: u64, id: &str) -> Reason {
    poison(at, id, Some("t"))
}

fn gap(at: u64) -> Reason {
    Reason::ServerGap(Some(lsn(at)))
}

fn aborting(situation: Situation<'_>) -> Situation<'_> {
    let aborted = Some(Aborted {
        until: lsn(20),
        by_kafka: false,
    });
    Situation {
        aborted,
        ..situation
    }
}

#[test]
fn a_failure_has_one_reason() {
    let origin = Origin {
        lsn: lsn(7),
        table: TableIndex(0),
        committed_us: None,
    };
    let of_row = || Failure::poison("no").at(origin).of_event(Some("a".into()));
    let too_large = || Failure::retriable("no").restarting(Restart::SmallerBatches);
    for (failure, reason) in [
        (Failure::retriable("no"), Reason::Transient),
        (Failure::retriable("no").at(origin), Reason::Transient),
        (Failure::retriable("no").about_held_slot(), SLOT_TAKEN),
        (Failure::reread("no", "because"), REREAD),
        (too_large(), LARGE_BATCH),
        (of_row(), poison(7, "a", None)),
        (of_row().on_topic("t"), rejected(7, "a")),
        (of_row().followed_by(too_large()), LARGE_BATCH),
        (
            of_row().followed_by(Failure::reread("no", "because")),
            poison(7, "a", None),
        ),
        (Failure::poison("no"), Reason::NeedsOperator),
        (Failure::config("no").at(origin), Reason::NeedsOperator),
        (Failure::gap("no"), Reason::Fatal),
        (Failure::internal("no"), Reason::Fatal),
    ] {
        assert_eq!(Reason::of(&failure, None), reason, "{failure:?}");
    }
}

/// Each row is a series of failed attempts of one connector.
#[test]
fn each_series_of_failures_has_its_decisions() {
    let in_dlq = || poison(7, "a", Some("dlq"));
    #[rustfmt::skip]
    let series = [
        (PLAIN, vec![(Reason::Transient, Retry(None)), (Reason::Transient, Retry(None))]),
        (PLAIN, vec![(SLOT_TAKEN, Again(WaitForSlot)), (LARGE_BATCH, Again(SmallerBatches)), (REREAD, Again(Reread))]),
        (HAS_DLQ, vec![(Reason::NeedsOperator, Fail)]),
        (aborting(RECOVERS), vec![(Reason::Fatal, Fail)]),
        (PLAIN, vec![(poison(7, "a", None), Fail)]),
        (PLAIN, vec![(rejected(7, "a"), Again(StopBeforeEvent)), (rejected(6, "b"), Again(StopBeforeEvent)), (rejected(9, "a"), Fail)]),
        (SKIPS, vec![(rejected(7, "a"), Again(Skip)), (rejected(7, "b"), Again(Skip)), (rejected(7, "a"), Fail)]),
        (SKIPS, vec![(poison(7, "a", None), Again(Skip)), (rejected(9, "a"), Retry(Some(Skip)))]),
        (HAS_DLQ, vec![(rejected(7, "a"), Again(DeadLetter)), (rejected(9, "a"), Retry(Some(DeadLetter)))]),
        (HAS_DLQ, vec![(in_dlq(), Fail)]),
        (aborting(HAS_DLQ), vec![(in_dlq(), Again(CommitEarlier)), (in_dlq(), Fail)]),
        (aborting(PLAIN), vec![(poison(7, "a", None), Again(CommitEarlier)), (poison(7, "a", None), Fail)]),
        (aborting(PLAIN), vec![(Reason::NeedsOperator, Again(CommitEarlier)), (Reason::NeedsOperator, Fail)]),
        (PLAIN, vec![(gap(5), Fail)]),
        (RECOVERS, vec![(gap(5), Retry(None)), (gap(6), Retry(None)), (gap(6), Fail)]),
        (RECOVERS, vec![(Reason::ServerGap(None), Retry(None)), (Reason::ServerGap(None), Fail)]),
    ];
    for (row, (situation, attempts)) in series.into_iter().enumerate() {
        let mut plan = RetryPlan::default();
        for (attempt, (reason, next)) in attempts.into_iter().enumerate() {
            assert_eq!(
                decide(reason, &situation, &mut plan),
                next,
                "row {row}, attempt {attempt}"
            );
        }
    }
}

#[test]
fn the_plan_changes_only_as_the_reason_requires() {
    // Whether records are prechecked, the number of rejected events, and whether a commit is forced.
    for (situation, reason, expected) in [
        (PLAIN, Reason::Transient, (false, 0, true)),
        (PLAIN, REREAD, (false, 0, true)),
        (PLAIN, SLOT_TAKEN, (false, 0, false)),
        (PLAIN, LARGE_BATCH, (true, 0, false)),
        (PLAIN, rejected(7, "a"), (true, 1, false)),
        (PLAIN, poison(7, "a", None), (false, 0, true)),
        (SKIPS, rejected(7, "a"), (true, 1, false)),
        (HAS_DLQ, poison(7, "a", Some("dlq")), (true, 0, true)),
        (RECOVERS, gap(5), (false, 0, false)),
    ] {
        let mut plan = RetryPlan::default();
        decide(reason.clone(), &aborting(situation), &mut plan);
        let is_forced = plan.forced_commits.is_due_after(lsn(20));
        let found = (plan.precheck_records, plan.rejected_events.len(), is_forced);
        assert_eq!(found, expected, "{reason:?}");
    }
}

#[test]
fn a_shutdown_is_clean_if_the_connector_would_have_survived() {
    for (situation, reason, next) in [
        (PLAIN, Reason::Transient, Stop),
        (PLAIN, SLOT_TAKEN, Stop),
        (PLAIN, LARGE_BATCH, Stop),
        (PLAIN, REREAD, Stop),
        (PLAIN, rejected(7, "a"), Fail),
        (SKIPS, rejected(7, "a"), Stop),
        (SKIPS, poison(7, "a", None), Stop),
        (HAS_DLQ, rejected(7, "a"), Stop),
        (HAS_DLQ, poison(7, "a", Some("dlq")), Fail),
        (aborting(SKIPS), Reason::NeedsOperator, Fail),
        (RECOVERS, gap(5), Fail),
        (PLAIN, Reason::Fatal, Fail),
    ] {
        let stopping = Situation {
            is_stopping: true,
            ..situation
        };
        let found = decide(reason.clone(), &stopping, &mut RetryPlan::default());
        assert_eq!(found, next, "{reason:?}");
    }
}
