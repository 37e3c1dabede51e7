//! Yields an outbox row as its transaction has committed it: later updates of that transaction are merged into
//! the insert.
//!
//! A transaction's *window* reaches from its first outbox insert to its commit. The source first looks ahead in its
//! buffer, and handles a short window without updates in place. Any other window is moved to a spool, which spills
//! to a temporary file above a limit, and is merged before its first row is yielded. The messages are then handled
//! in their order as ever, so an offset inside a transaction counts the same changes with and without merging.
//!
//! If the publication has no updates, the window ends at that limit instead.

mod collect;
mod merge;
mod shape;
mod spool;
mod table;
#[cfg(test)]
mod tests;
mod window;

use std::ops::Range;
use std::sync::Arc;

use self::collect::Collector;
use self::shape::PartitionKeys;
use self::table::OutboxLayout;
use self::window::{Window, WindowEnd};
use super::Source;
use crate::common::error::Failure;
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::config::Database;
use crate::postgres::protocol::{ReplicationFrame, parse_frame};
use crate::postgres::row::{OwnedTuple, Tuple};
use crate::source::TableRouting;
use crate::source::pgoutput;
use crate::source::row::Relation;

/// The size of the changes among which the commit is sought in place. It fits the usual read buffer.
const LOOK_AHEAD_BYTES: usize = 512 << 10;

pub(super) struct Hold {
    database: Database,
    /// How many bytes of a window's changes may stay in memory.
    limit: usize,
    outboxes: FastMap<Oid, Arc<OutboxLayout>>,
    partitions: PartitionKeys,
    stage: Stage,
    /// The row of the last [`Merging::Merged`].
    row: OwnedTuple,
}

/// How far the open transaction has come.
enum Stage {
    /// It has no outbox row so far, or that row waits for more messages.
    Searching(CommitSearch),
    /// It has no updates of an outbox, so it needs a window only if a row may move to another partition.
    WithoutUpdates,
    Collecting(Box<Collector>),
    /// The window's messages precede those of the replay and of the connection.
    Spooled(Box<Window>),
    /// Its window has been handled.
    Released,
}

#[derive(Default)]
struct CommitSearch {
    /// See [`Source::look_ahead`].
    distance: usize,
    /// The size of the changes after the first.
    bytes: usize,
    /// A table was described, which may be an outbox.
    has_relation: bool,
}

/// What to do with an insert.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Merging {
    /// Yield it as it is.
    Unaffected,
    /// Handle it again when more messages have arrived.
    Waiting,
    /// Leave it in its buffer: it is the first message of a window.
    Held,
    /// Yield [`Hold::row`] in its place.
    Merged,
    /// It is part of an earlier insert.
    Absorbed,
}

/// Something that follows the message being handled.
pub(super) enum Ahead {
    Message { lsn: u64, range: Range<usize> },
    Keepalive,
    Other,
}

impl Hold {
    pub(super) fn new(database: Database) -> Self {
        Self {
            database,
            limit: 0,
            outboxes: FastMap::default(),
            partitions: PartitionKeys::default(),
            stage: Stage::Searching(CommitSearch::default()),
            row: OwnedTuple::default(),
        }
    }

    pub(super) fn row(&self) -> Tuple<'_> {
        self.row.as_tuple()
    }

    pub(super) fn on_commit(&mut self) {
        self.stage = Stage::Searching(CommitSearch::default());
    }

    #[inline]
    fn window(&self) -> Option<&Window> {
        match &self.stage {
            Stage::Spooled(window) => Some(window),
            _ => None,
        }
    }

    /// The LSN and range of the window's next message, which stays the next until it is consumed.
    #[inline]
    pub(super) fn peek(&self) -> Option<(u64, Range<usize>)> {
        let (header, range) = self.window()?.spool.peek_at(0)?;
        Some((header.lsn, range))
    }

    /// Moves past the window's next message. Returns `false` without a window.
    #[inline]
    pub(super) fn consume(&mut self) -> bool {
        let Stage::Spooled(window) = &mut self.stage else {
            return false;
        };
        window.spool.consume();
        true
    }

    /// A range of the message being handled, if that is the window's.
    #[inline]
    pub(super) fn bytes(&self, range: Range<usize>) -> Option<&[u8]> {
        Some(self.window()?.spool.bytes(range))
    }

    /// Visits the window's next messages, up to about `limit` bytes. Returns whether those are all.
    pub(super) fn visit_messages(
        &self,
        limit: usize,
        visit: impl FnMut(u64, &[u8]),
    ) -> Result<bool, Failure> {
        match self.window() {
            Some(window) => window.spool.visit(limit, visit),
            None => Ok(true),
        }
    }

    /// Whether the change being handled is part of an earlier insert.
    #[inline]
    pub(super) fn is_absorbed(&self) -> bool {
        self.window()
            .is_some_and(|window| window.merger.is_absorbed(window.spool.place()))
    }

    /// Whether the next step needs no message from the server, but [`Hold::wait`].
    pub(super) fn is_busy(&self) -> bool {
        match &self.stage {
            Stage::Collecting(collector) => collector.is_asking(),
            Stage::Spooled(_) => true,
            _ => false,
        }
    }

    /// Waits for a query, or lets timers and other tasks run between two parts of a window. Cancel-safe.
    pub(super) async fn wait(&mut self) -> Result<(), Failure> {
        if let Stage::Collecting(collector) = &mut self.stage {
            return collector.answer().await;
        }
        tokio::task::yield_now().await;
        Ok(())
    }
}

