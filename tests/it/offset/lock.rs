//! A change of a source's offset holds the setup lock.

use crate::support::command::run;
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::pause::Pauses;
use crate::support::{http, wait};

#[test]
fn no_command_or_request_changes_an_offset_while_another_session_has_the_lock() {
    let mut outbox =
        Outbox::new("lock").allowing_codes(&["offset_change_skips_events", "slot_orphaned"]);
    let name = outbox.scene.name.clone();
    let mut walpost = outbox.start();
    let port = walpost.port();
    let request = |method: &str, route: &str, body: &str| {
        let json = [("Content-Type", "application/json")];
        http::send(
            port,
            method,
            &format!("/connectors/{name}/{route}"),
            &json,
            body,
        )
        .unwrap()
    };
    assert!(request("PUT", "stop", "").status < 300);
    wait::until("the slot is free", wait::SOON, || {
        outbox.scene.walsender().is_none()
    });
    let before = request("GET", "offsets", "").body;
    let key = format!("hashtext('walpost'), hashtext('{name}')");
    outbox.scene.sql(&format!("select pg_advisory_lock({key})"));

    let files = write_files(&outbox.worker, &[&outbox.connector]);
    let files = Vec::from_iter(files.iter().map(String::as_str));
    for (verb, more) in [
        ("set", &["0/1"][..]),
        ("reset", &[]),
        ("adopt", &["--from", "old"]),
    ] {
        run(&[&["offsets", verb][..], &files, more].concat())
            .expect(2)
            .says(&["setup lock", "stop the connector first"]);
    }
    for (method, body) in [("PATCH", &*before), ("DELETE", "")] {
        let answer = request(method, "offsets", body);
        assert_eq!(answer.status, 400, "{answer:?}");
        assert!(answer.body.contains("setup lock"), "{answer:?}");
    }
    assert_eq!(request("GET", "offsets", "").body, before);

    outbox
        .scene
        .sql(&format!("select pg_advisory_unlock({key})"));
    assert_eq!(request("PATCH", "offsets", &before).status, 200);
    assert_eq!(request("DELETE", "offsets", "").status, 200);
}

#[test]
fn a_start_waits_for_a_change_and_a_command_that_loses_its_lock_changes_nothing() {
    let mut outbox = Outbox::new("lock").with_faults();
    outbox.deliver(1..=1);
    let pauses = Pauses::new();
    let locked = pauses.at("offset_change_locked");
    let reset = pauses.run(&["offsets", "reset"], &outbox.worker, &[&outbox.connector]);
    locked.wait();
    let mut walpost = outbox.spawn();
    walpost.wait_log("another instance is setting up the slot");
    assert_eq!(outbox.scene.walsender(), None);

    outbox.scene.sql(
        "select pg_terminate_backend(pid) from pg_locks join pg_database d on d.oid = database
         where locktype = 'advisory' and datname = current_database()",
    );
    walpost.wait_log("resuming from the stored offset");
    locked.release();
    reset.join().unwrap().expect(5).says(&["setup lock"]);
}
