//! Commits each offset in the Kafka transaction of the events before it.

use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::time::Instant;

use super::idle_schedule::IdleSchedule;
use super::schedule::CommitSchedule;
use super::{Committer, Position, Write};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::config;
use crate::offset::{OffsetStore, Partial, Stored, TablesReceipt};
use crate::producer::{Moved, PositionRecord, Producer};
use crate::publish::commit::forced_commits::{Aborted, ForcedCommits};

pub(super) struct ExactlyOnce {
    store: Arc<OffsetStore>,
    schedule: CommitSchedule,
    idle_schedule: IdleSchedule,
    forced_commits: ForcedCommits,
    /// The end of the last complete transaction or non-transactional message.
    last_complete: Option<Lsn>,
    /// The delivered part of a transaction that the current commit stores.
    committing: Option<Partial>,
    /// The tables record that the current commit stores.
    tables: Option<TablesReceipt>,
    /// The offset that the last commit stored, until it is taken.
    stored: Option<Stored>,
}

impl ExactlyOnce {
    pub(super) fn new(
        store: Arc<OffsetStore>,
        options: &config::ExactlyOnce,
        forced_commits: ForcedCommits,
    ) -> Self {
        Self {
            store,
            schedule: CommitSchedule::new(options),
            idle_schedule: IdleSchedule::new(),
            forced_commits,
            last_complete: None,
            committing: None,
            tables: None,
            stored: None,
        }
    }

    /// Whether there is a newer offset or a change of the outbox tables to store.
    fn has_unstored_offset(&self, position: &Position) -> bool {
        position.lsn() > position.stored.map(|(at, _)| at.lsn())
            || self.store.has_unstored_metadata()
    }
}

/// Whether a commit now would split a Postgres transaction, or publish nothing of it.
fn is_mid_transaction(position: &Position, producer: &Producer) -> bool {
    position.unfinished.is_open && !producer.has_only_complete()
}

impl Committer for ExactlyOnce {
    fn begin_snapshot<'a>(&'a self, producer: &'a mut Producer) -> Write<'a, ()> {
        Box::pin(async move {
            let offset = self.store.snapshot_records()?;
            producer.commit_now(&offset.records).await?;
            if let Some(tables) = offset.tables {
                self.store.on_tables_committed(tables);
            }
            Ok(())
        })
    }

    fn repeat_tables_record<'a>(&'a self, producer: &'a mut Producer) -> Write<'a, ()> {
        Box::pin(async move {
            if let Some(record) = self.store.last_tables_record()?
                && producer.is_sound()
            {
                producer.replace(&[record]).await?;
            }
            Ok(())
        })
    }

    fn on_progress(
        &mut self,
        moved: Moved,
        position: &mut Position,
        _producer: &Producer,
    ) -> Option<Lsn> {
        let Moved::Committed(committed) = moved else {
            return None;
        };
        self.schedule.on_commit_finished();
        if let Some(tables) = self.tables.take() {
            self.store.on_tables_committed(tables);
        }
        self.store.on_stored();
        self.stored = Stored::with(&committed);
        let at = self.stored.as_ref()?.resume_point();
        position.stored = Some((at, self.committing));
        Some(at.lsn())
    }

