//! Records into Kafka, in order; and the prefix that Kafka has acknowledged.
//!
//! Owns: the producer and every librdkafka key, the acknowledgement tracker, topic creation.
//! Never: a slot, a table.
//!
//! The life of a producer: [`Producer::open`], then for each topic once [`Producer::prepare`], then
//! [`Producer::enqueue`] while there is room, [`Producer::seal`] at the end of each burst, and
//! [`Producer::progressed`] whenever nothing else is to be done. With transactions [`Producer::fence`] comes
//! first, and positions travel with [`Producer::commit`] instead of [`Producer::seal`]. After the first failure it is finished:
//! the caller drops it and begins again from the stored position.

mod ack;
mod backlog;
mod batch_size;
mod client;
mod committing;
mod disconnects;
mod dispatcher;
mod partitioner;
mod pool;
mod preparing;
mod queue;
mod queued;
mod refusal;
mod reports;
mod rules;
mod sizing;
mod spans;
mod topics;
mod transaction;

use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer as _;
use tokio::time::Instant;

pub use ack::InFlight;
use ack::Tracker;
pub use batch_size::BatchSize;
use batch_size::Suspects;
use client::Client;
use dispatcher::{Dispatcher, Urgency};
pub(crate) use partitioner::murmur2;
use rules::Rules;
use topics::Topics;
pub use transaction::{Committed, PositionRecord};
use transaction::{Failed, Transactions};

use crate::config::{Delivery, KafkaProperties};
use crate::error::Failure;
use crate::kafka::{self, Role, Settings};
use crate::lsn::ResumePoint;
use crate::record::{Origin, Record};

/// Proof that Kafka acknowledged every record up to a resume point. Only this module makes one.
#[derive(Debug, PartialEq, Eq)]
pub struct Delivered(ResumePoint);

impl Delivered {
    /// The position up to which everything is acknowledged.
    pub fn resume_point(&self) -> ResumePoint {
        self.0
    }
}

/// What a producer needs to know.
#[derive(Debug, Clone)]
pub struct ProducerOptions {
    /// The producer, its topics and bounds, and whether it produces in transactions.
    pub delivery: Delivery,
    /// Java client properties for creating topics.
    pub admin: KafkaProperties,
    /// `client.id`, unless the properties give one.
    pub client_id: String,
    /// What producers opened with these options have learned; keep the options from one to the next.
    pub batch_size: BatchSize,
}

/// What has moved since the last look.
#[derive(Debug, PartialEq, Eq)]
pub enum Moved {
    /// There is room again, at most.
    Room,
    /// Kafka has acknowledged everything up to a position.
    Delivered(Delivered),
    /// Kafka has committed everything up to a position, and the position.
    Committed(Committed),
}

/// How long a failed producer waits for the reports that say what failed first.
const LAST_REPORTS: Duration = Duration::from_millis(500);

/// One producer and what it owes.
pub struct Producer {
    /// The pool's first client, for metadata and transactions.
    client: Arc<Client>,
    dispatcher: Dispatcher,
    tracker: Tracker,
    topics: Topics,
    transactions: Option<Transactions>,
    suspects: Suspects,
    /// The client's own limit on one record.
    record_limit: usize,
}

