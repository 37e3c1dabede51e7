//! `mark.sent.statement` marks exactly the delivered rows, and `mark.unsent.condition` limits snapshots
//! and recoveries to the others.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::manual::code_blocks;
use crate::support::outbox::{Outbox, counts, insert};
use crate::support::pause::Pauses;
use crate::support::postgres::Shutdown;
use crate::support::relay::Weather;
use crate::support::{Postgres, Relay, Walpost, consumer, postgres, verification, wait};

const MARK: &str = "UPDATE outbox SET sent_at = now(), marks = marks + 1 WHERE id = ANY (:ids)";
const CANNOT_MARK: &str = "cannot mark delivered rows";
const NOT_ALL_MARKED: &str = "stopped before all delivered rows were marked";

fn marked_on(postgres: Arc<Postgres>) -> Outbox {
    let mut outbox = Outbox::on("mark", postgres, "outbox.sql")
        .set("mark.sent.statement", MARK)
        .set("mark.unsent.condition", "sent_at IS NULL -- or never");
    let columns = "alter table outbox add sent_at timestamptz, add marks int not null default 0";
    outbox.scene.sql(columns);
    outbox
}

fn marked() -> Outbox {
    marked_on(Postgres::shared())
}

fn with_sequence_ids(outbox: &mut Outbox) {
    let id = "alter table outbox drop id, add id bigserial primary key";
    outbox.scene.sql(id);
}

/// Unlike `Outbox::start`, any warning fails the test unless it is allowed.
fn start(outbox: &Outbox) -> Walpost {
    let mut walpost = Walpost::start(&outbox.worker, &[&outbox.connector]);
    walpost.wait_streaming();
    walpost
}

