//! One database and what the operator's queries say there: of all keys in order, or of some keys again.

use std::collections::HashMap;

use tokio_postgres::Row;

use super::key_type::KeyType;
use super::verdict::VersionedState;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{Database, Parameter, Query, Statement};
use crate::postgres::{
    BACKEND, BlockingWatch, LockTimeout, LockWait, Prepared, QueryResult, Rows, Session,
};
use crate::source::catalog::locked::policies_hide_nothing;

/// Nothing is older.
pub(super) const BEGINNING: &str = "-infinity";

/// Comparing never writes. A plan made for the very keys that are looked up finds them by a hash or an
/// index.
const SETTINGS: &str = "SET default_transaction_read_only = on; SET plan_cache_mode = force_custom_plan; SET jit = off";

/// What the queries of one server, at most two, have of a key.
pub(super) type QueryStates = [Option<VersionedState>; 2];

/// Sessions that only read, with the queries of one server.
pub(super) struct ComparedDatabase {
    database: Database,
    row_security: bool,
    formats: String,
    session: Session,
    queries: Vec<DescribedQuery>,
    look: UnionStatement,
    /// In what order all sides give their keys.
    order: &'static str,
}

impl ComparedDatabase {
    /// Connects and has the server plan the queries. `row_security` accepts policies that may hide rows.
    /// `formats` are those of the source, for the read model.
    pub(super) async fn open(
        database: &Database,
        queries: Vec<&Query>,
        row_security: bool,
        formats: &str,
    ) -> Result<Self, Failure> {
        let limit = Some(database.query_timeout).filter(|it| !it.is_zero());
        LockWait::new(limit)
            .retry(|| Self::try_open(database, &queries, row_security, formats))
            .await
    }

    async fn try_open(
        database: &Database,
        queries: &[&Query],
        row_security: bool,
        formats: &str,
    ) -> Result<Self, Failure> {
        let session = reading(database, true, formats).await?;
        refuse_standby(&session).await?;
        let order = key_order(&session).await?;
        let mut described = Vec::new();
        for query in queries {
            described.push(DescribedQuery::of(&session, query).await?);
        }
        let mut opened = Self {
            database: database.clone(),
            look: UnionStatement::prepare(&session, &described, &union(&described, None)).await?,
            order,
            formats: formats.to_owned(),
            row_security,
            session,
            queries: described,
        };
        let policies = opened.inspect(&policies_hide_nothing()).await?;
        opened.row_security |= policies.is_true()?;
        if !opened.row_security {
            opened
                .session
                .run("turn row security off", "SET row_security = off")
                .await?;
            opened.plan().await?;
        }
        Ok(opened)
    }

    /// The statements that make another session print values as this one does. States are compared as
    /// text, and `connection.url` may set a time zone for the sink.
    pub(super) async fn formats(&self) -> Result<String, Failure> {
        const FORMATS: &str = "SELECT string_agg(format('SET %I = %L', name, current_setting(name)), '; ') \
            FROM unnest('{TimeZone,DateStyle,IntervalStyle,extra_float_digits,bytea_output}'::text[]) AS name";
        self.session.row("read the output formats", FORMATS).await
    }

    /// A session that only reads.
    pub(super) fn session(&self) -> &Session {
        &self.session
    }

    /// Runs a catalog query while the relations that the queries read are locked, which identifies them.
    pub(super) async fn inspect(&self, sql: &str) -> Result<QueryResult, Failure> {
        let attempt = "inspect the compared tables";
        self.session.run(attempt, "BEGIN").await?;
        let mut wait = LockWait::within_query_timeout(&self.session);
        while let Err(failure) = self.plan().await {
            wait.retry_after(failure).await?;
            self.session.run(attempt, "ROLLBACK; BEGIN").await?;
        }
        self.session.query(attempt, &format!("{sql}; COMMIT")).await
    }

    /// Plans the queries, which checks privileges and locks their tables until the transaction ends.
    async fn plan(&self) -> Result<(), Failure> {
        let plan = format!("EXPLAIN {}", union(&self.queries, None));
        let plan = UnionStatement::prepare(&self.session, &self.queries, &plan).await?;
        plan.ask(BEGINNING, &[]).await?.next().await.map(drop)
    }

