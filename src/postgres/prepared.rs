//! Statements that the server reads once and runs often, with values beside the text.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use bytes::BytesMut;
use futures_core::Stream;
use tokio_postgres::types::{Format, IsNull, ToSql, Type};
use tokio_postgres::{Column, Row, RowStream, Statement as Handle};

use super::Session;
use super::literal;
use super::session::within;
use super::sqlstate::Doing;
use crate::common::error::Failure;
use crate::config::{SqlType, Statement};

/// A prepared statement of one session.
#[derive(Clone)]
pub(crate) struct Prepared {
    session: Session,
    /// What running it is, for messages.
    attempt: String,
    handle: Handle,
    doing: Doing,
}

impl Session {
    /// Has the server read `statement`, which tells whether it fits the database. `attempt` says what
    /// running it is.
    ///
    /// # Errors
    /// The server's own words, with the position of what they are about.
    pub(crate) async fn prepare(
        &self,
        attempt: &str,
        statement: &Statement,
    ) -> Result<Prepared, Failure> {
        self.prepare_sql(attempt, &statement.sql, &types(statement))
            .await
    }

    /// As [`Session::prepare`], but the server infers the types of the parameters.
    pub(crate) async fn prepare_untyped(
        &self,
        attempt: &str,
        statement: &Statement,
    ) -> Result<Prepared, Failure> {
        self.prepare_sql(attempt, &statement.sql, &[]).await
    }

    async fn prepare_sql(
        &self,
        attempt: &str,
        sql: &str,
        types: &[Type],
    ) -> Result<Prepared, Failure> {
        let preparing = self.client.prepare_typed(sql, types);
        let handle = self.answer(attempt, Doing::Anything, preparing).await?;
        Ok(Prepared {
            session: self.clone(),
            attempt: attempt.to_owned(),
            handle,
            doing: Doing::Anything,
        })
    }

    /// Whether this user may run `statement`. The server looks at rights when it plans; what else it says
    /// without values means nothing.
    ///
    /// # Errors
    /// A right is missing.
    pub(crate) async fn check_rights(
        &self,
        attempt: &str,
        statement: &Statement,
    ) -> Result<(), Failure> {
        let plan = Statement {
            sql: format!("EXPLAIN {}", statement.sql),
            parameters: statement.parameters.clone(),
        };
        let planned = async {
            let plan = self.prepare(attempt, &plan).await?;
            plan.run(&vec![None; statement.parameters.len()]).await
        };
        match planned.await {
            Err(failure) if failure.is_about_access() => Err(failure),
            _ => Ok(()),
        }
    }

    /// Sends all requests, then collects their results in order.
    pub(super) async fn pipeline(
        &self,
        attempt: &str,
        doing: Doing,
        requests: impl Iterator<Item = impl Future<Output = Result<u64, tokio_postgres::Error>>>,
    ) -> Vec<Result<u64, Failure>> {
        let mut running: Vec<_> = requests.map(Box::pin).collect();
        // The first poll is what sends a request.
        let early: Vec<Poll<_>> = poll_fn(|context| {
            let polled = running.iter_mut();
            Poll::Ready(polled.map(|one| one.as_mut().poll(context)).collect())
        })
        .await;
        let mut answers = Vec::with_capacity(early.len());
        let mut timeout = self.query_timeout;
        for (one, early) in running.into_iter().zip(early) {
            // A statement's time begins at the end of the one before it.
            let answer = match early {
                Poll::Ready(answer) => Ok(answer),
                Poll::Pending => within(timeout, attempt, one).await,
            };
            if answer.is_err() {
                // A dead connection costs one timeout, not one for each request.
                timeout = Some(std::time::Duration::ZERO);
            }
            answers.push(
                answer.and_then(|it| it.map_err(|error| self.failure(attempt, &error, doing))),
            );
        }
        answers
    }

    /// Makes `statement` the function `name` of this session, in the schema `pg_temp`: a query can call it
    /// for many rows, which costs the server less than to be sent each.
    ///
    /// # Errors
    /// The role may not create anything temporary, or a function cannot do this.
    pub(crate) async fn define(&self, name: &str, statement: &Statement) -> Result<(), Failure> {
        let types = types(statement);
        let types: Vec<&str> = types.iter().map(Type::name).collect();
        // As a definer we are ourselves. But the planner could make such a function part of the query, which
        // would not see what the calls before it have done.
        let function = format!(
            "CREATE OR REPLACE FUNCTION pg_temp.{name}({}) RETURNS void LANGUAGE sql SECURITY DEFINER AS {}",
            types.join(", "),
            literal(&statement.sql)
        );
        self.run("create a temporary function", &function).await
    }
}

pub(super) fn types(statement: &Statement) -> Vec<Type> {
    let parameters = statement.parameters.iter();
    let types = parameters.map(|parameter| match parameter.sql_type {
        SqlType::Text => Type::TEXT,
        SqlType::Bigint => Type::INT8,
        SqlType::Jsonb => Type::JSONB,
        SqlType::Bytea => Type::BYTEA,
        SqlType::Timestamptz => Type::TIMESTAMPTZ,
        SqlType::Texts => Type::TEXT_ARRAY,
        SqlType::Uuids => Type::UUID_ARRAY,
        SqlType::Bigints => Type::INT8_ARRAY,
    });
    types.collect()
}

