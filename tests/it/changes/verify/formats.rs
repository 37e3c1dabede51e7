//! Each kind of drift is found and repaired, in each format of the records.

use serde_json::json;

use super::{Site, counts, table};
use crate::changes::{json, tail};
use crate::support::registry::Registry;
use crate::support::{Connector, consumer};

const UNWRAP: &str = "io.debezium.transforms.ExtractNewRecordState";

/// `flags` has no placeholder.
const ITEMS: &str = "
    create table items (id bigint primary key, name text default 'none', total numeric(8, 2), born date,
        seen timestamptz default now(), body text, flags bool[], secret text);
    alter table items alter body set storage external, alter flags set storage external;
    create function fill(first int, last int) returns void language sql as $$
        insert into items select n, nullif('n' || n, 'n2'), n / 3.0, '0001-01-01', now(), repeat(md5(n::text), 99),
            array_fill(true, array[3000]), 'a' from generate_series(first, last) n $$;
    select fill(1, 10)";

pub(super) fn unwrapped(connector: Connector, deletes: &str) -> Connector {
    (connector.set("transforms", "unwrap"))
        .set("transforms.unwrap.type", UNWRAP)
        .set("transforms.unwrap.delete.tombstone.handling.mode", deletes)
}

fn finds_and_repairs_drift(configure: impl FnOnce(Connector) -> Connector) {
    let mut site = Site::new("drift", ITEMS, |it| {
        configure(
            crate::changes::with_placeholder(it)
                .set("column.exclude.list", "public.items.secret")
                .set("column.rule.mismatch.accept.list", "public.items.later"),
        )
    })
    .allowing_codes(&[
        "name_unmatched",
        "rows_changed_without_events",
        "toast_value_omitted",
        "value_replaced",
    ]);
    site.deliver(
        "select fill(11, 12); update items set total = 0 where id in (1, 3); delete from items where id = 10;
         alter table items add later text",
    );
    // The two updates have null for `flags`.
    let result = site.result(&[], "partly_verified");
    assert_eq!(counts(&result), "9 equal, 2 incomplete");
    assert_eq!(
        table(&result, "items")["incomplete_columns"],
        json!({ "flags": 2 })
    );

    site.hide(
        "delete from items where id = 1; update items set total = 7, seen = 'infinity' where id = 2;
         update items set body = body || 'x', flags = flags || false where id = 3;
         update items set secret = 'b' where id = 4; select fill(10, 10), fill(13, 13)",
    );
    site.deliver("update items set total = 1 where id = 3; update items set id = 14 where id = 5");
    let result = site.result(&[], "different");
    assert_eq!(
        counts(&result),
        "7 equal, 2 missing, 2 stale, 1 orphaned, 1 incomplete"
    );
    let items = table(&result, "items");
    assert_eq!(
        items["stale_columns"],
        json!({ "body": 1, "flags": 1, "seen": 1, "total": 1 })
    );
    assert_eq!(
        items["incomplete_columns"],
        json!({ "body": 1, "flags": 1 })
    );
    assert!(
        items["incomplete_keys"][0].as_str().unwrap().contains("14"),
        "{items}"
    );

    let repair = site.result(&["--repair"], "repaired")["repair"].take();
    assert_eq!(
        (&repair["rows"], &repair["deletes"]),
        (&json!(5), &json!(1))
    );
    assert_eq!(counts(&repair["remaining"]), "12 equal");

    // The records have null for it, or lack it.
    site.scene
        .sql("alter table items alter later set default 'unset'");
    assert_eq!(counts(&site.result(&[], "verified")), "12 equal");
}

#[test]
fn envelopes_with_schemas() {
    finds_and_repairs_drift(|it| it.converters("schemas.enable", "true"));
}

#[test]
fn unwrapped_rows_with_renamed_metadata_and_a_text_key() {
    finds_and_repairs_drift(|it| {
        unwrapped(it, "rewrite")
            .set("transforms", "unwrap,rename")
            .set(
                "transforms.unwrap.add.fields",
                "op,table,lsn,source.ts_ms,version",
            )
            .set(
                "transforms.rename.type",
                "org.apache.kafka.connect.transforms.ReplaceField$Value",
            )
            .set(
                "transforms.rename.renames",
                "__deleted:is_gone,__lsn:position,name:title",
            )
            .set(
                "key.converter",
                "org.apache.kafka.connect.storage.StringConverter",
            )
            .without("key.converter.schemas.enable")
    });
}

#[test]
fn avro() {
    let port = Registry::shared().port;
    let plain = |it: Connector| {
        it.without("key.converter.schemas.enable")
            .without("value.converter.schemas.enable")
    };
    finds_and_repairs_drift(|it| plain(it).confluent_avro(port));
    finds_and_repairs_drift(|it| unwrapped(plain(it), "tombstone").apicurio_avro(port));
}

#[test]
fn changes_without_events_are_found_and_each_kind_of_key_is_deleted_with_its_bytes() {
    let create = r#"
        create table "Keyed (x)" (t text, u uuid, n numeric(6, 2), d date, at timestamp, zoned timestamptz, b bytea,
            yes bool, clock time, primary key (clock, yes, b, zoned, at, d, n, u, t));
        insert into "Keyed (x)" values ('é "a''', gen_random_uuid(), -1.5, '1969-02-03', now(), now(), '\xfbff',
            true, '01:02:03.4');
        create table parts (id int primary key) partition by list (id);
        create table parts_1 partition of parts for values in (1);
        create table parts_2 partition of parts for values in (2);
        insert into parts values (1), (2); insert into orders values (1), (2)"#;
    let mut site = Site::new("kinds", create, |it| {
        it.set("publish.via.partition.root", "true")
    })
    .allowing_codes(&["rows_changed_without_events", "table_partition_unknown"]);
    site.deliver(
        r#"truncate "Keyed (x)"; drop table parts_1; alter table orders add rank int default 5"#,
    );
    let said = site.verify(&["--repair"]).expect(0);
    said.says(&[
        "public.orders: stale columns: rank (2)",
        "public.parts: orphaned: {\"id\":1}",
        "published 2 rows and 2 deletes",
        "verdict: verified: 4 keys were repaired",
    ]);
    let records = site
        .scene
        .follow(&[&site.topic("Keyed__x_")])
        .exactly(3)
        .to_vec();
    assert_eq!(
        (&records[2].key, records[2].partition),
        (&records[0].key, records[0].partition)
    );
    assert_eq!(records[2].value, None);
}

#[test]
fn records_of_debezium_1_equal_their_rows() {
    let create = "alter table orders add seen timestamptz; insert into orders values (1, '1.0', '2020-01-02 03:04:05.6Z')";
    let mut site = Site::new("older", create, |it| it);
    let mut value = json(&tail(&site.scene, "orders").exactly(1)[0].value);
    value["source"]["version"] = "1.9.7.Final".into();
    value["after"] =
        json!({ "seen": "2020-01-02T03:04:05.6Z", "id": 1, "note": "1.0", "generated": 2 });
    let (bootstrap, topic) = (site.scene.kafka.bootstrap(), site.topic("orders"));
    consumer::write(&bootstrap, &topic, r#"{"id":1}"#, &*value.to_string());
    assert_eq!(counts(&site.result(&[], "verified")), "1 equal");

    value["after"]["note"] = "1.00".into();
    consumer::write(&bootstrap, &topic, r#"{"id":1}"#, &*value.to_string());
    assert_eq!(counts(&site.result(&[], "different")), "1 stale");
}
