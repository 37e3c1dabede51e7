//! Evidence that an altered publication has had no other options than those of the listings.
//!
//! Each new version of a row that a listing shows accounts for one update of `pg_publication`. If the server has
//! counted no further update, no version lay in between. Its count lags, so a count that is too high is conclusive at
//! once, but a matching one only after every session has reported.
//!
//! There is no such evidence after two alterations between listings, before Postgres 15, on a replica, with
//! `track_counts=off`, after a restart of the server or a reset of its statistics, or while a session stays in one
//! transaction, as `pg_dump` does. The topics then count as outdated.

use crate::source::catalog::{PublicationRows, UpdateCount};

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct UpdateTally {
    /// It has no update that is newer than `rows`. A count that lags can only cause a false alarm.
    pub(crate) count: UpdateCount,
    pub(crate) rows: PublicationRows,
    /// The publication was altered, and `count` is what the server must show once every session has reported.
    pub(crate) is_pending: bool,
}

/// The result of waiting until every session has reported its updates.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum StatisticsWait {
    #[default]
    Unfinished,
    Failed,
    /// The count has every update up to these rows.
    Complete(UpdateCount, PublicationRows),
}

#[derive(Debug, PartialEq)]
pub(crate) enum OptionsHistory {
    Unchanged,
    MayHaveChanged,
    /// Unchanged, if the statistics confirm this tally.
    Pending(UpdateTally),
}

impl UpdateTally {
    /// Judges the time between this tally and the `listed` one.
    pub(crate) fn history_until(&self, listed: &Self, wait: &StatisticsWait) -> OptionsHistory {
        let altered = listed
            .rows
            .xids
            .iter()
            .filter(|(oid, xid)| self.rows.xids.get(*oid).is_some_and(|old| old != *xid))
            .count();
        let expected = UpdateCount {
            since_us: self.count.since_us,
            updates: self.count.updates.saturating_add(altered as u64),
        };
        if listed.rows.settings != self.rows.settings
            || listed.count.since_us != expected.since_us
            || listed.count.updates > expected.updates
        {
            return OptionsHistory::MayHaveChanged;
        }
        match wait {
            StatisticsWait::Failed => OptionsHistory::MayHaveChanged,
            StatisticsWait::Complete(count, rows) if *rows == listed.rows => {
                if *count == expected {
                    OptionsHistory::Unchanged
                } else {
                    OptionsHistory::MayHaveChanged
                }
            }
            StatisticsWait::Complete(..) | StatisticsWait::Unfinished => {
                OptionsHistory::Pending(Self {
                    count: expected,
                    rows: listed.rows.clone(),
                    is_pending: true,
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::OptionsHistory::{MayHaveChanged, Pending, Unchanged};
    use super::*;
    use crate::common::table::Oid;
    use crate::common::xid::Xid;

    /// With the transactions of the connector's publication and of another one.
    fn tally(updates: u64, own: u32, other: u32) -> UpdateTally {
        UpdateTally {
            count: UpdateCount {
                since_us: 1,
                updates,
            },
            rows: PublicationRows {
                settings: 0,
                xids: BTreeMap::from([(Oid(1), Xid::new(own)), (Oid(2), Xid::new(other))]),
            },
            is_pending: false,
        }
    }

    fn pending(updates: u64, own: u32, other: u32) -> UpdateTally {
        UpdateTally {
            is_pending: true,
            ..tally(updates, own, other)
        }
    }

    fn complete(tally: &UpdateTally) -> StatisticsWait {
        StatisticsWait::Complete(tally.count, tally.rows.clone())
    }

    #[test]
    fn a_complete_count_must_have_one_update_for_each_new_version() {
        for (listed, expected) in [
            (tally(6, 11, 20), Unchanged),
            (tally(7, 11, 21), Unchanged),
            (tally(5, 11, 20), MayHaveChanged),
            (tally(7, 11, 20), MayHaveChanged),
            (tally(8, 11, 21), MayHaveChanged),
        ] {
            let history = tally(5, 10, 20).history_until(&listed, &complete(&listed));
            assert_eq!(history, expected, "{listed:?}");
        }
    }

    #[test]
    fn other_settings_lost_statistics_and_a_surplus_need_no_wait() {
        let mut other_settings = tally(6, 11, 20);
        other_settings.rows.settings = 1;
        let mut reset = tally(6, 11, 20);
        reset.count.since_us = 2;
        for listed in [other_settings, reset, tally(7, 11, 20)] {
            let history = tally(5, 10, 20).history_until(&listed, &StatisticsWait::Unfinished);
            assert_eq!(history, MayHaveChanged, "{listed:?}");
        }
    }

    #[test]
    fn a_matching_count_proves_nothing_until_every_session_has_reported() {
        let listed = tally(6, 11, 20);
        let waiting = pending(6, 11, 20);
        let history = tally(5, 10, 20).history_until(&listed, &StatisticsWait::Unfinished);
        assert_eq!(history, Pending(waiting.clone()));
        for wait in [StatisticsWait::Failed, complete(&tally(7, 11, 20))] {
            assert_eq!(waiting.history_until(&listed, &wait), MayHaveChanged);
        }
        assert_eq!(
            waiting.history_until(&listed, &complete(&listed)),
            Unchanged
        );
    }

    #[test]
    fn a_further_version_needs_a_further_wait() {
        let wait = complete(&tally(6, 11, 20));
        let history = pending(6, 11, 20).history_until(&tally(6, 12, 20), &wait);
        assert_eq!(history, Pending(pending(7, 12, 20)));
    }
}
