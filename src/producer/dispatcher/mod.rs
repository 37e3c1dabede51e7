//! Which partition is sent next, and by which client.
//!
//! Records wait here until librdkafka can send them. Inside librdkafka they would be tied to one client,
//! their partitions would be served in no fair order, and its broker thread would busy-poll.
//!
//! The oldest partition is sent first. `backlog`, `pacing` and `tick` decide how long partitions wait for
//! more records, and `queue` where a batch ends. `policy` has what differs between the transports.
//! `growth` keeps each key's order when a topic gains partitions.

mod backlog;
mod disconnects;
mod growth;
mod metadata;
mod pacing;
mod partitioner;
mod policy;
pub(super) mod pool;
mod queue;
pub(super) mod queued;
mod sizing;
mod stall;
mod tick;
mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::ack::Acks;
use super::batch_size::BatchSize;
use super::client::Client;
use super::client::transport::Transport;
use super::load::LoadMeter;
use crate::common::error::Failure;
use crate::common::log::CodedMessage;
use crate::common::record::Record;
use crate::kafka::{Settings, TopicLedger, WrittenEnds};
use backlog::BacklogDetector;
use disconnects::DisconnectDiagnosis;
use growth::GrowthHold;
use pacing::Pacing;
use partitioner::{Partitioner, Placement};
use policy::SendPolicy;
use pool::{MAX_CLIENTS, Pool};
use queue::{Batch, PartitionQueue};
use queued::{QueuedRecord, RecordArena, Tracking};
use stall::StallDetector;
use tick::Tick;
use watch::TopicWatch;

/// Bytes in the clients at which no further batch is sent. A transport keeps two copies of them.
const MAX_SENT_BYTES: usize = 6 << 20;

/// The load is averaged over at least this interval to size the pool.
const LOAD_SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The longest time between two dispatches.
const MAX_DISPATCH_INTERVAL: Duration = Duration::from_secs(300);

/// How soon waiting records are to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// After `linger.ms`.
    Normal,
    /// The memory limit is reached, so batches cannot grow.
    Full,
    /// A transaction is to be committed.
    Flush,
}

struct Topic {
    partitioner: Partitioner,
    /// Index of each partition's queue.
    queues: Vec<usize>,
    /// Index in the [`TopicWatch`].
    watched: usize,
    /// Only for a topic of change events.
    ledger: Option<TopicLedger>,
    /// The number of partitions that the ledger has for the topic's keys.
    key_partitions: Option<usize>,
    growth: GrowthHold,
    /// See [`PartitionQueue::batch_limit`].
    batch_limit: usize,
}

impl Topic {
    /// Keys are hashed over this many partitions.
    fn partitions_for_keys(&self) -> usize {
        let all = self.queues.len();
        self.key_partitions.map_or(all, |count| count.min(all))
    }

    /// Whether none of its partitions has records waiting or in flight.
    fn is_idle(&self, queues: &[PartitionQueue]) -> bool {
        self.queues.iter().all(|&index| queues[index].is_idle())
    }

    /// Whether [`Topic::queue_index`] may be called, without letting a record overtake an earlier one of its key.
    fn may_assign(&mut self, queues: &[PartitionQueue], now: Instant) -> bool {
        let count = self.partitions_for_keys();
        self.growth.admit(count, now, || {
            self.queues.iter().all(|&index| queues[index].is_idle())
        })
    }

    /// Index of the queue for a record.
    fn queue_index(&mut self, placement: Placement) -> Option<usize> {
        let count = match placement {
            Placement::Hash(_) => self.partitions_for_keys(),
            Placement::Explicit(_) | Placement::Any => self.queues.len(),
        };
        let partition = self.partitioner.partition(placement, count);
        self.queues.get(partition).copied()
    }
}

#[derive(Default)]
struct Broker {
    id: i32,
    /// Queues with a batch to send, oldest first.
    ready: VecDeque<usize>,
    /// Batches in flight, by client.
    in_flight: [usize; MAX_CLIENTS],
    /// Partitions with records waiting or in flight.
    busy: u32,
    /// `busy` at the last dispatch, without the lingering partitions, and its integral over the
    /// current sample.
    was_busy: u32,
    busy_time: Duration,
    pacing: Pacing,
    /// The end of the last tick that began with nothing in flight to this broker.
    tick_ends_at: Option<Instant>,
}

impl Broker {
    /// Whether the broker keeps up with the tick. It then gets all records of a read at once, because
    /// those that stayed behind would wait while the reader sleeps. It needs no further clients either.
    fn keeps_up(&self, now: Instant) -> bool {
        self.tick_ends_at.is_some_and(|end| now < end)
    }

