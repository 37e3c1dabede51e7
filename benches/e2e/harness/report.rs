//! What is printed.

use std::time::Duration;

use crate::fleet::Fleet;
use crate::harness::backlog::Delivery;
use crate::harness::ceiling::Pass;
use crate::harness::contender::Run;
use crate::latency::Latency;
use crate::recovery::Back;

/// The rounds of one backlog.
#[derive(Debug, Default)]
pub(crate) struct Results {
    rounds: Vec<Round>,
}

/// One round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Round {
    pub(crate) plain: Pass,
    pub(crate) batched: Pass,
    pub(crate) at_least: Run,
    /// At least once, with `transport=auto`.
    pub(crate) auto: Run,
    pub(crate) exactly: Run,
}

impl Results {
    pub(crate) fn add(&mut self, round: Round) {
        self.rounds.push(round);
    }

    /// The median of each figure of a run over the rounds.
    fn run(&self, pick: fn(&Round) -> &Run) -> Run {
        let run = |figure: fn(&Run) -> f64| self.median(|round| figure(pick(round)));
        Run {
            rate: run(|run| run.rate),
            whole_rate: run(|run| run.whole_rate),
            cpu_per_million: run(|run| run.cpu_per_million),
            client_cpu_per_million: run(|run| run.client_cpu_per_million),
            broker_cpu_per_million: run(|run| run.broker_cpu_per_million),
            first: Duration::from_secs_f64(run(|run| run.first.as_secs_f64())),
            peak: run(|run| run.peak as f64) as u64,
        }
    }

    /// The median over the rounds.
    fn median(&self, figure: impl Fn(&Round) -> f64) -> f64 {
        median(self.rounds.iter().map(figure).collect())
    }
}

pub(crate) fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[(figures.len() - 1) / 2].midpoint(figures[figures.len() / 2])
}

pub(crate) fn median_and_range(figures: &[f64]) -> String {
    let least = figures.iter().copied().fold(f64::INFINITY, f64::min);
    let most = figures.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    format!("{:.2} ({least:.2} to {most:.2})", median(figures.to_vec()))
}

pub(crate) fn machine() {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').next().unwrap_or_default();
    println!("{cores} cores, load {load} before the start; everything runs on this machine");
}

pub(crate) fn servers(postgres: u32, kafka: &str, nodes: usize) {
    println!(
        "Postgres {postgres} (wal_level=logical, fsync off, shared_buffers 256 MB), Kafka {kafka} ({nodes}-node KRaft cluster)"
    );
}

pub(crate) fn headline(text: &str) {
    println!("\n== {text}");
}

pub(crate) fn backlog(rows: u64, per_transaction: u64, payload: i32, time: Duration) {
    println!(
        "backlog: {rows} rows, {per_transaction} a transaction, payload {payload} bytes, written \
         in {:.1} s",
        time.as_secs_f64()
    );
}

pub(crate) fn round(number: usize, round: &Round) {
    let pass = |pass: Pass| format!("{}/s ({} reads)", thousands(pass.rate), pass.reads);
    let run = |run: Run| {
        let ratio = run.rate / round.batched.rate;
        format!("{}/s ({ratio:.2})", thousands(run.rate))
    };
    println!(
        "round {number}: discard plain {}, batched {}; walpost {}, auto {}, exactly once {}",
        pass(round.plain),
        pass(round.batched),
        run(round.at_least),
        run(round.auto),
        run(round.exactly),
    );
}

/// Medians over the rounds; ratios are medians of the ratios within a round.
pub(crate) fn table(results: &Results, debezium: Option<Run>) {
    println!(
        "{:<26} {:>9} {:>9} {:>9} {:>10} {:>10} {:>9} {:>9}",
        "", "events/s", "of batch.", "from 0 s", "CPU s/M", "broker", "peak", "first"
    );
    let plain = results.median(|round| round.plain.rate);
    let batched = results.median(|round| round.batched.rate);
    let of_batched = results.median(|round| round.plain.rate / round.batched.rate);
    println!(
        "{:<26} {:>9} {:>9.2}",
        "discard, plain",
        thousands(plain),
        of_batched
    );
    println!(
        "{:<26} {:>9} {:>9.2}",
        "discard, batched",
        thousands(batched),
        1.0
    );
    let walpost = results.run(|round| &round.at_least);
    let exactly = results.run(|round| &round.exactly);
    let ratio = results.median(|round| round.at_least.rate / round.batched.rate);
    contender("walpost", &walpost, ratio);
    let ratio = results.median(|round| round.auto.rate / round.batched.rate);
    contender("walpost, auto", &results.run(|round| &round.auto), ratio);
    let ratio = results.median(|round| round.exactly.rate / round.batched.rate);
    contender("walpost, exactly once", &exactly, ratio);
    let kept = results.median(|round| round.exactly.rate / round.at_least.rate);
    println!("exactly once against at least once: {kept:.2} of the events/s");
    if let Some(debezium) = debezium {
        contender("Debezium, one cold run", &debezium, debezium.rate / batched);
        println!(
            "walpost against that run: {:.1} times the events/s, {:.1} times the events per CPU \
             second, {:.0} times less memory",
            walpost.rate / debezium.rate,
            debezium.cpu_per_million / walpost.cpu_per_million,
            debezium.peak as f64 / walpost.peak as f64
        );
    }
}

