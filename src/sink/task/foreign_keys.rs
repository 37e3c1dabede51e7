//! Keeps a partition waiting while the parent row of its next record may still arrive.

use std::time::{Duration, Instant};

use super::Task;
use crate::common::error::Failure;
use crate::postgres::sqlstate;
use crate::sink::apply::foreign_keys::{Barrier, Blocked, Resolution, Violation, token};
use crate::sink::consume::assignment::PartitionBatch;
use crate::sink::position::store::{OffsetChanges, StoredOffsets};

const FOREIGN_KEY_VIOLATION: &str = "23503";

const MIN_RETRY: Duration = Duration::from_millis(20);
const MAX_RETRY: Duration = Duration::from_secs(1);
/// Between the attempts with which blocked partitions confirm each other.
const CONFIRMATION_RETRY: Duration = Duration::from_millis(30);
/// Most waits are shorter, and are not worth a write.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(1);

impl Task {
    /// Blocks a batch whose first record violates a foreign key. Returns whether to keep waiting for
    /// the parent row.
    pub(super) fn waits_for_parent(
        &mut self,
        batch: &mut PartitionBatch<'_>,
        failure: &Failure,
    ) -> Result<bool, Failure> {
        if sqlstate(failure) != Some(FOREIGN_KEY_VIOLATION) {
            return Ok(false);
        }
        let now = Instant::now();
        let offset = batch.offset_after(1) - 1;
        let mut blocked = batch
            .blocked
            .take()
            .filter(|it| offset < it.end_offset)
            .unwrap_or_else(|| Blocked {
                since: now,
                retry_at: now,
                end_offset: batch.offset_after(batch.records.len()),
                cause: String::new(),
                barrier: Barrier::new(),
                logs: None,
            });
        let waited = now - blocked.since;
        let timeout = self.context.sink.foreign_key_timeout;
        let violation = Violation {
            time_ms: batch.records[0].time_ms().unwrap_or(0),
            has_successors: batch.records.len() > 1,
            progress: blocked.barrier.progress,
            attempt: token(),
        };
        let resolution = if waited >= timeout {
            self.judge_wait(batch, &violation, &mut blocked)?
        } else {
            None
        };
        let is_rejected = resolution == Some(Resolution::Reject);
        if !is_rejected && waited >= ANNOUNCE_AFTER.min(timeout) {
            let mut changes = OffsetChanges::default();
            changes.announce(&batch.topic_partition, batch.from, &violation);
            self.store(&changes)?;
        }
        blocked.retry_at = Instant::now()
            + match &resolution {
                Some(Resolution::Retry) => CONFIRMATION_RETRY,
                // A partition that has just rejected a record is about to announce its next one.
                Some(_) if blocked.barrier.is_confirming() => 4 * CONFIRMATION_RETRY,
                _ => (waited / 2).clamp(MIN_RETRY, MAX_RETRY),
            };
        let waiting = match resolution {
            Some(Resolution::WaitFor((topic, partition))) => {
                format!("its parent may be in topic {topic}, partition {partition}")
            }
            _ => "apply.foreign.key.timeout.ms".to_owned(),
        };
        blocked.cause = format!("offset {offset} violates a foreign key ({waiting}): {failure}");
        batch.blocked = Some(blocked);
        Ok(!is_rejected)
    }

    /// `None` while a partition of the sink cannot be read, since it may hold the parent.
    fn judge_wait(
        &mut self,
        batch: &PartitionBatch<'_>,
        violation: &Violation,
        blocked: &mut Blocked,
    ) -> Result<Option<Resolution>, Failure> {
        let sink = &self.context.sink;
        let stored = self.block_on(StoredOffsets::read(self.read_model()?.db(), sink))?;
        if blocked
            .logs
            .as_ref()
            .is_none_or(|(at, _)| at.elapsed() >= MAX_RETRY)
        {
            let logs = self.context.offset_client.with(sink, |offset_client| {
                let access = offset_client.access(sink, &stored)?;
                let count = access.partitions.len();
                let logs = offset_client.logs(access.partitions)?;
                Ok((access.denied.is_empty() && logs.len() == count).then_some(logs))
            });
            blocked.logs = self
                .none_if_unavailable(logs)?
                .flatten()
                .map(|logs| (Instant::now(), logs));
        }
        let Some((_, logs)) = &blocked.logs else {
            return Ok(None);
        };
        blocked
            .barrier
            .judge((&batch.topic_partition, violation), logs, &stored)
            .map(Some)
    }
}
