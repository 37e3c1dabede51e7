//! `walpost init` and `check` against the records of an old relay. Each relay is imitated by a query that
//! returns the key, the value and the headers of its records.

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::commands::init::{PASSWORD, file, fresh, init, start, url};
use crate::commands::init_polled::property;
use crate::support::command::{Finished, run_with};
use crate::support::terminal::Terminal;
use crate::support::{Kafka, Postgres, Scene, cleanup, postgres as server, wait};

/// It is in every payload and key, and must be in no output.
const PRIVATE: &str = "confidential";

/// The events 1 to 8, with the columns `n`, `key` and `payload`. No other test has these payloads.
const EVENTS: &str = "create view events as select n, 'confidential-' || n as key,
    json_build_object('order', n, 'note', 'confidential ' || current_database())::text as payload
    from generate_series(1, 8) n";

fn with_table(mut scene: Scene, sql: &str) -> Scene {
    scene.sql(&format!("{EVENTS}; {sql}"));
    scene.kafka.create_topic(&scene.name, 1, &[]);
    scene
}

/// For tests that install nothing.
fn shared() -> Scene {
    Scene::bare("init", Postgres::shared(), Kafka::shared())
}

fn relay(scene: &mut Scene, query: &str) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .create()
        .unwrap();
    let query = format!("select k::text, v::text, h::text from ({query}) r (k, v, h)");
    for row in scene.client().query(&query, &[]).unwrap() {
        let (key, value): (String, String) = (row.get(0), row.get(1));
        let named: BTreeMap<String, String> = serde_json::from_str(row.get(2)).unwrap();
        let headers = named.iter().fold(OwnedHeaders::new(), |all, (key, value)| {
            let value = Some(value);
            all.insert(Header { key, value })
        });
        let record = BaseRecord::to(&scene.name).key(&key).payload(&value);
        producer.send(record.headers(headers)).unwrap();
    }
    producer.flush(wait::SOON).unwrap();
}

fn without_payload(done: Finished) -> Finished {
    assert!(!done.text().contains(PRIVATE), "{done:?}");
    done
}

fn install(scene: &Scene, options: &[&str]) -> Finished {
    let usual = ["--install", "--force", "--topic", &scene.name];
    without_payload(init(scene, &[&usual[..], options].concat()))
}

fn walpost(scene: &Scene, command: &[&str]) -> Finished {
    let (path, topic) = (file(scene), scene.offset_topic());
    let variables = [PASSWORD, ("CONNECT_OFFSET_STORAGE_TOPIC", &topic)];
    without_payload(run_with(
        &[command, &[path.to_str().unwrap()]].concat(),
        &variables,
    ))
}

#[track_caller]
fn is_rejected(scene: &mut Scene, options: &[&str], texts: &[&str]) {
    install(scene, options).expect(2).says(texts);
    assert_eq!(scene.number("select count(*) from pg_publication"), Some(0));
    assert!(!file(scene).exists() && !file(scene).with_extension("secret").exists());
}

#[test]
fn an_envelope_whose_members_the_relay_sends_is_rejected_unless_accepted() {
    // DotNetCore.CAP
    let mut scene = with_table(
        fresh(),
        r#"create table published ("Id" int8 primary key, "Version" varchar(20) not null,
             "Name" varchar(200) not null, "Content" text, "Retries" int not null, "Added" timestamp not null,
             "ExpiresAt" timestamp, "StatusName" varchar(50) not null);
           insert into published select n, 'v1', 'orders', json_build_object('Headers',
             json_build_object('cap-msg-id', n::text, 'cap-msg-name', 'orders'), 'Value', payload::json),
             0, now(), now() + interval '1 day', 'Succeeded' from events"#,
    );
    relay(
        &mut scene,
        r#"select "Id", "Content"::json -> 'Value', "Content"::json -> 'Headers' from published"#,
    );
    let causes = [
        "different from the old relay's: value, headers",
        "sends only a part of the payload",
        "cap-msg-id, cap-msg-name would be lost",
        "--header Id:cap-msg-id --header Name:cap-msg-name",
        "every sent row has ExpiresAt, which marking leaves empty",
        "--accept-differences",
    ];
    is_rejected(&mut scene, &["--table", "published"], &causes);
    install(&scene, &["--table", "published", "--accept-differences"]).expect(0);
    walpost(&scene, &["check"])
        .expect(0)
        .warns(&["different from the old relay's: value, headers"]);
}

