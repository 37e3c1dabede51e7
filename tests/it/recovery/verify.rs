//! `walpost verify` gives each row a state, and calls it missing only with evidence.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::outbox::{Outbox, counts, insert};
use crate::support::{Postgres, postgres, wait};

fn verified(outbox: &Outbox, code: i32) -> String {
    counts(&outbox.json(&["verify", "--all"], code))
}

#[test]
fn lost_events_are_missing_until_they_are_repaired() {
    // A fixed topic, as `init` writes it for a polled table. The other tests route by a column.
    let mut outbox = Outbox::new("verify").with_faults();
    let topic = outbox.topic();
    outbox.connector =
        (outbox.connector.router("route.by.field", "")).router("route.topic.replacement", &topic);
    outbox.worker = outbox.scene.worker_for(true);
    outbox.deliver(1..=3);
    outbox.lose(4..=6);
    let mut walpost = outbox.start();
    outbox.insert([7]);
    let result = outbox.json(&["verify"], 3);
    assert_eq!(counts(&result), "published 4, missing 3");
    let id = result["missing_ids"][0].as_str().unwrap();
    let version = format!("select version from outbox where id = '{id}'");
    assert_eq!(outbox.scene.number(&version), Some(4));
    outbox.run(&["verify"]).expect(3).says(&[id, "--repair"]);

    let result = outbox.json(&["verify", "--repair"], 0);
    assert_eq!(
        (&result["repaired"], &result["out_of_order_ids"][0]),
        (&3.into(), &id.into())
    );
    assert_eq!(result["out_of_order"], 1);
    let records = outbox.scene.records("order");
    assert_eq!(
        records
            .iter()
            .filter(|one| one.header("resend") == Some("true"))
            .count(),
        3
    );
    outbox.insert([8]);
    assert_eq!(verified(&outbox, 0), "published 8");
    walpost.stop();
    assert!(
        !walpost.log().contains("interrupted"),
        "the connector was not fenced"
    );

    outbox.scene.drop_slot();
    outbox.insert([9]);
    outbox.run(&["recover"]).expect(0);
    assert_eq!(verified(&outbox, 0), "published 9");
}

#[test]
fn rows_that_a_stopped_connector_will_read_are_pending_unless_its_slot_is_gone() {
    let mut outbox = Outbox::new("verify").with_faults();
    outbox.insert([1]);
    assert_eq!(verified(&outbox, 0), "pending 1");
    outbox.deliver(2..=3);
    outbox.insert([4]);
    assert_eq!(verified(&outbox, 0), "published 3, pending 1");
    outbox.scene.drop_slot();
    assert_eq!(verified(&outbox, 3), "published 3, missing 1");
}

#[test]
fn rows_of_an_interrupted_recovery_are_pending_only_while_a_process_recovers() {
    let mut outbox = Outbox::new("verify").with_faults();
    outbox.deliver(1..=3);
    outbox.scene.drop_slot();
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload)
         values ('order', 'large', 't', to_jsonb(repeat('x', 2000000)))",
    );
    outbox.run(&["recover"]).expect(4);
    outbox
        .scene
        .sql("delete from outbox where aggregateid = 'large'");
    outbox.insert(4..=5);
    assert_eq!(verified(&outbox, 3), "published 3, missing 2");

    let mut recovering = outbox.scene.connect();
    let lock = "select pg_advisory_lock(hashtext('walpost'), hashtext(slot_name))
                from pg_replication_slots where database = current_database()";
    assert_eq!(recovering.execute(lock, &[]).unwrap(), 1);
    assert_eq!(verified(&outbox, 0), "published 3, pending 2");
}

#[test]
fn nothing_is_missing_under_load() {
    let outbox = Outbox::new("verify");
    let _walpost = outbox.start();
    let (done, mut writer) = (AtomicBool::new(false), outbox.scene.connect());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                writer.batch_execute(&insert("outbox", 1..=3)).unwrap();
                writer.batch_execute("select pg_sleep(0.002)").unwrap();
            }
        });
        let results = [(); 3].map(|()| outbox.run(&["verify", "--format", "json"]));
        done.store(true, Ordering::Relaxed);
        for result in results {
            result.expect(0).says(&["\"pending\":0", "\"unknown\":0"]);
        }
    });
}

#[test]
fn expired_rows_and_those_before_the_connector_are_unknown() {
    let mut outbox = Outbox::new("verify")
        .with_faults()
        .set("snapshot.mode", "no_data");
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    outbox.insert([100]);
    outbox
        .scene
        .sql("update outbox set created_at = now() - interval '2 hours'");
    outbox.deliver(1..=3);
    assert_eq!(verified(&outbox, 0), "published 3, unknown 1");
    assert_eq!(counts(&outbox.json(&["verify"], 0)), "published 3");
    outbox.deliver(4..=4);
    outbox.lose(5..=5);
    outbox.deliver(6..=6);
    outbox.scene.kafka.delete_records(&outbox.topic(), 0, 3);
    assert_eq!(verified(&outbox, 3), "published 2, unknown 4, missing 1");
    outbox.expire();
    assert_eq!(verified(&outbox, 0), "unknown 7");
}