/// Judges the rate with `transport=auto`, as a share of the batched ceiling.
pub(crate) fn auto_target(results: &Results, least: f64) {
    let ratio = |round: &Round| round.auto.rate / round.batched.rate;
    let range = median_and_range(&Vec::from_iter(results.rounds.iter().map(ratio)));
    let verdict = if results.median(ratio) >= least {
        "met"
    } else {
        "MISSED"
    };
    println!("target auto / batched ceiling >= {least}: {range}, {verdict}");
}

/// The ratios of this build's runs to the baseline's: their median and range.
pub(crate) fn against_baseline(delivery: &str, pairs: &[(Run, Run)]) {
    let ratio = |figure: fn(&Run) -> f64| {
        let ratio = |(ours, theirs): &(Run, Run)| figure(ours) / figure(theirs);
        median_and_range(&Vec::from_iter(pairs.iter().map(ratio)))
    };
    println!(
        "{delivery}, against the baseline: {} of its events/s, {} of its CPU time",
        ratio(|run| run.rate),
        ratio(|run| run.cpu_per_million)
    );
}

fn contender(name: &str, run: &Run, ratio: f64) {
    println!(
        "{name:<26} {:>9} {ratio:>9.2} {:>9} {:>10.2} {:>10.2} {:>6.1} MB {:>6.2} s",
        thousands(run.rate),
        thousands(run.whole_rate),
        run.cpu_per_million,
        run.broker_cpu_per_million,
        run.peak as f64 / f64::from(1 << 20),
        run.first.as_secs_f64(),
    );
}

pub(crate) fn latency_header() {
    println!(
        "{:<34} {:>8} {:>9} {:>9} {:>9} {:>9}",
        "", "samples", "p50 ms", "p90 ms", "p99 ms", "max ms"
    );
}

pub(crate) fn latency(name: &str, latency: &Latency) {
    let at = |share| latency.at(share).as_secs_f64() * 1e3;
    println!(
        "{name:<34} {:>8} {:>9.2} {:>9.2} {:>9.2} {:>9.2}",
        latency.samples(),
        at(0.5),
        at(0.9),
        at(0.99),
        at(1.0)
    );
}

pub(crate) fn latency_ratio(bare: &Latency, walpost: &Latency) {
    let ratio = |share| walpost.at(share).as_secs_f64() / bare.at(share).as_secs_f64();
    println!(
        "walpost against bare: p50 {:.2} times, p99 {:.2} times",
        ratio(0.5),
        ratio(0.99)
    );
}

pub(crate) fn recovery_header() {
    println!(
        "{:<48} {:>7} {:>11} {:>9} {:>11} {:>9}",
        "", "samples", "streamed ms", "max ms", "event in ms", "max ms"
    );
}

/// The median of each time, and its worst.
pub(crate) fn recovery(fault: &str, delivery: Delivery, times: &[Back]) {
    let sorted = |pick: fn(&Back) -> Duration| {
        let mut sorted: Vec<u128> = times.iter().map(|back| pick(back).as_millis()).collect();
        sorted.sort_unstable();
        (sorted[sorted.len() / 2], sorted[sorted.len() - 1])
    };
    let name = match delivery {
        Delivery::AtLeastOnce => fault.to_owned(),
        Delivery::ExactlyOnce => format!("{fault}, exactly once"),
    };
    let (streamed, confirmed) = (sorted(|back| back.streamed), sorted(|back| back.confirmed));
    println!(
        "{name:<48} {:>7} {:>11} {:>9} {:>11} {:>9}",
        times.len(),
        streamed.0,
        streamed.1,
        confirmed.0,
        confirmed.1
    );
}

fn thousands(rate: f64) -> String {
    format!("{:.1} k", rate / 1e3)
}

pub(crate) fn fleet(fleet: &Fleet) {
    let count = fleet.connectors;
    headline(&format!(
        "{count} connectors in one process, a database each"
    ));
    println!(
        "all stream after {:.2} s; {:.1} MB, {:.1} threads, {:.2} sessions beside the walsender and \
         {:.2} ms of processor time a second without events, for each",
        fleet.start.as_secs_f64(),
        fleet.memory as f64 / 1e6 / count as f64,
        fleet.threads as f64 / count as f64,
        fleet.sessions as f64 / count as f64,
        fleet.idle.as_secs_f64() * 1e3 / count as f64,
    );
    latency_header();
    latency("400/s in all, commit to consumer", &fleet.latency);
}
