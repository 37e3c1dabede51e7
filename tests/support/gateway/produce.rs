//! Faults for single partitions of Produce requests. librdkafka sends one partition per request.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::{Action, Gateway, PRODUCE, Request};

pub(crate) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub(crate) const NOT_LEADER_OR_FOLLOWER: i16 = 6;
pub(crate) const REQUEST_TIMED_OUT: i16 = 7;
pub(crate) const NOT_ENOUGH_REPLICAS: i16 = 19;
pub(crate) const NOT_ENOUGH_REPLICAS_AFTER_APPEND: i16 = 20;
pub(crate) const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;
pub(crate) const KAFKA_STORAGE_ERROR: i16 = 56;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Partition {
    pub(crate) topic: String,
    pub(crate) index: i32,
}

impl Partition {
    fn new(topic: &TopicName, index: i32) -> Self {
        Self {
            topic: topic.as_str().to_owned(),
            index,
        }
    }
}

/// The partitions of a request that fail. The others get the broker's response.
pub(crate) type Outcomes = BTreeMap<Partition, Outcome>;

/// What happens to a partition's batch in a Produce request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The client receives this error code, and the broker never sees the batch.
    Reject(i16),
    /// The broker appends the records, and the client receives this error code.
    FailAfterAppend(i16),
    /// The broker appends the records, and the client receives only the responses to later requests.
    DropResponse,
}

/// Which of the matching batches fail.
#[derive(Debug, Clone)]
pub(crate) enum Selection {
    /// Counted from 1.
    Nth(usize),
    /// The first one for each partition.
    FirstOfEachPartition,
    /// Each with this probability in percent.
    Random(u8, fastrand::Rng),
}

/// A fault for chosen batches.
#[derive(Debug, Clone)]
pub(crate) struct ProduceFault {
    /// Matches all topics whose name starts with it.
    topic: String,
    partition: Option<i32>,
    selection: Selection,
    outcome: Outcome,
    delay: Duration,
    /// The partition of each matching batch so far.
    seen: Vec<Partition>,
    injected: Injected,
}

/// How many batches a fault has hit.
#[derive(Debug, Clone, Default)]
pub(crate) struct Injected(Arc<AtomicUsize>);

