//! `walpost locate` follows events from the outbox through Kafka into sinks.

use serde_json::{Value, json};

use crate::sink::{EFFECT, VIEW, Writer, sink};
use crate::sql::file;
use crate::sql::resend::PLACEMENT;
use crate::support::command::run_files;
use crate::support::group::Group;
use crate::support::outbox::Outbox;
use crate::support::{Connector, Walpost, ports, wait};

fn locate(outbox: &Outbox, sinks: &[&Connector], option: &str, value: &str) -> Vec<Value> {
    let words = ["locate", option, value, "--format", "json"];
    let files = [&[&outbox.connector], sinks].concat();
    let finished = run_files(&words, &outbox.worker, &files).expect(0);
    let lines = finished.stdout.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// The texts at a JSON pointer, separated by spaces.
fn column(events: &[Value], pointer: &str) -> String {
    let text = |event: &Value| event.pointer(pointer).unwrap().as_str().unwrap().to_owned();
    events.iter().map(text).collect::<Vec<_>>().join(" ")
}

fn id_of(outbox: &mut Outbox, version: i64) -> String {
    let sql = "select id::text from outbox where version = $1::bigint";
    outbox
        .scene
        .client()
        .query_one(sql, &[&version])
        .unwrap()
        .get(0)
}

/// Sinks with the same statement, topic and inbox start only at offsets that were chosen for them.
fn confirm_second_sinks(outbox: &Outbox, sinks: &[&Connector]) {
    for sink in sinks {
        let group = Group::new(&outbox.scene.kafka, &format!("connect-{}", sink.name));
        group.commit(&outbox.topic(), 0, "");
    }
}

#[test]
fn each_event_of_a_key_has_its_state_and_records_also_without_a_row() {
    let mut outbox = Outbox::new("locate")
        .with_faults()
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.replication.factor", "1")
        .set(
            "key.converter",
            "org.apache.kafka.connect.json.JsonConverter",
        );
    let letters = outbox.scene.topic("dead");
    outbox = outbox
        .set("errors.deadletterqueue.topic.name", &letters)
        .set("errors.deadletterqueue.order", "none");
    outbox.deliver(1..=4);
    outbox.lose(7..=7);
    outbox.scene.sql(
        "alter table outbox drop constraint outbox_aggregatetype_check;
         insert into outbox (aggregatetype, aggregateid, type, payload, version)
         values ('not a topic', 'k1', 'T', '{\"card\": \"secret-payload\"}', 8)",
    );
    outbox.deliver(9..=9);
    outbox.insert([10]);
    let [first, missing, poison] = [1, 7, 8].map(|version| id_of(&mut outbox, version));
    let events = locate(&outbox, &[], "--key", "k1");
    assert_eq!(
        column(&events, "/state"),
        "published published missing dead_lettered pending"
    );
    let records = outbox.scene.records("order");
    let record = records
        .iter()
        .find(|one| one.header("id") == Some(&first))
        .unwrap();
    let mut of_partition = (records.iter()).filter(|one| one.partition == record.partition);
    let offset = of_partition.position(|one| one.header("id") == Some(&first));
    let place = json!({"topic": outbox.topic(), "partition": record.partition, "offset": offset});
    let time = outbox.scene.client().query_one(
        "select to_char(created_at at time zone 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"'), type
         from outbox where version = 1",
        &[],
    );
    let (time, event_type): (String, String) = time.map(|row| (row.get(0), row.get(1))).unwrap();
    let expected = [json!({
        "id": first, "state": "published", "records": [place], "sinks": {}, "type": event_type, "time": time,
        "times": {"written": time}, "steps": [],
    })];
    assert_eq!(events[..1], expected);
    assert_eq!(
        locate(&outbox, &[], "--id", &first.to_uppercase()),
        expected
    );
    assert_eq!(
        locate(&outbox, &[], "--id", &missing)[0]["state"],
        "missing"
    );
    let text = outbox.run(&["locate", "--key", "k1"]).expect(0);
    assert!(!text.text().contains("secret-payload"));
    text.says(&[&first, "--repair", "dlq replay", "Start the connector"]);
    let value = std::str::from_utf8(record.value.as_deref().unwrap()).unwrap();
    let plain = outbox.run(&["locate", "--id", &first]).expect(0);
    assert!(!plain.text().contains(value));
    plain.says(&[&format!("  type: {event_type}\n  written: {time}\n")]);
    let shown = ["locate", "--id", &first, "--show-values"];
    let lines = [
        format!("    header id: {first}\n"),
        format!("    value: {value}\n"),
    ];
    outbox
        .run(&shown)
        .expect(0)
        .says(&["    key: ", &lines[0], &lines[1]]);
    assert_eq!(outbox.json(&shown, 0)["records"][0]["value"], value);

    outbox.scene.sql(
        "alter table outbox alter created_at type timestamp using created_at at time zone 'UTC'",
    );
    assert_eq!(
        locate(&outbox, &[], "--id", &first)[0]["times"],
        json!({"written, if its column is in UTC": time})
    );

    outbox.scene.sql("delete from outbox");
    let without_row = locate(&outbox, &[], "--id", &first);
    assert_eq!(without_row.len(), 1);
    for member in ["id", "state", "records", "sinks"] {
        assert_eq!(without_row[0][member], expected[0][member]);
    }
    assert_eq!(
        locate(&outbox, &[], "--id", &poison)[0]["state"],
        "dead_lettered"
    );
    let events = locate(&outbox, &[], "--key", "k1");
    assert_eq!(
        column(&events, "/state"),
        "published published dead_lettered"
    );
    let nowhere = json!({"id": "it's", "state": "unknown", "records": [], "sinks": {}, "type": null, "time": null, "times": {}, "steps": []});
    assert_eq!(locate(&outbox, &[], "--id", "it's"), [nowhere]);
    outbox
        .run(&["locate", "--key", "it's"])
        .expect(0)
        .says(&["no row"]);
}

#[test]
fn other_partitions_are_searched_for_a_sink_or_if_that_of_the_key_lacks_the_event() {
    let mut outbox = Outbox::new("locate");
    outbox.scene.sql(&file("inbox.sql"));
    outbox.scene.sql(VIEW);
    let topic = outbox.topic();
    outbox.scene.kafka.create_topic(&topic, 2, &[]);
    outbox.deliver(1..=1);
    let id = id_of(&mut outbox, 1);
    let records = outbox.scene.records("order");
    let own = records[0].partition;
    let other = 1 - own;
    let writer = Writer::to(&outbox.scene, "order");
    writer.raw(&[("id", id.as_bytes())], |copy| {
        copy.key(records[0].key_text())
            .payload("{}")
            .partition(other)
    });
    let partitions = |sinks: &[&Connector], option: &str, value: &str| {
        let events = locate(&outbox, sinks, option, value);
        assert_eq!(column(&events, "/state"), "published");
        let mut partitions: Vec<i32> = events[0]["records"]
            .as_array()
            .unwrap()
            .iter()
            .map(|record| record["partition"].as_i64().unwrap() as i32)
            .collect();
        partitions.sort_unstable();
        partitions
    };
    assert_eq!(partitions(&[], "--id", &id), [own]);
    assert_eq!(partitions(&[], "--key", "k1"), [0, 1]);
    let view = sink(&outbox.scene, EFFECT).set("topics", &topic);
    assert_eq!(partitions(&[&view], "--id", &id), [0, 1]);
    outbox.scene.kafka.delete_records(&topic, own, -1);
    assert_eq!(partitions(&[], "--id", &id), [other]);
}

#[test]
fn an_expired_record_is_unknown() {
    let mut outbox = Outbox::new("locate");
    outbox.deliver(1..=1);
    outbox.expire();
    let id = id_of(&mut outbox, 1);
    outbox
        .run(&["locate", "--id", &id])
        .expect(0)
        .says(&["source: unknown; its row exists"]);
}

#[test]
fn each_sink_reports_its_own_state() {
    let mut outbox = Outbox::new("locate");
    outbox.connector = (outbox.connector).router("table.fields.additional.placement", PLACEMENT);
    outbox.scene.sql(&file("inbox.sql"));
    outbox.scene.sql(VIEW);
    outbox
        .scene
        .sql("alter table effect add check (version <> 2)");
    let insert = |outbox: &mut Outbox, versions: &str| {
        outbox.scene.sql(&format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload, version)
             select 'order', 'k', 'T', '{{}}', n from unnest(array[{versions}]) n"
        ));
    };
    let name = outbox.scene.name.clone();
    let named = |suffix: &str| {
        let sink =
            sink(&outbox.scene, crate::sink::VERSIONED_EFFECT).named(&format!("{name}-{suffix}"));
        sink.set("topics", &outbox.topic())
            .set("errors.tolerance", "all")
    };
    let ordered = (named("ordered").set("apply.versions", "delta"))
        .set("errors.deadletterqueue.order", "none")
        .set(
            "errors.deadletterqueue.topic.name",
            &outbox.scene.topic("dead"),
        )
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    let (tolerant, stopped) = (named("tolerant"), named("stopped"));
    let other = named("other").set("topics", &outbox.scene.topic("loan"));
    insert(&mut outbox, "1, 2, 3");
    let append_time = [("message.timestamp.type", "LogAppendTime")];
    outbox
        .scene
        .kafka
        .create_topic(&outbox.topic(), 1, &append_time);
    confirm_second_sinks(&outbox, &[&ordered, &tolerant]);
    let running = [&outbox.connector, &ordered, &tolerant];
    let mut walpost = Walpost::start(&outbox.worker, &running).allowing_codes(&[
        "event_dead_lettered",
        "event_dropped",
        "sink_records_mismatch",
        "sink_version_awaited",
    ]);
    wait::until("both sinks have read version 3", wait::SOON, || {
        let sql = "select (select count(*) from effect) + (select count(*) from inbox_waiting)";
        outbox.scene.number(sql) == Some(4)
    });
    walpost.stop();
    insert(&mut outbox, "4");
    outbox.scene.sql("delete from outbox where version = 2");

    let sinks = [&ordered, &tolerant, &stopped, &other];
    let events = locate(&outbox, &sinks, "--key", "k");
    assert_eq!(
        column(&events, "/state"),
        "published published published pending"
    );
    assert_eq!(events[0]["records"].as_array().unwrap().len(), 1);
    for (suffix, states) in [
        ("ordered", "dead_lettered applied waiting pending"),
        ("tolerant", "skipped applied applied pending"),
        ("stopped", "pending pending pending pending"),
        ("other", "skipped skipped skipped skipped"),
    ] {
        assert_eq!(column(&events, &format!("/sinks/{name}-{suffix}")), states);
    }
    let times = events[1]["times"].as_object().unwrap();
    let stages: Vec<&str> = times.keys().map(String::as_str).collect();
    let applied = ["ordered", "tolerant"].map(|suffix| format!("applied by {name}-{suffix}"));
    assert_eq!(stages, ["written", "published", &applied[0], &applied[1]]);
    assert!(times.values().map(Value::as_str).is_sorted(), "{times:?}");
    run_files(&["dlq", "discard", "--all"], &outbox.worker, &[&ordered]).expect(0);
    let words = ["locate", "--id", events[0]["id"].as_str().unwrap()];
    run_files(&words, &outbox.worker, &[&ordered, &outbox.connector])
        .expect(0)
        .says(&["ordered: skipped; its dead-letter record was discarded"]);
    run_files(&words, &outbox.worker, &[&stopped, &outbox.connector])
        .expect(0)
        .says(&["stopped: pending; the sink has not applied it yet"]);
    run_files(&words, &outbox.worker, &[&ordered])
        .expect(2)
        .says(&["one source"]);
    let unreachable = crate::sink::through(&outbox.scene, ports::free(), EFFECT);
    run_files(&words, &outbox.worker, &[&outbox.connector, &unreachable])
        .expect(5)
        .says(&["sink \""]);
}

