//! A machine and two brokers that accept everything, unless a test changes their responses.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::producer::batching::machine::*;
use crate::producer::batching::wire::{
    self, AddPartitionsToTxnResponse, Api, Broker, Compression, EndTxnResponse,
    FindCoordinatorResponse, InitProducerIdResponse, MetadataResponse, PartitionError,
    PartitionMetadata, PartitionResult, ProduceResponse, ProducerId, Request, Response, Topic,
    TopicMetadata, code,
};

pub(super) const PARTITIONS: i32 = 1000;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Event {
    Ordinary,
    Suspect,
}

impl Record for Event {
    fn content(
        &self,
        now_ms: i64,
    ) -> wire::Record<'_, impl ExactSizeIterator<Item = (&[u8], Option<&[u8]>)>> {
        wire::Record {
            key: None,
            value: Some(&[0; 100]),
            headers: std::iter::empty(),
            timestamp_ms: now_ms,
        }
    }

    fn size(&self) -> usize {
        100
    }

    fn is_alone(&self) -> bool {
        *self == Self::Suspect
    }
}

pub(super) fn at_least_once() -> Config {
    let backoff = BackoffRange {
        initial: Duration::from_millis(100),
        max: Duration::from_millis(250),
    };
    Config {
        bootstrap: vec![broker(0).into(), broker(1).into()],
        client_id: "test".to_owned(),
        transactions: None,
        compression: Compression::None,
        linger: Duration::ZERO,
        batch_bytes: 1 << 20,
        batch_records: 1000,
        request_bytes: 1 << 20,
        max_in_flight: 5,
        request_timeout: Duration::from_secs(30),
        retry_backoff: backoff,
        reconnect_backoff: backoff,
        metadata_max_age: Duration::from_secs(300),
        metadata_propagation: Duration::from_secs(3),
    }
}

pub(super) fn exactly_once() -> Config {
    let transactions = Some(TransactionConfig {
        id: "test".to_owned(),
        timeout: Duration::from_secs(10),
    });
    Config {
        transactions,
        ..at_least_once()
    }
}

pub(super) struct Fixture {
    pub(super) machine: Machine<Event>,
    pub(super) now: Now,
    pub(super) is_down: bool,
    pub(super) polls: usize,
    pub(super) reductions: usize,
    pub(super) connected_ports: Vec<u16>,
    pub(super) unanswered: VecDeque<(ConnectionId, Request)>,
    pub(super) sent: Vec<Api>,
    /// The partition and length of each batch.
    pub(super) delivered: Vec<(i32, usize)>,
    /// One per record.
    pub(super) rejected: Vec<Error>,
    pub(super) fatal: Option<Error>,
    /// Of the latest transaction call.
    pub(super) result: Option<Result<(), TransactionError>>,
}

impl Fixture {
    pub(super) fn new(config: Config) -> Self {
        let mut machine = Machine::new(config.clone());
        if config.transactions.is_some() {
            machine.init_transactions();
        }
        Self {
            machine,
            now: Now {
                instant: Instant::now(),
                wall_ms: 1_800_000_000_000,
            },
            is_down: false,
            polls: 0,
            reductions: 0,
            connected_ports: Vec::new(),
            unanswered: VecDeque::new(),
            sent: Vec::new(),
            delivered: Vec::new(),
            rejected: Vec::new(),
            fatal: None,
            result: None,
        }
    }

    /// A producer that has just delivered a record to partition 0.
    pub(super) fn warm(config: Config) -> Self {
        let mut fixture = Self::new(config.clone());
        fixture.send(0, 1);
        if config.transactions.is_some() {
            fixture.commit();
        }
        fixture.run(200, |_| {});
        assert_eq!(std::mem::take(&mut fixture.delivered), [(0, 1)]);
        fixture.sent.clear();
        fixture.result = None;
        fixture
    }

    pub(super) fn send(&mut self, partition: i32, records: usize) {
        let records = vec![Event::Ordinary; records];
        self.machine
            .send(&"orders".into(), partition, records, self.now);
    }

    pub(super) fn commit(&mut self) {
        self.machine.commit_transaction(self.now);
    }

    /// Polls until the machine waits for a response or its deadline.
    pub(super) fn poll(&mut self) -> Option<Instant> {
        loop {
            self.polls += 1;
            let deadline = self.machine.poll(self.now);
            let connections = self.connected_ports.len();
            while let Some(output) = self.machine.next_output() {
                self.apply(output);
            }
            if self.connected_ports.len() == connections {
                return deadline;
            }
        }
    }

