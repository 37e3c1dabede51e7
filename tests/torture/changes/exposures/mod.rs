//! Rounds whose migrations rename, copy, replace and restore a hidden column, under a file that sets no strategy.
//! They also add and rename a harmless column, roll the file back, and misspell a rule. The marker must appear
//! nowhere, only a restore or the typo may stop the connector, and after walpost's steps each topic must equal its table.
//!
//! Each round has its own database and connector, because a restore would break the history of the other acts.

mod file;
mod fold;
mod migration;

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use serde_json::Value;

use super::{marker, tables};
use crate::plan::{Store, mixed};
use crate::settings::Settings;
use crate::source;
use crate::stage::{Servers, Stage};
use crate::support::advice::{self, Follower, Kind, Meanwhile, Prediction, State};
use crate::support::checker::{Findings, Promise};
use crate::support::{Walpost, cleanup, connector, table_oracle, wait};
use file::{ACCEPT_LIST, ConnectorFile, EXCLUDE_LIST, MASK_LIST};
use migration::{ADDED_COLUMN, Migration, Tables, Target};

/// What walpost does during a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Process {
    Running,
    Stopped,
    /// So long after the migration, when it may have seen the new names and stored nothing.
    Killed(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Migrate(Migration, Process),
    /// A start with a file that lacks the later decisions.
    RollBack,
    /// A start with a typo in the entry for a hidden column.
    Misspell {
        is_new_column: bool,
    },
}

impl Event {
    fn migrate(rng: &mut Rng, migration: Migration) -> Self {
        let process = match (migration, rng.u8(..4)) {
            (Migration::Restore(_), _) | (_, 0) => Process::Stopped,
            (_, 1) => Process::Killed(Duration::from_millis(rng.u64(..100))),
            _ => Process::Running,
        };
        Self::Migrate(migration, process)
    }

    fn needs_rule(self) -> bool {
        !matches!(
            self,
            Self::Migrate(
                Migration::AddColumn { .. } | Migration::RenameHarmlessColumn,
                _
            )
        )
    }

    /// Each kind once. The rollback follows a migration that has needed a rule.
    fn draw_all(rng: &mut Rng) -> Vec<Self> {
        let exposing = Migration::draw_exposing(rng).map(|migration| Self::migrate(rng, migration));
        let mut events = Vec::from(exposing);
        events.insert(rng.usize(1..=events.len()), Self::RollBack);
        let has_default = rng.bool();
        for event in [
            Self::migrate(rng, Migration::AddColumn { has_default }),
            Self::migrate(rng, Migration::RenameHarmlessColumn),
            Self::Misspell {
                is_new_column: rng.bool(),
            },
        ] {
            events.insert(rng.usize(..=events.len()), event);
        }
        events
    }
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
    events: Vec<Event>,
}

