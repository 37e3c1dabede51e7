//! The set-up of an outbox, the record that its page shows, and a second service in the same process.

use std::fs;

use serde_json::Value;

use super::steps::Procedure;
use crate::manual::samples::sample;
use crate::support::command::run;
use crate::support::outbox::Outbox;
use crate::support::{Kafka, Postgres, Record, Scene, Tail, consumer, wait};

const PAGE: &str = "docs/outbox.md";
const ORDERS: &str = "create table orders (id text, status text)";

/// Follows the recipe beside the running connector: with the file that `init` has written in `earlier`, and with
/// that file routed as a Debezium file with another alias, and as a polled table's file.
fn publish_history(earlier: &Procedure, shop: &mut Outbox) {
    let name = shop.scene.name.clone();
    // The running connector sends these to a topic of their own.
    shop.scene.sql(&format!(
        "alter table outbox add sent_at timestamptz default now();
         insert into outbox (aggregatetype, aggregateid, type, payload, created_at)
         select '{name}.old', 'k', 'T', to_jsonb(days), now() - days * interval '1 day'
         from unnest('{{6, 4, 2}}'::int[]) days"
    ));
    let of_init = fs::read_to_string(earlier.file("shop.json", shop)).unwrap();
    let file = serde_json::from_str(&of_init).unwrap();
    follow_recipe(earlier, shop, file, &format!("outbox.event.{name}"), ".old");

    let renamed = of_init.replace(r#""transforms.outbox."#, r#""transforms.router."#);
    let mut debezium: Value = serde_json::from_str(&renamed).unwrap();
    let config = &mut debezium["config"];
    config["connector.class"] = "io.debezium.connector.postgresql.PostgresConnector".into();
    config["topic.prefix"] = name.clone().into();
    for converter in ["key.converter", "value.converter"] {
        config[converter] = "org.apache.kafka.connect.storage.StringConverter".into();
    }
    config["transforms"] = "router".into();
    config["transforms.router.route.topic.replacement"] = "events.${routedByValue}".into();
    follow_recipe(earlier, shop, debezium, &format!("events.{name}"), ".old");

    let mut polled: Value = serde_json::from_str(&of_init).unwrap();
    let topic = format!("{name}.orders");
    let config = &mut polled["config"];
    config["transforms.outbox.route.by.field"] = "".into();
    config["transforms.outbox.route.topic.replacement"] = topic.clone().into();
    config["snapshot.select.statement.overrides"] = "public.outbox".into();
    config["snapshot.select.statement.overrides.public.outbox"] =
        "SELECT * FROM public.outbox WHERE sent_at IS NULL".into();
    config["mark.unsent.condition"] = "sent_at IS NULL".into();
    config["mark.sent.statement"] =
        "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)".into();
    follow_recipe(earlier, shop, polled, &topic, "");
}

/// The topics of `file` begin with `topic`, and that of the old rows continues with `suffix`.
fn follow_recipe(
    earlier: &Procedure,
    shop: &mut Outbox,
    mut file: Value,
    topic: &str,
    suffix: &str,
) {
    let mut page = Procedure::open(PAGE, "Fill a new consumer or topic").in_a_terminal();
    page.share_directory(earlier);
    page.replace("outbox.event.order", format!("{topic}…"));
    let edits = sample(PAGE, "json").replace("shop", &shop.scene.name);
    let mut edits: Value = serde_json::from_str(&edits).unwrap();
    file["name"] = edits["name"].take();
    let config = file["config"].as_object_mut().unwrap();
    let transforms = format!("{},history", config["transforms"].as_str().unwrap());
    config.append(edits["config"].as_object_mut().unwrap());
    config["transforms"] = transforms.into();
    config.retain(|property, _| !property.starts_with("mark.") && !property.starts_with("errors."));
    let path = page.file("history.json", shop);
    fs::write(&path, file.to_string()).unwrap();
    page.run(2, shop);
    page.run(3, shop);

    let topic = format!("history.{topic}{suffix}");
    let mut records = consumer::read(&shop.scene.kafka.bootstrap(), &[&topic]);
    records.retain(|record| record.key_text() == "k");
    let days: Vec<_> = records.iter().map(Record::value_text).collect();
    assert_eq!(days, ["4", "2"], "{topic}");
    let slots = "select count(*) from pg_replication_slots";
    wait::until("only the live slot is left", wait::SOON, || {
        shop.scene.number(slots) == Some(1)
    });
    run(&["offsets", "reset", path.to_str().unwrap()]).expect(0);
}

#[test]
fn a_row_becomes_the_record_of_the_page_also_for_a_second_service() {
    // `init` creates roles, which would stay on a shared server.
    let scene = Scene::bare(
        "services",
        Postgres::private(&[("track_commit_timestamp", "on")]),
        Kafka::shared(),
    );
    let mut shop = Outbox::with(scene.connector(), scene);
    let (name, bootstrap) = (shop.scene.name.clone(), shop.scene.kafka.bootstrap());
    let billing = format!("{name}_billing");
    let open = |heading| {
        let mut page = Procedure::open(PAGE, heading).in_a_terminal();
        page.replace("kafka:9092", &bootstrap);
        page.replace("billing", &billing);
        page
    };
    let transaction = sample(PAGE, "sql").replace("'order'", &format!("'{name}'"));

    let mut first = open("Create the table");
    first.run(1, &shop);
    let mut walpost = first.start_with_own_file(3, &shop);
    shop.scene.sql(ORDERS);
    shop.scene.sql(&transaction);
    let mut tail = Tail::new(&bootstrap, &[&format!("outbox.event.{name}")]);
    let record = &tail.at_least(1)[0];
    assert_eq!(record.headers.len(), 2);
    let published = format!(
        "topic    outbox.event.order\nkey      {}\nheaders  id={}, eventType={}\nvalue    {}\n",
        record.key_text(),
        record.header("id").unwrap(),
        record.header("eventType").unwrap(),
        record.value_text()
    );
    assert_eq!(published, sample(PAGE, "text"));

    publish_history(&first, &mut shop);

    shop.scene.postgres.create_database(&billing);
    let mut second = open("A second service");
    second.share_directory(&first);
    second.run(1, &shop);
    walpost.stop();
    let mut walpost = second.start_with_own_file(2, &shop);

    // Both services write the same aggregate type, so they share its topic.
    let mut client = shop.scene.postgres.connect(&billing);
    client.batch_execute(ORDERS).unwrap();
    client
        .batch_execute(&transaction.replace("1042", "billed"))
        .unwrap();
    shop.scene
        .sql(&transaction.replace("1042", "paid").replace("7a00", "7a01"));
    let mut keys: Vec<_> = tail.at_least(3).iter().map(Record::key_text).collect();
    keys.sort_unstable();
    assert_eq!(keys, ["1042", "billed", "paid"]);
    let slots = format!(
        "select count(*) from pg_replication_slots where slot_name in ('{name}_outbox', '{billing}_outbox')"
    );
    assert_eq!(shop.scene.number(&slots), Some(2));
    walpost.stop();
}
