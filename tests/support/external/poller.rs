//! A polling relay as applications write them: it locks a batch of unsent rows with `FOR UPDATE SKIP
//! LOCKED`, produces them, waits for Kafka, and marks them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use postgres::Client;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DeliveryResult, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext};

const BATCH_ROWS: usize = 100;

/// The pause after a batch that was not full.
const INTERVAL: Duration = Duration::from_millis(100);

/// The statements of one table.
pub(crate) struct PolledTable {
    /// Selects the unsent rows in order: `ctid`, and as text the topic, key, payload and `id` header,
    /// which may be NULL.
    pub(crate) select: String,
    /// An `UPDATE` or `DELETE` without a `WHERE` clause.
    pub(crate) mark: String,
}

pub(crate) struct Poller {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

/// Reports whether each record was acknowledged.
struct Acknowledgements(std::sync::mpsc::Sender<bool>);

impl ClientContext for Acknowledgements {}

impl ProducerContext for Acknowledgements {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let _ = self.0.send(result.is_ok());
    }
}

impl Poller {
    /// Its producer has librdkafka's default partitioner, `consistent_random`.
    pub(crate) fn start(mut client: Client, bootstrap: &str, table: &PolledTable) -> Self {
        let (sender, acknowledgements) = std::sync::mpsc::channel();
        let producer: ThreadedProducer<_> = ClientConfig::new()
            .set("bootstrap.servers", bootstrap)
            .set("enable.idempotence", "true")
            .set("linger.ms", "1")
            .create_with_context(Acknowledgements(sender))
            .unwrap();
        let select = format!(
            "select tid::text, topic, key, payload, id from ({} limit {BATCH_ROWS} for update skip locked)
             batch (tid, topic, key, payload, id)",
            table.select
        );
        let mark = format!("{} where ctid = any ($1::text[]::tid[])", table.mark);
        let (select, mark) = (
            client.prepare(&select).unwrap(),
            client.prepare(&mark).unwrap(),
        );
        let (stop, sent) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let (is_stopped, count) = (Arc::clone(&stop), Arc::clone(&sent));
        let thread = std::thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                let mut transaction = client.transaction().unwrap();
                let rows = transaction.query(&select, &[]).unwrap();
                for row in &rows {
                    let (key, payload): (&str, &str) = (row.get(2), row.get(3));
                    let mut record = BaseRecord::to(row.get(1)).key(key).payload(payload);
                    record.headers = row.get::<_, Option<&str>>(4).map(|id| {
                        OwnedHeaders::new().insert(Header {
                            key: "id",
                            value: Some(id),
                        })
                    });
                    producer.send(record).unwrap();
                }
                assert!(acknowledgements.iter().take(rows.len()).all(|is_ok| is_ok));
                let tids: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
                transaction.execute(&mark, &[&tids]).unwrap();
                transaction.commit().unwrap();
                count.fetch_add(rows.len() as u64, Ordering::Relaxed);
                if rows.len() < BATCH_ROWS {
                    std::thread::sleep(INTERVAL);
                }
            }
        });
        Self { stop, sent, thread }
    }

    /// The rows that it has sent and marked.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Lets it finish its batch, and returns [`Poller::sent`].
    pub(crate) fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        self.sent.load(Ordering::Relaxed)
    }
}
