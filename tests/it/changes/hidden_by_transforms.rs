//! What a transform hides counts as hidden, like a `column.*` rule.

use serde_json::{Value, json};

use super::released_offset::downgrade_offset;
use super::{connector, json, scene, tail, topic};
use crate::support::command::run_files;
use crate::support::{Connector, Scene, Walpost};

const KAFKA: &str = "org.apache.kafka.connect.transforms";

const TABLES: &str = "
    alter table orders add ssn text; insert into orders values (1, 'a', 'marker');
    create table people (id int primary key, card text); insert into people values (1, 'marker');
    create table plain (id int primary key, card text); insert into plain values (1, 'shown');
    create table item (id int primary key, card text) partition by list (id);
    create table item_a partition of item for values in (1)";

/// Drops these columns of every table, and masks `card` in these tables.
fn hiding(scene: &Scene, dropped_columns: &str, masked_tables: &str) -> Connector {
    connector(scene)
        .without("table.include.list")
        .set("column.rule.mismatch.strategy", "warn")
        .set("transforms", "unwrap,drop,mask")
        .set(
            "transforms.unwrap.type",
            "io.debezium.transforms.ExtractNewRecordState",
        )
        .set(
            "transforms.unwrap.delete.tombstone.handling.mode",
            "rewrite",
        )
        .set(
            "transforms.drop.type",
            &format!("{KAFKA}.ReplaceField$Value"),
        )
        .set("transforms.drop.exclude", dropped_columns)
        .set("transforms.mask.type", &format!("{KAFKA}.MaskField$Value"))
        .set("transforms.mask.fields", "card")
        .set("transforms.mask.predicate", "masked")
        .set("predicates", "masked")
        .set(
            "predicates.masked.type",
            &format!("{KAFKA}.predicates.TopicNameMatches"),
        )
        .set(
            "predicates.masked.pattern",
            &format!(".*[.]({masked_tables})"),
        )
}

fn start(scene: &Scene, connector: &Connector, allowed: &[&'static str]) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]).allowing_codes(allowed);
    walpost.wait_streaming();
    walpost
}

/// The value of the last of exactly `count` records.
fn last_row(scene: &Scene, table: &str, count: usize) -> Value {
    let mut tail = tail(scene, table);
    json(&tail.exactly(count)[count - 1].value)
}

#[test]
fn a_table_that_has_lost_a_transform_gets_no_repair_and_no_snapshot() {
    const LOSSES: [&str; 3] = [
        "column public.orders.tax was hidden as ssn",
        "column public.old.card is no longer hidden",
        "column public.item.card is no longer hidden",
    ];
    let mut scene = scene("lost_transform");
    scene.sql(TABLES);
    let tables = ["people", "old", "plain", "other", "item_a", "item_b"];
    let topics = tables.map(|table| (topic(&scene, table), 1));
    scene.kafka.create_topics(&topics, &[]);
    let connector = hiding(&scene, "ssn", "people|item_a");
    let mut walpost = start(&scene, &connector, &["table_withheld"]);
    let order = json!({ "id": 1, "note": "a", "__deleted": "false" });
    assert_eq!(last_row(&scene, "orders", 1), order);

    scene.sql("alter table orders rename ssn to tax; alter table orders add ssn text");
    let url = format!("127.0.0.1:{}", walpost.port());
    let repair = [
        "verify",
        "--repair",
        "--url",
        &url,
        "--table",
        "public.orders",
    ];
    run_files(&repair, &scene.worker(), &[&connector])
        .expect(2)
        .says(&["public.orders: a mask or filter no longer applies to it"]);
    walpost.stop();

    scene.sql(
        "alter table people rename to old; alter table plain rename to other;
         create table item_b partition of item for values in (2)",
    );
    let mut walpost = start(&scene, &connector, &["table_withheld"]);
    for loss in LOSSES {
        walpost.wait_complaint(&[loss, "column.exclude.list="]);
    }
    assert_eq!(last_row(&scene, "other", 1)["card"], "shown");
    assert!(tail(&scene, "old").complete().is_empty());
    walpost.stop();
    // Only the stored losses still have the earlier names.
    run_files(&["check"], &scene.worker(), &[&connector])
        .expect(0)
        .warns(&LOSSES);

    // The partitions are shown on purpose.
    let extended = hiding(&scene, "ssn,tax", "people|old")
        .set("column.rule.mismatch.accept.list", "public.item.card");
    let mut walpost = start(&scene, &extended, &[]);
    assert_eq!(last_row(&scene, "orders", 2), order);
    assert_eq!(last_row(&scene, "old", 1)["card"], "");
    walpost.stop();
}

#[test]
fn a_table_that_is_renamed_during_an_upgrade_gets_no_snapshot_without_its_transform() {
    const LOSS: &str = "the offset has lost its record of earlier masks and filters";
    let mut scene = scene("upgraded_transform");
    scene.sql(TABLES);
    scene.sql("create table item_c partition of item for values in (3)");
    let tables = ["people", "old", "plain", "other", "item_a", "item_b"];
    let topics = tables.map(|table| (topic(&scene, table), 1));
    scene.kafka.create_topics(&topics, &[]);
    let connector = hiding(&scene, "ssn", "people|item_a");
    let mut walpost = start(&scene, &connector, &[]);
    scene.sql("insert into item values (1, 'marker')");
    assert_eq!(last_row(&scene, "item_a", 1)["card"], "");
    walpost.stop();

    downgrade_offset(&scene);
    scene.sql(
        "alter table people rename to old; alter table plain rename to other;
         alter table item_a rename to item_b",
    );
    let mut walpost = start(&scene, &connector, &["name_unmatched", "table_withheld"]);
    walpost.wait_complaint(&[LOSS]);
    walpost.stop();
    for table in ["old", "other", "item_b"] {
        assert!(tail(&scene, table).complete().is_empty(), "{table}");
    }
    let checked = run_files(&["check"], &scene.worker(), &[&connector]);
    checked.expect(0).warns(&[LOSS]);
}
