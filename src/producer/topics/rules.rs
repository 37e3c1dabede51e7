//! Reads broker and topic limits, so that a record that they would reject is detected before it is
//! sent. A rejection fails the producer, and everything unacknowledged is read again. An oversized
//! request even closes the connection without a response.
//!
//! Reading the limits needs an ACL that producing does not, and few records need them. So they are
//! read before a record that is larger than any default or than its topic's batch limit, and for every
//! topic once a record has been rejected. If they cannot be read, the broker rejects such records one at
//! a time. Limits can change, so they are read again before they are used to reject a record.
//!
//! If a topic's `max.message.bytes` is lowered while the connector runs, the next oversized record or batch therefore
//! costs a retry. So does the first record after a start that Kafka rejects for a missing key or for its timestamp.

use std::collections::HashMap;
use std::time::Instant;

use super::Freshness;
use super::compressed::ProducerCodec;
use super::violation::Violation;
use crate::common::record::{Record, wall_clock_ms};
use crate::kafka::{BATCH_BYTES, Inspector, REQUEST_OVERHEAD, Settings, TopicSettings};

/// The minimum overhead of a batch with one record.
const BATCH_OVERHEAD: usize = 68;

/// The allowed clock skew to a broker, in milliseconds. A timestamp this close to a limit is left
/// to the broker.
const MAX_CLOCK_SKEW_MS: i64 = 60_000;

/// The known limits of the brokers and topics that one producer writes to.
pub(in crate::producer) struct Rules {
    /// Each topic's limits, with the time of their lookup.
    topics: HashMap<String, (TopicRules, Instant)>,
    /// `socket.request.max.bytes`: `None` before the lookup, `Some(None)` if it could not be read.
    request_bytes: Option<Option<usize>>,
    /// Brokers check sizes after compression.
    codec: Option<ProducerCodec>,
    checks_all_topics: bool,
}

/// One topic's limits. An unknown limit rejects nothing.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct TopicRules {
    max_message_bytes: Option<usize>,
    segment_bytes: Option<usize>,
    requires_key: bool,
    /// How far a timestamp may be behind and ahead of the clock, in milliseconds.
    behind_ms: Option<i64>,
    ahead_ms: Option<i64>,
}

impl Rules {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            topics: HashMap::new(),
            request_bytes: None,
            codec: ProducerCodec::of(settings),
            checks_all_topics: false,
        }
    }

    pub(super) fn compresses(&self) -> bool {
        self.codec.is_some()
    }

    /// From now on, looks up the limits of every topic.
    pub(super) fn check_all_topics(&mut self) {
        self.checks_all_topics = true;
    }

    /// Whether the topic's limits must be looked up before `record` is sent or rejected. `batch_limit` is the
    /// largest batch that the topic accepted at an earlier time.
    pub(super) fn needs_lookup(
        &self,
        record: &Record<'_>,
        batch_limit: Option<usize>,
        freshness: Freshness,
    ) -> bool {
        match self.topics.get(record.topic.as_ref()) {
            Some((_, at)) => self.violation(record).is_some() && freshness.is_stale(*at),
            None => {
                let size = record.size();
                self.checks_all_topics
                    || size > BATCH_BYTES
                    || batch_limit.is_some_and(|most| size + BATCH_OVERHEAD > most)
            }
        }
    }

    /// Looks up the limits of the record's topic and, if needed, of the brokers. Returns the
    /// largest batch that the topic accepts.
    pub(super) async fn look_up(
        &mut self,
        record: &Record<'_>,
        admin: &Inspector,
    ) -> Option<usize> {
        let topic = record.topic.as_ref();
        let began = Instant::now();
        let of_cluster = async {
            match self.request_bytes {
                Some(known)
                    if known.is_none_or(|most| record.size() + REQUEST_OVERHEAD <= most) =>
                {
                    known
                }
                _ => admin.broker_settings().await.ok()?.socket_request_max_bytes,
            }
        };
        // Concurrently, so that unresponsive brokers cost one timeout.
        let (bytes, config) = tokio::join!(of_cluster, admin.topic_settings(topic));
        self.request_bytes = Some(bytes);
        let rules = TopicRules::of(&config.unwrap_or_default());
        if rules.batch_bytes().is_none() {
            tracing::info!(
                of = topic,
                "cannot read the record limits; grant DESCRIBE_CONFIGS, or each rejected record costs a retry"
            );
        }
        self.topics.insert(topic.to_owned(), (rules, began));
        rules.batch_bytes()
    }

    /// Sets the `max.message.bytes` that a missing topic will have.
    pub(super) fn assume_limit(&mut self, topic: &str, bytes: usize) {
        let rules = TopicRules {
            max_message_bytes: Some(bytes),
            ..TopicRules::default()
        };
        self.topics
            .insert(topic.to_owned(), (rules, Instant::now()));
    }

    /// Why Kafka would reject `record`, if that is certain.
    pub(super) fn violation(&self, record: &Record<'_>) -> Option<Violation> {
        if self.topics.is_empty() {
            return None;
        }
        // A record that passes as it is needs no compression here, because a batch never grows by it.
        let uncompressed = self.violation_at_size(record, record.size())?;
        let Some(codec) = &self.codec else {
            return Some(uncompressed);
        };
        // A record that cannot be measured exceeds no limit.
        let batch_bytes = codec.batch_bytes(record).unwrap_or(0);
        self.violation_at_size(record, batch_bytes.saturating_sub(BATCH_OVERHEAD))
    }

    /// Why Kafka would reject `record`, if it took `size` bytes besides [`BATCH_OVERHEAD`].
    fn violation_at_size(&self, record: &Record<'_>, size: usize) -> Option<Violation> {
        if let Some(most) = self.request_bytes.flatten()
            && size + REQUEST_OVERHEAD > most
        {
            return Some(Violation::Other(format!(
                "larger than the request size limit; raise socket.request.max.bytes of the brokers ({most})"
            )));
        }
        let (rules, _) = self.topics.get(record.topic.as_ref())?;
        rules.violation(record, size, wall_clock_ms())
    }
}

