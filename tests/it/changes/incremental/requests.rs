//! The signal table, the command, the page, other processes and Debezium's offset.

use serde_json::{Value, json};

use super::super::switch::store_offset;
use super::super::{connector, json, scene, summary, tail, topic};
use super::{post, start, wait_cause, wait_completed, wait_for, without_rows};
use crate::support::command::run;
use crate::support::manual::snippet;
use crate::support::postgres::USER;
use crate::support::{Scene, Walpost, http, wait};

const ROWS: &str = "insert into orders values (1, 'a'), (2, 'b'), (3, 'c')";

fn signal(scene: &mut Scene, id: &str, kind: &str, data: &Value) {
    let insert = "insert into signals values ($1, $2, $3)";
    scene
        .client()
        .execute(insert, &[&id, &kind, &data.to_string()])
        .unwrap();
}

fn filtered(condition: &str) -> Value {
    json!({ "data-collections": ["public.ord.*"], "type": "incremental",
        "additional-conditions": [{ "data-collection": "public.orders", "filter": condition }] })
}

#[test]
fn signals_start_and_stop_snapshots_and_bad_ones_stop_nothing() {
    let mut scene = scene("signals");
    scene.sql(&format!(
        "{ROWS}; create schema other; create table other.signals (id text primary key, type text, data text);
         create sequence counter; set search_path = public, other"
    ));
    let connector = without_rows(&scene).set("signal.data.collection", "other.signals");
    let mut walpost = start(&scene, &connector)
        .allowing("signal")
        .allowing("has failed");
    signal(&mut scene, "a", "pause-snapshot", &json!({}));
    signal(
        &mut scene,
        "b",
        "execute-snapshot",
        &json!({ "data-collections": ["public.none"] }),
    );
    walpost.wait_complaint(&["ignoring the signal a", "not supported"]);
    walpost.wait_complaint(&[
        "public.none",
        "no table that is selected and published matches",
    ]);
    for (id, condition, code) in [
        ("c", "nextval('counter') > 0", "25006"),
        (
            "c2",
            r#"note = "secret""#,
            "unknown column (SQLSTATE 42703)",
        ),
        ("c3", "('secret' || note)::regclass is null", "42P01"),
        ("c4", "secret(note)", "42883"),
        (
            "d",
            "true)) x; commit; delete from orders; select * from (select (true",
            "42601",
        ),
    ] {
        signal(&mut scene, id, "execute-snapshot", &filtered(condition));
        wait_cause(&scene, &mut walpost, "orders", ("failed", code));
    }
    assert!(!walpost.log().contains("secret"));
    walpost.stop();

    // Signals wait in the slot.
    scene.sql("begin");
    signal(&mut scene, "e", "execute-snapshot", &filtered("id = 1"));
    signal(
        &mut scene,
        "f",
        "stop-snapshot",
        &json!({ "type": "incremental" }),
    );
    signal(
        &mut scene,
        "g",
        "execute-snapshot",
        &filtered("orders.id > 1 -- comment"),
    );
    scene.sql("commit");
    let mut walpost = walpost.again();
    walpost.wait_log("incremental snapshot completed");
    let records = tail(&scene, "orders").complete().to_vec();
    assert_eq!(summary(&records), "r2 r3");
    let value = json(&records[0].value);
    let source = ["snapshot", "txId", "lsn", "table"].map(|name| value["source"][name].clone());
    assert_eq!(json!(source), json!(["incremental", null, null, "orders"]));
    assert_eq!(
        json!([value["before"], value["after"]]),
        json!([null, { "id": 2, "note": "b" }])
    );
    assert!(
        !scene
            .kafka
            .topics()
            .contains_key(&format!("{}.other.signals", scene.name))
    );
    walpost.stop();
}

