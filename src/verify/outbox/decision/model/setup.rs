//! The table, application, topic and connector of a history.

use fastrand::Rng;

use super::world::HOUR;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    None,
    OfAggregate,
    /// The simulated table has a column of aggregate versions, which start again at 1 when an
    /// aggregate is deleted and recreated.
    OfRecreated,
    /// A column `version` with the payload's schema version.
    OfSchema,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cleanup {
    None,
    Recorded,
    Unrecorded,
    /// Each outbox row is deleted by the transaction that inserts it.
    AtOnce,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    /// How far the time column is from UTC, in milliseconds; `None` if the table has no time column.
    pub(super) zone: Option<i64>,
    pub(super) version: Version,
    pub(super) has_sequence: bool,
    pub(super) has_commit_times: bool,
    pub(super) writers: usize,
    pub(super) has_savepoints: bool,
    pub(super) has_updates: bool,
    pub(super) has_rewrites: bool,
    pub(super) cleanup: Cleanup,
    /// The simulated outbox table shares its schema with another, named `outbox`, whose cleanup job
    /// records up to which time it has deleted rows.
    pub(super) is_second_table: bool,
    pub(super) is_compacted: bool,
    pub(super) is_shared: bool,
    pub(super) has_column_timestamps: bool,
    pub(super) has_delete_records: bool,
    pub(super) has_topic_moves: bool,
    pub(super) is_exactly_once: bool,
    pub(super) skips_existing_rows: bool,
    pub(super) has_horizon: bool,
    pub(super) has_fork: bool,
    pub(super) has_dump: bool,
}

impl Setup {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut pick = |count: usize| rng.usize(..count);
        let (has_fork, has_dump) = [(true, false), (false, true)]
            .get(pick(10))
            .copied()
            .unwrap_or_default();
        let cleanup = match pick(17) {
            _ if has_fork => Cleanup::None,
            0..8 => Cleanup::None,
            8..12 => Cleanup::Recorded,
            12..16 => Cleanup::Unrecorded,
            _ => Cleanup::AtOnce,
        };
        Self {
            zone: [
                None,
                None,
                Some(0),
                Some(0),
                Some(9 * HOUR),
                Some(-8 * HOUR),
            ][pick(6)],
            version: [
                Version::None,
                Version::None,
                Version::OfAggregate,
                Version::OfRecreated,
                Version::OfSchema,
            ][pick(5)],
            has_sequence: pick(4) == 0,
            has_commit_times: pick(5) == 0,
            writers: [1, 2, 4][pick(3)],
            has_savepoints: pick(2) == 0,
            // A fork would have to undo these.
            has_updates: pick(6) == 0 && !has_fork,
            has_rewrites: pick(6) == 0 && !has_fork,
            cleanup,
            is_second_table: cleanup != Cleanup::Recorded && pick(3) == 0,
            is_compacted: pick(3) == 0,
            is_shared: pick(5) == 0,
            has_column_timestamps: pick(5) == 0,
            has_delete_records: pick(5) == 0,
            has_topic_moves: pick(6) == 0,
            is_exactly_once: pick(3) == 0,
            skips_existing_rows: pick(5) == 0,
            has_horizon: pick(5) > 0 || has_fork,
            has_fork,
            has_dump,
        }
    }
}
