//! Streamed transactions whose own DDL does not block the outbox's other writers.

use super::{BULK, Streamed, assert_fallbacks, events};
use crate::support::{Kafka, Postgres, Scene, wait};

const CHANGED: &str = "has changed since it began";

/// Runs `ddl` in a streamed transaction, commits event 1 between two of its blocks, and has event 2 in
/// the next block. That is streamed before the commit, which would invalidate the walsender's caches.
fn around_another_writer(it: &mut Streamed, ddl: &str) {
    let mut client = it.begin(&format!("savepoint s; {ddl}; release s; {BULK}"));
    it.scene.sql(&events(1..=1));
    it.run(&mut client, &format!("{} {BULK}", events(2..=2)));
    it.run(&mut client, "commit");
}

#[test]
fn a_transaction_sees_its_own_changes_of_the_publication() {
    let cases: [(&str, &str, &[i64]); 3] = [
        ("set (publish = 'delete')", "set (publish = 'insert')", &[2]),
        ("drop table outbox", "add table outbox", &[2]),
        ("add table other", "drop table outbox", &[1]),
    ];
    for (before, during, published) in cases {
        let mut it = Streamed::new(false).set("publication.mismatch.strategy", "warn");
        let mut walpost = it.start().allowing("");
        let alter = format!("alter publication {}", it.scene.name);
        it.scene.sql(&format!("{alter} {before}"));
        around_another_writer(&mut it, &format!("{alter} {during}"));
        it.assert_published(published.iter().copied());
        assert_fallbacks(&walpost, &[CHANGED]);
        walpost.stop();
    }
}

#[test]
fn a_transaction_sees_the_enum_label_that_it_has_renamed() {
    let mut it = Streamed::new(false);
    it.scene.sql(
        "create type key as enum ('k', 'old'); alter table outbox alter aggregateid type key using 'k';
         create function old() returns trigger language plpgsql as
             $$ begin new.aggregateid = enum_last(null::key); return new; end $$;
         create trigger old before insert on outbox for each row execute function old()",
    );
    let mut walpost = it.start();
    around_another_writer(&mut it, "alter type key rename value 'old' to 'new'");
    let records = it.scene.records("order");
    let keys: Vec<&str> = records.iter().map(|record| record.key_text()).collect();
    assert_eq!(keys, ["old", "new"]);
    walpost.stop();
}

#[test]
#[ignore = "extended"]
fn a_commit_that_stays_invisible_is_read_again() {
    let server = Postgres::private(&[
        ("logical_decoding_work_mem", "64kB"),
        ("synchronous_standby_names", "absent"),
        ("synchronous_commit", "local"),
    ]);
    let mut it = Streamed::on(Scene::on("streaming", server, Kafka::shared()), false);
    let mut walpost = it.start();
    let mut client = it.begin(&format!("{} {BULK}", events(1..=1)));
    let committing =
        std::thread::spawn(move || client.batch_execute("set synchronous_commit = on; commit"));
    it.scene.tail("order").at_least(1);
    assert_fallbacks(&walpost, &["could not be checked"]);
    wait::until("the commit ends", wait::SOON, || {
        let cancel =
            "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'";
        it.scene.sql(cancel);
        committing.is_finished()
    });
    it.assert_published([1]);
    walpost.stop();
}

#[test]
fn a_commit_that_waits_for_walpost_itself_is_read_again() {
    let server = Postgres::private(&[
        ("logical_decoding_work_mem", "64kB"),
        ("synchronous_standby_names", "*"),
        ("synchronous_commit", "local"),
    ]);
    let mut it = Streamed::on(Scene::on("streaming", server, Kafka::shared()), false);
    let mut walpost = it.spawn().allowing("synchronous_standby_names");
    walpost.wait_streaming();
    let mut client = it.begin(&format!("{} {BULK}", events(1..=1)));
    it.run(&mut client, "set synchronous_commit = on; commit");
    it.assert_published([1]);
    assert_fallbacks(&walpost, &["could not be checked"]);
    walpost.stop();
}

/// Postgres 18 reports a missing publication with a warning instead of an error.
#[test]
fn an_uncommitted_drop_of_the_publication_blocks_no_event() {
    let server = Postgres::at_least(18, &[("logical_decoding_work_mem", "64kB")]);
    let mut it = Streamed::on(Scene::on("streaming", server, Kafka::shared()), false);
    let mut walpost = it.start();
    let mut client = it.begin(&format!("drop publication {}; {BULK}", it.scene.name));
    it.scene.sql(&events(1..=1));
    it.assert_published([1]);
    it.run(&mut client, "rollback");
    assert_fallbacks(&walpost, &["failed to decode"]);
    walpost.stop();
}
