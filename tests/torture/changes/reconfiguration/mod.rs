//! Rounds that change settings between their writes. The topic must then equal the table unless the status has a
//! problem, and walpost's steps must make it equal. A renamed topic and added partitions must need no step.
//!
//! Each round has its own database and connector, and no faults.

mod file;
mod plan;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use serde_json::Value;

use super::JSON_CONVERTER;
use crate::plan::mixed;
use crate::settings::Settings;
use crate::source;
use crate::stage::Servers;
use crate::support::advice::{self, Follower, Meanwhile, Prediction, describe};
use crate::support::checker::Promise;
use crate::support::scene::REPORT_STATISTICS;
use crate::support::table_oracle::problems;
use crate::support::{Scene, Walpost, connector, table_oracle, wait};
use crate::transports::Transports;
use file::ConnectorFile;
use plan::{Change, Plan, Process};

const STRING_CONVERTER: &str = "org.apache.kafka.connect.storage.StringConverter";
const EXTRACT_KEY: &str = "org.apache.kafka.connect.transforms.ExtractField$Key";
const REGEX_ROUTER: &str = "org.apache.kafka.connect.transforms.RegexRouter";

/// How long a running connector may take for the check of the catalog that the test has requested.
const NOTICES_WITHIN: Duration = Duration::from_secs(10);

/// How often the operator returns to the status for further steps.
const MAX_PASSES: usize = 3;

/// Plays round `number`. An error describes the round and its failure.
pub(crate) fn play(servers: &Servers, settings: &Settings, number: u64) -> Result<(), String> {
    let began = Instant::now();
    let mut rng = mixed(settings.seed ^ 0x5E77, number);
    let promise = settings.delivery.unwrap_or(source::in_turn(number));
    let plan = Plan::draw(&mut rng, promise);
    let mut transports = Transports::new(settings);
    let mut round = Round::open(servers, &plan, rng, &mut transports);
    if let Err(failure) = round.change_settings().and_then(|()| round.judge()) {
        return Err(format!(
            "\ntorture: FAILED in round {number}, with changed settings: {plan:?}\n  {failure}\n{}\
             walpost's last warnings:\n{}\n{}",
            round.transcript,
            round.walpost.complaints().join("\n"),
            settings.again(number)
        ));
    }
    transports.count_round();
    println!(
        "torture: passed round {number} in {} s, with changed settings: {plan:?}; steps: {}",
        began.elapsed().as_secs(),
        round.steps.join(", ")
    );
    round.close();
    Ok(())
}

struct Round<'a> {
    plan: &'a Plan,
    rng: Rng,
    scene: Scene,
    file: ConnectorFile,
    /// The latest process, which may have ended.
    walpost: Walpost,
    /// Of its start, until the next wait for delivery.
    prediction: Option<Prediction>,
    /// The labels of the steps that were taken.
    steps: Vec<String>,
    transcript: String,
}

impl<'a> Round<'a> {
    fn open(servers: &Servers, plan: &'a Plan, rng: Rng, transports: &mut Transports) -> Self {
        servers.gateways.clear_faults();
        let mut scene = Scene::bare(
            "settings",
            Arc::clone(&servers.postgres),
            Arc::clone(&servers.kafka),
        );
        scene.sql(table::DEFINITION);
        if plan.has_full_identity {
            scene.sql("alter table item replica identity full");
        }
        let replicas = servers.kafka.replicas().to_string();
        let worker = scene
            .worker_for(plan.promise == Promise::ExactlyOnce)
            .set("offset.storage.replication.factor", &replicas)
            .transport(transports.draw(0));
        let mut connector = table_oracle::configure(scene.connector())
            .set("table.include.list", "public.item")
            .set("publication.autocreate.mode", "filtered")
            .set("snapshot.mode", "initial")
            .set("status.update.interval.ms", "500")
            .set("topic.creation.default.partitions", "2")
            .set("topic.creation.default.replication.factor", &replicas);
        // The publication that walpost creates then lacks the operation too.
        if let (Change::Skipped(letter), _) = plan.changes[0] {
            connector = connector.set("skipped.operations", &format!("{letter},t"));
        }
        let files = connector::write_files(&worker, &[&connector]);
        Self {
            plan,
            rng,
            scene,
            file: ConnectorFile {
                path: files.last().unwrap().into(),
            },
            prediction: Some(Prediction::make(&files, Meanwhile::Nothing)),
            walpost: Walpost::start_files(files, &[]).allowing_any_warning(),
            steps: Vec::new(),
            transcript: String::new(),
        }
    }

