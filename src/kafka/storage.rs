//! Compacted topics in which Connect keeps what it has to remember.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;

use super::errors::GRANT_WRITE;
use super::{
    Admin, ClientLog, ClientTrouble, NotCreated, Plan, PolledProducer, Role, Settings, describe,
    failed_with,
};
use crate::config::{KafkaProperties, StorageTopic};
use crate::error::Failure;

/// How long a topic just created may take to appear.
const CREATION: Duration = Duration::from_secs(10);

/// What is kept in a topic, for messages.
pub(crate) struct Storage {
    /// The topic in a word or two.
    pub(crate) what: &'static str,
    /// What would be lost with its records.
    pub(crate) content: &'static str,
    /// Its properties are called `<stem>.storage.…`.
    pub(crate) stem: &'static str,
}

impl Storage {
    /// Whether the topic exists. A principal that may not describe it lacks all its ACLs.
    pub(crate) async fn exists(admin: &Admin, topic: &str) -> Result<bool, Failure> {
        const GRANT: &str = "grant the client's principal READ, WRITE and DESCRIBE on the topic, and \
                             CREATE if it does not exist";
        match admin.find(topic, Duration::ZERO).await {
            Ok(partitions) => Ok(partitions.is_some()),
            Err(failure) => Err(failure.in_words(&[(GRANT_WRITE, GRANT)])),
        }
    }

    /// Sees to it that the topic is there and keeps the newest value of each key.
    pub(crate) async fn ensure(&self, admin: &Admin, plan: &StorageTopic) -> Result<(), Failure> {
        let (what, topic) = (self.what, &plan.name);
        if Self::exists(admin, topic).await? {
            return self.keeps_newest(admin, topic).await;
        }
        let mut settings = plan.settings.clone();
        settings.insert("cleanup.policy".to_owned(), "compact".to_owned());
        let plan = Plan {
            topic,
            partitions: plan.partitions,
            replication_factor: plan.replication_factor,
            settings: &settings,
        };
        let created = admin.create(&plan).await;
        created.map_err(|error| self.not_created(&plan, &error))?;
        tracing::info!(topic, "created the {what}");
        match admin.find(topic, CREATION).await? {
            Some(_) => Ok(()),
            None => Err(Failure::retriable(format!(
                "create {what} {topic:?}: it has not appeared yet"
            ))),
        }
    }

    /// Refuses a topic that is cleaned up in a way which could delete what is kept there.
    pub(crate) async fn keeps_newest(&self, admin: &Admin, topic: &str) -> Result<(), Failure> {
        let Self {
            what,
            content,
            stem,
        } = self;
        match admin.setting(topic, "cleanup.policy").await {
            Ok(Some(policy)) if policy != "compact" => Err(Failure::config(format!(
                "{what} {topic:?} has cleanup.policy={policy}, so that {content} could be deleted; \
                 set cleanup.policy=compact on it, or choose another {stem}.storage.topic"
            ))),
            Ok(_) => Ok(()),
            Err(code @ (Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed)) => {
                tracing::warn!(
                    topic,
                    "cannot check that the {what} has cleanup.policy=compact: {}; grant \
                     DESCRIBE_CONFIGS on it",
                    describe(code)
                );
                Ok(())
            }
            // Some Kafka-compatible services do not implement DescribeConfigs.
            Err(Code::UnsupportedFeature | Code::UnsupportedVersion | Code::InvalidRequest) => {
                tracing::warn!(
                    topic,
                    "cannot check that the {what} has cleanup.policy=compact: the broker does not \
                     support DescribeConfigs"
                );
                Ok(())
            }
            Err(code) => Err(failed_with(&format!("describe {what} {topic:?}"), code)),
        }
    }

    fn not_created(&self, plan: &Plan<'_>, error: &NotCreated) -> Failure {
        let (stem, code) = (self.stem, error.code);
        let attempt = format!("create {} {:?}", self.what, plan.topic);
        match code {
            Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
                Failure::config(format!(
                    "{attempt}: {}; grant CREATE on it, or create it with cleanup.policy=compact",
                    describe(code)
                ))
            }
            _ => plan.failure(&attempt, &format!("{stem}.storage"), error),
        }
    }
}

/// A producer for such topics: in order, placing keys where Java does.
pub(crate) fn writer(
    java: &KafkaProperties,
    client_id: &str,
    trouble: &Arc<ClientTrouble>,
) -> Result<PolledProducer<ClientLog>, Failure> {
    let mut settings = Settings::translate(java, Role::Admin, client_id)?;
    for (name, value) in [
        // One at a time keeps their order, needs no right of its own and no producer id, which
        // would take the first write half a second.
        ("max.in.flight", "1"),
        ("acks", "all"),
        ("linger.ms", "0"),
        // Connect finds the key where Java's producer would have put it.
        ("partitioner", "murmur2_random"),
        ("message.timeout.ms", "60000"),
        ("allow.auto.create.topics", "false"),
    ] {
        settings.force(name, value);
    }
    PolledProducer::start(&settings, ClientLog::of(trouble))
}
