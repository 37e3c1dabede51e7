//! How far a consumer group has read. Somebody else's: it is asked about and never joined.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::Message;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::metadata::Metadata;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::reading::{ANSWER, EMPTY_END, PAUSE, SETTINGS, unless_retried};
use super::{ClientLog, Role, Settings, failed, rebootstrap_if_lost};
use crate::config::{KafkaProperties, Topics};
use crate::error::Failure;

/// A look at what is left takes so long at least, however little time there is.
const LOOK: Duration = Duration::from_secs(1);

/// A consumer group and the topics that it reads.
pub(crate) struct ConsumerGroup {
    attempt: String,
    topics: Topics,
    /// Sees what the group sees.
    reader: Arc<BaseConsumer<ClientLog>>,
    /// Sees the end of everything, also behind a transaction that is open.
    ends: Arc<BaseConsumer<ClientLog>>,
    /// Records that the group had not read when they were seen. Until it has, nothing needs to be looked for.
    seen: Mutex<BTreeMap<TopicPartition, i64>>,
}

/// A partition of a topic.
type TopicPartition = (String, i32);

/// Where the group goes on in a partition, and the end that it has to reach.
type UnreadRanges = BTreeMap<TopicPartition, (i64, i64)>;

impl ConsumerGroup {
    /// The group of a consumer with these properties. Connects in the background.
    pub(crate) fn new(java: &KafkaProperties, topics: &Topics) -> Result<Self, Failure> {
        let mut settings = Settings::translate(java, Role::Consumer, "walpost-reconcile")?;
        let isolation = java.get("isolation.level").unwrap_or("read_committed");
        for (name, value) in SETTINGS {
            settings.force(name, value);
        }
        settings.force("isolation.level", isolation);
        // The first record of a partition tells enough.
        settings.force("queued.min.messages", "1");
        let reader = settings.create(ClientLog::default())?;
        settings.force("isolation.level", "read_uncommitted");
        Ok(Self {
            attempt: format!(
                "follow consumer group {:?}",
                java.get("group.id").unwrap_or_default()
            ),
            topics: topics.clone(),
            reader,
            ends: settings.create(ClientLog::default())?,
            seen: Mutex::default(),
        })
    }

    /// How much there is to follow. Blocks.
    pub(crate) fn describe(&self) -> Result<String, Failure> {
        let ends = self.ends()?;
        let open = self.open(&ends)?;
        Ok(format!(
            "{} of {} partitions read to their ends",
            ends.len() - open.len(),
            ends.len()
        ))
    }

