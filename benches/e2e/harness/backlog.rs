//! The stage of a run: one server of each kind, one database, and a backlog with its slots.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use postgres::Client;

use crate::harness::options::Options;
use crate::harness::report;
use crate::harness::workload::{self, PLAIN, Workload};
use crate::support::connector::write_files;
use crate::support::kafka::{self, Kafka};
use crate::support::plain::plain;
use crate::support::postgres::{PASSWORD, Postgres, USER};
use crate::support::process::Walpost;
use crate::support::tls::Authority;
use crate::support::{Connector, DelayRelay, Scene, Worker, command, random, wait};

/// The publication of every backlog.
pub(crate) const PUBLICATION: &str = "bench";

/// The partitions of a topic, unless their number is what is compared.
pub(crate) const PARTITIONS: i32 = 3;

/// The server's settings: as the tests', with room for a backlog and without what would disturb.
const SETTINGS: &[(&str, &str)] = &[
    ("shared_buffers", "256MB"),
    ("max_wal_size", "16GB"),
    ("checkpoint_timeout", "1h"),
    ("autovacuum", "off"),
    ("log_min_messages", "error"),
];

/// What walpost promises to readers of committed records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) enum Delivery {
    #[default]
    AtLeastOnce,
    ExactlyOnce,
}

/// How a contender runs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Setup {
    pub(crate) delivery: Delivery,
    /// To Kafka and to Postgres; 0 bypasses the relays.
    pub(crate) round_trip_ms: u64,
    /// TLS and SCRAM to Kafka.
    pub(crate) secure: bool,
    /// `BENCH_BASELINE` in place of this build.
    pub(crate) baseline: bool,
    /// A transport in place of the default one.
    pub(crate) transport: Option<&'static str>,
}

impl From<Delivery> for Setup {
    fn from(delivery: Delivery) -> Self {
        Self {
            delivery,
            ..Self::default()
        }
    }
}

/// Servers and database.
pub(crate) struct Stage {
    pub(crate) scene: Scene,
    pub(crate) brokers: usize,
    pub(crate) properties: Vec<(String, String)>,
    to_postgres: DelayRelay,
    authority: Authority,
    baseline: Option<PathBuf>,
}

/// Rows written and not yet read.
pub(crate) struct Backlog<'a> {
    pub(crate) stage: &'a Stage,
    pub(crate) workload: &'a Workload,
    /// The number of events.
    pub(crate) rows: u64,
    /// So many of the last events update the first rows.
    pub(crate) updates: u64,
    /// Of each topic that it is moved to.
    pub(crate) partitions: i32,
    slots: Vec<String>,
    /// The end of the WAL once all was written.
    end: i64,
}

impl Stage {
    /// Starts the servers.
    pub(crate) fn open(options: &Options, nodes: usize) -> Self {
        // Over the tests' own, which are enough for some dozens of connectors.
        let seats = (100 + 4 * options.fleet).max(300).to_string();
        let seats = [
            "max_connections",
            "max_wal_senders",
            "max_replication_slots",
        ]
        .map(|setting| (setting, seats.as_str()));
        let postgres = Postgres::private(&[SETTINGS, &seats].concat());
        let authority = Authority::new();
        let kafka = Kafka::start(&kafka::Options {
            nodes,
            round_trip: Some(Duration::ZERO),
            secure: Some(kafka::Secure {
                protocol: "SASL_SSL",
                authority: &authority,
                client_certificates: false,
            }),
            ..kafka::Options::default()
        });
        report::servers(postgres.major(), kafka::VERSION, nodes);
        Self {
            to_postgres: DelayRelay::to(postgres.port(), Duration::ZERO),
            scene: Scene::bare("bench", postgres, kafka),
            brokers: nodes,
            properties: options.properties.clone(),
            authority,
            baseline: options.baseline.clone(),
        }
    }

    /// Applies the latency of `setup`, and returns the plain listener that has it.
    pub(crate) fn bootstrap(&self, setup: Setup) -> String {
        let round_trip = Duration::from_millis(setup.round_trip_ms);
        self.to_postgres.set_round_trip(round_trip);
        self.scene.kafka.set_round_trip(round_trip);
        match setup.round_trip_ms {
            0 => self.scene.kafka.bootstrap(),
            _ => self.scene.kafka.delayed_bootstrap(),
        }
    }

    /// Applies the latency of `setup`, and returns the port of the relay to Postgres.
    pub(crate) fn delayed_postgres_port(&self, setup: Setup) -> u16 {
        self.bootstrap(setup);
        self.to_postgres.port()
    }

    pub(crate) fn connect(&self) -> Client {
        self.scene.connect()
    }

    /// A connection with the round trip that [`Stage::bootstrap`] has applied.
    pub(crate) fn connect_with_delay(&self) -> Client {
        let mut config = Client::configure();
        config.host("127.0.0.1").port(self.to_postgres.port());
        config
            .user(USER)
            .password(PASSWORD)
            .dbname(&self.scene.name);
        config.connect(postgres::NoTls).unwrap()
    }

