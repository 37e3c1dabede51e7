//! A client that may only read sees no row key in an offset, and can hand that offset to one that may write.

use serde_json::{Value, json};

use super::super::switch::store_offset;
use super::super::{connector, json, scene, tail, topic};
use super::{post, start, wait_completed, without_rows};
use crate::support::http::{self, Answer};
use crate::support::{Scene, Walpost, wait};

const MARKER: &str = "******";

/// Part of every row key.
const DOMAIN: &str = "@planted.example";

fn send(scene: &Scene, walpost: &mut Walpost, method: &str, route: &str, body: &str) -> Answer {
    let path = format!("/connectors/{}/{route}", scene.name);
    let headers = [("content-type", "application/json")];
    http::send(walpost.port(), method, &path, &headers, body).unwrap()
}

/// A client that uses another name for a loopback listener has no write access.
fn get_as_reader(walpost: &mut Walpost, path: &str) -> Answer {
    let headers = [("Host", "viewer.localhost")];
    let answer = http::send(walpost.port(), "GET", path, &headers, "").unwrap();
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
    answer
}

fn stop_connector(scene: &Scene, walpost: &mut Walpost) {
    assert_eq!(send(scene, walpost, "PUT", "stop", "").status, 204);
    wait::until("the connector has stopped", wait::SOON, || {
        send(scene, walpost, "GET", "status", "").json()["connector"]["state"] == "STOPPED"
    });
}

fn stored_offset(scene: &Scene, walpost: &mut Walpost) -> Value {
    send(scene, walpost, "GET", "offsets", "").json()["offsets"][0]["offset"].clone()
}

#[test]
fn a_reader_sees_no_key_of_a_snapshot_and_its_offset_resumes_the_snapshot() {
    let mut scene = scene("masked_offsets");
    scene.kafka.create_topic(&topic(&scene, "people"), 1, &[]);
    scene.sql(&format!(
        "create table people (email text primary key);
         insert into people select n || '{DOMAIN}' from generate_series(1, 5) n;
         create function gate(is_closed bool) returns bool stable language plpgsql as
         $$ begin if is_closed then perform pg_advisory_xact_lock_shared(1); end if; return true; end $$"
    ));
    // With the index, a chunk evaluates the gate only for its own rows.
    let statements = "set enable_seqscan = off; set enable_bitmapscan = off";
    let connector = without_rows(&scene)
        .set("table.include.list", "public.people")
        .set("incremental.snapshot.chunk.size", "2")
        .set("database.initial.statements", statements);
    let mut walpost = start(&scene, &connector).allowing_codes(&["offset_change_skips_events"]);
    scene.sql("select pg_advisory_lock(1)");
    for request in [
        json!({ "tables": ["public.people"], "condition": format!("gate(email = '4{DOMAIN}')") }),
        json!({ "tables": ["public.people"], "keys": [format!("1{DOMAIN}")] }),
    ] {
        let answer = post(&scene, &mut walpost, "", &request);
        assert_eq!(answer.status, 202, "{answer:?}");
    }
    wait::until("the first chunk is stored", wait::SOON, || {
        let offset = stored_offset(&scene, &mut walpost).to_string();
        offset.contains(&format!("2{DOMAIN}"))
    });

    let name = &scene.name;
    let offsets = format!("/connectors/{name}/offsets");
    for path in [
        "/status",
        "/metrics",
        "/page/fleet",
        "/connectors?expand=status&expand=info",
        &format!("/page/connectors/{name}"),
        &format!("/connectors/{name}/snapshots"),
        &offsets,
    ] {
        let body = get_as_reader(&mut walpost, path).body;
        assert!(!body.contains(DOMAIN), "{path}: {body}");
    }

    stop_connector(&scene, &mut walpost);
    let mut expected = stored_offset(&scene, &mut walpost);
    let snapshots = std::mem::replace(&mut expected["walpost_snapshots"], MARKER.into());
    let masked = get_as_reader(&mut walpost, &offsets);
    assert_eq!(masked.json()["offsets"][0]["offset"], expected);
    let answer = send(&scene, &mut walpost, "PATCH", "offsets", &masked.body);
    assert_eq!(answer.status, 200, "{answer:?}");
    let kept = stored_offset(&scene, &mut walpost);
    assert_eq!(kept["walpost_snapshots"], snapshots);

    scene.sql("select pg_advisory_unlock(1)");
    assert_eq!(send(&scene, &mut walpost, "PUT", "resume", "").status, 202);
    let rows: Vec<Value> = tail(&scene, "people")
        .exactly(6)
        .iter()
        .map(|record| json(&record.key)["email"].take())
        .collect();
    assert_eq!(rows, [1, 2, 3, 4, 5, 1].map(|n| format!("{n}{DOMAIN}")));
    wait_completed(&scene, &mut walpost, "people");

    // The snapshots have ended, so the marker stands for nothing.
    stop_connector(&scene, &mut walpost);
    let before = stored_offset(&scene, &mut walpost);
    let answer = send(&scene, &mut walpost, "PATCH", "offsets", &masked.body);
    assert_eq!(answer.status, 400, "{answer:?}");
    assert!(answer.body.contains("walpost_snapshots is masked"));
    assert_eq!(stored_offset(&scene, &mut walpost), before);
    walpost.stop();
}

#[test]
fn a_reader_sees_no_key_of_a_snapshot_of_debezium() {
    let scene = scene("masked_debezium");
    let mut walpost = start(&scene, &connector(&scene));
    stop_connector(&scene, &mut walpost);
    let collections = json!([{
        "incremental_snapshot_collections_id": "public.orders",
        "incremental_snapshot_collections_additional_condition": format!("note > 'a{DOMAIN}'"),
    }]);
    let members = [
        ("incremental_snapshot_collections", collections.to_string()),
        ("incremental_snapshot_primary_key", "aced01".to_owned()),
        ("incremental_snapshot_maximum_key", "aced02".to_owned()),
    ];
    let mut offset = json!({ "lsn": stored_offset(&scene, &mut walpost)["lsn"] });
    let mut expected = offset.clone();
    for (name, value) in &members {
        offset[name] = json!(value);
        expected[name] = json!(MARKER);
    }
    store_offset(&scene, &scene.name, &offset);

    let masked = get_as_reader(&mut walpost, &format!("/connectors/{}/offsets", scene.name));
    assert_eq!(masked.json()["offsets"][0]["offset"], expected);
    let answer = send(&scene, &mut walpost, "PATCH", "offsets", &masked.body);
    assert_eq!(answer.status, 200, "{answer:?}");
    let kept = stored_offset(&scene, &mut walpost);
    for (name, value) in &members {
        assert_eq!(kept[name], *value);
    }

    let answer = send(&scene, &mut walpost, "DELETE", "offsets", "");
    assert_eq!(answer.status, 200, "{answer:?}");
    let answer = send(&scene, &mut walpost, "PATCH", "offsets", &masked.body);
    assert_eq!(answer.status, 400, "{answer:?}");
    assert_eq!(stored_offset(&scene, &mut walpost), Value::Null);
    walpost
        .allowing_codes(&["offset_change_skips_events"])
        .stop();
}
