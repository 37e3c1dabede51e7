//! A real broker responds to a producer's mistakes as the model in the batching transport's
//! simulation does. The client here shares no code with that transport.

#[path = "../../../src/producer/batching/simulation/broker.rs"]
mod broker;
#[path = "../../../src/producer/batching/simulation/traps.rs"]
mod traps;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    ProduceRequest, RequestHeader, ResponseHeader, TransactionalId,
};
use kafka_protocol::protocol::{
    Decodable as _, Encodable as _, HeaderVersion as _, Request, StrBytes,
};
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use self::broker::{Answer, Batch, Broker, ErrorCode, Mode, Outcome, Producer, Value};
use crate::support::consumer::{self, Tail};
use crate::support::{Kafka, random, wait};

const PRODUCE_VERSION: i16 = 9;
/// The first version that reports `PRODUCER_FENCED`.
const INIT_PRODUCER_ID_VERSION: i16 = 4;
/// Of all other requests to the coordinator. It selects transaction protocol V1.
const COORDINATOR_VERSION: i16 = 3;
const TRANSACTION_KEY_TYPE: i8 = 1;
const TIMEOUT_MS: i32 = 60_000;

/// A connection to the only broker of a cluster.
struct RawClient {
    bootstrap: String,
    stream: TcpStream,
    /// The topic, and also the transactional id.
    name: StrBytes,
}

impl RawClient {
    fn connect(bootstrap: String, name: &str) -> Self {
        let stream = TcpStream::connect(&bootstrap).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(wait::SOON)).unwrap();
        Self {
            bootstrap,
            stream,
            name: StrBytes::from_string(name.to_owned()),
        }
    }

    fn call<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version);
        let mut frame = BytesMut::new();
        header
            .encode(&mut frame, R::header_version(version))
            .unwrap();
        request.encode(&mut frame, version).unwrap();
        let length = u32::try_from(frame.len()).unwrap();
        self.stream.write_all(&length.to_be_bytes()).unwrap();
        self.stream.write_all(&frame).unwrap();

        let mut length = [0; 4];
        self.stream.read_exact(&mut length).unwrap();
        let mut frame = vec![0; usize::try_from(u32::from_be_bytes(length)).unwrap()];
        self.stream.read_exact(&mut frame).unwrap();
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
        R::Response::decode(&mut frame, version).unwrap()
    }

    /// Retries while the coordinator is loading or writing markers.
    fn call_coordinator<R: Request>(
        &mut self,
        request: &R,
        error_of: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ErrorCode> {
        let version = if R::KEY == InitProducerIdRequest::KEY {
            INIT_PRODUCER_ID_VERSION
        } else {
            COORDINATOR_VERSION
        };
        wait::value("the coordinator is ready", wait::SOON, || {
            let response = self.call(request, version);
            match ResponseError::try_from_code(error_of(&response)) {
                None => Some(Ok(response)),
                Some(
                    ResponseError::CoordinatorLoadInProgress
                    | ResponseError::CoordinatorNotAvailable
                    | ResponseError::NotCoordinator
                    | ResponseError::ConcurrentTransactions,
                ) => None,
                Some(error) => Some(Err(error.code())),
            }
        })
    }

    fn transactional_id(&self, mode: Mode) -> Option<TransactionalId> {
        (mode == Mode::Transactional).then(|| self.name.clone().into())
    }
}

impl Broker for RawClient {
    fn init_producer_id(&mut self, mode: Mode) -> Producer {
        // The first such request creates the transaction log.
        let find = FindCoordinatorRequest::default()
            .with_key(self.name.clone())
            .with_key_type(TRANSACTION_KEY_TYPE);
        self.call_coordinator(&find, |response| response.error_code)
            .unwrap();
        let init = InitProducerIdRequest::default()
            .with_transactional_id(self.transactional_id(mode))
            .with_transaction_timeout_ms(TIMEOUT_MS);
        let response = self
            .call_coordinator(&init, |response| response.error_code)
            .unwrap();
        Producer {
            id: response.producer_id.0,
            epoch: response.producer_epoch,
            mode,
        }
    }

