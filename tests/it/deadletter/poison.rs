//! One event that cannot become a record.

use std::time::{Duration, Instant};

use crate::manual::samples::sample;
use crate::support::advice::wait_for_disconnect;
use crate::support::command::{PAYLOAD_MARKER, run_files};
use crate::support::kafka::Options;
use crate::support::relay::Weather;
use crate::support::{
    Connector, Kafka, Postgres, Relay, Scene, Tail, Walpost, cleanup, consumer, ports, wait,
};

const ID: &str = "bad00000-0000-4000-8000-000000000bad";

/// Inserts a good event, a bad one with the payload marker, a good one; gives a position between the
/// last two.
fn insert_around(scene: &mut Scene, bad: &str) -> i64 {
    scene.event("k", 1);
    scene.sql(bad);
    let end = scene.position();
    scene.event("k", 2);
    end
}

/// The bad event stops the connector, named by id, table and position and nothing else; with
/// `errors.tolerance=all` it is skipped and counted.
fn stops_or_skips(scene: &mut Scene, connector: &Connector, bad: &str, said: &[&str]) {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_streaming();
    // A batch may be refused first for one record in it.
    walpost.allow("max.message.bytes");
    let end = insert_around(scene, bad);
    let mut expected = vec![ID, "public.outbox", "/", "errors.tolerance=all"];
    expected.extend(said);
    walpost.expect_exit(4, &expected);
    // What was on its way to Kafka beside the bad event may be there; the slot waits before it.
    assert!(
        scene.confirmed().unwrap() < end,
        "not confirmed past the bad event"
    );
    // Still there at the next start, and still a stop.
    walpost.again().expect_exit(4, &[ID]);

    let tolerant = connector.clone().set("errors.tolerance", "all");
    let mut walpost = Walpost::start(&scene.worker(), &[&tolerant]);
    walpost.wait_streaming();
    walpost.allow(ID);
    walpost.allow("max.message.bytes");
    let position = scene.position();
    scene.wait_confirmed(position);
    let mut numbers = numbers(scene);
    numbers.dedup();
    assert_eq!(numbers, [1, 2]);
    assert!(walpost.metrics().sum("walpost_dropped_events_total", &[]) >= 1.0);
    assert!(walpost.log().contains(ID), "skipped, but never in silence");
}

fn numbers(scene: &Scene) -> Vec<i64> {
    let records = scene.records("order");
    records
        .iter()
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect()
}

pub(crate) fn bad(columns: &str, values: &str) -> String {
    format!(
        "insert into outbox (id, aggregateid, payload, {columns})
         values ('{ID}', 'planted-key', '\"{PAYLOAD_MARKER}\"', {values})"
    )
}

/// Kafka would refuse the name.
#[test]
fn an_illegal_topic_name_names_event_table_and_position() {
    let mut scene = Scene::new("poison");
    let connector = scene.connector();
    stops_or_skips(
        &mut scene,
        &connector,
        &bad("aggregatetype", "'not a topic'"),
        &["topic"],
    );
}

#[test]
fn a_missing_routing_value_is_poison() {
    let mut scene = Scene::new("poison");
    scene.sql("alter table outbox alter aggregatetype drop not null");
    let connector = scene.connector();
    stops_or_skips(
        &mut scene,
        &connector,
        &bad("aggregatetype", "null"),
        &["aggregatetype"],
    );
}

/// Too large for the topic.
#[test]
fn a_record_too_large_for_its_topic_is_poison() {
    let mut scene = Scene::new("poison");
    scene
        .kafka
        .create_topic(&scene.topic("order"), 1, &[("max.message.bytes", "100000")]);
    let connector = scene.connector();
    let topic = scene.topic("order");
    let large = large(ID, "order", 10_000);
    stops_or_skips(&mut scene, &connector, &large, &[&topic]);
}

/// Publishes event 0, before which walpost reads the topic's limit, and then lowers that limit.
fn lower_limit_unnoticed(scene: &mut Scene, bytes: &str) {
    scene.event("k", 0);
    scene.tail("order").exactly(1);
    let limit = [("max.message.bytes", bytes)];
    scene.kafka.set_topic(&scene.topic("order"), &limit);
}

/// Only the broker knows that it refuses; what is behind in the same partition waits all the same.
#[test]
fn nothing_overtakes_a_record_that_the_broker_refuses() {
    let mut scene = Scene::new("poison");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let mut walpost = scene.start().allowing("max.message.bytes");
    lower_limit_unnoticed(&mut scene, "50000");
    // One large transaction, so that many batches are under way at once.
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', 'k', jsonb_build_object('n', n, 's',
                (select string_agg(md5((n * i)::text), '') from generate_series(1, case n when 300 then 5000 else 60 end) i))
         from generate_series(1, 3000) n order by n",
    );
    walpost.expect_exit(4, &["max.message.bytes"]);
    let records = scene.records("order");
    let mut numbers: Vec<i64> = records
        .iter()
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect();
    numbers.sort_unstable();
    numbers.dedup();
    let before: Vec<i64> = (0..300).collect();
    assert_eq!(numbers, before, "published behind a refused record");
}

