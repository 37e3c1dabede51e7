//! `docs/move-kafka.md`, with MirrorMaker 2.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use super::{Procedure, shop};
use crate::manual::samples::sample;
use crate::sink::{VIEW, expect_effects, sink};
use crate::support::cleanup::{self, Service, Signal};
use crate::support::command::run_files;
use crate::support::kafka::{self, Options};
use crate::support::outbox::Outbox;
use crate::support::{Connector, Kafka, Record, Walpost, consumer, scene, services, wait};

const PAGE: &str = "docs/move-kafka.md";

/// For a JVM to start or stop on a loaded machine.
const LONG: Duration = Duration::from_secs(240);

/// Follows the page's file: single brokers, and a faster start.
const TEST_SETTINGS: &str = "
replication.factor = 1
offset-syncs.topic.replication.factor = 1
checkpoints.topic.replication.factor = 1
heartbeats.topic.replication.factor = 1
config.storage.replication.factor = 1
offset.storage.replication.factor = 1
offset.storage.partitions = 1
status.storage.replication.factor = 1
status.storage.partitions = 1
groups = none
new.plugin.discovery = service_load
";

struct MirrorMaker {
    service: Service,
    log: PathBuf,
}

impl MirrorMaker {
    /// Copies all topics of the outboxes.
    fn start(old: &Kafka, new: &Kafka, outboxes: &[&Outbox]) -> Self {
        let folder = cleanup::folder("mirror-maker");
        let (file, log) = (folder.join("mm2.properties"), folder.join("mm2.log"));
        let settings = sample(PAGE, "properties")
            .replace("old-kafka:9092", &old.bootstrap())
            .replace("new-kafka:9092", &new.bootstrap());
        let topics = outboxes.iter().map(|it| format!("{}.*", it.scene.name));
        let topics = Vec::from_iter(topics).join(",");
        let text = format!("{settings}{TEST_SETTINGS}old->new.topics = {topics}\n");
        fs::write(&file, text).unwrap();
        let mut command = kafka::java();
        command
            .arg("-cp")
            .arg(services::mirror_maker().join("libs/*"))
            .arg("org.apache.kafka.connect.mirror.MirrorMaker")
            .arg(file)
            .stdin(Stdio::null())
            .stdout(File::create(&log).unwrap())
            .stderr(File::options().append(true).open(&log).unwrap());
        let service = Service::start(&mut command, "KILL");
        Self { service, log }
    }

    /// Waits until `new` has as many committed records as the outbox's cluster, in each of its topics.
    fn wait_copied(&mut self, outbox: &Outbox, new: &Kafka) {
        let (old, name) = (&outbox.scene.kafka, &outbox.scene.name);
        for topic in old.topics().keys().filter(|it| it.starts_with(name)) {
            let count = records(old, topic).len();
            wait::until(&format!("{topic} is copied"), LONG, || {
                assert!(self.service.ended().is_none(), "MirrorMaker ended");
                new.topics().contains_key(topic) && records(new, topic).len() >= count
            });
        }
    }

    fn stop(mut self) {
        self.service.signal(Signal::TERM);
        self.service.wait("MirrorMaker", LONG);
    }
}

impl Drop for MirrorMaker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let problems = log.lines().filter(|line| {
                ["WARN", "ERROR", "Exception"]
                    .iter()
                    .any(|word| line.contains(word))
            });
            let problems = Vec::from_iter(problems.take(100)).join("\n");
            eprintln!("MirrorMaker logged:\n{problems}");
        }
    }
}

fn records(kafka: &Kafka, topic: &str) -> Vec<Record> {
    consumer::read(&kafka.bootstrap(), &[topic])
}

/// An outbox with exactly-once delivery, and a sink of its events into the same database.
fn shop_with_view() -> (Outbox, Connector) {
    let mut outbox = shop().with_faults();
    outbox.worker = outbox.scene.worker_for(true);
    outbox.scene.sql(&scene::file("inbox.sql"));
    outbox.scene.sql(VIEW);
    let statement = "insert into effect (event_id, version) values (:id, (:payload->>'n')::bigint)";
    let view = sink(&outbox.scene, statement).set("topics", &outbox.topic());
    (outbox, view)
}

fn with_dead_letters(connector: Connector) -> Connector {
    let topic = format!("{}.dead-letters", connector.name);
    connector
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &topic)
}

fn start_view(outbox: &Outbox, view: &Connector) -> Walpost {
    Walpost::start(&outbox.worker, &[view]).allowing_any_warning()
}

