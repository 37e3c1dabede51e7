//! What the environment asks for.

use std::path::PathBuf;
use std::time::Duration;

use crate::incidents;

/// What can be measured.
const PARTS: &[&str] = &[
    "throughput",
    "counts",
    "formats",
    "avro",
    "computed",
    "latency",
    "steady",
    "bulk",
    "spill",
    "cluster",
    "changes",
    "incremental",
    "chart",
    "marking",
    "verify",
    "memory",
    "drift",
    "tables",
    "incidents-source",
    "scale",
    "catalog",
    "withheld",
    "comparisons",
    "offsets",
    "footprint",
    "recovery",
    "read-back",
    "reconcile",
    "sink",
    "incidents-sink",
    "guards",
    "fleet",
    "shadow",
];

/// Work that `BENCH_SKIP` can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The runs of a row that are not a contender's: bare clients, ceilings, and walpost with another load.
    References,
    /// The load on the shared broker before the first part.
    BrokerWarmUp,
    /// walpost's unmeasured run in each row. It only warms up the brokers, as Debezium's does too.
    WalpostWarmUp,
}

impl Step {
    fn named(name: &str) -> Self {
        match name {
            "references" => Self::References,
            "broker-warm-up" => Self::BrokerWarmUp,
            "walpost-warm-up" => Self::WalpostWarmUp,
            _ => panic!(
                "BENCH_SKIP: {name:?} is none of references, broker-warm-up, walpost-warm-up"
            ),
        }
    }
}

/// The options of `steady`.
pub(crate) struct SteadyOptions {
    /// The rates, partition counts and transports to run.
    pub(crate) words: Vec<String>,
    pub(crate) warm_up: Duration,
}

/// `BENCH_*`.
pub(crate) struct Options {
    parts: Vec<String>,
    skipped: Vec<Step>,
    rows: Option<u64>,
    pub(crate) rounds: usize,
    pub(crate) debezium: bool,
    pub(crate) latency_time: Duration,
    /// How long a new JVM is loaded before anything is measured.
    pub(crate) warm_up: Duration,
    pub(crate) steady: SteadyOptions,
    /// The rows of `cluster` to run; all if empty.
    pub(crate) cluster_rows: Vec<String>,
    /// The same for `changes`.
    pub(crate) change_rows: Vec<String>,
    /// Another walpost binary to compare with.
    pub(crate) baseline: Option<PathBuf>,
    /// The JSON file with the results of `cluster` and `changes`.
    pub(crate) output: PathBuf,
    /// The sizes of the table in `read-back`.
    pub(crate) read_back_rows: [u64; 3],
    /// The size of the tables in `memory`, and of the larger one in `drift`.
    pub(crate) memory_rows: u64,
    /// The tables of `memory` to measure; all if empty.
    pub(crate) memory_tables: Vec<String>,
    /// Rows of the bulk job, and events of the single transaction, in `bulk`.
    pub(crate) bulk_rows: u64,
    pub(crate) bulk_events: u64,
    /// The tables of the smaller and the larger database in `scale`.
    pub(crate) scale_tables: [usize; 2],
    /// Connectors of the fleet.
    pub(crate) fleet: usize,
    /// Connector properties for walpost over the benchmark's own.
    pub(crate) properties: Vec<(String, String)>,
}