/// A partition takes any record from a producer that is new to it, also the second behind one that it
/// refused; with several requests on their way that one is not stopped.
#[test]
fn nothing_overtakes_the_first_record_of_a_partition() {
    let port = ports::free();
    let relay = Relay::to(port);
    let kafka = Kafka::start(&Options {
        behind: Some((port, relay.port())),
        ..Options::default()
    });
    let mut scene = Scene::on("first", Postgres::shared(), kafka);
    scene.sql("alter table outbox add place int");
    let topic = scene.topic("order");
    scene.kafka.create_topic(&topic, 2, &[]);
    let connector = scene
        .connector()
        .set(
            "producer.override.max.in.flight.requests.per.connection",
            "5",
        )
        // Records that wait for a topic lookup together would otherwise share a request.
        .set("producer.override.batch.num.messages", "1")
        .router("table.fields.additional.placement", "place:partition");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    walpost.allow("max.message.bytes");
    let insert = |scene: &mut Scene, n: i32, place: i32, parts: i32| {
        scene.sql(&format!(
            "insert into outbox (aggregatetype, aggregateid, place, payload)
             select 'order', 'k', {place}, jsonb_build_object('n', {n}, 's', string_agg(md5(i::text), ''))
             from generate_series(1, {parts}) i"
        ));
    };
    // The topic is known by then, its second partition has had nothing.
    insert(&mut scene, 0, 0, 1);
    let mut tail = Tail::new(&scene.kafka.direct_bootstrap(), &[&topic]).fed_by(scene.origin());
    tail.at_least(1);
    // Only the broker knows a limit that is lowered after the topic's first record.
    scene
        .kafka
        .set_topic(&topic, &[("max.message.bytes", "50000")]);
    // Answers take long enough for several requests to be on their way.
    relay.set(Weather::Delay(Duration::from_millis(200)));
    insert(&mut scene, 1, 1, 5000);
    for n in 2..=6 {
        let next = Instant::now() + Duration::from_millis(30);
        wait::until("the next event", wait::SOON, || Instant::now() >= next);
        insert(&mut scene, n, 1, 1);
    }
    walpost.expect_exit(4, &["max.message.bytes"]);
    let records = tail.exactly(1);
    assert_eq!(records[0].json()["n"], 0);
}

/// The strict and the lenient reading of a column that is placed but not there.
#[test]
fn a_placed_column_that_is_missing_is_poison_or_left_out() {
    let mut scene = Scene::new("poison");
    let connector = scene
        .connector()
        .router("table.fields.additional.placement", "trace:header");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.allow("trace");
    scene.sql(&bad("aggregatetype", "'order'"));
    // Seen at the first look at the table, or at the row.
    let code = walpost.wait_exit(wait::SOON).code();
    assert!(matches!(code, Some(2 | 4)), "{}", walpost.log());
    let lenient = connector.set_lines(&sample("docs/table-changes.md", "properties"));
    let mut walpost = Walpost::start(&scene.worker(), &[&lenient]);
    walpost.wait_streaming();
    let mut tail = scene.tail("order");
    assert_eq!(tail.exactly(1)[0].header("trace"), None);
    scene.sql("alter table outbox add trace text");
    scene
        .sql("insert into outbox (aggregatetype, aggregateid, trace) values ('order', 'k', 'abc')");
    assert_eq!(tail.at_least(2)[1].header("trace"), Some("abc"));
}

/// Rows are read with the shape they were written in; the first that lacks a column stops.
#[test]
fn a_renamed_column_stops_at_the_first_row_without_it() {
    let mut scene = Scene::new("poison");
    let mut walpost = scene.start();
    walpost.stop();
    scene.event("k", 1);
    scene.sql(
        "alter table outbox rename payload to body; alter table outbox add extra int default 7",
    );
    scene.sql(&format!(
        "insert into outbox (id, aggregatetype, aggregateid, body)
         values ('{ID}', 'order', 'k', '{{\"n\": 2}}')"
    ));
    let mut walpost = walpost.again();
    walpost.expect_exit(4, &[ID, "payload"]);
    assert!(!walpost.log().contains("If the cause cannot be fixed"));
    assert_eq!(numbers(&scene), [1]);
    let changed = scene
        .connector()
        .router("table.field.event.payload", "body");
    let mut walpost = Walpost::start(&scene.worker(), &[&changed]);
    walpost.wait_streaming();
    scene.tail("order").exactly(2);
    assert_eq!(numbers(&scene), [1, 2]);
}

