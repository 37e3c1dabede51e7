//! The count of pending records, their loss, and actions on one record.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::queue::{dlq, listed, poison, start_with, tolerant, topic};
use crate::sink::{self, Writer, expect_effects};
use crate::support::advice::{Step, paste};
use crate::support::codes::{KAFKA_OUTAGE, POSTGRES_OUTAGE};
use crate::support::connector::write_files;
use crate::support::consumer::numbers;
use crate::support::kafka::Options;
use crate::support::{Kafka, Postgres, Scene, Walpost, http, wait};

fn status(walpost: &mut Walpost) -> Value {
    walpost.get("/status").json()["connectors"][0]["dead_letters"].clone()
}

#[track_caller]
fn wait_pending(walpost: &mut Walpost, count: u32) {
    wait::until(&format!("{count} records are pending"), wait::SOON, || {
        let gauge = walpost.metrics().get("walpost_pending_dead_letters", &[]);
        gauge == Some(count.into()) && status(walpost)["pending"] == count
    });
}

fn path(walpost: &mut Walpost) -> String {
    let status = walpost.get("/status").json();
    let name = status["connectors"][0]["name"].as_str().unwrap();
    format!("/connectors/{name}/dead-letters")
}

/// The REST API's list, once it has `count` records.
fn records(walpost: &mut Walpost, count: usize) -> Vec<Value> {
    let path = path(walpost);
    wait::value("the records are listed", wait::SOON, || {
        let list = walpost.get(&path).json()["letters"].as_array().cloned();
        list.filter(|list| list.len() == count)
    })
}

#[track_caller]
fn post(walpost: &mut Walpost, action: &str, body: &Value, (code, text): (u16, &str)) {
    let path = format!("{}/{action}", path(walpost));
    let json = [("content-type", "application/json")];
    let answer = http::send(walpost.port(), "POST", &path, &json, &body.to_string()).unwrap();
    assert!(
        answer.status == code && answer.body.contains(text),
        "{} {}",
        answer.status,
        answer.body
    );
}

fn only(record: &Value) -> Value {
    json!({"record": record["record"]})
}

#[test]
fn one_record_is_discarded_and_its_followers_are_replayed_in_order() {
    let mut scene = Scene::new("pending");
    // Event ids need not be unique.
    scene.sql(
        "alter table outbox drop constraint outbox_pkey,
         alter id set default '00000000-0000-4000-8000-000000000001'",
    );
    let mut walpost = start_with(&scene.worker_for(true), &tolerant(&scene));
    poison(&mut scene, "planted-key", 1);
    scene.events("order", "planted-key", 2, 3);
    let list = records(&mut walpost, 3);
    let blocked: Vec<_> = list.iter().map(|one| one["blocked"].clone()).collect();
    assert_eq!(blocked, [false, true, true]);
    assert!(list[0]["age_ms"].as_u64().unwrap() < 600_000);
    let [first, second, third] = [0, 1, 2].map(|index| only(&list[index]));
    let mixed = json!({"record": list[0]["record"], "events": ["1"]});
    for (action, body, answer) in [
        ("discard", &mixed, (400, "the only member")),
        ("discard", &json!({"record": null}), (400, "a string")),
        ("replay", &first, (400, "not a valid topic name")),
        ("discard", &first, (200, "discarded 1 dead letter")),
        ("discard", &first, (400, "not pending")),
        (
            "replay",
            &third,
            (400, "replay or discard that record first"),
        ),
        ("replay", &second, (200, "replayed 1 dead letter")),
    ] {
        post(&mut walpost, action, body, answer);
    }
    wait_pending(&mut walpost, 1);
    post(&mut walpost, "replay", &third, (200, "replayed 1"));
    walpost.wait_log("released an aggregate");
    scene.event("planted-key", 4);
    assert_eq!(numbers(scene.tail("order").exactly(3)), [2, 3, 4]);
    wait::until(
        "the topic's figures include the replays",
        wait::SOON,
        || {
            let status = walpost.get("/status").json();
            status["connectors"][0]["topics"][scene.topic("order")]["events"] == 3
        },
    );
    walpost.stop();
}

