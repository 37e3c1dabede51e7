//! The brokers around the model: leaders, the coordinator, and the faults of both.

use fastrand::Rng;

use super::super::wire::{
    self, AddPartitionsToTxnResponse, EndTxnResponse, FindCoordinatorResponse,
    InitProducerIdResponse, MetadataResponse, PartitionBatch, PartitionError, PartitionMetadata,
    PartitionResult, ProduceResponse, ProducerId, Request, Response, Topic, TopicMetadata, code,
};
use super::Millis;
use super::application::{OLD_TIMESTAMP_MS, value_of};
use super::broker::{Answer, Batch, Broker as _, ErrorCode, Mode, Outcome, Producer};
use super::faults::{Fault, Faults};
use super::model::Model;
use super::plan::{HOST, Node, PARTITIONS, Plan, partition_index, partition_of, pick, topic_of};

/// Like Kafka's `producer.id.expiration.ms`, this is longer than any request is delayed.
pub(super) const PRODUCER_EXPIRATION: Millis = 5_000;

const PRODUCE_ERRORS_BEFORE_APPEND: &[ErrorCode] = &[
    code::NOT_ENOUGH_REPLICAS,
    code::UNKNOWN_TOPIC_OR_PARTITION,
    code::KAFKA_STORAGE_ERROR,
];
const PRODUCE_ERRORS_AFTER_APPEND: &[ErrorCode] = &[
    code::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    code::REQUEST_TIMED_OUT,
    code::NOT_LEADER_OR_FOLLOWER,
];
const COORDINATOR_ERRORS_AFTER_APPEND: &[ErrorCode] =
    &[code::COORDINATOR_NOT_AVAILABLE, code::NOT_COORDINATOR];

struct Partition {
    /// By leader epoch.
    leaders: Vec<Node>,
    /// From when on its producer state may expire.
    expires_at: Option<Millis>,
}

pub(super) struct Cluster {
    pub(super) model: Model,
    /// Whether producer state has expired, after which Kafka may store a resent batch twice.
    pub(super) has_expired_producers: bool,
    rng: Rng,
    mode: Mode,
    running: Vec<Node>,
    stopped: Option<Node>,
    coordinator: Node,
    partitions: Vec<Partition>,
}

impl Cluster {
    pub(super) fn new(plan: &Plan, mut rng: Rng) -> Self {
        let partition = |_| Partition {
            leaders: vec![rng.u16(1..=plan.brokers)],
            expires_at: None,
        };
        Self {
            model: Model::new(PARTITIONS, plan.previous_epoch),
            has_expired_producers: false,
            mode: plan.mode,
            running: (1..=plan.brokers).collect(),
            stopped: None,
            coordinator: plan.brokers,
            partitions: (0..PARTITIONS).map(partition).collect(),
            rng,
        }
    }

    pub(super) fn stopped_broker(&self) -> Option<Node> {
        self.stopped
    }

    fn stop_a_broker(&mut self) {
        self.running.extend(self.stopped.take());
        if self.running.len() == 1 {
            return;
        }
        let node = self.running.remove(self.rng.usize(..self.running.len()));
        self.stopped = Some(node);
        if self.coordinator == node {
            self.coordinator = pick(&mut self.rng, &self.running);
        }
        for partition in &mut self.partitions {
            if partition.leaders.last() == Some(&node) {
                partition.leaders.push(pick(&mut self.rng, &self.running));
            }
        }
    }

    pub(super) fn serve(
        &mut self,
        node: Node,
        request: &Request,
        now: Millis,
        faults: &mut Faults,
    ) -> Response {
        if self.rng.bool() {
            self.model.write_markers();
        }
        if self.mode == Mode::Transactional && faults.occurs(Fault::Fencing) {
            self.model.init_producer_id(Mode::Transactional);
        }
        if faults.occurs(Fault::BrokerStops) {
            self.stop_a_broker();
        }
        let throttle_time_ms = if faults.occurs(Fault::Throttle) {
            self.rng.i32(1..50)
        } else {
            0
        };
        match request {
            Request::Metadata { topics } => Response::Metadata(MetadataResponse {
                throttle_time_ms,
                brokers: self.running.iter().copied().map(describe_broker).collect(),
                cluster_id: Some("model".to_owned()),
                topics: topics
                    .iter()
                    .map(|name| self.describe_topic(name, faults))
                    .collect(),
            }),
            Request::FindCoordinator { .. } => {
                let (error, coordinator) = if faults.occurs(Fault::StaleMetadata) {
                    (code::COORDINATOR_NOT_AVAILABLE, describe_broker(0))
                } else {
                    (code::NONE, describe_broker(self.coordinator))
                };
                Response::FindCoordinator(FindCoordinatorResponse {
                    throttle_time_ms,
                    error,
                    coordinator,
                })
            }
            Request::InitProducerId {
                transactional_id,
                current,
                ..
            } => {
                let mode = mode_of(transactional_id.is_some());
                let result = self.coordinate(node, faults, |model| match current {
                    Some(current) => model.on_bump_epoch(producer_of(*current, mode)),
                    None => model.on_init_producer_id(mode),
                });
                let (id, epoch) = result.map_or((-1, -1), |producer| (producer.id, producer.epoch));
                Response::InitProducerId(InitProducerIdResponse {
                    throttle_time_ms,
                    error: result.err().unwrap_or(code::NONE),
                    producer: ProducerId { id, epoch },
                })
            }
            Request::AddPartitionsToTxn {
                producer, topics, ..
            } => Response::AddPartitionsToTxn(AddPartitionsToTxnResponse {
                throttle_time_ms,
                topics: self.add_partitions(node, *producer, topics, faults),
            }),
            Request::EndTxn {
                producer, commit, ..
            } => {
                let producer = producer_of(*producer, Mode::Transactional);
                let outcome = if *commit {
                    Outcome::Commit
                } else {
                    Outcome::Abort
                };
                let result =
                    self.coordinate(node, faults, |model| model.on_end_txn(producer, outcome));
                Response::EndTxn(EndTxnResponse {
                    throttle_time_ms,
                    error: result.err().unwrap_or(code::NONE),
                })
            }
            Request::Produce { topics, .. } => Response::Produce(ProduceResponse {
                throttle_time_ms,
                topics: self.produce(node, topics, now, faults),
            }),
            Request::ApiVersions
            | Request::SaslHandshake { .. }
            | Request::SaslAuthenticate { .. } => panic!("only a link sends {request:?}"),
        }
    }

