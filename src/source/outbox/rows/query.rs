//! The statements that select and order outbox rows.

use std::collections::BTreeMap;

use super::Selection;
use super::columns::INTEGERS;
use super::place::{BlockRange, Tid};
use super::table::ComparedTable;
use crate::common::table::Oid;
use crate::common::xid::FullXid;
use crate::postgres::{identifier, literal};
use crate::source::catalog::oid_array;

/// The columns that a query for outbox rows returns after the published ones, in this order.
#[derive(Clone, Copy)]
pub(super) enum Extra {
    TableOid,
    Ctid,
    Xmin,
    Cmin,
    Time,
    CommitTime,
    Version,
    Sequence,
    /// The row does not meet `mark.unsent.condition`.
    Sent,
    /// Why the row's place in its key's order is a guess: [`CONTRADICTED`] or [`TIED`]. Otherwise [`MOVED`] or NULL.
    Doubt,
}

pub(super) const EXTRA_COLUMNS: usize = Extra::Doubt as usize + 1;

impl Extra {
    /// The extra columns that depend on one row only, in the order of their discriminants. [`Extra::Doubt`] follows.
    const OF_ONE_ROW: [Self; EXTRA_COLUMNS - 1] = [
        Self::TableOid,
        Self::Ctid,
        Self::Xmin,
        Self::Cmin,
        Self::Time,
        Self::CommitTime,
        Self::Version,
        Self::Sequence,
        Self::Sent,
    ];

    fn sql(self, table: &ComparedTable, has_commit_times: bool) -> String {
        match self {
            Self::TableOid => "tableoid".to_owned(),
            Self::Ctid => "ctid".to_owned(),
            Self::Xmin => "xmin".to_owned(),
            Self::Cmin => format!("CASE WHEN xmax = 0 THEN cmin ELSE '{UNKNOWN_COMMAND}'::cid END"),
            Self::Time => insert_time(table),
            Self::CommitTime if has_commit_times => COMMIT_TIME.to_owned(),
            Self::CommitTime => "NULL::timestamptz".to_owned(),
            Self::Version => column_or_null(&table.columns.version, "bigint"),
            Self::Sequence => column_or_null(&table.columns.sequence, "bigint"),
            Self::Sent => Condition::Sent.sql(table),
            Self::Doubt => "NULL".to_owned(),
        }
    }
}

/// Other columns contradict the key's versions.
pub(super) const CONTRADICTED: &str = "c";
/// Only the physical position orders the row and another of its key.
pub(super) const TIED: &str = "t";
/// The row waits for a lower version of its key that was inserted later.
const MOVED: &str = "m";

/// How outbox rows are read in the order of their events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OrderedRead {
    /// Consults each key's versions, which takes five sorts.
    #[default]
    ByVersion,
    /// The same order, with NULL in the published columns, so that no payload is sorted.
    Preview,
    /// Takes one sort. It is the same order only if a preview has found each row
    /// [in its place](super::RowDetails::is_in_insert_order).
    ByInsert,
}

/// Stands for the `cmin` of a row with an `xmax`. A delete overwrites `cmin`, even if it is rolled back.
pub(crate) const UNKNOWN_COMMAND: u32 = u32::MAX;

/// The `ctid` of some rows, as block and item, by `tableoid`.
pub(super) type Tids = BTreeMap<Oid, Vec<Tid>>;

/// `cmin` as a sortable value.
const COMMAND_ID: &str = "cmin::text::bigint";

