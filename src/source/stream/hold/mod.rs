//! Yields an outbox row as its transaction has committed it: later updates of that transaction are merged into
//! the insert.
//!
//! At a transaction's first outbox insert, the source looks ahead for the commit, and leaves the messages in their
//! buffer meanwhile. This *window* is only parsed if it has updates. The messages are then handled in their order
//! as ever, so an offset inside a transaction counts the same changes with and without merging.
//!
//! The window ends early once it exceeds a limit. Only changes count towards that limit, so its end depends neither
//! on keepalives nor on how the bytes arrive. An update beyond the window cannot be merged, and is poison if it may
//! concern a row of the same transaction.

mod merge;
mod released;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use self::merge::{Merged, Merger, MessagePlace};
use self::released::ReleasedRows;
use self::table::OutboxLayout;
use super::Source;
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::record::FastMap;
use crate::offset::Partial;
use crate::postgres::Frame;
use crate::postgres::protocol::{ReplicationFrame, parse_frame};
use crate::postgres::row::{OwnedTuple, Tuple};
use crate::source::TableRouting;
use crate::source::pgoutput::{self, Message};
use crate::source::row::Relation;

const LIMIT_PROPERTY: &str = "outbox.transaction.buffer.bytes";

/// The factor by which the error proposes to raise the limit. Memory is only taken as it is needed.
const PROPOSED_GROWTH: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Hold {
    limit: usize,
    outboxes: FastMap<u32, Arc<OutboxLayout>>,
    /// The OIDs of the tables whose partitions the stream has described.
    partitioned: BTreeSet<u32>,
    /// The search for the commit, while it waits for more messages.
    search: Option<WindowSearch>,
    /// The end of the open transaction's window was found.
    has_window: bool,
    /// `None` also if the window's messages need no attention.
    window: Option<Box<Window>>,
    /// The row of the last [`Merging::Merged`].
    row: OwnedTuple,
}

#[derive(Debug, Default)]
struct WindowSearch {
    /// See [`Source::look_ahead`].
    distance: usize,
    /// The size of the changes after the first.
    bytes: usize,
    inserts: usize,
    /// The tables that have updates.
    updated: BTreeSet<u32>,
}

#[derive(Debug, Default)]
struct Window {
    /// Its messages start before this position in their buffer.
    end: usize,
    updated: BTreeSet<u32>,
    /// The outboxes whose results are in `merged`.
    merged_roots: BTreeSet<u32>,
    merged: FastMap<MessagePlace, Merged>,
    /// Only if the transaction exceeds the limit.
    released: Option<ReleasedRows>,
    /// The error for a row that the server cannot send, if the window ends with one.
    unreadable: Option<Frame>,
}

/// What to do with an insert or an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Merging {
    /// Yield it as it is.
    Unaffected,
    /// Handle it again when more messages have arrived.
    Waiting,
    /// Yield [`Hold::row`] in its place.
    Merged,
    /// It is part of an earlier insert.
    Absorbed,
    /// It may update a row that was yielded without it.
    TooLate,
}

/// Something that follows the message being handled.
pub(super) enum Ahead {
    Message { lsn: u64, range: Range<usize> },
    Keepalive,
    Other(Frame),
}

impl Hold {
    pub(super) fn row(&self) -> Tuple<'_> {
        self.row.as_tuple()
    }

    pub(super) fn on_commit(&mut self) {
        self.has_window = false;
        self.window = None;
    }

    /// The read buffer has no message left, and reuses its positions.
    pub(super) fn on_buffer_drained(&mut self) {
        if let Some(window) = &mut self.window {
            window.end = 0;
        }
    }
}