    /// Creates table and publication.
    pub(crate) fn prepare(&self, workload: &Workload) {
        let publication = format!(
            "drop publication if exists {PUBLICATION}; create publication {PUBLICATION} for table outbox"
        );
        let mut client = self.connect();
        client.batch_execute(&workload.create()).unwrap();
        client.batch_execute(&publication).unwrap();
    }

    pub(crate) fn create_slot(&self) -> String {
        let slot = random::name("slot");
        self.connect()
            .batch_execute(&format!(
                "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
            ))
            .unwrap();
        slot
    }

    /// Creates a slot that has the same backlog as `slot`.
    pub(crate) fn copy_slot(&self, slot: &str) -> String {
        let copy = random::name("slot");
        let sql = "select pg_copy_logical_replication_slot($1, $2)::text";
        self.connect().execute(sql, &[&slot, &copy]).unwrap();
        copy
    }

    pub(crate) fn drop_slot(&self, slot: &str) {
        let mut client = self.connect();
        let drop = format!("select pg_drop_replication_slot('{slot}')");
        wait::until("the slot is free", wait::SOON, || {
            client.batch_execute(&drop).is_ok()
        });
    }

    /// Waits until nobody reads `slot`.
    pub(crate) fn wait_released(&self, slot: &str) {
        let mut client = self.connect();
        let active = "select active from pg_replication_slots where slot_name = $1";
        wait::until("the slot is free", wait::SOON, || {
            !client
                .query_one(active, &[&slot])
                .unwrap()
                .get::<_, bool>(0)
        });
    }

    /// A new topic prefix with its one topic, created before anybody writes.
    pub(crate) fn topic(&self, stem: &str) -> (String, String) {
        self.topic_of(&PLAIN, stem, PARTITIONS)
    }

    fn topic_of(&self, workload: &Workload, stem: &str, partitions: i32) -> (String, String) {
        let prefix = random::name(stem);
        let topic = workload.topic(&prefix);
        self.scene.kafka.create_topic(&topic, partitions, &[]);
        (prefix, topic)
    }

    /// The files of a contender that reads `slot` and writes under `prefix`.
    pub(crate) fn files(
        &self,
        workload: &Workload,
        slot: &str,
        prefix: &str,
    ) -> (Worker, Connector) {
        let replacement = format!("{prefix}.${{routedByValue}}");
        let mut connector = self
            .scene
            .connector()
            .set("slot.name", slot)
            .set("publication.name", PUBLICATION)
            .set("publication.autocreate.mode", "disabled")
            .set("snapshot.mode", "no_data")
            .set("topic.prefix", prefix)
            .set(
                "key.converter",
                "org.apache.kafka.connect.storage.StringConverter",
            )
            .set(
                "value.converter",
                "org.apache.kafka.connect.storage.StringConverter",
            )
            .router("route.topic.replacement", &replacement);
        connector.name = prefix.to_owned();
        if workload.has_change_events() {
            connector = connector
                .without("transforms")
                .without("transforms.outbox.type")
                .without("transforms.outbox.route.topic.replacement");
        }
        for (property, value) in workload.properties {
            connector = connector.set(property, value);
        }
        let worker = self
            .scene
            .worker()
            .set("group.id", prefix)
            .set("offset.storage.topic", &format!("{prefix}-offsets"));
        (worker, connector)
    }

    /// [`Stage::files`] with the network of `setup`.
    pub(crate) fn files_for(
        &self,
        workload: &Workload,
        slot: &str,
        prefix: &str,
        setup: Setup,
    ) -> (Worker, Connector) {
        let (mut worker, mut connector) = self.files(workload, slot, prefix);
        worker = worker.set("bootstrap.servers", &self.bootstrap(setup));
        if setup.round_trip_ms > 0 {
            connector = connector.set("database.port", &self.to_postgres.port().to_string());
        }
        if setup.secure {
            worker = worker
                .over_tls(
                    "SASL_SSL",
                    &self.scene.kafka.secure_bootstrap(),
                    &self.authority,
                )
                .sasl("SCRAM-SHA-256", kafka::USER, kafka::PASSWORD);
        }
        (worker, connector)
    }

