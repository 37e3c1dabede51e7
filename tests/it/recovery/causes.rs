//! A cause that may have lost events stays until a comparison clears it, also with `verify.interval.ms=0`.

use serde_json::Value;

use crate::support::outbox::{Outbox, insert};
use crate::support::verification::{connector, wait_for};
use crate::support::{Postgres, postgres};

/// A stopped connector with the default gap strategy, and a second outbox that its publication lacks.
fn with_unpublished_table(outbox: Outbox) -> Outbox {
    let mut outbox = outbox.set("table.include.list", "public.outbox.*");
    outbox.connector = outbox.connector.without("offset.gap.strategy");
    outbox.deliver(1..=1);
    (outbox.scene).sql("create table outbox2 (like outbox including all)");
    outbox
}

fn has_no_cause(status: &Value) -> bool {
    status["loss_causes"].as_array().is_some_and(Vec::is_empty)
}

#[track_caller]
fn assert_outlasts_a_restart(outbox: &Outbox, why: &str) {
    for _ in 0..2 {
        let mut walpost = outbox.start();
        let status = wait_for(&mut walpost, |status| {
            status["loss_causes"][0]["clearable"] == false
        });
        let cause = &status["loss_causes"][0];
        assert!(
            cause["cause"].as_str().unwrap().contains("outbox2"),
            "{cause}"
        );
        assert!(cause["why_not"].as_str().unwrap().contains(why), "{cause}");
        assert_eq!(walpost.metrics().get("walpost_loss_causes", &[]), Some(1.0));
        walpost.stop();
    }
}

#[test]
fn a_comparison_replaces_the_cause_with_the_missing_events_which_outlast_a_restart() {
    let mut outbox = with_unpublished_table(
        Outbox::new("causes")
            .allowing_codes(&["events_missing", "table_published_late"])
            .set("verify.interval.ms", "0"),
    );
    outbox.scene.sql(&insert("outbox2", [2]));
    // The deletes of another table do not matter.
    outbox.scene.sql("delete from outbox");
    let mut walpost = outbox.start();
    let is_missing = |it: &Value| it["verification"]["missing_events"] == 1 && has_no_cause(it);
    let status = wait_for(&mut walpost, is_missing);
    assert!(status["verification"]["verified_through_timestamp_seconds"].is_null());
    walpost.stop();
    let mut walpost = outbox.start();
    wait_for(&mut walpost, is_missing);
    outbox.run(&["verify", "--all", "--repair"]).expect(0);
    wait_for(&mut walpost, |it| {
        it["verification"].is_null() && has_no_cause(it)
    });
}

#[test]
fn a_cause_that_has_lost_nothing_is_cleared_also_if_it_ends_during_a_restart() {
    let outbox = with_unpublished_table(
        Outbox::new("causes").allowing_codes(&["table_not_published", "table_published_late"]),
    );
    let mut outbox = outbox.set("publication.autocreate.mode", "disabled");
    let mut walpost = outbox.spawn();
    wait_for(&mut walpost, |it| {
        it["state"] == "streaming" && it["loss_causes"][0]["is_current"] == true
    });
    walpost.stop();
    // An open transaction may have inserted into the table.
    let mut open = outbox.scene.connect();
    let add = format!("alter publication {} add table outbox2", outbox.scene.name);
    outbox.scene.sql(&add);
    open.batch_execute("begin; select txid_current()").unwrap();
    outbox.insert([2]);
    let mut walpost = outbox.start();
    let cause = connector(&mut walpost)["loss_causes"][0].take();
    assert_eq!(
        cause["cause"],
        "events of public.outbox2 were not published for a time"
    );
    assert_eq!(
        (&cause["is_current"], &cause["clearable"]),
        (&false.into(), &true.into())
    );
    open.batch_execute("commit").unwrap();
    let status = wait_for(&mut walpost, has_no_cause);
    assert_eq!(status["verification"]["missing_events"], 0);
}

#[test]
fn a_cause_stays_if_its_rows_may_be_gone() {
    let outbox = with_unpublished_table(
        Outbox::new("causes")
            .allowing_codes(&["rows_deleted_before_publication", "table_published_late"]),
    );
    let sql = format!("{}; delete from outbox2", insert("outbox2", [2]));
    outbox.scene.connect().batch_execute(&sql).unwrap();
    assert_outlasts_a_restart(&outbox, "may have been deleted");
}

#[test]
fn a_cause_stays_if_its_rows_cannot_be_compared() {
    let outbox = Outbox::on("causes", Postgres::private(&[]), "outbox.sql")
        .allowing_codes(&["table_published_late", "verification_failed"]);
    let mut outbox = with_unpublished_table(outbox).set("database.user", "reader");
    outbox.scene.sql(&insert("outbox2", [2]));
    outbox.scene.sql(&format!(
        "create role reader login replication password '{}'; alter publication {} add table outbox2",
        postgres::PASSWORD,
        outbox.scene.name
    ));
    assert_outlasts_a_restart(&outbox, "needs SELECT");
}

#[test]
fn a_dismissal_or_a_forced_recovery_ends_a_cause_whose_rows_may_be_gone() {
    let mut outbox = with_unpublished_table(Outbox::new("causes").allowing_codes(&[
        "rows_deleted_before_publication",
        "table_not_published",
        "table_published_late",
    ]));
    let write = |outbox: &Outbox, table: &str| {
        let sql = format!("{}; delete from {table}", insert(table, [2]));
        outbox.scene.connect().batch_execute(&sql).unwrap();
    };
    write(&outbox, "outbox2");
    let mut walpost = outbox.start();
    wait_for(&mut walpost, |it| {
        it["loss_causes"][0]["clearable"] == false
    });
    let url = format!("127.0.0.1:{}", walpost.port());
    outbox
        .run(&["verify", "--dismiss", "--url", &url])
        .expect(0);
    assert!(has_no_cause(&connector(&mut walpost)));
    walpost.stop();
    let mut walpost = outbox.start();
    assert!(has_no_cause(&connector(&mut walpost)));
    walpost.stop();

    // A cause that lasts until the connector stops is stored.
    (outbox.scene).sql("create table outbox3 (like outbox including all)");
    write(&outbox, "outbox3");
    let mut outbox = outbox.set("publication.autocreate.mode", "disabled");
    let mut walpost = outbox.spawn();
    wait_for(&mut walpost, |it| {
        it["state"] == "streaming" && it["loss_causes"][0]["is_current"] == true
    });
    walpost.stop();
    let add = format!("alter publication {} add table outbox3", outbox.scene.name);
    outbox.scene.sql(&add);
    outbox.run(&["recover", "--force"]).expect(0);
    let status = connector(&mut outbox.start());
    assert!(has_no_cause(&status), "{status}");
}
