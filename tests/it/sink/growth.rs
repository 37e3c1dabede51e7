//! A topic gains partitions, which moves keys to the new partitions and between the old ones. Quotes move keys too.

use std::sync::mpsc;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::changes::JSON_CONVERTER;
use crate::sink::{EFFECT, UNTYPED_EFFECT, Writer, expect_effects, scene, sink};
use crate::support::command::{run, run_files};
use crate::support::connector::write_files;
use crate::support::gateway::{API_VERSIONS, Action, Gateway};
use crate::support::{Scene, Walpost, wait};

/// Counts the effects that came after a later event of their key.
const OVERTAKEN: &str = "select count(*) from (
        select substr(event_id, 2)::int < lag(substr(event_id, 2)::int) over (partition by key order by place)
        from effect
    ) as effects (is_overtaken) where is_overtaken";

/// Returns a producer that knows the new partitions.
fn grow(scene: &Scene, partitions: usize) -> Writer {
    let topic = scene.topic("loan");
    scene.kafka.grow_topic(&topic, partitions);
    wait::until("the partitions exist", wait::SOON, || {
        scene.kafka.topics()[&topic] == partitions
    });
    Writer::to(scene, "loan")
}

#[test]
fn several_tasks_ask_for_one_which_merges_the_backlog() {
    let mut scene = scene("merge");
    let worker = scene.worker();
    let one = sink(&scene, EFFECT).set("batch.size", "50");
    let several = one.clone().set("tasks.max", "2");
    let writer = Writer::new(&scene, 2);
    writer.events(1, 10);
    let mut walpost = Walpost::start(&worker, &[&one]);
    expect_effects(&mut scene, 10);
    walpost.stop();
    writer.events(11, 1500);
    grow(&scene, 3).events(1501, 1600);
    grow(&scene, 5).events(1601, 1700);

    let advice = ["has gained partitions", "tasks.max=1"];
    run_files(&["check"], &worker, &[&several])
        .expect(2)
        .says(&advice);
    Walpost::start(&worker, &[&several]).expect_exit(2, &advice);
    expect_effects(&mut scene, 10);

    // Skips the minutes in which a producer may still use the old partition count.
    scene.sql(
        "update inbox set digest = convert_to(
             jsonb_set(convert_from(digest, 'UTF8')::jsonb, '{merge,until_ms}', '0')::text, 'UTF8')
         where event_id like '%:growth'",
    );
    let mut walpost = Walpost::start(&worker, &[&one]);
    expect_effects(&mut scene, 1700);
    assert_eq!(scene.number(OVERTAKEN), Some(0));
    walpost.wait_log("the merge of the topic's partitions has ended");
    walpost.stop();

    Writer::to(&scene, "loan").events(1701, 1800);
    let mut walpost = Walpost::start(&worker, &[&several]);
    expect_effects(&mut scene, 1800);
    walpost.stop();

    // The next start also notices a growth since the offsets were reset, or set in a new inbox.
    run_files(&["offsets", "reset"], &worker, &[&several]).expect(0);
    grow(&scene, 6);
    run_files(&["check"], &worker, &[&several])
        .expect(2)
        .says(&["from 5 to 6 partitions"]);
    scene.sql("truncate inbox");
    let files = write_files(&worker, &[&several]);
    let operand = format!("{}=earliest", scene.topic("loan"));
    let mut arguments = vec!["offsets", "set"];
    arguments.extend(files.iter().map(String::as_str));
    arguments.push(&operand);
    run(&arguments).expect(0);
    grow(&scene, 7);
    run_files(&["check"], &worker, &[&several])
        .expect(2)
        .says(&["from 6 to 7 partitions"]);

    // A new sink knows of no growth, and merges the backlog that it finds.
    for (name, connector) in [("one", one), ("several", several)] {
        scene.sql("truncate inbox, effect");
        let added = connector.named(&format!("{}-{name}", scene.name));
        let mut walpost = Walpost::start(&worker, &[&added]);
        expect_effects(&mut scene, 1800);
        assert_eq!(scene.number(OVERTAKEN), Some(0), "{name}");
        walpost.stop();
    }
}

