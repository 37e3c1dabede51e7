//! How time and offsets grow with the number of tables, in a database with a schema for each tenant.

use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::options::Options;
use crate::harness::{contender, report};
use crate::offsets;
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, kafka};
use crate::tables::Tables;

const TABLES_PER_SCHEMA: usize = 10;
/// The highest cost of a table in the larger database, relative to the smaller one.
const TARGET: f64 = 1.2;
const LIMIT: Duration = Duration::from_secs(1_800);
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn measure(options: &Options) {
    let [few, many] = options.scale_tables;
    report::headline(&format!("scale: {few} and {many} tables with one row each"));
    let [small, large] = [few, many].map(|count| Tenants::create(count, options).measure());
    let limit = TARGET * many as f64 / few as f64;
    for ((case, small), (_, large)) in small.into_iter().zip(large) {
        offsets::print_target(&format!("ratio of {case}"), large / small, limit);
    }
}

fn table(number: usize) -> String {
    format!(
        "s{}.t{}",
        number / TABLES_PER_SCHEMA,
        number % TABLES_PER_SCHEMA
    )
}

/// One size of the database, with servers of its own. Postgres has its default `max_locks_per_transaction`.
struct Tenants {
    scene: Scene,
    connector: Connector,
    count: usize,
    /// The bytes of offsets that the earlier cases have written.
    offset_bytes: usize,
    figures: Vec<(String, f64)>,
}

impl Tenants {
    fn create(count: usize, options: &Options) -> Self {
        let kafka = Kafka::start(&kafka::Options {
            properties: &[
                ("auto.create.topics.enable", "true"),
                ("num.partitions", "1"),
                ("log.index.size.max.bytes", "65536"),
            ],
            ..kafka::Options::default()
        });
        let tables = Tables::on(Postgres::private(&[("fsync", "off")]), kafka, 0);
        let schemas = 0..count.div_ceil(TABLES_PER_SCHEMA);
        let list = Vec::from_iter(schemas.clone().map(|schema| format!(r"s{schema}\..*")));
        // These are the settings of `init --schema` that affect the growth.
        let mut connector = tables
            .connector()
            .set("table.include.list", &list.join(","))
            .set("migration.strategy", "snapshot")
            .set("producer.override.transport", "auto");
        for (name, value) in &options.properties {
            connector = connector.set(name, value);
        }
        let mut scene = tables.scene;
        for schema in schemas {
            scene.sql(&format!("create schema s{schema}"));
        }
        for table in (0..count).map(table) {
            scene.sql(&format!(
                "create table {table} (id int primary key, total int); insert into {table} values (1, 0)"
));
        }
        Self {
            scene,
            connector,
            count,
            offset_bytes: 0,
            figures: Vec::new(),
        }
    }

    fn measure(mut self) -> Vec<(String, f64)> {
        self.check();
        let mut walpost = self.first_start("transaction");
        walpost.stop();
        let mut walpost = walpost.again().allowing_any_warning();
        let began = walpost.started();
        self.wait_for(&mut walpost, |status| {
            status["operations"]["update"].as_u64() > Some(0)
        });
        self.add_case("a restart", began);
        self.migrate(&mut walpost);
        walpost.stop();

        // The topics stay, because creating them takes the broker longer than anything that walpost does.
        self.scene.drop_slot();
        self.scene.sql(&format!(
            "drop publication {}",
            self.connector.get("publication.name")
        ));
        self.scene.kafka.delete_topic(&self.scene.offset_topic());
        self.offset_bytes = 0;
        self.first_start("incremental").stop();
        self.figures
    }

    fn check(&mut self) {
        let mut command = plain(binary());
        let files = write_files(&self.scene.worker(), &[&self.connector]);
        command.arg("check").args(files).stderr(Stdio::null());
        let seconds = contender::command(&mut command).1.as_secs_f64();
        self.add_figure("seconds for check".to_owned(), seconds);
    }

    fn first_start(&mut self, method: &str) -> Walpost {
        let connector = self.connector.clone().set("snapshot.method", method);
        let mut walpost =
            Walpost::start(&self.scene.worker(), &[&connector]).allowing_any_warning();
        self.wait_for_rows(&mut walpost);
        self.add_case(&format!("a first start ({method})"), walpost.started());
        walpost
    }

    /// Adds a column that outdates every topic, and waits for the automatic snapshots.
    fn migrate(&mut self, walpost: &mut Walpost) {
        let began = Instant::now();
        for table in (0..self.count).map(table) {
            self.scene.sql(&format!(
                "alter table {table} add column added int not null default 1; update {table} set total = 1"
));
        }
        self.wait_for_rows(walpost);
        self.add_case("a migration of every table", began);
    }

    fn wait_for_rows(&mut self, walpost: &mut Walpost) {
        // An incremental snapshot may omit the one row that keeps being updated.
        let rows = self.count as u64 - 1;
        self.wait_for(walpost, |status| {
            status["state"] == "streaming"
                && status["operations"]["read"].as_u64() >= Some(rows)
                && status["marked_tables"].is_null()
        });
    }

    /// Keeps updating one row until the connector's status `is_reached`.
    fn wait_for(&mut self, walpost: &mut Walpost, is_reached: impl Fn(&Value) -> bool) {
        let began = Instant::now();
        let mut next_poll = began;
        loop {
            assert!(walpost.is_running(), "walpost ended:\n{}", walpost.log());
            assert!(began.elapsed() < LIMIT, "timed out:\n{}", walpost.log());
            self.scene.sql("update s0.t0 set total = total + 1");
            if next_poll <= Instant::now() {
                if is_reached(&walpost.get("/status").json()["connectors"][0]) {
                    return;
                }
                // The status can list every table, so frequent requests would be part of the result.
                next_poll = Instant::now() + began.elapsed() / 50;
            }
            sleep(WRITE_INTERVAL);
        }
    }

    fn add_case(&mut self, case: &str, began: Instant) {
        self.add_figure(format!("seconds for {case}"), began.elapsed().as_secs_f64());
        let position = self.scene.position();
        self.scene.wait_confirmed_within(LIMIT, position);
        let records = offsets::read_offsets(&self.scene);
        let total: usize = records.iter().map(offsets::size).sum();
        let bytes = total - std::mem::replace(&mut self.offset_bytes, total);
        self.add_figure(format!("kB of offsets for {case}"), bytes as f64 / 1e3);
    }

    fn add_figure(&mut self, name: String, value: f64) {
        println!("{} tables, {name}: {value:.1}", self.count);
        self.figures.push((name, value));
    }
}