impl Source {
    /// Takes the description of a selected table.
    pub(super) fn describe_for_hold(&mut self, relation: &Arc<Relation>) {
        match self.outbox_layout(relation) {
            Some(layout) => self.hold.outboxes.insert(relation.oid, layout),
            None => self.hold.outboxes.remove(&relation.oid),
        };
    }

    /// `None` if the table's rows are not merged, as those of change events never are. Also notes a partition's key.
    fn outbox_layout(&mut self, relation: &Arc<Relation>) -> Option<Arc<OutboxLayout>> {
        let (connector, routing) = self.relations.routing.as_ref()?;
        self.hold.limit = connector.routing.transaction_buffer?;
        let TableRouting::Routed(router) = routing(connector, &relation.name) else {
            return None;
        };
        let root = self.relations.root(relation.oid);
        let layout = OutboxLayout::new(Arc::clone(relation), root, router.options);
        if root != relation.oid {
            let names = self.hold.partitions.entry(root).or_default();
            if layout.has_key() {
                let key = relation.columns.iter().filter(|column| column.key);
                names.extend(key.map(|column| column.name.clone()));
            }
        }
        Some(Arc::new(layout))
    }

    /// Works on the window, if there is one. Returns whether the next message can be handled.
    #[inline]
    pub(super) fn advance_hold(&mut self) -> Result<bool, Failure> {
        if matches!(self.hold.stage, Stage::Collecting(_)) {
            self.continue_collecting()?;
        }
        match &mut self.hold.stage {
            Stage::Collecting(_) => Ok(false),
            Stage::Spooled(window) => {
                let is_ready = window.advance()?;
                if is_ready && window.spool.is_at_end() {
                    self.hold.stage = Stage::Released;
                }
                Ok(is_ready)
            }
            _ => Ok(true),
        }
    }

    fn continue_collecting(&mut self) -> Result<(), Failure> {
        let Stage::Collecting(mut collector) =
            std::mem::replace(&mut self.hold.stage, Stage::Released)
        else {
            return Ok(());
        };
        let end = self.collect(&mut collector);
        self.hold.stage = match end {
            Ok(Some(end)) => {
                Stage::Spooled(Box::new(collector.into_window(end, &self.hold.partitions)))
            }
            _ => Stage::Collecting(collector),
        };
        end.map(drop)
    }

    /// Decides on the insert being handled, whose `message` is parsed into `self.spans`.
    #[inline]
    pub(super) fn hold_insert(
        &mut self,
        oid: Oid,
        lsn: u64,
        message: &Range<usize>,
    ) -> Result<Merging, Failure> {
        if let Stage::Searching(search) = &mut self.hold.stage {
            if !self.hold.outboxes.contains_key(&oid) {
                return Ok(Merging::Unaffected);
            }
            let search = std::mem::take(search);
            self.hold.stage = self.search_commit(search)?;
        }
        if matches!(self.hold.stage, Stage::WithoutUpdates)
            && !self.hold.partitions.is_empty()
            && self.lacks_payload(oid, message)
        {
            self.hold.stage = Stage::Collecting(Box::default());
        }
        match self.hold.stage {
            Stage::Searching(_) => Ok(Merging::Waiting),
            Stage::Collecting(_) => Ok(Merging::Held),
            Stage::Spooled(_) => self.merge_insert(oid, lsn, message),
            Stage::WithoutUpdates | Stage::Released => Ok(Merging::Unaffected),
        }
    }

    /// Whether the insert being handled is that of an outbox row without a payload.
    fn lacks_payload(&self, oid: Oid, message: &Range<usize>) -> bool {
        let row = Tuple::new(self.bytes(message.clone()), &self.spans);
        self.hold
            .outboxes
            .get(&oid)
            .is_some_and(|table| table.lacks_payload(|position| row.cell(position)))
    }

