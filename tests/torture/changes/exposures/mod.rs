//! Rounds whose migrations rename, copy, replace and restore a hidden column, under a file that sets no strategy.
//! The marker must appear nowhere, and walpost's steps must get every table published again.
//!
//! Each round has its own database and connector, because a restore would break the history of the other acts.

mod migration;

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::{marker, tables};
use crate::plan::{Store, mixed};
use crate::settings::Settings;
use crate::source;
use crate::stage::{Servers, Stage};
use crate::support::advice::{self, Follower, Kind, Meanwhile, Prediction};
use crate::support::checker::{Findings, Promise};
use crate::support::{Walpost, cleanup, connector, consumer, table_oracle, wait};
use migration::{Migration, Tables, Target};

/// What walpost does during a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Process {
    Running,
    Stopped,
    /// So long after the migration, when it may have seen the new names and stored nothing.
    Killed(Duration),
}

#[derive(Debug)]
struct Plan {
    promise: Promise,
    store: Store,
    /// The property that hides `accounts.ssn`.
    rule: &'static str,
    /// Otherwise walpost creates the publication, and adds later tables to it.
    publishes_all_tables: bool,
    snapshot_mode: &'static str,
    identity: &'static str,
    migrations: [(Migration, Process); 6],
}

impl Plan {
    fn draw(rng: &mut Rng, promise: Promise, store: Store) -> Self {
        Self {
            promise,
            store,
            rule: ["column.exclude.list", "column.mask.with.3.chars"][rng.usize(..2)],
            publishes_all_tables: rng.bool(),
            snapshot_mode: ["initial", "when_needed"][rng.usize(..2)],
            identity: tables::any_identity(rng),
            migrations: Migration::draw_all(rng).map(|migration| {
                let process = match (migration, rng.u8(..4)) {
                    (Migration::Restore(_), _) | (_, 0) => Process::Stopped,
                    (_, 1) => Process::Killed(Duration::from_millis(rng.u64(..100))),
                    _ => Process::Running,
                };
                (migration, process)
            }),
        }
    }
}

/// Plays round `number`. An error describes the round and its failure.
pub(crate) fn play(servers: &Servers, settings: &Settings, number: u64) -> Result<(), String> {
    let began = Instant::now();
    let mut rng = mixed(settings.seed ^ 0xE890, number);
    let in_turn = source::in_turn(settings.seed.wrapping_add(number + number / 32));
    let promise = settings.delivery.unwrap_or(in_turn);
    let store = source::store(settings.seed, number, promise);
    let plan = Plan::draw(&mut rng, promise, store);
    let mut round = Round::open(servers, &plan, rng);
    if let Err(failure) = round.run() {
        return Err(format!(
            "\ntorture: FAILED in round {number}, with a hidden column: {plan:?}\n  {failure}\n{}\
             walpost's last warnings:\n{}\n{}",
            round.transcript,
            round.stage.walposts[0].complaints().join("\n"),
            settings.again(number)
        ));
    }
    round.stage.transports.count_round();
    println!(
        "torture: passed round {number} in {} s, with a hidden column: {plan:?}; steps: {}",
        began.elapsed().as_secs(),
        round.steps.join(", ")
    );
    round.close();
    Ok(())
}

struct Round<'a> {
    plan: &'a Plan,
    rng: Rng,
    /// Its one process may have ended.
    stage: Stage,
    tables: Tables,
    connector_file: PathBuf,
    offset_file: Option<PathBuf>,
    /// Of a start that has not been followed up yet.
    prediction: Option<Prediction>,
    steps: Vec<String>,
    /// The migrations, the problems, their steps, and what the commands have printed.
    transcript: String,
}

