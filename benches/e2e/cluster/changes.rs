//! Change events: backlogs and initial snapshots, and what the mode costs the outbox path.

use std::time::Instant;

use super::debezium::Debezium;
use super::results::{DEBEZIUM, OUTBOX, Results, WALPOST, build_name};
use super::throughput::{PER_TRANSACTION, figures};
use crate::audit::{self, Lookup};
use crate::backlog::{Backlog, Delivery, PARTITIONS, Setup, Stage};
use crate::contender::{self, Run, Watch};
use crate::counts;
use crate::options::Options;
use crate::support::random;
use crate::workload::{CHANGE_SNAPSHOT, CHANGES, CHANGES_WITH_SCHEMAS, PLAIN, Workload};

const EVENTS: u64 = 200_000;

/// Debezium's first run compiles its code paths, and warms up the broker.
const DEBEZIUM_RUNS: [&str; 2] = ["Debezium, warm-up", DEBEZIUM];

/// Inserts and updates, and then as many inserts through the outbox router.
pub(super) fn backlog(
    stage: &Stage,
    options: &Options,
    debezium: Option<&mut Debezium<'_>>,
    results: &mut Results,
) {
    let events = options.rows(EVENTS);
    drain_changes(stage, options, debezium, (&CHANGES, events), results);
    let outbox = Backlog::write(
        stage,
        &PLAIN,
        events,
        PER_TRANSACTION,
        PARTITIONS,
        options.rounds,
    );
    for round in 0..options.rounds {
        let run = contender::walpost(&outbox, outbox.slot(round), Setup::default());
        results.add(OUTBOX, &figures(run));
    }
}

/// Half as many events, because each is several times as large.
pub(super) fn with_schemas(
    stage: &Stage,
    options: &Options,
    debezium: Option<&mut Debezium<'_>>,
    results: &mut Results,
) {
    let load = (&CHANGES_WITH_SCHEMAS, options.rows(EVENTS) / 2);
    drain_changes(stage, options, debezium, load, results);
}

fn drain_changes(
    stage: &Stage,
    options: &Options,
    debezium: Option<&mut Debezium<'_>>,
    (workload, events): (&Workload, u64),
    results: &mut Results,
) {
    let slots = DEBEZIUM_RUNS.len() + options.rounds;
    let backlog = Backlog::write_with_updates(
        stage,
        workload,
        (events, events / 2),
        PER_TRANSACTION,
        PARTITIONS,
        slots,
    );
    let slots = Vec::from_iter((0..slots).map(|index| backlog.slot(index).to_owned()));
    compare(&backlog, &slots, debezium, results);
}

/// The table that an initial or an incremental snapshot reads. No slot has its rows.
pub(super) fn snapshot_table(stage: &Stage, rows: u64) -> Backlog<'_> {
    Backlog::write(
        stage,
        &CHANGE_SNAPSHOT,
        rows,
        PER_TRANSACTION,
        PARTITIONS,
        0,
    )
}

pub(super) fn snapshot(
    stage: &Stage,
    options: &Options,
    debezium: Option<&mut Debezium<'_>>,
    results: &mut Results,
) {
    let rows = options.rows(EVENTS);
    let table = snapshot_table(stage, rows);
    // A connector takes a snapshot when it creates its slot.
    let runs = 0..DEBEZIUM_RUNS.len() + options.rounds;
    let slots = Vec::from_iter(runs.map(|_| random::name("slot")));
    let unused = if debezium.is_some() {
        0
    } else {
        DEBEZIUM_RUNS.len()
    };
    compare(&table, &slots, debezium, results);
    slots[unused..]
        .iter()
        .for_each(|slot| stage.drop_slot(slot));
}

/// Runs Debezium on the first slots, and walpost on the others.
fn compare(
    backlog: &Backlog<'_>,
    slots: &[String],
    debezium: Option<&mut Debezium<'_>>,
    results: &mut Results,
) {
    if let Some(debezium) = debezium {
        for (name, slot) in DEBEZIUM_RUNS.into_iter().zip(slots) {
            results.add(name, &figures(run_debezium(debezium, backlog, slot)));
        }
    }
    for slot in &slots[DEBEZIUM_RUNS.len()..] {
        let run = contender::walpost(backlog, slot, Setup::default());
        results.add(WALPOST, &figures(run));
    }
}

fn run_debezium(debezium: &mut Debezium<'_>, backlog: &Backlog<'_>, slot: &str) -> Run {
    let (prefix, topic) = backlog.topic("debezium");
    let (worker, connector) = backlog.stage.files(backlog.workload, slot, &prefix);
    let files = (worker, contender::for_throughput(connector));
    let watch = Watch::new(backlog, &topic);
    let follow = |pid| watch.follow(pid, Instant::now(), || ());
    let run = debezium.run(Delivery::AtLeastOnce, files, follow);
    audit::records(backlog, &topic);
    run
}

/// Ten times the rows, as a backlog and as a snapshot. The records are only counted.
pub(super) fn memory(stage: &Stage, options: &Options, results: &mut Results) {
    let rows = 10 * options.rows(EVENTS);
    let backlog = Backlog::write(stage, &CHANGES, rows, PER_TRANSACTION, PARTITIONS, 1);
    let (kafka, new_slot) = (&stage.scene.kafka, random::name("slot"));
    for (workload, slot, [rate, peak]) in [
        (&CHANGES, backlog.slot(0), ["events_per_s", "peak_mb"]),
        (
            &CHANGE_SNAPSHOT,
            new_slot.as_str(),
            ["snapshot_rows_per_s", "snapshot_peak_mb"],
        ),
    ] {
        let (prefix, topic) = backlog.topic("memory");
        let start = || stage.walpost(workload, slot, &prefix, Setup::default());
        let run = contender::drain(&backlog, slot, &topic, start);
        let ends = Lookup::new(&kafka.bootstrap()).end_offsets(&topic, PARTITIONS);
        assert_eq!(
            ends.iter().sum::<i64>(),
            rows.cast_signed(),
            "records of {topic}"
        );
        results.add(WALPOST, &[(rate, run.rate), (peak, run.peak as f64 / 1e6)]);
        kafka.delete_topic(&topic);
    }
    stage.drop_slot(&new_slot);
}

/// The instructions per event of the outbox path, at 1 and 100 rows per transaction.
pub(super) fn outbox_counts(stage: &Stage, options: &Options, results: &mut Results) {
    let rows = options.rows(EVENTS) / 4;
    for (figure, per_transaction) in [("instructions_1", 1), ("instructions_100", 100)] {
        let backlog = Backlog::write(stage, &PLAIN, rows, per_transaction, PARTITIONS, 2);
        options.paired(0, |baseline| {
            let instructions = counts::per_event(&backlog, baseline).instructions;
            results.add(build_name(baseline), &[(figure, instructions)]);
        });
    }
}
