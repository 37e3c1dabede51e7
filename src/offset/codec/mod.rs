//! The key and value of an offset, in the format that Debezium uses in Connect's offsets topic. No I/O.
//!
//! walpost adds members with the prefix `walpost_`, which Debezium ignores. No other module spells the
//! name of a member.

mod key;
mod metadata;
pub(super) mod names;
mod position;
#[cfg(test)]
mod release_tests;
pub(crate) mod row_keys;
#[cfg(test)]
mod tests;

use serde_json::{Map, Value};

pub(super) use self::key::{
    KeyMatch, decode_key, key, match_key, may_be_key_of_walpost, tables_key,
};
use super::draft::Draft;
use super::{Metadata, Mode, Offset, Partial, StoredOffset};
use crate::common::lsn::ResumePoint;

/// The members of an offset as they were read. An offset that is written again thus keeps its unknown and
/// invalid members, and their order.
#[derive(Debug)]
pub(super) struct Members(Map<String, Value>);

pub(super) fn decode(members: Map<String, Value>) -> Offset {
    Offset {
        stored: StoredOffset::decode(&members),
        metadata: metadata::decode(&members),
        members: Members(members),
    }
}

/// Encodes a new offset at `at`, with the delivered part of the next transaction.
pub(super) fn encode(at: ResumePoint, partial: Option<Partial>, metadata: Metadata) -> Draft {
    metadata::encode(position::encode(at, partial), metadata)
}

/// Encodes a new offset that marks a snapshot as in progress.
pub(super) fn encode_unfinished_snapshot(metadata: Metadata) -> Draft {
    metadata::encode(position::encode_unfinished_snapshot(), metadata)
}

/// Makes the next start take a snapshot, and keeps the other members.
pub(super) fn mark_snapshot_unfinished(draft: &mut Draft) {
    draft.members.extend(position::encode_unfinished_snapshot());
}

/// Encodes `offset` as it was read, except for the members that `changes` has.
pub(super) fn encode_again(offset: &Offset, changes: Metadata) -> Draft {
    metadata::encode(offset.members.0.clone(), changes)
}

/// Encodes an operator's offset with the connector's `metadata`. It may be a copy of an old offset or of
/// another server's, so it loses the members that would mislead a start.
pub(super) fn encode_supplied(supplied: Offset, metadata: Metadata) -> Draft {
    let Members(mut members) = supplied.members;
    if supplied.metadata.identity != metadata.identity {
        members.shift_remove(names::WAL);
    }
    if metadata.mode == Some(Mode::ChangeEvents) && metadata.source_time_us.is_none() {
        members.shift_remove(names::SOURCE_TIME_US);
    }
    if metadata.horizon.is_none() {
        members.shift_remove(names::HORIZON);
    }
    metadata::encode(members, metadata)
}

/// Whether an offset was stored for an outbox or for change events; `None` if Debezium wrote it.
pub(super) fn decode_mode(members: &Map<String, Value>) -> Option<Mode> {
    [Mode::Outbox, Mode::ChangeEvents]
        .into_iter()
        .find(|mode| members.contains_key(names::identity(*mode)[0]))
}

/// Whether a stored value records nothing but a wait for a table. It is then no offset, and binds the
/// connector to no server, slot or mode.
pub(super) fn is_only_table_wait(members: &Map<String, Value>) -> bool {
    metadata::decode_table_wait(members).is_some() && decode_mode(members).is_none()
}

impl Members {
    pub(super) fn is_only_table_wait(&self) -> bool {
        is_only_table_wait(&self.0)
    }

    pub(super) fn has_known_tables(&self) -> bool {
        self.0.contains_key(names::KNOWN)
    }

    /// The tables whose incremental snapshots Debezium had not finished.
    pub(super) fn debezium_snapshots(&self) -> Option<&str> {
        position::debezium_snapshots(&self.0)
    }

    /// What is certainly delivered of the offset's `partial` transaction of change events.
    pub(super) fn whole_rows(&self, partial: Partial) -> Option<Partial> {
        position::whole_rows(partial, &self.0)
    }
}
