//! The figures of a row: printed, compared with the targets, and saved as JSON.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::harness::report::{median, median_and_range};
use crate::latency::Latency;

pub(super) const WALPOST: &str = "walpost";
pub(super) const BATCHING: &str = "walpost, batching";
pub(super) const LIBRDKAFKA: &str = "walpost, librdkafka";
pub(super) const DEBEZIUM: &str = "Debezium";
pub(super) const BASELINE: &str = "baseline";
pub(super) const BARE: &str = "bare librdkafka";
pub(super) const BARE_READER: &str = "bare reader";
pub(super) const LOOPBACK: &str = "walpost, loopback";
pub(super) const OUTBOX: &str = "walpost, outbox";
pub(super) const TRANSACTIONAL: &str = "walpost, transaction";
pub(super) const CEILING: &str = "ceiling";
pub(super) const LOADED_CEILING: &str = "ceiling, Kafka loaded";

pub(super) fn build_name(is_baseline: bool) -> &'static str {
    if is_baseline { BASELINE } else { WALPOST }
}

pub(super) enum Bound {
    AtMost(f64),
    AtLeast(f64),
}
use Bound::{AtLeast, AtMost};

const LOOPBACKS: &[&str] = &["loopback-1", "loopback-6"];
const BACKLOGS: &[&str] = &[
    "loopback-1",
    "loopback-6",
    "backlog-5ms",
    "backlog-distant",
    "changes-backlog",
    "changes-distant",
];
const LATENCIES: &[&str] = &["5ms", "5ms-3000", "exactly-once", "3-brokers"];
const CHANGES: &[&str] = &[
    "changes-backlog",
    "changes-snapshot",
    "changes-5ms",
    "changes-memory",
];
const EXACTLY_ONCE: &[&str] = &["exactly-once", "3-brokers-exactly-once"];
const LOADS: &[&str] = &["changes-load", "changes-load-5ms"];
const BUSY_LOADS: &[&str] = &[
    "changes-load-writer",
    "changes-load-writer-exactly-once",
    "changes-load-lock",
];
const INCREMENTAL: &[&str] = &["incremental-default", "incremental-tuned"];

/// Rows, the default transport's figure, the contender whose figure divides it, and the bound.
const TARGETS: &[(&[&str], &str, Option<&str>, Bound)] = &[
    (&["5ms", "5ms-3000"], "p50_ms", Some(DEBEZIUM), AtMost(1.0)),
    (&["5ms", "5ms-3000"], "p99_ms", Some(DEBEZIUM), AtMost(1.0)),
    (&["3-brokers"], "p50_ms", Some(DEBEZIUM), AtMost(1.5)),
    (EXACTLY_ONCE, "p50_ms", Some(DEBEZIUM), AtMost(0.75)),
    (LATENCIES, "p50_ms", Some(BASELINE), AtMost(1.05)),
    (BACKLOGS, "events_per_s", Some(BASELINE), AtLeast(0.95)),
    (
        &["backlog-5ms"],
        "events_per_s",
        Some(LOOPBACK),
        AtLeast(0.8),
    ),
    (
        &["backlog-5ms"],
        "events_per_s",
        Some(DEBEZIUM),
        AtLeast(3.0),
    ),
    (LOOPBACKS, "events_per_s", Some(CEILING), AtLeast(0.8)),
    (
        LOOPBACKS,
        "events_per_s",
        Some(LOADED_CEILING),
        AtLeast(0.8),
    ),
    (LOOPBACKS, "peak_mb", None, AtMost(80.0)),
    (&["5ms-3000", "backlog-5ms"], "peak_mb", None, AtMost(80.0)),
    (&["idle"], "sockets", Some(BASELINE), AtMost(1.0)),
    (
        &["changes-backlog", "changes-schemas"],
        "events_per_s",
        Some(DEBEZIUM),
        AtLeast(2.0),
    ),
    (
        &["changes-schemas"],
        "client_cpu_us_per_event",
        None,
        AtMost(6.0),
    ),
    (
        &["changes-backlog"],
        "events_per_s",
        Some(OUTBOX),
        AtLeast(0.7),
    ),
    (
        &["changes-snapshot"],
        "events_per_s",
        Some(DEBEZIUM),
        AtLeast(3.0),
    ),
    (&["changes-5ms"], "p50_ms", Some(DEBEZIUM), AtMost(1.0)),
    (&["changes-5ms"], "p99_ms", Some(DEBEZIUM), AtMost(1.0)),
    (CHANGES, "peak_mb", None, AtMost(100.0)),
    (LOADS, "events_per_s", Some(TRANSACTIONAL), AtLeast(0.7)),
    (LOADS, "peak_mb", Some(TRANSACTIONAL), AtMost(1.0)),
    (
        BUSY_LOADS,
        "events_per_s",
        Some(TRANSACTIONAL),
        AtLeast(0.7),
    ),
    (BUSY_LOADS, "longest_wait_ms", None, AtMost(2000.0)),
    (
        &["changes-wide"],
        "events_per_s",
        Some(DEBEZIUM),
        AtLeast(1.0),
    ),
    (INCREMENTAL, "events_per_s", Some(DEBEZIUM), AtLeast(3.0)),
    (INCREMENTAL, "peak_mb", None, AtMost(100.0)),
    (&["incremental-latency"], "p99_ms", None, AtMost(100.0)),
    (&["incremental-memory"], "peak_mb", None, AtMost(100.0)),
    (
        &["incremental-memory"],
        "large_values_peak_mb",
        None,
        AtMost(100.0),
    ),
    (&["changes-memory"], "snapshot_peak_mb", None, AtMost(100.0)),
    (
        &["outbox-counts"],
        "instructions_1",
        Some(BASELINE),
        AtMost(1.02),
    ),
    (
        &["outbox-counts"],
        "instructions_100",
        Some(BASELINE),
        AtMost(1.02),
    ),
];

