//! Background verification without `verify.interval.ms`.

use std::time::Duration;

use serde_json::Value;

use crate::support::outbox::Outbox;
use crate::support::verification::{connector, summary, through, wait_for};
use crate::support::{Postgres, Walpost, postgres, wait};

/// The first run begins a minute after the start.
const FIRST_RUN: Duration = Duration::from_secs(150);

/// A file from Debezium that takes no snapshot.
fn plain() -> Outbox {
    let mut outbox =
        Outbox::on("unset", Postgres::private(&[]), "outbox.sql").set("snapshot.mode", "no_data");
    outbox.connector = outbox.connector.without("offset.gap.strategy");
    outbox
}

fn first_result(walpost: &mut Walpost) -> Value {
    wait::value("a run has finished", FIRST_RUN, || {
        let verification = connector(walpost)["verification"].take();
        through(&verification).map(|_| verification)
    })
}

#[track_caller]
fn assert_off(outbox: &Outbox, reason: &str) -> Walpost {
    let mut walpost = Walpost::start(&outbox.worker, &[&outbox.connector]);
    walpost.wait_ready();
    let status = wait_for(&mut walpost, |status| {
        status["state"] == "streaming" && status["verification_off_reason"].is_string()
    });
    assert!(status["verification"].is_null(), "{status}");
    let verdict = walpost.get("/status").json()["verdict"].take();
    assert_eq!(verdict["level"], "well", "{verdict}");
    let verification = &verdict["connectors"][0]["verification"];
    assert_eq!(verification["text"], "verification off");
    let remark = verification["remarks"][0].as_str().unwrap();
    assert!(remark.contains(reason), "{remark}");
    walpost
}

#[test]
fn a_publication_that_lacks_insert_for_a_moment_is_noticed_but_earlier_rows_are_not_missing() {
    let mut outbox = plain().allowing_codes(&[
        "events_missing",
        "publication_mismatch",
        "table_not_published",
        "table_published_late",
    ]);
    outbox.insert([1]);
    let mut walpost = outbox.start();
    outbox.insert([2]);
    let alter = format!("alter publication {} set", outbox.scene.name);
    outbox.scene.sql(&format!("{alter} (publish = 'update')"));
    outbox.insert([3]);
    outbox.scene.sql(&format!("{alter} (publish = 'insert')"));
    let verification = first_result(&mut walpost);
    assert_eq!(summary(&verification), "verified 1, missing 1");
}

#[test]
fn an_unmet_requirement_turns_it_off_until_the_requirement_is_met() {
    let mut outbox = plain();
    let working = outbox.connector.clone();
    outbox = outbox
        .set("transforms", "outbox,drop")
        .set(
            "transforms.drop.type",
            "org.apache.kafka.connect.transforms.DropHeaders",
        )
        .set("transforms.drop.headers", "id");
    assert_off(&outbox, "no event id").stop();

    outbox.scene.sql(&format!(
        "create role reader login replication password '{}'",
        postgres::PASSWORD
    ));
    outbox.connector = working
        .set("database.user", "reader")
        .set("publication.autocreate.mode", "disabled");
    let mut walpost = assert_off(&outbox, "needs SELECT");
    outbox.insert([1]);
    outbox.scene.sql("grant select on outbox to reader");
    assert_eq!(summary(&first_result(&mut walpost)), "verified 1");
    assert!(connector(&mut walpost)["verification_off_reason"].is_null());
    walpost.stop();
}