    fn apply(&mut self, output: Output<Event>) {
        match output {
            Output::Connect {
                connection,
                address,
            } => {
                self.connected_ports.push(address.port);
                if self.is_down {
                    self.machine.on_disconnected(connection, self.now);
                } else {
                    self.machine.on_connected(connection);
                }
            }
            Output::Send {
                connection,
                request,
            } => {
                self.sent.push(request.api());
                self.unanswered.push_back((connection, request));
            }
            Output::Delivered {
                partition, records, ..
            } => self.delivered.push((partition, records.len())),
            Output::Rejected { error, records, .. } => {
                self.rejected.extend(records.iter().map(|_| error))
            }
            Output::Fatal(fault) => self.fatal = Some(fault.error),
            Output::Initialized(result) | Output::Committed(result) | Output::Aborted(result) => {
                self.result = Some(result)
            }
            Output::RequestsReduced { .. } => self.reductions += 1,
            Output::Close { .. } | Output::Retrying(_) => {}
        }
    }

    /// Lets `millis` pass, with immediate responses that `change` has seen.
    pub(super) fn run(&mut self, millis: u64, mut change: impl FnMut(&mut Response)) {
        let end = self.now.instant + Duration::from_millis(millis);
        loop {
            let deadline = self.poll();
            if let Some((connection, request)) = self.unanswered.pop_front() {
                if self.is_down {
                    self.machine.on_disconnected(connection, self.now);
                    continue;
                }
                let mut response = success(request);
                change(&mut response);
                self.machine.on_response(connection, response, self.now);
            } else if self.now.instant < end {
                self.now.instant = deadline.unwrap_or(end).min(end);
            } else {
                return;
            }
        }
    }
}

/// Puts `codes` into the first entries of the next responses for `api`.
pub(super) fn failing(api: Api, codes: impl IntoIterator<Item = i16>) -> impl FnMut(&mut Response) {
    let mut codes = codes.into_iter();
    move |response| {
        let error = match (api, response) {
            (Api::Metadata, Response::Metadata(it)) => &mut it.topics[0].error,
            (Api::FindCoordinator, Response::FindCoordinator(it)) => &mut it.error,
            (Api::InitProducerId, Response::InitProducerId(it)) => &mut it.error,
            (Api::AddPartitionsToTxn, Response::AddPartitionsToTxn(it)) => {
                &mut it.topics[0].partitions[0].error
            }
            (Api::Produce, Response::Produce(it)) => &mut it.topics[0].partitions[0].error,
            (Api::EndTxn, Response::EndTxn(it)) => &mut it.error,
            _ => return,
        };
        *error = codes.next().unwrap_or(code::NONE);
    }
}

fn broker(id: i32) -> Broker {
    Broker {
        id,
        host: "broker".to_owned(),
        port: id as u16,
    }
}

fn map_entries<P, Q>(topics: Vec<Topic<P>>, entry: impl Fn(P) -> Q) -> Vec<Topic<Q>> {
    let map = |topic: Topic<P>| Topic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(&entry).collect(),
    };
    topics.into_iter().map(map).collect()
}

pub(super) fn success(request: Request) -> Response {
    let (error, throttle_time_ms) = (code::NONE, 0);
    match request {
        Request::Metadata { topics } => {
            let partition = |partition| PartitionMetadata {
                partition,
                leader: partition % 2,
                leader_epoch: 1,
            };
            let topic = |name| TopicMetadata {
                error,
                name,
                id: 1,
                partitions: (0..PARTITIONS).map(partition).collect(),
            };
            Response::Metadata(MetadataResponse {
                throttle_time_ms,
                brokers: vec![broker(0), broker(1)],
                cluster_id: Some("first".to_owned()),
                topics: topics.into_iter().map(topic).collect(),
            })
        }
        Request::FindCoordinator { .. } => Response::FindCoordinator(FindCoordinatorResponse {
            throttle_time_ms,
            error,
            coordinator: broker(0),
        }),
        Request::InitProducerId { current, .. } => {
            Response::InitProducerId(InitProducerIdResponse {
                throttle_time_ms,
                error,
                producer: ProducerId {
                    id: 1,
                    epoch: current.map_or(0, |it| it.epoch + 1),
                },
            })
        }
        Request::AddPartitionsToTxn { topics, .. } => {
            Response::AddPartitionsToTxn(AddPartitionsToTxnResponse {
                throttle_time_ms,
                topics: map_entries(topics, |partition| PartitionError { partition, error }),
            })
        }
        Request::EndTxn { .. } => Response::EndTxn(EndTxnResponse {
            throttle_time_ms,
            error,
        }),
        Request::Produce { topics, .. } => Response::Produce(ProduceResponse {
            throttle_time_ms,
            topics: map_entries(topics, |entry| PartitionResult {
                partition: entry.partition,
                error,
                base_offset: entry.batch.read().identity.base_sequence.into(),
                invalid_records: Vec::new(),
            }),
        }),
        other => panic!("the machine does not send {other:?}"),
    }
}
