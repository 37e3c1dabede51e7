//! One outbox per schema: tables that begin to match, and tables that must not stop the others.

use std::collections::BTreeSet;

use crate::support::command::run_files;
use crate::support::postgres::PASSWORD;
use crate::support::{Connector, Kafka, Postgres, Scene, Tail, Walpost, wait};

const ADDED: &str = "earlier events are missing";
/// The result of the comparison that follows.
const FOUND: &str = "events are missing from Kafka";

/// A scene with the tenant `t1`.
fn scene() -> Scene {
    let mut scene = Scene::new("tenants");
    create(&mut scene, "t1");
    scene
}

fn connector(scene: &Scene, mode: &str) -> Connector {
    scene
        .connector()
        .set("table.include.list", r"t\d+\.outbox")
        .set("publication.autocreate.mode", mode)
}

fn create(scene: &mut Scene, tenant: &str) {
    scene.sql(&format!(
        "create schema {tenant}; grant usage on schema {tenant} to public;
         create table {tenant}.outbox (like public.outbox including all);
         grant select on {tenant}.outbox to public"
    ));
}

/// Inserts one event whose key is `key`.
pub(crate) fn insert(scene: &mut Scene, table: &str, key: &str) {
    scene.sql(&format!(
        "insert into {table} (aggregatetype, aggregateid, payload) values ('order', '{key}', '1')"
    ));
}

/// Waits until the topic has as many records as `keys`, and compares their keys.
#[track_caller]
pub(crate) fn expect_keys(tail: &mut Tail, keys: &[&str]) {
    let records = tail.at_least(keys.len());
    let found: BTreeSet<&str> = records.iter().map(|record| record.key_text()).collect();
    assert_eq!(found, keys.iter().copied().collect());
    assert_eq!(records.len(), keys.len(), "duplicates");
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_streaming();
    walpost
}

#[track_caller]
fn wait_late_tables(walpost: &mut Walpost, tables: u32) {
    wait::until(&format!("{tables} tables are late"), wait::SOON, || {
        walpost.metrics().sum("walpost_late_tables_total", &[]) == f64::from(tables)
    });
}

#[test]
fn a_table_that_an_operator_adds_late_is_reported() {
    let mut scene = scene();
    let alter = format!("alter publication {}", scene.name);
    let mut walpost = start(&scene, &connector(&scene, "all_tables"));
    walpost.stop();
    create(&mut scene, "t2");
    insert(&mut scene, "t2.outbox", "lost");
    scene.sql(&format!("{alter} add table t2.outbox, other"));
    scene.sql("begin");
    create(&mut scene, "t3");
    scene.sql(&format!("{alter} add table t3.outbox; commit"));
    scene.sql("alter table t3.outbox add note text");
    let mut late = 1;
    if scene.postgres.major() >= 15 {
        create(&mut scene, "t4");
        scene.sql(&format!("{alter} add tables in schema t4"));
        scene.sql(&format!(
            "create schema t5; {alter} add tables in schema t5"
        ));
        scene.sql("create table t5.outbox (like public.outbox including all)");
        late += 1;
    }
    let mut walpost = walpost.again().allowing(ADDED).allowing(FOUND);
    walpost.wait_streaming();
    walpost.wait_complaint(&["t2.outbox", ADDED]);
    wait_late_tables(&mut walpost, late);
    walpost.wait_complaint(&[FOUND]);

    scene.sql(&format!("{alter} drop table t1.outbox"));
    insert(&mut scene, "t1.outbox", "lost");
    scene.sql(&format!("{alter} add table t1.outbox"));
    walpost.check_catalog();
    walpost.wait_complaint(&["t1.outbox", ADDED, "walpost recover"]);
    wait_late_tables(&mut walpost, late + 1);
    walpost.stop();
    for tenant in ["t3.outbox", "t5.outbox"] {
        assert!(!walpost.complaints().concat().contains(tenant), "{tenant}");
    }
}

#[test]
fn a_partitioned_table_is_late_unless_all_its_partitions_were_published() {
    let mut scene = scene();
    for tenant in ["t2", "t3"] {
        scene.sql(&format!(
            "create schema {tenant}; grant usage on schema {tenant} to public;
             create table {tenant}.outbox (like public.outbox including defaults) partition by list (type);
             create table {tenant}.first partition of {tenant}.outbox for values in ('T');
             grant select on all tables in schema {tenant} to public"
        ));
    }
    let publication = scene.name.clone();
    scene.sql(&format!(
        "drop publication if exists {publication};
         create publication {publication} for table t1.outbox, t2.first, t3.first with (publish = 'insert')"
    ));
    let mut walpost = start(&scene, &connector(&scene, "disabled"));
    walpost.stop();
    scene.sql("create table t2.second partition of t2.outbox default");
    insert(&mut scene, "t2.outbox", "lost");
    scene.sql(&format!(
        "alter publication {publication} add table t2.outbox, t3.outbox"
    ));
    let mut walpost = walpost.again().allowing(ADDED).allowing(FOUND);
    walpost.wait_streaming();
    walpost.wait_complaint(&["t2.outbox", ADDED]);
    wait_late_tables(&mut walpost, 1);
    walpost.stop();
}

