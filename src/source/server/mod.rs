//! The source server as a whole: its identity, its settings and its WAL.

mod identity;
mod service;
pub(super) mod synchronous;
pub(super) mod visibility;

use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::postgres::Session;
pub(super) use service::UNMANAGED;

/// Queries the server that a session is connected to.
#[derive(Clone, Copy)]
pub(crate) struct Server<'a> {
    session: &'a Session,
}

impl<'a> Server<'a> {
    pub(crate) fn new(session: &'a Session) -> Self {
        Self { session }
    }

    /// The problem and its remedy, unless the server can decode its WAL.
    pub(crate) async fn wal_level_problem(self) -> Result<Option<Failure>, Failure> {
        let sql = "SELECT current_setting('wal_level'), current_setting('track_commit_timestamp')::boolean, \
                   current_setting('effective_wal_level', true), pg_is_in_recovery(), \
                   current_setting('cluster_name')";
        let row: (String, bool, Option<String>, bool, String) =
            self.session.row("read wal_level", sql).await?;
        let (level, has_commit_timestamps, effective_level, is_standby, cluster) = row;
        // Since Postgres 19, the first logical slot of a primary raises the effective level.
        match (effective_level.as_deref(), is_standby) {
            (Some("logical"), _) | (Some("replica"), false) => return Ok(None),
            (Some(_), true) => {
                let problem = Failure::config(
                    "effective_wal_level is replica on this standby, but logical decoding needs logical",
                )
                .detail("Connect to the primary, or set wal_level = logical there and restart it.");
                return Ok(Some(problem.coded(LogCode::WalLevelInsufficient)));
            }
            _ if level == "logical" => return Ok(None),
            _ => {}
        }
        let problem = Failure::config(format!(
            "wal_level is {level}, but logical decoding needs logical"
        ))
        .coded(LogCode::WalLevelInsufficient);
        let service = self.service().await.unwrap_or(&UNMANAGED);
        Ok(Some(service.with_wal_level_remedy(
            problem,
            &cluster,
            has_commit_timestamps,
        )))
    }

    /// A warning if the server is a standby whose primary may remove catalog rows that a slot needs.
    pub(crate) async fn standby_feedback_risk(self) -> Result<Option<Diagnostic>, Failure> {
        let sql =
            "SELECT pg_is_in_recovery() AND NOT current_setting('hot_standby_feedback')::boolean";
        let lacks_feedback: bool = self.session.row("read hot_standby_feedback", sql).await?;
        if !lacks_feedback {
            return Ok(None);
        }
        let risk = Diagnostic::new("hot_standby_feedback is off on this replica")
            .detail("A vacuum on the primary can invalidate the slot, which loses its undelivered events.")
            .detail("Set hot_standby_feedback = on on the replica, and reload its configuration.");
        Ok(Some(risk))
    }

    /// A time between the commits that the server has and those that follow, in microseconds since the Unix epoch.
    ///
    /// A standby lags and has another clock than the commits, so its time is that of the last replayed transaction. If
    /// it has replayed none since it started, its time is that of the primary's checkpoint.
    pub(crate) async fn commit_clock_us(self) -> Result<i64, Failure> {
        let attempt = "read the server's time";
        let sql = "SELECT (extract(epoch FROM CASE WHEN pg_is_in_recovery() \
                   THEN pg_last_xact_replay_timestamp() ELSE clock_timestamp() END) * 1000000)::bigint";
        if let Some(time_us) = self.session.row(attempt, sql).await? {
            return Ok(time_us);
        }
        // A separate statement, because managed services may restrict this function.
        let sql = "SELECT (extract(epoch FROM checkpoint_time) * 1000000)::bigint \
                   FROM pg_control_checkpoint()";
        self.session.row(attempt, sql).await
    }

    /// No slot has been sent anything beyond this position.
    pub(crate) async fn flushed_position(self) -> Result<Lsn, Failure> {
        let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
                   ELSE pg_current_wal_flush_lsn() END";
        self.session
            .row("read the server's WAL position", sql)
            .await
    }

    /// Makes the WAL writer flush up to `lsn` if it has not, by committing an empty transaction. Records
    /// without a commit, such as those of page pruning, otherwise stay unsent for up to 15 s.
    pub(crate) async fn request_wal_flush(self, lsn: Lsn) -> Result<(), Failure> {
        let sql = format!(
            "SELECT CASE WHEN pg_is_in_recovery() THEN NULL \
             WHEN pg_current_wal_flush_lsn() < '{lsn}' THEN txid_current() END"
        );
        self.session.run("request a WAL flush", &sql).await
    }
}
