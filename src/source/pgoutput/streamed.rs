//! The messages that protocol version 2 adds for in-progress transactions.
//!
//! The server sends such a transaction in blocks, each between Stream Start and Stream Stop, and
//! ends it with Stream Commit or Stream Abort. A message inside a block is that of version 1 with
//! a transaction id after its tag. Only this header is parsed here.

use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::postgres::{Cursor, Malformed};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamMessage<'a> {
    Start {
        xid: Xid,
        is_first_block: bool,
    },
    Stop,
    Commit(StreamCommit),
    /// The whole transaction was rolled back if `subxid` equals `xid`.
    Abort {
        xid: Xid,
        subxid: Xid,
    },
    Relation(Streamed<'a>),
    /// An Insert, Update or Delete.
    Row {
        relation: Oid,
        message: Streamed<'a>,
    },
    Truncate(Streamed<'a>),
    /// It carries the top-level transaction id, even if a subtransaction wrote it.
    LogicalMessage {
        prefix: &'a str,
    },
    Origin,
    Type(Streamed<'a>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamCommit {
    pub(crate) xid: Xid,
    pub(crate) commit_lsn: u64,
    pub(crate) end_lsn: u64,
    /// Microseconds since 2000-01-01.
    pub(crate) time: i64,
}

/// A message inside a block. `tag` and `body` together are its form in protocol version 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Streamed<'a> {
    /// The transaction or subtransaction that made the change.
    pub(crate) xid: Xid,
    pub(crate) tag: u8,
    pub(crate) body: &'a [u8],
}

/// Parses one message. `None` if it is outside a block and belongs to protocol version 1.
pub(crate) fn parse(bytes: &[u8], in_block: bool) -> Result<Option<StreamMessage<'_>>, Malformed> {
    let mut cursor = Cursor::new(bytes);
    let message = match (cursor.u8("a pgoutput message byte")?, in_block) {
        (b'S', false) => StreamMessage::Start {
            xid: Xid::new(cursor.u32("the transaction id of Stream Start")?),
            is_first_block: cursor.u8("the first segment flag of Stream Start")? == 1,
        },
        (b'E', true) => StreamMessage::Stop,
        (b'c', false) => StreamMessage::Commit(commit(&mut cursor)?),
        (b'A', false) => StreamMessage::Abort {
            xid: Xid::new(cursor.u32("the transaction id of Stream Abort")?),
            subxid: Xid::new(cursor.u32("the subtransaction id of Stream Abort")?),
        },
        (b'E', false) => return Err(cursor.malformed("Stream Start before Stream Stop")),
        (_, false) => return Ok(None),
        (b'O', true) => return Ok(Some(StreamMessage::Origin)),
        (tag, true) => return inside_block(tag, &mut cursor, bytes).map(Some),
    };
    cursor.end()?;
    Ok(Some(message))
}

fn commit(cursor: &mut Cursor<'_>) -> Result<StreamCommit, Malformed> {
    let xid = Xid::new(cursor.u32("the transaction id of Stream Commit")?);
    if cursor.u8("the flags of Stream Commit")? != 0 {
        return Err(cursor.malformed("no flag of Stream Commit before"));
    }
    Ok(StreamCommit {
        xid,
        commit_lsn: cursor.u64("the commit position of Stream Commit")?,
        end_lsn: cursor.u64("the end position of Stream Commit")?,
        time: cursor.i64("the time of Stream Commit")?,
    })
}

fn inside_block<'a>(
    tag: u8,
    cursor: &mut Cursor<'a>,
    bytes: &'a [u8],
) -> Result<StreamMessage<'a>, Malformed> {
    let message = Streamed {
        xid: Xid::new(cursor.u32("the transaction id of a streamed message")?),
        tag,
        body: &bytes[bytes.len() - cursor.remaining()..],
    };
    Ok(match tag {
        b'R' => StreamMessage::Relation(message),
        b'I' | b'U' | b'D' => StreamMessage::Row {
            relation: cursor.oid("the relation of a streamed row")?,
            message,
        },
        b'Y' => StreamMessage::Type(message),
        b'T' => StreamMessage::Truncate(message),
        b'M' => {
            cursor.u8("the flags of Message")?;
            cursor.u64("the position of Message")?;
            let prefix = cursor.text("the prefix of Message")?;
            StreamMessage::LogicalMessage { prefix }
        }
        _ => return Err(cursor.malformed("a change or Stream Stop before")),
    })
}

impl Streamed<'_> {
    pub(crate) fn to_version_1(self) -> Vec<u8> {
        [&[self.tag], self.body].concat()
    }
}

impl StreamCommit {
    /// The Begin message that protocol version 1 would have sent.
    pub(crate) fn begin_message(self) -> Vec<u8> {
        let lsn = self.commit_lsn.to_be_bytes();
        let time = self.time.to_be_bytes();
        [&b"B"[..], &lsn, &time, &self.xid.as_u32().to_be_bytes()].concat()
    }

    /// The Commit message that protocol version 1 would have sent.
    pub(crate) fn commit_message(self) -> Vec<u8> {
        let lsn = self.commit_lsn.to_be_bytes();
        let end = self.end_lsn.to_be_bytes();
        [&b"C\0"[..], &lsn, &end, &self.time.to_be_bytes()].concat()
    }
}