impl Producer {
    /// Creates the producer. It connects in the background; [`Producer::prepare`] and [`Producer::probe`]
    /// say whether that went well.
    ///
    /// # Errors
    /// `Config` when a property cannot be used, naming it.
    pub fn open(options: &ProducerOptions) -> Result<Self, Failure> {
        let mut settings = Settings::translate(
            &options.delivery.producer,
            Role::Producer,
            &options.client_id,
        )?;
        client::complete(
            &mut settings,
            options.delivery.topic_creation.is_some(),
            &options.batch_size,
        );
        if let Some(options) = &options.delivery.exactly_once {
            transaction::complete(&mut settings, options);
        }
        settings.log_notices();
        let record_limit = settings.number("message.max.bytes");
        let tracker = Tracker::new(options.delivery.limits);
        let topics = Topics::new(
            options.delivery.topic_creation.clone(),
            options.admin.clone(),
            options.client_id.clone(),
            Rules::new(&settings),
        );
        let max_clients = options.delivery.producer.get("pool.max.clients");
        let max_clients = max_clients.and_then(|count| count.parse().ok());
        let dispatcher = Dispatcher::start(
            settings,
            max_clients.unwrap_or(pool::DEFAULT_CLIENTS),
            tracker.acks().clone(),
            options.batch_size.clone(),
        )?;
        Ok(Self {
            client: Arc::clone(dispatcher.pool.client(0)),
            dispatcher,
            tracker,
            topics,
            transactions: options
                .delivery
                .exactly_once
                .as_ref()
                .map(Transactions::new),
            suspects: options.batch_size.suspects(),
            record_limit: record_limit.unwrap_or(usize::MAX),
        })
    }

    /// Whether another record may be enqueued.
    pub fn has_room(&self) -> bool {
        let open =
            |transactions: &Transactions| !transactions.is_committing() && !transactions.is_cut();
        self.tracker.has_room() && self.transactions.as_ref().is_none_or(open)
    }

    /// Always true: the producer itself holds a record back until its partition can take it.
    pub fn admits(&mut self, _record: &Record<'_>) -> bool {
        true
    }

    /// Queues a record behind all earlier ones of its partition. [`Producer::seal`] and
    /// [`Producer::progressed`] send it. Never blocks.
    ///
    /// # Errors
    /// `Poison` when the record itself cannot be sent; the producer goes on without it. `Internal` when
    /// the topic was not prepared. Any other class: the producer is finished.
    pub fn enqueue(&mut self, record: &Record<'_>, origin: Origin) -> Result<(), Failure> {
        #[cfg(feature = "sabotage")]
        if let Some(records) = crate::sabotage::instead_of(record, origin) {
            return records
                .iter()
                .try_for_each(|(record, origin)| self.hand_over(record, *origin));
        }
        self.hand_over(record, origin)
    }

    fn hand_over(&mut self, record: &Record<'_>, origin: Origin) -> Result<(), Failure> {
        self.judge(record, origin)?;
        if let Some(transactions) = &mut self.transactions {
            transactions.begin(&self.client)?;
        }
        let mut copy = self.client.copy(record, origin, self.tracker.mark(origin));
        copy.alone = self.suspects.take(record);
        let size = copy.size;
        let queued = self.dispatcher.push(record, copy);
        queued.ok_or_else(|| Failure::internal("enqueue a record for an unknown partition"))?;
        self.dispatcher.backlog.count(origin.committed_us);
        self.tracker.entered(size);
        if let Some(transactions) = &mut self.transactions {
            transactions.entered();
        }
        Ok(())
    }

    fn dispatch(&mut self) {
        self.dispatcher.dispatch(match self.tracker.has_room() {
            _ if self.is_committing() => Urgency::Flush,
            true => Urgency::Normal,
            false => Urgency::Full,
        });
    }

    /// Ends the current batch. `end` is the position reached when it and all before it are
    /// delivered: `None` when the burst ended inside a transaction. With nothing enqueued since the
    /// last seal this is how an idle position travels. In transactions a position is delivered by
    /// [`Producer::commit`] only.
    pub fn seal(&mut self, end: Option<ResumePoint>) {
        #[cfg(feature = "sabotage")]
        if let Some((record, origin)) = crate::sabotage::held() {
            let _late = self.hand_over(&record, origin);
        }
        self.tracker
            .seal(end.filter(|_| self.transactions.is_none()));
        self.dispatch();
    }

