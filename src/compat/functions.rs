//! The released functions that take or return one of the [types](super::types).

use tokio_util::sync::CancellationToken;

use super::convert::Convert;
use super::types::{Config, Database, Definition, Loaded, Reconciliation, SourceConnector};
use crate::admin;
use crate::cli::commands;
use crate::cli::commands::{
    Finding, LetterFilter, ListFormat, OffsetArgument, RecoverRequest, Target, VerifyRequest,
};
use crate::common::check_result::{Checks, Outcome};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::{LoadRequest, Problem, WorkerPairs, internal};
use crate::dry_run;
use crate::dry_run::{PreviewRequest, ShadowRequest};
use crate::offset::{Decision, Mode, Policy, ServerFacts, SlotFacts, StoredOffset};
use crate::outbound::credentials;
use crate::reconcile::{KeyFinding, ReconcileRequest, RunTotals};
use crate::worker;
use crate::worker::cluster;
use crate::worker::cluster::Cluster;
use crate::worker::fleet::Fleet;

/// Loads a configuration without using the network, or returns all its problems.
pub fn load(request: &LoadRequest) -> Result<Loaded, Vec<Problem>> {
    internal::load(request).map(Convert::convert)
}

/// A source connector from its properties, without files, environment or placeholders.
pub fn source_from_pairs(
    origin: &str,
    pairs: Vec<(String, String)>,
    worker: &WorkerPairs,
) -> Result<SourceConnector, Vec<Problem>> {
    internal::source_from_pairs(origin, pairs, worker).map(Convert::convert)
}

/// The database at `url`. `user` applies if the URL names none.
pub fn database_at(url: &str, user: &str) -> Result<Database, String> {
    internal::database_at(url, user).map(Convert::convert)
}

/// Loads a configuration with the values of remote config providers.
pub async fn load_with_providers(
    request: &LoadRequest,
) -> Result<Result<Loaded, Vec<Problem>>, Failure> {
    admin::load::load(request)
        .await
        .map(|loaded| loaded.map(Convert::convert))
}

/// Loads a configuration, and waits for remote config providers that are unreachable.
pub async fn load_when_available(request: &LoadRequest) -> Result<Loaded, Vec<Problem>> {
    admin::load::load_when_available(request)
        .await
        .map_err(|(_, problems)| problems)
        .map(Convert::convert)
}

/// Fetches the values of the remote config providers that `definition` uses.
pub async fn fetch(definition: &Definition) -> Result<(), Failure> {
    credentials::providers::fetch(&definition.convert()).await
}

/// Runs the connectors until `stop` is cancelled or none is left, and returns the exit code.
pub async fn run_worker(config: Config, stop: CancellationToken) -> Result<u8, Failure> {
    worker::serve(config.convert(), false, stop).await
}

/// Runs the connectors of a Connect cluster on `fleet` until `stop` is cancelled.
pub async fn run_cluster(
    config: Config,
    fleet: Fleet,
    worker_id: String,
    opened: impl FnOnce(Cluster),
    stop: CancellationToken,
) -> Result<(), Failure> {
    cluster::serve(config.convert(), fleet, worker_id, opened, stop).await
}

/// Checks a Connect cluster and its connectors. Changes nothing.
pub async fn check_cluster(config: &Config) -> Vec<Finding> {
    findings(cluster::survey::check_cluster(&config.convert()).await)
}

/// The definition of the connector `name` in a Connect cluster.
pub async fn definition(config: &Config, name: &str) -> Result<Definition, Failure> {
    cluster::survey::definition(&config.convert(), name)
        .await
        .map(Convert::convert)
}

/// Compares once, and passes the findings to `tell` in the order of their keys.
pub async fn run_reconciliation(
    reconciliation: &Reconciliation,
    request: &ReconcileRequest,
    tell: impl FnMut(&KeyFinding) -> Result<(), Failure>,
) -> Result<RunTotals, Failure> {
    crate::reconcile::run_once(&reconciliation.convert(), request, tell).await
}

/// `walpost preview`. May be cancelled at any point.
pub async fn preview(
    config: &Config,
    request: &PreviewRequest,
    output: impl Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    dry_run::preview::preview(&config.convert(), request, output).await
}

/// `walpost shadow`; returns the exit code.
pub async fn shadow(
    config: &Config,
    request: &ShadowRequest,
    stop: &CancellationToken,
    output: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    dry_run::shadow::shadow(&config.convert(), request, stop, output).await
}

/// `walpost validate`.
pub fn validate(request: &LoadRequest) -> Result<Loaded, Vec<Problem>> {
    admin::validate(request).map(Convert::convert)
}

/// `walpost check`.
pub async fn check(config: &Config) -> Vec<Finding> {
    findings(admin::check::check_connectors(&config.convert()).await)
}

