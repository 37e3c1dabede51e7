//! What each of librdkafka's error codes means for the connector: one table.
//!
//! A poison record may be skipped, so a code is poison only if the record itself causes it.

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use crate::error::{Class, Failure};

pub(super) const GRANT_WRITE: &str =
    "grant the producer's principal WRITE and DESCRIBE on the topic";

/// The class of a code and, where an operator can do something, what.
pub(crate) fn verdict(code: Code) -> (Class, Option<&'static str>) {
    use Class::{Config, Poison, Retriable};
    match code {
        // Rights and topics come after their first event often enough: waiting for them loses
        // nothing, and needs nobody to start us again.
        Code::TopicAuthorizationFailed => (Retriable, Some(GRANT_WRITE)),
        Code::ClusterAuthorizationFailed => (
            Config,
            Some(
                "grant the producer's principal WRITE on the topics (before Kafka 2.8 also \
                 IDEMPOTENT_WRITE on the cluster)",
            ),
        ),
        Code::TransactionalIdAuthorizationFailed => (
            Config,
            Some("grant the producer's principal WRITE and DESCRIBE on its transactional id"),
        ),
        Code::InvalidTransactionTimeout => (
            Config,
            Some(
                "set producer.override.transaction.timeout.ms to at most the brokers' \
                 transaction.max.timeout.ms",
            ),
        ),
        Code::GroupAuthorizationFailed => (
            Config,
            Some("grant the client's principal READ on its consumer group"),
        ),
        Code::Authentication | Code::SaslAuthenticationFailed => (
            Config,
            Some("check sasl.mechanism and sasl.jaas.config, or the client certificate"),
        ),
        Code::UnsupportedSASLMechanism => (
            Config,
            Some("set sasl.mechanism to one the broker has enabled"),
        ),
        Code::SSL => (
            Config,
            Some("check security.protocol, ssl.truststore.* and the broker's certificate"),
        ),
        // A row that names a partition which is not there is refused before it is sent. So this is a
        // topic that was deleted after its first record.
        Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition => (
            Retriable,
            Some(
                "create the topic, set topic.creation.default.partitions and \
                 topic.creation.default.replication.factor, or let the broker create topics",
            ),
        ),
        Code::InvalidTopic => (Poison, Some("Kafka does not accept this topic name")),
        Code::MessageSizeTooLarge => (
            Poison,
            Some("raise max.message.bytes of the topic, or message.max.bytes of the broker"),
        ),
        Code::MessageBatchTooLarge => (
            Poison,
            Some("raise segment.bytes of the topic above the size of the record"),
        ),
        Code::InvalidRecord => (
            Poison,
            Some("the broker rejects the record; a compacted topic needs a key on every record"),
        ),
        Code::InvalidTimestamp => (
            Poison,
            Some(
                "the timestamp lies outside message.timestamp.before.max.ms and \
                 message.timestamp.after.max.ms of the topic",
            ),
        ),
        // Azure Event Hubs throttles with the first of these.
        Code::PolicyViolation | Code::ThrottlingQuotaExceeded => (
            Retriable,
            Some("the broker is throttling this client or enforcing a policy; check its quotas"),
        ),
        // MSK Serverless reports every exceeded quota this way.
        Code::InvalidRequest => (
            Retriable,
            Some(
                "a quota of the service may be exceeded; if it limits the record size, set \
                 producer.override.max.request.size below that limit",
            ),
        ),
        Code::UnsupportedFeature | Code::UnsupportedVersion | Code::UnsupportedForMessageFormat => {
            (
                Config,
                Some("the broker is too old for an idempotent producer with headers (needs 0.11)"),
            )
        }
        Code::UnsupportedCompressionType => (
            Config,
            Some("the broker does not support this compression.type"),
        ),
        // For a configured replication factor, see `Plan::failure`.
        Code::InvalidReplicationFactor => (
            Retriable,
            Some(
                "the cluster's default.replication.factor asks for more brokers than are registered; \
                 start them, lower it, or create the topic yourself",
            ),
        ),
        Code::InvalidRequiredAcks | Code::InvalidConfig => (Config, None),
        // Everything that passes by itself or with a fresh producer: transport, time-outs, a login
        // renewed too soon (illegal SASL state), leader changes, too few replicas, lost sequence
        // state, a fence, purged or sacrificed records, a batch corrupted in transit.
        _ => (Retriable, None),
    }
}

/// Whether Kafka refuses us rather than a record: wrong from the start it is configuration, once
/// the same access has worked it is a rotation, and passes.
fn is_about_access(code: Code) -> bool {
    matches!(
        code,
        Code::Authentication
            | Code::SaslAuthenticationFailed
            | Code::UnsupportedSASLMechanism
            | Code::SSL
            | Code::ClusterAuthorizationFailed
            | Code::TransactionalIdAuthorizationFailed
            | Code::GroupAuthorizationFailed
    )
}

pub(crate) fn of_code(code: Code, class: Class, message: String) -> Failure {
    let failure = Failure::new(class, message);
    match code {
        Code::Authentication | Code::SaslAuthenticationFailed | Code::SSL => {
            failure.about_kafka_authentication()
        }
        _ if is_about_access(code) => failure.about_access(),
        _ => failure,
    }
}

/// The code by name and in words, which never quote data.
pub(crate) fn describe(code: Code) -> String {
    code.to_string()
}

/// The code inside any of the wrappers. The crate's own accessor leaves some of them out.
pub(crate) fn code_of(error: &KafkaError) -> Code {
    match error {
        KafkaError::Transaction(inner) => inner.code(),
        KafkaError::AdminOp(code) | KafkaError::MockCluster(code) => *code,
        KafkaError::ClientConfig(..) | KafkaError::AdminOpCreation(_) => Code::InvalidArgument,
        KafkaError::PartitionEOF(_) => Code::PartitionEOF,
        other => other.rdkafka_error_code().unwrap_or(Code::Unknown),
    }
}

/// The record of a position was refused. It is not an event: nothing about it is poison.
pub(crate) fn position_refused(attempt: &str, code: Code) -> Failure {
    match verdict(code) {
        (Class::Poison, _) => Failure::config(format!(
            "{attempt}: {}; the topic needs cleanup.policy=compact and room for small records",
            describe(code)
        )),
        _ => failed_with(attempt, code),
    }
}

/// A failure of `attempt` with the class and the remedy of `error`.
pub(crate) fn failed(attempt: &str, error: &KafkaError) -> Failure {
    failed_with(attempt, code_of(error))
}

/// The same for a bare code.
pub(crate) fn failed_with(attempt: &str, code: Code) -> Failure {
    let (class, remedy) = verdict(code);
    let remedy = remedy.map_or(String::new(), |text| format!("; {text}"));
    let text = format!("{attempt}: {}{remedy}", describe(code));
    marked(of_code(code, class, text), code)
}

/// Says of a failure that a right is missing, if that is what the code says.
pub(crate) fn marked(failure: Failure, code: Code) -> Failure {
    match code {
        Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::TransactionalIdAuthorizationFailed => failure.about_rights(),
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
            assert_eq!(verdict(code).0, class, "{code:?}");
            // What refuses us, and not a record or a setting, passes once we were let in before.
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