/// The versions of the unsent rows.
fn unsent(outbox: &mut Outbox) -> Vec<i64> {
    let sql = "select version::bigint from outbox where sent_at is null order by 1";
    let rows = outbox.scene.client().query(sql, &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[track_caller]
fn wait_unsent(outbox: &mut Outbox, versions: &[i64]) {
    wait::until("the delivered rows are marked", wait::SOON, || {
        unsent(outbox) == versions
    });
}

fn status(walpost: &mut Walpost) -> Value {
    walpost.get("/status").json()["connectors"][0]["marking"].clone()
}

#[track_caller]
fn wait_error(walpost: &mut Walpost, text: &str) {
    wait::until("the status has the error", wait::SOON, || {
        (status(walpost)["error"].as_str()).is_some_and(|error| error.contains(text))
    });
}

#[track_caller]
fn wait_idle(walpost: &mut Walpost) {
    wait::until("nothing is left to mark", wait::SOON, || {
        let status = status(walpost);
        status["error"].is_null() && status["lag_seconds"] == 0.0
    });
}

#[test]
fn a_snapshot_has_only_unsent_rows_and_a_clean_stop_leaves_no_delivered_row_unmarked() {
    for exactly_once in [false, true] {
        let mut outbox = marked();
        outbox.worker = outbox.scene.worker_for(exactly_once);
        outbox.connector = (outbox.connector).router("table.op.invalid.behavior", "fatal");
        with_sequence_ids(&mut outbox);
        outbox.insert(1..=9);
        // The second update moves a row behind the later ones.
        outbox.scene.sql(
            "update outbox set sent_at = now() where version <= 3;
             update outbox set type = 'U' where version = 4",
        );
        let mut walpost = start(&outbox);
        outbox.insert(10..=5_000);
        outbox.catch_up();
        outbox.scene.sql(&format!(
            "{}; update outbox set payload = jsonb_build_object('n', version) where version > 5000",
            insert("outbox", 5_001..=5_010).replace("jsonb_build_object('n', n)", "'{}'")
        ));
        outbox.catch_up();
        let dropped = [("reason", "update")];
        let metrics = walpost.metrics();
        assert_eq!(metrics.sum("walpost_dropped_events_total", &dropped), 0.0);
        walpost.stop();
        assert_eq!(unsent(&mut outbox), [0; 0]);
        outbox.assert_exactly(4..=5_010);
        let repeated = "select count(*) from outbox where marks <> (version > 3)::int";
        assert_eq!(outbox.scene.number(repeated), Some(0));
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_row_is_marked_only_once_kafka_has_committed_it() {
    let mut outbox = marked()
        .set("transaction.boundary", "interval")
        .set("transaction.boundary.interval.ms", "25000");
    outbox.worker = outbox.scene.worker_for(true);
    let mut walpost = start(&outbox);
    outbox.insert(1..=3);
    let (bootstrap, topic) = (outbox.scene.kafka.bootstrap(), outbox.topic());
    wait::until(
        "the records are in the open transaction",
        wait::SOON,
        || {
            outbox.scene.kafka.topics().contains_key(&topic)
                && consumer::read_as(&bootstrap, &[&topic], consumer::Isolation::Uncommitted).len()
                    == 3
        },
    );
    let pause = std::time::Duration::from_millis(500);
    wait::throughout("no row is marked", pause, || unsent(&mut outbox).len() == 3);
    walpost.stop();
    assert_eq!(unsent(&mut outbox), [0; 0]);
    outbox.assert_exactly(1..=3);

    // A restart repeats what follows the stored offset, and would mark a row that was reused meanwhile.
    let mut outbox = marked();
    let pauses = Pauses::new();
    let mut walpost = pauses.start(&outbox.worker, &[&outbox.connector]);
    walpost.wait_streaming();
    let unstored = pauses.at("offset_delivered");
    outbox.insert([1]);
    outbox.scene.tail("order").at_least(1);
    wait::throughout("no row is marked", pause, || unsent(&mut outbox) == [1]);
    unstored.release();
    wait_unsent(&mut outbox, &[]);
}

#[test]
fn a_dead_lettered_row_is_marked_when_it_is_replayed_and_a_skipped_one_never() {
    let mut outbox = marked()
        .allowing_codes(&[
            "event_dead_lettered",
            "event_dropped",
            "events_missing",
            "marking_incomplete",
        ])
        .set("errors.tolerance", "all");
    let (topic, dlq) = (outbox.topic(), outbox.scene.topic("dlq"));
    (outbox.scene.kafka).create_topic(&topic, 1, &[("max.message.bytes", "10000")]);
    let large = |version: i64| {
        format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload, version)
             select 'order', 'large', 'T', to_jsonb(string_agg(md5(n::text), '')), {version}
             from generate_series(1, 1000) n;"
        )
    };
    for (version, left) in [(2, &[2][..]), (5, &[2, 5])] {
        let mut walpost = outbox.start();
        let (before, after) = (
            insert("outbox", [version - 1]),
            insert("outbox", [version + 1]),
        );
        (outbox.scene).sql(&format!("{before}; {} {after}", large(version)));
        outbox.catch_up();
        walpost.stop();
        assert_eq!(unsent(&mut outbox), left);
        outbox = outbox
            .set("errors.deadletterqueue.topic.name", &dlq)
            .set("errors.deadletterqueue.topic.replication.factor", "1");
    }
    (outbox.scene.kafka).set_topic(&topic, &[("max.message.bytes", "1000000")]);
    wait::until("the broker has the new limit", wait::SOON, || {
        outbox.run(&["dlq", "replay", "--all"]).code == Some(0)
    });
    assert_eq!(unsent(&mut outbox), [2]);
}

#[test]
fn a_row_that_several_cut_overs_have_dead_lettered_is_replayed_once() {
    let outbox = marked()
        .with_faults()
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.order", "none");
    let (topic, dlq) = (outbox.topic(), outbox.scene.topic("dlq"));
    let mut outbox = outbox
        .set("errors.deadletterqueue.topic.name", &dlq)
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    (outbox.scene.kafka).create_topic(&topic, 1, &[("max.message.bytes", "10000")]);
    let mut walpost = outbox.start();
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload, version)
         select 'order', 'large', 'T', jsonb_build_object('n', v, 'pad', string_agg(md5(n::text), '')), v
         from generate_series(1, 1000) n, generate_series(1, 2) v group by v order by v",
    );
    outbox.catch_up();
    walpost.stop();
    outbox.scene.drop_slot();
    outbox.run(&["offsets", "reset"]).expect(0);
    (outbox.scene).sql("update outbox set sent_at = now() where version = 2");
    let mut walpost = outbox.start();
    outbox.catch_up();
    walpost.stop();

    // A second topic avoids waiting for the broker to apply a new limit.
    let larger = outbox.scene.topic("larger");
    outbox.connector = (outbox.connector).router("route.topic.replacement", &larger);
    let replayed = outbox.run(&["dlq", "replay", "--all"]);
    replayed
        .expect(0)
        .says(&["replayed 3 dead letters", "no longer unsent"]);
    assert_eq!(
        consumer::read(&outbox.scene.kafka.bootstrap(), &[&larger]).len(),
        2
    );
    assert_eq!(unsent(&mut outbox), [0; 0]);
    outbox.run(&["dlq", "replay", "--all"]).expect(2);
}

#[test]
fn equal_events_of_different_rows_are_each_replayed() {
    let without_key = "alter table outbox drop constraint outbox_pkey";
    let composite_key = format!(
        "{without_key}, alter type type uuid using md5(type)::uuid, add primary key (type, id)"
    );
    let hidden_key = format!("{without_key}, add primary key (type, id)");
    for (schema, property, value) in [
        ("", "mark.unsent.condition", "true"),
        (&composite_key, "mark.unsent.condition", "true"),
        (without_key, "mark.unsent.condition", "true"),
        (&hidden_key, "column.exclude.list", "public.outbox.id"),
    ] {
        let outbox = Outbox::new("mark")
            .allowing_codes(&["event_dead_lettered"])
            .set("errors.tolerance", "all");
        let outbox = outbox.set(property, value);
        let dlq = outbox.scene.topic("dlq");
        let mut outbox = outbox
            .set("errors.deadletterqueue.topic.name", &dlq)
            .set("errors.deadletterqueue.topic.replication.factor", "1");
        outbox.connector = outbox.connector.router("table.field.event.id", "type");
        outbox.scene.sql(&format!(
            "{schema}; alter table outbox drop constraint outbox_aggregatetype_check;
             insert into outbox (aggregatetype, aggregateid, type, payload)
             select 'no topic', 'k', md5('')::uuid, '{{}}' from generate_series(1, 2)"
        ));
        let mut walpost = outbox.start();
        outbox.catch_up();
        walpost.stop();
        let topic = outbox.topic();
        outbox.connector = outbox.connector.router("route.topic.replacement", &topic);
        outbox.run(&["dlq", "replay", "--all"]).expect(0);
        assert_eq!(outbox.scene.records("order").len(), 2);
    }
}

