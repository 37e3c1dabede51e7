//! The LSN that the stream must pass to show every commit that a query has seen.

use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::postgres::{Connection, Doing};

const ATTEMPT: &str = "read the end of the WAL";

/// The end of the last WAL record. At the start of a page, the insert LSN lies behind the page's header,
/// where the stream of an idle server never arrives.
pub(super) const WAL_END: &str = "CASE WHEN NOT pg_is_in_recovery() THEN (SELECT CASE \
    WHEN at % pg_size_bytes(current_setting('wal_segment_size')) = 40 THEN at - 40 \
    WHEN at % current_setting('wal_block_size')::int = 24 THEN at - 24 ELSE at END \
    FROM pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0') at) END";

#[derive(Default)]
pub(crate) struct WalEnd {
    /// The last snapshot, and the end of the WAL after it was first taken.
    last_snapshot: Option<(String, u64)>,
    /// That LSN, until [`WalEnd::request_flush`] has checked it.
    unchecked: Option<Lsn>,
}

impl WalEnd {
    /// Equal snapshots see the same commits, so the older LSN serves both. On an idle server the newer one
    /// may not be flushed for seconds, because reading a table can write WAL.
    pub(super) fn of_snapshot(&mut self, snapshot: &str, end: u64) -> u64 {
        self.last_snapshot.take_if(|(last, _)| last != snapshot);
        if self.last_snapshot.is_none() {
            self.unchecked = Lsn::new(end);
        }
        self.last_snapshot
            .get_or_insert((snapshot.to_owned(), end))
            .1
    }

    /// The LSN for all queries that have ended. On a standby, it is the replay LSN.
    pub(crate) async fn read(&mut self, connection: &mut Connection) -> Result<u64, Failure> {
        let sql =
            format!("SELECT txid_current_snapshot(), {WAL_END}, pg_last_wal_replay_lsn() - '0/0'");
        let result = connection.query(ATTEMPT, Doing::Anything, &sql).await?;
        let (snapshot, end, replayed): (String, Option<u64>, Option<u64>) = result.row()?;
        match end {
            Some(end) => Ok(self.of_snapshot(&snapshot, end)),
            None => replayed.ok_or_else(|| Failure::internal(ATTEMPT)),
        }
    }

    /// Makes the WAL writer flush the WAL up to the last LSN, by committing an empty transaction. An open
    /// transaction's records otherwise stay unsent until it ends. A standby needs none, since it streams all that
    /// it has replayed.
    pub(crate) async fn request_flush(
        &mut self,
        connection: &mut Connection,
    ) -> Result<(), Failure> {
        let Some(end) = self.unchecked.take() else {
            return Ok(());
        };
        let sql = format!(
            "BEGIN; SET LOCAL synchronous_commit = local; \
             SELECT txid_current() WHERE pg_current_wal_flush_lsn() < '{end}'; COMMIT"
        );
        let rows = connection
            .query("request a WAL flush", Doing::Anything, &sql)
            .await?;
        // That commit has changed the snapshot. Its LSN is read before another query writes WAL, or each query
        // would need a flush, and would cause the next one.
        if !rows.is_empty() {
            self.read(connection).await?;
        }
        Ok(())
    }
}
