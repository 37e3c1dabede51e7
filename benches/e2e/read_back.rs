//! What reading Kafka back costs: `verify`, a repair, the recovery of a short gap, and the horizon.

use std::time::{Duration, Instant};

use postgres::Client;
use serde_json::Value;

use crate::harness::backlog::{Backlog, PARTITIONS, Setup, Stage};
use crate::harness::options::Options;
use crate::harness::report::{self, median};
use crate::harness::workload::{PLAIN, SMALL};
use crate::harness::{audit, contender};
use crate::support::command::{self, binary};
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::{Connector, Worker, usage, wait};

const GAP_ROWS: u64 = 1_000;
const PER_TRANSACTION: u64 = 1_000;
const FILL_LIMIT: Duration = Duration::from_secs(1_200);

/// A comparison reads the topics from a minute before its oldest row.
const TAIL: Duration = Duration::from_secs(62);

pub(crate) fn measure(stage: &Stage, options: &Options) {
    if cfg!(debug_assertions) {
        println!("this is a debug build: the bare consumer and COPY are too slow");
    }
    let [small, middle, large] = options.read_back_rows;
    horizon(stage, options);
    let mut outbox = Outbox::create(stage);
    outbox.grow_to(small);
    outbox.verify(options.rounds);
    outbox.repair();
    outbox.grow_to(middle);
    std::thread::sleep(TAIL);
    outbox.verify_period();
    outbox.recover(options.rounds);
    outbox.grow_to(large);
    outbox.verify(1);
    stage.drop_slot(&outbox.slot);
}

/// One backlog, drained by this build and by `BENCH_BASELINE` in turn.
fn horizon(stage: &Stage, options: &Options) {
    report::headline("streaming, against BENCH_BASELINE");
    if options.baseline.is_none() {
        return println!("not measured: BENCH_BASELINE is not set");
    }
    let (rows, slots) = (options.rows(400_000), 2 * options.rounds);
    let backlog = Backlog::write(stage, &PLAIN, rows, 100, PARTITIONS, slots);
    let (mut rates, mut cpu) = (Vec::new(), Vec::new());
    for round in 0..options.rounds {
        let run = |baseline| {
            let setup = Setup {
                baseline,
                ..Setup::default()
            };
            let slot = backlog.slot(2 * round + usize::from(baseline));
            contender::walpost(&backlog, slot, setup)
        };
        let (new, old) = options.paired(round, run);
        let old = old.unwrap();
        println!(
            "round {}: {:.0}/s and {:.2} CPU s/M; baseline {:.0}/s and {:.2} CPU s/M",
            round + 1,
            new.rate,
            new.cpu_per_million,
            old.rate,
            old.cpu_per_million
        );
        rates.push(new.rate / old.rate);
        cpu.push(new.cpu_per_million / old.cpu_per_million);
    }
    let (rate, cpu) = (median(rates), median(cpu));
    println!("of the baseline: rate {rate:.2}, CPU time {cpu:.2}");
}

/// A growing table and its topic, whose connector is stopped between measurements.
struct Outbox<'a> {
    stage: &'a Stage,
    client: Client,
    slot: String,
    topic: String,
    files: (Worker, Connector),
    rows: u64,
}

impl<'a> Outbox<'a> {
    fn create(stage: &'a Stage) -> Self {
        stage.prepare(&SMALL);
        let (slot, (prefix, topic)) = (stage.create_slot(), stage.topic("read_back"));
        Self {
            stage,
            client: stage.connect(),
            files: stage.files(&SMALL, &slot, &prefix),
            slot,
            topic,
            rows: 0,
        }
    }

    /// Returns the end of the WAL.
    fn insert(&mut self, rows: u64) -> i64 {
        let fill = SMALL.fill_range(self.rows + 1, self.rows + rows, PER_TRANSACTION);
        self.client.batch_execute(&fill).unwrap();
        self.rows += rows;
        let end = "select (pg_current_wal_lsn() - '0/0')::bigint";
        self.client.query_one(end, &[]).unwrap().get(0)
    }

    fn deliver(&mut self, rows: u64) {
        let mut walpost = self.stage.start(self.files.clone(), Setup::default());
        walpost.wait_streaming();
        let end = self.insert(rows);
        wait::until("the rows are delivered", FILL_LIMIT, || {
            assert!(walpost.is_running(), "walpost ended:\n{}", walpost.log());
            self.stage.confirmed(&mut self.client, &self.slot) >= end
        });
        walpost.stop();
    }

    fn grow_to(&mut self, rows: u64) {
        self.deliver(rows.saturating_sub(self.rows));
        // Otherwise the first reader would set the hint bits.
        for sql in ["vacuum analyze outbox", "checkpoint"] {
            self.client.batch_execute(sql).unwrap();
        }
    }

