//! Turns requests into frames.

use bytes::{BufMut as _, BytesMut};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{self as kafka, ApiKey};
use kafka_protocol::protocol::{Encodable, StrBytes};

use super::{Api, PartitionBatch, Request, Topic};

const ACKS_ALL: i16 = -1;
const TRANSACTION_COORDINATOR: i8 = 1;

/// An upper bound for the size of a Produce frame without its partitions.
pub(crate) fn produce_overhead(client_id: &str, transactional_id: Option<&str>) -> usize {
    const FIXED_FIELDS_AND_LENGTHS: usize = 32;
    FIXED_FIELDS_AND_LENGTHS + client_id.len() + transactional_id.map_or(0, str::len)
}

/// An upper bound for what a partition adds to a Produce frame, besides its batch.
pub(crate) fn partition_overhead(topic: &str) -> usize {
    const FIXED_FIELDS_AND_LENGTHS: usize = 21;
    FIXED_FIELDS_AND_LENGTHS + topic.len()
}

impl Request {
    /// Appends a frame, including its length.
    pub(crate) fn encode(&self, correlation_id: i32, client_id: &str, out: &mut BytesMut) {
        let frame = Frame {
            api: self.api(),
            correlation_id,
            client_id,
            out,
        };
        match self {
            Self::ApiVersions => frame.write(kafka::ApiVersionsRequest::default()),
            Self::Metadata { topics } => {
                let topics = topics
                    .iter()
                    .map(|name| MetadataRequestTopic::default().with_name(Some(text(name))));
                frame.write(
                    kafka::MetadataRequest::default()
                        .with_topics(Some(topics.collect()))
                        .with_allow_auto_topic_creation(false),
                );
            }
            Self::FindCoordinator { transactional_id } => frame.write(
                kafka::FindCoordinatorRequest::default()
                    .with_key(text(transactional_id))
                    .with_key_type(TRANSACTION_COORDINATOR),
            ),
            Self::InitProducerId {
                transactional_id,
                transaction_timeout_ms,
                current,
            } => frame.write(
                kafka::InitProducerIdRequest::default()
                    .with_transactional_id(transactional_id.as_deref().map(text))
                    .with_transaction_timeout_ms(*transaction_timeout_ms)
                    .with_producer_id(kafka::ProducerId(current.map_or(-1, |it| it.id)))
                    .with_producer_epoch(current.map_or(-1, |it| it.epoch)),
            ),
            Self::AddPartitionsToTxn {
                transactional_id,
                producer,
                topics,
            } => frame.write(
                kafka::AddPartitionsToTxnRequest::default()
                    .with_v3_and_below_transactional_id(text(transactional_id))
                    .with_v3_and_below_producer_id(producer.id.into())
                    .with_v3_and_below_producer_epoch(producer.epoch)
                    .with_v3_and_below_topics(topics.iter().map(added_topic).collect()),
            ),
            Self::EndTxn {
                transactional_id,
                producer,
                commit,
            } => frame.write(
                kafka::EndTxnRequest::default()
                    .with_transactional_id(text(transactional_id))
                    .with_producer_id(producer.id.into())
                    .with_producer_epoch(producer.epoch)
                    .with_committed(*commit),
            ),
            Self::Produce {
                transactional_id,
                timeout_ms,
                topics,
            } => frame.write(
                kafka::ProduceRequest::default()
                    .with_transactional_id(transactional_id.as_deref().map(text))
                    .with_acks(ACKS_ALL)
                    .with_timeout_ms(*timeout_ms)
                    .with_topic_data(topics.iter().map(produced_topic).collect()),
            ),
            Self::SaslHandshake { mechanism } => {
                frame.write(kafka::SaslHandshakeRequest::default().with_mechanism(text(mechanism)))
            }
            Self::SaslAuthenticate { bytes } => frame.write(
                kafka::SaslAuthenticateRequest::default().with_auth_bytes(bytes.0.clone().into()),
            ),
        }
    }
}

struct Frame<'a> {
    api: Api,
    correlation_id: i32,
    client_id: &'a str,
    out: &'a mut BytesMut,
}

impl Frame<'_> {
    fn write(self, body: impl Encodable) {
        const VALID: &str = "every field exists in this version, and is within its limit";

        // The client id is the only configured text with a 16-bit length.
        let client_id = &self.client_id[..self.client_id.floor_char_boundary(i16::MAX as usize)];
        let version = self.api.version();
        let header_version = ApiKey::from(self.api).request_header_version(version);
        let header = kafka::RequestHeader::default()
            .with_request_api_key(self.api.key())
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(text(client_id)));

        let length = header.compute_size(header_version).expect(VALID)
            + body.compute_size(version).expect(VALID);
        // A buffer that grew step by step would copy the batches again.
        self.out.reserve(size_of::<i32>() + length);
        self.out.put_i32(length.try_into().expect(VALID));
        header.encode(self.out, header_version).expect(VALID);
        body.encode(self.out, version).expect(VALID);
    }
}

fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

fn added_topic(topic: &Topic<i32>) -> AddPartitionsToTxnTopic {
    AddPartitionsToTxnTopic::default()
        .with_name(text(&topic.name))
        .with_partitions(topic.partitions.clone())
}

fn produced_topic(topic: &Topic<PartitionBatch>) -> TopicProduceData {
    let partitions = topic.partitions.iter().map(|entry| {
        PartitionProduceData::default()
            .with_index(entry.partition)
            .with_records(Some(entry.batch.bytes()))
    });
    TopicProduceData::default()
        .with_name(text(&topic.name))
        .with_partition_data(partitions.collect())
}
