//! Reports the plan of the next start, and says where its events would come from.

use std::sync::Arc;

use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::error::{Failure, Restart};
use crate::common::lsn::Lsn;
use crate::common::text::counted;
use crate::config::{AutomaticRecovery, SourceConnector};
use crate::offset::{Gap, OffsetStore, Ownership, Partial};
use crate::postgres::Session;
use crate::publish::partitioning::verify_partitioner;
use crate::publish::{Recovered, late_tables_of, plan_with_probes};
use crate::source::{SlotHolder, UNIDENTIFIED_HOLDER, check_snapshot_and_partitions};
use crate::start::{
    Decision, Policy, Request, SlotAction, SlotFate, Start, StartupFacts, known_in,
};
use crate::verify::outbox::RowState;
use crate::verify::outbox::recovery::find_loss_of_snapshot;

const HAS_GAP: &str = "the slot has a gap to recover first";

/// A start that would not stop before its first event.
pub(crate) struct CheckedStart {
    pub(crate) facts: StartupFacts,
    /// The error says why its events cannot be read now.
    pub(crate) sources: Result<EventSources, Failure>,
}

/// Where a start finds the events that are already waiting.
#[derive(Clone, Copy, Default)]
pub(crate) struct EventSources {
    pub(crate) has_snapshot: bool,
    /// The LSN from which it reads the slot, and the delivered part of the first transaction.
    pub(crate) slot: Option<(Lsn, Option<Partial>)>,
}

impl EventSources {
    pub(crate) fn of(decision: &Decision, facts: &StartupFacts) -> Result<Self, Failure> {
        let (has_snapshot, slot) = match decision {
            Decision::Create { snapshot } => (*snapshot, None),
            Decision::SnapshotAgain {
                slot: SlotFate::Keep(from),
                ..
            } => (true, Some((*from, None))),
            Decision::SnapshotAgain { .. } => (true, None),
            Decision::Adopt { at } => (false, Some((at.lsn(), None))),
            Decision::Resume { at, partial, .. } => {
                // The server starts at the slot's confirmed LSN if that is later.
                let from = at.lsn().max(facts.confirmed().unwrap_or(Lsn::MIN));
                (false, Some((from, *partial)))
            }
            Decision::Done => (false, None),
            // A copy of the slot would spill every large transaction to the server's disk.
            Decision::Wait { .. } => {
                return Err(Failure::retriable(
                    "the slot is in use, and a running connector finds poison events itself",
                ));
            }
            Decision::Stop(_) => return Err(Failure::gap(HAS_GAP)),
        };
        Ok(Self { has_snapshot, slot })
    }
}

/// Reports what `run` would do now. `None` if it would stop.
pub(super) async fn check_plan(
    connector: &SourceConnector,
    session: &Session,
    facts: StartupFacts,
    checks: &mut Checks,
) -> Option<CheckedStart> {
    let mut decided = Box::pin(decide(connector, session, &facts, checks)).await;
    if let Err(refusal) = &decided
        && refusal.restart() == Some(Restart::WithoutRecovery)
    {
        if let Ok((Some(Gap::NoPublication), _)) = facts.gap(&Policy::of(connector)) {
            // The next recovery is judged by the last event that the connector has delivered by then.
            let warning = refusal.diagnostic().detail(
                "A start therefore delivers the events before the gap, and then tries the recovery again. It \
                 stops if that recovery is rejected too.",
            );
            checks.warn(Subject::Startup, warning);
            let sources = Err(Failure::gap(HAS_GAP));
            return Some(CheckedStart { facts, sources });
        }
        let warning = refusal.diagnostic().detail(
            "A recovery would skip the events that are still in the slot, so a start continues as with \
             offset.gap.strategy=stop.",
        );
        checks.warn(Subject::Startup, warning);
        let mut without_recovery = connector.clone();
        without_recovery.recovery.automatic = AutomaticRecovery::Never;
        decided = Box::pin(decide(&without_recovery, session, &facts, checks)).await;
    }
    match decided {
        Ok((outcome, sources)) => {
            checks.add(Subject::Startup, outcome);
            Some(CheckedStart { facts, sources })
        }
        Err(failure) => {
            checks.add(Subject::Startup, Outcome::Failed(failure));
            None
        }
    }
}