/// The row, the batching transport's figure, and the bound of its ratio to Debezium's.
const BATCHING_TO_DEBEZIUM: &[(&str, &str, Bound)] = &[
    ("5ms-3000", "p50_ms", AtMost(0.75)),
    ("5ms-3000", "p99_ms", AtMost(1.0)),
];

/// In every other row, the bounds of its ratios to the default transport's figures.
const BATCHING_TO_DEFAULT: &[(&str, Bound)] = &[
    ("p50_ms", AtMost(1.15)),
    ("p99_ms", AtMost(1.15)),
    ("events_per_s", AtLeast(0.85)),
    ("snapshot_rows_per_s", AtLeast(0.85)),
    ("cpu_percent", AtMost(1.15)),
    ("cpu_us_per_event", AtMost(1.15)),
    ("peak_mb", AtMost(1.15)),
    ("snapshot_peak_mb", AtMost(1.15)),
    ("resident_mb", AtMost(1.15)),
];

/// Whether a target names this row.
pub(super) fn has_target(row: &str) -> bool {
    TARGETS.iter().any(|(rows, ..)| rows.contains(&row)) || has_batching_target(row)
}

fn has_batching_target(row: &str) -> bool {
    BATCHING_TO_DEBEZIUM.iter().any(|(name, ..)| *name == row)
}

#[derive(Serialize, Deserialize)]
pub(super) struct Results {
    name: String,
    pub(super) title: String,
    /// By contender and figure, one value per round.
    figures: BTreeMap<String, BTreeMap<String, Vec<f64>>>,
    targets: Vec<Verdict>,
    /// Runs whose figures do not belong to the load in the title.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Verdict {
    target: String,
    value: f64,
    met: bool,
}

