//! An outbox whose slot has no offset, and whose file asks for the existing rows.

use crate::support::outbox::Outbox;
use crate::support::verification::connector;

#[test]
fn new_topics_get_the_rows_that_the_slot_lacks_and_then_its_events() {
    let mut outbox = Outbox::new("no_offset")
        .allowing_codes(&[
            "offset_missing",
            "recovery_completed",
            "recovery_may_be_incomplete",
            "recovery_order_unknown",
            "snapshot_repeated",
        ])
        .set("offset.gap.strategy", "stop");
    outbox.insert(1..=3);
    outbox.scene.create_slot();
    outbox.insert(4..=9);
    outbox.scene.sql("delete from outbox where version = 4");
    outbox
        .run(&["check"])
        .expect(0)
        .says(&["the rows that the slot lacks"]);
    let mut walpost = outbox.start();
    outbox.catch_up();
    outbox.assert_exactly(1..=9);
    assert!(connector(&mut walpost)["loss_causes"][0].is_null());
}

#[test]
fn topics_with_records_make_it_a_gap_unless_the_slot_has_every_row() {
    let mut outbox = Outbox::new("no_offset")
        .with_faults()
        .set("offset.gap.strategy", "stop");
    outbox.deliver(1..=1);
    outbox.run(&["offsets", "reset"]).expect(0);
    outbox.scene.sql("delete from outbox");
    outbox.insert([2]);
    outbox.deliver(3..=3);

    outbox.lose(4..=4);
    outbox.deliver(5..=5);
    outbox.run(&["offsets", "reset"]).expect(0);
    outbox.insert([7]);
    let mut walpost = outbox.spawn();
    walpost.expect_exit(3, &["has no stored offset", "walpost recover"]);
    walpost.wait_code("offset_missing");
    outbox.assert_exactly([1, 2, 3, 5]);

    outbox = outbox.plain();
    outbox.deliver(8..=8);
    outbox.assert_exactly([1, 2, 3, 4, 5, 7, 8]);

    // As in a takeover that misses Debezium's offset, an expired event would follow a newer one of its key.
    outbox.expire();
    outbox.deliver(10..=10);
    outbox.run(&["offsets", "reset"]).expect(0);
    outbox.insert([11]);
    let texts = ["could follow a newer event", "offset.storage.topic"];
    outbox.spawn().expect_exit(3, &texts);
    outbox.assert_exactly([10]);
    outbox = outbox.set("snapshot.existing.slot", "stream");
    outbox.deliver(12..=12);
    outbox.assert_exactly(10..=12);
}
