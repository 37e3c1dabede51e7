//! After a routine change, each sink statement that the project gives writes the right row or fails.

use postgres::types::Type;
use serde_json::{Value, json};

use super::recipes::wait_for_equal_copy;
use super::samples::sample;
use super::{create_table, read};
use crate::changes;
use crate::sink::sink;
use crate::support::command::run;
use crate::support::connector::write_files;
use crate::support::manual::code_blocks;
use crate::support::scene::file;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost};

const GUIDE: &str = "docs/sink.md";
const REFERENCE: &str = "docs/sink-reference.md";
const COPY: &str = "Copy a table from change events";
const RENAME: &str = "Rename a copied column";
const PLACEHOLDER: &str = "__debezium_unavailable_value";

#[derive(Clone)]
struct Event {
    key: Option<&'static str>,
    kind: &'static str,
    version: Option<i64>,
    /// `None` is a tombstone.
    payload: Option<Value>,
}

impl Event {
    fn new(payload: Value) -> Self {
        Self {
            key: Some("1"),
            kind: "Changed",
            version: None,
            payload: Some(payload),
        }
    }

    fn tombstone(self) -> Self {
        Self {
            payload: None,
            ..self
        }
    }
}

/// Runs a statement with parameters, as a sink does, but without Kafka.
struct ReadModel {
    scene: Scene,
    statement: String,
    /// The query for the rows to compare.
    rows: &'static str,
}

impl ReadModel {
    fn new(setup: &str, statement: &str, rows: &'static str) -> Self {
        let mut scene = Scene::bare("statement", Postgres::shared(), Kafka::shared());
        scene.sql(setup);
        let statement = statement
            .replace(":key", "$1")
            .replace(":type", "$2")
            .replace(":version", "$3")
            .replace(":payload", "$4::jsonb")
            .replace(":headers", "'{}'::jsonb")
            .replace(":id", "'an id'");
        Self {
            scene,
            statement,
            rows,
        }
    }

    fn run(&mut self, event: &Event) -> Result<u64, postgres::Error> {
        let types = [Type::TEXT, Type::TEXT, Type::INT8, Type::TEXT];
        let payload = event.payload.as_ref().map(Value::to_string);
        let client = self.scene.client();
        let prepared = client.prepare_typed(&self.statement, &types).unwrap();
        client.execute(
            &prepared,
            &[&event.key, &event.kind, &event.version, &payload],
        )
    }

    #[track_caller]
    fn expect_rows(&mut self, event: &Event, expected: &str) {
        self.run(event).unwrap();
        let query = format!(
            "SELECT coalesce(string_agg(found::text, ' ' ORDER BY found::text), '') FROM ({}) found",
            self.rows
        );
        let row = self.scene.client().query_one(&query, &[]).unwrap();
        assert_eq!(row.get::<_, &str>(0), expected);
    }

    /// `name` is the column or the constraint that the sink's error would show.
    #[track_caller]
    fn expect_poison(&mut self, event: &Event, name: &str) {
        let error = self.run(event).unwrap_err();
        let error = error.as_db_error().unwrap();
        assert!(matches!(error.code().code(), "23502" | "P0001"), "{error}");
        assert_eq!(error.column().or(error.constraint()), Some(name), "{error}");
    }
}

fn statement_of(connector_file: &str) -> String {
    let connector: Value = serde_json::from_str(connector_file).unwrap();
    let statement = connector["config"]["apply.statement"].as_str();
    statement.unwrap().to_owned()
}

fn statement_of_init() -> String {
    let source = read("src/cli/commands/init/sample.rs");
    let (_, rest) = source.split_once("const APPLY: &str = \"").unwrap();
    rest.split_once("\";").unwrap().0.replace("\\\n", "")
}

#[test]
fn an_orders_state_is_never_erased_or_written_to_another_column() {
    let table = create_table(GUIDE, "order_view");
    let table_of_init = create_table("src/cli/commands/init/install.rs", "order_view");
    let [with_delete] = code_blocks::<1>(GUIDE, "Delete a row on a tombstone");
    for (table, statement, deletes) in [
        (&table, statement_of(&sample(GUIDE, "json")), false),
        (&table_of_init, statement_of_init(), false),
        (&table, with_delete, true),
    ] {
        let mut model = ReadModel::new(table, &statement, "SELECT id, state FROM order_view");
        let paid = Event::new(json!({"state": "paid"}));
        model.expect_rows(&paid, "(1,paid)");
        for payload in [json!({"status": "shipped"}), Value::Null] {
            model.expect_poison(&Event::new(payload), "state");
        }

        model.scene.sql(
            "ALTER TABLE order_view ADD note text, DROP state;
             ALTER TABLE order_view ADD state text NOT NULL DEFAULT 'unknown'",
        );
        model.expect_rows(&paid, "(1,paid)");
        if deletes {
            model.expect_rows(&paid.tombstone(), "");
        } else {
            model.expect_poison(&paid.tombstone(), "state");
        }
    }
}