    fn poll_stored(
        &mut self,
        _position: &mut Position,
        _cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Stored>, Failure>> {
        match self.stored.take() {
            Some(stored) => Poll::Ready(Ok(Some(stored))),
            None => Poll::Pending,
        }
    }

    fn idle_lsn(&self, position: &Position, producer: &Producer) -> Option<Lsn> {
        let is_idle = producer.is_sound()
            && producer.uncommitted() == 0
            && !producer.is_committing()
            && !self.schedule.has_records()
            && self.stored.is_none();
        position
            .lsn()
            .filter(|lsn| is_idle && position.may_defer(*lsn, &self.store))
    }

    fn is_flushed(&self, position: &Position, producer: Option<&Producer>) -> bool {
        let Some(producer) = producer.filter(|producer| producer.is_sound()) else {
            return true;
        };
        let has_unstored = self.schedule.has_records() || self.has_unstored_offset(position);
        !producer.is_committing()
            && self.stored.is_none()
            && (is_mid_transaction(position, producer) || !has_unstored)
    }

    fn on_transaction_end(&mut self, end: Lsn, producer: &mut Producer) -> bool {
        producer.source_committed();
        self.last_complete = Some(end);
        producer.has_only_complete() && self.forced_commits.is_due_after(end)
    }

    fn on_batch_sealed(&mut self, position: &Position, producer: &Producer) {
        if producer.uncommitted() > 0 {
            self.schedule.on_batch(position.backlog);
        }
    }

    fn must_stop_at_commit(&self) -> bool {
        self.schedule.must_stop_at_commit()
    }

    /// A Postgres transaction is split only if the Kafka transaction has become too large or too old.
    fn commit_at(&self, position: &Position, producer: &Producer) -> Option<Instant> {
        if producer.is_committing() || !producer.is_sound() {
            return None;
        }
        if producer.must_split_transaction() || position.is_commit_forced {
            return Some(Instant::now());
        }
        if is_mid_transaction(position, producer) {
            return self.schedule.deadline();
        }
        let has_unstored = self.has_unstored_offset(position);
        if position.closing {
            return (has_unstored || self.schedule.has_records()).then(Instant::now);
        }
        if has_unstored && self.idle_lsn(position, producer).is_some() {
            let due = self.idle_schedule.due_at(position.has_waiting_command);
            return Some(due.unwrap_or_else(Instant::now));
        }
        // A transaction with records keeps the boundary that the user has configured.
        if has_unstored
            && !self.schedule.has_records()
            && let Some(lsn) = position.lsn()
            && self.store.has_waiting_client_at(lsn)
        {
            return Some(Instant::now());
        }
        self.schedule.due_at(has_unstored)
    }

    fn commit(&mut self, position: &mut Position, producer: &mut Producer) -> Result<(), Failure> {
        position.is_commit_forced = false;
        // The open transaction's first event may have been read, but rejected.
        self.committing = if producer.has_only_complete() {
            position.unfinished.left_out
        } else {
            position.unfinished.read
        };
        let offset = match position.reached {
            Some(at) => self.store.records(at, self.committing)?,
            None => {
                if self.schedule.is_first() {
                    warn!(
                        LogCode::SnapshotCommittedInParts,
                        "the existing rows do not fit into one kafka transaction and are committed \
                         in parts: if the snapshot is interrupted, they are redelivered; raise \
                         transaction.max.records and producer.override.transaction.timeout.ms to \
                         avoid that"
                    );
                }
                self.store.snapshot_records()?
            }
        };
        self.schedule.on_commit_started();
        self.idle_schedule
            .on_write(producer.uncommitted() > 0, Instant::now());
        self.tables = offset.tables;
        producer.commit(&offset.records)
    }

    /// `None` if there are complete transactions to commit.
    fn poison_position(
        &self,
        position: &Position,
        producer: &Producer,
    ) -> Result<Option<Vec<PositionRecord>>, Failure> {
        match (position.reached, position.unfinished.read_but_last) {
            (Some(at), Some(behind))
                if position.unfinished.is_open
                    && producer.is_sound()
                    && !producer.has_complete_transaction() =>
            {
                let committed = position.stored.filter(|(stored, _)| *stored == at);
                let partial = committed.and_then(|(_, partial)| partial);
                Ok(Some(self.store.stop_records(at, partial, behind)?.records))
            }
            _ => Ok(None),
        }
    }

    fn uncommitted(&self, producer: &Producer) -> Option<Aborted> {
        let until = self
            .last_complete
            .filter(|_| producer.has_complete_transaction())?;
        let by_kafka = !producer.is_sound();
        Some(Aborted { until, by_kafka })
    }
}
