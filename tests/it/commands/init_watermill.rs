//! The cut-over from Watermill's relay or forwarder, and the rollback, as Watermill's consumer sees them.
//!
//! The application is `tests/services/watermill.go`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;

use crate::commands::init::{PASSWORD, file, fresh, init, start, url};
use crate::manual::read;
use crate::support::cleanup::{self, Service, Signal};
use crate::support::command::run_with;
use crate::support::plain::plain;
use crate::support::{consumer, postgres as server, random, services, wait};

/// The least number of messages in each phase.
const PHASE: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Forwarder,
    Walpost,
}

impl Sender {
    /// Watermill presents walpost's `id` header as metadata.
    fn of(message: &Value) -> Self {
        match message["metadata"].get("id") {
            Some(_) => Self::Walpost,
            None => Self::Forwarder,
        }
    }
}

/// The application's writer, relay or consumer.
struct Watermill {
    service: Service,
    output: PathBuf,
}

impl Watermill {
    fn start(arguments: &[&str]) -> Self {
        let output = cleanup::run_folder().join(random::name("watermill"));
        let mut command = plain(services::watermill());
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(File::create(&output).unwrap());
        let service = Service::start(&mut command, "KILL");
        Self { service, output }
    }

    /// The messages that it has written or received.
    fn messages(&self) -> Vec<Value> {
        let output = fs::read(&self.output).unwrap();
        let lines = output.split_inclusive(|byte| *byte == b'\n');
        lines
            .filter(|line| line.ends_with(b"\n"))
            .map(|line| serde_json::from_slice(line).unwrap())
            .collect()
    }

    fn wait_for(&mut self, count: usize) {
        wait::until("Watermill prints messages", wait::SOON, || {
            assert_eq!(self.service.ended(), None);
            self.messages().len() >= count
        });
    }

    fn wait_for_more(&mut self) {
        self.wait_for(self.messages().len() + PHASE);
    }

    fn wait_for_message(&self, written: &Value, sender: Sender) {
        let is_wanted = |it: &Value| it["uuid"] == written["uuid"] && Sender::of(it) == sender;
        wait::until("Watermill receives the message", wait::SOON, || {
            self.messages().iter().any(is_wanted)
        });
    }

    fn stop(&mut self) {
        self.service.signal(Signal::TERM);
        assert!(self.service.wait("Watermill", wait::SOON).success());
    }
}

#[test]
fn its_consumer_receives_each_message_once_across_a_cut_over_and_a_rollback() {
    let mut scene = fresh();
    scene.postgres.use_default_scram_iterations();
    let (topic, kafka) = (scene.name.clone(), scene.kafka.bootstrap());
    let login = format!("{}:{}", server::USER, server::PASSWORD);
    let database = url(&scene, &login) + "?sslmode=disable";
    let table = format!("public.watermill_{topic}");
    let (path, offsets) = (file(&scene), scene.offset_topic());
    let run = |command: &[&str]| {
        let variables = [PASSWORD, ("CONNECT_OFFSET_STORAGE_TOPIC", &offsets)];
        run_with(&[command, &[path.to_str().unwrap()]].concat(), &variables).expect(0)
    };
    let mut client = scene.connect();
    let mut wait_marked = |least: usize| {
        let count = format!("select count(*) from {table} where acked");
        wait::value("rows are marked", wait::SOON, || {
            let marked: i64 = client.query_one(&count, &[]).unwrap().get(0);
            usize::try_from(marked).ok().filter(|it| *it >= least)
        })
    };

    scene.kafka.create_topic(&topic, 3, &[]);
    let mut writer = Watermill::start(&["write", &topic, &database]);
    writer.wait_for(1);
    let mut relay = Watermill::start(&["relay", &topic, &database, &kafka]);
    let mut receiver = Watermill::start(&["consume", &topic, &kafka]);
    wait_marked(PHASE);

    // Cut over. The snapshot and the stream both get rows.
    let options = format!(
        "--install --table {table} --topic {topic} --no-key --headers-column metadata \
         --header uuid:_watermill_message_uuid"
    );
    init(&scene, &options.split(' ').collect::<Vec<_>>())
        .expect(0)
        .says(&["identical for"]);
    run(&["check"]);
    relay.stop();
    let cut_over = wait_marked(PHASE);
    writer.wait_for_more();
    let mut walpost = start(&scene);
    wait_marked(writer.messages().len() + PHASE);
    run(&["verify"]).says(&["missing        0"]);

    // Roll back, with a backlog for the relay.
    walpost.stop();
    writer.wait_for_more();
    run(&["recover", "--dry-run"]).says(&["published      0"]);
    let rollback = wait_marked(cut_over + PHASE);
    let mut relay = Watermill::start(&["relay", &topic, &database, &kafka]);
    let drop_slot = "select pg_drop_replication_slot(slot_name) from pg_replication_slots";
    scene.sql(drop_slot);
    run(&["offsets", "reset"]).says(&["is now none"]);
    writer.wait_for_more();
    writer.stop();
    let written = writer.messages();
    wait_marked(written.len());
    relay.stop();

    // Every producer has exited, so no duplicate can follow.
    assert_eq!(consumer::read(&kafka, &[&topic]).len(), written.len());
    receiver.wait_for(written.len());
    let mut expected = written;
    // Exactly the rows that walpost marked have its `id` header, which Watermill presents as metadata.
    for (offset, message) in (1_usize..).zip(&mut expected).take(rollback).skip(cut_over) {
        message["metadata"]["id"] = offset.to_string().into();
    }
    let mut received = receiver.messages();
    for messages in [&mut expected, &mut received] {
        messages.sort_by_cached_key(|message| message["uuid"].to_string());
    }
    assert_eq!(received.len(), expected.len());
    for (received, expected) in received.iter().zip(&expected) {
        assert_eq!(received, expected);
    }
}

