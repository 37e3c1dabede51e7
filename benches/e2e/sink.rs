//! A sink on 96 partitions: its backlog rate beside a loop inside the server, and its latency, on loopback
//! and with Kafka and Postgres 5 ms away.

use std::time::{Duration, Instant, SystemTime};

use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};

use crate::harness::options::{Options, Step};
use crate::harness::report;
use crate::support::command;
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::scene::file;
use crate::support::{
    Connector, DelayRelay, Kafka, Postgres, Scene, Walpost, kafka, random, usage, wait,
};

const ROUND_TRIP: Duration = Duration::from_millis(5);
const PARTITIONS: i32 = 96;

/// Events per second while latency is measured.
const RATE: u64 = 500;

/// Versions of each aggregate.
const VERSIONS: u64 = 5;

const ID_PREFIX: &str = "0192f0c1-5a3b-7e10-9d2f-";

pub(crate) const UPSERT: &str =
    "INSERT INTO loan (loan_id, status, version) VALUES (:key, :payload->>'status', :version)
    ON CONFLICT (loan_id) DO UPDATE SET status = excluded.status, version = excluded.version
    WHERE loan.version < excluded.version";

struct Bench<'o> {
    options: &'o Options,
    scene: Scene,
    relay: DelayRelay,
    producer: ThreadedProducer<DefaultProducerContext>,
    rows: u64,
    /// Runs `BENCH_BASELINE` in place of this build.
    uses_baseline: bool,
}

pub(crate) fn measure(options: &Options) {
    report::headline("sink, one upsert an event, one task, 96 partitions");
    let mut bench = Bench::new(options);
    println!(
        "{:<24} {:>10} {:>10} {:>8}",
        "backlog", "events/s", "CPU s/M", "peak"
    );
    if options.runs(Step::References) {
        compare_with_references(&mut bench);
    } else {
        let rounds = (0..options.rounds).map(|_| bench.backlog("5 ms", "none", true));
        let rates = report::median_and_range(&Vec::from_iter(rounds));
        println!("events/s at 5 ms: {rates}");
    }
    // Measuring latency adds records to the topic, so it comes after every backlog.
    if options.baseline.is_some() {
        return compare_with_baseline(&mut bench);
    }
    bench.latency();
}

fn compare_with_references(bench: &mut Bench<'_>) {
    let (mut of_loop, mut of_loopback) = (Vec::new(), Vec::new());
    for _ in 0..bench.options.rounds {
        let server = bench.in_server();
        let loopback = bench.backlog("loopback", "none", false);
        of_loop.push(loopback / server);
        of_loopback.push(bench.backlog("5 ms", "none", true) / loopback);
    }
    bench.backlog("loopback, delta", "delta", false);
    for (name, ratios) in [
        ("loopback / in-server loop", of_loop),
        ("5 ms / loopback", of_loopback),
    ] {
        println!(
            "{name}: {:.2} (median; target 0.80 or more)",
            report::median(ratios)
        );
    }
}

/// Alternates between the two binaries, and between which one goes first.
fn compare_with_baseline(bench: &mut Bench<'_>) {
    report::headline("sink, against BENCH_BASELINE");
    let mut ratios = |measure: fn(&mut Bench<'_>) -> f64| {
        let rounds = (0..bench.options.rounds).map(|round| {
            let mut results = [0.0; 2];
            for uses_baseline in [round % 2 == 1, round % 2 == 0] {
                bench.uses_baseline = uses_baseline;
                results[usize::from(uses_baseline)] = measure(bench);
            }
            results[0] / results[1]
        });
        report::median(rounds.collect())
    };
    let rate = ratios(|bench| {
        bench.backlog(
            ["walpost", "baseline"][usize::from(bench.uses_baseline)],
            "none",
            false,
        )
    });
    let latency = ratios(|bench| bench.latency());
    println!("rate, walpost / baseline: {rate:.2} (median; target 0.95 or more)");
    println!("p50 latency, walpost / baseline: {latency:.2} (median; target 1.05 or less)");
}

