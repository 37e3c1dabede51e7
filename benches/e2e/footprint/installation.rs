//! A database that `walpost init` has set up, with a running connector and its standby.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use postgres::Client;
use serde_json::Value;

use crate::harness::init;
use crate::offsets::read_offsets;
use crate::support::gateway::{Action, Gateway};
use crate::support::postgres::PASSWORD;
use crate::support::{Kafka, Postgres, Scene, Walpost, wait};

/// The rows that the table has at the start.
const OLD_ROWS: usize = 10_000;
const SNAPSHOT_LIMIT: Duration = Duration::from_secs(300);
const CAPTURED_TABLES: usize = 10;
const PAYLOAD: &str = "jsonb_build_object('note', repeat('x', 200))";

const SERVER_SETTINGS: &[(&str, &str)] = &[
    ("shared_preload_libraries", "pg_stat_statements"),
    ("pg_stat_statements.track_planning", "on"),
    ("log_connections", "on"),
    ("log_line_prefix", "%u "),
];

/// Which file `init` writes.
#[derive(Clone, Copy)]
pub(super) enum Setup {
    Outbox,
    ChangeEvents,
    /// For the table of a polling relay.
    Marking,
}

impl Setup {
    pub(super) const ALL: [Self; 3] = [Self::Outbox, Self::ChangeEvents, Self::Marking];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Outbox => "outbox",
            Self::ChangeEvents => "change events",
            Self::Marking => "outbox with marking",
        }
    }

    /// The tables that exist before `init` runs.
    fn schema(self) -> String {
        match self {
            Self::Outbox => String::new(),
            Self::ChangeEvents => (0..CAPTURED_TABLES)
                .map(|n| format!("create table t{n} (id serial primary key, payload jsonb);"))
                .collect(),
            Self::Marking => "
                create table outbox (
                    id uuid primary key default gen_random_uuid(), aggregate_id text not null,
                    payload jsonb not null, created_at timestamptz not null default now(),
                    sent_at timestamptz);
                create index on outbox (created_at) where sent_at is null"
                .to_owned(),
        }
    }

    fn init_options(self) -> &'static [&'static str] {
        match self {
            Self::Outbox => &[],
            Self::ChangeEvents => &["--change-events", "--schema", "public"],
            Self::Marking => &["--table", "public.outbox", "--topic", "footprint-orders"],
        }
    }

    /// The table that receives the events.
    fn table(self) -> &'static str {
        match self {
            Self::Outbox | Self::Marking => "outbox",
            Self::ChangeEvents => "t0",
        }
    }

    fn insert(self, rows: usize) -> String {
        let (columns, values) = match self {
            Self::Outbox => (
                "aggregatetype, aggregateid, type, ",
                "'footprint', gen_random_uuid(), 'OrderPlaced', ",
            ),
            Self::ChangeEvents => ("", ""),
            Self::Marking => ("aggregate_id, ", "gen_random_uuid(), "),
        };
        format!(
            "insert into {} ({columns}payload) select {values}{PAYLOAD} from generate_series(1, {rows})",
            self.table()
        )
    }
}

/// A `walpost run` with its own role and its own relay to Kafka, by which its work is counted.
pub(super) struct Process {
    pub(super) role: &'static str,
    pub(super) walpost: Walpost,
    kafka_requests: Arc<AtomicUsize>,
    _gateway: Gateway,
}

impl Process {
    /// Runs a copy of `file`, as a member of the role in that file.
    fn start(scene: &mut Scene, file: &Path, role: &'static str) -> Self {
        let gateway = Gateway::to(&scene.kafka);
        let kafka_requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&kafka_requests);
        gateway.set(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Action::Forward
        });

        let text = std::fs::read_to_string(file).unwrap();
        let text = text.replace(&scene.kafka.bootstrap(), &gateway.bootstrap());
        let mut connector: Value = serde_json::from_str(&text).unwrap();
        let config = &mut connector["config"];
        let granted = config["database.user"].as_str().unwrap();
        scene.sql(&format!(
            "create role {role} login replication password '{PASSWORD}' in role {granted}"
        ));
        config["database.user"] = role.into();
        config["database.password"] = PASSWORD.into();
        // The scene waits for the slot of its own name.
        config["slot.name"] = scene.name.clone().into();
        let copy = file.with_file_name(format!("{role}.json"));
        std::fs::write(&copy, connector.to_string()).unwrap();

        let topic = scene.offset_topic();
        let environment = [
            ("CONNECT_LISTENERS", "http://127.0.0.1:0"),
            ("CONNECT_OFFSET_STORAGE_TOPIC", &topic),
        ];
        Self {
            role,
            walpost: Walpost::start_files(vec![copy.display().to_string()], &environment),
            kafka_requests,
            _gateway: gateway,
        }
    }

    pub(super) fn kafka_requests(&self) -> usize {
        self.kafka_requests.load(Ordering::Relaxed)
    }

    fn status(&mut self) -> Value {
        self.walpost.get("/status").json()["connectors"][0].take()
    }
}

pub(super) struct Installation {
    pub(super) active: Process,
    pub(super) standby: Process,
    pub(super) scene: Scene,
    setup: Setup,
    other_database: Client,
}

impl Installation {
    pub(super) fn start(setup: Setup, kafka: &Arc<Kafka>) -> Self {
        let postgres = Postgres::private(SERVER_SETTINGS);
        let mut other_database = postgres.connect("postgres");
        other_database
            .batch_execute("create table elsewhere (n int)")
            .unwrap();
        let mut scene = Scene::bare("footprint", postgres, Arc::clone(kafka));
        scene
            .sql("create schema statistics; create extension pg_stat_statements schema statistics");
        scene.sql(&setup.schema());

        let file = init::install(&scene, setup.init_options());
        scene.sql(&setup.insert(OLD_ROWS));
        scene.sql("analyze");

        let mut active = Process::start(&mut scene, &file, "active");
        wait::until("the snapshot has ended", SNAPSHOT_LIMIT, || {
            active.status()["state"] == "streaming"
        });
        let mut standby = Process::start(&mut scene, &file, "standby");
        standby.walpost.allow_codes(&["standby_unfenced"]);
        wait::until("the second process is a standby", wait::SOON, || {
            standby.status()["role"] == "standby"
        });
        Self {
            active,
            standby,
            scene,
            setup,
            other_database,
        }
    }

    pub(super) fn write_event(&mut self) {
        self.scene.sql(&self.setup.insert(1));
    }

    pub(super) fn write_elsewhere(&mut self) {
        let insert = "insert into elsewhere values (1)";
        self.other_database.batch_execute(insert).unwrap();
    }

    pub(super) fn offset_records(&self) -> usize {
        read_offsets(&self.scene).len()
    }

    pub(super) fn table_blocks(&mut self) -> i64 {
        let table = self.setup.table();
        let sql =
            format!("select pg_relation_size('{table}') / current_setting('block_size')::int");
        self.scene.number(&sql).unwrap()
    }

    /// Fails unless the same process has delivered throughout.
    pub(super) fn stop(&mut self) {
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
        assert_eq!(self.standby.status()["role"], "standby");
        self.standby.walpost.stop();
        self.active.walpost.stop();
    }
}
