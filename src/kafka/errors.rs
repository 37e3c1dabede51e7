//! Classifies librdkafka's error codes as retriable, configuration or poison errors.
//!
//! A poison record may be skipped, so a code is poison only if the record itself causes it.

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;

/// How a change event comes to lack the key that a compacted topic needs. It continues a sentence.
pub(crate) const MISSING_KEY_ADVICE: &str = "; a truncate has no key, so skip it with skipped.operations=t; \
    a table without a primary key needs message.key.columns";

pub(super) const GRANT_WRITE: &str =
    "Grant the producer's principal WRITE and DESCRIBE on the topic.";

const CREATE_TOPIC: &str = "Unless you create the topic, set topic.creation.default.partitions and \
    topic.creation.default.replication.factor, or let the broker create topics.";

/// Stands for a successful delivery report without an offset. librdkafka itself uses this code only
/// in consumers.
pub(crate) const UNCONFIRMED: Code = Code::NoOffset;

/// The error class of a code, and the remedy in whole sentences if an operator can fix the cause.
pub(crate) fn classify(code: Code) -> (Class, Option<&'static str>) {
    use Class::{Config, Poison, Retriable};
    match code {
        // ACLs and topics are often created after the first event. Retrying loses nothing and needs
        // no restart.
        Code::TopicAuthorizationFailed => (Retriable, Some(GRANT_WRITE)),
        Code::ClusterAuthorizationFailed => (
            Config,
            Some(
                "Grant the producer's principal WRITE on the topics (before Kafka 2.8 also \
                 IDEMPOTENT_WRITE on the cluster).",
            ),
        ),
        Code::TransactionalIdAuthorizationFailed => (
            Config,
            Some("Grant the producer's principal WRITE and DESCRIBE on its transactional id."),
        ),
        Code::InvalidTransactionTimeout => (
            Config,
            Some(
                "Set producer.override.transaction.timeout.ms to at most the brokers' \
                 transaction.max.timeout.ms.",
            ),
        ),
        Code::GroupAuthorizationFailed => (
            Config,
            Some("Grant the client's principal READ on its consumer group."),
        ),
        Code::Authentication | Code::SaslAuthenticationFailed => (
            Config,
            Some("Check sasl.mechanism and sasl.jaas.config, or the client certificate."),
        ),
        Code::UnsupportedSASLMechanism => (
            Config,
            Some("Set sasl.mechanism to one the broker has enabled."),
        ),
        Code::SSL => (
            Config,
            Some("Check security.protocol, ssl.truststore.* and the broker's certificate."),
        ),
        // A row that names a nonexistent partition is rejected before it is sent, so this is a
        // topic that was deleted after its first record.
        Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition => {
            (Retriable, Some(CREATE_TOPIC))
        }
        Code::InvalidTopic => (Poison, Some("Kafka does not accept this topic name.")),
        Code::MessageSizeTooLarge => (
            Poison,
            Some("Raise max.message.bytes of the topic, or message.max.bytes of the broker."),
        ),
        Code::MessageBatchTooLarge => (
            Poison,
            Some("Raise segment.bytes of the topic above the size of the record."),
        ),
        Code::InvalidRecord => (
            Poison,
            Some(
                "The broker rejects the record. Note that a compacted topic needs a key on every record.",
            ),
        ),
        Code::InvalidTimestamp => (
            Poison,
            Some(
                "The timestamp lies outside message.timestamp.before.max.ms and \
                 message.timestamp.after.max.ms of the topic.",
            ),
        ),
        // Azure Event Hubs throttles with the first of these.
        Code::PolicyViolation | Code::ThrottlingQuotaExceeded => (
            Retriable,
            Some("The broker is throttling this client or enforcing a policy. Check its quotas."),
        ),
        // MSK Serverless reports every exceeded quota this way.
        Code::InvalidRequest => (
            Retriable,
            Some(
                "A quota of the service may be exceeded. If it limits the record size, set \
                 producer.override.max.request.size below that limit.",
            ),
        ),
        Code::UnsupportedFeature | Code::UnsupportedVersion | Code::UnsupportedForMessageFormat => {
            (
                Config,
                Some("The broker is too old for an idempotent producer with headers (needs 0.11)."),
            )
        }
        Code::UnsupportedCompressionType => (
            Config,
            Some("The broker does not support this compression.type."),
        ),
        // For a configured replication factor, see `TopicSpec::failure`.
        Code::InvalidReplicationFactor => (
            Retriable,
            Some(
                "The cluster's default.replication.factor asks for more brokers than are registered. \
                 Start them, lower it, or create the topic yourself.",
            ),
        ),
        Code::InvalidRequiredAcks | Code::InvalidConfig => (Config, None),
        // Errors that are transient or that a new producer resolves: transport errors, timeouts,
        // reauthenticating too early (illegal SASL state), leader changes, too few replicas, lost
        // sequence state, fencing, records that were purged or failed with their batch, and a batch
        // corrupted in transit.
        _ => (Retriable, None),
    }
}