    /// Whether the group has read, by `deadline`, all that it can read of what is there now. It need not
    /// reach the ends: behind the last record may be the marks of transactions. Blocks.
    pub(crate) fn catches_up(&self, deadline: Instant) -> Result<bool, Failure> {
        let ends = self.ends()?;
        loop {
            let open = self.open(&ends)?;
            if !self.has_seen_more(&open) && self.nothing_left(&open, deadline)? {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// First and next offset of each partition.
    fn ends(&self) -> Result<UnreadRanges, Failure> {
        let partitions = self.partitions()?;
        let first = self.offsets(&partitions, Offset::Beginning)?;
        let end = self.offsets(&partitions, Offset::End)?;
        Ok(partitions
            .into_iter()
            .zip(first.into_iter().zip(end))
            .collect())
    }

    /// Resolves a logical offset in each partition, with one request per broker.
    fn offsets(&self, partitions: &[TopicPartition], at: Offset) -> Result<Vec<i64>, Failure> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let failed = |error: KafkaError| failed(&self.attempt, &error);
        let mut asked = TopicPartitionList::new();
        for (topic, partition) in partitions {
            asked
                .add_partition_offset(topic, *partition, at)
                .map_err(failed)?;
        }
        // The list is filled in place, so it keeps its order.
        let answered = self.ends.offsets_for_times(asked, ANSWER).map_err(failed)?;
        let offsets = answered.elements().into_iter().map(|found| {
            found.error().map_err(failed)?;
            match found.offset() {
                Offset::Offset(offset) => Ok(offset),
                _ => Err(Failure::retriable(format!(
                    "{}: no leader returned an offset for {}-{}",
                    self.attempt,
                    found.topic(),
                    found.partition()
                ))),
            }
        });
        offsets.collect()
    }

    fn partitions(&self) -> Result<Vec<TopicPartition>, Failure> {
        rebootstrap_if_lost(self.ends.client());
        let all = |topic: Option<&str>| {
            let metadata = self.ends.fetch_metadata(topic, ANSWER);
            metadata.map_err(|error| failed(&self.attempt, &error))
        };
        let mut places = Vec::new();
        match &self.topics {
            Topics::Named(names) => {
                // The client can ask for one topic or for all.
                let only = names.first().filter(|_| names.len() == 1);
                let metadata = all(only.map(String::as_str))?;
                for name in names {
                    let before = places.len();
                    add(&mut places, &metadata, &|found| found == name);
                    if places.len() == before {
                        // It may come with its first event.
                        return Err(Failure::retriable(format!(
                            "{}: topic {name:?} does not exist; check topics",
                            self.attempt
                        )));
                    }
                }
            }
            Topics::Matching(expression) => {
                add(&mut places, &all(None)?, &|found| {
                    expression.is_match(found).unwrap_or(false)
                });
            }
        }
        Ok(places)
    }

    /// Partitions in which the group has not reached the end.
    fn open(&self, ends: &UnreadRanges) -> Result<UnreadRanges, Failure> {
        let failed = |error: KafkaError| failed(&self.attempt, &error);
        let mut asked = TopicPartitionList::new();
        for (topic, partition) in ends.keys() {
            asked.add_partition(topic, *partition);
        }
        rebootstrap_if_lost(self.reader.client());
        let stored = self
            .reader
            .committed_offsets(asked, ANSWER)
            .map_err(failed)?;
        let open = ends
            .iter()
            .filter_map(|((topic, partition), (first, end))| {
                let at = match stored.find_partition(topic, *partition)?.offset() {
                    Offset::Offset(at) => at.max(*first),
                    _ => *first,
                };
                (at < *end).then(|| ((topic.clone(), *partition), (at, *end)))
            });
        Ok(open.collect())
    }

    /// Whether the group has yet to read a record that was seen before.
    fn has_seen_more(&self, open: &UnreadRanges) -> bool {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let mut open = open.iter();
        open.any(|(place, (at, _))| seen.get(place).is_some_and(|seen| seen >= at))
    }

    /// Whether no partition has a record between where the group is and the end.
    fn nothing_left(&self, open: &UnreadRanges, deadline: Instant) -> Result<bool, Failure> {
        if open.is_empty() {
            return Ok(true);
        }
        let failed = |error: KafkaError| failed(&self.attempt, &error);
        let mut assignment = TopicPartitionList::new();
        for ((topic, partition), (at, _)) in open {
            assignment
                .add_partition_offset(topic, *partition, Offset::Offset(*at))
                .map_err(failed)?;
        }
        self.reader.assign(&assignment).map_err(failed)?;
        let until = deadline.clamp(Instant::now() + LOOK, Instant::now() + EMPTY_END);
        let nothing = self.passes_over(open, until);
        self.reader.unassign().map_err(failed)?;
        nothing
    }

    fn passes_over(&self, open: &UnreadRanges, until: Instant) -> Result<bool, Failure> {
        let mut left: BTreeSet<&TopicPartition> = open.keys().collect();
        while !left.is_empty() {
            match self.reader.poll(Duration::from_millis(50)) {
                Some(Ok(message)) => {
                    let place = (message.topic().to_owned(), message.partition());
                    match open.get(&place) {
                        Some((_, end)) if message.offset() < *end => {
                            let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
                            seen.insert(place, message.offset());
                            return Ok(false);
                        }
                        _ => left.remove(&place),
                    };
                }
                // The position moves over what is never delivered, too.
                None | Some(Err(KafkaError::PartitionEOF(_))) => {
                    let positions = self.reader.position();
                    let positions = positions.map_err(|error| failed(&self.attempt, &error))?;
                    for at in positions.elements() {
                        let place = (at.topic().to_owned(), at.partition());
                        let end = open.get(&place).map(|(_, end)| *end);
                        if matches!((at.offset(), end), (Offset::Offset(at), Some(end)) if at >= end)
                        {
                            left.remove(&place);
                        }
                    }
                }
                Some(Err(error)) => unless_retried(self.reader.context(), &self.attempt, &error)?,
            }
            // An open transaction may hide what is left.
            if Instant::now() > until {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Adds the partitions of those topics that `takes` takes.
fn add(places: &mut Vec<TopicPartition>, metadata: &Metadata, takes: &dyn Fn(&str) -> bool) {
    for topic in metadata.topics().iter().filter(|topic| takes(topic.name())) {
        let partitions = topic.partitions().iter();
        places.extend(partitions.map(|found| (topic.name().to_owned(), found.id())));
    }
}
