//! One round's databases, its repairs, and what they must achieve.

use std::fmt;
use std::path::Path;
use std::thread::JoinHandle;

use super::consumer::Consumer;
use super::database::{CONTESTED, Database, Key, MISSING, ORPHANED, QUIET, STALE, Table};
use super::draw::{Hazard, Mark, Rename};
use crate::changes::marker;
use crate::plan::Store;
use crate::source;
use crate::stage::{Servers, Stage};
use crate::support::checker::{Breach, Findings, Promise};
use crate::support::command::Finished;

const DIFFERENT: &str = "verdict: the topics differ";

/// More than both databases have keys.
const ALL_DELETES: u32 = 1000;

pub(super) struct Trial<'a> {
    servers: &'a Servers,
    rng: fastrand::Rng,
    hazard: Hazard,
    promise: Promise,
    pub(super) first: Database,
    second: Option<Database>,
    pub(super) consumer: Consumer,
    written_tables: Vec<Table>,
    /// `--max-deletes` of the next repair.
    max_deletes: Option<u32>,
    /// The equal keys that the third oracle has checked in each database, summed over the repairs.
    checked_in_first: usize,
    checked_in_second: usize,
    pub(super) findings: Findings,
}

impl<'a> Trial<'a> {
    pub(super) fn start(
        servers: &'a Servers,
        mut rng: fastrand::Rng,
        hazard: Hazard,
        promise: Promise,
    ) -> Self {
        servers.gateways.clear_faults();
        let mut first = Database::first(servers);
        let prefix = hazard.topic_prefix(first.name());
        let consumer = Consumer::of_new_topics(&servers.kafka, &prefix);
        let start = |database: &mut Database, hazard: Hazard| {
            let (worker, connector) = source::common_files(
                servers,
                &database.stage,
                (promise, Store::Topic),
                Path::new(""),
            );
            database
                .stage
                .start(1, &worker, &hazard.configure(connector, &prefix), &[]);
            // Once an offset is stored, no restart repeats the snapshot.
            database.wait_delivered();
        };
        start(&mut first, hazard);
        first.insert(STALE);
        first.insert(ORPHANED);
        let mut second = None;
        if let Hazard::SecondConnector(mark) = hazard {
            // Its snapshot is the later one, so the contested keys equal its rows.
            let database = second.insert(if rng.bool() {
                Database::second(servers)
            } else {
                Database::second_without_own_keys(servers)
            });
            start(
                database,
                Hazard::SecondConnector(mark.of_second_connector()),
            );
        }
        Self {
            servers,
            rng,
            hazard,
            promise,
            first,
            second,
            consumer,
            written_tables: Table::ALL.to_vec(),
            max_deletes: None,
            checked_in_first: 0,
            checked_in_second: 0,
            findings: Findings::default(),
        }
    }

    pub(super) fn spawn_writers(&mut self) -> Vec<JoinHandle<()>> {
        let mut writers = Vec::new();
        let databases = self.second.iter().chain([&self.first]);
        for database in databases.filter(|it| it.has_own_keys()) {
            for table in &self.written_tables {
                writers.push(database.spawn_writer(&mut self.rng, *table));
            }
        }
        writers
    }

    /// Makes the topics differ from the first database, adds the hazard, and repairs them.
    pub(super) fn judge(&mut self) {
        self.first.stage.walposts[0].wait_streaming();
        self.catch_up();
        let is_shared = self.second.is_some();
        self.expect_equal("the stream", |key| {
            !(is_shared && CONTESTED.contains(&key.id))
        });
        self.first.change_without_events();
        match self.hazard {
            Hazard::AgedTopic => self.repair_aged_topic(),
            Hazard::ChangedDefault(table) => self.repair_after_default(table),
            Hazard::SecondConnector(mark) => self.repair_shared_topics(mark),
            Hazard::LostTransform(_, rename) => self.repair_after_rename(rename),
        }
    }

    /// A lost insert looks like an expired record, so the repair takes a snapshot.
    fn repair_aged_topic(&mut self) {
        let last = Key {
            table: Table::Accounts,
            id: self.rng.u32(QUIET),
        };
        self.consumer.expire_through(&self.servers.kafka, last);
        self.repair(0, "verdict: partly verified");
        self.expect_equal("the repair", |_| true);
    }

    fn repair_after_default(&mut self, table: Table) {
        self.first.sql(&format!(
            "alter table {} alter consent set default true",
            table.name()
        ));
        match table {
            Table::Accounts => {
                self.repair(0, "verdict: verified");
                self.expect_equal("the repair", |_| true);
            }
            // A whole snapshot would replace the nulls.
            Table::Logins => {
                self.repair(3, DIFFERENT);
                self.expect_equal("the repair", |key| key.table == Table::Accounts);
            }
        }
    }

    /// `logins` remains different if the second database has marked keys, which forbid its snapshot, or keys of
    /// its own, which cannot be deleted.
    fn repair_shared_topics(&mut self, mark: Mark) {
        self.repair(3, DIFFERENT);
        self.expect_equal("the repair", |key| {
            let is_marked = mark != Mark::None && STALE.contains(&key.id);
            key.table == Table::Accounts && (is_marked || MISSING.contains(&key.id))
        });
        let is_doubtful = self.has_unmarked_second();
        let max_deletes = if is_doubtful && self.rng.bool() {
            0
        } else {
            ALL_DELETES
        };
        self.max_deletes = Some(max_deletes);
        // If all orphaned keys have this connector's mark, the first repair has deleted them.
        let deletes_orphans = max_deletes > 0 || mark == Mark::HeaderOfFirst;
        if is_doubtful && deletes_orphans && self.has_only_contested_keys() {
            self.repair(0, "verdict: verified");
        } else {
            self.repair(3, DIFFERENT);
        }
        if is_doubtful {
            self.expect_equal("--max-deletes", |key| {
                max_deletes > 0 || !ORPHANED.contains(&key.id)
            });
        }
    }

