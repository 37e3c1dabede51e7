//! Messages of the output plugin pgoutput, protocol version 1: pure bytes to types. `streamed` parses
//! those of version 2; here they are errors, since something in between may send one unasked.
//!
//! Nothing is copied but names of relations and columns: a tuple is a run of [`Span`]s appended to
//! a list that the caller reuses. Every count is checked before it is trusted, every offset of an
//! error is real, and no error shows content.

pub(crate) mod streamed;

use std::ops::Range;

use super::row::{Relation, ReplicationOrigin};
use crate::common::table::{Oid, TableName};
use crate::postgres::protocol::text_span;
use crate::postgres::row::{Column, Span};
use crate::postgres::{Cursor, Malformed};

/// One message. Ranges named `..spans` index the caller's list of spans; other ranges index the
/// message's own bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    /// A transaction starts. All of it follows, up to its commit.
    Begin {
        /// Position of the commit record that is to come.
        final_lsn: u64,
        /// Commit time, microseconds since 2000-01-01.
        time: i64,
        /// Transaction id.
        xid: u32,
    },
    /// A transaction is complete.
    Commit {
        /// Position of the commit record.
        commit_lsn: u64,
        /// First position behind it.
        end_lsn: u64,
        /// Commit time, microseconds since 2000-01-01.
        time: i64,
    },
    /// The transaction was replicated to this server from elsewhere.
    Origin,
    /// A table is described.
    Relation(Relation),
    /// A type is described.
    Type,
    /// A row was inserted.
    Insert {
        /// Oid of the table.
        relation: Oid,
        /// The row.
        new_spans: Range<usize>,
    },
    /// A row was updated.
    Update {
        /// Oid of the table.
        relation: Oid,
        /// The old key or the old row, if sent.
        old_spans: Option<Range<usize>>,
        /// The new row.
        new_spans: Range<usize>,
    },
    /// A row was deleted. Its old key or old row is at the end of the list of spans.
    Delete {
        /// Oid of the table.
        relation: Oid,
    },
    /// Tables were truncated together.
    Truncate {
        /// Oids of the tables.
        relations: Vec<Oid>,
    },
    /// A logical message.
    Logical {
        /// Belongs to the transaction that is open.
        transactional: bool,
        /// Its position.
        lsn: u64,
        /// Prefix, valid UTF-8.
        prefix: Range<usize>,
        /// Content.
        content: Range<usize>,
    },
    /// A transaction is taken back that was sent before its end: of those nothing was delivered.
    Undone,
}

/// The content of a [`Message::Type`]. For a domain, the name is that of its base type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TypeName {
    pub(crate) oid: Oid,
    pub(crate) schema: String,
    pub(crate) name: String,
}

