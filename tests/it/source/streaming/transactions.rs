//! Transactions that are buffered until their commit.

use super::{BULK, CHANGED, ROLLED_BACK, Streamed, assert_fallbacks, events};
use crate::support::consumer;

#[test]
fn interleaved_transactions_arrive_in_commit_order_without_what_was_rolled_back() {
    for exactly_once in [false, true] {
        let mut it = Streamed::new(exactly_once);
        let mut walpost = it.start();
        let mut last = it.begin(&format!("{} {BULK}", events(5..=5)));
        let mut first = it.begin(&format!("{} {BULK}", events(2..=2)));
        let mut aborted = it.begin(&format!("{} {BULK}", events(-1..=-1)));
        let mut empty = it.begin(BULK);
        it.scene.sql(&events(1..=1));
        it.assert_published([1]);

        // A released savepoint is rolled back with its parent, which has no event before it.
        it.run(
            &mut first,
            &format!(
                "savepoint a; {BULK} savepoint b; {} {BULK} release b; {} {BULK}",
                events(-2..=-2),
                events(-3..=-3)
            ),
        );
        it.run(
            &mut last,
            &format!(
                "savepoint a; {} {BULK} savepoint b; {} {BULK}",
                events(6..=6),
                events(-4..=-4)
            ),
        );
        it.run(
            &mut first,
            &format!(
                "rollback to a; {} {BULK} release a; {} commit",
                events(3..=3),
                events(4..=4)
            ),
        );
        it.run(&mut aborted, "rollback");
        it.run(&mut empty, "commit");
        it.run(
            &mut last,
            &format!("rollback to b; {} commit", events(7..=900)),
        );
        it.assert_published(1..=900);
        it.wait_statistic("stream_txns", 4);
        assert_fallbacks(&walpost, &[ROLLED_BACK]);
        walpost.stop();
    }
}

#[test]
fn released_savepoints_and_aborted_transactions_spill_nothing() {
    for exactly_once in [false, true] {
        let mut it = Streamed::new(exactly_once);
        let mut walpost = it.start();
        let in_savepoint = |n| format!("savepoint s; {} {BULK}", events(n..=n));
        let mut last = it.begin(&in_savepoint(4));
        let mut first = it.begin(&in_savepoint(2));
        let mut aborted = it.begin(&(in_savepoint(-1) + &in_savepoint(-2)));
        let mut empty = it.begin(BULK);
        it.scene.sql(&events(1..=1));
        // The server never reports a savepoint that it has not streamed.
        let unsent = format!("savepoint u; {} rollback to u;", events(-3..=-3));
        it.scene.sql(&format!("begin; {unsent} {BULK} commit"));
        it.run(
            &mut first,
            &format!("release s; {} commit", in_savepoint(3)),
        );
        it.run(&mut aborted, "rollback");
        it.run(&mut empty, "commit");
        it.run(&mut last, &format!("{} commit", events(5..=900)));
        it.assert_published(1..=900);
        it.wait_statistic("stream_txns", 5);
        assert_eq!(it.statistic("spill_bytes"), 0);
        assert_fallbacks(&walpost, &[]);
        walpost.stop();
    }
}

#[test]
fn a_relation_message_applies_only_once_its_transaction_commits() {
    let mut it = Streamed::new(false);
    let mut walpost = it.start();
    let reorder = "alter table outbox drop aggregateid, add aggregateid text;";
    let breaking = "alter table outbox drop payload;
                    insert into outbox (aggregatetype) values ('order');";
    // The server describes the table only in the stream, and not again for the next transaction.
    it.scene
        .sql(&format!("begin; {} {BULK} commit", events(1..=1)));
    it.scene.sql(&events(2..=2));
    it.catch_up();
    let mut client = it.begin(&format!("{breaking} {BULK}"));
    it.run(&mut client, &format!("rollback; {}", events(3..=3)));
    it.run(
        &mut client,
        &format!("begin; {} savepoint s; {breaking} {BULK}", events(4..=4)),
    );
    it.wait_statistic("stream_txns", 3);
    assert_fallbacks(&walpost, &[]);
    it.run(
        &mut client,
        &format!("rollback to s; {} commit", events(5..=5)),
    );
    it.wait_streaming_again(&walpost, 1);
    it.scene
        .sql(&format!("begin; {reorder} {} {BULK} commit", events(6..=6)));
    it.scene.sql(&events(7..=7));
    it.scene.sql("create type mood as enum ('calm')");
    it.scene.sql(&format!(
        "begin; alter table outbox add mood mood;
         {} truncate outbox; {BULK} {} commit",
        events(8..=8),
        events(9..=9)
    ));
    it.assert_published(1..=9);
    assert!(
        it.scene
            .records("order")
            .iter()
            .all(|record| record.key_text() == "k")
    );
    assert_fallbacks(&walpost, &[ROLLED_BACK, CHANGED]);
    walpost.stop();
}

