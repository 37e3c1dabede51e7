//! In which order the snapshot reads the unsent rows.
//!
//! A serial column is preferred. Otherwise the creation time orders the rows, with a UUIDv7 or ULID id for
//! ties. A version that is unique together with the key precedes the time.

use super::RelayOptions;
use super::catalog::{Column, Kind, Table, among, any};
use super::columns::{CREATED, delays};
use super::questions::Questions;
use crate::common::error::Failure;
use crate::postgres::Session;

const VERSION: &str = "sequence seq sequencenumber seqno position aggregateversion version";

const BY_TRANSACTION: &str = "age(xmin) DESC, cmin::text::bigint, ctid";

/// The order in which the rows were inserted.
#[derive(Debug)]
pub(super) struct Order<'t> {
    pub(super) columns: Vec<&'t Column>,
    /// `--order-by` has named the columns.
    pub(super) is_named: bool,
    /// Numbers the events of each key. It precedes the columns, since clocks can go back.
    version: Option<&'t Column>,
    /// The columns can be equal. The transaction of an unsent row is then the best evidence, since the
    /// row is rarely updated; a random id is none.
    ties: bool,
    /// A snapshot sorts by these columns without an `ORDER BY`, and then prefers commit timestamps.
    pub(super) is_default: bool,
}

impl Order<'_> {
    pub(super) fn sql(&self) -> String {
        let is_other = |it: &&&Column| self.version.is_none_or(|version| version.name != it.name);
        let columns = self
            .version
            .iter()
            .chain(self.columns.iter().filter(is_other));
        let columns = columns.map(|column| column.sql.as_str());
        let terms: Vec<&str> = columns.chain(self.ties.then_some(BY_TRANSACTION)).collect();
        terms.join(", ")
    }
}

pub(super) async fn find<'t>(
    session: &Session,
    table: &'t Table,
    (id, key): (&'t Column, Option<&'t Column>),
    options: &RelayOptions,
    questions: &mut Questions<'_>,
) -> Result<Order<'t>, Failure> {
    let mut columns = Vec::new();
    let mut version = None;
    for name in &options.order_by {
        columns.push(table.column("--order-by", name)?);
    }
    if columns.is_empty() {
        let serial = std::iter::once(id)
            .chain(&table.columns)
            .find(|it| it.serial);
        // An ORM takes ids from its sequence in blocks, so without a default the time is more reliable.
        let time = table.find(CREATED, &[Kind::Timestamp, Kind::Integer]);
        let number = Some(id).filter(|id| id.kind == Kind::Integer);
        let number = number.or_else(|| table.find(VERSION, &[Kind::Integer]));
        columns = match serial {
            Some(serial) => vec![serial],
            None => time
                .or_else(|| clock(table))
                .into_iter()
                .chain(number)
                .collect(),
        };
        if serial.is_none() {
            let numbers_key =
                |it: &&Column| key.is_some_and(|key| it.unique_with.contains(&key.name));
            version = table.find(VERSION, &[Kind::Integer]).filter(numbers_key);
            if ids_ascend(session, table, id).await? {
                columns.push(id);
                questions.advise(format!("the snapshot's order assumes that {} also ascends within a millisecond", id.name), "If its generator is random there, give --order-by with only the creation time.");
            }
        }
    }
    let ties = !columns.iter().any(|it| it.serial || it.primary);
    let is_named = !options.order_by.is_empty();
    let has_default_columns = match columns.as_slice() {
        [] => true,
        [only] if only.serial => only.name == id.name,
        [only] => only.kind == Kind::Timestamp && !only.date,
        _ => false,
    };
    Ok(Order {
        is_default: has_default_columns && !is_named && version.is_none(),
        columns,
        is_named,
        version,
        ties,
    })
}

/// A timestamp of any name that an insert fills in.
fn clock(table: &Table) -> Option<&Column> {
    table.columns.iter().find(|column| {
        let changes = column
            .words()
            .iter()
            .any(|it| among(it, "updated modified last expires"));
        let filled = column.default.is_some() || !column.nullable;
        column.kind == Kind::Timestamp && filled && !changes && !delays(column)
    })
}

/// Whether the ids are UUIDv7 or ULIDs, which begin with their time of creation.
async fn ids_ascend(session: &Session, table: &Table, id: &Column) -> Result<bool, Failure> {
    const PATTERN: &str = "^(0[0-9a-f]{7}-[0-9a-f]{4}-7[0-9a-f-]{21}|0[0-9a-hjkmnp-tv-z]{25})$";
    if !matches!(id.kind, Kind::Uuid | Kind::Text) {
        return Ok(false);
    }
    if !any(session, table, "true").await? {
        let default = id.default.as_deref().unwrap_or_default();
        return Ok(default.contains("v7") || default.contains("ulid"));
    }
    let other = format!("{}::text !~* '{PATTERN}'", id.sql);
    Ok(!any(session, table, &other).await?)
}