    /// Begins a tick, unless records of an earlier one are still in flight or waiting.
    fn begin_tick(&mut self, queues: &[PartitionQueue], interval: Duration, now: Instant) {
        if let Some(&oldest) = self.ready.front()
            && now - queues[oldest].since < interval
            && self.in_flight == [0; MAX_CLIENTS]
        {
            self.tick_ends_at = Some(now + interval);
        }
    }
}

/// Whether `client` has no batch in flight to any broker.
fn is_idle(brokers: &[Broker], client: usize) -> bool {
    brokers.iter().all(|broker| broker.in_flight[client] == 0)
}

pub(super) struct Dispatcher {
    pub(super) pool: Pool,
    pub(super) diagnosis: DisconnectDiagnosis,
    pub(super) backlog: BacklogDetector,
    pub(super) tick: Tick,
    pub(super) load: LoadMeter,
    /// The error with which the dispatcher itself failed the clients.
    pub(super) failure: Option<Failure>,
    /// Topics that were recreated while records were in flight, also those of an earlier producer.
    pub(super) recreated_in_flight: Vec<String>,
    learned: BatchSize,
    /// Topics whose records have waited long enough to become late, and the longest wait.
    pub(super) delayed: BTreeMap<Arc<str>, Duration>,
    /// No unacknowledged record was enqueued before this.
    oldest_queued_at: Instant,
    pub(super) ends: WrittenEnds,
    watch: TopicWatch,
    stall: StallDetector,
    acks: Arc<Acks>,
    partitioner: Partitioner,
    topics: BTreeMap<Arc<str>, Topic>,
    queues: Vec<PartitionQueue>,
    /// The indexes of the queues with records waiting or in flight.
    busy_queues: BTreeSet<usize>,
    /// The indexes of the queues with an acknowledgement since the last commit.
    uncommitted_queues: BTreeSet<usize>,
    brokers: Vec<Broker>,
    transactional: bool,
    policy: SendPolicy,
    sent_bytes: usize,
    dispatched_at: Instant,
    sampled_at: Instant,
    /// When to dispatch again if nothing else happens.
    wake_at: Instant,
}

impl Dispatcher {
    pub(super) fn start(
        mut settings: Settings,
        max_clients: usize,
        acks: Arc<Acks>,
        batch_size: BatchSize,
    ) -> Result<Self, Failure> {
        // Before the policy, which changes `linger.ms`.
        let tick = Tick::new(&settings);
        let policy = SendPolicy::apply(&mut settings, max_clients);
        let stall = StallDetector::new(batch_size.clone());
        let transactional = settings.get("transactional.id").is_some();
        let client = Arc::new(Client::start(
            &settings,
            Arc::clone(&acks),
            batch_size.clone(),
        )?);
        let now = Instant::now();
        Ok(Self {
            partitioner: Partitioner::new(&settings),
            pool: Pool::new(client, settings, policy.max_clients),
            diagnosis: DisconnectDiagnosis::default(),
            backlog: BacklogDetector::new(),
            tick,
            load: LoadMeter::default(),
            failure: None,
            recreated_in_flight: Vec::new(),
            learned: batch_size,
            delayed: BTreeMap::new(),
            oldest_queued_at: now,
            ends: WrittenEnds::default(),
            watch: TopicWatch::new(),
            stall,
            acks,
            topics: BTreeMap::new(),
            queues: Vec::new(),
            busy_queues: BTreeSet::new(),
            uncommitted_queues: BTreeSet::new(),
            brokers: Vec::new(),
            transactional,
            policy,
            sent_bytes: 0,
            dispatched_at: now,
            sampled_at: now,
            wake_at: now,
        })
    }

    /// Adds a topic or updates its partitions and leaders, from metadata fetched at `at`.
    pub(super) fn set_leaders(&mut self, name: &str, leaders: &[i32], at: Instant) {
        let name: Arc<str> = name.into();
        let topic = self
            .topics
            .entry(Arc::clone(&name))
            .or_insert_with(|| Topic {
                partitioner: self.partitioner.clone(),
                queues: Vec::new(),
                watched: self.watch.add(Arc::clone(&name), at),
                ledger: None,
                key_partitions: None,
                growth: GrowthHold::default(),
                batch_limit: usize::MAX,
            });
        for (partition, &id) in leaders.iter().enumerate() {
            let known = self.brokers.iter().position(|broker| broker.id == id);
            let leader = known.unwrap_or_else(|| {
                self.brokers.push(Broker {
                    id,
                    ..Broker::default()
                });
                self.brokers.len() - 1
            });
            if let Some(&queue) = topic.queues.get(partition) {
                if std::mem::replace(&mut self.queues[queue].leader, leader) != leader {
                    self.pool.client(0).move_leader(&name, partition as i32, id);
                }
            } else {
                topic.queues.push(self.queues.len());
                let mut queue = PartitionQueue::new(
                    Arc::clone(&name),
                    partition as i32,
                    leader,
                    self.policy.transport,
                );
                queue.batch_limit = topic.batch_limit;
                self.queues.push(queue);
            }
        }
    }

