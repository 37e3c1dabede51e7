//! The captured tables, and the triggers that record their history.

use super::hiding::Hiding;
use super::load::NEW_VERSION;
use super::marker::{self, MARKER};

/// The only column whose values are large enough for TOAST. Its storage rules out compression.
pub(super) const BODY: &str = "body";

/// The columns that schema changes add, rename and drop begin with this. No name is used twice.
pub(super) const EXTRA: &str = "extra";

/// The column that `column.exclude.list` or a column list leaves out.
pub(super) const EXCLUDED: &str = "ssn";

pub(super) const MASKED: &str = "card";

/// The rows of the partitions that migrations attach and detach begin here.
pub(super) const FIRST_SPARE_ROW: u32 = 10_000;

/// The range of each such partition.
pub(super) const SPARE_ROWS: u32 = 10;

/// The `note` of the last row that a snapshot reads.
pub(super) const LAST_ROW: &str = "the last row of the snapshot";

/// The `note` of a row with others of its table before and after it.
pub(super) const INNER_ROW: &str = "an inner row of the snapshot";

/// Writers share the rows whose `n` is below this.
pub(super) const HOT_ROWS: u32 = 40;

/// Besides its key, a table has the column `n`, from which the key is derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) name: &'static str,
    /// In the order of the primary key.
    pub(super) key: &'static [&'static str],
    key_definitions: &'static str,
    /// The key's values for the number `$n`.
    key_values: &'static str,
}

pub(super) const ACCOUNTS: Table = Table {
    name: "accounts",
    key: &["id"],
    key_definitions: "id int",
    key_values: "$n",
};

/// The order of its key differs from that of its columns.
pub(super) const ITEMS: Table = Table {
    name: "items",
    key: &["id", "region"],
    key_definitions: "region text, id int",
    key_values: "$n / 4, 'r' || $n % 4",
};

pub(super) const DOCUMENTS: Table = Table {
    name: "documents",
    key: &["path"],
    key_definitions: "path text",
    key_values: r#"'é "' || $n"#,
};

/// A view, through which writers reach the table `ledger_NUMBER` while migrations rename it.
pub(super) const LEDGER: Table = Table {
    name: "ledger",
    ..ACCOUNTS
};

/// It has the partitions `events_NUMBER`.
pub(super) const EVENTS: Table = Table {
    name: "events",
    key: &["id"],
    key_definitions: "id bigint",
    key_values: "$n",
};

pub(super) const TABLES: [Table; 5] = [ACCOUNTS, ITEMS, DOCUMENTS, LEDGER, EVENTS];

/// A row trigger runs while its transaction holds the row's lock, so `seq` is in commit order for each key.
const HISTORY: &str = "
    create extension citext;
    create sequence versions;
    create table migrations (id serial primary key, kind text);
    create table signals (id text primary key, type text, data text);
    create table history (
        seq bigserial primary key, xid bigint default pg_current_xact_id()::text::bigint,
        relation text, old_row jsonb, new_row jsonb);
    create function record_change() returns trigger language plpgsql as $$
    begin
        insert into history (relation, old_row, new_row) values (tg_argv[0], to_jsonb(old), to_jsonb(new));
        return null;
    end $$;
    create function alter_extra(relation regclass, action text) returns void language plpgsql as $$
    declare
        oldest name = (select attname from pg_attribute
                       where attrelid = relation and attname like 'extra%' order by attnum limit 1);
    begin
        if oldest is not null then
            execute format('alter table %s ', relation) || format(action, oldest);
        end if;
    end $$;";

impl Table {
    pub(super) fn key_columns(self) -> String {
        self.key.join(", ")
    }

    pub(super) fn key_values(self, n: &str) -> String {
        self.key_values.replace("$n", &format!("({n})"))
    }

