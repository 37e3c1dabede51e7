//! Whether the walsender is working through a backlog.
//!
//! Both times come from the server, so the clock of this host does not matter. Only speed depends on the result.

/// A walsender that keeps up sends a transaction well within this time of its commit.
const LATE_US: i64 = 100_000;

#[derive(Debug, Default)]
pub(super) struct SendLag {
    sent_us: i64,
    is_late: bool,
}

impl SendLag {
    pub(super) fn on_message(&mut self, sent_us: i64) {
        self.sent_us = sent_us;
    }

    /// The last message has begun to deliver a committed transaction.
    pub(super) fn on_transaction(&mut self, committed_us: i64) {
        self.is_late = self.sent_us.saturating_sub(committed_us) > LATE_US;
    }

    /// A walsender sends a keepalive before it waits for WAL. It has then caught up, even if every commit is old, as
    /// on a delayed replica or with `synchronous_commit=off`.
    pub(super) fn on_keepalive(&mut self) {
        self.is_late = false;
    }

    pub(super) fn is_late(&self) -> bool {
        self.is_late
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recent_commit_or_a_keepalive_ends_a_backlog() {
        let mut lag = SendLag::default();
        lag.on_message(10 * LATE_US);
        lag.on_transaction(0);
        assert!(lag.is_late());
        lag.on_keepalive();
        assert!(!lag.is_late());

        lag.on_transaction(0);
        lag.on_transaction(9 * LATE_US);
        assert!(!lag.is_late());
        lag.on_message(20 * LATE_US);
        assert!(
            !lag.is_late(),
            "in-progress transactions have no commit time"
        );
    }
}
