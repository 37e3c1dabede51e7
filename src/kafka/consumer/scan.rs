//! Reads a range of offsets in each of many partitions, and proves that it has reached each end.
//!
//! A partition usually ends with a record or a transaction marker, which moves the consumer's
//! position to the end. If its last records were compacted or deleted, only an EOF event shows the
//! end. rdkafka reports the partition number of that event but not the topic, so such partitions
//! are read again in a pass in which no two share a number.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use rdkafka::consumer::Consumer as _;
use rdkafka::error::KafkaError;
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message as _, Offset, TopicPartitionList};
use tokio_util::sync::CancellationToken;

use super::{Consumer, ignore_if_retried};
use crate::common::error::Failure;
use crate::common::foreign::with_utf8_header_names;
use crate::common::log::{LogCode, progress};
use crate::kafka::{
    Inspector, Offsets, Settings, TopicPartition, failed, partition_list, rebootstrap_if_lost,
};

/// How long reading may go without progress. Longer than a producer's transaction may stay open by
/// default, since a zombie's transaction has to end before the end can be read.
const STALL_TIMEOUT: Duration = Duration::from_secs(70);
/// Waiting for an open transaction is logged after this long.
const LOG_OPEN_TRANSACTION_AFTER: Duration = Duration::from_secs(2);
/// How long a pass waits for records once every remaining partition may have reported EOF.
const QUIET_AFTER_EOF: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// A short queue that is refilled at once. All partitions share it, and each broker may add one
/// response to it. librdkafka needs 300 bytes for each record, so a response of small ones takes ten times its size.
const PREFETCH: [(&str, &str); 5] = [
    ("queued.max.messages.kbytes", "8192"),
    ("queued.min.messages", "10000"),
    ("fetch.queue.backoff.ms", "2"),
    // A larger batch is still returned.
    ("fetch.max.bytes", "1048576"),
    // librdkafka requires it to be at most `fetch.max.bytes`.
    ("message.max.bytes", "1000000"),
];

/// A trait object, because a generic callback would compile the whole scan again for each of dozens of callers.
pub(super) type OnRecord<'a> = dyn FnMut(&BorrowedMessage<'_>) -> ControlFlow<()> + 'a;

/// The offsets of a partition that remain to be read.
struct Range {
    partition: TopicPartition,
    next: i64,
    end: i64,
}

/// The non-empty ranges, sorted by partition.
fn ranges(starts: &Offsets, ends: &Offsets) -> Vec<Range> {
    let range = |(partition, &next): (&TopicPartition, &i64)| {
        let end = *ends.get(partition).filter(|end| **end > next)?;
        let partition = partition.clone();
        Some(Range {
            partition,
            next,
            end,
        })
    };
    starts.iter().filter_map(range).collect()
}

/// One scan. Its client is not reused, because a position could outlast its assignment.
pub(super) struct Scan<'a> {
    settings: Settings,
    attempt: &'a str,
    cancel: &'a CancellationToken,
}

impl<'a> Scan<'a> {
    /// `overrides` are librdkafka properties, among them `group.id`.
    pub(super) fn new(
        settings: &Settings,
        overrides: &[(&str, &str)],
        attempt: &'a str,
        cancel: &'a CancellationToken,
    ) -> Self {
        Self {
            settings: settings.for_reader(PREFETCH.iter().chain(overrides).copied()),
            attempt,
            cancel,
        }
    }

