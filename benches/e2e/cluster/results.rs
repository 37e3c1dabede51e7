//! The figures of a row: printed, compared with the targets, and saved as JSON.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::report::median;

pub(super) const WALPOST: &str = "walpost";
pub(super) const DEBEZIUM: &str = "Debezium";
pub(super) const BASELINE: &str = "baseline";
pub(super) const BARE: &str = "bare librdkafka";
pub(super) const LOOPBACK: &str = "walpost, loopback";
pub(super) const OUTBOX: &str = "walpost, outbox";
pub(super) const CEILING: &str = "ceiling";
pub(super) const LOADED_CEILING: &str = "ceiling, Kafka loaded";

pub(super) fn build_name(is_baseline: bool) -> &'static str {
    if is_baseline { BASELINE } else { WALPOST }
}

enum Bound {
    AtMost(f64),
    AtLeast(f64),
}
use Bound::{AtLeast, AtMost};

const LOOPBACKS: &[&str] = &["loopback-1", "loopback-6"];
const BACKLOGS: &[&str] = &["loopback-1", "loopback-6", "backlog-5ms"];
const LATENCIES: &[&str] = &["5ms", "5ms-3000", "exactly-once", "3-brokers"];
const CHANGES: &[&str] = &[
    "changes-backlog",
    "changes-snapshot",
    "changes-5ms",
    "changes-memory",
];
const INCREMENTAL: &[&str] = &["incremental-default", "incremental-tuned"];

/// Rows, walpost's figure, the contender whose figure divides it, and the bound.
const TARGETS: &[(&[&str], &str, Option<&str>, Bound)] = &[
    (&["5ms", "5ms-3000"], "p50_ms", Some(DEBEZIUM), AtMost(1.0)),
    (&["5ms", "5ms-3000"], "p99_ms", Some(DEBEZIUM), AtMost(1.5)),
    (&["3-brokers"], "p50_ms", Some(DEBEZIUM), AtMost(1.5)),
    (&["exactly-once"], "p50_ms", Some(DEBEZIUM), AtMost(2.0)),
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
        &["changes-backlog"],
        "events_per_s",
        Some(DEBEZIUM),
        AtLeast(2.0),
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

pub(super) fn has_target(row: &str) -> bool {
    TARGETS.iter().any(|(rows, ..)| rows.contains(&row))
}

#[derive(Serialize, Deserialize)]
pub(super) struct Results {
    name: String,
    pub(super) title: String,
    /// By contender and figure, one value per round.
    figures: BTreeMap<String, BTreeMap<String, Vec<f64>>>,
    targets: Vec<Verdict>,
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

    pub(super) fn median(&self, contender: &str, figure: &str) -> Option<f64> {
        Some(median(self.figures.get(contender)?.get(figure)?.clone()))
    }

    /// Prints the targets and replaces this row in `file`.
    pub(super) fn finish(mut self, file: &Path) {
        for (rows, figure, other, bound) in TARGETS {
            if !rows.contains(&self.name.as_str()) {
                continue;
            }
            let ratio = other.map_or((*figure).to_owned(), |other| format!("{figure} / {other}"));
            let divisor = other.map_or(Some(1.0), |other| self.median(other, figure));
            let Some((ours, divisor)) = self.median(WALPOST, figure).zip(divisor) else {
                println!("target {ratio}: not measured");
                continue;
            };
            let value = rounded(ours / divisor.max(0.001));
            let (target, met) = match bound {
                AtMost(most) => (format!("{ratio} <= {most}"), value <= *most),
                AtLeast(least) => (format!("{ratio} >= {least}"), value >= *least),
            };
            println!(
                "target {target}: {value:.3}, {}",
                if met { "met" } else { "MISSED" }
            );
            self.targets.push(Verdict { target, value, met });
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
