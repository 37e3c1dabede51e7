//! Runs the parts that consist of rows, which `BENCH_PARTS` can also name one by one.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use crate::harness::backlog::Stage;
use crate::harness::options::Options;
use crate::harness::report;
use crate::{incidents_sink, incidents_source};

/// A row's name, and its measurement at a usual size and at ten times that.
pub(crate) type Row = (&'static str, fn(&Stage));

const PARTS: [(&str, &[Row]); 2] = [
    ("incidents-source", incidents_source::ROWS),
    ("incidents-sink", incidents_sink::ROWS),
];

/// Each row, after the name of its part.
pub(crate) fn rows() -> impl Iterator<Item = (&'static str, Row)> {
    PARTS
        .into_iter()
        .flat_map(|(part, rows)| rows.iter().map(move |row| (part, *row)))
}

/// Runs the selected rows of the part `wanted`.
pub(crate) fn measure(wanted: &str, stage: &Stage, options: &Options) {
    let mut failed = Vec::new();
    for (part, (name, measure)) in rows() {
        if part != wanted || !(options.part(part) || options.part(name)) {
            continue;
        }
        report::headline(name);
        let began = Instant::now();
        // Each row has its own database and topics, so a failure does not spoil the next.
        if catch_unwind(AssertUnwindSafe(|| measure(stage))).is_err() {
            failed.push(name);
        }
        println!("({} s)", began.elapsed().as_secs());
    }
    assert!(failed.is_empty(), "rows failed: {failed:?}");
}