impl Source {
    /// Takes the description of a selected table. The rows of change events are never held.
    pub(super) fn describe_for_hold(&mut self, relation: &Arc<Relation>) {
        let Some((connector, routing)) = &self.relations.routing else {
            return;
        };
        let Some(limit) = connector.routing.transaction_buffer else {
            return;
        };
        let hold = &mut self.hold;
        let before = hold.outboxes.remove(&relation.oid);
        let TableRouting::Routed(router) = routing(connector, &relation.schema, &relation.table)
        else {
            return;
        };
        if before.is_some_and(|before| before.relation != *relation)
            && let Some(window) = &mut hold.window
            && let Some(released) = &mut window.released
        {
            released.on_table_altered();
        }
        let root = self.relations.root(relation.oid);
        if root != relation.oid {
            hold.partitioned.insert(root);
        }
        let layout = OutboxLayout::new(Arc::clone(relation), root, router.options);
        hold.outboxes.insert(relation.oid, Arc::new(layout));
        hold.limit = limit;
    }

    /// Decides on the insert being handled, whose `message` is parsed into `self.spans`.
    #[inline]
    pub(super) fn hold_insert(
        &mut self,
        oid: u32,
        lsn: u64,
        message: &Range<usize>,
    ) -> Result<Merging, Failure> {
        if !self.hold.has_window && self.hold.outboxes.contains_key(&oid) {
            self.find_window()?;
            if !self.hold.has_window {
                return Ok(Merging::Waiting);
            }
        }
        let Some(mut window) = self.hold.window.take() else {
            return Ok(Merging::Unaffected);
        };
        let merging = self.merge_insert(&mut window, oid, lsn, message);
        self.hold.window = Some(window);
        merging
    }

    /// Decides on the update being handled. `old` and `new` are ranges of `self.spans`.
    pub(super) fn hold_update(
        &mut self,
        oid: u32,
        lsn: u64,
        message: &Range<usize>,
        old: Option<&Range<usize>>,
        new: &Range<usize>,
    ) -> Merging {
        let Some(mut window) = self.hold.window.take() else {
            return Merging::Unaffected;
        };
        let merging = match self.hold.outboxes.get(&oid) {
            Some(table) => {
                let start = message.start;
                let old = old.map(|old| self.tuple(message, old));
                let new = self.tuple(message, new);
                window.on_update(table, MessagePlace { lsn, start }, old, new)
            }
            None => Merging::Unaffected,
        };
        self.hold.window = Some(window);
        merging
    }

    /// The error for [`Merging::TooLate`]. No event is skipped for it, since the limit is at fault.
    pub(super) fn late_update(&self, oid: u32) -> Failure {
        let table = self.hold.outboxes.get(&oid).map_or(String::new(), |table| {
            format!(
                " of table {}.{}",
                table.relation.schema, table.relation.table
            )
        });
        let limit = self.hold.limit;
        let proposed = limit.saturating_mul(PROPOSED_GROWTH).to_string();
        Failure::poison(format!(
            "merge the update{table} at {} into a row that its transaction may have inserted",
            self.position.change
        ))
        .detail(
            "With at-least-once delivery, Kafka may have rows of this transaction without their updates. \
             After the step below, the connector publishes its rows again, as they were committed.",
        )
        .step(Step::setting(
            "Let the connector hold more of a transaction in memory",
            LIMIT_PROPERTY,
            &proposed,
        ))
        .caused_by(Failure::config(format!(
            "the transaction exceeds {LIMIT_PROPERTY} ({limit})"
        )))
    }

