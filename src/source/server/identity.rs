//! The identity of a source server, from `IDENTIFY_SYSTEM`. Managed services may lack or restrict
//! the SQL functions that return the same.

use super::Server;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::Database;
use crate::postgres::{Doing, ServerIdentity, Session};
use crate::source::slot::replication::Replication;

const ATTEMPT: &str = "identify the server";

/// Distinguishes servers of one cluster, which share system identifier and timeline.
const STARTED: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())";

impl Replication {
    /// Identifies the server, and checks that `session` is connected to the same one.
    pub(crate) async fn identify(&mut self, session: &Session) -> Result<ServerIdentity, Failure> {
        let connection = &mut self.connection;
        let started = connection.query(ATTEMPT, Doing::Anything, STARTED).await?;
        if started.row::<String>()? != session.row::<String>(ATTEMPT, STARTED).await? {
            return Err(Failure::retriable(format!(
                "{ATTEMPT}: two connections to {} reached different servers; list the servers \
                 themselves in database.hostname, not a load balancer",
                session.host()
            ))
            .coded(LogCode::PostgresWrongServer));
        }
        let (system_id, timeline): (u64, u32) = connection
            .query(ATTEMPT, Doing::ReadingWal, "IDENTIFY_SYSTEM")
            .await?
            .row()?;
        session
            .identify_with(&format!("{system_id}, {timeline}"))
            .await
    }
}

impl Server<'_> {
    /// When the server was started, in milliseconds since the epoch.
    pub(crate) async fn start_ms(self) -> Result<i64, Failure> {
        let sql = "SELECT floor(extract(epoch FROM pg_postmaster_start_time()) * 1000)";
        self.session.row(ATTEMPT, sql).await
    }

    /// A time by which the server had been promoted to `timeline`, in milliseconds since the epoch.
    ///
    /// The WAL writer starts with the promotion, but most roles cannot see it. They get the start of the last
    /// checkpoint, which Postgres rounds down to a second.
    pub(crate) async fn promoted_by_ms(self, timeline: u32) -> Result<i64, Failure> {
        let sql = format!(
            "SELECT ceil(extract(epoch FROM least(now(), \
             (SELECT min(backend_start) FROM pg_stat_activity WHERE backend_type = 'walwriter'), \
             (SELECT checkpoint_time + interval '1 second' FROM pg_control_checkpoint() \
             WHERE timeline_id = {timeline}))) * 1000)::bigint"
        );
        match self.session.row(ATTEMPT, &sql).await {
            // A managed service may not offer the function.
            Err(failure) if crate::postgres::is_refusal(&failure) => Ok(i64::MAX),
            result => result,
        }
    }

    /// Identifies the server over a replication connection. If none can be opened, SQL functions
    /// answer, so that commands which need no stream still work.
    pub(crate) async fn identify(self, db: &Database) -> Result<ServerIdentity, Failure> {
        let mut db = db.clone();
        db.hosts = vec![self.session.host().clone()];
        match Replication::open(&db).await {
            Ok(mut replication) => {
                let identity = replication.identify(self.session).await;
                replication.close().await;
                identity
            }
            Err(failure) => self.session.identify().await.map_err(|_| failure),
        }
    }
}
