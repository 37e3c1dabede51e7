//! An envelope of eight members against the plain payload, on the same backlog.

use crate::harness::backlog::{Backlog, PARTITIONS, Setup, Stage};
use crate::harness::options::Options;
use crate::harness::workload::{ENVELOPE, POLLED};
use crate::harness::{contender, report};

const TARGET: f64 = 0.8;

pub(crate) fn measure(stage: &Stage, options: &Options) {
    report::headline("A computed envelope against the plain payload");
    let rows = options.rows(500_000);
    let mut backlog = Backlog::write(stage, &POLLED, rows, 100, PARTITIONS, 2 * options.rounds);
    let mut ratios = Vec::new();
    for round in 0..options.rounds {
        let mut rates = [0.0; 2];
        // They take turns at going first, because the broker's JVM keeps getting faster.
        for index in [round % 2, 1 - round % 2] {
            backlog.workload = [&POLLED, &ENVELOPE][index];
            let run =
                contender::walpost(&backlog, backlog.slot(2 * round + index), Setup::default());
            println!(
                "round {}: {} {:.0}/s, {:.1} CPU s/M",
                round + 1,
                ["plain", "envelope"][index],
                run.rate,
                run.cpu_per_million
            );
            rates[index] = run.rate;
        }
        ratios.push(rates[1] / rates[0]);
    }
    let ratio = report::median(ratios);
    println!("envelope / plain: {ratio:.2} (target: at least {TARGET})");
}
