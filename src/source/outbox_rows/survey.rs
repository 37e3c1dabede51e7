//! The scan of a whole table that finds its new rows. No index can select by `xmin`, so the scan only
//! locates the rows, and later statements read just their blocks.

use std::time::Duration;

use super::query::column_or_null;
use super::{ComparedTable, Condition, OutboxReader};
use crate::common::error::Failure;
use crate::postgres::{Session, epoch_microseconds, identifier, literal, number};
use crate::source::replication::first;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Survey {
    pub(crate) all: u64,
    pub(crate) selected: u64,
    /// The first and the last block that has a selected row, in any partition.
    pub(crate) blocks: (u32, u32),
    pub(crate) oldest_xid: Option<u64>,
    /// The settled rows: their number, their newest transaction, and the latest value of their time column.
    pub(crate) settled: u64,
    pub(crate) newest_xid: Option<u64>,
    pub(crate) newest_us: Option<i64>,
    pub(crate) has_null_time: bool,
    /// The transaction that has added or last altered the time column.
    pub(crate) time_column_xid: Option<u64>,
    /// By the server's clock, without planning and network.
    pub(crate) duration: Duration,
}

impl OutboxReader {
    /// The rows from the first transaction to before the second. It selects more if an id is too old to compare.
    pub(crate) fn between(&self, from: u64, to: u64) -> Condition {
        if from >= to {
            Condition::Any(Vec::new())
        } else if from > 0 && self.is_recent_xid(from) {
            Condition::XidRange(from, to)
        } else if self.is_recent_xid(to) {
            Condition::XidBelow(to)
        } else {
            Condition::All
        }
    }

    /// The rows below the transaction `settled` are the settled ones. Also counts the rows of each of `counted`.
    pub(crate) async fn survey<const N: usize>(
        &mut self,
        table: &ComparedTable,
        selected: &Condition,
        settled: u64,
        counted: [Condition; N],
    ) -> Result<(Survey, [u64; N]), Failure> {
        let attempt = format!("scan table {} for new rows", table.label);
        let count = |one: &Condition| format!(", count(*) FILTER (WHERE {})", one.sql(table));
        let settled_xid = settled as u32;
        let settled = self.between(0, settled).sql(table);
        let time = column_or_null(&table.columns.time, "timestamptz");
        let newest = epoch_microseconds(&format!("max({time}) FILTER (WHERE {settled})"));
        let sql = format!(
            "WITH began AS MATERIALIZED (SELECT clock_timestamp()) \
             SELECT round(extract(epoch FROM clock_timestamp() - (TABLE began)) * 1000000), count(*), \
             count(*) FILTER (WHERE {selected}), \
             (min(ctid) FILTER (WHERE {selected})::text::point)[0], \
             (max(ctid) FILTER (WHERE {selected})::text::point)[0], \
             max(age(xmin))::bigint - age('{xmax}'::xid), count(*) FILTER (WHERE {settled}), \
             (min(age(xmin)) FILTER (WHERE age(xmin) > (SELECT age('{settled_xid}'::xid))))::bigint - age('{xmax}'::xid), \
             {newest}, count({time}), \
             (SELECT xmin FROM pg_attribute WHERE attrelid = {oid} AND attname = {time_name}){counts} \
             FROM {source} AND (TABLE began) IS NOT NULL",
            selected = selected.sql(table),
            xmax = self.xmax as u32,
            time_name = literal(table.columns.time.as_deref().unwrap_or_default()),
            oid = table.oid(),
            counts = counted.iter().map(count).collect::<String>(),
            source = table.source(),
        );
        let rows = self.snapshot.query(&attempt, &sql).await?;
        self.snapshot.verify_not_rewritten(table.oid()).await?;
        let text = |index| first(&rows, index).unwrap_or("0");
        let xid_of_age = |index| {
            let age: i64 = first(&rows, index)?.parse().ok()?;
            Some(self.xmax.saturating_add_signed(-age))
        };
        let mut counts = [0; N];
        for (index, count) in counts.iter_mut().enumerate() {
            *count = number(&attempt, text(11 + index))?;
        }
        let all = number(&attempt, text(1))?;
        let dated: u64 = number(&attempt, text(9))?;
        let time_column_xid = first(&rows, 10).and_then(|text| text.parse().ok());
        let survey = Survey {
            // The clock may have stepped back.
            duration: Duration::from_micros(text(0).parse().unwrap_or(0)),
            all,
            selected: number(&attempt, text(2))?,
            blocks: (number(&attempt, text(3))?, number(&attempt, text(4))?),
            oldest_xid: xid_of_age(5),
            settled: number(&attempt, text(6))?,
            newest_xid: xid_of_age(7).filter(|xid| *xid > 0),
            // No row is later than infinity.
            newest_us: first(&rows, 8).map(|text| text.parse().unwrap_or(i64::MAX)),
            has_null_time: table.columns.time.is_some() && dated < all,
            time_column_xid: time_column_xid.map(|xid| self.widen_xid(xid)),
        };
        Ok((survey, counts))
    }

    /// The number of published columns, and their checksum in one of the `rows`.
    pub(crate) async fn row_checksum(
        &mut self,
        table: &ComparedTable,
        rows: &Condition,
    ) -> Result<Option<(usize, i32)>, Failure> {
        let attempt = format!("read a row of table {}", table.label);
        let columns = table.published.len();
        let checksum = checksum(table, columns);
        let sql = format!(
            "SELECT {checksum} FROM {} AND ({}) LIMIT 1",
            table.source(),
            rows.sql(table)
        );
        let found = self.snapshot.query(&attempt, &sql).await?;
        let checksum = first(&found, 0).map(|text| number(&attempt, text));
        Ok(checksum.transpose()?.map(|checksum| (columns, checksum)))
    }

    /// Whether one of the `rows` has this result of [`OutboxReader::row_checksum`]. Columns that were added since do
    /// not count.
    pub(crate) async fn has_checksum(
        &mut self,
        table: &ComparedTable,
        rows: &Condition,
        (columns, expected): (usize, i32),
    ) -> Result<bool, Failure> {
        let attempt = format!("look up a row of table {}", table.label);
        // CASE keeps the server from computing the checksum of every row.
        let sql = format!(
            "SELECT 1 FROM {} AND CASE WHEN {} THEN {} = {expected} END LIMIT 1",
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
    tables: &[u32],
) -> Result<Option<(u64, u64)>, Failure> {
    const ATTEMPT: &str = "read table statistics";
    let oids: Vec<String> = tables.iter().map(u32::to_string).collect();
    let sql = format!(
        "SELECT pg_is_in_recovery(), coalesce(sum(pg_stat_get_tuples_updated(o)), 0), \
         coalesce(sum(pg_stat_get_tuples_deleted(o)), 0) FROM unnest('{{{}}}'::oid[]) o",
        oids.join(",")
    );
    let row = session.row(ATTEMPT, &sql).await?;
    let count = |index| number(ATTEMPT, row.get(index).unwrap_or_default());
    Ok((row.get(0) == Some("f")).then_some((count(1)?, count(2)?)))
}

/// The deletes of [`counted_changes`].
pub(crate) async fn counted_deletes(
    session: &Session,
    tables: &[u32],
) -> Result<Option<u64>, Failure> {
    let changes = counted_changes(session, tables).await?;
    Ok(changes.map(|(_, deletes)| deletes))
}