const COMMIT_TIME: &str = "pg_xact_commit_timestamp(xmin)";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Condition {
    All,
    /// Selects the rows that this transaction or a later one has written.
    XidFrom(FullXid),
    XidBelow(FullXid),
    /// Selects the rows whose `xmin` is at least the first id, and below the second.
    XidRange(FullXid, FullXid),
    Both(Box<[Condition; 2]>),
    Any(Vec<Condition>),
    /// Selects the rows in these heap blocks. Postgres reads no other blocks, but uses no buffer ring.
    Blocks(BlockRange),
    /// Selects an even share of the rows, by the hash of their `ctid`.
    PlaceHash {
        modulus: u64,
        remainder: u64,
    },
    /// The same rows, found by a sequential scan.
    Sequential(Box<Condition>),
    /// The time column is between these values.
    TimeRange(i64, i64),
    /// The time column is NULL.
    NoTime,
    /// A few of the last rows whose time column is below this value.
    LastBefore(i64),
    /// The time column is at least this many microseconds since the epoch.
    TimeFrom(i64),
    /// The row's commit timestamp is at least this many microseconds since the epoch.
    CommitTimeFrom(i64),
    /// Selects the rows of the partitions or children with these OIDs; given a transaction id, only those
    /// from that id on.
    InTables(Vec<Oid>, Option<FullXid>),
    IdIn(Vec<String>),
    /// Selects the rows at these places of the reader's snapshot.
    At(Tids),
    /// The key column has one of these texts. With a computed key it selects every row, for the caller to filter.
    KeyIn(Vec<String>),
    /// One row for each value of the routing column, which finds the table's topics. With a computed routing
    /// column it selects every row.
    OnePerRoute,
    /// Meets `mark.unsent.condition`. Without that property, every row is unsent.
    Unsent,
    Sent,
}

impl Condition {
    pub(crate) fn and(self, other: Self) -> Self {
        Self::Both(Box::new([self, other]))
    }

    pub(super) fn sql(&self, table: &ComparedTable) -> String {
        let columns = &table.columns;
        match self {
            Self::All => "true".to_owned(),
            Self::Unsent => table
                .unsent_condition
                .clone()
                .unwrap_or_else(|| Self::All.sql(table)),
            Self::Sent => format!("{} IS NOT TRUE", Self::Unsent.sql(table)),
            // A negative age is that of a frozen row from before a wraparound.
            Self::XidFrom(xid) => {
                let xid = xid.without_epoch();
                format!("age(xmin) <= (SELECT age('{xid}'::xid)) AND age(xmin) >= 0")
            }
            Self::XidBelow(xid) => format!("NOT ({})", Self::XidFrom(*xid).sql(table)),
            Self::XidRange(from, to) => {
                Self::Both(Box::new([Self::XidFrom(*from), Self::XidBelow(*to)])).sql(table)
            }
            Self::Both(both) => format!("({}) AND ({})", both[0].sql(table), both[1].sql(table)),
            Self::Any(all) => any_of(all.iter().map(|one| one.sql(table))),
            Self::Blocks(BlockRange { first, last }) => {
                format!("ctid BETWEEN '({first},0)' AND '({last},65535)'")
            }
            Self::PlaceHash { modulus, remainder } => {
                format!("abs(hashtid(ctid) % {modulus}) = {remainder}")
            }
            // The planner derives no access path from the operand of IS TRUE.
            Self::Sequential(rows) => format!("({}) IS TRUE", rows.sql(table)),
            Self::NoTime => format!("{} IS NULL", column_or_null(&columns.time, "timestamptz")),
            Self::TimeRange(from, to) => {
                let time = column_or_null(&columns.time, "timestamptz");
                format!("{time} BETWEEN {} AND {}", timestamp(*from), timestamp(*to))
            }
            Self::LastBefore(us) => {
                let time = column_or_null(&columns.time, "timestamptz");
                let before = format!("{time} < {}", timestamp(*us));
                let source = table.source();
                format!(
                    "{before} AND ctid = ANY (ARRAY(SELECT ctid FROM {source} AND {before} ORDER BY {time} DESC LIMIT 100))"
                )
            }
            Self::TimeFrom(us) => {
                let time = column_or_null(&columns.time, "timestamptz");
                format!("{time} >= {}", timestamp(*us))
            }
            Self::CommitTimeFrom(us) => {
                format!("{COMMIT_TIME} >= {}", timestamp(*us))
            }
            Self::InTables(oids, xid) => {
                let from = xid.map_or(Self::All, Self::XidFrom).sql(table);
                format!("{} AND {from}", in_tables(oids))
            }
            Self::IdIn(ids) => {
                let ids = ids.iter().filter(|id| columns.accepts_id(id));
                let ids: Vec<String> = if INTEGERS.contains(&columns.id_type) {
                    // Unquoted, so that a number that is too large for the column is no error.
                    ids.cloned().collect()
                } else {
                    ids.map(|id| literal(id)).collect()
                };
                match &columns.id {
                    Some(id) if !ids.is_empty() => {
                        format!("{} IN ({})", identifier(id), ids.join(", "))
                    }
                    _ => "false".to_owned(),
                }
            }
            Self::At(tids) => at_tids(table, tids),
            Self::KeyIn(_) if columns.key_is_computed => Self::All.sql(table),
            Self::OnePerRoute if columns.route_is_computed => Self::All.sql(table),
            Self::KeyIn(keys) => {
                let key = column_or_null(&columns.key, "text");
                // A cast drops the padding of `char(n)`, which the record's key has. Only the cast can use an index.
                let text = if keys.iter().any(|key| key.ends_with(' ')) {
                    format!("pg_catalog.concat({key})")
                } else {
                    format!("{key}::text")
                };
                let keys: Vec<String> = keys.iter().map(|key| literal(key)).collect();
                format!("{text} = ANY (ARRAY[{}]::text[])", keys.join(", "))
            }
            Self::OnePerRoute => format!(
                "ctid = ANY (ARRAY(SELECT min(ctid) FROM {} GROUP BY tableoid, {}))",
                table.source(),
                column_or_null(&columns.route, "text")
            ),
        }
    }
}

