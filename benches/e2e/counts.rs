//! Instructions and system calls per event, counted by Callgrind for all threads of the process.
//!
//! Times vary too much between runs to show a change of 5%. The counts of a second start, which has
//! nothing to deliver, are subtracted.

use std::path::Path;

use crate::harness::backlog::{Backlog, PARTITIONS, Setup, Stage};
use crate::harness::options::Options;
use crate::harness::workload::PLAIN;
use crate::harness::{audit, contender, report};
use crate::support::{Walpost, cleanup};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) instructions: f64,
    system_calls: f64,
}

pub(crate) fn measure(stage: &Stage, options: &Options) {
    for per_transaction in [1, 100] {
        report::headline(&format!("counts, transactions of {per_transaction}"));
        let rows = options.rows(100_000);
        let backlog = Backlog::write(stage, &PLAIN, rows, per_transaction, PARTITIONS, 2);
        let ours = per_event(&backlog, false);
        print("walpost", ours);
        if options.baseline.is_some() {
            let theirs = per_event(&backlog, true);
            print("baseline", theirs);
            println!(
                "against the baseline: {:.2} of its instructions, {:.2} of its system calls",
                ours.instructions / theirs.instructions,
                ours.system_calls / theirs.system_calls
            );
        }
    }
}

fn print(name: &str, counts: Counts) {
    println!(
        "{name:<10} {:>7.0} instructions and {:.3} system calls per event",
        counts.instructions, counts.system_calls
    );
}

pub(crate) fn per_event(backlog: &Backlog<'_>, baseline: bool) -> Counts {
    let (stage, slot) = (backlog.stage, backlog.slot(usize::from(baseline)));
    let (prefix, topic) = backlog.topic("counts");
    let output = cleanup::folder("counts").join("callgrind.out");
    let setup = Setup {
        baseline,
        ..Setup::default()
    };
    let start = || -> Walpost {
        let output = format!("--callgrind-out-file={}", output.display());
        let callgrind = [
            "valgrind",
            "--quiet",
            "--tool=callgrind",
            "--collect-systime=yes",
            "--fair-sched=yes",
            &output,
        ];
        let files = stage.files_for(backlog.workload, slot, &prefix, setup);
        stage.start_under(&callgrind, files, setup)
    };
    contender::drain(backlog, slot, &topic, start);
    audit::records(backlog, &topic);
    let whole = totals(&output);
    let mut walpost = start();
    walpost.wait_streaming();
    walpost.stop();
    let (idle, rows) = (totals(&output), backlog.rows as f64);
    Counts {
        instructions: (whole.instructions - idle.instructions) / rows,
        system_calls: (whole.system_calls - idle.system_calls) / rows,
    }
}

/// Reads the line `totals:` of Callgrind's output.
fn totals(output: &Path) -> Counts {
    let text = std::fs::read_to_string(output).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("totals: "));
    let mut figures = line.unwrap().split(' ').map(|text| text.parse().unwrap());
    Counts {
        instructions: figures.next().unwrap(),
        system_calls: figures.next().unwrap(),
    }
}