#[test]
fn rows_that_a_crash_left_unmarked_are_marked_after_the_restart() {
    for (exactly_once, has_condition) in [(false, true), (true, true), (false, false)] {
        let mut outbox = marked().with_faults();
        outbox.worker = outbox.scene.worker_for(exactly_once);
        if !has_condition {
            outbox.connector = outbox.connector.without("mark.unsent.condition");
        }
        outbox.insert(1..=3);
        outbox
            .scene
            .sql("alter table outbox add constraint unsent check (sent_at is null)");
        let mut walpost = outbox.start();
        outbox.insert(4..=6);
        outbox.catch_up();
        wait_error(&mut walpost, "by constraint \"unsent\"");
        walpost.kill();
        outbox
            .scene
            .sql("alter table outbox drop constraint unsent");
        let mut walpost = start(&outbox);
        wait_unsent(&mut outbox, &[]);
        walpost.stop();
        outbox.assert_exactly(1..=6);
        if has_condition && !exactly_once {
            assert_reused_row_is_missing_until_it_is_published(outbox);
        }
    }
}

/// The outbox has UUIDs, and the marked events 1 to 6.
fn assert_reused_row_is_missing_until_it_is_published(outbox: Outbox) {
    let mut outbox = outbox.set("verify.interval.ms", "1000");
    // No verification has seen these rows yet.
    outbox.scene.sql(
        r#"update outbox set payload = '{"n": 7}', sent_at = null where version = 1;
           update outbox set sent_at = null where version = 2"#,
    );
    let mut walpost = outbox.start();
    verification::wait_for(&mut walpost, |status| {
        status["verification"]["missing_events"] == 1
    });
    outbox.catch_up();
    walpost.kill();
    let mut walpost = outbox.start();
    wait_unsent(&mut outbox, &[1]);
    walpost.stop();
    let found = counts(&outbox.json(&["verify", "--all"], 3));
    assert_eq!(found, "published 5, missing 1");
    outbox.run(&["verify", "--all", "--repair"]).expect(0);
    assert_eq!(unsent(&mut outbox), [0; 0]);
    assert_eq!(outbox.scene.records("order").len(), 7);
}

#[test]
fn without_a_condition_a_restart_does_not_mark_old_rows_again() {
    let mut outbox = marked();
    outbox.connector = outbox.connector.without("mark.unsent.condition");
    let warning = "mark.sent.statement works, but without mark.unsent.condition";
    outbox.run(&["check"]).expect(0).warns(&[warning]);
    let mut walpost = start(&outbox);
    outbox.insert(1..=3);
    wait_unsent(&mut outbox, &[]);
    let newest = "select max(xmin::text::bigint) from outbox";
    let marked_by = outbox.scene.number(newest).unwrap();
    wait::until("the offset has passed the marks", wait::SOON, || {
        let offsets = consumer::read(
            &outbox.scene.kafka.bootstrap(),
            &[&outbox.scene.offset_topic()],
        );
        let horizon = offsets.last().unwrap().json()["walpost_horizon"].clone();
        let horizon: Value = serde_json::from_str(horizon.as_str().unwrap_or("{}")).unwrap();
        outbox.scene.sql("select txid_current()");
        horizon["marked_below"].as_i64() > Some(marked_by)
    });
    walpost.stop();
    start(&outbox).stop();
    assert_eq!(
        outbox.scene.number("select sum(marks) from outbox"),
        Some(3)
    );
}

#[test]
fn a_locked_rejected_or_deleted_row_delays_no_other() {
    let mut outbox = marked();
    with_sequence_ids(&mut outbox);
    outbox.deliver(1..=1);
    outbox.insert(2..=200);
    outbox.scene.sql(
        "delete from outbox where version = 7;
         alter table outbox add constraint unsent check (version <> 90 or sent_at is null)",
    );
    let mut application = outbox.scene.connect();
    let lock = "begin; select from outbox where version in (5, 150) for update";
    application.batch_execute(lock).unwrap();
    let mut walpost = start(&outbox).allowing(CANNOT_MARK);
    outbox.insert([201]);
    wait_unsent(&mut outbox, &[5, 90, 150]);
    outbox.catch_up();
    wait_error(&mut walpost, "by constraint \"unsent\"");
    assert!(walpost.metrics().sum("walpost_mark_lag_seconds", &[]) > 0.0);
    application.batch_execute("commit").unwrap();
    wait_unsent(&mut outbox, &[90]);
    outbox
        .scene
        .sql("alter table outbox drop constraint unsent");
    wait_unsent(&mut outbox, &[]);
    wait_idle(&mut walpost);
    walpost.stop();
    outbox.assert_exactly(1..=201);
}

