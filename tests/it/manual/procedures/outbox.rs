//! The set-up of an outbox, the record that its page shows, and a second service in the same process.

use super::steps::Procedure;
use crate::manual::samples::sample;
use crate::support::outbox::Outbox;
use crate::support::{Kafka, Postgres, Record, Scene, Tail};

const PAGE: &str = "docs/outbox.md";
const ORDERS: &str = "create table orders (id text, status text)";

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
