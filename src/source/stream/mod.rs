//! A running replication stream: yields events and sends standby status updates.
//!
//! This module tracks two LSNs: `received`, the newest that the server has reported, and
//! `confirmed`, the stored offset that was confirmed to the slot. Other modules track the delivered
//! and stored LSNs. Only [`Source::confirm`] advances `confirmed`, and it requires a [`Stored`].

mod events;
pub(super) mod facts;
mod hold;
mod in_progress;
mod last_commit;
pub(super) mod messages;
mod omitted;
mod partitions;
mod parts;
pub(super) mod protocol_v2;
mod relation;
mod send_lag;
pub(super) mod transaction;
mod wal_replay;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::time::Instant;

use self::hold::Hold;
use self::in_progress::StreamingState;
use self::last_commit::LastCommit;
use self::omitted::OmittedValues;
use self::parts::EventParts;
use self::send_lag::SendLag;
pub(crate) use self::wal_replay::{Replayed, WalReplay};
use super::RouteTable;
use super::row::{Details, Event, Relation, ReplicationOrigin};
use super::slot::replication::{Foreign, StartOptions, Walsender};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::record::wall_clock_us;
use crate::common::table::Oid;
use crate::config::{Database, SourceConnector};
use crate::offset::{CommitStamp, PossibleLosses, SeenCommits, Stored};
use crate::postgres::protocol::status_update;
use crate::postgres::row::Span;
use crate::postgres::{Connection, ReadHints};
use facts::StreamFacts;
use partitions::Partitions;
use protocol_v2::{ProtocolSwitch, Replay};
use relation::Relations;
use transaction::{TransactionState, Unfinished};

/// The reply timeout if `wal_sender_timeout` is disabled: that setting's default.
const DEFAULT_SENDER_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for closing the stream cleanly.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A slot being streamed.
pub(crate) struct Source {
    /// `None` during a change of protocol, and after one has failed.
    connection: Option<Connection>,
    backend_pid: i32,
    server_encoding: String,
    /// `None` if the source only uses protocol version 1.
    streaming: Option<StreamingState>,
    /// A streamed transaction that has committed. Its messages precede those of the connection.
    replay: Option<Replay>,
    /// `stream from slot "x"`, for messages.
    attempt: String,
    publication: String,
    relations: Relations,
    facts: StreamFacts,
    /// Tables that an earlier transaction has described while the catalog was behind it. Each is described
    /// again before its next row.
    premature: HashMap<Oid, Relation>,
    foreign: Foreign,
    /// See [`Source::report_to`].
    losses: Option<PossibleLosses>,
    /// Changes of other tables since [`Source::take_foreign_changes`].
    foreign_changes: u64,
    transactions: TransactionState,
    hold: Hold,
    omitted: OmittedValues,
    last_commit: LastCommit,
    send_lag: SendLag,
    /// Where the open transaction was replicated from.
    origin: Option<ReplicationOrigin>,
    /// See [`Source::provide_transaction_metadata`].
    metadata: bool,
    yields_skipped: bool,
    partitions: Partitions,
    /// Spans of the message being handled; reused.
    spans: Vec<Span>,
    /// Tables of a TRUNCATE that have not been yielded yet, in reverse order.
    truncated: Vec<Oid>,
    /// The current logical message, if it had to be converted to UTF-8.
    converted_message: Option<String>,
    /// See [`Source::skip_recovered`].
    recovered: Vec<(String, u64)>,
    position: StreamLsns,
    status: StatusTimer,
}

/// The stream's positions in the server's WAL.
#[derive(Debug)]
struct StreamLsns {
    received: Lsn,
    confirmed: Option<Lsn>,
    /// The last resume point yielded.
    resumable: Lsn,
    /// See [`Details::previous_commit`]. Idle positions do not count: they may not be stored, and the
    /// rest of a transaction must not get a lower one after a restart.
    previous_commit: Lsn,
    /// The end of the last non-transactional message.
    after_message: Lsn,
    /// LSN of the change being handled.
    change: Lsn,
}

