//! `walpost verify` for change events: its time against an initial snapshot of the same table, and its memory.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use crate::harness::backlog::{PARTITIONS, Stage};
use crate::harness::options::Options;
use crate::harness::{contender, report};
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::{Connector, Scene, Walpost, wait};

const LIMIT: Duration = Duration::from_secs(1_800);
const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let largest = options.memory_rows;
    for (rows, schemas) in [
        (largest / 10, false),
        (largest / 10, true),
        (largest, false),
    ] {
        let format = if schemas { "with" } else { "without" };
        report::headline(&format!("drift: {rows} rows, JSON {format} schemas"));
        measure_table(stage, rows, schemas);
    }
}

pub(crate) fn connector(scene: &Scene, schemas: bool) -> Connector {
    (scene.connector())
        .without("transforms")
        .without("transforms.outbox.type")
        .without("transforms.outbox.route.topic.replacement")
        .set("change.events", "true")
        .set("table.include.list", "public.orders")
        .set("key.converter", JSON_CONVERTER)
        .set("value.converter", JSON_CONVERTER)
        .converters("schemas.enable", &schemas.to_string())
}

/// A database with the table `orders`, and the name of that table's empty topic.
pub(crate) fn create_orders(stage: &Stage, rows: u64) -> (Scene, String) {
    let kafka = &stage.scene.kafka;
    let mut scene = Scene::bare(
        "drift",
        Arc::clone(&stage.scene.postgres),
        Arc::clone(kafka),
    );
    scene.sql(&format!(
        "create table orders (id bigint primary key, customer int, state text, total numeric(10, 2),
             note text, created_at timestamptz default now());
         insert into orders select n, n % 5000, 'open', n % 999 / 7.0, md5(n::text) from generate_series(1, {rows}) n"
    ));
    scene.sql("vacuum analyze orders");
    scene.sql("checkpoint");
    let topic = format!("{}.public.orders", scene.name);
    kafka.create_topic(&topic, PARTITIONS, &[]);
    (scene, topic)
}

fn measure_table(stage: &Stage, rows: u64, schemas: bool) {
    let (mut scene, topic) = create_orders(stage, rows);
    let files = write_files(&scene.worker(), &[&connector(&scene, schemas)]);
    let mut walpost = Walpost::start_files(files.clone(), &[]);
    wait::until("the snapshot is complete", LIMIT, || {
        assert!(walpost.is_running(), "walpost ended:\n{}", walpost.log());
        std::thread::sleep(Duration::from_millis(50));
        walpost.get("/status").json()["connectors"][0]["state"] == "streaming"
    });
    let snapshot = walpost.started().elapsed().as_secs_f64();
    println!("{:<44} {snapshot:>6.1} s", "initial snapshot");

    let url = format!("127.0.0.1:{}", walpost.port());
    let verify = |case: &str, more: &[&str], verdict: &str| {
        let mut command = plain(binary());
        command.args(["verify", "--format", "json", "--url", &url]);
        command.args(more).args(&files).stderr(Stdio::null());
        let code = if verdict == "different" { 3 } else { 0 };
        let (output, time, peak) = contender::command_with_code(&mut command, code);
        let result: Value = serde_json::from_str(&output).unwrap();
        assert_eq!(result["verdict"], verdict);
        let seconds = time.as_secs_f64();
        let ratio = seconds / snapshot;
        println!(
            "{case:<44} {seconds:>6.1} s  {ratio:>4.2} snapshots  {:>4} MB",
            peak / 1_000_000
        );
    };
    verify("verify (targets: 2 snapshots, 150 MB)", &[], "verified");
    let name = scene.name.clone();
    scene.sql(&format!(
        "alter publication {name} set (publish = 'insert');
         delete from orders where id % 1000 = 0; update orders set state = 'paid' where id % 1000 = 1;
         alter publication {name} set (publish = 'insert, update, delete')"
    ));
    verify("verify, 0.1% orphaned and 0.1% stale", &[], "different");
    let repair = ["--repair", "--max-deletes", &rows.to_string()];
    verify(
        "verify --repair, with its second comparison",
        &repair,
        "repaired",
    );
    walpost.stop();
    scene.kafka.delete_topic(&topic);
    scene.sql("drop table orders");
}
