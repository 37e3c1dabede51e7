//! Requests and responses, with only the fields that the transport uses.

use std::fmt;
use std::time::Duration;

use super::{Api, SealedBatch};

/// The identity under which a broker checks sequences and fences older producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerId {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
}

/// The entries of a message that belong to one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topic<P> {
    pub(crate) name: String,
    pub(crate) partitions: Vec<P>,
}

/// A SASL message. `Debug` hides it, because it may hold a password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SaslBytes(pub(crate) Vec<u8>);

impl fmt::Debug for SaslBytes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("SaslBytes").finish_non_exhaustive()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Request {
    ApiVersions,
    /// Never creates a topic. Without topics, it asks only for the brokers.
    Metadata {
        topics: Vec<String>,
    },
    FindCoordinator {
        transactional_id: String,
    },
    InitProducerId {
        transactional_id: Option<String>,
        transaction_timeout_ms: i32,
        /// Set by a producer that bumps its own epoch, and must not replace its successor (KIP-360).
        current: Option<ProducerId>,
    },
    AddPartitionsToTxn {
        transactional_id: String,
        producer: ProducerId,
        topics: Vec<Topic<i32>>,
    },
    EndTxn {
        transactional_id: String,
        producer: ProducerId,
        commit: bool,
    },
    /// Always with `acks=all`. No topic or partition may appear twice: a broker would drop a batch
    /// and report success.
    Produce {
        transactional_id: Option<String>,
        timeout_ms: i32,
        topics: Vec<Topic<PartitionBatch>>,
    },
    SaslHandshake {
        mechanism: String,
    },
    SaslAuthenticate {
        bytes: SaslBytes,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionBatch {
    pub(crate) partition: i32,
    pub(crate) batch: SealedBatch,
}

/// Every `error` in a response is one of Kafka's [codes](super::code).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Response {
    ApiVersions(ApiVersionsResponse),
    Metadata(MetadataResponse),
    FindCoordinator(FindCoordinatorResponse),
    InitProducerId(InitProducerIdResponse),
    AddPartitionsToTxn(AddPartitionsToTxnResponse),
    EndTxn(EndTxnResponse),
    Produce(ProduceResponse),
    SaslHandshake(SaslHandshakeResponse),
    SaslAuthenticate(SaslAuthenticateResponse),
}

impl Response {
    /// How long the broker will not read from this connection, because of a quota.
    pub(crate) fn throttle(&self) -> Duration {
        let millis = match self {
            Self::Metadata(response) => response.throttle_time_ms,
            Self::FindCoordinator(response) => response.throttle_time_ms,
            Self::InitProducerId(response) => response.throttle_time_ms,
            Self::AddPartitionsToTxn(response) => response.throttle_time_ms,
            Self::EndTxn(response) => response.throttle_time_ms,
            Self::Produce(response) => response.throttle_time_ms,
            Self::ApiVersions(_) | Self::SaslHandshake(_) | Self::SaslAuthenticate(_) => 0,
        };
        Duration::from_millis(millis.try_into().unwrap_or(0))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApiVersionsResponse {
    pub(crate) error: i16,
    pub(crate) apis: Vec<ApiRange>,
}

impl ApiVersionsResponse {
    /// Whether the broker accepts the version of `api` that the transport sends.
    pub(crate) fn offers(&self, api: Api) -> bool {
        self.apis
            .iter()
            .any(|range| range.key == api.key() && (range.min..=range.max).contains(&api.version()))
    }
}

/// The versions of one API that a broker accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApiRange {
    pub(crate) key: i16,
    pub(crate) min: i16,
    pub(crate) max: i16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MetadataResponse {
    pub(crate) throttle_time_ms: i32,
    pub(crate) brokers: Vec<Broker>,
    pub(crate) cluster_id: Option<String>,
    pub(crate) topics: Vec<TopicMetadata>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) host: String,
    /// 0 if the response has no valid port.
    pub(crate) port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicMetadata {
    pub(crate) error: i16,
    pub(crate) name: String,
    /// Changes when the topic is recreated; 0 if the broker has none.
    pub(crate) id: u128,
    pub(crate) partitions: Vec<PartitionMetadata>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionMetadata {
    pub(crate) partition: i32,
    /// -1 if there is none.
    pub(crate) leader: i32,
    /// -1 if it is unknown.
    pub(crate) leader_epoch: i32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FindCoordinatorResponse {
    pub(crate) throttle_time_ms: i32,
    pub(crate) error: i16,
    /// Meaningless after an error.
    pub(crate) coordinator: Broker,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InitProducerIdResponse {
    pub(crate) throttle_time_ms: i32,
    pub(crate) error: i16,
    pub(crate) producer: ProducerId,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddPartitionsToTxnResponse {
    pub(crate) throttle_time_ms: i32,
    pub(crate) topics: Vec<Topic<PartitionError>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionError {
    pub(crate) partition: i32,
    pub(crate) error: i16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndTxnResponse {
    pub(crate) throttle_time_ms: i32,
    pub(crate) error: i16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProduceResponse {
    /// Not in the order of the request.
    pub(crate) topics: Vec<Topic<PartitionResult>>,
    pub(crate) throttle_time_ms: i32,
}

/// The outcome for one batch. The broker's error messages are left out, because they can quote a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionResult {
    pub(crate) partition: i32,
    pub(crate) error: i16,
    pub(crate) base_offset: i64,
    /// The indexes in the batch of the records that the broker blames. They may be out of range.
    pub(crate) invalid_records: Vec<i32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SaslHandshakeResponse {
    pub(crate) error: i16,
    pub(crate) mechanisms: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SaslAuthenticateResponse {
    pub(crate) error: i16,
    pub(crate) message: Option<String>,
    pub(crate) bytes: SaslBytes,
    /// 0 if the session never expires.
    pub(crate) session_lifetime_ms: i64,
}