/// Each topic has ten events of one key in its second partition, and then ten in its first.
#[test]
fn a_first_start_merges_many_topics_with_one_client() {
    let mut scene = scene("many");
    let topics: Vec<(String, i32)> = (0..100)
        .map(|number| (scene.topic(&format!("loan{number}")), 2))
        .collect();
    scene.kafka.create_topics(&topics, &[]);
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .set("max.in.flight.requests.per.connection", "1")
        .create()
        .unwrap();
    let began_ms = rdkafka::Timestamp::now().to_millis().unwrap();
    for (number, (topic, _)) in (0..).zip(&topics) {
        for place in 0..20 {
            let id = format!("E{}", number * 20 + place);
            let headers = OwnedHeaders::new().insert(Header {
                key: "id",
                value: Some(&id),
            });
            let record = BaseRecord::to(topic)
                .partition(i32::from(place < 10))
                .timestamp(began_ms + place)
                .key(topic.as_str())
                .payload("{}")
                .headers(headers);
            producer.send(record).unwrap();
        }
    }
    producer.flush(wait::SOON).unwrap();

    let gateway = Gateway::to(&scene.kafka);
    let (connected, connections) = mpsc::channel();
    gateway.set(move |request| {
        if request.api() == API_VERSIONS && request.contains("-view-search") {
            let _ = connected.send(());
        }
        Action::Forward
    });
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    let names: Vec<&str> = topics.iter().map(|(name, _)| name.as_str()).collect();
    let connector = sink(&scene, UNTYPED_EFFECT).set("topics", &names.join(","));
    let mut walpost = Walpost::start(&worker, &[&connector]);
    expect_effects(&mut scene, 2000);
    let connections = connections.try_iter().count();
    println!(
        "{:?}, {:?} of CPU time, {connections} connections for scans",
        walpost.started().elapsed(),
        walpost.cpu_time()
    );
    assert_eq!(scene.number(OVERTAKEN), Some(0));
    assert!(connections < 20, "{connections} connections for scans");
    walpost.stop();
}

#[test]
fn only_the_keys_behind_an_open_transaction_wait_for_it_at_a_first_start() {
    let mut scene = scene("hidden");
    let (writer, topic) = (Writer::new(&scene, 2), scene.topic("loan"));
    let other: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .set("transactional.id", &scene.name)
        .set("transaction.timeout.ms", "300000")
        .create()
        .unwrap();
    other.init_transactions(wait::SOON).unwrap();
    other.begin_transaction().unwrap();
    let aborted = BaseRecord::to(&topic).partition(0).key("L").payload("{}");
    other.send(aborted).unwrap();
    other.flush(wait::SOON).unwrap();
    writer.raw(&[("id", b"E1")], |record| record.partition(0));
    writer.raw(&[("id", b"E2")], |record| record.partition(1).key("free"));
    writer.raw(&[("id", b"E3")], |record| record.partition(1));

    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    expect_effects(&mut scene, 1);
    wait::throughout("the moved key waits", Duration::from_secs(1), || {
        scene.number("select count(*) from effect") == Some(1)
    });
    walpost.stop();
    let mut walpost = walpost.again().allowing_codes(&["kafka_transaction_open"]);
    other.abort_transaction(wait::SOON).unwrap();
    expect_effects(&mut scene, 3);
    assert_eq!(scene.number(OVERTAKEN), Some(0));
    walpost.wait_log("the merge of the topic's partitions has ended");
    walpost.stop();
}

