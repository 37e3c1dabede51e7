//! Background verification compares each row once, claims only what it has proven, and raises no false alarm.

use std::time::Duration;

use crate::support::outbox::{Outbox, insert};
use crate::support::pause::Pauses;
use crate::support::postgres::Shutdown;
use crate::support::verification::{
    Runs, connector, summary, through, through_now, unix_seconds, wait_for,
};
use crate::support::{Postgres, Relay, Walpost, http, scene, wait, weight};

pub(super) const ALARM: &str = "events are missing from Kafka";

pub(super) fn verifying() -> Outbox {
    Outbox::new("continuous").set("verify.interval.ms", "100")
}

#[track_caller]
pub(super) fn proven(walpost: &mut Walpost) -> String {
    summary(&through_now(walpost))
}

/// Runs `sql` while the publication sends nothing.
pub(super) fn unsent(publication: &str, sql: &str) -> String {
    format!(
        "begin; alter publication {publication} set (publish = ''); {sql};
         alter publication {publication} set (publish = 'insert'); commit"
    )
}

pub(super) fn lose(outbox: &mut Outbox, events: impl IntoIterator<Item = i64>) {
    let sql = unsent(&outbox.scene.name, &insert("outbox", events));
    outbox.scene.sql(&sql);
}

#[test]
fn each_row_is_read_and_counted_once_also_across_a_restart() {
    for exactly_once in [false, true] {
        let outbox = verifying();
        let relay = Relay::to(outbox.scene.postgres.port());
        let mut outbox = outbox.set("database.port", &relay.port().to_string());
        outbox.worker = outbox.scene.worker_for(exactly_once);
        let mut walpost = outbox.start();
        outbox.insert(1..=10_000);
        assert_eq!(proven(&mut walpost), "verified 10000");
        walpost.stop();

        outbox.insert(10_001..=10_002);
        let mut walpost = outbox.start();
        let (before, mut runs) = (relay.carried(), Runs::from_now(&mut walpost));
        assert!(
            connector(&mut walpost)["verification"]["verified_events"].as_u64() >= Some(10_000)
        );
        wait::until("two runs", wait::SOON, || runs.count(&mut walpost) >= 2);
        let bytes = relay.carried() - before;
        assert!(bytes < 10_000 * 36, "{bytes} bytes, enough for every id");
        assert_eq!(proven(&mut walpost), "verified 10002");
        let metrics = walpost.metrics();
        assert_eq!(metrics.get("walpost_verified_events", &[]), Some(10_002.0));
        assert!(metrics.get("walpost_verified_through_timestamp_seconds", &[]) > Some(1e9));
    }
}

#[test]
fn an_open_transaction_holds_the_verified_time_but_hides_no_loss() {
    let mut outbox = verifying().allowing_codes(&["events_missing", "publication_mismatch"]);
    let mut walpost = outbox.start();
    let mut open = outbox.scene.connect();
    let sql = format!("begin; savepoint orm; {}", insert("outbox", [1]));
    open.batch_execute(&sql).unwrap();
    let opened = unix_seconds();
    lose(&mut outbox, [2]);
    wait_for(&mut walpost, |it| it["verification"]["missing_events"] == 1);
    let mut runs = Runs::from_now(&mut walpost);
    outbox.insert([3]);
    wait::until("more runs", wait::SOON, || runs.count(&mut walpost) >= 3);
    assert!(through(&connector(&mut walpost)["verification"]) < Some(opened));
    open.batch_execute("commit").unwrap();
    assert_eq!(proven(&mut walpost), "verified 2, missing 1");
}

