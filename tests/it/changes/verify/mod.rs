//! `walpost verify` for change events.

mod automatic;
mod clickhouse;
mod concurrent;
mod coverage;
mod deletes;
mod doubts;
mod formats;
mod harmless;
mod limits;
mod maintenance;
mod marks;
mod old_keys;
mod partitions;
mod procedure;
mod scheduled;
mod sessions;
mod settings;
mod topics;

use serde_json::Value;

use super::{connector, scene, topic};
use crate::support::command::{Finished, run_files};
use crate::support::connector::write_files;
use crate::support::{Connector, Scene, Walpost, Worker};

/// A running connector.
struct Site {
    walpost: Walpost,
    scene: Scene,
    worker: Worker,
    connector: Connector,
}

impl Site {
    /// For all tables that `sql` creates, and `orders`.
    fn new(stem: &str, sql: &str, configure: impl FnOnce(Connector) -> Connector) -> Self {
        let mut scene = scene(stem);
        scene.sql(sql);
        let connector = configure(every_table(&scene));
        let worker = scene.worker();
        Self::start(scene, worker, connector)
    }

    fn start(scene: Scene, worker: Worker, connector: Connector) -> Self {
        let mut walpost = Walpost::start(&worker, &[&connector]);
        walpost.wait_streaming();
        Self {
            walpost,
            scene,
            worker,
            connector,
        }
    }

    /// As [`Walpost::allowing_codes`], also after a restart.
    fn allowing_codes(mut self, allowed: &[&'static str]) -> Self {
        self.walpost.allow_codes(allowed);
        self
    }

    fn restart(&mut self) {
        self.walpost.stop();
        let files = write_files(&self.worker, &[&self.connector]);
        self.walpost = self.walpost.again_with(files);
        self.walpost.wait_streaming();
    }

    fn url(&mut self) -> String {
        format!("127.0.0.1:{}", self.walpost.port())
    }

    fn verify(&mut self, options: &[&str]) -> Finished {
        let url = self.url();
        let words = [&["verify", "--url", &url], options].concat();
        run_files(&words, &self.worker, &[&self.connector])
    }

    /// The JSON result, which must have this verdict.
    #[track_caller]
    fn result(&mut self, options: &[&str], verdict: &str) -> Value {
        let code = if verdict == "different" { 3 } else { 0 };
        let finished = self.verify(&[options, &["--format", "json"]].concat());
        let result: Value = serde_json::from_str(&finished.expect(code).stdout).unwrap();
        assert_eq!(result["verdict"], verdict, "{result:#}");
        result
    }

    /// Runs `sql`, and waits until Kafka has its changes.
    fn deliver(&mut self, sql: &str) {
        self.scene.sql(sql);
        let position = self.scene.position();
        self.scene.wait_confirmed(position);
    }

    /// Runs `sql` without change events.
    fn hide(&mut self, sql: &str) {
        super::without_events(&mut self.scene, sql);
    }

    fn warnings(&mut self) -> String {
        let status = self.walpost.get("/status").json();
        let causes = status["connectors"][0]["loss_causes"].as_array().unwrap();
        causes.iter().map(|it| it["cause"].to_string()).collect()
    }

    fn topic(&self, table: &str) -> String {
        topic(&self.scene, table)
    }
}

/// It neither takes an automatic snapshot nor compares a table, so that the commands find the differences.
fn every_table(scene: &Scene) -> Connector {
    (connector(scene).without("table.include.list"))
        .set("migration.strategy", "report")
        .set("migration.snapshot.max.rows", "0")
        .set("topic.creation.default.partitions", "3")
        .set("topic.creation.default.replication.factor", "1")
}

/// The states that have keys, such as `2 equal, 1 stale`.
fn counts(result: &Value) -> String {
    let members = result.as_object().unwrap().iter();
    let counts = members.filter(|(name, count)| *name != "repaired" && count.as_u64() > Some(0));
    Vec::from_iter(counts.map(|(name, count)| format!("{count} {name}"))).join(", ")
}

fn table<'a>(result: &'a Value, name: &str) -> &'a Value {
    let mut tables = result["tables"].as_array().unwrap().iter();
    tables
        .find(|it| it["table"] == format!("public.{name}"))
        .unwrap()
}
