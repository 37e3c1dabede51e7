//! How a [`Source`] receives in-progress transactions, replays them at their commit, and changes
//! its protocol. [`crate::source::stream::protocol_v2`] explains the design.
//!
//! Rows of other tables are discarded on arrival. That decision takes no table lock and stores
//! nothing, since the transaction may hold locks or abort. The replay repeats it before the
//! transaction's first event.

use std::ops::Range;
use std::sync::Arc;

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, info};

use super::Source;
use super::events::Handled;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::postgres::Connection;
use crate::source::MARKER_PREFIX;
use crate::source::pgoutput::streamed::{self, StreamMessage, Streamed};
use crate::source::pgoutput::{self, Message};
use crate::source::slot::replication::Foreign;
use crate::source::stream::partitions::{Ancestors, Partitions};
use crate::source::stream::protocol_v2::{Fallback, InProgress, Protocol, ProtocolSwitch};
use crate::source::stream::relation::Relations;

/// The state of a source that may stream in-progress transactions.
pub(super) struct StreamingState {
    switch: Arc<ProtocolSwitch>,
    phase: Phase,
    /// The highest LSN of a streamed message.
    streamed_lsn: u64,
}

/// The tasks run on their own, because a paused or blocked pipeline does not poll the source.
enum Phase {
    /// Protocol version 2.
    Streaming(InProgress),
    /// Protocol version 2; the replay waits for [`ProtocolSwitch::check_commit`].
    CheckingCommit(InProgress, AbortOnDropHandle<Option<Fallback>>),
    /// Protocol version 1, until the task ends.
    Fallback(AbortOnDropHandle<()>),
    /// The source has no connection.
    Reconnecting(AbortOnDropHandle<Result<(Connection, i32), Failure>>),
}

impl StreamingState {
    /// The state of a new connection with `switch.protocol()`.
    pub(super) fn new(switch: Arc<ProtocolSwitch>) -> Self {
        let waiting = Arc::clone(&switch);
        let phase = match switch.protocol() {
            Protocol::Streaming => Phase::Streaming(InProgress::default()),
            Protocol::Committed => {
                Phase::Fallback(spawn(async move { waiting.wait_for_fallback_end().await }))
            }
        };
        Self {
            switch,
            phase,
            streamed_lsn: 0,
        }
    }

    pub(super) fn in_progress(&mut self) -> Option<&mut InProgress> {
        match &mut self.phase {
            Phase::Streaming(buffer) | Phase::CheckingCommit(buffer, _) => Some(buffer),
            Phase::Fallback(_) | Phase::Reconnecting(_) => None,
        }
    }

    /// Whether no message can be handled before [`Source::finish_streaming_task`].
    pub(super) fn is_waiting(&self) -> bool {
        matches!(
            self.phase,
            Phase::CheckingCommit(..) | Phase::Reconnecting(_)
        )
    }

    pub(super) fn has_reconnected(&self) -> bool {
        matches!(&self.phase, Phase::Reconnecting(task) if task.is_finished())
    }

    /// Resolves when a fallback can end; never without one. Cancel-safe.
    pub(super) async fn fallback_can_end(&mut self) -> Result<(), Failure> {
        match &mut self.phase {
            Phase::Fallback(task) => join(task).await,
            _ => std::future::pending().await,
        }
    }
}

impl Source {
    pub(super) fn in_progress(&mut self) -> Option<&mut InProgress> {
        self.streaming.as_mut()?.in_progress()
    }

    /// Handles a message of an in-progress transaction. `None` if the message is not one.
    pub(super) fn handle_streamed(&mut self, lsn: u64, range: Range<usize>) -> Option<Handled> {
        // The server never interrupts a committed transaction.
        if self.transactions.is_open() {
            return None;
        }
        let handled = self.buffer_streamed(lsn, range);
        handled.unwrap_or_else(|reason| Some(Handled::Fallback(reason)))
    }

