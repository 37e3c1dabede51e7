//! Routine work raises no alarm and starts no snapshot.

use std::process::Command;

use super::super::{ORDERS, connector, summary, tail};
use super::start;
use super::tables::{create_topics, settle};
use crate::support::command::run_files;
use crate::support::manual::snippet;
use crate::support::postgres::USER;
use crate::support::{Kafka, Postgres, Scene, Walpost};

const PARTS: &str = "create table parts (id int primary key, secret text) partition by range (id)";

#[track_caller]
fn assert_undisturbed(scene: &Scene, walpost: &mut Walpost) {
    settle(scene, walpost);
    assert_eq!(walpost.metrics().sum("walpost_late_tables_total", &[]), 0.0);
    walpost.wait_readiness(200);
    let verdict = walpost.get("/status").json()["verdict"].take();
    assert_eq!(verdict["level"], "well", "{verdict}");
}

fn catch_up(scene: &mut Scene) {
    let position = scene.position();
    scene.wait_confirmed(position);
}

#[test]
fn a_publication_switch_snapshots_only_the_changed_tables() {
    let mut scene = Scene::bare("next", Postgres::shared_at_least(15), Kafka::shared());
    let name = scene.name.clone();
    let expected = [
        ("plain", "r1 c2"),
        ("filtered", "r1 c2"),
        ("refiltered", "r1 c2 r1 r2"),
        ("relisted", "r1 c2 r1 r2"),
        ("returned", "r1 c2 r1 r2"),
        ("late", "r1 r1 r2"),
    ];
    let tables = expected.map(|(table, _)| table);
    create_topics(&scene, &tables);
    for table in tables {
        scene.sql(&format!(
            "create table {table} (id int primary key, note text); insert into {table} values (1)"
        ));
    }
    scene.sql(&format!(
        "create publication {name} for table plain, filtered where (id > 0), refiltered where (id > 0),
           relisted, returned, late"
    ));
    // By default, the late table would prevent the switch.
    let connector = connector(&scene)
        .set("table.include.list", "public.*")
        .set("publication.mismatch.strategy", "warn");
    let mut walpost = start(&scene, &connector);
    scene.sql(
        "create publication second for table plain, filtered where (id>0), refiltered where (id > -5),
           relisted (id), returned",
    );
    catch_up(&mut scene);
    walpost.stop();

    scene.sql(&format!(
        "alter publication {name} drop table returned; alter publication {name} add table returned"
    ));
    for table in tables {
        scene.sql(&format!("insert into {table} values (2)"));
    }
    scene.sql("alter publication second add table late");
    let connector = connector.set("publication.name", "second");
    let mut walpost = start(&scene, &connector);
    scene.sql(&format!("drop publication {name}"));
    settle(&scene, &mut walpost);
    walpost.stop();

    let mut walpost = start(&scene, &connector);
    assert_undisturbed(&scene, &mut walpost);
    for (table, records) in expected {
        assert_eq!(summary(tail(&scene, table).complete()), records, "{table}");
    }
    walpost.stop();
}

#[test]
fn pg_partman_detaches_and_drops_the_partitions_of_a_pruned_table() {
    let mut scene = Scene::bare("partman", Postgres::with_extensions(), Kafka::shared());
    scene.sql(&format!(
        "{PARTS}; create schema partman; create extension pg_partman schema partman;
         select partman.create_parent('public.parts', 'id', 'native', '10', p_premake := 2);
         update partman.part_config set retention = '10'"
    ));
    assert_pruning_is_routine(
        scene,
        "select partman.run_maintenance()",
        "select partman.drop_partition_id('public.parts', 1, p_keep_table := false)",
    );
}

#[test]
fn the_partitions_of_a_pruned_table_are_detached_and_dropped() {
    let mut scene = Scene::bare("pruned", Postgres::shared_at_least(15), Kafka::shared());
    scene.sql(&format!(
        "{PARTS}; create table parts_p0 partition of parts for values from (0) to (10);
         create table parts_p10 partition of parts for values from (10) to (20);
         create table parts_p20 partition of parts for values from (20) to (30)"
    ));
    let rotation = "create table parts_p30 (like parts);
        alter table parts attach partition parts_p30 for values from (30) to (40);
        alter table parts detach partition parts_p0";
    assert_pruning_is_routine(scene, rotation, "drop table parts_p10");
}

/// `rotation` attaches new partitions and detaches `parts_p0`, and `removal` drops another partition.
fn assert_pruning_is_routine(mut scene: Scene, rotation: &str, removal: &str) {
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into parts values (1), (25); create publication {name} for table parts"
    ));
    create_topics(
        &scene,
        &[
            "parts_default",
            "parts_p0",
            "parts_p10",
            "parts_p20",
            "parts_p30",
            "parts_p40",
        ],
    );
    let pruned = snippet("docs/change-events-tables.md", "migration.pruned.tables=");
    let connector = connector(&scene)
        .set("table.include.list", "public.*")
        .set("publication.autocreate.mode", "disabled")
        .set("column.exclude.list", "public.parts.secret")
        .set_lines(&pruned.replace("measurements", "parts"));
    let mut walpost = start(&scene, &connector);
    scene.sql(rotation);
    assert_undisturbed(&scene, &mut walpost);
    walpost.wait_log("public.parts_p0 is a detached partition");
    let url = format!("127.0.0.1:{}", walpost.port());
    run_files(&["verify", "--url", &url], &scene.worker(), &[&connector]).expect(0);
    walpost.stop();

    scene.sql(removal);
    let mut walpost = start(&scene, &connector.clone().set("snapshot.mode", "always"));
    assert_undisturbed(&scene, &mut walpost);
    assert_eq!(summary(tail(&scene, "parts_p0").complete()), "r1");
    walpost.stop();

    let check = |scene: &Scene| run_files(&["check"], &scene.worker(), &[&connector]);
    let checked = check(&scene).expect(0).says(&["no longer published: 1"]);
    assert!(!checked.stdout.contains("parts_p0"), "{checked:#?}");
    scene.sql(ORDERS);
    check(&scene)
        .expect(2)
        .says(&["does not contain public.orders"]);
}

