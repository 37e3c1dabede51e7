//! Produces records to Kafka in order, and tracks the prefix that Kafka has acknowledged.
//!
//! This module owns the producer and its librdkafka properties, the acknowledgement tracker and
//! topic creation. It knows nothing of slots or tables.
//!
//! Call [`Producer::open`], then [`Producer::prepare`] once per topic, [`Producer::enqueue`] while
//! there is room, [`Producer::seal`] at the end of each batch, and [`Producer::progressed`]
//! whenever there is nothing else to do. With transactions, call [`Producer::fence`] first, and
//! pass offsets to [`Producer::commit`] instead of [`Producer::seal`]. After its first failure a
//! producer is unusable: the caller drops it and restarts from the stored offset.
//!
//! - The producer is idempotent, with `acks=all` and no delivery timeout. The offsets topic reveals whether a
//!   commit with a lost response succeeded.
//! - Nothing overtakes a rejected record. Gapless mode stops the producer, and `queue` has the other rules.
//!   The `batching` transport applies the same rules itself.
//! - Only an error that the record itself causes is poison. After a broker rejection, the next attempt stops
//!   right before that event and stores its offset there. The first event of an attempt is acknowledged before
//!   any other is sent, so a later start repeats nothing.
//!
//! `topics` prepares a record's topic, `dispatcher` queues the record and chooses its `client`, and `ack` counts
//! the acknowledgements. `transaction` adds exactly-once delivery.

mod ack;
mod batch_size;
mod batching;
mod client;
mod dispatcher;
mod ledger;
mod load;
mod topics;
mod transaction;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::time::Instant;

pub(crate) use ack::InFlight;
use ack::Tracker;
pub(crate) use batch_size::BatchSize;
use batch_size::Suspects;
#[cfg(feature = "fuzzing")]
pub(crate) use batching::check_responses;
use client::Client;
use client::choice::TransportChoice;
pub(crate) use client::choice::{probe_auto_transport, probe_transport, probe_transport_at_start};
pub(crate) use client::transport::validate_transport;
use dispatcher::queued::Tracking;
use dispatcher::{Dispatcher, Urgency};
pub(crate) use ledger::TopicProbe;
pub(crate) use load::{LOAD_SAMPLES, LoadMeter, LoadSample, librdkafka_limit};
use topics::Topics;
pub(crate) use topics::creation_group;
pub(crate) use topics::limits::RecordLimits;
pub(crate) use topics::preparing::Lateness;
use transaction::window::Window;
use transaction::{CommitError, Transactions};
pub(crate) use transaction::{Committed, PositionRecord};

use crate::common::error::Failure;
use crate::common::log::{LogCode, OngoingError};
use crate::common::lsn::ResumePoint;
use crate::common::record::{Now, Origin, Record};
use crate::config::{Delivery, KafkaProperties, SourceConnector, Worker};
use crate::kafka::{Fallback, Role, Settings};

/// Proof that Kafka has acknowledged every record up to a resume point. Only this module creates
/// one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Delivered(ResumePoint);

impl Delivered {
    /// The position up to which everything is acknowledged.
    pub(crate) fn resume_point(&self) -> ResumePoint {
        self.0
    }
}

/// The configuration of a [`Producer`].
#[derive(Debug, Clone)]
pub(crate) struct ProducerOptions {
    /// Producer properties, topic creation, in-flight limits and the exactly-once settings.
    pub(crate) delivery: Delivery,
    /// Java client properties for creating topics.
    pub(crate) admin: KafkaProperties,
    /// `client.id`, unless the properties give one.
    pub(crate) client_id: String,
    /// The limits that earlier producers have learned. Reuse it for the next producer.
    pub(crate) batch_size: BatchSize,
}

pub(crate) fn producer_options(
    worker: &Worker,
    connector: &SourceConnector,
    batch_size: BatchSize,
) -> ProducerOptions {
    let mut delivery = connector.delivery.clone();
    // A truncate has no key, and any table's topic can get one.
    if connector.publishes_truncates()
        && let Some(creation) = &mut delivery.topic_creation
    {
        for group in &mut creation.groups {
            group.leave_out_compaction();
        }
    }
    ProducerOptions {
        delivery,
        admin: worker.client.clone(),
        batch_size,
        client_id: format!("connector-producer-{}-0", connector.name),
    }
}

