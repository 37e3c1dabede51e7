//! One connection to the server over our own buffer: log-in, simple queries, and the raw messages
//! of a stream. Replication and the snapshot read through it, since both need rows in place and
//! memory that does not depend on how fast they are consumed.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::backend::{AuthenticationSaslBody, ErrorFields, Message};
use postgres_protocol::message::frontend;
use tokio::io::AsyncWriteExt;

use super::auth::AuthCheck;
use super::buffer::{Frame, ReadBuffer, ReadError};
use super::closing::ClosingStream;
use super::protocol::{parse_data_row, parse_row_description};
use super::query_result::{Field, QueryResult};
use super::row::{Cell, Column, Tuple};
use super::socket::{Attempts, Opened, Role, Stream, no_connection};
use super::sqlstate::{Doing, ServerError};
use super::watchdog::Watchdog;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::Database;

/// Writing blocks only when the server takes nothing any more; then it is gone.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// A logged-in connection.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: ClosingStream<Stream>,
    pub(crate) buffer: ReadBuffer,
    peer: String,
    server_major: u32,
    watchdog: Watchdog,
    pub(crate) server_encoding: String,
}

/// What the connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// `replication=database`.
    Replication,
    /// Reading tables.
    Snapshot,
}

impl Connection {
    /// Connects, logs in and fixes the session's settings.
    pub(crate) async fn open(db: &Database, purpose: Purpose) -> Result<Self, Failure> {
        let mut attempts = Attempts::new(db);
        let mut connection = loop {
            let opened = attempts.next().await?;
            let log_in = async {
                let mut connection = Self::log_in(db, purpose, opened).await?;
                connection.serve(attempts.role()).await?;
                Ok(connection)
            };
            match attempts.within(log_in).await {
                Ok(connection) => break connection,
                Err(failure) => attempts.failed(failure)?,
            }
        };
        attempts.succeeded();
        let settings = super::session_settings(connection.server_major);
        // A pooler's BackendKeyData is not the backend's.
        let attempt = "configure the session";
        let sql = format!("{settings}; SELECT pg_backend_pid()");
        let pid = connection.query(attempt, Doing::Anything, &sql).await?;
        connection.watchdog.set_backend_pid(pid.row()?);
        Ok(connection)
    }

    pub(crate) fn server_major(&self) -> u32 {
        self.server_major
    }

    /// Checks that the server is what it has to be.
    async fn serve(&mut self, role: Option<Role<'_>>) -> Result<(), Failure> {
        let Some(role) = role else { return Ok(()) };
        let attempt = "query the server's role";
        role.check(&self.query(attempt, Doing::Anything, Role::QUERY).await?)
    }

    async fn log_in(db: &Database, purpose: Purpose, opened: Opened) -> Result<Self, Failure> {
        let db = &*crate::outbound::credentials::with_iam_token(db, &opened.host).await?;
        let peer = opened.host.to_string();
        let attempt = format!("log in to {peer} as {:?}", db.user);
        let check = AuthCheck::new(db, &opened);
        let mut connection = Self {
            buffer: ReadBuffer::new(opened.stream.is_roomy()),
            watchdog: Watchdog::new(db, &opened.host),
            stream: ClosingStream::new(opened.stream),
            peer,
            server_major: 0,
            server_encoding: String::new(),
        };
        connection.send(&startup(db, purpose)?).await?;
        connection
            .authenticate(db, check, opened.end_point, &attempt)
            .await?;
        connection.stream.is_logged_in.store(true, Relaxed);
        Ok(connection)
    }

