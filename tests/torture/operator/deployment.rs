//! A round's own Postgres, topics and files, and what an operator does to them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fastrand::Rng;
use postgres::Client;
use postgres::error::SqlState;
use serde_json::Value;

use super::plan::{File, Plan};
use super::tables::{BUFFER_BYTES, CHANGE_TABLES, Tables};
use crate::marking;
use crate::support::advice::{Meanwhile, Prediction};
use crate::support::command::Finished;
use crate::support::gateway::Gateway;
use crate::support::postgres::{PASSWORD, Shutdown, USER};
use crate::support::{
    Connector, Kafka, Postgres, Record, Tail, Worker, cleanup, command, random, scene,
};

/// A small server starts quickly.
const SETTINGS: &[(&str, &str)] = &[
    ("shared_buffers", "8MB"),
    ("max_connections", "30"),
    ("max_wal_senders", "8"),
    ("max_replication_slots", "8"),
    ("autovacuum", "off"),
];

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";
const STRING_CONVERTER: &str = "org.apache.kafka.connect.storage.StringConverter";

pub(super) struct Deployment<'a> {
    pub(super) kafka: &'a Kafka,
    /// Between walpost and Kafka, if the round's topic is to grow.
    pub(super) gateway: Option<Gateway>,
    pub(super) plan: &'a Plan,
    pub(super) client: Client,
    postgres: Arc<Postgres>,
    /// A part of every topic's name.
    pub(super) name: String,
    database: String,
    worker_file: String,
    pub(super) connector_file: String,
}

impl<'a> Deployment<'a> {
    pub(super) fn new(kafka: &'a Kafka, plan: &'a Plan) -> Self {
        let name = random::name("shop");
        let tracks_commits = if plan.tracks_commits { "on" } else { "off" };
        let settings = [SETTINGS, &[("track_commit_timestamp", tracks_commits)]].concat();
        let postgres = Postgres::private(&settings);
        postgres.create_database(&name);
        let directory = cleanup::folder("config");
        let gateway = plan.grows_from.map(|_| Gateway::to(kafka));
        let bootstrap = gateway
            .as_ref()
            .map_or_else(|| kafka.bootstrap(), Gateway::bootstrap);
        let worker_file = worker(&bootstrap, &name, plan).write(&directory);
        let mut deployment = Self {
            kafka,
            gateway,
            plan,
            client: postgres.connect(&name),
            postgres,
            database: name.clone(),
            name,
            worker_file: worker_file.display().to_string(),
            connector_file: directory.join("connector.json").display().to_string(),
        };
        deployment.migrate();
        match plan.file {
            File::Init => deployment.init(),
            File::Debezium => deployment.write_debezium_file(),
            File::Bare => deployment.write_bare_file(),
        }
        if plan.updates_events {
            deployment.set("outbox.transaction.buffer.bytes", &BUFFER_BYTES.to_string());
        }
        deployment
    }

    /// Creates the application's tables.
    fn migrate(&mut self) {
        let script = match (self.plan.tables, self.plan.file) {
            (Tables::Outbox, File::Init) => scene::file("outbox.sql"),
            (tables, _) => tables.definition(),
        };
        self.client.batch_execute(&script).unwrap();
        if self.plan.is_marked {
            self.client.batch_execute(marking::SCHEMA).unwrap();
        }
    }

    fn init(&self) {
        let port = self.postgres.port();
        let url = format!(
            "postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/{}",
            self.database
        );
        let mut arguments = vec!["init", "--yes", "--install", "--url", &url];
        arguments.extend(["-w", &self.worker_file, "-o", &self.connector_file]);
        if self.plan.tables == Tables::ChangeEvents {
            arguments.extend([
                "--change-events",
                "--table=public.items",
                "--table=public.notes",
            ]);
        }
        command::run(&arguments).expect(0);
    }

    fn connector_of_database(&self) -> Connector {
        let connector = Connector::new(&self.name, &[("database.hostname", "127.0.0.1")])
            .set("database.port", &self.postgres.port().to_string())
            .set("database.user", USER)
            .set("database.password", PASSWORD)
            .set("database.dbname", &self.database);
        if self.plan.is_marked {
            marking::configure(connector)
        } else {
            connector
        }
    }

    fn write_bare_file(&self) {
        let connector = self
            .connector_of_database()
            .set("table.include.list", "public.outbox");
        std::fs::write(&self.connector_file, connector.json()).unwrap();
    }

