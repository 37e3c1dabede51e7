//! A producer without a source: what latency is compared with, and what warms the broker up.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::harness::backlog::Stage;
use crate::harness::workload::KEYS;

/// walpost's own `linger.ms`, unless a property says otherwise.
const LINGER_MS: &str = "1";

/// Records between two looks at the clock, a millisecond apart: a walpost that is busy brings as
/// many.
const BURST: u64 = 100;

/// Longest time for the last records.
const LIMIT: Duration = Duration::from_secs(60);

/// Produces records as walpost would, with its producer's settings.
pub(crate) struct Bare {
    pub(crate) producer: BaseProducer,
    payload: String,
}

impl Bare {
    /// On loopback; in transactions of this id, if one is given.
    pub(crate) fn new(stage: &Stage, transactional_id: Option<&str>) -> Self {
        let linger = stage.property("producer.override.linger.ms", LINGER_MS);
        Self::create(&stage.scene.kafka.bootstrap(), linger, transactional_id)
    }

    /// With walpost's defaults, at any listener.
    pub(crate) fn at(bootstrap: &str, transactional_id: Option<&str>) -> Self {
        Self::create(bootstrap, LINGER_MS, transactional_id)
    }

    fn create(bootstrap: &str, linger: &str, transactional_id: Option<&str>) -> Self {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", bootstrap)
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("max.in.flight", "5")
            .set("queue.buffering.max.messages", "0")
            .set("partitioner", "murmur2_random")
            .set("linger.ms", linger)
            .set("batch.size", "1000000")
            .set("batch.num.messages", "100000");
        if let Some(id) = transactional_id {
            config.set("transactional.id", id);
        }
        let note = "an ordinary note, ".repeat(12);
        Self {
            producer: config.create().unwrap(),
            payload: format!("{{\"n\": 1, \"note\": \"{note}\"}}"),
        }
    }

    /// Takes the delivery reports that have arrived.
    pub(crate) fn take_reports(&self) {
        let mut before = i32::MAX;
        while self.producer.in_flight_count() < before {
            before = self.producer.in_flight_count();
            self.producer.poll(Duration::ZERO);
        }
    }

    /// Does `work` while producing `rate` records per second, in bursts like walpost's under a backlog.
    pub(crate) fn loading<T>(&self, topic: &str, rate: f64, work: impl FnOnce() -> T) -> T {
        self.send_to(topic, None, 0);
        self.producer.flush(LIMIT).unwrap();
        let (running, ended) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let (began, mut sent) = (Instant::now(), 0);
                while ended.recv_timeout(Duration::from_millis(8)) == Err(RecvTimeoutError::Timeout)
                {
                    let due = (began.elapsed().as_secs_f64() * rate) as u64;
                    for n in std::mem::replace(&mut sent, due)..due {
                        self.send_to(topic, None, n);
                    }
                    self.take_reports();
                }
                self.producer.flush(LIMIT).unwrap();
            });
            let _running = running;
            work()
        })
    }

    /// Hands over record `n`; the time just before.
    pub(crate) fn send_to(&self, topic: &str, partition: Option<i32>, n: u64) -> Instant {
        let id = format!("00000000-0000-4000-8000-{n:012}");
        let headers = OwnedHeaders::new().insert(Header {
            key: "id",
            value: Some(&id),
        });
        let key = format!("k{}", n % KEYS);
        let producing = Instant::now();
        let mut record = BaseRecord::to(topic).key(&key).payload(&self.payload);
        record.partition = partition;
        self.producer.send(record.headers(headers)).unwrap();
        producing
    }

    /// Does `work` while another thread takes the reports, and waits for the last of them.
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let polling = AtomicBool::new(true);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while polling.load(Ordering::Acquire) {
                    self.producer.poll(Duration::from_millis(100));
                }
            });
            let done = work();
            self.producer.flush(LIMIT).unwrap();
            polling.store(false, Ordering::Release);
            done
        })
    }
}

/// Keeps the broker busy, without transactions and with: a new JVM spends half a core on compiling.
pub(crate) fn warm_up(stage: &Stage, time: Duration) {
    let (id, topic) = stage.topic("bare");
    let plain = Bare::new(stage, None);
    plain.during(|| keep_busy(&plain, &topic, time / 2, || ()));
    let transactional = Bare::new(stage, Some(&id));
    let producer = &transactional.producer;
    producer.init_transactions(LIMIT).unwrap();
    transactional.during(|| {
        producer.begin_transaction().unwrap();
        keep_busy(&transactional, &topic, time / 2, || {
            producer.commit_transaction(LIMIT).unwrap();
            producer.begin_transaction().unwrap();
        });
        producer.commit_transaction(LIMIT).unwrap();
    });
}

fn keep_busy(bare: &Bare, topic: &str, time: Duration, mut every_100_bursts: impl FnMut()) {
    let begun = Instant::now();
    let mut bursts = 0;
    while begun.elapsed() < time {
        for n in bursts * BURST..(bursts + 1) * BURST {
            bare.send_to(topic, None, n);
        }
        bursts += 1;
        if bursts % 100 == 0 {
            every_100_bursts();
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}
