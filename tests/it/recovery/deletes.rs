//! Evidence that no row of a gap was deleted belongs to its table, whoever has written the offset.

use std::sync::Arc;

use super::deleted_at_once::has_possible_loss;
use crate::postgres::failover::wait_replayed;
use crate::support::connector::write_files;
use crate::support::outbox::{Outbox, counts, insert};
use crate::support::postgres::Shutdown;
use crate::support::verification::{summary, through_now, unix_seconds};
use crate::support::{Postgres, Walpost, consumer, scene, wait};

const MAY_LACK: &str = "may lack rows of the gap";

/// `sql/cleanup.sql` is installed for the first one.
fn two_tables(postgres: Arc<Postgres>) -> Outbox {
    let mut outbox = Outbox::on("deletes", postgres, "outbox.sql");
    (outbox.scene).sql("create table outbox2 (like outbox including all)");
    outbox.scene.sql(&scene::file("cleanup.sql"));
    outbox.set("table.include.list", "public.outbox.*")
}

/// Runs `sql`, and waits until the statistics of `table` have more deletes.
pub(super) fn delete(outbox: &mut Outbox, table: &str, sql: &str) {
    let counted = format!("select pg_stat_get_tuples_deleted('{table}'::regclass)");
    let before = outbox.scene.number(&counted);
    outbox.scene.connect().batch_execute(sql).unwrap();
    wait::until("the statistics count it", wait::SOON, || {
        outbox.scene.number(&counted) > before
    });
}

#[test]
fn the_cutoff_of_the_outbox_excuses_no_delete_of_another_table() {
    let mut outbox = two_tables(Postgres::at_least(15, &[])).with_faults();
    let mut walpost = outbox.start();
    outbox.insert([1]);
    outbox.scene.sql(&insert("outbox2", [2]));
    outbox.catch_up();
    (outbox.scene).sql("call outbox_delete_older_than(interval '0')");
    walpost.stop();
    outbox.scene.drop_slot();
    outbox.insert([4]);
    outbox.scene.sql(&insert("outbox2", [5]));
    let planned = outbox.json(&["recover", "--dry-run"], 0);
    assert_eq!(planned["missing"], 2, "{planned}");

    outbox.scene.sql("delete from outbox2");
    let reason = format!("table public.outbox2 {MAY_LACK}");
    (outbox.run(&["recover"]).expect(3)).says(&[&reason, "--force"]);
    let mut walpost = outbox.start();
    walpost.wait_complaint(&[&reason]);
    assert!(has_possible_loss(&mut walpost));
    outbox.assert_exactly([1, 2, 4]);
}

fn fail_over(outbox: &mut Outbox) {
    let standby = outbox.scene.postgres.standby(&[]);
    wait_replayed(&mut outbox.scene, &standby);
    outbox.scene.postgres.stop(Shutdown::Immediate);
    standby.promote();
    let port = standby.port().to_string();
    outbox.connector = outbox.connector.clone().set("database.port", &port);
    outbox.scene.postgres = standby;
    outbox.scene.reconnect();
}

#[test]
fn a_failover_while_idle_leaves_a_possible_loss_only_if_the_offset_has_recorded_deletes() {
    for has_deletes in [false, true] {
        let mut outbox = Outbox::on("deletes", Postgres::primary(15, &[]), "outbox.sql")
            .with_faults()
            .plain();
        outbox.deliver(1..=2);
        if has_deletes {
            let sql = "delete from outbox where version = 1";
            delete(&mut outbox, "outbox", sql);
            outbox.deliver(3..=3);
        } else {
            outbox.insert([3]);
        }
        fail_over(&mut outbox);
        outbox.insert([4]);
        let mut walpost = outbox.start();
        assert_eq!(has_possible_loss(&mut walpost), has_deletes);
        outbox.assert_exactly(1..=4);
    }
}

