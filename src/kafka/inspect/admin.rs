//! Creates topics, and lists the members of groups and deletes them.

use rdkafka::error::RDKafkaErrorCode as Code;

use super::retry::BROKER_TIMEOUT;
use super::{ANY_TOPIC, Inspector, RequestError};
use crate::common::error::Failure;
use crate::common::foreign::{create_topics, delete_group};
use crate::kafka::creation::DefaultReplication;
use crate::kafka::{Creation, TopicSpec, code_of, failed_with};

impl Inspector {
    /// Creates a topic. Returns false if it already exists, which a broker that is starting may not have known.
    pub(crate) async fn create(
        &self,
        plan: &TopicSpec<'_>,
        creation: Creation,
    ) -> Result<bool, RequestError> {
        self.create_replicated(std::slice::from_ref(plan), creation)
            .await
    }

    /// The same for several topics, in one request. After an error, some of them may have been created.
    pub(crate) async fn create_all(&self, plans: &[TopicSpec<'_>]) -> Result<(), RequestError> {
        self.create_replicated(plans, Creation::Create)
            .await
            .map(drop)
    }

    /// Topics without a replication factor get the safest one that the cluster accepts.
    async fn create_replicated(
        &self,
        plans: &[TopicSpec<'_>],
        creation: Creation,
    ) -> Result<bool, RequestError> {
        if plans.iter().any(|plan| plan.replication_factor.is_none()) {
            for replication in self.preferred_replication().await? {
                match self.request_creation(plans, creation, replication).await {
                    Err(error) if is_rejection(error.code) => {
                        tracing::debug!(?replication, code = ?error.code, "the cluster rejects a new topic");
                    }
                    result => return result,
                }
            }
        }
        self.request_creation(plans, creation, DefaultReplication::OF_BROKERS)
            .await
    }

    async fn preferred_replication(&self) -> Result<Vec<DefaultReplication>, RequestError> {
        let inspector = self.within(BROKER_TIMEOUT);
        let brokers = inspector
            .detached(|inspector| Ok(inspector.metadata(Some(ANY_TOPIC))?.brokers().len()))
            .await?;
        // Metadata omits a broker that is restarting, so with two, the controller decides whether there is a third.
        if brokers < 2 {
            return Ok(Vec::new());
        }
        let broker = self.broker_settings().await.unwrap_or_default();
        Ok(DefaultReplication::preferred(&broker))
    }

    async fn request_creation(
        &self,
        plans: &[TopicSpec<'_>],
        creation: Creation,
        default: DefaultReplication,
    ) -> Result<bool, RequestError> {
        let topics: Result<Vec<_>, _> = plans
            .iter()
            .map(|plan| plan.to_new_topic(default))
            .collect();
        let topics = topics.map_err(|_| Code::InvalidConfig)?;
        let validates = creation == Creation::ValidateOnly;
        let inspector = self.within(BROKER_TIMEOUT);
        let verdict = inspector.detached(move |it| {
            it.ask(
                |timeout| match create_topics(it.client(), &topics, validates, timeout) {
                    Ok((code @ (Code::RequestTimedOut | Code::NotController), _)) => Err(code),
                    Err(Code::UnsupportedFeature) | Ok((Code::UnsupportedVersion, _))
                        if validates =>
                    {
                        Ok((Code::NoError, String::new()))
                    }
                    verdict => verdict,
                },
            )
        });
        match verdict.await? {
            (Code::NoError, _) => Ok(true),
            (Code::TopicAlreadyExists, _) => Ok(false),
            (code, message) if message.is_empty() => Err(code.into()),
            // Only the message names a policy or a quota.
            (code, message) => {
                let detail = format!(" (the broker reports {message:?})");
                Err(RequestError::new(code, detail))
            }
        }
    }

    /// The client IDs of the members of `group`, if the group has this protocol type: `connect` for
    /// Kafka Connect workers, `consumer` for consumers.
    pub(crate) async fn group_members(
        &self,
        group: &str,
        protocol_type: &'static str,
    ) -> Result<Vec<String>, Failure> {
        let name = group.to_owned();
        let members = self.detached(move |it| {
            let found = it.ask(|timeout| {
                let found = it.client().fetch_group_list(Some(&name), timeout);
                found.map_err(|error| code_of(&error))
            })?;
            let groups = found.groups().iter();
            let members = groups
                .filter(|group| group.protocol_type() == protocol_type)
                .flat_map(|group| group.members());
            Ok(members.map(|one| one.client_id().to_owned()).collect())
        });
        let attempt = format!("look for members of group {group:?}");
        members.await.map_err(|error| error.failure(&attempt))
    }

    /// Deletes a consumer group and its offsets. Succeeds if the group does not exist.
    pub(crate) async fn delete_group(&self, group: &str) -> Result<(), Failure> {
        let inspector = self.within(BROKER_TIMEOUT);
        let name = group.to_owned();
        let is_deleted = inspector.detached(move |it| {
            it.ask(|timeout| match delete_group(it.client(), &name, timeout) {
                Ok(()) | Err(Code::GroupIdNotFound) => Ok(true),
                Err(Code::NonEmptyGroup) => Ok(false),
                Err(code) => Err(code),
            })
        });
        let attempt = format!("delete consumer group {group:?} (needs DELETE on it)");
        if is_deleted.await.map_err(|error| error.failure(&attempt))? {
            Ok(())
        } else {
            Err(failed_with(&attempt, Code::NonEmptyGroup))
        }
    }
}

/// Whether a cluster that is too small, a policy or a quota may accept the topic with fewer replicas or settings.
fn is_rejection(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidReplicationFactor
            | Code::InvalidPartitions
            | Code::InvalidConfig
            | Code::InvalidRequest
            | Code::PolicyViolation
    )
}
