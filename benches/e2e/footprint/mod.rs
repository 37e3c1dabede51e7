//! What a connector of `walpost init` and its standby ask of Postgres and Kafka, idle and under load.
//!
//! The figures are counts, so the set-ups run at the same time, and a debug build gives the same results.

mod installation;
mod meter;

use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use crate::harness::backlog::Stage;
use crate::harness::report;
use crate::offsets::print_target;
use crate::support::Kafka;
use installation::{Installation, Setup};
use meter::{Footprint, Meter};

const EVENTS_PER_SECOND: u32 = 50;
/// Longer than the interval of verification, which must have finished with the previous load.
const SETTLING: Duration = Duration::from_secs(70);
/// A multiple of the intervals of the periodic tasks.
const PERIOD: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(60);

const IDLE_OFFSETS_TARGET: f64 = 15.0;
const STANDBY_STATEMENTS_TARGET: f64 = 150.0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    /// No events, while another database writes.
    Idle,
    Events,
}

/// The footprints of both processes in one period.
struct Measurement {
    setup: Setup,
    load: Load,
    /// Lower than [`EVENTS_PER_SECOND`] if the machine is too busy.
    commits_per_second: f64,
    active: Footprint,
    standby: Footprint,
    offsets: f64,
    table_blocks: i64,
}

pub(crate) fn measure(stage: &Stage) {
    report::headline("footprint: per minute, with the files of `walpost init`");
    let kafka = &stage.scene.kafka;
    let measurements: Vec<Measurement> = thread::scope(|scope| {
        let threads = Setup::ALL.map(|setup| scope.spawn(move || measure_setup(setup, kafka)));
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    print_table(&measurements);
    print_targets(&measurements);
}

fn measure_setup(setup: Setup, kafka: &Arc<Kafka>) -> [Measurement; 2] {
    let mut installation = Installation::start(setup, kafka);
    let measurements = [Load::Idle, Load::Events].map(|load| {
        write(&mut installation, load, SETTLING, |_| {});
        measure_period(&mut installation, setup, load)
    });
    installation.stop();
    measurements
}

fn measure_period(installation: &mut Installation, setup: Setup, load: Load) -> Measurement {
    let offsets = installation.offset_records();
    let Installation {
        scene,
        active,
        standby,
        ..
    } = installation;
    let mut meters = [&*active, &*standby].map(|process| Meter::start(scene, process));
    let began = Instant::now();
    write(installation, load, PERIOD, |installation| {
        for meter in &mut meters {
            meter.sample_sessions(&mut installation.scene);
        }
    });
    let elapsed = began.elapsed();
    let [active, standby] = meters;
    Measurement {
        setup,
        load,
        commits_per_second: f64::from(EVENTS_PER_SECOND) * PERIOD.div_duration_f64(elapsed),
        active: active.finish(&mut installation.scene, &installation.active),
        standby: standby.finish(&mut installation.scene, &installation.standby),
        offsets: meter::per_minute(installation.offset_records() - offsets, elapsed),
        table_blocks: installation.table_blocks(),
    }
}

/// Commits at a steady rate, and calls `sample` every [`SAMPLE_INTERVAL`].
fn write(
    installation: &mut Installation,
    load: Load,
    duration: Duration,
    mut sample: impl FnMut(&mut Installation),
) {
    let began = Instant::now();
    let mut due = Duration::ZERO;
    while due < duration {
        match load {
            Load::Idle => installation.write_elsewhere(),
            Load::Events => installation.write_event(),
        }
        if due.as_millis().is_multiple_of(SAMPLE_INTERVAL.as_millis()) {
            sample(installation);
        }
        due += Duration::from_secs(1) / EVENTS_PER_SECOND;
        sleep(due.saturating_sub(began.elapsed()));
    }
}

fn print_table(measurements: &[Measurement]) {
    println!("{:<38} {} {:>8}", "", Footprint::header(), "offsets");
    for it in measurements {
        let load = match it.load {
            Load::Idle => "idle".to_owned(),
            Load::Events => format!("{:.0} events/s", it.commits_per_second),
        };
        let name = format!("{}, {load}", it.setup.name());
        println!("{name:<38} {} {:>8.0}", it.active, it.offsets);
        println!("{:<38} {}", "  its standby", it.standby);
        println!("  the table has {} blocks", it.table_blocks);
    }
}

fn print_targets(measurements: &[Measurement]) {
    let most = |figure: fn(&Measurement) -> Option<f64>| {
        measurements.iter().filter_map(figure).fold(0.0, f64::max)
    };
    let idle_offsets = most(|it| (it.load == Load::Idle).then_some(it.offsets));
    print_target("offsets while idle", idle_offsets, IDLE_OFFSETS_TARGET);
    let sessions = most(|it| Some(it.standby.most_sessions as f64));
    print_target("sessions of a standby", sessions, 1.0);
    let statements = most(|it| Some(it.standby.statements));
    print_target(
        "statements of a standby",
        statements,
        STANDBY_STATEMENTS_TARGET,
    );
    let lines = most(|it| Some(it.active.server_log_lines + it.standby.server_log_lines));
    print_target("lines in the server's log", lines, 0.0);
}
