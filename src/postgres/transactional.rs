//! A connection that is used only inside transactions, and so also works through a transaction pooler.
//!
//! Every transaction brings its own settings. Named statements and temporary functions are used only
//! when the peer is the Postgres backend itself.
//!
//! A peer whose BackendKeyData differs from `pg_backend_pid()` is a pooler.

use std::fmt::Write as _;
use std::io::Cursor;

use serde::de::DeserializeOwned;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use super::auth::{DriverStream, ReadyTls};
use super::prepared::{Text, types};
use super::sqlstate::{Doing, sqlstate};
use super::{Prepared, QueryResult, Session, session_settings};
use crate::common::error::Failure;
use crate::config::{Database, Parameter, SqlType, Statement};

/// See the module.
pub(crate) struct Transactional {
    session: Session,
    pooled: bool,
    server_major: u32,
    /// `BEGIN` and the settings of a transaction.
    begin: String,
}

impl Transactional {
    /// Connects as `walpost <purpose>`.
    pub(crate) async fn connect(db: &Database, purpose: &str) -> Result<Self, Failure> {
        const ATTEMPT: &str = "configure the connection";
        const BACKEND: &str =
            "SELECT pg_backend_pid(), current_setting('server_version_num')::int / 10000";
        let session = Session::connect_unconfigured(db, purpose).await?;
        let (backend, server_major) = session.row(ATTEMPT, BACKEND).await?;
        let settings = session_settings(server_major);
        let pooled = announced_process(&session).await != Some(backend);
        let mut begin = "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE".to_owned();
        if pooled {
            let _ = write!(begin, "; {}", settings.replace("SET ", "SET LOCAL "));
        } else {
            // A statement that is pipelined behind a failed BEGIN must not commit on its own.
            let settings = format!("{settings}; SET default_transaction_read_only = on");
            session.run(ATTEMPT, &settings).await?;
        }
        // The timeouts release the locks of a frozen process, and of a statement that we gave up on.
        let _ = write!(
            begin,
            "; SET LOCAL idle_in_transaction_session_timeout = '10s'; SET LOCAL statement_timeout = {}",
            db.query_timeout.as_millis()
        );
        // A statement fails instead of missing the rows that a policy hides, unless the URL says otherwise.
        begin.push_str("; SET LOCAL row_security = off");
        for setting in db.transaction_settings() {
            let _ = write!(begin, "; {setting}");
        }
        Ok(Self {
            session,
            pooled,
            server_major,
            begin,
        })
    }

    /// Whether a pooler or proxy may run each transaction on another backend.
    pub(crate) fn is_pooled(&self) -> bool {
        self.pooled
    }

    pub(crate) fn server_major(&self) -> u32 {
        self.server_major
    }

    /// For statements inside a transaction, and for reads that depend on no setting.
    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    /// Begins a transaction and runs `work` in it. On a direct connection both share a round trip.
    pub(crate) async fn begin<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        let begin = async {
            let begun = self.control("begin a transaction", &self.begin).await;
            begun.map_err(|failure| match failure.class() {
                crate::common::error::Class::Poison => Failure::config(
                    "a setting in connection.url has an invalid value; check options and currentSchema",
                ),
                _ => failure,
            })
        };
        if self.pooled {
            begin.await?;
            return Ok(work.await);
        }
        let (begun, done) = tokio::join!(biased; begin, work);
        begun.map(|()| done)
    }

    /// Commits. A deferred constraint may still reject an event here.
    pub(crate) async fn commit(&self) -> Result<(), Failure> {
        self.control("commit", "COMMIT").await
    }

    pub(crate) async fn rollback(&self) -> Result<(), Failure> {
        self.control("roll back", "ROLLBACK").await
    }

    async fn control(&self, attempt: &str, sql: &str) -> Result<(), Failure> {
        let request = self.session.client.batch_execute(sql);
        self.session.answer(attempt, Doing::Applying, request).await
    }

    /// Runs `work` in a transaction of its own.
    pub(crate) async fn transact<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        match self.begin(work).await.flatten() {
            Ok(done) => self.commit().await.map(|()| done),
            Err(failure) => {
                if super::is_refusal(&failure) {
                    // If this fails too, the connection is gone, and the first error explains why.
                    let _ = self.rollback().await;
                }
                Err(failure)
            }
        }
    }

    /// Runs `sql` in a transaction of its own.
    pub(crate) async fn query(&self, attempt: &str, sql: &str) -> Result<QueryResult, Failure> {
        self.transact(self.session.query(attempt, sql)).await
    }

    /// The rows of [`Self::query`].
    pub(crate) async fn rows<T: DeserializeOwned>(
        &self,
        attempt: &str,
        sql: &str,
    ) -> Result<Vec<T>, Failure> {
        self.query(attempt, sql).await?.rows()
    }

    /// Makes a statement ready to run. Call it outside a transaction.
    pub(crate) async fn prepare(
        &self,
        attempt: &str,
        statement: &Statement,
    ) -> Result<Query, Failure> {
        let mut query = self.unnamed(attempt, statement.clone());
        if !self.pooled {
            let prepared = self
                .transact(self.session.prepare(attempt, statement))
                .await?;
            query.prepared = Some(prepared.for_events());
        }
        Ok(query)
    }

    /// A statement that the server parses each time it runs.
    pub(crate) fn unnamed(&self, attempt: &str, statement: Statement) -> Query {
        Query {
            session: self.session.clone(),
            attempt: attempt.to_owned(),
            statement,
            prepared: None,
        }
    }

    /// As [`Transactional::prepare`], and also behind a pooler the server parses the statement now.
    pub(crate) async fn validate(
        &self,
        attempt: &str,
        statement: &Statement,
    ) -> Result<Query, Failure> {
        if self.pooled {
            // The driver cannot send an unnamed Parse alone, so an invalid extra value stops it at Bind.
            let mut probe = statement.clone();
            let mut values = vec![None; probe.parameters.len()];
            probe
                .parameters
                .push(Parameter::new("stop", SqlType::Bigint));
            values.push(Some("walpost validates this statement without running it"));
            let parsed = self
                .transact(self.unnamed(attempt, probe).rows(&values))
                .await;
            if let Some(failure) = parsed.err().filter(|it| sqlstate(it) != Some("22P02")) {
                return Err(failure);
            }
        }
        self.prepare(attempt, statement).await
    }
}