    fn write_debezium_file(&self) {
        let class = "io.debezium.connector.postgresql.PostgresConnector";
        let common = self
            .connector_of_database()
            .set("connector.class", class)
            .set("plugin.name", "pgoutput")
            .set("topic.prefix", &self.name)
            .set("publication.autocreate.mode", "filtered");
        let connector = match self.plan.tables {
            Tables::Outbox => common
                .set("table.include.list", "public.outbox")
                .set("transforms", "outbox")
                .router("type", "io.debezium.transforms.outbox.EventRouter")
                .set("key.converter", STRING_CONVERTER)
                .set("value.converter", STRING_CONVERTER),
            Tables::ChangeEvents => common
                .set("table.include.list", "public.items,public.notes")
                .set("change.events", "true")
                .set("key.converter", JSON_CONVERTER)
                .set("key.converter.schemas.enable", "false")
                .set("value.converter", JSON_CONVERTER)
                .set("value.converter.schemas.enable", "false"),
        };
        std::fs::write(&self.connector_file, connector.json()).unwrap();
    }

    pub(super) fn connect(&self) -> Client {
        self.postgres.connect(&self.database)
    }

    /// The arguments that name both files.
    pub(super) fn files(&self) -> [&str; 3] {
        ["-w", &self.worker_file, &self.connector_file]
    }

    pub(super) fn predict(&self, meanwhile: Meanwhile) -> Prediction {
        Prediction::make(&self.files().map(str::to_owned), meanwhile)
    }

    /// The connector's file, with the changes of operations and steps.
    fn connector(&self) -> Value {
        serde_json::from_slice(&std::fs::read(&self.connector_file).unwrap()).unwrap()
    }

    pub(super) fn property(&self, property: &str) -> String {
        let connector = self.connector();
        connector["config"][property].as_str().unwrap().to_owned()
    }

    pub(super) fn set(&self, property: &str, value: &str) {
        let mut connector = self.connector();
        connector["config"][property] = value.into();
        std::fs::write(&self.connector_file, connector.to_string()).unwrap();
    }

    pub(super) fn rename_connector(&self, name: &str) {
        let mut connector = self.connector();
        connector["name"] = name.into();
        std::fs::write(&self.connector_file, connector.to_string()).unwrap();
    }

    pub(super) fn change_host(&self) {
        let host = match self.property("database.hostname").as_str() {
            "localhost" => "127.0.0.1",
            _ => "localhost",
        };
        self.set("database.hostname", host);
    }

    pub(super) fn reset_offsets(&self) -> Finished {
        command::run(&[&["offsets", "reset"][..], &self.files()].concat()).expect(0)
    }

    /// walpost may reject this, for example without a slot.
    pub(super) fn set_offset_to_wal_end(&mut self) -> Finished {
        let lsn = self
            .texts("select pg_current_wal_flush_lsn()::text")
            .remove(0);
        command::run(&[&["offsets", "set"][..], &self.files(), &[lsn.as_str()]].concat())
    }

    /// Deletes the events and the offsets.
    pub(super) fn wipe_kafka(&self) {
        for topic in self.kafka.topics().keys() {
            if topic.contains(&self.name) {
                self.kafka.delete_topic(topic);
            }
        }
    }

    /// The topics to which the connector's file sends events.
    pub(super) fn event_topics(&self) -> Vec<String> {
        match self.plan.tables {
            Tables::Outbox => vec![format!("outbox.event.{}", self.name)],
            Tables::ChangeEvents => {
                let prefix = self.property("topic.prefix");
                CHANGE_TABLES
                    .map(|table| format!("{prefix}.public.{table}"))
                    .to_vec()
            }
        }
    }

    /// Deletes the oldest committed records of each partition, or all, and returns them.
    pub(super) fn expire_records(&self, random: &mut Rng) -> Vec<Record> {
        let existing = self.kafka.topics();
        let topics = self.event_topics();
        let topics: Vec<&str> = topics
            .iter()
            .map(String::as_str)
            .filter(|topic| existing.contains_key(*topic))
            .collect();
        if topics.is_empty() {
            return Vec::new();
        }
        // `init` asks for compaction alone, and Kafka lets no record of such a topic expire.
        if self.plan.tables == Tables::ChangeEvents {
            for topic in &topics {
                self.kafka.set_topic(topic, &[("cleanup.policy", "delete")]);
            }
        }
        // A partition's records are read in their order, so these are the oldest of each.
        let mut records = Tail::new(&self.kafka.bootstrap(), &topics).drain_to_end();
        if random.bool() {
            records.truncate(random.usize(..=records.len()));
        }
        let mut starts = BTreeMap::new();
        for record in &records {
            starts.insert(
                (record.topic.clone(), record.partition),
                record.kafka_offset + 1,
            );
        }
        self.kafka.delete_records_before(&starts);
        records
    }