#[test]
fn the_manuals_signals_start_and_stop_a_snapshot_of_some_rows() {
    const PAGE: &str = "docs/incremental-snapshots.md";
    let mut scene = scene("manual_signals");
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into orders values (1000), (1001), (1002);
         create publication {name} for table orders with (publish = 'insert, update, delete')"
    ));
    scene.sql(&snippet(PAGE, "CREATE TABLE"));
    scene.sql(&snippet(PAGE, "ALTER PUBLICATION").replace("shop_changes", &name));
    scene.sql(&snippet(PAGE, "GRANT").replace("walpost", USER));
    let connector = without_rows(&scene)
        .set("publication.autocreate.mode", "disabled")
        .set_lines(&snippet(PAGE, "signal.data.collection="));
    let mut walpost = start(&scene, &connector);
    let execute = snippet(PAGE, "INSERT INTO public.signals VALUES ('1'");
    let stop = snippet(PAGE, "INSERT INTO public.signals VALUES ('2'");

    // One transaction has both, so that the snapshot cannot complete in between.
    scene.sql(&format!("{execute} {stop}"));
    wait_for(&scene, &mut walpost, "orders", |snapshot| {
        snapshot["state"] == "stopped"
    });
    scene.sql(&execute.replace("'1'", "'3'"));
    wait_completed(&scene, &mut walpost, "orders");
    assert_eq!(summary(tail(&scene, "orders").complete()), "r1001 r1002");
    walpost.stop();
}

#[test]
fn the_command_the_page_and_the_metrics_show_progress_and_a_standby_refuses() {
    let mut scene = scene("command");
    scene.sql(ROWS);
    let mut walpost = start(&scene, &without_rows(&scene));
    let (name, url) = (scene.name.clone(), format!("127.0.0.1:{}", walpost.port()));
    let snapshot =
        |url: &str, words: &[&str]| run(&[&["snapshot", &name, "--url", url], words].concat());
    snapshot(&url, &[])
        .expect(0)
        .says(&["no incremental snapshots"]);
    let wanted = ["--table", "public.orders", "--where", "id < 3", "--wait"];
    snapshot(&url, &wanted)
        .expect(0)
        .says(&["public.orders  completed  2 rows"]);
    assert_eq!(summary(tail(&scene, "orders").so_far()), "r1 r2");
    snapshot(&url, &["--stop"])
        .expect(0)
        .says(&["no such snapshot"]);
    snapshot(&url, &["--table", "("])
        .expect(2)
        .says(&["regular expression"]);

    let (metrics, table) = (walpost.metrics(), ("table", "public.orders"));
    assert_eq!(
        metrics.sum("walpost_incremental_snapshot_rows", &[table]),
        2.0
    );
    assert_eq!(
        metrics.sum(
            "walpost_incremental_snapshot_state",
            &[table, ("state", "completed")]
        ),
        1.0
    );
    let page = walpost.get(&format!("/page/connectors/{name}")).body;
    assert!(
        page.contains("<dt>public.orders</dt><dd>completed, 2 rows</dd>"),
        "{page}"
    );
    assert!(page.contains(">Snapshot</button>"), "{page}");
    let headers = [
        ("content-type", "application/json"),
        ("origin", "http://other.example"),
    ];
    let path = format!("/connectors/{name}/snapshots");
    let foreign = http::send(
        walpost.port(),
        "POST",
        &path,
        &headers,
        r#"{"tables": [".*"]}"#,
    );
    assert_eq!(foreign.unwrap().status, 403);
    assert_eq!(
        post(&scene, &mut walpost, "", &json!({ "table": "orders" })).status,
        400
    );

    walpost.allow("has failed");
    let invalid = ["--table", "public.orders", "--where", "nothing", "--wait"];
    snapshot(&url, &invalid)
        .expect(3)
        .says(&["failed", "42703"]);
    let mut standby = walpost.again();
    let url = format!("127.0.0.1:{}", standby.port());
    wait::until("the standby refuses", wait::SOON, || {
        snapshot(&url, &wanted).text().contains("standby")
    });
    standby.stop();
    walpost.stop();
}

