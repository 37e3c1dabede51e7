//! `producer.override.partitioner`, and what `check` finds in the topics of another producer.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::dry_run::shadow::{counts, expect_remedy, shadow};
use crate::support::command::run_files;
use crate::support::outbox::{self, Outbox};
use crate::support::plain::plain;
use crate::support::{
    Connector, Scene, Transport, Walpost, Worker, cleanup, consumer, kafka, services, wait,
};

const PROPERTY: &str = "producer.override.partitioner";
const MURMUR2: &str = "murmur2_random";
const CRC32: &str = "consistent_random";
const FNV1A: &str = "fnv1a_random";

/// No power of two, so that the sign of a hash matters.
const PARTITIONS: i32 = 7;

/// Keys of every length modulo 4, with bytes above 127, and one whose FNV-1a is `i32::MIN`.
fn keys() -> Vec<String> {
    let numbered = (0..60).map(|n| format!("{}{n}", "é".repeat(n % 5)));
    numbered.chain(["min30211111M".to_owned()]).collect()
}

/// librdkafka's default partitioner does not hash the empty key.
fn hashed_keys(partitioner: &str) -> Vec<String> {
    let empty = (partitioner != CRC32).then(String::new);
    keys().into_iter().chain(empty).collect()
}

/// Writes one record per key with librdkafka.
fn write(scene: &Scene, topic: &str, partitioner: &str, keys: &[String]) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .set("partitioner", partitioner)
        .create()
        .unwrap();
    for key in keys {
        let record = BaseRecord::to(topic).key(key).payload("");
        producer.send(record).map_err(|(error, _)| error).unwrap();
    }
    producer.flush(wait::SOON).unwrap();
}

fn create(scene: &Scene, name: &str, partitions: i32) -> String {
    let topic = scene.topic(name);
    scene.kafka.create_topic(&topic, partitions, &[]);
    topic
}

fn insert(scene: &mut Scene, route: &str, keys: &[String]) {
    let sql = "insert into outbox (aggregatetype, aggregateid, payload)
               select $1, unnest($2::text[]), '{}'";
    scene.client().execute(sql, &[&route, &keys]).unwrap();
}

fn placement(scene: &Scene, topic: &str) -> BTreeMap<String, BTreeSet<i32>> {
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    for record in consumer::read(&scene.kafka.bootstrap(), &[topic]) {
        let partitions = found.entry(record.key_text().to_owned()).or_default();
        partitions.insert(record.partition);
    }
    found
}

/// The lines of a successful `check` about `subject`.
fn findings(worker: &Worker, connector: &Connector, subject: &str) -> Vec<String> {
    let report = run_files(&["check"], worker, &[connector]).expect(0);
    let findings = report.findings();
    let lines = findings.lines().filter(|line| line.contains(subject));
    lines.map(str::to_owned).collect()
}

#[test]
fn keys_go_where_librdkafka_puts_them_and_offsets_where_java_does() {
    for (partitioner, transport) in [
        (MURMUR2, Transport::Librdkafka),
        (CRC32, Transport::Librdkafka),
        (FNV1A, Transport::Batching),
    ] {
        let mut scene = Scene::new("partitioners");
        let [ours, theirs, offsets] =
            ["order", "theirs", "offsets"].map(|name| create(&scene, name, PARTITIONS));
        let keys = hashed_keys(partitioner);
        write(&scene, &theirs, partitioner, &keys);
        // The offset record of a transaction passes through the producer of events.
        let worker = (scene.worker_for(true))
            .transport(transport)
            .set("offset.storage.partitions", "7")
            .set("producer.partitioner", partitioner);
        insert(&mut scene, "order", &keys);
        let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
        walpost.wait_streaming();
        insert(&mut scene, "order", &keys);
        scene.tail("order").at_least(2 * keys.len());
        walpost.stop();
        assert_eq!(placement(&scene, &ours), placement(&scene, &theirs));
        let stored = placement(&scene, &scene.offset_topic());
        assert!(!stored.is_empty());
        write(
            &scene,
            &offsets,
            MURMUR2,
            &Vec::from_iter(stored.keys().cloned()),
        );
        assert_eq!(stored, placement(&scene, &offsets), "{partitioner}");
    }
}

