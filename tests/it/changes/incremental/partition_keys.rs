//! Named keys of a partitioned table whose partitions are published under their own names.

use serde_json::json;

use super::keys::snapshot;
use super::{post, start, tail, wait_cause, without_rows};
use crate::changes::{scene, summary, topic};
use crate::support::pause::Pauses;

#[test]
fn each_key_goes_to_the_topic_of_its_partition_with_a_grant_on_the_root() {
    let mut scene = scene("leaf_keys");
    let role = scene.name.clone();
    scene.sql(&format!(
        "create table parts (id int primary key) partition by range (id);
         create table low partition of parts for values from (0) to (10) partition by hash (id);
         create table hashed partition of low for values with (modulus 1, remainder 0);
         create table high partition of parts for values from (10) to (20) partition by list (id);
         create table listed partition of high for values in (11, 12);
         create table rest partition of high default;
         insert into parts values (1), (11), (13);
         create role {role} login replication password 'secret-{role}'; grant select on parts to {role};
         create publication {role} for table parts"
    ));
    let leaves = ["hashed", "listed", "rest"];
    for leaf in leaves {
        scene.kafka.create_topic(&topic(&scene, leaf), 1, &[]);
    }
    let connector = without_rows(&scene)
        .set("table.include.list", "public.parts")
        .set("publication.autocreate.mode", "disabled")
        .set("database.user", &role)
        .set("database.password", &format!("secret-{role}"));
    let mut walpost = start(&scene, &connector);
    let keys = "[1, 2, 11, 13, 14]";
    snapshot(
        &scene,
        &mut walpost,
        "public.parts",
        keys,
        &["--max-deletes", "1"],
    )
    .expect(3)
    .says(&["nothing was published: 2 of the 5 keys"]);
    snapshot(&scene, &mut walpost, "public.parts", keys, &[])
        .expect(0)
        .says(&["public.parts  completed  3 rows, 2 deletes"]);
    snapshot(&scene, &mut walpost, "public.listed", keys, &[])
        .expect(0)
        .says(&["completed  1 rows", "skipped 4 keys of other partitions"]);
    snapshot(&scene, &mut walpost, "public.parts", "20", &[])
        .expect(3)
        .says(&["completed  0 rows", "skipped 1 key without a partition"]);
    assert_eq!(
        leaves.map(|leaf| summary(tail(&scene, leaf).complete())),
        ["r1 d2 -2", "r11 r11", "r13 d14 -14"]
    );
    walpost.stop();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_merged_topic_gets_a_delete_only_if_no_partition_has_the_key() {
    let mut scene = scene("merged_keys");
    scene.sql(
        "create table parts (id int primary key) partition by list (id);
         create table parts_1 partition of parts for values in (1);
         create table parts_2 partition of parts for values in (2);
         insert into parts values (1), (2)",
    );
    scene.kafka.create_topic(&topic(&scene, "parts"), 1, &[]);
    let connector = without_rows(&scene)
        .set("table.include.list", "public.parts")
        .set("transforms", "merge")
        .set(
            "transforms.merge.type",
            "io.debezium.transforms.ByLogicalTableRouter",
        )
        .set("transforms.merge.topic.regex", "(.*parts)_[0-9]")
        .set("transforms.merge.topic.replacement", "$1")
        .set("transforms.merge.key.enforce.uniqueness", "false");
    let pauses = Pauses::new();
    let mut walpost = pauses
        .start(&scene.worker(), &[&connector])
        .allowing_codes(&["incremental_snapshot_failed"]);
    walpost.wait_streaming();
    snapshot(&scene, &mut walpost, "public.parts", "[1, 2, 3]", &[]).expect(0);
    snapshot(&scene, &mut walpost, "public.parts_1", "[1, 2]", &[]).expect(0);

    let chunk = pauses.at("chunk_read");
    let body = json!({ "tables": ["public.parts"], "keys": [4] });
    assert_eq!(post(&scene, &mut walpost, "", &body).status, 202);
    chunk.wait();
    scene.sql("create table parts_4 partition of parts for values in (4)");
    scene.sql("insert into parts values (4)");
    chunk.release();
    wait_cause(
        &scene,
        &mut walpost,
        "parts",
        ("failed", "belongs to another partition"),
    );
    assert_eq!(
        summary(tail(&scene, "parts").exactly(6)),
        "r1 d3 -3 r2 r1 c4"
    );
    walpost.stop();
}

#[test]
fn without_a_key_of_the_root_a_row_in_a_sibling_prevents_the_delete() {
    let mut scene = scene("local_keys");
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table parts (id int, kind int) partition by list (kind);
         create table parts_1 partition of parts (primary key (id)) for values in (1);
         create table parts_2 partition of parts (primary key (id)) for values in (2);
         insert into parts values (1, 1), (2, 2); create publication {name} for table parts_1, parts_2"
    ));
    scene.kafka.create_topic(&topic(&scene, "parts_1"), 1, &[]);
    let connector = without_rows(&scene)
        .set("table.include.list", "public.parts_[12]")
        .set("publication.autocreate.mode", "disabled");
    let mut walpost = start(&scene, &connector);
    snapshot(&scene, &mut walpost, "public.parts", "1", &[])
        .expect(2)
        .says(&["name one partition"]);
    snapshot(&scene, &mut walpost, "public.parts_1", "[1, 2, 3]", &[])
        .expect(0)
        .says(&["skipped 1 key of other partitions"]);
    assert_eq!(summary(tail(&scene, "parts_1").complete()), "r1 d3 -3");
    walpost.stop();
}