impl TopicRules {
    fn of(settings: &TopicSettings) -> Self {
        let bound = |ms: Option<i64>| ms.filter(|_| !settings.has_log_append_time);
        Self {
            max_message_bytes: settings.max_message_bytes,
            segment_bytes: settings.segment_bytes,
            requires_key: settings.is_compacted() == Some(true),
            behind_ms: bound(settings.timestamp_before_max_ms),
            ahead_ms: bound(settings.timestamp_after_max_ms),
        }
    }

    /// The largest batch that the topic accepts.
    fn batch_bytes(&self) -> Option<usize> {
        let limits = [self.max_message_bytes, self.segment_bytes];
        limits.into_iter().flatten().min()
    }

    /// Which of the topic's limits a record of `size` bytes violates, if any.
    fn violation(&self, record: &Record<'_>, size: usize, now_ms: i64) -> Option<Violation> {
        if let Some(most) = self.batch_bytes()
            && size + BATCH_OVERHEAD > most
        {
            return Some(Violation::TopicLimit {
                max_message_bytes: self.max_message_bytes,
                segment_bytes: self.segment_bytes,
            });
        }
        if self.requires_key && record.key.is_none() {
            return Some(Violation::MissingKey);
        }
        let ahead_ms = record.timestamp_ms?.saturating_sub(now_ms);
        let beyond = |bound: Option<i64>, distance: i64| {
            bound.is_some_and(|most| distance > most.saturating_add(MAX_CLOCK_SKEW_MS))
        };
        let outside =
            beyond(self.ahead_ms, ahead_ms) || beyond(self.behind_ms, ahead_ms.saturating_neg());
        let reason = "the timestamp lies outside message.timestamp.before.max.ms and \
                      message.timestamp.after.max.ms of the topic";
        outside.then(|| Violation::Other(reason.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::KafkaProperties;
    use crate::kafka::Role;
    use crate::producer::tests::{TOPIC, record};

    #[test]
    fn a_compressed_record_is_rejected_only_if_its_batch_exceeds_the_limit() {
        let value: String = (0..2000).map(|n| format!("line {n}, ")).collect();
        let record = record("k", "1", value.as_bytes());
        for transport in ["librdkafka", "batching"] {
            for codec in ["gzip", "snappy", "lz4", "zstd"] {
                let pairs = [
                    ("bootstrap.servers", "localhost:1"),
                    ("transport", transport),
                    ("compression.type", codec),
                ];
                let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
                let java = KafkaProperties(pairs.into());
                let settings = Settings::translate(&java, Role::Producer, "test").unwrap();
                let mut rules = Rules::new(&settings);
                let bytes = rules.codec.as_ref().unwrap().batch_bytes(&record).unwrap();
                assert!(bytes < record.size(), "{transport}, {codec}");
                rules.assume_limit(TOPIC, bytes);
                assert_eq!(rules.violation(&record), None, "{transport}, {codec}");
                rules.assume_limit(TOPIC, bytes - 1);
                assert!(
                    matches!(rules.violation(&record), Some(Violation::TopicLimit { .. })),
                    "{transport}, {codec}"
                );
            }
        }
    }

    #[test]
    fn a_topic_s_rules_judge_only_what_is_certain() {
        let now = 1_700_000_000_000;
        let rules = TopicRules {
            max_message_bytes: Some(1000),
            segment_bytes: None,
            requires_key: true,
            behind_ms: Some(5_000),
            ahead_ms: Some(i64::MAX),
        };
        let refused = |record: &Record<'_>, now_ms| {
            let why = rules.violation(record, record.size(), now_ms);
            why.map_or_else(String::new, |why| why.to_string())
        };
        let good = record("k", "1", b"{}");
        assert_eq!(refused(&good, now), "");
        assert_eq!(refused(&good, now + 5_000 + MAX_CLOCK_SKEW_MS), "");
        assert!(refused(&good, now + 5_001 + MAX_CLOCK_SKEW_MS).contains("timestamp"));
        assert!(
            refused(&record("k", "1", &[b'x'; 1000]), now).contains("max.message.bytes (1000)")
        );
        let mut keyless = record("k", "1", b"{}");
        keyless.key = None;
        assert!(refused(&keyless, now).contains("key"));
        assert_eq!(TopicRules::default().violation(&keyless, 1 << 40, 0), None);
    }
}
