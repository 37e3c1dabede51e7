//! `walpost resend`.

use serde_json::json;

use crate::sink::Writer;
use crate::support::command::{Finished, run, run_with};
use crate::support::connector::write_files;
use crate::support::consumer::numbers;
use crate::support::outbox::Outbox;
use crate::support::{Postgres, wait};

/// An outbox with serial ids and a topic of one partition. Events are inserted in order, so event `n` has id `n`.
fn numbered(policy: &str) -> Outbox {
    let mut outbox = Outbox::on("resend", Postgres::shared_at_least(15), "outbox.sql");
    outbox
        .scene
        .sql("alter table outbox drop id, drop resend, add id bigserial primary key");
    let topic = outbox.topic();
    outbox
        .scene
        .kafka
        .create_topic(&topic, 1, &[("cleanup.policy", policy)]);
    outbox
}

fn resend(outbox: &Outbox, ids: &[&str]) -> Finished {
    let files = write_files(&outbox.worker, &[&outbox.connector]);
    let mut words = vec!["resend"];
    words.extend(files.iter().map(String::as_str));
    words.push("--id");
    words.extend(ids);
    run(&words)
}

#[test]
fn a_delivered_event_costs_one_read_which_finds_its_key_in_any_partition() {
    let mut outbox = numbered("delete");
    outbox.deliver(1..=3);
    outbox.scene.kafka.grow_topic(&outbox.topic(), 2);
    let records = outbox.scene.records("order");
    let writer = Writer::to(&outbox.scene, "order");
    writer.raw(&[("id", "later".as_bytes())], |record| {
        record.key(records[0].key_text()).payload("{}").partition(1)
    });
    let files = write_files(&outbox.worker, &[&outbox.connector]);
    let mut words = vec!["resend"];
    words.extend(files.iter().map(String::as_str));
    words.extend(["--id", "1"]);
    run_with(&words, &[("WALPOST_LOG", "info,walpost::verify=debug")])
        .expect(0)
        .says(&["records_read=4", "behind a later event of its key: 1"]);
}

#[test]
fn rows_are_resent_unchanged_unless_the_stream_owes_one() {
    let mut outbox = numbered("delete")
        .with_faults()
        .set(
            "mark.sent.statement",
            "UPDATE outbox SET sent = true WHERE id = ANY (:ids)",
        )
        .set("mark.unsent.condition", "NOT sent");
    outbox
        .scene
        .sql("alter table outbox add sent boolean not null default false");
    let mut walpost = outbox.start();
    outbox.insert(1..=4);
    // walpost checks the first batch after its commit, and would mark row 1 again if it were unsent by then.
    wait::until("the rows are marked and checked", wait::SOON, || {
        walpost.get("/status").json()["connectors"][0]["marking"]["marked_rows"] == 4
    });
    let sent = "select count(*) from outbox where sent";
    assert_eq!(outbox.scene.number(sent), Some(4));
    outbox
        .scene
        .sql("update outbox set sent = false where id = 1");
    let versions = "select sum(xmin::text::bigint)::bigint from outbox";
    let before = outbox.scene.number(versions);
    let result = outbox.json(&["resend", "--id", "4", "--id", "1", "--id", "4"], 0);
    assert_eq!(result["resent"], 2);
    assert_eq!(result["out_of_order_ids"], json!(["1"]));
    assert_eq!(outbox.scene.number(versions), before);
    let records = outbox.scene.records("order");
    assert_eq!(numbers(&records), [1, 2, 3, 4, 1, 4]);
    assert_eq!(records[4].header("id"), records[0].header("id"));
    assert_eq!(records[4].header("resend"), Some("true"));
    assert_eq!(records[4].key_text(), records[0].key_text());
    walpost.stop();

    // Kafka has neither 2 nor 5, and both have new transaction ids. Only the slot tells them apart.
    outbox.expire();
    outbox.insert([5]);
    outbox.scene.sql("update outbox set sent = true");
    resend(&outbox, &["2", "5"])
        .expect(2)
        .says(&["id \"5\": the event is pending"]);
    resend(&outbox, &["2"]).expect(0).says(&["resent 1 event"]);
    outbox.scene.drop_slot();
    resend(&outbox, &["2"])
        .expect(3)
        .says(&["nothing was resent", " recover "]);
    assert_eq!(numbers(&outbox.scene.records("order")), [2]);
}

