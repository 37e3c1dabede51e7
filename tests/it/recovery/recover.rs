//! Gaps are closed from the outbox table: no loss, no duplicate, each key in order.

use std::sync::Arc;

use postgres::Client;

use crate::postgres::failover::wait_replayed;
use crate::support::command::run;
use crate::support::outbox::{Outbox, counts, insert};
use crate::support::pause::{Pause, Pauses};
use crate::support::postgres::Shutdown;
use crate::support::{Postgres, Walpost, scene, wait};

/// Starts the connector, which must recover for `cause`, and delivers one more event.
#[track_caller]
fn recover_and_stream(outbox: &mut Outbox, cause: &str, next: i64) -> String {
    let mut walpost = outbox.start();
    let line = walpost.wait_log("\"message\":\"recovered\"");
    assert!(line.contains(cause), "{line}");
    assert_reported(&mut walpost, cause, &line);
    outbox.insert([next]);
    outbox.catch_up();
    walpost.stop();
    walpost.log()
}

/// Metrics, status and web UI agree with the recovery's log line.
fn assert_reported(walpost: &mut Walpost, cause: &str, line: &str) {
    let (metrics, status) = (walpost.metrics(), walpost.get("/status").json());
    let last = &status["connectors"][0]["recoveries"]["last"];
    assert_eq!(last["cause"], cause);
    assert_eq!(
        metrics.get("walpost_recoveries_total", &[("cause", cause)]),
        Some(1.0)
    );
    for (logged, member, metric) in [
        (
            "published",
            "published_rows",
            "walpost_recovered_rows_total",
        ),
        (
            "removed_rows",
            "removed_rows",
            "walpost_recovery_removed_rows_total",
        ),
    ] {
        assert!(
            line.contains(&format!("\"{logged}\":{},", last[member])),
            "{line}"
        );
        assert_eq!(metrics.get(metric, &[]), last[member].as_f64());
    }
    assert!(walpost.get("/page/fleet").body.contains(cause));
    let printed = run(&["status", &format!("127.0.0.1:{}", walpost.port())]).stdout;
    // The status separates thousands.
    let printed = printed.replace(',', "");
    let result = format!("({cause}): published {} row", last["published_rows"]);
    let is_recovery =
        |line: &str| line.contains("Recovered automatically") && line.contains(&result);
    assert!(printed.lines().any(is_recovery), "{printed}");
}

fn recreate_slot(outbox: &mut Outbox) {
    let name = outbox.scene.name.clone();
    outbox.scene.drop_slot();
    (outbox.scene).sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
}

#[test]
fn a_missing_or_recreated_slot_is_recovered_in_version_order_in_both_modes() {
    for exactly_once in [false, true] {
        let mut outbox = Outbox::new("recover").with_faults();
        outbox.worker = outbox.scene.worker_for(exactly_once);
        outbox.deliver(1..=10);
        outbox.scene.drop_slot();
        outbox.insert((11..=30).rev());
        let log = recover_and_stream(&mut outbox, "slot_missing", 31);
        assert!(!log.contains("not guaranteed"), "{log}");
        outbox.insert([34, 32, 33, 37, 36, 35]);
        recreate_slot(&mut outbox);
        outbox.insert([38]);
        recover_and_stream(&mut outbox, "slot_ahead", 39);
        outbox.assert_exactly(1..=39);
    }
}

#[test]
fn a_transaction_that_was_open_at_the_horizon_is_recovered() {
    let mut outbox = Outbox::on("recover", Postgres::private(&[]), "outbox.sql").with_faults();
    let mut walpost = outbox.start();
    let mut slow = outbox.scene.connect();
    (slow.batch_execute(&format!(
        "begin; savepoint s; {}; release s",
        insert("outbox", [3])
    )))
    .unwrap();
    outbox.insert([1, 2]);
    outbox.catch_up();
    walpost.stop();
    outbox.scene.drop_slot();
    slow.batch_execute("commit").unwrap();
    recover_and_stream(&mut outbox, "slot_missing", 4);
    outbox.assert_exactly(1..=4);
}

/// Gives the client's open transaction an id, and returns that.
fn assign_xid(client: &mut Client) -> i64 {
    client
        .query_one("select txid_current()", &[])
        .unwrap()
        .get(0)
}

/// Waits until the creation of a slot waits for the transaction `xid`.
#[track_caller]
fn wait_until_awaited(outbox: &mut Outbox, xid: i64) {
    let waiting = format!(
        "select count(*) from pg_locks where not granted and transactionid::text = '{xid}'"
    );
    wait::until("the slot waits for the transaction", wait::SOON, || {
        outbox.scene.number(&waiting) == Some(1)
    });
}

