//! What a destructive step loses, for the messages that advise it. A message names the lossless way first.
//!
//! An application may delete each outbox row at once, so the slot can have the only copy of an event.

/// For advice to drop a slot.
pub(crate) const OF_DROPPED_SLOT: &str =
    "dropping a slot loses the events that it has not delivered";

/// For advice to close an outbox's gap from its table.
pub(crate) const OF_DELETED_ROWS: &str = "a recovery or a snapshot publishes only rows that still exist, \
    so the gap's deleted rows and logical messages are lost";

/// For advice to set `snapshot.mode=no_data`.
pub(crate) const OF_NO_SNAPSHOT: &str = "without a snapshot, the existing rows are not published";

/// The remedy if the server has no free slot.
pub(crate) const FREE_A_SLOT: &str = "all replication slots are in use; raise max_replication_slots, or \
    drop an unused slot, which loses the events that it has not delivered; an inactive slot may belong to \
    a stopped connector";

/// The remedy for a source's offset that cannot be read.
pub(crate) const REPLACE_OFFSET: &str = "run \"walpost offsets set\" with the slot's confirmed_flush_lsn, \
    which keeps the events in the slot; a later LSN loses the events before it, and \
    \"walpost offsets reset\" can lose those of deleted rows if the next start takes a snapshot";
