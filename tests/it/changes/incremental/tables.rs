//! Keys, kinds of tables, and the snapshots that start by themselves.

use serde_json::json;

use super::super::{ORDERS, connector, json, scene, summary, tail, topic};
use super::{assert_fold_is_table, post, request, start, wait_cause, wait_completed, without_rows};
use crate::support::relay::{Relay, Weather};
use crate::support::{Kafka, Postgres, Scene, Walpost, wait, weight};

pub(super) fn create_topics(scene: &Scene, tables: &[&str]) {
    let topics = Vec::from_iter(tables.iter().map(|table| (topic(scene, table), 1)));
    scene.kafka.create_topics(&topics, &[]);
}

#[test]
fn composite_text_and_uuid_keys_are_ordered_by_postgres() {
    let mut scene = scene("keys");
    scene.sql(
        r#"create schema extensions; create extension citext schema extensions;
         create table pairs (a text collate "und-x-icu", b int, primary key (a, b));
         create table ids (id uuid primary key);
         create table names (name extensions.citext primary key);
         create table coded (code char(4) not null unique, note text); alter table coded replica identity full;
         create table parts (id int primary key) partition by hash (id);
         create table part_0 partition of parts for values with (modulus 2, remainder 0);
         create table part_1 partition of parts for values with (modulus 2, remainder 1);
         create type mood as enum ('sad', 'glad'); create domain known as mood; create type point2 as (x int, y text);
         create table typed (mood known, at point2, primary key (mood, at));
         insert into typed select mood, (x, 'a b')::point2 from unnest(enum_range(null::mood)) mood, generate_series(8, 11) x;
         insert into pairs select a, b from unnest(array['a', 'B', 'ä', 'it''s', '\', '_z', '']) a, generate_series(8, 11) b;
         insert into ids select gen_random_uuid() from generate_series(1, 20);
         insert into names select unnest(array['a', 'B', 'c', 'D', 'e', 'F', 'g', 'H']);
         insert into coded select generate_series(1, 20);
         insert into parts select generate_series(1, 20)"#,
    );
    let tables = ["pairs", "ids", "names", "coded", "parts"];
    create_topics(&scene, &tables);
    create_topics(&scene, &["typed"]);
    let connector = without_rows(&scene)
        .set(
            "table.include.list",
            "public.(orders|pairs|ids|names|coded|parts|typed)",
        )
        .set("publish.via.partition.root", "true")
        .set("incremental.snapshot.chunk.size", "3");
    let connector = connector.set("include.unknown.datatypes", "true");
    let mut walpost = start(&scene, &connector);
    request(&scene, &mut walpost, ".*");
    for table in tables {
        let rows = wait_completed(&scene, &mut walpost, table)["rows"].clone();
        assert_eq!(rows, assert_fold_is_table(&mut scene, table).len());
    }
    assert_eq!(wait_completed(&scene, &mut walpost, "typed")["rows"], 8);
    assert_eq!(wait_completed(&scene, &mut walpost, "orders")["rows"], 0);
    walpost.stop();
}

#[test]
fn rows_have_the_columns_and_the_row_filter_of_the_stream() {
    let mut scene = Scene::bare("filtered", Postgres::at_least(15, &[]), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table orders (id int primary key, note text, twice int generated always as (id * 2) stored);
         insert into orders select id, repeat('x', 900000) from generate_series(1, 12) id;
         create publication {name} for table orders where (id > 2)"
    ));
    create_topics(&scene, &["orders"]);
    let connector = without_rows(&scene)
        .set("publication.autocreate.mode", "disabled")
        .set("publication.mismatch.strategy", "warn");
    let mut walpost = start(&scene, &connector).allowing("row filter");
    let body = json!({ "tables": ["public.orders"], "condition": "false) or (true" });
    assert_eq!(post(&scene, &mut walpost, "", &body).status, 202);
    wait_completed(&scene, &mut walpost, "orders");
    let records = tail(&scene, "orders").complete().to_vec();
    assert_eq!(summary(&records), "r3 r4 r5 r6 r7 r8 r9 r10 r11 r12");
    assert_eq!(
        json(&records[0].value)["after"].as_object().unwrap().len(),
        2
    );
    walpost.stop();
}

#[test]
fn a_table_without_a_usable_key_is_refused_with_the_cause() {
    let mut scene = scene("no_key");
    scene.sql(
        "create table log (id int); alter table log replica identity full;
         create table loose (id int unique); alter table loose replica identity full",
    );
    let connector = without_rows(&scene)
        .set("table.include.list", "public.*")
        .set("message.key.columns", "public.loose:id");
    let mut walpost = start(&scene, &connector).allowing("has failed");
    for (table, cause) in [
        ("log", "no primary key"),
        ("loose", "loose_id_key allows NULL"),
        ("other", "matches"),
    ] {
        let answer = post(
            &scene,
            &mut walpost,
            "",
            &json!({ "tables": [format!("public.{table}")] }),
        );
        assert!(
            answer.status == 400 && answer.body.contains(cause),
            "{}",
            answer.body
        );
    }
    walpost.stop();

    let mut walpost = walpost.again();
    wait_cause(&scene, &mut walpost, "log", ("failed", "no primary key"));
    let verdict = |walpost: &mut Walpost| walpost.get("/status").json()["verdict"].to_string();
    assert!(verdict(&mut walpost).contains("The snapshot of public.log has failed"));
    // Some rows do not make up for a snapshot of all.
    walpost.allow_codes(&["key_changed"]);
    scene.sql("alter table log add primary key (id)");
    let some = json!({ "tables": ["public.log"], "condition": "id = 1" });
    assert_eq!(post(&scene, &mut walpost, "", &some).status, 202);
    wait_cause(&scene, &mut walpost, "log", ("failed", "another snapshot"));
    request(&scene, &mut walpost, "log");
    wait_completed(&scene, &mut walpost, "log");
    assert!(verdict(&mut walpost).contains("The snapshot of public.loose has failed"));
    post(&scene, &mut walpost, "/stop", &json!({}));
    assert!(!verdict(&mut walpost).contains("has failed"));
    walpost.stop();
}

#[test]
fn a_late_or_newly_selected_table_is_read_once_and_a_table_that_was_always_streamed_is_not() {
    let mut scene = scene("automatic");
    let name = scene.name.clone();
    create_topics(&scene, &["listed", "new", "new_name"]);
    scene.sql(&format!(
        "create table listed (id int primary key); insert into listed values (1);
         insert into orders values (1); create publication {name} for all tables"
    ));
    let first = (connector(&scene).without("publication.autocreate.mode"))
        .set("table.include.list", "public.orders,public.new.*");
    let mut walpost = start(&scene, &first).allowing_codes(&["name_unmatched"]);
    scene.sql(
        "create table new (id int primary key); insert into new values (1);
         create table old_name (id int primary key); insert into old_name values (1)",
    );
    let position = scene.position();
    scene.wait_confirmed(position);
    scene.sql("alter table old_name rename to new_name");
    // No `check_catalog()` here: this test covers the listing that the real timer causes.
    wait_completed(&scene, &mut walpost, "new_name");
    walpost.stop();

    let second = first.set("table.include.list", "public.*");
    let mut walpost = start(&scene, &second);
    wait_completed(&scene, &mut walpost, "listed");
    walpost.stop();
    let mut walpost = start(&scene, &second);
    assert_eq!(
        post(&scene, &mut walpost, "/stop", &json!({})).json()["tables"],
        json!([])
    );
    for (table, expected) in [
        ("orders", "r1"),
        ("listed", "r1"),
        ("new", "c1"),
        ("new_name", "r1"),
    ] {
        assert_eq!(summary(tail(&scene, table).complete()), expected, "{table}");
    }
    walpost.stop();
}

#[test]
fn a_late_table_waits_for_the_writers_whose_changes_were_not_published() {
    let mut scene = scene("late_writer");
    create_topics(&scene, &["late"]);
    start(&scene, &connector(&scene)).stop();
    scene.sql("create table late (id int primary key); insert into late values (1)");
    let mut writer = scene.connect();
    writer
        .batch_execute("begin; insert into late values (2)")
        .unwrap();
    let mut walpost = start(
        &scene,
        &connector(&scene).set("table.include.list", "public.*"),
    );
    wait_cause(&scene, &mut walpost, "late", ("waiting", "must end first"));
    writer.batch_execute("commit").unwrap();
    wait_completed(&scene, &mut walpost, "late");
    assert_fold_is_table(&mut scene, "late");
    assert_eq!(walpost.metrics().sum("walpost_late_tables_total", &[]), 1.0);
    walpost.stop();

    scene.sql("create table unwanted (id int primary key); insert into unwanted values (1)");
    let connector = without_rows(&scene).set("table.include.list", "public.*");
    let mut walpost = start(&scene, &connector).allowing("public.unwanted");
    walpost.wait_complaint(&["public.unwanted", "snapshot.mode rules out"]);
    walpost.stop();
}

#[test]
fn row_security_makes_a_snapshot_wait_and_a_rejected_row_fails_it() {
    let mut scene = scene("obstacles");
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into orders values (1, 'a'), (2, repeat('x', 2000000)); create publication {name} for table orders;
         create role {name} login replication password 'secret-{name}'; alter table orders enable row level security"
    ));
    let connector = (without_rows(&scene).set("database.user", &name))
        .set("database.password", &format!("secret-{name}"))
        .set("publication.autocreate.mode", "disabled");
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "incremental_snapshot_failed",
        "postgres_privilege_missing",
        "row_security_hides_rows",
    ]);
    request(&scene, &mut walpost, "orders");
    wait_cause(&scene, &mut walpost, "orders", ("waiting", "GRANT SELECT"));
    wait::until("the verdict shows it", wait::SOON, || {
        let verdict = walpost.get("/status").json()["verdict"].to_string();
        verdict.contains("The snapshot of public.orders is waiting")
    });
    scene.sql(&format!("grant select on orders to {name}"));
    wait_cause(
        &scene,
        &mut walpost,
        "orders",
        ("waiting", "row-level security"),
    );
    scene.sql("create policy everything on orders using (true)");
    wait_cause(&scene, &mut walpost, "orders", ("failed", "bytes"));
    scene.sql("insert into orders values (3, 'c')");
    assert_eq!(summary(tail(&scene, "orders").at_least(2)), "r1 c3");
    walpost.stop();
}