/// The stored offset passes the buffered rows, and the next stream sends them again.
#[test]
fn an_open_transaction_survives_a_stop_and_a_crash() {
    for exactly_once in [false, true] {
        let mut it = Streamed::new(exactly_once);
        let mut walpost = it.start();
        let mut client = it.begin(&format!("{} {BULK}", events(2..=2)));
        it.wait_statistic("stream_txns", 1);
        walpost.stop();
        let mut walpost = it.start();
        it.scene.sql(&events(1..=1));
        it.run(&mut client, &format!("{} {BULK}", events(3..=3)));
        it.wait_statistic("stream_txns", 2);
        walpost.kill();
        let mut walpost = it.start();
        it.run(&mut client, &format!("{BULK} {} commit", events(4..=4)));
        it.assert_published(1..=4);
        it.wait_statistic("stream_txns", 3);
        assert_fallbacks(&walpost, &[]);
        walpost.stop();
    }
}

#[test]
fn a_stream_resumes_at_a_poison_event_inside_a_streamed_transaction() {
    for exactly_once in [false, true] {
        let mut it = Streamed::new(exactly_once);
        let mut walpost = it.start();
        let poison = "insert into outbox (aggregatetype, payload) values ('no topic!', '{}');";
        it.scene.sql(&format!(
            "begin; {} {BULK} {poison} {} commit",
            events(1..=3),
            events(4..=6)
        ));
        walpost.expect_exit(4, &[]);
        it.spawn().expect_exit(4, &[]);
        let mut it = it.set("errors.tolerance", "all");
        let mut walpost = it.spawn().allowing("route event");
        it.assert_published(1..=6);
        it.wait_statistic("stream_txns", 2);
        walpost.stop();
    }
}

#[test]
fn rows_of_other_published_tables_are_not_buffered_and_their_locks_delay_nothing() {
    let mut it = Streamed::new(false).set("publication.autocreate.mode", "all_tables");
    (it.scene).sql(&format!(
        "create publication {} for all tables",
        it.scene.name
    ));
    let mut walpost = it.spawn().allowing("all");
    walpost.wait_streaming();
    let mut client = it.begin(&format!(
        "alter table other add flag bool; {} insert into other (note) select repeat('x', 90000) from generate_series(1, 200);",
        events(2..=2)
    ));
    it.scene.sql(&events(1..=1));
    it.assert_published([1]);
    it.run(&mut client, "commit");
    it.assert_published(1..=2);
    it.wait_statistic("stream_txns", 1);
    assert_fallbacks(&walpost, &[]);
    walpost.stop();
}

#[test]
fn transaction_metadata_origins_and_prepared_transactions_are_as_without_streaming() {
    let mut it = Streamed::new(false).set("provide.transaction.metadata", "true");
    let (origin, topic) = (it.scene.name.clone(), it.scene.topic("transaction"));
    it.scene.kafka.create_topic(&topic, 1, &[]);
    let mut walpost = it.start();
    let mut client = it.scene.connect();
    it.run(
        &mut client,
        &format!("select pg_replication_origin_create('{origin}')"),
    );
    it.run(
        &mut client,
        &format!("select pg_replication_origin_session_setup('{origin}')"),
    );
    it.run(
        &mut client,
        &format!(
            "begin; {} {BULK} prepare transaction '{origin}'",
            events(3..=5)
        ),
    );
    it.run(
        &mut client,
        &format!("begin; {} {BULK} commit", events(1..=2)),
    );
    it.run(&mut client, &format!("commit prepared '{origin}'"));
    it.assert_published(1..=5);
    let records = consumer::read(&it.scene.kafka.bootstrap(), &[&topic]);
    let ends = |count: &str| {
        records
            .iter()
            .filter(|it| it.value_text().contains(count))
            .count()
    };
    assert_eq!((ends("event_count=2,"), ends("event_count=3,")), (1, 1));
    it.wait_statistic("stream_txns", 2);
    assert_fallbacks(&walpost, &[]);
    walpost.stop();
}

#[test]
fn streaming_can_be_turned_off() {
    let mut it = Streamed::new(false).set("slot.streaming", "false");
    let mut walpost = it.start();
    it.scene
        .sql(&format!("begin; {} {BULK} commit", events(1..=2)));
    it.assert_published(1..=2);
    it.wait_statistic("spill_txns", 1);
    assert_eq!(it.statistic("stream_txns"), 0);
    walpost.stop();
}
