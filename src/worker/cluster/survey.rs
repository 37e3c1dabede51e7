//! Read-only access to a Connect cluster, for `walpost check` and for commands that take a
//! connector's name.

use std::time::Duration;

use super::{CONFIGS, kafka_credentials, taken};
use super::{Configs, Target};
use crate::admin::check::check_connectors;
use crate::admin::load;
use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::error::{Class, Failure};
use crate::config::{Config, Definition, Worker};
use crate::kafka::{CompactedTopic, Inspector};

/// The name under which `walpost check` reports results that concern the whole cluster.
const CLUSTER_HEADING: &str = "cluster";

/// Reports for each connector of the cluster whether walpost would run it, and whether its
/// preflight checks pass.
pub(crate) async fn check_cluster(config: &Config) -> Vec<Checks> {
    let mut checks = Checks::new(CLUSTER_HEADING);
    let connectors = match read(config).await {
        Ok(connectors) => connectors,
        Err(failure) => {
            checks.add(Subject::Connectors, Outcome::Failed(failure));
            return vec![checks];
        }
    };
    checks.add(Subject::Workers, workers(&config.worker).await);
    let Some(connectors) = connectors else {
        let text = "would create the cluster's topics; there is no connector yet";
        checks.add(Subject::Connectors, text.to_owned());
        return vec![checks];
    };
    let mut entries: Vec<_> = connectors
        .borrow()
        .iter()
        .map(|(name, entry)| {
            (
                config.definition.with(name, &entry.properties.0),
                entry.target,
            )
        })
        .collect();
    for (definition, _) in &mut entries {
        if definition.has_undecided() {
            // The connector's own check reports a failure.
            drop(load::prepare(definition).await);
        }
    }
    let ours = entries
        .iter()
        .filter(|(definition, _)| taken::refusal(definition).is_none());
    let text = format!("{} of {} would run here", ours.count(), entries.len());
    checks.add(Subject::Connectors, text);
    let mut report = vec![checks];
    for (definition, target) in entries {
        report.extend(check_entry(definition, target).await);
    }
    report
}

/// Reads the properties of connector `name` from the config topic, for commands that accept a name
/// in place of a file.
///
/// # Errors
/// The connector does not exist, or the config topic cannot be read.
pub(crate) async fn definition(config: &Config, name: &str) -> Result<Definition, Failure> {
    let connectors = read(config).await?;
    let entry = connectors.and_then(|connectors| connectors.borrow().get(name).cloned());
    match entry {
        Some(entry) => Ok(config.definition.with(name, &entry.properties.0)),
        None => Err(Failure::config(format!(
            "{name:?} is neither a file nor a connector of the worker's cluster"
        ))),
    }
}

/// Reads the cluster's config topic. Returns `None` if the topic does not exist yet.
async fn read(config: &Config) -> Result<Option<CompactedTopic<Configs>>, Failure> {
    let worker = &config.worker;
    let topics = worker.cluster.as_ref();
    let topics = topics.ok_or_else(|| Failure::internal("no cluster is configured"))?;
    let topic = &topics.configs.name;
    let admin = Inspector::open(&worker.client)?;
    if admin
        .partition_count(topic, Duration::ZERO)
        .await?
        .is_none()
    {
        return Ok(None);
    }
    CONFIGS.check_compacted(&admin, topic).await?;
    CompactedTopic::open(&kafka_credentials(config), CONFIGS.what, topic)
        .await
        .map(Some)
}

/// Returns the message of `walpost check` about which Java Connect workers are in the cluster's
/// group.
async fn workers(worker: &Worker) -> Result<String, Failure> {
    let admin = Inspector::open(&worker.client)?;
    let group = &worker.group_id;
    let workers = admin.group_members(&worker.group_id, "connect").await?;
    Ok(if workers.is_empty() {
        format!("no Connect worker is in group {group:?}, or the DESCRIBE ACL on it is missing")
    } else {
        format!(
            "Connect workers are in group {group:?} ({}): would wait until they release the slots",
            workers.join(", ")
        )
    })
}

/// Reports whether walpost would run one connector of the cluster, and if so runs its preflight
/// checks.
async fn check_entry(definition: Definition, target: Target) -> Vec<Checks> {
    let mut checks = Checks::new(definition.connector().name());
    if let Some(reason) = taken::refusal(&definition) {
        checks.add(Subject::Takeover, format!("would be ignored: {reason}"));
        return vec![checks];
    }
    let loaded = match load::resolve(definition).await {
        Ok(loaded) => loaded,
        Err(problems) => {
            for problem in &problems {
                let failure = Failure::of(Class::Config, problem.diagnostic());
                checks.add(Subject::Takeover, Outcome::Failed(failure));
            }
            return vec![checks];
        }
    };
    for notice in &loaded.notices {
        notice.log_as_note();
    }
    let would = match target {
        Target::Running => "would run",
        Target::Paused => "would be paused, as it is",
        Target::Stopped => "would be stopped, as it is",
    };
    checks.add(Subject::Takeover, would.to_owned());
    let mut report = vec![checks];
    report.extend(check_connectors(&loaded.config).await);
    report
}