#[test]
fn a_paused_connector_has_pending_rows_but_none_missing() {
    let mut outbox = verifying();
    let mut walpost = outbox.start();
    outbox.insert([1]);
    assert_eq!(proven(&mut walpost), "verified 1");
    let (port, name) = (walpost.port(), outbox.scene.name.clone());
    let ask = |verb: &str| {
        http::send(port, "PUT", &format!("/connectors/{name}/{verb}"), &[], "").unwrap()
    };
    ask("pause");
    wait_for(&mut walpost, |it| it["state"] == "paused");
    outbox.insert([2]);
    let (inserted, mut runs) = (unix_seconds(), Runs::from_now(&mut walpost));
    wait::until("two runs", wait::SOON, || runs.count(&mut walpost) >= 2);
    let verification = &connector(&mut walpost)["verification"];
    assert!(through(verification) < Some(inserted), "{verification}");
    ask("resume");
    assert_eq!(proven(&mut walpost), "verified 2");
    assert!(!walpost.log().contains(ALARM));
}

#[test]
fn a_missing_event_outlasts_a_restart_and_the_retention_until_it_is_resent_or_deleted() {
    let mut outbox = verifying().allowing_codes(&["events_missing", "events_near_retention"]);
    let mut walpost = outbox.start();
    outbox.insert([1]);
    lose(&mut outbox, 2..=4);
    assert_eq!(proven(&mut walpost), "verified 1, missing 3");
    walpost.stop();
    outbox.expire();
    (outbox.scene.kafka).set_topic(&outbox.topic(), &[("retention.ms", "1")]);

    let mut walpost = outbox.start();
    assert_eq!(connector(&mut walpost)["verification"]["missing_events"], 3);
    let verification = through_now(&mut walpost);
    assert_eq!(summary(&verification), "verified 1, missing 3");
    assert_eq!(verification["missing_ids"].as_array().unwrap().len(), 3);
    (outbox.scene.kafka).set_topic(&outbox.topic(), &[("retention.ms", "-1")]);
    (outbox.scene).sql("select outbox_resend(id) from outbox where version = 2");
    assert_eq!(proven(&mut walpost), "verified 2, missing 2");
    outbox.scene.sql("delete from outbox where version > 2");
    assert_eq!(proven(&mut walpost), "verified 2, not_found_again 2");
}

fn marking() -> Outbox {
    let mut outbox = verifying()
        .set(
            "mark.sent.statement",
            "UPDATE outbox SET sent = true WHERE id = ANY (:ids)",
        )
        .set("mark.unsent.condition", "sent IS NULL");
    outbox.scene.sql("alter table outbox add sent boolean");
    outbox
}

