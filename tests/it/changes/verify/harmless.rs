//! Neither a repair nor the advice of `verify` makes a key wrong that equalled its row.

use super::{Site, counts, every_table};
use crate::changes::{json, scene, tail};

#[track_caller]
fn assert_in_order(text: &str, parts: &[&str]) {
    let positions = Vec::from_iter(parts.iter().map(|part| text.find(part)));
    assert!(positions[0].is_some() && positions.is_sorted(), "{text}");
}

#[test]
fn a_null_is_not_replaced_with_a_later_default() {
    // Keys of `citext` cannot be named, so only a whole snapshot repairs them.
    let create = "create extension citext; create table people (id citext primary key, consent bool);
                  insert into people values ('a', null), ('b', false);
                  alter table orders add scores real[], add rank int; alter table orders alter scores set storage external;
                  insert into orders values (1, null, null), (2, null, array_fill(1.5::real, array[3000])), (3, null, null)";
    let mut site = Site::new("nulls", create, |it| {
        crate::changes::with_placeholder(it)
            .set("value.converter.replace.null.with.default", "true")
    })
    .allowing_codes(&[
        "rows_changed_without_events",
        "toast_value_omitted",
        "value_replaced",
    ]);
    site.deliver("update orders set rank = 1 where id = 2");
    site.scene.kafka.delete_records(&site.topic("orders"), 0, 1);
    site.scene.sql("alter table people alter consent set default true; alter table orders alter note set default 'x'");
    site.hide(
        "update people set consent = true where id = 'b'; update orders set rank = 1 where id = 3",
    );

    let said = site.verify(&["--repair"]).expect(3).says(&[
        "published 0 rows and 0 deletes",
        "public.people: 1 key is refused: a snapshot of the table would publish a column's default",
        "public.orders: 2 keys are refused: its row would be published with a column's default",
        "public.orders: a snapshot of the table would publish a column's default",
        "set value.converter.replace.null.with.default=false",
        "in 2 keys; in addition, 1 row has no record",
    ]);
    assert!(!said.stdout.contains("run:"), "{said:?}");

    site.connector = site
        .connector
        .set("value.converter.replace.null.with.default", "false");
    site.restart();
    let result = site.result(&["--repair"], "partly_verified");
    assert_eq!(counts(&result["repair"]["remaining"]), "5 equal");
    let records = tail(&site.scene, "people").complete().to_vec();
    for row in records.iter().map(|it| json(&it.value)["after"].clone()) {
        assert_eq!(row["consent"].is_null(), row["id"] == "a", "{row}");
    }
}

#[test]
fn a_default_that_was_published_for_null_is_repaired() {
    const OPTION: &str = "value.converter.replace.null.with.default";
    let create = "alter table orders alter note set default 'x'; insert into orders values (1, null), (2, 'x')";
    let mut site = Site::new("defaults", create, |it| it.set(OPTION, "true"));
    site.connector = site.connector.without(OPTION);
    site.restart();
    assert_eq!(counts(&site.result(&[], "different")), "1 equal, 1 stale");
    let result = site.result(&["--repair"], "repaired");
    assert_eq!(counts(&result["repair"]["remaining"]), "2 equal");
}

#[test]
fn only_a_mark_in_the_record_shows_its_owner() {
    let scenes = ["(1, 'own'), (3, 'own')", "(2, 'other'), (3, 'other')"].map(|rows| {
        let mut scene = scene("owner");
        scene.sql(&format!("insert into orders values {rows}"));
        scene
    });
    let shared = format!("shared.{}", scenes[0].name);
    let [mut own, _other] = scenes.map(|scene| {
        let connector = every_table(&scene)
            .converters("schemas.enable", "true")
            .set("transforms", "route,unwrap")
            .set(
                "transforms.route.type",
                "io.debezium.transforms.ByLogicalTableRouter",
            )
            .set("transforms.route.topic.regex", ".*orders")
            .set("transforms.route.topic.replacement", &shared)
            .set("transforms.route.key.enforce.uniqueness", "false")
            .set(
                "transforms.unwrap.type",
                "io.debezium.transforms.ExtractNewRecordState",
            );
        let worker = scene.worker();
        Site::start(scene, worker, connector).allowing_codes(&["rows_changed_without_events"])
    });
    let said = own.verify(&["--repair"]).expect(3);
    assert_in_order(
        &said.stdout,
        &[
            "published 0 rows and 0 deletes",
            "could be another connector's",
            "extended.headers.enabled=true",
            "--max-deletes 0",
            "--max-deletes 1",
        ],
    );

    // The property marks no existing record.
    own.connector = own.connector.set("extended.headers.enabled", "true");
    own.restart();
    own.deliver("insert into orders values (4)");
    own.hide("update orders set note = 'new' where id = 4");
    let result = own.result(&["--repair"], "different");
    let risk = result["shared_topic_risk"].to_string();
    assert!(risk.contains("older records lack the mark"), "{risk}");
    let repair = &result["repair"];
    assert_eq!(counts(&repair["remaining"]), "2 equal, 1 stale, 1 orphaned");
    assert_eq!(repair["withheld_rows"], 1);

    let result = own.result(&["--repair", "--max-deletes", "0"], "different");
    assert_eq!(
        counts(&result["repair"]["remaining"]),
        "3 equal, 1 orphaned"
    );
}

#[test]
fn a_repair_publishes_what_an_aged_topic_lacks() {
    let create = "alter table orders add amount numeric(4, 1) not null; insert into orders values (1, '', 1), (2, '', 2)";
    let mut site = Site::new("aged", create, |it| it.set("errors.tolerance", "all"))
        .allowing_codes(&["event_dropped", "rows_changed_without_events"]);
    site.scene.kafka.delete_records(&site.topic("orders"), 0, 1);
    site.deliver("insert into orders values (3, '', 'NaN')");
    assert_eq!(
        counts(&site.result(&[], "different")),
        "1 equal, 1 poison, 1 expired"
    );

    site.hide("update orders set amount = 3 where id = 3");
    let said = site.verify(&["--repair"]).expect(0).stdout;
    let verdict = "verdict: partly verified: no key differs";
    assert_in_order(
        &said,
        &["published 3 rows", "--keys FILE", "--dismiss", verdict],
    );
    assert_eq!(counts(&site.result(&[], "partly_verified")), "3 equal");
}
