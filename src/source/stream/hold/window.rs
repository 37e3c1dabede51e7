//! A window whose messages have all arrived: merges them in two passes, and then hands them out in a third.

use super::merge::Merger;
use super::spool::Spool;
use crate::common::error::Failure;

pub(super) struct Window {
    pub(super) spool: Spool,
    pub(super) merger: Merger,
    pub(super) end: WindowEnd,
    pass: Pass,
}

/// What follows the last message of a window.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WindowEnd {
    Commit,
    /// The error for a row that the server cannot send. The way past that row skips the transaction, so the rows
    /// before it are delivered first.
    UnreadableRow,
    /// The rest of a transaction that exceeds the limit, and can have no updates.
    Limit,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    NoteUpdates,
    MatchRows,
    Deliver,
}

impl Window {
    /// The `spool` must be rewound. `has_updates`: it has an update of an outbox.
    pub(super) fn new(spool: Spool, merger: Merger, end: WindowEnd, has_updates: bool) -> Self {
        let pass = if has_updates {
            Pass::NoteUpdates
        } else if merger.may_have_moves() {
            Pass::MatchRows
        } else {
            Pass::Deliver
        };
        Self {
            spool,
            merger,
            end,
            pass,
        }
    }

    /// Returns `true` if the spool is at the next message to deliver, or at its end. Otherwise it has only worked
    /// through one chunk, so that the caller can send status updates.
    pub(super) fn advance(&mut self) -> Result<bool, Failure> {
        loop {
            match (self.spool.peek_at(0), self.pass) {
                (Some(_), Pass::Deliver) => return Ok(true),
                (Some((header, range)), pass) => {
                    let message = self.spool.bytes(range);
                    match (header.layout, pass) {
                        (Some(layout), Pass::NoteUpdates) => self.merger.note(layout, message),
                        (Some(layout), _) => self.merger.add(&self.spool, layout, message)?,
                        (None, _) => {}
                    }
                    self.spool.consume();
                }
                (None, _) if !self.spool.is_at_end() => {
                    self.spool.read_next_chunk()?;
                    return Ok(false);
                }
                (None, Pass::NoteUpdates) => self.start(Pass::MatchRows)?,
                (None, Pass::MatchRows) => self.start(Pass::Deliver)?,
                (None, Pass::Deliver) => return Ok(true),
            }
        }
    }

    fn start(&mut self, pass: Pass) -> Result<(), Failure> {
        self.pass = pass;
        self.spool.rewind()
    }
}
