//! A round's own Postgres, topics and files, and what an operator does to them while walpost is stopped.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use postgres::Client;
use serde_json::Value;

use super::plan::Plan;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::{Kafka, Postgres, Worker, cleanup, command, random, wait};

/// A small server starts quickly.
const SETTINGS: &[(&str, &str)] = &[
    ("shared_buffers", "8MB"),
    ("max_connections", "30"),
    ("max_wal_senders", "8"),
    ("max_replication_slots", "8"),
    ("autovacuum", "off"),
];

pub(super) struct Deployment<'a> {
    pub(super) kafka: &'a Kafka,
    pub(super) client: Client,
    postgres: Arc<Postgres>,
    /// The name of the database, and a part of every topic's name.
    pub(super) name: String,
    worker_file: String,
    connector_file: String,
    /// What `walpost init` has written, with the operator's changes.
    pub(super) connector: Value,
}

impl<'a> Deployment<'a> {
    pub(super) fn init(kafka: &'a Kafka, plan: &Plan) -> Self {
        let name = random::name("shop");
        let postgres = Postgres::private(SETTINGS);
        postgres.create_database(&name);
        let mut client = postgres.connect(&name);
        let directory = cleanup::folder("config");
        let worker_file = worker(kafka, &name, plan).write(&directory);
        let worker_file = worker_file.display().to_string();
        let connector_file = directory.join("connector.json").display().to_string();
        let port = postgres.port();
        let url = format!("postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/{name}");
        let table_options = plan.tables.create(&mut client);
        let mut arguments = vec!["init", "--yes", "--install", "--url", &url];
        arguments.extend(["-w", &worker_file, "-o", &connector_file]);
        arguments.extend(table_options.iter().map(String::as_str));
        command::run(&arguments).expect(0);
        let written = std::fs::read(&connector_file).unwrap();
        Self {
            kafka,
            client,
            postgres,
            name,
            worker_file,
            connector_file,
            connector: serde_json::from_slice(&written).unwrap(),
        }
    }

    pub(super) fn connect(&self) -> Client {
        self.postgres.connect(&self.name)
    }

    /// Saves the connector's file, and returns the arguments that name both files.
    pub(super) fn files(&self) -> [&str; 3] {
        std::fs::write(&self.connector_file, self.connector.to_string()).unwrap();
        ["-w", &self.worker_file, &self.connector_file]
    }

    pub(super) fn reset_offsets(&self) {
        let mut arguments = vec!["offsets", "reset"];
        arguments.extend(self.files());
        command::run(&arguments).expect(0);
    }

    /// Deletes the events and the offsets.
    pub(super) fn wipe_kafka(&self) {
        for topic in self.kafka.topics().keys() {
            if topic.contains(&self.name) {
                self.kafka.delete_topic(topic);
            }
        }
    }

    fn exists(&mut self, rows: &str) -> bool {
        let query = format!("select exists (select from {rows})");
        self.client.query_one(&query, &[]).unwrap().get(0)
    }

    pub(super) fn has_slot(&mut self) -> bool {
        self.exists("pg_replication_slots")
    }

    pub(super) fn is_slot_active(&mut self) -> bool {
        self.exists("pg_replication_slots where active")
    }

    /// The sessions of a killed process keep its slot and its lock for a moment.
    pub(super) fn wait_for_disconnect(&mut self) {
        wait::until("walpost's sessions end", wait::SOON, || {
            !self.exists("pg_stat_activity where usename <> current_user")
        });
    }

    /// Unlike [`Postgres::disk_snapshot`], this keeps the connections of walpost and of the writers.
    pub(super) fn take_disk_snapshot(&self) -> PathBuf {
        self.postgres.freeze();
        let snapshot = self.postgres.backup();
        self.postgres.thaw();
        snapshot
    }

    pub(super) fn restore(&mut self, snapshot: &Path) {
        self.postgres.restore_disk(snapshot);
        std::fs::remove_dir_all(snapshot).unwrap();
        self.client = self.connect();
    }

    pub(super) fn wal_end(&mut self) -> i64 {
        let query = "select (pg_current_wal_flush_lsn() - '0/0')::bigint";
        self.client.query_one(query, &[]).unwrap().get(0)
    }

    pub(super) fn write_wal_past(&self, lsn: i64) {
        self.postgres.write_wal_past(lsn);
    }
}

/// Keeps the rounds apart on one machine and one broker.
fn worker(kafka: &Kafka, name: &str, plan: &Plan) -> Worker {
    let worker = Worker::new(&[
        ("bootstrap.servers", &kafka.bootstrap()),
        ("listeners", "http://127.0.0.1:0"),
        ("offset.storage.topic", &format!("{name}.offsets")),
        ("offset.storage.partitions", "2"),
    ]);
    if !plan.is_exactly_once {
        return worker;
    }
    // A new name does not fence the old one, whose open transaction blocks readers until it times out.
    worker
        .set("exactly.once.source.support", "enabled")
        .set("producer.transaction.timeout.ms", "25000")
}