    fn verify(&mut self, rounds: usize) {
        report::headline(&format!("verify --all: {} events", self.rows));
        let (mut ratios, mut highest) = (Vec::new(), 0);
        for round in 1..=rounds {
            let bootstrap = self.stage.scene.kafka.bootstrap();
            let consumer = seconds(|| assert_eq!(audit::count(&bootstrap, &self.topic), self.rows));
            let copy = seconds(|| {
                let ids = self
                    .client
                    .copy_out("copy (select id from outbox) to stdout");
                std::io::copy(&mut ids.unwrap(), &mut std::io::sink()).unwrap();
            });
            let run = Command::run(&["verify", "--all"], &self.files);
            assert_eq!(run.result["published"], self.rows, "{}", run.result);
            let rate = |seconds: f64| self.rows as f64 / seconds;
            println!(
                "round {round}: verify {:.0}/s, bare consumer {:.0}/s, bare COPY {:.0}/s",
                rate(run.seconds),
                rate(consumer),
                rate(copy)
            );
            ratios.push(consumer.max(copy) / run.seconds);
            highest = run.peak.max(highest);
        }
        let (ratio, peak) = (median(ratios), highest as f64 / 1e6);
        println!("of the slower bare rate: {ratio:.2}; peak {peak:.0} MB");
    }

    /// The newest rows, with records that are dated by their commits and by a column.
    fn verify_period(&mut self) {
        let rows = self.rows;
        report::headline(&format!(
            "verify --since: a short period after {rows} events"
        ));
        let broker = self.stage.scene.kafka.pid();
        let (usual, began) = (self.files.1.clone(), Instant::now());
        let by_column = (usual.clone()).router("table.field.event.timestamp", "created_at");
        for (dated_by, connector) in [("a timestamp column", by_column), ("commit times", usual)] {
            self.files.1 = connector;
            self.deliver(GAP_ROWS);
            let since = format!("{}s", began.elapsed().as_secs() + 5);
            let before = usage::written(broker);
            let run = Command::run(&["verify", "--since", &since], &self.files);
            assert_eq!(run.result["published"], self.rows - rows, "{}", run.result);
            println!(
                "{} events with {dated_by}: {:.2} s; the broker sent {:.1} MB",
                self.rows - rows,
                run.seconds,
                (usage::written(broker) - before) as f64 / 1e6
            );
        }
    }

    /// Loses a row by setting the offset past it. A sort of the table would need temporary files.
    fn repair(&mut self) {
        report::headline(&format!(
            "verify --all --repair: one of {} events",
            self.rows
        ));
        let end = self.insert(1);
        let lsn = format!("{:X}/{:X}", end >> 32, end & 0xffff_ffff);
        let files = write_files(&self.files.0, &[&self.files.1]);
        let files: Vec<&str> = files.iter().map(String::as_str).collect();
        command::run(&[&["offsets", "set"], &files[..], &[&lsn]].concat()).expect(0);
        self.deliver(1);
        let before = self.temporary_bytes();
        let run = Command::run(&["verify", "--all", "--repair"], &self.files);
        assert_eq!(run.result["repaired"], 1, "{}", run.result);
        println!(
            "{:.2} s, peak {:.0} MB; Postgres wrote {:.1} MB of temporary files",
            run.seconds,
            run.peak as f64 / 1e6,
            (self.temporary_bytes() - before) as f64 / 1e6
        );
    }

    fn temporary_bytes(&mut self) -> i64 {
        let mut number = |sql| self.client.query_one(sql, &[]).unwrap().get::<_, i64>(0);
        // A session reports its statistics when it ends, at the latest.
        wait::until("walpost's sessions have ended", wait::SOON, || {
            number("select count(*) from pg_stat_activity where application_name ilike 'walpost%'")
                == 0
        });
        number("select temp_bytes from pg_stat_database where datname = current_database()")
    }

    fn recover(&mut self, rounds: usize) {
        let rows = self.rows;
        report::headline(&format!("recover: a gap of {GAP_ROWS} after {rows} events"));
        let bootstrap = self.stage.scene.kafka.bootstrap();
        let broker = self.stage.scene.kafka.pid();
        let sent = || usage::written(broker);
        let mut ratios = Vec::new();
        for round in 1..=rounds {
            self.stage.drop_slot(&self.slot);
            self.insert(GAP_ROWS);
            let scan = seconds(|| self.scan());
            let before = sent();
            let run = Command::run(&["recover"], &self.files);
            let read = sent() - before;
            assert_eq!(run.result["missing"], GAP_ROWS, "{}", run.result);
            let before = sent();
            assert_eq!(audit::count(&bootstrap, &self.topic), self.rows);
            let whole = sent() - before;
            println!(
                "round {round}: {:.2} s, a sequential scan {scan:.2} s; the broker sent {:.1} MB, and \
                 {:.1} MB for the whole topic",
                run.seconds,
                read as f64 / 1e6,
                whole as f64 / 1e6
            );
            ratios.push(run.seconds / scan);
        }
        println!("in sequential scans: {:.1}", median(ratios));
    }

    /// Reads every row in one process, and returns none.
    fn scan(&mut self) {
        let sql = "begin; set local max_parallel_workers_per_gather = 0;
                   select from outbox where type = ''; commit";
        self.client.batch_execute(sql).unwrap();
    }
}

fn seconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

/// A command that has succeeded.
struct Command {
    result: Value,
    seconds: f64,
    /// Highest resident memory.
    peak: u64,
}

impl Command {
    fn run(words: &[&str], (worker, connector): &(Worker, Connector)) -> Self {
        let mut command = plain(binary());
        command.args(words).args(["--format", "json"]);
        command.args(write_files(worker, &[connector]));
        command.env("WALPOST_LOG", "error");
        let (stdout, time, peak) = contender::command(&mut command);
        Self {
            result: serde_json::from_str(&stdout).unwrap(),
            seconds: time.as_secs_f64(),
            peak,
        }
    }
}