    /// All keys that changed since `since`, in the order of their bytes. They come on a session of their
    /// own, so that this one can be asked meanwhile.
    pub(super) async fn scan(&self, since: &str) -> Result<KeyScan, Failure> {
        LockWait::within_query_timeout(&self.session)
            .retry(|| self.try_scan(since))
            .await
    }

    async fn try_scan(&self, since: &str) -> Result<KeyScan, Failure> {
        let session = reading(&self.database, self.row_security, &self.formats).await?;
        let pid: String = session.row("read the session's pid", BACKEND).await?;
        let sql = union(&self.queries, Some(self.order));
        let statement = UnionStatement::prepare(&session, &self.queries, &sql).await?;
        let mut scan = KeyScan {
            _blocking_watch: BlockingWatch::start(&self.database, &pid),
            rows: statement.ask(since, &[]).await?,
            next: None,
            statement,
        };
        scan.next = scan.row().await?;
        Ok(scan)
    }

    /// What there is of these keys, as far as it changed since `since`. A key of which there is nothing is left out.
    pub(super) async fn look(
        &self,
        since: &str,
        keys: &[String],
    ) -> Result<HashMap<String, QueryStates>, Failure> {
        LockWait::within_query_timeout(&self.session)
            .retry(|| self.try_look(since, keys))
            .await
    }

    async fn try_look(
        &self,
        since: &str,
        keys: &[String],
    ) -> Result<HashMap<String, QueryStates>, Failure> {
        let mut rows = self.look.ask(since, keys).await?;
        let mut found: HashMap<String, QueryStates> = HashMap::new();
        while let Some(row) = rows.next().await? {
            let row = self.look.read(&row)?;
            self.look
                .put(found.entry(row.key).or_default(), row.of, row.state)?;
        }
        Ok(found)
    }
}

/// A standby may lack what the primary has committed, and so show differences that there are none.
async fn refuse_standby(session: &Session) -> Result<(), Failure> {
    let attempt = "query the server's role";
    if session.row(attempt, "SELECT pg_is_in_recovery()").await? {
        return Err(Failure::config(format!(
            "reconcile on {}: it is a standby and may lack committed rows; connect to its primary",
            session.host()
        ))
        .coded(LogCode::PostgresWrongServer));
    }
    Ok(())
}

/// The order of the keys' bytes in UTF-8, in which they arrive.
async fn key_order(session: &Session) -> Result<&'static str, Failure> {
    let attempt = "read the database's encoding";
    let encoding: String = session.row(attempt, "SHOW server_encoding").await?;
    Ok(match encoding.as_str() {
        "UTF8" => "key COLLATE \"C\"",
        _ => "convert_to(key, 'UTF8')",
    })
}

async fn reading(
    database: &Database,
    row_security: bool,
    formats: &str,
) -> Result<Session, Failure> {
    let session = Session::open(database, "reconcile").await?;
    let timeout = LockTimeout::Long.for_session();
    session
        .run(
            "make the session read-only",
            &format!("{SETTINGS}; {timeout}; SET row_security = {row_security}; {formats}"),
        )
        .await?;
    Ok(session)
}

/// The rows of a server, key by key.
pub(super) struct KeyScan {
    _blocking_watch: BlockingWatch,
    statement: UnionStatement,
    rows: Rows,
    next: Option<KeyRow>,
}

impl KeyScan {
    /// The next key and what each query has of it.
    pub(super) async fn next(&mut self) -> Result<Option<(String, QueryStates)>, Failure> {
        let Some(KeyRow { key, of, state }) = self.next.take() else {
            return Ok(None);
        };
        let mut states = QueryStates::default();
        self.statement.put(&mut states, of, state)?;
        self.next = self.row().await?;
        while let Some(row) = self.next.take_if(|row| row.key == key) {
            self.statement.put(&mut states, row.of, row.state)?;
            self.next = self.row().await?;
        }
        Ok(Some((key, states)))
    }

    async fn row(&mut self) -> Result<Option<KeyRow>, Failure> {
        let row = self.rows.next().await?;
        row.map(|row| self.statement.read(&row)).transpose()
    }
}

/// One row: a key, which of the queries has it, and what that has.
struct KeyRow {
    key: String,
    of: usize,
    state: VersionedState,
}

