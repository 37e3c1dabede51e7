//! Network latency, many partitions and replication: both transports beside Debezium, an older walpost
//! and bare librdkafka clients, with the ratios that are targets.

mod bound;
mod changes;
mod chart;
mod debezium;
mod incremental;
mod latency;
mod results;
mod throughput;
mod turns;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use crate::backlog::{Delivery, PARTITIONS, Setup, Stage};
use crate::options::Options;
use crate::report;
use crate::workload::{CHANGES_WITH_SCHEMAS, COMPRESSED_CHANGES, Workload};
use debezium::Debezium;
use latency::Load;
use results::Results;
use throughput::Route;

pub(crate) use chart::draw;

enum Kind {
    Latency(Load),
    /// A backlog over a network, against loopback.
    Backlog(Route),
    /// A backlog into this many partitions, against the ceiling.
    Loopback(i32),
    Idle,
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
    vec![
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
        ("idle", Idle),
        ("3-brokers", Latency(replicated)),
        ("3-brokers-exactly-once", Latency(replicated_exactly_once)),
        ("1000-partitions", Latency(load(5, 1000, 500))),
    ]
}

/// Whether all that is selected starts its own brokers, so that the shared one needs no warm-up.
pub(crate) fn has_own_brokers(options: &Options) -> bool {
    let is_replicated = |wanted: &String| {
        (cluster_rows().iter()).any(|(name, kind)| {
            name == wanted && matches!(kind, Kind::Latency(load) if load.brokers > 1)
        })
    };
    let wanted = &options.cluster_rows;
    options.only(&["cluster"]) && !wanted.is_empty() && wanted.iter().all(is_replicated)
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
    rows.retain(|(name, _)| {
        let selects =
            |word: &String| word == name || (word == "targets" && results::has_target(name));
        wanted.is_empty() || wanted.iter().any(selects)
    });
    rows.sort_by_key(|(name, _)| wanted.iter().position(|word| word == name));
    rows
}

/// A row that fails does not cost the results of the others.
fn measure_rows(stage: &Stage, options: &Options, rows: Rows) {
    let mut debezium = Debezium::new(stage);
    let mut failed = Vec::new();
    for (name, kind) in rows {
        let began = Instant::now();
        let debezium = options.debezium.then_some(&mut debezium);
        let measured = catch_unwind(AssertUnwindSafe(|| {
            let mut results = Results::new(name, kind.title());
            report::headline(&format!("{name}: {}", results.title));
            match kind {
                Kind::Latency(load) => {
                    latency::compare(stage, options, debezium, load, &mut results)
                }
                Kind::Backlog(route) => {
                    throughput::delayed(stage, options, debezium, route, &mut results)
                }
                Kind::Loopback(count) => throughput::loopback(stage, options, count, &mut results),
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
        failed.extend(measured.err().map(|_| name));
    }
    draw(&options.output);
    assert!(failed.is_empty(), "rows failed: {failed:?}");
}

impl Kind {
    fn title(&self) -> String {
        match self {
            Kind::Latency(load) => load.to_string(),
            Kind::Backlog(route) => format!("backlog, {route}"),
            Kind::Loopback(count) => format!("backlog, loopback, {count}-partition topic"),
            Kind::Idle => "an idle connector after a burst".to_owned(),
            Kind::ChangeBacklog => "change events, backlog of inserts and updates".to_owned(),
            Kind::ChangeFormat(workload, route) => format!("{}, backlog, {route}", workload.name),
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
