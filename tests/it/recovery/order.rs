//! A key's events are recovered in commit order, or the recovery stops.

use crate::support::kafka::Options;
use crate::support::outbox::{Outbox, counts, insert};
use crate::support::postgres::Shutdown;
use crate::support::{Kafka, Postgres, Scene};

const UNKNOWN_ORDER: [&str; 3] = ["nothing to show the order", "--force", "resend the newest"];
const CONTRADICTED: &str = "contradict the version column";

/// Has delivered event 3, and has a sequence column.
fn with_policy(mut outbox: Outbox, policy: &str) -> Outbox {
    (outbox.scene.kafka).create_topic(&outbox.topic(), 1, &[("cleanup.policy", policy)]);
    (outbox.scene).sql("alter table outbox add if not exists seq bigserial");
    outbox.deliver(3..=3);
    outbox
}

fn with_gap(outbox: Outbox, policy: &str) -> Outbox {
    let mut outbox = with_policy(outbox, policy);
    outbox.scene.drop_slot();
    outbox
}

fn configured(outbox: Outbox) -> Outbox {
    outbox.set("outbox.version.column", "version")
}

fn with_commit_times() -> Outbox {
    let postgres = Postgres::private(&[("track_commit_timestamp", "on")]);
    Outbox::on("order", postgres, "outbox.sql")
}

/// `version` is an SQL expression.
fn event(n: i64, version: &str) -> String {
    insert("outbox", [n]).replace("n), n", &format!("n), {version}"))
}

/// Event 9 is inserted before event 6, and committed after it.
fn overlap(outbox: &mut Outbox, version: &str) {
    let mut slow = outbox.scene.connect();
    (slow.batch_execute(&format!("begin; {}", event(9, version)))).unwrap();
    outbox.scene.sql(&event(6, version));
    slow.batch_execute("commit").unwrap();
}

fn resend(outbox: &mut Outbox, n: i64) {
    (outbox.scene).sql(&format!(
        "select outbox_resend(id) from outbox where payload->>'n' = '{n}'"
    ));
    let mut walpost = outbox.start();
    outbox.catch_up();
    walpost.stop();
}

#[test]
fn a_recovery_stops_if_it_cannot_know_the_last_event_of_a_compacted_key() {
    let mut outbox = with_gap(Outbox::new("order").with_faults(), "compact");
    overlap(&mut outbox, "null");
    outbox.insert([4]);
    outbox.spawn().expect_exit(3, &UNKNOWN_ORDER);
    outbox.run(&["recover"]).expect(3).says(&UNKNOWN_ORDER);
    outbox.assert_exactly([3]);
    let planned = outbox.json(&["recover", "--force", "--dry-run"], 0);
    let ids = planned["unordered_ids"].as_array().unwrap();
    assert_eq!(ids.len(), 2, "{planned}");
    let forced = outbox.run(&["recover", "--force"]).expect(0);
    forced.says(&["not guaranteed", ids[0].as_str().unwrap()]);
    resend(&mut outbox, 9);
    outbox.assert_exactly([3, 9, 6, 9, 4]);
    outbox.run(&["verify"]).expect(0);
}

#[test]
fn on_any_topic_the_events_of_several_transactions_need_evidence_or_force() {
    let mut outbox = with_gap(Outbox::new("order").with_faults(), "delete");
    overlap(&mut outbox, "null");
    outbox.spawn().expect_exit(3, &UNKNOWN_ORDER);
    let refused = outbox.run(&["recover"]).expect(3);
    refused.says(&["outbox.sequence.column=seq"]);
    outbox.assert_exactly([3]);
    let forced = outbox.run(&["recover", "--force"]).expect(0);
    forced.says(&["not guaranteed"]);
    outbox.assert_exactly([3, 9, 6]);

    overlap(&mut outbox, "null");
    outbox.lose(4..=4);
    outbox.deliver(5..=5);
    let repair = outbox.run(&["verify", "--repair"]).expect(3);
    repair.says(&["repaired 1 event", "--force"]);
    outbox.run(&["verify", "--repair", "--force"]).expect(0);
    outbox.assert_exactly([3, 9, 6, 9, 6, 4, 5]);
}