#[test]
fn a_stop_gives_up_on_a_row_that_stays_locked_and_says_so() {
    let mut outbox = marked().allowing_codes(&["marking_incomplete"]);
    outbox.worker = (outbox.worker).set("task.shutdown.graceful.timeout.ms", "3000");
    outbox.insert([1]);
    let mut application = outbox.scene.connect();
    outbox.deliver(2..=2);
    outbox.insert([3]);
    let lock = "begin; select from outbox where version = 3 for update";
    application.batch_execute(lock).unwrap();
    let mut walpost = outbox.start();
    outbox.catch_up();
    walpost.stop();
    assert!(walpost.log().contains(NOT_ALL_MARKED));
    assert_eq!(unsent(&mut outbox), [3]);
}

#[test]
fn a_commit_that_is_streamed_before_it_is_visible_is_marked_afterwards() {
    let settings = [
        ("synchronous_standby_names", "absent"),
        ("synchronous_commit", "local"),
    ];
    let mut outbox = marked_on(Postgres::private(&settings)).with_faults();
    let mut walpost = start(&outbox);
    let mut writer = outbox.scene.connect();
    let writing = std::thread::spawn(move || {
        writer.batch_execute("set synchronous_commit = on").unwrap();
        writer.batch_execute(&insert("outbox", [1])).unwrap();
    });
    outbox.scene.tail("order").at_least(1);
    outbox.insert([2]);
    outbox.catch_up();
    wait_unsent(&mut outbox, &[]);
    assert_eq!(outbox.scene.number("select count(*) from outbox"), Some(1));
    // The status counts a row until walpost has read the response to its statement.
    wait::until("only the invisible row is queued", wait::SOON, || {
        status(&mut walpost)["queued_rows"] == 1
    });
    // The next process has no id to wait for, and its first sweep cannot see the row.
    outbox.scene.sql("update outbox set sent_at = null");
    walpost.kill();
    let mut walpost = outbox.start();
    wait_unsent(&mut outbox, &[]);
    walpost.stop();
    assert!(walpost.log().contains("waiting for a synchronous standby"));
    outbox.scene.sql("update outbox set sent_at = null");
    let mut walpost = start(&outbox);
    wait_unsent(&mut outbox, &[]);
    (outbox.scene)
        .sql("select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'");
    writing.join().unwrap();
    wait_unsent(&mut outbox, &[]);
    walpost.stop();
}

#[test]
fn events_flow_while_the_statement_fails_and_rows_beyond_the_queue_are_marked_later() {
    let mut outbox = marked();
    let (role, password) = (outbox.scene.name.clone(), postgres::PASSWORD);
    // Long ids fill the queue with few rows, and need quoting in an array.
    outbox.scene.sql(&format!(
        r#"alter table outbox drop id, add id text primary key
               default repeat('"a\, {{', 330) || gen_random_uuid();
           create role {role} login replication password '{password}';
           grant select on outbox to {role};
           create publication {role} for table outbox"#
    ));
    outbox = outbox.set("database.user", &role);
    let denied = [
        "run mark.sent.statement",
        "permission denied for table outbox",
    ];
    outbox.run(&["check"]).expect(2).says(&denied);
    let mut walpost = start(&outbox).allowing(CANNOT_MARK);
    for first in (0..14_000).step_by(1_000) {
        outbox.insert(first..first + 1_000);
        outbox.catch_up();
    }
    wait_error(&mut walpost, denied[1]);
    assert_eq!(walpost.metrics().sum("walpost_mark_failing", &[]), 1.0);
    assert!(status(&mut walpost)["queued_rows"].as_u64().unwrap() < 14_000);
    assert!((walpost.get("/page/fleet").body).contains("Delivered rows are not marked as sent"));
    walpost.wait_ready();
    (outbox.scene).sql(&format!(
        "grant update (sent_at, marks) on outbox to {role}"
    ));
    wait_unsent(&mut outbox, &[]);
    wait_idle(&mut walpost);
    assert_eq!(walpost.metrics().sum("walpost_mark_failing", &[]), 0.0);
    walpost.stop();
    outbox.assert_exactly(0..14_000);
}

