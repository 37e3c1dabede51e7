//! The facts behind a decision are read correctly from real servers. The decision has unit tests.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::consumer;
use crate::support::gateway::{Action, Gateway, METADATA};
use crate::support::outbox::{Outbox, counts, insert};

/// With one partition, and without a time column, as in Debezium's standard table.
fn undated(settings: &[(&str, &str)]) -> Outbox {
    let mut outbox = Outbox::new("proof");
    (outbox.scene.kafka).create_topic(&outbox.topic(), 1, settings);
    outbox
        .scene
        .sql("alter table outbox drop created_at cascade");
    outbox
}

/// The transaction of `first` begins before `sql` is delivered, and commits after the slot is lost.
fn overlap(outbox: &mut Outbox, first: i64, sql: &str, before_commit: impl FnOnce(&mut Outbox)) {
    let (mut walpost, mut slow) = (outbox.start(), outbox.scene.connect());
    let begin = format!("begin; {}", insert("outbox", [first]));
    slow.batch_execute(&begin).unwrap();
    outbox.scene.sql(sql);
    outbox.catch_up();
    walpost.stop();
    before_commit(outbox);
    outbox.scene.drop_slot();
    slow.batch_execute("commit").unwrap();
}

fn reasons(result: &Value) -> Vec<&str> {
    let reasons = result["unknown_reasons"].as_object().unwrap();
    reasons.keys().map(String::as_str).collect()
}

#[test]
fn a_witness_from_a_savepoint_hides_no_row_of_an_aged_topic() {
    for exactly_once in [false, true] {
        let mut outbox = undated(&[]).with_faults();
        outbox.worker = outbox.scene.worker_for(exactly_once);
        outbox.deliver(10..=12);
        outbox.expire();
        let sql = format!("begin; savepoint s; {}; commit", insert("outbox", [2]));
        overlap(&mut outbox, 1, &sql, |_| {});
        outbox.run(&["recover"]).expect(0);
        outbox.assert_exactly(1..=2);
    }
}

#[test]
fn without_a_horizon_a_lower_transaction_id_is_no_earlier_commit() {
    let mut outbox = undated(&[]).with_faults();
    overlap(&mut outbox, 1, &insert("outbox", [2]), Outbox::skip_backlog);
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly(1..=2);
}

#[test]
fn on_a_compacted_topic_the_last_commit_wins_unless_another_producer_may_be_later() {
    let mut outbox = undated(&[("cleanup.policy", "compact")]).with_faults();
    overlap(&mut outbox, 3, &insert("outbox", [6]), |_| {});
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly([6, 3]);

    outbox.scene.drop_slot();
    outbox.insert([9]);
    let (bootstrap, topic) = (outbox.scene.kafka.bootstrap(), outbox.topic());
    consumer::write(&bootstrap, &topic, "k0", r#"{"n":12}"#);
    outbox
        .run(&["recover"])
        .expect(3)
        .says(&["could overwrite a newer event", "--force"]);
    outbox.run(&["verify", "--all", "--repair"]);
    outbox.assert_exactly([6, 3, 12]);
    outbox.run(&["recover", "--force"]).expect(0);
    outbox.assert_exactly([6, 3, 12, 9]);
}

#[test]
fn exactly_once_delivery_stops_at_a_possible_duplicate() {
    let mut outbox = undated(&[]).with_faults();
    outbox.worker = outbox.scene.worker_for(true);
    let sql = format!(
        "begin; savepoint s; {}; savepoint t; {}; commit",
        insert("outbox", [2]),
        insert("outbox", [3])
    );
    overlap(&mut outbox, 1, &sql, |outbox| outbox.expire());
    outbox
        .run(&["recover"])
        .expect(3)
        .says(&["may have been delivered and removed since"]);
    outbox.assert_exactly([]);
    outbox.run(&["recover", "--force"]).expect(0);
    outbox.assert_exactly(1..=3);
}

#[test]
fn end_offsets_prove_a_loss_where_timestamps_cannot() {
    let mut with_column = Outbox::new("proof").with_faults();
    with_column.connector =
        (with_column.connector).router("table.field.event.timestamp", "created_at");
    with_column.worker = with_column.scene.worker_for(true);
    (with_column.scene.kafka).create_topic(&with_column.topic(), 1, &[]);
    for mut outbox in [
        with_column,
        undated(&[("retention.ms", "86400000")]).with_faults(),
    ] {
        // Its first horizon dates the rows that follow.
        outbox.start().stop();
        outbox.deliver(1..=3);
        outbox.expire();
        outbox.lose(4..=4);
        outbox.deliver(5..=5);
        let result = outbox.json(&["verify", "--all"], 3);
        assert_eq!(counts(&result), "published 1, unknown 3, missing 1");
        assert_eq!(reasons(&result), ["records_deleted"]);
        let deleted = &result["unknown_reasons"]["records_deleted"];
        assert_eq!(
            (&deleted["count"], deleted["ids"].as_array().unwrap().len()),
            (&3.into(), 3)
        );
        let id = deleted["ids"][0].as_str().unwrap();
        outbox
            .run(&["verify", "--all"])
            .expect(3)
            .says(&[id, "deleted from their partition"]);
    }
}

#[test]
fn rows_that_had_expired_before_their_topic_was_moved_are_not_repaired() {
    let mut outbox = Outbox::new("proof").allowing_codes(&["outbox_row_updated"]);
    (outbox.scene.kafka).create_topic(&outbox.topic(), 1, &[]);
    outbox.deliver(1..=3);
    (outbox.scene)
        .sql("update outbox set created_at = now() - interval '2 days' where version < 3");
    outbox.start().stop();
    let mut records = outbox.scene.records("order");
    records.retain(|record| record.json()["n"] == 3);
    (outbox.scene.kafka).replace_topic(&outbox.topic(), 1, &records);
    (outbox.scene.kafka).set_topic(&outbox.topic(), &[("retention.ms", "86400000")]);
    let result = outbox.json(&["verify", "--all", "--repair"], 0);
    assert_eq!(counts(&result), "published 1, unknown 2");
    assert_eq!(reasons(&result), ["expired"]);
    outbox.assert_exactly([3]);
}

#[test]
fn a_topic_that_is_briefly_unknown_is_not_empty() {
    const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    let mut outbox = Outbox::new("proof").with_faults();
    outbox.deliver(1..=3);
    outbox.scene.drop_slot();
    outbox.insert([4]);
    let gateway = Gateway::to(&outbox.scene.kafka);
    let (topic, mut first) = (outbox.topic(), None);
    gateway.set(move |request| {
        let is_hidden = request.api() == METADATA
            && request.contains(&topic)
            && first.get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(2);
        if is_hidden {
            Action::Reject(topic.clone(), UNKNOWN_TOPIC_OR_PARTITION)
        } else {
            Action::Forward
        }
    });
    outbox.worker = outbox.worker.set("bootstrap.servers", &gateway.bootstrap());
    let result = outbox.json(&["recover", "--since", "1h"], 0);
    assert_eq!(counts(&result), "published 3, missing 1");
    outbox.assert_exactly(1..=4);
}