/// The progress that [`Producer::progressed`] reports.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Moved {
    /// No position has advanced, but there may be room for more records.
    Room,
    /// Kafka has acknowledged everything up to a position.
    Delivered(Delivered),
    /// Kafka has committed a transaction with its offset record.
    Committed(Committed),
}

/// Possible duplicates and reorderings that a failed producer has detected.
#[derive(Debug, Default)]
pub(crate) struct Anomalies {
    /// The number of records that were acknowledged without an offset, by topic.
    pub(crate) unconfirmed: BTreeMap<String, u64>,
    /// Topics in which a record may have overtaken an earlier one.
    pub(crate) reordered: BTreeSet<String>,
}

/// How long a failed producer waits for outstanding delivery reports, to find the first cause.
const LAST_REPORTS_TIMEOUT: Duration = Duration::from_millis(500);

/// A Kafka producer that tracks its unacknowledged records and its open transaction.
pub(crate) struct Producer {
    /// The pool's first client, for metadata and transactions.
    client: Arc<Client>,
    dispatcher: Dispatcher,
    tracker: Tracker,
    topics: Topics,
    transactions: Option<Transactions>,
    /// An additional in-flight limit, set once records have expired while waiting.
    window: Option<Window>,
    learned: BatchSize,
    suspects: Suspects,
    /// An acknowledged position that waits for [`Producer::check_delayed_records`].
    acknowledged: Option<ResumePoint>,
    /// The client's own limit on one record.
    record_limit: usize,
}

impl Producer {
    /// Creates the producer. It connects in the background; [`Producer::prepare`] reports
    /// connection errors. `transport=auto` means librdkafka here, because a fallback needs a caller
    /// that starts again.
    ///
    /// # Errors
    /// `Config`, naming the invalid property.
    pub(crate) fn open(options: &ProducerOptions) -> Result<Self, Failure> {
        let settings = client_settings(options)?;
        let transport = settings.transport().name();
        let producer = Self::start(options, settings)?;
        tracing::info!(transport, "started the Kafka producer");
        Ok(producer)
    }

    /// As [`Producer::open`], for a caller that starts again if [`Fallback::take_restart`] is true.
    pub(crate) fn open_with_fallback(
        options: &ProducerOptions,
        fallback: &Fallback,
    ) -> Result<(Self, TransportChoice), Failure> {
        let mut settings = client_settings(options)?;
        let choice = TransportChoice::apply(&mut settings, &options.delivery, fallback);
        let producer = Self::start(options, settings)?;
        tracing::info!(
            transport = choice.kind.name(),
            reason = choice.reason,
            "started the Kafka producer"
        );
        Ok((producer, choice))
    }

    fn start(options: &ProducerOptions, settings: Settings) -> Result<Self, Failure> {
        let record_limit = settings.number("message.max.bytes");
        let tracker = Tracker::new(options.delivery.limits);
        let topics = Topics::new(
            options.delivery.topic_creation.clone(),
            options.admin.clone(),
            &settings,
        );
        let max_clients = options.delivery.producer.get("pool.max.clients");
        let max_clients = max_clients.and_then(|count| count.parse().ok());
        let dispatcher = Dispatcher::start(
            settings,
            max_clients.unwrap_or(dispatcher::pool::DEFAULT_CLIENTS),
            tracker.acks().clone(),
            options.batch_size.clone(),
        )?;
        let learned = &options.batch_size;
        Ok(Self {
            client: Arc::clone(dispatcher.pool.client(0)),
            dispatcher,
            tracker,
            topics,
            transactions: options
                .delivery
                .exactly_once
                .as_ref()
                .map(|exactly_once| Transactions::new(exactly_once, learned)),
            window: learned
                .longest_wait()
                .map(|limit| Window::new(limit, BatchSize::default())),
            learned: learned.clone(),
            suspects: learned.suspects(),
            acknowledged: None,
            record_limit: record_limit.unwrap_or(usize::MAX),
        })
    }

