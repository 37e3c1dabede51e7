//! Turns the bytes of a connection into responses.

use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::messages::{self as kafka, ApiKey};
use kafka_protocol::protocol::Decodable;

use super::Api;
use super::messages::*;

/// Enough for the metadata of 300,000 partitions. It also bounds the decoder's allocations: an array
/// may claim as many elements as the frame has bytes left.
const MAX_FRAME_BYTES: u32 = 16 << 20;

/// Bytes that are not the expected response. The connection is unusable afterwards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("a response of {0} bytes is too large; check the port and security.protocol")]
    TooLarge(u32),
    #[error("received the response to request {received} instead of {expected}")]
    Correlation { expected: i32, received: i32 },
    #[error("the response to {0} is malformed")]
    Content(Api),
}

/// Removes the first frame from `buffer` if it is complete, and returns it without its length.
pub(crate) fn take_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, Malformed> {
    let Some((length, rest)) = buffer.split_first_chunk() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length);
    if length > MAX_FRAME_BYTES {
        return Err(Malformed::TooLarge(length));
    }
    if rest.len() < length as usize {
        return Ok(None);
    }
    buffer.advance(size_of::<u32>());
    Ok(Some(buffer.split_to(length as usize).freeze()))
}

impl Response {
    /// Decodes a frame from [`take_frame`] as the response to the connection's oldest open request.
    pub(crate) fn decode(
        api: Api,
        correlation_id: i32,
        mut frame: &[u8],
    ) -> Result<Self, Malformed> {
        let header_version = ApiKey::from(api).response_header_version(api.version());
        let header = kafka::ResponseHeader::decode(&mut frame, header_version)
            .map_err(|_| Malformed::Content(api))?;
        if header.correlation_id != correlation_id {
            return Err(Malformed::Correlation {
                expected: correlation_id,
                received: header.correlation_id,
            });
        }
        match api {
            Api::ApiVersions => body(api, frame).map(api_versions),
            Api::Metadata => body(api, frame).map(metadata),
            Api::FindCoordinator => body(api, frame).map(find_coordinator),
            Api::InitProducerId => body(api, frame).map(init_producer_id),
            Api::AddPartitionsToTxn => body(api, frame).map(add_partitions_to_txn),
            Api::EndTxn => body(api, frame).map(end_txn),
            Api::Produce => body(api, frame).map(produce),
            Api::SaslHandshake => body(api, frame).map(sasl_handshake),
            Api::SaslAuthenticate => body(api, frame).map(sasl_authenticate),
        }
    }
}

fn body<T: Decodable>(api: Api, mut bytes: &[u8]) -> Result<T, Malformed> {
    // kafka-protocol skips unknown tags, but rejects those that it knows from a later version. Only
    // Produce has any, and they are all that v10 adds.
    let version = match api {
        Api::Produce => api.version().max(10),
        _ => api.version(),
    };
    match T::decode(&mut bytes, version) {
        // Leftover bytes mean another layout, in which a zero need not stand for success.
        Ok(body) if bytes.is_empty() => Ok(body),
        _ => Err(Malformed::Content(api)),
    }
}

fn api_versions(body: kafka::ApiVersionsResponse) -> Response {
    let apis = body.api_keys.iter().map(|api| ApiRange {
        key: api.api_key,
        min: api.min_version,
        max: api.max_version,
    });
    Response::ApiVersions(ApiVersionsResponse {
        error: body.error_code,
        apis: apis.collect(),
    })
}

fn broker(id: kafka::BrokerId, host: &str, port: i32) -> Broker {
    Broker {
        id: id.0,
        host: host.to_owned(),
        port: port.try_into().unwrap_or(0),
    }
}

fn metadata(body: kafka::MetadataResponse) -> Response {
    let brokers = body
        .brokers
        .iter()
        .map(|node| broker(node.node_id, &node.host, node.port));
    let topics = body.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|entry| PartitionMetadata {
            partition: entry.partition_index,
            leader: entry.leader_id.0,
            leader_epoch: entry.leader_epoch,
        });
        TopicMetadata {
            error: topic.error_code,
            name: topic.name.unwrap_or_default().to_string(),
            id: topic.topic_id.as_u128(),
            partitions: partitions.collect(),
        }
    });
    Response::Metadata(MetadataResponse {
        throttle_time_ms: body.throttle_time_ms,
        brokers: brokers.collect(),
        cluster_id: body.cluster_id.map(|id| id.to_string()),
        topics: topics.collect(),
    })
}

fn find_coordinator(body: kafka::FindCoordinatorResponse) -> Response {
    Response::FindCoordinator(FindCoordinatorResponse {
        throttle_time_ms: body.throttle_time_ms,
        error: body.error_code,
        coordinator: broker(body.node_id, &body.host, body.port),
    })
}

fn init_producer_id(body: kafka::InitProducerIdResponse) -> Response {
    Response::InitProducerId(InitProducerIdResponse {
        throttle_time_ms: body.throttle_time_ms,
        error: body.error_code,
        producer: ProducerId {
            id: body.producer_id.0,
            epoch: body.producer_epoch,
        },
    })
}

fn add_partitions_to_txn(body: kafka::AddPartitionsToTxnResponse) -> Response {
    let topics = body.results_by_topic_v3_and_below.iter().map(|topic| {
        let partitions = topic
            .results_by_partition
            .iter()
            .map(|entry| PartitionError {
                partition: entry.partition_index,
                error: entry.partition_error_code,
            });
        Topic {
            name: topic.name.to_string(),
            partitions: partitions.collect(),
        }
    });
    Response::AddPartitionsToTxn(AddPartitionsToTxnResponse {
        throttle_time_ms: body.throttle_time_ms,
        topics: topics.collect(),
    })
}

fn end_txn(body: kafka::EndTxnResponse) -> Response {
    Response::EndTxn(EndTxnResponse {
        throttle_time_ms: body.throttle_time_ms,
        error: body.error_code,
    })
}

fn produce(body: kafka::ProduceResponse) -> Response {
    let topics = body.responses.iter().map(|topic| {
        let partitions = topic.partition_responses.iter().map(|entry| {
            let invalid_records = entry.record_errors.iter().map(|error| error.batch_index);
            PartitionResult {
                partition: entry.index,
                error: entry.error_code,
                base_offset: entry.base_offset,
                invalid_records: invalid_records.collect(),
            }
        });
        Topic {
            name: topic.name.to_string(),
            partitions: partitions.collect(),
        }
    });
    Response::Produce(ProduceResponse {
        topics: topics.collect(),
        throttle_time_ms: body.throttle_time_ms,
    })
}

fn sasl_handshake(body: kafka::SaslHandshakeResponse) -> Response {
    Response::SaslHandshake(SaslHandshakeResponse {
        error: body.error_code,
        mechanisms: body.mechanisms.iter().map(ToString::to_string).collect(),
    })
}

fn sasl_authenticate(body: kafka::SaslAuthenticateResponse) -> Response {
    Response::SaslAuthenticate(SaslAuthenticateResponse {
        error: body.error_code,
        message: body.error_message.map(|message| message.to_string()),
        bytes: SaslBytes(body.auth_bytes.into()),
        session_lifetime_ms: body.session_lifetime_ms,
    })
}
