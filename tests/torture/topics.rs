//! The topics of a source: what is read from them, and the broker faults that are done to them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::broker_faults::BrokerFault;
use crate::brokers::{EXPIRATION, Gateways};
use crate::layout::TopicKind;
use crate::load;
use crate::plan::generator;
use crate::stage::{Servers, Stage};
use crate::support::checker::{Checker, Promise};
use crate::support::consumer::{Isolation, read_as};
use crate::support::gateway::produce::{ProduceFault, Selection};
use crate::support::{Kafka, Record, Tail, wait};

/// The topics that every round writes to, by aggregate type.
const AGGREGATES: [&str; 2] = ["a", "b"];

/// After this time without an acknowledgement, walpost assumes that a broker may have forgotten it.
const QUIET_AFTER: Duration = Duration::from_secs(1);

const OUT_OF_ORDER: &str = "records may be out of order";

/// An aged topic normally keeps the records of so many rounds.
const ROUNDS_KEPT: usize = 3;

/// How far the topics have been read.
#[derive(Clone, Default)]
struct Progress {
    /// The next offset, by topic and partition.
    offsets: BTreeMap<(String, i32), i64>,
    /// The newest number of each key.
    newest: Vec<(String, i64)>,
}

pub(crate) struct Topics {
    kafka: Arc<Kafka>,
    gateways: Arc<Gateways>,
    promise: Promise,
    /// The topics of [`AGGREGATES`], then the round's new topic if it has one.
    followed: Vec<Topic>,
    /// With how many partitions the act began.
    partitions: i32,
    /// The new topics of all rounds.
    created: Vec<String>,
    /// The topic that this round has recreated, and the length of walpost's log before that.
    recreated: Option<(usize, usize)>,
    rng: fastrand::Rng,
    kind: TopicKind,
    offsets: BTreeMap<(String, i32), i64>,
    /// At the start of the last rounds.
    history: VecDeque<Progress>,
}

struct Topic {
    name: String,
    /// A consumer follows one incarnation. `None` while the topic is deleted.
    tail: Option<Tail>,
}

impl Topics {
    pub(crate) fn create(
        servers: &Servers,
        stage: &Stage,
        (partitions, kind): (i32, TopicKind),
        promise: Promise,
        seed: u64,
    ) -> Self {
        let mut topics = Self {
            kafka: Arc::clone(&servers.kafka),
            gateways: Arc::clone(&servers.gateways),
            promise,
            followed: Vec::new(),
            partitions,
            created: Vec::new(),
            recreated: None,
            rng: generator(seed ^ 0xB20C, 0),
            kind,
            offsets: BTreeMap::new(),
            history: VecDeque::new(),
        };
        // An act that has failed leaves its faults behind.
        topics.gateways.clear_faults();
        topics.kafka.set_producer_quota(None);
        topics.kafka.set_broker_property(EXPIRATION, None);
        for aggregate in AGGREGATES {
            let name = stage.scene.topic(aggregate);
            topics.kafka.ensure_topic(&name, partitions);
            if kind == TopicKind::Compacted {
                (topics.kafka).set_topic(&name, &[("cleanup.policy", "compact")]);
            }
            topics.follow(name);
        }
        topics
    }

    fn follow(&mut self, name: String) {
        let tail = Some(self.tail(&name));
        self.followed.push(Topic { name, tail });
    }

    fn tail(&self, topic: &str) -> Tail {
        Tail::new(&self.kafka.direct_bootstrap(), &[topic])
    }

    fn tails(&mut self) -> impl Iterator<Item = &mut Tail> {
        self.followed.iter_mut().flat_map(|topic| &mut topic.tail)
    }

    /// The records that have arrived since the last call.
    pub(crate) fn drain(&mut self) -> Vec<Record> {
        let tails = self.tails();
        let records = tails.flat_map(|tail| tail.drain(Duration::ZERO)).collect();
        self.note_offsets(records)
    }

    fn note_offsets(&mut self, records: Vec<Record>) -> Vec<Record> {
        for record in records.iter().filter(|_| self.kind == TopicKind::Aged) {
            let partition = (record.topic.clone(), record.partition);
            self.offsets.insert(partition, record.kafka_offset + 1);
        }
        records
    }

