//! `walpost init` on the outbox tables of polling relays.
//!
//! A case in the SQL files is a `-- case:` line, these comments, and the statements that create the table.
//! `|` separates several texts.
//!
//! - `options`: options of every run.
//! - `asks`: without further options, `init` exits with 2 and prints these texts.
//! - `with`: the options that answer.
//! - `says` or `fails`: what `init` then prints, as it succeeds or exits with 2.
//! - `rejects`: other options, and the error that they cause.

use std::fs;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::Value;

use crate::commands::init::{file, fresh, init, start, url};
use crate::support::command::Finished;
use crate::support::terminal::Terminal;
use crate::support::{Scene, cleanup, postgres as server, wait};

pub(super) fn property(scene: &Scene, name: &str) -> Option<String> {
    let file: Value = serde_json::from_str(&fs::read_to_string(file(scene)).unwrap()).unwrap();
    file["config"][name].as_str().map(str::to_owned)
}

/// Runs `init` with options that are separated by spaces.
fn install(scene: &Scene, options: &str) -> Finished {
    let options = format!("--install --force {options}");
    let mut done = init(scene, &options.split_whitespace().collect::<Vec<_>>());
    done.stderr = done.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    done
}

/// Runs the cases of a file. Returns how many there are, and how many need no option.
fn run_cases(cases: &str) -> (usize, usize) {
    let mut scene = fresh();
    let (mut all, mut plain, mut faults) = (0, 0, Vec::new());
    for case in cases.split("-- case: ").skip(1) {
        let (name, sql) = case.split_once('\n').unwrap();
        scene.sql(
            "drop schema if exists public, general, \"Sales\" cascade; create schema public;
             drop publication if exists dbz_publication",
        );
        scene.sql(sql);
        // Its connector may have another name, which --force would not replace.
        if file(&scene).exists() {
            fs::remove_file(file(&scene)).unwrap();
        }
        let notes = |label: &str| {
            let prefix = format!("-- {label}: ");
            let found = sql.lines().filter_map(|line| line.strip_prefix(&prefix));
            found.collect::<Vec<_>>()
        };
        let options = notes("options").concat();
        let mut expect = |scene: &Scene, more: &str, code, texts: &str| {
            let done = install(scene, &format!("{options} {more}"));
            let absent = texts.split(" | ").find(|text| !done.stderr.contains(text));
            let holds = done.code == Some(code) && absent.is_none();
            if !holds {
                faults.push(format!("{name}: expected {code} and {absent:?}: {done:?}"));
            }
            holds
        };
        for rejected in notes("rejects") {
            let (more, error) = rejected.split_once(" | ").unwrap();
            expect(&scene, more, 2, error);
        }
        for texts in notes("asks") {
            expect(&scene, "", 2, texts);
        }
        assert_eq!(
            scene.number("select count(*) from pg_publication"),
            Some(0),
            "{name}"
        );
        let with = notes("with").concat();
        all += 1;
        match (&notes("says")[..], &notes("fails")[..]) {
            ([texts], []) => {
                if expect(&scene, &with, 0, texts) {
                    plain += usize::from(with.is_empty());
                    the_role_can_mark_and_no_more(&mut scene);
                }
            }
            ([], [texts]) => drop(expect(&scene, &with, 2, texts)),
            _ => panic!("{name} needs one `says` or one `fails`"),
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
    (all, plain)
}

fn the_role_can_mark_and_no_more(scene: &mut Scene) {
    let role = property(scene, "database.user").unwrap();
    let table = property(scene, "snapshot.select.statement.overrides").unwrap();
    let select = property(
        scene,
        &format!("snapshot.select.statement.overrides.{table}"),
    )
    .unwrap();
    let mark = property(scene, "mark.sent.statement").unwrap_or_default();
    let statement = mark.replace(":ids", "'{}'");
    scene.sql(&format!(
        "set role {role}; {select}; {statement}; reset role"
    ));
    let privileges = format!(
        "select count(*) from information_schema.table_privileges where grantee = '{role}'"
    );
    let expected = 1 + i64::from(mark.starts_with("DELETE"));
    assert_eq!(scene.number(&privileges), Some(expected), "{mark}");
    let others = "select count(*) from pg_publication where pubdelete";
    assert_eq!(scene.number(others), Some(0));
}

#[test]
fn tables_of_public_projects_are_recognized() {
    assert_eq!(run_cases(include_str!("public.sql")), (16, 2));
}

#[test]
fn each_rule_concludes_asks_or_rejects() {
    assert_eq!(run_cases(include_str!("rules.sql")).0, 54);
}

/// Fills the topic as a relay with librdkafka's default partitioner would: the keys `k0` to `k39`.
fn produce_keys(scene: &Scene, topic: &str) {
    produce(scene, topic, |n| format!("k{n}").into_bytes());
}

fn produce(scene: &Scene, topic: &str, key: fn(i64) -> Vec<u8>) {
    scene.kafka.create_topic(topic, 4, &[]);
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .create()
        .unwrap();
    for key in (0..40).map(key) {
        let record = BaseRecord::to(topic).key(&key).payload("old");
        producer.send(record).unwrap();
    }
    producer.flush(wait::SOON).unwrap();
}

#[test]
fn unsent_rows_arrive_as_the_relay_would_send_them() {
    let mut scene = fresh();
    let topic = scene.name.clone();
    produce_keys(&scene, &topic);
    scene.sql(&format!(
        r#"create table outbox (id uuid primary key default gen_random_uuid(), topic text default '{topic}',
             key text default 'k7', payload bytea, headers jsonb, kind text, created_at timestamptz,
             status text default 'NEW', sent_at timestamptz);
           insert into outbox (payload, created_at, status, headers, kind) values
             ('\xff02', '2020-01-02', 'NEW', null, null),
             ('\xff01', '2020-01-01', 'NEW', '{{"tenant": "a"}}', 'Placed'),
             ('old', '2019-01-01', 'SENT', null, null);
           create publication dbz_publication for table outbox"#
    ));
    init(&scene, &[])
        .expect(2)
        .says(&["--install", "\n    GRANT UPDATE (status, sent_at)"]);
    install(&scene, "--partitioner fnv1a_random")
        .expect(0)
        .says(&[
            "fnv1a_random (as given)",
            "puts some keys in another partition",
        ]);
    let done = install(&scene, "--header kind:type").expect(0);
    done.says(&["partitioner consistent_random (as in the topics' records)"]);
    assert_eq!(
        property(&scene, "publication.name").unwrap(),
        "dbz_publication_2"
    );
    let unsent = "select count(*) from outbox where status = 'NEW' and sent_at is null";
    assert_eq!(scene.number(unsent), Some(2), "init marks nothing");
    let mut tail = scene.follow(&[&topic]);
    tail.exactly(40);

    let mut walpost = start(&scene);
    tail.at_least(42);
    scene.sql(r"insert into outbox (payload) values ('\xff03')");
    let records = tail.exactly(43);
    let records: Vec<_> = records.iter().filter(|it| it.key_text() == "k7").collect();
    let values: Vec<&[u8]> = records
        .iter()
        .filter_map(|it| it.value.as_deref())
        .collect();
    assert_eq!(values, [&b"old"[..], b"\xff\x01", b"\xff\x02", b"\xff\x03"]);
    assert!(
        records
            .iter()
            .all(|it| it.partition == records[0].partition)
    );
    assert_eq!(records[1].header("tenant"), Some("a"));
    assert_eq!(records[1].header("type"), Some("Placed"));
    let marked = "select count(*) from outbox where status = 'SENT' and sent_at is not null";
    wait::until("the rows are marked", wait::SOON, || {
        scene.number(marked) == Some(3)
    });
    walpost.stop();
}

#[test]
fn a_terminal_answers_what_options_would() {
    let mut scene = fresh();
    scene.sql(
        r#"create table "Outbox" ("Id" bigserial primary key, "OrderId" int, "Payload" json);
           insert into "Outbox" ("Payload") values ('{"n":  1}')"#,
    );
    let (url, path) = (
        url(&scene, &format!("{}:{}", server::USER, server::PASSWORD)),
        file(&scene),
    );
    let kafka = scene.kafka.bootstrap();
    let arguments = [
        "init",
        "--url",
        &url,
        "--bootstrap-servers",
        &kafka,
        "-o",
        path.to_str().unwrap(),
    ];
    let mut terminal = Terminal::start(&cleanup::folder("init"), &arguments);
    terminal.answer("record key", "");
    terminal.answer("record key", "order_id");
    terminal.answer("record key", "-");
    terminal.answer("Topic (", &scene.name);
    terminal.answer("Columns that the relay sets", "delete");
    terminal.answer("[Y/n]", "");
    assert!(terminal.wait().success(), "{}", terminal.screen());
    assert!(terminal.screen().contains("CREATE PUBLICATION"));
    assert!(
        terminal
            .screen()
            .contains("has REPLICATION, and SELECT and DELETE on")
    );
    assert_eq!(
        property(&scene, "mark.sent.statement").unwrap(),
        r#"DELETE FROM public."Outbox" WHERE "Id" = ANY (:ids)"#
    );
    let mut walpost = start(&scene);
    scene.sql(r#"insert into "Outbox" ("Payload") values ('"two"')"#);
    let mut tail = scene.follow(&[&scene.name]);
    let records = tail.exactly(2);
    let mut values: Vec<&str> = records.iter().map(|it| it.value_text()).collect();
    values.sort_unstable();
    assert_eq!(values, [r#""two""#, r#"{"n":  1}"#]);
    assert!(records.iter().all(|it| it.key.is_none()));
    let left = r#"select count(*) from "Outbox""#;
    wait::until("the rows are deleted", wait::SOON, || {
        scene.number(left) == Some(0)
    });
    walpost.stop();
}

#[test]
fn only_a_relay_with_a_marker_is_stopped_before_walpost_starts() {
    const STOP_FIRST: &str = "Stop the polling relay, then";
    let mut scene = fresh();
    scene.sql(
        "create table outbox (id bigserial primary key, topic text, message_key text, payload jsonb)",
    );
    let unmarked = install(&scene, "--no-marker").expect(0);
    assert!(!unmarked.stdout.contains(STOP_FIRST));
    unmarked.says(&["Keep the polling relay running", "duplicates"]);
    install(&scene, "--delete-sent")
        .expect(0)
        .says(&[STOP_FIRST]);
}

#[test]
fn a_marker_is_left_alone_where_debezium_reads_the_table() {
    let mut scene = Scene::new("init");
    scene.sql("alter table outbox add sent_at timestamptz, add topic text; create publication theirs for table outbox");
    init(&scene, &["--no-marker"])
        .expect(0)
        .says(&["topic is not used"]);
    assert_eq!(
        property(&scene, "snapshot.select.statement.overrides"),
        None
    );
    let slot = format!("debezium_{}", scene.name);
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
    ));
    init(&scene, &["--force"])
        .expect(0)
        .says(&["will not set sent_at", &slot]);
    assert_eq!(property(&scene, "mark.sent.statement"), None);
}

#[test]
fn a_role_that_does_not_own_the_table_is_told_what_to_run() {
    let mut scene = Scene::bare(
        "init",
        crate::support::Postgres::shared(),
        crate::support::Kafka::shared(),
    );
    let role = scene.name.clone();
    scene.sql(&format!(
        "create table outbox (id serial primary key, topic text, payload text, sent bool);
         create role {role} login replication password '{}'; grant select on outbox to {role}",
        server::PASSWORD
    ));
    install(&scene, &format!("--user {role}"))
        .expect(2)
        .says(&["as the table's owner", "publish = 'insert, update'"]);
}

#[test]
fn columns_that_could_be_a_marker_cause_a_warning_once_there_are_rows() {
    const WARNING: &str = "publishes every existing row";
    let mut scene = Scene::new("init");
    let is_silent = |scene: &Scene| !init(scene, &["--force"]).expect(0).stderr.contains(WARNING);
    scene.sql(
        "insert into outbox (id, aggregatetype, aggregateid, type)
         values (gen_random_uuid(), 'order', '1', 'Placed')",
    );
    assert!(is_silent(&scene));
    scene.sql("alter table outbox add shipped bool, add left_at timestamptz");
    init(&scene, &["--force"])
        .expect(0)
        .says(&[WARNING, "in shipped, left_at, give --sent-column"]);
    scene.sql("truncate outbox");
    assert!(is_silent(&scene));
}

#[test]
fn a_unique_event_id_is_pointed_out_in_a_table_without_a_relay() {
    const ADVICE: &str = "transforms.outbox.table.field.event.id=event_id";
    let mut scene = Scene::new("init");
    scene.sql("alter table outbox drop id cascade; alter table outbox add id serial primary key, add event_id uuid");
    assert!(!init(&scene, &[]).expect(0).stderr.contains(ADVICE));
    scene.sql("create unique index on outbox (event_id)");
    init(&scene, &["--force"])
        .expect(0)
        .says(&["is never NULL", ADVICE]);
}

#[test]
fn the_keys_of_sent_rows_are_compared_with_the_records() {
    const WARNING: &str = "no sampled record has the";
    let mut scene = fresh();
    let (text, long) = (scene.name.clone(), format!("{}-long", scene.name));
    produce_keys(&scene, &text);
    produce(&scene, &long, |n| n.to_be_bytes().to_vec());
    scene.sql(
        "create table outbox (id serial primary key, topic text, aggregate_id int8, routing bytea,
             payload text, sent bool)",
    );
    let run = |scene: &Scene, options: String| install(scene, &options).expect(0);
    run(&scene, "--delete-sent".to_owned()).says(&["no records were sampled"]);
    run(&scene, format!("--delete-sent --topic {text}"))
        .says(&["consistent_random (as in the topics' records)"]);
    scene.sql(
        "insert into outbox (aggregate_id, routing, sent)
         select n, convert_to('k' || n, 'UTF8'), true from generate_series(1, 9) n",
    );
    run(&scene, format!("--topic {text}")).says(&[WARNING, "give --key-column routing"]);
    run(&scene, format!("--topic {long}")).says(&[WARNING, "as a binary integer"]);
    run(&scene, format!("--topic {long} --key-column routing"))
        .says(&[WARNING, "if the relay uses another column"]);
    let done = run(&scene, format!("--topic {text} --key-column routing"));
    assert!(!done.stderr.contains(WARNING), "{done:?}");
}

#[test]
fn a_polled_table_takes_no_partial_publication_and_no_slot_of_others() {
    let mut scene = fresh();
    scene.sql("create table outbox (id serial primary key, topic text, payload text, sent bool)");
    if scene.number("select current_setting('server_version_num')::int8") >= Some(150_000) {
        scene.sql(
            "create publication a for table outbox where (topic = 'audit') with (publish = 'insert');
             create publication b for table outbox (id, topic) with (publish = 'insert')",
        );
    }
    install(&scene, "").expect(0);
    assert_eq!(property(&scene, "publication.name"), None, "the default");
    let own = property(&scene, "slot.name").unwrap();
    for slot in ["debezium", &own] {
        scene.sql(&format!(
            "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
        ));
        install(&scene, "").expect(0);
        assert_eq!(property(&scene, "slot.name").unwrap(), own);
    }
}
