//! What the stream and the snapshot hand to the router: relations, rows and their catalog facts.
//!
//! Rows borrow the read buffer. A tuple is its raw bytes plus spans found once by the parser, so
//! looking at a column is an index and a slice.

use std::sync::Arc;

use super::stream::facts::StreamFacts;
use crate::common::lsn::{CommitInfo, Lsn, ResumePoint};
use crate::common::table::{Oid, TableName};
use crate::common::xid::FullXid;
use crate::config::ChangeEvents;
use crate::postgres::row::{Cell, Column, Tuple};

/// A table as the stream last described it. Rows that follow are read with this and no other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Relation {
    /// Postgres' oid of the table.
    pub(crate) oid: Oid,
    pub(crate) name: TableName,
    /// Replica identity: `d`, `n`, `f` or `i`.
    pub(crate) replica_identity: u8,
    /// The published columns, in the order of the rows.
    pub(crate) columns: Vec<Column>,
}

impl Relation {
    /// Whether `message.key.columns` names the column.
    pub(super) fn is_configured_key(&self, options: Option<&ChangeEvents>, column: &str) -> bool {
        let mut patterns = options.iter().flat_map(|options| &options.key_columns);
        patterns.any(|pattern| pattern.matches(&format!("{}.{column}", self.name)))
    }

    pub(super) fn has_configured_key(&self, options: Option<&ChangeEvents>) -> bool {
        self.columns
            .iter()
            .any(|column| self.is_configured_key(options, &column.name))
    }
}

/// What the stream does not say of a table, read from the catalog when its relation arrives.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct TableFacts {
    /// Facts of each column of the relation, in the relation's order. A column that the catalog no
    /// longer has (dropped or renamed since) is nullable without a default.
    pub(crate) columns: Vec<ColumnFacts>,
}

/// Catalog facts of one column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ColumnFacts {
    /// Its type, domains and arrays resolved.
    pub(crate) pg_type: Arc<PgType>,
    /// Declared NOT NULL, or part of the primary key.
    pub(crate) not_null: bool,
    /// Place in the primary key or, in a table without one, in its first unique index; those of
    /// one key in order, whatever the first is. An UPDATE that changes such a column is a new event.
    pub(crate) key: Option<usize>,
    /// The default as `pg_get_expr` prints it, for example `'{}'::jsonb` or `now()`.
    pub(crate) default: Option<String>,
}

/// A Postgres type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PgType {
    /// Oid.
    pub(crate) oid: Oid,
    /// Schema, `pg_catalog` for built-in types.
    pub(crate) schema: String,
    /// Name as in `pg_type.typname`.
    pub(crate) name: String,
    /// What kind of type it is.
    pub(crate) kind: PgTypeKind,
}

/// `pg_type.typtype` and what hangs on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PgTypeKind {
    /// A base type.
    Base,
    /// A domain over another type, with the domain's own type modifier (-1 for none).
    Domain(Arc<PgType>, i32),
    /// An enum with its labels in order.
    Enum(Vec<String>),
    /// An array of another type.
    Array(Arc<PgType>),
    /// A row type.
    Composite,
    /// A range.
    Range,
    /// A multirange.
    Multirange,
    /// `unknown`, `void` and their like.
    Pseudo,
}

/// What happened to a row of an outbox table.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Operation<'a> {
    /// A committed INSERT.
    Insert {
        /// The row.
        new: Tuple<'a>,
    },
    /// A row found by the snapshot.
    Read {
        /// The row.
        new: Tuple<'a>,
    },
    /// A committed UPDATE.
    Update {
        /// The old key (or, with replica identity full, the old row), when the server sent it.
        old: Option<Tuple<'a>>,
        /// The new row.
        new: Tuple<'a>,
    },
    /// A committed DELETE.
    Delete,
    /// A TRUNCATE.
    Truncate,
}

/// One change of an outbox table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Change<'a> {
    /// The table's layout; [`Event::Relation`] announced it.
    pub(crate) relation: &'a Arc<Relation>,
    /// What happened.
    pub(crate) operation: Operation<'a>,
    /// WAL position of the change; for a snapshot row the slot's consistent point.
    pub(crate) lsn: Lsn,
    /// The transaction, known before its commit arrives; `None` in a snapshot.
    pub(crate) commit: Option<CommitInfo>,
}