    /// Passes every record from `starts` up to `ends` to `on_record`, in order per partition. Creates a client only
    /// if there is something to fetch. Blocks.
    pub(super) fn read_all(
        self,
        starts: &Offsets,
        ends: &Offsets,
        mut on_record: impl FnMut(&BorrowedMessage<'_>),
    ) -> Result<(), Failure> {
        self.read(starts, ends, &mut |record| {
            on_record(record);
            ControlFlow::Continue(())
        })
    }

    /// As [`Scan::read_all`]. A `Break` skips the rest of the record's partition.
    pub(super) fn read(
        self,
        starts: &Offsets,
        ends: &Offsets,
        on_record: &mut OnRecord<'_>,
    ) -> Result<(), Failure> {
        let mut ranges = ranges(starts, ends);
        if ranges.is_empty() {
            return Ok(());
        }
        let attempt = self.attempt;
        let cancel = self.cancel;
        // Becomes the consumer once it has listed the offsets for the first pass.
        let client = Inspector::unshared(&self.settings)?;
        wait_for_open_transactions(&client, &ranges, attempt, cancel)?;
        let consumer = client.into_consumer()?;
        // Most scans have one pass, and so need no second client.
        let mut lookup = None;
        let mut waiting = Vec::new();
        let mut eof_is_proof = false;
        loop {
            let mut pass = Pass::assign(&consumer, ranges, eof_is_proof, attempt, cancel)?;
            pass.run(on_record)?;
            // If there were records after all, the broker was only slow: read all partitions again.
            eof_is_proof = !(eof_is_proof && pass.has_read);
            consumer
                .unassign()
                .map_err(|error| failed(attempt, &error))?;
            waiting.append(&mut pass.ranges);
            if waiting.is_empty() {
                return Ok(());
            }
            waiting.sort_by(|one, other| one.partition.cmp(&other.partition));
            let mut numbers = BTreeSet::new();
            let is_included =
                |range: &mut Range| !eof_is_proof || numbers.insert(range.partition.1);
            ranges = waiting.extract_if(.., is_included).collect();
            let lookup = match &mut lookup {
                Some(lookup) => lookup,
                none => none.insert(Inspector::unshared(&self.settings)?),
            };
            wait_for_open_transactions(lookup, &ranges, attempt, cancel)?;
        }
    }
}

/// Waits until the last stable offset of each partition reaches the end of its range. A
/// `read_committed` consumer gets EOF at the first open transaction, even if committed records
/// follow it.
fn wait_for_open_transactions(
    lookup: &Inspector,
    ranges: &[Range],
    attempt: &str,
    cancel: &CancellationToken,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut logged = false;
    loop {
        check_cancelled(cancel, attempt)?;
        let partitions = ranges.iter().map(|range| &range.partition);
        let stable = lookup
            .list_offsets(partitions, Offset::End)
            .map_err(|error| error.read_failure(attempt))?;
        let is_hidden = |range: &&Range| stable[&range.partition] < range.end;
        let Some(Range { partition, .. }) = ranges.iter().find(is_hidden) else {
            return Ok(());
        };
        let waiting = format!(
            "{attempt}: a producer's open transaction hides the records from offset {} of \
             partition {} of topic {:?}",
            stable[partition], partition.1, partition.0
        );
        if began.elapsed() > STALL_TIMEOUT {
            return Err(Failure::retriable(waiting).coded(LogCode::KafkaTransactionOpen));
        }
        if began.elapsed() > LOG_OPEN_TRANSACTION_AFTER && !std::mem::replace(&mut logged, true) {
            progress!("{waiting}; waiting for it to end");
        }
        std::thread::sleep(POLL_TIMEOUT);
    }
}

pub(super) fn check_cancelled(cancel: &CancellationToken, attempt: &str) -> Result<(), Failure> {
    if cancel.is_cancelled() {
        Err(Failure::retriable(format!("{attempt}: cancelled")))
    } else {
        Ok(())
    }
}

/// One assignment of the consumer.
struct Pass<'a> {
    consumer: &'a Consumer,
    attempt: &'a str,
    cancel: &'a CancellationToken,
    /// The assigned partitions, sorted. A partition is unassigned once it is fully read.
    ranges: Vec<Range>,
    /// The index of the latest record's range. Records arrive in long runs of one partition.
    latest: usize,
    /// No two partitions share a number, and their ends have just been confirmed as readable.
    eof_is_proof: bool,
    /// The partition numbers for which the consumer has reported EOF.
    at_eof: BTreeSet<i32>,
    has_read: bool,
    /// `None` while records arrive, so that the time spent on them does not count as a stall.
    idle_since: Option<Instant>,
}

impl<'a> Pass<'a> {
    fn assign(
        consumer: &'a Consumer,
        ranges: Vec<Range>,
        eof_is_proof: bool,
        attempt: &'a str,
        cancel: &'a CancellationToken,
    ) -> Result<Self, Failure> {
        let start = |range: &Range| (range.partition.clone(), Offset::Offset(range.next));
        let assignment: TopicPartitionList = ranges.iter().map(start).collect();
        let assigned = consumer.assign(&assignment);
        assigned.map_err(|error| failed(attempt, &error))?;
        Ok(Self {
            consumer,
            attempt,
            cancel,
            ranges,
            latest: 0,
            eof_is_proof,
            at_eof: BTreeSet::new(),
            has_read: false,
            idle_since: None,
        })
    }

