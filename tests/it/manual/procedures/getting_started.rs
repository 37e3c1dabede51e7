//! `docs/getting-started.md`, from an empty database.

use std::fs;

use super::expect_recovery;
use super::steps::Procedure;
use crate::manual::samples::sample;
use crate::support::outbox::Outbox;
use crate::support::{Kafka, Postgres, Record, Scene, Tail, kafka, wait};

const PAGE: &str = "docs/getting-started.md";

/// What Kafka's script of that name runs, without its messages on stderr.
fn console_consumer() -> String {
    let java = kafka::java();
    let words = std::iter::once(java.get_program()).chain(java.get_args());
    let quoted: Vec<_> = words.map(|word| format!("'{}'", word.display())).collect();
    let class = "org.apache.kafka.tools.consumer.ConsoleConsumer";
    format!(
        "{} {class} --timeout-ms 60000 2>/dev/null",
        quoted.join(" ")
    )
}

#[test]
#[ignore = "extended: needs the tools that the manual names"]
fn from_init_to_an_event_a_poison_event_and_a_recovery() {
    // `check` reports on the default topics, which other tests create on the shared broker.
    let cluster = Kafka::start(&kafka::Options::default());
    let scene = Scene::bare("tutorial", Postgres::private(&[]), cluster);
    let mut outbox = Outbox {
        worker: scene.worker(),
        connector: scene.connector(),
        scene,
    };
    let (name, bootstrap) = (outbox.scene.name.clone(), outbox.scene.kafka.bootstrap());
    let topic = format!("outbox.event.{name}");
    let open = |heading| {
        let mut page = Procedure::open(PAGE, heading).in_a_terminal();
        page.replace("kafka:9092", &bootstrap);
        page.replace("'order'", format!("'{name}'"));
        page.replace("outbox.event.order", &topic);
        page.replace("kafka-console-consumer.sh", console_consumer());
        page
    };

    let mut publish = open("Publish an event");
    publish.run(1, &outbox);
    publish.run(2, &outbox);
    let mut walpost = publish.start_with_own_file(3, &outbox);
    publish.run(4, &outbox);
    publish.run(5, &outbox);
    publish.replace("' status", format!("' status 127.0.0.1:{}", walpost.port()));
    publish.run(6, &outbox);

    let mut poison = open("Handle a poison event");
    poison.share_directory(&publish);
    poison.run(1, &outbox);
    walpost.expect_exit(4, &["larger than the topic's limit"]);
    poison.run_with_exit_code(2, &outbox, 4);
    let file = poison.file("shop.json", &outbox);
    let added = sample(PAGE, "json").replace("shop", &name);
    let text = fs::read_to_string(&file).unwrap();
    let config = "\"config\": {";
    fs::write(&file, text.replace(config, &format!("{config}{added}"))).unwrap();
    let mut walpost = poison.start_with_own_file(3, &outbox);
    walpost.allow("goes to the dead-letter topic");
    poison.run(4, &outbox);
    poison.run(5, &outbox);

    let mut recover = open("Stop and recover");
    recover.share_directory(&publish);
    walpost.stop();
    wait_until_the_slot_is_free(&mut outbox.scene);
    for step in 1..=3 {
        recover.run(step, &outbox);
    }
    let mut walpost = recover.start_with_own_file(4, &outbox);
    walpost.allow("recovered");
    expect_recovery(&mut walpost, "slot_missing");
    recover.run(5, &outbox);
    let mut tail = Tail::new(&bootstrap, &[&topic]);
    let values: Vec<_> = tail.at_least(2).iter().map(Record::value_text).collect();
    assert_eq!(values, [r#"{"state": "paid"}"#, r#"{"state": "shipped"}"#]);

    walpost.stop();
    wait_until_the_slot_is_free(&mut outbox.scene);
    open("Clean up").run(1, &outbox);
    let slots = "select count(*) from pg_replication_slots";
    assert_eq!(outbox.scene.number(slots), Some(0));
}

fn wait_until_the_slot_is_free(scene: &mut Scene) {
    wait::until("the walsender has exited", wait::SOON, || {
        scene.number("select count(*) from pg_replication_slots where active") == Some(0)
    });
}
