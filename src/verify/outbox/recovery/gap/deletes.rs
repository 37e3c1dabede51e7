//! Evidence that a table still has the rows of a gap.
//!
//! The witness's row must still exist, or be older than the recorded cutoff. In both cases, a cutoff must not be
//! later than the start of the gap's oldest transaction. A table without a delivered event must not have been
//! truncated, and the statistics must count no deletes in it that a cutoff does not explain.
//!
//! An offset without a horizon has no witness. If a table is empty or has had deletes, or if its cutoff may have
//! passed the offset, one of its rows must be in Kafka, and the newest record of the topics must have its row.
//!
//! The statistics are weak evidence. They count no dropped partition, and nothing on a replica. They lag by up to
//! ten seconds, for which a recovery that relies on a cutoff waits, and on Postgres 13 and 14 until an idle
//! session's next transaction. That lag or a reset can hide the deletes of a table without a delivered event.
//!
//! The lag or a reset can also hide the delete of an undelivered row while the witness's row stays. A crash, a failover
//! and `pg_stat_reset()` each reset the statistics. Unless the offset has recorded earlier unexplained deletes, the
//! recovery then reports success although that event is lost.

use std::collections::HashMap;
use std::time::Duration;

use rdkafka::Message as _;
use tokio::time::{Instant, sleep, sleep_until};

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::offset::DeleteStatistics;
use crate::postgres::Session;
use crate::source::{Catalog, ComparedTable, Condition, TableWrites, counted_changes};
use crate::start::{GapRequest, WalHistory};
use crate::verify::outbox::decision::{TableRules, UNEXPLAINED_DELETES};
use crate::verify::outbox::fingerprints::Fingerprint;
use crate::verify::outbox::horizon::read_deletes;
use crate::verify::outbox::{Comparison, STATISTICS_DELAY};

/// Before this major version of Postgres, an idle session can keep its deletes out of the
/// statistics until its next transaction.
const TIMELY_STATISTICS_SINCE: u32 = 15;

const LATE_STATISTICS: &str = "a cleanup has removed its last delivered event, and before Postgres 15 \
    the server's statistics can lack other deletes for any time";

const NO_STATISTICS: &str = "a cleanup has removed its last delivered event, and the server's \
    statistics do not reach back to the offset, so other deletes would go unnoticed";

/// The open transactions of the application's sessions that may delete from the `{tables}`. Every role can read these
/// columns.
const OPEN_TRANSACTIONS: &str = "SELECT l.virtualxid, l.pid FROM pg_locks l JOIN pg_stat_activity a USING (pid) \
    WHERE l.locktype = 'virtualxid' AND l.virtualxid = l.virtualtransaction AND a.datname = current_database() \
    AND l.pid <> pg_backend_pid() AND split_part(a.application_name, ' ', 1) <> 'walpost' \
    AND EXISTS (SELECT FROM unnest('{{tables}}'::oid[]) t WHERE has_table_privilege(a.usesysid, t, 'DELETE'))";

const TRANSACTION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// An outbox table whose cleanup job may have deleted the row of the last delivered event. A
/// recovery must still check that nothing else has deleted undelivered rows.
pub(super) struct CleanedTable {
    oid: Oid,
    pub(super) label: String,
    before_gap: Option<UnexplainedDeletes>,
}

/// How many deletes from a table no cleanup has recorded, since the statistics were reset at `reset_us`.
#[derive(Clone, Copy)]
struct UnexplainedDeletes {
    reset_us: i64,
    count: i64,
}