#[test]
fn a_payload_that_the_relay_wraps_is_rejected_with_and_without_sent_rows() {
    // Eventuate Tram
    let mut scene = with_table(
        shared(),
        r#"create table message (id varchar(1000) primary key, destination text not null, headers text not null,
             payload text not null, published int2 default 0, message_partition int2, creation_time int8);
           insert into message select 'm' || n, 'orders', json_build_object('ID', 'm' || n, 'PARTITION_ID', key),
             payload, 1 from events"#,
    );
    relay(
        &mut scene,
        "select headers::json ->> 'PARTITION_ID', json_build_object('payload', payload, 'headers',
           headers::json), '{}' from message",
    );
    let causes = [
        "the relay wraps the payload",
        "--computed",
        "--accept-differences",
    ];
    is_rejected(&mut scene, &["--table", "message"], &causes);
    scene.sql(
        r#"truncate message; insert into message values ('m9', 'orders', '{}', '{"order": 9, "note": ""}')"#,
    );
    is_rejected(
        &mut scene,
        &["--table", "message", "--delete-sent"],
        &causes,
    );
}

#[test]
fn computed_columns_are_compared_with_the_envelope_and_written_unchanged() {
    const TEMPLATE: &str = r#"{"id":${id},"source":"a=\"b\"\\ \u00e9 é,","user":"${env:PGPASSWORD}","status":${status}}"#;
    let mut scene = with_table(
        fresh(),
        "create table outbox (id int primary key, context json, status text, sent bool);
         insert into outbox select n, json_build_object('key', key), 'confidential', true from events",
    );
    let envelope = TEMPLATE
        .replace("${env:PGPASSWORD}", server::PASSWORD)
        .replace("${status}", "\"confidential\"");
    relay(
        &mut scene,
        &format!("select key, replace('{envelope}', '${{id}}', n::text), '{{}}' from events"),
    );
    let (marker, key) = ("--sent-column=sent", "--computed=text.key=${context.key}");
    let value = format!("--computed=json.value={TEMPLATE}");
    let wrong = value.replace("a=", "c=");
    is_rejected(
        &mut scene,
        &[marker, key, &wrong],
        &["8 values differ", "--computed"],
    );
    is_rejected(
        &mut scene,
        &[marker, "--computed=text.key=${context.typo}", &value],
        &["would be poison events", "--accept-differences"],
    );
    let done = install(&scene, &[marker, key, &value]).expect(0);
    assert!(!done.stderr.contains("another spelling"), "{done:?}");
    done.says(&["identical for 8 records"]);
    let written = property(&scene, "transforms.outbox.computed.json.value");
    assert_eq!(written.as_deref(), Some(TEMPLATE));

    let mut running = start(&scene);
    scene.sql(r#"insert into outbox values (9, '{"key": "k"}', 'confidential', false)"#);
    let mut tail = scene.follow(&[&scene.name]);
    let record = &tail.exactly(9)[8];
    assert_eq!(record.key_text(), "k");
    assert_eq!(record.value_text(), envelope.replace("${id}", "9"));
    running.stop();

    // The only unsent row is poison, and then a sent row is too.
    scene.sql("update outbox set context = '{}', sent = false where id = 9");
    install(&scene, &[marker, key, &value])
        .expect(0)
        .says(&["identical for 8", "cannot publish 1 of"]);
    scene.sql("update outbox set context = '{}' where id = 4");
    install(&scene, &[marker, key, &value]).expect(2).says(&[
        "not proven: 1 sent row would be poison",
        "cannot publish 2 of",
    ]);
}

#[test]
fn where_leaves_the_rows_of_other_handlers_alone() {
    // namastack
    let mut scene = with_table(
        Scene::bare("init", Postgres::at_least(15, &[]), Kafka::shared()),
        "create table outbox_record (id varchar(255) primary key, status varchar(20) not null,
           record_key varchar(255) not null, record_type varchar(255) not null, payload text not null,
           created_at timestamptz not null default now(), completed_at timestamptz, handler_id varchar(1000) not null);
         insert into outbox_record select handler || n, 'COMPLETED', key, 'Placed', payload, now(), now(), handler
           from events, unnest('{kafka,mail}'::text[]) handler order by n, handler",
    );
    relay(
        &mut scene,
        r#"select key, payload, '{"type": "Placed"}' from events"#,
    );
    install(&scene, &[]).expect(0).says(&[
        "headers type would be lost; give --header record_type:type",
        "handler_id separates the 8 sent rows that Kafka has from the 8",
        "the rows of every handler_id",
    ]);
    std::fs::remove_file(file(&scene)).unwrap();
    for condition in ["true) OR (true", "true; SELECT 1", "true --", "absent = 1"] {
        install(&scene, &["--where", condition])
            .expect(2)
            .says(&["--where"]);
    }

    // Postgres allows this in a query, but not in a row filter.
    install(&scene, &["--where", "created_at <= now()"])
        .expect(2)
        .says(&["publication WHERE"]);

    let insert = |id: &str| {
        format!(
            "insert into outbox_record select handler || '{id}', 'NEW', 'k', 'Placed', handler || '{id}', now(),
               null, handler from unnest('{{mail,kafka}}'::text[]) handler"
        )
    };
    scene.sql(&insert("-backlog"));
    let mut publications = BTreeSet::new();
    for condition in [
        "handler_id = 'kafka' OR handler_id = '$$'",
        "(handler_id='kafka' or handler_id='$$')",
    ] {
        let done = install(
            &scene,
            &["--where", condition, "--header", "record_type:type"],
        );
        let done = done.expect(0).says(&["identical for 8 records"]);
        assert!(!done.stderr.contains("give --where"), "{done:?}");
        publications.insert(property(&scene, "publication.name").unwrap());
    }
    assert_eq!(publications.len(), 1);
    let mut running = start(&scene);
    scene.sql(&insert("-streamed"));
    let unsent = |scene: &mut Scene, rows: i64| {
        wait::until("the rows are marked", wait::SOON, || {
            scene.number("select count(*) from outbox_record where status = 'NEW'") == Some(rows)
        });
    };
    unsent(&mut scene, 2);
    running.stop();
    scene.sql(&insert("-recovered"));
    let slot = property(&scene, "slot.name").unwrap();
    wait::until("the slot is dropped", wait::SOON, || {
        let sql = format!("select pg_drop_replication_slot('{slot}')");
        scene.client().batch_execute(&sql).is_ok()
    });
    walpost(&scene, &["recover"]).expect(0);
    walpost(&scene, &["verify", "--all"]).expect(0);
    unsent(&mut scene, 3);
    let mut tail = scene.follow(&[&scene.name]);
    let values: Vec<&str> = tail.exactly(11)[8..]
        .iter()
        .map(|it| it.value_text())
        .collect();
    assert_eq!(
        values,
        ["kafka-backlog", "kafka-streamed", "kafka-recovered"]
    );
    // The filter's column is not in the replica identity.
    scene.sql("update outbox_record set status = 'COMPLETED'; delete from outbox_record");
}

