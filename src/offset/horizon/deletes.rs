//! The deletes that no cleanup explains. A witness shows only deletes that begin with the oldest rows, so only their
//! number shows that nothing else has deleted rows of a gap.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Horizon, XminSample};
use crate::common::table::Oid;

/// The most tables for which the stored offset counts deletes that no cleanup job has recorded.
/// With more, the offset keeps its older statistics.
const TABLES_KEPT: usize = 200;

/// The numbers of deleted rows in the Postgres statistics, for the connector's outbox tables. Offsets of
/// 0.10.0 and earlier cover only the tables that `sql/cleanup.sql` cleans up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeleteStatistics {
    /// When the server's statistics were last reset, which a crash also does.
    pub(crate) reset_us: i64,
    /// The number of deleted rows in all those tables.
    pub(crate) total: u64,
    /// By table OID: the deleted rows less those that the cleanup has recorded, unless that is 0.
    pub(crate) unexplained: BTreeMap<Oid, i64>,
}

/// Postgres statistics of deletes from outbox tables. All counted deletes that no cleanup has
/// recorded happened before `lsn`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EarlierDeletes {
    lsn: u64,
    #[serde(rename = "counts")]
    statistics: DeleteStatistics,
    /// A count of unexplained deletes has risen, and is still negative. A reset leaves the count of a table with a
    /// cleanup far below 0, so its sign no longer shows such deletes.
    #[serde(rename = "risen", default, skip_serializing_if = "std::ops::Not::not")]
    has_risen_below_zero: bool,
}

impl EarlierDeletes {
    fn has_unexplained(&self) -> bool {
        self.has_risen_below_zero || self.statistics.unexplained.values().any(|count| *count > 0)
    }
}

impl DeleteStatistics {
    pub(crate) fn unexplained_of(&self, table: Oid) -> i64 {
        self.unexplained.get(&table).copied().unwrap_or(0)
    }

    /// How many deletes the cleanups have recorded. Unlike the statistics, that number is never reset.
    fn recorded(&self) -> i64 {
        self.total.cast_signed() - self.unexplained.values().sum::<i64>()
    }
}

impl Horizon {
    /// Whether deletes that no cleanup explains may have followed the offset, given the statistics of `now`. If those
    /// do not reach back to the offset, such deletes are assumed to have continued.
    pub(crate) fn may_precede_deletes(
        &self,
        now: Option<&DeleteStatistics>,
        has_same_wal: bool,
    ) -> bool {
        let none = DeleteStatistics::default();
        let before = self
            .deletes
            .as_ref()
            .map_or(&none, |earlier| &earlier.statistics);
        let had_unexplained = self
            .deletes
            .as_ref()
            .is_some_and(EarlierDeletes::has_unexplained);
        let Some(now) = now else {
            return had_unexplained;
        };
        if now.reset_us != before.reset_us {
            let recorded_since = (now.recorded() - before.recorded()).max(0);
            return had_unexplained || now.total.cast_signed() > recorded_since;
        }
        let has_risen = now
            .unexplained
            .keys()
            .chain(before.unexplained.keys())
            .any(|table| now.unexplained_of(*table) > before.unexplained_of(*table));
        // A standby that began as a copy of the stopped primary has the same time of the reset, and older counts.
        let has_older_counts = !has_same_wal || now.total < before.total;
        has_risen || (has_older_counts && had_unexplained)
    }

    /// The stored statistics of deleted outbox rows, if they date from the LSN of `sample` or
    /// earlier, so that those deletes cannot have removed a row that was committed later.
    pub(crate) fn deletes_before(&self, sample: XminSample) -> Option<&DeleteStatistics> {
        let earlier = self.deletes.as_ref()?;
        (earlier.lsn <= sample.lsn.as_u64()).then_some(&earlier.statistics)
    }

