//! Decodes WAL that an offset has passed, to find its last commit with changes. It confirms nothing
//! and looks at no table, so the connector's table lists do not affect the result.

use std::ops::Range;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::Source;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::{SourceConnector, TableFilter};
use crate::offset::{CommitStamp, DecodingOptions, Ownership, SeenCommits};
use crate::postgres::protocol::{ReplicationFrame, parse_frame, unix_time_us};
use crate::postgres::row::Span;
use crate::postgres::{ServerIdentity, Session, is_missing_publication};
use crate::source::pgoutput::{self, Message, ParseError};
use crate::source::{Foreign, ProbedSlot, ReplicationSlot, StartOptions};

/// A server that is decoding unpublished changes reports its position only on request.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// A request to decode a part of a slot's WAL.
pub(crate) struct WalReplay<'a> {
    pub(crate) options: &'a DecodingOptions,
    /// It ends at `offset`, or just after the commit LSN of a partly delivered transaction. The server
    /// must have this WAL.
    pub(crate) range: Range<u64>,
    pub(crate) offset: u64,
}

/// The result of a [`WalReplay`].
pub(crate) struct Replayed {
    pub(crate) seen: SeenCommits,
    /// Decoding has ended at a change from a time without the publication. That change may lie beyond
    /// the range, because the server need not report that it has passed the end.
    pub(crate) lacks_publication: bool,
}

impl WalReplay<'_> {
    /// Returns once the slot is free again.
    pub(crate) async fn run(
        self,
        session: &Session,
        connector: &SourceConnector,
        server: &ServerIdentity,
        probed: ProbedSlot,
    ) -> Result<Replayed, Failure> {
        let (mut replication, name) = probed.open(session, connector).await?;
        replication.expect(server).await?;
        let options = StartOptions {
            slot: name.clone(),
            publication: self.options.publication.clone(),
            at: Lsn::new(self.range.start).unwrap_or(Lsn::MIN),
            messages: self.options.messages,
            tables: TableFilter::default(),
            ownership: Ownership::default(),
            foreign: Foreign::PassOver,
            stream_params: self.options.params.clone(),
            status_interval: STATUS_INTERVAL,
            skip: None,
        };
        let mut source = replication.start(options).await?;
        // Another instance may have advanced the slot meanwhile, and the server then starts there.
        let slot = ReplicationSlot::new(session, &name);
        let confirmed = slot.state().await?.and_then(|state| state.confirmed);
        let start = self.range.start.max(confirmed.map_or(0, Lsn::as_u64));
        let mut search = CommitSearch::new(start..self.range.end, self.offset);
        #[cfg(debug_assertions)]
        crate::common::pause::at("wal_replay").await;
        let searched = source.feed(&mut search).await;
        // Ending the stream first would wait for the rest of a large transaction.
        if let Some(connection) = source.connection.take() {
            connection.terminate().await;
        }
        let released = slot.wait_for_release(source.backend_pid).await;
        let lacks_publication = match searched {
            Ok(()) => false,
            Err(failure) if is_missing_publication(&failure) => true,
            Err(failure) => return Err(failure),
        };
        released?;
        Ok(Replayed {
            seen: search.seen,
            lacks_publication,
        })
    }
}

impl Source {
    async fn feed(&mut self, search: &mut CommitSearch) -> Result<(), Failure> {
        while !search.is_done {
            let Some(frame) = self.connection()?.peek()? else {
                self.fill_with_keepalive().await?;
                continue;
            };
            if frame.tag == b'd' {
                search
                    .on_copy_data(self.bytes(frame.body.clone()))
                    .map_err(|error| Failure::internal(&*self.attempt).caused_by(error))?;
            } else {
                self.handle_frame(&frame)?;
            }
            self.connection()?.buffer.consume(&frame);
        }
        Ok(())
    }

    async fn fill_with_keepalive(&mut self) -> Result<(), Failure> {
        // A continuous flow of changes would starve the session that holds the setup lock.
        yield_now().await;
        if Instant::now() >= self.status_due() {
            self.report().await?;
        }
        tokio::select! {
            () = sleep_until(self.status_due()) => Ok(()),
            filled = self.fill() => filled,
        }
    }
}

/// Reads the messages of a replay. No I/O.
struct CommitSearch {
    offset: u64,
    end: u64,
    seen: SeenCommits,
    /// The commit of the transaction that is being read, if it precedes the offset.
    open: Option<CommitStamp>,
    is_done: bool,
    spans: Vec<Span>,
}

