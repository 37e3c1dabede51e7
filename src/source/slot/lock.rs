//! The lock of whoever sets up a slot. A host can vanish without a word to the server, which then
//! keeps its sessions for as long as TCP does, two hours as a rule, or for ever when something in
//! between goes on answering for it. So the session with the lock has to be heard of.
//!
//! That session therefore sets `idle_session_timeout` and pings every 4 s. Postgres 13 lacks that setting, and
//! has only the TCP keepalives of every session. A standby there takes over an unfinished set-up after a minute
//! instead of 15 s, or later if the lost process is frozen or behind a proxy.

use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::common::error::Failure;
use crate::postgres::{Session, literal};

/// The server ends the session, and with it the lock, after so much silence.
const SILENCE: Duration = Duration::from_secs(15);

/// How often the session is heard of.
const BEAT: Duration = Duration::from_secs(4);

/// The first half of every setup lock's key.
const CLASS: &str = "hashtext('walpost')";

/// The lock, held until it is released or its session ends.
pub(crate) struct SetupLock {
    session: Session,
    slot: String,
    /// Keeps the session awake.
    _beats: AbortOnDropHandle<()>,
}

impl SetupLock {
    /// Takes the lock of whoever sets up the slot; `None` when another session has it.
    ///
    /// # Errors
    /// The query fails.
    pub(crate) async fn try_acquire(
        session: &Session,
        slot: &str,
    ) -> Result<Option<Self>, Failure> {
        let sql = format!(
            "SELECT taken, (SELECT set_config(name, '{}', false) FROM pg_settings \
             WHERE name = 'idle_session_timeout' AND taken) \
             FROM (SELECT pg_try_advisory_lock({}) AS taken OFFSET 0) AS lock",
            SILENCE.as_millis(),
            key(slot)
        );
        let is_taken: bool = session.row("acquire the slot setup lock", &sql).await?;
        if !is_taken {
            return Ok(None);
        }
        let pinged = session.clone();
        let beats = tokio::spawn(async move {
            // Whoever uses the session next is told why it ended.
            while pinged.run("keep the session alive", "").await.is_ok() {
                sleep(BEAT).await;
            }
        });
        Ok(Some(Self {
            session: session.clone(),
            slot: slot.to_owned(),
            _beats: AbortOnDropHandle::new(beats),
        }))
    }

    /// Whether a process is setting up the slot, which includes a snapshot or a recovery.
    pub(crate) async fn is_held(session: &Session, slot: &str) -> Result<bool, Failure> {
        Self::exists(session, "=", slot).await
    }

    /// The same for any other slot of the database.
    pub(super) async fn is_held_for_another(
        session: &Session,
        slot: &str,
    ) -> Result<bool, Failure> {
        Self::exists(session, "<>", slot).await
    }

    async fn exists(session: &Session, operator: &str, slot: &str) -> Result<bool, Failure> {
        let sql = holders_query(operator, slot);
        session.has_rows("look for the slot setup lock", &sql).await
    }

    /// Makes sure that it was ours all the time: a process that stood still may have lost it.
    ///
    /// # Errors
    /// It is lost (retriable).
    pub(crate) async fn check(&self) -> Result<(), Failure> {
        self.session.run("check the slot setup lock", "").await
    }

    /// Gives it back.
    ///
    /// # Errors
    /// It was lost before (retriable).
    pub(crate) async fn release(self) -> Result<(), Failure> {
        let sql = format!(
            "SELECT pg_advisory_unlock({}), (SELECT set_config(name, '0', false) FROM pg_settings \
             WHERE name = 'idle_session_timeout')",
            key(&self.slot)
        );
        self.session.run("release the slot setup lock", &sql).await
    }
}

/// A query with a row for each setup lock whose key compares to that of `slot` by `operator`.
pub(super) fn holders_query(operator: &str, slot: &str) -> String {
    format!(
        "SELECT 1 FROM pg_locks l JOIN pg_database d ON d.oid = l.database \
         WHERE d.datname = current_database() AND l.locktype = 'advisory' AND l.objsubid = 2 \
         AND l.classid::int = {CLASS} AND (l.classid::int, l.objid::int) {operator} ({})",
        key(slot)
    )
}

fn key(slot: &str) -> String {
    format!("{CLASS}, hashtext({})", literal(slot))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_key_has_its_released_value() {
        assert_eq!(key("s"), "hashtext('walpost'), hashtext('s')");
    }
}