    fn bump_epoch(&mut self, current: Producer) -> Result<Producer, ErrorCode> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.transactional_id(current.mode))
            .with_transaction_timeout_ms(TIMEOUT_MS)
            .with_producer_id(current.id.into())
            .with_producer_epoch(current.epoch);
        let response = self.call_coordinator(&request, |response| response.error_code)?;
        Ok(Producer {
            id: response.producer_id.0,
            epoch: response.producer_epoch,
            mode: current.mode,
        })
    }

    fn add_partition(&mut self, producer: Producer, partition: usize) -> Result<(), ErrorCode> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(self.name.clone().into())
            .with_partitions(vec![i32::try_from(partition).unwrap()]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone().into())
            .with_v3_and_below_producer_id(producer.id.into())
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(vec![topic]);
        self.call_coordinator(&request, |response| {
            response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })?;
        Ok(())
    }

    fn produce(&mut self, batches: &[Batch]) -> Vec<Answer> {
        let topic = TopicProduceData::default()
            .with_name(self.name.clone().into())
            .with_partition_data(batches.iter().map(encode).collect());
        let request = ProduceRequest::default()
            .with_transactional_id(self.transactional_id(batches[0].producer.mode))
            .with_acks(-1)
            .with_timeout_ms(TIMEOUT_MS)
            .with_topic_data(vec![topic]);
        let topics = self.call(&request, PRODUCE_VERSION).responses;
        let mut entries: Vec<_> = topics
            .into_iter()
            .flat_map(|topic| topic.partition_responses)
            .collect();
        entries.sort_by_key(|entry| entry.index);
        entries.iter().map(answer).collect()
    }

    fn end_transaction(&mut self, producer: Producer, outcome: Outcome) -> Result<(), ErrorCode> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name.clone().into())
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_committed(outcome == Outcome::Commit);
        self.call_coordinator(&request, |response| response.error_code)?;
        Ok(())
    }

    fn committed(&mut self, partition: usize) -> Vec<Value> {
        Tail::new(&self.bootstrap, &[self.name.as_str()])
            .drain_to_high_watermark()
            .iter()
            .filter(|record| usize::try_from(record.partition) == Ok(partition))
            .map(|record| record.value_text().parse().unwrap())
            .collect()
    }
}

fn encode(batch: &Batch) -> PartitionProduceData {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let mut records = Vec::new();
    for (index, value) in (0_i32..).zip(&batch.values) {
        let text = Bytes::from(value.to_string());
        records.push(Record {
            transactional: batch.producer.mode == Mode::Transactional,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: batch.producer.id,
            producer_epoch: batch.producer.epoch,
            timestamp_type: TimestampType::Creation,
            offset: index.into(),
            sequence: batch.sequence.wrapping_add(index),
            timestamp: i64::try_from(now.as_millis()).unwrap(),
            // A compacted topic rejects a record without a key.
            key: (*value >= 0).then(|| text.clone()),
            value: Some(text),
            headers: Default::default(),
        });
    }
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut bytes = BytesMut::new();
    RecordBatchEncoder::encode(&mut bytes, &records, &options).unwrap();
    PartitionProduceData::default()
        .with_index(i32::try_from(batch.partition).unwrap())
        .with_records(Some(bytes.freeze()))
}

fn answer(entry: &PartitionProduceResponse) -> Answer {
    match (
        ResponseError::try_from_code(entry.error_code),
        entry.record_errors.as_slice(),
    ) {
        (None, _) => Answer::Offset(entry.base_offset),
        (Some(ResponseError::InvalidRecord), [record]) => {
            Answer::InvalidRecord(usize::try_from(record.batch_index).unwrap())
        }
        (Some(_), _) => Answer::Error(entry.error_code),
    }
}

#[test]
fn a_real_broker_responds_to_the_traps_as_the_model_does() {
    let kafka = Kafka::shared();
    let topics: Vec<_> = traps::TRAPS
        .iter()
        .map(|_| (random::name("trap"), 2))
        .collect();
    kafka.create_topics(&topics, &[("cleanup.policy", "compact")]);
    let names: Vec<&str> = topics.iter().map(|(name, _)| name.as_str()).collect();
    // Produce is never retried, and reading to the end waits until every partition has its leader.
    assert!(consumer::read(&kafka.bootstrap(), &names).is_empty());

    // With a thread each, one run reports every trap that differs.
    std::thread::scope(|scope| {
        for (trap, name) in traps::TRAPS.iter().zip(names) {
            let mut client = RawClient::connect(kafka.bootstrap(), name);
            scope.spawn(move || trap(&mut client));
        }
    });
}
