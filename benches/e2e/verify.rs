//! What background verification costs: for a run as the history grows, and at higher rates.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crate::harness::backlog::{PARTITIONS, Stage};
use crate::harness::options::Options;
use crate::harness::report;
use crate::support::kafka::{self, Kafka};
use crate::support::outbox::Outbox;
use crate::support::verification::{self, Runs};
use crate::support::{Relay, Scene, Walpost, ports, usage, wait};

const LIMIT: Duration = Duration::from_secs(600);

/// The writer commits this often.
const TICK: Duration = Duration::from_millis(100);

/// A connector whose connections pass through relays, which count the bytes.
struct Rig<'a> {
    outbox: Outbox,
    to_postgres: Relay,
    to_kafka: &'a Relay,
    rows: u64,
}

/// What a period has cost.
#[derive(Debug, Clone, Copy)]
struct Cost {
    runs: f64,
    seconds: f64,
    /// CPU seconds. For Postgres, those of the sessions that have ended.
    walpost: f64,
    /// The part of `walpost` that is not delivery's or the HTTP server's.
    verifier: f64,
    postgres: f64,
    postgres_bytes: f64,
    kafka_bytes: f64,
}

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let port = ports::free();
    let to_kafka = Relay::to(port);
    let kafka = Kafka::start(&kafka::Options {
        behind: Some((port, to_kafka.port())),
        ..kafka::Options::default()
    });
    let rig = || Rig::new(stage, &kafka, &to_kafka);
    let period = 2 * options.latency_time;
    growing_history(rig(), options.rows(100_000), period);
    report::headline("verify: CPU seconds a minute, with a run every 10 s");
    for rate in [500, 3_000] {
        let mut rig = rig();
        let (without, with) = (
            rig.cost(rate, None, period),
            rig.cost(rate, Some(10_000), period),
        );
        let per_minute = |cost: fn(Cost) -> f64| {
            60.0 * (cost(with) / with.seconds - cost(without) / without.seconds)
        };
        println!(
            "{rate:>5} events/s: delivery {:.2}; verification adds {:.2} in walpost and {:.2} in Postgres",
            60.0 * without.walpost / without.seconds,
            per_minute(|cost| cost.walpost),
            per_minute(|cost| cost.postgres),
        );
    }
}

fn growing_history(mut rig: Rig<'_>, rows: u64, period: Duration) {
    const RATE: u64 = 10;
    // A scan of the long history must fit into 1% of this, or its runs would have more new rows.
    const INTERVAL_MS: u64 = 15_000;
    report::headline(&format!(
        "verify: one run, at {RATE} events/s and a run every 15 s"
    ));
    let without = rig.cost(RATE, None, period);
    let [short, long] = [rows / 10, rows].map(|history| {
        rig.insert(history - rig.rows);
        let with = rig.cost(RATE, Some(INTERVAL_MS), 3 * period);
        let of_run = |cost: fn(Cost) -> f64| {
            (cost(with) - cost(without) * with.seconds / without.seconds) / with.runs
        };
        let figures = [
            1e3 * with.verifier / with.runs,
            1e-3 * of_run(|cost| cost.postgres_bytes),
            1e-3 * of_run(|cost| cost.kafka_bytes),
            1e3 * of_run(|cost| cost.postgres),
        ];
        let [cpu, from_postgres, from_kafka, server] = figures;
        println!(
            "{history:>8} rows: walpost {cpu:.0} ms, {from_postgres:.1} kB with Postgres, {from_kafka:.1} kB \
             with Kafka; Postgres {server:.0} ms; {:.1} s between runs",
            with.seconds / with.runs
        );
        figures
    });
    let [cpu, from_postgres, from_kafka] = [0, 1, 2].map(|at| long[at] / short[at]);
    println!(
        "ten times the history: CPU time {cpu:.2}, bytes with Postgres {from_postgres:.2}, with Kafka {from_kafka:.2}"
    );
}

