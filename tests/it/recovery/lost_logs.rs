//! A log that has lost records is a cause of loss, which a comparison of its rows clears if it can.

use serde_json::Value;

use super::continuous::{ALARM, proven, verifying};
use crate::support::verification::{connector, through_now, wait_for};
use crate::support::wait;

const COMPACTED: [(&str, &str); 2] = [("cleanup.policy", "compact"), ("delete.retention.ms", "1")];

fn has_no_cause(status: &Value) -> bool {
    status["loss_causes"].as_array().is_some_and(Vec::is_empty)
}

#[test]
fn the_keys_of_a_recreated_compacted_topic_are_missing_until_they_are_repaired() {
    let mut outbox = verifying().with_faults();
    outbox
        .scene
        .kafka
        .create_topic(&outbox.topic(), 1, &COMPACTED);
    let mut walpost = outbox.start();
    // More than an offset remembers by their fingerprints.
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload)
         select 'order', 'k' || n, 'T', '{}' from generate_series(1, 70) n",
    );
    assert_eq!(proven(&mut walpost), "verified 70");
    walpost.stop();
    outbox.scene.kafka.delete_topic(&outbox.topic());
    outbox
        .scene
        .kafka
        .create_topic(&outbox.topic(), 1, &COMPACTED);
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 0, missing 70");
    wait_for(&mut walpost, has_no_cause);
    walpost.stop();

    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 0, missing 70");
    assert_eq!(
        outbox.json(&["verify", "--all", "--repair"], 0)["repaired"],
        70
    );
    assert_eq!(proven(&mut walpost), "verified 70");
}

#[test]
fn a_complete_copy_raises_no_alarm_and_an_incomplete_one_stays_a_cause_until_a_dismissal() {
    let mut outbox = verifying().with_faults();
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    let mut walpost = outbox.start();
    outbox.insert(1..=2);
    assert_eq!(proven(&mut walpost), "verified 2");
    outbox.expire();
    through_now(&mut walpost);
    outbox.insert(3..=5);
    assert_eq!(proven(&mut walpost), "verified 5");
    walpost.stop();
    let records = outbox.scene.records("order");
    outbox
        .scene
        .kafka
        .replace_topic(&outbox.topic(), 1, &records);
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 3");
    let status = wait_for(&mut walpost, has_no_cause);
    let first_beginning = status["verification"]["verified_from_timestamp_seconds"].as_f64();
    assert!(first_beginning.is_some() && !walpost.log().contains(ALARM));
    walpost.stop();

    outbox.scene.sql("delete from outbox where version = 4");
    outbox
        .scene
        .kafka
        .replace_topic(&outbox.topic(), 1, &records[..1]);
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 1, missing 1, log_lost");
    let status = wait_for(&mut walpost, |it| {
        it["loss_causes"][0]["clearable"] == false
    });
    let cause = status["loss_causes"][0]["cause"].as_str().unwrap();
    assert!(
        cause.contains(&outbox.topic()) && cause.contains("has lost records"),
        "{cause}"
    );
    walpost.stop();

    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 1, missing 1, log_lost");
    assert_eq!(connector(&mut walpost)["loss_causes"][0]["cause"], cause);
    let url = format!("127.0.0.1:{}", walpost.port());
    outbox
        .run(&["verify", "--dismiss", "--url", &url])
        .expect(0);
    walpost.stop();

    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 1, missing 1");
    let status = connector(&mut walpost);
    assert!(has_no_cause(&status));
    assert!(status["verification"]["verified_from_timestamp_seconds"].as_f64() > first_beginning);
}

#[test]
fn a_copy_without_a_deleted_key_raises_no_alarm() {
    let mut outbox = verifying().with_faults();
    outbox.connector = outbox
        .connector
        .router("route.tombstone.on.empty.payload", "true");
    outbox
        .scene
        .kafka
        .create_topic(&outbox.topic(), 1, &COMPACTED);
    let mut walpost = outbox.start();
    outbox.insert([3, 1]);
    outbox
        .scene
        .sql("insert into outbox (aggregatetype, aggregateid, type) values ('order', 'k0', 'T')");
    outbox.insert([4]);
    assert_eq!(proven(&mut walpost), "verified 4");
    walpost.stop();
    // What the log cleaner leaves.
    let records = outbox.scene.records("order");
    outbox
        .scene
        .kafka
        .replace_topic(&outbox.topic(), 1, &records[3..]);
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 1");
    wait_for(&mut walpost, has_no_cause);
    assert!(!walpost.log().contains(ALARM));
}

#[test]
fn a_copy_without_older_records_is_a_cause_also_after_the_routing_has_changed() {
    let mut outbox = verifying().with_faults();
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    let mut walpost = outbox.start();
    outbox.insert(1..=2);
    assert_eq!(proven(&mut walpost), "verified 2");
    walpost.stop();
    outbox.connector = outbox
        .connector
        .router("table.fields.additional.placement", "type:header:kind");
    let mut walpost = outbox.start();
    outbox.insert([3]);
    assert_eq!(proven(&mut walpost), "verified 3");
    walpost.stop();
    let records = outbox.scene.records("order");
    let kafka = &outbox.scene.kafka;
    kafka.replace_topic(&outbox.topic(), 1, &records[2..]);
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 1, log_lost 2");
}

#[test]
fn a_topic_whose_read_position_does_not_fit_into_the_offset_is_still_watched() {
    let mut outbox = verifying().with_faults();
    outbox.scene.kafka.create_topic(&outbox.topic(), 129, &[]);
    let mut walpost = outbox.start();
    outbox.insert(1..=2);
    assert_eq!(proven(&mut walpost), "verified 2");
    walpost.stop();
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 2");
    walpost.stop();
    outbox.scene.kafka.delete_topic(&outbox.topic());
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 0, missing 2");
}

#[test]
fn marked_rows_of_a_lost_log_are_missing_although_another_producer_shares_the_topic() {
    let mark = "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)";
    let mut outbox = verifying()
        .with_faults()
        .set("mark.sent.statement", mark)
        .set("mark.unsent.condition", "sent_at IS NULL");
    outbox
        .scene
        .sql("alter table outbox add sent_at timestamptz");
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    let mut walpost = outbox.start();
    outbox.insert(1..=2);
    wait::until("the rows are marked", wait::SOON, || {
        outbox.scene.number("select count(sent_at) from outbox") == Some(2)
    });
    assert_eq!(proven(&mut walpost), "verified 2");
    walpost.stop();
    let mut foreign = outbox.scene.records("order");
    foreign.iter_mut().for_each(|it| it.headers.clear());
    let kafka = &outbox.scene.kafka;
    kafka.replace_topic(&outbox.topic(), 1, &foreign);
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 0, missing 2");
}