#[test]
fn a_long_transaction_leaves_a_possible_loss_because_its_session_reports_no_delete() {
    let mut outbox = Outbox::on("deletes", Postgres::at_least(15, &[]), "outbox.sql")
        .with_faults()
        .plain();
    outbox.deliver(1..=1);
    outbox.scene.drop_slot();
    outbox.insert(2..=3);
    let mut session = outbox.scene.connect();
    let sql = "begin; delete from outbox where version = 2; commit; begin";
    session.batch_execute(sql).unwrap();
    let files = write_files(&outbox.worker, &[&outbox.connector]);
    let mut walpost = Walpost::start_files(files, &[("WALPOST_SKIP_STATISTICS_WAIT", "false")])
        .allowing_any_warning();
    walpost.wait_streaming();
    walpost.wait_complaint(&["in a long transaction"]);
    assert!(has_possible_loss(&mut walpost));
    outbox.assert_exactly([1, 3]);
}

#[test]
fn a_cutoff_excuses_only_the_deletes_of_the_cleanup() {
    const UNCOUNTED: &str = "that sql/cleanup.sql has not counted";
    let mut outbox = Outbox::on("deletes", Postgres::at_least(15, &[]), "outbox.sql").with_faults();
    outbox.scene.sql(&scene::file("cleanup.sql"));
    // A delete from before the gap is no obstacle.
    at_once(&mut outbox, 9);
    (outbox.scene).sql("alter table outbox alter created_at set default now() - interval '2 days'");
    outbox.deliver(1..=2);
    outbox.scene.drop_slot();
    (outbox.scene).sql("alter table outbox alter created_at set default now()");
    outbox.insert(3..=4);
    (outbox.scene).sql("call outbox_delete_older_than(interval '1 day')");
    let planned = outbox.json(&["recover", "--dry-run"], 0);
    assert_eq!(counts(&planned), "missing 2");

    // The session reports the delete to the statistics only after some seconds.
    outbox.scene.sql("select count(*) from outbox");
    outbox.scene.sql("delete from outbox where version = 3");
    (outbox.run(&["recover"]).expect(3)).says(&[MAY_LACK, UNCOUNTED, "--force"]);
    outbox.scene.sql("select pg_stat_reset()");
    (outbox.run(&["recover"]).expect(3)).says(&[MAY_LACK, "statistics do not reach back"]);
    outbox.run(&["recover", "--force"]).expect(0);
    outbox.assert_exactly([1, 2, 4]);
}

#[test]
fn a_cutoff_excuses_no_truncation() {
    let mut outbox =
        Outbox::on("deletes", Postgres::shared_at_least(15), "outbox.sql").with_faults();
    outbox.scene.sql(&scene::file("cleanup.sql"));
    let mut walpost = outbox.start();
    outbox.insert([1]);
    outbox.catch_up();
    (outbox.scene).sql("call outbox_delete_older_than(interval '0')");
    walpost.stop();
    outbox.start().stop();
    outbox.scene.drop_slot();
    outbox.insert([2]);
    outbox.run(&["recover", "--dry-run"]).expect(0);
    outbox.scene.sql("truncate outbox");
    outbox.run(&["recover"]).expect(3).says(&[MAY_LACK]);
}

#[test]
fn a_truncated_table_explains_no_delete_of_another_table_to_background_verification() {
    let mut outbox = two_tables(Postgres::private(&[])).set("verify.interval.ms", "100");
    let mut walpost = outbox.start();
    outbox.insert(1..=3);
    outbox.scene.sql(&insert("outbox2", [4]));
    through_now(&mut walpost);
    outbox.scene.sql("truncate outbox");
    through_now(&mut walpost);
    walpost.stop();
    // The second row is the witness, and stays.
    outbox.scene.sql(&insert("outbox2", [5, 6]));
    delete(
        &mut outbox,
        "outbox2",
        "delete from outbox2 where version = 5",
    );
    let restarted = unix_seconds();
    let mut walpost = outbox.start();
    let verification = through_now(&mut walpost);
    assert_eq!(summary(&verification), "verified 5, rows_deleted");
    let until = verification["unverified"][0]["until_timestamp_seconds"].as_f64();
    assert!(until >= Some(restarted), "{verification}");
}

