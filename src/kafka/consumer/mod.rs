//! Reads Kafka with manually assigned partitions. No consumer here joins or commits to a group.

mod cursor;
mod follower;
mod reader;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod reader_tests;
mod scan;
mod single_topic;

use std::sync::Arc;

use rdkafka::consumer::BaseConsumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

pub(crate) use cursor::{Anchor, Anchors, PartitionCursor, TopicChange, TopicCursor};
pub(crate) use follower::{Follower, Tailer};
pub(crate) use reader::{ScanStart, ScannedPartition, TopicReader, scan_ranges};
pub(crate) use single_topic::{EndOffsets, IfMissing, ReadEnd, StateReader};

use super::{LoggingContext, Settings, classify, describe, failed, failed_with};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;

/// Properties of a consumer with manually assigned partitions. They override the user's.
const READER_SETTINGS: [(&str, &str); 7] = [
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("enable.partition.eof", "true"),
    ("auto.offset.reset", "earliest"),
    ("isolation.level", "read_committed"),
    ("allow.auto.create.topics", "false"),
    ("fetch.wait.max.ms", "50"),
];

/// A client that fetches. It must not list offsets; see [`Inspector`](super::Inspector).
pub(crate) type Consumer = BaseConsumer<LoggingContext>;

impl Settings {
    /// The settings of a `read_committed` client that joins no group. `overrides` are librdkafka
    /// properties. Only a client with a `group.id` can fetch records; one without it needs no
    /// connection to a coordinator.
    pub(crate) fn for_reader<'a>(
        &self,
        overrides: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let mut settings = self.clone();
        for (name, value) in READER_SETTINGS.into_iter().chain(overrides) {
            settings.force(name, value);
        }
        settings
    }

    /// Creates a consumer for manually assigned partitions; see [`Settings::for_reader`].
    pub(crate) fn create_reader<'a>(
        &self,
        overrides: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Arc<Consumer>, Failure> {
        self.for_reader(overrides).create(LoggingContext::default())
    }
}

/// Makes end offsets high watermarks, regardless of open transactions.
pub(super) const READ_UNCOMMITTED: (&str, &str) = ("isolation.level", "read_uncommitted");

/// Converts an error from reading a topic into a failure with its remedy.
pub(super) fn read_failure(attempt: &str, code: Code) -> Failure {
    let text = format!("{attempt}: {}", describe(code));
    match code {
        Code::TopicAuthorizationFailed => Failure::retriable(format!(
            "{text}; grant the client's principal READ on the topic"
        ))
        .coded(LogCode::KafkaAclMissing)
        .about_rights(),
        Code::UnknownTopicOrPartition | Code::UnknownPartition => {
            Failure::retriable(text).coded(LogCode::TopicMissing)
        }
        Code::InvalidTopic => Failure::config(text),
        _ => failed_with(attempt, code),
    }
}

/// Ignores a consumer poll error that librdkafka retries by itself. `attempt` describes the
/// operation for the error message.
///
/// # Errors
/// The error is permanent, or is a missing topic ACL, which librdkafka would retry silently.
pub(crate) fn ignore_if_retried(
    log: &LoggingContext,
    attempt: &str,
    error: &KafkaError,
) -> Result<(), Failure> {
    let code = log.polled_code(error);
    match classify(code).0 {
        // The client retries this too, but without reporting it.
        _ if code == Code::TopicAuthorizationFailed => Err(read_failure(attempt, code)),
        // Retried by the client.
        Class::Retriable => Ok(()),
        // EOF events are enabled on purpose, and the consumer group is never joined.
        _ if matches!(code, Code::PartitionEOF | Code::GroupAuthorizationFailed) => Ok(()),
        _ => Err(failed(&format!("{attempt} (needs READ)"), error)),
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::ClientContext as _;

    use super::*;

    #[test]
    fn a_reader_retries_a_connection_throttle_but_not_rejected_credentials() {
        for (reason, retried) in [("Too many connects", true), ("Access denied", false)] {
            let log = LoggingContext::default();
            log.error(KafkaError::Global(Code::Authentication), reason);
            let polled = KafkaError::MessageConsumption(Code::Authentication);
            assert_eq!(
                ignore_if_retried(&log, "read", &polled).is_ok(),
                retried,
                "{reason}"
            );
        }
    }
}
