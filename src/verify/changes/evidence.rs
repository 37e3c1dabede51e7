//! What a comparison proves about the marks of its tables. Pure.

use super::report::{KeyStatus, Report, TableReport};
use super::units::Unit;
use crate::common::lsn::Lsn;
use crate::source::tables::{
    CapturedTables, Evidence, PartitionedTable, TableResult, TableVersion,
};

/// A partitioned table none of whose former partitions has left a topic behind.
#[derive(Debug)]
pub(super) struct ComparedRoot {
    version: TableVersion,
    /// The units whose topics may still have the rows of such a partition.
    units: Vec<String>,
}

impl ComparedRoot {
    pub(super) fn new(root: &PartitionedTable, units: &[Unit<'_>], began: Lsn) -> Self {
        let units = units
            .iter()
            .filter(|it| root.leaves.contains_key(&it.first.origin.oid));
        Self {
            version: TableVersion {
                oid: root.oid,
                checksum: root.version(),
                lsn: began.as_u64(),
                destination: None,
            },
            units: units.map(|it| it.label().to_owned()).collect(),
        }
    }
}

impl TableReport {
    fn evidence(&self, differences: &[KeyStatus], doubts: &[KeyStatus]) -> Evidence {
        if self.count(|it| differences.contains(&it)) > 0 {
            Evidence::Found
        } else if self.refusal.is_some() || self.count(|it| doubts.contains(&it)) > 0 {
            Evidence::Unknown
        } else {
            Evidence::Absent
        }
    }

    fn stale_values(&self) -> Evidence {
        self.evidence(
            &[KeyStatus::Missing, KeyStatus::Stale, KeyStatus::Poison],
            &[
                KeyStatus::Incomplete,
                KeyStatus::Expired,
                KeyStatus::Unordered,
                KeyStatus::Foreign,
            ],
        )
    }

    fn leftover_rows(&self) -> Evidence {
        if self.drops_deletes {
            self.evidence(&[], &[KeyStatus::Orphaned, KeyStatus::Unordered])
        } else {
            self.evidence(&[KeyStatus::Orphaned], &[KeyStatus::Unordered])
        }
    }

    fn old_keys(&self) -> Evidence {
        match &self.old_keys {
            // The comparison has not looked for them.
            None => Evidence::Unknown,
            Some(old) if old.count > 0 => Evidence::Found,
            Some(_) => self.evidence(
                &[],
                &[
                    KeyStatus::Orphaned,
                    KeyStatus::Unordered,
                    KeyStatus::Foreign,
                ],
            ),
        }
    }
}

impl Report {
    /// Records how the `units` were defined when their comparison `began`.
    pub(super) fn set_versions(
        &mut self,
        units: &[Unit<'_>],
        captured: &CapturedTables,
        began: Lsn,
    ) {
        for unit in units {
            if let Some(report) = self.tables.get_mut(unit.label()) {
                let versions = unit.tables().map(|table| TableVersion {
                    oid: table.origin.oid,
                    checksum: captured.version_of(table),
                    lsn: began.as_u64(),
                    destination: Some(table.definition.shape.destination),
                });
                report.versions = versions.collect();
            }
        }
    }

    pub(crate) fn results(&self) -> Vec<TableResult> {
        let mut results = Vec::new();
        for table in self.tables.values() {
            results.extend(table.versions.iter().map(|version| TableResult {
                version: *version,
                stale_values: table.stale_values(),
                leftover_rows: table.leftover_rows(),
                old_keys: table.old_keys(),
            }));
        }
        for root in &self.roots {
            let mut units = root.units.iter().map(|label| self.tables.get(label));
            if units.all(|unit| unit.is_some_and(|it| it.leftover_rows() == Evidence::Absent)) {
                results.push(TableResult {
                    version: root.version,
                    stale_values: Evidence::Unknown,
                    leftover_rows: Evidence::Absent,
                    old_keys: Evidence::Unknown,
                });
            }
        }
        results
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::changes::report::TableRefusal;

    #[test]
    fn expired_records_leave_no_doubt_about_leftover_rows() {
        let aged = TableReport {
            has_lost_start: true,
            counts: [(KeyStatus::Equal, 1), (KeyStatus::Expired, 1)].into(),
            ..TableReport::default()
        };
        assert_eq!(aged.stale_values(), Evidence::Unknown);
        assert_eq!(aged.leftover_rows(), Evidence::Absent);
        assert_eq!(aged.old_keys(), Evidence::Unknown);
        assert_eq!(
            TableReport::refused(TableRefusal::unsupported("no key")).leftover_rows(),
            Evidence::Unknown
        );
    }
}
