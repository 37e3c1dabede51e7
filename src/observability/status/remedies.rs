//! The next step for a wait, and for an error by its log code.

use crate::common::error::Class;
use crate::common::log::LogCode;
use crate::observability::reports::Direction;

pub(super) const KAFKA_REMEDY: &str = "check the brokers in bootstrap.servers and the network; \
    events stay in postgres, and delivery resumes automatically";
pub(super) const POSTGRES_REMEDY: &str =
    "check the database server and the network; delivery resumes automatically";
pub(super) const OFFSETS_REMEDY: &str =
    "check the offset store; until the offset is stored, a restart causes duplicates";
pub(super) const ATTEMPT_REMEDY: &str =
    "fix the reported problem; nothing is lost, and the connector keeps retrying";
const DROPPED_SLOT_REMEDY: &str = "fix the reported problem, and delete no outbox rows until the \
    connector has recovered their events";
const SOURCE_TOPIC_REMEDY: &str = "create the topic, and delivery resumes automatically; or set \
    topic.creation.default.partitions and topic.creation.default.replication.factor, and restart the \
    process if they are in a file";
pub(super) const SINK_TOPIC_REMEDY: &str = "create the topic, or correct its name in topics or \
    topics.regex; a source may also create it with its first event";

/// Returns what an operator does about any error with `code`, or `None` if that depends on the
/// message.
pub(crate) fn corrective_action(code: LogCode) -> Option<&'static str> {
    let action = match code {
        LogCode::KafkaAclMissing | LogCode::PostgresPrivilegeMissing => {
            "grant the permission that the error names"
        }
        // A stopped broker looks the same as a wrong advertised address.
        LogCode::KafkaUnreachable => {
            "check the brokers in bootstrap.servers and the network, and that this host can reach \
             their advertised.listeners"
        }
        LogCode::DeliveryStalled | LogCode::KafkaPartitionUnavailable => {
            "check the topic's leaders and in-sync replicas"
        }
        LogCode::KafkaAuthenticationFailed => "check the credentials for kafka, and sasl.mechanism",
        LogCode::KafkaTlsFailed => "check security.protocol and the certificates",
        LogCode::KafkaThrottled => "check the quotas of the kafka cluster",
        LogCode::KafkaTooFewBrokers => "start the missing brokers, or lower the replication factor",
        LogCode::KafkaRequestTooLarge => "raise the broker's limit on the size of a request",
        LogCode::KafkaTransactionOpen => "wait for the producer's open transaction, or end it",
        LogCode::PostgresUnreachable => "check the database server and the network",
        LogCode::PostgresAuthenticationFailed => "check the credentials and pg_hba.conf",
        LogCode::PostgresTlsFailed => "check the TLS mode and the certificates for postgres",
        LogCode::PostgresTooManyConnections => "raise the connection limit that the error names",
        LogCode::SlotLimitReached => "raise max_replication_slots and restart postgres",
        LogCode::SlotTimedOut => "if this recurs, raise slot.wal.sender.timeout.ms",
        LogCode::RegistryUnreachable => "check the schema registry and the network",
        LogCode::RegistryAccessDenied => "check the converter's credentials and their permissions",
        _ => return None,
    };
    Some(action)
}

/// Returns the remedy for an error that the connector retries, if its `code` has one.
pub(super) fn while_retrying(code: LogCode, direction: Direction) -> Option<String> {
    let outlook = match (code, direction) {
        (LogCode::TopicMissing, Direction::Source) => return Some(SOURCE_TOPIC_REMEDY.to_owned()),
        (LogCode::SlotDropped, _) => return Some(DROPPED_SLOT_REMEDY.to_owned()),
        (LogCode::TopicMissing, Direction::Sink) => return Some(SINK_TOPIC_REMEDY.to_owned()),
        (LogCode::KafkaAclMissing | LogCode::PostgresPrivilegeMissing, _) => {
            "delivery then resumes automatically"
        }
        (_, Direction::Source) => "events stay in postgres, and the connector keeps retrying",
        (_, Direction::Sink) => "records stay in kafka, and the connector keeps retrying",
        _ => "the connector keeps retrying",
    };
    corrective_action(code).map(|action| format!("{action}; {outlook}"))
}

/// Returns the remedy for an error that has stopped the connector. A gap or a poison event needs a
/// decision, whatever its cause.
pub(super) fn after_failure(code: LogCode, class: Option<Class>) -> String {
    const RESTART: &str = "then restart the connector";
    let action = corrective_action(code).unwrap_or("fix the reported problem");
    match class {
        Some(Class::Config | Class::Retriable) | None => format!("{action}, {RESTART}"),
        Some(Class::Poison) => format!("fix what rejects the poison event, {RESTART}"),
        Some(Class::Gap) => {
            format!("recover the events that may be missing, {RESTART}")
        }
        Some(Class::Internal) => format!("report the message with the log around it, {RESTART}"),
    }
}
