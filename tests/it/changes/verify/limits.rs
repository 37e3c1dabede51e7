//! What cannot be compared or repaired is named, and never counts as verified.

use super::coverage::start;
use super::marks::marks;
use super::{Site, counts, every_table, table};
use crate::changes::{json, scene, tail};
use crate::support::command::{run_files, run_with};
use crate::support::connector::write_files;
use crate::support::{Connector, Kafka, Postgres, Scene, consumer};

const KAFKA: &str = "org.apache.kafka.connect.transforms";
const UNWRAP: &str = "io.debezium.transforms.ExtractNewRecordState";

#[test]
fn a_table_that_cannot_be_compared_is_refused_by_name() {
    let create = "create table keyless (n int); alter table keyless replica identity full;
                  create table hidden (id int primary key, ssn text); insert into orders values (1)";
    let mut site = Site::new("refusals", create, |it| {
        it.set("column.exclude.list", "public.hidden.ssn")
            .set("column.rule.mismatch.strategy", "warn")
    })
    .allowing_codes(&[
        "name_unmatched",
        "rows_changed_without_events",
        "table_not_published",
        "table_withheld",
    ]);
    site.scene.sql("alter table hidden rename ssn to number");
    site.verify(&[]).expect(0).says(&[
        "public.keyless: not compared: the table has no primary key",
        "public.hidden: not compared: a mask or filter no longer applies to it",
        "1 of 3",
        "verdict: partly verified",
    ]);
    site.verify(&["--table", "public.none"])
        .expect(2)
        .says(&["no selected table matches public.none"]);
    site.verify(&["--table", "("])
        .expect(2)
        .says(&["--table", "regular expression"]);

    let with = |kind: &str, options: &[(&str, &str)]| {
        let connector = site
            .connector
            .clone()
            .set("transforms", "t")
            .set("transforms.t.type", kind);
        (options.iter()).fold(connector, |it, (name, value)| {
            it.set(&format!("transforms.t.{name}"), value)
        })
    };
    let set = |name: &str, value: &str| site.connector.clone().set(name, value);
    let overrides = "snapshot.select.statement.overrides";
    let cases: [(Connector, &str); 10] = [
        (
            set("message.key.columns", "public.orders:note"),
            "message.key.columns",
        ),
        (
            set("skipped.operations", "u"),
            "its updates are not published",
        ),
        (
            set(
                "value.converter",
                "org.apache.kafka.connect.storage.StringConverter",
            ),
            "neither JsonConverter",
        ),
        (
            set(
                "key.converter",
                "io.debezium.converters.BinaryDataConverter",
            ),
            "BinaryDataConverter",
        ),
        (
            set(overrides, "public.orders").set(
                &format!("{overrides}.public.orders"),
                "select * from orders",
            ),
            overrides,
        ),
        (
            with(&format!("{KAFKA}.Flatten$Value"), &[]),
            "flattens the envelope",
        ),
        (
            with(&format!("{KAFKA}.TimestampRouter"), &[]),
            "by their content or time",
        ),
        (
            with(&format!("{KAFKA}.ExtractField$Value"), &[("field", "op")]),
            "leaves no row",
        ),
        (
            with(
                &format!("{KAFKA}.ReplaceField$Value"),
                &[("exclude", "after")],
            ),
            "do not show",
        ),
        (
            with(UNWRAP, &[("drop.fields.header.name", "Unchanged")]),
            "drops fields",
        ),
    ];
    for (connector, cause) in cases {
        run_files(
            &["verify", "--table", "public.orders"],
            &site.worker,
            &[&connector],
        )
        .expect(2)
        .says(&["no table can be compared: public.orders: ", cause]);
    }

    let files = write_files(&site.worker, &[&site.connector]);
    run_with(
        &["verify", &files[0], &files[1], &files[2]],
        &[("TMPDIR", "/nonexistent")],
    )
    .expect(2)
    .says(&["scratch file in /nonexistent", "set TMPDIR"]);
    run_files(&["verify", "--repair"], &site.worker, &[&site.connector])
        .expect(2)
        .says(&["--url"]);
    run_files(
        &["verify", "--table", "public.outbox"],
        &site.worker,
        &[&site.scene.connector()],
    )
    .expect(2)
    .says(&["change.events=true"]);

    // Otherwise the connector would add the table again.
    site.connector = site
        .connector
        .set("publication.autocreate.mode", "disabled");
    site.restart();
    let alter = format!("alter publication {}", site.scene.name);
    site.scene.sql(&format!(
        "{alter} drop table keyless; {alter} set (publish = 'insert, update')"
    ));
    let said = site
        .verify(&[])
        .expect(2)
        .says(&["public.orders: the publication does not have all of"]);
    assert!(!said.text().contains("keyless"), "{said:?}");
    site.connector = site.connector.set("table.include.list", "public.*");
    site.verify(&[])
        .expect(2)
        .says(&["public.keyless: it is not in the publication"]);
}