#[test]
fn a_takeover_starts_debeziums_unfinished_snapshots_over_and_no_others() {
    let mut scene = scene("unfinished");
    let name = scene.name.clone();
    scene.sql(&format!(
        "{ROWS}; create table other (id int primary key); insert into other values (1);
         create publication {name} for table orders, other"
    ));
    scene.kafka.create_topic(&topic(&scene, "other"), 1, &[]);
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    let (lsn, unfinished) = (
        scene.confirmed(),
        json!([{
            "incremental_snapshot_collections_id": "public.orders",
            "incremental_snapshot_collections_additional_condition": "id > 1",
        }]),
    );
    let offset = json!({ "lsn_proc": lsn, "lsn_commit": lsn, "lsn": lsn, "messageType": "COMMIT",
        "incremental_snapshot_collections": unfinished.to_string(), "incremental_snapshot_primary_key": "aced" });
    store_offset(&scene, &name, &offset);
    let mut walpost = start(
        &scene,
        &connector(&scene).set("table.include.list", "public.*"),
    );
    wait_completed(&scene, &mut walpost, "orders");
    assert_eq!(summary(tail(&scene, "orders").complete()), "r2 r3");
    assert_eq!(summary(tail(&scene, "other").complete()), "");
    walpost.stop();
}

#[test]
fn any_worker_of_a_cluster_takes_a_request() {
    let mut scene = scene("cluster_snapshot");
    scene.sql(ROWS);
    let worker = crate::cluster::takeover::distributed(&scene);
    let mut first = Walpost::start(&worker, &[]);
    let (headers, file) = (
        [("content-type", "application/json")],
        without_rows(&scene).json(),
    );
    wait::until("the connector is created", wait::SOON, || {
        http::send(first.port(), "POST", "/connectors", &headers, &file)
            .is_some_and(|it| matches!(it.status, 201 | 409))
    });
    first.wait_log("streaming has started");
    let mut second = Walpost::start(&worker, &[]).allowing("standby without exactly-once");
    let body = json!({ "tables": ["public.orders"] });
    wait::until("it is forwarded", wait::SOON, || {
        post(&scene, &mut second, "", &body).status == 202
    });
    wait_completed(&scene, &mut second, "orders");
    assert!(summary(tail(&scene, "orders").at_least(3)).ends_with("r1 r2 r3"));
    second.stop();
    first.stop();
}

#[test]
fn a_name_without_a_table_or_a_key_is_reported_once() {
    let mut scene = scene("typo");
    scene.sql("create table log (id int); alter table log replica identity full");
    let connector = without_rows(&scene)
        .set("signal.data.collection", "public.signals")
        .set("table.include.list", "public.orders,public.log");
    let mut walpost = start(&scene, &connector)
        .allowing("signal")
        .allowing("has failed");
    walpost.wait_complaint(&["signal.data.collection does not exist"]);
    let body = json!({ "tables": ["public.orders", "public.typo"] });
    let receipt = post(&scene, &mut walpost, "", &body).json();
    assert_eq!(receipt["tables"], json!(["public.orders"]));
    assert!(
        receipt["refused"][0]
            .as_str()
            .unwrap()
            .starts_with("public.typo: ")
    );

    scene.sql(&format!(
        "create table signals (id text primary key, type text, data text);
         alter publication {} add table signals",
        scene.name
    ));
    let keyless = json!({ "data-collections": ["public.log"] });
    signal(&mut scene, "keyless", "execute-snapshot", &keyless);
    let mut data = filtered("false");
    data["additional-conditions"][0]["data-collection"] = json!("orders");
    signal(&mut scene, "a", "execute-snapshot", &data);
    walpost.wait_complaint(&["orders", "in a signal: no table"]);
    let mut complaints = walpost.complaints();
    complaints.retain(|line| line.contains("no primary key or unique index"));
    assert_eq!(complaints.len(), 1, "{complaints:?}");
    walpost.stop();
}
