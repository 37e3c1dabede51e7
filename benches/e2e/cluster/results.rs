//! The figures of a row: printed, compared with the targets, and saved as JSON.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::latency::Latency;
use crate::report::{median, median_and_range};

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
const INCREMENTAL: &[&str] = &["incremental-default", "incremental-tuned"];

/// Rows, walpost's figure, the contender whose figure divides it, and the bound.
const TARGETS: &[(&[&str], &str, Option<&str>, Bound)] = &[
    (&["5ms", "5ms-3000"], "p50_ms", Some(DEBEZIUM), AtMost(1.0)),
    (&["5ms", "5ms-3000"], "p99_ms", Some(DEBEZIUM), AtMost(1.0)),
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

    /// walpost's figure in each round, divided by that of `other` in the same round.
    fn ratios(&self, figure: &str, other: Option<&str>) -> Option<Vec<f64>> {
        let ours = self.rounds(WALPOST, figure)?;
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

    fn print_medians(&self) {
        for (contender, figures) in &self.figures {
            let repeated = figures.iter().filter(|(_, rounds)| rounds.len() > 1);
            for (figure, rounds) in repeated {
                println!("{contender:<22}  {figure} {}", median_and_range(rounds));
            }
        }
    }

    /// Prints the medians and targets, and replaces this row in `file`.
    pub(super) fn finish(mut self, file: &Path) {
        self.print_medians();
        for (rows, figure, other, bound) in TARGETS {
            if !rows.contains(&self.name.as_str()) {
                continue;
            }
            let ratio = other.map_or((*figure).to_owned(), |other| format!("{figure} / {other}"));
            let Some(ratios) = self.ratios(figure, *other) else {
                println!("target {ratio}: not measured");
                continue;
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