/// All queries of a server in one text: of some keys, or of all in an order.
fn union(queries: &[DescribedQuery], order: Option<&str>) -> String {
    let parts = queries.iter().enumerate();
    let parts: Vec<String> = parts
        .map(|(of, query)| query.part(of, order.is_none()))
        .collect();
    let sql = parts.join(" UNION ALL ");
    match order {
        None => sql,
        Some(order) => format!("SELECT * FROM ({sql}) AS every ORDER BY {order}"),
    }
}

/// All queries of a server as one statement, so that nothing can happen between them.
struct UnionStatement {
    statement: Prepared,
    parameters: Vec<Parameter>,
    /// For messages.
    properties: Vec<&'static str>,
}

impl UnionStatement {
    async fn prepare(
        session: &Session,
        queries: &[DescribedQuery],
        sql: &str,
    ) -> Result<Self, Failure> {
        let offered = [
            Query::SINCE,
            KeyType::Text.parameter(),
            KeyType::Uuid.parameter(),
            KeyType::Number.parameter(),
        ];
        let statement = Statement::new(sql, &offered).map_err(Failure::internal)?;
        let properties: Vec<_> = queries.iter().map(|query| query.property).collect();
        Ok(Self {
            statement: session
                .prepare(&format!("run {}", properties.join(" and ")), &statement)
                .await?,
            parameters: statement.parameters,
            properties,
        })
    }

    async fn ask(&self, since: &str, keys: &[String]) -> Result<Rows, Failure> {
        let value = |parameter: &Parameter| match KeyType::of(*parameter) {
            Some(kind) => kind.array(keys),
            None => since.to_owned(),
        };
        let values: Vec<String> = self.parameters.iter().map(value).collect();
        let values: Vec<Option<&str>> = values.iter().map(|value| Some(&**value)).collect();
        self.statement.stream(&values).await
    }

    fn read(&self, row: &Row) -> Result<KeyRow, Failure> {
        let unread = |error| Failure::internal("read a row of a comparison").caused_by(error);
        let of = row.try_get::<_, i32>(1).map_err(unread)? as usize;
        let key: Option<String> = row.try_get(0).map_err(unread)?;
        let version = row.try_get(2).map_err(unread)?;
        let state = row.try_get(3).map_err(unread)?;
        Ok(KeyRow {
            key: key.ok_or_else(|| self.refuse(of, "returns a row whose key is null"))?,
            of,
            state: VersionedState { version, state },
        })
    }

    /// Adds what one query has.
    fn put(
        &self,
        states: &mut QueryStates,
        of: usize,
        state: VersionedState,
    ) -> Result<(), Failure> {
        match states[of] {
            None => states[of] = Some(state),
            Some(_) => {
                let refusal = "returns several rows for one key; return the newest, for example with \
                    DISTINCT ON (…) … ORDER BY …, version DESC";
                return Err(self.refuse(of, refusal));
            }
        }
        Ok(())
    }

    fn refuse(&self, of: usize, refusal: &str) -> Failure {
        Failure::config(format!("{} {refusal}", self.properties[of]))
    }
}

/// A query of the operator's and what the server says of its columns.
struct DescribedQuery {
    property: &'static str,
    text: String,
    key: KeyType,
    has_version: bool,
}

impl DescribedQuery {
    async fn of(session: &Session, query: &Query) -> Result<Self, Failure> {
        let attempt = format!("run {}", query.property);
        let statement = Statement::new(&query.text, &[Query::SINCE]).map_err(Failure::internal)?;
        let prepared = session.prepare(&attempt, &statement).await?;
        let column = |name: &str| {
            let mut columns = prepared.columns().iter();
            columns.find(|column| column.name() == name)
        };
        let (Some(key), Some(_)) = (column("key"), column("state")) else {
            return Err(Failure::config(format!(
                "{attempt}: it must return the columns key, version and state"
            )));
        };
        Ok(Self {
            property: query.property,
            text: query.text.clone(),
            key: KeyType::of_type(key.type_()),
            has_version: column("version").is_some(),
        })
    }

    /// Its part of the common statement; with `by_key` only of the keys that are given.
    fn part(&self, of: usize, by_key: bool) -> String {
        let version = if self.has_version {
            "part.version"
        } else {
            "NULL"
        };
        let filter = if by_key { self.key.filter() } else { "" };
        // The text may end in a comment.
        format!(
            "SELECT part.key::text AS key, {of} AS of, {version}::bigint AS version, \
             part.state::text AS state FROM (\n{}\n) AS part{filter}",
            self.text
        )
    }
}
