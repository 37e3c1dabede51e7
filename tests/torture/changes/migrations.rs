//! Migrations that rename, replace, attach or detach tables, and what they leave for the fold to compare.
//!
//! A table migrates at most once in a round, and every round with migrations ends with a listing of the
//! tables. walpost cannot know what hid a table that came and went between two listings.

use serde_json::Value;

use super::event::Key;
use super::hiding::{Hiding, Publication, STAGING};
use super::history;
use super::load::{self, NEW_VERSION, Statement, Transaction};
use super::marker::MARKER;
use super::snapshots;
use super::tables::{
    ACCOUNTS, DOCUMENTS, EVENTS, FIRST_SPARE_ROW, HOT_ROWS, ITEMS, LEDGER, SPARE_ROWS, TABLES,
    Table, any_identity,
};
use crate::stage::Stage;

/// Counts the committed migrations of each kind.
pub(super) const SUMMARY: &str = "
    select coalesce(string_agg(count || ' ' || kind, ', ' order by kind), 'none'), 0::bigint
    from (select kind, count(*) from migrations group by kind) kinds";

/// The tables that the committed migrations have left.
#[derive(Debug)]
pub(super) struct Migrated {
    /// The number in the name of the table behind `ledger`.
    ledger: u32,
    /// The first ids of the spare partitions of `events`.
    partitions: Vec<u32>,
    /// Whether a migration may have left a table without its hiding rules, which no snapshot may then read.
    pub(super) has_lost_rules: bool,
}

impl Migrated {
    pub(super) fn read(stage: &mut Stage) -> Self {
        let tables = stage.ask_surely(
            "select split_part(relname, '_', 1), split_part(relname, '_', 2)::bigint from pg_class
             where relname ~ '^ledger_[0-9]+$' or relkind = 'r' and relispartition order by 2",
        );
        let numbers = |table: Table| {
            let found = tables.iter().filter(move |(name, _)| name == table.name);
            found.map(|(_, number)| u32::try_from(*number).unwrap())
        };
        let losses = stage.ask_surely(
            "select '', count(*) from migrations where kind in ('replaced', 'detached', 'unrestricted')",
        );
        Self {
            has_lost_rules: losses[0].1 > 0,
            ledger: numbers(LEDGER).next().unwrap(),
            partitions: Vec::from_iter(numbers(EVENTS).filter(|it| *it >= FIRST_SPARE_ROW)),
        }
    }

    /// Whether a record in the topic with this suffix must still equal its row. A renamed table leaves its
    /// earlier topic behind, and a detached partition its rows.
    pub(super) fn is_current(&self, (table, key): &Key, suffix: u32) -> bool {
        if TABLES[*table] == LEDGER {
            return suffix == self.ledger;
        }
        let key: Value = serde_json::from_str(key).unwrap_or_default();
        let id = key["id"].as_u64().and_then(|id| u32::try_from(id).ok());
        let id = id.filter(|_| TABLES[*table] == EVENTS);
        id.is_none_or(|id| !self.is_detached(id - id % SPARE_ROWS))
    }

    /// Whether `label` is a former partition or a former name, whose snapshot may have stopped for that reason.
    pub(super) fn has_left(&self, label: &str) -> bool {
        let number = |prefix| label.strip_prefix(prefix)?.parse::<u32>().ok();
        self.is_former_partition(label)
            || number("public.ledger_").is_some_and(|suffix| suffix != self.ledger)
            || (label == "public.contracts" && self.has_lost_rules)
    }

    pub(super) fn is_former_partition(&self, label: &str) -> bool {
        let first = label
            .strip_prefix("public.events_")
            .and_then(|it| it.parse().ok());
        first.is_some_and(|first| self.is_detached(first))
    }

    fn is_detached(&self, first: u32) -> bool {
        first >= FIRST_SPARE_ROW && !self.partitions.contains(&first)
    }
}

