//! Transactions that must be read again with protocol version 1.

use super::{
    BULK, CHANGED, FALLBACK, Streamed, assert_fallbacks, events, oversized, padded_events, server,
};
use crate::support::cleanup::Signal;
use crate::support::scene::{self, OUTBOX};
use crate::support::{Kafka, Scene, wait};

const FULL: &str = "exceed the buffer";

#[test]
fn an_oversized_transaction_is_read_again_and_no_standby_takes_the_slot() {
    for exactly_once in [false, true] {
        let mut it = Streamed::new(exactly_once);
        let mut walpost = it.start();
        let mut standby = it.spawn();
        standby.wait_log("waiting as standby");
        let mut buffered = it.begin(&format!("{} {BULK}", events(102..=102)));
        it.scene.sql(&format!(
            "begin; {} commit; begin; {} commit",
            events(1..=1),
            oversized(2)
        ));
        it.run(&mut buffered, "commit");
        it.wait_streaming_again(&walpost, 1);

        // Protocol version 1 never reports this transaction's end.
        let mut aborted = it.begin(&oversized(-100));
        it.scene.sql(&events(103..=103));
        it.run(&mut aborted, "rollback");
        it.wait_streaming_again(&walpost, 2);

        let streamed = it.statistic("stream_txns");
        it.scene
            .sql(&format!("begin; {} {BULK} commit", events(104..=104)));
        it.wait_statistic("stream_txns", streamed + 1);
        it.assert_published(1..=104);
        assert_fallbacks(&walpost, &[FULL, FULL]);
        let log = standby.log();
        assert!(
            !log.contains("resuming") && !log.contains("setting up"),
            "{log}"
        );
        assert_eq!(walpost.log().matches("streaming has started").count(), 1);
        standby.stop();
        walpost.stop();
    }
}

fn with_messages() -> Streamed {
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let mut it = Streamed::new(false)
        .set("transforms", "decode,outbox")
        .set("transforms.decode.type", decode)
        .set("message.prefix.include.list", "outbox");
    it.scene.sql(&scene::file("message.sql"));
    it
}

fn message(n: i64) -> String {
    format!("select walpost_emit('order', 'k', 'T', '{{\"n\": {n}}}');")
}

#[test]
fn a_message_in_a_rolled_back_savepoint_is_never_published() {
    let mut it = with_messages();
    let mut walpost = it.start();
    let mut client = it.begin(&format!("{} {BULK}", events(2..=2)));
    it.run(
        &mut client,
        &format!("select pg_logical_emit_message(true, 'excluded', ''); {BULK}"),
    );
    assert_fallbacks(&walpost, &[]);
    // The fallback must resume after this message, which has no commit.
    let immediate = r#"select pg_logical_emit_message(false, 'outbox',
        '{"id": "1", "aggregatetype": "order", "aggregateid": "k", "type": "T", "payload": "{\"n\": 1}"}');"#;
    it.run(
        &mut client,
        &format!("{immediate} savepoint s; {} {BULK}", message(-1)),
    );
    it.run(
        &mut client,
        &format!("rollback to s; {} commit", message(3)),
    );
    it.assert_published(1..=3);
    it.wait_statistic("stream_txns", 1);
    assert_fallbacks(&walpost, &["logical message"]);
    walpost.stop();
}

/// After a restart the server spills the savepoint, streams it from the file, and then does not
/// report its rollback. Whether that needs a fallback depends on the server's version.
#[test]
fn a_rolled_back_savepoint_that_was_spilled_is_never_published() {
    let mut it = Streamed::new(false);
    let mut walpost = it.start();
    let mut client = it.begin(&format!(
        "{} savepoint s; {} {BULK} {BULK} {BULK} {BULK} savepoint inner_one;",
        events(1..=1),
        events(-1..=-1)
    ));
    walpost.stop();
    let mut walpost = it.start();
    it.run(&mut client, BULK);
    it.wait_statistic("stream_txns", 2);
    it.run(
        &mut client,
        &format!("rollback to s; {} commit", events(2..=2)),
    );
    it.assert_published(1..=2);
    walpost.stop();
}

#[test]
fn a_partition_that_is_created_in_a_streamed_transaction_loses_no_row() {
    let mut scene = Scene::bare("streaming", server(), Kafka::shared());
    scene.sql(&OUTBOX.replace(
        "payload jsonb\n    )",
        "payload jsonb) partition by hash (id)",
    ));
    scene.sql("create table first partition of outbox for values with (modulus 2, remainder 0)");
    let mut it = Streamed::on(scene, false);
    let mut walpost = it.start();
    let mut client = it.begin(&format!(
        "create table second partition of outbox for values with (modulus 2, remainder 1); {} {BULK}",
        events(1..=50)
    ));
    it.run(&mut client, "commit");
    it.assert_published(1..=50);
    assert_fallbacks(&walpost, &[CHANGED]);
    walpost.stop();
}