    fn change_settings(&mut self) -> Result<(), String> {
        self.resume()?;
        let plan = self.plan;
        for &(change, process) in &plan.changes {
            self.transcript += &format!("change: {change:?}\n");
            self.write();
            match process {
                Process::Running => {}
                Process::Stopped => self.stop(),
                Process::Killed => self.walpost.kill(),
            }
            self.write();
            self.apply(change)?;
            self.write();
            let is_in_file = !matches!(
                change,
                Change::Partitions | Change::Published { .. } | Change::DeferrableKey
            );
            if is_in_file || process != Process::Running {
                self.restart()?;
            }
            self.write();
            let status = self.resume()?;
            if plan.is_harmless() {
                expect_well(&status, "after a harmless change")?;
            }
        }
        Ok(())
    }

    fn apply(&mut self, change: Change) -> Result<(), String> {
        match change {
            Change::KeyTransform => self
                .file
                .toggle_transform("key", &[("type", EXTRACT_KEY), ("field", "id")]),
            Change::KeyConverter => {
                self.file
                    .toggle("key.converter", STRING_CONVERTER, Some(JSON_CONVERTER));
            }
            Change::KeySchemas => {
                self.file
                    .toggle("key.converter.schemas.enable", "true", Some("false"));
            }
            Change::KeyColumns => {
                self.file
                    .toggle("message.key.columns", "public.item:tenant,id", None);
            }
            Change::Topic => self.file.toggle_transform(
                "route",
                &[
                    ("type", REGEX_ROUTER),
                    ("regex", "(.+)"),
                    ("replacement", "$1.other"),
                ],
            ),
            Change::Partitions => {
                for (topic, partitions) in table::topics(&self.scene) {
                    self.scene.kafka.grow_topic(&topic, partitions + 1);
                }
            }
            Change::Partitioner => {
                self.file
                    .toggle("producer.override.partitioner", "consistent_random", None);
            }
            Change::Skipped(letter) => {
                self.file.set("skipped.operations", &format!("{letter},t"));
                self.restart()?;
                self.write();
                self.resume()?;
                self.file.set("skipped.operations", "t");
            }
            Change::Published {
                operations,
                is_restored,
            } => {
                self.publish(operations);
                if is_restored {
                    self.write();
                    self.publish("insert, update, delete");
                }
            }
            Change::DeferrableKey => self.shift_deferrable_key()?,
            Change::ValueSchemas => {
                self.file
                    .toggle("value.converter.schemas.enable", "true", Some("false"));
            }
            Change::ValueDecimals => {
                self.file
                    .toggle("value.converter.decimal.format", "NUMERIC", None);
            }
        }
        Ok(())
    }

    fn publish(&mut self, operations: &str) {
        let name = self.scene.name.clone();
        self.scene.sql(&format!(
            "alter publication {name} set (publish = '{operations}'); {REPORT_STATISTICS}"
        ));
    }

    /// The key stays deferrable until walpost has met it, because only a snapshot follows otherwise. walpost then stops, unless
    /// the file names a key, in which case no step brings the earlier key back.
    fn shift_deferrable_key(&mut self) -> Result<(), String> {
        self.scene.sql(
            "alter table item replica identity full, drop constraint item_pkey, add primary key (id) deferrable",
        );
        self.scene.sql("update item set id = id + 1");
        self.write();
        if !self.walpost.is_running() {
            self.restart()?;
        }
        self.resume()?;
        self.scene
            .sql("alter table item drop constraint item_pkey, add primary key (id)");
        Ok(())
    }

