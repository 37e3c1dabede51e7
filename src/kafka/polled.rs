//! A producer whose reports are taken as they come: by a thread that sleeps while there are none.
//!
//! The binding's own poll goes round without pause through the last part of a millisecond of each
//! of its intervals, which with hundreds of connectors is all that an idle process does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, ProducerContext};
use tokio::sync::oneshot;

use super::{ClientLog, LOOK, Rebootstraps, Settings, code_of, rebootstrap_if_lost};
use crate::error::Failure;
use crate::foreign::Events;

/// How often the thread looks after a client that has its cluster. Most of what it may lose it reports,
/// which wakes the thread.
const PEACE: Duration = Duration::from_secs(2);

/// The producer and its thread. Dropping it ends both.
pub(crate) struct PolledProducer<C: ProducerContext + Rebootstraps + 'static> {
    // Dropped before the thread is told to stop, so that it, not the caller, waits for the goodbye.
    client: Arc<BaseProducer<C>>,
    _taker: Taker,
}

/// The thread, which ends with it.
struct Taker {
    stop: Arc<AtomicBool>,
    thread: Thread,
}

impl Drop for Taker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// Tells the context when the thread ends, for whatever reason.
struct TellsEnd<C: ProducerContext + Rebootstraps + 'static>(Arc<BaseProducer<C>>);

impl<C: ProducerContext + Rebootstraps + 'static> Drop for TellsEnd<C> {
    fn drop(&mut self) {
        self.0.client().context().abandoned();
    }
}

impl<C: ProducerContext + Rebootstraps + 'static> PolledProducer<C> {
    /// Creates the client and starts its thread; connects in the background.
    pub(crate) fn start(settings: &Settings, context: C) -> Result<Self, Failure> {
        let client = settings.create::<C, BaseProducer<C>>(context)?;
        let stop = Arc::new(AtomicBool::new(false));
        let (watched, until) = (TellsEnd(Arc::clone(&client)), Arc::clone(&stop));
        let thread = thread::Builder::new()
            .name("kafka-reports".to_owned())
            .spawn(move || take_reports(&watched.0, &until))
            .map_err(|error| {
                Failure::retriable("start the delivery report thread").caused_by(error)
            })?;
        let thread = thread.thread().clone();
        Ok(Self {
            client,
            _taker: Taker { stop, thread },
        })
    }

    /// The client itself, for records, metadata and transactions.
    pub(crate) fn client(&self) -> &Arc<BaseProducer<C>> {
        &self.client
    }
}

/// Where Kafka has put a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Acknowledged {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
}

/// Who is told what became of a record.
pub(crate) type Asked = <ClientLog as ProducerContext>::DeliveryOpaque;

impl PolledProducer<ClientLog> {
    /// Produces one record, and waits until it is known what became of it. Cancel-safe in effect: a
    /// record whose future was dropped is still followed by every later one.
    pub(crate) async fn produce(
        &self,
        topic: &str,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Acknowledged, Code> {
        self.deliver(|asked| {
            let mut record = BaseRecord::with_opaque_to(topic, asked).key(key);
            record.payload = value;
            record
        })
        .await
    }

    /// The same with any record; `record` is given what has to ride with it.
    pub(crate) async fn deliver<'r>(
        &self,
        record: impl FnOnce(Asked) -> BaseRecord<'r, [u8], [u8], Asked>,
    ) -> Result<Acknowledged, Code> {
        self.enqueue(record).wait().await
    }

    /// Queues a record without waiting for it.
    pub(crate) fn enqueue<'r>(
        &self,
        record: impl FnOnce(Asked) -> BaseRecord<'r, [u8], [u8], Asked>,
    ) -> Delivery {
        let (asked, answer) = oneshot::channel();
        let queued = self.client.send(record(Box::new(asked)));
        Delivery(
            queued
                .map(|()| answer)
                .map_err(|(error, _)| code_of(&error)),
        )
    }
}

/// The pending delivery report of one record.
pub(crate) struct Delivery(Result<oneshot::Receiver<Result<Acknowledged, Code>>, Code>);

impl Delivery {
    pub(crate) async fn wait(self) -> Result<Acknowledged, Code> {
        // A client that is gone answers nothing.
        self.0?.await.unwrap_or(Err(Code::PurgeQueue))
    }
}

fn take_reports<C: ProducerContext + Rebootstraps>(client: &BaseProducer<C>, stop: &AtomicBool) {
    let events = Events::of(client.client());
    let (mut looked, mut pause) = (Instant::now(), LOOK);
    while !stop.load(Ordering::Acquire) {
        if events.any() {
            client.poll(Duration::ZERO);
            continue;
        }
        if looked.elapsed() >= LOOK {
            pause = match rebootstrap_if_lost(client.client()) {
                true => LOOK,
                false => PEACE,
            };
            looked = Instant::now();
        }
        thread::park_timeout(pause);
    }
}
