//! One pass over a topic, to the end it had when the pass began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::Message;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::{
    ClientLog, Settings, code_of, describe, failed, failed_with, rebootstrap_if_lost, verdict,
};
use crate::error::{Class, Failure};
use crate::foreign::with_utf8_header_names;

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

/// What it means if a broker does not know the topic to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfMissing {
    /// It may never have been created.
    Empty,
    /// It was seen to exist, so the broker's metadata is stale or the topic was deleted.
    Fail,
}

/// How far a topic is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadEnd {
    /// Waits for open transactions, since a zombie may be about to commit.
    HighWatermark,
    /// Stops at the first open transaction, so the result may be stale.
    LastStableOffset,
}

/// Reads what is committed in a topic, in the order of each partition, up to the ends it has now,
/// which are returned. `what` names the topic in errors; `group` is never joined, partitions are
/// assigned by hand. Blocks.
pub(crate) fn read_topic(
    settings: Settings,
    group: &str,
    place: (&str, &str),
    if_missing: IfMissing,
    take: impl FnMut(&BorrowedMessage<'_>),
) -> Result<EndOffsets, Failure> {
    read_topic_to(
        ReadEnd::HighWatermark,
        settings,
        group,
        place,
        if_missing,
        take,
    )
}

/// As [`read_topic`], up to `end`.
pub(crate) fn read_topic_to(
    end: ReadEnd,
    mut settings: Settings,
    group: &str,
    (what, topic): (&str, &str),
    if_missing: IfMissing,
    take: impl FnMut(&BorrowedMessage<'_>),
) -> Result<EndOffsets, Failure> {
    for (name, value) in SETTINGS {
        settings.force(name, value);
    }
    if end == ReadEnd::HighWatermark {
        settings.force("isolation.level", "read_uncommitted");
    }
    // Without a group this client needs no connection to a coordinator.
    let ends = settings.create::<_, BaseConsumer<ClientLog>>(ClientLog::default())?;
    let attempt = format!("read {what} {topic:?}");
    settings.force("isolation.level", "read_committed");
    settings.force("group.id", group);
    let consumer = settings.create::<_, BaseConsumer<ClientLog>>(ClientLog::default())?;
    let partitions = retry_stale(|| partitions(&ends, topic, if_missing));
    let partitions = partitions.map_err(|code| unreadable(&attempt, code))?;
    Reading::new(&consumer, &ends, attempt, (topic, &partitions))?.finish(take)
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
        attempt: String,
        (topic, partitions): (&str, &[i32]),
    ) -> Result<Self, Failure> {
        let list = |at| list_offsets(ends, &attempt, (topic, partitions), at);
        let (starts, all) = (list(Offset::Beginning)?, list(Offset::End)?);
        let mut open = all.clone();
        open.retain(|partition, end| *end > starts[partition]);
        settled(consumer, &attempt, topic, &open)?;
        let failed = |error: KafkaError| failed(&attempt, &error);
        let mut assignment = TopicPartitionList::new();
        for partition in open.keys() {
            assignment
                .add_partition_offset(topic, *partition, Offset::Offset(starts[partition]))
                .map_err(failed)?;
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
                    let message = with_utf8_header_names(message);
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
                Some(Err(_)) if self.consumer.context().trouble().is_throttled() => {
                    return Err(failed_with(&self.attempt, Code::ThrottlingQuotaExceeded));
                }
                Some(Err(error)) => unless_retried(self.consumer.context(), &self.attempt, &error)?,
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

/// The partitions of a topic. Metadata with a topic-level error lists none, which is not "empty".
fn partitions(
    consumer: &BaseConsumer<ClientLog>,
    topic: &str,
    if_missing: IfMissing,
) -> Result<Vec<i32>, Code> {
    let metadata = consumer.fetch_metadata(Some(topic), ANSWER);
    let metadata = metadata.map_err(|error| code_of(&error))?;
    let found = metadata.topics().first().ok_or(Code::LeaderNotAvailable)?;
    match found.error().map(Code::from) {
        Some(Code::UnknownTopicOrPartition) if if_missing == IfMissing::Empty => Ok(Vec::new()),
        Some(code) => Err(code),
        None if found.partitions().is_empty() => Err(Code::LeaderNotAvailable),
        None => Ok(found.partitions().iter().map(|found| found.id()).collect()),
    }
}

/// The start or end offset of every given partition, with one request per broker.
fn list_offsets(
    consumer: &BaseConsumer<ClientLog>,
    attempt: &str,
    (topic, partitions): (&str, &[i32]),
    at: Offset,
) -> Result<EndOffsets, Failure> {
    if partitions.is_empty() {
        return Ok(EndOffsets::new());
    }
    let code = |error: KafkaError| code_of(&error);
    let listed = retry_stale(|| {
        let mut request = TopicPartitionList::new();
        for partition in partitions {
            request
                .add_partition_offset(topic, *partition, at)
                .map_err(code)?;
        }
        let response = consumer.offsets_for_times(request, ANSWER).map_err(code)?;
        let mut offsets = EndOffsets::new();
        for found in response.elements() {
            found.error().map_err(code)?;
            let Offset::Offset(offset) = found.offset() else {
                return Err(Code::LeaderNotAvailable);
            };
            offsets.insert(found.partition(), offset);
        }
        Ok(offsets)
    });
    listed.map_err(|code| unreadable(attempt, code))
}

/// Retries while a broker's metadata lags behind a new topic or a leader election.
fn retry_stale<T>(request: impl Fn() -> Result<T, Code>) -> Result<T, Code> {
    let began = Instant::now();
    loop {
        match request() {
            Err(
                Code::NotLeaderForPartition
                | Code::LeaderNotAvailable
                | Code::OffsetNotAvailable
                | Code::UnknownPartition
                | Code::UnknownTopicOrPartition,
            ) if began.elapsed() < ANSWER => std::thread::sleep(PAUSE),
            response => return response,
        }
    }
}

fn unreadable(attempt: &str, code: Code) -> Failure {
    let text = format!("{attempt}: {}", describe(code));
    match code {
        Code::TopicAuthorizationFailed => Failure::retriable(format!(
            "{text}; grant the client's principal READ on the topic"
        ))
        .about_rights(),
        Code::UnknownTopicOrPartition | Code::UnknownPartition => Failure::retriable(text),
        Code::InvalidTopic => Failure::config(text),
        _ => failed_with(attempt, code),
    }
}

/// Waits until no transaction is open before `ends`. A committed reader is told that a partition ends
/// where the first open one begins, whatever stands behind it.
fn settled(
    consumer: &BaseConsumer<ClientLog>,
    attempt: &str,
    topic: &str,
    ends: &EndOffsets,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut told = false;
    let partitions: Vec<i32> = ends.keys().copied().collect();
    loop {
        let stable = list_offsets(consumer, attempt, (topic, &partitions), Offset::End)?;
        let hidden = |(partition, readable): &(i32, i64)| *readable < ends[partition];
        let Some((partition, readable)) = stable.into_iter().find(hidden) else {
            return Ok(());
        };
        let waiting = format!(
            "{attempt}: a producer's open transaction hides the records from offset {readable} \
             of partition {partition}"
        );
        if began.elapsed() > STALLED {
            return Err(Failure::retriable(waiting));
        }
        if began.elapsed() > OPEN && !std::mem::replace(&mut told, true) {
            tracing::info!("{waiting}; waiting for it to end");
        }
        std::thread::sleep(PAUSE);
    }
}

/// Whether the client gets over an error by itself, while it does `attempt` with a topic.
///
/// # Errors
/// It does not, or would without a word.
pub(crate) fn unless_retried(
    log: &ClientLog,
    attempt: &str,
    error: &KafkaError,
) -> Result<(), Failure> {
    let code = code_of(error);
    match verdict(code).0 {
        // Retried by the client too, but in silence.
        _ if code == Code::TopicAuthorizationFailed => Err(unreadable(attempt, code)),
        // Retried by the client.
        Class::Retriable => Ok(()),
        _ if code == Code::Authentication && log.trouble().is_throttled() => Ok(()),
        // Asked for by whoever reads to the end; the other is about the group, which is never joined.
        _ if matches!(code, Code::PartitionEOF | Code::GroupAuthorizationFailed) => Ok(()),
        _ => Err(failed(&format!("{attempt} (needs READ)"), error)),
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::ClientContext as _;

    use super::*;

    #[test]
    fn a_reader_retries_a_connection_throttle_but_not_rejected_credentials() {
        for (reason, retried) in [("Too many connects", true), ("Access denied", false)] {
            let log = ClientLog::default();
            log.error(KafkaError::Global(Code::Authentication), reason);
            let polled = KafkaError::MessageConsumption(Code::Authentication);
            assert_eq!(
                unless_retried(&log, "read", &polled).is_ok(),
                retried,
                "{reason}"
            );
        }
    }
}
