//! `walpost shadow` beside tuned Debezium, on a backlog that both see at once.

use std::time::{Duration, Instant};

use crate::harness::backlog::Stage;
use crate::harness::contender::for_throughput;
use crate::harness::options::Options;
use crate::harness::report;
use crate::harness::workload::PLAIN;
use crate::support::connect::{self, Connect};
use crate::support::dry_run::DryRun;
use crate::support::{Tail, usage, wait};

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let rows = options.rows(400_000);
    report::headline(&format!(
        "shadow beside Debezium, {rows} rows in one transaction"
    ));
    stage.prepare(&PLAIN);
    let (slot, (prefix, topic)) = (stage.create_slot(), stage.topic("shadow"));
    let (worker, connector) = stage.files(&PLAIN, &slot, &prefix);
    let connector = for_throughput(connector).set("extended.headers.enabled", "true");
    let mut debezium = Connect::start_with(&connect::worker(&stage.scene), &["-Xmx2g"]);
    debezium.create(&connector);
    let (mut client, bootstrap) = (stage.connect(), stage.scene.kafka.bootstrap());
    client.batch_execute(&PLAIN.one(0)).unwrap();
    Tail::new(&bootstrap, &[&topic]).at_least(1);
    let watcher = crate::harness::audit::Lookup::new(&bootstrap);

    let command = format!("shadow --format json --events {rows} --grace 10m");
    let mut shadow = DryRun::start(&command, &worker, &connector);
    client.batch_execute(&PLAIN.fill(rows, rows)).unwrap();
    let committed = Instant::now();
    wait::until(
        "Debezium has delivered the backlog",
        Duration::from_secs(600),
        || {
            let ends = watcher.end_offsets(&topic, crate::harness::backlog::PARTITIONS);
            ends.iter().sum::<i64>().cast_unsigned() > rows
        },
    );
    let delivered = committed.elapsed().as_secs_f64();
    shadow.wait_log("reading the remaining records");
    let compared = committed.elapsed().as_secs_f64();
    let peak = usage::peak_memory(shadow.process.pid()) / 1_000_000;
    let report = shadow.report(0);
    assert_eq!(report["identical"], rows, "{report}");
    println!("  Debezium  {:>8.0} events/s", rows as f64 / delivered);
    println!(
        "  shadow    {:>8.0} events/s, done {:.1} s later, peak {peak} MB",
        rows as f64 / compared,
        compared - delivered
    );
    debezium.kill();
    stage.drop_slot(&slot);
}