async fn decide(
    connector: &SourceConnector,
    session: &Session,
    facts: &StartupFacts,
    checks: &mut Checks,
) -> Result<(Outcome, Result<EventSources, Failure>), Failure> {
    let store = OffsetStore::detached(connector, &facts.lineage, Ownership::default());
    let known = known_in(facts);
    Box::pin(verify_partitioner(connector, store.topics(), &known)).await?;
    let late_tables = late_tables_of(facts, &Arc::new(connector.clone()));
    let request = Request::dry_run(connector, None);
    let plan = plan_with_probes(session, facts, &request, &late_tables).await?;
    let decision = match plan.start {
        Start::Decided(decision) => decision,
        Start::Recover(recovery) => {
            let reason = recovery.reason.clone();
            let recovered = recovery.dry_run(session, &late_tables).await?;
            let outcome = recovery_outcome(connector, &reason, &recovered)?;
            warn_of_loss(checks, recovered.possible_loss);
            let sources = EventSources::of(&facts.decide(&request.policy), facts);
            // The recovery takes the place of any snapshot.
            let sources = sources.map(|sources| EventSources {
                has_snapshot: false,
                ..sources
            });
            return Ok((outcome, sources));
        }
    };
    if let Decision::Create { snapshot: true } | Decision::SnapshotAgain { .. } = decision {
        check_snapshot_and_partitions(session, connector, known.detached()).await?;
    } else if let Some(loss) = plan
        .existing_rows_loss
        .or(facts.stored_existing_rows_loss())
    {
        checks.warn(Subject::Startup, loss.warning());
    }
    if let Some(gap) = &plan.snapshot_gap {
        let loss = Box::pin(find_loss_of_snapshot(session, connector, gap, None)).await?;
        warn_of_loss(checks, loss);
    }
    let sources = EventSources::of(&decision, facts);
    let text = match decision {
        Decision::Stop(failure) => return Err(failure),
        Decision::Create { snapshot } => {
            return Ok((Outcome::WouldCreateSlot { snapshot }, sources));
        }
        Decision::Adopt { at } => {
            format!("would stream from the slot's confirmed LSN, {}", at.lsn())
        }
        Decision::Resume { at, .. } => format!("would resume from {}", at.lsn()),
        Decision::Wait { holder } => {
            if let SlotHolder::Unidentified = SlotHolder::verify(session, connector).await? {
                checks.warn(Subject::Startup, UNIDENTIFIED_HOLDER);
            }
            format!("would wait as standby: the slot is in use by {holder}")
        }
        Decision::SnapshotAgain { reason, .. }
            if matches!(plan.slot, SlotAction::Supplement(_)) =>
        {
            format!("would take a snapshot: {reason}")
        }
        Decision::SnapshotAgain { reason, .. } => {
            format!("would start the snapshot again: {reason}")
        }
        Decision::Done => "nothing left to do in snapshot.mode=initial_only".to_owned(),
    };
    Ok((Outcome::Passed(text), sources))
}

fn warn_of_loss(checks: &mut Checks, reason: Option<String>) {
    if let Some(reason) = reason {
        let text = format!("a start would leave a possible loss in the status: {reason}");
        checks.warn(Subject::Startup, text);
    }
}

fn recovery_outcome(
    connector: &SourceConnector,
    reason: &str,
    recovered: &Recovered,
) -> Result<Outcome, Failure> {
    if let Some(id) = &recovered.report.poison_id
        && !connector.errors.tolerate
    {
        return Err(Failure::poison(format!(
            "{reason}; the recovery would stop at event {id:?}, which cannot be routed or which \
                     Kafka would reject"
        ))
        .detail(
            "Correct its row or the topic's limits, or set errors.tolerance=all and \
                     errors.deadletterqueue.topic.name.",
        ));
    }
    let rows = counted(recovered.report.count(RowState::Missing), "row", "rows");
    let text = format!("{reason}; would recover {rows}, then stream");
    Ok(Outcome::warning(text))
}