#[test]
fn a_list_reads_no_queue_and_is_never_stale() {
    const QUEUE_READ: &str = "read the pending dead letters";
    let mut scene = Scene::new("pending");
    let connector = tolerant(&scene);
    let files = write_files(&scene.worker(), &[&connector]);
    let log = [("WALPOST_LOG", "info,walpost::deadletter=debug")];
    let mut walpost = Walpost::start_files(files, &log)
        .allowing("goes to the dead-letter topic")
        .allowing("are lost");
    walpost.wait_streaming();
    poison(&mut scene, "a", 1);
    scene.events("order", "a", 2, 130);
    wait_pending(&mut walpost, 130);
    poison(&mut scene, "b", 131);
    let position = scene.position();
    scene.wait_confirmed(position);
    let path = path(&mut walpost);
    let reads = walpost.log().matches(QUEUE_READ).count();

    let list = walpost.get(&path).json();
    let all = listed(&scene, &connector, &[]);
    assert_eq!(list["waiting"], 131);
    assert_eq!(list["until"], all[130]["time"]);
    let letters = list["letters"].as_array().unwrap();
    assert_eq!(letters.len(), 100);
    for (index, letter) in letters.iter().enumerate() {
        assert_eq!(letter["letter"], all[index]["letter"]);
        assert_eq!(letter["blocked"], index > 0);
    }
    assert_eq!(walpost.log().matches(QUEUE_READ).count(), reads);

    let id = format!("--id={}", all[0]["event_id"].as_str().unwrap());
    dlq(&scene, &connector, &["discard", &id]).expect(0);
    let list = walpost.get(&path).json();
    assert_eq!(list["waiting"], 130);
    assert_eq!(list["letters"][0]["letter"], all[1]["letter"]);
    assert_eq!(list["letters"][0]["blocked"], false);

    post(
        &mut walpost,
        "replay",
        &only(&list["letters"][0]),
        (200, "replayed 1"),
    );
    assert_eq!(walpost.get(&path).json()["waiting"], 129);
    assert_eq!(walpost.log().matches(QUEUE_READ).count(), reads + 1);

    scene.kafka.delete_records(&topic(&scene), 0, 120);
    let list = walpost.get(&path).json();
    assert_eq!(list["waiting"], 11);
    assert_eq!(list["letters"][0]["letter"], all[120]["letter"]);
    walpost.wait_complaint(&["118 pending dead-letter records are lost"]);
    walpost.stop();
}

#[test]
fn the_count_survives_a_restart_and_reports_deleted_records_as_lost() {
    let mut scene = Scene::new("pending");
    let connector = tolerant(&scene);
    let mut walpost = start_with(&scene.worker(), &connector);
    wait_pending(&mut walpost, 0);
    for (key, n) in ["a", "b", "c", "d", "e"].into_iter().zip(1..) {
        poison(&mut scene, key, n);
    }
    wait_pending(&mut walpost, 5);
    walpost.stop();
    let mut walpost = walpost.again().allowing("are lost").allowing("is lost");
    wait_pending(&mut walpost, 5);
    let direct = path(&mut walpost).replace("dead-letters", "");
    let port = walpost.port();
    let direct = |method, verb: &str| http::send(port, method, &format!("{direct}{verb}"), &[], "");
    // Only a process that holds the slot can store the count.
    walpost.wait_streaming();
    direct("PUT", "pause").unwrap();
    dlq(&scene, &connector, &["discard", "--key", "a"]).expect(0);
    wait_pending(&mut walpost, 4);

    // The first of the two was discarded, and so is no loss.
    scene.kafka.delete_records(&topic(&scene), 0, 2);
    walpost.wait_complaint(&["1 pending dead-letter record is lost", "resend"]);
    wait_pending(&mut walpost, 3);
    assert_eq!(listed(&scene, &connector, &[]).len(), 3);
    scene.kafka.delete_topic(&topic(&scene));
    walpost.allow(&topic(&scene));
    walpost.wait_complaint(&["3 pending dead-letter records are lost"]);
    wait_pending(&mut walpost, 0);
    assert_eq!(status(&mut walpost)["lost"], 4);
    assert_eq!(walpost.metrics().sum("walpost_lost_dead_letters", &[]), 4.0);
    walpost.stop();
    let mut walpost = walpost.again().allowing_any_warning();
    walpost.wait_streaming();
    assert_eq!(status(&mut walpost)["lost"], 4);
    let restart = path(&mut walpost).replace("dead-letters", "restart");
    http::send(walpost.port(), "POST", &restart, &[], "").unwrap();
    walpost.wait_streaming();
    assert_eq!(status(&mut walpost)["lost"], 4);
    walpost.stop();
}