    /// Before a round's load: deletes the oldest records of aged topics, and now and then all. The checker
    /// has taken them, and `newest` are its numbers.
    pub(crate) fn age(&mut self, newest: Vec<(String, i64)>, checker: &mut Checker) {
        if self.kind != TopicKind::Aged {
            return;
        }
        let offsets = self.offsets.clone();
        self.history.push_back(Progress { offsets, newest });
        let kept = if self.rng.u8(..4) == 0 {
            0
        } else {
            ROUNDS_KEPT
        };
        let expired = self.history.len().saturating_sub(kept);
        if let Some(deleted) = self.history.drain(..expired).next_back() {
            self.kafka.delete_records_before(&deleted.offsets);
            checker.records_deleted(&deleted.newest);
        }
    }

    /// As [`Topics::drain`], with the records of all requests that walpost has sent.
    pub(crate) fn drain_to_end(&mut self) -> Vec<Record> {
        self.gateways.without_writes(|| ());
        let records = self.tails().flat_map(Tail::drain_to_end).collect();
        self.note_offsets(records)
    }

    /// For the report of a missing event: whether a new consumer finds it, at each isolation level.
    pub(crate) fn describe_invisible(&self, key: &str, number: i64) -> String {
        let names = Vec::from_iter(self.followed.iter().map(|topic| topic.name.as_str()));
        let copies = |isolation| {
            let records = read_as(&self.kafka.direct_bootstrap(), &names, isolation);
            let is_event = |it: &&Record| it.key_text() == key && it.json()["n"] == number;
            records.iter().filter(is_event).count()
        };
        format!(
            "; a new consumer finds {} copies with read_committed, and {} with read_uncommitted",
            copies(Isolation::Committed),
            copies(Isolation::Uncommitted)
        )
    }

    /// The part of `fault` that precedes the round's load.
    pub(crate) fn prepare(&mut self, fault: BrokerFault, round: u64, stage: &Stage) {
        match fault {
            BrokerFault::NewTopic { reject_first, .. } => {
                let name = stage.scene.topic(&load::new_aggregate(round));
                if let Some(delay) = reject_first {
                    self.gateways.reject_first_requests(&name, delay);
                }
                self.created.push(name.clone());
                self.follow(name);
            }
            BrokerFault::ExpireIdleProducers { reject_first } => {
                self.expire_idle_producers();
                for topic in &self.followed[..AGGREGATES.len()] {
                    self.gateways
                        .reject_first_requests(&topic.name, reject_first);
                }
            }
            _ => {}
        }
    }

    fn expire_idle_producers(&self) {
        // The broker counts from the record's timestamp, and the producer from the acknowledgement.
        let idle = Instant::now() + QUIET_AFTER;
        let expiration = QUIET_AFTER.as_millis().to_string();
        self.kafka
            .set_broker_property(EXPIRATION, Some(&expiration));
        for topic in &self.followed[..AGGREGATES.len()] {
            let partitions = self.partition_count(&topic.name);
            wait::until("the producer ids expire", wait::SOON, || {
                Instant::now() > idle && self.kafka.known_producers(&topic.name, partitions) == 0
            });
        }
        self.kafka.set_broker_property(EXPIRATION, None);
    }

    fn partition_count(&self, topic: &str) -> usize {
        wait::value("Kafka lists the topic", wait::SOON, || {
            self.kafka.topics().get(topic).copied()
        })
    }