impl Prepared {
    /// The same, run for an event: what the server refuses for its content is poison, and what passes by
    /// itself is tried again.
    #[must_use]
    pub(crate) fn for_events(self) -> Self {
        Self {
            doing: Doing::Applying,
            ..self
        }
    }

    /// Runs it with these values, in the form in which the server reads their types from text. Returns
    /// how many rows it affected.
    ///
    /// # Errors
    /// The server refuses it, or is gone.
    pub(crate) async fn run(&self, values: &[Option<&str>]) -> Result<u64, Failure> {
        let client = &self.session.client;
        let running = client.execute_raw(&self.handle, values.iter().copied().map(Text));
        self.answered(running).await
    }

    /// As [`Prepared::run`], in a transaction of its own between the statements `before` and `after`.
    /// This takes one round trip, so no lock is held while the server waits for the client.
    pub(crate) async fn run_between(
        &self,
        before: &str,
        values: &[Option<&str>],
        after: &str,
    ) -> Result<u64, Failure> {
        type Request<'a> =
            Pin<Box<dyn Future<Output = Result<u64, tokio_postgres::Error>> + Send + 'a>>;
        let client = &self.session.client;
        let execute = |sql: String| -> Request<'_> {
            Box::pin(async move { client.batch_execute(&sql).await.map(|()| 0) })
        };
        let requests: [Request<'_>; 4] = [
            execute(format!("BEGIN; {before}")),
            Box::pin(client.execute_raw(&self.handle, values.iter().copied().map(Text))),
            execute(after.to_owned()),
            // After an error, this rolls back.
            execute("COMMIT".to_owned()),
        ];
        let answers = self
            .session
            .pipeline(&self.attempt, self.doing, requests.into_iter());
        answers.await.into_iter().sum()
    }

    /// Runs it for each of these, and returns the answers in order. All are sent before the first answer is
    /// there, each with a Sync of its own, so the server is never left waiting inside one.
    pub(crate) async fn run_each<'v, V: AsRef<[Option<&'v str>]>>(
        &self,
        each: impl IntoIterator<Item = V>,
    ) -> Vec<Result<u64, Failure>> {
        let client = &self.session.client;
        let requests = each.into_iter().map(|values| async move {
            let values = values.as_ref().iter().copied().map(Text);
            client.execute_raw(&self.handle, values).await
        });
        self.session
            .pipeline(&self.attempt, self.doing, requests)
            .await
    }

    /// Runs it and returns its rows.
    ///
    /// # Errors
    /// As [`Prepared::run`].
    pub(crate) async fn rows(&self, values: &[Option<&str>]) -> Result<Vec<Row>, Failure> {
        let values: Vec<Text<'_>> = values.iter().copied().map(Text).collect();
        let values: Vec<&(dyn ToSql + Sync)> = values.iter().map(|value| value as _).collect();
        self.answered(self.session.client.query(&self.handle, &values))
            .await
    }

    /// As [`Prepared::rows`], but `rows` also keeps those that came before an error.
    pub(super) async fn rows_into(
        &self,
        values: &[Option<&str>],
        rows: &mut Vec<Row>,
    ) -> Result<(), Failure> {
        let values: Vec<Text<'_>> = values.iter().copied().map(Text).collect();
        let reading = async move {
            let mut stream = pin!(self.session.client.query_raw(&self.handle, values).await?);
            while let Some(row) = poll_fn(|context| stream.as_mut().poll_next(context)).await {
                rows.push(row?);
            }
            Ok::<_, tokio_postgres::Error>(())
        };
        self.answered(reading).await
    }

    /// Runs it and hands its rows over as they come; the server waits where nobody takes them.
    pub(crate) async fn stream(&self, values: &[Option<&str>]) -> Result<Rows, Failure> {
        let values = values.iter().copied().map(Text);
        let asked = self.session.client.query_raw(&self.handle, values);
        Ok(Rows {
            rows: Box::pin(self.answered(asked).await?),
            statement: self.clone(),
        })
    }

    /// The columns of its rows.
    pub(crate) fn columns(&self) -> &[Column] {
        self.handle.columns()
    }

    async fn answered<T>(
        &self,
        answer: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Failure> {
        self.session.answer(&self.attempt, self.doing, answer).await
    }
}

/// Rows on their way.
pub(crate) struct Rows {
    rows: Pin<Box<RowStream>>,
    statement: Prepared,
}

impl Rows {
    /// The next row, `None` behind the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Row>, Failure> {
        let next = poll_fn(|context| self.rows.as_mut().poll_next(context));
        self.statement
            .answered(async { next.await.transpose() })
            .await
    }
}

/// A value in its text form; the server knows the type.
#[derive(Debug)]
pub(super) struct Text<'a>(pub(super) Option<&'a str>);

impl ToSql for Text<'_> {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        let Some(text) = self.0 else {
            return Ok(IsNull::Yes);
        };
        out.extend_from_slice(text.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    tokio_postgres::types::to_sql_checked!();
}