#[test]
fn an_unknown_type_and_an_update_without_its_row_fail() {
    let [function, statement] = code_blocks::<2>(GUIDE, "Handle several event types");
    let setup = format!("{}; {function}", create_table(GUIDE, "order_view"));
    let mut model = ReadModel::new(&setup, &statement, "TABLE order_view");
    let event = |kind| Event {
        kind,
        ..Event::new(json!({}))
    };
    model.expect_poison(&event("OrderPaid"), "order_exists");
    model.expect_rows(&event("OrderPlaced"), "(1,placed)");
    model.expect_rows(&event("OrderViewed"), "(1,placed)");
    model.expect_rows(&event("OrderPaid"), "(1,paid)");
    model.expect_poison(&event("OrderCancelled"), "known_event_type");
}

#[test]
fn the_versioned_example_keeps_the_newest_status() {
    let mut model = ReadModel::new(
        &create_table(GUIDE, "read_model_loan"),
        &statement_of(&read("connector-configs/read-model.json")),
        "SELECT status, version FROM read_model_loan",
    );
    for (status, version, expected) in [
        ("A", Some(2), "(A,2)"),
        ("B", Some(2), "(B,2)"),
        ("C", None, "(C,2)"),
        ("outdated", Some(1), "(C,2)"),
        ("D", Some(3), "(D,3)"),
    ] {
        let event = Event {
            version,
            ..Event::new(json!({ "status": status }))
        };
        model.expect_rows(&event, expected);
    }
    model.expect_poison(&Event::new(json!({"state": "E"})), "status");
}

