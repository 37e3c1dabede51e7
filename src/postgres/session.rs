//! An ordinary SQL session. By itself it uses the simple query protocol only, so that a pooler does as little
//! harm as it can; what is executed over and over is [`prepared`](super::prepared).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::{Client, SimpleQueryMessage};

use super::auth::{AuthCheck, DriverStream, ReadyTls, Violation};
use super::closing::ClosingStream;
use super::query_result::{Field, QueryResult};
use super::socket::{Attempts, Opened, Role, Stream};
use super::sqlstate::{Doing, ServerError};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::config::{Database, Host};

/// One ordinary connection. It may be shared: statements queue up behind one another. It ends with
/// the last clone.
#[derive(Clone)]
pub(crate) struct Session {
    pub(super) client: Arc<Client>,
    host: Host,
    pub(super) query_timeout: Option<Duration>,
    /// See [`Database::words`].
    words: &'static [(&'static str, &'static str)],
}

/// Which server this is, and where it stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerIdentity {
    /// System identifier, the same for a cluster and all its copies.
    pub(crate) system_id: String,
    /// Timeline; a promotion starts a new one.
    pub(crate) timeline: u32,
    /// `server_version_num`, for example 150018.
    pub(crate) version: u32,
    /// The database this session is in.
    pub(crate) database: String,
    /// Current write position; on a standby the replay position.
    pub(crate) wal_position: Lsn,
    /// Whether it is a standby.
    pub(crate) in_recovery: bool,
    /// `wal_sender_timeout`; `None` when it is off.
    pub(crate) wal_sender_timeout: Option<Duration>,
}

impl Session {
    /// Connects as `walpost <purpose>`, fixes the session's settings and runs
    /// `database.initial.statements`.
    ///
    /// # Errors
    /// The server cannot be reached (retriable) or refuses us (configuration, about access).
    pub(crate) async fn open(db: &Database, purpose: &str) -> Result<Session, Failure> {
        let opened = Self::open_with(db, purpose, true).await;
        opened.map_err(|failure| failure.in_words(db.words()))
    }

    /// Connects without any session state, which a pooler might pass on to other clients.
    pub(super) async fn connect_unconfigured(
        db: &Database,
        purpose: &str,
    ) -> Result<Session, Failure> {
        let opened = Self::open_with(db, purpose, false).await;
        opened.map_err(|failure| failure.in_words(db.words()))
    }

    async fn open_with(db: &Database, purpose: &str, configure: bool) -> Result<Session, Failure> {
        let mut attempts = Attempts::new(db);
        let session = loop {
            let opened = attempts.next().await?;
            let log_in = async {
                let session = log_in(db, purpose, opened, configure).await?;
                session.serve(attempts.role()).await?;
                Ok(session)
            };
            match attempts.within(log_in).await {
                Ok(session) => break session,
                Err(failure) => attempts.failed(failure)?,
            }
        };
        attempts.succeeded();
        for statement in db.initial_statements.iter().filter(|_| configure) {
            session
                .run("run a statement of database.initial.statements", statement)
                .await?;
        }
        Ok(session)
    }

    /// The server this session is with, out of all that are configured.
    pub(crate) fn host(&self) -> &Host {
        &self.host
    }

    /// Checks that the server is what it has to be.
    async fn serve(&self, role: Option<Role<'_>>) -> Result<(), Failure> {
        let Some(role) = role else { return Ok(()) };
        role.check(&self.query("query the server's role", Role::QUERY).await?)
    }

    /// Which server this is.
    ///
    /// # Errors
    /// The query fails, or answers nonsense.
    pub(crate) async fn identify(&self) -> Result<ServerIdentity, Failure> {
        self.identify_with(CONTROL_DATA).await
    }

    /// `server_version_num`.
    pub(crate) async fn version(&self) -> Result<u32, Failure> {
        self.row("read the server's version", "SHOW server_version_num")
            .await
    }

