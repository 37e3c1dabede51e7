//! Reads a whole table in chunks, for a command that publishes nothing.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::connection::{ChunkConnection, is_transient};
use super::plan::Plan;
use super::{Extent, Range};
use crate::common::error::{Class, Failure};
use crate::common::lsn::Lsn;
use crate::postgres::row::OwnedTuple;
use crate::postgres::sqlstate;

/// No stream waits behind these chunks, so their size in bytes is usually the limit.
const MAX_ROWS: usize = 16_384;

/// How long a chunk waits for a migration's lock, in tries that hold none themselves.
const LOCK_WAIT: Duration = Duration::from_secs(60);
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(200);
const LOCK_NOT_AVAILABLE: &str = "55P03";
const DENIED: &str = "42501";

pub(crate) struct TableCursor<'p> {
    plan: &'p Plan,
    connection: &'p mut ChunkConnection,
    /// `None` after the last chunk.
    next: Option<Range>,
    lsn: Lsn,
}

pub(crate) enum Step {
    Rows(Vec<OwnedTuple>),
    /// Every transaction that a chunk has seen has committed before this LSN.
    End(Lsn),
    /// The table's definition has changed.
    Outdated,
}

impl<'p> TableCursor<'p> {
    /// After [`Step::End`] or [`Step::Outdated`], the `connection` has no transaction, and can serve the next table.
    /// After an error, it must be dropped.
    pub(crate) async fn begin(plan: &'p Plan, connection: &'p mut ChunkConnection) -> Self {
        connection.begin_table(plan).await;
        Self {
            plan,
            connection,
            next: Some(Range::Start),
            lsn: Lsn::MIN,
        }
    }

    pub(crate) async fn step(&mut self) -> Result<Step, Failure> {
        let Some(range) = self.next.take() else {
            return Ok(Step::End(self.lsn));
        };
        let began = Instant::now();
        let chunk = loop {
            let reading = self
                .connection
                .read(self.plan, (range.clone(), None), MAX_ROWS, &[]);
            match reading.await {
                Err(failure)
                    if sqlstate(&failure) == Some(LOCK_NOT_AVAILABLE)
                        && began.elapsed() < LOCK_WAIT =>
                {
                    self.connection.disconnect().await;
                    #[cfg(debug_assertions)]
                    crate::common::pause::at("verify_lock_timed_out").await;
                    sleep(LOCK_RETRY_DELAY).await;
                }
                // Any error of a chunk's statement has the class of a wrong condition.
                Err(failure) if is_transient(&failure) && sqlstate(&failure) != Some(DENIED) => {
                    return Err(
                        Failure::of(Class::Retriable, failure.diagnostic()).coded_like(&failure)
                    );
                }
                read => break read?,
            }
        };
        let Some(chunk) = chunk else {
            // Its transaction may still be open, or have failed.
            self.connection.disconnect().await;
            return Ok(Step::Outdated);
        };
        self.lsn = self.lsn.max(chunk.lsn);
        if let Extent::Until(after, last) = chunk.extent {
            self.next = Some(Range::Between(after, last));
        }
        Ok(Step::Rows(chunk.rows))
    }
}
