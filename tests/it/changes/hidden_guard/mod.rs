//! With a file that sets no strategy, walpost publishes no name that nobody has decided on. It leaves the column out,
//! or else stops. The printed steps end either without a lost change.

mod columns;
mod restores;
mod rules;
mod tables;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::{connector, json, summary, tail, topic};
use crate::support::advice::{Kind, Step, exit_message, wait_for_disconnect};
use crate::support::command::{Finished, PAYLOAD_MARKER as SECRET, run_files};
use crate::support::consumer::{self, Isolation};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, Worker, wait};

const STOPS: &str = "walpost stops before it publishes a hidden value";
const UNDECIDED: &str = "column_undecided";
const STRATEGY: &str = "column.rule.mismatch.strategy";
const ACCEPT_LIST: &str = "column.rule.mismatch.accept.list";
const EXCLUDE_LIST: &str = "column.exclude.list";
const TABLE_LIST: &str = "table.include.list";

const ITEM: &str = "create table item (id int primary key, note text, ssn text)";

/// A scene with the files that its operator edits.
struct Site {
    scene: Scene,
    worker: Worker,
    connector: Connector,
}

impl Site {
    /// Publishes the change events of [`ITEM`], which has the row 1, without its `ssn`.
    fn new(stem: &str) -> Self {
        Self::on(stem, Postgres::shared())
    }

    fn on(stem: &str, postgres: Arc<Postgres>) -> Self {
        let scene = Scene::bare(stem, postgres, Kafka::shared());
        let connector = connector(&scene)
            .set("migration.strategy", "report")
            .set(TABLE_LIST, "public.item")
            .set(EXCLUDE_LIST, "public.item.ssn");
        let mut site = Self::of(scene, connector);
        site.create_topic("item");
        site.sql(ITEM);
        site.sql("insert into item values (1, 'a', $secret)");
        site
    }

    fn of(scene: Scene, connector: Connector) -> Self {
        Self {
            worker: scene.worker(),
            scene,
            connector,
        }
    }

    fn create_topic(&self, table: &str) {
        let topic = topic(&self.scene, table);
        self.scene.kafka.create_topic(&topic, 1, &[]);
    }

    /// `$secret` stands for the planted value, which no log or output may have either, and `$publication` for the
    /// connector's publication.
    #[track_caller]
    fn sql(&mut self, sql: &str) {
        let sql = sql
            .replace("$secret", &format!("'{SECRET}'"))
            .replace("$publication", &self.scene.name);
        self.scene.sql(&sql);
    }

    fn set(&mut self, property: &str, value: &str) {
        self.connector = self.connector.clone().set(property, value);
    }

    fn unset(&mut self, property: &str) {
        self.connector = self.connector.clone().without(property);
    }

    /// Puts a `property=value` line into the file.
    fn paste(&mut self, line: &str) {
        let (property, value) = line.split_once('=').unwrap();
        self.set(property, value);
    }

    /// A migration that renames a published column or replaces a table leaves stale records, which walpost reports.
    fn spawn(&self) -> Walpost {
        Walpost::start(&self.worker, &[&self.connector])
            .allowing_codes(&["rows_changed_without_events", UNDECIDED])
    }

    #[track_caller]
    fn start(&self) -> Walpost {
        let mut walpost = self.spawn();
        walpost.wait_streaming();
        walpost
    }

    /// Stops the process once it has delivered everything.
    #[track_caller]
    fn stop(&mut self, mut walpost: Walpost) {
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
        walpost.stop();
        wait_for_disconnect(self.scene.client());
    }

    fn run(&self, words: &[&str]) -> Finished {
        run_files(words, &self.worker, &[&self.connector])
    }

    /// Runs a command that asks the running `walpost`.
    fn ask(&self, walpost: &mut Walpost, words: &[&str]) -> Finished {
        let url = format!("127.0.0.1:{}", walpost.port());
        self.run(&[words, &["--url", &url]].concat())
    }

    /// Restarts the process with a further `line` in its file.
    #[track_caller]
    fn decide(&mut self, walpost: Walpost, line: &str) -> Walpost {
        self.stop(walpost);
        self.paste(line);
        let mut walpost = self.start();
        assert_eq!(undecided_problem(&mut walpost), None);
        walpost
    }

