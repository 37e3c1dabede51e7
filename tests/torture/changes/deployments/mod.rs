//! Migrations for which Postgres sends no change, under a file without any safety property. A topic must equal its
//! table without any command, unless its migration needs a decision. [`TableOracle`] then judges the commands.
//!
//! The other acts need each key's exact history, which a changed key or a repair would break.

mod statements;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use statements::{HIDING, ITEMS, LOADED, Migration, NARROW, NEW_COLUMNS, PARTITIONED, RETURNING};

use super::load::{self, Statement, Transaction};
use super::mixed;
use crate::act::Act;
use crate::plan::{Fault, Plan, Side, Store};
use crate::source;
use crate::stage::{Servers, Stage};
use crate::support::checker::{Breach, Findings, Promise};
use crate::support::table_oracle::{self, HIDDEN_COLUMN, TableOracle};
use crate::support::{Connector, Worker, cleanup, wait};

/// Where each round begins in the shuffled migrations. Each half of the act has all, and no table has one twice.
const FIRST_MIGRATIONS: [usize; 4] = [0, 11, 5, 16];

/// A process that follows a killed one may have waited for the slot, and then compares all tables.
const NO_TAKEOVER_DELAY: (&str, &str) = ("WALPOST_TAKEOVER_DELAY_MS", "0");

/// One round. Every second one has a backlog.
#[derive(Debug, Default)]
struct Deployment {
    /// Of the round in its act.
    index: usize,
    has_backlog: bool,
    /// In the order of [`ITEMS`].
    migrations: Vec<Migration>,
}

impl Deployment {
    fn draw(seed: u64, round: u64) -> Self {
        // All rounds of an act draw the same numbers.
        let mut rng = mixed(seed ^ 0xDE91, round / 4);
        let index = usize::try_from(round % 4).unwrap();
        let mut all = Migration::ALL;
        rng.shuffle(&mut all);
        all.rotate_left(FIRST_MIGRATIONS[index]);
        Self {
            index,
            has_backlog: index % 2 == rng.usize(..2),
            migrations: all[..ITEMS.len()].to_vec(),
        }
    }

    fn selected_tables(&self) -> Vec<String> {
        let tables = all_tables().filter(|it| *it != RETURNING || self.index % 2 == 1);
        tables.map(str::to_owned).collect()
    }

    /// The tables whose topics walpost must keep right by itself. [`PARTITIONED`] and [`RETURNING`] have lost rows.
    fn unattended_tables(&self) -> Vec<String> {
        ITEMS
            .into_iter()
            .zip(&self.migrations)
            .filter(|(_, migration)| !migration.needs_decision())
            .map(|(table, _)| table)
            .chain([LOADED])
            .chain((self.index > 0).then_some(NARROW))
            .map(str::to_owned)
            .collect()
    }

    /// Half of the migrations have no change before them, and half none after them, for the stream to describe.
    fn transactions(&self, rng: &mut fastrand::Rng, publication: &str) -> Vec<Transaction> {
        let mut migrations = vec![
            (PARTITIONED, statements::remove_partition(rng, self.index)),
            (LOADED, statements::load_unlogged(self.index)),
        ];
        for (table, migration) in ITEMS.into_iter().zip(&self.migrations) {
            migrations.push((table, migration.sql(table, publication)));
        }
        rng.shuffle(&mut migrations);
        let mut all = vec![statements::change_rows(rng, RETURNING)];
        all.extend(statements::migrate_narrow(self.index));
        for (table, migration) in migrations {
            if rng.bool() {
                all.push(statements::change_rows(rng, table));
            }
            all.push(migration);
            if rng.bool() {
                all.push(statements::change_rows(rng, table));
            }
            if !self.has_backlog {
                // Spreads the migrations over the faults.
                all.push("select pg_sleep(0.08)".to_owned());
            }
        }
        all.into_iter()
            .map(|sql| vec![Statement::Sql(sql)])
            .collect()
    }
}

fn all_tables() -> impl Iterator<Item = &'static str> {
    ITEMS
        .into_iter()
        .chain([PARTITIONED, RETURNING, NARROW, LOADED])
}

fn selecting(connector: &Connector, tables: &[String]) -> Connector {
    let labels = Vec::from_iter(tables.iter().map(|table| format!("public.{table}")));
    connector
        .clone()
        .set("table.include.list", &labels.join(","))
}

pub(crate) struct Deployments {
    stage: Stage,
    seed: u64,
    store: Store,
    promise: Promise,
    worker: Worker,
    connector: Connector,
    deployment: Deployment,
    /// The round ends when the connector has confirmed this LSN.
    goal: i64,
    oracle: TableOracle,
    findings: Findings,
}

