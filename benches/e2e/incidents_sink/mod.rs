//! What an operator needs from a sink and from `reconcile` during an incident, at a usual size and at ten
//! times that.

mod differences;
mod letters;
mod loans;
mod rebuild;
mod streams;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use crate::harness::backlog::Stage;
use crate::harness::options::Options;
use crate::harness::report;

/// Ten times the work counts as linear if it takes at most so many times as long.
const LINEAR: f64 = 15.0;

type Measurement = fn(&Stage);

/// `BENCH_PARTS` also takes these names.
const ROWS: [(&str, Measurement); 6] = [
    ("sink-poison", streams::poison),
    ("sink-repair", streams::repair),
    ("sink-letters", letters::memory),
    ("sink-replay", letters::replay_with_stale_statistics),
    ("reconcile-differences", differences::measure),
    ("reconcile-repair", rebuild::measure),
];

/// Runs the selected rows. One that fails does not cost the results of the others.
pub(crate) fn measure(stage: &Stage, options: &Options) {
    let mut failed = Vec::new();
    for (name, row) in ROWS {
        if !options.part("incidents-sink") && !options.part(name) {
            continue;
        }
        report::headline(name);
        let began = Instant::now();
        if catch_unwind(AssertUnwindSafe(|| row(stage))).is_err() {
            failed.push(name);
        }
        println!("({} s)", began.elapsed().as_secs());
    }
    assert!(failed.is_empty(), "rows failed: {failed:?}");
}

fn print_target(target: &str, ratio: f64, is_met: bool) {
    let verdict = if is_met { "met" } else { "MISSED" };
    println!("target {target}: {ratio:.2}, {verdict}");
}

/// Judges the times of the usual size and of ten times that.
fn print_linearity(what: &str, [usual, tenfold]: [Duration; 2]) {
    let ratio = tenfold.div_duration_f64(usual);
    print_target(
        &format!("{what}, tenfold / usual time <= {LINEAR}"),
        ratio,
        ratio <= LINEAR,
    );
}
