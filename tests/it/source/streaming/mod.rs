//! In-progress transactions, which the server streams with pgoutput protocol version 2.

mod catalog;
mod fallback;
mod transactions;

use std::ops::RangeInclusive;
use std::sync::Arc;

use postgres::Client;

use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, Worker, wait};

const FALLBACK: &str = "reading a large transaction with protocol version 1";
const CHANGED: &str = "has changed since it began";
const ROLLED_BACK: &str = "rolled back to a savepoint";

/// Several times `logical_decoding_work_mem`, in a table that is no outbox.
const BULK: &str =
    "insert into other (note) select repeat('x', 200) from generate_series(1, 1500);";

/// Inserts events with the payload `{"n": n}`. A negative `n` marks one that must not be published.
fn events(numbers: RangeInclusive<i64>) -> String {
    padded_events(numbers, 0)
}

fn padded_events(numbers: RangeInclusive<i64>, padding: usize) -> String {
    format!(
        "insert into outbox (aggregatetype, aggregateid, payload)
         select 'order', 'k', jsonb_build_object('n', n, 'pad', repeat('x', {padding}))
         from generate_series({}, {}) n order by n;",
        numbers.start(),
        numbers.end()
    )
}

/// The events of [`padded_events`], with more bytes than walpost buffers.
fn oversized(first: i64) -> String {
    padded_events(first..=first + 99, 90_000) + BULK
}

/// A server that streams every transaction above 64 kB. It is private, because the open transactions
/// of a test would block the creation of other slots.
fn server() -> Arc<Postgres> {
    Postgres::at_least(14, &[("logical_decoding_work_mem", "64kB")])
}

/// A scene on such a server, with its connector.
struct Streamed {
    scene: Scene,
    worker: Worker,
    connector: Connector,
}

impl Streamed {
    fn new(exactly_once: bool) -> Self {
        Self::on(
            Scene::on("streaming", server(), Kafka::shared()),
            exactly_once,
        )
    }

    fn on(scene: Scene, exactly_once: bool) -> Self {
        scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
        Self {
            worker: scene.worker_for(exactly_once),
            connector: scene.connector().set("status.update.interval.ms", "200"),
            scene,
        }
    }

    fn set(mut self, property: &str, value: &str) -> Self {
        self.connector = self.connector.set(property, value);
        self
    }

    fn spawn(&self) -> Walpost {
        Walpost::start(&self.worker, &[&self.connector])
    }

    fn start(&self) -> Walpost {
        let mut walpost = self.spawn();
        walpost.wait_streaming();
        walpost
    }

    /// Begins a transaction in a session of its own, and waits until the slot is confirmed past `sql`.
    fn begin(&mut self, sql: &str) -> Client {
        let mut client = self.scene.connect();
        self.run(&mut client, &format!("begin; {sql}"));
        client
    }

    /// Runs `sql`, and waits until the slot is confirmed past it.
    fn run(&mut self, client: &mut Client, sql: &str) {
        client.batch_execute(sql).unwrap();
        self.catch_up();
    }

    fn catch_up(&mut self) {
        // Only a commit flushes the WAL of open transactions.
        self.scene
            .sql("select pg_logical_emit_message(true, 'walpost', '')");
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
    }

    /// Waits until a column of `pg_stat_replication_slots` has reached `least`.
    #[track_caller]
    fn wait_statistic(&mut self, column: &str, least: i64) {
        wait::until(column, wait::SOON, || {
            // Postgres 14 and 15 report with a delay, and only while they decode.
            self.scene.sql("insert into other (note) values ('')");
            self.statistic(column) >= least
        });
    }

    fn statistic(&mut self, column: &str) -> i64 {
        let slot = &self.scene.name;
        let sql =
            format!("select {column} from pg_stat_replication_slots where slot_name = '{slot}'");
        self.scene.number(&sql).unwrap_or(0)
    }

    /// Waits until walpost has ended `count` fallbacks.
    #[track_caller]
    fn wait_streaming_again(&mut self, walpost: &Walpost, count: usize) {
        wait::until("streaming resumes", wait::SOON, || {
            // A checkpoint lets the slot's restart_lsn advance.
            self.scene.sql("checkpoint");
            self.catch_up();
            std::thread::sleep(std::time::Duration::from_millis(200));
            walpost
                .log()
                .matches("streaming in-progress transactions again")
                .count()
                >= count
        });
        self.catch_up();
    }

    /// Asserts that the topic has exactly these events, in this order.
    #[track_caller]
    fn assert_published(&mut self, expected: impl IntoIterator<Item = i64>) {
        self.catch_up();
        let records = self.scene.records("order");
        let numbers: Vec<i64> = (records.iter())
            .map(|record| record.json()["n"].as_i64().unwrap())
            .collect();
        assert_eq!(numbers, expected.into_iter().collect::<Vec<_>>());
    }
}

#[track_caller]
fn assert_fallbacks(walpost: &Walpost, reasons: &[&str]) {
    let log = walpost.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(FALLBACK)).collect();
    assert_eq!(lines.len(), reasons.len(), "{log}");
    for (line, reason) in lines.iter().zip(reasons) {
        assert!(line.contains(reason), "{line}");
    }
}