#[test]
fn a_row_that_was_counted_ahead_of_the_verified_time_is_not_counted_again_when_it_is_marked() {
    let mut outbox = marking();
    outbox.start().stop();
    // This transaction holds the verified time before the insert, but has a higher id.
    let mut open = outbox.scene.connect();
    open.batch_execute("begin; select 1").unwrap();
    outbox.insert([1]);
    open.batch_execute("update outbox set sent = true").unwrap();
    outbox.scene.sql("select pg_current_xact_id()");
    let mut walpost = outbox.start();
    wait_for(&mut walpost, |it| {
        it["verification"]["verified_events"] == 1
    });
    open.batch_execute("commit").unwrap();
    assert_eq!(proven(&mut walpost), "verified 1");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn the_verified_time_waits_for_a_row_that_is_updated_during_a_run() {
    let mut outbox = verifying().allowing_codes(&["outbox_row_updated"]);
    let pauses = Pauses::new();
    let run = pauses.at("verification_begins");
    let snapshot = pauses.at("verification_before_snapshot");
    let mut walpost = outbox.spawn_with(&pauses);
    walpost.wait_streaming();
    outbox.insert([1]);
    outbox.catch_up();
    let delivered = unix_seconds();
    run.step();
    snapshot.wait();
    outbox.scene.sql("update outbox set version = version");
    snapshot.release();
    run.wait();
    let verification = &connector(&mut walpost)["verification"];
    assert_eq!(summary(verification), "verified 0");
    assert!(through(verification) < Some(delivered), "{verification}");
    run.release();
    assert_eq!(proven(&mut walpost), "verified 1");
}

#[test]
fn marking_and_rewrites_neither_raise_an_alarm_nor_count_an_event_twice() {
    let mut outbox = marking();
    let mut walpost = outbox.start();
    for n in 0..5 {
        outbox.insert(n * 10..n * 10 + 10);
        outbox.catch_up();
        // Until runs follow the topic, the count may leave out rows that are marked out of order.
        if n == 0 {
            assert_eq!(proven(&mut walpost), "verified 10");
        }
    }
    wait::until("all rows are marked", wait::SOON, || {
        outbox.scene.number("select count(sent) from outbox") == Some(50)
    });
    assert_eq!(proven(&mut walpost), "verified 50");
    walpost.stop();
    (outbox.scene).sql("alter table outbox alter version type numeric");
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 50");
    assert!(!walpost.log().contains(ALARM));
}

#[test]
fn an_edit_or_a_changed_transform_leaves_only_rows_without_a_verdict_unknown() {
    let mut outbox = verifying().allowing_codes(&["outbox_row_updated"]);
    (outbox.scene).sql("alter table outbox drop id, drop created_at, add id bigserial primary key");
    let mut walpost = outbox.start();
    outbox.insert(1..=3);
    assert_eq!(proven(&mut walpost), "verified 3");
    update_one_row(
        &mut outbox,
        &mut walpost,
        "update outbox set payload = '{}' where id = 1",
    );
    assert_eq!(proven(&mut walpost), "verified 3");
    walpost.stop();
    assert!(!walpost.log().contains(ALARM));
    // No run has seen this row before its edit.
    outbox = outbox.set("verify.interval.ms", "3600000");
    outbox.deliver(4..=4);
    outbox
        .scene
        .sql("update outbox set payload = '{}' where id = 4");
    outbox = outbox.set("verify.interval.ms", "100");
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 3, may_be_edited 1");
    walpost.stop();

    let mut outbox = verifying().allowing_codes(&["events_missing"]);
    let mut walpost = outbox.start();
    through_now(&mut walpost);
    walpost.stop();
    outbox = outbox.set("verify.interval.ms", "3600000");
    outbox.deliver(1..=2);
    let other = outbox.scene.topic("other");
    outbox.scene.kafka.create_topic(&other, 1, &[]);
    outbox.connector = outbox.connector.router("route.topic.replacement", &other);
    outbox = outbox.set("verify.interval.ms", "100");
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 0, rerouted 2");
    lose(&mut outbox, [3]);
    assert_eq!(proven(&mut walpost), "verified 0, missing 1, rerouted 2");
}

#[test]
fn a_crash_that_resets_the_statistics_makes_no_edited_row_missing() {
    let postgres = Postgres::private(&[]);
    let mut outbox = Outbox::on("continuous", postgres, "outbox.sql")
        .with_faults()
        .set("verify.interval.ms", "100");
    (outbox.scene).sql("alter table outbox drop id, drop created_at, add id bigserial primary key");
    let mut walpost = outbox.start();
    outbox.insert(1..=3);
    assert_eq!(proven(&mut walpost), "verified 3");
    // The update must be clearly later than its row's record. A session reports its statistics when it ends.
    outbox.scene.sql("select pg_sleep(2), txid_current()");
    through_now(&mut walpost);
    let update = "update outbox set payload = '{}' where id = 1";
    outbox.scene.connect().batch_execute(update).unwrap();
    let updates = "select pg_stat_get_tuples_updated('outbox'::regclass)";
    wait::until("the update is counted", wait::SOON, || {
        outbox.scene.number(updates) == Some(1)
    });
    outbox.insert([4]);
    through_now(&mut walpost);
    outbox.scene.postgres.restart(Shutdown::Immediate);
    outbox.scene.reconnect();
    assert_eq!(outbox.scene.number(updates), Some(0));
    assert_eq!(through_now(&mut walpost)["missing_events"], 0);
    assert!(!walpost.log().contains(ALARM));
    lose(&mut outbox, [5]);
    wait_for(&mut walpost, |it| it["verification"]["missing_events"] == 1);
}

/// Debezium's table, whose first records have expired.
fn aged_without_time_column() -> (Outbox, Walpost) {
    let mut outbox = verifying().allowing_codes(&[
        "events_missing",
        "outbox_row_updated",
        "publication_mismatch",
    ]);
    outbox.scene.sql("alter table outbox drop created_at");
    let mut walpost = outbox.start();
    outbox.insert(1..=5);
    assert_eq!(proven(&mut walpost), "verified 5");
    outbox.expire();
    (outbox, walpost)
}

/// Runs `sql` in a session of its own, and waits until the statistics and a run have seen its one update.
fn update_one_row(outbox: &mut Outbox, walpost: &mut Walpost, sql: &str) {
    outbox.scene.connect().batch_execute(sql).unwrap();
    let updates = "select pg_stat_get_tuples_updated('outbox'::regclass)";
    wait::until("the update is counted", wait::SOON, || {
        outbox.scene.number(updates) == Some(1)
    });
    through_now(walpost);
}

/// Delivers an event and lets a checkpoint pass it, so that the topic is known to reach back to now.
fn deliver_one(outbox: &mut Outbox, walpost: &mut Walpost, event: i64) {
    outbox.insert([event]);
    through_now(walpost);
    through_now(walpost);
}

#[test]
fn an_earlier_update_hides_no_loss_in_a_table_without_a_time_column() {
    let (mut outbox, mut walpost) = aged_without_time_column();
    let update = "update outbox set type = 'U' where version = 1";
    update_one_row(&mut outbox, &mut walpost, update);
    for event in 6..=8 {
        deliver_one(&mut outbox, &mut walpost, event);
    }
    assert_eq!(proven(&mut walpost), "verified 8");
    // A cleanup makes verified rows disappear, as an update does.
    let lost = format!(
        "{}; delete from outbox where version = 2",
        insert("outbox", [9])
    );
    let sql = unsent(&outbox.scene.name, &lost);
    outbox.scene.connect().batch_execute(&sql).unwrap();
    assert_eq!(proven(&mut walpost), "verified 8, missing 1");
    assert_eq!(
        outbox.json(&["verify", "--all", "--repair"], 0)["repaired"],
        1
    );
    assert_eq!(proven(&mut walpost), "verified 9");
}

#[test]
fn a_lost_row_is_missing_and_is_repaired_although_it_was_updated_at_once() {
    let (mut outbox, mut walpost) = aged_without_time_column();
    for event in 6..=8 {
        deliver_one(&mut outbox, &mut walpost, event);
    }
    walpost.stop();
    let lost = format!(
        "{}; update outbox set type = 'U' where version = 9",
        insert("outbox", [9])
    );
    let sql = unsent(&outbox.scene.name, &lost);
    outbox.scene.connect().batch_execute(&sql).unwrap();
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 8, missing 1");
    walpost.stop();
    let repair = outbox.json(&["verify", "--all", "--repair"], 0);
    assert_eq!(repair["repaired"], 1, "{repair}");
}

#[test]
fn a_row_that_an_update_gives_another_topic_or_key_is_not_missing() {
    let serial = "alter table outbox drop id, drop created_at, add id bigserial primary key";
    for (table, change) in [
        ("", "aggregatetype = 'other'"),
        (serial, "aggregateid = 'other'"),
    ] {
        let mut outbox = verifying().allowing_codes(&["outbox_row_updated"]);
        outbox.scene.sql(table);
        outbox
            .scene
            .kafka
            .create_topic(&outbox.topic(), 1, &[("retention.ms", "-1")]);
        let mut walpost = outbox.start();
        outbox.insert(1..=3);
        assert_eq!(proven(&mut walpost), "verified 3");
        let update = format!("update outbox set {change} where version = 1");
        update_one_row(&mut outbox, &mut walpost, &update);
        assert_eq!(proven(&mut walpost), "verified 3", "{change}");
        assert!(!walpost.log().contains(ALARM));
    }
}

#[test]
fn a_record_with_the_id_of_an_edited_row_stands_for_it_unless_it_is_older() {
    let mut outbox = verifying().allowing_codes(&["events_missing", "outbox_row_updated"]);
    (outbox.scene).sql("alter table outbox drop id, add id bigserial primary key");
    let mut walpost = outbox.start();
    outbox.insert(1..=3);
    assert_eq!(proven(&mut walpost), "verified 3");
    update_one_row(
        &mut outbox,
        &mut walpost,
        "update outbox set payload = '{}' where id = 1",
    );
    assert_eq!(proven(&mut walpost), "verified 3");
    assert!(!walpost.log().contains(ALARM));
    let reuse = "delete from outbox where id = 3; select setval('outbox_id_seq', 2), pg_sleep(1.1)";
    outbox.scene.sql(reuse);
    lose(&mut outbox, [6]);
    wait_for(&mut walpost, |it| {
        it["verification"]["missing_ids"][0] == "3"
    });
}

#[test]
fn deleted_rows_leave_a_period_unverified_unless_they_were_verified_first() {
    let cleanup = "call outbox_delete_older_than('0')";
    for deletion in [
        "delete from outbox where version = 8",
        "truncate outbox",
        cleanup,
    ] {
        let mut outbox = verifying();
        outbox.scene.sql(&scene::file("cleanup.sql"));
        let mut walpost = outbox.start();
        outbox.insert(1..=3);
        assert_eq!(proven(&mut walpost), "verified 3");
        // A session reports its statistics at the latest when it ends.
        let delete =
            |outbox: &Outbox, sql: &str| outbox.scene.connect().batch_execute(sql).unwrap();
        delete(&outbox, "delete from outbox where version = 1");
        through_now(&mut walpost);
        assert_eq!(proven(&mut walpost), "verified 3");
        walpost.stop();
        // Only the offset tells the next process of an event that no run has compared.
        outbox = outbox.set("verify.interval.ms", "3600000");
        if deletion == cleanup {
            outbox.deliver(8..=8);
        } else {
            outbox.insert([8]);
        }
        outbox = outbox.set("verify.interval.ms", "100");
        delete(&outbox, deletion);
        let mut walpost = outbox.start();
        through_now(&mut walpost);
        assert_eq!(
            proven(&mut walpost),
            "verified 3, rows_deleted",
            "{deletion}"
        );
        let periods = walpost.metrics().get("walpost_unverified_periods", &[]);
        assert_eq!(periods, Some(1.0));
    }
}

#[test]
fn rows_that_were_updated_or_dropped_explain_no_later_delete() {
    let partitioned = "alter table outbox rename to old; alter table old drop constraint outbox_pkey, replica identity full;
        create table outbox (like old including defaults) partition by range (version);
        alter table outbox replica identity full;
        alter table outbox attach partition old for values from (0) to (6);
        create table new partition of outbox default; alter table new replica identity full";
    for (table, change) in [
        ("", "update outbox set type = 'U'"),
        (partitioned, "drop table old"),
    ] {
        let mut outbox = verifying().allowing_codes(&["outbox_row_updated"]);
        if !table.is_empty() {
            outbox
                .scene
                .sql("alter table outbox drop column if exists seq");
            outbox.scene.sql(table);
        }
        let mut walpost = outbox.start();
        outbox.insert(1..=7);
        assert_eq!(proven(&mut walpost), "verified 7");
        // A session reports its statistics at the latest when it ends.
        outbox.scene.connect().batch_execute(change).unwrap();
        through_now(&mut walpost);
        assert_eq!(proven(&mut walpost), "verified 7", "{change}");
        outbox.catch_up();
        walpost.stop();
        outbox.insert([8]);
        let delete = "delete from outbox where version >= 7";
        outbox.scene.connect().batch_execute(delete).unwrap();
        let deletes = "select sum(n_tup_del)::bigint from pg_stat_user_tables";
        wait::until("the deletes are counted", wait::SOON, || {
            outbox.scene.number(deletes) == Some(2)
        });
        let mut walpost = outbox.start();
        assert_eq!(proven(&mut walpost), "verified 7, rows_deleted", "{change}");
    }
}

#[test]
fn rows_from_before_compaction_was_turned_off_are_not_missing() {
    let mut outbox = verifying().allowing_codes(&["events_missing"]);
    let policy = |policy| [("cleanup.policy", policy)];
    (outbox.scene.kafka).create_topic(&outbox.topic(), 1, &policy("compact"));
    let mut walpost = outbox.start();
    outbox.insert([1]);
    assert_eq!(proven(&mut walpost), "verified 1");
    outbox.catch_up();
    walpost.stop();
    // The log cleaner takes too long, and leaves a row without a record just as this does.
    lose(&mut outbox, [2]);
    outbox.insert([5]);
    (outbox.scene.kafka).set_topic(&outbox.topic(), &policy("delete"));
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 2, compacted 1");
    through_now(&mut walpost);
    lose(&mut outbox, [3]);
    outbox.insert([6]);
    assert_eq!(proven(&mut walpost), "verified 3, missing 1, compacted 1");
}

#[test]
fn a_deleted_topic_is_compared_again() {
    let mut outbox = verifying().with_faults();
    let mut walpost = outbox.start();
    outbox.insert(1..=3);
    assert_eq!(proven(&mut walpost), "verified 3");
    walpost.stop();
    outbox.scene.kafka.delete_topic(&outbox.topic());
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 0, missing 3");
    outbox.run(&["verify", "--repair"]).expect(0);
    assert_eq!(proven(&mut walpost), "verified 3");
}

#[test]
fn tables_that_the_publication_does_not_choose_are_not_compared() {
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let mut outbox = Outbox::on("continuous", Postgres::shared_at_least(14), "outbox.sql")
        .set("verify.interval.ms", "100")
        .set("publication.autocreate.mode", "disabled")
        .set("transforms", "decode,outbox")
        .set("transforms.decode.type", decode);
    outbox.connector = outbox.connector.without("table.include.list");
    outbox.scene.sql(&format!(
        "create publication {} for table outbox; create table other (like outbox including all); {}",
        outbox.scene.name,
        insert("other", [1])
    ));
    let mut walpost = outbox.start();
    outbox.insert([2]);
    assert_eq!(proven(&mut walpost), "verified 1, logical_messages");
}

#[test]
fn dead_lettered_events_are_verified_also_while_they_are_replayed() {
    let outbox = verifying()
        .allowing_codes(&["event_dead_lettered"])
        .set("errors.tolerance", "all");
    let letters = outbox.scene.topic("dead");
    let mut outbox = (outbox.set("errors.deadletterqueue.topic.name", &letters))
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    let limit = |bytes| [("max.message.bytes", bytes)];
    (outbox.scene.kafka).create_topic(&outbox.topic(), 1, &limit("1000"));
    let mut walpost = outbox.start();
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload)
         select 'order', 'large', 'T', jsonb_agg(gen_random_uuid()) from generate_series(1, 200)",
    );
    outbox.insert([1]);
    assert_eq!(proven(&mut walpost), "verified 2");
    (outbox.scene.kafka).set_topic(&outbox.topic(), &limit("100000"));
    outbox.run(&["dlq", "replay", "--all"]).expect(0);
    assert_eq!(proven(&mut walpost), "verified 2");
    assert!(!walpost.log().contains(ALARM));
}

