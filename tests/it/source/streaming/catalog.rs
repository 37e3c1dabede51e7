//! Streamed transactions that overlap a change of the catalog, their own or another's.

use std::sync::Arc;

use super::{BULK, CHANGED, ROLLED_BACK, Streamed, assert_fallbacks, events, server};
use crate::support::cleanup::{Signal, signal};
use crate::support::{Kafka, Postgres, Scene, wait};

const SPARE_COLUMN: &str = "alter table outbox add spare jsonb";
const SWAP: &str = "alter table outbox rename payload to swapped;
    alter table outbox rename spare to payload; alter table outbox rename swapped to spare";

const PARTITIONED: &str = "alter table outbox rename to late;
    create table outbox (like late including defaults) partition by list (aggregatetype);
    create table early partition of outbox for values in ('customer')";
const ATTACH: &str = "alter table outbox attach partition late for values in ('order')";

/// Runs `setup`, and starts and stops walpost, which creates the slot.
fn stopped_after(setup: &str) -> Streamed {
    let mut scene = Scene::on("streaming", server(), Kafka::shared());
    scene.sql(setup);
    let mut it = Streamed::on(scene, false).set("publish.via.partition.root", "true");
    let mut walpost = it.spawn();
    walpost.wait_streaming();
    it.catch_up();
    walpost.stop();
    it
}

/// Runs `setup`, and creates the publication `for members`. `tables` is the `table.include.list`.
fn with_own_publication(setup: &str, members: &str, tables: &str) -> Streamed {
    let server = match Postgres::shared().major() {
        // Postgres 14 cannot publish a schema.
        ..15 => Postgres::at_least(17, &[("logical_decoding_work_mem", "64kB")]),
        _ => server(),
    };
    with_own_publication_on(server, setup, members, tables)
}

fn with_own_publication_on(
    server: Arc<Postgres>,
    setup: &str,
    members: &str,
    tables: &str,
) -> Streamed {
    let mut scene = Scene::on("streaming", server, Kafka::shared());
    scene.sql(&format!(
        "{setup}; create publication {} for {members}",
        scene.name
    ));
    Streamed::on(scene, false)
        .set("publication.autocreate.mode", "disabled")
        .set("table.include.list", tables)
}

fn event_in(table: &str, n: i64) -> String {
    events(n..=n).replace("into outbox", &format!("into {table}"))
}

/// What a table can cause that enters the publication or leaves it again.
const WARNINGS: &[&str] = &[
    "name_unmatched",
    "publication_mismatch",
    "recovery_completed",
    "recovery_rejected",
    "rows_deleted_before_publication",
    "table_not_published",
    "table_partition_unknown",
    "table_partition_unsent",
    "table_published_late",
    "table_renamed",
];

/// Commits `ddl` while a streamed transaction is behind a savepoint. That one rolls back, and commits
/// event 1; `undo` follows. The server decodes all this afterwards, and ends the block that has the
/// new catalog at the rolled-back rows.
fn assert_delivered_despite(mut it: Streamed, ddl: &str, undo: &str, ddl_is_older: bool) {
    let (mut writer, mut migration) = (it.scene.connect(), it.scene.connect());
    migration.batch_execute("begin").unwrap();
    if ddl_is_older {
        migration
            .batch_execute("select pg_current_xact_id()")
            .unwrap();
    }
    let begin = "begin; savepoint s; insert into other (note) values ('')";
    writer.batch_execute(begin).unwrap();
    migration.batch_execute(&format!("{ddl}; commit")).unwrap();
    let rest = format!("{BULK} rollback to s; {} commit", events(1..=1));
    writer.batch_execute(&rest).unwrap();
    it.scene.sql(undo);

    let mut walpost = it.spawn().allowing_codes(WARNINGS);
    walpost.wait_streaming();
    it.assert_published([1]);
    assert_fallbacks(&walpost, &[ROLLED_BACK]);
    walpost.stop();
}

#[test]
fn a_partition_that_another_transaction_attaches_loses_no_event() {
    for ddl_is_older in [false, true] {
        assert_delivered_despite(stopped_after(PARTITIONED), ATTACH, "", ddl_is_older);
    }
}

#[test]
fn columns_that_another_transaction_swaps_make_no_tombstone() {
    for ddl_is_older in [false, true] {
        assert_delivered_despite(stopped_after(SPARE_COLUMN), SWAP, "", ddl_is_older);
    }
}

