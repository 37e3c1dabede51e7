//! `MODE=operator`: operations on a connector and its servers, after which the test takes the steps that walpost
//! gives. Delivery must resume, and Kafka must match the tables unless the status says what may be missing. A key's
//! outbox events must be in commit order, apart from those of a snapshot and of a step that accepts another order.
//!
//! The rounds share only the broker, so a run continues after a failure.

mod deleted_events;
mod deployment;
mod growth;
mod journal;
mod oracle;
mod plan;
mod process;
mod round;
mod self_healing;
mod tables;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Instant;

use crate::brokers::KAFKA_VERSION;
use crate::settings::{self, Settings};
use crate::support::advice::Prediction;
use crate::support::kafka::{Options, VERSION_OVERRIDE};
use crate::support::{Kafka, command};
use journal::Journal;
use plan::Plan;

/// Each round creates and deletes several topics, so those must be cheap. The size limit is below that of a
/// producer, so that one step raises it for a poison event.
const BROKER_PROPERTIES: &[(&str, &str)] = &[
    ("num.partitions", "2"),
    ("log.index.size.max.bytes", "65536"),
    ("message.max.bytes", "200000"),
];

#[derive(Default)]
struct Summary {
    rounds: u64,
    /// How many rounds had each setup, operation, step and result.
    counts: BTreeMap<String, u64>,
    failures: BTreeMap<u64, String>,
}

pub(crate) fn run(settings: &Settings) -> ExitCode {
    let seed = settings.seed;
    let binary = command::binary();
    println!("torture: seed {seed}, walpost {}", binary.display());
    VERSION_OVERRIDE.get_or_init(|| KAFKA_VERSION);
    let kafka = Kafka::start(&Options {
        properties: BROKER_PROPERTIES,
        ..Options::default()
    });
    let began = Instant::now();
    let numbers = Mutex::new(settings.from..settings.from + settings.rounds);
    let summary = Mutex::new(Summary::default());
    let job = || {
        std::iter::from_fn(|| numbers.lock().unwrap().next())
            .take_while(|_| !settings::STOP.load(Ordering::Relaxed))
            .for_each(|number| play(&kafka, settings, number, &summary));
    };
    thread::scope(|scope| {
        for _ in 0..settings.jobs.max(1) {
            scope.spawn(job);
        }
    });
    let summary = summary.into_inner().unwrap();
    println!("rounds  with");
    for (label, rounds) in &summary.counts {
        println!("{rounds:>6}  {label}");
    }
    println!("torture: {}", Prediction::summary());
    for (number, failure) in &summary.failures {
        println!("torture: FAILED in {failure}\n{}", settings.again(*number));
    }
    println!(
        "torture: {} of {} operator rounds failed, in {} s; seed {seed}",
        summary.failures.len(),
        summary.rounds,
        began.elapsed().as_secs()
    );
    if summary.failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// A round fails by a panic, which ends only its own thread and keeps the logs of its processes.
fn play(kafka: &Kafka, settings: &Settings, number: u64, summary: &Mutex<Summary>) {
    let plan = Plan::draw(settings, number);
    let mut journal = Journal::new();
    let result = thread::scope(|scope| {
        let thread = thread::Builder::new().name(format!("round-{number}"));
        let round = thread.spawn_scoped(scope, || round::play(kafka, &plan, &mut journal));
        round.unwrap().join()
    });
    let mut summary = summary.lock().unwrap();
    if let Err(panic) = result {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or(panic.downcast_ref::<&str>().copied());
        let first_line = message.and_then(|text| text.lines().next());
        let failure = format!("{plan}\n  {}", first_line.unwrap_or_default());
        eprintln!("the journal of {plan}\n{}", journal.text);
        summary.failures.insert(number, failure);
    } else if settings.every == 1 {
        println!("the journal of {plan}\n{}", journal.text);
    }
    for label in journal.labels {
        *summary.counts.entry(label).or_default() += 1;
    }
    summary.rounds += 1;
    if summary.rounds.is_multiple_of(settings.every) {
        println!(
            "{} rounds, {} failed",
            summary.rounds,
            summary.failures.len()
        );
    }
}
