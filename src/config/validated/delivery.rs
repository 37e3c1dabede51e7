//! Where events go: topics, dead letters, bounds.

use std::collections::BTreeMap;
use std::time::Duration;

use super::KafkaProperties;

/// How a source's records get to Kafka.
#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    /// Producer properties: worker `producer.*` overlaid with `producer.override.*`, Java names,
    /// with `bootstrap.servers` and (as a fallback) the worker's security settings.
    pub(crate) producer: KafkaProperties,
    /// `topic.creation.*`; `None` leaves creation to the broker.
    pub(crate) topic_creation: Option<TopicCreation>,
    /// Bounds on memory.
    pub(crate) limits: Limits,
    /// Events and position in one Kafka transaction; `None` is at-least-once delivery.
    pub(crate) exactly_once: Option<ExactlyOnce>,
}

/// `exactly.once.*` and `transaction.*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExactlyOnce {
    /// `<group.id>-<connector>-0`, as Connect names it, so that each fences the other.
    pub(crate) transactional_id: String,
    /// When a transaction ends.
    pub(crate) boundary: Boundary,
    /// The producer's `transaction.timeout.ms`.
    pub(crate) timeout: Duration,
    /// `transaction.max.records`: a larger Postgres transaction is committed in parts.
    pub(crate) max_records: u64,
}

/// `transaction.boundary`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Boundary {
    /// When nothing more is waiting, at a bounded rate.
    Poll,
    /// After this time.
    Interval(Duration),
    /// With each Postgres transaction.
    Connector,
}

/// `topic.creation.*`.
#[derive(Debug, Clone)]
pub(crate) struct TopicCreation {
    /// Named groups in order, then the default group.
    pub(crate) groups: Vec<TopicGroup>,
}

/// One group of `topic.creation.*`.
#[derive(Debug, Clone)]
pub(crate) struct TopicGroup {
    /// Group name; `default` for the last.
    pub(crate) name: String,
    /// `include`; empty means every topic (the default group).
    pub(crate) include: Vec<fancy_regex::Regex>,
    /// `exclude`; wins over `include`.
    pub(crate) exclude: Vec<fancy_regex::Regex>,
    /// `partitions`; -1 is the broker's default.
    pub(crate) partitions: i32,
    /// `replication.factor`; -1 is the broker's default, and `None` means that it is not set.
    pub(crate) replication_factor: Option<i32>,
    /// Topic configuration.
    pub(crate) settings: BTreeMap<String, String>,
}

impl TopicGroup {
    /// Changes the settings for a topic that gets records without a key, which a compacted topic rejects. If only
    /// compaction was to remove records, none expires. Returns whether the group had compaction.
    pub(crate) fn leave_out_compaction(&mut self) -> bool {
        let policy = self.settings.get_mut("cleanup.policy");
        let Some(policy) = policy.filter(|policy| policy.contains("compact")) else {
            return false;
        };
        if !std::mem::replace(policy, "delete".to_owned()).contains("delete") {
            self.settings
                .insert("retention.ms".to_owned(), "-1".to_owned());
        }
        true
    }
}

/// `errors.*`.
#[derive(Debug, Clone)]
pub(crate) struct ErrorPolicy {
    /// `errors.tolerance` is `all`: a poison event goes to the dead-letter topic or, without one, is
    /// skipped, counted and logged.
    pub(crate) tolerate: bool,
    /// `errors.deadletterqueue.*`; `None` without a topic.
    pub(crate) dead_letters: Option<DeadLetters>,
    /// `errors.deadletterqueue.order` is `none`, with or without a topic. Only that lets a sink ignore blocked keys.
    pub(crate) is_unordered: bool,
    /// `errors.max.retries`: attempts before giving up; `None` is for ever.
    pub(crate) max_retries: Option<u32>,
    /// `errors.retry.timeout`: how long attempts may go on failing; `None` is for ever.
    pub(crate) retry_timeout: Option<Duration>,
    /// `retriable.restart.connector.wait.ms`, or `errors.retry.delay.max.ms` if that is shorter:
    /// longest wait between two attempts.
    pub(crate) max_backoff: Duration,
}

impl ErrorPolicy {
    /// Where poison events go; `None` when they stop the connector, or are skipped.
    pub(crate) fn letters_in_use(&self) -> Option<&DeadLetters> {
        self.dead_letters.as_ref().filter(|_| self.tolerate)
    }
}

/// `errors.deadletterqueue.*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeadLetters {
    /// `errors.deadletterqueue.topic.name`.
    pub(crate) topic: String,
    /// `errors.deadletterqueue.topic.replication.factor`; `None` when it is not set.
    pub(crate) replication_factor: Option<i32>,
    /// `errors.deadletterqueue.context.headers.enable`.
    pub(crate) context_headers: bool,
    /// `errors.deadletterqueue.order` is `aggregate`: later events of an aggregate follow its dead
    /// letter.
    pub(crate) by_aggregate: bool,
    /// `errors.deadletterqueue.order` is not set, so its requirements must not stop a sink.
    pub(crate) is_order_default: bool,
}

impl DeadLetters {
    /// The topic that says what became of dead letters.
    pub(crate) fn audit_topic(&self) -> String {
        format!("{}{}", self.topic, Self::AUDIT)
    }

    /// What follows the name of the dead-letter topic.
    pub(super) const AUDIT: &str = ".audit";
}

/// Bounds on memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Bytes handed to Kafka and not yet acknowledged, at most.
    pub(crate) in_flight_bytes: usize,
    /// Records handed to Kafka and not yet acknowledged, at most.
    pub(crate) in_flight_records: usize,
}