/// Delivers what `write` inserts, then replaces the offset with one of Debezium's, and loses the slot.
fn taken_over(write: impl FnOnce(&mut Outbox)) -> Outbox {
    let mut outbox = Outbox::new("deletes").with_faults();
    let mut walpost = outbox.start();
    write(&mut outbox);
    outbox.catch_up();
    walpost.stop();
    let (lsn, scene) = (outbox.scene.position(), &mut outbox.scene);
    let key = format!(r#"["{0}",{{"server":"{0}"}}]"#, scene.name);
    let value = format!(
        r#"{{"lsn_proc":{lsn},"messageType":"INSERT","lsn_commit":{lsn},"lsn":{lsn},"txId":7,"ts_usec":1}}"#
    );
    consumer::write(
        &scene.kafka.bootstrap(),
        &scene.offset_topic(),
        &key,
        &*value,
    );
    scene.drop_slot();
    outbox
}

fn at_once(outbox: &mut Outbox, n: i64) {
    let sql = insert("outbox", [n]) + &format!("; delete from outbox where version = {n}");
    delete(outbox, "outbox", &sql);
}

#[test]
fn with_debeziums_offset_a_table_whose_rows_are_deleted_at_once_needs_force() {
    let mut outbox = taken_over(|outbox| at_once(outbox, 1));
    at_once(&mut outbox, 2);
    let refused = outbox.run(&["recover"]).expect(3);
    refused.says(&[MAY_LACK, "rows were deleted", "--force"]);
    // As after a failover.
    outbox.scene.sql("select pg_stat_reset()");
    (outbox.run(&["recover"]).expect(3)).says(&[MAY_LACK, "it is empty"]);
    let forced = outbox.run(&["recover", "--force"]).expect(0);
    forced.says(&["events may be lost"]);
    outbox.deliver(3..=3);
    outbox.assert_exactly([1, 3]);

    // An older row is no evidence once a later one is gone.
    let mut outbox = taken_over(|outbox| {
        outbox.insert([1]);
        at_once(outbox, 4);
    });
    at_once(&mut outbox, 7);
    outbox.run(&["recover"]).expect(3).says(&[MAY_LACK]);
}

#[test]
fn with_debeziums_offset_the_row_of_the_last_record_is_evidence() {
    let mut outbox = taken_over(|outbox| [1, 4].into_iter().for_each(|n| outbox.insert([n])));
    outbox.insert([7]);
    delete(
        &mut outbox,
        "outbox",
        "delete from outbox where version = 1",
    );
    let result = outbox.json(&["recover"], 0);
    assert_eq!(counts(&result), "published 1, missing 1");
    outbox.assert_exactly([1, 4, 7]);
}

#[test]
fn a_late_table_whose_first_row_was_just_deleted_keeps_its_event() {
    let mut outbox = Outbox::new("deletes")
        .allowing_codes(&[
            "recovery_rejected",
            "rows_deleted_before_publication",
            "table_published_late",
        ])
        .set("table.include.list", "public.outbox.*");
    outbox.deliver(1..=1);
    (outbox.scene).sql("create table outbox2 (like outbox including all)");
    let mut writer = outbox.scene.connect();
    let event = |n| {
        let insert = crate::support::outbox::insert("outbox2", [n]);
        format!("{insert}; delete from outbox2")
    };
    // A session reports its statistics at most once a second, and otherwise after ten idle seconds.
    writer.batch_execute("table outbox").unwrap();
    writer.batch_execute(&event(0)).unwrap();
    let add = format!("alter publication {} add table outbox2", outbox.scene.name);
    writer.batch_execute(&add).unwrap();
    writer.batch_execute(&event(2)).unwrap();
    let refused = outbox
        .run(&["recover"])
        .expect(3)
        .says(&["rows were deleted", "verify --all --repair"]);
    assert!(!refused.text().contains("--force"), "{}", refused.text());

    let mut walpost = outbox.start();
    walpost.wait_complaint(&["rows were deleted", "as with offset.gap.strategy=stop"]);
    outbox.insert([3]);
    outbox.catch_up();
    let status = walpost.get("/status").body;
    assert!(status.contains("entered the publication late"), "{status}");
    walpost.stop();
    outbox.assert_exactly(1..=3);
}
