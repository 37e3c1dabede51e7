//! A seeded simulation of the state machine against a model of Kafka.
//!
//! A seed decides the settings, the load and the faults of a run. The run passes if:
//!
//! - every acknowledged record is stored at its offset, and no record overtakes another;
//! - every transaction is whole or absent, as its reported outcome says;
//! - a producer fails only after a fault that retries cannot overcome;
//! - the work finishes once the faults stop.
//!
//! `WALPOST_SIMULATION_SEEDS=0..20000` selects other seeds. A range of one seed prints its events.

mod application;
mod broker;
mod cluster;
mod faults;
mod history;
mod log;
mod model;
mod network;
mod plan;
mod run;
mod traps;

use std::ops::Range;
use std::panic::catch_unwind;

use self::model::Model;
use self::run::Run;
use super::machine::Bug;

/// Simulated milliseconds, since the start of the run if it is a point in time.
type Millis = u64;

/// The error describes the rule that the machine has broken.
type Verdict = Result<(), String>;

const DEFAULT_SEEDS: Range<u64> = 0..200;

const BUGS: &[Bug] = &[
    Bug::PartitionTwice,
    Bug::ReuseSequence,
    Bug::PipelineFirstBatch,
    Bug::IgnoreIdleExpiry,
    Bug::IgnoreTimestampExpiry,
    Bug::CommitUnacknowledged,
    Bug::RepeatEndTxn,
    Bug::AnonymousBump,
    Bug::ContinueSequences,
    Bug::SixthBatch,
    Bug::MatchByPosition,
    Bug::MissingEntrySucceeds,
    Bug::InitAgain,
    Bug::ImplicitAck,
    Bug::DuplicateSucceeds,
    Bug::NoSequenceWrap,
    Bug::ProduceBeforeAdd,
    Bug::IgnoreThrottle,
    Bug::UnlimitedRequest,
];

fn seeds() -> Range<u64> {
    let Ok(range) = std::env::var("WALPOST_SIMULATION_SEEDS") else {
        return DEFAULT_SEEDS;
    };
    let (start, end) = range.split_once("..").expect("a range such as 0..20000");
    start.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn the_model_responds_to_the_traps_as_kafka_does() {
    for trap in traps::TRAPS {
        trap(&mut Model::new(2, 0));
    }
}

#[test]
fn the_machine_keeps_its_guarantees_under_faults() {
    let is_traced = seeds().count() == 1;
    let failures = seeds().filter_map(|seed| {
        let verdict = catch_unwind(|| {
            let mut run = Run::new(seed);
            run.is_traced = is_traced;
            run.finish()
        });
        let violation = verdict.unwrap_or(Err("panicked".to_owned())).err()?;
        Some(format!(
            "WALPOST_SIMULATION_SEEDS={seed}..{}: {violation}",
            seed + 1
        ))
    });
    let failures: Vec<String> = failures.take(10).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_seed_repeats_its_run() {
    let history = |seed| {
        let mut run = Run::new(seed);
        run.finish().unwrap();
        run.history
    };
    for seed in 0..5 {
        assert_eq!(history(seed), history(seed));
    }
}

/// Shortens the search for rare bugs. After a change the search may go further, and prints the new seed.
fn first_seed_for(bug: Bug) -> u64 {
    match bug {
        Bug::IgnoreIdleExpiry => 259,
        Bug::IgnoreTimestampExpiry => 52,
        Bug::RepeatEndTxn => 2068,
        Bug::ImplicitAck => 54,
        _ => 0,
    }
}

#[test]
fn the_simulation_finds_each_injected_bug() {
    let mut missed = Vec::new();
    for &bug in BUGS {
        let found = (first_seed_for(bug)..5000).find_map(|seed| {
            let violation = bug.inject(|| Run::new(seed).finish()).err()?;
            assert_eq!(Run::new(seed).finish(), Ok(()), "seed {seed} without a bug");
            Some(format!("seed {seed}: {violation}"))
        });
        match found {
            Some(found) => println!("{bug:?}: {found}"),
            None => missed.push(bug),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