#[test]
fn each_condition_has_its_own_name_slot_and_publication() {
    let mut scene = with_table(
        Scene::bare("init", Postgres::at_least(15, &[]), Kafka::shared()),
        "create table outbox (id serial primary key, payload text, h varchar(9), sent bool)",
    );
    let list = ["--no-key", "--where", "h IN ('a', 'c')"];
    is_rejected(&mut scene, &list, &["no enums", "instead of IN"]);
    let blind = "reads the sent marker (sent), which blinds verification";
    for (condition, is_blind) in [("h = 'a' and not SENT", true), ("h = 'sent'", false)] {
        let done = init(&scene, &["--topic", &scene.name, "--where", condition]);
        assert_eq!(done.stderr.contains(blind), is_blind, "{done:?}");
    }
    let mut names = |options: &[&str]| {
        install(&scene, options).expect(0);
        let written = std::fs::read_to_string(file(&scene)).unwrap();
        let written: serde_json::Value = serde_json::from_str(&written).unwrap();
        let slot = property(&scene, "slot.name").unwrap();
        // As if the connector had run.
        scene.sql(&format!(
            "select pg_create_logical_replication_slot('{slot}', 'pgoutput')
             where not exists (select from pg_replication_slots where slot_name = '{slot}')"
        ));
        let publication = property(&scene, "publication.name").unwrap_or_default();
        std::fs::remove_file(file(&scene)).unwrap();
        [written["name"].to_string(), slot, publication]
    };
    let a = names(&["--no-key", "--where", "h = 'a'"]);
    let b = names(&["--no-key", "--where", "h = 'b'"]);
    let all = names(&["--no-key"]);
    for ((a, b), all) in a.iter().zip(&b).zip(&all) {
        assert!(a != b && a != all && b != all, "{a} {b} {all}");
    }
    assert_eq!(names(&["--no-key", "--where", "(H='a')"]), a);
    assert_eq!(names(&["--no-key"]), all);
}

