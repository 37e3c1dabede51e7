//! One transaction that exceeds `outbox.transaction.buffer.bytes`, with and without updates of its rows.

use crate::harness::backlog::{Backlog, Setup, Stage};
use crate::harness::contender::{self, Run};
use crate::harness::options::Options;
use crate::harness::workload::PLAIN;
use crate::harness::{audit, report};
use crate::offsets::print_target;

const TIME_TARGET: f64 = 15.0;
const MEMORY_TARGET: f64 = 2.0;

const LIMIT: &str = "outbox.transaction.buffer.bytes";

/// Holds the whole transaction in memory, without which 0.10.0 stops at its first update.
const UNLIMITED: &str = "8000000000";

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let rows = options.rows(1_000_000);
    for has_updates in [false, true] {
        let [usual, large] =
            [rows / 10, rows].map(|rows| best_run(stage, options, rows, has_updates));
        let time = 10.0 * usual.whole_rate / large.whole_rate;
        print_target("time for ten times the events", time, TIME_TARGET);
        let memory = large.peak as f64 / usual.peak as f64;
        print_target("memory for ten times the events", memory, MEMORY_TARGET);
    }
}

/// Prints all rounds, and returns the fastest of this build.
fn best_run(stage: &Stage, options: &Options, rows: u64, has_updates: bool) -> Run {
    let mut transaction = PLAIN.insert_all(rows);
    if has_updates {
        // As an ORM does it, the second statement sets the payloads.
        transaction = format!(
            "create temporary table final (like outbox) on commit drop;
             {};
             insert into outbox select id, aggregatetype, aggregateid, type, '{{}}' from final;
             update outbox set payload = final.payload from final where final.id = outbox.id",
            transaction.replace("into outbox", "into final")
        );
    }
    let variant = if has_updates { "with" } else { "without" };
    report::headline(&format!(
        "{rows} events in one transaction {variant} updates, from the process's start"
    ));
    let slots = 2 * options.rounds;
    let backlog = Backlog::of_transaction(stage, &PLAIN, rows, &transaction, slots);
    let mut runs = Vec::new();
    for round in 0..options.rounds {
        let (walpost, baseline) = options.paired(round, |is_baseline| {
            let slot = backlog.slot(2 * round + usize::from(is_baseline));
            drain(&backlog, slot, is_baseline, is_baseline && has_updates)
        });
        print_run("walpost", rows, &walpost);
        match baseline {
            Some(run) if has_updates => print_run("baseline, all in memory", rows, &run),
            Some(run) => print_run("baseline", rows, &run),
            None => {}
        }
        runs.push(walpost);
    }
    runs.into_iter()
        .max_by(|a, b| a.whole_rate.total_cmp(&b.whole_rate))
        .unwrap()
}

fn drain(backlog: &Backlog<'_>, slot: &str, baseline: bool, is_unlimited: bool) -> Run {
    let stage = backlog.stage;
    let (prefix, topic) = backlog.topic("spill");
    let (worker, mut connector) = stage.files(&PLAIN, slot, &prefix);
    if is_unlimited {
        connector = connector.set(LIMIT, UNLIMITED);
    }
    let setup = Setup {
        baseline,
        ..Setup::default()
    };
    let run = contender::drain(backlog, slot, &topic, || {
        stage.start((worker, connector), setup)
    });
    audit::records(backlog, &topic);
    stage.scene.kafka.delete_topic(&topic);
    run
}

fn print_run(name: &str, rows: u64, run: &Run) {
    let first = run.first.as_secs_f64();
    let last = rows as f64 / run.whole_rate;
    let peak = run.peak / 1_000_000;
    println!(
        "  {name:<24} first record {first:>6.2} s, last {last:>6.2} s, peak memory {peak:>4} MB"
    );
}