impl CleanedTable {
    /// Returns `Some` if the only evidence that `table` still has its undelivered rows is the time
    /// up to which its cleanup job has deleted. Call this for a table without another sign of
    /// deletes.
    pub(super) fn of(
        table: &ComparedTable,
        rules: &TableRules,
        request: &GapRequest,
    ) -> Option<Self> {
        let gap = &rules.gap;
        if gap.row.is_some() || (gap.witness.is_none() && !rules.activity.has_deletes) {
            return None;
        }
        let sample = gap.sample.filter(|_| request.history == WalHistory::Same);
        let statistics = sample.and_then(|sample| request.horizon.deletes_before(sample));
        Some(Self {
            oid: table.oid(),
            label: table.label.clone(),
            before_gap: statistics.map(|statistics| UnexplainedDeletes {
                reset_us: statistics.reset_us,
                count: statistics.unexplained_of(table.oid()),
            }),
        })
    }

    /// The tables that something other than the cleanup may have deleted from, each with the reason.
    /// The rows' snapshot was taken before `since`.
    pub(super) async fn find_other_deletes<'t>(
        tables: &'t [Self],
        session: &Session,
        since: Instant,
    ) -> Result<Vec<(&'t Self, String)>, Failure> {
        if tables.is_empty() {
            return Ok(Vec::new());
        }
        if session.version().await? / 10_000 < TIMELY_STATISTICS_SINCE {
            let doubts = tables
                .iter()
                .map(|table| (table, LATE_STATISTICS.to_owned()));
            return Ok(doubts.collect());
        }
        let oids: Vec<Oid> = tables.iter().map(|table| table.oid).collect();
        loop {
            let is_final = since.elapsed() >= STATISTICS_DELAY;
            let statistics = read_deletes(session, &oids).await?;
            let doubts = tables
                .iter()
                .filter_map(|table| Some((table, table.doubt(statistics.as_ref(), is_final)?)));
            let doubts: Vec<_> = doubts.collect();
            if is_final || !doubts.is_empty() {
                return Ok(doubts);
            }
            sleep_until(since + STATISTICS_DELAY).await;
        }
    }

    /// Why something other than the cleanup may have deleted rows of the table. Unless `is_final`, the
    /// statistics `now` may still lack deletes that the cleanup has counted.
    fn doubt(&self, now: Option<&DeleteStatistics>, is_final: bool) -> Option<String> {
        let both = self.before_gap.zip(now);
        let Some((before, now)) = both.filter(|(before, now)| before.reset_us == now.reset_us)
        else {
            return Some(NO_STATISTICS.to_owned());
        };
        match now.unexplained_of(self.oid) - before.count {
            0 => None,
            ..0 => is_final.then(|| NO_STATISTICS.to_owned()),
            deletes => Some(format!(
                "a cleanup has removed its last delivered event, and since the offset it has had deletes \
                 that sql/cleanup.sql has not counted ({deletes} in the server's statistics)"
            )),
        }
    }
}

/// Why rows that the stream has skipped may have been deleted from `table`; `None` if there is
/// evidence that they were not. The rows' snapshot was taken before `since`.
pub(super) async fn find_deletes(
    comparison: &mut Comparison,
    table: &ComparedTable,
    rules: &TableRules,
    request: &GapRequest,
    since: Instant,
) -> Result<Option<String>, Failure> {
    let reader = &mut comparison.router.reader;
    let gap = &rules.gap;
    if let Some(reason) = rules.find_deletes(reader.cleanup_cutoff(table).await?) {
        return Ok(Some(reason));
    }
    // The witness says nothing about a partition that was published late.
    let late = request.late_members(table);
    let mut has_deletes =
        !late.is_empty() && reader.activity(table, Some(&late)).await?.has_deletes;
    if gap.row.is_none() {
        let xmin = gap.sample.map(|sample| sample.xmin);
        // A rewrite keeps the older rows, and TRUNCATE does not.
        if let Some(xid) = rules.activity.replaced_by.filter(|xid| Some(*xid) >= xmin) {
            has_deletes |= !reader
                .has_row(table, &Condition::XidBelow(xid.next()))
                .await?;
        }
    }
    if gap.witness.is_none() {
        let had_events = !request.horizon.witnesses_of(&table.label).is_empty();
        has_deletes |= had_events && !reader.has_row(table, &Condition::All).await?;
    }
    let is_undecided = !has_deletes && !rules.activity.has_deletes && !request.force;
    if is_undecided && !reader.has_row(table, &Condition::All).await? {
        has_deletes = has_unreported_deletes(&comparison.router.session, table, since).await?;
    }
    Ok(has_deletes.then(|| UNEXPLAINED_DELETES.to_owned()))
}

