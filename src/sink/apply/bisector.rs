//! Chooses batch sizes so that an event that the database rejects is isolated in its own batch, and
//! takes few other events with it.
//!
//! A savepoint for each event would avoid the rollback, but more than 64 subtransactions in one transaction slow down
//! the other sessions of the database.

/// Limits the events that poison events roll back to a multiple of those that were applied.
///
/// Each applied event adds one to the budget. A batch has at most half of the budget, and a poison event
/// costs that half.
pub(in crate::sink) struct RollbackBudget {
    events: usize,
    max_events: usize,
}

impl RollbackBudget {
    pub(in crate::sink) fn new(max_batch_size: usize) -> Self {
        Self {
            events: 2 * max_batch_size,
            max_events: 2 * max_batch_size,
        }
    }

    /// The most events of one partition to apply next.
    pub(in crate::sink) fn batch_size(&self) -> usize {
        (self.events / 2).max(1)
    }

    /// Whether an event was poison recently.
    fn is_reduced(&self) -> bool {
        self.events < self.max_events
    }

    /// Whether to try `count` events in one transaction. A full budget allows any number, because
    /// each event is in only one such attempt.
    pub(in crate::sink) fn allows(&self, count: usize) -> bool {
        !self.is_reduced() || count <= self.batch_size()
    }

    pub(in crate::sink) fn record_applied(&mut self, count: usize) {
        self.events = (self.events + count).min(self.max_events);
    }

    pub(in crate::sink) fn record_poison(&mut self) {
        self.events /= 2;
    }
}

/// Tracks which of a partition's next events may be the rejected one.
#[derive(Default)]
pub(in crate::sink) struct BatchBisector {
    /// The number of next events that include a rejected one whose offset is unknown.
    suspects: usize,
    /// The offset of the event that was last rejected.
    rejected_offset: Option<i64>,
}

impl BatchBisector {
    /// How many of the events at `offsets` to apply next: those before the rejected event, then
    /// that event alone. If its offset is unknown, half of the suspects.
    pub(in crate::sink) fn next_batch_size(
        &self,
        mut offsets: impl ExactSizeIterator<Item = i64>,
    ) -> usize {
        let all = offsets.len();
        match offsets.position(|offset| Some(offset) == self.rejected_offset) {
            Some(before) => before.clamp(1, all),
            None if self.suspects > 0 => (self.suspects / 2).clamp(1, all),
            None => all,
        }
    }

    /// Records that the next `count` events were applied.
    pub(in crate::sink) fn record_applied(&mut self, count: usize) {
        self.suspects = self.suspects.saturating_sub(count);
    }

    /// Records that one of the next `count` events was rejected, at `offset` if known. Returns
    /// whether the rejection is final: the same event was rejected before, and now again alone.
    pub(in crate::sink) fn record_rejected(&mut self, count: usize, offset: Option<i64>) -> bool {
        self.suspects = match offset {
            Some(_) => 0,
            None => count,
        };
        let again = offset.is_some() && offset == self.rejected_offset;
        self.rejected_offset = offset.filter(|_| !again);
        again
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What it took to apply a partition.
    #[derive(Default)]
    struct Cost {
        given_up: Vec<i64>,
        transactions: usize,
        /// The events in all transactions.
        sent: usize,
    }

    /// Applies the events `0..total`, of which the server rejects the sorted `bad`. With `known`, the
    /// error shows which event it rejects.
    fn apply(total: i32, max_size: usize, bad: &[i64], known: bool) -> Cost {
        let offsets: Vec<i64> = (0..total).map(i64::from).collect();
        let mut rest = offsets.as_slice();
        let mut budget = RollbackBudget::new(max_size);
        let mut bisector = BatchBisector::default();
        let mut cost = Cost::default();
        while !rest.is_empty() {
            let count = bisector.next_batch_size(rest.iter().copied().take(budget.batch_size()));
            cost.transactions += 1;
            cost.sent += count;
            let culprit = rest[..count]
                .iter()
                .find(|offset| bad.binary_search(offset).is_ok());
            let Some(&offset) = culprit else {
                bisector.record_applied(count);
                budget.record_applied(count);
                rest = &rest[count..];
                continue;
            };
            if bisector.record_rejected(count, (known || count == 1).then_some(offset)) {
                assert_eq!(count, 1, "it was alone");
                budget.record_poison();
                cost.given_up.push(offset);
                rest = &rest[1..];
            }
        }
        cost
    }

    #[test]
    fn whoever_is_refused_is_tried_once_more_alone() {
        assert_eq!(apply(100, 50, &[], true).transactions, 2);
        assert_eq!(apply(100, 50, &[7], true).transactions, 6);
        for bad in [&[0][..], &[7], &[49, 50, 51], &[99]] {
            for known in [true, false] {
                let cost = apply(100, 50, bad, known);
                assert_eq!(cost.given_up, bad);
                assert!(cost.transactions <= 2 + bad.len() * 10, "{bad:?}");
            }
        }
    }

    #[test]
    fn the_events_sent_are_linear_at_any_share_of_poison() {
        for period in [1, 2, 3, 10, 100, 499, 1000] {
            for burst in [1, 20] {
                let bad: Vec<i64> = (0..10_000).filter(|&n| n % period < burst).collect();
                // An error that names no event takes a bisection.
                for (known, times) in [(true, 2), (false, 3)] {
                    let cost = apply(10_000, 500, &bad, known);
                    assert_eq!(cost.given_up, bad);
                    assert!(
                        cost.sent <= times * 11_000,
                        "{burst} of {period}, {known}: {}",
                        cost.sent
                    );
                }
            }
        }
    }

    #[test]
    fn batches_regain_their_size_after_poison() {
        let mut budget = RollbackBudget::new(500);
        assert!(budget.allows(10_000));
        for _ in 0..20 {
            budget.record_poison();
        }
        assert!(budget.allows(1) && !budget.allows(2));
        budget.record_applied(10_000);
        assert_eq!(budget.batch_size(), 500);
        assert!(budget.allows(10_000));
    }
}