#[test]
fn shadow_and_replay_follow_the_partitioner() {
    let mut scene = Scene::new("partitioners");
    let [ours, theirs] = ["order", "theirs"].map(|name| create(&scene, name, PARTITIONS));
    write(&scene, &theirs, CRC32, &keys());
    let connector = (scene.connector().set(PROPERTY, CRC32))
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &scene.topic("dead"));
    let mut live = Walpost::start(&scene.worker(), &[&connector]).allowing("dead-letter topic");
    live.wait_streaming();
    let same = shadow(&scene, &connector, "--events 61 --grace 2m");
    let other = shadow(&scene, &scene.connector(), "--events 1 --grace 2m");
    insert(&mut scene, "order", &keys());
    assert_eq!(counts(&same.report(0)), [61, 0, 0, 0]);
    expect_remedy(other, 1, PROPERTY);

    insert(&mut scene, "no topic", &keys());
    scene.tail("dead").at_least(61);
    live.stop();
    let fixed = connector.router("route.topic.replacement", &ours);
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&fixed]).expect(0);
    assert_eq!(scene.records("order").len(), 122);
    assert_eq!(placement(&scene, &ours), placement(&scene, &theirs));
}

#[test]
fn verify_looks_for_proof_in_the_partition_of_the_key_and_repairs_there() {
    let mut outbox = Outbox::new("partitioners")
        .with_faults()
        .set(PROPERTY, FNV1A);
    let topic = create(&outbox.scene, "order", PARTITIONS);
    outbox.deliver(1..=1);
    let own = outbox.scene.records("order")[0].partition;
    outbox.lose(4..=4);
    let _running = outbox.start();
    // All other partitions have lost records, and so prove nothing.
    write(&outbox.scene, &topic, FNV1A, &keys());
    for partition in (0..PARTITIONS).filter(|partition| *partition != own) {
        outbox.scene.kafka.delete_records(&topic, partition, -1);
    }
    let java = outbox.connector.clone().without(PROPERTY);
    run_files(&["verify", "--all"], &outbox.worker, &[&java]).expect(0);
    let verified = outbox.json(&["verify", "--all"], 3);
    assert_eq!(outbox::counts(&verified), "published 1, missing 1");
    outbox.run(&["verify", "--all", "--repair"]);
    let records = outbox.scene.records("order").into_iter();
    let partitions = records.filter(|record| record.key_text() == "k1");
    assert_eq!(
        Vec::from_iter(partitions.map(|one| one.partition)),
        [own; 2]
    );
}

#[test]
fn check_names_the_partitioner_only_with_evidence() {
    let mut scene = Scene::new("partitioners");
    let keys = keys();
    for (name, partitions, partitioner, count) in [
        ("java", PARTITIONS, MURMUR2, 61),
        ("crc", PARTITIONS, CRC32, 61),
        ("fnv", 12, FNV1A, 61),
        ("grown", 4, CRC32, 30),
        ("mixed", PARTITIONS, CRC32, 61),
        ("few", PARTITIONS, MURMUR2, 2),
        ("few-crc", PARTITIONS, CRC32, 2),
        ("single", 1, CRC32, 61),
        ("empty", PARTITIONS, CRC32, 0),
        ("unrelated", PARTITIONS, CRC32, 61),
    ] {
        let topic = create(&scene, name, partitions);
        write(&scene, &topic, partitioner, &keys[..count]);
        if name != "unrelated" {
            insert(&mut scene, &topic, &keys[..1]);
        }
    }
    write(&scene, &scene.topic("mixed"), FNV1A, &keys);
    scene.kafka.grow_topic(&scene.topic("grown"), 7);
    wait::until("the topic has grown", wait::SOON, || {
        scene.kafka.topics()[&scene.topic("grown")] == 7
    });
    write(&scene, &scene.topic("grown"), CRC32, &keys);

    let whole_name = (scene.connector()).router("route.topic.replacement", "${routedByValue}");
    let lines = findings(&scene.worker(), &whole_name, " partitioner: ");
    let expected = [
        ("java", false, "by murmur2_random, as configured"),
        ("crc", true, "partitioner=consistent_random"),
        ("fnv", true, "partitioner=fnv1a_random"),
        (
            "grown",
            true,
            "by consistent_random, some before partitions were added",
        ),
        ("mixed", true, "no supported partitioner fits"),
        (
            "few",
            false,
            "too few keys to identify the partitioner; murmur2_random fits",
        ),
        (
            "few-crc",
            true,
            "too few keys to identify the partitioner; murmur2_random puts",
        ),
    ];
    for (name, warns, text) in expected {
        let topic = format!("{}: ", scene.topic(name));
        let is_it = |line: &String| {
            line.contains(&topic) && line.contains(text) && line.contains("WARN") == warns
        };
        assert!(lines.iter().any(is_it), "{name}: {lines:#?}");
    }
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    assert!(!lines.concat().contains(['é']), "{lines:#?}");

    // Later transforms rename the topic.
    let renamed = (whole_name.clone().set(PROPERTY, FNV1A))
        .set("transforms", "outbox,rename")
        .set(
            "transforms.rename.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.rename.regex", "(.*)[.].*")
        .set("transforms.rename.replacement", "$1.fnv");
    let lines = findings(&scene.worker(), &renamed, " partitioner: ");
    assert!(
        matches!(&lines[..], [one] if one.ends_with("fnv1a_random, as configured")),
        "{lines:#?}"
    );

    scene.sql("truncate outbox; alter table outbox add p int");
    let lines = findings(&scene.worker(), &scene.connector(), ".unrelated");
    assert!(
        lines[0].contains("may not be the connector's"),
        "{lines:#?}"
    );
    let by_column = (scene.connector()).router("table.fields.additional.placement", "p:partition");
    assert_eq!(
        findings(&scene.worker(), &by_column, " partitioner: "),
        [""; 0]
    );
    run_files(
        &["check"],
        &scene.worker(),
        &[&whole_name.set(PROPERTY, "random")],
    )
    .expect(2)
    .says(&[PROPERTY, FNV1A]);
}