/// Converts results to the released type, in which only the text marks a warning.
fn findings(report: Vec<Checks>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for Checks { connector, results } in report {
        findings.extend(results.into_iter().map(|(subject, outcome)| Finding {
            connector: connector.clone(),
            subject: subject.label(),
            outcome: match outcome {
                Outcome::Failed(failure) => Err(failure),
                other => Ok(other.to_string()),
            },
        }));
    }
    findings
}

/// Passes the summary of each pending dead-letter record to `take`.
pub async fn waiting_letters(
    config: &Config,
    take: impl FnMut(serde_json::Value),
) -> Result<(), Failure> {
    admin::dlq::waiting_letters(&config.convert(), take).await
}

/// `walpost dlq list`.
pub async fn list_letters(
    config: &Config,
    filter: &LetterFilter,
    all: bool,
    format: ListFormat,
    print: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    commands::dlq::list_letters(&config.convert(), filter, all, format, print).await
}

/// `walpost dlq show`.
pub async fn show_letters(
    config: &Config,
    filter: &LetterFilter,
    print: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    commands::dlq::show_letters(&config.convert(), filter, print).await
}

/// `walpost dlq replay`.
pub async fn replay_letters(
    config: &Config,
    filter: &LetterFilter,
    by: &str,
) -> Result<String, Failure> {
    commands::dlq::replay_letters(&config.convert(), filter, by).await
}

/// `walpost dlq discard`.
pub async fn discard_letters(
    config: &Config,
    filter: &LetterFilter,
    by: &str,
) -> Result<String, Failure> {
    commands::dlq::discard_letters(&config.convert(), filter, by).await
}

/// `walpost offsets show`.
pub async fn show_offset(config: &Config) -> Result<String, Failure> {
    let report = commands::offsets::show_offset(&config.convert()).await?;
    Ok(report.text)
}

/// `walpost offsets set` for a source.
pub async fn set_offset(config: &Config, at: Lsn) -> Result<String, Failure> {
    commands::offsets::set_offset(&config.convert(), at).await
}

/// `walpost offsets set`.
pub async fn set_offsets(
    config: &Config,
    arguments: Vec<OffsetArgument>,
) -> Result<String, Failure> {
    commands::offsets::set_offsets(&config.convert(), arguments).await
}

/// `walpost offsets reset`.
pub async fn reset_offset(config: &Config) -> Result<String, Failure> {
    commands::offsets::reset_offset(&config.convert()).await
}

/// `walpost offsets reset --dry-run`.
pub async fn preview_reset(config: &Config) -> Result<String, Failure> {
    commands::offsets::preview_reset(&config.convert()).await
}

/// `walpost offsets adopt`.
pub async fn adopt_offsets(config: &Config, from: &str) -> Result<String, Failure> {
    commands::offsets::adopt_offsets(&config.convert(), from).await
}

/// `walpost recover`.
pub async fn recover(
    config: &Config,
    request: RecoverRequest,
    format: ListFormat,
) -> Result<String, Failure> {
    commands::delivery::recover(&config.convert(), request, format).await
}

/// `walpost verify`; also returns the exit code.
pub async fn verify(
    config: &Config,
    request: VerifyRequest,
    format: ListFormat,
) -> Result<(String, u8), Failure> {
    commands::delivery::verify(&config.convert(), request, None, format).await
}

/// `walpost locate`.
pub async fn locate(
    config: &Config,
    target: &Target,
    format: ListFormat,
) -> Result<String, Failure> {
    commands::locate::locate(&config.convert(), target, format, false).await
}

/// `walpost reconcile`; returns the exit code.
pub async fn reconcile(
    config: &Config,
    request: &ReconcileRequest,
    format: ListFormat,
    tell: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    commands::reconcile::reconcile(&config.convert(), request, format, tell).await
}

/// Decides whether to create the slot, take a snapshot, resume, wait or stop.
pub fn decide(
    stored: Option<&StoredOffset>,
    slot: Option<&SlotFacts>,
    server: &ServerFacts,
    policy: &Policy,
) -> Decision {
    crate::start::decide_in_mode(stored, slot, server, policy, Mode::Outbox)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::check_result::Subject;

    #[test]
    fn findings_keep_their_released_text() {
        let mut checks = Checks::new("shop");
        checks.warn(Subject::DatabaseObjects, "no key");
        checks.add(
            Subject::Startup,
            Outcome::WouldCreateSlot { snapshot: true },
        );
        checks.add(Subject::Kafka, Outcome::Failed(Failure::config("denied")));
        let found = findings(vec![checks]);
        assert!(found.iter().all(|finding| finding.connector == "shop"));
        let found = found
            .iter()
            .map(|it| (it.subject, it.outcome.as_deref().ok()));
        let creates = "would create the slot, publish the existing rows, then stream";
        let expected = [
            ("database objects", Some("warning: no key")),
            ("start-up", Some(creates)),
            ("kafka", None),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }
}