#[test]
fn check_asks_for_select_on_partitions_that_are_published_under_their_own_names() {
    let mut scene = Scene::bare("leaf_grant", Postgres::shared(), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "{PARTS}; create table parts_p0 partition of parts default; create publication {name} for table parts;
         create role {name} login replication password 'secret-{name}'; grant select on parts to {name}"
    ));
    let connector = connector(&scene)
        .set("table.include.list", "public.parts")
        .set("publication.autocreate.mode", "disabled")
        .set("database.user", &name)
        .set("database.password", &format!("secret-{name}"));
    let check = |scene: &Scene| run_files(&["check"], &scene.worker(), &[&connector]);
    let grant = format!(r#"GRANT SELECT ON "public"."parts_p0" TO "{name}""#);
    check(&scene).expect(2).says(&[&grant]);
    scene.sql(&grant);
    check(&scene).expect(0);
}

/// `walpost init` writes such a publication.
#[test]
fn partitions_that_are_published_through_their_root_come_and_go() {
    let mut scene = Scene::bare("rotation", Postgres::shared_at_least(15), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table parts (id int primary key) partition by list (id);
         create table parts_1 partition of parts for values in (1); insert into parts values (1);
         create publication {name} for table parts with (publish_via_partition_root = true)"
    ));
    create_topics(&scene, &["parts"]);
    let connector = connector(&scene)
        .set("table.include.list", "public.*")
        .set("publication.autocreate.mode", "disabled")
        .set("publish.via.partition.root", "true")
        .set("migration.pruned.tables", "public.parts");
    let mut walpost = start(&scene, &connector);
    scene.sql(
        "create table parts_2 (like parts); alter table parts attach partition parts_2 for values in (2);
         alter table parts detach partition parts_1",
    );
    assert_undisturbed(&scene, &mut walpost);
    scene.sql("insert into parts values (2)");
    catch_up(&mut scene);
    assert_eq!(summary(tail(&scene, "parts").complete()), "r1 c2");
    walpost.stop();
}

#[test]
fn pg_repack_publishes_nothing() {
    let mut scene = Scene::bare("repack", Postgres::with_extensions(), Kafka::shared());
    scene.sql("create extension pg_repack");
    assert_repack_publishes_nothing(scene, |scene| {
        let output = Command::new(scene.postgres.bin().join("pg_repack"))
            .arg("--host")
            .arg(scene.postgres.socket_folder())
            .args(["--port", &scene.postgres.port().to_string()])
            .args(["--username", USER, "--dbname", &scene.name])
            .args(["--table", "orders"])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let rewritten =
            "select count(*) from pg_class where relname = 'orders' and relfilenode <> oid";
        assert_eq!(scene.number(rewritten), Some(1));
    });
}

#[test]
fn the_work_tables_of_a_repack_are_not_published() {
    let mut scene = Scene::bare("repack", Postgres::shared(), Kafka::shared());
    scene.sql("create schema repack");
    assert_repack_publishes_nothing(scene, |scene| {
        scene.sql("create table repack.table_2 as table orders");
        scene.sql("vacuum full orders");
        scene.sql("drop table repack.table_2");
    });
}

fn assert_repack_publishes_nothing(mut scene: Scene, repack: impl FnOnce(&mut Scene)) {
    let name = scene.name.clone();
    scene.sql(ORDERS);
    // An interrupted run leaves its log table behind.
    scene.sql(&format!(
        "insert into orders values (1, 'marker');
         create table repack.log_1 (id serial primary key, \"row\" orders);
         insert into repack.log_1 (\"row\") select orders from orders;
         create publication {name} for all tables"
    ));
    create_topics(&scene, &["orders"]);
    // One topic has the records of any table.
    let connector = connector(&scene)
        .without("table.include.list")
        .set("publication.autocreate.mode", "disabled")
        .set("column.exclude.list", "public.orders.note")
        .set("transforms", "merge")
        .set(
            "transforms.merge.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.merge.regex", ".*[.]repack[.].*")
        .set(
            "transforms.merge.replacement",
            &format!("{name}.public.orders"),
        );
    let mut walpost = start(&scene, &connector);
    repack(&mut scene);

    scene.sql("insert into repack.log_1 default values; insert into orders values (2)");
    catch_up(&mut scene);
    assert_undisturbed(&scene, &mut walpost);
    assert_eq!(summary(tail(&scene, "orders").complete()), "r1 c2");
    let check = run_files(&["check"], &scene.worker(), &[&connector]).expect(0);
    assert!(!check.text().contains("log_1"), "{check:?}");
    walpost.stop();
}
