//! Change events: backlogs and initial snapshots, and what the mode costs the outbox path.

use super::debezium::Debezium;
use super::results::{OUTBOX, Results, build_name};
use super::throughput::{PER_TRANSACTION, Route, drain, figures};
use super::turns::{Turn, round, turns, walposts};
use crate::counts;
use crate::harness::audit::Lookup;
use crate::harness::backlog::{Backlog, PARTITIONS, Setup, Stage};
use crate::harness::contender;
use crate::harness::options::{Options, Step};
use crate::harness::workload::{CHANGE_SNAPSHOT, CHANGES, PLAIN, WIDE_CHANGES, Workload};
use crate::support::random;

const EVENTS: u64 = 200_000;

/// Inserts and updates, and then as many inserts through the outbox router.
pub(super) fn backlog(
    stage: &Stage,
    options: &Options,
    debezium: Option<&mut Debezium<'_>>,
    results: &mut Results,
) {
    let events = options.rows(EVENTS);
    drain_changes(stage, options, debezium, (&CHANGES, Route::LOCAL), results);
    if !options.runs(Step::References) {
        return;
    }
    let outbox = Backlog::write(
        stage,
        &PLAIN,
        events,
        PER_TRANSACTION,
        PARTITIONS,
        options.rounds,
    );
    for index in 0..options.rounds {
        let run = contender::walpost(&outbox, outbox.slot(index), Setup::default());
        results.add(OUTBOX, &figures(run));
    }
}

/// A backlog whose first half inserts rows, and whose second half updates them.
pub(super) fn drain_changes(
    stage: &Stage,
    options: &Options,
    mut debezium: Option<&mut Debezium<'_>>,
    (workload, route): (&Workload, Route),
    results: &mut Results,
) {
    let turns = turns(options, debezium.is_some());
    // A distant partition takes about a tenth of the rate.
    let divisor = if route.round_trip_ms > 0 { 5 } else { 1 };
    let events = options.rows(EVENTS) / divisor;
    let backlog = Backlog::write_with_updates(
        stage,
        workload,
        (events, events / 2),
        PER_TRANSACTION,
        route.partitions,
        turns.len(),
    );
    for (index, turn) in turns.into_iter().enumerate() {
        let slot = backlog.slot(index);
        drain(&backlog, slot, route.setup(), turn, &mut debezium, results);
    }
}

/// Updates of a table with 100 columns.
pub(super) fn wide_updates(
    stage: &Stage,
    options: &Options,
    mut debezium: Option<&mut Debezium<'_>>,
    results: &mut Results,
) {
    let turns = turns(options, debezium.is_some());
    let events = options.rows(EVENTS) / 5;
    let backlog = Backlog::write_with_updates(
        stage,
        &WIDE_CHANGES,
        (events, events),
        PER_TRANSACTION,
        PARTITIONS,
        turns.len(),
    );
    for (index, turn) in turns.into_iter().enumerate() {
        let slot = backlog.slot(index);
        drain(
            &backlog,
            slot,
            Setup::default(),
            turn,
            &mut debezium,
            results,
        );
    }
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
    mut debezium: Option<&mut Debezium<'_>>,
    results: &mut Results,
) {
    let table = snapshot_table(stage, options.rows(EVENTS));
    for turn in turns(options, debezium.is_some()) {
        // A connector takes a snapshot when it creates its slot.
        let slot = random::name("slot");
        drain(
            &table,
            &slot,
            Setup::default(),
            turn,
            &mut debezium,
            results,
        );
        stage.drop_slot(&slot);
    }
}

/// Ten times the rows, as a backlog and as a snapshot. The records are only counted.
pub(super) fn memory(stage: &Stage, options: &Options, results: &mut Results) {
    let rows = 10 * options.rows(EVENTS);
    let turns = round(&walposts(options), 0);
    let slots = turns.len();
    let backlog = Backlog::write(stage, &CHANGES, rows, PER_TRANSACTION, PARTITIONS, slots);
    for (index, turn) in turns.into_iter().enumerate() {
        stream_and_snapshot(&backlog, backlog.slot(index), turn, results);
    }
}

fn stream_and_snapshot(backlog: &Backlog<'_>, slot: &str, turn: Turn, results: &mut Results) {
    let stage = backlog.stage;
    let (kafka, new_slot) = (&stage.scene.kafka, random::name("slot"));
    for (workload, slot, [rate, peak]) in [
        (&CHANGES, slot, ["events_per_s", "peak_mb"]),
        (
            &CHANGE_SNAPSHOT,
            new_slot.as_str(),
            ["snapshot_rows_per_s", "snapshot_peak_mb"],
        ),
    ] {
        let (prefix, topic) = backlog.topic("memory");
        let start = || stage.walpost(workload, slot, &prefix, turn.setup(Setup::default()));
        let run = contender::drain(backlog, slot, &topic, start);
        let ends = Lookup::new(&kafka.bootstrap()).end_offsets(&topic, PARTITIONS);
        assert_eq!(
            ends.iter().sum::<i64>(),
            backlog.rows.cast_signed(),
            "records of {topic}"
        );
        results.add(
            &turn.name(),
            &[(rate, run.rate), (peak, run.peak as f64 / 1e6)],
        );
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