#[test]
fn a_change_that_was_undone_again_loses_no_event() {
    assert_delivered_despite(stopped_after(SPARE_COLUMN), SWAP, SWAP, true);
    for undo in [
        "alter table outbox detach partition late",
        "drop table late",
    ] {
        assert_delivered_despite(stopped_after(PARTITIONED), ATTACH, undo, true);
    }
}

#[test]
fn a_table_that_another_transaction_moves_into_a_published_schema_loses_no_event() {
    assert_delivered_from_a_moved_table("");
}

/// The catalog keeps no trace of this table.
#[test]
fn a_table_that_is_published_and_dropped_before_the_commit_is_read_loses_no_event() {
    assert_delivered_from_a_moved_table("drop table outbox");
}

fn assert_delivered_from_a_moved_table(after_commit: &str) {
    let mut it = with_own_publication(
        "create schema staging; alter table outbox set schema staging;
         create table outbox_old (like staging.outbox including all)",
        "tables in schema public",
        "public.outbox.*",
    );
    let mut walpost = it.spawn().allowing_any_warning();
    walpost.wait_streaming();
    it.catch_up();

    // A restart would find the table. A stopped walsender decodes the transaction afterwards too.
    let walsender = it.scene.walsender().unwrap();
    signal(walsender, Signal::STOP);
    let mut writer = it.scene.connect();
    let begin = "begin; savepoint s; insert into other (note) values ('')";
    writer.batch_execute(begin).unwrap();
    it.scene.sql("alter table staging.outbox set schema public");
    let rest = format!("{BULK} rollback to s; {} commit", events(1..=1));
    writer.batch_execute(&rest).unwrap();
    it.scene.sql(after_commit);
    signal(walsender, Signal::CONT);

    it.assert_published([1]);
    assert_fallbacks(&walpost, &[ROLLED_BACK]);
    walpost.stop();
}

/// Like [`assert_delivered_despite`], but the server reports no rollback. A restart makes it spill the
/// savepoint. It reads that back in two batches, and notices the abort only at the last row, whose table
/// it has not cached. Event 1 goes to `table`.
fn assert_delivered_despite_unreported_rollback(
    mut it: Streamed,
    ddl: &str,
    table: &str,
    undo: &str,
) {
    it.scene.sql("create table uncached (n int)");
    let mut walpost = it.spawn().allowing_codes(WARNINGS);
    walpost.wait_streaming();
    let mut writer = it.begin(
        "savepoint s; insert into other (note) select '' from generate_series(1, 5000);
         insert into uncached values (1)",
    );
    // The invalidations of these tables exceed the work memory, so that the server streams the writer.
    let tables: String = (0..80)
        .map(|n| format!("create table filler_{n} (id serial primary key, note text);"))
        .collect();
    let mut migration = it.begin(&format!("{ddl}; {tables}"));
    walpost.stop();
    it.scene.sql("insert into other (note) values ('')");
    migration.batch_execute("commit").unwrap();
    let event = event_in(table, 1);
    (writer.batch_execute(&format!("rollback to s; {event} commit"))).unwrap();
    it.scene.sql(undo);

    let mut walpost = it.spawn().allowing_codes(WARNINGS);
    walpost.wait_streaming();
    it.assert_published([1]);
    walpost.stop();
}

#[test]
fn a_dropped_partition_loses_no_event_after_an_unreported_rollback() {
    let it = stopped_after(PARTITIONED);
    assert_delivered_despite_unreported_rollback(it, ATTACH, "outbox", "drop table late");
}

#[test]
fn a_renamed_table_loses_no_event_after_an_unreported_rollback() {
    for undo in [
        "drop table outbox_new",
        "alter table outbox_new rename to staged",
    ] {
        let mut it = Streamed::new(false)
            .set("publication.autocreate.mode", "disabled")
            .set("table.include.list", "public.outbox.*");
        it.scene.sql(&format!(
            "create table staged (like outbox including all); create publication {} for all tables",
            it.scene.name
        ));
        let rename = "alter table staged rename to outbox_new";
        assert_delivered_despite_unreported_rollback(it, rename, "outbox_new", undo);
    }
}

#[test]
fn a_table_that_passes_through_a_published_schema_loses_no_event_after_an_unreported_rollback() {
    let it = with_own_publication(
        "create schema staging; create table staging.outbox (like outbox including all);
         create schema late",
        "table outbox, tables in schema late",
        "(public|late).outbox",
    );
    let ddl = "alter table staging.outbox set schema late";
    assert_delivered_despite_unreported_rollback(it, ddl, "late.outbox", "drop table late.outbox");
}