#[test]
fn dead_lettered_and_dropped_events_are_not_missing() {
    let mut outbox = Outbox::new("verify")
        .with_faults()
        .set("errors.tolerance", "all")
        .set("transforms", "outbox,drop")
        .set(
            "transforms.drop.type",
            "org.apache.kafka.connect.transforms.Filter",
        )
        .set("transforms.drop.predicate", "empty")
        .set("predicates", "empty")
        .set(
            "predicates.empty.type",
            "org.apache.kafka.connect.transforms.predicates.RecordIsTombstone",
        );
    outbox
        .scene
        .sql("alter table outbox alter aggregatetype drop not null");
    let odd = "insert into outbox (aggregatetype, aggregateid, type, payload)
               values (null, 'k', 'T', '{}'), ('order', 'k', 'T', null)";
    outbox.scene.sql(odd);
    outbox.deliver(1..=1);
    assert_eq!(verified(&outbox, 0), "published 1, dropped 2");

    outbox.scene.sql("delete from outbox where version is null");
    let letters = outbox.scene.topic("dead");
    outbox = (outbox.set("errors.deadletterqueue.topic.name", &letters))
        .set("errors.deadletterqueue.order", "none")
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    outbox.scene.sql(odd);
    outbox.deliver(2..=2);
    assert_eq!(
        verified(&outbox, 0),
        "published 2, dead_lettered 1, dropped 1"
    );
    outbox.run(&["dlq", "discard", "--all"]).expect(0);
    assert_eq!(verified(&outbox, 0), "published 2, dropped 2");

    // A poison event cannot be repaired.
    outbox.scene.sql(odd);
    outbox.lose(3..=3);
    outbox.deliver(4..=4);
    let result = outbox.json(&["verify", "--repair"], 3);
    assert_eq!(
        (&result["missing"], &result["repaired"]),
        (&2.into(), &1.into())
    );
}

#[test]
fn a_reused_sequence_id_is_published_only_with_the_same_content() {
    let mut outbox = Outbox::new("verify").with_faults();
    (outbox.scene).sql("alter table outbox drop id, drop created_at, add id bigserial primary key");
    outbox.deliver(1..=3);
    outbox
        .scene
        .sql("delete from outbox where id = 3; select setval('outbox_id_seq', 2)");
    outbox.lose(6..=6);
    outbox.deliver(7..=7);
    let result = outbox.json(&["verify"], 3);
    assert_eq!(
        (counts(&result), &result["missing_ids"][0]),
        ("published 3, missing 1".to_owned(), &"3".into())
    );
}

#[test]
fn a_delivered_row_with_a_sequence_id_is_not_repaired_after_an_edit() {
    const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";
    let mut outbox = Outbox::new("verify").with_faults();
    (outbox.scene).sql("alter table outbox drop id, add id bigserial primary key");
    outbox.deliver(1..=3);
    let original = outbox.connector.clone();
    for property in ["key.converter", "value.converter"] {
        outbox.connector = (original.clone())
            .set(property, JSON)
            .set(&format!("{property}.schemas.enable"), "true");
        let result = outbox.json(&["verify", "--all", "--repair"], 0);
        assert_eq!(counts(&result), "unknown 3", "{property}");
    }
    outbox.connector = original;
    outbox.lose(4..=4);
    (outbox.scene).sql("update outbox set payload = '{}' where version = 2");
    // Until the connector has passed them, both rows are pending.
    outbox.start().stop();
    let repaired = outbox.run(&["verify", "--all", "--repair"]).expect(0);
    repaired.says(&["may_be_edited", "repaired 1 event"]);
    let located = outbox.run(&["locate", "--id", "2"]);
    located.says(&["source: unknown"]);
    outbox.assert_exactly(1..=4);
}

#[test]
fn background_verification_reports_a_loss() {
    let mut outbox = Outbox::new("verify")
        .with_faults()
        .set("verify.interval.ms", "200")
        .set("outbox.time.column", "created_at");
    outbox.deliver(1..=3);
    outbox.lose(4..=5);
    let mut walpost = outbox.start();
    assert!(
        walpost
            .wait_log("events are missing from Kafka")
            .contains("\"missing\":2")
    );
    let status = walpost.get("/status").json();
    assert_eq!(status["connectors"][0]["verification"]["missing_events"], 2);
    assert!(
        walpost
            .get("/page/fleet")
            .body
            .contains("2 events missing from Kafka")
    );
    let mut wait_for = |missing: Option<f64>, failing: f64| {
        wait::until(
            &format!("{missing:?} missing, failing {failing}"),
            wait::SOON,
            || {
                let metrics = walpost.metrics();
                assert!(
                    metrics.get("walpost_verify_last_success_timestamp_seconds", &[]) > Some(1e9)
                );
                let gauges = ["walpost_missing_events", "walpost_verify_failing"];
                gauges.map(|name| metrics.get(name, &[])) == [missing, Some(failing)]
            },
        );
    };
    wait_for(Some(2.0), 0.0);
    let status = status.to_string();
    let mut quoted = status.split('`').skip(1).step_by(2);
    let advised = quoted.find(|text| text.contains("walpost verify"));
    let arguments = Vec::from_iter(advised.unwrap().split(' ').skip(1));
    crate::support::command::run(&arguments).expect(0);
    wait_for(Some(0.0), 0.0);
    outbox
        .scene
        .sql("alter table outbox rename created_at to written_at");
    wait_for(None, 1.0);
    assert!(
        walpost
            .get("/page/fleet")
            .body
            .contains("Delivery cannot be verified")
    );
}

