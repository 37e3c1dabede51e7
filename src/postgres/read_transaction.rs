//! Gives several queries of a [`Session`] one snapshot.

use std::pin::pin;
use std::task::{Context, Waker};

use super::Session;
use crate::common::error::Failure;

/// The timeout keeps the snapshot of a frozen process from blocking `VACUUM` and `CREATE INDEX CONCURRENTLY`.
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY; \
    SET LOCAL idle_in_transaction_session_timeout = '1min'";

/// A read-only transaction, which is rolled back if it is dropped. It includes the queries of the session's clones.
pub(crate) struct ReadTransaction<'s> {
    session: &'s Session,
    is_open: bool,
}

impl<'s> ReadTransaction<'s> {
    pub(crate) async fn begin(session: &'s Session, attempt: &str) -> Result<Self, Failure> {
        // Created first, because the caller may be cancelled while `BEGIN` is in flight.
        let transaction = Self {
            session,
            is_open: true,
        };
        session.run(attempt, BEGIN).await?;
        Ok(transaction)
    }

    pub(crate) async fn end(mut self, attempt: &str) -> Result<(), Failure> {
        self.is_open = false;
        self.session.run(attempt, "COMMIT").await
    }
}

impl Drop for ReadTransaction<'_> {
    fn drop(&mut self) {
        if self.is_open {
            // The first poll queues the statement ahead of the session's next query.
            let rollback = pin!(self.session.client.batch_execute("ROLLBACK"));
            drop(rollback.poll(&mut Context::from_waker(Waker::noop())));
        }
    }
}
