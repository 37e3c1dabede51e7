//! A stream with poison events, and the events that `inbox_repair` releases, against a healthy stream.

use std::collections::BTreeSet;

use super::loans::{APPLIED, BLOCKS, HEALTHY, LoanSink, POISON, event_id, payload};
use super::print_target;
use crate::harness::backlog::Stage;
use crate::support::wait;

const PARTITIONS: i32 = 12;
const PAYLOAD_BYTES: usize = 240;

pub(super) fn poison(stage: &Stage) {
    for events in [10_000, 100_000] {
        let healthy = drain(stage, events, &BTreeSet::new());
        let rejected: BTreeSet<i64> = (50..events).step_by(100).collect();
        let ratio = drain(stage, events, &rejected) / healthy;
        print_target(
            &format!("{events} events, time with 1% of poison / healthy <= 3"),
            ratio,
            ratio <= 3.0,
        );
    }
}

/// The seconds for a backlog in which the events with the numbers `rejected` are poison.
fn drain(stage: &Stage, events: i64, rejected: &BTreeSet<i64>) -> f64 {
    let mut sink = LoanSink::new(stage, PARTITIONS, &[]);
    for number in 0..events {
        let status = if rejected.contains(&number) {
            POISON
        } else {
            HEALTHY
        };
        sink.send(number, 1, &payload(status, PAYLOAD_BYTES));
    }
    let letters = i64::try_from(rejected.len()).unwrap();
    let mut walpost = sink.start();
    sink.wait_count(&mut walpost, APPLIED, events - letters);
    sink.wait_count(&mut walpost, BLOCKS, letters);
    walpost.stop();
    if letters > 0 {
        let found: BTreeSet<String> = sink
            .scene
            .records("dlq")
            .iter()
            .map(|letter| letter.header("id").unwrap().to_owned())
            .collect();
        let expected: BTreeSet<String> = rejected.iter().copied().map(event_id).collect();
        assert!(found == expected, "the queue has exactly the poison events");
    }
    let seconds = sink.applying_seconds();
    println!(
        "{events} events, {letters} poison: {seconds:.2} s, {:.0} events/s, {:.2} inbox inserts per event",
        events as f64 / seconds,
        inbox_inserts(&mut sink) as f64 / events as f64
    );
    seconds
}

/// Includes the rows that were rolled back. The sink must have stopped.
fn inbox_inserts(sink: &mut LoanSink) -> i64 {
    // A session reports its last statistics when it ends.
    let others = "select count(*) from pg_stat_activity
                  where datname = current_database() and pid <> pg_backend_pid()";
    wait::until("the sink's sessions end", wait::SOON, || {
        sink.scene.number(others) == Some(0)
    });
    sink.scene
        .number("select n_tup_ins from pg_stat_user_tables where relname = 'inbox'")
        .unwrap()
}

pub(super) fn repair(stage: &Stage) {
    const HEALTHY_EVENTS: i64 = 100_000;
    let usual_rate = HEALTHY_EVENTS as f64 / drain(stage, HEALTHY_EVENTS, &BTreeSet::new());
    for keys in [2_000, 20_000] {
        let seconds = release(stage, keys);
        let rate = keys as f64 / seconds;
        println!("{keys} repaired keys: {seconds:.2} s, {rate:.0} events/s");
        let ratio = rate / usual_rate;
        print_target(
            &format!("{keys} keys, rate after a repair / usual >= 0.1"),
            ratio,
            ratio >= 0.1,
        );
    }
}

/// The seconds for applying one waiting event of each key after its repair.
fn release(stage: &Stage, keys: i64) -> f64 {
    const WAITING: &str = "select count(*) from inbox_waiting";
    const REPAIR: &str =
        "select count(*) from inbox_aggregate where inbox_repair(consumer, aggregate, 0, 1)";
    let mut sink = LoanSink::new(stage, PARTITIONS, &[("apply.versions", "delta")]);
    let value = payload(HEALTHY, PAYLOAD_BYTES);
    for number in 0..keys {
        sink.send(number, 2, &value);
    }
    let mut walpost = sink.start();
    sink.wait_count(&mut walpost, WAITING, keys);
    // Autovacuum would have done this by the time that an operator repairs.
    sink.scene.sql("analyze inbox_aggregate, inbox_waiting");
    assert_eq!(sink.scene.number(REPAIR), Some(keys));
    sink.wait_count(&mut walpost, APPLIED, keys);
    walpost.stop();
    assert_eq!(sink.scene.number(WAITING), Some(0));
    sink.applying_seconds()
}
