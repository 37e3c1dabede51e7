//! What a migration of every table costs a running connector, at a usual number of tables and at ten times that.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::cleanup::Signal;
use serde_json::Value;

use crate::harness::backlog::Stage;
use crate::harness::options::Options;
use crate::harness::report;
use crate::offsets::print_target;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, consumer, kafka, usage};
use crate::tables::Tables;

/// The highest CPU time for ten times the tables, as a multiple.
const TARGET: f64 = 15.0;
const LIMIT: Duration = Duration::from_secs(600);
const HIDDEN: &str = "hidden-value";

pub(crate) fn withheld(stage: &Stage, options: &Options) {
    compare_sizes("withheld", options.rows(3_000), |count| {
        withhold(stage, count)
    });
}

pub(crate) fn comparisons(options: &Options) {
    // More tables need several comparisons, between which the duty cycle makes the connector pause.
    compare_sizes("comparisons", options.rows(1_000), compare);
}

fn compare_sizes(part: &str, tables: u64, measure: impl Fn(usize) -> Vec<Cost>) {
    let count = usize::try_from(tables).unwrap();
    let [usual, large] = [count / 10, count].map(|count| {
        report::headline(&format!("{part}: {count} tables with one row each"));
        measure(count)
    });
    for (usual, large) in usual.iter().zip(&large) {
        let what = format!("CPU time of {} for ten times the tables", usual.case);
        print_target(&what, large.cpu.div_duration_f64(usual.cpu), TARGET);
    }
}

/// Every table hides a column and gets a new one. Then new tables appear, and one is a copy of an excluded table.
fn withhold(stage: &Stage, count: usize) -> Vec<Cost> {
    let mut tables = Tables::on(postgres(), Arc::clone(&stage.scene.kafka), count);
    let name = tables.scene.name.clone();
    tables.scene.sql(&format!(
        "create table secret (id int primary key, token text); create publication {name} for all tables"
    ));
    // With one topic, the broker's creation of topics is not part of the result.
    let topic = format!("{name}.all");
    tables
        .scene
        .kafka
        .request_topics(&[(topic.clone(), 1)], &[]);
    let connector = routed(&tables, ".*", &topic)
        .set("publication.autocreate.mode", "disabled")
        .set("table.exclude.list", "public.secret")
        .set("column.exclude.list", "public.t.*.note,public.t0.future")
        .set("column.rule.absent.list", "public.t0.future");
    let mut running = Running::start(tables.scene, &connector);

    let migration: Vec<String> = (0..count)
        .map(|n| {
            format!(
                "alter table t{n} add added text; update t{n} set total = 2, added = '{HIDDEN}'"
            )
        })
        .collect();
    let columns = running.measure("undecided columns", &migration, |running| {
        running.wait_confirmed();
        running.wait_for(|status| status.to_string().contains("until you decide"));
    });

    let mut migration: Vec<String> = (0..count / 10)
        .map(|n| format!("create table new{n} (id int primary key); insert into new{n} values (1)"))
        .collect();
    migration.push(format!(
        "create table backup (like secret including all); insert into backup values (1, '{HIDDEN}')"
    ));
    let new_tables = running.measure("new tables", &migration, Running::wait_confirmed);
    running.walpost.stop();

    let records = consumer::read(&running.scene.kafka.bootstrap(), &[&topic]);
    assert!(records.len() >= 2 * count + count / 10, "{}", records.len());
    assert!(
        !records
            .iter()
            .any(|record| record.value_text().contains(HIDDEN))
    );
    vec![columns, new_tables]
}

/// Half of the tables are rewritten and stay equal to their topics. The others get a column that outdates their topics.
fn compare(count: usize) -> Vec<Cost> {
    let kafka = Kafka::start(&kafka::Options {
        properties: &[("log.index.size.max.bytes", "65536")],
        ..kafka::Options::default()
    });
    let tables = Tables::on(postgres(), kafka, count);
    // A router makes the connector look for tables that share a topic.
    let connector = routed(&tables, "(.*)", "$1.routed")
        .set("migration.strategy", "report")
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "1");
    let mut running = Running::start(tables.scene, &connector);
    let migration: Vec<String> = (0..count)
        .map(|n| match n % 2 {
            0 => format!("vacuum full t{n}"),
            _ => format!("alter table t{n} add added int default 1"),
        })
        .collect();
    let cost = running.measure("comparisons", &migration, |running| {
        running.wait_for(|status| !status["pending_comparisons"].is_null());
        running.wait_for(|status| status["pending_comparisons"].is_null());
    });
    let log = running.walpost.log();
    assert!(!log.contains("was not compared"), "{log}");
    let marked = running.walpost.metrics().sum("walpost_marked_tables", &[]);
    assert_eq!(marked as usize, count / 2);
    let runs = log.matches("comparing tables with their topics").count();
    println!("{runs} comparisons");
    running.walpost.stop();
    vec![cost]
}

/// The walsender must outlast the suspended connector.
fn postgres() -> Arc<Postgres> {
    Postgres::private(&[("wal_sender_timeout", "10min"), ("autovacuum", "off")])
}

fn routed(tables: &Tables, regex: &str, replacement: &str) -> Connector {
    let router = "org.apache.kafka.connect.transforms.RegexRouter";
    tables
        .connector()
        .set("transforms", "route")
        .set("transforms.route.type", router)
        .set("transforms.route.regex", regex)
        .set("transforms.route.replacement", replacement)
}

struct Cost {
    case: &'static str,
    /// That of walpost and Postgres together.
    cpu: Duration,
}

struct Running {
    scene: Scene,
    walpost: Walpost,
}

impl Running {
    /// Returns after the initial snapshot.
    fn start(scene: Scene, connector: &Connector) -> Self {
        let walpost = Walpost::start(&scene.worker(), &[connector]).allowing_any_warning();
        let mut running = Self { scene, walpost };
        running.wait_for(|status| status["state"] == "streaming");
        running.wait_confirmed();
        running
    }

    /// Runs the `migration`, and then `wait`. The process is suspended during the migration, so that it finds the same
    /// backlog in every run, and the migration's own CPU time does not count.
    fn measure(
        &mut self,
        case: &'static str,
        migration: &[String],
        wait: impl FnOnce(&mut Self),
    ) -> Cost {
        self.walpost.signal(Signal::STOP);
        for sql in migration {
            self.scene.sql(sql);
        }
        let server = self.scene.postgres.pid();
        let walpost_before = self.walpost.cpu_time();
        let postgres_before = usage::cpu_of_server(server);
        let began = Instant::now();
        self.walpost.signal(Signal::CONT);
        wait(self);
        let time = began.elapsed();
        let walpost = self.walpost.cpu_time().saturating_sub(walpost_before);
        let postgres = usage::cpu_of_server(server).saturating_sub(postgres_before);
        println!(
            "{case}: {time:.1?}, with {walpost:.2?} of CPU time in walpost and {postgres:.2?} in Postgres"
        );
        Cost {
            case,
            cpu: walpost + postgres,
        }
    }

    fn wait_confirmed(&mut self) {
        let position = self.scene.position();
        self.scene.wait_confirmed_within(LIMIT, position);
    }

    fn wait_for(&mut self, is_reached: impl Fn(&Value) -> bool) {
        let began = Instant::now();
        while !is_reached(&self.walpost.get("/status").json()["connectors"][0]) {
            assert!(
                began.elapsed() < LIMIT,
                "timed out:\n{}",
                self.walpost.log()
            );
            // The status can list every table, so frequent requests would be part of the result.
            sleep(Duration::from_secs(1));
        }
    }
}