/// Schedules status updates and detects an unresponsive server.
#[derive(Debug)]
struct StatusTimer {
    interval: Duration,
    due: Instant,
    sent: Instant,
    /// The server may close the connection after this long without a status update.
    sender_timeout: Duration,
    /// See [`Source::record_silence_in`].
    longest_silence_ms: Arc<AtomicU64>,
    /// A message has arrived since the last status update.
    received_message: bool,
    /// See [`Source::is_reply_requested`].
    is_reply_requested: bool,
    /// How long the server may take to send a requested reply.
    reply_timeout: Duration,
    /// The deadline for the requested reply, if one is outstanding.
    reply_deadline: Option<Instant>,
}

impl Source {
    pub(super) fn new(
        connection: Connection,
        database: Database,
        options: StartOptions,
        walsender: Walsender,
    ) -> Self {
        // A server that is decoding a large transaction may be silent for its whole
        // `wal_sender_timeout`.
        let reply_timeout = walsender.configured.unwrap_or(DEFAULT_SENDER_TIMEOUT);
        Self {
            server_encoding: connection.server_encoding.clone(),
            connection: Some(connection),
            backend_pid: walsender.pid,
            streaming: None,
            replay: None,
            attempt: format!("stream from slot \"{}\"", options.slot),
            hold: Hold::new(database.clone()),
            omitted: OmittedValues::new(database.clone()),
            partitions: Partitions::new(database, &options),
            relations: Relations::new(options.tables, options.ownership),
            facts: StreamFacts::default(),
            premature: HashMap::new(),
            foreign: options.foreign,
            losses: None,
            foreign_changes: 0,
            transactions: TransactionState::new(options.skip),
            last_commit: LastCommit::new(options.at, SeenCommits::none_since(options.at.as_u64())),
            send_lag: SendLag::default(),
            publication: options.publication,
            origin: None,
            metadata: false,
            yields_skipped: false,
            spans: Vec::new(),
            truncated: Vec::new(),
            converted_message: None,
            recovered: Vec::new(),
            position: StreamLsns {
                received: options.at,
                confirmed: None,
                resumable: options.at,
                previous_commit: options.at,
                after_message: options.at,
                change: options.at,
            },
            status: StatusTimer {
                interval: status_interval(options.status_interval, walsender.timeout()),
                due: Instant::now(),
                sent: Instant::now(),
                sender_timeout: walsender.timeout(),
                longest_silence_ms: Arc::default(),
                received_message: false,
                is_reply_requested: false,
                reply_timeout: reply_timeout.max(options.status_interval.saturating_mul(2)),
                reply_deadline: None,
            },
        }
    }

    /// For a connection that was started with `switch.protocol()`.
    pub(super) fn with_streaming(mut self, switch: ProtocolSwitch) -> Self {
        self.streaming = Some(StreamingState::new(Arc::new(switch)));
        self
    }

    /// The pid of the walsender, as in `pg_replication_slots.active_pid`.
    pub(crate) fn backend_pid(&self) -> i32 {
        self.backend_pid
    }

    /// Whether a change of protocol is replacing the walsender.
    pub(crate) fn is_reconnecting(&self) -> bool {
        self.connection.is_none() && self.is_waiting_for_task()
    }

    /// Whether to yield [`Event::Boundary`] and [`Event::Skipped`].
    pub(crate) fn provide_transaction_metadata(&mut self, provide: bool) {
        self.metadata = provide;
        self.yields_skipped = provide;
    }

    /// Yields [`Event::Skipped`] without transaction metadata too.
    pub(crate) fn yield_skipped(&mut self) {
        self.yields_skipped = true;
    }

