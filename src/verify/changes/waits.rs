//! The two waits that rule out a false alarm: rows must show what Kafka has, and Kafka must have what rows show.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::common::xid::Xid;
use crate::postgres::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a commit can stay invisible, unless it waits for a synchronous standby.
const VISIBLE_WITHIN: Duration = Duration::from_secs(2);

/// How long a wait may go without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// For each of the transactions `$1` that is running, whether it may be waiting for a synchronous standby.
/// Other roles' sessions show no state without `pg_read_all_stats`.
const RUNNING: &str = "SELECT transactionid::text, current_setting('synchronous_standby_names') <> '' \
    AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_xid = transactionid AND state IS NOT NULL \
    AND wait_event IS DISTINCT FROM 'SyncRep') FROM pg_locks WHERE locktype = 'transactionid' AND granted \
    AND mode = 'ExclusiveLock' AND transactionid = ANY ('{$1}'::xid[]) ORDER BY 2 DESC";

/// Waits until none of the `writers` can have a commit that was streamed, but that queries do not see yet.
pub(super) async fn wait_for_writers(session: &Session, writers: &[Xid]) -> Result<(), Failure> {
    let xids = Vec::from_iter(writers.iter().map(Xid::to_string));
    let sql = RUNNING.replace("$1", &xids.join(","));
    let running = async || {
        let open = session.query("look for open transactions", &sql).await?;
        open.optional_row()
    };
    wait_until_visible(running).await
}

async fn wait_until_visible(
    mut running: impl AsyncFnMut() -> Result<Option<(String, bool)>, Failure>,
) -> Result<(), Failure> {
    let began = Instant::now();
    while let Some((xid, may_await_standby)) = running().await? {
        #[cfg(debug_assertions)]
        crate::common::pause::at("verify_waits_for_writer").await;
        if !may_await_standby && began.elapsed() > VISIBLE_WITHIN {
            break;
        } else if began.elapsed() > STALL_TIMEOUT {
            return Err(Failure::retriable(format!(
                "transaction {xid} may be waiting for a synchronous standby, so Kafka may be ahead of the \
                 table; try again once it has ended, or, if it is only open, grant pg_read_all_stats to \
                 database.user"
            ))
            .coded(LogCode::ReplicaAwaited));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until Kafka has all changes before `target`. `delivered` says up to which LSN it has them.
pub(super) async fn wait_for_connector(
    target: Lsn,
    mut delivered: impl AsyncFnMut() -> Result<Option<Lsn>, Failure>,
) -> Result<(), Failure> {
    let mut last = None;
    let mut since = Instant::now();
    loop {
        let at = delivered().await?;
        if at >= Some(target) {
            return Ok(());
        } else if at > last {
            last = at;
            since = Instant::now();
        } else if since.elapsed() > STALL_TIMEOUT {
            return Err(Failure::retriable(format!(
                "timed out waiting for the connector to reach LSN {target}: it has made no progress for \
                 {} s, so a difference could still be in flight; check its status, and try again",
                STALL_TIMEOUT.as_secs()
            )));
        }
        #[cfg(debug_assertions)]
        crate::common::pause::at("verify_waits_for_connector").await;
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_connector_is_waited_for_and_a_stalled_one_is_an_error() {
        let began = Instant::now();
        let slow = async || Ok(Lsn::new(began.elapsed().as_secs() / 20));
        wait_for_connector(Lsn::new(10).unwrap(), slow)
            .await
            .unwrap();
        assert_eq!(began.elapsed().as_secs(), 200);

        let stalled = wait_for_connector(Lsn::new(10).unwrap(), async || Ok(Lsn::new(9)));
        assert_eq!(stalled.await.unwrap_err().class().exit_code(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_writer_that_may_await_a_standby_must_end() {
        let open = wait_until_visible(async || Ok(Some(("7".to_owned(), false))));
        open.await.unwrap();
        let waiting = wait_until_visible(async || Ok(Some(("7".to_owned(), true))));
        assert!(
            waiting
                .await
                .unwrap_err()
                .to_string()
                .contains("transaction 7")
        );
    }
}