fn timestamp(us: i64) -> String {
    // Postgres rejects years far outside this range.
    let us = us.clamp(0, 1 << 57);
    // Before Postgres 15, each number within an interval literal must fit into 32 bits.
    let seconds = us / 1_000_000;
    format!(
        "timezone('UTC', 'epoch'::timestamp + interval '{} days {} seconds {} microseconds')",
        seconds / 86_400,
        seconds % 86_400,
        us % 1_000_000
    )
}

pub(super) fn in_tables(oids: &[Oid]) -> String {
    format!("tableoid = ANY ({})", oid_array(oids.iter().copied()))
}

pub(super) fn column_or_null(column: &Option<String>, sql_type: &str) -> String {
    column
        .as_deref()
        .map_or(format!("NULL::{sql_type}"), identifier)
}

/// The time column, but NULL in rows that are older than the column. Those have the time of `ADD COLUMN`.
fn insert_time(table: &ComparedTable) -> String {
    let time = column_or_null(&table.columns.time, "timestamptz");
    match &table.time_of_older_rows {
        Some(text) => format!("nullif({time}, {})", literal(text)),
        None => time,
    }
}

/// An `ORDER BY` list for the order of the inserts, without commit timestamps.
fn insert_order(table: &ComparedTable) -> String {
    let time = column_or_null(&table.columns.time, "timestamptz");
    let sequence = column_or_null(&table.columns.sequence, "bigint");
    format!("{sequence}, {time}, age(xmin) DESC, {COMMAND_ID}, ctid")
}

/// A query for the selected rows, with their published columns and the [`Extra`] columns.
pub(super) fn select(selection: &Selection, has_commit_times: bool) -> String {
    let columns = all_columns(&selection.table, has_commit_times);
    format!("SELECT {columns}, NULL FROM {}", selected(selection))
}

/// A query for the latest `limit` selected rows that meet `condition`. It sorts by a serial id if there is
/// one, because that has an index, whereas sorting by time may read the whole table.
pub(super) fn select_latest(selection: &Selection, condition: &str, limit: usize) -> String {
    let columns = &selection.table.columns;
    let serial = columns
        .id
        .as_ref()
        .filter(|_| columns.id == columns.sequence);
    let order = match (serial, &columns.time) {
        (Some(id), _) => format!("{} DESC", identifier(id)),
        (None, Some(time)) => format!("{} DESC NULLS LAST, ctid DESC", identifier(time)),
        (None, None) => "age(xmin), ctid DESC".to_owned(),
    };
    let has_commit_times = false;
    format!(
        "SET LOCAL statement_timeout = '30s'; {} AND ({condition}) ORDER BY {order} LIMIT {limit}",
        select(selection, has_commit_times)
    )
}

