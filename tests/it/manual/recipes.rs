//! The recipes that shape records and that copy a table, with the samples of their pages.

use serde_json::{Value, json};

use crate::changes;
use crate::sink::sink;
use crate::support::manual::{code_blocks, indented_block, snippet};
use crate::support::scene::file;
use crate::support::{Kafka, Postgres, Scene, Walpost, consumer, wait};

#[test]
fn the_router_changes_the_topic_and_adds_headers() {
    let mut scene = Scene::new("routing");
    scene.sql("alter table outbox add tenant text default 'acme'");
    let properties =
        indented_block("docs/routing.md", "transforms=").replace("sales", &scene.topic("sales"));
    let mut walpost = Walpost::start(
        &scene.worker(),
        &[&scene.connector().set_lines(&properties)],
    );
    walpost.wait_streaming();
    scene
        .sql("insert into outbox (aggregatetype, aggregateid, payload) values ('order', 'k', '1')");
    let mut tail = scene.tail("sales.order");
    let record = &tail.at_least(1)[0];
    assert_eq!(record.header("eventType"), Some("T"));
    assert_eq!(record.header("tenant"), Some("acme"));
    walpost.stop();
}

#[test]
fn an_outbox_event_gets_cloudevents_headers() {
    const ID: &str = "0192f0c1-5a3b-7e10-9d2f-3f1f6f1c7a01";
    let [add_column, properties] = code_blocks::<2>("docs/routing.md", "CloudEvents headers");
    let mut scene = Scene::bare("cloudevents", Postgres::shared(), Kafka::shared());
    scene.sql(&file("outbox.sql"));
    scene.sql(&add_column);
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let connector = scene.connector().set_lines(&properties);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    scene.sql(&format!(
        "INSERT INTO outbox (id, aggregatetype, aggregateid, type, payload, created_at)
         VALUES ('{ID}', 'order', '4711', 'OrderPaid', jsonb_build_object('n', 1),
                 '2026-01-02 03:04:05.678901+02')"
    ));

    let mut tail = scene.tail("order");
    let record = &tail.at_least(1)[0];
    assert_eq!(record.value_text(), r#"{"n": 1}"#);
    for (name, value) in [
        ("id", ID),
        ("ce_id", ID),
        ("ce_specversion", "1.0"),
        ("ce_source", "/shop"),
        ("ce_type", "OrderPaid"),
        ("ce_time", "2026-01-02T01:04:05.678901Z"),
        ("content-type", "application/json"),
    ] {
        assert_eq!(record.header(name), Some(value), "{name}");
    }
    walpost.stop();
}

#[test]
fn computed_columns_give_an_event_its_key_and_its_envelope() {
    let [properties] = code_blocks::<1>("docs/outbox-reference.md", "Computed columns");
    let mut scene = Scene::new("envelope");
    scene.sql("alter table outbox add headers jsonb");
    let connector = scene.connector().set_lines(&properties);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    scene.sql(
        r#"insert into outbox (aggregatetype, aggregateid, headers, payload)
           values ('order', 'unused', '{"PARTITION_ID": "4711"}', '{"n": 1}')"#,
    );

    let mut tail = scene.tail("order");
    let record = &tail.exactly(1)[0];
    assert_eq!(record.key_text(), "4711");
    let id = record.header("id").unwrap();
    let envelope = json!({ "eventId": id, "eventVersion": 2, "data": { "n": 1 } });
    assert_eq!(record.json(), envelope);
    walpost.stop();
}

#[test]
fn a_change_event_is_unwrapped_to_its_row() {
    const PAGE: &str = "docs/change-events.md";
    let [properties] = code_blocks::<1>(PAGE, "Transforms");
    let mut scene = changes::scene("unwrapped");
    let connector = changes::connector(&scene).set_lines(&properties);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    scene.sql("insert into orders values (1, 'new'); delete from orders");

    let mut tail = changes::tail(&scene, "orders");
    let records = tail.exactly(2);
    let inserted = records[0].json();
    assert!(inserted["__changed"].is_i64(), "{inserted}");
    let mut shown: Value = serde_json::from_str(&snippet(PAGE, r#"{"id":1,"note""#)).unwrap();
    shown["__changed"] = inserted["__changed"].clone();
    assert_eq!(inserted, shown);
    assert_eq!(records[1].json()["__deleted"], "true");
    walpost.stop();
}

pub(super) fn wait_for_equal_copy(scene: &mut Scene, after: &str) {
    const DIFFERENCES: &str = "SELECT count(*) FROM (
        (TABLE customers EXCEPT TABLE customers_copy)
        UNION ALL (TABLE customers_copy EXCEPT TABLE customers)) differences";
    let what = format!("the copy equals its table after {after}");
    wait::until(&what, wait::SOON, || scene.number(DIFFERENCES) == Some(0));
}

#[test]
fn a_sink_copies_a_table_from_change_events() {
    let [set_identity, create_copy, functions, statement] =
        code_blocks::<4>("docs/sink-reference.md", "Copy a table from change events");
    let mut scene = Scene::bare("copy", Postgres::shared(), Kafka::shared());
    // Without compression, Ann's email address is a TOAST value.
    scene.sql(
        "CREATE TABLE customers (id int PRIMARY KEY, name text, email text);
         ALTER TABLE customers ALTER email SET STORAGE EXTERNAL;
         INSERT INTO customers VALUES (1, 'Ann', repeat('x', 5000)), (2, 'Bob', NULL)",
    );
    scene.sql(&file("inbox.sql"));
    scene.sql(&create_copy);
    scene.sql(&functions);
    let topic = changes::topic(&scene, "customers");
    scene.kafka.create_topic(&topic, 1, &[]);
    let source = changes::connector(&scene).set("table.include.list", "public.customers");
    let copy = sink(&scene, &statement).set("topics", &topic);
    let mut walpost = Walpost::start(&scene.worker(), &[&source, &copy]);
    walpost.wait_ready();
    wait_for_equal_copy(&mut scene, "the snapshot");

    for change in [
        "INSERT INTO customers VALUES (3, 'Cy', 'cy@example.com')",
        "UPDATE customers SET name = 'Anne' WHERE id = 1",
        "DELETE FROM customers WHERE id = 2",
        // The statement has kept the address so far, but a key change needs it in the event.
        &set_identity,
        "UPDATE customers SET id = 4 WHERE id = 1",
    ] {
        scene.sql(change);
        wait_for_equal_copy(&mut scene, change);
    }

    // A source that has crashed repeats the changes after its offset.
    let mut tail = changes::tail(&scene, "customers");
    let records = tail.at_least(9);
    assert_eq!(changes::summary(records), "r1 r2 c3 u1 d2 -2 d1 -1 c4");
    for record in &records[2..] {
        let value = record.value.is_some().then(|| record.value_text());
        consumer::write(&scene.kafka.bootstrap(), &topic, record.key_text(), value);
    }
    // The topic has one partition, so this row is applied after the duplicates.
    scene.sql("INSERT INTO customers VALUES (5, 'Di', NULL)");
    wait_for_equal_copy(&mut scene, "the duplicates");
    walpost.stop();
}