/// Draws the migrations of one round.
pub(super) struct Migrations<'a> {
    pub(super) rng: &'a mut fastrand::Rng,
    /// It makes names unique, and is not 0.
    pub(super) number: u32,
    pub(super) before: Migrated,
    pub(super) hiding: Hiding,
    pub(super) publication: &'a str,
    pub(super) partition_identity: &'static str,
    /// With `snapshot.mode=no_data`, a migration must request its snapshot.
    pub(super) has_automatic_snapshots: bool,
    /// An attached table's rows have no history, which the rows of a transactional snapshot must have.
    pub(super) may_attach: bool,
}

impl Migrations<'_> {
    /// The transactions must run in order, in the session that has all other DDL.
    pub(super) fn draw(mut self) -> Vec<Transaction> {
        let kinds: [fn(&mut Self) -> Vec<Transaction>; 8] = [
            Self::stage_rows,
            Self::publish_again,
            Self::replace_enum,
            Self::replace_table,
            Self::rename,
            Self::detach,
            Self::attach,
            Self::lose_restriction,
        ];
        let mut transactions = Vec::new();
        for kind in kinds {
            if self.rng.u8(..5) < 2 {
                transactions.extend(kind(&mut self));
            }
        }
        transactions
    }

    /// One transaction, which may be rolled back. Locking `table` first makes deadlocks rare.
    fn migration(&mut self, kind: &str, table: &str, sql: &str) -> Transaction {
        let sql = format!("lock {table}; {sql}; insert into migrations (kind) values ('{kind}')");
        load::transaction(self.rng, vec![Statement::Sql(sql)])
    }

    /// Surrounds a migration with changes, of which the earlier ones include a delete.
    fn between_changes(&mut self, table: Table, migration: Transaction) -> Vec<Transaction> {
        let first = self.rng.u32(..HOT_ROWS - 3);
        let before = format!(
            "{}; delete from {} where n = {first}",
            load::upsert(table, first, first + 3),
            table.name
        );
        let after = load::dml(self.rng, table);
        vec![autocommit(before), migration, autocommit(after)]
    }

    /// The statement that the warning of `snapshot.mode=no_data` calls for.
    fn snapshot(&self, name: &str) -> String {
        if self.has_automatic_snapshots {
            String::new()
        } else {
            snapshots::unrecorded_signal(name)
        }
    }

    /// An unselected table with the columns of a selected one, and the marker in a column without a rule.
    fn stage_rows(&mut self) -> Vec<Transaction> {
        let like = [EVENTS, EVENTS, ITEMS][self.rng.usize(..3)];
        let name = format!("{STAGING}_{}", self.number);
        let fill = format!(
            "create table {name} (like {} including defaults); insert into {name} {} {}",
            like.name,
            like.insert_columns(),
            like.rows_with_note(0, 5, 2, &format!("'{MARKER} in a staging table'"))
        );
        let drop = format!("drop table if exists {name}");
        if self.rng.bool() {
            let sql = format!("{fill}; {drop}");
            return vec![self.migration("staging", like.name, &sql)];
        }
        vec![
            self.migration("staging", like.name, &fill),
            autocommit(drop),
        ]
    }

    /// Sets a row filter or a column list again, which causes a snapshot.
    fn publish_again(&mut self) -> Vec<Transaction> {
        if !self.hiding.is_restricted() {
            return Vec::new();
        }
        let (table, name) = if self.rng.bool() {
            (ACCOUNTS, ACCOUNTS.name.to_owned())
        } else {
            (LEDGER, format!("ledger_{}", self.before.ledger))
        };
        let sql = format!(
            "alter publication {} drop table {name}; {}; {}",
            self.publication,
            self.publish(table, &name),
            self.snapshot(&name)
        );
        let migration = self.migration("republished", &name, &sql);
        self.between_changes(table, migration)
    }

    fn publish(&self, table: Table, name: &str) -> String {
        if self.hiding.publication == Publication::AllTables {
            return String::new();
        }
        let restriction = self.hiding.restriction(table);
        format!(
            "alter publication {} add table {name} {restriction}",
            self.publication
        )
    }

    /// Removes the last label of an enum, which needs a new type.
    fn replace_enum(&mut self) -> Vec<Transaction> {
        let table = load::any_table(self.rng);
        let name = table.name;
        let last_label = format!("enum_last(null::{name}_state)");
        let sql = format!(
            "update {name} set state = {last_label}, {NEW_VERSION} where n between 0 and 9;
             update {name} set state = 'open', {NEW_VERSION} where state = {last_label};
             create type new_state as enum ('open', 'closed', 'label {}');
             alter table {name} alter state type new_state using state::text::new_state;
             drop type {name}_state cascade;
             alter type new_state rename to {name}_state",
            self.number
        );
        let migration = self.migration("enum", name, &sql);
        self.between_changes(table, migration)
    }

    /// A copy takes the table's name. The original is dropped, or keeps its rows under a name without rules.
    fn replace_table(&mut self) -> Vec<Transaction> {
        let table = [ITEMS, ITEMS, ACCOUNTS, DOCUMENTS][self.rng.usize(..4)];
        let name = table.name;
        let sql = format!(
            "{}; {}; alter table {name} replica identity {}; {} {}; {}",
            self.replace_by_copy(name),
            history::record_replacement(table),
            any_identity(self.rng),
            table.create_triggers(name),
            self.publish(table, name),
            self.snapshot(name)
        );
        let migration = self.migration("replaced", name, &sql);
        self.between_changes(table, migration)
    }

    fn replace_by_copy(&mut self, name: &str) -> String {
        let copy = format!("{STAGING}_{name}_{}", self.number);
        let retire = if self.rng.bool() {
            format!("drop table {name}")
        } else {
            format!("alter table {name} rename to {name}_old_{}", self.number)
        };
        format!(
            "create table {copy} (like {name} including all); insert into {copy} table {name};
             {retire}; alter table {copy} rename to {name}"
        )
    }

    /// The lists and the rules match the new name too, so a snapshot must fill its topic.
    fn rename(&mut self) -> Vec<Transaction> {
        let old = format!("ledger_{}", self.before.ledger);
        let new = format!("ledger_{}", self.number);
        let sql = format!("alter table {old} rename to {new}; {}", self.snapshot(&new));
        let migration = self.migration("renamed", &old, &sql);
        self.between_changes(LEDGER, migration)
    }

    /// A partition leaves with its rows, right after they were written.
    fn detach(&mut self) -> Vec<Transaction> {
        let Some(&first) = self.before.partitions.first() else {
            return Vec::new();
        };
        let sql = if self.rng.u8(..3) == 0 {
            format!("drop table events_{first}")
        } else {
            format!("alter table events detach partition events_{first}")
        };
        vec![
            autocommit(load::upsert(EVENTS, first, first + 5)),
            self.migration("detached", EVENTS.name, &sql),
        ]
    }

    /// A table that was filled under an unselected name becomes a partition. Only a snapshot has most of its rows.
    fn attach(&mut self) -> Vec<Transaction> {
        if !self.may_attach {
            return Vec::new();
        }
        let first = FIRST_SPARE_ROW + self.number * SPARE_ROWS;
        let loaded = format!("{STAGING}_events_{}", self.number);
        let sql = format!(
            "create table {loaded} (like events including all);
             alter table {loaded} replica identity {};
             insert into {loaded} {} {};
             alter table {loaded} rename to events_{first};
             alter table events attach partition events_{first} for values from ({first}) to ({});
             {}; {}",
            self.partition_identity,
            EVENTS.insert_columns(),
            EVENTS.new_rows(first, first + 5, 2),
            first + SPARE_ROWS,
            load::upsert(EVENTS, first + 4, first + 7),
            self.snapshot(EVENTS.name)
        );
        vec![self.migration("attached", EVENTS.name, &sql)]
    }

    /// The copy of `contracts` has no column list or row filter, so walpost must not publish it.
    fn lose_restriction(&mut self) -> Vec<Transaction> {
        if !self.hiding.is_restricted() {
            return Vec::new();
        }
        let sql = self.replace_by_copy("contracts");
        vec![self.migration("unrestricted", "contracts", &sql)]
    }
}

fn autocommit(sql: String) -> Transaction {
    vec![Statement::Sql(sql)]
}
