//! Steady traffic with one event per transaction: the latency, and the CPU time of the connector, the broker
//! and the walsender.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;

use super::debezium::Debezium;
use super::results::Bound::AtMost;
use super::results::{BASELINE, BATCHING, DEBEZIUM, Results, WALPOST};
use super::turns::{Contender, Turn, round, walposts};
use crate::harness::backlog::{Delivery, Setup, Stage};
use crate::harness::options::{Options, Step};
use crate::harness::workload::PLAIN;
use crate::harness::{audit, report};
use crate::latency::{self, Latency, Pace};
use crate::support::verification::{self, Runs};
use crate::support::{random, usage, wait};

const RATES: [u64; 4] = [300, 1000, 3000, 10_000];
const PARTITIONS: [i32; 2] = [12, 96];
const TRANSPORTS: [&str; 2] = ["default", "auto"];

/// The highest rate that has targets. The JVMs warm up at it.
const HIGHEST_TARGET_RATE: u64 = 3000;

/// Unmeasured load before each measurement.
const SETTLE: Duration = Duration::from_secs(1);

/// Unmeasured load on a new connector in a Connect worker that is already warm.
const CONNECTOR_WARM_UP: Duration = Duration::from_secs(5);

/// The time between a load's planned end and the verification run, in which walpost stores its offset.
const VERIFICATION_MARGIN: Duration = Duration::from_secs(2);

const VERIFY_INTERVAL: &str = "verify.interval.ms";
const DEFAULT_VERIFY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cell {
    partitions: i32,
    rate: u64,
}

/// What `BENCH_STEADY` selects.
struct Selection {
    rates: Vec<u64>,
    partitions: Vec<i32>,
    contenders: Vec<Contender>,
}

/// An empty table, a slot and a topic for one connector.
struct Pipeline<'a> {
    stage: &'a Stage,
    slot: String,
    prefix: String,
    topic: String,
    rows: u64,
}

/// A period of load. CPU times are in percent of a core.
struct Period {
    latency: Latency,
    connector: f64,
    broker: f64,
    walsender: f64,
}

struct Stopwatch {
    pid: u32,
    began: Instant,
    cpu_before: Duration,
}

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let (began, steady) = (Instant::now(), &options.steady);
    let selection = Selection::new(options);
    let mut debezium = Debezium::new(stage);
    let mut cells = BTreeMap::new();
    report::headline("steady: one event per transaction, loopback");
    if options.runs(Step::WalpostWarmUp) {
        // The broker gets many more requests from librdkafka than from Debezium.
        let cell = Cell {
            partitions: selection.partitions[0],
            rate: HIGHEST_TARGET_RATE,
        };
        let turn = Turn {
            contender: Contender::Walpost,
            is_warm_up: true,
        };
        run_walpost(stage, turn, cell, steady.warm_up / 5, &mut BTreeMap::new());
    }
    for number in 0..options.rounds {
        for &partitions in &selection.partitions {
            let rates = &selection.rates;
            for turn in round(&selection.contenders, number) {
                if turn.contender == Contender::Debezium {
                    run_debezium(stage, options, &mut debezium, partitions, rates, &mut cells);
                    continue;
                }
                for &rate in rates {
                    let cell = Cell { partitions, rate };
                    run_walpost(stage, turn, cell, options.latency_time, &mut cells);
                }
            }
        }
    }
    let file = options.output.with_file_name("steady.json");
    for (cell, mut results) in cells {
        report::headline(&format!("steady: {}", results.title));
        results.print_medians();
        judge(cell, &mut results);
        results.save(&file);
    }
    let seconds = began.elapsed().as_secs();
    println!("\nresults: {} ({seconds} s)", file.display());
}

/// One connector serves all rates, because the JVM compiles code again for each new one.
fn run_debezium(
    stage: &Stage,
    options: &Options,
    debezium: &mut Debezium<'_>,
    partitions: i32,
    rates: &[u64],
    cells: &mut BTreeMap<Cell, Results>,
) {
    let mut pipeline = Pipeline::new(stage, partitions);
    let (worker, connector) =
        stage.files_for(&PLAIN, &pipeline.slot, &pipeline.prefix, Setup::default());
    let files = (worker, connector.set("poll.interval.ms", "10"));
    let warm_up = if debezium.is_running(Delivery::AtLeastOnce) {
        CONNECTOR_WARM_UP
    } else {
        options.steady.warm_up
    };
    debezium.run(Delivery::AtLeastOnce, files, |pid| {
        pipeline.load(pid, HIGHEST_TARGET_RATE, warm_up);
        for &rate in rates {
            let period = pipeline.load(pid, rate, options.latency_time);
            period.record(cells, Cell { partitions, rate }, DEBEZIUM, &[]);
        }
    });
    pipeline.finish();
}

