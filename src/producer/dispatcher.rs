//! Which partition is sent next, and by which client.
//!
//! Records wait here until librdkafka can send them. Inside librdkafka they would be tied to one client,
//! their partitions would be served in no fair order, and its broker thread would busy-poll.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::producer::Producer as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::ack::Acks;
use super::backlog::BacklogDetector;
use super::batch_size::BatchSize;
use super::client::Client;
use super::disconnects::DisconnectDiagnosis;
use super::partitioner::Partitioner;
use super::pool::{MAX_CLIENTS, Pool};
use super::queue::PartitionQueue;
use super::queued::QueuedRecord;
use crate::error::Failure;
use crate::kafka::{Leaders, Settings, detached, leaders_of};
use crate::record::Record;

/// librdkafka's share of `linger.ms`: the time to hand over a batch before its first request is built.
/// The rest is spent here, where a waiting partition does not occupy a connection.
const HANDOVER: Duration = Duration::from_millis(1);

/// Bytes in the clients at which no further batch is sent. librdkafka keeps two copies of them.
const SENT_BYTES: usize = 6 << 20;

/// The load is averaged over at least this long to size the pool.
const SAMPLE: Duration = Duration::from_millis(200);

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
    /// Index of each partition's queue. Longer than `partitions` after the topic was recreated smaller.
    queues: Vec<usize>,
    partitions: usize,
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
    /// `busy` at the last dispatch without the lingering ones, and its integral over the current sample.
    was_busy: u32,
    busy_time: Duration,
}

fn is_idle(brokers: &[Broker], client: usize) -> bool {
    brokers.iter().all(|broker| broker.in_flight[client] == 0)
}

pub(super) struct Dispatcher {
    pub(super) pool: Pool,
    pub(super) diagnosis: DisconnectDiagnosis,
    pub(super) backlog: BacklogDetector,
    acks: Arc<Acks>,
    partitioner: Partitioner,
    topics: BTreeMap<Arc<str>, Topic>,
    queues: Vec<PartitionQueue>,
    brokers: Vec<Broker>,
    transactional: bool,
    /// Batches per connection.
    window: usize,
    linger: Duration,
    sent_bytes: usize,
    dispatched_at: Instant,
    sampled_at: Instant,
    /// When a dispatch is due without any event.
    wake_at: Instant,
    refresh_interval: Duration,
    refresh_at: Instant,
    refreshing: Option<oneshot::Receiver<Leaders>>,
}

impl Dispatcher {
    pub(super) fn start(
        mut settings: Settings,
        max_clients: usize,
        acks: Arc<Acks>,
        batch_size: BatchSize,
    ) -> Result<Self, Failure> {
        let linger = Duration::from_millis(settings.number("linger.ms").unwrap_or(0));
        if linger > HANDOVER {
            settings.force("linger.ms", &HANDOVER.as_millis().to_string());
        }
        let refresh_ms = settings.number("topic.metadata.refresh.interval.ms");
        let refresh_interval =
            Duration::from_millis(refresh_ms.filter(|ms| *ms > 0).unwrap_or(300_000));
        let transactional = settings.get("transactional.id").is_some();
        let client = Arc::new(Client::start(&settings, Arc::clone(&acks), batch_size)?);
        let (window, max_clients) = match transactional {
            // All partitions at once, so that they share one AddPartitionsToTxn request.
            true => (usize::MAX, 1),
            // One more than can be in flight is being handed over.
            false => (
                settings.number("max.in.flight").unwrap_or(1) + 1,
                max_clients,
            ),
        };
        let now = Instant::now();
        Ok(Self {
            partitioner: Partitioner::new(&settings),
            pool: Pool::new(client, settings, max_clients),
            diagnosis: DisconnectDiagnosis::default(),
            backlog: BacklogDetector::new(),
            acks,
            topics: BTreeMap::new(),
            queues: Vec::new(),
            brokers: Vec::new(),
            transactional,
            window,
            linger: linger.saturating_sub(HANDOVER),
            sent_bytes: 0,
            dispatched_at: now,
            sampled_at: now,
            wake_at: now,
            refresh_interval,
            refresh_at: now + refresh_interval,
            refreshing: None,
        })
    }

