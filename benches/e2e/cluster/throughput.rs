//! Backlogs, and what a connector keeps after one.

use std::time::{Duration, Instant};

use super::debezium::Debezium;
use super::results::{
    BASELINE, CEILING, DEBEZIUM, LOADED_CEILING, LOOPBACK, Results, WALPOST, build_name,
};
use crate::audit;
use crate::backlog::{Backlog, Setup, Stage};
use crate::bare::Bare;
use crate::ceiling::Gear;
use crate::contender::{self, Run, Watch};
use crate::options::Options;
use crate::support::usage;
use crate::throughput::discard;
use crate::workload::PLAIN;

const ROWS: u64 = 300_000;
pub(super) const PER_TRANSACTION: u64 = 100;

/// Long enough for the pool to shrink and for tokio's blocking threads to end.
const IDLE: Duration = Duration::from_secs(14);

fn backlog<'a>(stage: &'a Stage, options: &Options, partitions: i32) -> Backlog<'a> {
    let (rows, slots) = (options.rows(ROWS), 2 + 3 * options.rounds);
    Backlog::write(stage, &PLAIN, rows, PER_TRANSACTION, partitions, slots)
}

pub(super) fn figures(run: Run) -> [(&'static str, f64); 3] {
    [
        ("events_per_s", run.rate),
        ("cpu_us_per_event", run.cpu_per_million),
        ("peak_mb", run.peak as f64 / 1e6),
    ]
}

pub(super) fn loopback(stage: &Stage, options: &Options, partitions: i32, results: &mut Results) {
    let backlog = backlog(stage, options, partitions);
    // The CPU time covers the bare reader and, if it runs, the bare producer.
    let ceiling = || {
        let before = usage::cpu(std::process::id());
        let rate = discard(&backlog, Gear::Batched).rate;
        let cpu = usage::cpu(std::process::id()) - before;
        let cpu_us = cpu.as_secs_f64() * 1e6 / backlog.rows as f64;
        [("events_per_s", rate), ("cpu_us_per_event", cpu_us)]
    };
    let (bare, (_, topic)) = (
        Bare::at(&stage.scene.kafka.bootstrap(), None),
        backlog.topic("bare"),
    );
    for round in 1..=options.rounds {
        results.add(CEILING, &ceiling());
        let run = drain_with_each_build(&backlog, options, round, Setup::default(), results);
        results.add(LOADED_CEILING, &bare.loading(&topic, run.rate, ceiling));
    }
}

/// Returns the run of this build. Round 1 uses slots 3 and 4, and leaves slot 2 to its caller.
fn drain_with_each_build(
    backlog: &Backlog<'_>,
    options: &Options,
    round: usize,
    setup: Setup,
    results: &mut Results,
) -> Run {
    let (run, _) = options.paired(round, |baseline| {
        let slot = backlog.slot(3 * round + usize::from(baseline));
        let run = contender::walpost(backlog, slot, Setup { baseline, ..setup });
        results.add(build_name(baseline), &figures(run));
        run
    });
    run
}

pub(super) fn delayed(
    stage: &Stage,
    options: &Options,
    debezium: Option<&mut Debezium<'_>>,
    round_trip_ms: u64,
    results: &mut Results,
) {
    let backlog = backlog(stage, options, 96);
    let setup = Setup {
        round_trip_ms,
        ..Setup::default()
    };
    for round in 1..=options.rounds {
        let run = contender::walpost(&backlog, backlog.slot(3 * round - 1), Setup::default());
        results.add(LOOPBACK, &figures(run));
        drain_with_each_build(&backlog, options, round, setup, results);
    }
    let Some(debezium) = debezium else { return };
    for (slot, name) in ["Debezium, warm-up", DEBEZIUM].into_iter().enumerate() {
        let (prefix, topic) = backlog.topic("debezium");
        let (worker, connector) = stage.files_for(&PLAIN, backlog.slot(slot), &prefix, setup);
        // Java allocates a whole batch per partition, and blocks when its buffer is used up.
        let connector =
            contender::for_throughput(connector).set("producer.override.batch.size", "131072");
        let watch = Watch::new(&backlog, &topic);
        let follow = |pid| watch.follow(pid, Instant::now(), || ());
        results.add(
            name,
            &figures(debezium.run(setup.delivery, (worker, connector), follow)),
        );
        audit::records(&backlog, &topic);
    }
}

pub(super) fn idle(stage: &Stage, options: &Options, results: &mut Results) {
    let backlog = Backlog::write(stage, &PLAIN, options.rows(100_000), PER_TRANSACTION, 96, 2);
    let mut processes = Vec::new();
    let contenders = 1 + usize::from(options.baseline.is_some());
    for (index, name) in [WALPOST, BASELINE].into_iter().take(contenders).enumerate() {
        let setup = Setup {
            round_trip_ms: 5,
            baseline: name == BASELINE,
            ..Setup::default()
        };
        let (slot, (prefix, _)) = (backlog.slot(index), backlog.topic("idle"));
        processes.push((name, stage.walpost(&PLAIN, slot, &prefix, setup)));
        backlog.wait_confirmed(slot);
    }
    std::thread::sleep(IDLE);
    for (name, mut walpost) in processes {
        let figures = [
            ("threads", usage::threads(walpost.pid()) as f64),
            ("sockets", usage::sockets(walpost.pid()) as f64),
            ("resident_mb", walpost.memory() as f64 / 1e6),
        ];
        results.add(name, &figures);
        walpost.stop();
    }
}
