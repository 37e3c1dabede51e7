//! Keeps the error that has interrupted delivery until delivery works again. A successful restart
//! does not prove that, because a missing topic or ACL fails only when its event is read again.

use std::time::{Duration, Instant};

use crate::common::log::CodedMessage;
use crate::observability::clock::Now;
use crate::observability::reports::{Progress, ServerHealth};

/// How long a source must run after a retry before its previous error would have recurred, even
/// after a wait such as for a topic's creation.
pub(super) const SETTLED: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(in crate::observability) struct UnresolvedError {
    pub(in crate::observability) error: CodedMessage,
    /// When the first of the connector's consecutive failures occurred.
    pub(in crate::observability) since: Instant,
    /// When the latest of the connector's consecutive failures occurred.
    pub(in crate::observability) at: Instant,
    /// The source's WAL positions at its latest failure.
    pub(in crate::observability) progress: Progress,
    pub(in crate::observability) acknowledged: u64,
}

/// The progress of a source's current attempt, which decides whether the previous attempt's error
/// is resolved.
pub(in crate::observability) struct Attempt<'a> {
    pub(super) age: Duration,
    pub(in crate::observability) progress: &'a Progress,
    pub(in crate::observability) acknowledged: u64,
    /// Whether Kafka has acknowledged a record, or the delivered LSN has advanced, since the
    /// previous report.
    pub(super) has_moved: bool,
    pub(in crate::observability) waits_for_kafka: bool,
    pub(in crate::observability) server: Option<&'a ServerHealth>,
}

impl UnresolvedError {
    pub(super) fn age(&self, now: Now) -> Duration {
        now.since(self.since)
    }

    /// Whether the attempt has made progress, or has nothing left to deliver. Early acknowledgements alone prove
    /// nothing, because each attempt repeats the records before the failing one.
    pub(super) fn is_resolved_by(&self, attempt: &Attempt<'_>) -> bool {
        let progress = attempt.progress;
        let is_settled = attempt.age > SETTLED;
        let has_advanced =
            progress.stored > self.progress.delivered && attempt.acknowledged > self.acknowledged;
        let is_idle = !attempt.waits_for_kafka
            && progress.unstored_since_us.is_none()
            && progress.receiving_since_us.is_none();
        // An older sample may predate the failing event.
        let has_read_all = match attempt.server.filter(|server| server.at > self.at) {
            Some(server) => progress.received >= Some(server.wal_position),
            None => is_settled,
        };
        has_advanced || (is_idle && has_read_all) || (is_settled && attempt.has_moved)
    }
}
