//! The load of a read model: Kafka transactions with events, of which some are rolled back, come again
//! or come too early.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};

use crate::effects::Versions;
use crate::load::key;
use crate::plan::{Step, Work};

/// How long Kafka may take to answer, and until it is reached again.
const ANSWER: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(180);

/// Only this many of a key's first events in a round can be poison. Each one blocks the key again after a
/// replay, so all of a bulk load would otherwise pass through the dead-letter topic, in batches as small as three.
const POISON_RANGE: i64 = 100;

type Producer = ThreadedProducer<DefaultProducerContext>;

/// Writes the events of all keys, one transaction after the other.
pub(crate) struct Writer {
    /// Kafka itself: what its clients meet on the way is no part of the load.
    bootstrap: String,
    /// The transactional id, and the beginning of the topics' names.
    name: String,
    versions: Versions,
    producer: Option<Producer>,
    /// The newest number of each key that was committed.
    newest: BTreeMap<u8, i64>,
    /// Events that are sent behind later ones.
    late: Vec<Event>,
    /// In a round with poison events, the newest number of each key before that round.
    poison_after: Option<BTreeMap<u8, i64>>,
}

#[derive(Debug, Clone, Copy)]
struct Event {
    key: u8,
    number: i64,
    size: u32,
}

impl Writer {
    pub(crate) fn new(bootstrap: &str, name: &str, versions: Versions) -> Self {
        Self {
            bootstrap: bootstrap.to_owned(),
            name: name.to_owned(),
            versions,
            producer: None,
            newest: BTreeMap::new(),
            late: Vec::new(),
            poison_after: None,
        }
    }

    /// Does the work of all `writers` in turn, and leaves no version out in the end. For each there are two
    /// transactions of Kafka, in which an end takes far longer than in Postgres: one with all that is rolled
    /// back, one with all that is committed.
    pub(crate) fn write(&mut self, writers: &[Vec<Work>], mut random: fastrand::Rng) {
        for work in writers {
            let (mut ghosts, mut events, mut open) = (Vec::new(), Vec::new(), Duration::ZERO);
            for work in work {
                if let Work::Transaction { steps, commit } = work {
                    let events = if *commit { &mut events } else { &mut ghosts };
                    open += self.collect(steps, *commit, events);
                }
            }
            self.send(&ghosts, false, Duration::ZERO);
            if self.versions != Versions::None && random.bool() {
                random.shuffle(&mut events);
                let held = events.split_off(events.len() - events.len() / 4);
                events.extend(std::mem::replace(&mut self.late, held));
            }
            self.send(&events, true, open / 4);
        }
        let late = std::mem::take(&mut self.late);
        self.send(&late, true, Duration::ZERO);
    }

    /// Whether some events of every third key are poison in the round that begins.
    pub(crate) fn set_poison(&mut self, has_poison: bool) {
        self.poison_after = has_poison.then(|| self.newest.clone());
    }

    fn is_poison(&self, event: Event) -> bool {
        self.poison_after.as_ref().is_some_and(|before| {
            let place = event.number - before.get(&event.key).unwrap_or(&0);
            place <= POISON_RANGE && event.key.is_multiple_of(3) && event.number % 7 == 3
        })
    }

    /// The next transaction gets a new producer, with current metadata.
    pub(crate) fn reconnect(&mut self) {
        self.producer = None;
    }

    /// The newest committed number of each key.
    pub(crate) fn newest(&self) -> impl Iterator<Item = (String, i64)> {
        self.newest
            .iter()
            .map(|(index, number)| (key(*index), *number))
    }