    pub(crate) fn end_offsets(&self) -> crate::kafka::WrittenEnds {
        self.dispatcher.ends.clone()
    }

    pub(crate) fn load_meter(&self) -> LoadMeter {
        Arc::clone(&self.dispatcher.load)
    }

    /// Whether another record may be enqueued.
    pub(crate) fn has_room(&self) -> bool {
        let fits = |window: &Window| self.tracker.outstanding().1 < window.bytes();
        let open = |transactions: &Transactions| {
            !transactions.is_committing()
                && !transactions.must_split()
                && fits(&transactions.window)
        };
        self.tracker.has_room()
            && self.window.as_ref().is_none_or(fits)
            && self.transactions.as_ref().is_none_or(open)
    }

    /// Whether old records are arriving fast, so that throughput matters more than latency.
    pub(crate) fn is_backlog(&self) -> bool {
        self.dispatcher.backlog.is_backlog(Instant::now())
    }

    /// How long the reader should sleep between two reads, so that frequent commits share requests.
    pub(crate) fn tick(&self) -> Option<Duration> {
        self.dispatcher.tick_interval(Instant::now())
    }

    pub(crate) fn set_tick_suspended(&mut self, is_suspended: bool) {
        self.dispatcher.tick.is_suspended = is_suspended;
    }

    /// Leaves no room until Kafka has acknowledged the records that are enqueued.
    pub(crate) fn pause_until_acknowledged(&mut self) {
        self.tracker.set_barrier();
    }

    /// Queues a record after all earlier ones of its partition. [`Producer::seal`] and
    /// [`Producer::progressed`] send it. Never blocks.
    ///
    /// # Errors
    /// `Poison` if the record itself cannot be sent; the producer remains usable. `Internal` if the
    /// topic was not prepared. After any other class the producer is unusable.
    pub(crate) fn enqueue(&mut self, record: &Record<'_>, origin: Origin) -> Result<(), Failure> {
        self.enqueue_at(record, origin, Now::read())
    }

    /// [`Producer::enqueue`] with the caller's reading of the clock.
    pub(crate) fn enqueue_at(
        &mut self,
        record: &Record<'_>,
        origin: Origin,
        now: Now,
    ) -> Result<(), Failure> {
        #[cfg(feature = "sabotage")]
        if let Some(records) = crate::common::sabotage::instead_of(record, origin) {
            return records
                .iter()
                .try_for_each(|(record, origin)| self.validate_and_queue(record, *origin, now));
        }
        self.validate_and_queue(record, origin, now)
    }

    fn validate_and_queue(
        &mut self,
        record: &Record<'_>,
        origin: Origin,
        now: Now,
    ) -> Result<(), Failure> {
        self.validate(record, origin)?;
        if let Some(transactions) = &mut self.transactions {
            transactions.begin(&self.client)?;
        }
        let opaque = self.tracker.assign_opaque(origin);
        self.client.begin_span(record, origin, opaque);
        let size = record.size();
        let tracking = Tracking {
            queued_at: now.instant(),
            size,
            opaque,
            alone: self.suspects.take(record),
        };
        let queued = self.dispatcher.push(record, tracking);
        queued.ok_or_else(|| Failure::internal("enqueue a record for an unknown partition"))?;
        self.dispatcher.backlog.count(origin.committed_us);
        self.dispatcher
            .tick
            .count(origin.committed_us, now.instant());
        self.tracker.count_enqueued(size);
        if let Some(transactions) = &mut self.transactions {
            transactions.count_enqueued();
        }
        Ok(())
    }

    /// Updates the in-flight windows and runs the dispatcher with the current urgency.
    fn dispatch(&mut self) {
        let of_transactions = self.transactions.as_mut().map(|it| &mut it.window);
        for window in self.window.iter_mut().chain(of_transactions) {
            window.update(self.tracker.acknowledged_bytes());
        }
        let urgency = if self.is_committing() {
            Urgency::Flush
        } else if self.has_room() {
            Urgency::Normal
        } else {
            Urgency::Full
        };
        self.dispatcher.dispatch(urgency);
    }

