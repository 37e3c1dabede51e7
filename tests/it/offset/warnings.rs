//! `offsets reset` and `offsets set` warn if, and only if, the next start skips events.

use std::sync::Arc;

use crate::support::command::run;
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::postgres::Shutdown;
use crate::support::{Postgres, http, wait};

/// Sets the offset to `lsn`, or resets it. Returns whether that recommended a recovery.
fn warns(outbox: &Outbox, lsn: Option<i64>) -> bool {
    let verb = if lsn.is_some() { "set" } else { "reset" };
    let mut words = vec!["offsets".to_owned(), verb.to_owned()];
    words.extend(write_files(&outbox.worker, &[&outbox.connector]));
    words.extend(lsn.map(|lsn| format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)));
    let finished = run(&words.iter().map(String::as_str).collect::<Vec<_>>());
    let text = finished.expect(0).text();
    assert!(!text.contains("\"error\""), "{text}");
    text.contains("walpost recover")
}

fn create_slot(outbox: &mut Outbox) {
    let name = outbox.scene.name.clone();
    (outbox.scene).sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
}

#[test]
fn a_later_lsn_a_recreated_slot_and_a_missing_slot_without_a_snapshot_skip_events() {
    let mut outbox = Outbox::new("offsets").with_faults();
    outbox.deliver(1..=2);
    outbox.insert([3]);
    let (confirmed, end) = (outbox.scene.confirmed(), outbox.scene.position());
    assert!(!warns(&outbox, None), "the slot has the events");
    assert!(!warns(&outbox, confirmed));
    assert!(warns(&outbox, Some(end)));
    assert!(!warns(&outbox, confirmed), "a rewind");

    outbox.scene.drop_slot();
    for (mode, skips) in [
        ("initial", false),
        ("when_needed", false),
        ("no_data", true),
    ] {
        outbox = outbox.set("snapshot.mode", mode);
        assert!(!warns(&outbox, confirmed));
        assert_eq!(warns(&outbox, None), skips, "{mode}");
    }
    assert!(!warns(&outbox, confirmed));
    create_slot(&mut outbox);
    outbox = outbox.set("snapshot.mode", "initial");
    assert!(
        warns(&outbox, None),
        "the new slot is adopted without a snapshot"
    );
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly(1..=3);
}

#[test]
fn the_end_of_a_forked_timeline_and_another_clusters_slot_skip_events() {
    let primary = Postgres::primary(15, &[]);
    let mut outbox = Outbox::on("offsets", Arc::clone(&primary), "outbox.sql").with_faults();
    outbox.deliver(1..=1);
    let standby = primary.standby(&[]);
    wait::until("the standby has the row", wait::SOON, || {
        let client = standby.try_connect(&outbox.scene.name);
        let row = client.and_then(|mut client| client.query_opt("select from outbox", &[]));
        row.is_ok_and(|row| row.is_some())
    });
    standby.stop(Shutdown::Fast);
    outbox.deliver(2..=2);
    primary.stop(Shutdown::Immediate);
    standby.start();
    standby.promote();
    outbox = outbox.set("database.port", &standby.port().to_string());
    outbox.scene.postgres = standby;
    outbox.scene.reconnect();
    outbox.insert([3]);
    let end = outbox.scene.position();
    assert!(warns(&outbox, Some(end)), "the commits since the fork");

    let other = Postgres::stranger();
    other.create_database(&outbox.scene.name);
    outbox = outbox.set("database.port", &other.port().to_string());
    outbox.scene.postgres = other;
    outbox.scene.reconnect();
    create_slot(&mut outbox);
    assert!(warns(&outbox, None), "another cluster's slot");
}

#[test]
fn the_rest_api_logs_the_warning() {
    let mut outbox = Outbox::new("offsets").with_faults();
    let mut walpost = outbox.start();
    outbox.catch_up();
    let (port, name) = (walpost.port(), outbox.scene.name.clone());
    let send = |method, path: &str| {
        http::send(port, method, &format!("/connectors/{name}/{path}"), &[], "").unwrap()
    };
    send("PUT", "stop");
    wait::until("the connector has stopped", wait::SOON, || {
        send("GET", "status").json()["connector"]["state"] == "STOPPED"
    });
    outbox.insert([1]);
    outbox.scene.drop_slot();
    create_slot(&mut outbox);
    assert_eq!(send("DELETE", "offsets").status, 200);
    walpost.wait_complaint(&["skips any events", "walpost recover"]);
}