#[test]
fn where_is_rejected_before_postgres_15() {
    let mut scene = with_table(
        shared(),
        "create table outbox (id serial primary key, payload text, sent bool)",
    );
    let expected = match scene.postgres.major() {
        ..15 => "--where needs Postgres 15",
        _ => "evaluate --where",
    };
    is_rejected(&mut scene, &["--where", "absent"], &[expected]);
}

#[test]
fn a_status_that_only_sounds_sent_is_not_taken_for_sent() {
    // Spring Modulith 2
    let mut scene = with_table(
        fresh(),
        "create table event_publication (id uuid primary key default gen_random_uuid(), listener_id text default 'kafka',
           serialized_event text not null, publication_date timestamptz not null, status text);
         insert into event_publication (serialized_event, publication_date, status)
           select payload, now(), 'PUBLISHED' from events where n > 6",
    );
    relay(
        &mut scene,
        "select key, payload, '{}' from events where n <= 6",
    );
    let table = ["--table", "event_publication"];
    let lacking = [
        "Kafka lacks the 2 recent rows",
        "status = 'PUBLISHED'",
        "--sent-value",
    ];
    is_rejected(&mut scene, &table, &lacking);
    scene.sql(
        "insert into event_publication (serialized_event, publication_date, status)
         select payload, now(), 'COMPLETED' from events where n <= 6",
    );
    let completed = [&table[..], &["--sent-value", "COMPLETED"]].concat();
    is_rejected(
        &mut scene,
        &completed,
        &["status is PUBLISHED", "--unsent-value"],
    );
    install(
        &scene,
        &[&completed[..], &["--unsent-value", "PUBLISHED"]].concat(),
    )
    .expect(0)
    .says(&[
        "status = 'PUBLISHED' (2 now)",
        "6 records of the relay have another key",
    ]);
}

