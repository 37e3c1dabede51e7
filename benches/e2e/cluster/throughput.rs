//! Backlogs, and what a connector keeps after one.

use std::fmt;
use std::time::{Duration, Instant};

use super::debezium::Debezium;
use super::results::{CEILING, LOADED_CEILING, LOOPBACK, Results, WALPOST};
use super::turns::{Contender, Turn, round, turns, walposts};
use crate::harness::audit;
use crate::harness::backlog::{Backlog, PARTITIONS, Setup, Stage};
use crate::harness::bare::Bare;
use crate::harness::ceiling::Gear;
use crate::harness::contender::{self, Run, Watch};
use crate::harness::options::{Options, Step};
use crate::harness::workload::PLAIN;
use crate::support::usage;
use crate::throughput::discard;

const ROWS: u64 = 300_000;
pub(super) const PER_TRANSACTION: u64 = 100;

/// Long enough for the pool to shrink and for tokio's blocking threads to end.
const IDLE: Duration = Duration::from_secs(14);

/// Where a backlog goes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub(super) round_trip_ms: u64,
    pub(super) partitions: i32,
}

impl Route {
    pub(super) const LOCAL: Self = Self::new(0, PARTITIONS);
    /// One request per round trip limits the rate.
    pub(super) const DISTANT_PARTITION: Self = Self::new(30, 1);

    pub(super) const fn new(round_trip_ms: u64, partitions: i32) -> Self {
        Self {
            round_trip_ms,
            partitions,
        }
    }

    pub(super) fn setup(self) -> Setup {
        Setup {
            round_trip_ms: self.round_trip_ms,
            ..Setup::default()
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.partitions == 1 { "" } else { "s" };
        write!(
            f,
            "{} ms round trip, {} partition{plural}",
            self.round_trip_ms, self.partitions
        )
    }
}

pub(super) fn figures(run: Run) -> [(&'static str, f64); 4] {
    [
        ("events_per_s", run.rate),
        ("cpu_us_per_event", run.cpu_per_million),
        ("client_cpu_us_per_event", run.client_cpu_per_million),
        ("peak_mb", run.peak as f64 / 1e6),
    ]
}

pub(super) fn loopback(stage: &Stage, options: &Options, partitions: i32, results: &mut Results) {
    let contenders = walposts(options);
    let (rows, slots) = (options.rows(ROWS), 1 + contenders.len() * options.rounds);
    let backlog = Backlog::write(stage, &PLAIN, rows, PER_TRANSACTION, partitions, slots);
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
    // The ceiling reads the first slot.
    let mut slots = (1..slots).map(|index| backlog.slot(index));
    let has_references = options.runs(Step::References);
    for number in 0..options.rounds {
        if has_references {
            results.add(CEILING, &ceiling());
        }
        for turn in round(&contenders, number) {
            let setup = turn.setup(Setup::default());
            let run = contender::walpost(&backlog, slots.next().unwrap(), setup);
            results.add(&turn.name(), &figures(run));
            if has_references && turn.contender == Contender::Walpost {
                results.add(LOADED_CEILING, &bare.loading(&topic, run.rate, ceiling));
            }
        }
    }
}

/// Drains `backlog` from `slot` with the contender of `turn`.
pub(super) fn drain(
    backlog: &Backlog<'_>,
    slot: &str,
    setup: Setup,
    turn: Turn,
    debezium: &mut Option<&mut Debezium<'_>>,
    results: &mut Results,
) {
    let run = match (turn.contender, debezium) {
        (Contender::Debezium, Some(debezium)) => run_debezium(debezium, backlog, slot, setup),
        _ => contender::walpost(backlog, slot, turn.setup(setup)),
    };
    results.add(&turn.name(), &figures(run));
}

fn run_debezium(
    debezium: &mut Debezium<'_>,
    backlog: &Backlog<'_>,
    slot: &str,
    setup: Setup,
) -> Run {
    let (stage, (prefix, topic)) = (backlog.stage, backlog.topic("debezium"));
    let (worker, connector) = stage.files_for(backlog.workload, slot, &prefix, setup);
    let mut connector = contender::for_throughput(connector);
    if backlog.partitions > PARTITIONS {
        // Java allocates a whole batch per partition, and blocks when its buffer is used up.
        connector = connector.set("producer.override.batch.size", "131072");
    }
    let watch = Watch::new(backlog, &topic);
    let follow = |pid| watch.follow(pid, Instant::now(), || ());
    let run = debezium.run(setup.delivery, (worker, connector), follow);
    audit::records(backlog, &topic);
    stage.scene.kafka.delete_topic(&topic);
    run
}

pub(super) fn delayed(
    stage: &Stage,
    options: &Options,
    mut debezium: Option<&mut Debezium<'_>>,
    route: Route,
    results: &mut Results,
) {
    let turns = turns(options, debezium.is_some());
    let (rows, slots) = (options.rows(ROWS), turns.len() + options.rounds);
    let backlog = Backlog::write(
        stage,
        &PLAIN,
        rows,
        PER_TRANSACTION,
        route.partitions,
        slots,
    );
    let mut slots = (0..slots).map(|index| backlog.slot(index));
    for turn in turns {
        let slot = slots.next().unwrap();
        drain(&backlog, slot, route.setup(), turn, &mut debezium, results);
        if options.runs(Step::References) && turn.name() == WALPOST {
            let run = contender::walpost(&backlog, slots.next().unwrap(), Setup::default());
            results.add(LOOPBACK, &figures(run));
        }
    }
}

pub(super) fn idle(stage: &Stage, options: &Options, results: &mut Results) {
    let turns = round(&walposts(options), 0);
    let rows = options.rows(100_000);
    let backlog = Backlog::write(stage, &PLAIN, rows, PER_TRANSACTION, 96, turns.len());
    let mut processes = Vec::new();
    for (index, turn) in turns.into_iter().enumerate() {
        let setup = turn.setup(Setup {
            round_trip_ms: 5,
            ..Setup::default()
        });
        let (slot, (prefix, _)) = (backlog.slot(index), backlog.topic("idle"));
        processes.push((turn.name(), stage.walpost(&PLAIN, slot, &prefix, setup)));
        backlog.wait_confirmed(slot);
    }
    std::thread::sleep(IDLE);
    for (name, mut walpost) in processes {
        let figures = [
            ("threads", usage::threads(walpost.pid()) as f64),
            ("sockets", usage::sockets(walpost.pid()) as f64),
            ("resident_mb", walpost.memory() as f64 / 1e6),
        ];
        results.add(&name, &figures);
        walpost.stop();
    }
}
