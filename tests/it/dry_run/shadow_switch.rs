//! `walpost shadow` exits with 0 only if the switch would change nothing.

use serde_json::Value;

use crate::dry_run::shadow::{counts, shadow};
use crate::support::cleanup::Signal;
use crate::support::command::run_files;
use crate::support::kafka::Options;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost};

/// Drops the events of these topics.
fn filtering(connector: &Connector, topics: &str) -> Connector {
    let transforms = "org.apache.kafka.connect.transforms";
    let chain = format!("{},drop", connector.get("transforms"));
    connector
        .clone()
        .set("transforms", &chain)
        .set("transforms.drop.type", &format!("{transforms}.Filter"))
        .set("transforms.drop.predicate", "topic")
        .set("predicates", "topic")
        .set(
            "predicates.topic.type",
            &format!("{transforms}.predicates.TopicNameMatches"),
        )
        .set("predicates.topic.pattern", topics)
}

#[track_caller]
pub(crate) fn expect_cause(report: &Value, expected: [u64; 4], cause: &str) {
    assert_eq!(counts(report), expected, "{report}");
    assert!(
        report["differences"].to_string().contains(cause),
        "{report}"
    );
}

/// A Kafka of its own, since these runs search all topics.
#[test]
fn what_only_the_live_connector_would_publish_is_a_difference() {
    let kafka = Kafka::start(&Options {
        properties: &[("auto.create.topics.enable", "false")],
        ..Options::default()
    });
    let mut scene = Scene::on("shadow", Postgres::private(&[]), kafka);
    scene.sql(
        "create table second (like outbox including all);
         create publication narrow for table outbox",
    );
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let live = filtering(&scene.connector(), ".*audit")
        .set("table.include.list", "public.outbox,public.second")
        .set("provide.transaction.metadata", "true")
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "1");
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    let with = |property, value| live.clone().set(property, value);
    let one_table = with("table.include.list", "public.outbox");
    let oversized = with("producer.override.max.request.size", "2000");
    let creates_none = live
        .clone()
        .without("topic.creation.default.partitions")
        .without("topic.creation.default.replication.factor");
    let runs = [
        (
            with("predicates.topic.pattern", ".*(audit|invoice)"),
            15,
            [4, 10, 0, 0],
            "invoice",
        ),
        (one_table.clone(), 13, [12, 2, 0, 0], "parcel"),
        (
            one_table.set("publication.name", "narrow"),
            13,
            [12, 0, 0, 0],
            "lacks rows of second",
        ),
        (oversized.clone(), 15, [13, 1, 0, 0], "max.request.size"),
        (
            oversized.set("errors.tolerance", "all"),
            15,
            [13, 1, 0, 0],
            "treats as poison",
        ),
        (
            with("provide.transaction.metadata", "false"),
            15,
            [14, 0, 0, 0],
            "BEGIN and END",
        ),
        (creates_none, 15, [14, 0, 0, 0], "missing topics"),
    ]
    .map(|(file, events, counts, cause)| {
        (
            shadow(&scene, &file, &format!("--events {events} --grace 2m")),
            counts,
            cause,
        )
    });
    let same = shadow(&scene, &live, "--events 15 --grace 2m");
    scene.sql(
        "insert into second (aggregatetype, aggregateid, payload) values ('parcel', 'a', '1'), ('parcel', 'b', '2');
         insert into outbox (aggregatetype, aggregateid, payload)
         values ('order', 'k', '1'), ('order', 'k', to_jsonb(repeat('x', 3000)))",
    );
    scene.events("invoice", "k", 1, 10);
    scene.events("audit", "k", 1, 1);
    for (run, counts, cause) in runs {
        expect_cause(&run.report(3), counts, cause);
    }
    let report = same.report(0);
    assert!(
        counts(&report) == [14, 0, 0, 0] && report["not_published"] == 1,
        "{report}"
    );
}

#[test]
fn a_record_above_the_topic_limit_is_a_difference_although_the_live_connector_compresses_it() {
    let mut scene = Scene::new("shadow");
    scene
        .kafka
        .create_topic(&scene.topic("order"), 1, &[("max.message.bytes", "5000")]);
    let live = scene
        .connector()
        .set("producer.override.compression.type", "lz4");
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    let [plain, same] = [scene.connector(), live].map(|file| shadow(&scene, &file, "--events 1"));
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload) values ('order', 'k', to_jsonb(repeat('x', 9000)))",
    );
    expect_cause(&plain.report(3), [0, 1, 0, 0], "max.message.bytes");
    assert_eq!(counts(&same.report(0)), [1, 0, 0, 0]);
}

#[test]
fn a_file_that_would_not_start_and_an_incomplete_comparison_are_no_success() {
    let mut scene = Scene::new("shadow");
    let mut live = scene.start();
    let file = scene.connector();
    let missing_directory = scene.worker().positions_in("/nonexistent/offsets".as_ref());
    run_files(&["shadow", "--for", "1s"], &missing_directory, &[&file])
        .expect(2)
        .says(&["would not start", "offset.storage.file.filename"]);
    let mut interrupted = shadow(&scene, &file, "--grace 1h");
    let filtered = shadow(
        &scene,
        &filtering(&file, ".*invoice"),
        "--events 2 --grace 1s",
    );
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    live.stop();
    scene.events("invoice", "k", 1, 1);
    interrupted.wait_log("events=2");
    interrupted.process.signal(Signal::INT);
    for run in [interrupted, filtered] {
        let report = run.report(5);
        assert!(
            counts(&report) == [1, 0, 0, 0] && report["pending"] == 1,
            "{report}"
        );
    }
    run_files(
        &["shadow", "--for", "1s"],
        &scene.worker(),
        &[&file.set("slot.name", "another")],
    )
    .expect(3)
    .says(&["would not start", "belongs to slot"]);
}