    fn judge(&mut self) -> Result<(), String> {
        if self.plan.needs_no_step() {
            self.expect_equal_by_itself()?;
        }
        self.expect_no_silent_difference("after the changes")?;
        self.restart()?;
        self.expect_no_silent_difference("after a restart")?;
        // Further writes show whether the steps have removed the cause. They can also bring a new problem.
        let mut passes = 0;
        let probe = loop {
            self.operate(Follower::follow)?;
            self.write();
            let probe = table::insert_probe(&mut self.scene);
            passes += 1;
            match expect_well(&self.resume()?, "after all steps") {
                Ok(()) => break probe,
                Err(failure) if passes == MAX_PASSES => return Err(failure),
                Err(_) => {}
            }
        };
        if self.plan.needs_no_step() && !self.steps.is_empty() {
            return Err("the changes have needed steps".to_owned());
        }
        match table::difference(&mut self.scene, probe) {
            Some(difference) => Err(format!("all is well after the steps, but {difference}")),
            None => Ok(()),
        }
    }

    fn expect_equal_by_itself(&mut self) -> Result<(), String> {
        let probe = table::insert_probe(&mut self.scene);
        let began = Instant::now();
        // The connector can catch up before it has checked the catalog, and planned a snapshot.
        loop {
            let status = self.resume()?;
            let verdict = match table::difference(&mut self.scene, probe) {
                Some(difference) => Err(format!("without a step, {difference}")),
                None => expect_well(&status, "without a step"),
            };
            if verdict.is_ok() || began.elapsed() > wait::SOON {
                return verdict;
            }
            wait::pause(began);
        }
    }

    fn expect_no_silent_difference(&mut self, when: &str) -> Result<(), String> {
        let probe = table::insert_probe(&mut self.scene);
        self.resume()?;
        let Some(difference) = table::difference(&mut self.scene, probe) else {
            return Ok(());
        };
        self.transcript += &format!("{when}, {difference}\n");
        let began = Instant::now();
        while problems(&self.walpost.get("/status").json()).is_empty() {
            if began.elapsed() > NOTICES_WITHIN {
                return Err(format!("all is well {when}, but {difference}"));
            }
            wait::pause(began);
        }
        Ok(())
    }

    /// Waits until all commits are delivered, with only the steps that this needs. Returns the status.
    fn resume(&mut self) -> Result<Value, String> {
        self.operate(Follower::resume)
    }

    fn operate(
        &mut self,
        action: impl FnOnce(&mut Follower, &mut Walpost, &mut postgres::Client) -> Result<Value, String>,
    ) -> Result<Value, String> {
        let mut follower =
            Follower::new(&self.file.path).checking(Meanwhile::Nothing, self.prediction.take());
        let result = action(&mut follower, &mut self.walpost, self.scene.client());
        self.transcript += &follower.transcript;
        self.steps
            .extend(follower.taken.iter().map(advice::Step::label));
        result
    }

    fn write(&mut self) {
        table::write(&mut self.scene, &mut self.rng, self.plan.has_full_identity);
    }

    fn stop(&mut self) {
        if self.walpost.is_running() {
            self.walpost.terminate();
        }
        advice::wait_for_disconnect(self.scene.client());
    }

    /// Half of the starts meet the next writes. The others settle first, so that `check` must predict any stop.
    fn restart(&mut self) -> Result<(), String> {
        self.stop();
        let meanwhile = [Meanwhile::Nothing, Meanwhile::Writes][self.rng.usize(..2)];
        self.prediction = Some(Prediction::make(self.walpost.arguments(), meanwhile));
        self.walpost = self.walpost.again();
        if meanwhile == Meanwhile::Nothing {
            self.resume()?;
        }
        Ok(())
    }

    fn close(mut self) {
        self.stop();
        let name = self.scene.name.clone();
        self.scene.drop_slot();
        self.scene.reconnect_to("postgres");
        self.scene
            .sql(&format!("drop database {name} with (force)"));
        for topic in self.scene.kafka.topics().keys() {
            if topic.contains(&name) {
                self.scene.kafka.delete_topic(topic);
            }
        }
    }
}

fn expect_well(status: &Value, when: &str) -> Result<(), String> {
    match problems(status).first() {
        Some(problem) => Err(format!("a problem {when}: {}", describe(problem))),
        None => Ok(()),
    }
}
