//! The settings of topics and brokers. A setting is unknown if the principal lacks the
//! `DescribeConfigs` ACL, or the broker does not support that request. Neither is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use rdkafka::error::RDKafkaErrorCode as Code;

use super::{ANY_TOPIC, Inspector, RequestError};
use crate::common::check_result::Outcome;
use crate::common::foreign::{ConfigEntries, Resource, describe_configs};

/// Kafka's default `delete.retention.ms`, which is assumed for a topic whose settings may not be read.
const DEFAULT_DELETE_RETENTION_MS: i64 = 86_400_000;

/// How a topic loses records. It can do both, or neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CleanupPolicy {
    pub(crate) compacts: bool,
    pub(crate) deletes: bool,
}

impl fmt::Display for CleanupPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.compacts, self.deletes) {
            (true, true) => "compact,delete",
            (true, false) => "compact",
            (false, true) => "delete",
            (false, false) => "",
        })
    }
}

/// The topic settings of the same names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TopicSettings {
    pub(crate) cleanup_policy: Option<CleanupPolicy>,
    /// Negative for no limit.
    pub(crate) retention_ms: Option<i64>,
    /// Negative for no limit.
    pub(crate) retention_bytes: Option<i64>,
    /// Negative for no limit, which is Redpanda's default.
    pub(crate) delete_retention_ms: Option<i64>,
    pub(crate) max_message_bytes: Option<usize>,
    pub(crate) segment_bytes: Option<usize>,
    /// The broker replaces the records' timestamps.
    pub(crate) has_log_append_time: bool,
    pub(crate) timestamp_before_max_ms: Option<i64>,
    pub(crate) timestamp_after_max_ms: Option<i64>,
    /// Both of these limits before Kafka 3.6.
    pub(crate) timestamp_difference_max_ms: Option<i64>,
}

impl TopicSettings {
    fn parse(entries: &ConfigEntries) -> Self {
        Self {
            cleanup_policy: policy(entries, "cleanup.policy"),
            retention_ms: value(entries, "retention.ms"),
            retention_bytes: value(entries, "retention.bytes"),
            delete_retention_ms: value(entries, "delete.retention.ms"),
            max_message_bytes: value(entries, "max.message.bytes"),
            segment_bytes: value(entries, "segment.bytes"),
            has_log_append_time: entries
                .get("message.timestamp.type")
                .is_some_and(|kind| kind == "LogAppendTime"),
            timestamp_before_max_ms: value(entries, "message.timestamp.before.max.ms"),
            timestamp_after_max_ms: value(entries, "message.timestamp.after.max.ms"),
            timestamp_difference_max_ms: value(entries, "message.timestamp.difference.max.ms"),
        }
    }

    pub(crate) fn is_compacted(&self) -> Option<bool> {
        self.cleanup_policy.map(|policy| policy.compacts)
    }

    /// The age at which Kafka deletes records; `i64::MAX` if it never does.
    pub(crate) fn expiry_ms(&self) -> Option<i64> {
        match self.cleanup_policy {
            Some(policy) if !policy.deletes => Some(i64::MAX),
            _ => self
                .retention_ms
                .map(|ms| if ms < 0 { i64::MAX } else { ms }),
        }
    }

    /// The timestamp up to which compaction may have removed tombstones; `i64::MIN` if it never does.
    pub(crate) fn tombstones_expired_ms(&self, now_ms: i64) -> i64 {
        match self.delete_retention_ms {
            Some(..0) => i64::MIN,
            ms => now_ms.saturating_sub(ms.unwrap_or(DEFAULT_DELETE_RETENTION_MS)),
        }
    }
}

/// The broker settings of the same names.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct BrokerSettings {
    pub(crate) auto_create_topics: Option<bool>,
    pub(crate) default_replication_factor: Option<i32>,
    pub(crate) log_cleanup_policy: Option<CleanupPolicy>,
    pub(crate) log_retention_ms: Option<u128>,
    /// The default of a topic's `max.message.bytes`.
    pub(crate) message_max_bytes: Option<usize>,
    pub(crate) min_insync_replicas: Option<i32>,
    pub(crate) socket_request_max_bytes: Option<usize>,
    pub(crate) transaction_max_timeout_ms: Option<u128>,
}

impl BrokerSettings {
    /// The settings of a topic that is created with `overrides`, with the broker's defaults for how it loses records.
    pub(crate) fn new_topic(&self, overrides: &ConfigEntries) -> TopicSettings {
        let own = TopicSettings::parse(overrides);
        TopicSettings {
            cleanup_policy: own.cleanup_policy.or(self.log_cleanup_policy),
            ..own
        }
    }
}

fn policy(entries: &ConfigEntries, name: &str) -> Option<CleanupPolicy> {
    entries.get(name).map(|text| CleanupPolicy {
        compacts: text.contains("compact"),
        deletes: text.contains("delete"),
    })
}