    /// Closes the current batch. `end` is the position reached once this batch and all earlier ones
    /// are acknowledged; `None` if the batch ends inside a Postgres transaction. Sealing an empty
    /// batch reports an idle position. With transactions, only [`Producer::commit`] delivers a
    /// position.
    pub(crate) fn seal(&mut self, end: Option<ResumePoint>) {
        #[cfg(feature = "sabotage")]
        if let Some((record, origin)) = crate::common::sabotage::held() {
            let _late = self.validate_and_queue(&record, origin, Now::read());
        }
        self.tracker
            .seal(end.filter(|_| self.transactions.is_none()));
        self.dispatch();
    }

    /// Waits for an acknowledgement or the result of a commit. Cancel-safe. While brokers are
    /// unavailable it keeps waiting, and [`Producer::trouble`] has the reason.
    ///
    /// # Errors
    /// The first rejected record, once every earlier position has been returned; a client failure;
    /// or a commit that failed or has an unknown outcome. The producer is then unusable.
    pub(crate) async fn progressed(&mut self) -> Result<Moved, Failure> {
        self.dispatch();
        while self.is_committing() && !self.is_ready_to_commit() && !self.client.has_failed() {
            // If the ring was full, the offset record's batch stayed open, and an open batch never
            // completes.
            self.tracker.advance();
            self.tracker.seal(None);
            self.dispatcher.changed().await;
            self.dispatch();
        }
        if self.is_committing() && self.is_ready_to_commit() {
            self.check_delayed_records().await?;
        }
        if let Some(transactions) = &mut self.transactions
            && transactions.is_committing()
        {
            return match transactions.wait_for_commit(&self.client).await {
                Ok(committed) => {
                    self.tracker.advance();
                    self.dispatcher.on_commit();
                    Ok(Moved::Committed(committed))
                }
                Err(CommitError::Rejected(failure) | CommitError::Unknown(failure)) => Err(failure),
                Err(CommitError::Undelivered) => Err(self.purge_and_diagnose().await),
            };
        }
        let failed = self.dispatcher.pool.has_failed();
        if let Some(delivered) = self.take_delivered().await? {
            return Ok(Moved::Delivered(delivered));
        }
        if failed {
            return Err(self.purge_and_diagnose().await);
        }
        self.dispatcher.changed().await;
        let delivered = self.take_delivered().await?;
        Ok(delivered.map_or(Moved::Room, Moved::Delivered))
    }

    /// The newest acknowledged resume point, if it has advanced. Fails if its records may have
    /// expired while waiting.
    async fn take_delivered(&mut self) -> Result<Option<Delivered>, Failure> {
        self.acknowledged = self.tracker.advance().or(self.acknowledged);
        if self.acknowledged.is_some() {
            self.check_delayed_records().await?;
        }
        Ok(self.acknowledged.take().map(Delivered))
    }

    /// Whether all records are acknowledged, and none may have gone to a recreated topic.
    fn is_ready_to_commit(&self) -> bool {
        self.in_flight().records == 0 && self.dispatcher.is_verified()
    }

    /// The used fraction of the in-flight limits, from 0 to 1.
    pub(crate) fn fill_ratio(&self) -> f64 {
        self.tracker.fill_ratio()
    }

    /// Purges the clients and returns the root cause of the failure. Waits briefly for outstanding
    /// delivery reports, because a rejected record can be reported before or after the others of
    /// its batch.
    async fn purge_and_diagnose(&mut self) -> Failure {
        let pool = &self.dispatcher.pool;
        pool.purge();
        let deadline = Instant::now() + LAST_REPORTS_TIMEOUT;
        while pool.clients().any(|client| client.pending_reports() > 0) && Instant::now() < deadline
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        if let Some(failure) = self.dispatcher.failure.take() {
            return failure;
        }
        let client = pool.first_failed();
        if let Some(topic) = client.topic_of_invalid_timestamp()
            && self.dispatcher.delayed.contains_key(topic.as_str())
        {
            return topics::preparing::expired_failure(&topic);
        }
        let cause = if client.has_causal_rejection() {
            None
        } else {
            self.transaction_failure(Code::State)
        };
        cause.unwrap_or_else(|| client.failure())
    }

