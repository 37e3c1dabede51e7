//! The test of the tests: each breaks for the walpost that breaks its promise. Part of
//! `make torture-check`, which has the build for it; what shows under random faults only is found by
//! the checker of `make torture`.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::Mutex;

use crate::support::{cleanup, command};

/// Tests that run side by side, each with servers of its own.
const JOBS: usize = 3;

/// What is broken, the test that has to break with it, and what that test has to say.
const FOUND: &[(&str, &str, &str)] = &[
    // A position that could not be written counts as stored.
    (
        "unstored",
        "offset::stores::stored_is_never_behind_what_the_slot_was_told",
        "the slot was told",
    ),
    // Positions are given out before Kafka has acknowledged what is before them.
    (
        "early",
        "publish::idle::a_frozen_kafka_holds_the_slot_before_the_waiting_row",
        "the slot stays before the row",
    ),
    // The end of a transaction counts as reached when it begins.
    (
        "part",
        "publish::loss::a_kill_inside_a_large_transaction_loses_none_of_it",
        "in vain: all of it arrives",
    ),
    // Events are committed by themselves, well before the position behind them.
    (
        "apart",
        "producer::exactly_once::a_transaction_over_the_limit_goes_on_inside_after_a_kill",
        "records of",
    ),
    // A clean stop waits for nothing.
    (
        "hasty",
        "publish::restart::a_clean_stop_repeats_nothing",
        "records of",
    ),
    // A poison event is skipped without its letter.
    (
        "skip",
        "deadletter::queue::poison_between_good_events_goes_to_the_topic_and_the_rest_stays_in_order",
        "confirmed, so it is there",
    ),
    // Records follow one that the broker may still refuse.
    (
        "overtake",
        "deadletter::poison::nothing_overtakes_the_first_record_of_a_partition",
        "records of",
    ),
    // A slot that is gone is taken for a first start.
    (
        "overlook",
        "publish::startup::a_stored_position_without_slot_is_a_gap",
        "walpost still runs",
    ),
    // Lag keeps its last good value.
    (
        "frozen",
        "observability::operations::lag_is_never_a_good_value_that_froze",
        "the lag is unknown",
    ),
    // Payloads are logged.
    (
        "leak",
        "config::secrets::events_that_arrive_leave_nothing_in_the_loudest_log",
        "a planted secret was said",
    ),
];

#[test]
fn each_broken_promise_breaks_its_test() {
    let todo = Mutex::new(FOUND.iter());
    let missed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..JOBS {
            scope.spawn(|| {
                loop {
                    let Some((kind, test, expected)) = todo.lock().unwrap().next() else {
                        break;
                    };
                    let said = run(kind, test);
                    if said.contains(expected) && said.contains("1 failed") {
                        eprintln!("torture-check: {kind:?} was found by {test}");
                    } else {
                        missed
                            .lock()
                            .unwrap()
                            .push(format!("{kind}: {test}:\n{said}"));
                    }
                }
            });
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not found:\n{}", missed.join("\n"));
}

/// Runs one test of this binary against a walpost that breaks the promise called `kind`.
fn run(kind: &str, test: &str) -> String {
    let broken = cleanup::folder("broken").join("walpost");
    let walpost = command::binary();
    let script = format!(
        "#!/bin/sh\nWALPOST_SABOTAGE={kind} exec '{}' \"$@\"\n",
        walpost.display()
    );
    std::fs::write(&broken, script).unwrap();
    std::fs::set_permissions(&broken, std::fs::Permissions::from_mode(0o755)).unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test])
        .env("WALPOST_BIN", broken)
        // Some injected bugs exist only with librdkafka.
        .env_remove("WALPOST_TEST_TRANSPORT")
        .output()
        .unwrap();
    let said = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    format!("{}{}", said.concat(), output.status)
}