    /// No other session may be in use.
    pub(super) fn crash(&mut self) {
        self.postgres.restart(Shutdown::Immediate);
        self.client = self.connect();
    }

    fn texts(&mut self, query: &str) -> Vec<String> {
        let rows = self.client.query(query, &[]).unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    /// The ids of the rows that are marked as sent.
    pub(super) fn marked_ids(&mut self) -> Vec<String> {
        if !self.plan.is_marked {
            return Vec::new();
        }
        self.texts("select id::text from outbox where sent_at is not null")
    }

    pub(super) fn slot(&mut self) -> Option<String> {
        self.texts("select slot_name::text from pg_replication_slots where not temporary")
            .pop()
    }

    pub(super) fn is_slot_active(&mut self) -> bool {
        let query = "select slot_name::text from pg_replication_slots where active";
        !self.texts(query).is_empty()
    }

    pub(super) fn drop_slot(&mut self, slot: &str) {
        let query = "select pg_drop_replication_slot($1)";
        self.client.execute(query, &[&slot]).unwrap();
    }

    pub(super) fn create_slot(&mut self, slot: &str) {
        let query = "select pg_create_logical_replication_slot($1, 'pgoutput')";
        self.client.execute(query, &[&slot]).unwrap();
    }

    /// Removes `table` from its publication, and returns the publication's name.
    pub(super) fn unpublish(&mut self, table: &str) -> Option<String> {
        let query = format!(
            "select quote_ident(pubname) from pg_publication_tables where tablename = '{table}'"
        );
        let publication = self.texts(&query).pop()?;
        let statement = format!("alter publication {publication} drop table {table}");
        self.client.batch_execute(&statement).unwrap();
        Some(publication)
    }

    /// A running walpost may have added the table already.
    pub(super) fn publish(&mut self, publication: &str, table: &str) {
        let statement = format!("alter publication {publication} add table {table}");
        if let Err(error) = self.client.batch_execute(&statement) {
            assert_eq!(error.code(), Some(&SqlState::DUPLICATE_OBJECT), "{error:?}");
        }
    }

    /// The privileges and the publication's tables are lost with the schema.
    pub(super) fn recreate_schema(&mut self) {
        let statements = "drop schema public cascade; create schema public";
        self.client.batch_execute(statements).unwrap();
        self.migrate();
    }

    /// No other session may be connected.
    pub(super) fn rename_database(&mut self) {
        let new_name = format!("{}_r", self.database);
        let statement = format!("alter database {} rename to {new_name}", self.database);
        self.client = self.postgres.connect("postgres");
        self.client.batch_execute(&statement).unwrap();
        self.set("database.dbname", &new_name);
        self.database = new_name;
        self.client = self.connect();
    }

    pub(super) fn move_to_new_cluster(&mut self) {
        let roles = self.texts(
            "select format('create role %I login replication password %L', rolname, rolpassword)
             from pg_authid where rolcanlogin and rolname <> current_user",
        );
        let dump = self.dump();
        self.postgres = Postgres::stranger();
        self.postgres.create_database(&self.database);
        self.client = self.connect();
        self.client.batch_execute(&roles.join(";")).unwrap();
        self.restore_dump(&dump);
        self.set("database.port", &self.postgres.port().to_string());
    }

    pub(super) fn dump(&self) -> PathBuf {
        self.postgres.dump(&self.database)
    }

    pub(super) fn restore_dump(&self, dump: &Path) {
        self.postgres.restore_dump(&self.database, dump);
    }

    /// Unlike [`Postgres::disk_snapshot`], this keeps the connections of walpost and of the writers.
    pub(super) fn take_disk_snapshot(&self) -> PathBuf {
        self.postgres.freeze();
        let snapshot = self.postgres.backup();
        self.postgres.thaw();
        snapshot
    }

    pub(super) fn restore_disk(&mut self, snapshot: &Path) {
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
fn worker(bootstrap: &str, name: &str, plan: &Plan) -> Worker {
    let worker = Worker::new(&[
        ("bootstrap.servers", bootstrap),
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