#[test]
fn marking_other_rows_leaves_an_unsent_row_its_commit_timestamp() {
    let statement = "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)";
    let mut outbox = with_commit_times()
        .with_faults()
        .set("mark.sent.statement", statement)
        .set("mark.unsent.condition", "sent_at IS NULL");
    outbox
        .scene
        .sql("alter table outbox add sent_at timestamptz");
    let mut outbox = with_gap(outbox, "delete");
    overlap(&mut outbox, "null");
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly([3, 6, 9]);

    // The application's own update gives the row that was committed first the later timestamp.
    outbox.scene.drop_slot();
    overlap(&mut outbox, "null");
    let update = "update outbox set type = 'U' where seq = (select max(seq) from outbox)";
    outbox.scene.sql(update);
    outbox.run(&["recover"]).expect(3).says(&UNKNOWN_ORDER);
    outbox.assert_exactly([3, 6, 9]);
}

#[test]
fn one_transaction_agreeing_versions_or_commit_timestamps_show_the_last_event() {
    let mut outbox = with_gap(Outbox::new("order"), "compact");
    outbox
        .scene
        .sql(&[event(6, "null"), event(9, "null")].join(";"));
    outbox.insert([4]);
    outbox.insert([7]);
    outbox.scene.sql(&event(5, "null"));
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly([3, 6, 9, 4, 7, 5]);

    // The tables are read one after the other, so the key's last event must wait for the second.
    let mut outbox = with_commit_times().set("table.include.list", "public.outbox.*");
    (outbox.scene).sql("create table outbox2 (like outbox including all)");
    let mut outbox = with_gap(outbox, "compact");
    overlap(&mut outbox, "null");
    for (table, n) in [("outbox2", 4), ("outbox", 7), ("outbox", 5), ("outbox2", 8)] {
        outbox.scene.sql(&insert(table, [n]));
    }
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly([3, 6, 9, 4, 7, 5, 8]);
}

#[test]
fn a_sequence_column_of_text_orders_a_recovery() {
    let mut outbox = with_gap(Outbox::new("order"), "delete").set("outbox.sequence.column", "type");
    for (n, text) in [(12, "'00b0'"), (6, "'00a1'"), (9, "'00a2'")] {
        outbox.scene.sql(&event(n, "null").replace("'T'", text));
    }
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly([3, 6, 9, 12]);
}

#[test]
fn a_delete_that_was_rolled_back_does_not_change_the_last_event() {
    let mut outbox = with_gap(Outbox::new("order"), "compact");
    let events = [6, 9, 12].map(|n| event(n, "null"));
    outbox.scene.sql(&events.join(";"));
    (outbox.scene).sql("begin; delete from outbox where payload->>'n' = '12'; rollback");
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly([3, 6, 9, 12]);
}

#[test]
fn the_commit_timestamp_of_an_update_stops_a_recovery() {
    for (policy, dropped) in [
        ("compact", None),
        ("delete", None),
        ("delete", Some("drop seq cascade")),
        ("delete", Some("drop seq cascade, drop created_at cascade")),
    ] {
        let mut outbox = with_gap(with_commit_times().with_faults(), policy);
        if let Some(dropped) = dropped {
            outbox.scene.sql(&format!("alter table outbox {dropped}"));
        }
        outbox.scene.sql(&event(6, "null"));
        outbox.scene.sql(&event(9, "null"));
        (outbox.scene).sql("update outbox set type = 'U' where payload->>'n' = '6'");
        // The crash resets the statistics.
        outbox.scene.postgres.restart(Shutdown::Immediate);
        outbox.scene.reconnect();
        outbox.run(&["recover"]).expect(3).says(&UNKNOWN_ORDER);
    }
}

#[test]
fn a_stop_names_the_updates_that_commit_timestamps_cannot_order() {
    let mut outbox = with_gap(with_commit_times().with_faults(), "delete");
    outbox.scene.sql(&event(6, "null"));
    outbox.scene.sql(&event(9, "null"));
    outbox.scene.sql("update outbox set type = 'U'");
    // A clean shutdown stores the statistics of every session.
    outbox.scene.postgres.restart(Shutdown::Fast);
    outbox.scene.reconnect();
    let refused = outbox.run(&["recover"]).expect(3);
    refused.says(&["public.outbox are updated", "outbox.version.column"]);
}

#[test]
fn a_topic_that_the_recovery_would_create_with_compaction_counts_as_compacted() {
    let mut outbox = Outbox::new("order")
        .with_faults()
        .set("outbox.sequence.column", "seq")
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "1");
    outbox.start().stop();
    outbox.scene.drop_slot();
    overlap(&mut outbox, "null");
    outbox.run(&["recover", "--dry-run"]).expect(0);
    outbox = outbox.set("topic.creation.default.cleanup.policy", "compact");
    outbox.run(&["recover"]).expect(3).says(&UNKNOWN_ORDER);
}