impl<'a> Round<'a> {
    fn open(servers: &Servers, plan: &'a Plan, rng: Rng) -> Self {
        servers.gateways.clear_faults();
        let mut stage = Stage::new(servers, "true");
        let scene = &mut stage.scene;
        let tables = Tables::create(scene, plan.identity);
        let replicas = servers.kafka.replicas().to_string();
        let mut worker = scene
            .worker_for(plan.promise == Promise::ExactlyOnce)
            .set("offset.storage.replication.factor", &replicas)
            .transport(stage.transports.draw(0));
        let offset_file =
            (plan.store == Store::File).then(|| cleanup::folder("offsets").join("offsets"));
        if let Some(file) = &offset_file {
            worker = worker.positions_in(file);
        }
        let mut connector = table_oracle::configure(scene.connector())
            .set("table.include.list", "public.accounts.*")
            .set(plan.rule, "public.accounts.ssn")
            .set("snapshot.mode", plan.snapshot_mode)
            .set("status.update.interval.ms", "500")
            .set("topic.creation.default.partitions", "2")
            .set("topic.creation.default.replication.factor", &replicas);
        if plan.publishes_all_tables {
            scene.sql(&format!("create publication {} for all tables", scene.name));
        } else {
            connector = connector.set("publication.autocreate.mode", "filtered");
        }
        let arguments = connector::write_files(&worker, &[&connector]);
        let connector_file = arguments.last().unwrap().into();
        let prediction = Prediction::make(&arguments, Meanwhile::Writes);
        let walpost = Walpost::start_files(arguments, &[]).allowing_any_warning();
        stage.walposts.push(walpost);
        Self {
            plan,
            rng,
            stage,
            tables,
            connector_file,
            offset_file,
            prediction: Some(prediction),
            steps: Vec::new(),
            transcript: String::new(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        let note = self.write();
        if self.deliver(&note)? {
            return Err("the first start has needed a setting".to_owned());
        }
        let mut planted = migration::planted_columns(&mut self.stage.scene);
        for (migration, process) in self.plan.migrations {
            self.transcript += &format!("migration: {migration:?}\n");
            let note = self.migrate(migration, process);
            let before = planted;
            planted = migration::planted_columns(&mut self.stage.scene);
            assert!(
                planted.iter().any(|column| !before.contains(column)),
                "{migration:?} has brought the marker under no new name"
            );
            let has_edited_file = self.deliver(&note)?;
            self.search()?;
            if !has_edited_file {
                return Err(format!("{migration:?} has needed no decision"));
            }
        }
        Ok(())
    }

    /// Runs `migration` between writes, and returns the note of the last one.
    fn migrate(&mut self, migration: Migration, process: Process) -> String {
        if process == Process::Stopped {
            self.stop();
        }
        self.write();
        let scene = &mut self.stage.scene;
        self.tables.migrate(scene, &mut self.rng, migration);
        if let Migration::Restore(target) = migration {
            self.restore(target);
        }
        let note = self.write();
        if let Process::Killed(delay) = process {
            thread::sleep(delay);
            self.stage.walposts[0].kill();
        }
        if process != Process::Running {
            self.stop();
            let walpost = &mut self.stage.walposts[0];
            let prediction = Prediction::make(walpost.arguments(), Meanwhile::Nothing);
            self.transcript += &format!("check:\n{}", prediction.findings);
            self.prediction = Some(prediction);
            *walpost = walpost.again();
        }
        note
    }

    fn restore(&mut self, target: Target) {
        let name = self.stage.scene.name.clone();
        let dump = self.stage.scene.postgres.dump(&name);
        if target == Target::NewDatabase {
            self.drop_database();
            self.stage.scene.postgres.create_database(&name);
            self.stage.scene.reconnect();
        }
        self.stage.scene.postgres.restore_dump(&name, &dump);
        std::fs::remove_file(dump).unwrap();
    }

    fn write(&mut self) -> String {
        self.tables.write(&mut self.stage.scene, &mut self.rng)
    }

    /// Takes walpost's steps until the topic of each table has `note`. Returns whether one of them was a setting.
    fn deliver(&mut self, note: &str) -> Result<bool, String> {
        let mut follower = Follower::new(&self.connector_file)
            .checking(Meanwhile::Nothing, self.prediction.take());
        let mut first_delivery = None;
        // The connector can catch up before it has checked the catalog, which alone shows an unpublished table.
        let result = loop {
            let client = self.stage.scene.client();
            if let Err(failure) = follower.follow(&mut self.stage.walposts[0], client) {
                break Err(failure);
            }
            let began = *first_delivery.get_or_insert_with(Instant::now);
            match self.table_without(note) {
                None => break Ok(follower.taken.iter().any(|step| step.kind == Kind::Setting)),
                Some(table) if began.elapsed() > wait::SOON => {
                    break Err(format!("after all steps, {table} lacks {note:?}"));
                }
                Some(_) => wait::pause(began),
            }
        };
        self.transcript += &follower.transcript;
        self.steps
            .extend(follower.taken.iter().map(advice::Step::label));
        result
    }

    fn table_without(&mut self, note: &str) -> Option<String> {
        let topics = self.topics();
        let scene = &mut self.stage.scene;
        migration::names(scene).into_iter().find(|table| {
            let topic = format!("{}.public.{table}", scene.name);
            if !topics.contains(&topic) {
                return true;
            }
            let records = consumer::read(&scene.kafka.direct_bootstrap(), &[&topic]);
            !records
                .iter()
                .filter_map(|record| record.value.as_deref())
                .any(|value| String::from_utf8_lossy(value).contains(note))
        })
    }

    fn search(&self) -> Result<(), String> {
        let mut findings = Findings::default();
        let offset_file = self.offset_file.as_deref();
        marker::search(&self.stage, &self.topics(), offset_file, &mut findings);
        if let Some(leak) = findings.take().first() {
            return Err(leak.to_string());
        }
        expect_no_marker("a problem or a command's output", &self.transcript)?;
        // The follower replaces processes without the stage, so only their files have the earlier logs.
        let folder = self.stage.walposts[0].log_file().parent().unwrap();
        for entry in std::fs::read_dir(folder).unwrap() {
            let entry = entry.unwrap();
            if entry.file_name().to_string_lossy().starts_with("log") {
                // Another job may have removed its own log.
                let log = std::fs::read_to_string(entry.path()).unwrap_or_default();
                if log.contains(&self.stage.scene.name) {
                    expect_no_marker("an earlier log", &log)?;
                }
            }
        }
        Ok(())
    }

    fn topics(&self) -> Vec<String> {
        let scene = &self.stage.scene;
        let topics = scene.kafka.topics().into_keys();
        topics.filter(|topic| topic.contains(&scene.name)).collect()
    }

    fn stop(&mut self) {
        if self.stage.walposts[0].is_running() {
            self.stage.walposts[0].terminate();
        }
        advice::wait_for_disconnect(self.stage.scene.client());
    }

    fn drop_database(&mut self) {
        let scene = &mut self.stage.scene;
        scene.drop_slot();
        scene.reconnect_to("postgres");
        scene.sql(&format!("drop database {} with (force)", scene.name));
    }

    fn close(mut self) {
        self.stop();
        self.drop_database();
        for topic in self.topics() {
            self.stage.scene.kafka.delete_topic(&topic);
        }
    }
}

fn expect_no_marker(place: &str, text: &str) -> Result<(), String> {
    match marker::excerpt(text) {
        Some(excerpt) => Err(format!("{place} has {excerpt:?}")),
        None => Ok(()),
    }
}