/// Leaves an event in the topic that no consumer may see.
fn abort_an_event(outbox: &Outbox) {
    let topic = outbox.topic();
    let producer: BaseProducer = kafka::client_config(&outbox.scene.kafka.bootstrap())
        .set("transactional.id", &topic)
        .create()
        .unwrap();
    producer.init_transactions(wait::SOON).unwrap();
    producer.begin_transaction().unwrap();
    let (key, value) = ("id", Some("aborted"));
    let record = BaseRecord::to(&topic)
        .key("k0")
        .payload(r#"{"n": 99}"#)
        .headers(OwnedHeaders::new().insert(Header { key, value }));
    producer.send(record).map_err(|(error, _)| error).unwrap();
    producer.flush(wait::SOON).unwrap();
    producer.abort_transaction(wait::SOON).unwrap();
}

/// Delivers the events 1 to 9, an aborted one and a dead letter of 2 MB. The sink has applied the
/// events up to 6, except 2 and 5, which are its dead letters.
fn fill(outbox: &mut Outbox, view: &Connector) {
    outbox.deliver(1..=3);
    abort_an_event(outbox);
    outbox.scene.sql(
        "alter table effect add constraint not_2 check (version <> 2);
         insert into outbox (aggregatetype, aggregateid, type, payload)
         values ('order', 'large', 'T', to_jsonb(repeat('x', 2000000)))",
    );
    outbox.deliver(4..=6);
    let mut walpost = start_view(outbox, view);
    expect_effects(&mut outbox.scene, 4);
    let letters = view.get("errors.deadletterqueue.topic.name");
    outbox.scene.follow(&[letters]).at_least(2);
    walpost.stop();
    outbox.deliver(7..=9);
}

fn switch(outbox: &mut Outbox, new: &Arc<Kafka>) {
    outbox.scene.kafka = Arc::clone(new);
    outbox.worker = (outbox.worker.clone()).set("bootstrap.servers", &new.bootstrap());
}

fn view_files(outbox: &Outbox, view: &Connector, folder: &Path) -> String {
    let (worker, view) = (outbox.worker.write(folder), view.write(folder));
    format!("--worker {} {}", worker.display(), view.display())
}

fn move_complete_copy(
    mut outbox: Outbox,
    view: &Connector,
    mut mirror: MirrorMaker,
    new: &Arc<Kafka>,
) {
    let mut page = Procedure::open(PAGE, "Copy the topics");
    let folder = cleanup::folder("view");
    page.replace("view.json", view_files(&outbox, view, &folder));
    page.run(2, &outbox);
    outbox.insert([10]);
    // Step 4 is repeated for less time than a JVM may need.
    mirror.wait_copied(&outbox, new);
    switch(&mut outbox, new);
    view_files(&outbox, view, &folder);
    page.run(4, &outbox);
    mirror.stop();
    let _source = page.start(6, &outbox);
    let _sink = start_view(&outbox, view);
    page.run(7, &outbox);
    outbox.assert_exactly(1..=10);

    let letters = records(new, &format!("{}.dead-letters", outbox.scene.name));
    assert_eq!(letters.len(), 1);
    assert!(letters[0].value_text().len() > 2_000_000);
    let letters = view.get("errors.deadletterqueue.topic.name");
    wait::until("event 2 still blocks event 8", wait::SOON, || {
        consumer::numbers(&records(new, letters)).contains(&8)
    });
    expect_effects(&mut outbox.scene, 7);
    outbox.scene.sql("alter table effect drop constraint not_2");
    run_files(&["dlq", "replay", "--all"], &outbox.worker, &[view]).expect(0);
    expect_effects(&mut outbox.scene, 10);
}

/// Delivers the events 7 to 9 behind a stopped mirror. The offset's copy covers two of them.
fn outrun_the_copy(outbox: &mut Outbox, new: &Kafka) {
    outbox.deliver(7..=8);
    let topic = outbox.scene.offset_topic();
    let newest = records(&outbox.scene.kafka, &topic).pop().unwrap();
    new.copy_records(&topic, &[newest]);
    outbox.deliver(9..=9);
}

fn finish_lagging_copy(page: &mut Procedure, outbox: &Outbox) -> Walpost {
    let walpost = page.start(4, outbox);
    page.run(5, outbox);
    outbox.assert_exactly(1..=9);
    walpost
}

#[test]
fn another_kafka_cluster() {
    let (old, new) = (Kafka::shared(), Kafka::start(&Options::default()));
    let (mut complete, view) = shop_with_view();
    complete.connector = with_dead_letters(complete.connector);
    let view = with_dead_letters(view);
    fill(&mut complete, &view);
    let (mut at_least_once, (mut exactly_once, lagging_view)) =
        (shop().with_faults(), shop_with_view());
    at_least_once.deliver(1..=6);
    exactly_once.deliver(1..=6);

    let mut mirror = MirrorMaker::start(&old, &new, &[&complete, &at_least_once, &exactly_once]);
    mirror.wait_copied(&at_least_once, &new);
    mirror.wait_copied(&exactly_once, &new);
    move_complete_copy(complete, &view, mirror, &new);

    let mut page = Procedure::open(PAGE, "If the copy is incomplete");
    outrun_the_copy(&mut at_least_once, &new);
    switch(&mut at_least_once, &new);
    page.run(2, &at_least_once);
    finish_lagging_copy(&mut page, &at_least_once);

    outrun_the_copy(&mut exactly_once, &new);
    let mut sink = start_view(&exactly_once, &lagging_view);
    expect_effects(&mut exactly_once.scene, 9);
    sink.stop();
    switch(&mut exactly_once, &new);
    let stopped = exactly_once.run(&["recover", "--since", "1h"]).expect(3);
    stopped.says(&["may have been delivered and removed since"]);
    page.run(3, &exactly_once);
    let _source = finish_lagging_copy(&mut page, &exactly_once);
    // One event for each key, behind those that the sink has applied from the old cluster.
    exactly_once.insert(10..=12);
    let _sink = start_view(&exactly_once, &lagging_view);
    expect_effects(&mut exactly_once.scene, 12);
}
