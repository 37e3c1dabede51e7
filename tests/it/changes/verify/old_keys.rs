//! `--delete-old-keys` replaces the records of a changed key, and loses no row.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};

use super::formats::unwrapped;
use super::marks::{WARNINGS, marks, post, wait_snapshots};
use super::{Site, counts, every_table, table};
use crate::changes::{scene, summary, tail};
use crate::support::command::binary;
use crate::support::pause::Pauses;
use crate::support::registry::Registry;
use crate::support::table_oracle::problems;
use crate::support::{Connector, Scene, Worker, http, wait};

const ROWS: &str = "insert into orders values (1, 'a'), (2, 'b')";
const DELETE: &[&str] = &["--repair", "--delete-old-keys"];

fn start(scene: Scene, worker: Worker, connector: Connector, pauses: &Pauses) -> Site {
    let mut walpost = pauses
        .start(&worker, &[&connector])
        .allowing_codes(WARNINGS);
    walpost.wait_streaming();
    Site {
        walpost,
        scene,
        worker,
        connector,
    }
}

/// Runs the advised command that has `option`, and returns its output.
fn paste(output: &str, option: &str) -> String {
    let mut lines = output.lines();
    let advised = lines.find(|it| it.starts_with("  ") && it.contains(option));
    let (_, arguments) = advised.expect(output).trim().split_once(' ').unwrap();
    let command = format!("{} {arguments}", binary().display());
    let pasted = Command::new("sh").args(["-c", &command]).output().unwrap();
    assert!(pasted.status.success(), "{pasted:?}");
    String::from_utf8(pasted.stdout).unwrap()
}

/// How many records compaction would keep.
fn live_keys(site: &Site, table: &str) -> usize {
    let mut live = BTreeSet::new();
    for record in tail(&site.scene, table).complete() {
        let key = (record.partition, record.key.clone());
        if record.value.is_some() {
            live.insert(key);
        } else {
            assert!(live.remove(&key), "a tombstone has replaced no record");
        }
    }
    live.len()
}

fn request(site: &mut Site, body: &Value) -> Value {
    let path = format!("/connectors/{}/drift/old-keys", site.scene.name);
    let headers = [("content-type", "application/json")];
    http::send(
        site.walpost.port(),
        "POST",
        &path,
        &headers,
        &body.to_string(),
    )
    .unwrap()
    .json()
}

/// `started` is the answer to the request.
#[track_caller]
fn assert_refused(site: &mut Site, started: &Value, cause: &str) {
    let result = wait::value("the deletion has ended", wait::SOON, || {
        let answer = request(site, started);
        answer["id"].is_null().then_some(answer)
    });
    assert!(result["message"].to_string().contains(cause), "{result}");
}