    /// The server's identity, given SQL expressions for its system identifier and timeline.
    pub(crate) async fn identify_with(&self, cluster: &str) -> Result<ServerIdentity, Failure> {
        const ATTEMPT: &str = "identify the server";
        let sql = format!("SELECT {cluster}, {SERVER_STATE}");
        let result = self.query_while(ATTEMPT, Doing::ReadingWal, &sql).await?;
        let (system_id, timeline, version, database, wal_position, in_recovery, timeout) =
            result.row()?;
        Ok(ServerIdentity {
            system_id,
            timeline,
            version,
            database,
            wal_position,
            in_recovery,
            wal_sender_timeout: (timeout > 0).then(|| Duration::from_millis(timeout)),
        })
    }

    /// Runs a statement of the operator's, such as `heartbeat.action.query`.
    ///
    /// # Errors
    /// The server refuses it.
    pub(crate) async fn execute(&self, sql: &str) -> Result<(), Failure> {
        self.run("run heartbeat.action.query", sql).await
    }

    /// Whether the connection is gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Runs statements whose rows do not matter.
    pub(crate) async fn run(&self, attempt: &str, sql: &str) -> Result<(), Failure> {
        self.query(attempt, sql).await.map(drop)
    }

    pub(crate) async fn rows<T: DeserializeOwned>(
        &self,
        attempt: &str,
        sql: &str,
    ) -> Result<Vec<T>, Failure> {
        self.query(attempt, sql).await?.rows()
    }

    /// The first row of a query that always returns one.
    pub(crate) async fn row<T: DeserializeOwned>(
        &self,
        attempt: &str,
        sql: &str,
    ) -> Result<T, Failure> {
        self.query(attempt, sql).await?.row()
    }

    pub(crate) async fn has_rows(&self, attempt: &str, sql: &str) -> Result<bool, Failure> {
        Ok(!self.query(attempt, sql).await?.is_empty())
    }

    pub(crate) async fn query(&self, attempt: &str, sql: &str) -> Result<QueryResult, Failure> {
        self.query_while(attempt, Doing::Anything, sql).await
    }

    /// [`Session::query`], where an SQLSTATE has a special meaning.
    pub(crate) async fn query_while(
        &self,
        attempt: &str,
        doing: Doing,
        sql: &str,
    ) -> Result<QueryResult, Failure> {
        let request = self.client.simple_query(sql);
        let messages = self.answer(attempt, doing, request).await?;
        let mut rows = Vec::new();
        for message in messages {
            if let SimpleQueryMessage::Row(row) = message {
                let fields = row.columns().iter().enumerate().map(|(at, column)| Field {
                    column: column.name().to_owned(),
                    text: row.get(at).map(str::to_owned),
                });
                rows.push(fields.collect());
            }
        }
        let attempt = attempt.to_owned();
        Ok(QueryResult { attempt, rows })
    }