/// The process id in the peer's BackendKeyData. A pooler makes one up, to route cancel requests. The
/// driver exposes it only inside a CancelRequest, which is written to memory here.
async fn announced_process(session: &Session) -> Option<i32> {
    let mut request = Cursor::new(Vec::new());
    let stream = DriverStream::new(&mut request, None);
    let token = session.client.cancel_token();
    token
        .cancel_query_raw(stream, ReadyTls { end_point: None })
        .await
        .ok()?;
    Some(i32::from_be_bytes(
        request.get_ref().get(8..12)?.try_into().ok()?,
    ))
}

/// A statement that runs for events: an error that their content causes is poison.
pub(crate) struct Query {
    session: Session,
    attempt: String,
    statement: Statement,
    prepared: Option<Prepared>,
}

impl Query {
    /// Runs it and returns its rows, whose types must be built in.
    pub(crate) async fn rows(&self, values: &[Option<&str>]) -> Result<Vec<Row>, Failure> {
        if let Some(prepared) = &self.prepared {
            return prepared.rows(values).await;
        }
        let values: Vec<Text<'_>> = values.iter().copied().map(Text).collect();
        let client = &self.session.client;
        let values = self.typed(&values);
        let request = client.query_typed(&self.statement.sql, &values);
        self.session
            .answer(&self.attempt, Doing::Applying, request)
            .await
    }

    /// As [`Query::rows`]. On a direct connection, `rows` also keeps those that came before an error.
    pub(crate) async fn rows_into(
        &self,
        values: &[Option<&str>],
        rows: &mut Vec<Row>,
    ) -> Result<(), Failure> {
        match &self.prepared {
            Some(prepared) => prepared.rows_into(values, rows).await,
            None => self.rows(values).await.map(|all| rows.extend(all)),
        }
    }

    /// Runs it for each list of values, pipelined, and returns the results in order.
    pub(crate) async fn run_each<'v, V: AsRef<[Option<&'v str>]>>(
        &self,
        each: impl IntoIterator<Item = V>,
    ) -> Vec<Result<u64, Failure>> {
        if let Some(prepared) = &self.prepared {
            return prepared.run_each(each).await;
        }
        let requests = each.into_iter().map(|values| async move {
            let values: Vec<Text<'_>> = values.as_ref().iter().copied().map(Text).collect();
            self.session
                .client
                .execute_typed(&self.statement.sql, &self.typed(&values))
                .await
        });
        self.session
            .pipeline(&self.attempt, Doing::Applying, requests)
            .await
    }

    fn typed<'v>(&self, values: &'v [Text<'_>]) -> Vec<(&'v (dyn ToSql + Sync), Type)> {
        values
            .iter()
            .map(|value| value as _)
            .zip(types(&self.statement))
            .collect()
    }
}