impl<'a> Rig<'a> {
    fn new(stage: &Stage, kafka: &Arc<Kafka>, to_kafka: &'a Relay) -> Self {
        let postgres = Arc::clone(&stage.scene.postgres);
        let to_postgres = Relay::to(postgres.port());
        let scene = Scene::bare("verify", postgres, Arc::clone(kafka));
        let outbox = Outbox::in_scene(scene, "outbox.sql")
            .set("database.port", &to_postgres.port().to_string());
        kafka.create_topic(&outbox.topic(), PARTITIONS, &[]);
        Self {
            outbox,
            to_postgres,
            to_kafka,
            rows: 0,
        }
    }

    fn insert(&mut self, rows: u64) {
        self.outbox.scene.sql(&format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload)
             select 'order', 'k' || n % 1000, 'T', jsonb_build_object('n', n, 'note', repeat('x', 200))
             from generate_series({} + 1, {0} + {rows}) n",
            self.rows
        ));
        self.rows += rows;
    }

    /// Runs a connector under load. With verification, measures whole runs, after two that catch up.
    fn cost(&mut self, rate: u64, interval_ms: Option<u64>, period: Duration) -> Cost {
        let interval = interval_ms.unwrap_or(0).to_string();
        let connector = self
            .outbox
            .connector
            .clone()
            .set("verify.interval.ms", &interval);
        let mut walpost = Walpost::start(&self.outbox.worker, &[&connector]);
        walpost.wait_streaming();
        let position = self.outbox.scene.position();
        self.outbox.scene.wait_confirmed_within(LIMIT, position);
        let (began, mut runs) = (Instant::now(), Runs::from_now(&mut walpost));
        let (mut first, mut counted) = (None, 0);
        let mut ticks = 1..;
        let cost = loop {
            self.insert(rate / 10);
            let tick = ticks.next().unwrap();
            thread::sleep((began + TICK * tick).saturating_duration_since(Instant::now()));
            // Each request costs CPU time too.
            let count = if tick % 5 == 0 {
                runs.count(&mut walpost)
            } else {
                counted
            };
            let has_ended = std::mem::replace(&mut counted, count) < count && count >= 2;
            assert!(began.elapsed() < LIMIT, "no verification finishes");
            if has_ended || interval_ms.is_none() {
                let now = self.totals(&walpost, count, began);
                let cost = now.since(*first.get_or_insert(now));
                if cost.seconds >= period.as_secs_f64() {
                    break cost;
                }
            }
        };
        if interval_ms.is_some() {
            let status = verification::connector(&mut walpost);
            let summary = verification::summary(&status["verification"]);
            assert!(!summary.contains(','), "{summary}");
        }
        walpost.stop();
        wait::until("the slot is free", wait::SOON, || {
            self.outbox.scene.walsender().is_none()
        });
        cost
    }

    fn totals(&self, walpost: &Walpost, runs: u32, began: Instant) -> Cost {
        // The other threads of a run end before the next one, and then count as the verifier's.
        let others = usage::cpu_of_threads(walpost.pid(), |name| name != "verify");
        let total = walpost.cpu_time();
        Cost {
            runs: runs.into(),
            seconds: began.elapsed().as_secs_f64(),
            walpost: total.as_secs_f64(),
            verifier: total.as_secs_f64() - others.as_secs_f64(),
            postgres: usage::cpu_with_children(self.outbox.scene.postgres.pid()).as_secs_f64(),
            postgres_bytes: self.to_postgres.carried() as f64,
            kafka_bytes: self.to_kafka.carried() as f64,
        }
    }
}

impl Cost {
    fn since(self, earlier: Self) -> Self {
        Self {
            runs: self.runs - earlier.runs,
            seconds: self.seconds - earlier.seconds,
            walpost: self.walpost - earlier.walpost,
            verifier: self.verifier - earlier.verifier,
            postgres: self.postgres - earlier.postgres,
            postgres_bytes: self.postgres_bytes - earlier.postgres_bytes,
            kafka_bytes: self.kafka_bytes - earlier.kafka_bytes,
        }
    }
}