#[test]
fn a_topic_that_is_deleted_or_recreated_under_blocked_aggregates_is_reported() {
    let mut scene = Scene::new("pending");
    let name = topic(&scene);
    let mut walpost = start_with(&scene.worker(), &tolerant(&scene)).allowing(&name);
    poison(&mut scene, "a", 1);
    scene.event("a", 2);
    wait_pending(&mut walpost, 2);
    scene.kafka.delete_topic(&name);
    scene.kafka.ensure_topic(&name, 1);
    walpost.wait_complaint(&["2 pending dead-letter records are lost"]);
    wait_pending(&mut walpost, 0);
    let verdict = walpost.get("/status").json()["verdict"].take();
    let step = Step::listed_in(&verdict["connectors"][0]["problems"][0]).remove(0);
    assert!(
        step.is_manual && step.text.contains("--dismiss"),
        "{verdict}"
    );
    paste(&step.text, walpost.port()).expect(0);
    assert_eq!(status(&mut walpost)["lost"], 0);
    scene.event("a", 3);
    assert_eq!(numbers(scene.tail("order").exactly(1)), [3]);
    walpost.stop();
    scene.kafka.delete_topic(&name);
    let mut walpost = walpost.again().allowing(&name);
    walpost.wait_complaint(&["was deleted, so any pending records are lost"]);
    walpost.stop();
}

#[test]
fn a_topic_that_was_truncated_and_has_grown_back_is_reported() {
    let kafka = Kafka::start(&Options::default());
    let mut scene = Scene::on("pending", Postgres::shared(), kafka);
    let connector = tolerant(&scene).set("errors.deadletterqueue.topic.name", &scene.topic("dlq"));
    // The process is frozen while the broker restarts, which can outlast the walsender's timeout.
    let mut walpost = start_with(&scene.worker(), &connector)
        .allowing_codes(KAFKA_OUTAGE)
        .allowing_codes(POSTGRES_OUTAGE)
        .allowing("are lost");
    for (key, n) in ["a", "b", "c"].into_iter().zip(1..) {
        poison(&mut scene, key, n);
        wait_pending(&mut walpost, n as u32);
    }
    walpost.signal(Signal::STOP);
    assert_eq!(scene.kafka.truncate_logs(&scene.topic("dlq"), &[1]), [1]);
    let writer = Writer::to(&scene, "dlq");
    for _ in 0..3 {
        writer.raw(&[], |record| record);
    }
    writer.flush();
    walpost.signal(Signal::CONT);
    walpost.wait_complaint(&["2 pending dead-letter records are lost"]);
    wait_pending(&mut walpost, 1);
    assert_eq!(records(&mut walpost, 1)[0]["offset"], 0);
    walpost.stop();
}

