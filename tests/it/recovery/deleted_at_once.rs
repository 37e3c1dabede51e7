//! A recovery loses no further event whose row the application deletes at once, reports those of the gap, and does not
//! run on a clone.

use std::sync::Arc;

use super::deletes::delete;
use crate::postgres::failover::wait_replayed;
use crate::support::command::run_files;
use crate::support::connector::write_files;
use crate::support::outbox::{Outbox, insert};
use crate::support::verification::{connector, summary, through_now, wait_for};
use crate::support::{Postgres, Walpost};

fn insert_and_delete(outbox: &mut Outbox, n: i64) {
    let insert = insert("outbox", [n]);
    let sql = format!("{insert}; delete from outbox where version = {n}");
    outbox.scene.sql(&sql);
}

/// Whether the status warns that the events of a gap may be missing.
pub(super) fn has_possible_loss(walpost: &mut Walpost) -> bool {
    let causes = connector(walpost)["loss_causes"].to_string();
    causes.contains("after a gap in its slot")
}

#[track_caller]
fn dismiss_possible_loss(outbox: &Outbox, walpost: &mut Walpost) {
    assert!(has_possible_loss(walpost), "{}", walpost.log());
    assert_ne!(walpost.get("/status").json()["verdict"]["level"], "well");
    let url = format!("http://127.0.0.1:{}", walpost.port());
    let words = ["verify", "--dismiss", "--url", &url];
    run_files(&words, &outbox.worker, &[&outbox.connector]).expect(0);
    assert!(!has_possible_loss(walpost));
}

#[test]
fn deleted_rows_leave_a_possible_loss_instead_of_a_stop_and_a_resent_row_does_not() {
    let mut outbox = Outbox::on("vanish", Postgres::at_least(15, &[]), "outbox.sql")
        .with_faults()
        .plain();
    // The restart precedes the first verification.
    outbox.deliver(1..=2);
    outbox = outbox.set("verify.interval.ms", "3600000");
    let mut walpost = outbox.start();
    let resend = "select outbox_resend(id) from outbox where version = 1";
    delete(&mut outbox, "outbox", resend);
    outbox.catch_up();
    walpost.stop();
    outbox = outbox.set("verify.interval.ms", "100");
    let mut walpost = outbox.start();
    assert_eq!(summary(&through_now(&mut walpost)), "verified 2");
    walpost.stop();
    outbox.scene.drop_slot();
    outbox.insert([3]);
    let mut walpost = outbox.start();
    assert!(!has_possible_loss(&mut walpost));
    through_now(&mut walpost);
    walpost.stop();

    // The last delivered row stays, and the session reports the second delete only after ten idle seconds.
    outbox.scene.drop_slot();
    let mut session = outbox.scene.connect();
    session.batch_execute(&insert("outbox", [4, 5])).unwrap();
    session
        .batch_execute("delete from outbox where version = 4")
        .unwrap();
    let files = write_files(&outbox.worker, &[&outbox.connector]);
    let mut walpost = Walpost::start_files(files, &[("WALPOST_SKIP_STATISTICS_WAIT", "false")])
        .allowing_any_warning();
    walpost.wait_streaming();
    dismiss_possible_loss(&outbox, &mut walpost);

    insert_and_delete(&mut outbox, 6);
    outbox.insert([7]);
    wait_for(&mut walpost, |status| {
        status["verification"].to_string().contains("rows_deleted")
    });
    walpost.stop();
    outbox.scene.drop_slot();
    insert_and_delete(&mut outbox, 8);
    outbox.insert([9]);
    outbox
        .run(&["recover"])
        .expect(3)
        .says(&["right after their delivery", "recover --force"]);
    outbox.run(&["check"]).expect(0).warns(&["a possible loss"]);
    let mut walpost = outbox.start();
    insert_and_delete(&mut outbox, 10);
    outbox.catch_up();
    walpost.stop();
    let mut walpost = outbox.start();
    dismiss_possible_loss(&outbox, &mut walpost);
    walpost.stop();
    outbox.assert_exactly([1, 2, 1, 3, 5, 6, 7, 9, 10]);

    outbox.scene.drop_slot();
    insert_and_delete(&mut outbox, 11);
    outbox = outbox.set("snapshot.mode", "when_needed");
    outbox.run(&["check"]).expect(0).warns(&["a possible loss"]);
    let mut walpost = outbox.start();
    assert!(!walpost.log().contains("recovery_completed"));
    dismiss_possible_loss(&outbox, &mut walpost);
}

#[test]
fn the_events_of_a_recreated_slot_follow_those_of_the_gap() {
    for exactly_once in [false, true] {
        let mut outbox = Outbox::new("recreated").with_faults();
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
    let mut outbox = Outbox::on("clone", Arc::clone(&primary), "outbox.sql")
        .with_faults()
        .plain();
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
    outbox = outbox.set("snapshot.mode", "when_needed");
    outbox
        .spawn()
        .expect_exit(3, &["may be a clone", "walpost recover"]);

    outbox = outbox.set("database.port", &primary.port().to_string());
    outbox.deliver(5..=5);
    outbox.assert_exactly(1..=5);
}
