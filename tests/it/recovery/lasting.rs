//! A warning that no comparison can clear outlasts restarts and takeovers, until an operator dismisses it.

use serde_json::Value;

use crate::support::advice::{Step, paste, wait_for_disconnect};
use crate::support::outbox::{Outbox, insert};
use crate::support::pause::Pauses;
use crate::support::table_oracle::problems;
use crate::support::verification::{connector, wait_for};
use crate::support::{Walpost, wait};

const DELETED: &str = "rows of public.outbox may have been deleted";

/// Waits until the status has a problem with `text`, and returns it.
#[track_caller]
fn wait_problem(walpost: &mut Walpost, text: &str) -> Value {
    wait::value(text, wait::SOON, || {
        let status = walpost.get("/status").json();
        let found = problems(&status)
            .iter()
            .find(|problem| problem.to_string().contains(text));
        found.cloned()
    })
}

#[track_caller]
fn wait_well(walpost: &mut Walpost) {
    wait::until("all is well", wait::SOON, || {
        walpost.get("/status").json()["verdict"]["level"] == "well"
    });
}

/// Waits until the stored offset of the connector `name` has `text`.
#[track_caller]
fn wait_stored(walpost: &mut Walpost, name: &str, text: &str) {
    let path = format!("/connectors/{name}/offsets");
    wait::until(text, wait::SOON, || walpost.get(&path).body.contains(text));
}

/// Asserts that the problem with `text` outlasts a kill, that the step in the status dismisses it, and that the
/// first process does not raise it again.
#[track_caller]
pub(crate) fn assert_lasts_until_dismissed(walpost: &mut Walpost, name: &str, text: &str) {
    wait_problem(walpost, text);
    wait_stored(walpost, name, "walpost_losses");
    let mut standby = walpost.again().allowing_any_warning();
    wait_for(&mut standby, |status| status["state"] == "standby");
    walpost.kill();
    standby.wait_streaming();
    let problem = wait_problem(&mut standby, text);

    *walpost = standby.again().allowing_any_warning();
    wait_for(walpost, |status| status["state"] == "standby");
    let step = Step::listed_in(&problem).pop().unwrap();
    assert!(
        step.is_manual && step.text.contains("--dismiss"),
        "{problem}"
    );
    paste(&step.text, standby.port()).expect(0);
    standby.kill();
    walpost.wait_streaming();
    let status = walpost.get("/status").body;
    assert!(!status.contains(text), "{status}");
}

/// As a file from Debezium, without recovery.
fn plain() -> Outbox {
    let mut outbox = Outbox::new("lasting");
    outbox.connector = outbox.connector.without("offset.gap.strategy");
    outbox
}

fn alter_publication(outbox: &Outbox, action: &str) -> String {
    format!(
        "alter publication {} {action} table outbox",
        outbox.scene.name
    )
}

/// The session stays connected, so Postgres counts its delete only after ten seconds.
#[test]
fn a_row_that_was_deleted_outside_the_publication_is_reported_until_a_dismissal() {
    for mut outbox in [
        plain().with_faults(),
        plain().with_faults().set("verify.interval.ms", "0"),
        plain().with_faults().set("verify.interval.ms", "1000"),
    ] {
        let mut walpost = outbox.start();
        wait_well(&mut walpost);
        for sql in [
            alter_publication(&outbox, "drop"),
            insert("outbox", [1]),
            "delete from outbox".to_owned(),
            alter_publication(&outbox, "add"),
        ] {
            outbox.scene.sql(&sql);
        }
        walpost.check_catalog();
        assert_lasts_until_dismissed(&mut walpost, &outbox.scene.name, DELETED);
        wait_well(&mut walpost);
    }
}

#[test]
fn deletes_that_were_noticed_before_a_restart_count_when_the_table_returns_to_the_publication() {
    let mut outbox = plain()
        .allowing_codes(&[
            "rows_deleted_before_publication",
            "table_not_published",
            "table_published_late",
        ])
        .set("verify.interval.ms", "1000")
        .set("table.include.list", "public.outbox");
    outbox.start().stop();
    outbox = outbox.set("publication.autocreate.mode", "disabled");
    let mut walpost = outbox.start();
    outbox.scene.sql(&alter_publication(&outbox, "drop"));
    walpost.check_catalog();
    wait_for(&mut walpost, |status| {
        status["loss_causes"][0]["is_current"] == true
    });
    let sql = format!("{}; delete from outbox", insert("outbox", [1]));
    outbox.scene.connect().batch_execute(&sql).unwrap();
    wait_problem(&mut walpost, DELETED);
    walpost.stop();

    outbox.scene.sql(&alter_publication(&outbox, "add"));
    wait_problem(&mut outbox.start(), DELETED);
}

#[test]
fn a_possible_loss_outlasts_an_interrupted_snapshot_and_needs_its_table() {
    let mut outbox = plain()
        .with_faults()
        .set("table.include.list", "public.outbox.*");
    outbox.deliver(1..=1);
    outbox
        .scene
        .sql("create table outbox2 (like outbox including all)");
    outbox = outbox.set("publication.autocreate.mode", "disabled");
    let mut walpost = outbox.spawn();
    wait_for(&mut walpost, |status| status["state"] == "streaming");
    wait_stored(&mut walpost, &outbox.scene.name, "open_cause");
    walpost.stop();
    outbox
        .scene
        .sql(&format!("{}; drop table outbox2", insert("outbox2", [2])));

    outbox = outbox.set("snapshot.mode", "always");
    let pauses = Pauses::new();
    let batch = pauses.at("snapshot_batch");
    let mut walpost = outbox.spawn_with(&pauses);
    batch.wait();
    walpost.kill();
    wait_for_disconnect(outbox.scene.client());
    wait_problem(&mut outbox.start(), "its table is gone");
}

#[test]
fn a_skipped_event_is_reported_until_a_dismissal() {
    let mut outbox = plain().with_faults().set("errors.tolerance", "all");
    let mut walpost = outbox.start();
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload, version)
         values ('order', 'k', 'T', to_jsonb(repeat('x', 3000000)), 1)",
    );
    outbox.catch_up();
    assert_lasts_until_dismissed(&mut walpost, &outbox.scene.name, "1 event skipped");
    assert_eq!(connector(&mut walpost)["skipped_events"], 0);
}