    /// The name of the table itself before any migration.
    pub(super) fn first_name(self) -> &'static str {
        if self == LEDGER {
            "ledger_0"
        } else {
            self.name
        }
    }

    /// Matches its names, but not those of its partitions or of a table that it has replaced.
    pub(super) fn name_pattern(self) -> String {
        let number = if self == LEDGER { "_[0-9]+" } else { "" };
        format!("public.{}{number}", self.name)
    }

    /// The columns that [`Table::new_rows`] selects.
    pub(super) fn insert_columns(self) -> String {
        let key = self.key_columns();
        format!("({key}, n, amount, state, {EXCLUDED}, {MASKED}, note, body)")
    }

    pub(super) fn insert_target(self) -> String {
        format!("{} {}", self.name, self.insert_columns())
    }

    /// Rows `first..=last`, of which every `toasted`-th has a TOAST value.
    pub(super) fn new_rows(self, first: u32, last: u32, toasted: u32) -> String {
        self.rows_with_note(first, last, toasted, "nullif('note ' || n % 5, 'note 0')")
    }

    /// As [`Table::new_rows`]; `note` is SQL.
    pub(super) fn rows_with_note(self, first: u32, last: u32, toasted: u32, note: &str) -> String {
        format!(
            "select {}, n, n * 3, 'open', '{MARKER} excluded', '{MARKER} masked', {note},
                    repeat(md5(random()::text), case n % {toasted} when 0 then 70 else 1 end)
             from generate_series({first}, {last}) n",
            self.key_values("n")
        )
    }

    pub(super) fn create_triggers(self, on: &str) -> String {
        let name = self.name;
        format!(
            "create trigger record_rows after insert or update or delete on {on}
                 for each row execute function record_change('{name}');
             create trigger record_truncates after truncate on {on}
                 execute function record_change('{name}');"
        )
    }

    fn create(self, identity: &str, masked_type: &str) -> String {
        let (name, key, definitions) =
            (self.first_name(), self.key_columns(), self.key_definitions);
        let partitioning = if self == EVENTS {
            "partition by range (id)"
        } else {
            ""
        };
        format!(
            "create type {name}_state as enum ('open', 'closed', 'label 0');
             create table {name} (
                 {definitions}, n int not null, version bigint not null default nextval('versions'),
                 amount int not null, state {name}_state, {EXCLUDED} text, {MASKED} {masked_type},
                 note text default 'no note', body text, primary key ({key})) {partitioning};
             alter table {name} alter body set storage external, replica identity {identity};
             {}",
            self.create_triggers(name)
        )
    }
}

pub(super) fn any_identity(rng: &mut fastrand::Rng) -> &'static str {
    ["full", "default", "default"][rng.usize(..3)]
}

/// Creates the tables, a third of them with `REPLICA IDENTITY FULL`.
pub(super) fn schema(rng: &mut fastrand::Rng, hiding: Hiding, partition_identity: &str) -> String {
    let mut sql = HISTORY.to_owned();
    for table in TABLES {
        let identity = if table == EVENTS {
            partition_identity
        } else if table == LEDGER {
            // Beside a column list, FULL would make updates fail.
            "default"
        } else {
            any_identity(rng)
        };
        sql += &table.create(identity, hiding.masked_type);
    }
    let middle = HOT_ROWS / 2;
    for (number, from, to) in [
        (0, "minvalue".to_owned(), middle),
        (1, middle.to_string(), FIRST_SPARE_ROW),
        (
            FIRST_SPARE_ROW,
            FIRST_SPARE_ROW.to_string(),
            FIRST_SPARE_ROW + SPARE_ROWS,
        ),
    ] {
        sql += &format!(
            "create table events_{number} partition of events for values from ({from}) to ({to});
             alter table events_{number} replica identity {partition_identity};"
        );
    }
    if hiding.is_restricted() {
        sql += &marker::create_contracts();
    }
    sql + "create view ledger as table ledger_0;"
}

/// Inserts the rows of an initial snapshot.
pub(super) fn existing_rows(per_table: u32, hiding: Hiding) -> String {
    let inserts = TABLES.map(|table| {
        let rows = table.new_rows(HOT_ROWS / 4, HOT_ROWS / 4 + per_table, 3);
        format!("insert into {} {rows};", table.insert_target())
    });
    let last = FIRST_SPARE_ROW + SPARE_ROWS - 1;
    let mut sql = format!(
        "{} insert into {} {};",
        inserts.concat(),
        EVENTS.insert_target(),
        EVENTS.rows_with_note(last, last, 2, &format!("'{LAST_ROW}'"))
    );
    if hiding.is_restricted() {
        sql += &marker::hidden_rows();
    }
    sql
}

/// Gives one of the [`existing_rows`] the note [`INNER_ROW`].
pub(super) fn mark_inner_row(table: Table, per_table: u32) -> String {
    let n = HOT_ROWS / 4 + per_table * 3 / 4;
    format!(
        "update {} set note = '{INNER_ROW}', {NEW_VERSION} where n = {n}",
        table.name
    )
}