/// The cause that the log names for a code.
pub(crate) fn log_code(code: Code) -> LogCode {
    match code {
        Code::BrokerTransportFailure
        | Code::AllBrokersDown
        | Code::Resolve
        | Code::OperationTimedOut
        | Code::TimedOutQueue
        | Code::RequestTimedOut
        | Code::NetworkException
        | Code::BrokerNotAvailable => LogCode::KafkaUnreachable,
        Code::Authentication | Code::SaslAuthenticationFailed | Code::UnsupportedSASLMechanism => {
            LogCode::KafkaAuthenticationFailed
        }
        Code::SSL => LogCode::KafkaTlsFailed,
        Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::TransactionalIdAuthorizationFailed => LogCode::KafkaAclMissing,
        Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition => {
            LogCode::TopicMissing
        }
        Code::LeaderNotAvailable
        | Code::NotLeaderForPartition
        | Code::NotEnoughReplicas
        | Code::NotEnoughReplicasAfterAppend => LogCode::KafkaPartitionUnavailable,
        Code::PolicyViolation | Code::ThrottlingQuotaExceeded => LogCode::KafkaThrottled,
        Code::InvalidReplicationFactor => LogCode::KafkaTooFewBrokers,
        Code::Fenced | Code::InvalidProducerEpoch | Code::ProducerFenced => LogCode::ProducerFenced,
        Code::MessageTimedOut => LogCode::DeliveryStalled,
        Code::PollExceeded => LogCode::ConsumerPollIntervalExceeded,
        UNCONFIRMED => LogCode::DeliveryUnconfirmed,
        _ if classify(code).0 == Class::Poison => LogCode::PoisonEvent,
        _ => LogCode::KafkaError,
    }
}

/// A failure with the given class and message, marked as an authentication or access error if
/// `code` is one. At startup that is a configuration error. Once the client has connected, it
/// suggests a credential rotation and is retried.
pub(crate) fn failure_for_code(
    code: Code,
    class: Class,
    message: impl Into<Diagnostic>,
) -> Failure {
    let failure = Failure::of(class, message).coded(log_code(code));
    match code {
        Code::Authentication | Code::SaslAuthenticationFailed | Code::SSL => {
            failure.about_kafka_authentication()
        }
        Code::InvalidRecord => failure.about_missing_key(),
        Code::UnsupportedSASLMechanism
        | Code::ClusterAuthorizationFailed
        | Code::TransactionalIdAuthorizationFailed
        | Code::GroupAuthorizationFailed => failure.about_access(),
        _ => failure,
    }
}

/// The code's name and description, which never contain record data.
pub(crate) fn describe(code: Code) -> String {
    code.to_string()
}

/// The error code inside a `KafkaError`. rdkafka's own accessor omits some variants.
pub(crate) fn code_of(error: &KafkaError) -> Code {
    match error {
        KafkaError::Transaction(inner) => inner.code(),
        KafkaError::AdminOp(code) | KafkaError::MockCluster(code) => *code,
        KafkaError::ClientConfig(..) | KafkaError::AdminOpCreation(_) => Code::InvalidArgument,
        KafkaError::PartitionEOF(_) => Code::PartitionEOF,
        other => other.rdkafka_error_code().unwrap_or(Code::Unknown),
    }
}

/// The failure for a rejected write to the offsets topic. An offset record is not an event, so a
/// poison code becomes a configuration error.
pub(crate) fn offset_write_failure(attempt: &str, code: Code) -> Failure {
    match classify(code) {
        (Class::Poison, _) => Failure::config(format!("{attempt}: {}", describe(code)))
        .detail(
            "The topic needs cleanup.policy=compact and room for the record, which grows with the tables. \
             To make room, raise its max.message.bytes, and any producer.override.max.request.size.",
        )
        .coded(LogCode::OffsetStoreFailed),
        _ => failed_with(attempt, code),
    }
}

/// A failure of `attempt` with the class and the remedy of `error`.
pub(crate) fn failed(attempt: &str, error: &KafkaError) -> Failure {
    failed_with(attempt, code_of(error))
}

