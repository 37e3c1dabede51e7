//! The names of the members that walpost adds to Debezium's offset. They are a stored format.

use crate::offset::Mode;

// In the order in which they are written. The identity follows `WAL`.
/// Marks an offset inside a transaction whose updates were merged into its outbox rows. Without it, as in an offset of
/// Debezium or 0.10.0, the rows before the offset may have been published without their updates.
pub(super) const MERGED: &str = "walpost_merged";
pub(super) const WAL: &str = "walpost_wal";
pub(super) const PUBLICATION: &str = "walpost_publication";
pub(super) const PREVIOUS_PUBLICATION: &str = "walpost_previous_publication";
pub(super) const FORMER_DATABASES: &str = "walpost_former_databases";
pub(super) const STARTED_MS: &str = "walpost_started_ms";
pub(super) const ROUTING: &str = "walpost_routing";
pub(super) const HOST: &str = "walpost_host";
/// The major and minor version whose start has stored the offset, such as `"0.10"`; absent before 0.10.0. `check` and
/// `shadow` name the defaults that have changed since.
pub(super) const RELEASE: &str = "walpost_release";
pub(crate) const TABLES: &str = "walpost_tables";
pub(crate) const LOST_ROOTS: &str = "walpost_lost_roots";
pub(crate) const WORK: &str = "walpost_snapshots";
pub(crate) const KNOWN: &str = "walpost_snapshot_tables";
pub(crate) const HIDDEN_NAMES: &str = "walpost_hidden_names";
pub(crate) const TOPICS: &str = "walpost_topics";
pub(super) const SOURCE_TIME_US: &str = "walpost_source_time_us";
pub(super) const POSSIBLE_LOSSES: &str = "walpost_drift";
pub(super) const LASTING_LOSSES: &str = "walpost_losses";
pub(super) const HORIZON: &str = "walpost_horizon";
pub(super) const STOPPED_BEHIND: &str = "walpost_stopped_behind";
pub(super) const TABLE_WAIT: &str = "walpost_table_wait";

// Only the two records of a split offset have these; see `split` and `backlog`.
pub(crate) const WRITTEN_MS: &str = "walpost_tables_ms";
pub(crate) const COMPRESSED: &str = "walpost_tables_zstd";
pub(crate) const HASH: &str = "walpost_tables_sha256";
pub(crate) const BACKLOG: &str = "walpost_snapshots_backlog";
pub(crate) const CURSOR: &str = "walpost_snapshots_cursor";
pub(crate) const INSERT_AT: &str = "walpost_snapshots_insert_at";

// Only the record that outlasts a reset has these; see `kept`.
pub(crate) const KEPT_NAMES: &str = "walpost_hidden_names_zstd";
pub(crate) const KEPT_DATABASE: &str = "walpost_hidden_names_database";

/// The members for the system identifier, timeline, slot and database. Their names record the mode:
/// 0.3.0 takes an offset of change events for Debezium's, and so does not apply its default router.
pub(super) fn identity(mode: Mode) -> [&'static str; 4] {
    match mode {
        Mode::Outbox => [
            "walpost_system_id",
            "walpost_timeline",
            "walpost_slot",
            "walpost_database",
        ],
        Mode::ChangeEvents => [
            "walpost_changes_system_id",
            "walpost_changes_timeline",
            "walpost_changes_slot",
            "walpost_changes_database",
        ],
    }
}
