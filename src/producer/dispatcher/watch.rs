//! Keeps the metadata of topics current while records are sent to them.
//!
//! A topic can be deleted and recreated at any time, and librdkafka hides that. It retries the
//! records into the new topic, in partitions that were chosen for the old one, and it ignores the
//! new leaders if their epochs are lower. So busy topics are described in the background, and the
//! first records after a pause wait for one lookup. A commit also waits for a lookup if the
//! acknowledged offsets could come from a recreated topic.
//!
//! Produce requests name a topic, not its id. Busy topics are described every 125 ms, in one
//! request, and metadata counts as fresh for 250 ms. A missing topic or a new topic id ends the
//! attempt.
//!
//! A recreated topic does not know the producer's sequence numbers, so it can store a later event before an earlier
//! one. No event is lost. With exactly-once delivery, the Kafka transaction is aborted instead.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer as _;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::partitioner::Placement;
use super::queued::QueuedRecord;
use crate::common::foreign::{TopicDescription, describe_topics};
use crate::kafka::spawn_detached;
use crate::producer::client::Client;

/// A record starts a lookup if its topic's metadata is this old, and waits for it if twice as old.
const INTERVAL: Duration = Duration::from_millis(125);

/// The time between lookups of a topic that gets no new records, but has some in flight.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);

/// Large responses cost CPU time, so they lengthen the interval.
const INTERVAL_PER_PARTITION: Duration = Duration::from_micros(100);

/// The first timeout is short, because the chosen broker may have left since the last lookup.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Only a lookup returns a topic's id. This many topics are looked up at once; further ones share a
/// later request, so that a start with many topics does not double its requests.
const IDENTIFIED_AT_ONCE: usize = 4;

/// How long a new topic may be unknown to some brokers.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Records without a partition yet, in order.
pub(super) type UnassignedRecords = Vec<(Placement, QueuedRecord)>;

/// The result of a metadata lookup for one topic.
pub(super) enum LookupResult {
    /// The topic has not been recreated. `leaders` is empty if the broker did not report them.
    Current {
        topic: Arc<str>,
        leaders: Vec<i32>,
        records: UnassignedRecords,
    },
    /// The broker does not know it. A broker that is starting says that of every topic, if it uses ZooKeeper.
    Missing(Arc<str>),
    /// It has another id.
    Recreated(Arc<str>),
}

struct WatchedTopic {
    name: Arc<str>,
    /// The topic id; 0 before Kafka 2.8, and `None` before the first lookup.
    id: Option<u128>,
    added_at: Instant,
    /// `None` after a failed lookup.
    verified_at: Option<Instant>,
    /// It has had records since its last lookup began.
    is_used: bool,
    last_record_at: Option<Instant>,
    is_in_lookup: bool,
    /// Its records wait for a lookup that lists its partitions.
    needs_partitions: bool,
    /// When an acknowledged offset last failed to prove that the topic is still the same.
    unverified_ack_at: Option<Instant>,
    waiting: UnassignedRecords,
}

type Response = Result<Vec<TopicDescription>, Code>;

pub(super) struct TopicWatch {
    topics: Vec<WatchedTopic>,
    /// The indexes of the topics that the last lookup included, or that the next one must include. Each new topic
    /// can start a lookup, so a lookup must not visit the idle ones.
    active: BTreeSet<usize>,
    lookup: Option<oneshot::Receiver<Response>>,
    lookup_began: Instant,
    pub(super) fastest_lookup: Option<Duration>,
    interval: Duration,
    /// When the next lookup is due; `None` while no topic is used.
    due_at: Option<Instant>,
    /// Consecutive failed lookups.
    failures: usize,
    /// Selects the broker to query; each failure moves on to the next.
    broker_index: usize,
    reachable_since: Instant,
}

impl TopicWatch {
    pub(super) fn new() -> Self {
        Self {
            topics: Vec::new(),
            active: BTreeSet::new(),
            lookup: None,
            lookup_began: Instant::now(),
            fastest_lookup: None,
            interval: INTERVAL,
            due_at: None,
            failures: 0,
            broker_index: 0,
            reachable_since: Instant::now(),
        }
    }

    /// Adds a topic whose metadata was fetched at `verified_at`, and returns its index.
    pub(super) fn add(&mut self, name: Arc<str>, verified_at: Instant) -> usize {
        self.active.insert(self.topics.len());
        self.topics.push(WatchedTopic {
            name,
            id: None,
            added_at: Instant::now(),
            verified_at: Some(verified_at),
            is_used: true,
            last_record_at: None,
            is_in_lookup: false,
            needs_partitions: false,
            unverified_ack_at: None,
            waiting: Vec::new(),
        });
        if self.topics.len() <= IDENTIFIED_AT_ONCE {
            self.due_at = Some(Instant::now());
        }
        self.topics.len() - 1
    }