impl Injected {
    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl ProduceFault {
    /// A fault for the topics whose name starts with `topic`.
    pub(crate) fn new(topic: &str, selection: Selection, outcome: Outcome) -> Self {
        Self {
            topic: topic.to_owned(),
            partition: None,
            selection,
            outcome,
            delay: Duration::ZERO,
            seen: Vec::new(),
            injected: Injected::default(),
        }
    }

    #[must_use]
    pub(crate) fn in_partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Holds the request of a chosen batch back first, so that the client sends further ones behind it.
    #[must_use]
    pub(crate) fn delayed(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Whether the fault hits this partition's next batch.
    fn hits(&mut self, partition: &Partition) -> bool {
        if !partition.topic.starts_with(&self.topic)
            || self.partition.is_some_and(|only| only != partition.index)
        {
            return false;
        }
        let is_chosen = match &mut self.selection {
            Selection::Nth(n) => self.seen.len() + 1 == *n,
            Selection::FirstOfEachPartition => !self.seen.contains(partition),
            Selection::Random(percent, rng) => rng.u8(..100) < *percent,
        };
        self.seen.push(partition.clone());
        self.injected
            .0
            .fetch_add(usize::from(is_chosen), Ordering::Relaxed);
        is_chosen
    }
}

/// The action for `request`, if a fault hits any of its batches. Each batch gets the first that does.
pub(crate) fn action(faults: &mut [&mut ProduceFault], request: &Request) -> Option<Action> {
    // Decoding copies the records.
    if faults.is_empty() {
        return None;
    }
    let (mut outcomes, mut delay) = (Outcomes::new(), Duration::ZERO);
    for partition in request.produces_to() {
        if let Some(index) = faults.iter_mut().position(|fault| fault.hits(&partition)) {
            outcomes.insert(partition, faults[index].outcome);
            delay = delay.max(faults[index].delay);
        }
    }
    (!outcomes.is_empty()).then_some(Action::FailProduce(outcomes, delay))
}

/// Passes the batches that are not rejected to the broker, and returns the response for the client.
pub(super) fn fail(
    request: &Request,
    outcomes: &Outcomes,
    exchange: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>,
) -> io::Result<Vec<u8>> {
    let mut forwarded: ProduceRequest = request.body();
    for topic in &mut forwarded.topic_data {
        topic.partition_data.retain(|batch| {
            let outcome = outcomes.get(&Partition::new(&topic.name, batch.index));
            !matches!(outcome, Some(Outcome::Reject(_)))
        });
    }
    forwarded
        .topic_data
        .retain(|topic| !topic.partition_data.is_empty());
    let mut response = ProduceResponse::default();
    if !forwarded.topic_data.is_empty() {
        let frame = exchange(&request.with_body(&forwarded))?;
        response.responses = request.decode_response::<ProduceResponse>(&frame).responses;
    }
    for (partition, outcome) in outcomes {
        if let Outcome::Reject(code) | Outcome::FailAfterAppend(code) = *outcome {
            set_error(&mut response, partition, code);
        }
    }
    Ok(request.encode_response(&response))
}

fn set_error(response: &mut ProduceResponse, partition: &Partition, code: i16) {
    let name = TopicName(StrBytes::from_string(partition.topic.clone()));
    let topics = &mut response.responses;
    if !topics.iter().any(|topic| topic.name == name) {
        topics.push(TopicProduceResponse::default().with_name(name.clone()));
    }
    let topic = topics.iter_mut().find(|topic| topic.name == name).unwrap();
    let entries = &mut topic.partition_responses;
    entries.retain(|entry| entry.index != partition.index);
    entries.push(
        PartitionProduceResponse::default()
            .with_index(partition.index)
            .with_error_code(code)
            .with_base_offset(-1),
    );
}

impl Gateway {
    /// Makes `fault` the only rule.
    pub(crate) fn inject(&self, fault: ProduceFault) -> Injected {
        self.inject_beside(fault, |_| Action::Forward)
    }

    /// As [`Gateway::inject`], with a `rule` for the other requests.
    pub(crate) fn inject_beside(
        &self,
        mut fault: ProduceFault,
        rule: impl Fn(&Request) -> Action + Send + 'static,
    ) -> Injected {
        let injected = fault.injected.clone();
        self.set(move |request| {
            action(&mut [&mut fault], request).unwrap_or_else(|| rule(request))
        });
        injected
    }
}

impl Request {
    /// The partitions of a Produce request; empty for other requests.
    pub(crate) fn produces_to(&self) -> Vec<Partition> {
        let mut partitions = Vec::new();
        for topic in self.produce().unwrap_or_default().topic_data {
            let batches = topic.partition_data.iter();
            partitions.extend(batches.map(|batch| Partition::new(&topic.name, batch.index)));
        }
        partitions
    }

    /// The producer id in the first batch of a Produce request for `topic`.
    pub(crate) fn producer_to(&self, topic: &str) -> Option<i64> {
        const PRODUCER_ID: std::ops::Range<usize> = 43..51;
        let topics = self.produce()?.topic_data;
        let topic = topics.iter().find(|it| it.name.as_str() == topic)?;
        let batch = topic.partition_data[0].records.as_deref()?;
        Some(i64::from_be_bytes(batch[PRODUCER_ID].try_into().unwrap()))
    }

    /// The outcomes that reject all its batches for `topic`.
    pub(super) fn rejecting(&self, topic: &str, code: i16) -> Outcomes {
        let partitions = self.produces_to().into_iter();
        partitions
            .filter(|partition| partition.topic == topic)
            .map(|partition| (partition, Outcome::Reject(code)))
            .collect()
    }

    fn produce(&self) -> Option<ProduceRequest> {
        (self.api() == PRODUCE).then(|| {
            assert!(self.version() <= 12, "later versions have no topic names");
            self.body()
        })
    }
}