#[test]
fn the_other_examples_store_no_null() {
    let mut sum = ReadModel::new(
        &create_table(GUIDE, "loan_days"),
        &statement_of(&read("connector-configs/read-model-delta.json")),
        "TABLE loan_days",
    );
    sum.expect_rows(&Event::new(json!({"days": 3})), "(1,3)");
    sum.expect_poison(&Event::new(json!({"duration": 4})), "days");
    sum.expect_rows(&Event::new(json!({"days": 4})), "(1,7)");

    let mut avro = ReadModel::new(
        &create_table("docs/avro.md", "order_view"),
        &statement_of(&read("connector-configs/avro-read-model.json")),
        "TABLE order_view",
    );
    avro.expect_rows(&Event::new(json!({})), "(1,{})");
    avro.expect_poison(&Event::new(json!({})).tombstone(), "state");

    let mut demo = ReadModel::new(
        &create_table("tests/demo/reports.rs", "order_view"),
        &statement_of(&read("tests/demo/order-view.json")),
        "TABLE order_view",
    );
    demo.expect_rows(&Event::new(json!({"order": 1, "item": "A"})), "(1,A)");
    demo.expect_poison(&Event::new(json!({"order": 2, "article": "B"})), "item");

    let [insert] = code_blocks::<1>("docs/inbox.md", "Apply an event");
    let mut consumer = ReadModel::new(
        &create_table("docs/inbox.md", "payment"),
        &insert.replace(r#"'{"order_id": "4711", "amount": 10}'"#, ":payload::text"),
        "TABLE payment",
    );
    consumer.scene.sql(&file("inbox.sql"));
    consumer.expect_poison(&Event::new(json!({"order_id": 1, "total": 5})), "amount");
    consumer.expect_rows(&Event::new(json!({"order_id": 1, "amount": 5})), "(1,5)");
}

/// A record of the customer with the id 1.
fn record(value: Value) -> Event {
    Event {
        key: Some(r#"{"id":1}"#),
        ..Event::new(value)
    }
}

fn change(op: &str, name: &str, email: Option<&str>) -> Event {
    record(json!({"op": op, "after": {"id": 1, "name": name, "email": email}}))
}

/// The functions of the copy after the first step of a rename.
fn accepting_both_names(functions: &str) -> String {
    let [edited, _] = code_blocks::<2>(REFERENCE, RENAME);
    let line = functions.lines().find(|line| line.contains("new_email :="));
    functions.replace(line.unwrap(), &edited)
}

#[test]
fn the_copy_deletes_only_on_a_delete_and_invents_no_value() {
    let [_, table, functions, statement] = code_blocks::<4>(REFERENCE, COPY);
    let setup = format!("{table}; {functions}");
    let mut copy = ReadModel::new(&setup, &statement, "TABLE customers_copy");
    let delete = record(json!({"op": "d", "before": {"id": 1}, "after": null}));
    copy.expect_rows(&change("r", "Ann", Some("a")), "(1,Ann,a)");
    copy.expect_rows(&change("u", "Anne", Some(PLACEHOLDER)), "(1,Anne,a)");
    copy.expect_rows(&change("u", PLACEHOLDER, None), "(1,Anne,)");

    for unwrapped in [
        json!({"id": 1, "name": "Ann", "email": "a"}),
        json!({"id": 1, "name": "Ann", "email": "a", "op": "d"}),
        Value::Null,
    ] {
        copy.expect_poison(&record(unwrapped), "change_event");
    }
    let renamed = record(json!({"op": "r", "after": {"id": 1, "name": "Ann", "mail": "m"}}));
    copy.expect_poison(&renamed, "email");
    copy.scene.sql(&accepting_both_names(&functions));
    copy.expect_rows(&renamed, "(1,Ann,m)");
    copy.expect_rows(&change("u", "Ann", Some("a")), "(1,Ann,a)");

    let truncate = Event {
        key: None,
        ..record(json!({"op": "t", "before": null, "after": null}))
    };
    copy.expect_poison(&truncate, "id");
    for (key, name) in [
        (r#"{"customer_id":1}"#, "id"),
        (r#"{"id":1,"tenant":2}"#, "same_key"),
    ] {
        let with_other_key = Event {
            key: Some(key),
            ..delete.clone()
        };
        copy.expect_poison(&with_other_key, name);
    }

    copy.expect_rows(&delete, "");
    // A duplicate from before the delete, and the insert of a key change.
    copy.expect_rows(&change("u", "Anne", Some(PLACEHOLDER)), "");
    copy.expect_poison(&change("c", "Anne", Some(PLACEHOLDER)), "whole_row");
    copy.expect_rows(&change("c", "Ann", None), "(1,Ann,)");
    copy.expect_rows(&delete.tombstone(), "");
}

fn start_source(scene: &Scene, source: &Connector) -> Walpost {
    let mut walpost =
        Walpost::start(&scene.worker(), &[source]).allowing_codes(&["rows_changed_without_events"]);
    walpost.wait_streaming();
    walpost
}

#[test]
fn the_steps_lead_the_copy_past_a_renamed_column_and_unwrapped_records() {
    const EMAILS: &str = "SELECT count(email) FROM customers_copy";
    let [_, table, functions, statement] = code_blocks::<4>(REFERENCE, COPY);
    let [_, rename] = code_blocks::<2>(REFERENCE, RENAME);
    let mut scene = Scene::bare("copy", Postgres::shared(), Kafka::shared());
    scene.sql(
        "CREATE TABLE customers (id int PRIMARY KEY, name text, email text);
         INSERT INTO customers VALUES (1, 'Ann', 'a'), (2, 'Bob', 'b'), (3, 'Cy', 'c')",
    );
    for sql in [&file("inbox.sql"), &table, &functions] {
        scene.sql(sql);
    }
    let topic = changes::topic(&scene, "customers");
    scene.kafka.create_topic(&topic, 1, &[]);
    let worker = scene.worker();
    let source = changes::connector(&scene).set("table.include.list", "public.customers");
    let copy = sink(&scene, &statement).set("topics", &topic);
    start_source(&scene, &source).stop();

    scene.sql("UPDATE customers SET email = 'old name' WHERE id = 1");
    scene.sql(&rename);
    scene.sql("UPDATE customers SET mail = 'new name' WHERE id = 2");
    let mut publishing = start_source(&scene, &source);
    Walpost::start(&worker, &[&copy]).expect_exit(4, &["required_member", "for column", "email"]);
    assert_eq!(scene.number(EMAILS), Some(3));

    scene.sql(&accepting_both_names(&functions));
    let mut copying = Walpost::start(&worker, &[&copy]);
    let mut tail = changes::tail(&scene, "customers");
    assert_eq!(
        changes::summary(tail.at_least(8)),
        "r1 r2 r3 u1 u2 r1 r2 r3"
    );
    scene.sql("INSERT INTO customers VALUES (4, 'Di', 'd')");
    wait_for_equal_copy(&mut scene, "the automatic snapshot");
    publishing.stop();

    let unwrapping = source
        .clone()
        .set("transforms", "unwrap")
        .set("transforms.unwrap.type", "ExtractNewRecordState");
    let mut publishing = start_source(&scene, &unwrapping);
    scene.sql("UPDATE customers SET name = 'Anne' WHERE id = 1");
    scene.sql("DELETE FROM customers WHERE id = 2");
    let position = scene.position();
    scene.wait_confirmed(position);
    publishing.stop();
    copying.expect_exit(4, &["copy_customer", "change_event"]);
    assert_eq!(scene.number(EMAILS), Some(4));

    let mut publishing = start_source(&scene, &source);
    let files = write_files(&worker, &[&copy]);
    let latest = format!("{topic}=latest");
    let mut arguments = vec!["offsets", "set"];
    arguments.extend(files.iter().map(String::as_str));
    arguments.push(&latest);
    run(&arguments).expect(0);
    scene.sql("TRUNCATE customers_copy");
    let mut copying = Walpost::start(&worker, &[&copy]);
    let url = format!("http://127.0.0.1:{}", publishing.port());
    let table = "--table=public.customers";
    run(&["snapshot", &source.name, table, "--wait", "--url", &url]).expect(0);
    wait_for_equal_copy(&mut scene, "it is filled again");
    copying.stop();
    publishing.stop();
}