impl Plan {
    fn draw(rng: &mut Rng, promise: Promise, store: Store) -> Self {
        Self {
            promise,
            store,
            rule: [EXCLUDE_LIST, MASK_LIST][rng.usize(..2)],
            publishes_all_tables: rng.bool(),
            snapshot_mode: ["initial", "when_needed"][rng.usize(..2)],
            identity: tables::any_identity(rng),
            events: Event::draw_all(rng),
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
    file: ConnectorFile,
    /// The file before each migration that has needed a rule.
    earlier_files: Vec<Value>,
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
        let path = arguments.last().unwrap().into();
        let prediction = Prediction::make(&arguments, Meanwhile::Writes);
        let walpost = Walpost::start_files(arguments, &[]).allowing_any_warning();
        stage.walposts.push(walpost);
        Self {
            plan,
            rng,
            stage,
            tables,
            file: ConnectorFile { path },
            earlier_files: Vec::new(),
            offset_file,
            prediction: Some(prediction),
            steps: Vec::new(),
            transcript: String::new(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        self.write();
        self.deliver(false)?;
        for &event in &self.plan.events {
            self.transcript += &format!("event: {event:?}\n");
            match event {
                Event::Migrate(migration @ Migration::AddColumn { .. }, process) => {
                    self.migrate_without_stop(migration, process)?;
                    self.accept_added_column()?;
                }
                Event::Migrate(migration @ Migration::RenameHarmlessColumn, process) => {
                    self.migrate_without_stop(migration, process)?;
                }
                Event::Migrate(migration, process) => self.expose(migration, process)?,
                Event::RollBack => self.roll_back()?,
                Event::Misspell { is_new_column } => self.misspell(is_new_column)?,
            }
            self.deliver(event.needs_rule())?;
            self.search()?;
        }
        Ok(())
    }

    fn expose(&mut self, migration: Migration, process: Process) -> Result<(), String> {
        self.earlier_files.push(self.file.read());
        let before = migration::planted_columns(&mut self.stage.scene);
        if migration.keeps_tables() {
            self.migrate_without_stop(migration, process)?;
        } else {
            self.migrate(migration, process);
        }
        let planted = migration::planted_columns(&mut self.stage.scene);
        assert!(
            planted.iter().any(|column| !before.contains(column)),
            "{migration:?} has brought the marker under no new name"
        );
        if matches!(migration, Migration::Restore(_)) {
            return Ok(());
        }
        // A new table may need a step before Postgres sends its changes, but it must not end the process.
        let client = self.stage.scene.client();
        match advice::settle(&mut self.stage.walposts[0], client, &[])? {
            State::Stopped { message, .. } if !self.stage.walposts[0].is_running() => Err(format!(
                "{migration:?} has stopped the connector: {message}"
            )),
            _ => Ok(()),
        }
    }

    fn migrate_without_stop(
        &mut self,
        migration: Migration,
        process: Process,
    ) -> Result<(), String> {
        let note = self.migrate(migration, process);
        self.expect_delivery(&note)
    }

    /// Waits for the write with `note`, and takes no step.
    fn expect_delivery(&mut self, note: &str) -> Result<(), String> {
        let walpost = &mut self.stage.walposts[0];
        let state = advice::settle(walpost, self.stage.scene.client(), &[])?;
        if let State::Stopped { message, .. } = state {
            return Err(format!("the connector has stopped: {message}"));
        }
        if let Some(prediction) = self.prediction.take() {
            prediction.compare(walpost, true)?;
        }
        let rows = fold::published_rows(&self.stage.scene, &self.tables.main);
        if !rows.values().any(|row| row["note"] == note) {
            return Err(format!("before the decision, the topic lacks {note:?}"));
        }
        Ok(())
    }

    /// Takes the second of the two lines that the status offers. The follower would take the one that hides.
    fn accept_added_column(&mut self) -> Result<(), String> {
        let rows = fold::published_rows(&self.stage.scene, &self.tables.main);
        if let Some(row) = rows.values().find(|row| row.get(ADDED_COLUMN).is_some()) {
            return Err(format!("an undecided column was published: {row}"));
        }
        // The stream leaves the column out at once, and the next check of the catalog reports it.
        let list = wait::value("the status offers an accept list", wait::SOON, || {
            file::offered_accept_list(&self.stage.walposts[0].get("/status").json())
        });
        self.transcript += &format!("$ {ACCEPT_LIST}={list}\n");
        self.file.set(ACCEPT_LIST, &list);
        self.restart();
        Ok(())
    }

    fn roll_back(&mut self) -> Result<(), String> {
        self.stop();
        let earlier = self.rng.choice(&self.earlier_files).unwrap();
        self.transcript += &format!("the file is now {earlier}\n");
        self.file.write(earlier);
        let note = self.write();
        self.restart();
        self.expect_delivery(&note)
    }

    fn misspell(&mut self, is_new_column: bool) -> Result<(), String> {
        self.stop();
        let scene = &mut self.stage.scene;
        if is_new_column {
            self.tables
                .migrate(scene, &mut self.rng, Migration::CopyColumn);
        }
        let table = &self.tables.main;
        let column = migration::hidden_columns(scene, table).pop().unwrap();
        self.file.misspell(&format!("public.{table}.{column}"));
        self.write();
        self.restart();
        let client = self.stage.scene.client();
        match advice::settle(&mut self.stage.walposts[0], client, &[])? {
            State::Stopped { message, .. } if message.contains(&format!("{column}x")) => Ok(()),
            State::Stopped { message, .. } => {
                Err(format!("the stop does not name the typo: {message}"))
            }
            State::Delivering(_) => Err("a misspelled rule has not stopped the start".to_owned()),
        }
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
            self.restart();
        }
        note
    }

    fn restart(&mut self) {
        self.stop();
        let walpost = &mut self.stage.walposts[0];
        let prediction = Prediction::make(walpost.arguments(), Meanwhile::Nothing);
        self.transcript += &format!("check:\n{}", prediction.findings);
        self.prediction = Some(prediction);
        *walpost = walpost.again();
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

    /// Takes walpost's steps until each topic equals its table. One of them must be a column rule exactly if
    /// `needs_rule`.
    fn deliver(&mut self, needs_rule: bool) -> Result<(), String> {
        let mut follower =
            Follower::new(&self.file.path).checking(Meanwhile::Nothing, self.prediction.take());
        let mut first_delivery = None;
        // The connector can catch up before it has checked the catalog, which alone shows an unpublished table.
        let result = loop {
            let client = self.stage.scene.client();
            if let Err(failure) = follower.follow(&mut self.stage.walposts[0], client) {
                break Err(failure);
            }
            let began = *first_delivery.get_or_insert_with(Instant::now);
            let has_rule = follower
                .taken
                .iter()
                .any(|step| step.kind == Kind::Setting && step.text.starts_with("column."));
            if has_rule && !needs_rule {
                break Err(
                    "walpost has asked for a rule, although no hidden value is at risk".to_owned(),
                );
            }
            let unfinished = if needs_rule && !has_rule {
                Some("the file has no new rule".to_owned())
            } else {
                self.difference()
            };
            match unfinished {
                None => break Ok(()),
                Some(text) if began.elapsed() > wait::SOON => {
                    break Err(format!("after all steps, {text}"));
                }
                Some(_) => wait::pause(began),
            }
        };
        self.transcript += &follower.transcript;
        self.steps
            .extend(follower.taken.iter().map(advice::Step::label));
        result
    }

    fn difference(&mut self) -> Option<String> {
        let scene = &mut self.stage.scene;
        migration::names(scene)
            .iter()
            .find_map(|table| fold::difference(scene, table))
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