#[test]
fn row_level_security_that_hides_rows_is_reported_and_stops_a_start() {
    const SECURE: &str = "alter table outbox enable row level security";
    const HIDDEN: &str = "row-level security may keep role";
    let everything = format!("{SECURE}; create policy every on outbox using (true)");
    let reading = format!("{SECURE}; create policy shown on outbox for select using (true)");
    for (at_start, later) in [
        ("", reading.as_str()),
        (
            everything.as_str(),
            "alter policy every on outbox using (version < 2)",
        ),
    ] {
        let mut outbox = marked().allowing_codes(&["marking_incomplete"]);
        let (role, password) = (outbox.scene.name.clone(), postgres::PASSWORD);
        outbox.scene.sql(&format!(
            "create role {role} login replication password '{password}';
             grant select, update on outbox to {role};
             create publication {role} for table outbox; {at_start}"
        ));
        outbox = outbox.set("database.user", &role);
        let mut walpost = outbox.start();
        outbox.insert([1]);
        wait_unsent(&mut outbox, &[]);
        outbox.scene.sql(later);
        outbox.insert([2]);
        outbox.catch_up();
        wait_error(&mut walpost, "row-level security");
        walpost.stop();

        outbox.spawn().expect_exit(2, &[HIDDEN, "BYPASSRLS"]);
        let refused = outbox.run(&["check"]).expect(2).says(&[HIDDEN]);
        outbox.scene.sql(&refused.scripts(": marking: ")[0]);
        let mut walpost = outbox.start();
        wait_unsent(&mut outbox, &[]);
        walpost.stop();
        outbox.assert_exactly(1..=2);
    }
}

#[test]
fn a_statement_that_leaves_its_rows_unsent_is_reported() {
    let statement = "UPDATE outbox SET marks = marks + 1 WHERE id = ANY (:ids)";
    let mut outbox = marked()
        .allowing_codes(&["marking_incomplete"])
        .set("mark.sent.statement", statement);
    let mut walpost = outbox.start();
    outbox.insert([1]);
    wait_error(&mut walpost, "still meet mark.unsent.condition");
    walpost.stop();
    assert!(walpost.log().contains(NOT_ALL_MARKED));
}

#[test]
fn a_sweep_that_fails_is_reported_and_repeated() {
    let mut outbox = marked().allowing_codes(&[
        "marking_incomplete",
        "name_unmatched",
        "verification_failed",
    ]);
    outbox.deliver(1..=3);
    outbox.scene.sql("update outbox set sent_at = null");
    let outbox = outbox.set("outbox.time.column", "inserted");
    let mut walpost = outbox.start();
    wait_error(&mut walpost, "compare the unsent rows with Kafka");
    walpost.stop();
    assert!(walpost.log().contains(NOT_ALL_MARKED));
    let (mut walpost, mut outbox) = (outbox.start(), outbox);
    wait_error(&mut walpost, "compare the unsent rows with Kafka");
    outbox
        .scene
        .sql("alter table outbox rename created_at to inserted");
    wait_unsent(&mut outbox, &[]);
    wait_idle(&mut walpost);
}

#[test]
fn check_rejects_wrong_properties_and_changes_no_row() {
    let mut outbox = marked().allowing_codes(&[
        "marking_incomplete",
        "recovery_completed",
        "table_not_published",
        "table_published_late",
    ]);
    with_sequence_ids(&mut outbox);
    outbox.insert(1..=3);
    let (indexing, check) = ("lock outbox in share mode", || outbox.run(&["check"]));
    outbox
        .scene
        .beside_migration(indexing, "RowExclusiveLock", "lock outbox", check)
        .expect(0)
        .says(&["mark.unsent.condition work"]);
    let (statement, condition) = ("mark.sent.statement", "mark.unsent.condition");
    let valid = outbox.connector.clone();
    outbox
        .scene
        .sql("create table outbox2 (like outbox including all)");
    for (property, value, message) in [
        (
            statement,
            "DELETE FROM outbox",
            "must select its rows by :ids",
        ),
        (
            statement,
            "DELETE FROM outbox WHERE id = :id",
            "there is no parameter :id",
        ),
        (
            statement,
            "DELETE FROM outbux WHERE id = ANY (:ids)",
            "\"outbux\" does not exist",
        ),
        (
            statement,
            "DELETE FROM outbox WHERE id = ANY (:ids) OR true",
            "are not in :ids",
        ),
        (
            statement,
            "DELETE FROM outbox2 WHERE id = ANY (:ids)",
            "does not change the outbox table",
        ),
        (condition, "WHERE sent_at IS NULL", "without WHERE"),
        (condition, "sent IS NULL", "evaluate mark.unsent.condition"),
        (
            "table.include.list",
            "public.outbox2?",
            "several outbox tables",
        ),
    ] {
        outbox.connector = valid.clone().set(property, value);
        outbox.run(&["check"]).expect(2).says(&[message]);
    }
    outbox.connector = valid.clone().without(statement);
    outbox
        .run(&["check"])
        .expect(0)
        .says(&["delivered rows stay unsent"]);
    outbox.connector = valid.clone().set(condition, "sent IS NULL");
    outbox
        .spawn()
        .expect_exit(2, &["evaluate mark.unsent.condition"]);
    assert_eq!(outbox.scene.confirmed(), None);

    // The ids of one table must not mark the rows of another.
    outbox.connector = valid
        .set("table.include.list", "public.outbox2?")
        .set("snapshot.mode", "no_data");
    let mut walpost = outbox.start();
    let other =
        "insert into outbox2 (id, aggregatetype, aggregateid, type) values (1, 'order', 'k', 'T')";
    outbox.scene.sql(other);
    wait_error(&mut walpost, "several outbox tables");
    walpost.stop();
    assert_eq!(unsent(&mut outbox), [1, 2, 3]);
}