#[test]
fn the_advised_commands_replace_old_keys_in_one_and_in_several_partitions() {
    let mut scene = scene("old_keys");
    scene.sql(
        "create type mood as enum ('sad', 'glad'); alter table orders alter id type mood using null;
         insert into orders values ('sad'), ('glad');
         create table item (id int primary key, a int, b int);
         insert into item select n, n, n from generate_series(1, 101) n",
    );
    let connector =
        unwrapped(every_table(&scene), "tombstone").set("incremental.snapshot.chunk.size", "60");
    let worker = scene.worker();
    let mut site = start(scene, worker, connector, &Pauses::new());
    site.deliver("alter table item drop id, add primary key (a, b); alter type mood rename value 'sad' to 'blue'");

    let refused = site.verify(DELETE).expect(3).says(&[
        "and 0 deletes",
        "live rows deleted",
        "empty its table",
    ]);
    let output = paste(&refused.stdout, "--delete-old-keys --max-deletes 102");
    assert!(output.contains("103 rows and 102 deletes"), "{output}");
    assert!(
        output.contains("change-events-records.md#consumers"),
        "{output}"
    );
    assert_eq!(live_keys(&site, "item"), 101);
    assert_eq!(live_keys(&site, "orders"), 2);
    assert_eq!(marks(&mut site), ["item second_snapshot_due"]);
    assert!(output.contains("--wait"), "{output}");
    let status = site.walpost.get("/status").json();
    let step = &problems(&status)[0]["steps"][0]["text"];
    let (step, port) = (step.as_str().unwrap(), site.walpost.port());
    paste(
        &format!("  {step} --url http://127.0.0.1:{port}"),
        "snapshot",
    );
    assert!(marks(&mut site).is_empty());

    site.deliver("alter table orders rename id to code");
    let advised = site.verify(&[]).expect(3).says(&[
        "were migrated too",
        "cannot delete them later",
        "brings the warning back",
    ]);
    assert!(!marks(&mut site).is_empty());
    paste(&advised.stdout, "--dismiss");
    assert!(marks(&mut site).is_empty());
    assert_eq!(live_keys(&site, "orders"), 2);
    site.verify(&[]).expect(3);
    wait::until("the warning is back", wait::SOON, || {
        !marks(&mut site).is_empty()
    });
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn the_snapshot_follows_the_tombstones_of_an_older_key_schema_after_a_crash() {
    for exactly_once in [false, true] {
        let mut scene = scene("old_schema");
        scene.sql(ROWS);
        let connector = every_table(&scene).converters("schemas.enable", "true");
        let worker = scene.worker_for(exactly_once);
        let pauses = Pauses::new();
        let mut site = start(scene, worker, connector, &pauses);
        site.deliver("alter table orders alter id type bigint");
        assert_eq!(
            table(&site.result(&[], "different"), "orders")["old_keys"],
            2
        );

        let chunk = pauses.at("chunk_read");
        let started = request(&mut site, &json!({ "table": "public.orders" }));
        chunk.wait();
        tail(&site.scene, "orders").at_least(4);
        assert_eq!(live_keys(&site, "orders"), 0);
        site.walpost.kill();
        drop(chunk);

        let mut site = start(site.scene, site.worker, site.connector, &pauses);
        tail(&site.scene, "orders").at_least(6);
        wait_snapshots(&mut site);
        assert_eq!(live_keys(&site, "orders"), 2);
        assert_refused(&mut site, &started, "does not know");
        site.result(&[], "verified");
        assert!(marks(&mut site).is_empty());
        assert_eq!(counts(&site.result(&[], "verified")), "2 equal");
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn the_connector_itself_refuses_a_deletion_that_could_do_harm() {
    let mut scene = scene("old_guards");
    scene.sql(ROWS);
    scene.sql("create table other (id int primary key); insert into other values (1)");
    let (worker, connector) = (scene.worker(), every_table(&scene));
    let connector = connector.set("value.converter.replace.null.with.default", "true");
    let pauses = Pauses::new();
    let mut site = start(scene, worker, connector, &pauses);
    let orders = json!({ "table": "public.orders" });
    let with_keys = json!({ "table": "public.orders", "keys": [1] });
    assert_eq!(post(&mut site, "drift/old-keys", &with_keys), 400);

    site.deliver(
        "alter table orders alter id type text, alter note type text using repeat(note, 2000000)",
    );
    let started = request(&mut site, &orders);
    assert_refused(&mut site, &started, "cannot be published");
    site.deliver("alter table orders alter note type text using null, alter note set default 'x'");
    let started = request(&mut site, &orders);
    assert_refused(&mut site, &started, "in place of NULL");
    site.deliver("alter table orders alter note type text using 'a'");
    let started = request(
        &mut site,
        &json!({ "table": "public.orders", "max_deletes": 1 }),
    );
    assert_refused(&mut site, &started, "--max-deletes 2");

    let found = pauses.at("old_keys_found");
    let started = request(&mut site, &orders);
    found.wait();
    assert_eq!(post(&mut site, "drift/old-keys", &orders), 409);
    site.scene.sql("alter table orders add later int");
    found.release();
    assert_refused(&mut site, &started, "has changed since");

    let found = pauses.at("old_keys_found");
    let started = request(&mut site, &orders);
    found.wait();
    site.scene.sql("select pg_advisory_lock(1)");
    let blocked = json!({ "tables": ["public.other"], "condition": "pg_advisory_xact_lock_shared(1) is null" });
    assert_eq!(post(&mut site, "snapshots", &blocked), 202);
    found.release();
    assert_refused(&mut site, &started, "a snapshot of public.other");
    site.scene.sql("select pg_advisory_unlock(1)");
    wait_snapshots(&mut site);

    let accepted = pauses.at("old_keys_accepted");
    let started = request(&mut site, &orders);
    accepted.wait();
    assert_eq!(post(&mut site, "snapshots/stop", &json!({})), 200);
    accepted.release();
    assert_refused(&mut site, &started, "interrupted");
    assert!(marks(&mut site).concat().contains("old_keys_deleted"));

    let found = pauses.at("old_keys_found");
    let started = request(&mut site, &orders);
    found.wait();
    site.verify(&["--dismiss"]).expect(0);
    found.release();
    assert_refused(&mut site, &started, "is recorded");
    assert_eq!(summary(tail(&site.scene, "orders").complete()), "r1 r2");
    site.verify(DELETE)
        .expect(3)
        .says(&["no change of its key is recorded", "and 0 deletes"]);
}

#[test]
fn avro_keys_are_deleted_with_their_old_schema() {
    let port = Registry::shared().port;
    for is_confluent in [true, false] {
        let mut scene = scene("old_avro");
        scene.sql(ROWS);
        let plain = every_table(&scene)
            .without("key.converter.schemas.enable")
            .without("value.converter.schemas.enable");
        let (connector, new_type) = if is_confluent {
            (plain.confluent_avro(port), "bigint")
        } else {
            (plain.apicurio_avro(port), "text")
        };
        let worker = scene.worker();
        let mut site = start(scene, worker, connector, &Pauses::new());
        site.deliver(&format!("alter table orders alter id type {new_type}"));
        assert_eq!(site.result(DELETE, "repaired")["repair"]["deletes"], 2);
        assert_eq!(live_keys(&site, "orders"), 2);
        assert!(marks(&mut site).is_empty());
        assert_eq!(counts(&site.result(&[], "verified")), "2 equal");
    }
}