#[test]
fn an_older_relation_message_does_not_replace_a_newer_one() {
    let mut it = Streamed::new(false);
    let mut walpost = it.spawn().allowing("renamed");
    walpost.wait_streaming();
    let mut client = it.begin(&format!("{} {BULK}", events(2..=2)));
    // Renaming a schema does not wait for the writers of its tables. The publication's change makes
    // Postgres 14 describe the table again too.
    let name = it.scene.name.clone();
    it.scene
        .sql("alter schema public rename to moved; set search_path = moved");
    it.scene.sql(&format!(
        "alter publication {name} set (publish = 'insert, delete')"
    ));
    it.scene.sql(&events(1..=1));
    it.catch_up();
    it.scene
        .sql("alter schema moved rename to public; reset search_path");
    it.run(&mut client, "commit");
    it.scene.sql(&events(3..=3));
    it.assert_published(1..=3);
    assert_fallbacks(&walpost, &[CHANGED]);
    walpost.allow_codes(&[
        "name_unmatched",
        "publication_mismatch",
        "table_not_published",
        "table_renamed",
    ]);
    walpost.stop();
}

#[test]
fn a_row_that_the_server_cannot_send_stops_nothing_if_it_is_rolled_back() {
    let mut scene = Scene::on("streaming", server(), Kafka::shared());
    let database = format!("{}_ascii", scene.name);
    let create = scene.postgres.create_database_sql(&database);
    scene.sql(&format!(
        "{create} template template0 encoding 'SQL_ASCII' locale 'C'"
    ));
    scene.reconnect_to(&database);
    scene.name = database;
    scene.sql(OUTBOX);
    let mut it = Streamed::on(scene, false);
    let mut walpost = it.spawn().allowing("SQL_ASCII");
    walpost.wait_streaming();
    let invalid = r"insert into outbox (aggregatetype, aggregateid) values ('order', E'\xff');";
    let mut client = it.begin(&format!("{invalid} {BULK}"));
    it.run(&mut client, &format!("rollback; {}", events(1..=1)));
    it.assert_published([1]);
    assert_fallbacks(&walpost, &["failed to decode"]);
    walpost.stop();
}

#[test]
fn a_failed_fallback_is_continued_by_the_next_attempt() {
    let mut it = Streamed::new(true);
    let mut walpost = it.start();
    let key = format!("hashtext('walpost'), hashtext('{}')", it.scene.name);
    it.scene.sql(&format!("select pg_advisory_lock({key})"));
    it.scene.sql(&oversized(1));
    walpost.wait_complaint(&["another session holds the slot setup lock"]);
    it.scene.sql(&format!("select pg_advisory_unlock({key})"));
    it.assert_published(1..=100);
    assert_fallbacks(&walpost, &[FULL]);
    walpost.allow_codes(&["slot_in_use", "transient_error"]);
    walpost.stop();
}

#[test]
fn a_stop_during_a_fallback_is_clean() {
    let mut it = Streamed::new(false);
    let mut walpost = it.start();
    let key = format!("hashtext('walpost'), hashtext('{}')", it.scene.name);
    it.scene.sql(&format!(
        "select pg_advisory_lock({key}); {}",
        events(1..=1)
    ));
    let mut client = it.scene.connect();
    client
        .batch_execute(&format!("begin; {}", oversized(2)))
        .unwrap();
    it.scene.sql("insert into other (note) values ('')");
    walpost.wait_log(FALLBACK);
    walpost.signal(Signal::TERM);
    it.scene.sql(&format!("select pg_advisory_unlock({key})"));
    assert!(walpost.wait_exit(wait::SOON).success(), "{}", walpost.log());
    client.batch_execute("commit").unwrap();
    let mut walpost = it.start();
    it.assert_published(1..=101);
    walpost.stop();
}

/// The message has the same LSN as the row after it, and the offset counts both.
#[test]
fn an_offset_inside_a_transaction_means_the_same_in_both_protocols() {
    for (first, second) in [("false", "true"), ("true", "false"), ("true", "true")] {
        let mut it = with_messages()
            .set("slot.streaming", first)
            .set("producer.override.max.request.size", "3000");
        let mut walpost = it.spawn();
        walpost.wait_streaming();
        it.scene.sql(&events(1..=1));
        // A compressible payload stays out of TOAST, whose records would come between the two.
        let unread = "select pg_logical_emit_message(true, 'excluded', '');";
        // This one ends a block, and follows its row when both are decoded together.
        let large =
            "savepoint s; select pg_logical_emit_message(true, 'excluded', repeat('x', 70000));
                     release s;";
        let before_poison = if first == second { large } else { unread };
        let mut client = it.begin(&format!(
            "{BULK} {} {before_poison} {} {unread} {}",
            events(2..=2),
            padded_events(3..=3, 5_000),
            events(4..=4)
        ));
        client.batch_execute("commit").unwrap();
        walpost.expect_exit(4, &[]);
        let mut it = it
            .set("slot.streaming", second)
            .set("producer.override.max.request.size", "1000000");
        let mut walpost = it.start();
        it.assert_published(1..=4);
        walpost.stop();
    }
}