#[test]
fn a_marker_that_no_row_has_is_asked_about() {
    // Symfony Messenger
    let mut scene = with_table(
        fresh(),
        "create table messenger_messages (id bigserial primary key, body text not null, headers text not null,
           queue_name varchar(190) not null, created_at timestamp(0) not null, available_at timestamp(0) not null,
           delivered_at timestamp(0) default null);
         insert into messenger_messages select n, payload, '{\"type\": \"Placed\"}',
           case n when 7 then 'failed' else 'default' end, now(), now() from events where n > 6",
    );
    let table = ["--table", "messenger_messages"];
    relay(
        &mut scene,
        r#"select n, payload, '{"type": "Placed"}' from events where n <= 6"#,
    );
    let causes = [
        "no row has the sent marker",
        "delivered_at",
        "--delete-sent",
        "every queue_name",
    ];
    is_rejected(&mut scene, &table, &causes);

    let login = url(&scene, &format!("{}:{}", server::USER, server::PASSWORD));
    let (kafka, path) = (scene.kafka.bootstrap(), file(&scene));
    let arguments = [
        "init",
        "--url",
        &login,
        "--bootstrap-servers",
        &kafka,
        "--install",
    ];
    let more = ["--topic", &scene.name, "-o", path.to_str().unwrap()];
    let mut terminal = Terminal::start(
        &cleanup::folder("init"),
        &[&arguments[..], &more, &table].concat(),
    );
    terminal.answer("What now", "2");
    assert!(terminal.wait().success(), "{}", terminal.screen());

    install(&scene, &[&table[..], &["--delete-sent"]].concat())
        .expect(0)
        .says(&["6 records have the header names and the value shape"]);
    assert!(
        property(&scene, "mark.sent.statement")
            .unwrap()
            .starts_with("DELETE")
    );
}

#[test]
fn what_cannot_be_compared_is_not_proven_and_other_changes_are_named() {
    let mut scene = with_table(
        fresh(),
        r#"create table outbox (id serial primary key, key text default 'k', payload jsonb default '{}', headers jsonb, sent bool);
           insert into outbox select n, key, payload::jsonb, '{"id": "theirs"}', true from events"#,
    );
    let installed = install(&scene, &[]).expect(0).says(&[
        "not proven: the topics have no records",
        "the header id in headers is replaced",
        "NULL in key is sent as the column's default",
    ]);
    assert!(
        !installed.unwrapped().contains("NULL in payload"),
        "{installed:#?}"
    );
    relay(&mut scene, "select key, payload, '{}' from events");
    walpost(&scene, &["check"])
        .expect(0)
        .says(&["identical for 8 records", "equal JSON in another spelling"]);
    let absent = format!("{}-v2", scene.name);
    without_payload(init(&scene, &["--force", "--topic", &absent]))
        .expect(0)
        .says(&[&format!("in topic {}, not in {absent}", scene.name)]);
    assert!(!scene.kafka.topics().contains_key(&absent));
}

#[test]
fn a_silent_broker_or_rows_without_records_prove_nothing() {
    let scene = with_table(
        fresh(),
        "create table outbox (id serial primary key, topic text, payload text, sent bool);
         insert into outbox select n, 'no topic', payload, true from events",
    );
    without_payload(init(&scene, &["--install"]))
        .expect(0)
        .says(&["not proven: the latest rows of public.outbox become no records"]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let kafka = silent.local_addr().unwrap().to_string();
    let (login, path) = (url(&scene, server::USER), file(&scene));
    let arguments = [
        "init",
        "--url",
        &login,
        "--bootstrap-servers",
        &kafka,
        "--force",
    ];
    run_with(
        &[&arguments[..], &["-o", path.to_str().unwrap()]].concat(),
        &[PASSWORD],
    )
    .expect(0)
    .says(&["not proven: Kafka is unreachable"]);
}

#[test]
fn an_invalid_configuration_is_rejected_before_anything_is_installed() {
    let mut scene = with_table(
        shared(),
        "create table outbox (id serial primary key, key text, kind text, payload text, sent bool)",
    );
    let texts = ["nothing was changed", "column:place:alias"];
    is_rejected(&mut scene, &["--header", "kind:ce:type"], &texts);
}
