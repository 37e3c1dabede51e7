//! One member of the consumer group, and the records that it has in hand.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rdkafka::ClientContext as _;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, Message as _};
use rdkafka::topic_partition_list::Offset;

use super::access::Door;
use super::membership::{Membership, Offsets, Place, applied, offsets_of, place_of};
use super::topics;
use super::trail::{Mark, Trail};
use crate::config::SinkConnector;
use crate::error::{Class, Failure};
use crate::kafka::{Role, Settings, code_of, failed, rebootstrap_if_lost, verdict};

/// Longest time between two stored offsets, while events are applied.
const STORE: Duration = Duration::from_secs(1);

/// Bytes in hand, from which on nothing more is taken.
const ENOUGH: usize = 4 << 20;

/// What `session.timeout.ms` is by default.
const SESSION: Duration = Duration::from_secs(45);

/// An answer of the group is waited for so long at least.
const LEAST: Duration = Duration::from_secs(10);

/// One question.
const ANSWER: Duration = Duration::from_secs(10);

/// The member.
pub(super) struct Group {
    consumer: Arc<BaseConsumer<Membership>>,
    topics: topics::Watch,
    stored: RefCell<Stored>,
    /// How long the group may take to answer.
    patience: Duration,
}

/// The offsets stored last.
struct Stored {
    at: Instant,
    offsets: Offsets,
}

/// Records of one partition, in order.
pub(super) struct Share<'g> {
    pub(super) place: Place,
    pub(super) records: Vec<BorrowedMessage<'g>>,
}

impl Group {
    /// Joins the group, in the background. `number` tells the tasks of a connector apart.
    pub(super) fn join(sink: &SinkConnector, number: usize, door: Door) -> Result<Self, Failure> {
        let mut settings = settings(sink, &number.to_string())?;
        settings.log_notices();
        if sink.tasks > 1
            && let Some(member) = settings.get("group.instance.id").map(str::to_owned)
        {
            settings.force("group.instance.id", &format!("{member}-{number}"));
        }
        let session = settings
            .get("session.timeout.ms")
            .and_then(|ms| ms.parse().ok());
        let session = session.map_or(SESSION, Duration::from_millis);
        let membership = Membership {
            door: door.clone(),
            ..Membership::default()
        };
        let created = settings.create(membership);
        let consumer: Arc<BaseConsumer<Membership>> =
            created.map_err(|failure| door.judge(failure))?;
        let group = Self {
            topics: topics::Watch::new(&sink.topics),
            consumer,
            patience: (session * 2).max(LEAST),
            stored: RefCell::new(Stored {
                at: Instant::now(),
                offsets: Offsets::new(),
            }),
        };
        group.subscribe()?;
        Ok(group)
    }

    /// Asks for the topics that there are by now.
    fn subscribe(&self) -> Result<(), Failure> {
        let Some(names) = self.topics.changed(self.consumer.client()) else {
            return Ok(());
        };
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.consumer
            .subscribe(&names)
            .map_err(|error| failed("subscribe to the topics", &error))
    }

