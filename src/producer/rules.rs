//! What brokers refuse for good, read from their settings, so that a record is judged before it is
//! sent. A refusal ends the producer, and all that Kafka had not acknowledged is read again; a
//! request that is too large even costs the connection, without an answer.
//!
//! The question takes a right that producing does not, and few records need it. So it is asked before
//! a record that is larger than any default, and for every topic once something was refused. Without
//! an answer the broker's refusal tells, one record at a time.

use std::collections::HashMap;
use std::time::{SystemTime, UNIX_EPOCH};

use rdkafka::admin::ConfigResource;
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::kafka::{Admin, BATCH_BYTES, REQUEST_OVERHEAD, Settings, describe};
use crate::record::Record;

/// The least that a batch adds to the bytes of its only record.
const BATCH_OVERHEAD: usize = 68;

/// How far a broker's clock may be from ours, in milliseconds: a time so near to the limit is left
/// to the broker.
const CLOCKS: i64 = 60_000;

/// What is known of the brokers that one producer produces to.
pub(super) struct Rules {
    topics: HashMap<String, TopicRules>,
    /// `socket.request.max.bytes`, once asked for and where it is told.
    request_bytes: Option<Option<usize>>,
    /// Sizes are compared after compression, so they say nothing before.
    compresses: bool,
    is_wary: bool,
}

/// What one topic refuses; what is not known refuses nothing.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct TopicRules {
    batch_bytes: Option<usize>,
    wants_key: bool,
    /// How far a timestamp may lie behind the clock and ahead of it, in milliseconds.
    behind_ms: Option<i64>,
    ahead_ms: Option<i64>,
}

impl Rules {
    pub(super) fn new(settings: &Settings) -> Self {
        let codec = settings.get("compression.type");
        Self {
            topics: HashMap::new(),
            request_bytes: None,
            compresses: codec.is_some_and(|codec| codec != "none"),
            is_wary: false,
        }
    }

    /// Something was refused: from now on every topic is asked.
    pub(super) fn be_wary(&mut self) {
        self.is_wary = true;
    }

    /// Whether the topic is to be asked before `record`.
    pub(super) fn lacks(&self, record: &Record<'_>) -> bool {
        (self.is_wary || record.size() > BATCH_BYTES)
            && !self.topics.contains_key(record.topic.as_ref())
    }

    /// Asks for a topic's rules, and for the brokers' if that was not done. Returns the largest batch
    /// that the topic takes.
    pub(super) async fn learn(&mut self, topic: &str, admin: &Admin) -> Option<usize> {
        let of_cluster = async {
            match self.request_bytes {
                Some(known) => known,
                None => unless_denied(admin.broker_settings().await, "the cluster")
                    .and_then(|told| number(&told, "socket.request.max.bytes")),
            }
        };
        // Side by side: brokers that do not answer are waited for once.
        let (bytes, told) = tokio::join!(of_cluster, admin.topic_settings(topic));
        self.request_bytes = Some(bytes);
        let rules = unless_denied(told, topic)
            .map_or_else(TopicRules::default, |told| TopicRules::read(&told));
        self.topics.insert(topic.to_owned(), rules);
        rules.batch_bytes
    }

    /// Why `record` would be refused, where that is certain.
    pub(super) fn refusal(&self, record: &Record<'_>) -> Option<String> {
        if self.topics.is_empty() {
            return None;
        }
        let size = match self.compresses {
            true => 0,
            false => record.size(),
        };
        if let Some(most) = self.request_bytes.flatten()
            && size + REQUEST_OVERHEAD > most
        {
            return Some(format!(
                "larger than the request size limit; raise socket.request.max.bytes of the brokers ({most})"
            ));
        }
        let rules = self.topics.get(record.topic.as_ref())?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_ms = now.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(0));
        rules.refuse(record, size, now_ms)
    }
}

impl TopicRules {
    fn read(settings: &ConfigResource) -> Self {
        let text = |name: &str| settings.get(name).and_then(|entry| entry.value.as_deref());
        // Appended records get the broker's time.
        let created = text("message.timestamp.type") != Some("LogAppendTime");
        let bound = |name: &str| number::<i64>(settings, name).filter(|_| created);
        let batch = number::<usize>(settings, "max.message.bytes");
        let segment = number::<usize>(settings, "segment.bytes");
        Self {
            batch_bytes: batch.into_iter().chain(segment).min(),
            wants_key: text("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
            behind_ms: bound("message.timestamp.before.max.ms"),
            ahead_ms: bound("message.timestamp.after.max.ms"),
        }
    }

    fn refuse(&self, record: &Record<'_>, size: usize, now_ms: i64) -> Option<String> {
        if let Some(most) = self.batch_bytes
            && size + BATCH_OVERHEAD > most
        {
            return Some(format!(
                "larger than the topic's limit; raise its max.message.bytes ({most})"
            ));
        }
        if self.wants_key && record.key.is_none() {
            return Some("a compacted topic needs a key on every record".to_owned());
        }
        let ahead_ms = record.timestamp_ms?.saturating_sub(now_ms);
        let beyond = |bound: Option<i64>, distance: i64| {
            bound.is_some_and(|most| distance > most.saturating_add(CLOCKS))
        };
        let outside =
            beyond(self.ahead_ms, ahead_ms) || beyond(self.behind_ms, ahead_ms.saturating_neg());
        outside.then(|| {
            "the timestamp lies outside message.timestamp.before.max.ms and \
             message.timestamp.after.max.ms of the topic"
                .to_owned()
        })
    }
}

fn number<N: std::str::FromStr>(settings: &ConfigResource, name: &str) -> Option<N> {
    settings.get(name)?.value.as_ref()?.parse().ok()
}

/// An answer that is not given changes nothing but how soon a refusal is known.
fn unless_denied(answer: Result<ConfigResource, Code>, of: &str) -> Option<ConfigResource> {
    answer
        .inspect_err(|code| {
            tracing::info!(
                of,
                "cannot read the record limits: {}; grant \
                 DESCRIBE_CONFIGS, or each rejected record costs a retry",
                describe(*code)
            );
        })
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producer::tests::record;

    #[test]
    fn a_topic_s_rules_judge_only_what_is_certain() {
        let now = 1_700_000_000_000;
        let rules = TopicRules {
            batch_bytes: Some(1000),
            wants_key: true,
            behind_ms: Some(5_000),
            ahead_ms: Some(i64::MAX),
        };
        let refused = |record: &Record<'_>, now_ms| {
            let why = rules.refuse(record, record.size(), now_ms);
            why.unwrap_or_default()
        };
        let good = record("k", "1", b"{}");
        assert_eq!(refused(&good, now), "");
        assert_eq!(refused(&good, now + 5_000 + CLOCKS), "");
        assert!(refused(&good, now + 5_001 + CLOCKS).contains("timestamp"));
        assert!(
            refused(&record("k", "1", &[b'x'; 1000]), now).contains("max.message.bytes (1000)")
        );
        let mut keyless = record("k", "1", b"{}");
        keyless.key = None;
        assert!(refused(&keyless, now).contains("key"));
        assert_eq!(TopicRules::default().refuse(&keyless, 1 << 40, 0), None);
    }
}
