//! What an operator needs from a sink and from `reconcile` during an incident, at a usual size and at ten
//! times that.

mod differences;
mod letters;
mod loans;
mod rebuild;
mod streams;

use std::time::Duration;

use crate::incidents::Row;

/// Ten times the work counts as linear if it takes at most so many times as long.
const LINEAR: f64 = 15.0;

pub(crate) const ROWS: &[Row] = &[
    ("sink-poison", streams::poison),
    ("sink-repair", streams::repair),
    ("sink-letters", letters::memory),
    ("sink-replay", letters::replay_with_stale_statistics),
    ("reconcile-differences", differences::measure),
    ("reconcile-repair", rebuild::measure),
];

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
