//! The tables of the act, and their migrations. In a statement, `@` stands for the table's name.

use crate::support::table_oracle::HIDDEN_COLUMN;

/// Each has one migration in each round, so that no mark covers for a missing one.
pub(super) const ITEMS: [&str; 8] = [
    "item_0", "item_1", "item_2", "item_3", "item_4", "item_5", "item_6", "item_7",
];

/// Loses a partition in each round.
pub(super) const PARTITIONED: &str = "events";

/// Is missing from `table.include.list` in every second round.
pub(super) const RETURNING: &str = "returning_items";

/// Has [`HIDDEN_COLUMN`], and thus gets no automatic snapshot.
pub(super) const HIDING: &str = ITEMS[0];

/// Writers name only `n` and `version`, which no migration changes.
const CREATE: &str = "
    create type @_state as enum ('open', 'closed');
    create table @ (
        n serial, tenant int default 1, id serial, region text default 'north', version int,
        title varchar(20) default 'title', note text default 'note', amount int default 5,
        spare int default 6, state @_state default 'open', primary key (tenant, id, region))";

const CREATE_PARTITIONED: &str = "
    create table @ (part int default 4, n serial, version int, primary key (part, n)) partition by list (part);
    do $$ begin for part in 0..4 loop
        execute format('create table @_%1$s partition of @ for values in (%1$s)', part);
    end loop; end $$;
    insert into @ (part, version) select n % 5, 0 from generate_series(1, 40) n";

/// A table can have each of them once, in any order.
#[derive(Debug, Clone, Copy)]
pub(super) enum Migration {
    AddDefault,
    AddVolatileDefault,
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
}

impl Migration {
    pub(super) const ALL: [Self; 16] = [
        Self::AddDefault,
        Self::AddVolatileDefault,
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
    ];

    pub(super) fn sql(self, table: &str, publication: &str) -> String {
        let sql: &str = match self {
            Self::AddDefault => {
                "alter table @ add rank int default 7; alter table @ alter rank drop default"
            }
            Self::AddVolatileDefault => "alter table @ add token uuid default gen_random_uuid()",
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
            Self::ReplaceKey => "alter table @ drop region, add primary key (n, id)",
            Self::RenameKey => "alter table @ rename tenant to customer",
            Self::KeyToText => "alter table @ alter id type text",
            Self::KeyToBigint => "alter table @ alter id type bigint using id::bigint",
            Self::AddIndex => "create index on @ (version)",
            Self::AlterHarmlessly => "alter table @ add optional int, alter title type varchar(40)",
            Self::VacuumFull => "vacuum full @",
        };
        sql.replace('@', table)
    }
}

/// Creates the publication, and all tables with their first rows.
pub(super) fn schema(publication: &str) -> String {
    let mut statements = vec![
        CREATE_PARTITIONED.replace('@', PARTITIONED),
        format!(
            "create publication {publication} for table {PARTITIONED} with (publish_via_partition_root)"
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

pub(super) fn insert(table: &str, rows: u32) -> String {
    format!("insert into {table} (version) select 0 from generate_series(1, {rows})")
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
    if rng.bool() {
        format!("drop table {PARTITIONED}_{number}")
    } else {
        format!("alter table {PARTITIONED} detach partition {PARTITIONED}_{number}")
    }
}
