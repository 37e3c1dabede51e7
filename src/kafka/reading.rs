//! One pass over a topic, to the end it had when the pass began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::Message;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::{ClientLog, Settings, code_of, describe, failed, rebootstrap_if_lost, verdict};
use crate::error::{Class, Failure};

/// How long reading may go without progress. Longer than a producer's transaction may stay open by
/// default, since a zombie's transaction has to end before the end can be read.
const STALLED: Duration = Duration::from_secs(70);
/// One question to a broker.
pub(super) const ANSWER: Duration = Duration::from_secs(10);
/// Between two looks at a transaction that is open.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// A transaction that is open for so long is worth a line.
const OPEN: Duration = Duration::from_secs(2);
/// A partition that ends without a single record is believed after this long.
pub(super) const EMPTY_END: Duration = Duration::from_secs(5);

/// What such a consumer must be told, over the user's settings.
pub(super) const SETTINGS: [(&str, &str); 7] = [
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("enable.partition.eof", "true"),
    ("auto.offset.reset", "earliest"),
    ("isolation.level", "read_committed"),
    ("allow.auto.create.topics", "false"),
    ("fetch.wait.max.ms", "50"),
];

/// The next offset of each partition.
pub(crate) type EndOffsets = BTreeMap<i32, i64>;

/// Reads what is committed in a topic, in the order of each partition, up to the ends it has now,
/// which are returned. `what` names the topic in errors; `group` is never joined, partitions are
/// assigned by hand. Blocks.
pub(crate) fn read_topic(
    mut settings: Settings,
    group: &str,
    (what, topic): (&str, &str),
    take: impl FnMut(&BorrowedMessage<'_>),
) -> Result<EndOffsets, Failure> {
    settings.force("group.id", group);
    for (name, value) in SETTINGS {
        settings.force(name, value);
    }
    let consumer: Arc<BaseConsumer<ClientLog>> = settings.create(ClientLog::default())?;
    // A committed reader would be told ends before open transactions, and miss what a zombie is
    // about to commit.
    settings.force("isolation.level", "read_uncommitted");
    let ends: Arc<BaseConsumer<ClientLog>> = settings.create(ClientLog::default())?;
    Reading::new(&consumer, &ends, what, topic)?.finish(take)
}

/// A consumer of what is committed in a topic from `ends` on. `what` and `group` as for
/// [`read_topic`].
pub(crate) fn follow_topic(
    mut settings: Settings,
    group: &str,
    (what, topic): (&str, &str),
    ends: &EndOffsets,
) -> Result<Arc<BaseConsumer<ClientLog>>, Failure> {
    settings.force("group.id", group);
    for (name, value) in SETTINGS {
        settings.force(name, value);
    }
    settings.force("enable.partition.eof", "false");
    // Nobody waits for an answer.
    settings.force("fetch.wait.max.ms", "500");
    let consumer: Arc<BaseConsumer<ClientLog>> = settings.create(ClientLog::default())?;
    let mut assignment = TopicPartitionList::new();
    let failed = |error: KafkaError| failed(&format!("follow {what} {topic:?}"), &error);
    for (partition, end) in ends {
        assignment
            .add_partition_offset(topic, *partition, Offset::Offset(*end))
            .map_err(failed)?;
    }
    consumer.assign(&assignment).map_err(failed)?;
    Ok(consumer)
}

/// One pass over a topic, from the first record to the end it had when the pass began.
struct Reading<'a> {
    consumer: &'a BaseConsumer<ClientLog>,
    attempt: String,
    /// Partitions not read to their end yet, and that end.
    open: EndOffsets,
    /// Partitions that the broker has said to be at their end.
    ended: BTreeSet<i32>,
    all: EndOffsets,
}

impl<'a> Reading<'a> {
    /// Takes the ends and begins.
    fn new(
        consumer: &'a BaseConsumer<ClientLog>,
        ends: &BaseConsumer<ClientLog>,
        what: &str,
        topic: &str,
    ) -> Result<Self, Failure> {
        let attempt = format!("read {what} {topic:?}");
        let failed = |error: KafkaError| failed(&attempt, &error);
        let metadata = ends.fetch_metadata(Some(topic), ANSWER).map_err(failed)?;
        let (mut open, mut all) = (EndOffsets::new(), EndOffsets::new());
        let mut assignment = TopicPartitionList::new();
        for partition in metadata
            .topics()
            .iter()
            .flat_map(|found| found.partitions())
        {
            let (low, high) = watermarks(ends, topic, partition.id()).map_err(failed)?;
            all.insert(partition.id(), high);
            if high > low {
                settled(consumer, &attempt, (topic, partition.id()), high)?;
                open.insert(partition.id(), high);
                assignment
                    .add_partition_offset(topic, partition.id(), Offset::Offset(low))
                    .map_err(failed)?;
            }
        }
        consumer.assign(&assignment).map_err(failed)?;
        Ok(Self {
            consumer,
            attempt,
            open,
            ended: BTreeSet::new(),
            all,
        })
    }

