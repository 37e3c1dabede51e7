//! Turns on background verification, unless the connector is known to lack one of its requirements.
//!
//! Verification also stays off if sent rows are deleted at once. The `Read` ACL can be tested only on the topics
//! of existing rows, and only if Kafka is reachable.

use super::files::Pairs;
use super::server::Login;
use super::{InitRequest, Probe, probe_kafka};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::verify::outbox::Comparison;

const PROPERTY: &str = "verify.interval.ms";
const INTERVAL_MS: &str = "60000";

/// Adds the property to the `pairs` of connector `name`, or returns why it does not.
/// `probed` keeps whether Kafka responds, so that an unreachable one is awaited only once.
pub(super) async fn add(
    request: &InitRequest,
    name: &str,
    pairs: &mut Pairs,
    login: &Login,
    probed: &mut Option<Probe>,
) -> Option<Diagnostic> {
    let named = [&pairs[..], &[("name".to_owned(), name.to_owned())]].concat();
    // The check of the written file reports an invalid configuration.
    if let Ok((worker, source)) = request.unwritten(named, login) {
        if source.recovery.deletes_sent_rows() {
            return Some(Diagnostic::new(format!(
                "{PROPERTY} is not set: sent rows are deleted at once, so they cannot be compared with Kafka"
            )));
        }
        let kafka = match probed.take() {
            Some(probe) => probe,
            None => probe_kafka(&worker, &source).await,
        };
        if let Some(failure) = unmet_requirement(&source, probed.insert(kafka).is_ok()).await {
            let reason = failure
                .diagnostic()
                .within(&format!("{PROPERTY} is not set"));
            let turn_on = Step::setting(
                "Once that is fixed, turn on the verification of delivery",
                PROPERTY,
                INTERVAL_MS,
            );
            return Some(reason.step(turn_on));
        }
    }
    pairs.push((PROPERTY.to_owned(), INTERVAL_MS.to_owned()));
    None
}

/// The `note` of [`add`], without the cause and the statements that the printed `problems` have.
pub(super) fn without_repetition(mut note: Diagnostic, problems: &[Diagnostic]) -> Diagnostic {
    for problem in problems {
        if note.summary.ends_with(&problem.summary) {
            note.summary = format!("{PROPERTY} is not set, because a requirement above is not met");
            note.details.clear();
        }
        note.steps.retain(|step| !problem.steps.contains(step));
    }
    note
}

/// An unreachable server shows nothing about the requirements.
async fn unmet_requirement(source: &SourceConnector, kafka_answers: bool) -> Option<Failure> {
    let session = Session::open(&source.database, "init").await.ok()?;
    let tried = async {
        let mut comparison = Comparison::open(&session, source, None).await?;
        if kafka_answers {
            comparison.check_topics().await?;
        }
        Ok::<(), Failure>(())
    };
    tried
        .await
        .err()
        .filter(|failure| failure.class() == Class::Config)
}
