//! The scan of a whole table that finds its new rows. No index can select by `xmin`, so the scan only
//! locates the rows, and later statements read just their blocks if those are close together.

use std::time::Duration;

use serde::Deserialize;

use super::query::column_or_null;
use super::{BlockRange, ComparedTable, Condition, OutboxReader};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, Xid};
use crate::offset::{ChangeCounts, RowChecksum};
use crate::postgres::{QueryResult, Session, epoch_microseconds, identifier, literal};
use crate::source::catalog::oid_array;

/// A range of blocks is wide if `shared_buffers` is less than this many times as large.
const BUFFERS_PER_RANGE: u64 = 32;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TableSurvey {
    pub(crate) all: u64,
    pub(crate) selected: u64,
    /// The first and the last block that has a selected row, in any partition.
    pub(crate) blocks: BlockRange,
    /// The `blocks` of all partitions together are too many to read without a buffer ring.
    pub(crate) is_wide: bool,
    pub(crate) oldest_xid: Option<FullXid>,
    /// The number of rows whose `xmin` is below the id up to which all transactions have ended and are
    /// delivered.
    pub(crate) settled: u64,
    /// The newest `xmin` below the id up to which all transactions have ended and are delivered.
    pub(crate) newest_xid: Option<FullXid>,
    /// The latest value of the time column in the rows whose transactions have all ended and are delivered.
    pub(crate) newest_us: Option<i64>,
    pub(crate) has_null_time: bool,
    /// The transaction that has added or last altered the time column.
    pub(crate) time_column_xid: Option<FullXid>,
    /// How long the scan took by the server's clock, without planning and network.
    pub(crate) duration: Duration,
}

#[derive(Deserialize)]
struct SurveyRow {
    duration_us: i64,
    all_rows: u64,
    selected_rows: u64,
    first_block: Option<u32>,
    last_block: Option<u32>,
    oldest_age: Option<i64>,
    settled_rows: u64,
    newest_age: Option<i64>,
    newest_us: Option<i128>,
    dated_rows: u64,
    time_column_xid: Option<Xid>,
}

impl OutboxReader {
    /// A condition for the rows whose `xmin` is in `from..to`. It selects more rows if an id is too old to
    /// compare.
    pub(crate) fn between(&self, from: FullXid, to: FullXid) -> Condition {
        if from >= to {
            Condition::Any(Vec::new())
        } else if from > FullXid::ZERO && self.is_recent_xid(from) {
            Condition::XidRange(from, to)
        } else if self.is_recent_xid(to) {
            Condition::XidBelow(to)
        } else {
            Condition::All
        }
    }

    /// Scans `table` once, to locate the `selected` rows and to describe the rows whose `xmin` is below
    /// `settled`. The returned row has the number of rows that meet each of the `counted` conditions, under
    /// the given column name.
    pub(crate) async fn survey(
        &mut self,
        table: &ComparedTable,
        selected: &Condition,
        settled: FullXid,
        counted: &[(&str, Condition)],
    ) -> Result<(TableSurvey, QueryResult), Failure> {
        let attempt = format!("scan table {} for new rows", table.label);
        let mut counts = String::new();
        for (name, rows) in counted {
            counts += &format!(", count(*) FILTER (WHERE {}) AS {name}", rows.sql(table));
        }
        let settled_xid = settled.without_epoch();
        let settled = self.between(FullXid::ZERO, settled).sql(table);
        let time = column_or_null(&table.columns.time, "timestamptz");
        let newest = epoch_microseconds(&format!("max({time}) FILTER (WHERE {settled})"));
        let sql = format!(
            "WITH began AS MATERIALIZED (SELECT clock_timestamp()) \
             SELECT round(extract(epoch FROM clock_timestamp() - (TABLE began)) * 1000000) AS duration_us, \
               count(*) AS all_rows, \
               count(*) FILTER (WHERE {selected}) AS selected_rows, \
               (min(ctid) FILTER (WHERE {selected})::text::point)[0] AS first_block, \
               (max(ctid) FILTER (WHERE {selected})::text::point)[0] AS last_block, \
               max(age(xmin))::bigint - age('{xmax}'::xid) AS oldest_age, \
               count(*) FILTER (WHERE {settled}) AS settled_rows, \
               (min(age(xmin)) FILTER (WHERE age(xmin) > (SELECT age('{settled_xid}'::xid))))::bigint \
                 - age('{xmax}'::xid) AS newest_age, \
               {newest} AS newest_us, \
               count({time}) AS dated_rows, \
               (SELECT xmin FROM pg_attribute WHERE attrelid = {oid} AND attname = {time_name}) \
                 AS time_column_xid{counts} \
             FROM {source} AND (TABLE began) IS NOT NULL",
            selected = selected.sql(table),
            xmax = self.xmax.without_epoch(),
            time_name = literal(table.columns.time.as_deref().unwrap_or_default()),
            oid = table.oid(),
            source = table.source(),
        );
        let result = self.snapshot.query(&attempt, &sql).await?;
        let row: SurveyRow = result.row()?;
        self.snapshot.verify_not_rewritten(table.oid()).await?;
        let xid_of_age = |age: i64| self.xmax.earlier_by(age);
        let newest_xid = row.newest_age.map(xid_of_age);
        let blocks = BlockRange {
            first: row.first_block.unwrap_or(0),
            last: row.last_block.unwrap_or(0),
        };
        let width = (u64::from(blocks.last - blocks.first) + 1) * table.member_count() as u64;
        let survey = TableSurvey {
            // The clock may have stepped back.
            duration: Duration::from_micros(row.duration_us.try_into().unwrap_or(0)),
            all: row.all_rows,
            selected: row.selected_rows,
            blocks,
            is_wide: width > self.shared_buffers / BUFFERS_PER_RANGE,
            oldest_xid: row.oldest_age.map(xid_of_age),
            settled: row.settled_rows,
            newest_xid: newest_xid.filter(|xid| *xid > FullXid::ZERO),
            // No row is later than infinity.
            newest_us: row.newest_us.map(|us| us.try_into().unwrap_or(i64::MAX)),
            has_null_time: table.columns.time.is_some() && row.dated_rows < row.all_rows,
            time_column_xid: row.time_column_xid.map(|xid| self.widen_xid(xid)),
        };
        Ok((survey, result))
    }