/// The partitioner puts `L4` into partition 1, and `"L4"` into partition 0.
#[test]
fn a_new_key_converter_merges_a_backlog_of_plain_and_quoted_keys() {
    let mut scene = scene("requoted");
    let (writer, worker) = (Writer::new(&scene, 2), scene.worker());
    let plain = sink(&scene, EFFECT).set("batch.size", "50");
    writer.send("E1", "L4", 0, "{}");
    writer.flush();
    let mut walpost = Walpost::start(&worker, &[&plain]);
    expect_effects(&mut scene, 1);
    walpost.stop();
    for number in 2..1000 {
        writer.send(&format!("E{number}"), "L4", 0, "{}");
    }
    writer.send("E1000", "\"L4\"", 0, "{}");
    writer.flush();

    let quoted = plain
        .set("key.converter", JSON_CONVERTER)
        .set("tasks.max", "2")
        .set("consumer.override.heartbeat.interval.ms", "100");
    run_files(&["check"], &worker, &[&quoted]).expect(0);
    let mut walpost = Walpost::start(&worker, &[&quoted]);
    walpost.wait_log("key.converter has changed; merging");
    expect_effects(&mut scene, 1000);
    walpost.stop();
    assert_eq!(
        scene.number("select count(distinct key) from effect"),
        Some(1)
    );
    assert_eq!(scene.number(OVERTAKEN), Some(0));
    // Otherwise every start would begin another merge.
    let stored = "select count(*) from inbox where event_id like '%:keys' and digest <> 'plain'";
    assert_eq!(scene.number(stored), Some(1));
}

/// The lock delays one partition, so that the other task would overtake it.
#[test]
fn running_tasks_wait_for_each_other_when_a_key_moves() {
    let mut scene = scene("moving");
    let statement = "insert into effect (event_id, key) select :id, :key
        where :id <> 'E2' or pg_advisory_xact_lock_shared(1) is not null";
    let connector = sink(&scene, statement)
        .set("tasks.max", "2")
        .set("consumer.override.heartbeat.interval.ms", "100")
        .set("consumer.override.metadata.max.age.ms", "200");
    let writer = Writer::new(&scene, 1);
    writer.raw(&[("id", b"E1")], |record| record.partition(0));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    expect_effects(&mut scene, 1);

    let writer = grow(&scene, 2);
    writer.raw(&[("id", b"E0")], |record| record.partition(1).key("first"));
    expect_effects(&mut scene, 2);
    scene.sql("select pg_advisory_lock(1)");
    writer.raw(&[("id", b"E2")], |record| record.partition(0));
    scene.wait_blocked(1);
    writer.raw(&[("id", b"E4")], |record| record.partition(1).key("free"));
    writer.raw(&[("id", b"E3")], |record| record.partition(1));
    expect_effects(&mut scene, 3);
    wait::throughout("the moved key waits", Duration::from_secs(1), || {
        scene.number("select count(*) from effect") == Some(3)
    });
    scene.sql("select pg_advisory_unlock(1)");
    expect_effects(&mut scene, 5);
    assert_eq!(scene.number(OVERTAKEN), Some(0));
    walpost.stop();
}

#[test]
fn a_partition_that_waits_for_an_orphan_does_not_prevent_its_rejection() {
    let mut scene = scene("orphaned");
    scene.sql(
        "insert into loan (loan_id) values ('ON_LOAN');
         alter table effect add foreign key (status) references loan",
    );
    let connector = sink(&scene, EFFECT)
        .set("errors.tolerance", "all")
        .set("apply.foreign.key.timeout.ms", "100");
    let writer = Writer::new(&scene, 1);
    writer.raw(&[("id", b"E1")], |record| record);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("E2");
    expect_effects(&mut scene, 1);
    walpost.stop();
    writer.raw(&[("id", b"E2")], |record| {
        record.payload(r#"{"status": "UNKNOWN"}"#)
    });
    writer.raw(&[("id", b"E3")], |record| record);
    grow(&scene, 2).raw(&[("id", b"E4")], |record| record.partition(1));
    let mut walpost = walpost.again();
    expect_effects(&mut scene, 3);
    assert_eq!(scene.number(OVERTAKEN), Some(0));
    walpost.stop();
}
