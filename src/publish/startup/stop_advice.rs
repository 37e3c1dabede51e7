//! Tries the recovery that a stop advises as a dry run, so that the stop's first step is one that works.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::probes::{answer_probes, late_tables_of};
use crate::common::diagnostic::Step;
use crate::common::error::{Class, Failure};
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::start::{RecoverOptions, Request, Start, StartupFacts};

/// A dry run can read the whole outbox and its topics, and it only chooses the advice. The limit leaves room for its
/// wait for the server's statistics.
const DRY_RUN_LIMIT: Duration = Duration::from_secs(30);

/// If `stop` advises a `walpost recover` that would be rejected, gives it the reason and the steps of that rejection.
pub(crate) async fn with_working_steps(
    stop: Failure,
    session: &Session,
    facts: &StartupFacts,
    connector: &Arc<SourceConnector>,
) -> Failure {
    let mut message = stop.diagnostic();
    let recover = Step::walpost("", &["recover"]);
    let is_manual = match message.steps.first() {
        Some(step) if step.text == recover.text => step.is_manual(),
        _ => return stop,
    };
    let trying = Box::pin(try_recovery(session, facts, connector));
    let rejection = match timeout(DRY_RUN_LIMIT, trying).await {
        Ok(Ok(())) => return stop,
        Ok(Err(rejection)) => rejection,
        Err(_) => {
            return stop.detail(format!(
                "A dry run of the recovery was cut short after {} s. If the recovery is rejected, it prints the next step.",
                DRY_RUN_LIMIT.as_secs()
            ));
        }
    };
    match rejection.class() {
        Class::Gap => message.steps.clear(),
        // The recovery follows once its requirement is met.
        Class::Config => {}
        // That says nothing about a later try.
        Class::Retriable | Class::Poison | Class::Internal => return stop,
    }
    let rejection = rejection.diagnostic();
    message = message.detail(format!(
        "A recovery would be rejected now: {}.",
        rejection.summary
    ));
    message = message.caveat(rejection.caveats());
    message.details.extend(rejection.details);
    let steps = rejection
        .steps
        .into_iter()
        .map(|step| if is_manual { step.manual() } else { step });
    message.steps.splice(..0, steps);
    Failure::of(stop.class(), message).coded_like(&stop)
}

async fn try_recovery(
    session: &Session,
    facts: &StartupFacts,
    connector: &Arc<SourceConnector>,
) -> Result<(), Failure> {
    let late_tables = late_tables_of(facts, connector);
    let request = Request::dry_run(connector, Some(RecoverOptions::default()));
    let plan = answer_probes(session, facts, &request, &late_tables).await?;
    if let Start::Recover(mut recovery) = plan.start {
        recovery.compare(session, &late_tables).await?;
    }
    Ok(())
}
