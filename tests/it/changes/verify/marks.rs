//! A migration marks its table until a snapshot, a comparison or the operator clears that.

use std::process::Command;

use serde_json::{Value, json};

use super::{Site, every_table};
use crate::changes::incremental::assert_fold_is_table;
use crate::changes::{scene, summary, tail};
use crate::support::command::{run, run_files};
use crate::support::pause::Pauses;
use crate::support::{Connector, Scene, http, wait};

pub(super) const WARNINGS: &[&str] = &["rows_changed_without_events", "key_changed"];

/// A database with one row in `orders` and in each of the `tables`, and a publication of all tables.
fn database(stem: &str, tables: &[&str]) -> Scene {
    let mut scene = scene(stem);
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into orders values (1, 'a'); create publication {name} for all tables"
    ));
    for table in tables {
        scene.sql(&format!(
            "create table {table} (id int primary key, note varchar(9)); insert into {table} values (1, '1')"
        ));
    }
    scene
}

fn file(scene: &Scene) -> Connector {
    every_table(scene)
        .without("publication.autocreate.mode")
        .set("topic.creation.default.partitions", "1")
}

fn start(scene: Scene, connector: Connector, pauses: &Pauses) -> Site {
    let worker = scene.worker();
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

pub(super) fn post(site: &mut Site, route: &str, body: &Value) -> u16 {
    let path = format!("/connectors/{}/{route}", site.scene.name);
    let headers = [("content-type", "application/json")];
    let answer = wait::value("the request is answered", wait::SOON, || {
        http::send(
            site.walpost.port(),
            "POST",
            &path,
            &headers,
            &body.to_string(),
        )
        .filter(|it| it.status < 500)
    });
    answer.status
}

/// The marked tables after a new listing, which each request for snapshots causes.
fn marked(site: &mut Site) -> Vec<Value> {
    assert_eq!(
        post(site, "snapshots/stop", &json!({ "tables": ["none"] })),
        200
    );
    let status = site.walpost.get("/status").json();
    status["connectors"][0]["marked_tables"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

/// Each as `table cause,cause`.
pub(super) fn marks(site: &mut Site) -> Vec<String> {
    let marked = marked(site).into_iter();
    let texts = marked.map(|it| format!("{} {}", it["table"], it["causes"]));
    texts
        .map(|it| it.replace(['"', '[', ']'], "").replace("public.", ""))
        .collect()
}

pub(super) fn wait_snapshots(site: &mut Site) {
    let path = format!("/connectors/{}/snapshots", site.scene.name);
    wait::until("all snapshots are complete", wait::SOON, || {
        let answer = site.walpost.get(&path).json();
        answer["snapshots"]
            .as_array()
            .unwrap()
            .iter()
            .all(|it| it["state"] == "completed")
    });
}

#[test]
fn each_cause_marks_its_table_until_the_advised_command_has_repaired_it() {
    let tables = [
        "again", "emptied", "harmless", "labeled", "rekeyed", "renamed", "replaced", "retyped",
    ];
    let mut scene = database("causes", &tables);
    scene.sql(
        "create type mood as enum ('sad'); alter table labeled add moods mood[]; update labeled set moods = '{sad}';
         create type size as enum ('large'); alter table harmless add size size, add unused int",
    );
    let connector = file(&scene)
        .set("column.exclude.list", "public.harmless.secret")
        .set("column.rule.absent.list", "public.harmless.secret")
        .set("column.rule.mismatch.accept.list", "public[.]harmless[.].*");
    let pauses = Pauses::new();
    let mut site = start(scene, connector, &pauses);
    // The rule precedes its column.
    site.walpost.allow_codes(&["name_unmatched"]);
    assert!(marks(&mut site).is_empty());
    site.deliver(
        "alter table orders add rank int not null default 7; truncate emptied;
         drop table again; create table again (id int primary key);
         alter type mood rename value 'sad' to 'blue'; alter table renamed rename note to remark;
         alter table rekeyed drop id, add primary key (note); alter table replaced drop note, add note text;
         alter table retyped alter note type int using note::int;
         create table brief (id int primary key, a int); insert into brief values (1, 1); alter table brief rename a to b;
         alter table harmless alter note type varchar(20), add plain int, add secret int default 1, drop unused;
         create index on harmless (note); alter type size add value 'small' before 'large'",
    );
    // A wider type and a new file within one listing would look like a rewrite.
    marks(&mut site);
    site.scene.sql("vacuum full harmless");
    let expected = [
        "again recreated",
        "brief column_renamed",
        "emptied truncated",
        "labeled label_renamed",
        "orders column_added",
        "rekeyed key_changed",
        "renamed column_renamed",
        "replaced column_replaced",
        "retyped column_retyped",
    ];
    assert_eq!(marks(&mut site), expected);
    wait_snapshots(&mut site);
    site.walpost.stop();
    let mut site = start(site.scene, site.connector, &pauses);
    assert_eq!(marks(&mut site), expected);
    site.walpost.wait_ready();
    assert_eq!(
        site.walpost.metrics().sum("walpost_marked_tables", &[]),
        9.0
    );
    let page = format!("/page/connectors/{}", site.scene.name);
    assert!(
        site.walpost
            .get(&page)
            .body
            .contains("<dt>public.rekeyed</dt><dd>its key has changed")
    );

    let status = site.walpost.get("/status").json().to_string();
    for text in ["each row under two keys", "--delete-old-keys"] {
        assert!(status.contains(text), "{status}");
    }
    site.verify(&["--dismiss", "--table", "public.absent"])
        .expect(2)
        .says(&["no published table matches"]);
    site.verify(&["--dismiss", "--table", "public.rekeyed"])
        .expect(0);
    assert_eq!(post(&mut site, "drift/comparison", &json!({})), 400);
    let verdict = site.walpost.get("/status").json()["verdict"].take();
    assert_eq!(verdict["level"], "attention", "{verdict}");
    let advised = &verdict["connectors"][0]["problems"][0]["steps"][0];
    let command = advised["text"].as_str().unwrap();
    let pasted = Command::new("sh")
        .args(["-c", command])
        .env("WALPOST_URL", site.url())
        .output()
        .unwrap();
    assert!(pasted.status.success(), "{pasted:?}");
    for table in ["again", "brief", "emptied", "orders"] {
        assert_fold_is_table(&mut site.scene, table);
    }
    run(&["status", &site.url()])
        .expect(0)
        .says(&["of 8 tables", "the result: verified"]);
    assert!(
        site.walpost
            .get(&page)
            .body
            .contains("the result: verified")
    );
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_remedy_clears_what_preceded_it_whether_or_not_that_was_noticed() {
    let mut scene = database("preceded", &[]);
    scene.sql("insert into orders values (2, 'b')");
    let connector = file(&scene).set("incremental.snapshot.chunk.size", "1");
    let pauses = Pauses::new();
    let mut site = start(scene, connector, &pauses);
    site.deliver("alter table orders add a int not null default 1; update orders set a = 1");
    site.result(&["--table", "public.orders"], "verified");
    assert!(marks(&mut site).is_empty());

    let all_rows = json!({ "tables": ["public.orders"] });
    let chunk = pauses.at("chunk_read");
    assert_eq!(post(&mut site, "snapshots", &all_rows), 202);
    // The initial snapshot and the update have four records, and the first chunk has the fifth.
    chunk.step();
    tail(&site.scene, "orders").at_least(5);
    site.scene
        .sql("alter table orders add b int not null default 2");
    chunk.release();
    wait_snapshots(&mut site);
    assert_eq!(marks(&mut site), ["orders column_added"]);
    // This file rules out a comparison. Its converter replaces NULL, but no nullable column has a default.
    let without_deletes = site.connector.clone().set("skipped.operations", "d,t");
    run_files(&["verify"], &site.worker, &[&without_deletes])
        .expect(2)
        .says(&["To publish its rows again", "--wait"]);

    site.scene.sql("alter table orders rename b to c");
    assert_eq!(post(&mut site, "snapshots", &all_rows), 202);
    wait_snapshots(&mut site);
    assert!(marks(&mut site).is_empty());

    // The slot's earlier changes precede this snapshot, and its rows cannot make up for the truncate.
    site.walpost.stop();
    site.scene
        .sql("truncate orders; alter table orders rename c to d");
    let always = site.connector.set("snapshot.mode", "always");
    let mut site = start(site.scene, always, &pauses);
    assert_eq!(marks(&mut site), ["orders truncated"]);
    site.connector = site.connector.set("skipped.operations", "d,t");
    site.verify(&["--repair"])
        .expect(2)
        .says(&["public.orders still counts as outdated", "--dismiss"]);

    site.walpost.stop();
    let logging = file(&site.scene).set("migration.strategy", "log");
    let mut site = start(site.scene, logging, &pauses);
    site.scene.sql("alter table orders rename d to e");
    assert!(marks(&mut site).is_empty());
    site.walpost.wait_code("rows_changed_without_events");
}

#[test]
fn a_burst_gets_one_snapshot_unless_that_could_do_harm() {
    let reported = [
        ("big", "migration.snapshot.max.rows"),
        ("grouped", "a log of events"),
        ("hiding", "hides a column"),
        ("merged_a", "shares its topic"),
        ("merged_b", "shares its topic"),
        ("nullable", "a NULL"),
        ("rekeyed", "two keys"),
        ("unwanted", "snapshot.include.collection.list"),
    ];
    let mut scene = database("burst", &reported.map(|(table, _)| table));
    scene.sql("insert into big select generate_series(2, 20); analyze big");
    scene.sql("alter table grouped replica identity full");
    let connector = file(&scene)
        .set("migration.strategy", "snapshot")
        .set("migration.snapshot.max.rows", "10")
        .set("message.key.columns", "public.grouped:note")
        .set("transforms", "merge")
        .set("transforms.merge.type", "RegexRouter")
        .set("transforms.merge.regex", "(.*merged)_.")
        .set("transforms.merge.replacement", "$1_a")
        .set("value.converter.replace.null.with.default", "true")
        .set("column.exclude.list", "public.hiding.note")
        .set("column.rule.mismatch.accept.list", "public[.]hiding[.].*")
        .set("snapshot.include.collection.list", "public.[^u].*");
    let mut site = start(scene, connector, &Pauses::new());
    site.scene.sql(
        "alter table nullable alter note set default 'x'; alter table rekeyed alter id type text",
    );
    for (table, _) in reported {
        site.scene
            .sql(&format!("alter table {table} add a int not null default 1"));
    }
    site.scene
        .sql("alter table orders add a int not null default 1");
    assert_eq!(marks(&mut site).len(), reported.len() + 1);
    // The table that gets its snapshot is a note, and no problem has its name.
    let verdict = site.walpost.get("/status").json()["verdict"]["connectors"][0].clone();
    assert!(
        verdict["notes"].to_string().contains("public.orders"),
        "{verdict}"
    );
    assert!(
        !verdict["problems"].to_string().contains("public.orders"),
        "{verdict}"
    );
    site.scene.sql("alter table orders rename a to b");
    site.walpost.wait_log("incremental snapshot completed");
    assert_eq!(
        summary(&assert_fold_is_table(&mut site.scene, "orders")),
        "r1 r1"
    );
    let marked = marked(&mut site);
    assert_eq!(marked.len(), reported.len(), "{marked:?}");
    for (mark, (_, reason)) in marked.iter().zip(reported) {
        assert!(mark["no_snapshot"].to_string().contains(reason), "{mark}");
    }
    assert_eq!(
        site.walpost
            .log()
            .matches("queued an incremental snapshot")
            .count(),
        1
    );
}

#[test]
fn a_replaced_table_gets_no_snapshot_that_could_harm_its_earlier_records() {
    let scene = database("successors", &["nullable", "rekeyed"]);
    let connector = file(&scene).set("value.converter.replace.null.with.default", "true");
    let mut site = start(scene, connector, &Pauses::new());
    site.deliver("update nullable set note = null");
    site.walpost.allow_codes(&["table_renamed"]);
    site.deliver(
        "create table copy (id int primary key, note text default 'x'); insert into copy table nullable;
         drop table nullable; alter table copy rename to nullable;
         create table copy (id int, note text primary key); insert into copy table rekeyed;
         drop table rekeyed; alter table copy rename to rekeyed",
    );
    assert_eq!(
        marks(&mut site),
        [
            "nullable recreated,rows_unsent",
            "rekeyed recreated,key_changed,rows_unsent"
        ]
    );
    wait_snapshots(&mut site);
    for (table, expected) in [("nullable", "r1 u1"), ("rekeyed", "r1")] {
        assert_eq!(summary(tail(&site.scene, table).complete()), expected);
    }
    site.result(&["--repair", "--delete-old-keys"], "repaired");
    assert!(marks(&mut site).is_empty());
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_rename_during_a_listing_marks_nothing() {
    let scene = database("torn", &[]);
    let connector = file(&scene);
    let pauses = Pauses::new();
    let mut site = start(scene, connector, &pauses);
    site.walpost.allow_codes(&["table_published_late"]);
    let listing = pauses.at("listing_has_read_names");
    // Any change of the catalog causes a listing.
    site.scene.sql("create schema unused");
    site.walpost.check_catalog();
    listing.wait();
    site.scene.sql("alter table orders rename to renamed");
    listing.release();

    assert_eq!(marks(&mut site), Vec::<String>::new());
    site.walpost.stop();
}
