//! The tables of a round, and all that writes to them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use serde::Deserialize;

use crate::changes::load::{self, Statement};
use crate::changes::marker::MARKER;
use crate::stage::{Servers, Stage};
use crate::support::scene::REPORT_STATISTICS;

/// The rows of the writers.
const BUSY: Range<u32> = 0..15;

/// The rows of the initial snapshot, which never change. Only these have a NULL.
pub(super) const QUIET: Range<u32> = 100..130;

/// The quiet keys that the second database has too.
pub(super) const CONTESTED: Range<u32> = 100..105;

/// These are updated, inserted and deleted without change events.
pub(super) const STALE: Range<u32> = 200..205;
pub(super) const MISSING: Range<u32> = 210..215;
pub(super) const ORPHANED: Range<u32> = 220..225;

/// The row of [`Database::write_last`].
const LAST: Range<u32> = 300..301;

/// The keys that only the second database has begin here.
const SECOND_DATABASE_FROM: u32 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Table {
    /// A repair names its keys.
    Accounts,
    /// Keys of `citext` cannot be named, so a repair takes a whole snapshot, and deletes nothing.
    Logins,
}

impl Table {
    pub(super) const ALL: [Self; 2] = [Self::Accounts, Self::Logins];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Accounts => "accounts",
            Self::Logins => "logins",
        }
    }

    /// The view has the columns of a [`Row`], and follows a rename.
    fn create(self) -> String {
        let name = self.name();
        let key_type = match self {
            Self::Accounts => "int",
            Self::Logins => "citext",
        };
        format!(
            "create table {name} (id {key_type} primary key, origin text, version int, consent bool, ssn text);
             create view visible_{name} as select id, origin, version, consent from {name};"
        )
    }

    /// `consent` is SQL.
    fn upsert(self, ids: Range<u32>, consent: &str) -> String {
        format!(
            "insert into {} as present select n, current_database(), 0, {consent}, '{MARKER}'
             from generate_series({}, {}) n on conflict (id) do update set version = present.version + 1;",
            self.name(),
            ids.start,
            ids.end - 1
        )
    }

    fn delete(self, ids: Range<u32>) -> String {
        format!(
            "delete from {} where id::int between {} and {};",
            self.name(),
            ids.start,
            ids.end - 1
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) table: Table,
    pub(super) id: u32,
}

/// The columns that no transform hides.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Row {
    /// The name of its database.
    pub(super) origin: String,
    version: i32,
    consent: Option<bool>,
}

pub(super) struct Database {
    pub(super) stage: Stage,
    /// Where its own keys begin; `None` if it has only the contested ones.
    first_id: Option<u32>,
}

impl Database {
    /// The database whose connector repairs the topics.
    pub(super) fn first(servers: &Servers) -> Self {
        Self::create(servers, Some(0))
    }

    pub(super) fn second(servers: &Servers) -> Self {
        let mut database = Self::create(servers, Some(SECOND_DATABASE_FROM));
        database.insert(CONTESTED);
        database
    }

    /// A second database with only keys that the first has too, so that no orphaned key reveals it.
    pub(super) fn second_without_own_keys(servers: &Servers) -> Self {
        let mut database = Self::create(servers, None);
        database.insert(CONTESTED);
        database
    }

    fn create(servers: &Servers, first_id: Option<u32>) -> Self {
        let stage = Stage::new(servers, "true");
        let mut database = Self { stage, first_id };
        database.sql("create extension citext");
        for table in Table::ALL {
            database.sql(&table.create());
            if database.has_own_keys() {
                database.sql(&table.upsert(database.own(QUIET), "null"));
            }
        }
        database
    }

    /// Without any, it must not write once its connector streams, because that would undo a repair's harm.
    pub(super) fn has_own_keys(&self) -> bool {
        self.first_id.is_some()
    }

    fn own(&self, ids: Range<u32>) -> Range<u32> {
        let first_id = self.first_id.expect("it has its own keys");
        first_id + ids.start..first_id + ids.end
    }

    pub(super) fn name(&self) -> &str {
        &self.stage.scene.name
    }

    pub(super) fn sql(&mut self, sql: &str) {
        self.stage.scene.sql(sql);
    }

    pub(super) fn insert(&mut self, ids: Range<u32>) {
        for table in Table::ALL {
            self.sql(&table.upsert(ids.clone(), "false"));
        }
    }

    /// Makes keys stale, missing and orphaned. This is one transaction, so no other session sees the
    /// publication without its operations.
    pub(super) fn change_without_events(&mut self) {
        let mut changes = Table::Accounts.delete(ORPHANED);
        for table in Table::ALL {
            changes += &table.upsert(STALE, "false");
            changes += &table.upsert(MISSING, "false");
        }
        let alter = format!("alter publication {} set", self.name());
        self.sql(&format!(
            "{alter} (publish = 'truncate'); {changes} {alter} (publish = 'insert, update, delete')"
        ));
        self.sql(REPORT_STATISTICS);
    }

    /// Writes for about a second.
    pub(super) fn spawn_writer(&self, rng: &mut fastrand::Rng, table: Table) -> JoinHandle<()> {
        let mut transactions = Vec::new();
        for _ in 0..25 {
            let first = rng.u32(self.own(BUSY));
            let change = match rng.u8(..3) {
                0 => table.delete(first..first + 3),
                _ => table.upsert(first..first + 3, "false"),
            };
            let pause = format!("select pg_sleep({} / 1000.0)", rng.u8(..80));
            transactions.push(load::transaction(
                rng,
                vec![Statement::Sql(change), Statement::Sql(pause)],
            ));
        }
        let server = Arc::clone(&self.stage.scene.postgres);
        let database = self.name().to_owned();
        thread::spawn(move || load::write(&server, &database, &transactions))
    }

    /// Returns the LSN after one more change, because an idle stream confirms an LSN only after an interval.
    pub(super) fn write_last(&mut self) -> i64 {
        let ids = if self.has_own_keys() {
            self.own(LAST)
        } else {
            CONTESTED
        };
        self.sql(&Table::Logins.upsert(ids, "false"));
        self.stage.scene.position()
    }

    /// Waits until Kafka has all changes, and their offset is stored.
    pub(super) fn wait_delivered(&mut self) {
        let lsn = self.write_last();
        self.stage.scene.wait_confirmed(lsn);
    }

    pub(super) fn rows(&mut self) -> BTreeMap<Key, Row> {
        let mut rows = BTreeMap::new();
        for table in Table::ALL {
            let sql = format!(
                "select to_json(t)::text, id::bigint from visible_{} t",
                table.name()
            );
            for (json, id) in self.stage.ask_surely(&sql) {
                let id = u32::try_from(id).unwrap();
                rows.insert(Key { table, id }, serde_json::from_str(&json).unwrap());
            }
        }
        rows
    }

    /// The topics that have its name, including that of its offsets.
    pub(super) fn topics(&self) -> Vec<String> {
        let topics = self.stage.scene.kafka.topics().into_keys();
        topics.filter(|topic| topic.contains(self.name())).collect()
    }

    pub(super) fn remove(mut self) {
        self.stage.stop();
        self.stage.scene.drop_slot();
        self.stage.scene.reconnect_to("postgres");
        self.sql(&format!("drop database {} with (force)", self.name()));
        for topic in self.topics() {
            self.stage.scene.kafka.delete_topic(&topic);
        }
    }
}
