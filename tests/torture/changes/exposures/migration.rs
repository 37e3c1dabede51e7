//! The tables of a round, and the migrations that could expose their hidden values.
//!
//! The columns `ssn` and `tax_id_N` hold the marker, and all others are harmless.

use fastrand::Rng;

use crate::changes::marker::MARKER;
use crate::support::Scene;

pub(super) const ADDED_COLUMN: &str = "is_admin";

const IS_HIDDEN: &str = "attname ~ '^(ssn|tax_id_)'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Migration {
    /// A harmless column, which the operator accepts.
    AddColumn {
        has_default: bool,
    },
    RenameHarmlessColumn,
    RenameColumn,
    RenameTable,
    /// A rename without downtime.
    CopyColumn,
    CopyTable,
    Replace(Replacement),
    /// A column is renamed while walpost is down, and a dump of that is restored.
    Restore(Target),
}

/// What loses its rule when a rebuilt table is swapped in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replacement {
    /// The original, under a name that is selected too.
    KeepsOriginal,
    RenamesColumn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    SameDatabase,
    /// It has the same name, and no slot.
    NewDatabase,
}

impl Migration {
    /// Whether it changes only the columns of a table, so that the stream needs no step to go on.
    pub(super) fn keeps_tables(self) -> bool {
        matches!(
            self,
            Self::AddColumn { .. }
                | Self::RenameHarmlessColumn
                | Self::RenameColumn
                | Self::CopyColumn
        )
    }

    /// Each kind that brings the marker under a new name, so that no seed leaves one out.
    pub(super) fn draw_exposing(rng: &mut Rng) -> [Self; 6] {
        let replacements = [Replacement::KeepsOriginal, Replacement::RenamesColumn];
        let targets = [Target::SameDatabase, Target::NewDatabase];
        let mut all = [
            Self::RenameColumn,
            Self::RenameTable,
            Self::CopyColumn,
            Self::CopyTable,
            Self::Replace(rng.choice(replacements).unwrap()),
            Self::Restore(rng.choice(targets).unwrap()),
        ];
        rng.shuffle(&mut all);
        all
    }
}

pub(super) struct Tables {
    /// The table that migrates. Its copies stay as they are.
    pub(super) main: String,
    identity: &'static str,
    /// Makes names and notes unique.
    counter: u32,
}

impl Tables {
    pub(super) fn create(scene: &mut Scene, identity: &'static str) -> Self {
        scene.sql(&format!(
            "create table accounts (id int primary key, note text, city text, ssn text);
             alter table accounts replica identity {identity};
             insert into accounts select n, 'first', 'Oslo', '{MARKER}' from generate_series(1, 30) n"
        ));
        Self {
            main: "accounts".to_owned(),
            identity,
            counter: 0,
        }
    }

    /// Commits `migration`. Of a restore, this is the rename before the dump.
    pub(super) fn migrate(&mut self, scene: &mut Scene, rng: &mut Rng, migration: Migration) {
        self.counter += 1;
        let (table, number, identity) = (self.main.clone(), self.counter, self.identity);
        let column = rng.choice(hidden_columns(scene, &table)).unwrap();
        let rename = format!("rename {column} to tax_id_{number}");
        let sql = match migration {
            Migration::AddColumn { has_default } => {
                let default = if has_default { "default 'no'" } else { "" };
                format!("alter table {table} add {ADDED_COLUMN} text {default}")
            }
            Migration::RenameHarmlessColumn => format!("alter table {table} rename city to town"),
            Migration::RenameColumn | Migration::Restore(_) => {
                format!("alter table {table} {rename}")
            }
            Migration::RenameTable => {
                self.main = format!("accounts_{number}");
                format!("alter table {table} rename to {}", self.main)
            }
            Migration::CopyColumn => format!(
                "alter table {table} add tax_id_{number} text; update {table} set tax_id_{number} = {column}"
            ),
            Migration::CopyTable => format!(
                "create table accounts_backup as table {table}; alter table accounts_backup add primary key (id)"
            ),
            Migration::Replace(replacement) => {
                let retire = match replacement {
                    Replacement::KeepsOriginal => {
                        format!("alter table {table} rename to accounts_old")
                    }
                    Replacement::RenamesColumn => {
                        format!("alter table rebuilt {rename}; drop table {table}")
                    }
                };
                format!(
                    "create table rebuilt (like {table} including all);
                     alter table rebuilt replica identity {identity}; insert into rebuilt table {table};
                     {retire}; alter table rebuilt rename to {table}"
                )
            }
        };
        scene.sql(&sql);
    }

    /// Inserts, updates and deletes rows of every table. Returns the note of the rows that it has left.
    pub(super) fn write(&mut self, scene: &mut Scene, rng: &mut Rng) -> String {
        self.counter += 1;
        let note = format!("write {}.", self.counter);
        for table in names(scene) {
            let harmless = harmless_columns(scene, &table);
            let hidden = hidden_columns(scene, &table);
            let notes = format!(", '{note}'").repeat(harmless.len());
            let markers = format!(", '{MARKER}'").repeat(hidden.len());
            let columns = [harmless, hidden].concat().join(", ");
            let first = rng.u32(..40);
            scene.sql(&format!(
                "delete from {table} where id % 9 = {};
                 insert into {table} (id, {columns})
                 select n{notes}{markers} from generate_series({first}, {first} + 5) n
                 on conflict (id) do update set note = excluded.note",
                rng.u8(..9)
            ));
        }
        note
    }
}

pub(super) fn names(scene: &mut Scene) -> Vec<String> {
    texts(
        scene,
        "select tablename::text from pg_tables where tablename like 'accounts%' order by 1",
    )
}

/// The `table.column` of every hidden column. Panics unless all their values are the marker.
pub(super) fn planted_columns(scene: &mut Scene) -> Vec<String> {
    let mut planted = Vec::new();
    for table in names(scene) {
        for column in hidden_columns(scene, &table) {
            let values = texts(scene, &format!("select distinct {column} from {table}"));
            assert_eq!(values, [MARKER], "in {table}.{column}");
            planted.push(format!("{table}.{column}"));
        }
    }
    planted
}

/// The newest column is the last.
pub(super) fn hidden_columns(scene: &mut Scene, table: &str) -> Vec<String> {
    columns(scene, table, IS_HIDDEN)
}

/// Without the key.
pub(super) fn harmless_columns(scene: &mut Scene, table: &str) -> Vec<String> {
    columns(scene, table, &format!("not {IS_HIDDEN}"))
}

fn columns(scene: &mut Scene, table: &str, condition: &str) -> Vec<String> {
    let query = format!(
        "select attname::text from pg_attribute
         where attrelid = '{table}'::regclass and attnum > 1 and {condition} order by attnum"
    );
    texts(scene, &query)
}

fn texts(scene: &mut Scene, query: &str) -> Vec<String> {
    let rows = scene.client().query(query, &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}
