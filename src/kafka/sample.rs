//! Samples the latest records of topics, and finds the partitioner that wrote them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use rdkafka::message::{BorrowedMessage, Headers as _};
use rdkafka::{Message as _, Timestamp};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::record::{Header, Record};
use crate::config::KafkaProperties;
use crate::kafka::{KeyPartitioner, TopicReader, spawn_detached};

const TIMEOUT: Duration = Duration::from_secs(30);
const RECORDS_PER_TOPIC: usize = 1000;
const MIN_RECORDS_PER_PARTITION: usize = 4;
/// A partitioner is named only if unrelated partitions would fit it with a lower probability.
const MAX_COINCIDENCE: f64 = 1e-4;

/// What a topic's records show about their partitioner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The topic is missing, has one partition, or has no recent record with a key.
    Nothing,
    /// A partitioner fits all keys, but that may be a coincidence.
    TooFewKeys,
    Written(KeyPartitioner),
    /// As `Written`, if the topic had fewer partitions for some of the records.
    WrittenBeforeGrowth(KeyPartitioner),
    NoneFits,
}

impl Evidence {
    pub(crate) fn partitioner(self) -> Option<KeyPartitioner> {
        match self {
            Self::Written(one) | Self::WrittenBeforeGrowth(one) => Some(one),
            Self::Nothing | Self::TooFewKeys | Self::NoneFits => None,
        }
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => write!(f, "no sampled record shows a partitioner"),
            Self::TooFewKeys => write!(f, "too few keys to identify the partitioner"),
            Self::Written(one) => write!(f, "the sampled keys were partitioned by {}", one.name()),
            Self::WrittenBeforeGrowth(one) => write!(
                f,
                "{}, some before partitions were added",
                Self::Written(*one)
            ),
            Self::NoneFits => write!(f, "no supported partitioner fits all sampled keys"),
        }
    }
}

/// A key's hash under each of [`KeyPartitioner::ALL`]. The key itself is not kept.
type Hashes = [u32; KeyPartitioner::ALL.len()];

fn hashes(key: &[u8]) -> Hashes {
    KeyPartitioner::ALL.map(|one| one.hash(key).unwrap_or_default())
}

/// The keys of a topic's latest records.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeySample {
    partition_count: u32,
    /// The partitions in which each key was found.
    keys: BTreeMap<Hashes, BTreeSet<u32>>,
}

impl KeySample {
    /// Ignores an empty key, which not every partitioner hashes.
    fn add(&mut self, key: &[u8], partition: u32) {
        if !key.is_empty() {
            self.keys.entry(hashes(key)).or_default().insert(partition);
        }
    }

    pub(crate) fn partition_count(&self) -> u32 {
        self.partition_count
    }

    pub(crate) fn evidence(&self) -> Evidence {
        let count = self.partition_count;
        if count < 2 || self.keys.is_empty() {
            return Evidence::Nothing;
        }
        let keys = i32::try_from(self.keys.len()).unwrap_or(i32::MAX);
        let share = |count: u32| 1.0 / f64::from(count);
        let mut all = KeyPartitioner::ALL.into_iter();
        if let Some(one) = all.clone().find(|one| self.fits(*one)) {
            return if share(count).powi(keys) < MAX_COINCIDENCE {
                Evidence::Written(one)
            } else {
                Evidence::TooFewKeys
            };
        }
        // Each earlier count is another chance of a coincidence.
        let is_significant = |earlier: &u32| {
            (share(count) + share(*earlier)).powi(keys) * f64::from(count) < MAX_COINCIDENCE
        };
        let earlier_counts = (2..count).filter(is_significant);
        all.find(|one| {
            earlier_counts
                .clone()
                .any(|earlier| self.fits_any(*one, &[count, earlier]))
        })
        .map_or(Evidence::NoneFits, Evidence::WrittenBeforeGrowth)
    }

    /// Whether `partitioner` would put every sampled record where it is.
    pub(crate) fn fits(&self, partitioner: KeyPartitioner) -> bool {
        self.fits_any(partitioner, &[self.partition_count])
    }