    /// Awaits a request of the driver within the query timeout.
    pub(super) async fn answer<T>(
        &self,
        attempt: &str,
        doing: Doing,
        request: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Failure> {
        let answer = within(self.query_timeout, attempt, request).await?;
        answer.map_err(|error| self.failure(attempt, &error, doing))
    }

    /// Classifies an error of the driver, in the property names of this connection.
    pub(super) fn failure(
        &self,
        attempt: &str,
        error: &tokio_postgres::Error,
        doing: Doing,
    ) -> Failure {
        failure_while(attempt, error, doing).in_words(self.words)
    }
}

const CONTROL_DATA: &str = "(pg_control_system()).system_identifier, \
    CASE WHEN pg_is_in_recovery() THEN (SELECT timeline_id FROM pg_control_checkpoint()) \
    ELSE ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int END";

const SERVER_STATE: &str = "current_setting('server_version_num'), current_database(), \
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, \
    pg_is_in_recovery(), \
    (SELECT setting FROM pg_settings WHERE name = 'wal_sender_timeout')";

pub(super) async fn within<T>(
    limit: Option<Duration>,
    attempt: &str,
    answer: impl Future<Output = T>,
) -> Result<T, Failure> {
    match limit {
        None => Ok(answer.await),
        Some(limit) => tokio::time::timeout(limit, answer).await.map_err(|_| {
            Failure::retriable(format!(
                "{attempt}: timed out after {} ms (database.query.timeout.ms, or socketTimeout in \
                 connection.url)",
                limit.as_millis()
            ))
            .coded(LogCode::PostgresUnreachable)
        }),
    }
}

async fn log_in(
    db: &Database,
    purpose: &str,
    opened: Opened,
    configure: bool,
) -> Result<Session, Failure> {
    let db = &*crate::outbound::credentials::with_iam_token(db, &opened.host).await?;
    let attempt = format!("log in to {} as {:?}", opened.host, db.user);
    let encrypted = matches!(opened.stream, Stream::Tls(_));
    let mut config = tokio_postgres::Config::new();
    config
        .user(&db.user)
        .dbname(&db.dbname)
        .application_name(format!("walpost {purpose}"))
        // The stream is ready: nothing is left to negotiate, only its binding to be used.
        .ssl_negotiation(SslNegotiation::Direct)
        .ssl_mode(if encrypted {
            SslMode::Require
        } else {
            SslMode::Disable
        });
    if let Some(password) = &db.password {
        config.password(password.reveal());
    }
    let check = AuthCheck::new(db, &opened);
    let host = opened.host;
    let end_point = opened.end_point;
    let stream = ClosingStream::new(opened.stream);
    let is_logged_in = Arc::clone(&stream.is_logged_in);
    let stream = DriverStream::new(stream, Some(check));
    let (client, connection) = config
        .connect_raw(stream, ReadyTls { end_point })
        .await
        .map_err(|error| login_failure(db, &attempt, &error))?;
    is_logged_in.store(true, Relaxed);
    let server_major = connection
        .parameter("server_version")
        .map_or(0, super::major_version);
    // It ends with the client; its errors come out of the statement that hits them.
    tokio::spawn(async move { connection.await.ok() });
    let session = Session {
        client: Arc::new(client),
        host,
        query_timeout: (!db.query_timeout.is_zero()).then_some(db.query_timeout),
        words: db.words(),
    };
    if !configure {
        return Ok(session);
    }
    let settings = super::session_settings(server_major);
    session.run("configure the session", &settings).await?;
    Ok(session)
}

fn login_failure(db: &Database, attempt: &str, error: &tokio_postgres::Error) -> Failure {
    let inner = cause(error).and_then(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
    if let Some(violation) = inner.and_then(|inner| inner.downcast_ref::<Violation>()) {
        return violation.failure(db, attempt);
    }
    let of_the_server = error.as_db_error().is_some();
    let of_the_line =
        error.is_closed() || cause(error).is_some_and(|cause| cause.is::<io::Error>());
    if of_the_server || of_the_line {
        return failure_while(attempt, error, Doing::login(db));
    }
    let advice = match db.password {
        None => "the server requires a password; set database.password",
        Some(_) => {
            "the server requires an authentication method other than SCRAM-SHA-256, MD5 and password"
        }
    };
    Failure::config(format!("{attempt}: {advice}"))
        .coded(LogCode::PostgresAuthenticationFailed)
        .about_access()
}

/// An error of the driver, classified; texts that may carry row data stay out.
fn failure_while(attempt: &str, error: &tokio_postgres::Error, doing: Doing) -> Failure {
    if let Some(db) = error.as_db_error() {
        return ServerError::of_driver(db).into_failure(attempt, doing);
    }
    let failure = Failure::retriable(attempt).coded(LogCode::PostgresUnreachable);
    match cause(error) {
        Some(cause) => failure.caused_by(cause.to_string()),
        None => failure.caused_by(error.to_string()),
    }
}

fn cause(error: &tokio_postgres::Error) -> Option<&(dyn std::error::Error + 'static)> {
    std::error::Error::source(error)
}
