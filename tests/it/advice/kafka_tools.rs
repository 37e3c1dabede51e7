//! The commands for Kafka's own tools that an error prints, pasted into a shell.

use crate::support::command::run_files;
use crate::support::kafka::{self, Options};
use crate::support::plain::plain;
use crate::support::{Kafka, Postgres, Scene, Walpost};

/// A payload of about `bytes` that no codec can shrink to a tenth.
fn insert_large(scene: &mut Scene, bytes: usize) {
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', 'k', to_jsonb(string_agg(md5(n::text), '')) from generate_series(1, {bytes} / 32) n"
    ));
}

/// The last command in `log` that has `words`.
#[track_caller]
fn advised<'a>(log: &'a str, words: &str) -> &'a str {
    let commands = log.split('`').skip(1).step_by(2);
    let matching = commands.filter(|command| command.contains(words));
    matching.last().expect(log)
}

/// The tests' installation has Kafka's classes, but not the scripts that start them.
#[track_caller]
fn paste(command: &str) {
    let java = kafka::java();
    let words = std::iter::once(java.get_program()).chain(java.get_args());
    let java = Vec::from_iter(words.map(|word| format!("'{}'", word.display()))).join(" ");
    let script = format!(
        r#"kafka-configs.sh() {{ {java} kafka.admin.ConfigCommand "$@"; }}
           kafka-topics.sh() {{ {java} org.apache.kafka.tools.TopicCommand "$@"; }}
           {command}"#
    );
    let output = plain("bash").args(["-c", &script]).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
}

#[test]
fn the_command_for_an_event_that_is_too_large_lets_it_through() {
    for (codec, bytes) in [("none", 2_000_000), ("lz4", 500_000)] {
        let mut scene = Scene::new("too_large");
        let limit = [("max.message.bytes", "100000")];
        scene.kafka.create_topic(&scene.topic("order"), 1, &limit);
        let connector = scene
            .connector()
            .set("producer.override.compression.type", codec);
        let mut walpost =
            Walpost::start(&scene.worker(), &[&connector]).allowing("max.message.bytes");
        walpost.wait_streaming();
        insert_large(&mut scene, bytes);
        walpost.expect_exit(4, &["poison_event", "is too large for topic"]);

        paste(advised(&walpost.log(), "kafka-configs.sh"));
        let mut walpost = walpost.again();
        scene.tail("order").exactly(1);
        walpost.stop();
    }
}

#[test]
fn the_warning_of_a_dead_letter_has_the_command_that_replays_it() {
    let mut scene = Scene::new("replay_step");
    let topic = scene.topic("order");
    let limit = |bytes| [("max.message.bytes", bytes)];
    scene.kafka.create_topic(&topic, 1, &limit("100000"));
    let connector = scene
        .connector()
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &scene.topic("dlq"));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("max.message.bytes");
    walpost.wait_streaming();
    insert_large(&mut scene, 2_000_000);
    let warning = walpost.wait_code("event_dead_lettered");
    scene.tail("dlq").exactly(1);
    let list = run_files(&["dlq", "list"], &scene.worker(), &[&connector]).expect(0);
    let list = list.says(&["is too large for topic"]).stdout;
    assert!(!list.contains("kafka-configs.sh"), "{list}");
    assert!(list.lines().all(|line| line.len() <= 200), "{list}");

    scene.kafka.set_topic(&topic, &limit("3000000"));
    paste(advised(&warning, " dlq replay "));
    scene.tail("order").exactly(1);
    walpost.stop();
}

#[test]
fn the_command_for_a_missing_topic_creates_it() {
    let kafka = Kafka::start(&Options {
        properties: &[("auto.create.topics.enable", "false")],
        ..Options::default()
    });
    let mut scene = Scene::on("no_topic", Postgres::shared(), kafka);
    let mut walpost = scene.start().allowing_codes(&["topic_missing"]);
    scene.event("k", 1);
    paste(advised(
        &walpost.wait_code("topic_missing"),
        "kafka-topics.sh",
    ));
    scene.tail("order").exactly(1);
    walpost.stop();
}