    /// Hands over every record up to the ends.
    fn finish(mut self, mut take: impl FnMut(&BorrowedMessage<'_>)) -> Result<EndOffsets, Failure> {
        let mut moved = Instant::now();
        while !self.open.is_empty() {
            match self.consumer.poll(Duration::from_millis(100)) {
                Some(Ok(message)) => {
                    moved = Instant::now();
                    take(&message);
                    if self.ends_at(message.partition(), message.offset() + 1) {
                        self.open.remove(&message.partition());
                    }
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    self.ended.insert(partition);
                    self.look_for_ends(moved)?;
                }
                None => {
                    rebootstrap_if_lost(self.consumer.client());
                    self.look_for_ends(moved)?;
                }
                Some(Err(error)) => unless_retried(&self.attempt, &error)?,
            }
            if moved.elapsed() > STALLED {
                return Err(Failure::retriable(format!(
                    "{}: no progress for {} s; a transaction may be open",
                    self.attempt,
                    STALLED.as_secs()
                )));
            }
        }
        Ok(self.all)
    }

    fn ends_at(&self, partition: i32, next: i64) -> bool {
        self.open.get(&partition).is_some_and(|&end| next >= end)
    }

    /// The position also moves over what is never delivered: markers, aborted and compacted records.
    fn look_for_ends(&mut self, moved: Instant) -> Result<(), Failure> {
        let positions = self
            .consumer
            .position()
            .map_err(|error| failed(&self.attempt, &error))?;
        for at in positions.elements() {
            let done = match at.offset() {
                Offset::Offset(next) => self.ends_at(at.partition(), next),
                // Nothing at all was delivered. Silence alone proves nothing, since a broker may be
                // slow or moving, and a position missed is a gap unseen.
                _ => self.ended.contains(&at.partition()) && moved.elapsed() > EMPTY_END,
            };
            if done {
                self.open.remove(&at.partition());
            }
        }
        Ok(())
    }
}

/// The first offset and the next. A broker that has just become the leader, of a new topic for example, may
/// not know that yet.
fn watermarks(
    consumer: &BaseConsumer<ClientLog>,
    topic: &str,
    partition: i32,
) -> Result<(i64, i64), KafkaError> {
    let began = Instant::now();
    loop {
        let answer = consumer.fetch_watermarks(topic, partition, ANSWER);
        let code = answer.as_ref().err().map(code_of);
        let soon = matches!(
            code,
            Some(Code::NotLeaderForPartition | Code::LeaderNotAvailable)
        );
        if !soon || began.elapsed() > ANSWER {
            return answer;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Waits until no transaction is open before `end`. A committed reader is told that a partition ends
/// where the first open one begins, whatever stands behind it.
fn settled(
    consumer: &BaseConsumer<ClientLog>,
    attempt: &str,
    (topic, partition): (&str, i32),
    end: i64,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut told = false;
    loop {
        let (_, readable) =
            watermarks(consumer, topic, partition).map_err(|error| failed(attempt, &error))?;
        if readable >= end {
            return Ok(());
        }
        let waiting = format!(
            "{attempt}: a producer's open transaction hides what stands behind offset {readable} \
             of partition {partition}"
        );
        if began.elapsed() > STALLED {
            return Err(Failure::retriable(waiting));
        }
        if began.elapsed() > OPEN && !std::mem::replace(&mut told, true) {
            tracing::info!("{waiting}; waiting for its end");
        }
        std::thread::sleep(PAUSE);
    }
}

/// Whether the client gets over an error by itself, while it does `attempt` with a topic.
///
/// # Errors
/// It does not, or would without a word.
pub(crate) fn unless_retried(attempt: &str, error: &KafkaError) -> Result<(), Failure> {
    let code = code_of(error);
    match verdict(code).0 {
        // Retried by the client too, but in silence.
        _ if code == Code::TopicAuthorizationFailed => Err(Failure::retriable(format!(
            "{attempt}: {}; grant the client's principal READ on the topic",
            describe(code)
        ))
        .about_rights()),
        // Retried by the client.
        Class::Retriable => Ok(()),
        // Asked for by whoever reads to the end; the other is about the group, which is never joined.
        _ if matches!(code, Code::PartitionEOF | Code::GroupAuthorizationFailed) => Ok(()),
        _ => Err(failed(&format!("{attempt} (needs READ)"), error)),
    }
}
