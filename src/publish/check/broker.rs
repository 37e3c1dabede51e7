//! Compares a source's settings with the broker's.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::time::timeout;

use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::config::{SourceConnector, TopicCreation};
use crate::kafka::{BrokerSettings, Creation, Inspector, TopicSpec};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Stands in for the names of outbox topics, which come from rows. It is never created.
const SAMPLE_TOPIC: &str = "walpost-validate-only";

/// Brokers need not reveal their settings.
pub(crate) async fn settings(connector: &SourceConnector) -> Option<BrokerSettings> {
    let admin = Inspector::open(&connector.delivery.producer).ok()?;
    timeout(TIMEOUT, admin.broker_settings()).await.ok()?.ok()
}

/// A warning if a missing topic would not be created.
pub(crate) async fn topic_creation_warning(connector: &SourceConnector) -> Option<Diagnostic> {
    if let Some(creation) = &connector.delivery.topic_creation {
        let rejection = timeout(TIMEOUT, rejected_group(connector, creation)).await;
        return Some(rejection.ok()??.diagnostic());
    }
    (!settings(connector).await?.auto_create_topics?).then(|| {
        Diagnostic::new(
            "the broker has auto.create.topics.enable=false, so a missing topic blocks delivery",
        )
        .step(Step::setting(
            "Unless you create the topics yourself, let walpost create them",
            "topic.creation.default.partitions",
            "-1",
        ))
    })
}

/// The first group whose settings the broker rejects. An ACL for the sample's name proves nothing.
async fn rejected_group(connector: &SourceConnector, creation: &TopicCreation) -> Option<Failure> {
    let admin = Inspector::open(&connector.delivery.producer).ok()?;
    for group in &creation.groups {
        let plan = TopicSpec::of_group(SAMPLE_TOPIC, group);
        if let Err(error) = admin.create(&plan, Creation::ValidateOnly).await
            && let Code::InvalidReplicationFactor
            | Code::InvalidPartitions
            | Code::InvalidConfig
            | Code::PolicyViolation = error.code
        {
            let prefix = format!("topic.creation.{}", group.name);
            return Some(plan.failure("a missing topic could not be created", &prefix, &error));
        }
    }
    None
}

/// Asks the broker whether the producer may create `topics`. Automatic creation needs the same ACL.
pub(crate) async fn check_creation_allowed(
    connector: &SourceConnector,
    topics: &[String],
) -> Result<(), Failure> {
    const ATTEMPT: &str = "validate topic creation, which needs the CREATE ACL";
    let admin = Inspector::open(&connector.delivery.producer)?;
    let settings = BTreeMap::new();
    let validating = async {
        for topic in topics {
            let plan = TopicSpec {
                topic,
                partitions: 1,
                replication_factor: Some(-1),
                settings: &settings,
            };
            let validated = admin.create(&plan, Creation::ValidateOnly).await;
            validated.map_err(|error| error.failure(ATTEMPT))?;
        }
        Ok::<(), Failure>(())
    };
    let validated = timeout(TIMEOUT, validating).await;
    validated.map_err(|_| Failure::retriable(format!("{ATTEMPT}: timed out")))?
}

/// Compares the transaction timeout of exactly-once delivery with the broker's limits.
pub(super) async fn check_transaction_timeout(connector: &SourceConnector, checks: &mut Checks) {
    let Some(exactly_once) = &connector.delivery.exactly_once else {
        return;
    };
    let ours = exactly_once.timeout.as_millis();
    let millis = |text: &String| text.parse::<u128>().ok();
    let broker = settings(connector).await.unwrap_or_default();
    match broker.transaction_max_timeout_ms {
        Some(maximum) if ours > maximum => {
            let failure = Failure::config(format!(
                "the transaction timeout of {ours} ms is above the broker's \
                 transaction.max.timeout.ms={maximum}"
            ))
            .step(Step::setting(
                "Lower the timeout",
                "producer.override.transaction.timeout.ms",
                &maximum.to_string(),
            ));
            checks.add(Subject::Transactions, Outcome::Failed(failure));
        }
        Some(_) => {}
        None => {
            let text = "the broker's transaction.max.timeout.ms, which needs DESCRIBE_CONFIGS on the cluster";
            checks.add(Subject::Transactions, Outcome::not_checked(text));
        }
    }
    let groups = connector.delivery.topic_creation.iter();
    let of_groups = groups
        .flat_map(|creation| &creation.groups)
        .filter_map(|group| group.settings.get("retention.ms"));
    // An event may already be half as old as the retention when it is sent.
    if let Some(shortest) = of_groups
        .filter_map(millis)
        .chain(broker.log_retention_ms)
        .min()
        && shortest < 2 * ours
    {
        let text = format!(
            "new topics get retention.ms={shortest}, so Kafka can delete events before their \
             transaction commits"
        );
        let remedy =
            format!("Keep it above twice producer.override.transaction.timeout.ms ({ours}).");
        checks.warn(Subject::Transactions, Diagnostic::new(text).detail(remedy));
    }
}