    /// Merges delete statistics, which were read before the WAL had reached `lsn`, into the stored ones.
    pub(super) fn add_deletes(&mut self, mut lsn: u64, mut statistics: DeleteStatistics) {
        let earlier = self
            .deletes
            .as_ref()
            .filter(|earlier| earlier.statistics.reset_us == statistics.reset_us);
        let mut has_risen_below_zero = earlier.is_some_and(|earlier| earlier.has_risen_below_zero);
        // A dropped partition takes its deletes out of the total.
        if let Some(earlier) = earlier
            && earlier.statistics.total <= statistics.total
        {
            // The statistics lag behind the cleanup's own count, which lowers the difference for a while.
            let known = &earlier.statistics;
            has_risen_below_zero |= statistics
                .unexplained
                .iter()
                .any(|(table, count)| known.unexplained_of(*table) < *count && *count < 0);
            statistics.unexplained = known
                .unexplained
                .keys()
                .chain(statistics.unexplained.keys())
                .map(|table| {
                    let count = statistics.unexplained_of(*table);
                    (*table, count.max(known.unexplained_of(*table)))
                })
                .filter(|(_, count)| *count != 0)
                .collect();
            if statistics.unexplained == known.unexplained {
                lsn = earlier.lsn;
            }
        }
        if statistics.unexplained.len() <= TABLES_KEPT {
            self.deletes = Some(EarlierDeletes {
                lsn,
                statistics,
                has_risen_below_zero,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::at_second;
    use super::*;

    /// From the time of the reset, the counted deletes, and those that the cleanup has recorded.
    fn statistics((reset_us, total, recorded): (i64, u64, i64)) -> DeleteStatistics {
        DeleteStatistics {
            reset_us,
            total,
            unexplained: [(Oid(7), total.cast_signed() - recorded)].into(),
        }
    }

    #[test]
    fn an_earlier_reset_hides_no_delete_from_a_later_one() {
        for (readings, expected) in [
            (&[(2, 0, 100), (2, 5, 105)][..], false),
            (&[(2, 0, 100), (2, 6, 105)], true),
            (&[(2, 0, 100), (2, 6, 105), (2, 8, 107)], true),
            // The statistics lag behind the cleanup's own count.
            (&[(2, 0, 100), (2, 0, 105), (2, 5, 105)], false),
            (&[(1, 0, 5), (1, 5, 5)], false),
        ] {
            let mut horizon = Horizon::default();
            for reading in readings {
                horizon.add_deletes(1, statistics(*reading));
            }
            let stored = Horizon::decode(&horizon.encode()).unwrap();
            let found = stored.may_precede_deletes(Some(&statistics((3, 0, 107))), true);
            assert_eq!(found, expected, "{readings:?}");
        }
    }

    #[test]
    fn deletes_count_since_the_offset_and_earlier_ones_only_if_the_statistics_were_lost() {
        for (before, now, has_same_wal, expected) in [
            ((1, 0, 0), Some((1, 0, 0)), true, false),
            ((1, 0, 0), Some((1, 1, 0)), true, true),
            ((1, 5, 0), Some((1, 5, 0)), true, false),
            ((1, 5, 4), Some((1, 9, 8)), true, false),
            ((1, 5, 4), Some((1, 10, 8)), true, true),
            // A restored disk has older statistics.
            ((1, 5, 0), Some((1, 5, 0)), false, true),
            ((1, 5, 5), Some((1, 3, 3)), false, false),
            // So has a standby that was copied from such a disk.
            ((1, 5, 0), Some((1, 0, 0)), true, true),
            ((1, 5, 5), Some((1, 0, 5)), true, false),
            // A crash or a failover.
            ((1, 5, 0), Some((2, 0, 0)), true, true),
            ((1, 5, 5), Some((2, 0, 5)), true, false),
            ((1, 5, 5), Some((2, 2, 7)), true, false),
            ((1, 5, 5), Some((2, 3, 7)), true, true),
            // A standby.
            ((1, 5, 5), None, true, false),
            ((1, 5, 4), None, true, true),
        ] {
            let mut horizon = Horizon::default();
            horizon.add_deletes(1, statistics(before));
            let found = horizon.may_precede_deletes(now.map(statistics).as_ref(), has_same_wal);
            assert_eq!(found, expected, "{before:?} {now:?} {has_same_wal}");
        }
    }

    #[test]
    fn a_lower_count_is_taken_only_after_a_reset_or_a_dropped_partition() {
        let mut horizon = Horizon::default();
        let mut add = |second, reset_us, total, unexplained| {
            let sample = at_second(second).0;
            let statistics = DeleteStatistics {
                reset_us,
                total,
                unexplained: [(Oid(7), unexplained)].into(),
            };
            horizon.add_deletes(sample.lsn.as_u64(), statistics);
            assert_eq!(Horizon::decode(&horizon.encode()).as_ref(), Some(&horizon));
            let count = |at| Some(horizon.deletes_before(at)?.unexplained_of(Oid(7)));
            (count(at_second(second - 1).0), count(sample))
        };
        assert_eq!(add(1, 1, 10, 2), (None, Some(2)));
        assert_eq!(add(2, 1, 10, -3), (Some(2), Some(2)));
        assert_eq!(add(3, 1, 16, 3), (None, Some(3)));
        assert_eq!(add(4, 1, 14, 1), (None, Some(1)));
        assert_eq!(add(5, 2, 14, -9), (None, Some(-9)));
    }
}