#[test]
fn rows_that_a_recovery_is_about_to_publish_raise_no_alarm() {
    let mut outbox = verifying()
        .allowing_codes(&[
            "recovery_completed",
            "table_not_published",
            "table_published_late",
        ])
        .set("table.include.list", "public.outbox.*");
    let mut walpost = outbox.start();
    outbox.insert([1]);
    assert_eq!(proven(&mut walpost), "verified 1");
    // A busy server delays the statement that publishes the new table.
    outbox.scene.sql(
        "create function delay() returns event_trigger language plpgsql
             as 'begin perform pg_sleep(10); end';
         create event trigger delay on ddl_command_start when tag in ('ALTER PUBLICATION')
             execute function delay()",
    );
    (outbox.scene).sql("create table outbox2 (like outbox including all)");
    outbox.scene.sql(&insert("outbox2", [2]));
    assert_eq!(proven(&mut walpost), "verified 2");
    wait_for(&mut walpost, |it| it["loss_causes"][0].is_null());
    assert!(!walpost.log().contains(ALARM));
}

#[test]
fn a_large_table_is_compared_in_bounded_memory_and_scanned_less_often() {
    weight::heavy();
    let mut outbox = verifying().with_faults();
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    outbox
        .scene
        .sql("alter table outbox drop constraint outbox_pkey, replica identity full");
    outbox.start().stop();
    // More events than a process remembers by their fingerprints.
    let rows = "insert into outbox (aggregatetype, aggregateid, type)
                select 'order', 'k', 'T' from generate_series(1, 460000)";
    outbox.scene.sql(rows);
    outbox.skip_backlog();
    let mut walpost = outbox.start();
    let mut runs = Runs::from_now(&mut walpost);
    // An unoptimized build needs minutes of CPU time to route these rows twice.
    wait::until("a run", 10 * wait::SOON, || runs.count(&mut walpost) == 1);
    let verification = &connector(&mut walpost)["verification"];
    assert_eq!(summary(verification), "verified 0, missing 460000");
    assert!(walpost.peak_memory() < 150 << 20);
    // No server scans these rows in 10 ms.
    wait::throughout("no second run", Duration::from_secs(1), || {
        runs.count(&mut walpost) == 1
    });
}