/// By default, verification first runs after a minute, which a short load would leave out. So each load has a
/// process of its own, whose first run follows the load and is charged to it.
fn run_walpost(
    stage: &Stage,
    turn: Turn,
    cell: Cell,
    time: Duration,
    cells: &mut BTreeMap<Cell, Results>,
) {
    let mut pipeline = Pipeline::new(stage, cell.partitions);
    let setup = turn.setup(Setup::default());
    let (worker, connector) = stage.files_for(&PLAIN, &pipeline.slot, &pipeline.prefix, setup);
    let interval = (SETTLE + time + VERIFICATION_MARGIN).min(DEFAULT_VERIFY_INTERVAL);
    let connector = connector.set(VERIFY_INTERVAL, &interval.as_millis().to_string());
    let mut walpost = stage.start((worker, connector), setup);
    walpost.wait_streaming();
    let due = Instant::now() + interval;
    let mut runs = Runs::from_now(&mut walpost);

    let mut period = pipeline.load(walpost.pid(), cell.rate, time);

    let mut figures = Vec::new();
    if stage.property(VERIFY_INTERVAL, "") != "0" {
        let connector = Stopwatch::start(walpost.pid());
        let broker = Stopwatch::start(stage.scene.kafka.pid());
        // Each request for the metrics costs CPU time too.
        thread::sleep(due.saturating_duration_since(Instant::now()));
        wait::until("verification runs", wait::SOON, || {
            runs.count(&mut walpost) > 0
        });
        let load_time = Duration::from_secs_f64(pipeline.rows as f64 / period.latency.rate);
        let (connector, broker) = (
            connector.percent_of(load_time),
            broker.percent_of(load_time),
        );
        period.connector += connector;
        period.broker += broker;
        let status = verification::connector(&mut walpost);
        let status = &status["verification"];
        assert_eq!(status["missing_events"], 0, "{status:#}");
        let verified = status["verified_events"].as_f64().unwrap();
        figures = vec![
            ("verify_cpu_percent", connector),
            ("verify_broker_cpu_percent", broker),
            ("verified_percent", 100.0 * verified / pipeline.rows as f64),
        ];
    }
    walpost.stop();
    pipeline.finish();
    period.record(cells, cell, &turn.name(), &figures);
}

fn judge(cell: Cell, results: &mut Results) {
    for (contender, cpu_of_96, broker_cpu) in [(WALPOST, 0.8, 2.5), (BATCHING, 0.3, 1.5)] {
        if results.median(contender, "p50_ms").is_none() {
            continue;
        }
        let cpu = if cell.partitions == 96 {
            cpu_of_96
        } else {
            0.5
        };
        for (figure, most) in [
            ("cpu_percent", cpu),
            ("broker_cpu_percent", broker_cpu),
            ("p50_ms", 0.5),
        ] {
            if cell.rate <= HIGHEST_TARGET_RATE {
                results.judge(contender, figure, Some(DEBEZIUM), &AtMost(most));
            } else {
                results.print_ratio(contender, figure, DEBEZIUM);
            }
        }
        for figure in ["walsender_cpu_percent", "p99_ms"] {
            results.print_ratio(contender, figure, DEBEZIUM);
        }
    }
    for figure in ["cpu_percent", "broker_cpu_percent"] {
        results.print_ratio(WALPOST, figure, BASELINE);
    }
    if cell.rate == RATES[0] {
        results.judge(WALPOST, "p50_ms", Some(BASELINE), &AtMost(1.05));
    } else {
        results.print_ratio(WALPOST, "p50_ms", BASELINE);
    }
}

impl Selection {
    fn new(options: &Options) -> Self {
        let words = &options.steady.words;
        let mut known: Vec<String> = RATES.iter().map(ToString::to_string).collect();
        known.extend(PARTITIONS.iter().map(ToString::to_string));
        known.extend(TRANSPORTS.map(str::to_owned));
        for word in words {
            assert!(
                known.contains(word),
                "BENCH_STEADY: {word:?} is none of {}",
                known.join(", ")
            );
        }
        let transports = named_or_all(&TRANSPORTS, words);
        let mut contenders = walposts(options);
        contenders.retain(|contender| match contender {
            Contender::Walpost => transports.contains(&"default"),
            Contender::Batching => transports.contains(&"auto"),
            _ => true,
        });
        if options.debezium {
            contenders.insert(0, Contender::Debezium);
        }
        Self {
            rates: named_or_all(&RATES, words),
            partitions: named_or_all(&PARTITIONS, words),
            contenders,
        }
    }
}