    /// Keeps the further batches of a known topic within the `bytes` that it accepts.
    pub(super) fn limit_batches(&mut self, name: &str, bytes: usize) {
        let Some(topic) = self.topics.get_mut(name) else {
            return;
        };
        topic.batch_limit = bytes;
        for &index in &topic.queues {
            self.queues[index].batch_limit = bytes;
        }
        if let Transport::Batching(batching) = &self.pool.client(0).transport {
            batching.driver.limit_batches(name.into(), bytes);
        }
    }

    /// Hashes the keys of a known topic over the partitions that `ledger` has for it.
    pub(super) fn follow_ledger(&mut self, name: &str, ledger: &TopicLedger) {
        let Some(topic) = self.topics.get_mut(name) else {
            return;
        };
        if topic.ledger.is_some() {
            return;
        }
        let partitions = topic.queues.len() as u32;
        // The topic's id follows with its first lookup.
        let count = ledger
            .key_partitions(name)
            .unwrap_or_else(|| ledger.observe(name, 0, partitions));
        topic.ledger = Some(ledger.clone());
        topic.key_partitions = Some(count as usize);
        // Only the id shows whether the topic has grown or is a new one.
        if count != partitions {
            self.watch.require_lookup(topic.watched);
        }
    }

    /// Queues a copy of `record`. Returns `None` if its topic or partition is unknown.
    pub(super) fn push(&mut self, record: &Record<'_>, tracking: Tracking) -> Option<()> {
        let topic = self.topics.get_mut(record.topic.as_ref())?;
        let placement = topic.partitioner.placement(record);
        let now = tracking.queued_at;
        let is_fresh = self.watch.admit(topic.watched, now);
        if is_fresh && topic.may_assign(&self.queues, now) {
            let index = topic.queue_index(placement)?;
            let copy = self.queues[index].copy(record, tracking);
            self.push_to(index, copy);
        } else {
            let copy = RecordArena::default().copy(record, tracking);
            self.watch.hold(topic.watched, placement, copy);
            if is_fresh {
                // Only a lookup releases the record, and none is due yet.
                self.watch.expedite_lookup(now);
            }
        }
        Some(())
    }

    fn push_to(&mut self, index: usize, copy: QueuedRecord) {
        let queue = &mut self.queues[index];
        if queue.is_idle() {
            queue.broker = queue.leader;
            self.brokers[queue.broker].busy += 1;
            self.busy_queues.insert(index);
        }
        queue.push(copy);
        self.schedule(index);
    }

    /// Adds a queue that can send a batch to its broker's ready list, ordered by waiting time.
    fn schedule(&mut self, index: usize) {
        let queue = &mut self.queues[index];
        if !queue.is_scheduled && queue.is_ready(false) {
            queue.is_scheduled = true;
            let since = queue.since;
            let ready = &mut self.brokers[queue.broker].ready;
            let older = ready.partition_point(|&other| self.queues[other].since <= since);
            ready.insert(older, index);
        }
    }

    /// Processes acknowledgements, sends the batches that are ready, and resizes the pool. Never
    /// blocks.
    pub(super) fn dispatch(&mut self, urgency: Urgency) {
        let now = Instant::now();
        let acknowledged = self.acks.take_batches();
        for (topic, partition, offset) in &acknowledged {
            self.on_batch_acknowledged(topic, *partition, *offset, now);
        }
        self.wake_at = now + MAX_DISPATCH_INTERVAL;
        if self.pool.has_failed() {
            return;
        }
        self.refresh_metadata_if_due(now, urgency);
        if urgency == Urgency::Flush {
            for index in self.busy_queues.clone() {
                while self.queues[index].is_ready(true) && self.can_send_more() {
                    self.send(index, 0);
                }
            }
        }
        let elapsed = now - std::mem::replace(&mut self.dispatched_at, now);
        let tick = self
            .tick_interval(now)
            .filter(|&interval| self.tick.covers_linger(interval));
        for index in 0..self.brokers.len() {
            if let Some(interval) = tick {
                self.brokers[index].begin_tick(&self.queues, interval, now);
            }
            let lingering = self.send_ready_partitions(index, urgency, now);
            let broker = &mut self.brokers[index];
            broker.busy_time += elapsed * broker.was_busy;
            broker.was_busy = if broker.keeps_up(now) {
                0
            } else {
                broker.busy.saturating_sub(lingering)
            };
        }
        self.end_round(urgency, tick.is_some());
        self.resize_pool(now);
        // More connections do not help while no broker responds.
        if !acknowledged.is_empty() {
            self.pool.grow(self.queues.len(), |first| {
                let topics = self.queues[first..].iter().map(|it| Arc::clone(&it.topic));
                Vec::from_iter(BTreeSet::from_iter(topics))
            });
        }
        self.diagnosis.update(&self.pool, &self.queues, &self.acks);
    }

