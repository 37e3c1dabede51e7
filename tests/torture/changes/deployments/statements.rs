//! The tables of the act, and their migrations. In a statement, `@` stands for the table's name.

use crate::support::table_oracle::HIDDEN_COLUMN;

/// Each has one migration in each round, so that no mark covers for a missing one.
pub(super) const ITEMS: [&str; 11] = [
    "item_0", "item_1", "item_2", "item_3", "item_4", "item_5", "item_6", "item_7", "item_8",
    "item_9", "item_10",
];

/// Loses a partition, or the rows of one, in each round.
pub(super) const PARTITIONED: &str = "events";

/// Gets rows while one of its partitions is unlogged. Postgres rejects that for a table that a publication names.
pub(super) const LOADED: &str = "imports";

/// Gets another key in the first round, and a rewrite in each later one. It has no TOAST table, which would show
/// that the rewrite has changed no value.
pub(super) const NARROW: &str = "counters";

/// Is missing from `table.include.list` in every second round.
pub(super) const RETURNING: &str = "returning_items";

/// Has [`HIDDEN_COLUMN`].
pub(super) const HIDING: &str = ITEMS[0];

/// The names that migrations give to columns, and those that a recreated table gets back.
pub(super) const NEW_COLUMNS: [&str; 11] = [
    "rank", "token", "remark", "spare", "customer", "optional", "note", "tenant", "region",
    "nonce", "total",
];

/// Too large for its row, and incompressible, so Postgres omits it from an update that leaves it unchanged.
const LARGE_VALUE: &str =
    "(select string_agg(md5(random()::text || i || piece), '') from generate_series(1, 100) piece)";

/// Writers name only `n`, `version`, `label` and `body`, which no migration renames.
const CREATE: &str = "
    create type @_state as enum ('open', 'closed');
    create table @ (
        n serial, tenant int default 1, id serial, region text default 'north', version int,
        title varchar(20) default 'title', note text default 'note', amount int default 5,
        spare int default 6, state @_state default 'open', price int default 8,
        label text default 'label', body text, shard int default 1,
        primary key (tenant, id, region, shard))";

const CREATE_PARTITIONED: &str = "
    create table @ (
        part int default 4, n serial, version int, label text default 'label', body text,
        primary key (part, n)) partition by list (part);
    do $$ begin for part in 0..4 loop
        execute format('create table @_%1$s partition of @ for values in (%1$s)', part);
    end loop; end $$;
    insert into @ (part, version) select n % 5, 0 from generate_series(1, 40) n";

/// A table can have each of them once, in any order.
#[derive(Debug, Clone, Copy)]
pub(super) enum Migration {
    AddDefault,
    AddVolatileDefault,
    DropVolatileDefault,
    FillNewColumn,
    RenameColumn,
    RetypeColumn,
    ReplaceColumn,
    RenameLabel,
    Truncate,
    Recreate,
    Republish,
    ReplaceKey,
    RenameKey,
    KeyToText,
    KeyToBigint,
    AddIndex,
    AlterHarmlessly,
    VacuumFull,
    RewriteText,
    RewriteInteger,
    RewriteLargeValue,
    ChangeDefault,
}

impl Migration {
    pub(super) const ALL: [Self; 22] = [
        Self::AddDefault,
        Self::AddVolatileDefault,
        Self::DropVolatileDefault,
        Self::FillNewColumn,
        Self::RenameColumn,
        Self::RetypeColumn,
        Self::ReplaceColumn,
        Self::RenameLabel,
        Self::Truncate,
        Self::Recreate,
        Self::Republish,
        Self::ReplaceKey,
        Self::RenameKey,
        Self::KeyToText,
        Self::KeyToBigint,
        Self::AddIndex,
        Self::AlterHarmlessly,
        Self::VacuumFull,
        Self::RewriteText,
        Self::RewriteInteger,
        Self::RewriteLargeValue,
        Self::ChangeDefault,
    ];

    /// Whether it can leave keys without rows in the topic, which only an operator may delete.
    pub(super) fn needs_decision(self) -> bool {
        matches!(
            self,
            Self::Truncate
                | Self::Recreate
                | Self::Republish
                | Self::ReplaceKey
                | Self::RenameKey
                | Self::KeyToText
        )
    }

