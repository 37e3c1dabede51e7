//! The tutorials, from an empty database.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::expect_recovery;
use super::steps::Procedure;
use crate::manual::samples::sample;
use crate::support::outbox::Outbox;
use crate::support::{Kafka, Postgres, Record, Scene, Tail, kafka, wait};

const PAGE: &str = "docs/getting-started.md";
const SINK_PAGE: &str = "docs/sink.md";
const CHANGES_PAGE: &str = "docs/change-events.md";
const HIDE_PAGE: &str = "docs/hide-columns.md";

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
fn from_init_to_an_event_a_poison_event_a_recovery_and_a_sink() {
    // `check` reports on the default topics, which other tests create on the shared broker.
    let cluster = Kafka::start(&kafka::Options::default());
    let postgres = Postgres::private(&[("track_commit_timestamp", "on")]);
    let scene = Scene::bare("tutorial", postgres, cluster);
    let mut outbox = Outbox::with(scene.connector(), scene);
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
    publish.replace(
        "' status",
        format!("' status --url 127.0.0.1:{}", walpost.port()),
    );
    publish.run(6, &outbox);
    publish.run_block(&sample("docs/monitoring.md", "console"), &outbox);

    let mut poison = open("Handle a poison event");
    poison.share_directory(&publish);
    poison.run(1, &outbox);
    walpost.expect_exit(4, &["larger than the topic's limit"]);
    poison.run_with_exit_code(2, &outbox, 4);
    let file = poison.file("shop.json", &outbox);
    add_properties(&file, &sample(PAGE, "json").replace("shop", &name));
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

    build_a_read_model(&outbox, &publish);
}

/// The sink's tutorial, which continues with the files and the topic of `publish`.
fn build_a_read_model(outbox: &Outbox, publish: &Procedure) {
    let scene = &outbox.scene;
    let mut page = Procedure::open(SINK_PAGE, "Build a read model").in_a_terminal();
    page.share_directory(publish);
    page.run(1, outbox);
    let database = format!("127.0.0.1:{}/{}", scene.postgres.port(), scene.name);
    let secret = page.file("shop.secret", outbox);
    let view = sample(SINK_PAGE, "json")
        .replace("kafka:9092", &scene.kafka.bootstrap())
        .replace("event.order", &format!("event.{}", scene.name))
        .replace("localhost/shop", &database)
        .replace("shop.secret", secret.to_str().unwrap());
    fs::write(page.file("view.json", outbox), view).unwrap();
    let mut sink = page.start_with_own_file(3, outbox);
    page.run(4, outbox);
    page.run(5, outbox);
    sink.stop();
}

#[test]
fn from_init_to_change_events_without_a_column() {
    let scene = Scene::bare("tutorial", Postgres::private(&[]), Kafka::shared());
    let mut shop = Outbox::with(scene.connector(), scene);
    let bootstrap = shop.scene.kafka.bootstrap();
    // The page shows the order of a single partition.
    let topic = format!("{}.changes.public.customers", shop.scene.name);
    shop.scene.kafka.create_topic(&topic, 1, &[]);
    let open = |path, heading| {
        let mut page = Procedure::open(path, heading).in_a_terminal();
        page.replace("kafka:9092", &bootstrap);
        page.replace("kafka-console-consumer.sh", console_consumer());
        page
    };

    let mut publish = open(CHANGES_PAGE, "Publish a table");
    publish.run(1, &shop);
    publish.run(2, &shop);
    let mut walpost = publish.start_with_own_file(3, &shop);
    publish.run(4, &shop);
    publish.run(5, &shop);

    let mut tail = Tail::new(&bootstrap, &[&topic]);
    expect_update_as_on_the_page(&tail.at_least(3)[2].json());

    let mut hide = open(HIDE_PAGE, "How to hide a column");
    hide.share_directory(&publish);
    walpost.stop();
    let file = hide.file("shop.changes.json", &shop);
    add_properties(&file, &sample(HIDE_PAGE, "json"));
    hide.run(1, &shop);
    let mut walpost = hide.start_with_own_file(2, &shop);
    let wait_at = format!("--wait --url 127.0.0.1:{}", walpost.port());
    hide.replace("--wait", wait_at);
    hide.run(3, &shop);
    hide.run(4, &shop);
    let mut tail = Tail::new(&bootstrap, &[&topic]);
    let latest = tail.at_least(6)[5].json();
    assert_eq!(latest["after"], json!({"id": 1, "name": "Anne"}));

    walpost.stop();
    wait_until_the_slot_is_free(&mut shop.scene);
    open(CHANGES_PAGE, "Clean up").run(1, &shop);
    let slots = "select count(*) from pg_replication_slots";
    assert_eq!(shop.scene.number(slots), Some(0));
}

/// The page shows a whole record, whose times, positions and names differ from the test's.
fn expect_update_as_on_the_page(published: &Value) {
    let shown: Value = serde_json::from_str(&sample(CHANGES_PAGE, "json")).unwrap();
    for object in ["", "/source"] {
        let [shown, published] = [&shown, published].map(|value| {
            let members = value.pointer(object).unwrap().as_object().unwrap();
            members.keys().collect::<Vec<_>>()
        });
        assert_eq!(shown, published);
    }
    for member in ["/before", "/after", "/op", "/source/snapshot"] {
        assert_eq!(shown.pointer(member), published.pointer(member), "{member}");
    }
}

/// Adds lines of JSON at the top of a connector file's `config`.
fn add_properties(file: &Path, lines: &str) {
    let text = fs::read_to_string(file).unwrap();
    let config = "\"config\": {";
    fs::write(file, text.replace(config, &format!("{config}{lines}"))).unwrap();
}

fn wait_until_the_slot_is_free(scene: &mut Scene) {
    wait::until("the walsender has exited", wait::SOON, || {
        scene.number("select count(*) from pg_replication_slots where active") == Some(0)
    });
}