#[test]
fn a_renamed_column_stops_a_connector_that_has_a_dead_letter_queue() {
    const PAYLOAD: &str = "table.field.event.payload";
    let mut scene = Scene::new("poison");
    let worker = scene.worker();
    let old = scene
        .connector()
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &scene.topic("dead"));
    let new = old.clone().router(PAYLOAD, "body");
    let mut walpost = Walpost::start(&worker, &[&old]);
    walpost.wait_streaming();
    walpost.stop();
    scene.event("k", 1);
    scene.sql(
        r#"alter table outbox rename payload to body;
           insert into outbox (aggregatetype, aggregateid, body) values ('order', 'k', '{"n": 2}')"#,
    );
    wait_for_disconnect(scene.client());
    run_files(&["check"], &worker, &[&new])
        .expect(4)
        .says(&[PAYLOAD, "Put the earlier name"]);
    Walpost::start(&worker, &[&new]).expect_exit(4, &[PAYLOAD, "Put the earlier name"]);
    Walpost::start(&worker, &[&old]).expect_exit(4, &[PAYLOAD, "Correct that property"]);
    let mut walpost = Walpost::start(&worker, &[&new]);
    scene.tail("order").exactly(2);
    assert_eq!(numbers(&scene), [1, 2]);
    walpost.stop();
}

#[test]
fn a_payload_of_type_oid_is_refused_with_the_mapping_to_use() {
    let mut scene = Scene::new("poison");
    scene.sql("alter table outbox drop payload, add payload oid");
    scene.spawn().expect_exit(2, &["type oid", "remove @Lob"]);
}

#[test]
fn no_event_is_skipped_for_a_column_that_the_table_cannot_provide() {
    const PAYLOAD: &str = "table.field.event.payload";
    const NOT_SKIPPED: &str = "the event is not skipped";
    let mut scene = Scene::new("poison");
    let worker = scene.worker();
    let tolerant = scene.connector().set("errors.tolerance", "all");
    let mut walpost = Walpost::start(&worker, &[&tolerant]);
    walpost.wait_streaming();
    let insert = |column: &str, n: i64| {
        format!(
            "insert into outbox (aggregatetype, aggregateid, {column})
             values ('order', 'k', jsonb_build_object('n', {n}))"
        )
    };
    scene.sql(&format!(
        "{}; alter table outbox rename payload to body; alter table outbox add amount int; {}",
        insert("payload", 1),
        insert("body", 2)
    ));
    walpost.expect_exit(4, &[PAYLOAD, NOT_SKIPPED, "Correct that property"]);
    for template in ["${bdy}", "${amount.n}"] {
        let wrong = tolerant
            .clone()
            .router("computed.json.v", template)
            .router(PAYLOAD, "v");
        let mut walpost = Walpost::start(&worker, &[&wrong]);
        walpost.expect_exit(4, &["computed.json.v", NOT_SKIPPED]);
    }
    let corrected = tolerant.router(PAYLOAD, "body");
    let mut walpost = Walpost::start(&worker, &[&corrected]);
    walpost.wait_streaming();
    scene.tail("order").exactly(2);
    walpost.stop();

    // A row that is older than a column can still be skipped.
    scene.sql(&insert("body", 3));
    scene.sql("alter table outbox add later jsonb");
    scene.sql(&insert("later", 4));
    let extended = corrected.router(PAYLOAD, "later");
    let mut walpost = Walpost::start(&worker, &[&extended]).allowing("skipping an event");
    walpost.wait_streaming();
    scene.tail("order").exactly(3);
    assert_eq!(numbers(&scene), [1, 2, 4]);
}

/// Good events of one transaction around one that `bad` makes.
pub(crate) fn insert_in_the_midst(scene: &mut Scene, bad: &str) {
    let good = |from: i64, to: i64| {
        format!(
            "insert into outbox (aggregatetype, aggregateid, payload)
             select 'order', n::text, jsonb_build_object('n', n) from generate_series({from}, {to}) n;"
        )
    };
    scene.sql(&format!(
        "begin; {} {bad}; {} commit",
        good(1, 500),
        good(501, 700)
    ));
}