    /// Whether the topic's metadata is fresh enough to choose a record's partition. If not, a lookup is
    /// scheduled, and the record belongs in [`TopicWatch::hold`].
    pub(super) fn admit(&mut self, index: usize, now: Instant) -> bool {
        let topic = &mut self.topics[index];
        if !topic.is_used {
            topic.is_used = true;
            self.active.insert(index);
        }
        let previous = topic.last_record_at.replace(now);
        // Most records share their time with the previous one.
        let was_idle = previous.is_some_and(|at| at != now && now - at >= 2 * self.interval);
        let due_at = self.due_at.get_or_insert(now + SLOW_INTERVAL);
        if topic.waiting.is_empty() {
            match topic.verified_at.map(|at| now - at) {
                // Lookups continue after the last record, so a recent one may still precede a deletion.
                _ if was_idle => *due_at = now,
                // A busy topic does not pause for a slow response.
                Some(age) if age < self.interval || topic.is_in_lookup => return true,
                Some(age) if age < 2 * self.interval => {
                    *due_at = (self.lookup_began + self.interval).min(*due_at);
                    return true;
                }
                _ => *due_at = now,
            }
        }
        false
    }

    /// Makes the topic's next records wait for a lookup that has its id and its partitions.
    pub(super) fn require_lookup(&mut self, index: usize) {
        let topic = &mut self.topics[index];
        topic.verified_at = None;
        topic.needs_partitions = true;
    }

    /// Keeps a record until a [`LookupResult`] returns it.
    pub(super) fn hold(&mut self, index: usize, placement: Placement, record: QueuedRecord) {
        self.topics[index].waiting.push((placement, record));
    }

    /// Takes back the `records` that a [`LookupResult`] has just returned. The next lookup returns them again.
    pub(super) fn hold_again(&mut self, index: usize, records: UnassignedRecords) {
        let later = std::mem::replace(&mut self.topics[index].waiting, records);
        self.topics[index].waiting.extend(later);
        self.retry_soon();
    }

    fn retry_soon(&mut self) {
        let retry_at = self.lookup_began + self.interval;
        self.due_at = self.due_at.map(|at| at.min(retry_at));
    }

    /// Marks a topic whose acknowledgement may have come from a recreated topic, and schedules a
    /// lookup.
    pub(super) fn mark_unverified_ack(&mut self, index: usize, now: Instant) {
        self.topics[index].unverified_ack_at = Some(now);
        self.active.insert(index);
        // Look up soon: a deletion before that lookup would be reported as one with records in
        // flight.
        let soon = now + 2 * self.interval;
        self.due_at = Some(self.due_at.map_or(soon, |at| at.min(soon)));
    }

    /// Whether the topic has an acknowledgement that may have come from a recreated topic.
    pub(super) fn has_unverified_ack(&self, index: usize) -> bool {
        self.topics[index].unverified_ack_at.is_some()
    }

    /// `None` before the first lookup, and if the brokers have no topic ids.
    pub(super) fn topic_id(&self, index: usize) -> Option<u128> {
        self.topics[index].id.filter(|id| *id != 0)
    }

    pub(super) fn has_unverified_acks(&self) -> bool {
        self.active_topics()
            .any(|topic| topic.unverified_ack_at.is_some())
    }

    fn active_topics(&self) -> impl Iterator<Item = &WatchedTopic> {
        self.active.iter().map(|&index| &self.topics[index])
    }

    /// Makes a lookup due now, unless one is running or lookups are failing.
    pub(super) fn expedite_lookup(&mut self, now: Instant) {
        if self.failures == 0 && self.lookup.is_none() {
            self.due_at = Some(now);
        }
    }

