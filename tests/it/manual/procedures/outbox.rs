//! The set-up of an outbox, the record that its page shows, and a second service in the same process.

use std::fs;

use serde_json::Value;

use super::steps::Procedure;
use crate::manual::samples::sample;
use crate::support::outbox::Outbox;
use crate::support::{Kafka, Postgres, Record, Scene, Tail, consumer, wait};

const PAGE: &str = "docs/outbox.md";
const ORDERS: &str = "create table orders (id text, status text)";

/// Follows the recipe beside the running connector, with a copy of the file that `init` has written in `earlier`.
fn publish_history(earlier: &Procedure, shop: &mut Outbox) {
    let name = shop.scene.name.clone();
    // The running connector sends these to a topic of their own.
    shop.scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, type, payload, created_at)
         select '{name}.old', 'k', 'T', to_jsonb(days), now() - days * interval '1 day'
         from unnest('{{6, 4, 2}}'::int[]) days"
    ));
    let mut page = Procedure::open(PAGE, "Fill a new consumer or topic").in_a_terminal();
    page.share_directory(earlier);
    let original = fs::read(page.file("shop.json", shop)).unwrap();
    let mut file: Value = serde_json::from_slice(&original).unwrap();
    let edits: Value = serde_json::from_str(&sample(PAGE, "json").replace("shop", &name)).unwrap();
    file["name"] = edits["name"].clone();
    for (property, value) in edits["config"].as_object().unwrap() {
        file["config"][property] = value.clone();
    }
    fs::write(page.file("history.json", shop), file.to_string()).unwrap();
    page.run(2, shop);

    let topic = format!("history.{name}.old");
    let records = consumer::read(&shop.scene.kafka.bootstrap(), &[&topic]);
    let days: Vec<_> = records.iter().map(Record::value_text).collect();
    assert_eq!(days, ["4", "2"]);
    let slots = "select count(*) from pg_replication_slots";
    wait::until("only the live slot is left", wait::SOON, || {
        shop.scene.number(slots) == Some(1)
    });
}

#[test]
fn a_row_becomes_the_record_of_the_page_also_for_a_second_service() {
    // `init` creates roles, which would stay on a shared server.
    let scene = Scene::bare(
        "services",
        Postgres::private(&[("track_commit_timestamp", "on")]),
        Kafka::shared(),
    );
    let mut shop = Outbox {
        worker: scene.worker(),
        connector: scene.connector(),
        scene,
    };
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
