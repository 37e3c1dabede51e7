//! Network latency, many partitions and replication: both transports beside Debezium, an older walpost
//! and bare librdkafka clients, with the ratios that are targets.

mod bound;
mod busy_load;
mod changes;
mod chart;
mod debezium;
mod incremental;
mod large_values;
mod latency;
mod meter;
mod orders;
mod payloads;
mod results;
mod single_events;
mod steady;
mod throughput;
mod turns;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use crate::harness::backlog::{Delivery, PARTITIONS, Setup, Stage};
use crate::harness::options::Options;
use crate::harness::report;
use crate::harness::workload::{CHANGES_WITH_SCHEMAS, COMPRESSED_CHANGES, Workload};
use busy_load::Application;
use debezium::Debezium;
use latency::Load;
use payloads::Payloads;
use results::Results;
use throughput::{PER_TRANSACTION, Route};

pub(crate) use chart::draw;
pub(crate) use steady::measure as measure_steady;

enum Kind {
    Latency(Load),
    /// A backlog with one event per transaction, against a bare reader.
    SingleEvents(Route),
    /// A backlog over a network, against loopback.
    Backlog(Route),
    /// A backlog into this many partitions, against the ceiling.
    Loopback(i32),
    Payloads(Payloads),
    /// The payload column's types and compression methods.
    PayloadStorage(Payloads),
    Idle,
    WideUpdates,
    LargeValues,
    ChangeBacklog,
    /// A backlog of change events in another format.
    ChangeFormat(&'static Workload, Route),
    ChangeSnapshot,
    ChangeMemory,
    OutboxCounts,
    /// With this chunk size, or the default.
    IncrementalRate(Option<u32>),
    /// Both values of `snapshot.method`.
    InitialLoad(Route),
    /// The same beside an application.
    BusyLoad(Application, Delivery),
    IncrementalLatency,
    IncrementalMemory,
}

/// The names of rows, and what they measure.
type Rows = Vec<(&'static str, Kind)>;

fn load(round_trip_ms: u64, partitions: usize, rate: u64) -> Load {
    Load {
        setup: Setup {
            round_trip_ms,
            ..Setup::default()
        },
        partitions,
        rate,
        brokers: 1,
        has_change_events: false,
    }
}

fn cluster_rows() -> Rows {
    use Kind::{Backlog, Idle, Latency, Loopback};
    let (mut exactly_once, mut secure, mut replicated) =
        (load(5, 96, 500), load(5, 96, 500), load(2, 96, 200));
    exactly_once.setup.delivery = Delivery::ExactlyOnce;
    secure.setup.secure = true;
    replicated.brokers = 3;
    let mut replicated_exactly_once = replicated;
    replicated_exactly_once.setup.delivery = Delivery::ExactlyOnce;
    let payloads = |kilobytes, brokers| Payloads { kilobytes, brokers };
    vec![
        ("single-events", Kind::SingleEvents(Route::new(0, 12))),
        ("single-events-2ms", Kind::SingleEvents(Route::new(2, 12))),
        ("loopback-1", Loopback(1)),
        ("loopback-6", Loopback(6)),
        ("backlog-5ms", Backlog(Route::new(5, 96))),
        ("backlog-30ms", Backlog(Route::new(30, 96))),
        ("backlog-distant", Backlog(Route::DISTANT_PARTITION)),
        ("5ms", Latency(load(5, 96, 500))),
        ("5ms-3000", Latency(load(5, 96, 3000))),
        ("0ms", Latency(load(0, 96, 500))),
        ("30ms", Latency(load(30, 96, 500))),
        ("1-partition", Latency(load(5, 1, 500))),
        ("tls", Latency(secure)),
        ("exactly-once", Latency(exactly_once)),
        ("payload-2kb", Kind::Payloads(payloads(2, 1))),
        ("payload-20kb", Kind::Payloads(payloads(20, 1))),
        ("payload-300kb", Kind::Payloads(payloads(300, 1))),
        ("payload-storage", Kind::PayloadStorage(payloads(20, 1))),
        ("idle", Idle),
        ("3-brokers", Latency(replicated)),
        ("3-brokers-exactly-once", Latency(replicated_exactly_once)),
        ("3-brokers-payload-2kb", Kind::Payloads(payloads(2, 3))),
        ("3-brokers-payload-20kb", Kind::Payloads(payloads(20, 3))),
        ("3-brokers-payload-300kb", Kind::Payloads(payloads(300, 3))),
        ("1000-partitions", Latency(load(5, 1000, 500))),
    ]
}

/// The size of the run's shared cluster: one broker, unless everything that is selected needs more.
pub(crate) fn shared_brokers(options: &Options) -> usize {
    if !options.only(&["cluster"]) {
        return 1;
    }
    let rows = select(cluster_rows(), &options.cluster_rows);
    rows.iter()
        .map(|(_, kind)| kind.brokers())
        .min()
        .unwrap_or(1)
}

/// The parts `cluster` and `changes`, which share Debezium's workers.
pub(crate) fn measure(stage: &Stage, options: &Options) {
    let mut rows = Vec::new();
    if options.part("cluster") {
        rows.extend(select(cluster_rows(), &options.cluster_rows));
    }
    if options.part("changes") {
        rows.extend(select(change_rows(), &options.change_rows));
    }
    measure_rows(stage, options, rows);
}

fn change_rows() -> Rows {
    let latency = Load {
        has_change_events: true,
        ..load(5, 96, 500)
    };
    vec![
        ("changes-backlog", Kind::ChangeBacklog),
        ("changes-snapshot", Kind::ChangeSnapshot),
        ("changes-load", Kind::InitialLoad(Route::LOCAL)),
        (
            "changes-load-5ms",
            Kind::InitialLoad(Route::new(5, PARTITIONS)),
        ),
        (
            "changes-load-writer",
            Kind::BusyLoad(Application::Writer, Delivery::AtLeastOnce),
        ),
        (
            "changes-load-writer-exactly-once",
            Kind::BusyLoad(Application::Writer, Delivery::ExactlyOnce),
        ),
        (
            "changes-load-lock",
            Kind::BusyLoad(Application::LockingWorker, Delivery::AtLeastOnce),
        ),
        ("changes-wide", Kind::WideUpdates),
        ("changes-large-values", Kind::LargeValues),
        ("changes-5ms", Kind::Latency(latency)),
        (
            "changes-schemas",
            Kind::ChangeFormat(&CHANGES_WITH_SCHEMAS, Route::LOCAL),
        ),
        (
            "changes-lz4",
            Kind::ChangeFormat(&COMPRESSED_CHANGES, Route::LOCAL),
        ),
        (
            "changes-distant",
            Kind::ChangeFormat(&CHANGES_WITH_SCHEMAS, Route::DISTANT_PARTITION),
        ),
        ("outbox-counts", Kind::OutboxCounts),
        // Last, because the kernel is still writing its gigabytes afterwards.
        ("changes-memory", Kind::ChangeMemory),
    ]
}

/// The part `incremental`.
pub(crate) fn measure_incremental(stage: &Stage, options: &Options) {
    let rows = vec![
        ("incremental-default", Kind::IncrementalRate(None)),
        (
            "incremental-tuned",
            Kind::IncrementalRate(Some(incremental::TUNED_CHUNK)),
        ),
        ("incremental-latency", Kind::IncrementalLatency),
        ("incremental-memory", Kind::IncrementalMemory),
    ];
    measure_rows(stage, options, rows);
}

/// The `wanted` rows in that order, or else all.
fn select(mut rows: Rows, wanted: &[String]) -> Rows {
    let names: Vec<&str> = rows
        .iter()
        .map(|(name, _)| *name)
        .chain(["targets"])
        .collect();
    for name in wanted {
        assert!(
            names.contains(&name.as_str()),
            "the row {name:?} is none of {names:?}"
        );
    }
    rows.retain(|(name, kind)| {
        let has_target = results::has_target(name) || matches!(kind, Kind::Payloads(_));
        let selects = |word: &String| word == name || (word == "targets" && has_target);
        wanted.is_empty() || wanted.iter().any(selects)
    });
    rows.sort_by_key(|(name, _)| wanted.iter().position(|word| word == name));
    rows
}

/// Consecutive rows with several brokers share a cluster, which stops after the last of them.
fn measure_rows(stage: &Stage, options: &Options, rows: Rows) {
    let mut debezium = Debezium::new(stage);
    let mut failed = Vec::new();
    for group in rows.chunk_by(|(_, left), (_, right)| left.brokers() == right.brokers()) {
        let brokers = group[0].1.brokers();
        if brokers == stage.brokers {
            failed.extend(measure_group(stage, options, &mut debezium, group));
        } else {
            let stage = Stage::open(options, brokers);
            // A transaction includes the offset, so the worker's topics must be in the same cluster.
            let mut debezium = Debezium::new(&stage);
            failed.extend(measure_group(&stage, options, &mut debezium, group));
        }
    }
    draw(&options.output);
    assert!(failed.is_empty(), "rows failed: {failed:?}");
}

/// Returns the rows that failed. They do not cost the results of the others.
fn measure_group(
    stage: &Stage,
    options: &Options,
    debezium: &mut Debezium<'_>,
    rows: &[(&'static str, Kind)],
) -> Vec<&'static str> {
    let mut failed = Vec::new();
    for (name, kind) in rows {
        let began = Instant::now();
        let debezium = options.debezium.then_some(&mut *debezium);
        let measured = catch_unwind(AssertUnwindSafe(|| {
            let mut results = Results::new(name, kind.title());
            report::headline(&format!("{name}: {}", results.title));
            match *kind {
                Kind::Latency(load) => {
                    latency::compare(stage, options, debezium, load, &mut results)
                }
                Kind::SingleEvents(route) => {
                    single_events::compare(stage, options, debezium, route, &mut results)
                }
                Kind::Backlog(route) => {
                    throughput::delayed(stage, options, debezium, route, &mut results)
                }
                Kind::Loopback(count) => throughput::loopback(stage, options, count, &mut results),
                Kind::Payloads(size) => {
                    payloads::compare(stage, options, debezium, size, &mut results)
                }
                Kind::PayloadStorage(size) => {
                    payloads::compare_storage(stage, options, size, &mut results)
                }
                Kind::BusyLoad(application, delivery) => {
                    busy_load::compare(stage, options, application, delivery, &mut results)
                }
                Kind::WideUpdates => changes::wide_updates(stage, options, debezium, &mut results),
                Kind::LargeValues => large_values::compare(stage, options, &mut results),
                Kind::Idle => throughput::idle(stage, options, &mut results),
                Kind::ChangeBacklog => changes::backlog(stage, options, debezium, &mut results),
                Kind::ChangeFormat(workload, route) => changes::drain_changes(
                    stage,
                    options,
                    debezium,
                    (workload, route),
                    &mut results,
                ),
                Kind::ChangeSnapshot => changes::snapshot(stage, options, debezium, &mut results),
                Kind::ChangeMemory => changes::memory(stage, options, &mut results),
                Kind::IncrementalRate(chunk) => {
                    incremental::rate(stage, options, debezium, chunk, &mut results)
                }
                Kind::InitialLoad(route) => {
                    incremental::initial_load(stage, options, route, &mut results)
                }
                Kind::IncrementalLatency => incremental::latency(stage, options, &mut results),
                Kind::IncrementalMemory => incremental::memory(stage, options, &mut results),
                Kind::OutboxCounts => changes::outbox_counts(stage, options, &mut results),
            }
            results.finish(&options.output);
        }));
        println!("({} s)", began.elapsed().as_secs());
        failed.extend(measured.err().map(|_| *name));
    }
    failed
}

impl Kind {
    fn brokers(&self) -> usize {
        match self {
            Kind::Latency(load) => load.brokers,
            Kind::Payloads(payloads) | Kind::PayloadStorage(payloads) => payloads.brokers,
            _ => 1,
        }
    }

    fn title(&self) -> String {
        match self {
            Kind::Latency(load) => load.to_string(),
            Kind::SingleEvents(route) => format!("backlog, one event per transaction, {route}"),
            Kind::Backlog(route) => {
                format!("backlog, {PER_TRANSACTION} events per transaction, {route}")
            }
            Kind::Loopback(count) => format!(
                "backlog, {PER_TRANSACTION} events per transaction, loopback, {count}-partition topic"
            ),
            Kind::Payloads(payloads) => payloads.to_string(),
            Kind::PayloadStorage(payloads) => format!("{payloads}, by type and TOAST compression"),
            Kind::BusyLoad(application, Delivery::AtLeastOnce) => {
                format!("incremental initial snapshot beside {application}")
            }
            Kind::BusyLoad(application, Delivery::ExactlyOnce) => {
                format!("incremental initial snapshot beside {application}, exactly once")
            }
            Kind::WideUpdates => format!(
                "change events, backlog of updates of 100 columns, {PER_TRANSACTION} per transaction"
            ),
            Kind::LargeValues => {
                "change events, backlog of updates beside an unchanged 20 kB value".to_owned()
            }
            Kind::Idle => "an idle connector after a burst".to_owned(),
            Kind::ChangeBacklog => format!(
                "change events, backlog of inserts and updates, {PER_TRANSACTION} per transaction"
            ),
            Kind::ChangeFormat(workload, route) => format!(
                "{}, backlog, {PER_TRANSACTION} events per transaction, {route}",
                workload.name
            ),
            Kind::ChangeSnapshot => "change events, initial snapshot".to_owned(),
            Kind::ChangeMemory => "change events, ten times the rows".to_owned(),
            Kind::InitialLoad(route) => format!("incremental initial snapshot, {route}"),
            Kind::IncrementalRate(None) => "incremental snapshot, default chunks".to_owned(),
            Kind::IncrementalRate(Some(chunk)) => {
                format!("incremental snapshot, chunks of {chunk} rows")
            }
            Kind::IncrementalLatency => "500 changes/s during an incremental snapshot".to_owned(),
            Kind::IncrementalMemory => {
                "incremental snapshot, ten times the rows and 1 MB values".to_owned()
            }
            Kind::OutboxCounts => "instructions per event of the outbox path".to_owned(),
        }
    }
}
