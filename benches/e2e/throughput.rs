//! A backlog, read by everybody in turn.

use crate::harness::backlog::{Backlog, Delivery, PARTITIONS, PUBLICATION, Setup, Stage};
use crate::harness::ceiling::{self, Gear, Pass, Stream};
use crate::harness::contender::{self, Run};
use crate::harness::options::Options;
use crate::harness::report::{self, Results, Round};
use crate::harness::workload::{FORMATS, PLAIN, Workload};

/// The share of the batched ceiling that a plain backlog should reach with `transport=auto`.
const AUTO_TARGET: f64 = 0.9;

/// The batching transport, and both delivery modes with this build and with the baseline.
const RUNS_PER_ROUND: usize = 5;

/// jsonb payload, string key, the router's defaults, at one and at a hundred rows a transaction; the
/// latter also into a topic with one partition, which takes one request at a time.
pub(crate) fn plain(stage: &Stage, options: &Options) {
    for (per_transaction, partitions, rows) in [
        (1, PARTITIONS, 300_000),
        (100, PARTITIONS, 400_000),
        (100, 1, 400_000),
    ] {
        let shape = (per_transaction, partitions);
        let results = compare(stage, options, &PLAIN, options.rows(rows), shape);
        report::auto_target(&results, AUTO_TARGET);
    }
}

/// The other formats, at a hundred rows a transaction.
pub(crate) fn formats(stage: &Stage, options: &Options) {
    for workload in &FORMATS {
        let shape = (100, PARTITIONS);
        compare(stage, options, workload, options.rows(200_000), shape);
    }
}

/// One backlog. The readers of a round follow one another, so that what else the machine does
/// meets them alike; ratios are taken within a round.
fn compare(
    stage: &Stage,
    options: &Options,
    workload: &Workload,
    rows: u64,
    (per_transaction, partitions): (u64, i32),
) -> Results {
    report::headline(&format!(
        "{}, {per_transaction} row{} a transaction, {partitions} partition{}",
        workload.name,
        if per_transaction == 1 { "" } else { "s" },
        if partitions == 1 { "" } else { "s" }
    ));
    // The discarding readers confirm nothing and share a slot.
    let slots = 2 + RUNS_PER_ROUND * options.rounds;
    let backlog = Backlog::write(stage, workload, rows, per_transaction, partitions, slots);
    let mut results = Results::default();
    let mut at_least_once_pairs = Vec::new();
    let mut exactly_once_pairs = Vec::new();
    for round in 0..options.rounds {
        let plain = discard(&backlog, Gear::Plain);
        let batched = discard(&backlog, Gear::Batched);
        let run = |slot: usize, setup: Setup| {
            contender::walpost(
                &backlog,
                backlog.slot(2 + RUNS_PER_ROUND * round + slot),
                setup,
            )
        };
        let with_auto = Setup {
            transport: Some("auto"),
            ..Setup::default()
        };
        let auto = run(4, with_auto);
        let (at_least, baseline) = options.paired(round, |baseline| {
            let setup = Setup {
                baseline,
                ..Setup::default()
            };
            run(usize::from(baseline), setup)
        });
        at_least_once_pairs.extend(baseline.map(|baseline| (at_least, baseline)));
        let (exactly, baseline) = options.paired(round, |baseline| {
            let setup = Setup {
                baseline,
                ..Delivery::ExactlyOnce.into()
            };
            run(2 + usize::from(baseline), setup)
        });
        exactly_once_pairs.extend(baseline.map(|baseline| (exactly, baseline)));
        let figures = Round {
            plain,
            batched,
            at_least,
            auto,
            exactly,
        };
        report::round(round + 1, &figures);
        results.add(figures);
    }
    let debezium: Option<Run> = options
        .debezium
        .then(|| contender::debezium(&backlog, backlog.slot(1)));
    report::table(&results, debezium);
    if options.baseline.is_some() {
        report::against_baseline("at least once", &at_least_once_pairs);
        report::against_baseline("exactly once", &exactly_once_pairs);
    }
    results
}

pub(crate) fn discard(backlog: &Backlog<'_>, gear: Gear) -> Pass {
    let scene = &backlog.stage.scene;
    let stream = Stream {
        port: scene.postgres.port(),
        database: &scene.name,
        slot: backlog.slot(0),
        publication: PUBLICATION,
    };
    backlog.stage.wait_released(stream.slot);
    ceiling::discard(&stream, backlog.rows, gear)
}
