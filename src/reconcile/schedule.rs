//! A reconciliation under `walpost run`: the same run over and over, without repairs. What it finds is told by
//! metrics and reports, and ends nothing.

use std::sync::Arc;
use std::time::Duration;

use tracing::{debug, info};

use super::consumer::UnknownGroup;
use super::database::BEGINNING;
use super::{FindingClass, ReconcileRequest, Run, Since, with_remedy};
use crate::common::control::Control;
use crate::common::error::{Class, Failure};
use crate::common::log::warn;
use crate::config::{Connector, Definition, Reconciliation};
use crate::observability::{About, Direction, ReconciliationScope, State, Telemetry};
use crate::outbound::credentials::{self, CredentialSource, Credentials};
use crate::postgres::report_blocked_sessions;

/// After a run that failed, unless the next one comes sooner anyway. Each further pause is twice as long.
const PAUSE: Duration = Duration::from_secs(1);

/// So many runs have to fail in a row before it is worth a warning. The first may come before the connector
/// beside it has made its slot.
const NEWS: u32 = 4;

/// What is known of it before it runs.
pub(crate) fn about(reconciliation: &Reconciliation) -> About {
    let read = reconciliation.read.as_ref();
    About {
        name: reconciliation.name.clone(),
        direction: Direction::Reconciliation,
        slot: Some(read.map(|read| read.slot.clone()).unwrap_or_default()),
        topic_prefix: None,
        database: reconciliation.database.dbname.clone(),
        offsets: String::new(),
        dead_letters: None,
    }
}

/// Compares until a stop is asked for, or an error says that only an operator can help.
pub(crate) async fn run(
    reconciliation: Arc<Reconciliation>,
    definition: Definition,
    telemetry: Telemetry,
    mut control: Control,
) -> Result<(), Failure> {
    let source = CredentialSource::new(definition.clone(), Credentials::default());
    let stop = control.stop.clone();
    let mut has_worked = false;
    let mut failed = 0;
    while !stop.is_cancelled() {
        if control.is_paused() {
            telemetry.state(State::Paused);
            tokio::select! {
                () = stop.cancelled() => {}
                () = control.pause_changed() => {}
            }
            continue;
        }
        // Runs can be hours apart. If a provider is unavailable, its last values are used.
        stop.run_until_cancelled(credentials::providers::fetch(&definition))
            .await;
        let reconciliation = current(&source).unwrap_or_else(|| Arc::clone(&reconciliation));
        telemetry.assigned();
        let blocked = telemetry.blocked_sessions_listener();
        let comparing = report_blocked_sessions(blocked, once(&reconciliation, &telemetry));
        let outcome = tokio::select! {
            outcome = comparing => outcome.map_err(with_remedy),
            () = stop.cancelled() => break,
        };
        let wait = match outcome {
            Ok(()) => {
                has_worked = true;
                failed = 0;
                reconciliation.interval
            }
            Err(failure) => {
                let failure = if failure.is_caused_by::<UnknownGroup>() {
                    // The consumer may start later, and other connectors may share this process.
                    Failure::of(Class::Retriable, failure.diagnostic()).coded_like(&failure)
                } else if has_worked {
                    failure.once_worked()
                } else {
                    failure
                };
                let wait = PAUSE
                    .saturating_mul(1 << failed.min(8))
                    .min(reconciliation.interval);
                failed += 1;
                bear(failure, (failed, wait), &telemetry)?;
                wait
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = control.pause_changed() => {}
            () = tokio::time::sleep(wait) => {}
        }
    }
    telemetry.state(State::Stopped {
        class: None,
        error: None,
    });
    info!("stopped");
    Ok(())
}

fn current(source: &Arc<CredentialSource>) -> Option<Arc<Reconciliation>> {
    match &source.config()?.connectors[..] {
        [Connector::Reconciliation(current)] => Some(Arc::clone(current)),
        _ => None,
    }
}

async fn once(reconciliation: &Reconciliation, telemetry: &Telemetry) -> Result<(), Failure> {
    let request = ReconcileRequest {
        since: match reconciliation.all_interval {
            Some(every) => Since::EverAfter(every),
            None => Since::Window,
        },
        patient: true,
        ..ReconcileRequest::default()
    };
    let mut findings = FindingClass::ALL.map(|class| (class.label(), 0));
    let run = Run::open(reconciliation, &request).await?;
    telemetry.state(State::Reconciling);
    let scope = ReconciliationScope {
        all_rows: run.report.since() == BEGINNING,
        repairs_log: reconciliation.repair_log.is_some(),
        repairs_read: reconciliation
            .read
            .as_ref()
            .is_some_and(|read| read.repair.is_some()),
    };
    let compared = run.compare(|finding| {
        let label = finding.class.label();
        let found = findings.iter_mut().find(|(class, _)| *class == label);
        found.into_iter().for_each(|(_, count)| *count += 1);
        Ok(())
    });
    let totals = compared.await?;
    info!(
        keys = totals.keys,
        differences = totals.differences,
        in_flight = totals.in_flight,
        unknown = totals.unknown,
        "compared"
    );
    telemetry.reconciled(findings.to_vec(), reconciliation.interval, scope);
    Ok(())
}

/// Tells a failure, and returns it if trying again cannot help.
fn bear(
    failure: Failure,
    (attempt, next_in): (u32, Duration),
    telemetry: &Telemetry,
) -> Result<(), Failure> {
    telemetry.error(failure.class());
    if failure.class() != Class::Retriable {
        telemetry.failed(failure.code(), failure.class(), failure.diagnostic());
        return Err(failure);
    }
    match attempt {
        NEWS => warn!(failure.code(), error = %failure, attempt, "reconciliation failed; retrying"),
        _ => debug!(error = %failure, attempt, "reconciliation failed"),
    }
    telemetry.retry();
    telemetry.retrying(&failure, attempt, next_in);
    Ok(())
}