    /// Answers the server's questions until it is ready for a query.
    async fn authenticate(
        &mut self,
        db: &Database,
        mut check: AuthCheck,
        end_point: Option<Vec<u8>>,
        attempt: &str,
    ) -> Result<(), Failure> {
        let mut scram = None;
        loop {
            let frame = self.frame().await?;
            check
                .message(frame.tag, self.buffer.bytes(frame.body.clone()))
                .map_err(|violation| violation.failure(db, attempt))?;
            let answer = match self.parse(&frame)? {
                Message::AuthenticationOk => None,
                Message::AuthenticationCleartextPassword => Some(cleartext(db, attempt)?),
                Message::AuthenticationMd5Password(body) => {
                    let password = password(db, attempt)?;
                    let hash = md5_hash(db.user.as_bytes(), password.as_bytes(), body.salt());
                    Some(framed(|buffer| {
                        frontend::password_message(hash.as_bytes(), buffer)
                    })?)
                }
                Message::AuthenticationSasl(body) => {
                    let (mechanism, state) = scram_start(db, &body, end_point.as_deref(), attempt)?;
                    let answer = framed(|buffer| {
                        frontend::sasl_initial_response(mechanism, state.message(), buffer)
                    })?;
                    scram = Some(state);
                    Some(answer)
                }
                Message::AuthenticationSaslContinue(body) => {
                    let state = scram.as_mut().ok_or_else(|| unexpected(attempt))?;
                    state
                        .update(body.data())
                        .map_err(|error| scram_failure(attempt, error))?;
                    Some(framed(|buffer| {
                        frontend::sasl_response(state.message(), buffer)
                    })?)
                }
                Message::AuthenticationSaslFinal(body) => {
                    let state = scram.as_mut().ok_or_else(|| unexpected(attempt))?;
                    state
                        .finish(body.data())
                        .map_err(|error| scram_failure(attempt, error))?;
                    None
                }
                Message::ParameterStatus(body) => {
                    let value = body.value().unwrap_or_default();
                    match body.name() {
                        Ok("server_version") => self.server_major = super::major_version(value),
                        Ok("server_encoding") => value.clone_into(&mut self.server_encoding),
                        _ => {}
                    }
                    None
                }
                Message::BackendKeyData(_) | Message::NoticeResponse(_) => None,
                Message::ReadyForQuery(_) => return Ok(()),
                Message::ErrorResponse(body) => {
                    return Err(
                        server_error(body.fields())?.into_failure(attempt, Doing::login(db))
                    );
                }
                _ => {
                    return Err(Failure::config(format!(
                        "{attempt}: the server requires an authentication method other than \
                         SCRAM-SHA-256, MD5 and password"
                    ))
                    .coded(LogCode::PostgresAuthenticationFailed));
                }
            };
            if let Some(answer) = answer {
                self.send(&answer).await?;
            }
        }
    }

    /// Runs `sql`, one statement or several, by the simple query protocol; returns all rows.
    pub(crate) async fn query(
        &mut self,
        attempt: &str,
        doing: Doing,
        sql: &str,
    ) -> Result<QueryResult, Failure> {
        self.send_query(sql).await?;
        let mut rows = Vec::new();
        let mut columns: Vec<Column> = Vec::new();
        let mut refusal = None;
        let mut spans = Vec::new();
        loop {
            let frame = self.frame().await?;
            match frame.tag {
                b'D' => {
                    spans.clear();
                    let body = self.buffer.bytes(frame.body);
                    parse_data_row(body, &mut spans).map_err(|error| malformed(error.into()))?;
                    let row = Tuple::new(body, &spans);
                    let fields = columns.iter().enumerate().map(|(at, column)| Field {
                        column: column.name.clone(),
                        text: text(row.cell(at)),
                    });
                    rows.push(fields.collect());
                }
                b'E' => refusal = Some(self.error(&frame)?),
                b'Z' => break,
                b'T' => {
                    columns = parse_row_description(self.buffer.bytes(frame.body))
                        .map_err(|error| malformed(error.into()))?;
                }
                b'C' | b'I' | b'N' | b'S' => {}
                tag => return Err(unexpected_tag(attempt, tag)),
            }
        }
        match refusal {
            Some(error) => Err(error.into_failure(attempt, doing)),
            None => Ok(QueryResult {
                attempt: attempt.to_owned(),
                rows,
            }),
        }
    }

    /// Sends `sql` and leaves the answer to the caller.
    pub(crate) async fn send_query(&mut self, sql: &str) -> Result<(), Failure> {
        let request = framed(|buffer| frontend::query(sql, buffer))?;
        self.send(&request).await
    }

    /// As [`Connection::send_query`], by the extended protocol, which rejects a second statement.
    pub(crate) async fn send_one_statement(&mut self, sql: &str) -> Result<(), Failure> {
        // Binds the unnamed statement to the unnamed portal, without parameters and for text results.
        const BIND: &[u8] = b"B\0\0\0\x0c\0\0\0\0\0\0\0\0";
        let request = framed(|buffer| {
            frontend::parse("", sql, [], buffer)?;
            buffer.extend_from_slice(BIND);
            frontend::execute("", 0, buffer)?;
            frontend::sync(buffer);
            Ok(())
        })?;
        self.send(&request).await
    }

