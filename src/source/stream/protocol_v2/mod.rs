//! Streaming of in-progress transactions, with pgoutput protocol version 2.
//!
//! With version 1 the server spills a large transaction to disk and reads it back at its commit,
//! which delays every later event even if none of its rows is published. With version 2 it sends
//! the transaction while it runs. The few relevant messages are buffered until the commit, and are
//! then replayed as a transaction of version 1, so no other module sees a difference.
//!
//! Whenever the buffer cannot reproduce a transaction exactly, the source falls back: it reconnects
//! with version 1 after the last commit that it has yielded.
//!
//! The buffer holds up to 8 MiB in total. The source falls back at once, because waiting for the
//! commit would have the server send everything twice.
//!
//! - An idle offset may pass buffered rows. Their commit is later, so the next stream sends them again.
//! - A reported rollback to a savepoint causes a fallback too, so the buffer never has to undo a row.
//! - A fallback reconnects within the same attempt. It holds the setup lock meanwhile, which standbys respect
//!   in both delivery modes.
//! - A temporary slot cannot reconnect, and the recheck of a poison event reads one event, so both use version
//!   1.

mod buffer;
mod commit_check;
mod switch;
#[cfg(test)]
mod tests;

pub(super) use buffer::{InProgress, Replay};
pub(super) use commit_check::CommitCheck;
pub(in crate::source) use switch::Protocol;
pub(crate) use switch::{ProtocolSwitch, Streaming};

/// Why a transaction must be read with protocol version 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fallback {
    #[error("the events of in-progress transactions exceed the buffer")]
    BufferFull,
    #[error("it has a logical message, which a rollback to a savepoint may have discarded")]
    LogicalMessage,
    #[error("it has a replication origin, whose LSN the server omits while streaming")]
    Origin,
    #[error("it has rolled back to a savepoint")]
    SavepointRollback,
    #[error("one of its events has the same LSN as a logical message")]
    SharedLsn,
    #[error("the server cannot confirm that its remaining subtransactions were committed")]
    UnconfirmedSubtransaction,
    #[error("it is possible that the publication or a selected table has changed since it began")]
    CatalogChanged,
    #[error("its commit could not be checked, or is waiting for a synchronous standby")]
    UncheckedCommit,
    #[error("one of its tables has become a selected table")]
    NewOutboxTable,
    #[error("the server failed to decode it")]
    ServerError,
    #[error("the server sent an unexpected message")]
    UnexpectedMessage,
}