    /// What is `distance` after the start of the message being handled, and the distance of what follows it.
    /// `None` if it has not arrived.
    #[inline]
    pub(super) fn look_ahead(&self, distance: usize) -> Result<Option<(Ahead, usize)>, Failure> {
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
            _ => Ahead::Other(frame),
        };
        Ok(Some((ahead, next)))
    }

    /// Continues the search for the window's end, as far as messages have arrived.
    fn find_window(&mut self) -> Result<(), Failure> {
        let mut search = self.hold.search.take().unwrap_or_default();
        let mut released = None;
        let mut unreadable = None;
        let end = loop {
            let Some((ahead, next)) = self.look_ahead(search.distance)? else {
                self.connection()?.buffer.wait_beyond(search.distance);
                self.hold.search = Some(search);
                return Ok(());
            };
            match ahead {
                Ahead::Message { range, .. } => {
                    if !search.add(self.bytes(range.clone())) {
                        break range.start;
                    }
                    if search.bytes > self.hold.limit {
                        released = Some(ReleasedRows::default());
                        break range.end;
                    }
                }
                Ahead::Keepalive => {}
                // The way past that row skips the transaction, so the rows before it are delivered first.
                Ahead::Other(frame) if self.is_unreadable_row(&frame)? => {
                    let end = frame.body.start;
                    unreadable = Some(frame);
                    break end;
                }
                // An error ends the stream here, and the next one reads the held rows again.
                Ahead::Other(frame) => {
                    self.handle_frame(&frame)?;
                }
            }
            search.distance = next;
        };
        self.hold.has_window = true;
        let may_have_moves = search.inserts > 1 && !self.hold.partitioned.is_empty();
        if !search.updated.is_empty()
            || may_have_moves
            || released.is_some()
            || unreadable.is_some()
        {
            self.hold.window = Some(Box::new(Window {
                end,
                updated: search.updated,
                released,
                unreadable,
                ..Window::default()
            }));
        }
        Ok(())
    }

    fn is_unreadable_row(&mut self, frame: &Frame) -> Result<bool, Failure> {
        Ok(frame.tag == b'E' && self.connection()?.error(frame)?.is_about_a_row())
    }

    fn merge_insert(
        &mut self,
        window: &mut Window,
        oid: u32,
        lsn: u64,
        message: &Range<usize>,
    ) -> Result<Merging, Failure> {
        let Some(table) = self.hold.outboxes.get(&oid).cloned() else {
            return Ok(Merging::Unaffected);
        };
        let row = Tuple::new(self.bytes(message.clone()), &self.spans);
        if let Some(released) = &mut window.released {
            released.add(&table, row, None);
        }
        let lacks_payload = table.lacks_payload(|position| row.cell(position));
        let may_move = lacks_payload && self.hold.partitioned.contains(&table.root);
        let start = message.start;
        if start < window.end
            && (may_move || window.updated.contains(&oid))
            && window.merged_roots.insert(table.root)
        {
            let last_absorbed = self.merge_table(window, &table)?;
            if let Some(partial) = self.transactions.delivered_part()
                && lsn <= partial.lsn.as_u64()
                && last_absorbed >= Some(partial.lsn.as_u64())
                && self.resumes_at_update(window, partial)?
            {
                self.transactions.deliver_again();
            }
        }
        match window.merged.remove(&MessagePlace { lsn, start }) {
            Some(Merged::Row(row)) => {
                self.hold.row = row;
                Ok(Merging::Merged)
            }
            Some(Merged::Absorbed) => Ok(Merging::Absorbed),
            None => {
                // The unreadable row may be the update that sets the payload.
                if lacks_payload && let Some(error) = &window.unreadable {
                    self.handle_frame(error)?;
                }
                Ok(Merging::Unaffected)
            }
        }
    }

    /// The window's messages, from the one being handled.
    fn window_messages(&self, window: &Window) -> Result<Vec<(MessagePlace, &[u8])>, Failure> {
        let mut messages = Vec::new();
        let mut distance = 0;
        while let Some((ahead, next)) = self.look_ahead(distance)? {
            if let Ahead::Message { lsn, range } = ahead {
                let start = range.start;
                if start >= window.end {
                    break;
                }
                messages.push((MessagePlace { lsn, start }, self.bytes(range)));
            }
            distance = next;
        }
        Ok(messages)
    }

    /// Merges the window's changes of `table` and of the partitions that share its root. Returns the LSN of the last
    /// change that has become part of an insert.
    fn merge_table(
        &self,
        window: &mut Window,
        table: &OutboxLayout,
    ) -> Result<Option<u64>, Failure> {
        let is_partitioned = self.hold.partitioned.contains(&table.root);
        let mut merger = Merger::new(table, is_partitioned);
        let mut is_related = FastMap::default();
        is_related.insert(table.relation.oid, true);
        let mut spans = Vec::new();
        for (place, bytes) in self.window_messages(window)? {
            let Some(oid) = pgoutput::table_of(bytes) else {
                continue;
            };
            let is_merged = *is_related.entry(oid).or_insert_with(|| {
                let is_sibling = is_partitioned && self.relations.root(oid) == table.root;
                if is_sibling && let Some(sibling) = self.hold.outboxes.get(&oid) {
                    merger.describe(Relation::clone(&sibling.relation));
                }
                is_sibling
            });
            if !is_merged {
                continue;
            }
            spans.clear();
            // A malformed message is reported when it is handled.
            if let Ok(message) = pgoutput::parse(bytes, &mut spans) {
                merger.add(place, message, bytes, &spans);
            }
        }
        let last_absorbed = merger.last_absorbed();
        merger.finish(&mut window.merged);
        Ok(last_absorbed)
    }

    /// Whether the first change after the delivered part is an update. An earlier run may then have stopped there
    /// because of a lower limit, after it has delivered rows without their updates.
    fn resumes_at_update(&self, window: &Window, partial: Partial) -> Result<bool, Failure> {
        let mut described = BTreeSet::new();
        let mut delivered_at_lsn = partial.events.unwrap_or(1).max(1);
        for (place, bytes) in self.window_messages(window)? {
            let is_counted = match (bytes.first(), pgoutput::table_of(bytes)) {
                (Some(b'R'), _) => {
                    if let Ok(Message::Relation(relation)) = pgoutput::parse(bytes, &mut Vec::new())
                        && self.relations.may_be_ours(&relation, None) == Some(true)
                    {
                        described.insert(relation.oid);
                    }
                    false
                }
                (_, Some(oid)) => {
                    described.contains(&oid) || matches!(self.relations.ours(oid), Ok(Some(_)))
                }
                (tag, None) => tag == Some(&b'M'),
            };
            if !is_counted || place.lsn < partial.lsn.as_u64() {
                continue;
            }
            if place.lsn > partial.lsn.as_u64() || delivered_at_lsn == 0 {
                return Ok(bytes.starts_with(b"U"));
            }
            delivered_at_lsn -= 1;
        }
        Ok(false)
    }
}