    /// Writes `bytes` out, or fails within a bounded time.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let writing = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        match tokio::time::timeout(WRITE_TIMEOUT, writing).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => {
                Err(no_connection(format!("write to {}", self.peer)).caused_by(error))
            }
            Err(_) => Err(no_connection(format!(
                "write to {}: timed out after {} s",
                self.peer,
                WRITE_TIMEOUT.as_secs()
            ))),
        }
    }

    /// Waits until a whole message is in the buffer. Cancel-safe.
    pub(crate) async fn fill(&mut self) -> Result<(), Failure> {
        let filled = self.buffer.fill(&mut self.stream).await;
        self.check_read(filled)
    }

    /// As [`Connection::fill`], for the response to a statement: fails if none can come any more.
    pub(crate) async fn fill_response(&mut self) -> Result<(), Failure> {
        let filled = tokio::select! {
            biased;
            filled = self.buffer.fill(&mut self.stream) => filled,
            failure = self.watchdog.expired() => {
                return Err(failure.within(&format!("read from {}", self.peer)));
            }
        };
        self.watchdog.reset();
        self.check_read(filled)
    }

    fn check_read(&self, filled: Result<bool, ReadError>) -> Result<(), Failure> {
        match filled {
            Ok(true) => Ok(()),
            Ok(false) => Err(no_connection(format!(
                "read from {}: the server closed the connection",
                self.peer
            ))),
            Err(ReadError::Io(error)) => {
                Err(no_connection(format!("read from {}", self.peer)).caused_by(error))
            }
            Err(error) => Err(malformed(error)),
        }
    }

    /// The next message if it is there already, not yet consumed.
    pub(crate) fn peek(&self) -> Result<Option<Frame>, Failure> {
        self.buffer.peek().map_err(|error| malformed(error.into()))
    }

    /// The message that follows `distance` bytes of unconsumed messages, if it is there already.
    #[inline]
    pub(crate) fn peek_at(&self, distance: usize) -> Result<Option<Frame>, Failure> {
        self.buffer
            .peek_at(distance)
            .map_err(|error| malformed(error.into()))
    }

    /// Waits for the next message and consumes it.
    pub(crate) async fn frame(&mut self) -> Result<Frame, Failure> {
        loop {
            if let Some(frame) = self.peek()? {
                self.buffer.consume(&frame);
                return Ok(frame);
            }
            self.fill_response().await?;
        }
    }

    /// The error that `frame`, an ErrorResponse, carries.
    pub(crate) fn error(&self, frame: &Frame) -> Result<ServerError, Failure> {
        match self.parse(frame)? {
            Message::ErrorResponse(body) => server_error(body.fields()),
            _ => Err(unexpected_tag("read an error of the server", frame.tag)),
        }
    }

    /// What the server remarks in `frame`, a NoticeResponse.
    pub(crate) fn notice(&self, frame: &Frame) -> Result<ServerError, Failure> {
        match self.parse(frame)? {
            Message::NoticeResponse(body) => server_error(body.fields()),
            _ => Err(unexpected_tag("read a notice of the server", frame.tag)),
        }
    }

    /// A message off the hot path, copied out and parsed by the library.
    fn parse(&self, frame: &Frame) -> Result<Message, Failure> {
        let body = self.buffer.bytes(frame.body.clone());
        let mut copy = BytesMut::with_capacity(body.len() + 5);
        copy.extend_from_slice(&[frame.tag]);
        let length = u32::try_from(body.len() + 4).unwrap_or(u32::MAX);
        copy.extend_from_slice(&length.to_be_bytes());
        copy.extend_from_slice(body);
        match Message::parse(&mut copy) {
            Ok(Some(message)) => Ok(message),
            Ok(None) => Err(unexpected_tag("read a message of the server", frame.tag)),
            Err(error) => {
                Err(unexpected_tag("read a message of the server", frame.tag).caused_by(error))
            }
        }
    }

    /// Ends the session politely; a server that is gone does not mind.
    pub(crate) async fn terminate(mut self) {
        let mut request = BytesMut::new();
        frontend::terminate(&mut request);
        if self.send(&request).await.is_ok() {
            // The server closes its end; nothing is left to lose on this one.
            let _ = self.stream.shutdown().await;
        }
    }
}