impl Options {
    pub(crate) fn from_environment() -> Self {
        let parts = text("BENCH_PARTS").unwrap_or_else(|| {
            "throughput,counts,formats,avro,computed,latency,steady,cluster,marking,verify,memory,drift,tables,catalog,offsets,footprint"
                .to_owned()
        });
        let parts: Vec<String> = parts
            .split(',')
            .map(|part| part.trim().to_owned())
            .collect();
        let mut known = PARTS.to_vec();
        known.extend(incidents::rows().map(|(_, (name, _))| name));
        for part in &parts {
            assert!(
                known.contains(&part.as_str()),
                "BENCH_PARTS: {part:?} is none of {}",
                known.join(", ")
            );
        }
        Self {
            parts,
            skipped: Vec::from_iter(list("BENCH_SKIP").iter().map(|name| Step::named(name))),
            rows: number("BENCH_ROWS"),
            rounds: usize::try_from(number("BENCH_ROUNDS").unwrap_or(3).max(1)).unwrap(),
            debezium: text("BENCH_DEBEZIUM").is_some_and(|value| value != "0"),
            latency_time: Duration::from_secs(number("BENCH_LATENCY_SECONDS").unwrap_or(10)),
            warm_up: Duration::from_secs(number("BENCH_WARM_UP_SECONDS").unwrap_or(30)),
            steady: SteadyOptions {
                words: list("BENCH_STEADY"),
                warm_up: Duration::from_secs(number("BENCH_WARM_UP_SECONDS").unwrap_or(75)),
            },
            cluster_rows: list("BENCH_CLUSTER"),
            change_rows: list("BENCH_CHANGES"),
            baseline: text("BENCH_BASELINE")
                .map(|path| std::fs::canonicalize(path).expect("BENCH_BASELINE exists")),
            output: text("BENCH_OUTPUT").map_or("target/cluster.json".into(), PathBuf::from),
            read_back_rows: {
                let largest = number("BENCH_READ_BACK_ROWS").unwrap_or(10_000_000);
                [largest / 10, largest / 2, largest]
            },
            scale_tables: {
                let most = usize::try_from(number("BENCH_SCALE_TABLES").unwrap_or(10_000).max(20))
                    .unwrap();
                [most / 10, most]
            },
            memory_tables: list("BENCH_MEMORY"),
            memory_rows: number("BENCH_MEMORY_ROWS").unwrap_or(10_000_000),
            bulk_rows: number("BENCH_BULK_ROWS").unwrap_or(6_000_000),
            bulk_events: number("BENCH_BULK_EVENTS").unwrap_or(5_000_000),
            fleet: usize::try_from(number("BENCH_FLEET").unwrap_or(20).max(1)).unwrap(),
            properties: text("BENCH_PROPERTIES").map_or_else(Vec::new, |words| pairs(&words)),
        }
    }

    /// Whether this part of the benchmark runs.
    pub(crate) fn part(&self, name: &str) -> bool {
        self.parts.iter().any(|part| part == name)
    }

    pub(crate) fn runs(&self, step: Step) -> bool {
        !self.skipped.contains(&step)
    }

    /// Whether nothing but these runs. A row counts as its part.
    pub(crate) fn only(&self, names: &[&str]) -> bool {
        self.parts.iter().all(|selected| {
            let row = incidents::rows().find(|(_, (name, _))| name == selected);
            names.contains(&row.map_or(selected.as_str(), |(part, _)| part))
        })
    }

    /// Measures this build, and the baseline if there is one; `measure` is told whether to run the
    /// baseline. They take turns at going first, because the broker's JVM keeps getting faster.
    pub(crate) fn paired<T>(
        &self,
        round: usize,
        mut measure: impl FnMut(bool) -> T,
    ) -> (T, Option<T>) {
        if self.baseline.is_some() && round % 2 == 1 {
            let baseline = measure(true);
            return (measure(false), Some(baseline));
        }
        (
            measure(false),
            self.baseline.is_some().then(|| measure(true)),
        )
    }

    /// Rows of a backlog.
    pub(crate) fn rows(&self, usual: u64) -> u64 {
        self.rows.unwrap_or(usual)
    }
}

/// `name=value`, separated by blanks.
fn pairs(list: &str) -> Vec<(String, String)> {
    list.split_whitespace()
        .map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or_else(|| {
                panic!("BENCH_PROPERTIES: {pair:?} is not of the form name=value")
            });
            (name.to_owned(), value.to_owned())
        })
        .collect()
}

fn text(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn list(name: &str) -> Vec<String> {
    text(name).map_or_else(Vec::new, |items| {
        items.split(',').map(str::to_owned).collect()
    })
}

fn number(name: &str) -> Option<u64> {
    text(name).map(|value| {
        value
            .parse()
            .unwrap_or_else(|_| panic!("{name}={value} is not a whole number"))
    })
}
