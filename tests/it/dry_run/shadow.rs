//! `walpost shadow` beside a live walpost.

use serde_json::Value;

use crate::support::cleanup::Signal;
use crate::support::command::{PAYLOAD_MARKER, no_secret, run_files};
use crate::support::dry_run::DryRun;
use crate::support::kafka::{Options, Secure};
use crate::support::tls::Authority;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, usage, wait, weight};

pub(crate) fn shadow(scene: &Scene, connector: &Connector, options: &str) -> DryRun {
    DryRun::start(
        &format!("shadow --format json {options}"),
        &scene.worker(),
        connector,
    )
}

/// Identical, different, missing, duplicates.
pub(crate) fn counts(report: &Value) -> [u64; 4] {
    ["identical", "different", "missing", "duplicates"].map(|name| report[name].as_u64().unwrap())
}

/// All `events` differ for a single cause, which has this remedy.
#[track_caller]
pub(crate) fn expect_remedy(run: DryRun, events: u64, remedy: &str) {
    let report = run.report(3);
    no_secret(&report.to_string());
    assert_eq!(counts(&report), [0, events, 0, 0], "{report}");
    let [difference] = &report["differences"].as_array().unwrap()[..] else {
        panic!("not one cause: {report}");
    };
    assert!(
        difference["remedy"].as_str().unwrap().contains(remedy),
        "{remedy}: {report}"
    );
    assert!(difference["sample_ids"][0].is_string());
}

#[test]
fn it_leaves_an_exactly_once_connector_alone_and_ignores_records_outside_the_window() {
    let mut scene = Scene::new("shadow");
    scene.create_slot();
    scene.kafka.create_topic(&scene.topic("order"), 5, &[]);
    scene.events("order", "before", 1, 50);
    let (worker, connector) = (scene.worker_for(true), scene.connector());
    let ahead = shadow(&scene, &connector, "--events 200 --grace 2m");
    let mut live = Walpost::start(&worker, &[&connector]);
    live.wait_streaming();
    let mut beside = DryRun::start("shadow", &worker, &connector);
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select (array['order', 'new'])[n % 2 + 1], nullif(n % 7, 0), to_jsonb(n)
         from generate_series(1, 300) n",
    );
    assert_eq!(counts(&ahead.report(0)), [200, 0, 0, 0]);
    beside.wait_log("identical=300");
    beside.process.signal(Signal::INT);
    beside
        .finish()
        .expect(0)
        .says(&[" 300\ndifferent", "ignored: the partition"]);
    assert_eq!(scene.records("order").len(), 200);
    assert_eq!(live.metrics().sum("walpost_retries_total", &[]), 0.0);
}

#[test]
fn it_names_the_property_behind_each_difference() {
    let mut scene = Scene::new("shadow");
    scene.kafka.create_topic(&scene.topic("order"), 2, &[]);
    scene.sql(r"alter table outbox add framed bytea default '\x000000000702', add p int default 7");
    let live = scene
        .connector()
        .set(
            "value.converter",
            "io.debezium.converters.BinaryDataConverter",
        )
        .router("table.field.event.payload", "framed");
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    let with = |option, value| live.clone().router(option, value);
    let runs = [
        (scene.connector(), "AvroConverter"),
        (
            with("route.topic.replacement", "shadow-elsewhere"),
            "route.topic.replacement",
        ),
        (
            with("table.fields.additional.placement", "p:partition"),
            "COLUMN:partition",
        ),
        (
            with("table.field.event.key", "type"),
            "table.field.event.key",
        ),
        (with("route.by.field", "p"), "errors.tolerance"),
        (
            live.clone().set("header.converter", "JsonConverter"),
            "header.converter=",
        ),
    ]
    .map(|(connector, remedy)| (shadow(&scene, &connector, "--events 3 --grace 2m"), remedy));
    let shown = shadow(&scene, &scene.connector(), "--events 3 --show-values");
    scene.events("order", PAYLOAD_MARKER, 1, 3);
    for (run, remedy) in runs {
        expect_remedy(run, 3, remedy);
    }
    let example = &shown.report(3)["differences"][0]["example"];
    assert_eq!(example["walpost"]["key"], PAYLOAD_MARKER);
    assert_eq!(example["live"]["value"]["base64"], "AAAAAAcC");
    assert!(!scene.kafka.topics().contains_key("shadow-elsewhere"));
}

#[test]
fn its_remedy_for_a_missing_trace_header_works() {
    let mut scene = Scene::new("shadow");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    scene.sql(
        "alter table outbox add tracingspancontext text
         default 'traceparent=00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01'",
    );
    let live = scene.connector().set("tracing.propagate", "true");
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    let run = shadow(&scene, &scene.connector(), "--events 1 --grace 2m");
    scene.event("k", 1);
    let report = run.report(3);
    let remedy = report["differences"][0]["remedy"].as_str().unwrap();
    let setting = remedy.strip_prefix("set ").unwrap();
    let corrected = scene.connector().set_lines(setting);
    let run = shadow(&scene, &corrected, "--events 1 --grace 2m");
    scene.event("k", 2);
    assert_eq!(counts(&run.report(0)), [1, 0, 0, 0]);
    walpost.stop();
}

