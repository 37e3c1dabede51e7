//! Which of a broker's errors are retried.
//!
//! The choices follow librdkafka's, so that both transports report the same failures.

use super::super::wire::{PartitionResult, code};
use super::Error;

/// What a Produce response means for a batch.
#[derive(Clone, Copy)]
pub(super) enum BatchOutcome {
    Stored { offset: i64 },
    Retry,
    RefreshAndRetry,
    Rejected(Error),
}

impl BatchOutcome {
    /// `result` is `None` if the response has no entry for the partition.
    pub(super) fn of(result: Option<&PartitionResult>) -> Self {
        let result = match result {
            Some(result) => result,
            None if bug!(MissingEntrySucceeds) => return Self::Stored { offset: 0 },
            None => return Self::Rejected(Error::BadResponse),
        };
        let offset = result.base_offset;
        match result.error {
            code::NONE if offset >= 0 => Self::Stored { offset },
            code::DUPLICATE_SEQUENCE_NUMBER if bug!(DuplicateSucceeds) => Self::Stored { offset },
            code::NONE | code::DUPLICATE_SEQUENCE_NUMBER => Self::Rejected(Error::Unconfirmed),
            code::UNKNOWN_TOPIC_OR_PARTITION
            | code::LEADER_NOT_AVAILABLE
            | code::NOT_LEADER_OR_FOLLOWER
            | code::BROKER_NOT_AVAILABLE
            | code::REPLICA_NOT_AVAILABLE
            | code::KAFKA_STORAGE_ERROR
            // A leader that is cut off from the cluster does not know that it was replaced.
            | code::REQUEST_TIMED_OUT => Self::RefreshAndRetry,
            code::CORRUPT_MESSAGE
            | code::NOT_ENOUGH_REPLICAS
            | code::NOT_ENOUGH_REPLICAS_AFTER_APPEND
            // The leader could not verify the transaction with its coordinator.
            | code::NETWORK_EXCEPTION
            | code::COORDINATOR_LOAD_IN_PROGRESS
            | code::COORDINATOR_NOT_AVAILABLE
            | code::NOT_COORDINATOR
            | code::CONCURRENT_TRANSACTIONS => Self::Retry,
            other => Self::Rejected(Error::Broker(other)),
        }
    }
}

/// The error for a code in a response to a transactional producer.
pub(super) fn transactional_error(code: i16) -> Error {
    match code {
        code::INVALID_PRODUCER_EPOCH | code::PRODUCER_FENCED => Error::Fenced,
        other => Error::Broker(other),
    }
}

/// Whether FindCoordinator or InitProducerId has failed for good. All other errors are retried.
pub(super) fn ends_initialization(code: i16) -> bool {
    matches!(
        code,
        code::CLUSTER_AUTHORIZATION_FAILED
            | code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            | code::INVALID_TRANSACTION_TIMEOUT
            | code::UNSUPPORTED_VERSION
            | code::INVALID_PRODUCER_EPOCH
            | code::PRODUCER_FENCED
    )
}

pub(super) fn has_coordinator_moved(code: i16) -> bool {
    matches!(
        code,
        code::NOT_COORDINATOR | code::COORDINATOR_NOT_AVAILABLE
    )
}

/// Whether EndTxn is repeated. The coordinator has responded, so the first request cannot arrive late.
pub(super) fn retries_end(code: i16) -> bool {
    has_coordinator_moved(code)
        || matches!(
            code,
            code::COORDINATOR_LOAD_IN_PROGRESS | code::CONCURRENT_TRANSACTIONS
        )
}

/// Whether AddPartitionsToTxn is repeated. A partition is not attempted if another one has an error.
pub(super) fn retries_add(code: i16) -> bool {
    retries_end(code)
        || matches!(
            code,
            code::UNKNOWN_TOPIC_OR_PARTITION | code::OPERATION_NOT_ATTEMPTED
        )
}

/// Whether an EndTxn error shows that the coordinator did not act on the request.
pub(super) fn rejects_end(code: i16) -> bool {
    matches!(
        code,
        code::UNKNOWN_PRODUCER_ID | code::INVALID_PRODUCER_ID_MAPPING
    )
}
