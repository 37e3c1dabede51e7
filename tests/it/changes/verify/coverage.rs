//! A verdict covers the tables that the connector selects, and the partitions that it has published.

use super::{Site, counts, every_table, table};
use crate::changes::released_offset::downgrade_offset;
use crate::changes::scene;
use crate::support::{Connector, Scene, Walpost, consumer};

/// The last partition has its columns in another order.
pub(super) const PARTS: &str =
    "create table parts (id int primary key, note text) partition by range (id);
    create table parts_1 partition of parts for values from (10) to (20);
    create table parts_2 partition of parts for values from (20) to (30);
    create table parts_3 (note text, id int primary key);
    alter table parts attach partition parts_3 for values from (30) to (40);
    insert into parts values (10, 'a'), (20, 'b'), (30, 'c'), (31, 'd')";

const WARNINGS: &[&str] = &["rows_changed_without_events", "table_not_published"];

pub(super) fn start(scene: Scene, connector: Connector) -> Site {
    let worker = scene.worker();
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(WARNINGS);
    walpost.wait_streaming();
    Site {
        walpost,
        scene,
        worker,
        connector,
    }
}

#[test]
fn a_dropped_partition_is_known_by_its_entry_and_not_by_the_name_of_a_topic() {
    let mut scene = scene("former");
    scene.sql(PARTS);
    let name = scene.name.clone();
    let connector = every_table(&scene)
        .set("transforms", "route")
        .set(
            "transforms.route.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.route.regex", "(.*)[.]public[.](parts_.*)")
        .set("transforms.route.replacement", "$2.$1");
    let mut site = start(scene, connector);
    let unrelated = site.topic("orders-dlt");
    site.scene.kafka.create_topic(&unrelated, 1, &[]);
    consumer::write(&site.scene.kafka.bootstrap(), &unrelated, "key", "value");
    site.result(&[], "verified");

    // No listing of the catalog shows `parts_4`.
    site.deliver(
        "create table parts_4 partition of parts for values from (40) to (50);
         insert into parts values (40); drop table parts_1, parts_4",
    );
    site.walpost.stop();
    let mut site = start(site.scene, site.connector);
    for partition in ["parts_1", "parts_4"] {
        let topic = format!("{partition}.{name}");
        let result = site.result(&[], "partly_verified");
        let refusal = table(&result, "parts")["refused"].to_string();
        assert!(refusal.contains(&topic), "{refusal}");
        site.scene.kafka.delete_topic(&topic);
    }
    site.result(&[], "verified");
}

#[test]
fn a_selected_table_outside_the_publication_is_named() {
    let scene = scene("outside");
    let connector = every_table(&scene);
    let mut site = start(scene, connector.clone());
    site.scene.sql("create table keyless (n int)");
    let by_schema = connector
        .clone()
        .set("schema.include.list", "public")
        .set("publication.autocreate.mode", "disabled");
    for selecting in [connector, by_schema] {
        site.connector = selecting;
        let result = site.result(&[], "partly_verified");
        let refusal = table(&result, "keyless")["refused"].to_string();
        assert!(refusal.contains("not in the publication"), "{refusal}");
        assert!(refusal.contains("walpost check"), "{refusal}");
    }
}

#[test]
fn partitions_that_share_a_topic_are_compared_and_repaired_as_their_root() {
    let mut scene = scene("merged");
    scene.sql(PARTS);
    let connector = every_table(&scene)
        .set("transforms", "merge")
        .set(
            "transforms.merge.type",
            "io.debezium.transforms.ByLogicalTableRouter",
        )
        .set("transforms.merge.topic.regex", "(.*parts)_[0-9]")
        .set("transforms.merge.topic.replacement", "$1")
        .set("transforms.merge.key.enforce.uniqueness", "false");
    let mut site = start(scene, connector);
    let result = site.result(&["--table", "public.parts_2"], "verified");
    assert_eq!(counts(table(&result, "parts")), "4 equal");

    site.hide(
        "drop table parts_1; update parts set note = 'new' where id = 30; delete from parts where id = 31",
    );
    let result = site.result(&["--repair"], "repaired");
    assert_eq!(
        counts(table(&result, "parts")),
        "1 equal, 1 stale, 2 orphaned"
    );

    site.connector = site
        .connector
        .set("column.exclude.list", "public.parts_3.note");
    let result = site.result(&[], "partly_verified");
    let refusal = table(&result, "parts")["refused"].to_string();
    assert!(refusal.contains("other columns"), "{refusal}");

    site.scene
        .sql("alter table parts add rank int not null default 1");
    site.verify(&[])
        .expect(0)
        .says(&["public.parts_2 still counts as outdated", "--wait"]);
}

#[test]
fn a_partition_that_is_dropped_during_an_upgrade_counts_until_it_is_dismissed() {
    let mut scene = scene("upgraded");
    scene.sql(PARTS);
    scene.sql(
        "create table intact (id int primary key) partition by list (id);
         create table intact_a partition of intact default partition by list (id);
         create table intact_b partition of intact_a default;
         create table plain (id int primary key)",
    );
    let connector = every_table(&scene);
    let mut site = start(scene, connector);
    site.deliver("insert into intact values (1)");
    site.walpost.stop();
    downgrade_offset(&site.scene);
    site.scene.sql("drop table parts_1, plain");

    let mut site = start(site.scene, site.connector);
    site.deliver("insert into intact values (2)");
    site.result(&["--table", "public.intact"], "verified");
    let result = site.result(&[], "partly_verified");
    let refusal = table(&result, "parts")["refused"].to_string();
    assert!(refusal.contains("--dismiss"), "{refusal}");
    site.verify(&["--dismiss"]).expect(0);
    site.result(&[], "verified");
}