    /// The time between two reads while commits are frequent. A backlog has delays of its own.
    pub(super) fn tick_interval(&self, now: Instant) -> Option<Duration> {
        if self.backlog.is_backlog(now) {
            None
        } else {
            self.tick.interval(now)
        }
    }

    /// Lets the batching transport send what it got in this dispatch, in shared requests.
    fn end_round(&self, urgency: Urgency, is_ticking: bool) {
        let Transport::Batching(batching) = &self.pool.client(0).transport else {
            return;
        };
        let is_due = match urgency {
            // No record can join these before the next read.
            Urgency::Normal => is_ticking,
            Urgency::Full => true,
            // Records that wait for a lookup would need a second round of requests.
            Urgency::Flush => self.watch.waiting().next().is_none(),
        };
        if is_due {
            batching.flush();
        } else {
            batching.driver.wake();
        }
    }

    /// Removes a partition's oldest in-flight batch from the load, and schedules its next one.
    /// `None` if there is no such batch.
    fn on_batch_acknowledged(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        now: Instant,
    ) -> Option<()> {
        let topic = self.topics.get(topic)?;
        let index = *topic.queues.get(partition as usize)?;
        let queue = &mut self.queues[index];
        let (batch, is_contiguous) = queue.acknowledged(offset)?;
        if self.transactional {
            self.uncommitted_queues.insert(index);
        }
        self.ends
            .set_partition(&queue.topic, partition as usize, queue.end);
        metadata::record_wait(&mut self.delayed, &queue.topic, now - batch.queued_at);
        if !is_contiguous {
            self.watch.mark_unverified_ack(topic.watched, now);
            // A record without an offset fails the producer first. An earlier gap is a late report of a retry.
            queue.has_gap &= self.pool.has_failed();
        }
        let broker = &mut self.brokers[queue.broker];
        broker.in_flight[batch.client] -= 1;
        broker.pacing.on_acknowledged(batch.sent_at, now);
        if queue.is_idle() {
            broker.busy -= 1;
            self.busy_queues.remove(&index);
        }
        self.count_load(index, &batch, now);
        self.sent_bytes -= batch.bytes;
        self.stall.acknowledged(batch.sent_at, now);
        self.schedule(index);
        Some(())
    }

    /// Adds an acknowledged batch of the queue `index` to the current sample of the load.
    fn count_load(&self, index: usize, batch: &Batch, now: Instant) {
        let queue = &self.queues[index];
        let request_bytes = self.pool.client(0).batch_bytes.max(1);
        let requests = batch.bytes.div_ceil(request_bytes).min(batch.records) as u32;
        let mut load = self.load.lock();
        load.requests = load.requests.saturating_add(requests);
        load.round_trip = self.watch.fastest_lookup;
        let has_backlog = queue.is_ready(true) && queue.since < batch.sent_at;
        if has_backlog && batch.bytes > self.sent_bytes / 2 {
            load.backlog_requests = load.backlog_requests.saturating_add(requests);
            load.backlog_time += now - batch.sent_at;
        }
    }

    pub(super) fn on_commit(&mut self) {
        for index in std::mem::take(&mut self.uncommitted_queues) {
            let queue = &mut self.queues[index];
            if queue.on_commit() {
                self.ends
                    .set_partition(&queue.topic, queue.partition as usize, queue.end);
            }
        }
    }

    /// Whether the clients hold less than [`MAX_SENT_BYTES`] and none has failed.
    fn can_send_more(&self) -> bool {
        self.sent_bytes < MAX_SENT_BYTES && !self.pool.has_failed()
    }

