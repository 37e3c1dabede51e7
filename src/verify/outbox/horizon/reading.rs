//! Reads the server's oldest open transaction together with its WAL position.
//!
//! A role cannot see when other roles' transactions began, so these are dated by the last sample
//! without their lock in `pg_locks`.
//!
//! The oldest open transaction's id and start time are read before the insert LSN. Once the offset reaches that
//! LSN, all earlier transactions are delivered. An event's own id or time would not do, because both follow its
//! transaction's start, and so are not in commit order.

use std::collections::{HashMap, VecDeque};

use serde::Deserialize;

use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::xid::{FullXid, Xid, XidTime};
use crate::offset::XminSample;
use crate::postgres::{Doing, Session};
use crate::source::catalog::members_checksum;

const ATTEMPT: &str = "read the oldest open transaction";

/// A query for the open transactions and the end of the WAL. The LSN is evaluated last, so every transaction
/// that is not reported as open has ended before it. A standby's replay LSN trails a commit that has just
/// become visible, but its receive LSN does not.
const READING: &str = "SELECT txid_snapshot_xmin(s) AS xmin, txid_snapshot_xmax(s) AS xmax, xids, \
    pg_size_bytes(current_setting('wal_segment_size')) AS segment_size, \
    current_setting('wal_block_size') AS page_size, \
    floor(extract(epoch FROM now()) * 1000) AS time_ms, \
    floor(extract(epoch FROM least(oldest, now())) * 1000) AS oldest_visible_ms, \
    CASE WHEN hidden IS NOT NULL THEN (SELECT json_agg(virtualxid) FROM pg_locks \
    WHERE locktype = 'virtualxid' AND mode = 'ExclusiveLock' AND pid = ANY (hidden)) END AS hidden_ids, \
    pg_is_in_recovery() OR EXISTS (SELECT FROM pg_prepared_xacts WHERE database = current_database()) \
      AS has_sessionless, \
    {members} AS members, \
    CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_replay_lsn(), pg_last_wal_receive_lsn()) \
    ELSE pg_current_wal_insert_lsn() END AS lsn \
    FROM txid_current_snapshot() s, (SELECT min(xact_start) AS oldest, \
    json_agg(backend_xid::text::bigint) FILTER (WHERE backend_xid IS NOT NULL) AS xids, \
    array_agg(pid) FILTER (WHERE coalesce(state, 'disabled') = 'disabled') AS hidden \
    FROM pg_stat_activity WHERE usesysid IS NOT NULL AND datname = current_database()) a";

/// The row of [`READING`].
#[derive(Deserialize)]
struct ReadingRow {
    xmin: FullXid,
    xmax: FullXid,
    xids: Option<Vec<Xid>>,
    segment_size: u64,
    page_size: u64,
    time_ms: i64,
    oldest_visible_ms: i64,
    hidden_ids: Option<Vec<String>>,
    has_sessionless: bool,
    members: u64,
    lsn: Lsn,
}

/// The size in bytes of the header of a WAL segment's first page.
const LONG_PAGE_HEADER: u64 = 40;
const SHORT_PAGE_HEADER: u64 = 24;

/// The most remembered pairs of the server's `xmax` and time, which bounds memory while a
/// transaction stays open for days.
const READINGS_KEPT: usize = 100_000;

/// The Postgres server's WAL position and open transactions at one moment.
#[derive(Debug, Clone)]
pub(crate) struct ServerReading {
    pub(crate) lsn: Lsn,
    /// Every transaction of this database below this id has ended.
    pub(crate) xmin: FullXid,
    /// No transaction from this one on has ended.
    pub(crate) xmax: FullXid,
    pub(crate) time_ms: i64,
    /// The start of the oldest transaction that `pg_stat_activity` shows to our role.
    oldest_visible_ms: i64,
    /// The virtual ids of the transactions whose start `pg_stat_activity` hides from the connector's role.
    hidden: Vec<String>,
    /// Transactions may be open without a session: prepared ones, or those of a standby's primary.
    has_sessionless: bool,
    /// A checksum of the tables and schemas in the publication.
    pub(crate) members: u64,
}

/// Estimates from successive readings of the server when its oldest open transaction began. A
/// transaction with an unknown start is dated by the last reading without it.
#[derive(Debug, Default)]
pub(crate) struct OpenTransactions {
    /// No open transaction got its id before this time.
    earliest_ms: i64,
    last_reading_ms: Option<i64>,
    hidden_since_ms: HashMap<String, i64>,
    /// The server's `xmax` and time at each earlier poll of its open transactions, oldest first.
    history: VecDeque<XidTime>,
}

impl OpenTransactions {
    /// Starts tracking open transactions after `previous`, the newest sample from before the connector
    /// (re)started.
    pub(crate) fn after(previous: Option<XminSample>) -> Self {
        Self {
            earliest_ms: previous.map_or(0, |sample| sample.began_ms),
            ..Self::default()
        }
    }