impl Deployments {
    pub(crate) fn open(servers: &Servers, seed: u64, number: u64, promise: Promise) -> Self {
        let mut stage = Stage::new(servers, "true");
        let name = stage.scene.name.clone();
        stage.scene.sql(&statements::schema(&name));
        servers.gateways.clear_faults();
        // A changed key needs a second snapshot only with several partitions.
        let topics = all_tables().map(|table| format!("{name}.public.{table}"));
        let topics = Vec::from_iter(topics.zip([1, 3].into_iter().cycle()));
        servers.kafka.create_topics(&topics, &[]);
        let store = source::store(seed, number, promise);
        let offset_file = cleanup::folder("offsets").join("offsets");
        let (worker, connector) =
            source::common_files(servers, &stage, (promise, store), &offset_file);
        // A column that only a pattern accepts would rule out automatic snapshots.
        let accepted = NEW_COLUMNS.map(|column| format!("public.{HIDING}.{column}"));
        let connector = table_oracle::configure(connector)
            .set("publish.via.partition.root", "true")
            .set(
                "column.exclude.list",
                &format!("public.{HIDING}.{HIDDEN_COLUMN}"),
            )
            .set("column.rule.mismatch.accept.list", &accepted.join(","));
        let tables = Vec::from_iter(all_tables().map(str::to_owned));
        stage.start(
            1,
            &worker,
            &selecting(&connector, &tables),
            &[NO_TAKEOVER_DELAY],
        );
        table_oracle::settle(&stage.scene, &mut stage.walposts[0]).unwrap();
        Self {
            oracle: TableOracle::new(&stage.scene),
            stage,
            seed,
            store,
            promise,
            worker,
            connector,
            deployment: Deployment::default(),
            goal: 0,
            findings: Findings::default(),
        }
    }
}

impl Act for Deployments {
    fn name(&self) -> String {
        format!(
            "{:?}, {:?}, {:?}",
            self.deployment, self.promise, self.store
        )
    }

    fn side(&self) -> Side {
        Side::Source(self.store, self.promise)
    }

    fn stage(&mut self) -> &mut Stage {
        &mut self.stage
    }

    fn findings(&mut self) -> &mut Findings {
        &mut self.findings
    }

    /// Keeps the faults that end at once, which leaves time for the repairs.
    fn adapt(&self, plan: &mut Plan) {
        plan.faults.retain(|(_, fault)| {
            matches!(
                fault,
                Fault::Kill | Fault::Terminate | Fault::Cut(_) | Fault::EndSessions
            )
        });
    }

    fn write(&mut self, plan: &Plan) -> Vec<JoinHandle<()>> {
        self.deployment = Deployment::draw(self.seed, plan.round);
        let connector = selecting(&self.connector, &self.deployment.selected_tables());
        self.stage.stop();
        self.stage.rewrite_files(&self.worker, &connector);
        let server = Arc::clone(&self.stage.scene.postgres);
        let name = self.stage.scene.name.clone();
        // A key that moved would be in two partitions, or its last record in one that the oracle does not read.
        let topic = format!("{name}.public.{}", ITEMS[self.deployment.index]);
        let kafka = &self.stage.scene.kafka;
        kafka.grow_topic(&topic, kafka.topics()[&topic] + 1);
        let mut rng = mixed(self.seed ^ 0x10AD, plan.round);
        let transactions = self.deployment.transactions(&mut rng, &name);
        let migrate = move || load::write(&server, &name, &transactions);
        if self.deployment.has_backlog {
            migrate();
            self.stage.check_and_start_again().unwrap();
            Vec::new()
        } else {
            self.stage.check_and_start_again().unwrap();
            self.stage.walposts[0].wait_streaming();
            vec![thread::spawn(migrate)]
        }
    }

    fn look(&mut self, _patience: Duration) {
        thread::sleep(wait::POLL);
    }

    fn probe(&mut self, _when: &str) {}

    fn finish(&mut self) {
        // The offset of a change is stored at once, and that of an idle stream after an interval.
        self.stage.scene.sql(&statements::insert(PARTITIONED, 1));
        self.goal = self.stage.scene.position();
    }

    fn arrived(&mut self) -> Result<(), String> {
        match self.stage.scene.confirmed() {
            Some(confirmed) if confirmed >= self.goal => Ok(()),
            confirmed => Err(format!(
                "the slot is at {confirmed:?}, not at {}",
                self.goal
            )),
        }
    }

    fn conclude(&mut self) {
        let tables = self.deployment.selected_tables();
        let unattended = self.deployment.unattended_tables();
        let (scene, walpost) = (&mut self.stage.scene, &mut self.stage.walposts[0]);
        match self.oracle.differences(scene, walpost, &unattended) {
            Ok(differences) => {
                for (table, difference) in differences {
                    let text = format!("{table} needs a command, because {difference}");
                    self.findings.breach(Breach::Altered, text);
                }
            }
            Err(text) => self.findings.breach(Breach::Stuck, text),
        }
        if !self.findings.is_empty() {
            return;
        }
        match self.oracle.check(scene, walpost, &tables) {
            Ok(repaired) => println!(
                "torture: passed {}; commands have repaired {repaired} tables",
                self.name()
            ),
            Err(text) => self.findings.breach(Breach::Misreported, text),
        }
    }

    fn sums(&self) -> (u64, u64) {
        (self.oracle.records_read(), 0)
    }

    fn close(mut self: Box<Self>) {
        self.stage.stop();
        let scene = &mut self.stage.scene;
        let name = scene.name.clone();
        scene.drop_slot();
        scene.reconnect_to("postgres");
        scene.sql(&format!("drop database {name} with (force)"));
        for topic in scene.kafka.topics().into_keys() {
            if topic.starts_with(&name) {
                scene.kafka.delete_topic(&topic);
            }
        }
    }
}