impl<'a> Change<'a> {
    /// The text of a column of the new row; `None` for NULL, and if there is no new row.
    pub(crate) fn new_text(&self, position: usize) -> Option<&'a [u8]> {
        let (Operation::Insert { new } | Operation::Read { new } | Operation::Update { new, .. }) =
            self.operation
        else {
            return None;
        };
        match new.cell(position) {
            Cell::Text(text) => Some(text),
            Cell::Null | Cell::Unchanged => None,
        }
    }
}

/// What a change event needs besides its [`Change`] or [`LogicalMessage`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Details<'a> {
    /// The replica identity of a deleted row. Its other columns are NULL.
    pub(crate) deleted: Option<Tuple<'a>>,
    /// The end of the previous transaction, or where the stream started.
    pub(crate) previous_commit: Option<Lsn>,
    /// Where the transaction was replicated from.
    pub(crate) origin: Option<&'a ReplicationOrigin>,
    pub(crate) snapshot: Option<SnapshotRow>,
    /// For looking up a [`Relation`]; `None` in a snapshot.
    pub(crate) stream: Option<&'a StreamFacts>,
    /// The update omits a value that could not be read, and no later change need bring it.
    pub(crate) has_unread_value: bool,
    /// The change omits a large value, and the table no longer has its row.
    pub(crate) has_vanished_value: bool,
    pub(crate) value_marks: ValueMarks,
}

/// How the large values of a change may differ from those that its row had. Each mark becomes a header.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ValueMarks {
    /// It lacks one, and a later record of its key has the next value, or deletes the row.
    pub(crate) is_replaced: bool,
    /// It has one that a later change may have written.
    pub(crate) may_be_newer: bool,
}

/// A replication origin, and the commit's LSN there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicationOrigin {
    pub(crate) name: String,
    pub(crate) lsn: u64,
}

/// A row of a snapshot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SnapshotRow {
    pub(crate) place: SnapshotPlace,
    /// The newest transaction id that the snapshot could see.
    pub(crate) xid: FullXid,
    /// `source.ts_us`; `None` for a row that is only previewed or compared.
    pub(crate) time_us: Option<i64>,
}

/// Where a row is in its snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotPlace {
    First,
    FirstOfTable,
    Middle,
    LastOfTable,
    Last,
    /// Any row of an incremental snapshot.
    Incremental,
}

/// A message written by `pg_logical_emit_message`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogicalMessage<'a> {
    /// Part of a transaction; otherwise it arrives even if its transaction is rolled back.
    pub(crate) transactional: bool,
    /// Prefix given by the writer.
    pub(crate) prefix: &'a str,
    /// Content.
    pub(crate) content: &'a [u8],
    /// WAL position of the message.
    pub(crate) lsn: Lsn,
    /// The transaction, for a transactional message.
    pub(crate) commit: Option<CommitInfo>,
}

/// The start or the end of a transaction, for transaction metadata.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Boundary {
    /// Whether it is the end. [`Event::Commit`] follows it.
    pub(crate) is_end: bool,
    /// The LSN of the BEGIN message, or the end LSN of the commit.
    pub(crate) lsn: u64,
    /// The transaction.
    pub(crate) commit: CommitInfo,
}

/// What a source yields, in commit order.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// A table of ours is described, for the first time or anew. Changes that follow refer to it.
    Relation(Arc<Relation>),
    /// A change of one of our tables.
    Change(Change<'a>),
    /// A logical message.
    Message(LogicalMessage<'a>),
    /// The transaction is complete; only here may a position be taken.
    Commit(ResumePoint),
    /// Nothing is open and everything up to here has been seen.
    Idle(ResumePoint),
    /// Only with transaction metadata: a transaction starts or ends.
    Boundary(Boundary),
    /// Only with transaction metadata: a change or message that an earlier run delivered, or an update that
    /// was merged into its insert.
    Skipped(Box<Event<'a>>),
}
