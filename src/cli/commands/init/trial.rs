//! Tests a file that `init` has written.

use std::path::Path;
use std::time::Duration;

use super::InitRequest;
use super::dialogue::Dialogue;
use crate::admin::check::order::check_recovery_order;
use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::config::{Config, Connector, SourceConnector, Worker, load};
use crate::publish::check::{check_source, probe};
use crate::verify::outbox::outbox_tables;

/// A broker that is there answers much sooner.
const KAFKA: Duration = Duration::from_secs(5);

/// Whether a broker responds.
pub(super) type Probe = Result<String, Failure>;

pub(super) async fn probe_kafka(worker: &Worker, source: &SourceConnector) -> Probe {
    let answer = tokio::time::timeout(KAFKA, probe(worker, source)).await;
    answer.unwrap_or_else(|_| Err(Failure::retriable("timed out")))
}

/// Reports a publication that `init` may not create. Its `steps` have the options that the file was written for.
pub(super) fn report_missing_publication(name: &str, steps: Vec<Step>, dialogue: &Dialogue) {
    dialogue.still_to_do(
        Diagnostic::new(format!("publication {name} does not exist"))
            .detail("A role needs CREATE on the database and must own the tables.")
            .steps(steps),
    );
}

fn creates_publication(problem: &Diagnostic) -> bool {
    let mut steps = problem.steps.iter();
    steps.any(|step| step.text.starts_with("CREATE PUBLICATION "))
}

/// Lets `check` look at the file, and tells what is still to be done. Kafka may be out of reach from here:
/// that is told, and no fault of the file. After [`report_missing_publication`], the statement of `check` is left
/// out, because only one of the two can be run. Returns the exit code of the first problem.
pub(super) async fn try_out(
    request: &InitRequest,
    file: &Path,
    probed: Option<Probe>,
    is_publication_reported: bool,
    dialogue: &Dialogue,
) -> u8 {
    let config = match load(&request.files(file)) {
        Ok(loaded) => loaded.config,
        Err(problems) => {
            for problem in problems {
                dialogue.still_to_do(problem.diagnostic());
            }
            return Class::Config.exit_code();
        }
    };
    try_out_config(
        request,
        file,
        &config,
        probed,
        is_publication_reported,
        dialogue,
    )
    .await
}

/// [`try_out`] for a `file` that is already loaded.
pub(super) async fn try_out_config(
    request: &InitRequest,
    file: &Path,
    config: &Config,
    mut probed: Option<Probe>,
    is_publication_reported: bool,
    dialogue: &Dialogue,
) -> u8 {
    let files = request.connector_files(file);
    let mut code = None;
    for connector in &config.connectors {
        let Connector::Source(source) = connector else {
            continue;
        };
        let kafka = match probed.take() {
            Some(probe) => probe,
            None => probe_kafka(&config.worker, source).await,
        };
        let is_unreachable = matches!(&kafka, Err(failure) if failure.class() == Class::Retriable);
        if is_unreachable && let Err(failure) = &kafka {
            let warning = failure
                .diagnostic()
                .within("Kafka cannot be reached from here");
            dialogue.warn(
                warning.detail(
                    "That is no fault of the file, and a running connector waits for Kafka.",
                ),
            );
        }
        let mut checks = Checks::new(&source.name);
        checks.add(Subject::Kafka, kafka);
        if let Some((session, source, _)) = check_source(&config.worker, source, &mut checks).await
            && source.change_events.is_none()
        {
            // The preflight has reported a catalog that cannot be read.
            let tables = outbox_tables(&session, &source).await.unwrap_or_default();
            check_recovery_order(&session, &source, &tables, &mut checks).await;
        }
        for (subject, outcome) in checks.results {
            match outcome {
                Outcome::Warning(warning) => dialogue.warn(warning.for_connector(&files)),
                Outcome::Failed(failure) if !(subject == Subject::Kafka && is_unreachable) => {
                    code.get_or_insert(failure.class().exit_code());
                    let problem = failure.diagnostic().for_connector(&files);
                    if is_publication_reported && creates_publication(&problem) {
                        continue;
                    }
                    dialogue.still_to_do(problem.within(subject.label()));
                }
                _ => {}
            }
        }
    }
    code.unwrap_or(0)
}