    fn buffer_streamed(
        &mut self,
        lsn: u64,
        range: Range<usize>,
    ) -> Result<Option<Handled>, Fallback> {
        let (Some(state), Some(connection)) = (&mut self.streaming, &self.connection) else {
            return Ok(None);
        };
        let Phase::Streaming(buffer) = &mut state.phase else {
            return Ok(None);
        };
        state.streamed_lsn = state.streamed_lsn.max(lsn);
        let parsed = streamed::parse(connection.buffer.bytes(range), buffer.in_block());
        let Some(message) = parsed.map_err(|_| Fallback::UnexpectedMessage)? else {
            return Ok(None);
        };
        match message {
            StreamMessage::Start {
                xid,
                is_first_block,
            } => buffer.start_block(xid, is_first_block)?,
            StreamMessage::Stop => buffer.stop_block(),
            StreamMessage::Row { relation, message } => {
                buffer.add_change(lsn, Some(relation), message)?
            }
            StreamMessage::Truncate(message) => buffer.add_change(lsn, None, message)?,
            StreamMessage::Relation(message) => {
                let tables = (&self.relations, &mut self.partitions, self.foreign);
                return buffer_relation(buffer, message, tables).map(Some);
            }
            StreamMessage::LogicalMessage { prefix } => {
                let prefixes = &state.switch.connector.routing.message_prefixes;
                if prefix != MARKER_PREFIX && prefixes.takes(prefix) {
                    return Err(Fallback::LogicalMessage);
                }
                buffer.discard_message(lsn)?;
            }
            StreamMessage::Origin if state.switch.connector.change_events.is_some() => {
                return Err(Fallback::Origin);
            }
            StreamMessage::Origin => {}
            // The name of a type does no harm if its transaction aborts.
            StreamMessage::Type(message) => {
                let name = pgoutput::parse_type(message.body);
                self.facts
                    .add_type(name.ok_or(Fallback::UnexpectedMessage)?);
            }
            StreamMessage::Abort { xid, subxid } => buffer.abort(xid, subxid),
            StreamMessage::Commit(commit) => {
                if buffer.has_only_messages(commit.xid) {
                    self.last_commit.restart_at(commit.end_lsn);
                }
                // The connection is not read during the check and the replay, so neither a later
                // commit nor a keepalive can overtake them.
                let (check, replay) = buffer.commit(commit)?;
                let switch = Arc::clone(&state.switch);
                let check = spawn(async move { switch.check_commit(&check).await });
                state.phase = Phase::CheckingCommit(std::mem::take(buffer), check);
                if let Some(replay) = replay {
                    return Ok(Some(Handled::Replay(Box::new(replay))));
                }
            }
        }
        Ok(Some(Handled::Nothing))
    }

    /// Discards the in-progress transactions and reconnects with protocol version 1.
    pub(super) fn fall_back(&mut self, reason: Fallback) {
        let Some(state) = &self.streaming else { return };
        let received = self.position.received;
        let lsn = Lsn::new(state.streamed_lsn).map_or(received, |lsn| lsn.max(received));
        info!(%lsn, %reason, "reading a large transaction with protocol version 1");
        state.switch.begin_fallback(lsn);
        self.reconnect();
    }

    pub(super) fn resume_streaming(&mut self) {
        let Some(state) = &self.streaming else { return };
        info!("streaming in-progress transactions again");
        state.switch.end_fallback();
        self.reconnect();
    }

    /// Starts to replace the connection. No transaction may be partly yielded.
    fn reconnect(&mut self) {
        let Some(state) = &mut self.streaming else {
            return;
        };
        let Some(connection) = self.connection.take() else {
            return;
        };
        let switch = Arc::clone(&state.switch);
        let old = (connection, self.backend_pid);
        let at = self.position.resumable.max(self.position.after_message);
        let task = async move { switch.reconnect(old, at, switch.protocol()).await };
        state.phase = Phase::Reconnecting(spawn(task));
        self.replay = None;
    }

    /// Waits for the commit check or the new connection, if one is pending. Cancel-safe.
    pub(super) async fn finish_streaming_task(&mut self) -> Result<(), Failure> {
        let Some(state) = &mut self.streaming else {
            return Ok(());
        };
        match &mut state.phase {
            Phase::CheckingCommit(buffer, check) => match join(check).await? {
                None => state.phase = Phase::Streaming(std::mem::take(buffer)),
                Some(reason) => self.fall_back(reason),
            },
            Phase::Reconnecting(task) => {
                let connected = join(task).await;
                let switch = Arc::clone(&state.switch);
                // A finished task must not be awaited again.
                self.streaming = None;
                let (connection, pid) = connected??;
                self.connection = Some(connection);
                self.backend_pid = pid;
                self.streaming = Some(StreamingState::new(switch));
                self.status.due = Instant::now();
                self.status.reply_deadline = None;
            }
            Phase::Streaming(_) | Phase::Fallback(_) => {}
        }
        Ok(())
    }
}

/// Buffers a Relation message, and decides whether its table's rows are buffered too. The decision
/// changes nothing outside the buffer, since the transaction may abort; the replay repeats it.
fn buffer_relation(
    buffer: &mut InProgress,
    message: Streamed<'_>,
    (relations, partitions, foreign): (&Relations, &mut Partitions, Foreign),
) -> Result<Handled, Fallback> {
    let Ok(Message::Relation(relation)) = pgoutput::parse(&message.to_version_1(), &mut Vec::new())
    else {
        return Err(Fallback::UnexpectedMessage);
    };
    let is_buffered = buffer.buffers_table(relation.oid);
    // The catalog is asked once per transaction and table.
    let ancestors = partitions
        .take(relation.oid)
        .or(is_buffered.map(|_| Ancestors::default()));
    let must_buffer = is_buffered == Some(true) || foreign == Foreign::Stop;
    match must_buffer
        .then_some(true)
        .or_else(|| relations.may_be_ours(&relation, ancestors.as_ref()))
    {
        Some(true) => buffer.add_outbox_table(relation.oid, message)?,
        Some(false) => buffer.add_other_table(relation.oid, message)?,
        None => {
            partitions.ask_without_locks(relation);
            return Ok(Handled::WaitingForCatalog);
        }
    }
    Ok(Handled::Nothing)
}

pub(super) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(tokio::spawn(task.in_current_span()))
}

pub(super) async fn join<T>(task: &mut AbortOnDropHandle<T>) -> Result<T, Failure> {
    task.await
        .map_err(|error| Failure::internal("a task of the stream has failed").caused_by(error))
}