    /// Adds a topic or updates its partitions.
    pub(super) fn set_leaders(&mut self, name: &str, leaders: &[i32]) {
        let name: Arc<str> = name.into();
        let topic = self
            .topics
            .entry(Arc::clone(&name))
            .or_insert_with(|| Topic {
                partitioner: self.partitioner.clone(),
                queues: Vec::new(),
                partitions: 0,
            });
        topic.partitions = leaders.len();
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
                self.queues[queue].leader = leader;
            } else {
                topic.queues.push(self.queues.len());
                let queue = PartitionQueue::new(Arc::clone(&name), partition as i32, leader);
                self.queues.push(queue);
            }
        }
    }

    /// Queues the copy of `record`. `None`: its topic or partition is unknown.
    pub(super) fn push(&mut self, record: &Record<'_>, copy: QueuedRecord) -> Option<()> {
        let topic = self.topics.get_mut(record.topic.as_ref())?;
        let partition = topic.partitioner.partition(record, topic.partitions);
        let index = *topic.queues.get(partition)?;
        let queue = &mut self.queues[index];
        if queue.is_idle() {
            queue.broker = queue.leader;
            self.brokers[queue.broker].busy += 1;
        }
        queue.push(copy);
        self.schedule(index);
        Some(())
    }

    fn schedule(&mut self, index: usize) {
        let queue = &mut self.queues[index];
        if !queue.is_scheduled && queue.is_ready(false) {
            queue.is_scheduled = true;
            let (since, ready) = (queue.since, &mut self.brokers[queue.broker].ready);
            let older = ready.partition_point(|&other| self.queues[other].since <= since);
            ready.insert(older, index);
        }
    }

    /// Takes the acknowledgements and sends what can be sent. Never blocks.
    pub(super) fn dispatch(&mut self, urgency: Urgency) {
        let now = Instant::now();
        let acknowledged = self.acks.take_batches();
        for (topic, partition) in &acknowledged {
            self.acknowledged(topic, *partition);
        }
        self.refresh_if_due(now);
        self.wake_at = self.refresh_at;
        if self.pool.has_failed() {
            return;
        }
        if urgency == Urgency::Flush {
            for index in 0..self.queues.len() {
                while self.queues[index].is_ready(true) && self.has_budget() {
                    self.send(index, 0);
                }
            }
        }
        let elapsed = now - std::mem::replace(&mut self.dispatched_at, now);
        for index in 0..self.brokers.len() {
            let linger = match urgency {
                Urgency::Normal => self
                    .linger
                    .max(self.backlog.linger(self.brokers[index].busy, now)),
                Urgency::Full | Urgency::Flush => Duration::ZERO,
            };
            let lingering = self.serve(index, linger, now);
            let broker = &mut self.brokers[index];
            broker.busy_time += elapsed * broker.was_busy;
            broker.was_busy = broker.busy.saturating_sub(lingering);
        }
        self.size_pool(now);
        // More connections do not help while no broker responds.
        if !acknowledged.is_empty() {
            let topics = || self.topics.keys().cloned().collect();
            self.pool.grow(self.queues.len(), topics);
        }
        self.diagnosis.update(&self.pool, &self.queues, &self.acks);
    }

    fn acknowledged(&mut self, topic: &str, partition: i32) -> Option<()> {
        let index = *self.topics.get(topic)?.queues.get(partition as usize)?;
        let queue = &mut self.queues[index];
        let batch = queue.acknowledged()?;
        let broker = &mut self.brokers[queue.broker];
        broker.in_flight[batch.client] -= 1;
        broker.busy -= u32::from(queue.is_idle());
        self.sent_bytes -= batch.bytes;
        self.schedule(index);
        Some(())
    }

    fn has_budget(&self) -> bool {
        self.sent_bytes < SENT_BYTES && !self.pool.has_failed()
    }

    /// Sends a broker's ready partitions, oldest first, while its connections have room. Returns how
    /// many only linger, for which more clients are of no use.
    fn serve(&mut self, broker: usize, linger: Duration, now: Instant) -> u32 {
        while let Some(&index) = self.brokers[broker].ready.front() {
            let queue = &self.queues[index];
            if queue.is_ready(false) {
                if queue.since + linger > now {
                    self.wake_at = self.wake_at.min(queue.since + linger);
                    return self.brokers[broker].ready.len() as u32;
                }
                match self.choose_client(index).filter(|_| self.has_budget()) {
                    Some(client) => self.send(index, client),
                    None if queue.in_flight().is_empty() => break,
                    // Its acknowledgement schedules it again; others may use another client.
                    None => {}
                }
            }
            self.brokers[broker].ready.pop_front();
            self.queues[index].is_scheduled = false;
        }
        0
    }

    /// The least loaded client that may send the queue's next batch.
    fn choose_client(&self, index: usize) -> Option<usize> {
        let queue = &self.queues[index];
        let load = &self.brokers[queue.broker].in_flight;
        let candidates = match queue.in_flight().front() {
            Some(batch) => batch.client..batch.client + 1,
            None => 0..self.pool.len(),
        };
        candidates
            .filter(|&client| load[client] < self.window && self.pool.serves(client, index))
            .min_by_key(|&client| (queue.is_delayed_by(client), load[client]))
    }

    fn send(&mut self, index: usize, client: usize) {
        let queue = &mut self.queues[index];
        self.brokers[queue.broker].in_flight[client] += 1;
        self.sent_bytes += queue.send(client, self.pool.client(client), self.transactional);
    }

    fn size_pool(&mut self, now: Instant) {
        if now - self.sampled_at >= SAMPLE {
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
            self.wake_at = self.wake_at.min(self.sampled_at + 5 * SAMPLE);
        }
    }

    fn forget_clients(&mut self, first: usize) {
        for queue in &mut self.queues {
            queue.forget_clients(first);
        }
    }

    /// Looks for new partitions and leaders every `metadata.max.age.ms`.
    fn refresh_if_due(&mut self, now: Instant) {
        if now < self.refresh_at {
            return;
        }
        self.refresh_at = now + self.refresh_interval;
        // Brokers expire the producer ids of quiet partitions.
        self.forget_clients(0);
        if self.refreshing.is_none() && !self.topics.is_empty() {
            let client = Arc::clone(self.pool.client(0).client());
            let topics: Vec<_> = self.topics.keys().cloned().collect();
            let lookup = move || leaders_of(client.client(), &topics).unwrap_or_default();
            self.refreshing = Some(detached(lookup));
        }
    }

    /// Resolves when [`Dispatcher::dispatch`] may have something to do. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        let refreshed = async {
            match &mut self.refreshing {
                Some(leaders) => leaders.await.unwrap_or_default(),
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.pool.connected() => {}
            topics = refreshed => {
                self.refreshing = None;
                for (topic, leaders) in topics {
                    self.set_leaders(&topic, &leaders);
                }
            }
            () = self.acks.changed.notified() => {}
            () = sleep_until(self.wake_at) => {}
        }
    }

    /// A client's current error and its age. Only a delivery clears it, so idle extra clients do not count.
    pub(super) fn trouble(&self) -> Option<(String, Duration)> {
        let in_use = |&client: &usize| client == 0 || !is_idle(&self.brokers, client);
        let mut clients = (0..self.pool.len()).filter(in_use);
        clients.find_map(|client| self.pool.client(client).trouble().current())
    }

    /// Keeps sending while `work` is awaited.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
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