#[test]
fn a_discarded_event_is_not_counted_as_verified_in_kafka() {
    let mut outbox = verifying()
        .allowing_codes(&["event_dead_lettered"])
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    let letters = outbox.scene.topic("dead");
    outbox = outbox.set("errors.deadletterqueue.topic.name", &letters);
    let mut walpost = outbox.start();
    outbox.insert(1..=4);
    outbox.scene.sql(
        "alter table outbox drop constraint outbox_aggregatetype_check;
         insert into outbox (aggregatetype, aggregateid, type, payload) values ('not a topic', 'k', 'T', '{}')",
    );
    outbox.catch_up();
    assert_eq!(proven(&mut walpost), "verified 5");
    outbox.run(&["dlq", "discard", "--all"]).expect(0);
    // The count is stored with the offset.
    walpost.stop();
    let mut walpost = outbox.start();
    assert_eq!(proven(&mut walpost), "verified 5");
    let verdict = wait::value("the status is well", wait::SOON, || {
        let verdict = walpost.get("/status").json()["verdict"].take();
        (verdict["level"] == "well").then(|| verdict.to_string())
    });
    for text in ["UTC (4 events)", "1 event was dead-lettered or dropped"] {
        assert!(verdict.contains(text), "{verdict}");
    }
}

#[test]
fn a_replayed_event_is_no_longer_noted_as_dead_lettered() {
    let mut outbox = verifying()
        .allowing_codes(&["event_dead_lettered"])
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    let letters = outbox.scene.topic("dead");
    outbox = outbox.set("errors.deadletterqueue.topic.name", &letters);
    let mut walpost = outbox.start();
    outbox.scene.sql(
        "alter table outbox drop constraint outbox_aggregatetype_check;
         insert into outbox (aggregatetype, aggregateid, type, payload) values ('not a topic', 'k', 'T', '{}')",
    );
    outbox.catch_up();
    assert_eq!(proven(&mut walpost), "verified 1");
    let note = "dead-lettered or dropped";
    assert!(walpost.get("/status").body.contains(note));
    outbox.connector = outbox
        .connector
        .router("route.topic.regex", "(?<routedByValue>[a-z]+).*");
    outbox.run(&["dlq", "replay", "--all"]).expect(0);
    wait::until("the note is gone", wait::SOON, || {
        !walpost.get("/status").body.contains(note)
    });
}