#[test]
fn a_table_that_begins_to_match_is_added_while_running_and_at_startup() {
    let mut runs = ["all_tables", "filtered"].map(|mode| {
        let mut scene = scene();
        let walpost = start(&scene, &connector(&scene, mode));
        create(&mut scene, "t2");
        // Adding this one would make its row poison.
        scene.sql("begin");
        create(&mut scene, "t3");
        scene.sql("alter table t3.outbox rename payload to body; commit");
        (
            scene,
            walpost
                .allowing(ADDED)
                .allowing(FOUND)
                .allowing("t3.outbox"),
        )
    });
    for (scene, walpost) in &mut runs {
        walpost.check_catalog();
        walpost.wait_complaint(&["added t2.outbox", ADDED]);
        walpost.wait_complaint(&["t3.outbox", "requires column"]);
        wait_late_tables(walpost, 1);
        scene.sql("insert into t3.outbox (aggregatetype) values ('order')");
        insert(scene, "t2.outbox", "running");
        let mut tail = scene.tail("order");
        expect_keys(&mut tail, &["running"]);
        walpost.stop();

        scene.sql("drop schema t3 cascade");
        create(scene, "t4");
        insert(scene, "t1.outbox", "waiting");
        let mut walpost = walpost.again().allowing(ADDED).allowing(FOUND);
        walpost.wait_streaming();
        walpost.wait_complaint(&["added t4.outbox", ADDED]);
        insert(scene, "t4.outbox", "restarted");
        expect_keys(&mut tail, &["running", "waiting", "restarted"]);
        walpost.stop();
    }
}

#[test]
fn a_table_that_cannot_be_added_fails_readiness_and_stops_no_other() {
    for (mode, privileged, filter) in [
        ("all_tables", false, ""),
        ("filtered", false, ""),
        ("disabled", true, ""),
        ("no_tables", true, ""),
        ("all_tables", true, "where (aggregateid <> '')"),
    ] {
        let postgres = Postgres::shared();
        if !filter.is_empty() && postgres.major() < 15 {
            continue; // Row filters came with 15.
        }
        let mut scene = Scene::on("tenants", postgres, Kafka::shared());
        create(&mut scene, "t1");
        let name = scene.name.clone();
        scene.sql(&format!(
            "create publication {name} for table t1.outbox {filter};
             create role {name} login replication password '{PASSWORD}'"
        ));
        let mut connector = connector(&scene, mode);
        if !privileged {
            connector = connector.set("database.user", &name);
        }
        let mut walpost = start(&scene, &connector);
        walpost.stop();
        create(&mut scene, "t2");
        insert(&mut scene, "t1.outbox", "waiting");

        let mut walpost = walpost.again().allowing("t2.outbox");
        let remedy = r#"ADD TABLE "t2"."outbox""#;
        walpost.wait_complaint(&["does not contain t2.outbox", "missing", "ADD TABLE"]);
        expect_keys(&mut scene.tail("order"), &["waiting"]);
        let answer = walpost.get("/health/ready");
        assert_eq!(answer.status, 503, "{mode}");
        assert!(answer.body.contains("t2.outbox"), "{}", answer.body);
        walpost.stop();
        run_files(&["check"], &scene.worker(), &[&connector])
            .expect(2)
            .says(&[remedy]);
    }
}

#[test]
fn publishing_a_table_without_a_key_does_not_break_its_deletes() {
    let mut scene = scene();
    let keyless = |tenant: &str, suffix: &str| {
        format!(
            "create schema {tenant};
             create table {tenant}.outbox (like public.outbox including defaults) {suffix};"
        )
    };
    scene.sql(&keyless("t2", ""));
    let mut reader = scene.connect();
    let read = |table: &str| format!("begin; lock {table} in access share mode");
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for table t1.outbox"));
    let mut walpost = start(&scene, &connector(&scene, "all_tables"));
    walpost.stop();

    scene.sql(&[keyless("t4", ""), keyless("t5", ""), keyless("t6", "")].concat());
    scene.sql(&keyless("t7", "partition by list (aggregatetype)"));
    scene.sql(
        "alter table t5.outbox add primary key (id) deferrable;
         create table t7.part partition of t7.outbox default",
    );
    reader.batch_execute(&read("t6.outbox")).unwrap();
    let mut walpost = walpost.again().allowing("missing");
    walpost.wait_complaint(&["t6.outbox", "lock timeout"]);
    walpost.wait_complaint(&["t7.part", "First give it a primary key"]);
    for tenant in ["t2", "t4", "t5", "t6", "t7"] {
        insert(&mut scene, &format!("{tenant}.outbox"), tenant);
        scene.sql(&format!("delete from {tenant}.outbox"));
    }
    expect_keys(&mut scene.tail("order"), &["t2", "t4", "t5"]);
    walpost.stop();

    reader.batch_execute("commit").unwrap();

    // Only a start in mode `filtered` narrows the publication, and only if it has no other reader.
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}_other', 'pgoutput')"
    ));
    let filtered = connector(&scene, "filtered");
    let mut walpost = Walpost::start(&scene.worker(), &[&filtered]).allowing("missing");
    walpost.wait_complaint(&["t7.part", "First give it a primary key"]);
    scene.sql("delete from t7.outbox");
    walpost.stop();

    scene.sql(&format!("select pg_drop_replication_slot('{name}_other')"));
    let mut walpost = walpost.again().allowing("missing");
    walpost.wait_complaint(&["added t7.outbox"]);
    insert(&mut scene, "t7.outbox", "t7");
    scene.sql("delete from t7.outbox");
    expect_keys(&mut scene.tail("order"), &["t2", "t4", "t5", "t7"]);
    walpost.stop();
}