    /// The checksum of the published columns in any one of the `rows`; `None` if there is no such row.
    pub(crate) async fn row_checksum(
        &mut self,
        table: &ComparedTable,
        rows: &Condition,
    ) -> Result<Option<RowChecksum>, Failure> {
        let attempt = format!("read a row of table {}", table.label);
        let columns = table.published.len();
        let checksum = checksum(table, columns);
        let sql = format!(
            "SELECT {checksum} AS hash FROM {} AND ({}) LIMIT 1",
            table.source(),
            rows.sql(table)
        );
        let hash = self.snapshot.query(&attempt, &sql).await?.optional_row()?;
        Ok(hash.map(|hash| RowChecksum { columns, hash }))
    }

    /// Whether one of the `rows` has this result of [`OutboxReader::row_checksum`]. Columns that were added since do
    /// not count.
    pub(crate) async fn has_checksum(
        &mut self,
        table: &ComparedTable,
        rows: &Condition,
        RowChecksum { columns, hash }: RowChecksum,
    ) -> Result<bool, Failure> {
        let attempt = format!("look up a row of table {}", table.label);
        // CASE keeps the server from computing the checksum of every row.
        let sql = format!(
            "SELECT 1 FROM {} AND CASE WHEN {} THEN {} = {hash} END LIMIT 1",
            table.source(),
            rows.sql(table),
            checksum(table, columns)
        );
        Ok(!self.snapshot.query(&attempt, &sql).await?.is_empty())
    }
}

fn checksum(table: &ComparedTable, columns: usize) -> String {
    let names = table.published.iter().take(columns);
    let names: Vec<String> = names.map(|name| identifier(name)).collect();
    format!("hashtext(ROW({})::text)", names.join(", "))
}

/// The updates and the deletes of these tables in the server's statistics. `None` on a standby, which counts none.
pub(crate) async fn counted_changes(
    session: &Session,
    tables: &[Oid],
) -> Result<Option<ChangeCounts>, Failure> {
    const ATTEMPT: &str = "read table statistics";
    let sql = format!(
        "SELECT coalesce(sum(pg_stat_get_tuples_updated(o)), 0) AS updates, \
         coalesce(sum(pg_stat_get_tuples_deleted(o)), 0) AS deletes FROM unnest({}) o \
         HAVING NOT pg_is_in_recovery()",
        oid_array(tables.iter().copied())
    );
    session.query(ATTEMPT, &sql).await?.optional_row()
}

/// The size of these tables at their last vacuum or analysis, without indexes and TOAST. Unlike `pg_relation_size`,
/// this waits for no lock.
pub(crate) async fn estimated_bytes(session: &Session, tables: &[Oid]) -> Result<u64, Failure> {
    let sql = format!(
        "SELECT coalesce(sum(greatest(relpages, 0)), 0) * current_setting('block_size')::bigint \
         FROM pg_class WHERE oid = ANY ({})",
        oid_array(tables.iter().copied())
    );
    session.row("read the size of the outbox", &sql).await
}