#[test]
fn what_prevents_a_comparison_is_a_configuration_error_only_where_one_is_needed() {
    let mut outbox = Outbox::on("verify", Postgres::private(&[]), "outbox.sql");
    outbox.deliver(1..=1);
    let working = outbox.connector.clone();
    let second = |class: &str| {
        let class = format!("org.apache.kafka.connect.transforms.{class}");
        (working.clone().set("transforms", "outbox,second")).set("transforms.second.type", &class)
    };
    outbox.scene.sql(&format!(
        "create role reader login replication password '{}'",
        postgres::PASSWORD
    ));
    for (connector, text) in [
        (
            second("DropHeaders").set("transforms.second.headers", "id"),
            "no event id",
        ),
        (second("TimestampRouter"), "table.field.event.timestamp"),
        (
            working.clone().set("outbox.time.column", "type"),
            "outbox.time.column",
        ),
        (
            working.clone().set("database.user", "reader"),
            "needs SELECT",
        ),
    ] {
        outbox.connector = connector;
        for command in [&["verify"][..], &["recover", "--dry-run"], &["check"]] {
            outbox.run(command).expect(2).says(&[text]);
        }
    }
    outbox.connector = second("TimestampRouter").without("offset.gap.strategy");
    outbox.run(&["check"]).expect(0);
    outbox.connector = working.set("table.include.list", "public.none");
    outbox
        .run(&["verify"])
        .expect(2)
        .says(&["no table matches"]);
}

#[test]
fn the_default_period_includes_local_and_absent_times_and_looks_at_the_row_before_it() {
    let mut outbox = Outbox::new("verify").with_faults();
    outbox
        .scene
        .sql("alter table outbox alter created_at type timestamp, alter created_at drop not null");
    outbox.deliver(1..=1);
    outbox.lose(2..=3);
    outbox.scene.sql(
        "update outbox set created_at = case version when 1 then created_at - interval '2 days'
         when 2 then created_at - interval '5 hours' end",
    );
    outbox.deliver(4..=4);
    assert_eq!(
        counts(&outbox.json(&["verify"], 3)),
        "published 1, missing 2"
    );
}

#[test]
fn a_time_column_that_was_added_later_does_not_date_expired_rows() {
    let mut outbox = Outbox::new("verify");
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    outbox.scene.sql("alter table outbox drop created_at");
    outbox.deliver(1..=3);
    outbox.expire();
    outbox.deliver(4..=4);
    outbox
        .scene
        .sql("alter table outbox add created_at timestamptz not null default now()");
    assert_eq!(verified(&outbox, 0), "published 1, unknown 3");
}

#[test]
fn a_letter_stands_for_its_own_event_blocks_its_aggregate_and_stays_discarded() {
    let mut outbox = Outbox::new("verify").with_faults();
    let letters = outbox.scene.topic("dead");
    outbox = (outbox.set("errors.tolerance", "all"))
        .set("table.include.list", "public.outbox.*")
        .set("errors.deadletterqueue.topic.name", &letters)
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    outbox.scene.sql(
        "alter table outbox drop id, add id bigint primary key generated by default as identity,
             alter aggregatetype drop not null;
         create table outbox2 (like outbox including all);
         insert into outbox (aggregateid, type, payload) values ('k0', 'T', '{}')",
    );
    outbox.deliver(1..=1);
    // The first has the id of the poison event.
    outbox.scene.sql(&insert("outbox2", [2]));
    outbox.lose(3..=3);
    outbox.deliver(4..=4);
    outbox.scene.sql(&insert("outbox2", [5]));
    outbox.skip_backlog();
    outbox.scene.drop_slot();
    let result = outbox.json(&["verify", "--repair"], 3);
    assert_eq!(counts(&result), "published 2, dead_lettered 1, missing 3");
    outbox.assert_exactly([1, 2, 4, 5]);

    outbox.run(&["dlq", "discard", "--all"]).expect(0);
    outbox.scene.kafka.delete_records(&letters, 0, -1);
    assert_eq!(
        counts(&outbox.json(&["verify", "--repair"], 3)),
        "published 4, dropped 1, missing 1"
    );
    // The slot is still gone.
    assert_eq!(verified(&outbox, 3), "published 5, dropped 1");
}