    fn fits_any(&self, partitioner: KeyPartitioner, counts: &[u32]) -> bool {
        self.keys.iter().all(|(hashes, partitions)| {
            let hash = hashes[partitioner as usize];
            partitions
                .iter()
                .all(|found| counts.iter().any(|count| hash % count == *found))
        })
    }
}

/// The sample of each topic, or why it could not be read, such as a missing `Read` ACL.
pub(crate) type Samples = BTreeMap<String, Result<KeySample, Failure>>;

/// Reads about the last thousand records of each topic, with the producer's credentials.
pub(crate) async fn sample_keys(
    producer: &KafkaProperties,
    topics: &[String],
) -> Result<Samples, Failure> {
    let sampled = sample_records(producer, topics, RECORDS_PER_TOPIC, |(), _, _| {});
    Ok(sampled.await?.0)
}

/// As [`sample_keys`], for about `count` records, which `add` collects by topic with their offsets.
pub(crate) async fn sample_records<T: Default + Send + 'static>(
    producer: &KafkaProperties,
    topics: &[String],
    count: usize,
    add: fn(&mut T, &Record<'_>, i64),
) -> Result<(Samples, BTreeMap<String, T>), Failure> {
    let topics = topics.to_vec();
    with_reader(producer, move |reader, cancel| {
        let mut collected = BTreeMap::<String, T>::new();
        let samples = read(reader, topics, count, cancel, |message| {
            let topic = collected.entry(message.topic().to_owned()).or_default();
            add(topic, &record(message), message.offset());
        })?;
        Ok((samples, collected))
    })
    .await
}

/// All topics that the producer's principal may describe.
pub(crate) async fn topic_names(producer: &KafkaProperties) -> Result<Vec<String>, Failure> {
    with_reader(producer, |reader, _| reader.topic_names()).await
}

async fn with_reader<T: Send + 'static>(
    producer: &KafkaProperties,
    read: impl FnOnce(&TopicReader, &CancellationToken) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let reader = TopicReader::open(producer, "walpost-check")?;
    let cancel = CancellationToken::new();
    let _stops_reading = cancel.clone().drop_guard();
    match timeout(TIMEOUT, spawn_detached(move || read(&reader, &cancel))).await {
        Ok(Ok(result)) => result,
        _ => {
            Err(Failure::retriable("sample the topics: timed out").coded(LogCode::KafkaUnreachable))
        }
    }
}

/// Its timestamp is the producer's: the broker's own time does not depend on the connector.
pub(crate) fn record<'m>(message: &'m BorrowedMessage<'_>) -> Record<'m> {
    let headers = message.headers().into_iter().flat_map(|all| all.iter());
    let headers = headers.map(|header| Header {
        name: header.key.into(),
        value: header.value.map(Into::into),
    });
    Record {
        topic: message.topic().into(),
        partition: Some(message.partition()),
        key: message.key().map(Into::into),
        value: message.payload().map(Into::into),
        headers: headers.collect(),
        timestamp_ms: match message.timestamp() {
            Timestamp::CreateTime(ms) => Some(ms),
            Timestamp::LogAppendTime(_) | Timestamp::NotAvailable => None,
        },
    }
}

fn read(
    reader: &TopicReader,
    topics: Vec<String>,
    per_topic: usize,
    cancel: &CancellationToken,
    mut on_record: impl FnMut(&BorrowedMessage<'_>),
) -> Result<Samples, Failure> {
    let mut samples = Samples::new();
    let mut wanted = BTreeMap::new();
    for topic in topics {
        let count = match reader.readable_partition_count(&topic) {
            Err(failure) if !failure.is_about_rights() => return Err(failure),
            count => count,
        };
        if let Ok(count @ 1..) = count {
            let records = (per_topic / count).max(MIN_RECORDS_PER_PARTITION) as i64;
            let partitions = (0..).take(count);
            wanted.extend(partitions.map(|number| ((topic.clone(), number), records)));
        }
        let sample = count.map(|count| KeySample {
            partition_count: count as u32,
            ..KeySample::default()
        });
        samples.insert(topic, sample);
    }
    reader.read_latest(&wanted, cancel, |record| {
        if let (Some(Ok(sample)), Some(key)) = (samples.get_mut(record.topic()), record.key()) {
            sample.add(key, record.partition().unsigned_abs());
        }
        on_record(record);
    })?;
    Ok(samples)
}