    pub(crate) fn sample(&mut self, reading: &ServerReading) -> XminSample {
        let last_ms = self
            .last_reading_ms
            .replace(reading.time_ms)
            .unwrap_or(self.earliest_ms);
        let since = |id: &String| {
            (
                id.clone(),
                *self.hidden_since_ms.get(id).unwrap_or(&last_ms),
            )
        };
        self.hidden_since_ms = reading.hidden.iter().map(since).collect();
        if self.history.len() == READINGS_KEPT {
            self.history.pop_back();
        }
        self.history.push_back(reading.xid_time());
        while let Some(point) = self.history.pop_front_if(|point| point.xid <= reading.xmin) {
            self.earliest_ms = point.time_ms;
        }
        let sessionless = reading.has_sessionless.then_some(self.earliest_ms);
        let starts = self.hidden_since_ms.values().copied().chain(sessionless);
        XminSample {
            lsn: reading.lsn,
            xmin: reading.xmin,
            time_ms: reading.time_ms,
            began_ms: starts.fold(reading.oldest_visible_ms, i64::min),
        }
    }
}

impl ServerReading {
    /// The server's `xmax` and time when its state was read.
    pub(crate) fn xid_time(&self) -> XidTime {
        XidTime::new(self.xmax, self.time_ms)
    }

    /// Queries the server's WAL position and open transactions. `version` is its `server_version_num`.
    pub(crate) async fn take(
        session: &Session,
        publication: &str,
        version: u32,
    ) -> Result<Self, Failure> {
        let sql = READING.replace("{members}", &members_checksum(publication, version));
        let result = session
            .query_while(ATTEMPT, Doing::ReadingWal, &sql)
            .await?;
        let row: ReadingRow = result.row()?;
        Ok(Self {
            // Transactions of other databases write no events.
            xmin: if row.has_sessionless {
                row.xmin
            } else {
                oldest_xid(&row.xids.unwrap_or_default(), row.xmax)
            },
            xmax: row.xmax,
            lsn: end_of_last_record(row.lsn, row.segment_size, row.page_size),
            time_ms: row.time_ms,
            oldest_visible_ms: row.oldest_visible_ms,
            hidden: row.hidden_ids.unwrap_or_default(),
            has_sessionless: row.has_sessionless,
            members: row.members,
        })
    }
}

/// The oldest of `xids` and `xmax`, in 64 bits.
fn oldest_xid(xids: &[Xid], xmax: FullXid) -> FullXid {
    let widened = xids.iter().map(|xid| xid.widen_near(xmax));
    widened.fold(xmax, FullXid::min)
}

/// The end of the last WAL record. At the start of a page, the insert LSN lies behind the page's header,
/// where an idle stream never arrives.
fn end_of_last_record(insert: Lsn, segment_size: u64, page_size: u64) -> Lsn {
    let raw = insert.as_u64();
    let header = match (raw.checked_rem(segment_size), raw.checked_rem(page_size)) {
        (Some(LONG_PAGE_HEADER), _) => LONG_PAGE_HEADER,
        (_, Some(SHORT_PAGE_HEADER)) => SHORT_PAGE_HEADER,
        _ => 0,
    };
    Lsn::new(raw - header).unwrap_or(insert)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(time_ms: i64, (xmin, xmax): (u64, u64), hidden: &[&str]) -> ServerReading {
        ServerReading {
            lsn: Lsn::MIN,
            xmin: FullXid::new(xmin),
            xmax: FullXid::new(xmax),
            time_ms,
            oldest_visible_ms: time_ms,
            hidden: hidden.iter().map(|id| (*id).to_owned()).collect(),
            has_sessionless: false,
            members: 0,
        }
    }

    #[test]
    fn a_hidden_transaction_is_dated_by_the_last_reading_without_it() {
        let mut open = OpenTransactions::default();
        let mut began = |ms, hidden| open.sample(&reading(ms, (1, 1), hidden)).began_ms;
        assert_eq!(began(100, &["3/1"]), 0);
        assert_eq!(began(200, &["4/1"]), 100);
        assert_eq!(began(300, &["4/1", "5/1"]), 100);
        assert_eq!(began(400, &["5/1"]), 200);
        assert_eq!(began(500, &[]), 500);
        assert_eq!(began(600, &["6/1"]), 500);
    }

    #[test]
    fn on_a_standby_a_transaction_is_dated_by_its_id() {
        let mut open = OpenTransactions::default();
        let mut began = |ms, xids| {
            let reading = ServerReading {
                has_sessionless: true,
                ..reading(ms, xids, &[])
            };
            open.sample(&reading).began_ms
        };
        assert_eq!(began(100, (5, 5)), 100);
        assert_eq!(began(200, (7, 9)), 100);
        assert_eq!(began(300, (7, 20)), 100);
        assert_eq!(began(400, (15, 30)), 200);
    }

    #[test]
    fn open_transactions_are_compared_across_a_wraparound() {
        let xmax = FullXid::new((1 << 32) + 5);
        assert_eq!(
            oldest_xid(&[4, u32::MAX, 9].map(Xid::new), xmax),
            FullXid::new((1 << 32) - 1)
        );
        assert_eq!(oldest_xid(&[Xid::new(9)], xmax), xmax);
    }

    #[test]
    fn the_header_of_an_empty_page_is_not_awaited() {
        let end = |raw| end_of_last_record(Lsn::new(raw).unwrap(), 1 << 24, 8_192).as_u64();
        assert_eq!(end((1 << 24) + 40), 1 << 24);
        assert_eq!(end(8_192 + 24), 8_192);
        assert_eq!(end(8_192 + 40), 8_192 + 40);
    }
}