impl CommitSearch {
    fn new(range: Range<u64>, offset: u64) -> Self {
        Self {
            offset,
            end: range.end,
            seen: SeenCommits::none_since(range.start),
            open: None,
            is_done: range.is_empty(),
            spans: Vec::new(),
        }
    }

    fn on_copy_data(&mut self, body: &[u8]) -> Result<(), ParseError> {
        match parse_frame(body)? {
            ReplicationFrame::Keepalive { wal_end, .. } => self.is_done = wal_end >= self.end,
            ReplicationFrame::XLogData { payload, .. } => {
                let bytes = body.get(payload..).unwrap_or_default();
                self.spans.clear();
                let message = pgoutput::parse(bytes, &mut self.spans)?;
                self.on_message(message, bytes);
            }
        }
        Ok(())
    }

    fn on_message(&mut self, message: Message, bytes: &[u8]) {
        match message {
            Message::Begin {
                final_lsn,
                time,
                xid,
            } => {
                let commit = CommitStamp {
                    lsn: final_lsn,
                    stamp: unix_time_us(time),
                };
                self.on_begin(xid, commit);
            }
            Message::Commit { end_lsn, .. } => self.is_done = end_lsn >= self.end,
            Message::Logical {
                transactional: false,
                lsn,
                content,
                ..
            } => {
                if lsn <= self.offset {
                    let content = bytes.get(content).unwrap_or_default();
                    self.seen.last = Some(CommitStamp::of_message(lsn, content));
                }
                self.is_done = lsn >= self.end;
            }
            Message::Insert { .. }
            | Message::Update { .. }
            | Message::Delete { .. }
            | Message::Truncate { .. }
            | Message::Logical { .. } => self.seen.last = self.open.or(self.seen.last),
            Message::Origin | Message::Relation(_) | Message::Type | Message::Undone => {}
        }
    }

    fn on_begin(&mut self, xid: u32, commit: CommitStamp) {
        // The server skips a commit record that begins before the offset, even if it ends after it.
        self.open = (commit.lsn < self.offset).then_some(commit);
        if self.open.is_none() {
            let after = commit.lsn.saturating_add(1);
            self.seen.partial = (after == self.end).then_some((xid, commit));
            self.is_done = after >= self.end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::Oid;

    /// Its commit record has 8 bytes.
    fn transaction(lsn: u64, change: Option<Message>) -> Vec<Message> {
        let begin = Message::Begin {
            final_lsn: lsn,
            time: 0,
            xid: 7,
        };
        let commit = Message::Commit {
            commit_lsn: lsn,
            end_lsn: lsn + 8,
            time: 0,
        };
        [begin].into_iter().chain(change).chain([commit]).collect()
    }

    fn message(transactional: bool, lsn: u64) -> Message {
        Message::Logical {
            transactional,
            lsn,
            prefix: 0..0,
            content: 0..0,
        }
    }

    #[test]
    fn the_search_finds_the_last_commit_with_changes_that_the_offset_skips() {
        let wal = [
            transaction(10, Some(Message::Delete { relation: Oid(1) })),
            transaction(20, None),
            transaction(
                30,
                Some(Message::Truncate {
                    relations: vec![Oid(1)],
                }),
            ),
            transaction(40, Some(message(true, 39))),
            vec![message(false, 60)],
            transaction(70, Some(Message::Delete { relation: Oid(1) })),
        ];
        for (offset, end, last, partial) in [
            (10, 10, None, None),
            (11, 11, Some(10), None),
            (30, 30, Some(10), None),
            (38, 38, Some(30), None),
            (50, 50, Some(40), None),
            (60, 60, Some(59), None),
            (18, 41, Some(10), Some(40)),
            (18, 40, Some(10), None),
        ] {
            let mut search = CommitSearch::new(1..end, offset);
            let mut messages = wal.concat().into_iter();
            while !search.is_done {
                search.on_message(messages.next().unwrap(), &[]);
            }
            let seen = search.seen;
            assert_eq!(seen.last.map(|it| it.lsn), last, "{offset}");
            assert_eq!(seen.partial.map(|(_, it)| it.lsn), partial, "{offset}");
        }
    }

    #[test]
    fn a_malformed_frame_is_an_error() {
        assert!(CommitSearch::new(1..9, 9).on_copy_data(b"w").is_err());
    }
}