    /// Merges a transaction's updates into its outbox rows, and keeps change events under the names that the
    /// stream gives their tables. Call this before the first event.
    pub(crate) fn set_routing(&mut self, connector: Arc<SourceConnector>, routing: RouteTable) {
        self.relations.routing = Some((connector, routing));
    }

    /// Continues with the `facts` that were read before the stream began.
    pub(crate) fn set_facts(&mut self, facts: StreamFacts) {
        self.facts = facts;
    }

    /// Asks for attention when the changes of a possible partition are skipped.
    pub(crate) fn report_to(&mut self, losses: PossibleLosses) {
        self.losses = Some(losses);
    }

    /// Keeps in `longest_ms` the longest time without a status update that has exceeded `wal_sender_timeout`.
    pub(crate) fn record_silence_in(&mut self, longest_ms: Arc<AtomicU64>) {
        self.status.longest_silence_ms = longest_ms;
    }

    /// Call this after work that may have blocked the thread, before anything can fail.
    pub(crate) fn measure_silence(&self) {
        let silence = self.status.sent.elapsed();
        if silence > self.status.sender_timeout {
            let millis = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
            self.status.longest_silence_ms.fetch_max(millis, Relaxed);
        }
    }

    /// Skips the changes of these outbox tables that were committed before the given LSNs.
    pub(crate) fn skip_recovered(&mut self, tables: Vec<(String, u64)>) {
        self.recovered = tables;
    }

    /// Continues what earlier streams have seen up to `at`. Call this before the first event.
    pub(crate) fn continue_after(&mut self, at: Lsn, seen: SeenCommits) {
        self.last_commit = LastCommit::new(at, seen);
    }

    /// The commits before the last resume point of a batch that has just been read.
    pub(crate) fn commits_before(&self, at: Lsn) -> Option<SeenCommits> {
        self.last_commit.before(at)
    }

    /// The id and the commit of the transaction that is partly read.
    pub(crate) fn open_commit(&self) -> Option<(u32, CommitStamp)> {
        self.transactions.open_commit()
    }

    pub(crate) fn set_read_hints(&mut self, hints: ReadHints) {
        if let Some(connection) = &mut self.connection {
            connection.buffer.set_hints(hints);
        }
    }

    /// Waits until [`Source::next_event`] has something to read. Cancel-safe.
    ///
    /// # Errors
    /// The connection broke, or the server's reply timed out (retriable).
    pub(crate) async fn fill(&mut self) -> Result<(), Failure> {
        if self.partitions.is_asking() {
            return self.partitions.answer().await;
        }
        if self.omitted.is_reading() {
            return self.omitted.finish_reading().await;
        }
        if self.is_waiting_for_task() {
            return self.finish_streaming_task().await;
        }
        if !self.omitted.awaits_stream() {
            if self.hold.is_busy() {
                return self.hold.wait().await;
            }
            if self.replay.is_some() {
                return Ok(());
            }
        }
        loop {
            let connection = self.connection.as_mut().ok_or_else(disconnected)?;
            let between_transactions = !self.transactions.is_open();
            let fallback_can_end = async {
                match self.streaming.as_mut().filter(|_| between_transactions) {
                    Some(streaming) => streaming.fallback_can_end().await,
                    None => std::future::pending().await,
                }
            };
            let reply_deadline = self.status.reply_deadline;
            let reply_overdue = async {
                match reply_deadline {
                    Some(deadline) => tokio::time::sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                filled = connection.fill() => {
                    filled?;
                    break;
                }
                ended = fallback_can_end => return ended.map(|()| self.resume_streaming()),
                () = reply_overdue => self.check_reply_timeout()?,
            }
        }
        self.status.received_message = true;
        self.status.reply_deadline = None;
        Ok(())
    }

    fn is_waiting_for_task(&self) -> bool {
        self.streaming
            .as_ref()
            .is_some_and(StreamingState::is_waiting)
    }

    fn connection(&mut self) -> Result<&mut Connection, Failure> {
        self.connection.as_mut().ok_or_else(disconnected)
    }

    /// Handles an expired reply deadline: extends it if part of a long message has arrived, and
    /// fails otherwise.
    fn check_reply_timeout(&mut self) -> Result<(), Failure> {
        let alive_until = self.connection()?.buffer.last_read() + self.status.reply_timeout;
        if alive_until > Instant::now() {
            self.status.reply_deadline = Some(alive_until);
            return Ok(());
        }
        Err(Failure::retriable(format!(
            "{}: timed out after {} s without a message from the server",
            self.attempt,
            self.status.reply_timeout.as_secs()
        ))
        .coded(LogCode::PostgresUnreachable))
    }

    /// The next event in the read buffer; on `None`, call [`Source::fill`].
    ///
    /// # Errors
    /// The server reported an error or sent an invalid message.
    pub(crate) fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure> {
        Ok(self.next_with_details()?.map(|(event, _)| event))
    }

    /// [`Source::next_event`] with what a change event needs besides.
    pub(crate) fn next_with_details(
        &mut self,
    ) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        self.next_before(None)
    }