    pub(super) fn sql(self, table: &str, publication: &str) -> String {
        let sql: &str = match self {
            Self::AddDefault => {
                "alter table @ add rank int default 7; alter table @ alter rank drop default"
            }
            Self::AddVolatileDefault => "alter table @ add token uuid default gen_random_uuid()",
            Self::DropVolatileDefault => {
                "alter table @ add nonce text default md5(random()::text); alter table @ alter nonce drop default"
            }
            Self::FillNewColumn => {
                "alter table @ add total int; alter table @ alter total type int using n * 2"
            }
            Self::RenameColumn => "alter table @ rename note to remark",
            Self::RetypeColumn => "alter table @ alter amount type text",
            Self::ReplaceColumn => "alter table @ drop spare, add spare int",
            Self::RenameLabel => "alter type @_state rename value 'open' to 'new'",
            Self::Truncate => "truncate @",
            Self::Recreate => &format!(
                "drop table @; drop type @_state; {}",
                create(table, publication)
            ),
            Self::Republish => &format!(
                "alter publication {publication} drop table @;
                 delete from @ where n % 3 = 0; update @ set version = version + 1;
                 alter publication {publication} add table @"
            ),
            Self::ReplaceKey => "alter table @ drop region, add primary key (n, id, shard)",
            Self::RenameKey => "alter table @ rename tenant to customer",
            Self::KeyToText => "alter table @ alter id type text",
            Self::KeyToBigint => "alter table @ alter shard type bigint",
            Self::AddIndex => "create index on @ (version)",
            Self::AlterHarmlessly => "alter table @ add optional int, alter title type varchar(40)",
            Self::VacuumFull => "vacuum full @",
            Self::RewriteText => "alter table @ alter label type text using upper(label)",
            Self::RewriteInteger => "alter table @ alter price type bigint using price * 100",
            Self::RewriteLargeValue => "alter table @ alter body type text using upper(body)",
            Self::ChangeDefault => "alter table @ alter label set default 'another label'",
        };
        sql.replace('@', table)
    }
}

/// Creates the publication, and all tables with their first rows.
pub(super) fn schema(publication: &str) -> String {
    let mut statements = vec![
        CREATE_PARTITIONED.replace('@', PARTITIONED),
        CREATE_PARTITIONED.replace('@', LOADED),
        format!(
            "create table {NARROW} (n int primary key, version int);
             insert into {NARROW} select generate_series(1, 20), 0"
        ),
        format!(
            "create publication {publication} for table {PARTITIONED}, {LOADED}, {NARROW}
             with (publish_via_partition_root)"
        ),
    ];
    for table in ITEMS.into_iter().chain([RETURNING]) {
        statements.extend([create(table, publication), insert(table, 20)]);
    }
    statements.join(";")
}

fn create(table: &str, publication: &str) -> String {
    let mut sql = CREATE.replace('@', table);
    if table == HIDING {
        sql += &format!("; alter table {table} add {HIDDEN_COLUMN} text default 'hidden'");
    }
    format!("{sql}; alter publication {publication} add table {table}")
}

/// A third of the rows have NULL in a column with a default, and half have a large value.
pub(super) fn insert(table: &str, rows: u32) -> String {
    format!(
        "insert into {table} (version, label, body)
         select 0, nullif('label ' || i % 3, 'label 0'), case when i % 2 = 0 then {LARGE_VALUE} end
         from generate_series(1, {rows}) i"
    )
}

/// Leaves most rows alone, so that their records stay outdated.
pub(super) fn change_rows(rng: &mut fastrand::Rng, table: &str) -> String {
    format!(
        "{}; update {table} set version = version + 1 where n % 7 = {}; delete from {table} where n % 11 = {}",
        insert(table, 4),
        rng.u8(..7),
        rng.u8(..11)
    )
}

/// `number` is below 4, because writers insert into that partition.
pub(super) fn remove_partition(rng: &mut fastrand::Rng, number: usize) -> String {
    if number % 2 == 1 {
        format!("truncate {PARTITIONED}_{number}")
    } else if rng.bool() {
        format!("drop table {PARTITIONED}_{number}")
    } else {
        format!("alter table {PARTITIONED} detach partition {PARTITIONED}_{number}")
    }
}

/// `number` is below 4, as for [`remove_partition`].
pub(super) fn load_unlogged(number: usize) -> String {
    format!(
        "alter table {LOADED}_{number} set unlogged;
         insert into {LOADED} (part, version) select {number}, 0 from generate_series(1, 5);
         alter table {LOADED}_{number} set logged"
    )
}

/// The statements of the round with this `number`, each a transaction.
pub(super) fn migrate_narrow(number: usize) -> [String; 2] {
    let migration = if number == 0 {
        "alter table @ add tenant int not null default 1; alter table @ alter tenant drop default;
         alter table @ drop constraint @_pkey, add primary key (tenant, n)"
    } else {
        "vacuum full @"
    };
    [
        migration,
        "update @ set version = version + 1 where n % 7 = 0",
    ]
    .map(|sql| sql.replace('@', NARROW))
}