/// The slot's creation waits for `first` and then for `second`, and ends while `third` is open. Its snapshot takes
/// `xmax` from `second` and `xmin` from `third`, so it sees the savepoints of `first` although they are not below `xmax`.
#[test]
fn a_savepoint_beyond_the_xmax_of_the_new_slot_is_recovered() {
    // Any other commit would raise `xmax`.
    let postgres = Postgres::private(&[("autovacuum", "off")]);
    let mut outbox = Outbox::on("recover", postgres, "outbox.sql").with_faults();
    let [mut first, mut second, mut third] = [(); 3].map(|()| outbox.scene.connect());
    let mut walpost = outbox.start();
    // The time of its rows precedes the expired records, so only their transaction id shows that they are new.
    first.batch_execute("begin").unwrap();
    outbox.insert(1..=3);
    outbox.catch_up();
    walpost.stop();
    outbox.expire();
    outbox.scene.drop_slot();

    let first_xid = assign_xid(&mut first);
    let mut walpost = outbox.spawn();
    wait_until_awaited(&mut outbox, first_xid);
    second.batch_execute("begin").unwrap();
    let second_xid = assign_xid(&mut second);
    // The id of the outer savepoint equals `xmax`, and that of the inner one exceeds it.
    let in_savepoint = format!(
        "savepoint a; savepoint b; {}; commit",
        insert("outbox", 4..=6)
    );
    first.batch_execute(&in_savepoint).unwrap();
    wait_until_awaited(&mut outbox, second_xid);
    third.batch_execute("begin").unwrap();
    let third_xid = assign_xid(&mut third);
    assert_eq!(third_xid, second_xid + 3, "only the savepoints are between");
    second.batch_execute("commit").unwrap();
    wait::until("the slot is created", wait::SOON, || {
        outbox.scene.confirmed().is_some()
    });
    third.batch_execute(&insert("outbox", [7])).unwrap();
    third.batch_execute("commit").unwrap();

    walpost.wait_log("\"message\":\"recovered\"");
    outbox.catch_up();
    outbox.assert_exactly(4..=7);
}

#[test]
fn an_invalidated_slot_is_replaced() {
    let postgres = Postgres::private(&[("max_slot_wal_keep_size", "1MB")]);
    let mut outbox = Outbox::on("recover", postgres, "outbox_partitioned.sql").with_faults();
    outbox.deliver(1..=3);
    for n in 4..=7 {
        outbox.insert([n]);
        outbox.scene.sql("select pg_switch_wal(); checkpoint");
    }
    recover_and_stream(&mut outbox, "slot_invalidated", 8);
    outbox.assert_exactly(1..=8);
}