    pub(crate) fn begin(&mut self, fault: BrokerFault, stage: &mut Stage, checker: &mut Checker) {
        match fault {
            BrokerFault::FailProduce {
                outcome,
                percent,
                delay,
                ..
            } => {
                let selection = Selection::Random(percent, self.rng.fork());
                let fault = ProduceFault::new(&stage.scene.name, selection, outcome);
                self.gateways.set_random_fault(Some(fault.delayed(delay)));
            }
            BrokerFault::RecreateTopic {
                topic,
                reject_first,
                added_partitions,
                time,
            } => {
                stage.thaw_kafka();
                self.recreated = Some((topic, stage.walposts[0].log().len()));
                Arc::clone(&self.gateways).without_writes(|| {
                    self.read_and_delete(topic, checker);
                    if time.is_zero() {
                        self.create_again(topic, added_partitions);
                    }
                    if let Some(delay) = reject_first {
                        let name = &self.followed[topic].name;
                        self.gateways.reject_first_requests(name, delay);
                    }
                });
            }
            BrokerFault::MoveTopic { topic } if self.followed[topic].tail.is_some() => {
                stage.thaw_kafka();
                let name = &self.followed[topic].name;
                let nodes: Vec<usize> = (0..self.partition_count(name))
                    .map(|_| self.rng.usize(..self.gateways.brokers()))
                    .collect();
                self.kafka.move_leaders(name, &nodes);
            }
            BrokerFault::ExpireBusyProducers(_) => {
                stage.thaw_kafka();
                self.kafka.set_broker_property(EXPIRATION, Some("1"));
            }
            BrokerFault::Quota(rate, _) => {
                stage.thaw_kafka();
                self.kafka.set_producer_quota(Some(rate));
            }
            _ => {}
        }
    }

    /// Nothing is appended meanwhile, so the checker learns every record that is deleted.
    fn read_and_delete(&mut self, index: usize, checker: &mut Checker) {
        let topic = &mut self.followed[index];
        let mut tail = topic.tail.take().expect("one deletion per round");
        let (committed, undecided) = match self.promise {
            Promise::AtLeastOnce => (tail.drain_to_end(), Vec::new()),
            Promise::ExactlyOnce => tail.drain_with_open_transactions(),
        };
        for record in &committed {
            checker.take(record, false);
        }
        checker.topic_deleted(&topic.name, &undecided);
        self.kafka.delete_topic(&topic.name);
        wait::until("no broker has the topic", wait::SOON, || {
            self.kafka.brokers_with_topic(&topic.name) == 0
        });
    }

    fn create_again(&mut self, index: usize, added_partitions: i32) {
        let name = &self.followed[index].name;
        self.kafka
            .ensure_topic(name, self.partitions + added_partitions);
        self.followed[index].tail = Some(self.tail(name));
    }

    pub(crate) fn end(&mut self, fault: BrokerFault, stage: &mut Stage) {
        match fault {
            BrokerFault::FailProduce { .. } => self.gateways.set_random_fault(None),
            BrokerFault::RecreateTopic {
                topic,
                added_partitions,
                ..
            } if self.followed[topic].tail.is_none() => {
                stage.thaw_kafka();
                self.create_again(topic, added_partitions);
            }
            BrokerFault::ExpireBusyProducers(_) => {
                stage.thaw_kafka();
                self.kafka.set_broker_property(EXPIRATION, None);
            }
            BrokerFault::Quota(..) => {
                stage.thaw_kafka();
                self.kafka.set_producer_quota(None);
            }
            _ => {}
        }
    }

    /// The aggregate type of the topic that this round has recreated.
    pub(crate) fn recreated(&self) -> Option<&'static str> {
        self.recreated.map(|(topic, _)| AGGREGATES[topic])
    }

    /// Ends the round, after the checker has taken all its records.
    pub(crate) fn conclude(&mut self, stage: &Stage, checker: &mut Checker) {
        self.gateways.clear_faults();
        self.followed.truncate(AGGREGATES.len());
        let Some((topic, logged_before)) = self.recreated.take() else {
            return;
        };
        let log = stage.walposts[0].log();
        let lines = log.get(logged_before..).unwrap_or_default().lines();
        let mut events = lines.flat_map(serde_json::from_str::<serde_json::Value>);
        let has_warned = events.any(|event| {
            let message = event["message"].as_str().unwrap_or_default();
            event["level"] == "WARN"
                && message.starts_with(OUT_OF_ORDER)
                && event["topic"] == *self.followed[topic].name
        });
        checker.end_recreation(has_warned);
    }

    pub(crate) fn delete(self) {
        let followed = self.followed.into_iter().map(|topic| topic.name);
        for name in followed.chain(self.created) {
            self.kafka.delete_topic(&name);
        }
    }
}
