//! One replication slot as a stream of committed rows, with bounded memory.
//!
//! Owns: the format of the stream, the slot and the publication, the catalog, the snapshot. Never: a
//! topic, a Kafka client, a position that was not stored first.
//!
//! - What only change events need travels in `Details`, beside a `Change` or a `LogicalMessage`.
//! - A snapshot or recovery keeps its locks, which protect unread rows. A second session warns when it blocks
//!   another.
//! - Children of an outbox by `INHERITS` are stored in the offset like partitions. They take their parent's
//!   name, because Postgres has no `publish_via_partition_root` for them, and the parent's predicates and
//!   column masks must apply.

mod awaited_tables;
pub(crate) mod catalog;
mod change_events;
pub(crate) mod incremental;
mod listing;
mod named;
mod outbox;
mod ownership;
pub(crate) mod pgoutput;
mod preflight;
mod publication;
mod resolved;
pub(crate) mod row;
mod row_access;
mod selected;
mod server;
mod session_factory;
mod slot;
mod snapshot;
mod stream;
pub(crate) mod tables;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;

pub(crate) use awaited_tables::{
    TableWrites, early_slot_has_all_rows, find_table_wait, has_waited_for_tables,
    may_publish_new_table, position_before_tables, state_at_registration,
};
pub(crate) use catalog::{Catalog, CatalogListing, LateTable, UpdateCount};
pub(crate) use change_events::{
    ChangeSnapshot, ChangedTables, Deselected, follow_outboxes, is_change_table,
};
pub(crate) use listing::list_catalog;
pub(crate) use named::{EntryTest, unmatched_entries};
pub(crate) use outbox::discovery::{OutboxColumns, OutboxTable};
pub(crate) use outbox::rows::{
    BlockRange, CLEANUP_AGE_DAYS, CleanupPart, CleanupParts, CleanupSigns, ComparedTable,
    Condition, FoundRow, KeyNumbers, OrderedRead, OutboxReader, RowColumns, RowDetails, RowEvent,
    RowFilters, RowId, RowPlace, Selection, TableActivity, TableSummary, TableSurvey,
    UNKNOWN_COMMAND, VersionSample, counted_changes, estimated_bytes,
};
#[cfg(test)]
pub(crate) use outbox::rows::{CleanupRun, has_cutoff};
pub(crate) use ownership::Inventory;
pub(crate) use preflight::Preflight;
pub(crate) use preflight::{
    PlanRequest, PublicationPlan, RouteTable, TableRouter, TableRouting, UnroutedTable,
    publication_problems, read_coverage,
};
pub(crate) use publication::PublicationReport;
pub(crate) use publication::coverage::Coverage;
pub(crate) use publication::coverage::merge_problems;
pub(crate) use publication::draft::{TABLES_PER_TRANSACTION, create_in_batches};
pub(crate) use publication::prepare_publication;
pub(crate) use publication::probe::{ProbedSlot, slot_lacks_publication};
pub(crate) use publication::provisional::{
    create_provisional_publication, release_provisional_publication,
};
pub(crate) use publication::replica_identity::{
    IdentityConflict, full_identity_conflict, instead_of_full_identity, key_identity_steps,
    set_identities, toast_remedy, with_planned_identities,
};
pub(crate) use publication::switch::PublicationSwitch;
pub(crate) use publication::updates::{PublishedUpdates, gains_updates, publish_option};
pub(crate) use resolved::{ColumnRule, ResolvedTable, RuleNames};
pub(crate) use selected::SelectedTables;
pub(crate) use server::Server;
pub(crate) use server::synchronous::SYNCHRONOUS_STANDBY;
pub(crate) use server::visibility::Visibility;
pub(crate) use session_factory::SessionFactory;
pub(crate) use slot::ReplicationSlot;
pub(crate) use slot::holder::{SlotHolder, UNIDENTIFIED_HOLDER};
pub(crate) use slot::holder_settings::HolderSettings;
pub(crate) use slot::lock::SetupLock;
pub(crate) use slot::replication::{CreatedSlot, Foreign, Replication, StartOptions};
pub(crate) use slot::temporary::TemporaryStream;
pub(crate) use slot::undelivered::UndeliveredChanges;
pub(crate) use slot::{Holder, ServerSample, SlotState};
pub(crate) use snapshot::existing_rows::may_have_rows;
pub(crate) use snapshot::slot_rows::leave_out_inserts;
pub(crate) use snapshot::{SnapshotProgress, SnapshotReader};
pub(crate) use snapshot::{check_snapshot, check_snapshot_and_partitions};
pub(crate) use stream::Source;
pub(crate) use stream::facts::StreamFacts;
pub(crate) use stream::protocol_v2::{ProtocolSwitch, Streaming};
pub(crate) use stream::transaction::Unfinished;
pub(crate) use stream::{Replayed, WalReplay};
pub(crate) use tables::{Hiding, LastListing, LostRestriction};

/// Prefix of logical messages that only mark a position. No source hands them on.
pub(crate) const MARKER_PREFIX: &str = "walpost";