/// Why a message was not understood.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ParseError {
    /// A message of a later version of the protocol, which only comes when it was asked for.
    #[error("unexpected pgoutput message \"{0}\" for {1}, which walpost did not request")]
    Unasked(char, &'static str),
    /// A message that no version of the protocol has.
    #[error("unknown pgoutput message byte 0x{0:02x}")]
    Unknown(u8),
    /// A known message with a broken body.
    #[error("malformed pgoutput message: {0}")]
    Malformed(#[from] Malformed),
}

const IN_PROGRESS: &str = "a transaction in progress (option streaming)";
const PREPARED: &str = "a prepared transaction (option two_phase)";

/// Parses one message; spans of its tuples are appended to `spans`.
///
/// # Errors
/// See [`ParseError`].
pub(crate) fn parse(bytes: &[u8], spans: &mut Vec<Span>) -> Result<Message, ParseError> {
    let mut cursor = Cursor::new(bytes);
    let tag = cursor.u8("a pgoutput message byte")?;
    let message = match tag {
        b'I' => insert(&mut cursor, spans)?,
        b'B' => Message::Begin {
            final_lsn: cursor.u64("the commit position of Begin")?,
            time: cursor.i64("the time of Begin")?,
            xid: cursor.u32("the transaction id of Begin")?,
        },
        b'C' => commit(&mut cursor)?,
        b'U' => update(&mut cursor, spans)?,
        b'D' => delete(&mut cursor, spans)?,
        b'R' => Message::Relation(relation(&mut cursor)?),
        b'T' => truncate(&mut cursor)?,
        b'M' => logical_message(&mut cursor, bytes)?,
        b'Y' => {
            type_name(&mut cursor)?;
            Message::Type
        }
        b'O' => {
            origin(&mut cursor)?;
            Message::Origin
        }
        // Stream Abort and Rollback Prepared; what they say of the transaction does not matter.
        b'A' | b'r' => return Ok(Message::Undone),
        b'S' | b'E' | b'c' => return Err(ParseError::Unasked(tag.into(), IN_PROGRESS)),
        b'b' | b'P' | b'K' | b'p' => return Err(ParseError::Unasked(tag.into(), PREPARED)),
        unknown => return Err(ParseError::Unknown(unknown)),
    };
    cursor.end()?;
    Ok(message)
}

/// The table of a Relation, Insert, Update or Delete message, without parsing the rest.
pub(super) fn table_of(message: &[u8]) -> Option<Oid> {
    match message {
        [b'R' | b'I' | b'U' | b'D', body @ ..] => {
            body.first_chunk().copied().map(u32::from_be_bytes).map(Oid)
        }
        _ => None,
    }
}

/// Whether the message is an Update that has neither the old key nor the old row.
pub(super) fn is_update_without_old_row(message: &[u8]) -> bool {
    matches!(message, [b'U', _, _, _, _, b'N', ..])
}

/// The content of a [`Message::Origin`].
pub(super) fn parse_origin(message: &[u8]) -> Option<ReplicationOrigin> {
    origin(&mut Cursor::new(message.get(1..)?)).ok()
}

/// Parses what follows the tag of a [`Message::Type`].
pub(super) fn parse_type(body: &[u8]) -> Option<TypeName> {
    type_name(&mut Cursor::new(body)).ok()
}

fn type_name(cursor: &mut Cursor<'_>) -> Result<TypeName, Malformed> {
    Ok(TypeName {
        oid: cursor.oid("the oid of Type")?,
        schema: schema_name(cursor.text("the schema of Type")?),
        name: cursor.text("the name of Type")?.to_owned(),
    })
}

/// The server abbreviates its own catalog schema to nothing.
fn schema_name(sent: &str) -> String {
    match sent {
        "" => "pg_catalog".to_owned(),
        name => name.to_owned(),
    }
}

fn origin(cursor: &mut Cursor<'_>) -> Result<ReplicationOrigin, Malformed> {
    Ok(ReplicationOrigin {
        lsn: cursor.u64("the position of Origin")?,
        name: cursor.text("the name of Origin")?.to_owned(),
    })
}

fn commit(cursor: &mut Cursor<'_>) -> Result<Message, Malformed> {
    if cursor.u8("the flags of Commit")? != 0 {
        return Err(cursor.malformed("no flag of Commit before"));
    }
    Ok(Message::Commit {
        commit_lsn: cursor.u64("the commit position of Commit")?,
        end_lsn: cursor.u64("the end position of Commit")?,
        time: cursor.i64("the time of Commit")?,
    })
}

fn insert(cursor: &mut Cursor<'_>, spans: &mut Vec<Span>) -> Result<Message, Malformed> {
    let relation = cursor.oid("the relation of Insert")?;
    if cursor.u8("the new row of Insert")? != b'N' {
        return Err(cursor.malformed("'N' of Insert before"));
    }
    Ok(Message::Insert {
        relation,
        new_spans: tuple(cursor, spans)?,
    })
}

fn update(cursor: &mut Cursor<'_>, spans: &mut Vec<Span>) -> Result<Message, Malformed> {
    let relation = cursor.oid("the relation of Update")?;
    let mut kind = cursor.u8("a row of Update")?;
    let mut old_spans = None;
    if matches!(kind, b'K' | b'O') {
        old_spans = Some(tuple(cursor, spans)?);
        kind = cursor.u8("the new row of Update")?;
    }
    if kind != b'N' {
        return Err(cursor.malformed("'N' of Update before"));
    }
    Ok(Message::Update {
        relation,
        old_spans,
        new_spans: tuple(cursor, spans)?,
    })
}

fn delete(cursor: &mut Cursor<'_>, spans: &mut Vec<Span>) -> Result<Message, Malformed> {
    let relation = cursor.oid("the relation of Delete")?;
    if !matches!(cursor.u8("the old row of Delete")?, b'K' | b'O') {
        return Err(cursor.malformed("'K' or 'O' of Delete before"));
    }
    tuple(cursor, spans)?;
    Ok(Message::Delete { relation })
}

fn truncate(cursor: &mut Cursor<'_>) -> Result<Message, Malformed> {
    let count = cursor.u32("the number of tables of Truncate")? as usize;
    cursor.u8("the options of Truncate")?;
    if cursor.remaining() / 4 < count {
        return Err(cursor.malformed("as many tables as Truncate announced"));
    }
    let relations = (0..count)
        .map(|_| cursor.oid("a table of Truncate"))
        .collect::<Result<_, _>>()?;
    Ok(Message::Truncate { relations })
}

fn logical_message(cursor: &mut Cursor<'_>, bytes: &[u8]) -> Result<Message, Malformed> {
    let transactional = cursor.u8("the flags of Message")? & 1 == 1;
    let lsn = cursor.u64("the position of Message")?;
    let from = bytes.len() - cursor.remaining();
    let length = cursor.text("the prefix of Message")?.len();
    let content = cursor.u32("the length of Message")? as usize;
    Ok(Message::Logical {
        transactional,
        lsn,
        prefix: from..from + length,
        content: cursor.take(content, "as many bytes as Message announced")?,
    })
}

fn relation(cursor: &mut Cursor<'_>) -> Result<Relation, Malformed> {
    let oid = cursor.oid("the oid of Relation")?;
    let schema = cursor.text("the schema of Relation")?;
    let table = cursor.text("the name of Relation")?;
    let replica_identity = cursor.u8("the replica identity of Relation")?;
    let count = cursor.u16("the number of columns of Relation")? as usize;
    // A column takes at least 10 bytes: flags, an empty name, oid, modifier.
    if cursor.remaining() / 10 < count {
        return Err(cursor.malformed("as many columns as Relation announced"));
    }
    let mut columns = Vec::with_capacity(count);
    for _ in 0..count {
        columns.push(Column {
            key: cursor.u8("the flags of a column")? & 1 == 1,
            name: cursor.text("the name of a column")?.to_owned(),
            type_oid: cursor.oid("the type of a column")?,
            type_modifier: cursor.i32("the type modifier of a column")?,
        });
    }
    Ok(Relation {
        oid,
        name: TableName::new(schema_name(schema), table),
        replica_identity,
        columns,
    })
}

fn tuple(cursor: &mut Cursor<'_>, spans: &mut Vec<Span>) -> Result<Range<usize>, Malformed> {
    let count = cursor.u16("the number of columns of a row")? as usize;
    if cursor.remaining() < count {
        return Err(cursor.malformed("as many columns as the row announced"));
    }
    let first = spans.len();
    for _ in 0..count {
        spans.push(match cursor.u8("the kind of a value")? {
            b'n' => Span::Null,
            b'u' => Span::Unchanged,
            b't' => {
                let length = cursor.u32("the length of a value")? as usize;
                text_span(cursor, length)?
            }
            _ => return Err(cursor.malformed("'n', 'u' or 't' before")),
        });
    }
    Ok(first..spans.len())
}

#[cfg(test)]
mod tests;