    /// The topics in which a recreation may have reordered records. A healthy producer can have some, from its
    /// predecessor.
    pub(crate) fn take_recreated_topics(&mut self) -> BTreeSet<String> {
        let topics = std::mem::take(&mut self.dispatcher.recreated_in_flight);
        match self.transactions {
            // Their transaction is aborted.
            Some(_) => BTreeSet::new(),
            None => topics.into_iter().collect(),
        }
    }

    /// The anomalies since the last call.
    pub(crate) fn take_anomalies(&mut self) -> Anomalies {
        let mut anomalies = Anomalies::default();
        let mut doubtful = BTreeSet::new();
        for client in self.dispatcher.pool.clients() {
            doubtful.extend(client.take_anomalies(&mut anomalies));
        }
        for topic in &doubtful {
            self.dispatcher.check_order(topic);
        }
        anomalies.reordered.extend(self.take_recreated_topics());
        if self.transactions.is_some() {
            // The abort hides the reordered records from consumers.
            anomalies.reordered.clear();
        }
        anomalies
    }

    /// Whether every record is acknowledged, and [`Producer::progressed`] has returned every
    /// position.
    pub(crate) fn is_idle(&self) -> bool {
        self.tracker.is_idle() && self.acknowledged.is_none()
    }

    /// How many records Kafka has acknowledged so far, counted in whole batches.
    pub(crate) fn acknowledged_records(&self) -> u64 {
        self.tracker.acknowledged_records()
    }

    /// How many batches hold the records that were enqueued so far.
    pub(crate) fn enqueued_batches(&self) -> u64 {
        self.tracker.enqueued_batches()
    }

    /// How many batches, from the first and without a gap, Kafka has acknowledged.
    pub(crate) fn acknowledged_batches(&self) -> u64 {
        self.tracker.acknowledged_batches()
    }

    /// The records that are enqueued and not yet acknowledged.
    pub(crate) fn in_flight(&self) -> InFlight {
        self.tracker.in_flight()
    }

    /// The error that the client is retrying, and for how long; `None` if a delivery has succeeded
    /// since.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.retried_error().map(|error| error.to_string())
    }

    /// As [`Producer::trouble`], with the error's log code.
    pub(crate) fn retried_error(&self) -> Option<OngoingError> {
        if let Some(text) = self.dispatcher.diagnosis.message() {
            return Some(OngoingError::new(LogCode::KafkaRequestTooLarge, text));
        }
        let (message, age) = self.dispatcher.trouble()?;
        Some(OngoingError {
            message,
            age: Some(age),
        })
    }

    /// Fails the producer, for an error that only a new client may overcome.
    /// [`Producer::progressed`] then returns the error.
    pub(crate) fn fail(&self) {
        self.client.fail();
    }

    /// Fails the producer, and drops the records that have not been written to a broker's connection.
    /// [`Producer::progressed`] still returns the positions that are already acknowledged.
    pub(crate) fn discard(&mut self) {
        self.dispatcher.fail(
            Failure::retriable(
                "discarded the unsent records, because another process may have taken the slot",
            )
            .coded(LogCode::SlotInUse),
        );
    }
}

/// The librdkafka properties of the producer's clients. Logs those that differ from Java's.
fn client_settings(options: &ProducerOptions) -> Result<Settings, Failure> {
    translate_settings(options).inspect(Settings::log_notices)
}

fn translate_settings(options: &ProducerOptions) -> Result<Settings, Failure> {
    let mut settings = Settings::translate(
        &options.delivery.producer,
        Role::Producer,
        &options.client_id,
    )?;
    client::apply_settings(
        &mut settings,
        options.delivery.topic_creation.is_some(),
        &options.batch_size,
    );
    if let Some(options) = &options.delivery.exactly_once {
        transaction::apply_settings(&mut settings, options);
    }
    Ok(settings)
}

/// The version and built-in features (codecs, TLS, SASL mechanisms) of librdkafka, for `--version`.
pub(crate) fn client_build() -> String {
    let (_, version) = rdkafka::util::get_rdkafka_version();
    let features = rdkafka::ClientConfig::new()
        .create_native_config()
        .and_then(|config| config.get("builtin.features"))
        .unwrap_or_default();
    format!("librdkafka {version} ({features})")
}

#[cfg(test)]
mod tests;
