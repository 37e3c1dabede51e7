//! A topic to create, and why the cluster rejects it.

use std::collections::BTreeMap;
use std::ffi::{CString, NulError};

use rdkafka::error::RDKafkaErrorCode as Code;

use super::{BrokerSettings, RequestError, describe, failed_with};
use crate::common::error::Failure;
use crate::common::foreign::NewTopic;
use crate::common::log::LogCode;
use crate::config::TopicGroup;

const REPLICAS: i32 = 3;
const MIN_IN_SYNC_REPLICAS: i32 = 2;
const MIN_IN_SYNC_SETTING: &str = "min.insync.replicas";

/// The settings of a topic to create.
pub(crate) struct TopicSpec<'a> {
    pub(crate) topic: &'a str,
    /// -1 is the broker's default.
    pub(crate) partitions: i32,
    /// -1 is the broker's default, and `None` is a [`DefaultReplication`].
    pub(crate) replication_factor: Option<i32>,
    /// Topic configuration.
    pub(crate) settings: &'a BTreeMap<String, String>,
}

/// What a topic without a configured replication factor is created with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DefaultReplication {
    factor: i32,
    /// `None` leaves it to the brokers.
    min_in_sync: Option<i32>,
}

impl DefaultReplication {
    pub(super) const OF_BROKERS: Self = Self {
        factor: -1,
        min_in_sync: None,
    };

    /// What to ask for before [`Self::OF_BROKERS`], the safest first. None lowers a known default of the `broker`.
    pub(super) fn preferred(broker: &BrokerSettings) -> Vec<Self> {
        let factor = broker.default_replication_factor.unwrap_or(1).max(REPLICAS);
        let mut choices = Vec::new();
        if broker.min_insync_replicas.unwrap_or(1) < MIN_IN_SYNC_REPLICAS {
            choices.push(Self {
                factor,
                min_in_sync: Some(MIN_IN_SYNC_REPLICAS),
            });
        }
        // A managed service may forbid only the setting.
        choices.push(Self {
            factor,
            min_in_sync: None,
        });
        choices
    }
}

/// Whether a missing topic is created, or the broker is only asked whether it would create it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creation {
    Create,
    ValidateOnly,
}

impl Creation {
    /// Marks a validation that lacks an ACL, since `shadow` may have other credentials than `run`.
    pub(crate) fn mark(self, error: &RequestError, failure: Failure) -> Failure {
        match (self, error.code) {
            (
                Self::ValidateOnly,
                Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed,
            ) => failure.about_rights(),
            _ => failure,
        }
    }
}

impl<'a> TopicSpec<'a> {
    pub(crate) fn of_group(topic: &'a str, group: &'a TopicGroup) -> Self {
        Self {
            topic,
            partitions: group.partitions,
            replication_factor: group.replication_factor,
            settings: &group.settings,
        }
    }

    pub(super) fn to_new_topic(&self, default: DefaultReplication) -> Result<NewTopic, NulError> {
        let pair = |(name, value): (&String, &String)| {
            Ok((CString::new(name.as_str())?, CString::new(value.as_str())?))
        };
        let mut settings = self.settings.clone();
        if let (None, Some(replicas)) = (self.replication_factor, default.min_in_sync) {
            settings
                .entry(MIN_IN_SYNC_SETTING.to_owned())
                .or_insert_with(|| replicas.to_string());
        }
        Ok(NewTopic {
            name: CString::new(self.topic)?,
            partitions: self.partitions,
            replication_factor: self.replication_factor.unwrap_or(default.factor),
            settings: settings.iter().map(pair).collect::<Result<_, _>>()?,
        })
    }

    /// Converts a CreateTopics error into a failure with its remedy. `prefix` is the common prefix
    /// of the properties that configure this topic.
    pub(crate) fn failure(&self, attempt: &str, prefix: &str, error: &RequestError) -> Failure {
        let attempt = format!("{attempt}{}", error.detail);
        let text = format!("{attempt}: {}", describe(error.code));
        let partitions = self.partitions;
        let replicas = self.replication_factor.unwrap_or(-1);
        let remedy = format!(
            "Check {prefix}.replication.factor={replicas}, the number of partitions ({partitions}) \
             and the other {prefix}.* properties, or create the topic yourself."
        );
        match (error.code, replicas) {
            (Code::InvalidReplicationFactor, 1) => {
                Failure::retriable(format!("{text}; the cluster has no active broker"))
                    .coded(LogCode::KafkaUnreachable)
            }
            // Brokers may be restarting, so this is retried once the connector has worked.
            (Code::InvalidReplicationFactor, 2..) => Failure::config(format!(
                "{text}; {prefix}.replication.factor={replicas} asks for more brokers than are registered"
            ))
            .coded(LogCode::KafkaTooFewBrokers)
            .about_access(),
            (Code::InvalidPartitions | Code::InvalidConfig | Code::InvalidTopic, _) => {
                Failure::config(text).detail(remedy).coded(LogCode::TopicCreationRejected)
            }
            (Code::PolicyViolation, _) => Failure::config(format!(
                "{text}; a cluster policy rejects the topic"
            ))
.detail(remedy)
            .coded(LogCode::TopicCreationRejected),
            (Code::InvalidRequest, _) => Failure::retriable(format!(
                "{text}; a partition quota may be exhausted"
            ))
.detail(remedy)
            .coded(LogCode::KafkaThrottled),
            (code, _) => failed_with(&attempt, code),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_replication_replaces_no_explicit_value_and_lowers_none_of_the_brokers() {
        // The broker's factor and minimum, those of the file, and those of the first request.
        for (of_broker, of_file, expected) in [
            ((None, None), (None, None), (3, Some("2"))),
            ((Some(1), Some(1)), (None, None), (3, Some("2"))),
            ((Some(5), Some(3)), (None, None), (5, None)),
            ((Some(1), Some(1)), (None, Some("1")), (3, Some("1"))),
            ((Some(1), Some(1)), (Some(2), None), (2, None)),
            ((Some(1), Some(1)), (Some(-1), None), (-1, None)),
        ] {
            let broker = BrokerSettings {
                default_replication_factor: of_broker.0,
                min_insync_replicas: of_broker.1,
                ..BrokerSettings::default()
            };
            let mut settings = BTreeMap::new();
            if let Some(minimum) = of_file.1 {
                settings.insert(MIN_IN_SYNC_SETTING.to_owned(), String::from(minimum));
            }
            let plan = TopicSpec {
                topic: "orders",
                partitions: 1,
                replication_factor: of_file.0,
                settings: &settings,
            };
            let first = DefaultReplication::preferred(&broker)[0];
            let topic = plan.to_new_topic(first).unwrap();
            let minimum = topic
                .settings
                .first()
                .map(|(_, value)| value.to_str().unwrap());
            assert_eq!((topic.replication_factor, minimum), expected);
        }
    }
}