    fn describe_topic(&mut self, name: &str, faults: &mut Faults) -> TopicMetadata {
        let mut topic = TopicMetadata {
            error: code::UNKNOWN_TOPIC_OR_PARTITION,
            name: name.to_owned(),
            id: 0,
            partitions: Vec::new(),
        };
        if !faults.occurs(Fault::StaleMetadata) {
            topic.error = code::NONE;
            topic.id = 1 + u128::try_from(partition_index(name, 0)).unwrap();
            for index in (0..PARTITIONS).filter(|index| topic_of(*index) == name) {
                topic
                    .partitions
                    .push(self.describe_partition(index, faults));
            }
            self.rng.shuffle(&mut topic.partitions);
        }
        topic
    }

    fn describe_partition(&mut self, index: usize, faults: &mut Faults) -> PartitionMetadata {
        let leaders = &self.partitions[index].leaders;
        let epoch = if faults.occurs(Fault::StaleMetadata) {
            self.rng.usize(..leaders.len())
        } else {
            leaders.len() - 1
        };
        let leader: i32 = if faults.occurs(Fault::StaleMetadata) {
            -1
        } else {
            leaders[epoch].into()
        };
        PartitionMetadata {
            partition: partition_of(index),
            leader,
            leader_epoch: i32::try_from(epoch).unwrap(),
        }
    }