/// Returns once the connector has listed its tables, and has published what they lacked.
pub(super) fn settle(scene: &Scene, walpost: &mut Walpost) {
    let answer = post(scene, walpost, "/stop", &json!({ "tables": ["none"] }));
    assert_eq!(answer.status, 200);
    let path = format!("/connectors/{}/snapshots", scene.name);
    wait::until("the snapshots complete", wait::SOON, || {
        let snapshots = walpost.get(&path).json()["snapshots"].take();
        (snapshots.as_array().unwrap().iter()).all(|it| it["state"] == "completed")
    });
}

#[test]
fn rows_that_precede_the_publication_in_their_own_transaction_are_read() {
    let mut scene = Scene::bare(
        "same_transaction",
        Postgres::at_least(15, &[]),
        Kafka::shared(),
    );
    scene.sql(ORDERS);
    let name = scene.name.clone();
    create_topics(&scene, &["added", "logged"]);
    scene.sql(&format!("create publication {name} for table orders"));
    let mut walpost = start(
        &scene,
        &connector(&scene).set("table.include.list", "public.*"),
    );
    scene.sql(&format!(
        "create table added (id int primary key); insert into added values (1);
         alter publication {name} add table added"
    ));
    settle(&scene, &mut walpost);
    assert_eq!(summary(tail(&scene, "added").complete()), "r1");
    walpost.stop();

    scene.sql(&format!(
        "alter publication {name} add tables in schema public"
    ));
    let mut walpost = walpost.again();
    walpost.wait_streaming();
    scene.sql("create unlogged table logged (id int primary key); insert into logged values (1); alter table logged set logged");
    settle(&scene, &mut walpost);
    assert_eq!(summary(tail(&scene, "logged").complete()), "r1");
    walpost.stop();
}