#[test]
fn the_count_is_unknown_while_kafka_is_unreachable() {
    let kafka = Kafka::start(&Options::default());
    let mut scene = Scene::on("pending", Postgres::shared(), kafka);
    let mut walpost = start_with(&scene.worker(), &tolerant(&scene))
        .allowing_codes(KAFKA_OUTAGE)
        .allowing_codes(&["event_dead_lettered"]);
    poison(&mut scene, "a", 1);
    wait_pending(&mut walpost, 1);
    scene.kafka.freeze();
    wait::until("it is unknown", wait::SOON, || {
        status(&mut walpost)["pending_error"].is_string()
    });
    assert_eq!(status(&mut walpost)["pending"], Value::Null);
    assert!(!walpost.metrics().text().contains("walpost_pending_dead"));
    scene.kafka.thaw();
    wait_pending(&mut walpost, 1);
    assert_eq!(status(&mut walpost)["lost"], 0);
    walpost.stop();
}

#[test]
fn a_sink_counts_its_records_and_settles_them_one_by_one() {
    let mut scene = sink::scene("pending");
    scene.sql("alter table effect add constraint closed check (false)");
    let writer = Writer::new(&scene, 2);
    for version in 1..=3 {
        writer.send(&format!("A{version}"), "A", version, r#"{"status": "OK"}"#);
    }
    writer.flush();
    let connector = sink::sink(&scene, sink::VERSIONED_EFFECT)
        .set("tasks.max", "2")
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &scene.topic("dlq"))
        .set("errors.deadletterqueue.order", "none");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("goes to the dead");
    wait_pending(&mut walpost, 3);
    scene.sql("alter table effect drop constraint closed");
    let list = records(&mut walpost, 3);
    let [first, second, third] = [0, 1, 2].map(|index| only(&list[index]));
    post(&mut walpost, "replay", &second, (400, "same key"));
    post(&mut walpost, "discard", &first, (200, "discarded 1"));
    post(&mut walpost, "replay", &second, (200, "replayed 1"));
    expect_effects(&mut scene, 1);
    wait_pending(&mut walpost, 1);
    assert_eq!(only(&records(&mut walpost, 1)[0]), third);

    // As after a restore from before the replay.
    scene.sql("delete from inbox where event_id = 'A2'");
    wait_pending(&mut walpost, 2);
    assert_eq!(listed(&scene, &connector, &[]).len(), 2);
    dlq(&scene, &connector, &["discard", "--all"]).expect(0);
    wait_pending(&mut walpost, 0);

    // A crash before the offsets are stored leaves two copies of a record.
    let writer = Writer::to(&scene, "dlq");
    let headers = [("__walpost.errors.connector", connector.name.as_bytes())];
    (0..2).for_each(|_| writer.raw(&headers, |record| record));
    wait_pending(&mut walpost, 2);
    let copies = records(&mut walpost, 2);
    post(
        &mut walpost,
        "discard",
        &only(&copies[1]),
        (400, "earlier copy"),
    );
    post(
        &mut walpost,
        "discard",
        &only(&copies[0]),
        (200, "discarded 1"),
    );
    assert_eq!(only(&records(&mut walpost, 1)[0]), only(&copies[1]));
    walpost.stop();
}

#[test]
fn a_key_cannot_control_the_terminal() {
    const KEY: &str = "a\nb\u{1b}[2J\u{9b}\u{202e}";
    let mut scene = Scene::new("pending");
    let connector = tolerant(&scene);
    let mut walpost = start_with(&scene.worker(), &connector);
    poison(&mut scene, KEY, 1);
    records(&mut walpost, 1);
    walpost.stop();
    let text = dlq(&scene, &connector, &["list"]).expect(0).unwrapped();
    let escaped = r"key=a\u000ab\u001b[2J\u009b\u202e ";
    assert!(
        text.contains(escaped) && text.lines().count() == 1,
        "{text}"
    );
    let json = dlq(&scene, &connector, &["list", "--format", "json"]).stdout;
    assert!(json.is_ascii(), "{json}");
    assert_eq!(listed(&scene, &connector, &[])[0]["aggregate"], KEY);
}
