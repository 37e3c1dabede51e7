//! A migration leaves a failed snapshot only where rows are missing.

use serde_json::json;

use super::super::status::spawn_snapshot_wait;
use super::super::{connector, scene, summary, tail};
use super::tables::create_topics;
use super::{post, request, start, wait_cause, wait_completed, without_rows};
use crate::support::pause::Pauses;
use crate::support::relay::Weather;
use crate::support::{Relay, Walpost, wait};

#[test]
fn a_rename_between_the_slot_and_the_initial_snapshot_publishes_no_hidden_or_deleted_row() {
    let mut scene = scene("after_slot");
    create_topics(&scene, &["renamed", "exposed"]);
    scene.sql(
        "insert into orders values (1), (2);
         create table people (id int primary key, ssn text); insert into people values (3, 'x')",
    );
    let relay = Relay::to(scene.postgres.port());
    let connector = connector(&scene)
        .set("table.include.list", "public.*")
        .set("column.exclude.list", "public.people.ssn")
        .set("database.port", &relay.port().to_string())
        .set("column.rule.mismatch.strategy", "warn");
    relay.stall_at("SET TRANSACTION SNAPSHOT");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing_codes(&["table_published_late", "table_withheld"]);
    wait::until("the snapshot begins", wait::SOON, || relay.is_stalled());
    scene.sql(
        "delete from orders where id = 1;
         alter table orders rename to renamed; alter table people rename to exposed",
    );
    relay.set(Weather::Fair);

    walpost.wait_streaming();
    wait_completed(&scene, &mut walpost, "renamed");
    let records = ["renamed", "exposed"].map(|table| summary(tail(&scene, table).complete()));
    assert_eq!(records, ["r2", ""]);
    walpost.wait_log("the snapshot leaves out public.exposed");
    walpost.stop();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_snapshot_follows_a_rename_and_ends_with_a_drop() {
    let mut scene = scene("obsolete");
    create_topics(&scene, &["renamed", "keyed", "exposed"]);
    scene.sql(
        "insert into orders values (1); create table queued (id int primary key);
         create table people (id int primary key, ssn text); insert into people values (1, 'x');
         create table log_1 (id int); alter table log_1 replica identity full;
         create table log_2 (id int); alter table log_2 replica identity full; insert into log_2 values (2)",
    );
    let connector = without_rows(&scene)
        .set("table.include.list", "public.*")
        .set("column.exclude.list", "public.people.ssn")
        .set("column.rule.mismatch.strategy", "warn");
    let pauses = Pauses::new();
    let chunk = pauses.at("chunk_read");
    let mut walpost = pauses
        .start(&scene.worker(), &[&connector])
        .allowing_codes(&[
            "incremental_snapshot_failed",
            "key_changed",
            "table_published_late",
            "table_withheld",
        ]);
    walpost.wait_streaming();
    request(&scene, &mut walpost, ".*");
    chunk.wait();
    wait_cause(&scene, &mut walpost, "log_1", ("failed", "no primary key"));
    scene.sql(
        "alter table orders rename to renamed; alter table people rename to exposed; drop table queued, log_1;
         alter table log_2 add primary key (id); alter table log_2 rename to keyed",
    );
    chunk.release();

    for (table, cause) in [
        ("orders", "renamed to public.renamed"),
        ("people", "renamed to public.exposed"),
        ("log_2", "renamed to public.keyed"),
        ("queued", "dropped"),
        ("log_1", "dropped"),
    ] {
        wait_cause(&scene, &mut walpost, table, ("stopped", cause));
    }
    for (table, expected) in [("renamed", "r1"), ("keyed", "r2")] {
        wait_completed(&scene, &mut walpost, table);
        assert_eq!(summary(tail(&scene, table).complete()), expected);
    }
    assert!(tail(&scene, "exposed").complete().is_empty());
    let unfinished = post(&scene, &mut walpost, "/stop", &json!({})).json();
    assert_eq!(unfinished["tables"], json!([]));
    // No snapshot has failed, but a table is withheld.
    let script = spawn_snapshot_wait(&scene, &mut walpost).join().unwrap();
    script.expect(3).says(&["Kafka may lack rows"]);
    walpost.stop();
}

#[test]
fn a_new_table_without_a_key_lacks_rows_after_set_logged_but_not_after_a_truncate() {
    let mut scene = scene("rewritten");
    let name = scene.name.clone();
    create_topics(&scene, &["truncated"]);
    scene.sql(&format!("create publication {name} for all tables"));
    let connector = connector(&scene)
        .without("publication.autocreate.mode")
        .set("table.include.list", "public.*");
    start(&scene, &connector).stop();
    scene.sql(
        "create table truncated (id int); alter table truncated replica identity full;
         create unlogged table logged (id int); alter table logged replica identity full;
         insert into truncated values (1); insert into logged values (1)",
    );
    scene
        .sql("truncate truncated; insert into truncated values (2); alter table logged set logged");

    let mut walpost = start(&scene, &connector)
        .allowing_codes(&["incremental_snapshot_failed", "rows_changed_without_events"]);
    wait_cause(&scene, &mut walpost, "logged", ("failed", "no primary key"));
    assert_eq!(summary(tail(&scene, "truncated").complete()), "c c");
    let failed = post(&scene, &mut walpost, "/stop", &json!({})).json();
    assert_eq!(failed["tables"], json!(["public.logged"]));
    assert!(!walpost.log().contains("public.truncated has failed"));
    walpost.stop();
}

#[test]
fn an_added_table_without_a_key_needs_no_snapshot_if_it_is_empty_or_truncated() {
    let mut scene = scene("added_keyless");
    let name = scene.name.clone();
    create_topics(&scene, &["truncated"]);
    scene.sql(&format!("create publication {name} for table orders"));
    let connector = connector(&scene)
        .without("publication.autocreate.mode")
        .set("table.include.list", "public.*");
    start(&scene, &connector).stop();
    for (table, before_publication) in [
        ("unused", "commit; begin"),
        ("truncated", "insert into truncated values (1)"),
        (
            "early",
            "savepoint s; insert into early values (1); release s",
        ),
    ] {
        scene.sql(&format!(
            "begin; create table {table} (id int); alter table {table} replica identity full;
             {before_publication}; alter publication {name} add table {table}; commit"
        ));
    }
    scene.sql("truncate truncated; insert into truncated values (2)");

    let mut walpost = start(&scene, &connector)
        .allowing_codes(&["incremental_snapshot_failed", "rows_changed_without_events"]);
    wait_cause(&scene, &mut walpost, "early", ("failed", "no primary key"));
    assert_eq!(summary(tail(&scene, "truncated").complete()), "c");
    let failed = post(&scene, &mut walpost, "/stop", &json!({})).json();
    assert_eq!(failed["tables"], json!(["public.early"]));
    walpost.stop();
}