#[test]
fn only_the_rows_of_an_attached_partition_are_read() {
    for via_root in [false, true] {
        let mut scene = scene("attached");
        let topics = if via_root {
            vec!["parts"]
        } else {
            vec!["p1", "p2", "p3"]
        };
        create_topics(&scene, &topics);
        scene.sql(
            "create table parts (id int primary key, note text) partition by list (id);
             create table p1 partition of parts for values in (1); insert into parts values (1)",
        );
        let connector = (connector(&scene).set("table.include.list", "public.parts"))
            .set("publish.via.partition.root", &via_root.to_string());
        let mut walpost = start(&scene, &connector)
            .allowing_codes(&["rows_changed_without_events"])
            .allowing("Postgres 14");
        scene.sql(
            "create table p2 partition of parts for values in (2); insert into parts values (2)",
        );
        settle(&scene, &mut walpost);
        for change in [
            "create table p3 (like parts); insert into p3 values (3)",
            "alter table parts detach partition p3; update p3 set note = 'unsent'",
        ] {
            scene.sql(&format!(
                "{change}; alter table parts attach partition p3 for values in (3)"
            ));
            settle(&scene, &mut walpost);
        }
        let records = topics
            .iter()
            .map(|it| summary(&assert_fold_is_table(&mut scene, it)));
        assert_eq!(
            Vec::from_iter(records).join(" "),
            "r1 c2 r3 r3",
            "{via_root}"
        );
        walpost.stop();
    }
}