    /// [`Source::next_with_details`]. With an `end`, it yields no resume points, and no events once
    /// [`Source::has_passed`] it.
    ///
    /// This is the only caller of `decode_next`, so that the compiler inlines it.
    pub(crate) fn next_before(
        &mut self,
        end: Option<Lsn>,
    ) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        while !end.is_some_and(|end| self.has_passed(end))
            && let Some(parts) = self.decode_next()?
        {
            let is_resume_point = || matches!(parts, EventParts::Commit(_) | EventParts::Idle(_));
            if !end.is_some_and(|end| self.has_passed(end) || is_resume_point()) {
                let details = self.build_details(&parts);
                return Ok(Some((self.build_event(parts)?, details)));
            }
        }
        Ok(None)
    }

    /// Whether a stream that starts at the consistent point `end` has all events that are left.
    pub(crate) fn has_passed(&self, end: Lsn) -> bool {
        match self.transactions.open_commit_lsns() {
            Some((_, commit, _)) => commit >= end,
            None => self.position.resumable.max(self.position.after_message) >= end,
        }
    }

    /// Whether more of the stream is already waiting, on this host or in the server's WAL.
    pub(crate) fn is_behind(&self) -> bool {
        let connection = self.connection.as_ref();
        self.send_lag.is_late() || connection.is_some_and(|it| it.buffer.has_unread())
    }

    /// How many changes of other tables were discarded since the last call.
    pub(crate) fn take_foreign_changes(&mut self) -> u64 {
        std::mem::take(&mut self.foreign_changes)
    }

    /// The newest LSN that the server has reported.
    pub(crate) fn received(&self) -> Lsn {
        self.position.received
    }

    /// When [`Source::report`] must be called at the latest.
    pub(crate) fn status_due(&self) -> Instant {
        self.status.due
    }

    /// Whether the server has requested a status update since the last confirmed offset. A server that is
    /// shutting down keeps doing so until everything is confirmed.
    pub(crate) fn is_reply_requested(&self) -> bool {
        self.status.is_reply_requested
    }

    /// Whether a transaction is partly read.
    pub(crate) fn in_transaction(&self) -> bool {
        self.transactions.is_open()
    }

    /// When the transaction that is partly read was committed: microseconds since the Unix epoch, on
    /// the server's clock.
    pub(crate) fn receiving_since_us(&self) -> Option<i64> {
        self.transactions.current().map(|commit| commit.time_us)
    }

    /// How much of the open transaction has been read.
    pub(crate) fn unfinished(&self) -> Unfinished {
        self.transactions.unfinished()
    }

    /// Sends a status update with the received and confirmed LSNs, which also keeps the connection
    /// alive. Requests a reply if no message has arrived since the last update.
    ///
    /// # Errors
    /// The connection broke (retriable).
    pub(crate) async fn report(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        // The blocks of an in-progress transaction have no resume point; a keepalive provides one.
        let is_streaming = self.in_progress().is_some_and(|buffer| !buffer.is_empty());
        let ask_reply = !self.status.received_message || is_streaming;
        self.send_status(ask_reply).await?;
        if ask_reply && self.status.reply_deadline.is_none() {
            self.status.reply_deadline = Some(now + self.status.reply_timeout);
        }
        self.status.received_message = false;
        Ok(())
    }

    /// Awaits `work`, which may take long, while sending status updates.
    pub(crate) async fn with_keepalive<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.measure_silence();
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = tokio::time::sleep_until(self.status_due()) => self.report().await?,
            }
        }
    }

    /// Confirms a stored offset to the slot, so that the server may release the WAL before it. An
    /// offset that is not newer than the last one has no effect.
    ///
    /// # Errors
    /// The connection broke (retriable).
    pub(crate) async fn confirm(&mut self, stored: Stored) -> Result<(), Failure> {
        self.confirm_at(stored.resume_point()).await
    }

    /// Confirms an LSN without a stored offset, for temporary slots and tests.
    pub(super) async fn confirm_at(&mut self, point: ResumePoint) -> Result<(), Failure> {
        if self.position.confirmed >= Some(point.lsn()) {
            return Ok(());
        }
        self.position.confirmed = Some(point.lsn());
        self.status.is_reply_requested = false;
        self.send_status(false).await
    }

    /// Sends a standby status update and schedules the next one.
    async fn send_status(&mut self, ask_reply: bool) -> Result<(), Failure> {
        self.measure_silence();
        if self
            .streaming
            .as_ref()
            .is_some_and(StreamingState::has_reconnected)
        {
            self.finish_streaming_task().await?;
        }
        let confirmed = self.position.confirmed.map_or(0, Lsn::as_u64);
        let received = self.position.received.as_u64().max(confirmed);
        let update = status_update(received, confirmed, wall_clock_us(), ask_reply);
        // A new connection gets a status update at once.
        if self.connection.is_some() || !self.is_waiting_for_task() {
            self.connection()?.send(&update).await?;
        }
        self.status.sent = Instant::now();
        self.status.due = self.status.sent + self.status.interval;
        Ok(())
    }

    /// Sends a final status update and closes the stream, waiting a few seconds for the server to
    /// finish.
    ///
    /// # Errors
    /// The connection broke before the final status update was sent. Later errors are ignored.
    pub(crate) async fn stop(mut self) -> Result<(), Failure> {
        if self.connection.is_none() {
            let reconnected = tokio::time::timeout(STOP_TIMEOUT, self.finish_streaming_task());
            reconnected.await.map_err(|_| disconnected())??;
        }
        self.send_status(false).await?;
        let mut done = BytesMut::new();
        frontend::copy_done(&mut done);
        self.connection()?.send(&done).await?;
        let drained = tokio::time::timeout(STOP_TIMEOUT, self.drain()).await;
        if !matches!(drained, Ok(Ok(()))) {
            // The final status was sent, and the server releases the slot when the connection
            // closes.
            tracing::debug!(
                "{}: the server did not close the stream cleanly",
                self.attempt
            );
        }
        if let Some(connection) = self.connection {
            connection.terminate().await;
        }
        Ok(())
    }

    /// Discards incoming messages until ReadyForQuery.
    async fn drain(&mut self) -> Result<(), Failure> {
        while self.connection()?.frame().await?.tag != b'Z' {}
        Ok(())
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source")
            .field("attempt", &self.attempt)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

fn disconnected() -> Failure {
    Failure::retriable("change the pgoutput protocol version: no new replication connection")
        .coded(LogCode::PostgresUnreachable)
}

/// Caps the configured status interval at a third of `wal_sender_timeout`, so that the server does
/// not disconnect.
fn status_interval(wanted: Duration, sender_timeout: Duration) -> Duration {
    wanted.min(sender_timeout / 3)
}