#[test]
fn without_its_start_or_a_snapshot_a_topic_is_only_partly_verified() {
    let create = "create table late (id int primary key); insert into late values (1);
                  insert into orders values (1), (2), (3)";
    let mut site = Site::new("expired", create, |it| {
        it.set("snapshot.include.collection.list", "public.orders")
    })
    .allowing_codes(&["rows_changed_without_events"]);
    site.scene.kafka.delete_records(&site.topic("orders"), 0, 1);
    site.hide("delete from orders where id = 3");
    let result = site.result(&["--repair"], "partly_verified");
    assert_eq!(
        counts(table(&result, "orders")),
        "1 equal, 1 orphaned, 1 expired"
    );
    assert_eq!(counts(table(&result, "late")), "1 expired");
    assert_eq!(counts(&result["repair"]["remaining"]), "2 equal, 1 expired");
    let limits = result["limits"].to_string();
    assert!(
        limits.contains("lost its start") && limits.contains("snapshot.include.collection.list"),
        "{limits}"
    );
}

#[test]
fn a_delete_that_would_miss_its_record_is_refused() {
    let mut scene = scene("other_place");
    scene.sql(
        "create extension citext; create table folded (id citext primary key); create table tagged (id uuid primary key);
         insert into folded values ('a'); insert into orders select generate_series(1, 20)",
    );
    let (worker, connector) = (scene.worker(), every_table(&scene));
    scene
        .kafka
        .create_topic(&crate::changes::topic(&scene, "tagged"), 1, &[]);
    let mut site =
        Site::start(scene, worker, connector).allowing_codes(&["rows_changed_without_events"]);
    let mut value = json(&tail(&site.scene, "orders").exactly(20)[0].value);
    value["source"]["table"] = "tagged".into();
    for id in ["no uuid", "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"] {
        let key = format!(r#"{{"id":"{id}"}}"#);
        consumer::write(
            &site.scene.kafka.bootstrap(),
            &site.topic("tagged"),
            &key,
            &*value.to_string(),
        );
    }
    site.scene.kafka.grow_topic(&site.topic("orders"), 2);
    let confirmed = format!("{}:2", site.topic("orders"));
    site.connector = site.connector.set("partitioning.confirmed", &confirmed);
    site.restart();
    site.deliver("update orders set note = 'moved' where id <= 10");
    site.hide("delete from orders where id > 10; update folded set id = 'b'");

    let result = site.result(&["--repair"], "different");
    let orders = table(&result, "orders");
    let remaining = &result["repair"]["remaining"];
    let deletes = result["repair"]["deletes"].as_u64().unwrap();
    assert!(
        orders["unordered"].as_u64() > Some(0) && (1..10).contains(&deletes),
        "{result:#}"
    );
    assert_eq!(
        (
            remaining["orphaned"].as_u64(),
            remaining["missing"].as_u64()
        ),
        (Some(13 - deletes), Some(0))
    );
    let causes = result["repair"]["unrepaired"].to_string();
    for cause in [
        "another partition",
        "2 keys are refused: the connector would encode",
        "different texts",
    ] {
        assert!(causes.contains(cause), "{causes}");
    }
    let records = tail(&site.scene, "orders").complete().to_vec();
    assert!(
        records
            .iter()
            .all(|it| it.value.is_some() || it.partition == 0)
    );
}

#[test]
fn nothing_is_deleted_from_a_topic_with_another_connectors_records() {
    for (unwraps, headers) in [(false, "false"), (true, "true"), (true, "false")] {
        let sites = [1, 2].map(|id| {
            let mut scene = scene("shard");
            scene.sql(&format!("insert into orders values ({id}), ({id} + 10)"));
            scene
        });
        let shared = format!("shared.{}", sites[0].name);
        let [mut own, _other] = sites.map(|scene| {
            let mut connector = (every_table(&scene).set("transforms", "route"))
                .set("transforms.route.type", &format!("{KAFKA}.RegexRouter"))
                .set("extended.headers.enabled", headers)
                .set("transforms.route.regex", ".*")
                .set("transforms.route.replacement", &shared);
            if unwraps {
                connector = connector
                    .set("transforms", "route,unwrap")
                    .set("transforms.unwrap.type", UNWRAP);
            }
            let worker = scene.worker();
            Site::start(scene, worker, connector).allowing_codes(&["rows_changed_without_events"])
        });
        if unwraps && headers == "false" {
            let said = [
                "could be another connector's",
                "published 0 rows and 0 deletes",
                "--max-deletes 2",
            ];
            own.verify(&["--repair"]).expect(3).says(&said);
            // The risk is also named without a repair, and if the records have old keys.
            own.connector = own.connector.set("key.converter.schemas.enable", "true");
            own.verify(&[]).expect(3).says(&[
                "4 keys are refused: the table's key has changed",
                "could be another connector's",
                "extended.headers.enabled=true",
            ]);
            continue;
        }
        consumer::write(&own.scene.kafka.bootstrap(), &shared, "text", "no JSON");
        assert_eq!(
            counts(&own.result(&[], "partly_verified")),
            "2 equal, 3 foreign"
        );
        own.hide("delete from orders where id = 1");
        own.verify(&["--repair"])
            .expect(3)
            .says(&["another producer", "published 0 rows and 0 deletes"]);
    }
}

#[test]
fn a_repair_that_the_connector_cannot_publish_is_reported() {
    let mut site = Site::new("too_large", "", |it| it.set("flush.lsn.source", "false"))
        .allowing_codes(&[
            "config_warning",
            "incremental_snapshot_failed",
            "rows_changed_without_events",
        ]);
    site.hide("insert into orders values (1, repeat('x', 2000000))");
    // With compression in its file, the command finds that the row fits.
    site.connector = site
        .connector
        .set("producer.override.compression.type", "lz4");
    site.verify(&["--repair"])
        .expect(3)
        .says(&["a repair has not completed: failed"]);
}

#[test]
fn an_oversized_row_is_poison_unless_it_has_an_equal_record() {
    let mut scene = scene("oversized");
    // The large rows exceed the limits below only together with their schemas.
    scene
        .sql("insert into orders values (1, ''), (2, repeat('x', 19000)), (3, repeat('x', 19000))");
    let connector = every_table(&scene).converters("schemas.enable", "true");
    let mut site = start(scene, connector.clone());
    let topic = site.topic("orders");
    site.scene.kafka.delete_records(&topic, 0, 2);

    site.connector = connector
        .clone()
        .set("producer.override.max.request.size", "20000");
    site.verify(&[])
        .expect(3)
        .says(&["1 key is refused", "max.request.size (20000"]);

    site.connector = connector;
    site.scene
        .kafka
        .set_topic(&topic, &[("max.message.bytes", "20000")]);
    let result = site.result(&["--repair"], "different");
    assert_eq!(counts(&result), "1 equal, 1 poison, 1 expired");
    let causes = result["repair"]["unrepaired"].to_string();
    assert!(causes.contains("max.message.bytes (20000)"), "{causes}");
}

#[test]
fn rows_that_stay_in_another_topic_or_under_an_older_key_schema_are_not_verified() {
    let create = "create table parts (id int primary key) partition by list (id);
                  create table parts_1 partition of parts for values in (1);
                  create table parts_2 partition of parts for values in (2);
                  insert into parts values (1), (2); insert into orders values (1), (2)";
    let mut site = Site::new("left_over", create, |it| {
        it.converters("schemas.enable", "true")
    })
    .allowing_codes(&["key_changed", "rows_changed_without_events"]);
    site.result(&[], "verified");
    site.deliver("drop table parts_1; alter table orders alter id type bigint; delete from orders where id = 2");
    // Without the mark, old keys are compared by their decoded values.
    assert!(marks(&mut site).concat().contains("key_changed"));
    site.verify(&["--dismiss", "--table", "public.orders"])
        .expect(0);
    let result = site.result(&[], "partly_verified");
    assert_eq!(counts(&result), "2 equal, 1 unordered");
    let refusal = table(&result, "parts")["refused"].to_string();
    assert!(refusal.contains(&site.topic("parts_1")), "{refusal}");

    site.hide("delete from orders");
    let said = site
        .verify(&[])
        .expect(3)
        .says(&["1 key is refused", "#limits-of-a-repair"]);
    assert!(!said.stdout.contains("--repair"), "{said:?}");
}

#[test]
fn a_table_that_row_filters_split_needs_a_limit_for_its_deletes() {
    let mut scene = Scene::bare("split", Postgres::shared_at_least(15), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        r#"create table "Part" (id int primary key); create table part (id int primary key);
           insert into "Part" values (1), (2), (4); create publication odd for table "Part" where (id % 2 = 1);
           create publication {name} for table part, "Part" where (id % 2 = 0)"#
    ));
    let worker = scene.worker();
    let connector = every_table(&scene).set("publication.autocreate.mode", "disabled");
    let mut site =
        Site::start(scene, worker, connector).allowing_codes(&["rows_changed_without_events"]);
    site.hide(r#"update "Part" set id = 3 where id = 4"#);
    site.verify(&["--repair"])
        .expect(3)
        .says(&["could be another connector's", "--max-deletes 1"]);
    let result = site.result(&["--repair", "--max-deletes", "1"], "repaired");
    assert_eq!(counts(&result), "1 equal, 1 orphaned");
}