#[test]
fn a_recovery_publishes_the_unsent_rows_where_sent_ones_are_deleted() {
    let mut outbox = marked()
        .with_faults()
        .set(
            "mark.sent.statement",
            "DELETE FROM outbox WHERE id = ANY (:ids)",
        )
        .set("mark.unsent.condition", "true");
    outbox.deliver(1..=3);
    // These are delivered, but stay in the table.
    let deleting = outbox.connector.clone();
    outbox.connector = outbox.connector.without("mark.sent.statement");
    outbox.deliver(4..=5);
    outbox.connector = deleting;
    outbox.scene.drop_slot();
    outbox.insert(6..=8);
    assert_eq!(
        counts(&outbox.json(&["recover"], 0)),
        "published 2, missing 3"
    );
    assert_eq!(outbox.scene.number("select count(*) from outbox"), Some(0));
    outbox.assert_exactly(1..=8);

    outbox.scene.drop_slot();
    outbox.insert([9]);
    outbox.expire();
    let mut walpost = outbox.start();
    wait_unsent(&mut outbox, &[]);
    walpost.stop();
    outbox.assert_exactly([9]);
}

#[test]
fn an_id_from_before_a_server_restart_marks_no_other_row() {
    let postgres = Postgres::private(&[]);
    let mut outbox = marked_on(Arc::clone(&postgres)).with_faults();
    with_sequence_ids(&mut outbox);
    (outbox.scene).sql("alter table outbox add constraint unsent check (sent_at is null)");
    let mut walpost = outbox.start();
    outbox.insert(1..=2);
    outbox.catch_up();
    wait_error(&mut walpost, "by constraint");
    walpost.signal(Signal::STOP);
    postgres.restart(Shutdown::Immediate);
    outbox.scene.reconnect();
    // As after a restore, the id now belongs to an event that Kafka lacks.
    outbox.scene.sql(
        "update outbox set payload = '{}', version = 99 where id = 2;
         alter table outbox drop constraint unsent",
    );
    walpost.signal(Signal::CONT);
    wait_idle(&mut walpost);
    assert_eq!(unsent(&mut outbox), [99]);
}