#[test]
fn a_topic_that_the_broker_would_create_with_compaction_counts_as_compacted() {
    let kafka = Kafka::start(&Options {
        properties: &[("log.cleanup.policy", "compact")],
        ..Options::default()
    });
    let scene = Scene::bare("order", Postgres::shared(), kafka);
    let mut outbox = Outbox::in_scene(scene, "outbox.sql")
        .with_faults()
        .set("outbox.sequence.column", "seq");
    outbox.start().stop();
    outbox.scene.drop_slot();
    overlap(&mut outbox, "null");
    let without_topic_creation = outbox.connector.clone();
    outbox = outbox
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "1")
        .set("topic.creation.default.cleanup.policy", "delete");
    outbox.run(&["recover", "--dry-run"]).expect(0);
    outbox.connector = without_topic_creation;
    outbox.run(&["recover"]).expect(3).says(&UNKNOWN_ORDER);
}

#[test]
fn a_repair_leaves_out_the_events_of_a_compacted_key_whose_order_is_unknown() {
    let mut outbox = with_policy(Outbox::new("order").with_faults(), "compact");
    overlap(&mut outbox, "null");
    outbox.lose(4..=4);
    outbox.deliver(5..=5);
    let repair = outbox.run(&["verify", "--repair"]).expect(3);
    repair.says(&[
        "resend the newest event of its key",
        "walpost resend",
        "repaired 1 event",
    ]);
    resend(&mut outbox, 6);
    resend(&mut outbox, 9);
    assert_eq!(counts(&outbox.json(&["verify"], 0)), "published 5");
    outbox.assert_exactly([3, 6, 9, 4, 5]);
}

#[test]
fn a_lower_version_leaves_no_row_out() {
    for policy in ["compact", "delete"] {
        let mut outbox = with_gap(configured(Outbox::new("order").with_faults()), policy);
        outbox.scene.sql(&event(6, "1"));
        outbox.scene.sql(&event(9, "2"));
        outbox.run(&["recover"]).expect(0).says(&[CONTRADICTED]);
        outbox.assert_exactly([3, 6, 9]);
        assert_eq!(counts(&outbox.json(&["verify"], 0)), "published 3");

        outbox.scene.drop_slot();
        outbox.insert([12]);
        outbox.insert([15]);
        let log = outbox.run(&["recover"]).expect(0).stderr;
        assert!(!log.contains(CONTRADICTED), "{log}");
        outbox.assert_exactly([3, 6, 9, 12, 15]);
    }
}

#[test]
fn versions_that_start_again_in_the_gap_stop_a_recovery_or_cause_a_warning() {
    let recreated = |outbox, policy| {
        let mut outbox = with_gap(configured(outbox), policy);
        outbox.insert([6]);
        outbox.scene.sql(&event(9, "1"));
        outbox
    };
    let outbox = recreated(Outbox::new("order"), "compact");
    outbox.run(&["recover"]).expect(3).says(&UNKNOWN_ORDER);
    outbox.run(&["recover", "--force"]).expect(0);
    outbox.assert_exactly([3, 6, 9]);

    let outbox = recreated(with_commit_times(), "delete");
    outbox.run(&["recover"]).expect(0).says(&[CONTRADICTED]);
    outbox.assert_exactly([3, 6, 9]);

    // One transaction gives both rows the same time.
    let mut outbox = with_gap(configured(Outbox::new("order")), "delete");
    outbox.scene.sql(&[event(6, "9"), event(9, "8")].join(";"));
    outbox.run(&["recover"]).expect(0).says(&[CONTRADICTED]);
}

#[test]
fn a_higher_version_of_a_deleted_aggregate_is_neither_missing_nor_repaired() {
    let mut outbox = with_policy(configured(Outbox::new("order")), "compact");
    let mut walpost = outbox.start();
    outbox.scene.sql(&event(6, "1"));
    outbox.catch_up();
    walpost.stop();
    // As compaction would.
    let (kafka, topic) = (&outbox.scene.kafka, outbox.topic());
    kafka.replace_topic(&topic, 1, &outbox.scene.records("order")[1..]);
    kafka.set_topic(&topic, &[("cleanup.policy", "compact")]);
    let result = outbox.json(&["verify", "--repair"], 0);
    assert_eq!(counts(&result), "published 1, unknown 1");
    outbox.assert_exactly([6]);
}