/// Another writer makes the walsender cache the table as unpublished. No savepoint is involved.
#[test]
fn a_table_that_is_published_by_the_transaction_and_then_removed_loses_no_event() {
    assert_delivered_from_a_removed_table(|| {
        with_own_publication("", "table outbox", ".*\\.outbox")
    });
}

/// Only dead index entries show that table, so each new major version must pass this.
#[test]
fn the_newest_version_also_shows_a_removed_table() {
    assert_delivered_from_a_removed_table(|| {
        let server = Postgres::at_least(19, &[("logical_decoding_work_mem", "64kB")]);
        with_own_publication_on(server, "", "table outbox", ".*\\.outbox")
    });
}

fn assert_delivered_from_a_removed_table(set_up: impl Fn() -> Streamed) {
    for (member, undo) in [
        ("table late.outbox", "drop table late.outbox"),
        ("tables in schema late", "drop schema late cascade"),
    ] {
        let mut it = set_up();
        let name = it.scene.name.clone();
        let mut walpost = it.start().allowing_any_warning();
        it.catch_up();

        let walsender = it.scene.walsender().unwrap();
        signal(walsender, Signal::STOP);
        (it.scene).sql("create schema late; create table late.outbox (like outbox including all)");
        let event = |n| event_in("late.outbox", n);
        let mut writer = it.scene.connect();
        let begin = format!("begin; alter publication {name} add {member}; {BULK}");
        writer.batch_execute(&begin).unwrap();
        it.scene.sql(&event(-1));
        (writer.batch_execute(&format!("{} {BULK} commit", event(1)))).unwrap();
        it.scene.sql(undo);
        signal(walsender, Signal::CONT);

        it.assert_published([1]);
        assert_fallbacks(&walpost, &[CHANGED]);
        walpost.stop();
    }
}

#[test]
fn a_partition_that_was_dropped_long_ago_causes_no_fallback() {
    let mut it = stopped_after(&format!("{PARTITIONED}; {ATTACH}; drop table early"));
    let mut walpost = it.start();
    it.scene.sql(&format!("{BULK} {}", events(1..=1)));
    it.assert_published([1]);
    it.wait_statistic("stream_txns", 1);
    assert_fallbacks(&walpost, &[]);
    walpost.stop();
}

#[test]
fn ddl_on_other_tables_causes_no_fallback() {
    let mut it = Streamed::new(false);
    let mut walpost = it.start();
    let mut client = it.begin(&format!(
        "alter table other add flag bool; savepoint s; {BULK}"
    ));
    it.scene
        .sql("create table unrelated (id serial); analyze outbox");
    it.run(&mut client, &format!("release s; {} commit", events(1..=1)));
    it.assert_published([1]);
    it.wait_statistic("stream_txns", 1);
    assert_fallbacks(&walpost, &[]);
    walpost.stop();
}

/// The commit check looks up at most 100,000 later transaction ids, and beyond that assumes a rollback.
#[test]
fn ddl_on_a_discarded_table_causes_a_fallback_only_after_many_transactions() {
    for (transactions, fallbacks) in [(1_000, &[][..]), (100_001, &[CHANGED])] {
        let mut it = with_own_publication("", "all tables", "public.outbox");
        let mut walpost = it.spawn();
        walpost.wait_streaming();
        let mut client = it.begin(&format!("alter table other add flag bool; {BULK}"));
        it.scene.sql(&format!(
            "do $$ begin for n in 1..{transactions} loop
                 perform pg_current_xact_id(); commit;
             end loop; end $$"
        ));
        it.run(&mut client, &format!("{} commit", events(1..=1)));
        it.assert_published([1]);
        assert_fallbacks(&walpost, fallbacks);
        walpost.stop();
    }
}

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
        let mut walpost = it.start().allowing_codes(&[
            "publication_mismatch",
            "recovery_completed",
            "rows_deleted_before_publication",
            "table_not_published",
            "table_published_late",
        ]);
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
fn a_commit_that_stays_invisible_is_read_again() {
    let server = Postgres::at_least(
        14,
        &[
            ("logical_decoding_work_mem", "64kB"),
            ("synchronous_standby_names", "absent"),
            ("synchronous_commit", "local"),
        ],
    );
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
    let server = Postgres::at_least(
        14,
        &[
            ("logical_decoding_work_mem", "64kB"),
            ("synchronous_standby_names", "*"),
            ("synchronous_commit", "local"),
        ],
    );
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