/// A failure of `attempt` with the class and the remedy of `code`.
pub(crate) fn failed_with(attempt: &str, code: Code) -> Failure {
    let (class, remedy) = classify(code);
    let mut message = Diagnostic::new(format!("{attempt}: {}", describe(code)));
    message.details.extend(remedy.map(str::to_owned));
    mark_missing_acl(failure_for_code(code, class, message), code)
}

/// Marks `failure` as a missing ACL if `code` is an authorization error.
pub(crate) fn mark_missing_acl(failure: Failure, code: Code) -> Failure {
    match log_code(code) {
        LogCode::KafkaAclMissing => failure.about_rights(),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_has_its_class() {
        use Class::{Config, Poison, Retriable};
        let table = [
            (Code::BrokerTransportFailure, Retriable),
            (Code::AllBrokersDown, Retriable),
            (Code::Resolve, Retriable),
            (Code::OperationTimedOut, Retriable),
            (Code::MessageTimedOut, Retriable),
            (Code::RequestTimedOut, Retriable),
            (Code::LeaderNotAvailable, Retriable),
            (Code::NotLeaderForPartition, Retriable),
            (Code::NotEnoughReplicas, Retriable),
            (Code::NotEnoughReplicasAfterAppend, Retriable),
            (Code::KafkaStorageError, Retriable),
            (Code::OutOfOrderSequenceNumber, Retriable),
            (Code::UnknownProducerId, Retriable),
            (Code::InvalidProducerEpoch, Retriable),
            (Code::Fenced, Retriable),
            (Code::Fatal, Retriable),
            (Code::PurgeQueue, Retriable),
            (Code::PurgeInflight, Retriable),
            (Code::InvalidDifferentRecord, Retriable),
            (Code::Unknown, Retriable),
            (UNCONFIRMED, Retriable),
            (Code::TopicAuthorizationFailed, Retriable),
            (Code::ClusterAuthorizationFailed, Config),
            (Code::TransactionalIdAuthorizationFailed, Config),
            (Code::InvalidTransactionTimeout, Config),
            (Code::GroupAuthorizationFailed, Config),
            (Code::Authentication, Config),
            (Code::SaslAuthenticationFailed, Config),
            (Code::UnsupportedSASLMechanism, Config),
            (Code::IllegalSASLState, Retriable),
            (Code::SSL, Config),
            (Code::UnknownTopic, Retriable),
            (Code::UnknownTopicOrPartition, Retriable),
            (Code::UnsupportedFeature, Config),
            (Code::UnsupportedVersion, Config),
            (Code::UnsupportedCompressionType, Config),
            (Code::InvalidRequiredAcks, Config),
            (Code::InvalidReplicationFactor, Retriable),
            (Code::InvalidConfig, Config),
            (Code::UnknownPartition, Retriable),
            (Code::InvalidTopic, Poison),
            (Code::MessageSizeTooLarge, Poison),
            (Code::MessageBatchTooLarge, Poison),
            (Code::InvalidMessageSize, Retriable),
            (Code::InvalidRecord, Poison),
            (Code::InvalidMessage, Retriable),
            (Code::InvalidTimestamp, Poison),
            (Code::PolicyViolation, Retriable),
            (Code::ThrottlingQuotaExceeded, Retriable),
            (Code::InvalidRequest, Retriable),
        ];
        for (code, class) in table {
            assert_eq!(classify(code).0, class, "{code:?}");
            // Access errors become retriable once the client has connected.
            let later = failed_with("connect", code).once_worked().class();
            let settings = matches!(
                code,
                Code::UnsupportedFeature
                    | Code::UnsupportedVersion
                    | Code::UnsupportedCompressionType
                    | Code::InvalidRequiredAcks
                    | Code::InvalidConfig
                    | Code::InvalidTransactionTimeout
            );
            let expected = match class {
                Config if !settings => Retriable,
                same => same,
            };
            assert_eq!(later, expected, "{code:?} once we were let in");
            for wrapped in [
                KafkaError::MessageProduction(code),
                KafkaError::MetadataFetch(code),
                KafkaError::Global(code),
                KafkaError::AdminOp(code),
                KafkaError::Flush(code),
                KafkaError::MessageConsumption(code),
                KafkaError::MessageConsumptionFatal(code),
                KafkaError::OffsetFetch(code),
                KafkaError::SetPartitionOffset(code),
            ] {
                assert_eq!(code_of(&wrapped), code, "{wrapped:?}");
            }
        }
    }
}