    /// Waits until Kafka has acknowledged something, or has answered a commit. Cancel-safe. While
    /// brokers are away it waits; [`Producer::trouble`] says why.
    ///
    /// # Errors
    /// The first refusal in order, after every position before it has been given out; the loss of the
    /// producer; a commit that did not happen, or may not have. The producer is finished.
    pub async fn progressed(&mut self) -> Result<Moved, Failure> {
        self.dispatch();
        while self.is_committing() && self.in_flight().records > 0 && !self.client.has_failed() {
            // With the ring full, the offset record's batch stayed open, and an open batch never ends.
            self.tracker.advance();
            self.tracker.seal(None);
            self.dispatcher.changed().await;
            self.dispatch();
        }
        if let Some(transactions) = &mut self.transactions
            && transactions.is_committing()
        {
            return match transactions.outcome(&self.client).await {
                Ok(committed) => {
                    self.tracker.advance();
                    Ok(Moved::Committed(committed))
                }
                Err(Failed::Refused(failure) | Failed::Unknown(failure)) => Err(failure),
                Err(Failed::Undelivered) => Err(self.give_up().await),
            };
        }
        let failed = self.dispatcher.pool.has_failed();
        if let Some(point) = self.tracker.advance() {
            return Ok(Moved::Delivered(Delivered(point)));
        }
        if failed {
            return Err(self.give_up().await);
        }
        self.dispatcher.changed().await;
        Ok(match self.tracker.advance() {
            Some(point) => Moved::Delivered(Delivered(point)),
            None => Moved::Room,
        })
    }

    /// How full the way to Kafka is, 0 to 1.
    pub fn fill_ratio(&self) -> f64 {
        self.tracker.fill_ratio()
    }

    /// Purges, and waits shortly for reports already under way, since one refused record makes
    /// others of its batch fail before or after it.
    async fn give_up(&mut self) -> Failure {
        let pool = &self.dispatcher.pool;
        pool.purge();
        let deadline = Instant::now() + LAST_REPORTS;
        while pool.clients().any(|client| client.unreported() > 0) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let client = pool.first_failed();
        let cause = match client.has_culprit() {
            true => None,
            false => self.cause(Code::State),
        };
        cause.unwrap_or_else(|| client.failure())
    }

    /// Whether Kafka has everything, and [`Producer::progressed`] has said so.
    pub fn is_idle(&self) -> bool {
        self.tracker.is_idle()
    }

    /// What is handed over and not yet acknowledged.
    pub fn in_flight(&self) -> InFlight {
        self.tracker.in_flight()
    }

    /// What the client is struggling with while it retries by itself, and for how long; `None`
    /// when the last word was a delivery.
    pub fn trouble(&self) -> Option<String> {
        if let Some(message) = self.dispatcher.diagnosis.message() {
            return Some(message.to_owned());
        }
        let (text, since) = self.dispatcher.trouble()?;
        Some(format!("{text} (for {} s)", since.as_secs()))
    }

    /// Ends the producer: its client cannot get over what it struggles with, and another one may.
    /// [`Producer::progressed`] says what that is.
    pub fn fail(&self) {
        self.client.fail();
    }

    /// Checks, within a bounded time, that a broker answers and lets us in.
    ///
    /// # Errors
    /// `Config` for refused credentials or certificates, `Retriable` when nobody answers.
    pub async fn probe(&self) -> Result<(), Failure> {
        let client = self.client.client().clone();
        kafka::reach(self.client.trouble(), move || {
            kafka::answers(client.client())
        })
        .await
    }
}

/// The Kafka client inside this binary, for `--version`: its version, and what was built in
/// (codecs, TLS, SASL mechanisms).
pub fn client_build() -> String {
    let (_, version) = rdkafka::util::get_rdkafka_version();
    let features = rdkafka::ClientConfig::new()
        .create_native_config()
        .and_then(|config| config.get("builtin.features"))
        .unwrap_or_default();
    format!("librdkafka {version} ({features})")
}

#[cfg(test)]
mod tests;
