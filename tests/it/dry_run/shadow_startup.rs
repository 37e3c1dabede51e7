//! `walpost shadow` and `walpost check` with a file that would not start, or would not stream.

use crate::dry_run::shadow::{counts, shadow};
use crate::dry_run::shadow_switch::expect_cause;
use crate::support::command::run_files;
use crate::support::kafka::Options;
use crate::support::manual::{run_sample, snippet};
use crate::support::{Kafka, Postgres, Scene};

#[test]
fn the_checks_of_marking_and_verification_apply() {
    let scene = Scene::new("shadow");
    let file = (scene.connector())
        .set("mark.unsent.condition", "sent_at IS NULL")
        .set("verify.interval.ms", "60000")
        .set("outbox.time.column", "created_at");
    let sample = snippet("docs/cli.md", "walpost shadow -w");
    run_sample(&sample, &scene.worker(), &file)
        .expect(2)
        .says(&[
            "would not start",
            "evaluate mark.unsent.condition",
            "outbox.time.column: table",
        ]);
}

#[test]
fn what_the_broker_would_reject_is_found_without_creating_a_topic() {
    let scene = Scene::new("shadow");
    let (worker, file) = (scene.worker_for(true), scene.connector());
    let letters = format!("{}-dlq", scene.name);
    let with_letters = file
        .clone()
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &letters);
    for (worker, file, cause) in [
        (
            worker.clone(),
            file.clone()
                .set("producer.override.transaction.timeout.ms", "3600000"),
            "transaction.max.timeout.ms",
        ),
        (
            worker.clone(),
            with_letters
                .clone()
                .set("errors.deadletterqueue.topic.replication.factor", "9"),
            "topic.replication.factor=9",
        ),
        (
            worker.clone().set("offset.storage.replication.factor", "9"),
            file,
            "storage.replication.factor=9",
        ),
    ] {
        run_files(&["shadow", "--for", "1s"], &worker, &[&file])
            .expect(2)
            .says(&["would not start", cause]);
    }
    let doubtful = with_letters
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "9")
        .set("topic.creation.default.retention.ms", "16000");
    run_files(&["check"], &worker, &[&doubtful])
        .expect(0)
        .says(&[
            "would create topic",
            "topic.creation.default.replication.factor=9",
            "retention.ms=16000",
        ]);
    let topics = scene.kafka.topics();
    assert!(!topics.contains_key(&letters) && !topics.contains_key(&scene.offset_topic()));
}

#[test]
fn new_heartbeats_and_snapshot_modes_that_do_not_resume_are_differences() {
    let mut scene = Scene::new("shadow");
    let _live = scene.start();
    let runs = [
        ("heartbeat.interval.ms", "500", "heartbeats: only walpost"),
        ("snapshot.mode", "initial_only", "stop instead of streaming"),
        ("snapshot.mode", "always", "all rows again"),
    ]
    .map(|(property, value, cause)| {
        (
            shadow(
                &scene,
                &scene.connector().set(property, value),
                "--events 1",
            ),
            cause,
        )
    });
    scene.event("k", 1);
    for (run, cause) in runs {
        expect_cause(&run.report(3), [1, 0, 0, 0], cause);
    }
}

/// A Kafka of its own, since the test creates many topics.
#[test]
fn topics_that_are_created_at_the_end_of_the_window_do_not_fail_the_run() {
    let mut scene = Scene::on(
        "shadow",
        Postgres::shared(),
        Kafka::start(&Options::default()),
    );
    let _live = scene.start();
    let mut run = shadow(&scene, &scene.connector(), "--events 1");
    scene.event("k", 1);
    run.wait_log("reading the remaining records");
    for topic in 0..100 {
        if run.process.ended().is_none() {
            scene
                .kafka
                .create_topic(&format!("unrelated-{topic}"), 50, &[]);
        }
    }
    assert_eq!(counts(&run.report(0)), [1, 0, 0, 0]);
}
