//! The first phase of a start: connects, and waits until the tables pass the preflight check.

use std::sync::Arc;

use super::decide::policy;
use super::table_wait;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::ResumePoint;
use crate::config::{AutomaticRecovery, OffsetStorage};
use crate::observability::Awaited;
use crate::offset::{Mode, OffsetStore, OwnTables, SlotFacts, SnapshotState, StoredOffset};
use crate::postgres::{ServerIdentity, Session};
use crate::producer::{BatchSize, probe_transport_at_start, producer_options};
use crate::publish::context::{Context, Learned};
use crate::publish::ownership;
use crate::publish::table_findings::verify_first_start;
use crate::source::{Catalog, Preflight, ReplicationSlot, SlotState};
use crate::start::{Decision, Policy, Purpose, Step, decide, gather, slot_facts};

/// The result of the wait.
pub(super) struct Opened {
    pub(super) session: Session,
    pub(super) preflight: Preflight,
    pub(super) store: OffsetStore,
}

/// Also pins the connector in `context` to the server that it has reached.
pub(super) async fn for_tables(
    context: &mut Context,
    learned: &mut Learned,
) -> Result<Opened, Failure> {
    context.refresh_credentials();
    if context.connector.recovery.reads_topics() || context.recover_once.is_some() {
        crate::records::id_header(&context.configured)?;
    }
    if !learned.has_streamed {
        crate::registry::verify_access(&context.configured.routing.converters).await?;
        let options = producer_options(&context.worker, &context.configured, BatchSize::default());
        Box::pin(probe_transport_at_start(
            &options,
            &learned.transport_fallback,
        ))
        .await?;
    }
    let session = Session::open(&context.configured.database, "setup").await?;
    // Pin all further connections of the attempt to this server.
    let mut pinned = context.configured.at(session.host());
    if std::mem::take(&mut learned.plan.skips_recovery) {
        pinned.recovery.automatic = AutomaticRecovery::Never;
    }
    context.connector = Arc::new(pinned);
    let context = &*context;
    Box::pin(table_wait::wait_if_needed(context, learned, &session)).await?;
    context.monitor.set_server(&context.connector);
    let (preflight, store) = loop {
        let checked = preflight_and_open_store(context, learned, &session).await;
        let found = checked.as_ref().map(|(preflight, _)| preflight);
        if !Box::pin(table_wait::wait_for_new_tables(context, &session, found)).await? {
            break checked?;
        }
    };
    // After a reconnect, events keep flowing, and marking reports the problem.
    if !learned.has_streamed {
        Box::pin(crate::mark::verify_tables(&session, &context.connector)).await?;
    }
    learned.dropped_tables = table_wait::DroppedTables::find(context, &preflight);
    Ok(Opened {
        session,
        preflight,
        store,
    })
}

/// Runs the preflight check and opens the offset store.
async fn preflight_and_open_store(
    context: &Context,
    learned: &mut Learned,
    session: &Session,
) -> Result<(Preflight, OffsetStore), Failure> {
    let connector = &context.connector;
    let has_streamed = learned.has_streamed;
    let checking = async {
        let mut preflight = ownership::preflight(
            session,
            &context.worker,
            connector,
            has_streamed,
            Some(&context.telemetry),
        )
        .await;
        // With a slot, an exit would delay the other tables, so such rows are poison instead.
        if preflight.as_ref().is_ok_and(|it| it.slot.is_none()) {
            preflight = verify_first_start(session, connector).await.and(preflight);
        }
        if let Err(failures) = &mut preflight
            && let Some(failure) = Box::pin(switch_to_missing_publication(context, session)).await
        {
            failures.insert(0, failure);
        }
        context.telemetry.awaits(Awaited::Offsets);
        preflight.map_err(combine_failures)
    };
    let opening = OffsetStore::open_or_create(&context.worker, connector);
    let (preflight, opened) = if has_streamed {
        tokio::try_join!(checking, async { Ok(opening.await) })?
    } else {
        // An invalid configuration must not create anything, not even the offsets topic.
        (checking.await?, opening.await)
    };
    let recovers = context.connector.recovery.recovers_gaps() || context.recover_once.is_some();
    let store = opened.map_err(|failure| {
        // A recovery can replace an invalidated slot once Kafka is back.
        let slot = preflight.slot.clone().filter(|_| !recovers);
        prefer_invalidation_error(
            failure,
            slot,
            &preflight.identity,
            &policy(context, learned),
            Mode::of(connector),
        )
    })?;
    if matches!(context.worker.offsets, OffsetStorage::Topic(_))
        && crate::kafka::authenticate_alike(&context.worker.client, &connector.delivery.producer)
    {
        learned.kafka_authenticated = true;
    }
    context.telemetry.awaits(Awaited::Postgres);
    Ok((preflight, store))
}

