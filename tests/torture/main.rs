//! `make torture`: random faults under a random load, and after each round the comparison of what
//! Kafka holds with what was committed, or of a read model with what Kafka holds (`MODE=sink`), or of
//! change events with their tables (`MODE=changes`). With `MODE=operator` or `routine`, `check` or `soak`, see
//! these modules.
//!
//! The seed fixes load and faults of every round. A round that fails is printed, with the command
//! that runs it again.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a tool of its own that talks and ends where it fails"
)]

#[path = "../support/mod.rs"]
mod support;

mod act;
mod broker_faults;
mod brokers;
mod changes;
mod check;
mod effects;
mod group;
mod layout;
mod load;
mod marking;
mod offsets_topic;
mod operator;
mod plan;
mod pool;
mod records;
mod recovery;
mod relocation;
mod round;
mod routine;
mod settings;
mod sink;
mod soak;
mod source;
mod stage;
mod streaming;
mod tally;
mod topics;
mod transports;
mod verification;

use std::ops::Range;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use act::Act;
use plan::Plan;
use rustix::process::set_parent_process_death_signal;
use settings::{Mode, Settings};
use stage::Servers;
use support::advice::Prediction;
use support::checker::{Breach, Violation};
use support::{Transport, cleanup};
use tally::Tally;

/// A longer recovery passes, but is shown with the logs: it may not be reproducible.
const SLOW: Duration = Duration::from_secs(45);

/// Set for the child process that does the work.
const SUPERVISED: &str = "WALPOST_TORTURE_SUPERVISED";

/// Runs this program as a child, and reports the signal that kills it. A handler could not: librdkafka's
/// threads block all signals.
fn supervise() -> ExitCode {
    let status = Command::new(std::env::current_exe().unwrap())
        .args(std::env::args_os().skip(1))
        .env(SUPERVISED, "1")
        .status()
        .unwrap();
    let Some(code) = status.code() else {
        eprintln!("torture: FAILED, the test program died of {status}");
        return ExitCode::FAILURE;
    };
    ExitCode::from(u8::try_from(code).unwrap())
}

fn main() -> ExitCode {
    if std::env::var_os(SUPERVISED).is_none() {
        return supervise();
    }
    set_parent_process_death_signal(Some(cleanup::Signal::KILL)).unwrap();
    let command = std::env::args().nth(1);
    let mut settings = Settings::from_environment(match command.as_deref() {
        Some("check") => check::HONEST,
        _ => 100,
    });
    // Some injected bugs exist only with librdkafka, and a soak never restarts its process.
    if matches!(command.as_deref(), Some("check" | "soak")) {
        settings.transport = settings.transport.or(Some(Transport::Librdkafka));
    }
    let code = match command.as_deref() {
        Some("check") => check::every_breach_is_found(&settings),
        Some("soak") => soak::stays_flat(&settings),
        _ if settings.mode == Mode::Operator => operator::run(&settings),
        _ => tortured(&settings),
    };
    cleanup::finish();
    code
}