#[test]
fn an_inbox_row_counts_only_for_its_own_event_and_its_absence_proves_nothing() {
    let mut outbox = Outbox::new("locate");
    outbox.scene.sql(&file("inbox.sql"));
    outbox.scene.sql(VIEW);
    outbox
        .scene
        .sql("alter table effect add constraint closed check (key <> 'rejected')");
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &[]);
    let view =
        (sink(&outbox.scene, EFFECT).set("topics", &outbox.topic())).set("errors.tolerance", "all");
    let with_letters = (view.clone().named(&format!("{}-letters", view.name))).set(
        "errors.deadletterqueue.topic.name",
        &outbox.scene.topic("dead"),
    );
    let (writer, uuid) = (
        Writer::to(&outbox.scene, "order"),
        "0192f0c1-0000-7000-8000-000000000000",
    );
    for (id, key) in [
        ("1", "first"),
        ("1", "collision"),
        (uuid, "rejected"),
        ("2", "last"),
    ] {
        writer.send(id, key, 0, "{}");
    }
    writer.flush();
    let run_until = |outbox: &mut Outbox, sinks: &[&Connector], effects| {
        let mut walpost = Walpost::start(&outbox.worker, sinks)
            .allowing("rejected a value by constraint")
            .allowing("id collision");
        wait::until("the sinks are done", wait::SOON, || {
            outbox.scene.number("select count(*) from effect") == Some(effects)
        });
        walpost.stop();
    };
    confirm_second_sinks(&outbox, &[&view, &with_letters]);
    run_until(&mut outbox, &[&view, &with_letters], 4);
    let state = |outbox: &Outbox, sink: &Connector, option, value| {
        column(
            &locate(outbox, &[sink], option, value),
            &format!("/sinks/{}", sink.name),
        )
    };
    assert_eq!(state(&outbox, &view, "--id", "1"), "applied skipped");
    assert_eq!(state(&outbox, &view, "--id", "expired"), "unknown");
    assert_eq!(
        state(&outbox, &with_letters, "--id", "1"),
        "applied dead_lettered"
    );

    outbox
        .scene
        .sql("alter table effect drop constraint closed");
    run_files(&["offsets", "reset"], &outbox.worker, &[&with_letters]).expect(0);
    run_until(&mut outbox, &[&with_letters], 7);
    // A replayed record does not stand for a later event with its id.
    outbox
        .scene
        .sql("alter table effect add constraint closed check (key <> 'late')");
    writer.send("3", "late", 0, "{}");
    writer.send("4", "last", 0, "{}");
    writer.flush();
    run_until(&mut outbox, &[&with_letters], 8);
    outbox
        .scene
        .sql("alter table effect drop constraint closed");
    run_files(
        &["dlq", "replay", "--id", "3"],
        &outbox.worker,
        &[&with_letters],
    )
    .expect(0);
    writer.send("3", "collision", 0, "{}");
    writer.send("5", "last", 0, "{}");
    writer.flush();
    run_until(&mut outbox, &[&with_letters], 10);
    assert_eq!(
        state(&outbox, &with_letters, "--id", "3"),
        "applied dead_lettered"
    );
    // The files of two processes.
    outbox.connector = outbox
        .connector
        .clone()
        .set("listeners", &format!("http://127.0.0.1:{}", ports::free()));
    let with_letters =
        with_letters.set("listeners", &format!("http://127.0.0.1:{}", ports::free()));
    assert_eq!(
        state(&outbox, &with_letters, "--key", "rejected"),
        "applied"
    );
    outbox.scene.kafka.delete_records(&outbox.topic(), 0, -1);
    assert_eq!(state(&outbox, &with_letters, "--id", "3"), "unknown");
}
