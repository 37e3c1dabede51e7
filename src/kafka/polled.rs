//! A producer with a thread that polls its delivery reports and sleeps while there are none.
//!
//! rdkafka's own poll busy-waits through the last fraction of a millisecond of each interval. With
//! hundreds of connectors, that would be most of an idle process's CPU time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, ProducerContext};
use tokio::sync::oneshot;

use super::{
    LoggingContext, REBOOTSTRAP_CHECK_INTERVAL, RebootstrapContext, Settings, code_of,
    rebootstrap_if_lost,
};
use crate::common::error::Failure;
use crate::common::foreign::Events;

/// How often the thread checks a connected client for a lost cluster. Most connection losses raise
/// an event, which wakes the thread earlier.
const CONNECTED_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How long a dropped producer gets to begin aborting its transaction.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The producer and its thread. Dropping it ends both.
pub(crate) struct PolledProducer<C: ProducerContext + RebootstrapContext + 'static> {
    // Dropped before the thread is stopped, so that the thread holds the last reference and the
    // caller does not block while the client is destroyed.
    client: Arc<BaseProducer<C>>,
    _poll_thread: PollThread,
}

/// Stops the polling thread when dropped.
struct PollThread {
    stop: Arc<AtomicBool>,
    thread: Thread,
}

impl Drop for PollThread {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// Notifies the client context when the polling thread ends, also by a panic.
struct NotifyOnExit<C: ProducerContext + RebootstrapContext + 'static>(Arc<BaseProducer<C>>);

impl<C: ProducerContext + RebootstrapContext + 'static> Drop for NotifyOnExit<C> {
    fn drop(&mut self) {
        self.0.client().context().on_polling_stopped();
    }
}

impl<C: ProducerContext + RebootstrapContext + 'static> PolledProducer<C> {
    /// Creates the client and starts its thread; connects in the background.
    pub(crate) fn start(settings: &Settings, context: C) -> Result<Self, Failure> {
        let client = settings.create::<C, BaseProducer<C>>(context)?;
        let stop = Arc::new(AtomicBool::new(false));
        let guard = NotifyOnExit(Arc::clone(&client));
        let stop_flag = Arc::clone(&stop);
        let thread = thread::Builder::new()
            .name("kafka-reports".to_owned())
            .spawn(move || poll_until_stopped(&guard.0, &stop_flag))
            .map_err(|error| {
                Failure::retriable("start the delivery report thread").caused_by(error)
            })?;
        let thread = thread.thread().clone();
        Ok(Self {
            client,
            _poll_thread: PollThread { stop, thread },
        })
    }

    /// The client itself, for records, metadata and transactions.
    pub(crate) fn client(&self) -> &Arc<BaseProducer<C>> {
        &self.client
    }
}

/// The partition and offset of an acknowledged record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Acknowledged {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
}

/// The channel on which a record's delivery report is sent.
pub(crate) type ReportSender = <LoggingContext as ProducerContext>::DeliveryOpaque;

impl PolledProducer<LoggingContext> {
    /// Produces one record and waits for its delivery report. If the future is dropped, the record
    /// stays queued ahead of later records.
    pub(crate) async fn produce(
        &self,
        topic: &str,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Acknowledged, Code> {
        let delivery = self.enqueue(|sender| {
            let mut record = BaseRecord::with_opaque_to(topic, sender).key(key);
            record.payload = value;
            record
        });
        delivery.wait().await
    }

    /// Queues the record that `record` builds without waiting for it. The closure must attach its
    /// argument as the record's delivery opaque.
    pub(crate) fn enqueue<'r>(
        &self,
        record: impl FnOnce(ReportSender) -> BaseRecord<'r, [u8], [u8], ReportSender>,
    ) -> Delivery {
        let (sender, report) = oneshot::channel();
        let queued = self.client.send(record(Box::new(sender)));
        Delivery(
            queued
                .map(|()| report)
                .map_err(|(error, _)| code_of(&error)),
        )
    }
}

/// The pending delivery report of one record.
pub(crate) struct Delivery(Result<oneshot::Receiver<Result<Acknowledged, Code>>, Code>);

impl Delivery {
    pub(crate) async fn wait(self) -> Result<Acknowledged, Code> {
        // A destroyed client sends no delivery report.
        self.0?.await.unwrap_or(Err(Code::PurgeQueue))
    }
}

/// Polls the client's events until `stop` is set, and rebootstraps the client if it loses the
/// cluster.
fn poll_until_stopped<C: ProducerContext + RebootstrapContext>(
    client: &BaseProducer<C>,
    stop: &AtomicBool,
) {
    let events = Events::of(client.client());
    let mut last_check = Instant::now();
    let mut last_event = last_check;
    let mut is_lost = false;
    while !stop.load(Ordering::Acquire) {
        if events.any() {
            client.poll(Duration::ZERO);
            last_event = Instant::now();
            continue;
        }
        if last_check.elapsed() >= REBOOTSTRAP_CHECK_INTERVAL {
            is_lost = rebootstrap_if_lost(client.client());
            last_check = Instant::now();
        }
        // An event may report the loss of the cluster, and be the client's last. So each one is
        // followed by a check, also if it came too soon after the previous check.
        let is_check_pending = last_check < last_event + REBOOTSTRAP_CHECK_INTERVAL;
        thread::park_timeout(if is_lost || is_check_pending {
            REBOOTSTRAP_CHECK_INTERVAL
        } else {
            CONNECTED_CHECK_INTERVAL
        });
    }
    // librdkafka 2.16 aborts the process if it is destroyed while it adds a partition to a transaction
    // (`txn_req_cnt > 0`), and adds none once an abort has begun. Without an open transaction this
    // returns an error at once.
    let _ = client.abort_transaction(ABORT_TIMEOUT);
}