/// A query for the selected rows, with NULL in each column that neither identifies nor dates a record.
/// Converting values to text is most of the server's work.
pub(super) fn select_brief(selection: &Selection, has_commit_times: bool) -> String {
    let table = &selection.table;
    let column = |name: &String| {
        if table.identifies_records_by(name) {
            format!("{}, ", identifier(name))
        } else {
            // A NULL of the column's type.
            format!("CASE WHEN false THEN {0} END AS {0}, ", identifier(name))
        }
    };
    let extras = Extra::OF_ONE_ROW.map(|extra| match extra {
        Extra::TableOid | Extra::Xmin | Extra::Time | Extra::CommitTime | Extra::Sent => {
            extra.sql(table, has_commit_times)
        }
        _ => "NULL".to_owned(),
    });
    format!(
        "SELECT {}{}, NULL FROM {}",
        table.published.iter().map(column).collect::<String>(),
        extras.join(", "),
        selected(selection)
    )
}

/// A query for the selected rows, each key's in the order of its events. `key_number` is an expression that
/// replaces the key and routing columns if either is computed.
pub(super) fn select_in_order(
    selection: &Selection,
    has_commit_times: bool,
    key_number: Option<String>,
    read: OrderedRead,
) -> String {
    let table = &selection.table;
    let fallback = if has_commit_times {
        format!(
            "{COMMIT_TIME} NULLS FIRST, {}, {COMMAND_ID}, {}, ctid",
            column_or_null(&table.columns.sequence, "bigint"),
            column_or_null(&table.columns.time, "timestamptz")
        )
    } else {
        insert_order(table)
    };
    // Rows of different partitions can share a `ctid`, and a preview's order must be repeatable.
    let fallback = format!("{fallback}, tableoid");
    if read == OrderedRead::ByInsert {
        return format!(
            "{} ORDER BY {fallback}",
            select(selection, has_commit_times)
        );
    }
    let [route, key] = match key_number {
        Some(number) => ["NULL::text".to_owned(), number],
        None => [&table.columns.route, &table.columns.key]
            .map(|column| format!("{}::text COLLATE \"C\"", column_or_null(column, "text"))),
    };
    let extras = Extra::OF_ONE_ROW.map(|extra| match extra {
        Extra::Version => as_number(table, table.columns.version.as_deref()),
        Extra::Sequence => as_number(table, table.columns.sequence.as_deref()),
        _ => extra.sql(table, has_commit_times),
    });
    let rows = format!(
        "SELECT {}{}, {route}, {key}, row_number() OVER (ORDER BY {fallback}) FROM {}",
        published_columns(table),
        extras.join(", "),
        selected(selection),
    );
    ordered_by_version(&rows, table, read)
}

/// A number that sorts as the column `name` does, which may be of any sortable type.
fn as_number(table: &ComparedTable, name: Option<&str>) -> String {
    let Some(column) = name.and_then(|name| table.state.column(name)) else {
        return "NULL::bigint".to_owned();
    };
    let value = identifier(&column.name);
    if INTEGERS.contains(&column.type_oid) {
        return value;
    }
    format!("CASE WHEN {value} IS NOT NULL THEN dense_rank() OVER (ORDER BY {value}) END")
}

/// The SQL after `FROM` for the selected rows: the table and a `WHERE` clause.
fn selected(Selection { table, conditions }: &Selection) -> String {
    let conditions = conditions.iter().map(|one| one.sql(table));
    format!("{} AND ({})", table.source(), any_of(conditions))
}

fn at_tids(table: &ComparedTable, tids: &Tids) -> String {
    let own = tids.iter().filter(|(oid, _)| table.has_member(**oid));
    let conditions = own.map(|(oid, tids)| {
        let tids = tids
            .iter()
            .map(|Tid { block, item }| format!("\"({block},{item})\""));
        let tids = tids.collect::<Vec<_>>().join(",");
        format!("tableoid = '{oid}'::oid AND ctid = ANY ('{{{tids}}}'::tid[])")
    });
    any_of(conditions)
}

fn any_of(conditions: impl Iterator<Item = String>) -> String {
    let conditions: String = conditions.map(|sql| format!(" OR ({sql})")).collect();
    format!("false{conditions}")
}