    /// When [`TopicWatch::look_up_if_due`] has to be called.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.due_at.filter(|_| self.lookup.is_none())
    }

    /// Describes the topics that are in use, in one request to one of `brokers`.
    pub(super) fn look_up_if_due(
        &mut self,
        now: Instant,
        client: &Client,
        brokers: impl Iterator<Item = i32>,
        has_records: impl Fn(&str) -> bool,
    ) {
        if self.due_at().is_none_or(|at| now < at) {
            return;
        }
        let mut names = Vec::new();
        self.active.retain(|&index| {
            let topic = &mut self.topics[index];
            topic.is_in_lookup = std::mem::take(&mut topic.is_used)
                || !topic.waiting.is_empty()
                || topic.unverified_ack_at.is_some()
                || has_records(&topic.name);
            names.extend(topic.is_in_lookup.then(|| Arc::clone(&topic.name)));
            topic.is_in_lookup
        });
        self.due_at = (!names.is_empty()).then_some(now + SLOW_INTERVAL);
        if names.is_empty() {
            return;
        }
        // The last choice, `None`, is any connected broker, because all known leaders may be gone.
        let brokers: Vec<i32> = brokers.filter(|id| *id >= 0).collect();
        let broker = brokers
            .get(self.broker_index % (brokers.len() + 1))
            .copied();
        let timeout = match self.failures {
            0 => FIRST_TIMEOUT,
            _ => TIMEOUT,
        };
        let client = Arc::clone(client.client());
        self.lookup_began = now;
        self.lookup = Some(spawn_detached(move || {
            let names = names.iter().map(|name| &**name);
            describe_topics(client.client(), names, broker, timeout)
        }));
    }

    /// Waits for the running lookup and returns its result for each topic. Cancel-safe.
    pub(super) async fn lookup_results(&mut self) -> Vec<LookupResult> {
        let Some(lookup) = &mut self.lookup else {
            return pending().await;
        };
        let response = lookup.await.unwrap_or(Err(Code::Fail));
        self.lookup = None;
        let now = Instant::now();
        if self.failures > 1 {
            self.reachable_since = now;
        }
        match &response {
            Ok(topics) => {
                self.failures = 0;
                let took = now - self.lookup_began;
                self.fastest_lookup = Some(self.fastest_lookup.unwrap_or(took).min(took));
                let partitions: usize = topics.iter().map(|topic| topic.leaders.len()).sum();
                self.interval = INTERVAL.max(INTERVAL_PER_PARTITION * partitions as u32);
            }
            Err(code) => {
                tracing::debug!(%code, "could not describe the topics in use");
                self.failures += 1;
                self.broker_index += 1;
            }
        }
        // Descriptions come in the order of the request.
        let mut descriptions = response.unwrap_or_default().into_iter();
        let mut results = Vec::new();
        for &index in &self.active {
            let topic = &mut self.topics[index];
            if topic.is_in_lookup {
                results.extend(topic.update(descriptions.next(), self.lookup_began, now));
            }
        }
        if self.failures > 0 || self.waiting().next().is_some() {
            self.retry_soon();
        }
        results
    }

    /// Whether lookups succeed, and a lookup newer than `time` is running or has yet to start.
    pub(super) fn expects_lookup_since(&self, time: Instant) -> bool {
        self.failures == 0 && (self.lookup.is_some() || self.lookup_began < time)
    }

    /// For how long lookups have been succeeding.
    pub(super) fn reachable_for(&self) -> Duration {
        match self.failures {
            0 => self.reachable_since.elapsed(),
            _ => Duration::ZERO,
        }
    }

    /// Each topic with waiting records, and since when they wait.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (Instant, &Arc<str>)> {
        let topics = self.active_topics();
        topics.filter_map(|topic| Some((topic.waiting.first()?.1.tracking.queued_at, &topic.name)))
    }
}

impl WatchedTopic {
    /// Applies a topic's description from the lookup that started at `began`. `None` if it is
    /// inconclusive.
    fn update(
        &mut self,
        description: Option<TopicDescription>,
        began: Instant,
        now: Instant,
    ) -> Option<LookupResult> {
        self.is_in_lookup = false;
        self.verified_at = None;
        let description = description?;
        let topic = Arc::clone(&self.name);
        match description.error {
            Code::UnknownTopicOrPartition => {
                let has_existed = self.id.is_some() || now - self.added_at > PROPAGATION_TIMEOUT;
                return has_existed.then_some(LookupResult::Missing(topic));
            }
            Code::NoError if *self.id.get_or_insert(description.id) != description.id => {
                return Some(LookupResult::Recreated(topic));
            }
            // Any other error, such as a missing ACL, is reported when the records are sent.
            _ => {}
        }
        if self.needs_partitions
            && description.leaders.is_empty()
            && description.error != Code::TopicAuthorizationFailed
        {
            return None;
        }
        self.needs_partitions = false;
        self.verified_at = Some(now);
        self.unverified_ack_at.take_if(|at| *at <= began);
        // A lookup that began before the wait may have seen a topic that has been deleted since.
        let records = match self.waiting.first() {
            Some((_, first)) if first.tracking.queued_at > began => Vec::new(),
            _ => std::mem::take(&mut self.waiting),
        };
        Some(LookupResult::Current {
            topic,
            leaders: description.leaders,
            records,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::record::Record;
    use crate::producer::dispatcher::queued::{RecordArena, Tracking};

    /// How many records a lookup releases.
    fn released(watch: &mut TopicWatch, began: Instant, now: Instant) -> usize {
        let description = TopicDescription {
            name: "orders".to_owned(),
            error: Code::NoError,
            id: 1,
            leaders: vec![0],
            is_read_denied: false,
        };
        match watch.topics[0].update(Some(description), began, now) {
            Some(LookupResult::Current { records, .. }) => records.len(),
            _ => panic!("the topic has not changed"),
        }
    }

    #[test]
    fn the_first_record_after_a_pause_waits_for_a_later_lookup() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let record = Record {
            topic: "orders".into(),
            partition: None,
            key: None,
            value: None,
            headers: smallvec::SmallVec::new(),
            timestamp_ms: None,
        };
        let tracking = Tracking {
            queued_at: at(450),
            size: 0,
            opaque: 0,
            alone: false,
        };
        for is_in_lookup in [false, true] {
            let mut watch = TopicWatch::new();
            watch.add("orders".into(), start);
            assert!(watch.admit(0, start));
            released(&mut watch, at(250), at(300));
            watch.topics[0].is_in_lookup = is_in_lookup;
            assert!(!watch.admit(0, at(450)));
            watch.hold(
                0,
                Placement::Any,
                RecordArena::default().copy(&record, tracking),
            );
            assert_eq!(released(&mut watch, at(440), at(460)), 0);
            assert_eq!(released(&mut watch, at(460), at(470)), 1);
            assert!(watch.admit(0, at(480)));
        }
    }
}