    /// Takes what there is into `hand`, up to `most` records of a partition; waits at most `patience`
    /// for the first.
    pub(super) fn take<'g>(
        &'g self,
        hand: &mut Vec<Share<'g>>,
        most: usize,
        mut patience: Duration,
    ) -> Result<(), Failure> {
        self.subscribe()?;
        let mut bytes = 0;
        while let Some(size) = self.poll(hand, patience)? {
            bytes += size;
            let full = |share: &Share<'_>| share.records.len() >= most;
            if bytes >= ENOUGH || hand.last().is_some_and(full) {
                break;
            }
            patience = Duration::ZERO;
        }
        Ok(())
    }

    /// Stays in the group for a moment without taking anything: the partitions are paused. What had
    /// been on its way is kept in hand.
    pub(super) fn linger<'g>(
        &'g self,
        hand: &mut Vec<Share<'g>>,
        patience: Duration,
    ) -> Result<(), Failure> {
        self.membership().is_paused.store(true, Ordering::Release);
        let paused = self.consumer.assignment();
        let paused = paused.and_then(|assignment| self.consumer.pause(&assignment));
        paused.map_err(|error| failed("pause the partitions", &error))?;
        self.poll(hand, patience).map(drop)
    }

    /// Ends the pause of [`Group::linger`].
    pub(super) fn go_on(&self) -> Result<(), Failure> {
        self.membership().is_paused.store(false, Ordering::Release);
        let resumed = self.consumer.assignment();
        resumed
            .and_then(|assignment| self.consumer.resume(&assignment))
            .map_err(|error| failed("resume the partitions", &error))
    }

    /// How often the group has given this member partitions, or none; 0 before it has joined.
    pub(super) fn assignments(&self) -> usize {
        self.membership().assignments.load(Ordering::Acquire)
    }

    /// Up to where each of our partitions is applied.
    pub(super) fn applied(&self) -> Offsets {
        applied(&self.consumer)
    }

    /// The trails of all our partitions. Asks a broker for those that came from somebody else.
    pub(super) fn trails(&self) -> Result<BTreeMap<Place, Trail>, Failure> {
        let failed = |error| failed("ask for the group's offsets", &error);
        let mut unknown = self.consumer.assignment().map_err(failed)?;
        let mut trails = self.membership().trails();
        if unknown
            .elements()
            .iter()
            .any(|at| !trails.contains_key(&place_of(at)))
        {
            unknown = self
                .consumer
                .committed_offsets(unknown, ANSWER)
                .map_err(failed)?;
            for at in unknown.elements() {
                let stored = || Trail::read(at.metadata());
                trails.entry(place_of(&at)).or_insert_with(stored);
            }
        }
        Ok(trails.clone())
    }

    /// The first record that Kafka still has, of each of our partitions.
    pub(super) fn firsts(&self) -> Result<Offsets, Failure> {
        let first = || {
            let mut partitions = self.consumer.assignment()?;
            partitions.set_all_offsets(Offset::Beginning)?;
            self.consumer.offsets_for_times(partitions, ANSWER)
        };
        let first =
            first().map_err(|error| failed("ask for the partitions' first records", &error))?;
        Ok(offsets_of(&first))
    }

    /// Records of a partition took effect in a transaction.
    pub(super) fn mark(&self, place: &Place, mark: Mark) {
        let mut trails = self.membership().trails();
        // Always there once the trails were asked for.
        if let Some(trail) = trails.get_mut(place) {
            trail.add(mark);
        }
    }

    /// Has the group go on from these trails' ends. This member is spent then.
    pub(super) fn go_back(&self, ends: BTreeMap<Place, Trail>) -> Result<(), Failure> {
        let mut offsets = applied(&self.consumer);
        for (place, trail) in ends {
            offsets.insert(place.clone(), trail.marks().last().map(|mark| mark.next));
            self.membership().trails().insert(place, trail);
        }
        let list = self.membership().list(&offsets);
        let stored = self.consumer.commit(&list, CommitMode::Sync);
        stored.map_err(|error| failed("set the group's offsets back", &error))?;
        self.membership().is_leaving.store(true, Ordering::Release);
        self.membership().spent.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether this member should make room for a new one. Partitions that were given up while they were
    /// paused stay so in librdkafka: if they came back, nothing would be read of them.
    pub(super) fn is_spent(&self) -> bool {
        self.membership().spent.load(Ordering::Acquire)
    }

    /// The size of the next record, which is now in hand; `None` when there is none for now.
    fn poll<'g>(
        &'g self,
        hand: &mut Vec<Share<'g>>,
        patience: Duration,
    ) -> Result<Option<usize>, Failure> {
        let polled = self.consumer.poll(patience);
        if self.membership().gave_up.swap(false, Ordering::AcqRel) {
            let held = self.membership().held();
            hand.retain(|share| held.contains_key(&share.place));
        }
        match polled {
            Some(Ok(record)) => {
                let size = record.payload_len() + record.key_len();
                self.keep(hand, record);
                Ok(Some(size))
            }
            Some(Err(error)) => self.bear(&error).map(|()| None),
            None => {
                rebootstrap_if_lost(self.consumer.client());
                self.look_after_membership();
                Ok(None)
            }
        }
    }

    /// A member that gave its partitions up while the group's coordinator was away can wait for ever: seen
    /// with librdkafka 2.16.0, once in hundreds of crashes of a broker. Members that have died are out of the
    /// group by now; if one that is slow holds it up, a new member waits for it as well as this one.
    fn look_after_membership(&self) {
        let mut unanswered = self.membership().unanswered();
        if unanswered.is_some_and(|since| since.elapsed() > self.patience) {
            *unanswered = None;
            tracing::warn!(
                seconds = self.patience.as_secs(),
                "the consumer group does not answer, joining it anew"
            );
            self.membership().spent.store(true, Ordering::Release);
        }
    }

    fn keep<'g>(&'g self, hand: &mut Vec<Share<'g>>, record: BorrowedMessage<'g>) {
        let of = |share: &Share<'_>| {
            share.place.1 == record.partition() && share.place.0 == record.topic()
        };
        // They come in runs of one partition.
        if let Some(at) = hand.iter().rposition(of) {
            let last = hand.len() - 1;
            hand.swap(at, last);
            hand[last].records.push(record);
            return;
        }
        let place = (record.topic().to_owned(), record.partition());
        self.membership()
            .held()
            .insert(place.clone(), record.offset());
        hand.push(Share {
            place,
            records: vec![record],
        });
    }

    /// The first `count` records of a share have been applied, or set aside.
    pub(super) fn done(&self, share: &mut Share<'_>, count: usize) {
        share.records.drain(..count);
        let mut held = self.membership().held();
        match share.records.first() {
            Some(next) => held.insert(share.place.clone(), next.offset()),
            None => held.remove(&share.place),
        };
    }

    /// Whether the client gets over an error by itself.
    fn bear(&self, error: &KafkaError) -> Result<(), Failure> {
        const ATTEMPT: &str = "read the topics";
        match code_of(error) {
            Code::AutoOffsetReset => Err(Failure::config(format!(
                "{ATTEMPT}: no offset is stored for a partition, or none that is still there, and \
                 auto.offset.reset=none forbids to choose one"
            ))),
            Code::PollExceeded => {
                tracing::warn!(
                    "a batch has taken longer than max.poll.interval.ms, so its partitions went to \
                     another member; lower batch.size or raise consumer.override.max.poll.interval.ms"
                );
                Ok(())
            }
            // The client would go on behind it.
            Code::BadMessage => Err(Failure::retriable(format!(
                "{ATTEMPT}: records do not match their checksum"
            ))),
            // The client is of no more use.
            Code::Fatal | Code::FencedInstanceId => Err(Failure::retriable(format!(
                "{ATTEMPT}: another process has this group.instance.id"
            ))),
            code if verdict(code).0 == Class::Retriable => {
                self.membership().error(error.clone(), &error.to_string());
                Ok(())
            }
            _ => Err(self.membership().door.judge(failed(ATTEMPT, error))),
        }
    }

    /// Stores the offsets of what is only in hand.
    #[cfg(feature = "sabotage")]
    pub(super) fn hurry(&self) {
        if crate::sabotage::is("hurry") {
            crate::sabotage::store_taken(&self.consumer);
        }
    }

    /// Stores the offsets of what was applied, if it is time, and tells how far each partition is.
    pub(super) fn store(&self, tell: impl FnOnce(Offsets)) {
        let mut stored = self.stored.borrow_mut();
        if stored.at.elapsed() < STORE {
            return;
        }
        stored.at = Instant::now();
        let offsets = applied(&self.consumer);
        if offsets != stored.offsets && offsets.values().any(Option::is_some) {
            // What becomes of it is told to the callback.
            let list = self.membership().list(&offsets);
            let _ = self.consumer.commit(&list, CommitMode::Async);
            stored.offsets.clone_from(&offsets);
        }
        tell(offsets);
    }

    fn membership(&self) -> &Membership {
        self.consumer.client().context()
    }
}