#[test]
fn it_counts_duplicates_and_missing_events_but_not_resends() {
    let mut scene = Scene::new("shadow");
    let mut live = scene.start();
    let connector = scene.connector();
    assert_eq!(
        counts(&shadow(&scene, &connector, "--for 1s").report(5)),
        [0; 4]
    );
    let run = shadow(&scene, &connector, "--events 8 --grace 3s");
    scene.events("order", "k", 1, 3);
    scene.sql("with gone as (delete from outbox returning *) insert into outbox table gone");
    let mut tail = scene.tail("order");
    tail.at_least(6);
    live.stop();
    let mut live = Walpost::start(
        &scene.worker(),
        &[&connector.set("snapshot.mode", "always")],
    );
    live.wait_streaming();
    live.stop();
    scene.events("order", "k", 4, 5);
    assert_eq!(counts(&run.report(3)), [6, 0, 2, 3]);
}

#[test]
fn a_stalled_live_connector_costs_neither_memory_nor_wal_and_a_kill_leaves_no_slot() {
    weight::heavy();
    const EVENTS: i64 = 250_000;
    let mut scene = Scene::on("shadow", Postgres::private(&[]), Kafka::shared());
    scene.sql("alter table outbox drop constraint outbox_pkey");
    scene.create_slot();
    shadow(&scene, &scene.connector(), "--for 1h")
        .process
        .kill();
    wait::until("the temporary slot is gone", wait::SOON, || {
        scene.number("select count(*) from pg_replication_slots") == Some(1)
    });
    let mut run = shadow(&scene, &scene.connector(), "--grace 0s");
    let (untouched, idle) = (scene.confirmed(), usage::peak_memory(run.process.pid()));
    scene.events("order", "k", 1, EVENTS);
    let written = scene.position();
    run.wait_log(&format!("events={EVENTS}"));
    let confirmed =
        "select (confirmed_flush_lsn - '0/0')::bigint from pg_replication_slots where temporary";
    wait::until("the WAL is released", wait::SOON, || {
        scene.number(confirmed) >= Some(written)
    });
    // The pages of a debug binary count as resident too.
    let growth = usage::peak_memory(run.process.pid()) - idle;
    println!("idle {idle} bytes, growth {growth} bytes");
    assert!(growth < 80_000_000, "{growth}");
    run.process.signal(Signal::INT);
    let report = run.report(3);
    let skipped = report["not_compared"].as_i64().unwrap();
    assert!(
        skipped > 0 && report["missing"] == EVENTS - skipped,
        "{report}"
    );
    assert_eq!(scene.confirmed(), untouched);
}

#[test]
fn a_read_acl_is_enough_and_an_unreadable_kafka_makes_no_event_missing() {
    let authority = Authority::new();
    let users = ["reader", "writer", "stranger"].map(|user| (user, "planted-password"));
    let secure = Secure {
        protocol: "SASL_SSL",
        authority: &authority,
        client_certificates: false,
    };
    let kafka = Kafka::start(&Options {
        secure: Some(secure),
        acls: true,
        users: &users,
        ..Options::default()
    });
    let mut scene = Scene::on("shadow", Postgres::shared(), kafka);
    let (topic, connector) = (scene.topic("order"), scene.connector());
    scene.kafka.create_topic(&topic, 1, &[]);
    for (user, operation) in [("reader", "Read"), ("writer", "Write")] {
        scene
            .kafka
            .allow_users(&[user], &["--operation", operation, "--topic", &topic]);
    }
    let mut live = scene.start();
    let worker = scene
        .worker()
        .over_tls("SASL_SSL", &scene.kafka.secure_bootstrap(), &authority);
    let [reader, writer, stranger] = users.map(|(user, password)| {
        let command = "shadow --events 2 --grace 5s";
        DryRun::start(
            command,
            &worker.clone().sasl("PLAIN", user, password),
            &connector,
        )
    });
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    scene.event("k", 2);
    reader.finish().expect(0);
    for denied in [writer, stranger] {
        denied.finish().expect(2).says(&["READ ACL", &topic]);
    }
    let wrong = worker.sasl("PLAIN", "reader", "wrong");
    run_files(&["shadow"], &wrong, &[&connector])
        .expect(2)
        .says(&["sasl"]);

    live.stop();
    let run = shadow(&scene, &connector, "--events 1 --grace 1s");
    scene.kafka.kill_node(0);
    scene.event("k", 3);
    let report = run.report(5);
    assert!(report["missing"] == 0 && report["pending"] == 1, "{report}");
}
