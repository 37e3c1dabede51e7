//! Chooses the protocol version, and replaces the replication connection to change it.
//!
//! A fallback outlasts the attempt, and ends when the slot's `restart_lsn` has passed the
//! transaction. That covers an abort, which version 1 never reports, and keeps the next walsender
//! from decoding the transaction again.
//!
//! Streaming needs the minor releases of August 2025 (14.19, 15.14, 16.10, 17.6). The release notes
//! of 15.2 report that crashed transactions were never aborted in the stream. Those of 15.14
//! complete the fix for stale catalog data in concurrent transactions, which streaming decodes in
//! turns. Earlier releases are not tested with streaming. Nor are newer major versions, which may
//! change how indexes keep dead entries; the commit check would then miss a deleted catalog row.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::{CommitCheck, Fallback};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::outbound::credentials::CredentialSource;
use crate::postgres::{Connection, NEWEST_TESTED_MAJOR, ServerIdentity, Session, literal};
use crate::source::{Replication, ReplicationSlot, SetupLock, StartOptions};

/// How often a fallback checks whether it can end.
const RESTART_LSN_POLL: Duration = Duration::from_secs(1);

/// A fallback may end once a new walsender would decode at most this many bytes of WAL again.
const CHEAP_RESTART_BYTES: u64 = 16 << 20;

/// How often, and for how long, a reconnect checks for the setup lock.
const RELEASE_POLL: Duration = Duration::from_millis(10);
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The version of the pgoutput protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// Version 1: committed transactions only.
    Committed,
    /// Version 2 with `streaming=on`.
    Streaming,
}

/// A connector's use of streaming. It outlives an attempt, so that the next one continues a
/// fallback instead of repeating it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Streaming {
    /// `slot.streaming`.
    enabled: bool,
    /// An LSN within the transaction that caused the fallback, or 0 without a fallback.
    fallback_lsn: Arc<AtomicU64>,
}

impl Streaming {
    pub(crate) fn new(enabled: bool) -> Self {
        Self {
            enabled,
            fallback_lsn: Arc::default(),
        }
    }

    /// Whether to stream from this server, given its `server_version_num`.
    pub(crate) fn is_usable(&self, version: u32) -> bool {
        let is_tested = has_streaming_fixes(version) && version / 10_000 <= NEWEST_TESTED_MAJOR;
        if self.enabled && !is_tested {
            info!(
                "in-progress transactions are not streamed; that needs Postgres 14.19, 15.14, 16.10, \
                 17.6 or later, up to Postgres {NEWEST_TESTED_MAJOR}"
            );
        }
        self.enabled && is_tested
    }
}

/// Whether a `server_version_num` has the fixes that this module's comment lists.
pub(super) fn has_streaming_fixes(version: u32) -> bool {
    let minor = version % 10_000;
    match version / 10_000 {
        ..14 => false,
        14 => minor >= 19,
        15 => minor >= 14,
        16 => minor >= 10,
        17 => minor >= 6,
        18.. => true,
    }
}

/// What a source needs to change its protocol within an attempt.
pub(crate) struct ProtocolSwitch {
    pub(crate) streaming: Streaming,
    /// Pinned to the attempt's server.
    pub(crate) connector: Arc<SourceConnector>,
    pub(crate) credentials: Arc<CredentialSource>,
    pub(crate) server: ServerIdentity,
    /// The attempt's SQL session; replaced if it closes.
    pub(crate) session: Mutex<Session>,
    pub(crate) options: StartOptions,
    /// The slot's confirmed LSN at startup, if that is ahead of the stream's start.
    pub(crate) slot_confirmed: Lsn,
}

impl ProtocolSwitch {
    /// The protocol for the next connection.
    pub(crate) fn protocol(&self) -> Protocol {
        match self.streaming.fallback_lsn.load(Ordering::Relaxed) {
            0 => Protocol::Streaming,
            _ => Protocol::Committed,
        }
    }