impl Drop for Group {
    /// Stores the last offsets before the client leaves the group: on its way out it takes what was fetched
    /// and throws it away, and the position moves with that.
    fn drop(&mut self) {
        let membership = self.membership();
        if !membership.is_leaving.swap(true, Ordering::AcqRel) {
            membership.store_last(&self.consumer, &applied(&self.consumer));
        }
    }
}

/// Settings of a client of the group; `task` tells it from others in the broker's log.
pub(super) fn settings(sink: &SinkConnector, task: &str) -> Result<Settings, Failure> {
    let client_id = format!("connector-consumer-{}-{task}", sink.name);
    let mut settings = Settings::translate(&sink.consumer, Role::Consumer, &client_id)?;
    for (name, value) in [
        ("enable.auto.commit", "false"),
        ("enable.auto.offset.store", "false"),
        ("allow.auto.create.topics", "false"),
    ] {
        settings.force(name, value);
    }
    for (name, value) in [
        ("auto.offset.reset", "earliest"),
        ("isolation.level", "read_committed"),
        ("check.crcs", "true"),
        // A topic or a partition that comes later is soon found.
        ("topic.metadata.refresh.interval.ms", "5000"),
        // What is fetched ahead is memory, and a batch is soon applied.
        ("queued.min.messages", "10000"),
        ("queued.max.messages.kbytes", "8192"),
    ] {
        settings.default(name, value);
    }
    Ok(settings)
}
