//! Chooses batch sizes so that an event that the database rejects is isolated in its own batch.

/// Tracks which of a partition's next events may be the rejected one.
pub(in crate::sink) struct BatchBisector {
    /// The maximum batch size.
    max_size: usize,
    /// The number of next events that include a rejected one whose offset is unknown.
    suspects: usize,
    /// The offset of the event that was last rejected.
    rejected_offset: Option<i64>,
}

impl BatchBisector {
    pub(in crate::sink) fn new(max_size: usize) -> Self {
        Self {
            max_size,
            suspects: 0,
            rejected_offset: None,
        }
    }

    /// How many of the events at `offsets` to apply next: those before the rejected event, then
    /// that event alone. If its offset is unknown, half of the suspects.
    pub(in crate::sink) fn next_batch_size(
        &self,
        mut offsets: impl ExactSizeIterator<Item = i64>,
    ) -> usize {
        let all = offsets.len().min(self.max_size);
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

    /// Applies events 0 to 99, of which the server refuses some; gives those given up, and how often the
    /// server was asked.
    fn apply(bad: &[i64], known: bool) -> (Vec<i64>, usize) {
        let mut tries = BatchBisector::new(50);
        let mut given_up = Vec::new();
        let mut asked = 0;
        let mut next = 0;
        while next < 100 {
            let count = tries.next_batch_size((next..100).collect::<Vec<_>>().into_iter());
            asked += 1;
            let record_attempt = next..next + i64::try_from(count).unwrap();
            let culprit = record_attempt.clone().find(|event| bad.contains(event));
            match culprit {
                None => {
                    tries.record_applied(count);
                    next = record_attempt.end;
                }
                Some(event) => {
                    let told = (known || count == 1).then_some(event);
                    if tries.record_rejected(count, told) {
                        assert_eq!(count, 1, "it was alone");
                        given_up.push(event);
                        next += 1;
                    }
                }
            }
        }
        (given_up, asked)
    }

    #[test]
    fn whoever_is_refused_is_tried_once_more_alone() {
        assert_eq!(apply(&[], true), (vec![], 2));
        assert_eq!(apply(&[7], true), (vec![7], 5));
        for bad in [&[0][..], &[7], &[49, 50, 51], &[99]] {
            for known in [true, false] {
                let (given_up, asked) = apply(bad, known);
                assert_eq!(given_up, bad);
                assert!(asked <= 2 + bad.len() * 10, "{bad:?}: {asked}");
            }
        }
    }
}
