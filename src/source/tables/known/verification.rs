//! The result of `walpost verify`, and what it does to the marks of its tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::KnownTables;
use crate::common::table::Oid;
use crate::observability::{LastComparison, MarkCause, MarkKind};
use crate::source::tables::listing::Destination;

/// The result of comparing topics with their tables, which `walpost verify` sends to the running
/// connector.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ComparisonResult {
    pub(crate) summary: LastComparison,
    pub(crate) is_repair: bool,
    pub(crate) tables: Vec<TableResult>,
}

/// Identifies a table and its definition at the time when its comparison with the topic began.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct TableVersion {
    pub(crate) oid: Oid,
    pub(crate) checksum: u32,
    /// The end of the WAL when the comparison of the table began.
    pub(crate) lsn: u64,
    /// Where the command's file sends the table's records. `None` for a root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) destination: Option<Destination>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TableResult {
    pub(crate) version: TableVersion,
    pub(crate) stale_values: Evidence,
    pub(crate) leftover_rows: Evidence,
    pub(crate) old_keys: Evidence,
}

/// Whether a comparison has found, ruled out or left open one [`MarkKind`] of difference between a
/// topic and its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Evidence {
    Absent,
    Unknown,
    Found,
}

impl TableResult {
    pub(crate) fn evidence(&self, kind: MarkKind) -> Evidence {
        match kind {
            MarkKind::StaleValues => self.stale_values,
            MarkKind::LeftoverRows => self.leftover_rows,
            MarkKind::OldKeys => self.old_keys,
            MarkKind::DeletedRows | MarkKind::Unknown => Evidence::Unknown,
        }
    }
}

impl KnownTables {
    /// Clears the marks that a run of `walpost verify` has disproved, and marks the tables in which it found
    /// differences. `checksums` has each table's definition checksum by OID, read after the comparison; a table
    /// that has changed keeps its marks.
    pub(crate) fn apply_comparison(
        &mut self,
        comparison: &ComparisonResult,
        checksums: &BTreeMap<Oid, u32>,
    ) {
        for result in &comparison.tables {
            self.apply_result(result, comparison.is_repair, checksums);
        }
        self.last_comparison = Some(comparison.summary.clone());
    }

    /// [`Self::apply_comparison`] for one table. Returns the causes that say what it has newly found.
    pub(crate) fn apply_result(
        &mut self,
        result: &TableResult,
        is_repair: bool,
        checksums: &BTreeMap<Oid, u32>,
    ) -> Vec<MarkCause> {
        let version = result.version;
        let oid = version.oid;
        let mut found = Vec::new();
        let Some(checksum) = checksums.get(&oid) else {
            return found;
        };
        let may_lack_rows = self.may_lack_rows(oid);
        let was_newly_marked = self.is_marked(oid) && self.doubts.newly_marked.contains(&oid);
        // A file with other settings has looked at another topic, or for other keys.
        let has_same_settings = version
            .destination
            .zip(self.destination(oid))
            .is_none_or(|(compared, stored)| compared == stored.current);
        if has_same_settings
            && *checksum == version.checksum
            && self.mark(oid).is_none_or(|mark| mark.lsn <= version.lsn)
        {
            self.clear(oid, |kind| result.evidence(kind) == Evidence::Absent);
            if result.leftover_rows == Evidence::Absent {
                self.doubts.kept_rows.remove(&oid);
            }
            if result.stale_values == Evidence::Absent {
                self.doubts.kept_values.remove(&oid);
            }
        }
        // A table must have a mark while it is known to differ.
        for cause in [MarkCause::RowsDiffer, MarkCause::OrphansFound] {
            if result.evidence(cause.kind()) == Evidence::Found
                && (is_repair || !self.has_mark(oid, cause.kind()))
                && self.raise(oid, cause, version.lsn)
            {
                found.push(cause);
            }
        }
        // That the topic has no leftover rows does not show that it has all rows.
        if may_lack_rows && result.stale_values != Evidence::Absent && !self.may_lack_rows(oid) {
            let is_snapshot_due = self.needs_snapshot(oid);
            self.raise(oid, MarkCause::RowsUnsent, version.lsn);
            // A comparison starts no automatic snapshot.
            if !is_snapshot_due {
                self.note_queued_snapshot(oid);
            }
        }
        // Nor does it call for another comparison.
        if !was_newly_marked {
            self.doubts.newly_marked.remove(&oid);
        }
        found
    }
}
