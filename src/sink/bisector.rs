//! How many events to try together, so that one which the server refuses ends up alone.

/// What is known of a partition's next events.
pub(super) struct BatchBisector {
    /// `batch.size`.
    most: usize,
    /// Among so many of them is one that the server refuses, and it is not known which.
    suspects: usize,
    /// The offset of the event that was refused last.
    refused: Option<i64>,
}

impl BatchBisector {
    pub(super) fn new(most: usize) -> Self {
        Self {
            most,
            suspects: 0,
            refused: None,
        }
    }

    /// How many of the events at these offsets to try now: those before the one that was refused, then
    /// that one alone.
    pub(super) fn next(&self, mut offsets: impl ExactSizeIterator<Item = i64>) -> usize {
        let all = offsets.len().min(self.most);
        match offsets.position(|offset| Some(offset) == self.refused) {
            Some(before) => before.clamp(1, all),
            None if self.suspects > 0 => (self.suspects / 2).clamp(1, all),
            None => all,
        }
    }

    /// The next `count` were applied.
    pub(super) fn applied(&mut self, count: usize) {
        self.suspects = self.suspects.saturating_sub(count);
    }

    /// One of the next `count` was refused, the one at `offset` where that is known. Whether that is
    /// final: it was refused before, and now alone.
    pub(super) fn refused(&mut self, count: usize, offset: Option<i64>) -> bool {
        self.suspects = match offset {
            Some(_) => 0,
            None => count,
        };
        let again = offset.is_some() && offset == self.refused;
        self.refused = offset.filter(|_| !again);
        again
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies events 0 to 99, of which the server refuses some; gives those given up, and how often the
    /// server was asked.
    fn apply(bad: &[i64], known: bool) -> (Vec<i64>, usize) {
        let (mut tries, mut given_up, mut asked) = (BatchBisector::new(50), Vec::new(), 0);
        let mut next = 0;
        while next < 100 {
            let count = tries.next((next..100).collect::<Vec<_>>().into_iter());
            asked += 1;
            let tried = next..next + i64::try_from(count).unwrap();
            let culprit = tried.clone().find(|event| bad.contains(event));
            match culprit {
                None => {
                    tries.applied(count);
                    next = tried.end;
                }
                Some(event) => {
                    let told = (known || count == 1).then_some(event);
                    if tries.refused(count, told) {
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