fn startup(db: &Database, purpose: Purpose) -> Result<BytesMut, Failure> {
    let mut parameters = vec![
        ("user", db.user.as_str()),
        ("database", db.dbname.as_str()),
        ("client_encoding", "UTF8"),
    ];
    match purpose {
        Purpose::Replication => parameters.extend([
            ("application_name", "walpost stream"),
            ("replication", "database"),
        ]),
        Purpose::Snapshot => parameters.push(("application_name", "walpost snapshot")),
    }
    framed(|buffer| frontend::startup_message(parameters, buffer))
}

fn text(cell: Cell<'_>) -> Option<String> {
    match cell {
        Cell::Text(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        Cell::Null | Cell::Unchanged => None,
    }
}

fn framed(build: impl FnOnce(&mut BytesMut) -> std::io::Result<()>) -> Result<BytesMut, Failure> {
    let mut buffer = BytesMut::new();
    build(&mut buffer)
        .map_err(|error| Failure::config("build a message to the server").caused_by(error))?;
    Ok(buffer)
}

fn password<'a>(db: &'a Database, attempt: &str) -> Result<&'a str, Failure> {
    db.password
        .as_ref()
        .map(|secret| secret.reveal())
        .ok_or_else(|| {
            Failure::config(format!(
                "{attempt}: the server requires a password; set database.password"
            ))
            .coded(LogCode::PostgresAuthenticationFailed)
            .about_access()
        })
}

fn cleartext(db: &Database, attempt: &str) -> Result<BytesMut, Failure> {
    let password = password(db, attempt)?;
    framed(|buffer| frontend::password_message(password.as_bytes(), buffer))
}

fn scram_start(
    db: &Database,
    body: &AuthenticationSaslBody,
    end_point: Option<&[u8]>,
    attempt: &str,
) -> Result<(&'static str, ScramSha256), Failure> {
    let offered: Vec<&str> = body.mechanisms().collect().unwrap_or_default();
    let (mechanism, binding) = if offered.contains(&SCRAM_SHA_256_PLUS)
        && let Some(end_point) = end_point
    {
        let binding = ChannelBinding::tls_server_end_point(end_point.to_vec());
        (SCRAM_SHA_256_PLUS, binding)
    } else if offered.contains(&SCRAM_SHA_256) {
        // "Could have bound, was not offered" lets the server notice a downgrade in between.
        let binding = match end_point {
            Some(_) => ChannelBinding::unrequested(),
            None => ChannelBinding::unsupported(),
        };
        (SCRAM_SHA_256, binding)
    } else {
        return Err(Failure::config(format!(
            "{attempt}: the server offers no supported SASL mechanism (SCRAM-SHA-256)"
        ))
        .coded(LogCode::PostgresAuthenticationFailed));
    };
    let password = password(db, attempt)?;
    Ok((mechanism, ScramSha256::new(password.as_bytes(), binding)))
}

fn scram_failure(attempt: &str, error: std::io::Error) -> Failure {
    Failure::config(format!(
        "{attempt}: the server did not prove that it knows the password"
    ))
    .coded(LogCode::PostgresAuthenticationFailed)
    .about_access()
    .caused_by(error)
}

fn unexpected(attempt: &str) -> Failure {
    Failure::internal(format!("{attempt}: the server's messages are out of order"))
}

pub(crate) fn unexpected_tag(attempt: &str, tag: u8) -> Failure {
    Failure::internal(format!("{attempt}: unexpected message 0x{tag:02x}"))
}

fn malformed(error: ReadError) -> Failure {
    Failure::internal("read a message of the server").caused_by(error)
}

fn server_error(mut fields: ErrorFields<'_>) -> Result<ServerError, Failure> {
    let mut code = None;
    let mut message = None;
    let unreadable =
        |error: std::io::Error| Failure::internal("read an error of the server").caused_by(error);
    while let Some(field) = fields.next().map_err(unreadable)? {
        let text = || String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'C' => code = Some(text()),
            b'M' => message = Some(text()),
            _ => {}
        }
    }
    Ok(ServerError::new(
        code.as_deref().unwrap_or("XX000"),
        message.as_deref().unwrap_or("no message"),
    ))
}