    /// Sends a broker's ready partitions, oldest first, while its connections have room. Returns
    /// how many are only lingering, which more clients would not speed up.
    fn send_ready_partitions(&mut self, broker: usize, urgency: Urgency, now: Instant) -> u32 {
        while let Some(&index) = self.brokers[broker].ready.front() {
            if self.queues[index].is_ready(false) {
                let due = match urgency {
                    Urgency::Normal => self.due_at(index, now),
                    Urgency::Full | Urgency::Flush => now,
                };
                if due > now {
                    self.wake_at = self.wake_at.min(due);
                    return self.brokers[broker].ready.len() as u32;
                }
                match self
                    .choose_client(index, now)
                    .filter(|_| self.can_send_more())
                {
                    Some(client) => {
                        self.send(index, client);
                        // After a batch of a few large records, the next one can follow at once.
                        continue;
                    }
                    None if self.queues[index].in_flight().is_empty() => break,
                    // Its acknowledgement will schedule it again. Other queues may use another
                    // client.
                    None => {}
                }
            }
            self.brokers[broker].ready.pop_front();
            self.queues[index].is_scheduled = false;
        }
        0
    }

    /// Until when the queue waits for more records.
    fn due_at(&mut self, index: usize, now: Instant) -> Instant {
        let queue = &self.queues[index];
        let broker = &mut self.brokers[queue.broker];
        if broker.keeps_up(now) {
            return now;
        }
        let backlog_linger = self.backlog.linger(broker.busy, now);
        let lingers_until = queue.since + self.policy.linger.max(backlog_linger);
        // Backlogs are already sent in bursts, whose acknowledgements are slow anyway.
        if lingers_until > now || !self.policy.is_paced || self.backlog.is_backlog(now) {
            return lingers_until;
        }
        broker.pacing.due_at(queue.since, broker.busy, now)
    }

    /// The least loaded client that may send the queue's next batch.
    fn choose_client(&self, index: usize, now: Instant) -> Option<usize> {
        let queue = &self.queues[index];
        let broker = &self.brokers[queue.broker];
        let load = &broker.in_flight;
        let max_batches = if broker.keeps_up(now) {
            usize::MAX
        } else {
            self.policy.max_batches_per_connection
        };
        let candidates = match queue.in_flight().front() {
            Some(batch) => batch.client..batch.client + 1,
            None => 0..self.pool.len(),
        };
        candidates
            .filter(|&client| load[client] < max_batches && self.pool.can_send_queue(client, index))
            .min_by_key(|&client| (queue.is_delayed_by(client), load[client]))
    }

    fn send(&mut self, index: usize, client: usize) {
        let queue = &mut self.queues[index];
        self.brokers[queue.broker].in_flight[client] += 1;
        self.sent_bytes += queue.send(client, self.pool.client(client), self.transactional);
    }

    /// Updates the pool's target size from the sampled load, and closes surplus clients.
    fn resize_pool(&mut self, now: Instant) {
        if now - self.sampled_at >= LOAD_SAMPLE_INTERVAL {
            let sample = now - std::mem::replace(&mut self.sampled_at, now);
            let brokers = self.brokers.iter_mut();
            let busiest = brokers
                .map(|broker| std::mem::take(&mut broker.busy_time))
                .max();
            self.pool
                .resize(busiest.unwrap_or_default().div_duration_f64(sample), now);
        }
        if self.pool.shrink(|client| is_idle(&self.brokers, client)) {
            self.forget_clients(self.pool.len());
        }
        if self.pool.len() > 1 {
            self.wake_at = self.wake_at.min(self.sampled_at + 5 * LOAD_SAMPLE_INTERVAL);
        }
    }

    /// Clears each queue's acknowledgement times for the closed clients from index `first` on.
    fn forget_clients(&mut self, first: usize) {
        for queue in &mut self.queues {
            queue.forget_clients(first);
        }
    }

    /// Resolves when [`Dispatcher::dispatch`] may have something to do. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            biased;
            () = self.pool.connected() => {}
            results = self.watch.lookup_results() => self.apply_lookup_results(results),
            () = self.acks.changed.notified() => {}
            () = sleep_until(self.wake_at) => {}
        }
    }

    /// The current error of a client in use, and its age. Idle extra clients are ignored, because
    /// only a delivery clears an error.
    pub(super) fn trouble(&self) -> Option<(CodedMessage, Duration)> {
        let in_use = |&client: &usize| client == 0 || !is_idle(&self.brokers, client);
        let mut clients = (0..self.pool.len()).filter(in_use);
        clients.find_map(|client| self.pool.client(client).retried_error())
    }

    /// Keeps sending while `work` is awaited.
    pub(super) async fn keep_sending_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = async {
                    self.dispatch(Urgency::Full);
                    self.changed().await;
                } => {}
            }
        }
    }
}
