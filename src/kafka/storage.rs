//! Creates and checks Connect's compacted storage topics: offsets, configs and statuses.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;

use super::errors::GRANT_WRITE;
use super::{
    ClientErrors, Creation, Inspector, LoggingContext, PolledProducer, RECORD_BYTES, RequestError,
    Role, Settings, TopicSettings, TopicSpec, describe,
};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{KafkaProperties, StorageTopic};

/// How long a topic just created may take to appear.
const CREATION_TIMEOUT: Duration = Duration::from_secs(10);

/// One kind of storage topic, with the words that describe it in messages.
pub(crate) struct StorageKind {
    /// A short description of the topic, such as "offsets topic".
    pub(crate) what: &'static str,
    /// The data that would be lost if the topic's records were deleted.
    pub(crate) content: &'static str,
    /// The topic's properties are named `<stem>.storage.*`.
    pub(crate) stem: &'static str,
}

impl StorageKind {
    /// Whether the topic exists. A principal that may not describe it lacks all its ACLs.
    pub(crate) async fn exists(admin: &Inspector, topic: &str) -> Result<bool, Failure> {
        const GRANT: &str = "Grant the client's principal READ, WRITE and DESCRIBE on the topic, and \
                             CREATE if it does not exist.";
        match admin.partition_count(topic, Duration::ZERO).await {
            Ok(partitions) => Ok(partitions.is_some()),
            Err(failure) => Err(failure.in_words(&[(GRANT_WRITE, GRANT)])),
        }
    }

    /// Creates the topic as compacted if it is missing; otherwise checks its cleanup policy. Returns
    /// its `max.message.bytes`, if that is known.
    pub(crate) async fn ensure(
        &self,
        admin: &Inspector,
        plan: &StorageTopic,
    ) -> Result<Option<usize>, Failure> {
        let what = self.what;
        let topic = &plan.name;
        if Self::exists(admin, topic).await? {
            return Ok(self.check_compacted(admin, topic).await?.max_message_bytes);
        }
        let is_new = self.create(admin, plan, Creation::Create).await?;
        if is_new {
            tracing::info!(topic, "created the {what}");
        }
        let limit = plan.settings.get("max.message.bytes");
        match admin.partition_count(topic, CREATION_TIMEOUT).await? {
            Some(_) if is_new => Ok(limit.and_then(|limit| limit.parse().ok())),
            Some(_) => Ok(self.check_compacted(admin, topic).await?.max_message_bytes),
            None => Err(Failure::retriable(format!(
                "create {what} {topic:?}: it has not appeared yet"
            ))
            .coded(LogCode::TopicMissing)),
        }
    }

    /// Sends the CreateTopics request. Returns false if the topic already exists.
    pub(crate) async fn create(
        &self,
        admin: &Inspector,
        plan: &StorageTopic,
        creation: Creation,
    ) -> Result<bool, Failure> {
        let mut settings = plan.settings.clone();
        settings.insert("cleanup.policy".to_owned(), "compact".to_owned());
        let plan = TopicSpec {
            topic: &plan.name,
            partitions: plan.partitions,
            replication_factor: plan.replication_factor,
            settings: &settings,
        };
        let created = admin.create(&plan, creation).await;
        created.map_err(|error| creation.mark(&error, self.creation_failure(&plan, &error)))
    }

    /// Fails unless the topic has `cleanup.policy=compact`. An unknown policy is only logged.
    pub(crate) async fn check_compacted(
        &self,
        admin: &Inspector,
        topic: &str,
    ) -> Result<TopicSettings, Failure> {
        let Self {
            what,
            content,
            stem,
        } = self;
        let settings = admin.topic_settings(topic).await;
        let settings =
            settings.map_err(|error| error.failure(&format!("describe {what} {topic:?}")))?;
        match settings.cleanup_policy {
            Some(policy) if policy.deletes || !policy.compacts => Err(Failure::config(format!(
                "{what} {topic:?} has cleanup.policy={policy}, so that {content} could be deleted"
            ))
            .detail(format!(
                "If the topic has another purpose, choose another {stem}.storage.topic."
            ))
            .step(admin.tools().alter_topic(
                "Otherwise, compact the topic",
                topic,
                "cleanup.policy=compact",
            ))
            .coded(LogCode::TopicMisconfigured)),
            Some(_) => Ok(settings),
            None => {
                tracing::info!(
                    topic,
                    "cannot check that the {what} has cleanup.policy=compact; grant DESCRIBE_CONFIGS on it"
                );
                Ok(settings)
            }
        }
    }

    fn creation_failure(&self, plan: &TopicSpec<'_>, error: &RequestError) -> Failure {
        let stem = self.stem;
        let code = error.code;
        let attempt = format!("create {} {:?}", self.what, plan.topic);
        match code {
            Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
                Failure::config(format!("{attempt}: {}", describe(code)))
                    .detail("Grant CREATE on it, or create it with cleanup.policy=compact.")
                    .coded(LogCode::KafkaAclMissing)
            }
            _ => plan.failure(&attempt, &format!("{stem}.storage"), error),
        }
    }
}

/// Starts a producer for storage topics. It preserves order and partitions keys as Java does.
pub(crate) fn storage_producer(
    java: &KafkaProperties,
    client_id: &str,
    errors: &Arc<ClientErrors>,
) -> Result<PolledProducer<LoggingContext>, Failure> {
    let mut settings = Settings::translate(java, Role::Admin, client_id)?;
    for (name, value) in [
        // One request in flight preserves order without idempotence, which would need its own ACL
        // and a producer ID. Fetching the ID delays the first write by half a second.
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
    settings.default("message.max.bytes", &RECORD_BYTES.to_string());
    PolledProducer::start(&settings, LoggingContext::with_errors(errors))
}
