//! A scene with the outbox of `sql/outbox.sql`, for tests that compare it with Kafka.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde_json::Value;

use super::command::{Finished, run_files};
use super::pause::Pauses;
use super::{Connector, Kafka, Postgres, Scene, Walpost, Worker, scene};

/// Event `n` has key `k{n % KEYS}`, version `n` and the payload `{"n": n}`.
const KEYS: i64 = 3;

pub(crate) struct Outbox {
    pub(crate) scene: Scene,
    pub(crate) worker: Worker,
    pub(crate) connector: Connector,
    allowed_codes: Vec<&'static str>,
    has_faults: bool,
}

impl Outbox {
    /// With `offset.gap.strategy=recover`, on the shared servers.
    pub(crate) fn new(stem: &str) -> Self {
        Self::on(stem, Postgres::shared(), "outbox.sql")
    }

    /// `table` is a file of `sql/`.
    pub(crate) fn on(stem: &str, postgres: Arc<Postgres>, table: &str) -> Self {
        Self::in_scene(Scene::bare(stem, postgres, Kafka::shared()), table)
    }

    /// `scene` has an empty database.
    pub(crate) fn in_scene(mut scene: Scene, table: &str) -> Self {
        scene.sql(&scene::file(table));
        Self::with(
            scene.connector().set("offset.gap.strategy", "recover"),
            scene,
        )
    }

    /// With any connector, and the tables that `scene` has already.
    pub(crate) fn with(connector: Connector, scene: Scene) -> Self {
        Self {
            worker: scene.worker(),
            connector,
            scene,
            allowed_codes: Vec::new(),
            has_faults: false,
        }
    }

    /// As [`Walpost::allowing_codes`], for each process that it starts from now on.
    #[must_use]
    pub(crate) fn allowing_codes(mut self, allowed: &[&'static str]) -> Self {
        self.allowed_codes.extend_from_slice(allowed);
        self
    }

    /// For a test that injects a fault, such as a dropped slot: the processes may log any warning.
    #[must_use]
    pub(crate) fn with_faults(mut self) -> Self {
        self.has_faults = true;
        self
    }

    pub(crate) fn set(mut self, property: &str, value: &str) -> Self {
        self.connector = self.connector.set(property, value);
        self
    }

    /// With the default of `offset.gap.strategy`, as a file from Debezium has it.
    pub(crate) fn plain(mut self) -> Self {
        self.connector = self.connector.without("offset.gap.strategy");
        self
    }

    pub(crate) fn topic(&self) -> String {
        self.scene.topic("order")
    }

    /// Inserts the events in one statement, in this order.
    pub(crate) fn insert(&mut self, events: impl IntoIterator<Item = i64>) {
        self.scene.sql(&insert("outbox", events));
    }

    pub(crate) fn spawn(&self) -> Walpost {
        self.announce(Walpost::start(&self.worker, &[&self.connector]))
    }

    pub(crate) fn start(&self) -> Walpost {
        let mut walpost = self.spawn();
        walpost.wait_streaming();
        walpost
    }

    /// As [`Outbox::spawn`], with pause points.
    pub(crate) fn spawn_with(&self, pauses: &Pauses) -> Walpost {
        self.announce(pauses.start(&self.worker, &[&self.connector]))
    }

    fn announce(&self, walpost: Walpost) -> Walpost {
        if self.has_faults {
            walpost.allowing_any_warning()
        } else {
            walpost.allowing_codes(&self.allowed_codes)
        }
    }

    /// Waits until a running connector has delivered everything.
    pub(crate) fn catch_up(&mut self) {
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
    }

    /// Runs the connector while the events are written.
    pub(crate) fn deliver(&mut self, events: RangeInclusive<i64>) {
        let mut walpost = self.start();
        self.insert(events);
        self.catch_up();
        walpost.stop();
    }

    /// Loses the events as an operator does who accepts a gap.
    pub(crate) fn lose(&mut self, events: RangeInclusive<i64>) {
        self.insert(events);
        self.skip_backlog();
    }

    /// Sets the offset of the stopped connector to the end of the WAL.
    pub(crate) fn skip_backlog(&mut self) {
        let end = self.scene.position();
        self.set_offset(end);
    }

    pub(crate) fn set_offset(&self, position: i64) {
        let lsn = format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff);
        let mut files = super::connector::write_files(&self.worker, &[&self.connector]);
        files.splice(..0, ["offsets".to_owned(), "set".to_owned()]);
        files.push(lsn);
        super::command::run(&files.iter().map(String::as_str).collect::<Vec<_>>()).expect(0);
    }

    /// Deletes all records of the topic, as retention would.
    pub(crate) fn expire(&self) {
        let topic = self.topic();
        for partition in 0..self.scene.kafka.topics()[&topic] {
            self.scene
                .kafka
                .delete_records(&topic, partition as i32, -1);
        }
    }

    pub(crate) fn run(&self, words: &[&str]) -> Finished {
        run_files(words, &self.worker, &[&self.connector])
    }

    #[track_caller]
    pub(crate) fn json(&self, words: &[&str], code: i32) -> Value {
        let finished = self.run(&[words, &["--format", "json"]].concat());
        serde_json::from_str(&finished.expect(code).stdout).unwrap()
    }

    /// The numbers of the events in the topic, by key.
    pub(crate) fn delivered(&self) -> BTreeMap<String, Vec<i64>> {
        let mut by_key: BTreeMap<String, Vec<i64>> = BTreeMap::new();
        for record in self.scene.records("order") {
            let events = by_key.entry(record.key_text().to_owned()).or_default();
            events.push(record.json()["n"].as_i64().unwrap());
        }
        by_key
    }

    /// Asserts that the topic has exactly these events, each key's in this order.
    #[track_caller]
    pub(crate) fn assert_exactly(&self, events: impl IntoIterator<Item = i64>) {
        let mut expected: BTreeMap<String, Vec<i64>> = BTreeMap::new();
        for n in events {
            expected
                .entry(format!("k{}", n % KEYS))
                .or_default()
                .push(n);
        }
        assert_eq!(self.delivered(), expected);
    }
}

/// The statement of [`Outbox::insert`].
pub(crate) fn insert(table: &str, events: impl IntoIterator<Item = i64>) -> String {
    let events: Vec<String> = events.into_iter().map(|n| n.to_string()).collect();
    format!(
        "insert into {table} (aggregatetype, aggregateid, type, payload, version)
         select 'order', 'k' || n % {KEYS}, 'T', jsonb_build_object('n', n), n
         from unnest('{{{}}}'::int[]) n",
        events.join(",")
    )
}

/// The nonzero counts of a `recover` or `verify` result, such as `published 3, missing 1`.
pub(crate) fn counts(result: &Value) -> String {
    let states = [
        "published",
        "pending",
        "dead_lettered",
        "dropped",
        "unknown",
        "missing",
    ];
    let counts = states.map(|state| (state, result[state].as_u64().unwrap()));
    let nonzero = counts.iter().filter(|(_, count)| *count > 0);
    let texts: Vec<String> = nonzero
        .map(|(state, count)| format!("{state} {count}"))
        .collect();
    texts.join(", ")
}