    fn repair_after_rename(&mut self, rename: Rename) {
        // With `warn`, walpost publishes the new changes of a table that has lost its rules.
        self.written_tables = vec![Table::Logins];
        self.first.sql(match rename {
            Rename::Column => "alter table accounts rename ssn to tax",
            Rename::Table => "alter table accounts rename to accounts_renamed",
        });
        // The request for `logins` makes walpost list the tables, so an automatic snapshot would precede it.
        let output = self.repair(0, "verdict: partly verified");
        self.expect_equal("the repair", |key| key.table == Table::Logins);
        marker::search(
            &self.first.stage,
            &self.first.topics(),
            None,
            &mut self.findings,
        );
        assert_eq!(
            marker::excerpt(&output.text()),
            None,
            "in the output of verify"
        );
        if !output
            .stdout
            .contains("a mask or filter no longer applies to it")
        {
            let text = format!("the lost transform is not named: {output:?}");
            self.findings.breach(Breach::Misreported, text);
        }
    }

    /// Runs `verify --repair`, whose last line must contain `verdict`.
    fn repair(&mut self, exit_code: i32, verdict: &str) -> Finished {
        let url = format!("127.0.0.1:{}", self.first.stage.walposts[0].port());
        let max_deletes = self.max_deletes.map(|count| count.to_string());
        let mut words = vec!["verify", "--repair", "--url", &url];
        if let Some(count) = &max_deletes {
            words.extend(["--max-deletes", count.as_str()]);
        }
        let output = self.without_harm(|stage| stage.run(&words));
        let last_line = output.stdout.lines().next_back().unwrap_or_default();
        if output.code != Some(exit_code) || !last_line.contains(verdict) {
            let text = format!("expected exit code {exit_code} and {verdict:?}: {output:?}");
            self.findings.breach(Breach::Misreported, text);
        }
        output
    }

    /// Runs a `command` beside writers, and applies the third oracle. The consumer must have caught up.
    fn without_harm<T>(&mut self, command: impl FnOnce(&Stage) -> T) -> T {
        let first_before = self.consumer.compare(&mut self.first);
        let second_before = self.second.as_mut().map(|it| self.consumer.compare(it));
        let writers = self.spawn_writers();
        let result = command(&self.first.stage);
        writers.into_iter().for_each(|it| it.join().unwrap());
        self.catch_up();
        let after = self.consumer.compare(&mut self.first);
        self.checked_in_first +=
            after.check_since(&first_before, "the first database", &mut self.findings);

        // A mark leaves no doubt that --max-deletes could override.
        let overriding = self.max_deletes.filter(|_| self.has_unmarked_second());
        let is_excused = |key: &Key| match overriding {
            None => false,
            Some(0) => CONTESTED.contains(&key.id),
            Some(_) => true,
        };
        if let (Some(second), Some(mut before)) = (&mut self.second, second_before) {
            let mut after = self.consumer.compare(second);
            before.excuse(is_excused);
            after.excuse(is_excused);
            self.checked_in_second +=
                after.check_since(&before, "the second database", &mut self.findings);
        }
        result
    }

    fn has_unmarked_second(&self) -> bool {
        matches!(self.hazard, Hazard::SecondConnector(mark) if mark.of_second_connector() == Mark::None)
    }

    fn has_only_contested_keys(&self) -> bool {
        self.second.as_ref().is_some_and(|it| !it.has_own_keys())
    }

    fn catch_up(&mut self) {
        self.first.wait_delivered();
        if let Some(second) = &mut self.second
            && second.has_own_keys()
        {
            second.wait_delivered();
        }
        self.servers.gateways.without_writes(|| ());
        self.consumer.catch_up();
    }

    /// The third oracle alone would accept a repair that publishes nothing.
    fn expect_equal(&mut self, step: &str, is_expected: impl Fn(&Key) -> bool) {
        let wrong = self.consumer.compare(&mut self.first).wrong;
        for key in wrong.into_iter().filter(is_expected) {
            self.findings
                .breach(Breach::Lost, format!("{step} has left {key:?} wrong"));
        }
    }

    pub(super) fn close(self) {
        drop(self.consumer);
        // The shared topics are removed with the first database.
        if let Some(second) = self.second {
            second.remove();
        }
        self.first.remove();
    }
}

impl fmt::Display for Trial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "repairs with {:?}, {:?}", self.hazard, self.promise)?;
        if self.has_only_contested_keys() {
            write!(f, ", only contested keys")?;
        }
        if let Some(count) = self.max_deletes {
            write!(f, ", then --max-deletes {count}")?;
        }
        write!(f, "; {} equal keys checked for harm", self.checked_in_first)?;
        if self.second.is_some() {
            write!(f, ", and {} of the second database", self.checked_in_second)?;
        }
        Ok(())
    }
}