/// The options of the guide's command for the forwarder.
fn forwarder_options(guide: &str) -> Vec<&str> {
    let start = guide.find("--table watermill_forwarder_topic").unwrap();
    let (command, _) = guide[start..].split_once("```").unwrap();
    let words = command.split_whitespace().filter(|word| *word != "\\");
    words.map(|word| word.trim_matches('\'')).collect()
}

fn complete_file(path: &Path) {
    let mut connector: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    connector["config"]["snapshot.mode"] = "no_data".into();
    // Watermill writes null for the payload of an empty message.
    connector["config"]["transforms.outbox.route.tombstone.on.empty.payload"] = "true".into();
    fs::write(path, connector.to_string()).unwrap();
}

#[test]
fn its_consumer_receives_every_message_unchanged_across_a_cut_over_from_the_forwarder() {
    let scene = fresh();
    scene.postgres.use_default_scram_iterations();
    let (topic, kafka) = (scene.name.clone(), scene.kafka.bootstrap());
    let login = format!("{}:{}", server::USER, server::PASSWORD);
    let database = url(&scene, &login) + "?sslmode=disable";
    scene.kafka.create_topic(&topic, 1, &[]);
    let mut writer = Watermill::start(&["wrap", &topic, &database]);
    writer.wait_for(1);
    let mut forwarder = Watermill::start(&["forward", &topic, &database, &kafka]);
    let mut receiver = Watermill::start(&["consume", &topic, &kafka]);
    receiver.wait_for(PHASE);

    // `init` compares the latest rows, so a forwarder that lags far behind would prove nothing.
    writer.service.signal(Signal::STOP);
    receiver.wait_for(writer.messages().len());
    let guide = read("docs/outbox-reference.md");
    let options = forwarder_options(&guide);
    let bare = [
        &options[..2],
        &["--no-marker", "--no-key", "--topic", &topic],
    ]
    .concat();
    init(&scene, &bare)
        .expect(2)
        .says(&["sends only a part", "--computed"]);
    init(&scene, &[&options[..], &["--install"]].concat())
        .expect(0)
        .says(&["would be poison", "route.tombstone.on.empty.payload=true"])
        .says(&["Keep the polling relay running"]);
    complete_file(&file(&scene));
    writer.service.signal(Signal::CONT);

    let mut walpost = start(&scene);
    writer.wait_for_more();
    receiver.wait_for_message(writer.messages().last().unwrap(), Sender::Forwarder);
    forwarder.stop();
    writer.wait_for_more();
    writer.stop();
    let written = writer.messages();
    receiver.wait_for_message(written.last().unwrap(), Sender::Walpost);
    walpost.stop();

    let (forwarded, mut streamed): (Vec<_>, Vec<_>) = receiver
        .messages()
        .into_iter()
        .partition(|message| Sender::of(message) == Sender::Forwarder);
    for message in &mut streamed {
        message["metadata"].as_object_mut().unwrap().remove("id");
    }
    // The forwarder has sent the first messages and walpost the last ones, with an overlap.
    assert_eq!(forwarded, written[..forwarded.len()]);
    assert_eq!(streamed, written[written.len() - streamed.len()..]);
    assert!(forwarded.len() + streamed.len() > written.len());
    assert!(forwarded.len() < written.len() && streamed.len() < written.len());
}
