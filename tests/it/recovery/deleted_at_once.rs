//! A recovery loses no event whose row the application has deleted at once, and does not run on a clone.

use std::sync::Arc;

use crate::postgres::failover::wait_replayed;
use crate::support::Postgres;
use crate::support::outbox::{Outbox, insert};
use crate::support::verification::{through_now, wait_for};

fn insert_and_delete(outbox: &mut Outbox, n: i64) {
    let insert = insert("outbox", [n]);
    let sql = format!("{insert}; delete from outbox where version = {n}");
    outbox.scene.sql(&sql);
}

#[test]
fn vanished_rows_stop_a_later_recovery_and_a_cleanup_of_verified_rows_does_not() {
    let mut outbox =
        Outbox::on("vanish", Postgres::private(&[]), "outbox.sql").set("verify.interval.ms", "100");
    let mut walpost = outbox.start();
    outbox.insert(1..=2);
    through_now(&mut walpost);
    outbox.scene.sql("delete from outbox where version = 1");
    through_now(&mut walpost);
    walpost.stop();
    outbox.scene.drop_slot();
    outbox.insert([3]);
    let mut walpost = outbox.start();
    through_now(&mut walpost);

    insert_and_delete(&mut outbox, 4);
    outbox.insert([5]);
    wait_for(&mut walpost, |status| {
        status["verification"].to_string().contains("rows_deleted")
    });
    outbox.insert([6]);
    outbox.catch_up();
    walpost.stop();
    outbox = outbox.set("verify.interval.ms", "0");
    outbox.deliver(7..=7);
    outbox.scene.drop_slot();
    insert_and_delete(&mut outbox, 8);
    outbox.insert([9]);
    outbox
        .spawn()
        .expect_exit(3, &["right after their delivery", "recover --force"]);
    outbox.assert_exactly(1..=7);
    outbox.run(&["recover", "--force"]).expect(0);
    outbox.assert_exactly((1..=7).chain([9]));
}

#[test]
fn the_events_of_a_recreated_slot_follow_those_of_the_gap() {
    for exactly_once in [false, true] {
        let mut outbox = Outbox::new("recreated");
        outbox.worker = outbox.scene.worker_for(exactly_once);
        outbox.deliver(1..=3);
        outbox.scene.drop_slot();
        outbox.insert(4..=6);
        outbox
            .scene
            .sql("select pg_create_logical_replication_slot(current_database(), 'pgoutput')");
        insert_and_delete(&mut outbox, 7);
        outbox.insert(8..=10);
        outbox.deliver(11..=11);
        outbox.assert_exactly(1..=11);
    }
}

#[test]
fn a_copy_that_was_promoted_while_the_original_ran_is_not_recovered_automatically() {
    let primary = Postgres::primary(15, &[]);
    let mut outbox = Outbox::on("clone", Arc::clone(&primary), "outbox.sql");
    outbox.deliver(1..=3);
    let clone = primary.standby(&[]);
    wait_replayed(&mut outbox.scene, &clone);
    clone.promote();
    outbox.deliver(4..=4);
    let mut client = clone.connect(&outbox.scene.name);
    client.batch_execute(&insert("outbox", [100])).unwrap();
    outbox = outbox.set("database.port", &clone.port().to_string());
    outbox
        .spawn()
        .expect_exit(3, &["may be a clone", "walpost recover"]);

    outbox = outbox.set("database.port", &primary.port().to_string());
    outbox.deliver(5..=5);
    outbox.assert_exactly(1..=5);
}