#[test]
fn a_table_or_partition_that_is_dropped_during_a_listing_gets_no_snapshot() {
    let mut scene = scene("dropped");
    create_topics(&scene, &["parts"]);
    scene.sql(
        "create table parts (id int primary key) partition by list (id);
         create table p1 partition of parts for values in (1);
         create table plain (id int primary key)",
    );
    let relay = Relay::to(scene.postgres.port());
    let connector = (connector(&scene).set("table.include.list", "public.p(arts|lain)"))
        .set("publish.via.partition.root", "true")
        .set("database.port", &relay.port().to_string());
    let mut walpost = start(&scene, &connector);
    settle(&scene, &mut walpost);
    // The query for the history of the tables that the listing has found.
    relay.stall_at("AS is_as_created");
    walpost.check_catalog();
    wait::until("a listing is under way", wait::SOON, || relay.is_stalled());
    walpost.allow_codes(&["rows_changed_without_events"]);
    scene.sql("drop table p1, plain");
    relay.set(Weather::Fair);
    settle(&scene, &mut walpost);
    let log = walpost.log();
    assert!(!log.contains("queued an incremental snapshot"), "{log}");
    walpost.stop();
}

#[test]
fn large_rows_need_memory_for_a_few_of_them() {
    weight::heavy();
    let mut scene = scene("large_rows");
    scene.sql("insert into orders select id, repeat(md5(id::text), 30000) from generate_series(1, 200) id");
    let mut walpost = start(&scene, &without_rows(&scene));
    let before = walpost.peak_memory();
    request(&scene, &mut walpost, "orders");
    assert_eq!(wait_completed(&scene, &mut walpost, "orders")["rows"], 200);
    let growth = walpost.peak_memory() - before;
    assert!(growth < 45 << 20, "{growth}");
    walpost.stop();
}

#[test]
fn an_outbox_is_read_only_if_a_request_has_its_name() {
    let mut scene = scene("routed");
    let events = topic(&scene, "events");
    create_topics(&scene, &["events"]);
    let connector = (connector(&scene).set("table.include.list", "public.*"))
        .set("transforms", "outbox")
        .set(
            "transforms.outbox.type",
            "io.debezium.transforms.outbox.EventRouter",
        )
        .set("transforms.outbox.route.topic.replacement", &events)
        .set("transforms.outbox.predicate", "routed")
        .set("predicates", "routed")
        .set(
            "predicates.routed.type",
            "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
        )
        .set("predicates.routed.pattern", ".*outbox");
    let mut walpost = start(&scene, &connector).allowing_codes(&["table_published_late"]);
    scene.sql(
        "create table outbox (id int primary key, aggregatetype text, aggregateid text, payload text);
         insert into outbox values (1, 'a', 'b', 'c')",
    );
    walpost.check_catalog();
    walpost.wait_complaint(&["public.outbox", "the Event Router rules out"]);
    let receipt = post(&scene, &mut walpost, "", &json!({ "tables": [".*"] })).json();
    assert_eq!(receipt["tables"], json!(["public.orders"]));
    assert!(receipt["refused"].to_string().contains("its exact name"));
    assert!(tail(&scene, "events").so_far().is_empty());
    request(&scene, &mut walpost, "outbox");
    tail(&scene, "events").exactly(1);
    walpost.stop();
}

#[test]
fn a_table_is_read_whichever_statement_has_made_it_captured() {
    let mut scene = Scene::bare("captured", Postgres::at_least(19, &[]), Kafka::shared());
    let name = scene.name.clone();
    let tables = ["excepted", "leaf", "returned", "owned", "created"];
    create_topics(&scene, &tables);
    let staged = format!("{name}.app.staged");
    scene.kafka.create_topic(&staged, 1, &[]);
    scene.sql(&format!(
        "create table returned (id int primary key); create table owned (id int primary key);
         insert into owned values (1); create table excepted (id int primary key); create role {name};
         create publication {name} for all tables except (table excepted)"
    ));
    let connector = (connector(&scene).set("publication.autocreate.mode", "disabled"))
        .set("publication.mismatch.strategy", "warn")
        .set(
            "table.include.list",
            "app.*,public.(excepted|parts|returned|owned|created)",
        );
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "name_unmatched",
        "publication_mismatch",
        "rows_changed_without_events",
        "table_renamed",
    ]);
    settle(&scene, &mut walpost);
    walpost.stop();
    scene.sql(&format!(
        "insert into excepted values (1); alter publication {name} set all tables;
         create schema stage; create table stage.staged (id int primary key);
         insert into stage.staged values (1); alter schema stage rename to app;
         create table next (id int primary key) partition by list (id); create table leaf partition of next default;
         insert into next values (1); alter table next rename to parts;
         alter table returned rename to away; insert into away values (1); alter table away rename to returned;
         alter table owned owner to {name};
         create table created (id int primary key); insert into created values (1)"
    ));
    let mut walpost = walpost.again();
    walpost.wait_streaming();
    settle(&scene, &mut walpost);
    let reads = |records: &[crate::support::Record]| summary(records).matches('r').count();
    assert_eq!(
        tables.map(|it| reads(tail(&scene, it).complete())),
        [1, 1, 1, 1, 0]
    );
    assert_eq!(reads(scene.follow(&[&staged]).complete()), 1);
    walpost.stop();
}