#[test]
fn verify_tells_rows_of_the_old_relay_from_lost_events() {
    let mut outbox = marked().with_faults();
    let verified = |outbox: &Outbox, code| counts(&outbox.json(&["verify", "--all"], code));
    outbox.insert(1..=3);
    outbox
        .scene
        .sql("update outbox set sent_at = now() where version > 1");
    outbox.deliver(4..=5);
    assert_eq!(verified(&outbox, 0), "published 3, unknown 2");

    outbox.scene.kafka.delete_topic(&outbox.topic());
    outbox.deliver(6..=6);
    assert_eq!(verified(&outbox, 3), "published 1, unknown 3, missing 2");
    // Records without an id header may be those of the sent rows.
    let (bootstrap, topic) = (outbox.scene.kafka.bootstrap(), outbox.topic());
    consumer::write(&bootstrap, &topic, "k1", r#"{"n":4}"#);
    assert_eq!(verified(&outbox, 0), "published 1, unknown 5");

    outbox.lose(7..=7);
    outbox.deliver(8..=8);
    assert_eq!(verified(&outbox, 3), "published 2, unknown 5, missing 1");
    outbox.run(&["verify", "--all", "--repair"]).expect(0);
    assert_eq!(unsent(&mut outbox), [0; 0]);

    outbox.lose(9..=9);
    outbox.deliver(10..=10);
    let ineffective = "UPDATE outbox SET marks = 0 WHERE id = ANY (:ids)";
    let outbox = outbox.set("mark.sent.statement", ineffective);
    let repaired = outbox.run(&["verify", "--all", "--repair"]);
    repaired
        .expect(0)
        .says(&["still meet mark.unsent.condition"]);
}

/// The scope began with a sample that the running stream took in the background.
#[test]
fn verify_answers_for_the_first_events_after_the_connector_is_ready() {
    let outbox = marked().with_faults();
    let relay = Relay::to(outbox.scene.postgres.port());
    let mut outbox = outbox.set("database.port", &relay.port().to_string());
    relay.set(Weather::Delay(Duration::from_millis(100)));
    let mut walpost = outbox.spawn();
    walpost.wait_log("streaming has started");
    outbox.insert(1..=2);
    relay.set(Weather::Fair);
    outbox.catch_up();
    walpost.stop();
    assert_eq!(unsent(&mut outbox), [0; 0]);
    outbox.scene.kafka.delete_topic(&outbox.topic());
    outbox.deliver(3..=3);
    let found = counts(&outbox.json(&["verify", "--all"], 3));
    assert_eq!(found, "published 1, missing 2");
}

#[test]
fn a_table_that_is_partitioned_by_its_marker_needs_the_partition_of_unsent_rows() {
    let mut outbox = marked();
    outbox.scene.sql(
        "alter table outbox rename to template;
         create table outbox (like template including defaults including identity) partition by list ((sent_at is null));
         create table waiting partition of outbox for values in (true);
         create table sent partition of outbox for values in (false);",
    );
    let refused = outbox.run(&["check"]).expect(2);
    for statement in refused.scripts(": marking: ")[0].split_terminator(';') {
        outbox.scene.sql(statement);
    }
    let warning = "table public.outbox is partitioned by sent_at";
    outbox.run(&["check"]).expect(0).warns(&[warning]);
    let mut outbox = outbox.set("table.include.list", "public.waiting");
    outbox.scene.sql("alter table waiting add primary key (id)");
    outbox.deliver(1..=3);
    outbox.deliver(4..=4);
    assert_eq!(unsent(&mut outbox), [0; 0]);
    outbox.assert_exactly(1..=4);
}

#[test]
fn marking_that_would_insert_an_event_is_rolled_back_for_that_row() {
    let moved = "alter table outbox rename to template;
        create table outbox (like template including defaults including identity, primary key (id, marks))
            partition by list (marks);
        create table unmarked partition of outbox for values in (0, 1);
        create function move() returns trigger language plpgsql as
            $$ begin new.marks = 2; return new; end $$;
        create trigger again before update on outbox for each row when (old.version = 2)
            execute function move()";
    let copied = "create function copy() returns trigger language plpgsql as $$ begin
            new.id = gen_random_uuid(); insert into outbox select new.*; return null; end $$;
        create constraint trigger again after update on outbox initially deferred for each row
            when (old.version = 2) execute function copy()";
    let new_partition = "create table later partition of outbox default";
    for (schema, while_running) in [(moved, new_partition), (copied, "")] {
        let mut outbox = marked().set("publish.via.partition.root", "true");
        outbox.scene.sql(schema);
        let mut walpost = start(&outbox).allowing(CANNOT_MARK);
        outbox.insert([1]);
        wait_unsent(&mut outbox, &[]);
        outbox.scene.sql(while_running);
        outbox.insert(2..=4);
        wait_error(&mut walpost, "would publish the event again");
        wait_unsent(&mut outbox, &[2]);
        outbox.scene.sql("drop trigger again on outbox");
        wait_unsent(&mut outbox, &[]);
        outbox.catch_up();
        walpost.stop();
        outbox.assert_exactly(1..=4);
    }
}

#[test]
fn a_migration_right_after_the_statement_does_not_repeat_it() {
    let mut outbox = marked();
    outbox.scene.sql(
        "create function await_migration() returns trigger language plpgsql as $$ begin
             while not exists (select from pg_locks where relation = tg_relid and not granted) loop
                 perform pg_sleep(0.02);
             end loop;
             return new;
         end $$;
         create trigger slow before update on outbox for each row when (old.marks = 0)
             execute function await_migration()",
    );
    let mut walpost = start(&outbox);
    outbox.insert([1]);
    let sleeping = "select count(*) from pg_stat_activity
                    where wait_event = 'PgSleep' and datname = current_database()";
    wait::until("the statement runs", wait::SOON, || {
        outbox.scene.number(sleeping) == Some(1)
    });
    outbox.scene.sql("begin; lock outbox");
    wait::until("the row counts as marked", wait::SOON, || {
        status(&mut walpost)["marked_rows"] == 1
    });
    outbox.scene.sql("commit");
    walpost.stop();
    let marks = "select sum(marks) from outbox";
    assert_eq!(outbox.scene.number(marks), Some(1));
}

#[test]
fn an_id_of_several_rows_marks_none_of_them() {
    let per_tenant = "alter table outbox drop id, add id int default 1, add tenant serial,
        add primary key (tenant, id)";
    let two_tables = "alter table outbox alter id set default md5('')::uuid;
        create table outbox2 (like outbox including all)";
    for (schema, other) in [(per_tenant, "outbox"), (two_tables, "outbox2")] {
        let mut outbox = marked()
            .allowing_codes(&["marking_incomplete"])
            .set("table.include.list", "public.outbox2?")
            .set("snapshot.mode", "no_data");
        outbox
            .scene
            .sql(&format!("{schema}; {}", insert(other, [1])));
        if other == "outbox" {
            // A failed build leaves an invalid index.
            outbox.insert([1]);
            let index = "create unique index concurrently on outbox (id)";
            outbox.scene.client().batch_execute(index).unwrap_err();
            outbox.spawn().expect_exit(2, &["no unique index on id"]);
            assert_eq!(outbox.scene.confirmed(), None);
            continue;
        }
        outbox.run(&["check"]).expect(0);
        let mut walpost = outbox.start();
        outbox.insert([2]);
        wait_error(&mut walpost, "several outbox rows have the same id");
        walpost.stop();
        assert!(walpost.log().contains(NOT_ALL_MARKED));
        let marked = format!("select count(sent_at) from {other}");
        assert_eq!(outbox.scene.number(&marked), Some(0));
    }
}

#[test]
fn marking_needs_the_statistics_that_reveal_an_insert() {
    let mut outbox = marked();
    let setting = format!(
        "alter database {} set track_counts = off",
        outbox.scene.name
    );
    outbox.scene.sql(&setting);
    outbox
        .run(&["check"])
        .expect(2)
        .says(&["track_counts = on"]);
}

#[test]
fn marking_that_updates_the_primary_key_publishes_nothing() {
    let mut outbox = marked();
    let key = "alter table outbox drop constraint outbox_pkey, add primary key (id, marks), add unique (id)";
    outbox.scene.sql(key);
    let mut walpost = start(&outbox);
    outbox.insert(1..=3);
    wait_unsent(&mut outbox, &[]);
    outbox.catch_up();
    walpost.stop();
    outbox.assert_exactly(1..=3);
}

#[test]
fn a_trigger_that_rejects_one_row_blocks_no_other_and_a_timestamp_is_local() {
    let mut outbox = marked().allowing_codes(&["marking_incomplete"]);
    outbox.scene.sql(&format!(
        "alter database {} set timezone = 'Asia/Tokyo'; alter table outbox alter sent_at type timestamp;
         create function reject() returns trigger language plpgsql as
             $$ begin raise insufficient_privilege; end $$;
         create trigger reject before update on outbox for each row when (old.version = 2)
             execute function reject()",
        outbox.scene.name
    ));
    outbox.insert(1..=3);
    let _walpost = outbox.start();
    wait_unsent(&mut outbox, &[2]);
    let local = "select count(*) from outbox where sent_at >= created_at at time zone 'Asia/Tokyo'";
    assert_eq!(outbox.scene.number(local), Some(2));
}

#[test]
fn a_recovery_leaves_out_an_unmarked_row_whose_record_kafka_has_removed() {
    let mut outbox = marked().with_faults();
    outbox
        .scene
        .sql("alter table outbox add constraint unsent check (version <> 1 or sent_at is null)");
    outbox.deliver(1..=4);
    outbox.expire();
    outbox.scene.drop_slot();
    outbox.insert([5]);
    outbox
        .scene
        .sql("alter table outbox add constraint stuck check (version <> 5 or sent_at is null)");
    outbox
        .run(&["recover"])
        .expect(5)
        .says(&["not all delivered rows are marked"]);
    outbox.assert_exactly([5]);
}

#[test]
fn recover_completes_an_interrupted_snapshot_without_duplicates() {
    let mut outbox = marked();
    with_sequence_ids(&mut outbox);
    outbox.insert(1..=6);
    outbox
        .scene
        .sql("update outbox set payload = to_jsonb(repeat('x', 2000000)) where version = 5");
    let mut marking = outbox.connector.clone();
    outbox.connector = outbox.connector.without("mark.sent.statement");
    outbox.spawn().expect_exit(4, &[]);
    std::mem::swap(&mut outbox.connector, &mut marking);
    outbox
        .scene
        .sql(r#"update outbox set payload = '{"n": 5}' where version = 5"#);
    let before = outbox.json(&["recover", "--dry-run"], 0);
    assert!(before["published"].as_u64() > Some(0), "{before}");
    outbox.run(&["recover"]).expect(0);
    assert_eq!(unsent(&mut outbox), [0; 0]);
    outbox.deliver(7..=7);
    outbox.assert_exactly(1..=7);
}

#[test]
fn a_migration_does_not_wait_while_a_sweep_reads_kafka() {
    let mut outbox = marked().allowing_codes(&["kafka_transaction_open", "marking_incomplete"]);
    outbox.deliver(1..=3);
    outbox.scene.sql("update outbox set sent_at = null");
    // A scan waits for this transaction.
    let producer: BaseProducer = (ClientConfig::new())
        .set("bootstrap.servers", outbox.scene.kafka.bootstrap())
        .set("transactional.id", &outbox.scene.name)
        .set("transaction.timeout.ms", "300000")
        .create()
        .unwrap();
    producer.init_transactions(wait::SOON).unwrap();
    producer.begin_transaction().unwrap();
    let topic = outbox.topic();
    producer
        .send(BaseRecord::to(&topic).key("k").payload("{}"))
        .unwrap();
    producer.flush(wait::SOON).unwrap();
    let mut walpost = outbox.start();
    // The sweep has read the rows by then.
    walpost.wait_log("waiting for it to end");
    outbox
        .scene
        .sql("set lock_timeout = '30s'; alter table outbox alter marks type bigint");
    producer.abort_transaction(wait::SOON).unwrap();
    walpost.wait_log("the table was rewritten or truncated meanwhile");
    wait_unsent(&mut outbox, &[]);
}

#[test]
fn the_manuals_properties_mark_the_delivered_rows() {
    const SENT: &str = "select count(sent_at) from outbox";
    let [properties] = code_blocks::<1>("docs/outbox-reference.md", "Mark rows as sent");
    let mut outbox = marked();
    outbox.connector = outbox.connector.set_lines(&properties);
    let mut walpost = outbox.start();
    outbox.insert(1..=4);
    wait::until("the rows are marked", wait::SOON, || {
        outbox.scene.number(SENT) == Some(4)
    });
    assert_eq!(outbox.scene.records("order").len(), 4);
    walpost.stop();
}
