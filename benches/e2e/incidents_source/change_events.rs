//! The incidents of change events: repairs of many keys, and commands on many tables.

use std::time::Duration;

use serde_json::Value;

use super::{records, seconds};
use crate::drift;
use crate::harness::backlog::Stage;
use crate::support::command::{run, run_files};
use crate::support::{Connector, Scene, Walpost, cleanup, usage};
use crate::tables::Tables;

/// Every twentieth row of the table is named, or stale.
const ROWS_PER_KEY: u64 = 20;
const KEYS_TARGET: f64 = 3.0;
const VERIFY_TARGET: f64 = 2.0;

/// `snapshot --keys` and `verify --repair`, against `walpost snapshot` of the whole table.
pub(super) fn repair_keys(stage: &Stage, keys: u64) {
    let rows = keys * ROWS_PER_KEY;
    let (mut scene, topic) = drift::create_orders(stage, rows);
    // An automatic snapshot would repair the stale keys first.
    let connector = drift::connector(&scene, false).set("migration.strategy", "report");
    let mut walpost = start(&scene, &connector);
    let url = format!("127.0.0.1:{}", walpost.port());

    let file = cleanup::folder("keys").join("keys.csv");
    let ids: Vec<String> = (1..=keys).map(|n| (n * ROWS_PER_KEY).to_string()).collect();
    std::fs::write(&file, format!("id\n{}\n", ids.join("\n"))).unwrap();
    let options = ["--keys", file.to_str().unwrap()];
    let named = seconds(|| snapshot(&scene, &url, &options));
    assert_eq!(records(stage, &topic), rows + keys);
    println!("snapshot --keys: {named:.2} s");

    let comparison = seconds(|| {
        let result = verify(&scene, &connector, &["--url", &url], "verified");
        assert_eq!(result["equal"], rows);
    });
    println!("verify without differences: {comparison:.2} s");

    let publication = scene.name.clone();
    scene.sql(&format!(
        "alter publication {publication} set (publish = 'insert');
         update orders set state = 'paid' where id % {ROWS_PER_KEY} = 0;
         alter publication {publication} set (publish = 'insert, update, delete')"
    ));
    let repair = seconds(|| {
        let result = verify(&scene, &connector, &["--url", &url, "--repair"], "repaired");
        assert_eq!(result["stale"], keys);
    });
    assert_eq!(records(stage, &topic), rows + 2 * keys);
    println!("verify --repair, with its comparisons: {repair:.2} s");

    // Last, because it doubles the topic that a comparison reads.
    let whole = seconds(|| snapshot(&scene, &url, &["--wait"]));
    assert_eq!(records(stage, &topic), 2 * rows + 2 * keys);
    println!("snapshot of all {rows} rows: {whole:.2} s");
    for (command, time) in [("snapshot --keys", named), ("verify --repair", repair)] {
        let ratio = time / whole;
        println!("{command}: {ratio:.2} times that snapshot (target: at most {KEYS_TARGET})");
    }
    walpost.stop();
    stage.scene.kafka.delete_topic(&topic);
}

/// The CPU time of Postgres for `verify`, against that for the connector's first start.
pub(super) fn verify_tables(stage: &Stage, count: u64) {
    let tables = Tables::create(stage, usize::try_from(count).unwrap());
    let connector = tables
        .connector()
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "1");

    let at_start = postgres_cpu(stage);
    let mut walpost = start(&tables.scene, &connector);
    let loaded = postgres_cpu(stage);
    let load = loaded - at_start;
    println!("first load: {load:.2} s of Postgres's CPU time");

    let url = format!("127.0.0.1:{}", walpost.port());
    let time = seconds(|| {
        let result = verify(&tables.scene, &connector, &["--url", &url], "verified");
        assert_eq!(result["equal"], count);
    });
    let comparison = postgres_cpu(stage) - loaded;
    println!(
        "verify: {time:.2} s, and {comparison:.2} s of Postgres's CPU time: {:.2} times \
         (target: at most {VERIFY_TARGET})",
        comparison / load
    );
    walpost.stop();
}

/// Returns after the initial snapshot.
fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]).allowing_any_warning();
    walpost.wait_streaming();
    walpost
}

fn snapshot(scene: &Scene, url: &str, options: &[&str]) {
    let mut words = vec!["snapshot", scene.name.as_str(), "--url", url];
    words.extend(["--table", "public.orders"]);
    words.extend(options);
    run(&words).expect(0).says(&["completed"]);
}

/// The result, which must have this verdict.
fn verify(scene: &Scene, connector: &Connector, options: &[&str], verdict: &str) -> Value {
    let mut words = vec!["verify", "--format", "json"];
    words.extend(options);
    let finished = run_files(&words, &scene.worker(), &[connector]);
    let result = finished.expect(0).json();
    assert_eq!(result["verdict"], verdict, "{result}");
    result
}

/// In seconds, of all the server's processes so far.
fn postgres_cpu(stage: &Stage) -> f64 {
    // A session that ends while the processes are summed up would be left out.
    std::thread::sleep(Duration::from_millis(200));
    usage::cpu_of_server(stage.scene.postgres.pid()).as_secs_f64()
}
