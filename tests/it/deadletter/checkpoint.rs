//! Checkpoints, with which a source's readers skip the settled dead letters.

use super::queue::{dlq, listed, poison, start_with, tolerant, topic};
use crate::support::command::run_with;
use crate::support::connector::write_files;
use crate::support::consumer::numbers;
use crate::support::{Connector, Scene, wait};

/// Enough for the gap after the first record to be skipped.
const SETTLED: usize = 1_200;

/// The keys that `dlq list` prints, and the number of records that it reads.
fn list(scene: &Scene, connector: &Connector) -> (Vec<String>, usize) {
    let files = write_files(&scene.worker(), &[connector]);
    let mut words = vec!["dlq", "list"];
    words.extend(files.iter().map(String::as_str));
    let log = [("WALPOST_LOG", "info,walpost::deadletter=debug")];
    let output = run_with(&words, &log).expect(0);
    let keys = output
        .stdout
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("key="))
        .map(str::to_owned)
        .collect();
    let (_, count) = output.stderr.split_once("records_read=").unwrap();
    let count: String = count.chars().take_while(char::is_ascii_digit).collect();
    (keys, count.parse().unwrap())
}

/// Inserts poison events with the keys `{prefix}1` and so on, and waits until they are dead letters.
fn poison_many(scene: &mut Scene, prefix: &str, count: usize) {
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'not a topic', '{prefix}' || n, '{{}}' from generate_series(1, {count}) n"
    ));
    let position = scene.position();
    scene.wait_confirmed(position);
}

#[test]
fn settled_records_are_skipped_until_the_topics_lose_records() {
    let mut scene = Scene::new("checkpoint");
    let connector = tolerant(&scene);
    let mut walpost = start_with(&scene.worker(), &connector);
    poison(&mut scene, "first", 1);
    poison(&mut scene, "bulk", 1);
    scene.events("order", "bulk", 2, SETTLED as i64);
    poison_many(&mut scene, "last", 1);
    walpost.stop();

    // The command writes a checkpoint.
    dlq(&scene, &connector, &["discard", "--key", "bulk"]).expect(0);
    let (keys, read) = list(&scene, &connector);
    assert_eq!(keys, ["first", "last1"]);
    assert!(read < 50, "{read}");
    assert_eq!(listed(&scene, &connector, &["--all"]).len(), SETTLED + 2);

    // The start finds the blocked aggregates through it, and the monitor its count.
    let mut walpost = walpost.again().allowing("goes to the dead-letter topic");
    walpost.wait_streaming();
    scene.event("first", 2);
    scene.event("bulk", 3);
    assert_eq!(numbers(scene.tail("order").exactly(1)), [3]);
    wait::until("three records are pending", wait::SOON, || {
        walpost.metrics().get("walpost_pending_dead_letters", &[]) == Some(3.0)
    });
    walpost.stop();

    // An audit record after the checkpoint settles a record before it.
    dlq(&scene, &connector, &["discard", "--key", "last1"]).expect(0);
    let (keys, read) = list(&scene, &connector);
    assert_eq!(keys, ["first", "first"]);
    assert!(read < 50, "{read}");

    // Without its audit record, the first discarded record is pending again.
    let audit = format!("{}.audit", topic(&scene));
    scene.kafka.delete_records(&audit, 0, 1);
    let (keys, read) = list(&scene, &connector);
    assert_eq!(keys, ["first", "bulk", "first"]);
    assert!(read > 2 * SETTLED, "{read}");

    // The running connector writes the next checkpoint.
    let mut walpost = walpost.again().allowing("goes to the dead-letter topic");
    wait::until("there is a new checkpoint", wait::SOON, || {
        list(&scene, &connector).1 < 2 * SETTLED
    });
    assert_eq!(list(&scene, &connector).0, ["first", "bulk", "first"]);
    walpost.stop();

    // A recreated topic grows beyond the checkpoint's offsets.
    scene.kafka.delete_topic(&topic(&scene));
    scene.kafka.ensure_topic(&topic(&scene), 1);
    let mut walpost = walpost.again().allowing_any_warning();
    walpost.wait_streaming();
    poison_many(&mut scene, "new", SETTLED + 10);
    walpost.stop();
    assert_eq!(list(&scene, &connector).0.len(), SETTLED + 10);
}