#[test]
fn a_compacted_topic_needs_a_stopped_connector_and_the_newest_event_of_a_key() {
    let mut outbox = numbered("compact");
    // No stored column has the key, and transaction markers lie between the records.
    outbox.worker = outbox.scene.worker_for(true);
    outbox.connector = outbox
        .connector
        .router("computed.text.key", "${type}-${aggregateid}")
        .router("table.field.event.key", "key");
    let mut walpost = outbox.start();
    outbox.insert(1..=4);
    outbox.catch_up();
    resend(&outbox, &["4"])
        .expect(2)
        .says(&["stop the connector"]);
    walpost.stop();
    resend(&outbox, &["1", "2", "4"])
        .expect(2)
        .says(&["id \"1\", \"4\": a compacted topic"]);
    resend(&outbox, &["1"])
        .expect(2)
        .says(&["would overwrite a later event"]);
    assert_eq!(
        resend(&outbox, &["2", "4"]).expect(0).stdout,
        "resent 2 events\n"
    );
    let records = outbox.scene.records("order");
    assert_eq!(numbers(&records), [1, 2, 3, 4, 2, 4]);
    assert_eq!(records[5].key_text(), "T-k1");

    // Without its row, the key's last record may be earlier or later.
    outbox.scene.sql("delete from outbox where id = 4");
    resend(&outbox, &["1"])
        .expect(0)
        .says(&["behind a later event of its key: 1", "compaction keeps"]);
}

#[test]
fn nothing_is_resent_that_the_connector_would_withhold() {
    let mut outbox = numbered("delete").allowing_codes(&[
        "event_dead_lettered",
        "publication_mismatch",
        "verification_failed",
    ]);
    let letters = outbox.scene.topic("dead");
    outbox = outbox
        .set("publication.name", "part")
        .set("publication.autocreate.mode", "disabled")
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &letters)
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    outbox.scene.sql(
        "alter table outbox drop constraint outbox_aggregatetype_check, drop constraint outbox_pkey;
         create publication part for table outbox where (id <> 3) with (publish = 'insert')",
    );
    let mut walpost = outbox.start();
    outbox.insert(1..=3);
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload) values ('not a topic', 'k1', 'T', '1')",
    );
    outbox.catch_up();
    walpost.stop();
    resend(&outbox, &["1", "2", "4"]).expect(2).says(&[
        "id \"1\": its aggregate is blocked",
        "id \"4\": the event has a pending dead-letter record",
    ]);
    outbox.run(&["dlq", "discard", "--all"]).expect(0);
    outbox
        .run(&["locate", "--id", "4"])
        .expect(0)
        .says(&["outbox_resend", " resend --id=4 "]);
    resend(&outbox, &["2", "4"])
        .expect(4)
        .says(&["id \"4\": the row is poison"]);
    outbox.scene.sql("update outbox set id = 1 where id = 4");
    resend(&outbox, &["1", "2", "3", "it's"])
        .expect(2)
        .says(&["id \"3\", \"it's\": no row", "id \"1\": several rows"]);
    outbox = outbox.set("transforms", "outbox,drop").set(
        "transforms.drop.type",
        "org.apache.kafka.connect.transforms.Filter",
    );
    resend(&outbox, &["2"]).expect(2).says(&["drops the event"]);
    outbox.assert_exactly(1..=2);
}

#[test]
fn a_payload_that_no_mask_fits_is_not_resent_with_fail() {
    let mut outbox = numbered("delete");
    outbox.deliver(1..=1);
    let outbox = outbox
        .set("column.rule.mismatch.strategy", "fail")
        .set("column.mask.with.3.chars", "public.outbox.payload");
    resend(&outbox, &["1"])
        .expect(2)
        .says(&["public.outbox.payload is not masked"]);
    outbox.assert_exactly(1..=1);
}