fn named_or_all<T: Copy + ToString>(all: &[T], words: &[String]) -> Vec<T> {
    let mut named = all.to_vec();
    named.retain(|value| words.contains(&value.to_string()));
    if named.is_empty() {
        all.to_vec()
    } else {
        named
    }
}

impl<'a> Pipeline<'a> {
    fn new(stage: &'a Stage, partitions: i32) -> Self {
        stage.prepare(&PLAIN);
        let prefix = random::name("steady");
        let topic = PLAIN.topic(&prefix);
        stage.scene.kafka.create_topic(&topic, partitions, &[]);
        Self {
            stage,
            slot: stage.create_slot(),
            prefix,
            topic,
            rows: 0,
        }
    }

    /// Commits rows while the process `connector` publishes them, and measures the last `time` of that.
    fn load(&mut self, connector: u32, rate: u64, time: Duration) -> Period {
        let kafka = &self.stage.scene.kafka;
        let consumer = audit::follower(&kafka.bootstrap(), std::slice::from_ref(&self.topic));
        let mut client = self.stage.connect();
        let insert = client.prepare(&PLAIN.insert_by_number()).unwrap();
        let pace = Pace {
            rate,
            unmeasured: rate * SETTLE.as_secs(),
            samples: rate * time.as_secs().max(1),
        };
        let last = self.rows + pace.rows();
        let first_measured = last - pace.samples + 1;
        let (mut stopwatches, mut percents) = (None, None);
        let latency = latency::follow_after(&consumer, self.rows, pace, |n| {
            if n == first_measured {
                // Only now is it certain that the connector streams.
                let walsender = self.walsender(&mut client);
                stopwatches = Some([connector, kafka.pid(), walsender].map(Stopwatch::start));
            }
            let began = Instant::now();
            client.execute(&insert, &[&n.cast_signed()]).unwrap();
            if n == last {
                let stopped = stopwatches.take().unwrap();
                percents = Some(stopped.map(|watch| watch.percent_of(watch.began.elapsed())));
            }
            began
        });
        self.rows = last;
        let [connector, broker, walsender] = percents.unwrap();
        Period {
            latency,
            connector,
            broker,
            walsender,
        }
    }

    fn walsender(&self, client: &mut Client) -> u32 {
        let sql = "select active_pid from pg_replication_slots where slot_name = $1";
        let pid: i32 = client.query_one(sql, &[&self.slot]).unwrap().get(0);
        pid.cast_unsigned()
    }

    /// Checks all records, once the connector has stopped.
    fn finish(self) {
        self.stage.drop_slot(&self.slot);
        let kafka = &self.stage.scene.kafka;
        let (before, after) = PLAIN.proof;
        audit::outbox_records(&kafka.bootstrap(), &self.topic, self.rows, |n, value| {
            let start = format!("{before}{n}{after}");
            assert!(value.starts_with(start.as_bytes()), "the value of row {n}");
        });
        kafka.delete_topic(&self.topic);
    }
}

impl Period {
    fn record(
        &self,
        cells: &mut BTreeMap<Cell, Results>,
        cell: Cell,
        contender: &str,
        other: &[(&str, f64)],
    ) {
        let Cell { partitions, rate } = cell;
        let results = cells.entry(cell).or_insert_with(|| {
            let title = format!("{partitions} partitions, {rate} events/s");
            Results::new(&format!("steady-{partitions}-{rate}"), title)
        });
        let mut figures = vec![
            ("cpu_percent", self.connector),
            ("broker_cpu_percent", self.broker),
            ("walsender_cpu_percent", self.walsender),
        ];
        figures.extend_from_slice(other);
        print!("{partitions} partitions {rate:>5}/s  ");
        results.add_latency(contender, &self.latency, &figures);
    }
}

impl Stopwatch {
    fn start(pid: u32) -> Self {
        Self {
            pid,
            began: Instant::now(),
            cpu_before: usage::cpu(pid),
        }
    }

    /// The process's CPU time since the start, in percent of `time`.
    fn percent_of(&self, time: Duration) -> f64 {
        100.0 * (usage::cpu(self.pid) - self.cpu_before).div_duration_f64(time)
    }
}