#[test]
fn another_timestamp_column_is_a_difference() {
    let mut scene = Scene::new("shadow");
    scene.sql(
        "alter table outbox add occurred timestamp default now() - interval '1 day',
         add recorded timestamp default now() - interval '1 day 1 second'",
    );
    let by = |column| {
        scene
            .connector()
            .router("table.field.event.timestamp", column)
    };
    let mut walpost = Walpost::start(&scene.worker(), &[&by("occurred")]);
    walpost.wait_streaming();
    let [none, another, same] = [scene.connector(), by("recorded"), by("occurred")]
        .map(|file| shadow(&scene, &file, "--events 1"));
    scene.event("k", 1);
    for run in [none, another] {
        expect_cause(&run.report(3), [0, 1, 0, 0], "table.field.event.timestamp");
    }
    assert_eq!(counts(&same.report(0)), [1, 0, 0, 0]);
}

/// Another connector imitates Debezium's change events, by writing to the topic of a table.
#[test]
fn change_events_of_a_table_are_a_difference() {
    let mut scene = Scene::new("shadow");
    let mut neighbor = Scene::new("shadow");
    let topic = scene.topic("public.other");
    let imitation = neighbor
        .connector()
        .router("route.topic.replacement", &topic);
    let mut change_events = Walpost::start(&neighbor.worker(), &[&imitation]);
    let _live = scene.start();
    change_events.wait_streaming();
    let run = shadow(&scene, &scene.connector(), "--events 1");
    neighbor.event("k", 1);
    scene.tail("public.other").at_least(1);
    scene.event("k", 1);
    expect_cause(&run.report(3), [1, 0, 0, 0], &topic);
}

/// A Kafka of its own, since the run searches all topics for serial ids.
#[test]
fn an_omitted_table_with_the_same_serial_ids_is_a_difference() {
    let mut scene = Scene::on(
        "shadow",
        Postgres::shared(),
        Kafka::start(&Options::default()),
    );
    scene.sql(
        "alter table outbox drop id, add id int primary key;
         create table second (like outbox including all)",
    );
    let live = scene
        .connector()
        .set("table.include.list", "public.outbox,public.second");
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    let run = shadow(&scene, &scene.connector(), "--events 2");
    for (table, id) in [("outbox", 1), ("second", 1), ("outbox", 2)] {
        scene.sql(&format!(
            "insert into {table} (id, aggregatetype, aggregateid, payload) values ({id}, 'order', 'k', '{{}}')"
        ));
    }
    assert_eq!(run.report(3)["different"], 1);
}

#[test]
fn a_filtered_event_is_not_compared_if_records_have_no_id_header() {
    let mut scene = Scene::new("shadow");
    let live = scene
        .connector()
        .set("transforms", "outbox,strip")
        .set(
            "transforms.strip.type",
            "org.apache.kafka.connect.transforms.DropHeaders",
        )
        .set("transforms.strip.headers", "id");
    let mut walpost = Walpost::start(&scene.worker(), &[&live]);
    walpost.wait_streaming();
    let [filtered, same] =
        [filtering(&live, ".*invoice"), live].map(|file| shadow(&scene, &file, "--events 2"));
    scene.events("invoice", "k", 1, 1);
    scene.event("k", 2);
    assert_eq!(filtered.report(5)["not_compared"], 1);
    assert_eq!(counts(&same.report(0)), [2, 0, 0, 0]);
}

/// A Kafka of its own, since the runs search all topics for serial ids.
#[test]
fn only_the_live_connectors_records_count_for_excluded_messages_and_serial_ids() {
    let kafka = Kafka::start(&Options::default());
    let mut scene = Scene::on("shadow", Postgres::shared_at_least(14), kafka.clone());
    let mut neighbor = Scene::on("shadow", Postgres::shared(), kafka);
    neighbor.sql("alter table outbox drop id, add id serial primary key");
    scene.sql("alter table outbox rename id to event_id");
    let live = filtering(&scene.connector(), ".*audit")
        .router("table.field.event.id", "event_id")
        .set("extended.headers.enabled", "true")
        .set("transforms", "decode,outbox,drop")
        .set(
            "transforms.decode.type",
            "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent",
        );
    let same_topic = neighbor
        .connector()
        .set("extended.headers.enabled", "true")
        .router("route.topic.replacement", &scene.topic("order"));
    let mut walpost = Walpost::start(&scene.worker(), &[&live, &same_topic]);
    walpost.wait_ready();
    let [same, excluding, without_messages] = [
        (live.clone(), 3),
        (live.clone().set("message.prefix.exclude.list", "p"), 1),
        (live.set("transforms", "outbox,drop"), 1),
    ]
    .map(|(file, events)| shadow(&scene, &file, &format!("--events {events}")));
    neighbor.event("k", 1);
    scene.tail("order").at_least(1);
    scene.sql(
        "select pg_logical_emit_message(true, 'p', jsonb_build_object('event_id', id, 'aggregatetype', topic,
         'aggregateid', 'k', 'type', 'T', 'payload', 'x')::text)
         from (values ('1', 'audit'), ('2', 'parcel')) as events (id, topic)",
    );
    scene.event("k", 1);
    assert_eq!(counts(&same.report(0)), [2, 0, 0, 0]);
    for run in [excluding, without_messages] {
        expect_cause(&run.report(3), [1, 1, 0, 0], "parcel");
    }
}