#[test]
fn check_mentions_many_partitions_per_broker_with_librdkafka() {
    let scene = Scene::new("partitioners");
    let advice = |connector: &Connector, exactly_once| {
        let worker = scene.worker_for(exactly_once).without("producer.transport");
        findings(&worker, connector, "one broker leads").concat()
    };
    let [librdkafka, batching] = Transport::ALL.map(|it| scene.connector().transport(it));
    create(&scene, "order", 16);
    assert_eq!(advice(&librdkafka, true), "");
    create(&scene, "invoice", 1);
    for line in [advice(&librdkafka, true), advice(&scene.connector(), false)] {
        assert!(line.contains("17 partitions"), "{line}");
        assert!(line.contains("producer.override.transport=auto"), "{line}");
    }
    assert_eq!(advice(&scene.connector(), true), "");
    assert_eq!(advice(&batching, true), "");
    let unsupported = scene
        .connector()
        .set("producer.override.compression.type", "lz4")
        .set("producer.override.compression.lz4.level", "3");
    assert!(advice(&unsupported, true).contains("inbox"));
    assert_eq!(advice(&unsupported, false), "");

    let topics = Vec::from_iter((0..21).map(|n| (scene.topic(&n.to_string()), 2)));
    scene.kafka.create_topics(&topics, &[]);
    let omitted = findings(&scene.worker(), &scene.connector(), "of 2 further topics");
    assert_eq!(omitted.len(), 1);
}

#[track_caller]
fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn keys_go_where_clients_in_java_and_go_put_them() {
    const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/http/clients");
    let drivers = services::drivers("partitioners");
    let program = cleanup::folder("keys").join("keys");
    succeed(
        plain("go")
            .args(["build", "-o"])
            .arg(&program)
            .arg(format!("{SOURCES}/keys.go"))
            .current_dir(&drivers)
            .env("GOCACHE", drivers.join("cache"))
            .env("GOMODCACHE", drivers.join("modules")),
    );
    for (partitioner, clients) in [
        (MURMUR2, &["java", "Murmur2Balancer"][..]),
        (CRC32, &["CRC32Balancer"]),
        (FNV1A, &["sarama", "Hash", "ReferenceHash"]),
    ] {
        let mut scene = Scene::new("partitioners");
        let (ours, keys) = (
            create(&scene, "order", PARTITIONS),
            hashed_keys(partitioner),
        );
        insert(&mut scene, "order", &keys);
        let connector = scene.connector().set(PROPERTY, partitioner);
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        scene.tail("order").at_least(keys.len());
        walpost.stop();
        for client in clients {
            let theirs = create(&scene, client, PARTITIONS);
            let (mut command, first) = match *client {
                "java" => (kafka::java(), format!("{SOURCES}/Keys.java")),
                _ => (plain(&program), (*client).to_owned()),
            };
            let hex =
                |key: &String| String::from_iter(key.bytes().map(|byte| format!("{byte:02x}")));
            command.args([&first, &scene.kafka.bootstrap(), &theirs]);
            succeed(command.args(keys.iter().map(hex)));
            // It clears the sign bit of FNV-1a, which no partitioner of librdkafka does.
            let is_supported = *client != "ReferenceHash";
            let is_same = placement(&scene, &ours) == placement(&scene, &theirs);
            assert_eq!(is_same, is_supported, "{client}");
            let its_topic = connector.clone().router("route.topic.replacement", &theirs);
            let lines = findings(&scene.worker(), &its_topic, " partitioner: ");
            assert_eq!(
                lines[0].ends_with("as configured"),
                is_supported,
                "{lines:?}"
            );
        }
    }
}