/// A process that is started again and again would fill the topic with what is before the event.
#[test]
fn restarts_repeat_nothing_of_the_transaction_that_holds_the_event() {
    for in_file in [false, true] {
        let mut scene = Scene::new("poison");
        let mut worker = scene.worker();
        if in_file {
            let file = cleanup::folder("offsets").join("offsets");
            worker = worker
                .without("offset.storage.topic")
                .without("offset.storage.partitions")
                .without("offset.storage.replication.factor")
                .set("offset.storage.file.filename", file.to_str().unwrap());
        }
        let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
        walpost.wait_streaming();
        insert_in_the_midst(&mut scene, &bad("aggregatetype", "'not a topic'"));
        walpost.expect_exit(4, &[ID]);
        for _ in 0..2 {
            walpost = walpost.again();
            walpost.expect_exit(4, &[ID]);
        }
        assert_eq!(numbers(&scene).len(), 500);
        if !in_file {
            // As Debezium stores a position inside a transaction.
            let stored = consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()]);
            let newest = stored.last().unwrap().json();
            assert_eq!(newest["messageType"], "INSERT", "{newest}");
        }
        let tolerant = scene.connector().set("errors.tolerance", "all");
        let mut walpost = Walpost::start(&worker, &[&tolerant]).allowing(ID);
        let mut numbers: Vec<i64> = scene
            .tail("order")
            .exactly(700)
            .iter()
            .map(|record| record.json()["n"].as_i64().unwrap())
            .collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=700).collect::<Vec<_>>());
        let position = scene.position();
        scene.wait_confirmed(position);
        walpost.stop();
    }
}

/// The same where only the broker knows: it is asked what it refuses.
#[test]
fn restarts_repeat_nothing_before_an_event_that_the_broker_refuses() {
    let mut scene = Scene::new("poison");
    let topic = scene.topic("order");
    scene.kafka.create_topic(&topic, 3, &[]);
    let mut walpost = scene.start();
    walpost.allow("max.message.bytes");
    lower_limit_unnoticed(&mut scene, "100000");
    insert_in_the_midst(&mut scene, &large(ID, "order", 10_000));
    walpost.expect_exit(4, &[ID, "max.message.bytes"]);
    let before = numbers(&scene).len();
    for _ in 0..2 {
        walpost = walpost.again();
        walpost.expect_exit(4, &[ID, "max.message.bytes"]);
    }
    assert_eq!(numbers(&scene).len(), before);
}

/// An insert of 32 bytes times `size`, which do not compress.
fn large(id: &str, aggregate: &str, size: u32) -> String {
    format!(
        "insert into outbox (id, aggregatetype, aggregateid, payload)
         select '{id}', '{aggregate}', 'planted-key',
                to_jsonb('{PAYLOAD_MARKER}' || string_agg(md5(n::text), ''))
         from generate_series(1, {size}) n"
    )
}

/// Existing rows with five among them that are larger than the topic of their kind takes.
fn fill_with_large(scene: &mut Scene, size: u32) {
    for n in 1..=5 {
        scene.events("order", "k", n * 100 - 99, n * 100);
        let id = format!("bad00000-0000-4000-8000-00000000000{n}");
        scene.sql(&large(&id, "order", size));
    }
}

/// Reads the rows that are there; says how many good ones were published, repetitions included.
fn published_by_snapshot(scene: &mut Scene) -> usize {
    let tolerant = scene.connector().set("errors.tolerance", "all");
    let mut walpost = Walpost::start(&scene.worker(), &[&tolerant]);
    walpost.allow("errors.tolerance=all");
    walpost.allow("max.message.bytes");
    walpost.allow("snapshot did not finish");
    walpost.wait_streaming();
    let dropped = walpost
        .metrics()
        .sum("walpost_dropped_events_total", &[("reason", "poison")]);
    assert!(dropped >= 5.0, "{dropped}");
    walpost.stop();
    let published = numbers(scene);
    let mut different = published.clone();
    different.sort_unstable();
    different.dedup();
    assert_eq!(different, (1..=500).collect::<Vec<_>>());
    published.len()
}

/// Each refusal used to cost a pass over the whole table.
#[test]
fn rows_that_the_broker_would_refuse_do_not_each_repeat_the_snapshot() {
    let mut scene = Scene::new("poison");
    fill_with_large(&mut scene, 40_000);
    assert_eq!(
        published_by_snapshot(&mut scene),
        500,
        "larger than any default"
    );
    let mut scene = Scene::new("poison");
    let limit = [("max.message.bytes", "100000")];
    scene.kafka.create_topic(&scene.topic("order"), 1, &limit);
    fill_with_large(&mut scene, 10_000);
    assert_eq!(published_by_snapshot(&mut scene), 500, "a small limit");
}

/// The broker closes the connection without an answer, each time.
#[test]
fn a_record_larger_than_a_request_may_be_is_poison() {
    let kafka = Kafka::start(&Options {
        properties: &[
            ("socket.request.max.bytes", "1500000"),
            ("message.max.bytes", "10000000"),
        ],
        ..Options::default()
    });
    let mut scene = Scene::on("poison", Postgres::shared(), kafka);
    let connector = scene.connector();
    stops_or_skips(
        &mut scene,
        &connector,
        &large(ID, "order", 60_000),
        &["socket.request.max.bytes"],
    );
}