#[test]
fn a_publication_of_inserts_and_updates_loses_its_updates_before_a_table_without_a_key() {
    for mode in ["all_tables", "disabled"] {
        let mut scene = scene();
        let name = scene.name.clone();
        scene.sql(&format!(
            "create publication {name} for table t1.outbox with (publish = 'insert, update')"
        ));
        let connector = connector(&scene, mode);
        let mut walpost = start(&scene, &connector);
        walpost.stop();
        scene.sql(
            "create schema t2; create table t2.outbox (like public.outbox including defaults)",
        );
        insert(&mut scene, "t2.outbox", "early");
        if mode == "disabled" {
            let checked = run_files(&["check"], &scene.worker(), &[&connector]).expect(2);
            let text = checked.text();
            let statements: String = text
                .lines()
                .filter(|line| line.contains("ALTER PUBLICATION"))
                .take(2)
                .collect();
            // In one transaction, which must not hide that the table is late.
            scene.sql(&statements);
        }
        let mut walpost = walpost.again().allowing("t2.outbox").allowing(FOUND);
        walpost.wait_streaming();
        wait_late_tables(&mut walpost, 1);
        scene.sql("update t2.outbox set type = 'U'");
        let with_updates = "select count(*) from pg_publication where pubupdate";
        assert_eq!(scene.number(with_updates), Some(0), "{mode}");
        walpost.stop();
    }
}

#[test]
fn a_locked_table_is_added_later_and_delays_no_other() {
    let mut scene = scene();
    let mut walpost = start(&scene, &connector(&scene, "all_tables"));
    walpost.stop();
    create(&mut scene, "t2");
    create(&mut scene, "t3");
    let mut migration = scene.connect();
    migration
        .batch_execute("begin; lock t2.outbox in share update exclusive mode")
        .unwrap();
    insert(&mut scene, "t1.outbox", "waiting");
    let mut walpost = walpost.again().allowing("are missing");
    walpost.wait_complaint(&["t2.outbox", "lock timeout"]);
    walpost.wait_complaint(&["added t3.outbox"]);
    expect_keys(&mut scene.tail("order"), &["waiting"]);
    assert_eq!(walpost.get("/health/ready").status, 503);
    migration.batch_execute("commit").unwrap();
    walpost.check_catalog();
    walpost.wait_complaint(&["added t2.outbox"]);
    walpost.wait_ready();
    walpost.stop();
}

#[test]
fn a_published_table_without_a_column_stops_no_other_at_startup() {
    let mut scene = scene();
    create(&mut scene, "t2");
    let mut walpost = start(&scene, &connector(&scene, "all_tables"));
    walpost.stop();
    scene.sql("alter table t2.outbox drop payload");
    let mut walpost = walpost.again().allowing("requires column");
    walpost.wait_complaint(&["requires column", "t2.outbox"]);
    wait::until("the connector streams", wait::SOON, || {
        walpost.get("/status").json()["connectors"][0]["state"] == "streaming"
    });
    insert(&mut scene, "t1.outbox", "later");
    expect_keys(&mut scene.tail("order"), &["later"]);
    walpost.stop();
}

#[test]
fn the_number_of_catalog_queries_does_not_depend_on_the_tables() {
    let postgres = Postgres::private(&[("log_statement", "all")]);
    let mut scene = Scene::on("tenants", postgres, Kafka::shared());
    let queries = [1..2, 2..50].map(|tenants| {
        for tenant in tenants {
            create(&mut scene, &format!("t{tenant}"));
        }
        let count = || scene.postgres.log().matches("pg_class").count();
        let before = count();
        let connector = connector(&scene, "all_tables");
        run_files(&["check"], &scene.worker(), &[&connector]).expect(0);
        count() - before
    });
    assert!(queries[0] > 0);
    assert_eq!(queries[0], queries[1]);
}