/// Whether an empty table has had deletes that the statistics do not show yet. If the table has been written
/// to, this waits for the statistics, because the inserts may also be uncommitted.
async fn has_unreported_deletes(
    session: &Session,
    table: &ComparedTable,
    since: Instant,
) -> Result<bool, Failure> {
    let found = Catalog::new(session).tables(&[table.oid()]).await?;
    if let Some(found) = found.first()
        && TableWrites::read(session, found).await? == TableWrites::None
    {
        return Ok(false);
    }
    sleep_until(since + STATISTICS_DELAY).await;
    let counted = counted_changes(session, &Vec::from_iter(table.member_oids())).await?;
    Ok(counted.is_none_or(|counts| counts.deletes > 0))
}

/// A session reports its deletes to the statistics only between transactions. This waits for those that are open now,
/// and returns the pid of a session whose transaction outlasts the wait.
pub(super) async fn find_unreported_session(
    comparison: &mut Comparison,
) -> Result<Option<String>, Failure> {
    let oids: Vec<String> = comparison
        .tables
        .iter()
        .map(|table| table.oid().to_string())
        .collect();
    let sql = OPEN_TRANSACTIONS.replace("{tables}", &oids.join(","));
    let session = &comparison.router.session;
    let deadline = Instant::now() + STATISTICS_DELAY;
    let mut open = read_open_transactions(session, &sql).await?;
    while !open.is_empty() && Instant::now() < deadline {
        let current = read_open_transactions(session, &sql).await?;
        open.retain(|transaction, _| current.contains_key(transaction));
        // This also gives the sessions of the ended ones time to report.
        sleep(TRANSACTION_POLL_INTERVAL).await;
    }
    Ok(open.into_values().next())
}

/// Maps the virtual id of each transaction to the pid of its session.
async fn read_open_transactions(
    session: &Session,
    sql: &str,
) -> Result<HashMap<String, String>, Failure> {
    let rows = session.rows("list the open transactions", sql).await?;
    Ok(rows.into_iter().collect())
}

/// Whether the newest Kafka record in the compared period matches no outbox row. That record stands
/// for the last delivered event if the stored offset names none.
pub(super) async fn lacks_row_of_newest_record(
    comparison: &mut Comparison,
) -> Result<bool, Failure> {
    let names = comparison.router.topic_names().to_vec();
    let from_ms = comparison.topics.last_start_ms;
    let reading =
        comparison
            .topics
            .read(names, from_ms, (None, None), |newest, record, id, print| {
                let time_ms = record.timestamp().to_millis();
                if time_ms >= newest.0 {
                    *newest = (time_ms, Some((print, id.to_owned())));
                }
            });
    let (_, newest) = reading.await?;
    Ok(count_records_without_row(comparison, newest.into_iter().collect()).await? > 0)
}

/// Counts the Kafka records in `unmatched` that match no outbox row. `unmatched` maps each record's
/// fingerprint to its event id.
pub(super) async fn count_records_without_row(
    comparison: &mut Comparison,
    mut unmatched: HashMap<Fingerprint, String>,
) -> Result<u64, Failure> {
    if !unmatched.is_empty() {
        let ids = Condition::IdIn(unmatched.values().cloned().collect());
        let selections = comparison.in_every_table(&ids);
        let reading = comparison.router.read(&selections, |row, _| {
            for fingerprint in row.fingerprints() {
                unmatched.remove(&fingerprint);
            }
        });
        reading.await?;
    }
    Ok(unmatched.len() as u64)
}