fn value<T: FromStr>(entries: &ConfigEntries, name: &str) -> Option<T> {
    entries.get(name)?.parse().ok()
}

impl Inspector {
    pub(crate) async fn topic_settings(&self, topic: &str) -> Result<TopicSettings, RequestError> {
        let mut found = self.settings_of_topics(&[topic]).await?;
        Ok(found.pop().unwrap_or_default())
    }

    /// The result of `walpost check` for a topic that exists, and in whose settings no fault was found.
    pub(crate) async fn describe_existing(&self, topic: &str) -> Outcome {
        let exists = format!("topic {topic:?} exists");
        match self.topic_settings(topic).await {
            Ok(settings) if settings.cleanup_policy.is_some() => Outcome::Passed(exists),
            _ => Outcome::not_checked(format!(
                "{exists}, but its settings cannot be read; grant DESCRIBE_CONFIGS on it"
            )),
        }
    }

    /// The settings of several topics, in their order, with one request.
    pub(crate) async fn settings_of_topics(
        &self,
        topics: &[impl AsRef<str> + Sync],
    ) -> Result<Vec<TopicSettings>, RequestError> {
        let names = BTreeSet::from_iter(topics.iter().map(|topic| topic.as_ref().to_owned()));
        let found = self.detached(move |it| it.configs(Resource::Topic, &names, None));
        let found = found.await?;
        let entries = topics.iter().map(|topic| found.get(topic.as_ref()));
        let settings = entries.map(|entries| entries.map(TopicSettings::parse));
        Ok(settings.map(Option::unwrap_or_default).collect())
    }

    /// The settings of one broker, if possible a connected one. The others are assumed to match.
    pub(crate) async fn broker_settings(&self) -> Result<BrokerSettings, RequestError> {
        let found = self.detached(|it| {
            let metadata = it.metadata(Some(ANY_TOPIC))?;
            let first = metadata.brokers().first().ok_or(Code::AllBrokersDown)?;
            let connected = Some(metadata.orig_broker_id()).filter(|id| *id >= 0);
            let broker = connected.unwrap_or(first.id());
            // A broker describes only itself.
            it.configs(Resource::Broker, &[broker.to_string()].into(), Some(broker))
        });
        let entries = found.await?.into_values().next().unwrap_or_default();
        Ok(BrokerSettings {
            auto_create_topics: value(&entries, "auto.create.topics.enable"),
            default_replication_factor: value(&entries, "default.replication.factor"),
            log_cleanup_policy: policy(&entries, "log.cleanup.policy"),
            log_retention_ms: value(&entries, "log.retention.ms"),
            message_max_bytes: value(&entries, "message.max.bytes"),
            min_insync_replicas: value(&entries, "min.insync.replicas"),
            socket_request_max_bytes: value(&entries, "socket.request.max.bytes"),
            transaction_max_timeout_ms: value(&entries, "transaction.max.timeout.ms"),
        })
    }

    fn configs(
        &self,
        kind: Resource,
        names: &BTreeSet<String>,
        broker: Option<i32>,
    ) -> Result<BTreeMap<String, ConfigEntries>, RequestError> {
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }
        self.ask(
            |timeout| match describe_configs(self.client(), kind, names, broker, timeout) {
                Err(Code::UnsupportedFeature | Code::UnsupportedVersion) => Ok(BTreeMap::new()),
                response => response,
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_never_expire_with_a_negative_retention() {
        const NOW: i64 = 100_000_000;
        for (retention, expired) in [
            (None, NOW - 86_400_000),
            (Some("7"), NOW - 7),
            (Some("0"), NOW),
            (Some("-1"), i64::MIN),
        ] {
            let entry = retention.map(|ms| ("delete.retention.ms".to_owned(), ms.to_owned()));
            let settings = TopicSettings::parse(&entry.into_iter().collect());
            assert_eq!(
                settings.tombstones_expired_ms(NOW),
                expired,
                "{retention:?}"
            );
        }
    }

    #[test]
    fn records_expire_only_if_the_policy_deletes_them() {
        for (policy, retention, is_compacted, expiry) in [
            (None, None, None, None),
            (None, Some("7"), None, Some(7)),
            (Some("delete"), Some("7"), Some(false), Some(7)),
            (Some("delete"), Some("-1"), Some(false), Some(i64::MAX)),
            (Some("compact"), Some("7"), Some(true), Some(i64::MAX)),
            (Some("delete, compact"), Some("7"), Some(true), Some(7)),
            (Some(""), Some("7"), Some(false), Some(i64::MAX)),
        ] {
            let entries = [("cleanup.policy", policy), ("retention.ms", retention)];
            let entries = entries
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
            let settings = TopicSettings::parse(&entries.collect());
            let found = (settings.is_compacted(), settings.expiry_ms());
            assert_eq!(found, (is_compacted, expiry), "{policy:?} {retention:?}");
        }
    }
}
