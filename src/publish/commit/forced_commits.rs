//! With exactly-once delivery: where the next attempt has to commit.
//!
//! A Kafka transaction holds many Postgres transactions, and a failure aborts them all. If the same
//! failure recurs, the transactions before its cause would never become visible. So the next attempt
//! commits after 1, 2, 4, ... of them, which reaches the cause in a few attempts and costs little if the
//! failure does not recur.

use std::ops::RangeInclusive;

use crate::common::lsn::Lsn;

/// Complete Postgres transactions that were aborted with their Kafka transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::publish) struct Aborted {
    /// The end of the last one.
    pub(in crate::publish) until: Lsn,
    /// Kafka failed, so one of them may be the cause. Otherwise the cause came after them.
    pub(in crate::publish) by_kafka: bool,
}

/// The Postgres transactions after which a commit is forced. Each attempt counts in its own copy.
#[derive(Debug, Clone, Default)]
pub(in crate::publish) struct ForcedCommits {
    /// The ends of the Postgres transactions that are counted.
    range: Option<RangeInclusive<Lsn>>,
    counted: u64,
    /// The stored offset when the range was planned.
    stored: Option<Lsn>,
}

impl ForcedCommits {
    /// Plans the next attempt, and returns whether it can commit more than the last one did.
    pub(in crate::publish) fn plan(&mut self, aborted: Aborted, stored: Option<Lsn>) -> bool {
        let first = if aborted.by_kafka {
            Lsn::MIN
        } else {
            aborted.until
        };
        let was_tried = self
            .range
            .as_ref()
            .is_some_and(|range| range.contains(&first));
        let has_advanced = stored > self.stored;
        self.range = Some(first..=aborted.until);
        self.stored = stored;
        has_advanced || !was_tried
    }

    /// Counts a Postgres transaction that ends at `end`, and returns whether to commit after it.
    pub(in crate::publish) fn is_due_after(&mut self, end: Lsn) -> bool {
        let Some(range) = self.range.as_ref().filter(|range| range.contains(&end)) else {
            return false;
        };
        self.counted += 1;
        self.counted.is_power_of_two() || end == *range.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lsn(raw: u64) -> Lsn {
        Lsn::new(raw).unwrap()
    }

    #[test]
    fn a_known_boundary_takes_one_commit() {
        let mut forced = ForcedCommits::default();
        let aborted = Aborted {
            until: lsn(20),
            by_kafka: false,
        };
        assert!(forced.plan(aborted, Some(lsn(10))));
        let mut attempt = forced.clone();
        assert!(
            (11..30)
                .filter(|end| attempt.is_due_after(lsn(*end)))
                .eq([20])
        );
        assert!(!forced.plan(aborted, Some(lsn(10))), "it has not helped");
    }

    #[test]
    fn everything_before_a_rejected_transaction_is_committed_in_a_few_attempts() {
        for rejected in [11, 12, 777, 10_000] {
            let mut forced = ForcedCommits::default();
            let mut stored = 10;
            let mut until = 10_000;
            let mut commits = 0;
            while forced.plan(
                Aborted {
                    until: lsn(until),
                    by_kafka: true,
                },
                Some(lsn(stored)),
            ) {
                let mut attempt = forced.clone();
                for end in (stored + 1..=10_000).filter(|end| attempt.is_due_after(lsn(*end))) {
                    commits += 1;
                    if end >= rejected {
                        until = end;
                        break;
                    }
                    stored = end;
                }
            }
            assert_eq!(stored, rejected - 1);
            assert!(commits < 100, "{commits} commits before {rejected}");
        }
    }
}
