//! Faults for single Produce requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::super::wire::Reader;
use super::{Action, Gateway, PRODUCE, Request};

pub(crate) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub(crate) const NOT_LEADER_OR_FOLLOWER: i16 = 6;
pub(crate) const REQUEST_TIMED_OUT: i16 = 7;
pub(crate) const NOT_ENOUGH_REPLICAS: i16 = 19;
pub(crate) const NOT_ENOUGH_REPLICAS_AFTER_APPEND: i16 = 20;
pub(crate) const KAFKA_STORAGE_ERROR: i16 = 56;

/// What happens to a Produce request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The client receives this error code, and the broker never sees the request.
    Reject(i16),
    /// The broker appends the records, and the client receives this error code.
    FailAfterAppend(i16),
    /// The broker appends the records, and the client receives only the later responses.
    DropResponse,
}

/// Which of the matching requests fail.
#[derive(Debug, Clone)]
pub(crate) enum Selection {
    /// Counted from 1.
    Nth(usize),
    /// The first one for each partition.
    FirstOfEachPartition,
    /// Each with this probability in percent.
    Random(u8, fastrand::Rng),
}

/// A fault for chosen Produce requests.
#[derive(Debug, Clone)]
pub(crate) struct ProduceFault {
    /// Matches all topics whose name starts with it.
    topic: String,
    partition: Option<i32>,
    selection: Selection,
    outcome: Outcome,
    delay: Duration,
    /// Topic and partition of each matching request so far.
    seen: Vec<(String, i32)>,
    injected: Injected,
}

/// How many requests a fault has hit.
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

    /// Holds a chosen request back first, so that the client sends further ones behind it.
    #[must_use]
    pub(crate) fn delayed(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// The action for `request`, if it is a chosen one.
    pub(crate) fn action(&mut self, request: &Request) -> Option<Action> {
        let (topic, partition) = request.produces_to()?;
        if !topic.starts_with(&self.topic) || self.partition.is_some_and(|only| only != partition) {
            return None;
        }
        let target = (topic.to_owned(), partition);
        let is_chosen = match &mut self.selection {
            Selection::Nth(n) => self.seen.len() + 1 == *n,
            Selection::FirstOfEachPartition => !self.seen.contains(&target),
            Selection::Random(percent, rng) => rng.u8(..100) < *percent,
        };
        self.seen.push(target);
        is_chosen.then(|| {
            self.injected.0.fetch_add(1, Ordering::Relaxed);
            Action::FailProduce(self.outcome, self.delay)
        })
    }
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
        self.set(move |request| fault.action(request).unwrap_or_else(|| rule(request)));
        injected
    }
}

impl Request {
    /// Topic and partition of a Produce request. librdkafka sends one partition per request.
    pub(crate) fn produces_to(&self) -> Option<(&str, i32)> {
        self.produced()
            .map(|(topic, partition, _)| (topic, partition))
    }

    /// The producer id in the record batch of a Produce request for `topic`.
    pub(crate) fn producer_to(&self, topic: &str) -> Option<&[u8]> {
        const PRODUCER_ID: std::ops::Range<usize> = 43..51;
        let (_, _, batch) = self.produced().filter(|(name, ..)| *name == topic)?;
        Some(&batch[PRODUCER_ID])
    }

    fn produced(&self) -> Option<(&str, i32, &[u8])> {
        if self.api() != PRODUCE {
            return None;
        }
        let mut reader = Reader(&self.0[2..]);
        assert!((9..=12).contains(&reader.i16()), "the Produce version");
        let _correlation_id = reader.i32();
        let client_id = usize::try_from(reader.i16()).unwrap_or(0);
        reader.take(client_id);
        reader.tags();
        let (_transactional_id, _acks, _timeout) = (reader.string(), reader.i16(), reader.i32());
        assert_eq!(reader.length(), 1, "topics of a Produce request");
        let topic = reader.string();
        assert_eq!(reader.length(), 1, "partitions of a Produce request");
        let (partition, size) = (reader.i32(), reader.length());
        Some((topic, partition, reader.take(size)))
    }
}