impl Results {
    pub(super) fn new(name: &str, title: String) -> Self {
        Self {
            name: name.to_owned(),
            title,
            figures: BTreeMap::new(),
            targets: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// The rows saved in `file`, if it exists.
    pub(super) fn load(file: &Path) -> Vec<Self> {
        std::fs::read(file).map_or(Vec::new(), |json| serde_json::from_slice(&json).unwrap())
    }

    pub(super) fn add(&mut self, contender: &str, figures: &[(&str, f64)]) {
        print!("{contender:<22}");
        let known = self.figures.entry(contender.to_owned()).or_default();
        for (figure, value) in figures.iter().filter(|(_, value)| value.is_finite()) {
            print!("  {figure} {value:>8.1}");
            known
                .entry((*figure).to_owned())
                .or_default()
                .push(rounded(*value));
        }
        println!();
    }

    /// Adds the percentiles of a run and its `other` figures.
    pub(super) fn add_latency(
        &mut self,
        contender: &str,
        latency: &Latency,
        other: &[(&str, f64)],
    ) {
        let ms = |share| latency.at(share).as_secs_f64() * 1e3;
        let own = [
            ("p50_ms", ms(0.5)),
            ("p99_ms", ms(0.99)),
            ("events_per_s", latency.rate),
        ];
        self.add(contender, &[&own, other].concat());
        if let Some(warning) = latency.missed_rate() {
            self.warnings.push(format!("{contender}: {warning}"));
        }
    }

    pub(super) fn has_warning(&self, contender: &str) -> bool {
        let prefix = format!("{contender}: ");
        self.warnings.iter().any(|it| it.starts_with(&prefix))
    }

    fn rounds(&self, contender: &str, figure: &str) -> Option<&[f64]> {
        Some(self.figures.get(contender)?.get(figure)?)
    }

    pub(super) fn median(&self, contender: &str, figure: &str) -> Option<f64> {
        Some(median(self.rounds(contender, figure)?.to_vec()))
    }

    /// The figure of `contender` in each round, divided by that of `other` in the same round.
    fn ratios(&self, contender: &str, figure: &str, other: Option<&str>) -> Option<Vec<f64>> {
        let ours = self.rounds(contender, figure)?;
        let Some(other) = other else {
            return Some(ours.to_vec());
        };
        let pairs = ours.iter().zip(self.rounds(other, figure)?);
        Some(
            pairs
                .map(|(ours, theirs)| ours / theirs.max(0.001))
                .collect(),
        )
    }

    pub(super) fn print_medians(&self) {
        for (contender, figures) in &self.figures {
            let repeated = figures.iter().filter(|(_, rounds)| rounds.len() > 1);
            for (figure, rounds) in repeated {
                println!("{contender:<22}  {figure} {}", median_and_range(rounds));
            }
        }
    }

    /// Prints a ratio that has no target, if both contenders have run.
    pub(super) fn print_ratio(&self, contender: &str, figure: &str, other: &str) {
        if let Some(ratios) = self.ratios(contender, figure, Some(other)) {
            println!(
                "{figure} of {contender} / {other}: {}",
                median_and_range(&ratios)
            );
        }
    }

    /// Prints and records whether the median of the rounds' ratios is within `bound`.
    pub(super) fn judge(
        &mut self,
        contender: &str,
        figure: &str,
        other: Option<&str>,
        bound: &Bound,
    ) {
        let ratio = match other {
            Some(other) => format!("{figure} of {contender} / {other}"),
            None => format!("{figure} of {contender}"),
        };
        let Some(ratios) = self.ratios(contender, figure, other) else {
            return println!("target {ratio}: not measured");
        };
        let range = median_and_range(&ratios);
        let value = rounded(median(ratios));
        let (target, met) = match bound {
            AtMost(most) => (format!("{ratio} <= {most}"), value <= *most),
            AtLeast(least) => (format!("{ratio} >= {least}"), value >= *least),
        };
        println!(
            "target {target}: {range}, {}",
            if met { "met" } else { "MISSED" }
        );
        self.targets.push(Verdict { target, value, met });
    }

    fn judge_targets(&mut self) {
        for (rows, figure, other, bound) in TARGETS {
            if rows.contains(&self.name.as_str()) {
                self.judge(WALPOST, figure, *other, bound);
            }
        }
        for (row, figure, bound) in BATCHING_TO_DEBEZIUM {
            if self.name == *row {
                self.judge(BATCHING, figure, Some(DEBEZIUM), bound);
            }
        }
        if !has_batching_target(&self.name) {
            for (figure, bound) in BATCHING_TO_DEFAULT {
                if self.rounds(BATCHING, figure).is_some() {
                    self.judge(BATCHING, figure, Some(WALPOST), bound);
                }
            }
        }
    }

    /// Prints the medians and targets, and replaces this row in `file`.
    pub(super) fn finish(mut self, file: &Path) {
        self.print_medians();
        self.judge_targets();
        self.save(file);
    }

    /// Prints the warnings, and replaces this row in `file`.
    pub(super) fn save(self, file: &Path) {
        for warning in &self.warnings {
            println!("WARNING: {warning}");
        }
        let mut rows = Self::load(file);
        match rows.iter_mut().find(|row| row.name == self.name) {
            Some(row) => *row = self,
            None => rows.push(self),
        }
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, serde_json::to_string_pretty(&rows).unwrap() + "\n").unwrap();
    }
}

fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}