    /// Waits until the process stops because of `cause`, and returns its error.
    #[track_caller]
    fn expect_stop(&mut self, mut walpost: Walpost, cause: &str) -> String {
        walpost.expect_exit(2, &[STOPS, "column_rule_mismatch"]);
        let error = exit_message(&mut walpost);
        assert!(error.contains(cause), "{cause:?} is not in {error}");
        wait_for_disconnect(self.scene.client());
        error
    }

    /// As [`Site::expect_stop`], for a new process.
    #[track_caller]
    fn expect_failed_start(&mut self, cause: &str) -> String {
        self.expect_stop(self.spawn(), cause)
    }

    /// The [`summary`] of a table's topic, once the running connector has caught up.
    #[track_caller]
    fn changes(&self, table: &str) -> String {
        summary(tail(&self.scene, table).complete())
    }

    /// The rows that a consumer of a table's topic ends up with, in the order of their ids.
    #[track_caller]
    fn rows(&self, table: &str) -> Value {
        let mut rows = BTreeMap::new();
        for record in tail(&self.scene, table).complete() {
            let id = json(&record.key)["id"].as_i64();
            rows.insert(id, json(&record.value)["after"].clone());
        }
        rows.into_values().filter(Value::is_object).collect()
    }

    /// Searches all the scene's topics, with that of the offsets, and with aborted transactions.
    #[track_caller]
    fn assert_secret_is_in_no_topic(&self) {
        let topics = self.scene.kafka.topics();
        let topics: Vec<&str> = topics
            .keys()
            .map(String::as_str)
            .filter(|topic| topic.starts_with(&self.scene.name))
            .collect();
        let bootstrap = self.scene.kafka.bootstrap();
        for record in consumer::read_as(&bootstrap, &topics, Isolation::Uncommitted) {
            let headers = record.headers.iter().map(|(_, value)| value);
            for bytes in headers.chain([&record.key, &record.value]).flatten() {
                let text = String::from_utf8_lossy(bytes);
                assert!(!text.contains(SECRET), "{}: {text}", record.topic);
            }
        }
    }
}

/// The two lines that decide on a column or a table.
#[derive(Debug, PartialEq)]
struct Decision {
    hide: String,
    publish: String,
}

fn undecided_problem(walpost: &mut Walpost) -> Option<Value> {
    let status = walpost.get("/status").json();
    let problems = status["verdict"]["connectors"][0]["problems"].as_array()?;
    let problem = problems
        .iter()
        .find(|problem| problem["code"] == UNDECIDED)?;
    assert_eq!(status["verdict"]["level"], "attention");
    Some(problem.clone())
}

/// Waits until the status asks for a decision because of `cause`.
#[track_caller]
fn wait_undecided(walpost: &mut Walpost, cause: &str) -> Decision {
    walpost.check_catalog();
    let problem = wait::value(cause, wait::SOON, || {
        undecided_problem(walpost).filter(|problem| problem.to_string().contains(cause))
    });
    let [hide, publish] = Step::listed_in(&problem).try_into().unwrap();
    assert!(!hide.is_manual && publish.is_manual, "{problem}");
    Decision {
        hide: hide.text,
        publish: publish.text,
    }
}

/// The lines of an `error`, which is either logged or printed.
fn settings_in(error: &str) -> Vec<String> {
    let mut steps = Step::logged_in(error);
    steps.extend(Step::printed_in(error));
    steps.retain(|step| step.kind == Kind::Setting);
    steps.into_iter().map(|step| step.text).collect()
}

/// The line of an `error` that keeps the values hidden.
#[track_caller]
fn setting_in(error: &str) -> String {
    let first = settings_in(error).into_iter().next();
    first.unwrap_or_else(|| panic!("no setting is in {error}"))
}

/// The line that an `error` offers instead of its first step.
#[track_caller]
fn alternative_in(error: &str) -> String {
    let words: Vec<&str> = error.split_whitespace().collect();
    words
        .windows(3)
        .find(|words| {
            words[0] == "set" && words[1].contains('=') && words[2].starts_with("instead")
        })
        .map(|words| words[1].to_owned())
        .or_else(|| settings_in(error).into_iter().nth(1))
        .unwrap_or_else(|| panic!("no alternative is in {error}"))
}