impl<'o> Bench<'o> {
    fn new(options: &'o Options) -> Self {
        let kafka = Kafka::start(&kafka::Options {
            round_trip: Some(ROUND_TRIP),
            ..kafka::Options::default()
        });
        let postgres = Postgres::private(&[("track_commit_timestamp", "on")]);
        let mut scene = Scene::bare("sink", postgres, kafka);
        scene.sql(&file("inbox.sql"));
        scene.sql("create table loan (loan_id text primary key, status text, version bigint)");
        scene.sql("create table arrival (n bigint, sent float8)");
        scene
            .kafka
            .create_topic(&scene.topic("loan"), PARTITIONS, &[]);
        let producer = ClientConfig::new()
            .set("bootstrap.servers", scene.kafka.bootstrap())
            .set("queue.buffering.max.messages", "0")
            .set("enable.idempotence", "true")
            .set("linger.ms", "0")
            .create()
            .unwrap();
        let bench = Self {
            relay: DelayRelay::to(scene.postgres.port(), ROUND_TRIP),
            rows: options.rows(200_000),
            uses_baseline: false,
            options,
            scene,
            producer,
        };
        for n in 0..bench.rows {
            let note = "x".repeat(180);
            bench.send(
                n,
                n / VERSIONS,
                &format!(r#"{{"status": "ON_LOAN", "n": {n}, "note": "{note}"}}"#),
            );
        }
        bench.producer.flush(wait::SOON).unwrap();
        bench
    }

    fn send(&self, n: u64, key: u64, value: &str) {
        let (id, version) = (
            format!("{ID_PREFIX}{n:012}"),
            (n % VERSIONS + 1).to_string(),
        );
        let headers = [
            ("id", &*id),
            ("eventType", "LoanChanged"),
            ("version", &version),
        ];
        let headers = headers
            .into_iter()
            .fold(OwnedHeaders::new(), |headers, (key, value)| {
                headers.insert(Header {
                    key,
                    value: Some(value),
                })
            });
        let (topic, key) = (self.scene.topic("loan"), format!("L{key}"));
        let record = BaseRecord::to(&topic)
            .key(&key)
            .payload(value)
            .headers(headers);
        self.producer.send(record).unwrap();
    }

    fn empty(&mut self) {
        self.scene.sql("truncate loan, inbox, inbox_aggregate");
        self.scene.sql("checkpoint");
    }

    /// The same inbox rows, with the same digests, and the same upserts, from PL/pgSQL.
    fn in_server(&mut self) -> f64 {
        self.empty();
        let upsert = UPSERT
            .replace(":key", &format!("'L' || n / {VERSIONS}"))
            .replace(":payload", "event->'payload'")
            .replace(":version", &format!("n % {VERSIONS} + 1"));
        let (began, rows, name) = (Instant::now(), self.rows, random::name("sink"));
        self.scene.sql(&format!(
            r#"do $$ declare event jsonb; begin for n in 0..{rows} - 1 loop
                   event := ('{{"type": "LoanChanged", "payload": {{"status": "ON_LOAN", "n": ' || n
                            || ', "note": "' || repeat('x', 180) || '"}}}}')::jsonb;
                   insert into inbox (consumer, event_id, digest, key_hash) values ('{name}',
                       '{ID_PREFIX}' || lpad(n::text, 12, '0'), sha256(convert_to(event::text, 'UTF8')), n);
                   {upsert};
                   if n % 4000 = 3999 then commit; end if;
               end loop; end $$"#
        ));
        let rate = rows as f64 / began.elapsed().as_secs_f64();
        println!("{:<24} {rate:>10.0}", "in-server loop");
        rate
    }

    fn start(&self, delayed: bool, properties: &[(&str, &str)]) -> Walpost {
        let scene = &self.scene;
        let (port, brokers) = if delayed {
            (self.relay.port(), scene.kafka.delayed_bootstrap())
        } else {
            (scene.postgres.port(), scene.kafka.bootstrap())
        };
        let mut connector = Connector::new(&random::name("sink"), properties)
            .set("topics", &scene.topic("loan"))
            .set(
                "connection.url",
                &format!("jdbc:postgresql://127.0.0.1:{port}/{}", scene.name),
            )
            .set("connection.username", USER)
            .set("connection.password", PASSWORD);
        for (property, value) in &self.options.properties {
            connector = connector.set(property, value);
        }
        let worker = scene.worker().set("bootstrap.servers", &brokers);
        let baseline = self.options.baseline.clone().filter(|_| self.uses_baseline);
        let mut run = plain(baseline.unwrap_or_else(command::binary));
        run.args(["run", "--log-format", "json"])
            .args(write_files(&worker, &[&connector]));
        Walpost::watch(run)
    }

    /// Events per second.
    fn backlog(&mut self, name: &str, versions: &str, delayed: bool) -> f64 {
        self.empty();
        let mut walpost = self.start(
            delayed,
            &[("apply.statement", UPSERT), ("apply.versions", versions)],
        );
        let first = applied(&mut walpost, 1);
        let (began, cpu) = (Instant::now(), usage::cpu(walpost.pid()));
        let events = applied(&mut walpost, self.rows) - first;
        let rate = events / began.elapsed().as_secs_f64();
        println!(
            "{name:<24} {rate:>10.0} {:>10.1} {:>5} MB",
            (usage::cpu(walpost.pid()) - cpu).as_secs_f64() / events * 1e6,
            usage::peak_memory(walpost.pid()) / 1_000_000,
        );
        walpost.stop();
        rate
    }

    /// From the send of a record, by a producer beside the broker, to the commit of its row. Returns the
    /// median in seconds.
    fn latency(&mut self) -> f64 {
        // Each run has a new name, and would be taken for a rename of the last one.
        self.scene.sql("truncate arrival, inbox");
        const WARM_UP: u64 = 4 * RATE;
        let statement =
            "insert into arrival values ((:payload->'n')::bigint, (:payload->'sent')::float8)";
        let mut walpost = self.start(
            true,
            &[
                ("apply.statement", statement),
                ("consumer.override.auto.offset.reset", "latest"),
            ],
        );
        walpost.wait_log("partitions assigned");
        let (began, count) = (
            Instant::now(),
            WARM_UP + RATE * self.options.latency_time.as_secs(),
        );
        for n in 0..count {
            std::thread::sleep(
                Duration::from_micros(n * 1_000_000 / RATE).saturating_sub(began.elapsed()),
            );
            let sent = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
            self.send(n, n, &format!(r#"{{"n": {n}, "sent": {sent}}}"#));
        }
        applied(&mut walpost, count);
        walpost.stop();
        let percentiles = format!(
            "select percentile_disc(array[0.5, 0.99]) within group
                 (order by extract(epoch from pg_xact_commit_timestamp(xmin))::float8 - sent)
             from arrival where n >= {WARM_UP}"
        );
        let seconds: Vec<f64> = self
            .scene
            .client()
            .query_one(&percentiles, &[])
            .unwrap()
            .get(0);
        println!(
            "latency at 5 ms, {RATE} events/s: p50 {:.1} ms ({:.1} round trips; target 8 or fewer), p99 {:.1} ms",
            seconds[0] * 1e3,
            seconds[0] / ROUND_TRIP.as_secs_f64(),
            seconds[1] * 1e3
        );
        seconds[0]
    }
}

/// Waits until at least so many events are applied, and returns how many are.
fn applied(walpost: &mut Walpost, events: u64) -> f64 {
    wait::value("events are applied", Duration::from_secs(600), || {
        Some(walpost.metrics().sum("walpost_events_total", &[]))
            .filter(|done| *done >= events as f64)
    })
}
