//! A sink of loans with a dead-letter queue, and with a database and topics of its own.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};

use crate::harness::backlog::Stage;
use crate::harness::contender;
use crate::sink::UPSERT;
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::scene::file;
use crate::support::{Connector, Scene, Walpost, kafka, wait};

pub(super) const HEALTHY: &str = "ON_LOAN";
/// The read model rejects this status while it has the constraint `known`.
pub(super) const POISON: &str = "LOST";

pub(super) const APPLIED: &str = "select count(*) from loan";
pub(super) const BLOCKS: &str = "select count(*) from inbox
    where consumer >= '__walpost.blocks:' and consumer < '__walpost.blocks;'";

/// A row fails if the sink takes longer for one of its steps.
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct LoanSink {
    pub(super) scene: Scene,
    pub(super) connector: Connector,
    producer: ThreadedProducer<DefaultProducerContext>,
}

impl LoanSink {
    pub(super) fn new(stage: &Stage, partitions: i32, properties: &[(&str, &str)]) -> Self {
        let mut scene = Scene::bare(
            "incident",
            Arc::clone(&stage.scene.postgres),
            Arc::clone(&stage.scene.kafka),
        );
        scene.sql(&file("inbox.sql"));
        scene.sql(&format!(
            "create table loan (loan_id text primary key, version bigint,
                 status text constraint known check (status <> '{POISON}'),
                 applied_at timestamptz default clock_timestamp())"
        ));
        let topic = scene.topic("loan");
        scene.kafka.create_topic(&topic, partitions, &[]);
        let port = scene.postgres.port();
        let url = format!("jdbc:postgresql://127.0.0.1:{port}/{}", scene.name);
        let mut connector = Connector::new(&scene.name, properties)
            .set("topics", &topic)
            .set("connection.url", &url)
            .set("connection.username", USER)
            .set("connection.password", PASSWORD)
            .set("apply.statement", UPSERT)
            .set("errors.tolerance", "all")
            .set("errors.deadletterqueue.topic.name", &scene.topic("dlq"));
        for (property, value) in &stage.properties {
            connector = connector.set(property, value);
        }
        let producer = kafka::client_config(&scene.kafka.bootstrap())
            .set("queue.buffering.max.messages", "0")
            .set("partitioner", "murmur2_random")
            .set("enable.idempotence", "true")
            // A new partition may reject the first request and accept the second.
            .set("max.in.flight.requests.per.connection", "1")
            .create()
            .unwrap();
        Self {
            scene,
            connector,
            producer,
        }
    }

    /// Sends the only event of loan `number`.
    pub(super) fn send(&self, number: i64, version: i64, value: &str) {
        let id = event_id(number);
        let version = version.to_string();
        let headers = [
            ("id", id.as_str()),
            ("eventType", "LoanChanged"),
            ("version", version.as_str()),
        ];
        self.produce("loan", number, value, &headers);
    }

    /// Sends a record with the key of loan `number` to the scene's topic `stem`.
    pub(super) fn produce(&self, stem: &str, number: i64, value: &str, headers: &[(&str, &str)]) {
        let mut owned = OwnedHeaders::new();
        for &(key, text) in headers {
            owned = owned.insert(Header {
                key,
                value: Some(text),
            });
        }
        let topic = self.scene.topic(stem);
        let key = format!("L{number}");
        let record = BaseRecord::to(&topic)
            .key(&key)
            .payload(value)
            .headers(owned);
        self.producer.send(record).unwrap();
    }

    /// Starts the sink once Kafka has all records. Poison events cause warnings, so the rows check their
    /// results instead.
    pub(super) fn start(&self) -> Walpost {
        self.producer.flush(wait::SOON).unwrap();
        Walpost::start(&self.scene.worker(), &[&self.connector]).allowing_any_warning()
    }

    /// Runs `walpost dlq`. Returns its output, time and peak memory.
    pub(super) fn dlq(&self, arguments: &[&str]) -> (String, Duration, u64) {
        let files = write_files(&self.scene.worker(), &[&self.connector]);
        contender::command(plain(binary()).arg("dlq").args(arguments).args(files))
    }

    /// Waits until `query` counts `expected`.
    pub(super) fn wait_count(&mut self, walpost: &mut Walpost, query: &str, expected: i64) {
        wait::until(&format!("{query} is {expected}"), PATIENCE, || {
            assert!(walpost.is_running(), "the sink has ended");
            self.scene.number(query) == Some(expected)
        });
    }

    /// The seconds from the first applied event to the last. The database's clock leaves out the start of
    /// the process and the interval of the polls, which would dominate a small run.
    pub(super) fn applying_seconds(&mut self) -> f64 {
        let query =
            "select extract(epoch from max(applied_at) - min(applied_at))::float8 from loan";
        self.scene.client().query_one(query, &[]).unwrap().get(0)
    }
}

pub(super) fn event_id(number: i64) -> String {
    format!("0192f0c1-5a3b-7e10-9d2f-{number:012}")
}

/// A value of about `bytes` bytes.
pub(super) fn payload(status: &str, bytes: usize) -> String {
    let note = "x".repeat(bytes - 32);
    format!(r#"{{"status": "{status}", "note": "{note}"}}"#)
}