/// A select list of the published columns and all [`Extra`] columns except [`Extra::Doubt`].
fn all_columns(table: &ComparedTable, has_commit_times: bool) -> String {
    let extras = Extra::OF_ONE_ROW.map(|extra| extra.sql(table, has_commit_times));
    format!("{}{}", published_columns(table), extras.join(", "))
}

/// The published columns, each followed by a comma.
fn published_columns(table: &ComparedTable) -> String {
    let columns: Vec<String> = table
        .published
        .iter()
        .map(|name| identifier(name) + ", ")
        .collect();
    columns.concat()
}

/// Where all versions of a key are set and distinct, a row waits for the lower versions of its key.
/// Other rows keep their `place`. Aliases avoid any collision with the table's column names.
///
/// A version is contradicted if a lower one was committed later or, without commit timestamps, has a later
/// time and a later transaction id. Either alone is normal for overlapping transactions. A guessed column
/// then gives way, and any other only to commit timestamps and times together, which no update imitates.
/// A later statement of the same transaction, or a later id in a table without any time, only raises a doubt.
///
/// The key precedes the routing value in each window, because a sort is quickest if its first column decides.
fn ordered_by_version(rows: &str, table: &ComparedTable, read: OrderedRead) -> String {
    const EXTRAS: &str = "table_oid, tid, xid, cid, inserted, committed, version, seq, sent";
    const TRANSACTION: &str = "committed, CASE WHEN committed IS NULL THEN age(xid) END";
    const BY_XID: &str = "min(age(xid)) OVER up_to_version < age(xid)";
    const BY_TIME: &str = "max(inserted) OVER up_to_version > inserted";
    const BY_COMMIT: &str = "max(committed) OVER up_to_version > committed";
    let published = table.published.iter().enumerate();
    let aliases = published.clone().map(|(index, _)| format!("c{index}, "));
    // The planner drops the columns that a preview leaves out from all subqueries.
    let named = published.map(|(index, name)| match read {
        OrderedRead::Preview => format!(
            "CASE WHEN false THEN c{index} END AS {}, ",
            identifier(name)
        ),
        _ => format!("c{index} AS {}, ", identifier(name)),
    });
    let is_guessed = table.columns.version_is_guessed;
    format!(
        "SELECT {}{EXTRAS}, CASE WHEN doubted AND NOT unversioned THEN '{CONTRADICTED}' \
         WHEN unversioned AND tied THEN '{TIED}' \
         WHEN NOT (unversioned OR overruled) AND after_lower_versions > place THEN '{MOVED}' END FROM (\
         SELECT *, bool_or(ambiguous) OVER of_key AS unversioned, \
         bool_or(contradicted AND ({is_guessed} OR refuted)) OVER of_key AS overruled, \
         bool_or(contradicted OR suspect) OVER of_key AS doubted, \
         max(place) OVER (of_key ORDER BY version) AS after_lower_versions FROM (\
         SELECT *, version IS NULL OR count(*) OVER (PARTITION BY key, route, version) > 1 AS ambiguous, \
         count(*) OVER (PARTITION BY key, route, {TRANSACTION}, seq, cid::text, inserted) > 1 \
         OR cid::text = '{UNKNOWN_COMMAND}' AND count(*) OVER (PARTITION BY key, route, {TRANSACTION}, seq) > 1 AS tied, \
         coalesce({BY_COMMIT}, {BY_TIME} AND {BY_XID}, false) AS contradicted, \
         {BY_COMMIT} AND {BY_TIME} AS refuted, \
         committed IS NULL AND inserted IS NULL AND {BY_XID} OR max(cid::text::bigint) \
         OVER (PARTITION BY key, route, age(xid) ORDER BY version) > cid::text::bigint AS suspect \
         FROM ({rows}) r ({}{EXTRAS}, route, key, place) \
         WINDOW up_to_version AS (PARTITION BY key, route ORDER BY version)) r \
         WINDOW of_key AS (PARTITION BY key, route)) r \
         ORDER BY CASE WHEN r.unversioned OR r.overruled THEN r.place ELSE r.after_lower_versions END, r.version",
        named.collect::<String>(),
        aliases.collect::<String>(),
    )
}