fn tortured(settings: &Settings) -> ExitCode {
    println!(
        "torture: seed {}, rounds {} to {}, walpost {}",
        settings.seed,
        settings.from,
        settings.from + settings.rounds - 1,
        support::command::binary().display()
    );
    match torture(settings) {
        Ok(tally) => {
            println!("{tally}");
            println!("{}", tally.recoveries());
            println!("torture: {}", Prediction::summary());
            if !matches!(settings.mode, Mode::Sink | Mode::Routine) {
                transports::print_usage();
            }
            println!(
                "torture: nothing lost, nothing out of order; seed {}",
                settings.seed
            );
            ExitCode::SUCCESS
        }
        Err(report) => {
            eprintln!("{report}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the rounds; the first that finds something ends it.
fn torture(settings: &Settings) -> Result<Tally, String> {
    let acts = settings.acts();
    let jobs = settings.jobs.clamp(1, acts.len().max(1) as u64);
    let (acts, tally) = (Mutex::new(acts.into_iter()), Mutex::default());
    let job = || {
        let servers = Servers::start(settings);
        std::iter::from_fn(|| acts.lock().unwrap().next())
            .take_while(|_| !settings::STOP.load(Ordering::Relaxed))
            .try_for_each(|rounds| play(&servers, settings, rounds, &tally))
            .inspect_err(|_| settings::STOP.store(true, Ordering::Relaxed))
    };
    let reports: String = std::thread::scope(|scope| {
        let jobs = Vec::from_iter((0..jobs).map(|_| scope.spawn(job)));
        let results = jobs.into_iter().map(|job| job.join().unwrap());
        results.filter_map(Result::err).collect()
    });
    if reports.is_empty() {
        Ok(tally.into_inner().unwrap())
    } else {
        Err(reports)
    }
}

/// Plays the `rounds` of one act.
fn play(
    servers: &Servers,
    settings: &Settings,
    mut rounds: Range<u64>,
    tally: &Mutex<Tally>,
) -> Result<(), String> {
    // The first round of a sink's act makes routine changes, with sinks of its own.
    if settings.mode == Mode::Sink && rounds.start.is_multiple_of(settings.mode.act_length()) {
        play_separately(servers, settings, rounds.start..rounds.start + 1, tally)?;
        rounds.start += 1;
        if rounds.is_empty() {
            return Ok(());
        }
    }
    settings::ROUND.set(Some(rounds.start));
    let act_number = rounds.start / settings.mode.act_length();
    if act::has_separate_rounds(settings, act_number) {
        return play_separately(servers, settings, rounds, tally);
    }
    let mut opened = act::open(servers, settings, act_number);
    let act = opened.as_mut();
    for number in rounds.clone() {
        settings::ROUND.set(Some(number));
        let mut plan = Plan::draw(settings.seed, number, act.side(), settings.broker_faults);
        brokers::add_failover(&mut plan, settings);
        act.adapt(&mut plan);
        let before = act.sums();
        let begun = Instant::now();
        let recovery = round::run(act, servers, &plan);
        let mut found = act.findings().take();
        if found.is_empty() && number + 1 == rounds.end {
            found.extend(act.verify().and_then(Result::err));
            found.extend(act.findings().take());
        }
        if !found.is_empty() {
            return Err(report(settings, act, &plan, &found));
        }
        if recovery > SLOW {
            println!("torture: slow recovery in {plan}\n{}", logs(act));
        }
        if let Some(topic) = act.stage().offsets_topic.get_mut() {
            topic.catch_up();
        }
        act.stage().transports.count_round();
        let after = act.sums();
        let came = (after.0 - before.0, after.1 - before.1);
        let mut tally = tally.lock().unwrap();
        tally.add(&plan, begun.elapsed(), recovery, came);
        if tally.rounds.is_multiple_of(settings.every) {
            println!("{tally}");
        }
        if settings::STOP.load(Ordering::Relaxed) {
            println!("torture: stopped after round {number}");
            break;
        }
    }
    let stage = act.stage();
    if let Some(mut topic) = stage.offsets_topic.take() {
        topic.assert_exercised(&stage.scene);
    }
    opened.close();
    Ok(())
}

fn play_separately(
    servers: &Servers,
    settings: &Settings,
    rounds: Range<u64>,
    tally: &Mutex<Tally>,
) -> Result<(), String> {
    for number in rounds.take_while(|_| !settings::STOP.load(Ordering::Relaxed)) {
        settings::ROUND.set(Some(number));
        let begun = Instant::now();
        let is_first_of_act = number.is_multiple_of(settings.mode.act_length());
        if matches!(settings.mode, Mode::Sink | Mode::Routine) {
            routine::play(servers, settings, number)?;
        } else if settings.mode != Mode::Settings && is_first_of_act {
            changes::exposures::play(servers, settings, number)?;
        } else {
            changes::reconfiguration::play(servers, settings, number)?;
        }
        tally.lock().unwrap().add_without_faults(begun.elapsed());
    }
    Ok(())
}

/// What a failed round shows.
fn report(settings: &Settings, act: &mut dyn Act, plan: &Plan, found: &[Violation]) -> String {
    let mut text = format!("\ntorture: FAILED in {plan}\n  {}\n", act.name());
    for violation in found.iter().take(20) {
        text.push_str(&format!("  {violation}\n"));
    }
    if found.len() > 20 {
        text.push_str(&format!("  and {} more\n", found.len() - 20));
    }
    if found
        .iter()
        .any(|violation| violation.breach == Breach::Stuck)
    {
        text += &act.stage().scene.kafka.describe_transactions();
    }
    text + &logs(act) + &settings.again(plan.round)
}

fn logs(act: &mut dyn Act) -> String {
    let mut text = String::new();
    let stage = act.stage();
    for (index, walpost) in stage.walposts.iter().enumerate() {
        let log = walpost.log();
        let lines: Vec<&str> = log.lines().collect();
        let transport = stage.transports.of(index).name();
        text.push_str(&format!("the end of walpost's log, with {transport}:\n"));
        for line in &lines[lines.len().saturating_sub(60)..] {
            text.push_str(&format!("  {line}\n"));
        }
    }
    text
}