    /// Selects protocol version 1 for every transaction that began at or before `lsn`.
    pub(crate) fn begin_fallback(&self, lsn: Lsn) {
        self.streaming
            .fallback_lsn
            .store(lsn.as_u64(), Ordering::Relaxed);
    }

    pub(crate) fn end_fallback(&self) {
        self.streaming.fallback_lsn.store(0, Ordering::Relaxed);
    }

    /// Resolves when streaming can resume without decoding the fallback's transaction again.
    ///
    /// A new walsender decodes, and spills, from the slot's `restart_lsn`. That passes the start of
    /// a transaction only after its commit or abort was confirmed, and its end somewhat later.
    pub(crate) async fn wait_for_fallback_end(&self) {
        let within_transaction = self.streaming.fallback_lsn.load(Ordering::Relaxed);
        let mut after_transaction = None;
        loop {
            sleep(RESTART_LSN_POLL).await;
            match self.slot_lsns().await {
                Ok((restart, confirmed)) if restart.as_u64() > within_transaction => {
                    let end = *after_transaction.get_or_insert(confirmed);
                    if end.bytes_since(restart) <= CHEAP_RESTART_BYTES {
                        return;
                    }
                }
                Ok(_) => {}
                // The stream reports an outage itself.
                Err(error) => debug!(%error, "cannot check whether streaming can resume"),
            }
        }
    }

    /// The slot's `restart_lsn` and `confirmed_flush_lsn`.
    async fn slot_lsns(&self) -> Result<(Lsn, Lsn), Failure> {
        const ATTEMPT: &str = "read the slot's LSNs";
        let sql = format!(
            "SELECT restart_lsn, confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = {}",
            literal(&self.options.slot)
        );
        self.session().await?.row(ATTEMPT, &sql).await
    }

    /// The reason why a committed transaction must be read again, if there is one.
    pub(crate) async fn check_commit(&self, check: &CommitCheck) -> Option<Fallback> {
        let checking = async {
            let session = self.session().await?;
            check
                .run(&session, &self.options, self.server.version)
                .await
        };
        checking.await.unwrap_or_else(|error| {
            debug!(%error, "cannot check a streamed commit");
            Some(Fallback::UncheckedCommit)
        })
    }

    /// Closes `old` and starts a stream at `at`. Returns its connection and walsender's pid.
    pub(crate) async fn reconnect(
        &self,
        (old, old_pid): (Connection, i32),
        at: Lsn,
        protocol: Protocol,
    ) -> Result<(Connection, i32), Failure> {
        let connector = SourceConnector {
            database: self.credentials.database(&self.connector.database),
            ..SourceConnector::clone(&self.connector)
        };
        // The lock has its own session, which releases it if this future is dropped.
        let session = Session::open(&connector.database, "protocol switch").await?;
        let lock = self.lock_out_standbys(&session).await?;
        old.terminate().await;
        ReplicationSlot::new(&session, &self.options.slot)
            .wait_for_release(old_pid)
            .await?;

        let mut replication = Replication::connect_for(&connector).await?;
        replication.expect(&self.server).await?;
        let options = StartOptions {
            at,
            ..self.options.clone()
        };
        let walsender = replication.start_replication(&options, protocol).await?;
        let expected = at.max(self.slot_confirmed);
        ReplicationSlot::new(&session, &options.slot)
            .verify_has_not_moved(expected)
            .await?;
        lock.release().await?;
        Ok((replication.connection, walsender.pid))
    }

    async fn lock_out_standbys(&self, session: &Session) -> Result<SetupLock, Failure> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(lock) = SetupLock::try_acquire(session, &self.options.slot).await? {
                return Ok(lock);
            }
            sleep(RELEASE_POLL).await;
        }
        Err(Failure::retriable(
            "change the pgoutput protocol version: another session holds the slot setup lock",
        )
        .coded(LogCode::SlotInUse))
    }

    async fn session(&self) -> Result<Session, Failure> {
        let mut session = self.session.lock().await;
        if session.is_closed() {
            let database = self.credentials.database(&self.connector.database);
            *session = Session::open(&database, "protocol switch").await?;
        }
        Ok(session.clone())
    }
}
