//! From a commit to a consumer, beside a bare produce and consume of the same records.
//!
//! The clock starts just before `COMMIT` is sent, or before the bare record is handed to the
//! client, and stops when the consumer's poll returns the record. All of it happens in this
//! process, so there is one clock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rdkafka::consumer::BaseConsumer;

use crate::harness::audit::{follower, row_number};
use crate::harness::backlog::{Delivery, Stage};
use crate::harness::bare::Bare;
use crate::harness::options::Options;
use crate::harness::report;
use crate::harness::workload::PLAIN;

/// Rows before the clock counts: connections, metadata and topics are new to everybody.
const WARM_UP: u64 = 50;

/// How long a record may take.
const LIMIT: Duration = Duration::from_secs(60);

/// By this fraction the writer's rate may differ from the intended one.
const RATE_TOLERANCE: f64 = 0.03;

/// Sorted times.
pub(crate) struct Latency {
    times: Vec<Duration>,
    /// Rows per second that the writer achieved.
    pub(crate) rate: f64,
    intended_rate: u64,
}

/// Rows per second, and how many are written before and during the measurement.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) rate: u64,
    pub(crate) unmeasured: u64,
    pub(crate) samples: u64,
}

impl Pace {
    /// All rows that [`follow`] writes.
    pub(crate) fn rows(self) -> u64 {
        WARM_UP + self.unmeasured + self.samples
    }
}

impl Latency {
    pub(crate) fn samples(&self) -> usize {
        self.times.len()
    }

    /// A warning if the writer fell behind, or was catching up: the times then belong to another load.
    pub(crate) fn missed_rate(&self) -> Option<String> {
        let error = self.rate / self.intended_rate as f64 - 1.0;
        (error.abs() > RATE_TOLERANCE).then(|| {
            format!(
                "the writer missed its rate, with {:.0} instead of {} events/s",
                self.rate, self.intended_rate
            )
        })
    }

    /// The time that `share` of the samples do not exceed.
    pub(crate) fn at(&self, share: f64) -> Duration {
        let last = self.times.len() - 1;
        self.times[((self.times.len() as f64 * share) as usize).min(last)]
    }
}

/// Both, at 50 and at 1,000 rows a second, one row a transaction.
pub(crate) fn compare(stage: &Stage, options: &Options) {
    report::headline("latency, one row a transaction, from COMMIT to the consumer");
    report::latency_header();
    for rate in [50, 1000] {
        let samples = rate * options.latency_time.as_secs();
        let bare = bare(stage, rate, samples);
        report::latency(&format!("{rate}/s bare produce and consume"), &bare);
        let at_least = walpost(stage, rate, samples, Delivery::AtLeastOnce);
        report::latency(&format!("{rate}/s walpost"), &at_least);
        let exactly = walpost(stage, rate, samples, Delivery::ExactlyOnce);
        report::latency(&format!("{rate}/s walpost, exactly once"), &exactly);
        report::latency_ratio(&bare, &at_least);
    }
}

/// Commits at the given rate, with walpost between.
fn walpost(stage: &Stage, rate: u64, samples: u64, delivery: Delivery) -> Latency {
    stage.prepare(&PLAIN);
    let slot = stage.create_slot();
    let (prefix, topic) = stage.topic("latency");
    let mut walpost = stage.walpost(&PLAIN, &slot, &prefix, delivery);
    walpost.wait_ready();
    let mut client = stage.connect();
    let latency = measure(stage, &topic, rate, samples, |n| {
        client
            .batch_execute(&format!("begin; {}", PLAIN.one(n)))
            .unwrap();
        let committing = Instant::now();
        client.batch_execute("commit").unwrap();
        committing
    });
    walpost.stop();
    stage.drop_slot(&slot);
    latency
}

/// The same rate without a source.
fn bare(stage: &Stage, rate: u64, samples: u64) -> Latency {
    let bare = Bare::new(stage, None);
    let (_, topic) = stage.topic("bare");
    bare.during(|| {
        measure(stage, &topic, rate, samples, |n| {
            bare.send_to(&topic, None, n)
        })
    })
}

/// Calls `write` at the given rate and takes each row's time to the consumer.
pub(crate) fn measure(
    stage: &Stage,
    topic: &str,
    rate: u64,
    samples: u64,
    write: impl FnMut(u64) -> Instant,
) -> Latency {
    let consumer = follower(&stage.scene.kafka.bootstrap(), &[topic.to_owned()]);
    follow(
        &consumer,
        Pace {
            rate,
            unmeasured: 0,
            samples,
        },
        write,
    )
}

/// The same with any consumer.
pub(crate) fn follow(
    consumer: &BaseConsumer,
    pace: Pace,
    write: impl FnMut(u64) -> Instant,
) -> Latency {
    follow_after(consumer, 0, pace, write)
}

/// As [`follow`], with row numbers that continue after `earlier` rows.
pub(crate) fn follow_after(
    consumer: &BaseConsumer,
    earlier: u64,
    pace: Pace,
    mut write: impl FnMut(u64) -> Instant,
) -> Latency {
    let Pace {
        rate,
        unmeasured,
        samples,
    } = pace;
    let skipped = usize::try_from(WARM_UP + unmeasured).unwrap();
    let arrived = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let consuming = scope.spawn(|| consume(consumer, earlier, pace.rows(), &arrived));
        let mut written: Vec<Instant> = Vec::new();
        for n in 1..=WARM_UP {
            written.push(write(earlier + n));
        }
        let deadline = Instant::now() + LIMIT;
        while arrived.load(Ordering::Acquire) < WARM_UP {
            assert!(Instant::now() < deadline, "the first rows arrive");
            std::thread::sleep(Duration::from_millis(10));
        }
        let begun = Instant::now();
        for n in 0..unmeasured + samples {
            let due = begun + Duration::from_secs_f64(n as f64 / rate as f64);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            written.push(write(earlier + WARM_UP + n + 1));
        }
        let rate = samples as f64 / written[skipped].elapsed().as_secs_f64();
        let read = consuming.join().unwrap();
        let mut times: Vec<Duration> = written
            .iter()
            .zip(&read)
            .skip(skipped)
            .map(|(written, read)| *read - *written)
            .collect();
        times.sort();
        let latency = Latency {
            times,
            rate,
            intended_rate: pace.rate,
        };
        if let Some(warning) = latency.missed_rate() {
            println!("WARNING: in the next result, {warning}");
        }
        latency
    })
}

/// The time at which each row arrived, by its number.
fn consume(consumer: &BaseConsumer, earlier: u64, total: u64, arrived: &AtomicU64) -> Vec<Instant> {
    let mut times: Vec<Option<Instant>> = vec![None; usize::try_from(total).unwrap()];
    let mut last = Instant::now();
    while arrived.load(Ordering::Relaxed) < total {
        assert!(last.elapsed() < LIMIT, "every row arrives");
        if let Some(Ok(message)) = consumer.poll(Duration::from_millis(100)) {
            last = Instant::now();
            let at = usize::try_from(row_number(&message) - earlier - 1).unwrap();
            assert!(times[at].replace(last).is_none(), "a row comes once");
            arrived.fetch_add(1, Ordering::Release);
        }
    }
    times.into_iter().map(Option::unwrap).collect()
}