    /// What walpost is given for `name`, or else `default`.
    pub(crate) fn property<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        let given = self.properties.iter().find(|(found, _)| found == name);
        given.map_or(default, |(_, value)| value)
    }

    /// Starts walpost on `slot`.
    pub(crate) fn walpost(
        &self,
        workload: &Workload,
        slot: &str,
        prefix: &str,
        setup: impl Into<Setup>,
    ) -> Walpost {
        let setup = setup.into();
        self.start(self.files_for(workload, slot, prefix, setup), setup)
    }

    pub(crate) fn start(&self, files: (Worker, Connector), setup: Setup) -> Walpost {
        self.start_under(&[], files, setup)
    }

    /// Starts walpost through `tool`, a program and its arguments.
    pub(crate) fn start_under(
        &self,
        tool: &[&str],
        (worker, connector): (Worker, Connector),
        setup: Setup,
    ) -> Walpost {
        let worker = match setup.delivery {
            Delivery::AtLeastOnce => worker,
            Delivery::ExactlyOnce => worker.set("exactly.once.source.support", "enabled"),
        };
        let mut connector = self
            .properties
            .iter()
            .fold(connector, |connector, (name, value)| {
                connector.set(name, value)
            });
        if let Some(transport) = setup.transport {
            connector = connector.set("producer.override.transport", transport);
        }
        let baseline = self.baseline.clone().filter(|_| setup.baseline);
        let binary = baseline.unwrap_or_else(command::binary);
        let mut words = tool.iter().map(PathBuf::from).chain([binary]);
        let mut command = plain(words.next().unwrap());
        command
            .args(words)
            .args(["run", "--log-format", "json"])
            .args(write_files(&worker, &[&connector]));
        Walpost::watch(command)
            // What differs from Debezium is said at each start.
            .allowing("notice:")
    }

    /// How far `slot` is confirmed.
    pub(crate) fn confirmed(&self, client: &mut Client, slot: &str) -> i64 {
        let confirmed = "select (confirmed_flush_lsn - '0/0')::bigint from pg_replication_slots
                         where slot_name = $1";
        client.query_one(confirmed, &[&slot]).unwrap().get(0)
    }
}

impl<'a> Backlog<'a> {
    /// Creates `slots` slots and then writes the rows.
    pub(crate) fn write(
        stage: &'a Stage,
        workload: &'a Workload,
        rows: u64,
        per_transaction: u64,
        partitions: i32,
        slots: usize,
    ) -> Self {
        Self::write_with_updates(
            stage,
            workload,
            (rows, 0),
            per_transaction,
            partitions,
            slots,
        )
    }

    /// As [`Backlog::write`], with `updates` of the `rows` events as updates. If all events are
    /// updates, their rows are inserted before the slots exist.
    pub(crate) fn write_with_updates(
        stage: &'a Stage,
        workload: &'a Workload,
        (rows, updates): (u64, u64),
        per_transaction: u64,
        partitions: i32,
        slots: usize,
    ) -> Self {
        stage.prepare(workload);
        if updates == rows {
            let fill = workload.fill(rows, per_transaction);
            stage.connect().batch_execute(&fill).unwrap();
        }
        let slots = (0..slots).map(|_| stage.create_slot()).collect();
        let mut client = stage.connect();
        // Here only: the walsender sends what is flushed, and an asynchronous commit is flushed late.
        client
            .batch_execute("set synchronous_commit = off")
            .unwrap();
        let begun = Instant::now();
        for sql in [
            workload.fill(rows - updates, per_transaction),
            workload::update_rows(rows - updates, updates, per_transaction),
        ] {
            client.batch_execute(&sql).unwrap();
        }
        let end = "select (pg_current_wal_lsn() - '0/0')::bigint";
        let end = client.query_one(end, &[]).unwrap().get(0);
        // So that the first reader does not pay for flushing what the writer left.
        client.batch_execute("checkpoint").unwrap();
        let size = "select avg(octet_length(payload::text))::int from outbox";
        let size: i32 = client.query_one(size, &[]).unwrap().get(0);
        report::backlog(rows, per_transaction, size, begun.elapsed());
        Self {
            stage,
            workload,
            rows,
            updates,
            partitions,
            slots,
            end,
        }
    }

    /// Creates `slots` slots and then runs `transaction`, which writes the `rows` events of the `workload`.
    pub(crate) fn of_transaction(
        stage: &'a Stage,
        workload: &'a Workload,
        rows: u64,
        transaction: &str,
        slots: usize,
    ) -> Self {
        stage.prepare(workload);
        let slots = (0..slots).map(|_| stage.create_slot()).collect();
        let mut client = stage.connect();
        client.batch_execute(transaction).unwrap();
        let end = "select (pg_current_wal_lsn() - '0/0')::bigint";
        let end = client.query_one(end, &[]).unwrap().get(0);
        client.batch_execute("checkpoint").unwrap();
        Self {
            stage,
            workload,
            rows,
            updates: 0,
            partitions: PARTITIONS,
            slots,
            end,
        }
    }

    /// See [`Stage::topic`].
    pub(crate) fn topic(&self, stem: &str) -> (String, String) {
        self.stage.topic_of(self.workload, stem, self.partitions)
    }

    pub(crate) fn slot(&self, index: usize) -> &str {
        &self.slots[index]
    }

    /// Waits until `slot` has been told that the whole backlog is stored.
    pub(crate) fn wait_confirmed(&self, slot: &str) {
        let mut client = self.stage.connect();
        wait::until("the slot is confirmed", wait::SOON, || {
            self.stage.confirmed(&mut client, slot) >= self.end
        });
    }
}

impl Drop for Backlog<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            for slot in &self.slots {
                self.stage.drop_slot(slot);
            }
        }
    }
}