    /// Polls until all ranges are read, or until those that remain seem to have no more records.
    fn run(&mut self, on_record: &mut OnRecord<'_>) -> Result<(), Failure> {
        let consumer = self.consumer;
        let attempt = self.attempt;
        let cancel = self.cancel;
        let mut timeout = POLL_TIMEOUT;
        while !self.ranges.is_empty() {
            check_cancelled(cancel, attempt)?;
            match consumer.poll(timeout) {
                Some(Ok(record)) => {
                    self.take(record, on_record)?;
                    continue;
                }
                Some(Err(KafkaError::PartitionEOF(number))) => {
                    self.at_eof.insert(number);
                    // Positions are expensive with many partitions, so drain the queue first.
                    timeout = Duration::ZERO;
                    continue;
                }
                None => {
                    timeout = POLL_TIMEOUT;
                    rebootstrap_if_lost(consumer.client());
                    self.advance_to_positions()?;
                }
                Some(Err(error)) => ignore_if_retried(consumer.context(), attempt, &error)?,
            }
            let idle = self.idle_since.get_or_insert_with(Instant::now).elapsed();
            let may_be_at_eof = |range: &Range| self.at_eof.contains(&range.partition.1);
            if !self.eof_is_proof && idle > QUIET_AFTER_EOF && self.ranges.iter().all(may_be_at_eof)
            {
                break;
            }
            if idle > STALL_TIMEOUT {
                return Err(Failure::retriable(format!(
                    "{attempt}: no progress for {} s; a transaction may be open",
                    STALL_TIMEOUT.as_secs()
                )));
            }
        }
        Ok(())
    }

    fn take(
        &mut self,
        record: BorrowedMessage<'_>,
        on_record: &mut OnRecord<'_>,
    ) -> Result<(), Failure> {
        let Some(index) = self.find(record.topic(), record.partition()) else {
            return Ok(());
        };
        let range = &mut self.ranges[index];
        let offset = record.offset();
        if offset < range.next {
            return Err(Failure::retriable(format!(
                "{}: partition {} of topic {:?} was truncated or recreated meanwhile",
                self.attempt, range.partition.1, range.partition.0
            )));
        }
        self.has_read = true;
        self.idle_since = None;
        let is_wanted =
            offset < range.end && on_record(&with_utf8_header_names(record)).is_continue();
        range.next = if is_wanted { offset + 1 } else { range.end };
        if range.next < range.end {
            return Ok(());
        }
        self.unassign_finished()
    }

    fn find(&mut self, topic: &str, number: i32) -> Option<usize> {
        let compare =
            |range: &Range| (range.partition.0.as_str(), range.partition.1).cmp(&(topic, number));
        if self
            .ranges
            .get(self.latest)
            .is_none_or(|range| compare(range).is_ne())
        {
            self.latest = self.ranges.binary_search_by(compare).ok()?;
        }
        Some(self.latest)
    }

    /// Advances the ranges to the consumer's positions, which also pass transaction markers, and
    /// with them aborted records.
    fn advance_to_positions(&mut self) -> Result<(), Failure> {
        let positions = self.consumer.position();
        for at in positions
            .map_err(|error| failed(self.attempt, &error))?
            .elements()
        {
            let Some(index) = self.find(at.topic(), at.partition()) else {
                continue;
            };
            let range = &mut self.ranges[index];
            let next = match at.offset() {
                _ if self.eof_is_proof && self.at_eof.contains(&at.partition()) => range.end,
                Offset::Offset(position) => position,
                _ => continue,
            };
            if next > range.next {
                range.next = next;
                self.idle_since = None;
            }
        }
        self.unassign_finished()
    }

    /// Stops fetching the partitions that are fully read, since they may keep growing.
    fn unassign_finished(&mut self) -> Result<(), Failure> {
        let is_finished = |range: &mut Range| range.next >= range.end;
        let finished: Vec<_> = self.ranges.extract_if(.., is_finished).collect();
        if finished.is_empty() {
            return Ok(());
        }
        let list = partition_list(
            finished.iter().map(|range| &range.partition),
            Offset::Invalid,
        );
        let unassigned = self.consumer.incremental_unassign(&list);
        unassigned.map_err(|error| failed(self.attempt, &error))
    }
}