    /// Applies a request that needs the coordinator. Any broker serves an idempotent producer.
    fn coordinate<T>(
        &mut self,
        node: Node,
        faults: &mut Faults,
        apply: impl FnOnce(&mut Model) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        if faults.occurs(Fault::CoordinatorMoves) {
            self.coordinator = pick(&mut self.rng, &self.running);
        }
        if faults.occurs(Fault::Unauthorized) {
            return Err(code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
        }
        if self.mode == Mode::Transactional && node != self.coordinator {
            return Err(code::NOT_COORDINATOR);
        }
        if faults.occurs(Fault::ErrorBeforeAppend) {
            return Err(code::COORDINATOR_LOAD_IN_PROGRESS);
        }
        let result = apply(&mut self.model)?;
        if faults.occurs(Fault::ErrorAfterAppend) {
            return Err(pick(&mut self.rng, COORDINATOR_ERRORS_AFTER_APPEND));
        }
        Ok(result)
    }

    fn add_partitions(
        &mut self,
        node: Node,
        producer: ProducerId,
        topics: &[Topic<i32>],
        faults: &mut Faults,
    ) -> Vec<Topic<PartitionError>> {
        let producer = producer_of(producer, Mode::Transactional);
        let mut indexes = Vec::new();
        for topic in topics {
            indexes.extend(
                topic
                    .partitions
                    .iter()
                    .map(|partition| partition_index(&topic.name, *partition)),
            );
        }
        let unknown = faults
            .occurs(Fault::StaleMetadata)
            .then(|| pick(&mut self.rng, &indexes));
        let result = match unknown {
            Some(_) => Err(code::OPERATION_NOT_ATTEMPTED),
            None => self.coordinate(node, faults, |model| {
                model.on_add_partitions(producer, &indexes)
            }),
        };
        let entries = indexes.into_iter().map(|index| {
            let error = if unknown == Some(index) {
                code::UNKNOWN_TOPIC_OR_PARTITION
            } else {
                result.err().unwrap_or(code::NONE)
            };
            (
                index,
                PartitionError {
                    partition: partition_of(index),
                    error,
                },
            )
        });
        self.shuffle_into_topics(entries.collect())
    }

    fn produce(
        &mut self,
        node: Node,
        topics: &[Topic<PartitionBatch>],
        now: Millis,
        faults: &mut Faults,
    ) -> Vec<Topic<PartitionResult>> {
        let mut admitted = Vec::new();
        let mut entries = Vec::new();
        let mut has_old_timestamp = [false; PARTITIONS];
        for topic in topics {
            for entry in &topic.partitions {
                let index = partition_index(&topic.name, entry.partition);
                self.disturb_partition(index, now, faults);
                if let Some(error) = self.error_before_append(node, index, faults) {
                    entries.push((index, partition_result(index, Answer::Error(error))));
                } else if !faults.occurs(Fault::MissingEntry) {
                    let read = entry.batch.read();
                    has_old_timestamp[index] = read
                        .records
                        .iter()
                        .all(|record| record.timestamp_ms == OLD_TIMESTAMP_MS);
                    admitted.push(Batch {
                        producer: producer_of(
                            read.identity.producer,
                            mode_of(read.identity.transactional),
                        ),
                        partition: index,
                        sequence: read.identity.base_sequence,
                        values: read.records.iter().map(value_of).collect(),
                    });
                }
            }
        }
        let ends: Vec<i64> = self.model.logs.iter().map(|log| log.end()).collect();
        for (index, mut answer) in self.model.on_produce(&admitted) {
            if let Answer::Offset(offset) = answer {
                let expires_at = &mut self.partitions[index].expires_at;
                // State expires by the last appended timestamp, which after a transaction is the marker's.
                let is_due = if offset == ends[index] {
                    has_old_timestamp[index] && self.mode == Mode::Idempotent
                } else {
                    *expires_at == Some(0)
                };
                *expires_at = Some(if is_due { 0 } else { now + PRODUCER_EXPIRATION });
                if faults.occurs(Fault::ErrorAfterAppend) {
                    answer = Answer::Error(pick(&mut self.rng, PRODUCE_ERRORS_AFTER_APPEND));
                }
            }
            entries.push((index, partition_result(index, answer)));
        }
        self.shuffle_into_topics(entries)
    }

    fn disturb_partition(&mut self, index: usize, now: Millis, faults: &mut Faults) {
        let partition = &mut self.partitions[index];
        if faults.occurs(Fault::LeaderMoves) {
            partition.leaders.push(pick(&mut self.rng, &self.running));
        }
        if partition.expires_at.is_some_and(|at| at <= now) && faults.occurs(Fault::ProducerExpires)
        {
            partition.expires_at = None;
            self.model.logs[index].expire_last_producer();
            self.has_expired_producers = true;
        }
    }

    fn error_before_append(
        &mut self,
        node: Node,
        index: usize,
        faults: &mut Faults,
    ) -> Option<ErrorCode> {
        if self.partitions[index].leaders.last() != Some(&node) {
            Some(code::NOT_LEADER_OR_FOLLOWER)
        } else if faults.occurs(Fault::ErrorBeforeAppend) {
            Some(pick(&mut self.rng, PRODUCE_ERRORS_BEFORE_APPEND))
        } else if faults.occurs(Fault::Unauthorized) {
            Some(code::TOPIC_AUTHORIZATION_FAILED)
        } else if faults.occurs(Fault::DuplicateSequence) {
            Some(code::DUPLICATE_SEQUENCE_NUMBER)
        } else {
            None
        }
    }

    /// Takes entries with their partition index. A response does not keep the order of its request.
    fn shuffle_into_topics<P>(&mut self, mut entries: Vec<(usize, P)>) -> Vec<Topic<P>> {
        self.rng.shuffle(&mut entries);
        let mut topics: Vec<Topic<P>> = Vec::new();
        for (index, entry) in entries {
            let name = topic_of(index);
            match topics.iter_mut().find(|topic| topic.name == name) {
                Some(topic) => topic.partitions.push(entry),
                None => topics.push(Topic {
                    name: name.to_owned(),
                    partitions: vec![entry],
                }),
            }
        }
        topics
    }
}

fn describe_broker(node: Node) -> wire::Broker {
    wire::Broker {
        id: node.into(),
        host: HOST.to_owned(),
        port: node,
    }
}

fn mode_of(is_transactional: bool) -> Mode {
    if is_transactional {
        Mode::Transactional
    } else {
        Mode::Idempotent
    }
}

fn producer_of(ProducerId { id, epoch }: ProducerId, mode: Mode) -> Producer {
    Producer { id, epoch, mode }
}

fn partition_result(index: usize, answer: Answer) -> PartitionResult {
    let mut result = PartitionResult {
        partition: partition_of(index),
        error: code::NONE,
        base_offset: -1,
        invalid_records: Vec::new(),
    };
    match answer {
        Answer::Offset(offset) => result.base_offset = offset,
        Answer::Error(error) => result.error = error,
        Answer::InvalidRecord(record) => {
            result.error = code::INVALID_RECORD;
            result.invalid_records.push(i32::try_from(record).unwrap());
        }
    }
    result
}