    /// The events of one transaction. Gives how long it stays open.
    fn collect(&mut self, steps: &[Step], commit: bool, events: &mut Vec<Event>) -> Duration {
        let (mut open, begun) = (Duration::ZERO, events.len());
        let mut newest = self.newest.clone();
        for step in steps {
            match *step {
                Step::Emit { key, rows, size } => {
                    let newest = newest.entry(key).or_default();
                    // Small transactions are larger here: batches are to be full.
                    let first = *newest + 1;
                    *newest += i64::from(if rows < 50 { rows * 5 } else { rows });
                    events.extend((first..=*newest).map(|number| Event { key, number, size }));
                }
                // What was written comes again.
                Step::Delete => events.extend_from_within(begun..),
                Step::Sleep(time) => open += time,
                Step::EmitToNewTopic { .. } | Step::Ghost { .. } | Step::Other | Step::Sql(_) => {}
            }
        }
        if commit {
            self.newest = newest;
        }
        open
    }

    /// Sends events in one transaction, which stays open for a while, until Kafka has said that it is over.
    /// An answer that is lost makes them come again.
    fn send(&mut self, events: &[Event], commit: bool, open: Duration) {
        let deadline = Instant::now() + PATIENCE;
        while !events.is_empty()
            && let Err(error) = self.attempt(events, commit, open)
        {
            assert!(Instant::now() < deadline, "a writer reaches Kafka: {error}");
            self.producer = None;
        }
    }

    fn attempt(
        &mut self,
        events: &[Event],
        commit: bool,
        open: Duration,
    ) -> Result<(), KafkaError> {
        let producer = match self.producer.take() {
            Some(producer) => producer,
            None => self.open()?,
        };
        producer.begin_transaction()?;
        for (place, event) in events.iter().enumerate() {
            if place == events.len() / 2 {
                producer.flush(ANSWER)?;
                std::thread::sleep(open);
            }
            self.produce(&producer, *event, !commit)?;
        }
        if commit {
            producer.commit_transaction(ANSWER)?;
        } else {
            // What arrives behind the abort would belong to the next transaction.
            producer.flush(ANSWER)?;
            producer.abort_transaction(ANSWER)?;
        }
        self.producer = Some(producer);
        Ok(())
    }

    fn open(&self) -> Result<Producer, KafkaError> {
        let producer: Producer = ClientConfig::new()
            .set("bootstrap.servers", &self.bootstrap)
            .set("transactional.id", &self.name)
            .set("partitioner", "murmur2_random")
            .set("reconnect.backoff.max.ms", "500")
            .set("log_level", "2")
            .create()?;
        producer.init_transactions(ANSWER)?;
        Ok(producer)
    }

    fn produce(&self, producer: &Producer, event: Event, ghost: bool) -> Result<(), KafkaError> {
        let Event {
            key: index,
            number,
            size,
        } = event;
        let (key, version) = (key(index), number.to_string());
        let id = format!("{key}:{number}");
        let versioned = self.versions != Versions::None;
        let version = versioned.then_some(("version", &*version));
        let headers = [("id", &*id), ("eventType", "T")]
            .into_iter()
            .chain(version);
        let headers = headers.fold(OwnedHeaders::new(), |headers, (key, value)| {
            headers.insert(Header {
                key,
                value: Some(value),
            })
        });
        let pad = "a".repeat(size as usize);
        let poison = self.is_poison(event);
        let value = format!(
            r#"{{"n": {number}, "ghost": {ghost}, "poison": {poison}, "size": {size}, "pad": "{pad}"}}"#
        );
        let topic = topic(&self.name, self.versions, index);
        let mut record = BaseRecord::to(&topic)
            .key(&key)
            .payload(&value)
            .headers(headers);
        loop {
            match producer.send(record) {
                Ok(()) => return Ok(()),
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), unsent)) => {
                    std::thread::sleep(Duration::from_millis(10));
                    record = unsent;
                }
                Err((error, _)) => return Err(error),
            }
        }
    }
}

/// Where events of a key are: versions are counted in one topic.
pub(crate) fn topic(name: &str, versions: Versions, key: u8) -> String {
    let topic = match versions {
        Versions::None if !key.is_multiple_of(2) => "b",
        _ => "a",
    };
    format!("{name}.{topic}")
}