impl WindowSearch {
    /// Takes the next pgoutput message. Returns `false` for the commit, and for one that no transaction has.
    #[inline]
    fn add(&mut self, message: &[u8]) -> bool {
        match message.first() {
            Some(b'I') => self.inserts += 1,
            Some(b'U') => self.updated.extend(pgoutput::table_of(message)),
            Some(b'D' | b'T' | b'M') => {}
            // Whether these are sent depends on what the session has sent before.
            Some(b'R' | b'Y' | b'O' | b'A' | b'r') => return true,
            _ => return false,
        }
        // The first row is in memory in any case, however large it is.
        if self.distance > 0 {
            self.bytes += message.len();
        }
        true
    }
}

impl Window {
    fn on_update(
        &mut self,
        table: &OutboxLayout,
        place: MessagePlace,
        old: Option<Tuple<'_>>,
        new: Tuple<'_>,
    ) -> Merging {
        if self.merged.remove(&place).is_some() {
            if let Some(released) = &mut self.released {
                released.add(table, new, old);
            }
            return Merging::Absorbed;
        }
        let Some(released) = &mut self.released else {
            return Merging::Unaffected;
        };
        if place.start < self.end || !released.may_contain(table, old.unwrap_or(new)) {
            return Merging::Unaffected;
        }
        // Emptying the payload counts as a delete, which changes no record.
        if table.lacks_payload(|position| new.cell(position)) {
            released.add(table, new, old);
            return Merging::Absorbed;
        }
        Merging::TooLate
    }
}