/// Starts the connector, and holds it between its startup decision and its stream.
fn pause_before_streaming(outbox: &Outbox) -> (Walpost, Pause) {
    let pauses = Pauses::new();
    let pause = pauses.at("startup_before_stream");
    let walpost = outbox.spawn_with(&pauses);
    pause.wait();
    (walpost, pause)
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_slot_that_advances_just_before_the_stream_starts_is_a_gap() {
    for (strategy, mismatch) in [("stop", "stop"), ("recover", "no_validation")] {
        let mut outbox = Outbox::new("recover")
            .with_faults()
            .set("offset.gap.strategy", strategy)
            .set("offset.mismatch.strategy", mismatch);
        outbox.deliver(1..=1);
        let (mut walpost, pause) = pause_before_streaming(&outbox);
        outbox.insert(2..=3);
        outbox.scene.sql(
            "select pg_replication_slot_advance(slot_name, pg_current_wal_lsn())
             from pg_replication_slots where database = current_database()",
        );
        pause.release();
        if strategy == "stop" {
            walpost.expect_exit(3, &["walpost recover"]);
        } else {
            walpost.wait_log("\"message\":\"recovered\"");
            outbox.assert_exactly(1..=3);
        }
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_slot_that_is_invalidated_just_before_the_stream_starts_is_recovered() {
    let postgres = Postgres::private(&[("max_slot_wal_keep_size", "1MB")]);
    let mut outbox = Outbox::on("recover", postgres, "outbox.sql").with_faults();
    outbox.deliver(1..=1);
    let (mut walpost, pause) = pause_before_streaming(&outbox);
    for n in 2..=5 {
        outbox.insert([n]);
        outbox.scene.sql("select pg_switch_wal(); checkpoint");
    }
    pause.release();
    walpost.wait_log("SQLSTATE 55000");
    walpost.wait_log("\"message\":\"recovered\"");
    outbox.assert_exactly(1..=5);
}

#[test]
fn offsets_from_an_older_copy_publish_only_what_kafka_lacks() {
    let mut outbox = Outbox::new("recover").with_faults();
    let file = crate::support::cleanup::folder("offsets").join("offsets");
    outbox.worker = outbox.scene.worker().positions_in(&file);
    outbox.deliver(1..=3);
    let copy = std::fs::read(&file).unwrap();
    outbox.deliver(4..=9);
    outbox.insert(10..=12);
    std::fs::write(&file, &copy).unwrap();
    recover_and_stream(&mut outbox, "slot_ahead", 13);
    outbox.assert_exactly(1..=13);

    // Nothing proves that these rows were delivered, and a duplicate does less harm than a stop.
    std::fs::write(&file, &copy).unwrap();
    outbox.expire();
    assert_eq!(counts(&outbox.json(&["recover"], 0)), "missing 10");
    outbox.assert_exactly(4..=13);
}

#[test]
fn a_killed_recovery_continues_without_duplicates_in_both_modes() {
    const LAST: i64 = 1_500;
    for exactly_once in [false, true] {
        let mut outbox = Outbox::new("recover")
            .with_faults()
            .set("in.flight.max.records", "100")
            .set("transaction.max.records", "200");
        outbox.worker = outbox.scene.worker_for(exactly_once);
        outbox.deliver(1..=3);
        outbox.expire();
        outbox.scene.drop_slot();
        outbox.insert((4..=LAST).rev());
        let pauses = Pauses::new();
        let batch = pauses.at("snapshot_batch");
        let mut walpost = outbox.spawn_with(&pauses);
        batch.wait();
        while outbox.delivered().is_empty() {
            batch.step();
            batch.wait();
        }
        if exactly_once {
            // Begins the next Kafka transaction.
            batch.step();
            batch.wait();
        }
        walpost.kill();
        recover_and_stream(&mut outbox, "slot_missing", LAST + 1);
        outbox.assert_exactly(4..=LAST + 1);
    }
}

/// With a dead-letter queue that blocks aggregates. An event without a type has no topic.
fn with_letters() -> Outbox {
    let mut outbox = Outbox::new("recover");
    let letters = outbox.scene.topic("dead");
    (outbox.scene).sql("alter table outbox alter aggregatetype drop not null");
    (outbox.set("errors.tolerance", "all"))
        .set("errors.deadletterqueue.topic.name", &letters)
        .set("errors.deadletterqueue.topic.replication.factor", "1")
}

const POISON: &str = r#"insert into outbox (aggregateid, type, payload, version)
                        values ('k0', 'T', '{"n": 3}', 3)"#;

#[test]
fn a_letter_of_the_snapshot_blocks_its_aggregate_in_a_recovery() {
    let mut outbox = with_letters().with_faults();
    outbox.scene.sql(POISON);
    outbox.deliver(4..=5);
    outbox.scene.drop_slot();
    outbox.insert(6..=7);
    recover_and_stream(&mut outbox, "slot_missing", 8);
    outbox.assert_exactly([4, 5, 7, 8]);
}

#[test]
fn an_event_that_was_discarded_and_resent_is_recovered() {
    let mut local = with_letters().with_faults();
    (local.scene).sql("alter table outbox alter created_at type timestamp");
    discard_and_resend(local);
    discard_and_resend(
        with_letters()
            .with_faults()
            .set("column.exclude.list", "public.outbox.created_at"),
    );
}

#[test]
fn a_corrected_row_is_recovered_although_it_is_dated_before_the_commit_of_its_letter() {
    let mut outbox = with_letters().with_faults();
    let mut walpost = outbox.start();
    (outbox.scene).sql(&format!("{POISON}; select pg_sleep(0.01)"));
    outbox.insert([4]);
    outbox.catch_up();
    walpost.stop();
    outbox.run(&["dlq", "discard", "--all"]).expect(0);
    outbox.scene.drop_slot();
    outbox.scene.sql(
        "update outbox set aggregatetype = 'order', created_at = created_at + '2 ms 1 us'
         where version = 3",
    );
    outbox.run(&["recover"]).expect(0);
    outbox.assert_exactly(3..=4);
}

#[test]
fn a_row_whose_discarded_letter_was_deleted_needs_force() {
    let mut outbox = with_letters().with_faults();
    resend_and_discard(&mut outbox);
    let letters = outbox.connector.get("errors.deadletterqueue.topic.name");
    outbox.scene.kafka.delete_records(letters, 0, -1);
    outbox.run(&["recover"]).expect(3).says(&["--force"]);
    outbox.run(&["recover", "--force"]).expect(0);
    outbox.assert_exactly(3..=4);
}

fn discard_and_resend(mut outbox: Outbox) {
    resend_and_discard(&mut outbox);
    recover_and_stream(&mut outbox, "slot_missing", 5);
    outbox.assert_exactly(3..=5);
}

fn resend_and_discard(outbox: &mut Outbox) {
    let mut walpost = outbox.start();
    outbox.scene.sql(POISON);
    outbox.insert([4]);
    outbox.catch_up();
    walpost.stop();
    outbox.scene.drop_slot();
    outbox.scene.sql(
        "update outbox set aggregatetype = 'order' where version = 3;
         select outbox_resend(id) from outbox where version = 3",
    );
    outbox.run(&["dlq", "discard", "--all"]).expect(0);
}

#[test]
fn a_discarded_event_of_a_subtransaction_with_a_fast_clock_stays_dropped() {
    let mut outbox = with_letters().allowing_codes(&["event_dead_lettered"]);
    let mut walpost = outbox.start();
    outbox.scene.sql(&format!(
        "begin; alter table outbox alter created_at set default now() + '1 minute';
         savepoint s; {POISON}; commit"
    ));
    outbox.catch_up();
    walpost.stop();
    outbox.run(&["dlq", "discard", "--all"]).expect(0);
    (outbox.scene).sql("alter table outbox alter created_at type timestamptz(3)");
    assert_eq!(counts(&outbox.json(&["verify"], 0)), "dropped 1");
}

#[test]
fn only_the_connector_decides_that_an_event_of_a_gap_is_poison() {
    let mut outbox = Outbox::new("recover")
        .with_faults()
        .set("errors.tolerance", "all")
        .set("producer.override.max.request.size", "4000000")
        .set("producer.override.compression.type", "zstd");
    (outbox.scene).sql("alter table outbox alter aggregatetype drop not null");
    outbox.deliver(1..=1);
    outbox.scene.drop_slot();
    outbox.insert([2]);
    outbox.scene.sql(POISON);
    outbox.scene.sql(
        "update outbox set payload = payload || jsonb_build_object('pad', repeat('x', 2000000))
         where version = 2",
    );
    let verified = outbox.json(&["verify"], 3);
    assert_eq!(counts(&verified), "published 1, dropped 1, unknown 1");
    let log = recover_and_stream(&mut outbox, "slot_missing", 4);
    assert!(log.contains("errors.tolerance=all"), "{log}");
    outbox.assert_exactly([1, 2, 4]);
}

#[test]
fn a_delivered_row_with_a_sequence_id_is_not_published_again_after_an_update() {
    let mut outbox = Outbox::new("recover").with_faults();
    (outbox.scene).sql("alter table outbox drop id, add id bigserial primary key");
    outbox.deliver(1..=3);
    outbox.scene.drop_slot();
    outbox.insert(4..=5);
    (outbox.scene).sql(r#"update outbox set payload = '{"n": 99}' where version = 2"#);
    recover_and_stream(&mut outbox, "slot_missing", 6);
    outbox.assert_exactly(1..=6);
}

#[test]
fn an_edited_row_is_recognized_although_the_last_delivered_transaction_began_before_it() {
    let mut outbox = Outbox::new("recover").with_faults();
    (outbox.scene).sql("alter table outbox drop id, add id bigserial primary key");
    let (mut walpost, mut long) = (outbox.start(), outbox.scene.connect());
    let begin = format!("begin; {}", insert("outbox", [1]));
    long.batch_execute(&begin).unwrap();
    outbox.insert([2]);
    long.batch_execute("commit").unwrap();
    outbox.catch_up();
    walpost.stop();
    outbox.scene.drop_slot();
    (outbox.scene).sql(r#"update outbox set payload = '{"n": 99}' where version = 2"#);
    recover_and_stream(&mut outbox, "slot_missing", 3);
    outbox.assert_exactly(1..=3);
}

#[test]
fn a_record_with_the_same_sequence_id_and_key_may_belong_to_another_row() {
    for has_time in [true, false] {
        let mut outbox = Outbox::new("recover").with_faults();
        (outbox.scene).sql("alter table outbox drop id, add id bigserial primary key");
        if !has_time {
            (outbox.scene).sql("alter table outbox drop created_at cascade");
        }
        outbox.deliver(1..=2);
        outbox.scene.drop_slot();
        outbox.scene.sql("truncate outbox restart identity");
        outbox.insert(4..=6);
        if has_time {
            (outbox.scene).sql("update outbox set created_at = now() + '2 minutes'");
            outbox.run(&["recover"]).expect(0);
        } else {
            outbox.run(&["recover"]).expect(3).says(&["--force"]);
            outbox.run(&["recover", "--force"]).expect(0);
        }
        outbox.assert_exactly([1, 2, 4, 5, 6]);
    }
}

#[test]
fn a_later_record_of_another_producer_does_not_stand_for_a_row_of_the_gap() {
    let (mut ours, mut other) = (
        Outbox::new("recover").with_faults(),
        Outbox::new("recover").with_faults(),
    );
    other.connector = (other.connector).router("route.topic.replacement", &ours.topic());
    for outbox in [&mut ours, &mut other] {
        (outbox.scene).sql("alter table outbox drop id, add id bigserial primary key");
    }
    ours.deliver(1..=1);
    ours.scene.drop_slot();
    ours.insert([2]);
    other.deliver(4..=5);
    ours.run(&["recover"]).expect(3).says(&["--force"]);
    ours.run(&["recover", "--force"]).expect(0);
    ours.assert_exactly([1, 4, 5, 2]);
}

#[test]
fn the_statistics_of_a_standby_are_no_evidence() {
    let primary = Postgres::primary(17, &[]);
    let mut outbox = Outbox::on("recover", Arc::clone(&primary), "outbox.sql");
    outbox.start().stop();
    outbox.insert(1..=3);
    outbox.scene.sql("delete from outbox where version < 3");
    let (standby, name) = (primary.standby(&[]), outbox.scene.name.clone());
    // A slot that the standby creates before it has replayed the offset leaves no gap.
    wait_replayed(&mut outbox.scene, &standby);
    std::thread::scope(|scope| {
        let sql = format!("select pg_create_logical_replication_slot('{name}', 'pgoutput')");
        let mut client = standby.connect(&name);
        let creating = scope.spawn(move || client.batch_execute(&sql).unwrap());
        wait::until("the standby has a slot", wait::SOON, || {
            outbox.scene.sql("select pg_log_standby_snapshot()");
            creating.is_finished()
        });
    });
    outbox = outbox.set("database.port", &standby.port().to_string());
    let dry_run = outbox.run(&["recover", "--dry-run"]);
    dry_run.expect(3).says(&["does not count deletes"]);
}

#[test]
fn expired_rows_are_not_published_again_after_the_table_was_rewritten() {
    let mut outbox = Outbox::on("recover", Postgres::private(&[]), "outbox.sql").with_faults();
    outbox.deliver(1..=6);
    outbox.expire();
    outbox.scene.drop_slot();
    outbox.insert(7..=9);
    (outbox.scene).sql("alter table outbox add column noise float default random()");
    outbox.insert(10..=12);
    recover_and_stream(&mut outbox, "slot_missing", 13);
    outbox.assert_exactly(7..=13);
}

#[test]
fn a_promoted_lagging_standby_is_recovered_and_its_lost_commits_are_reported() {
    let primary = Postgres::primary(15, &[]);
    let mut outbox = Outbox::on("recover", Arc::clone(&primary), "outbox.sql").with_faults();
    (outbox.scene).sql("alter table outbox drop id, add id bigserial primary key");
    outbox.deliver(1..=6);
    let standby = primary.standby(&[]);
    wait::until("the standby has the rows", wait::SOON, || {
        let client = standby.try_connect(&outbox.scene.name);
        let row = client.and_then(|mut client| client.query_opt("select from outbox limit 1", &[]));
        row.is_ok_and(|row| row.is_some())
    });
    standby.stop(Shutdown::Fast);
    outbox.deliver(101..=104);
    primary.stop(Shutdown::Immediate);
    standby.start();
    standby.promote();
    outbox = outbox.set("database.port", &standby.port().to_string());
    outbox.scene.postgres = standby;
    outbox.scene.reconnect();
    // The same ids as the lost rows.
    outbox.scene.sql("select setval('outbox_id_seq', 6)");
    outbox.insert(7..=12);
    let log = recover_and_stream(&mut outbox, "timeline_fork", 13);
    assert!(log.contains("\"removed_rows\":4"), "{log}");
    outbox.assert_exactly((1..=6).chain(101..=104).chain(7..=13));
}

#[test]
fn a_restored_backup_is_recovered_also_when_it_has_written_past_the_offset() {
    for filler_rows in [0, 20_000] {
        let mut outbox = Outbox::on("recover", Postgres::private(&[]), "outbox.sql").with_faults();
        let postgres = Arc::clone(&outbox.scene.postgres);
        outbox.deliver(1..=6);
        postgres.stop(Shutdown::Fast);
        let backup = postgres.backup();
        postgres.start();
        outbox.scene.reconnect();
        outbox.deliver(101..=400);
        postgres.stop(Shutdown::Fast);
        postgres.restore(&backup);
        postgres.start();
        outbox.scene.reconnect();
        outbox.insert(7..=9);
        outbox.scene.sql(&format!(
            "create table filler as select generate_series(1, {filler_rows})"
        ));
        let log = recover_and_stream(&mut outbox, "restore", 10);
        assert!(log.contains("\"removed_rows\":300"), "{log}");
        outbox.assert_exactly((1..=6).chain(101..=400).chain(7..=10));
    }
}

#[test]
fn only_the_command_crosses_to_another_cluster() {
    let mut outbox = Outbox::new("recover").with_faults();
    let name = outbox.scene.name.clone();
    outbox.deliver(1..=6);
    outbox.expire();
    outbox.insert(7..=9);
    let dump = outbox.scene.postgres.dump(&name);
    outbox.scene.drop_slot();
    let other = Postgres::stranger();
    other.create_database(&name);
    other.restore_dump(&name, &dump);
    outbox = outbox.set("database.port", &other.port().to_string());
    outbox.scene.postgres = other;
    outbox.scene.reconnect();
    outbox.insert(10..=12);
    outbox.spawn().expect_exit(
        3,
        &[
            "system identifier",
            "Only a manual recovery",
            "walpost recover",
        ],
    );

    let planned = outbox.json(&["recover", "--dry-run"], 0);
    assert_eq!(
        (counts(&planned), &planned["cause"]),
        ("unknown 6, missing 6".to_owned(), &"other_cluster".into())
    );
    assert_eq!(outbox.scene.confirmed(), None);
    let recovered = outbox.run(&["recover"]).expect(0);
    assert_eq!(recovered.stdout.matches("\npublished ").count(), 1);
    recovered.says(&["found in Kafka 0", "published 6 rows"]);
    outbox
        .run(&["recover"])
        .expect(0)
        .says(&["published 0 rows"]);
    let _running = outbox.start();
    outbox.insert([13]);
    outbox.catch_up();
    outbox.assert_exactly(7..=13);
    outbox
        .run(&["recover"])
        .expect(2)
        .says(&["stop the connector"]);
    outbox.run(&["recover", "--dry-run"]).expect(2);
}

#[test]
fn recovery_needs_evidence_that_no_row_of_the_gap_was_deleted() {
    let mut outbox = Outbox::on("recover", Postgres::at_least(15, &[]), "outbox.sql").with_faults();
    outbox.deliver(1..=3);
    outbox.scene.drop_slot();
    // The statistics count no delete for this, so nothing suggests that further rows will go.
    outbox.scene.sql("truncate outbox");
    outbox.insert(4..=6);
    outbox
        .spawn()
        .expect_exit(3, &["last delivered event", "--force"]);
    assert_eq!(outbox.scene.confirmed(), None, "no slot is left behind");
    outbox
        .run(&["check"])
        .expect(3)
        .says(&["last delivered event"]);
    outbox.run(&["recover", "--dry-run"]).expect(3);
    assert_eq!(
        counts(&outbox.json(&["recover", "--force"], 0)),
        "missing 3"
    );

    // A cutoff between the witness and the horizon explains the absence.
    outbox.scene.sql(&scene::file("cleanup.sql"));
    let mut walpost = outbox.start();
    outbox
        .scene
        .sql("call outbox_delete_older_than(interval '0')");
    walpost.stop();
    outbox.scene.drop_slot();
    outbox.insert([7]);
    outbox
        .run(&["check"])
        .expect(0)
        .says(&["would recover 1 row"]);
    recover_and_stream(&mut outbox, "slot_missing", 8);
    outbox.assert_exactly(1..=8);

    // A later cutoff may have reached the gap, even though the witness exists.
    outbox.scene.drop_slot();
    outbox
        .scene
        .sql("select pg_sleep(0.01); select outbox_record_cutoff(clock_timestamp())");
    outbox.spawn().expect_exit(3, &["cutoff"]);
}

#[test]
fn a_refusal_keeps_the_new_slot_if_events_leave_no_row() {
    let postgres = Postgres::at_least(15, &[("track_commit_timestamp", "off")]);
    let mut outbox = Outbox::on("recover", postgres, "outbox.sql")
        .with_faults()
        .plain();
    outbox.start().stop();
    outbox.scene.drop_slot();
    outbox.insert([1]);
    assert_eq!(
        counts(&outbox.json(&["recover", "--dry-run"], 0)),
        "missing 1"
    );
    let decoder = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let connector = outbox.connector.clone();
    outbox = outbox
        .set("transforms", "decode,outbox")
        .set("transforms.decode.type", decoder);
    outbox
        .run(&["check"])
        .expect(0)
        .warns(&["logical messages"]);
    outbox.connector = connector;
    outbox.scene.sql("delete from outbox");
    wait_for_statistics(&mut outbox, "deleted");
    for n in [3, 6] {
        let unversioned = insert("outbox", [n]).replace("n), n", "n), 1");
        outbox.scene.sql(&unversioned);
    }
    outbox
        .spawn()
        .expect_exit(3, &["nothing to show the order", "rows were deleted"]);

    outbox.insert([9]);
    outbox.scene.sql("delete from outbox where version = 9");
    outbox.run(&["recover", "--force"]).expect(0);
    outbox.deliver(12..=12);
    outbox.assert_exactly([3, 6, 9, 12]);
}

#[test]
fn an_offset_without_a_horizon_needs_the_command() {
    let mut outbox = Outbox::new("recover")
        .with_faults()
        .set("snapshot.mode", "no_data");
    outbox.insert([100]);
    outbox.deliver(1..=3);
    // An offset that skips nothing keeps no bound of the delivered rows.
    let confirmed = outbox.scene.confirmed().unwrap();
    outbox.set_offset(confirmed);
    outbox.lose(4..=5);
    outbox.scene.drop_slot();
    outbox.insert([6]);
    outbox
        .spawn()
        .expect_exit(3, &["does not record the delivered rows"]);
    // Its transaction may have been open while the delivered ones committed.
    (outbox.run(&["recover"]).expect(3)).says(&["1 row that may be older than the connector"]);
    (outbox.scene).sql("update outbox set created_at = now() - interval '2 h' where version = 100");
    let result = outbox.json(&["recover"], 0);
    assert_eq!(counts(&result), "published 3, unknown 1, missing 3");
    outbox.deliver(7..=7);
    outbox.assert_exactly(1..=7);
}

#[test]
fn without_versions_commit_timestamps_give_the_order_or_the_recovery_needs_force() {
    for tracked in ["on", "off"] {
        let postgres = Postgres::private(&[("track_commit_timestamp", tracked)]);
        let mut outbox = Outbox::on("recover", postgres, "outbox.sql").with_faults();
        outbox.scene.sql("alter table outbox drop seq");
        outbox.deliver(1..=1);
        outbox.scene.drop_slot();
        let unversioned = |n| insert("outbox", [n]).replace("n), n", "n), 1");
        let mut late = outbox.scene.connect();
        late.batch_execute(&format!("begin; {}", unversioned(6)))
            .unwrap();
        outbox.scene.sql(&unversioned(3));
        late.batch_execute("commit").unwrap();
        if tracked == "on" {
            let log = recover_and_stream(&mut outbox, "slot_missing", 9);
            assert!(!log.contains("not guaranteed"), "{log}");
        } else {
            outbox.spawn().expect_exit(3, &["--force"]);
            let forced = outbox.run(&["recover", "--force"]).expect(0);
            forced.says(&["not guaranteed"]);
            outbox.deliver(9..=9);
        }
        outbox.assert_exactly(if tracked == "on" {
            [1, 3, 6, 9]
        } else {
            [1, 6, 3, 9]
        });

        // Rows of one statement share their commit timestamp, and Postgres may store them in any order.
        outbox.scene.drop_slot();
        (outbox.scene).sql(&insert("outbox", [12, 15]).replace("n), n", "n), 1"));
        outbox.run(&["recover"]).expect(0).says(&["not guaranteed"]);
    }
}

#[test]
fn on_a_compacted_topic_no_row_overwrites_a_later_event() {
    let mut outbox = Outbox::new("recover").with_faults();
    (outbox.scene.kafka).create_topic(&outbox.topic(), 1, &[("cleanup.policy", "compact")]);
    outbox.deliver(1..=1);
    outbox.lose(2..=3);
    outbox.deliver(6..=6);
    let result = outbox.json(&["recover", "--since", "1h"], 0);
    assert_eq!(counts(&result), "published 2, unknown 1, missing 1");
    assert_eq!(result["left_out"], 1);
    outbox.assert_exactly([1, 2, 6]);
}

#[test]
fn a_table_that_is_published_late_is_recovered_before_its_new_rows() {
    for exactly_once in [false, true] {
        let mut outbox = Outbox::new("recover")
            .allowing_codes(&[
                "recovery_completed",
                "recovery_may_be_incomplete",
                "recovery_order_unknown",
                "recovery_rejected",
                "rows_deleted_before_publication",
                "table_not_published",
                "table_published_late",
            ])
            .set("table.include.list", "public.outbox.*");
        outbox.worker = outbox.scene.worker_for(exactly_once);
        let name = outbox.scene.name.clone();
        let mut walpost = outbox.start();
        outbox.insert([1]);
        outbox
            .scene
            .sql("create table outbox2 (like outbox including all)");
        outbox.scene.sql(&insert("outbox2", [6, 3]));
        outbox
            .scene
            .sql(&format!("alter publication {name} add table outbox2"));
        outbox.scene.sql(&insert("outbox2", [9]));
        // The slot keeps the other table's events, also those without a row.
        outbox
            .scene
            .sql(&format!("{}; delete from outbox", insert("outbox", [4])));
        assert!(
            walpost
                .wait_log("\"message\":\"recovered\"")
                .contains("late_table")
        );
        outbox.scene.sql(&insert("outbox2", [12]));
        outbox.catch_up();
        walpost.stop();

        outbox
            .scene
            .sql(&format!("alter publication {name} drop table outbox2"));
        outbox.scene.sql(&insert("outbox2", [15]));
        let log = recover_and_stream(&mut outbox, "late_table", 7);
        assert!(log.contains("earlier rows are recovered"), "{log}");
        assert!(!log.contains("earlier events are missing"), "{log}");
        outbox.assert_exactly([1, 4, 7, 3, 6, 9, 12, 15]);
    }
}

/// A connector that has delivered events 1 to 3, and whose slot is gone.
fn with_gap() -> Outbox {
    let mut outbox = Outbox::new("recover").with_faults();
    outbox.deliver(1..=3);
    outbox.scene.drop_slot();
    outbox
}

const REWRITE: &str = "alter table outbox add column noise float default random()";

fn wait_for_statistics(outbox: &mut Outbox, counter: &str) {
    outbox.scene.reconnect();
    let sql = format!("select pg_stat_get_tuples_{counter}('outbox'::regclass)");
    wait::until("the statistics count it", wait::SOON, || {
        outbox.scene.number(&sql) > Some(0)
    });
}

#[test]
fn a_backfill_of_expired_rows_is_no_gap() {
    let mut outbox = with_gap();
    outbox.expire();
    (outbox.scene)
        .sql("update outbox set created_at = now() - interval '30 days' where version < 3");
    wait_for_statistics(&mut outbox, "updated");
    outbox.insert([4]);
    assert_eq!(
        counts(&outbox.json(&["recover"], 0)),
        "unknown 3, missing 1"
    );
    outbox.assert_exactly([4]);
}

#[test]
fn before_the_first_event_a_rewrite_publishes_no_older_row_and_a_truncate_stops_recovery() {
    let mut outbox = Outbox::new("recover")
        .with_faults()
        .set("snapshot.mode", "no_data");
    outbox.insert(1..=3);
    outbox.start().stop();
    outbox.scene.drop_slot();
    outbox.insert([4]);
    outbox.scene.sql(REWRITE);
    assert_eq!(
        counts(&outbox.json(&["recover", "--dry-run"], 0)),
        "unknown 3, missing 1"
    );
    outbox.scene.sql("truncate outbox");
    outbox.insert([5]);
    outbox
        .run(&["recover"])
        .expect(3)
        .says(&["rows were deleted"]);
}

#[test]
fn a_cleanup_that_has_passed_an_offset_without_a_horizon_needs_force() {
    let mut outbox = Outbox::new("recover").with_faults();
    outbox.deliver(1..=2);
    outbox.lose(3..=4);
    outbox.scene.drop_slot();
    outbox.scene.sql(&scene::file("cleanup.sql"));
    outbox
        .scene
        .sql("call outbox_delete_older_than(interval '0')");
    outbox.run(&["recover"]).expect(3).says(&["cutoff"]);
}

#[test]
fn a_table_keeps_its_horizon_while_it_is_not_published() {
    let mut outbox =
        Outbox::new("recover").allowing_codes(&["recovery_completed", "table_published_late"]);
    let name = outbox.scene.name.clone();
    outbox.deliver(1..=1);
    outbox.deliver(2..=2);
    outbox.expire();
    outbox
        .scene
        .sql(&format!("alter publication {name} drop table outbox"));
    outbox.insert([3]);
    outbox
        .scene
        .sql(&format!("alter publication {name} add table outbox"));
    outbox.insert([6]);
    recover_and_stream(&mut outbox, "late_table", 9);
    outbox.assert_exactly([3, 6, 9]);
}

#[test]
fn a_key_in_two_tables_needs_force_without_commit_timestamps() {
    let mut outbox = Outbox::new("recover")
        .with_faults()
        .set("table.include.list", "public.outbox.*");
    outbox
        .scene
        .sql("create table outbox2 (like outbox including all)");
    outbox.deliver(1..=1);
    outbox.scene.drop_slot();
    outbox.insert([3]);
    outbox.scene.sql(&insert("outbox2", [6]));
    outbox.run(&["recover"]).expect(3).says(&["--force"]);
    outbox
        .run(&["recover", "--force"])
        .expect(0)
        .says(&["published 2 rows", "not guaranteed"]);
}

#[test]
fn a_restore_that_has_lost_no_event_is_recognized_by_its_transaction_ids() {
    let mut outbox = Outbox::on("recover", Postgres::private(&[]), "outbox.sql").with_faults();
    let postgres = Arc::clone(&outbox.scene.postgres);
    let use_xids = |count| {
        format!(
            "do $$ begin for i in 1..{count} loop perform txid_current(); commit; end loop; end $$"
        )
    };
    outbox.deliver(1..=3);
    postgres.stop(Shutdown::Fast);
    let backup = postgres.backup();
    postgres.start();
    outbox.scene.reconnect();
    outbox.scene.sql(&use_xids(30));
    outbox.scene.sql("create table flushed ()");
    let mut walpost = outbox.start();
    outbox.catch_up();
    walpost.stop();
    postgres.stop(Shutdown::Fast);
    postgres.restore(&backup);
    postgres.start();
    outbox.scene.reconnect();
    outbox.insert(4..=6);
    outbox
        .scene
        .sql("select pg_switch_wal(); create table filler ()");
    assert_eq!(
        outbox.json(&["recover", "--dry-run"], 0)["cause"],
        "restore"
    );
    outbox.scene.sql(&use_xids(60));
    outbox.scene.drop_slot();
    recover_and_stream(&mut outbox, "restore", 7);
    outbox.assert_exactly(1..=7);
}

#[test]
fn a_restart_of_postgres_is_no_restore_even_if_the_last_row_was_deleted() {
    let mut outbox = Outbox::on("recover", Postgres::private(&[]), "outbox.sql").with_faults();
    let write_and_delete = |n| {
        format!(
            "{}; delete from outbox where version = {n}",
            insert("outbox", [n])
        )
    };
    outbox.deliver(1..=1);
    outbox.scene.sql(&write_and_delete(2));
    let mut walpost = outbox.start();
    outbox.catch_up();
    walpost.stop();
    outbox.scene.postgres.restart(Shutdown::Fast);
    outbox.scene.reconnect();
    outbox.scene.sql(&write_and_delete(3));
    outbox.deliver(4..=4);
    outbox.assert_exactly(1..=4);
}

#[test]
fn check_fails_if_the_recovery_would_stop_at_a_poison_row() {
    let mut outbox = Outbox::new("poison_gap")
        .with_faults()
        .set("offset.gap.strategy", "recover");
    outbox.deliver(1..=2);
    outbox.scene.drop_slot();
    outbox.insert([3]);
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload)
         values ('order', 'k', 'T', to_jsonb(repeat('x', 1500000)))",
    );
    let check = outbox.run(&["check"]).expect(4);
    check.says(&["the recovery would stop at event"]);
    outbox.run(&["recover"]).expect(4);
    outbox = outbox.set("errors.tolerance", "all");
    outbox.run(&["check"]).expect(0).says(&["would recover"]);
}