    /// What is `distance` after the start of the message being handled, and the distance of what follows it.
    /// `None` if it has not arrived, or is not in the window's current chunk.
    #[inline]
    pub(super) fn look_ahead(&self, distance: usize) -> Result<Option<(Ahead, usize)>, Failure> {
        if let Some(Window { spool, .. }) = self.hold.window() {
            return Ok(spool.peek_at(distance).map(|(header, range)| {
                let next = spool.distance_after(&range);
                let lsn = header.lsn;
                (Ahead::Message { lsn, range }, next)
            }));
        }
        if let Some(replay) = &self.replay {
            let message = replay.peek_at(distance);
            return Ok(message.map(|(lsn, range)| (Ahead::Message { lsn, range }, distance + 1)));
        }
        let Some(connection) = &self.connection else {
            return Ok(None);
        };
        let Some(frame) = connection.peek_at(distance)? else {
            return Ok(None);
        };
        let next = distance + frame.size();
        let body = connection.buffer.bytes(frame.body.clone());
        let ahead = match (frame.tag, parse_frame(body)) {
            (b'd', Ok(ReplicationFrame::XLogData { start, payload, .. })) => Ahead::Message {
                lsn: start,
                range: frame.body.start + payload..frame.body.end,
            },
            (b'd', Ok(ReplicationFrame::Keepalive { .. })) => Ahead::Keepalive,
            _ => Ahead::Other,
        };
        Ok(Some((ahead, next)))
    }

    /// Continues the search for the commit, as far as messages have arrived. Returns the next stage.
    fn search_commit(&mut self, mut search: CommitSearch) -> Result<Stage, Failure> {
        while let Some((ahead, next)) = self.look_ahead(search.distance)? {
            let needs_spool = match ahead {
                Ahead::Message { range, .. } => {
                    let message = self.bytes(range);
                    if !is_change(message) && !is_description(message) {
                        return Ok(Stage::WithoutUpdates);
                    }
                    search.add(message, &self.hold)
                }
                Ahead::Keepalive => false,
                Ahead::Other => true,
            };
            if needs_spool {
                return Ok(Stage::Collecting(Box::default()));
            }
            search.distance = next;
        }
        self.connection()?.buffer.wait_beyond(search.distance);
        Ok(Stage::Searching(search))
    }

    fn merge_insert(
        &mut self,
        oid: Oid,
        lsn: u64,
        message: &Range<usize>,
    ) -> Result<Merging, Failure> {
        let Some(window) = self.hold.window() else {
            return Ok(Merging::Unaffected);
        };
        if window.merger.has_merged() && window.end == WindowEnd::Commit {
            self.transactions.set_merged();
        }
        if self.hold.is_absorbed() {
            return Ok(Merging::Absorbed);
        }
        let Some(merged) = window.merger.merged_row(&window.spool)? else {
            // The unreadable row may be the update that sets the payload.
            if window.end == WindowEnd::UnreadableRow
                && self.lacks_payload(oid, message)
                && let Some(error) = self.connection()?.peek()?
            {
                self.handle_frame(&error)?;
            }
            return Ok(Merging::Unaffected);
        };
        // An earlier run may have published the row without the updates that it had not reached. The rows after it
        // are repeated too, so that the last record of each key is its last event.
        if let Some(partial) = self.transactions.delivered_part()
            && !partial.is_merged
            && (lsn..=merged.changed_at).contains(&partial.lsn.as_u64())
        {
            self.transactions.deliver_again();
        }
        self.hold.row = merged.row;
        Ok(Merging::Merged)
    }
}

impl CommitSearch {
    /// Takes the next message before the commit. Returns whether the window needs a spool.
    #[inline]
    fn add(&mut self, message: &[u8], hold: &Hold) -> bool {
        // Whether a description is sent depends on what the session has sent before, so it does not count.
        if is_description(message) {
            self.has_relation |= message.starts_with(b"R");
            return false;
        }
        if self.distance > 0 {
            self.bytes += message.len();
        }
        let may_update_outbox = message.starts_with(b"U")
            && (self.has_relation
                || pgoutput::table_of(message).is_some_and(|oid| hold.outboxes.contains_key(&oid)));
        may_update_outbox || self.bytes > LOOK_AHEAD_BYTES.min(hold.limit)
    }
}

/// Whether the message is a row's change, a TRUNCATE or a logical message.
fn is_change(message: &[u8]) -> bool {
    matches!(message.first(), Some(b'I' | b'U' | b'D' | b'T' | b'M'))
}

/// Whether it is one of the other messages that may come between a transaction's Begin and its Commit.
fn is_description(message: &[u8]) -> bool {
    matches!(message.first(), Some(b'R' | b'Y' | b'O' | b'A' | b'r'))
}