/// The preflight check only advises creating a missing publication, although the slot may need the previous
/// one. Its failures stand if this cannot be found out.
async fn switch_to_missing_publication(context: &Context, session: &Session) -> Option<Failure> {
    let connector = &context.connector;
    let publication = Catalog::new(session).publication(&connector.publication.name);
    let exists = publication.await.ok()?.is_some();
    let slot = ReplicationSlot::of(session, connector).state().await.ok()?;
    if exists || slot.is_none() {
        return None;
    }
    context.telemetry.awaits(Awaited::Offsets);
    let purpose = Purpose::Only(&[Step::PublicationSwitch]);
    let failure = gather(&context.worker, connector, session, purpose)
        .await
        .err()?;
    (failure.code() == LogCode::PublicationMismatch).then_some(failure)
}

/// Replaces an offset store `failure` with a gap error if the slot is invalidated. Kafka may be
/// unavailable for long, and an invalidation is permanent, so it is reported even without the
/// stored offset.
fn prefer_invalidation_error(
    failure: Failure,
    slot: Option<SlotState>,
    server: &ServerIdentity,
    policy: &Policy,
    mode: Mode,
) -> Failure {
    let Some(slot) = slot.map(slot_facts).filter(SlotFacts::is_invalidated) else {
        return failure;
    };
    // Only stored offsets are ever confirmed to the slot.
    let stored = slot.confirmed.map(|at| StoredOffset {
        position: Some(ResumePoint::slot_start(at)),
        partial: None,
        identity: None,
        snapshot: SnapshotState::None,
        tables: OwnTables::new(),
    });
    match decide(stored.as_ref(), Some(&slot), server, policy, mode) {
        Decision::Stop(gap) => gap.caused_by(failure),
        _ => failure,
    }
}

/// Combines failures into one, so that the operator sees all of them. The result has the first
/// class that is not retriable, because a retry helps only if it helps with all of them.
pub(crate) fn combine_failures(mut failures: Vec<Failure>) -> Failure {
    let about_access = failures
        .iter()
        .filter(|failure| failure.class() != Class::Retriable)
        .all(Failure::is_about_access);
    if failures.len() == 1
        && let Some(only) = failures.pop()
    {
        return only;
    }
    let class = failures
        .iter()
        .map(Failure::class)
        .find(|class| *class != Class::Retriable)
        .unwrap_or(Class::Retriable);
    let decisive = failures.iter().find(|failure| failure.class() == class);
    let code = decisive.map_or(class.code(), Failure::code);
    let mut combined = Diagnostic::new(format!("found {} problems", failures.len()));
    for (number, failure) in (1..).zip(&failures) {
        append_problem(&mut combined, number, failure.diagnostic());
    }
    let failure = Failure::of(class, combined).coded(code);
    if about_access {
        failure.about_access()
    } else {
        failure
    }
}

/// Appends the parts of `problem`. All steps follow all details, so its `number` connects the two.
fn append_problem(combined: &mut Diagnostic, number: usize, problem: Diagnostic) {
    *combined = std::mem::take(combined).caveat(problem.caveats());
    let summary = problem.summary.trim_end_matches('.');
    combined
        .details
        .push(format!("Problem {number}: {summary}."));
    combined.details.extend(problem.details);
    let mut label = format!("Problem {number}: ");
    let mut instruction = String::new();
    for mut step in problem.steps {
        // An instruction also covers the following steps that have none, even if its own step is left out.
        if !step.instruction.is_empty() {
            instruction = std::mem::take(&mut step.instruction);
        }
        // Several problems often share a step, such as a grant on their schema.
        if combined
            .steps
            .iter()
            .any(|earlier| earlier.text == step.text)
        {
            continue;
        }
        if !instruction.is_empty() {
            step.instruction = std::mem::take(&mut label) + &std::mem::take(&mut instruction);
        }
        combined.steps.push(step);
    }
    combined.page = combined.page.take().or(problem.page);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::diagnostic::Step;

    #[test]
    fn each_problem_stands_before_its_details_and_numbers_its_steps() {
        let grants =
            |table: &str| Step::statements("Grant", ["USAGE".to_owned(), table.to_owned()]);
        let combined = combine_failures(vec![
            Failure::retriable("a is locked")
                .detail("It is busy.")
                .steps(grants("A")),
            Failure::config("b is denied")
                .coded(LogCode::PostgresPrivilegeMissing)
                .steps(grants("B")),
        ]);
        assert_eq!(
            combined.to_string(),
            "found 2 problems. Problem 1: a is locked. It is busy. Problem 2: b is denied. \
             Problem 1: Grant: `USAGE;`. Then: `A;`. Problem 2: Grant: `B;`."
        );
        assert_eq!(combined.class(), Class::Config);
        assert_eq!(combined.code(), LogCode::PostgresPrivilegeMissing);
    }
}
