//! The producer's methods for Kafka transactions.

use rdkafka::error::RDKafkaErrorCode as Code;

use super::{Committed, PositionRecord, Transactions};
use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::record::{Origin, TableIndex};
use crate::kafka::offset_write_failure;
use crate::producer::{Moved, Producer};

impl Producer {
    /// Fences every earlier producer with the same transactional id, and ends its open transaction.
    /// Does nothing without transactions. The stored offset is reliable only afterwards.
    ///
    /// # Errors
    /// `Config` for a missing ACL, `Retriable` if the transaction coordinator times out.
    pub(crate) async fn fence(&self) -> Result<(), Failure> {
        match &self.transactions {
            Some(transactions) => transactions.fence(&self.client).await,
            None => Ok(()),
        }
    }

    /// Records in the open transaction.
    pub(crate) fn uncommitted(&self) -> u64 {
        self.transactions.as_ref().map_or(0, Transactions::records)
    }

    /// Whether a commit is in progress.
    pub(crate) fn is_committing(&self) -> bool {
        self.transactions
            .as_ref()
            .is_some_and(Transactions::is_committing)
    }

    /// Whether the open Postgres transaction has reached `transaction.max.records`, so that it must
    /// be committed in parts.
    pub(crate) fn must_split_transaction(&self) -> bool {
        self.transactions
            .as_ref()
            .is_some_and(Transactions::must_split)
    }

    /// Whether the uncommitted records include a complete Postgres transaction.
    pub(crate) fn has_complete_transaction(&self) -> bool {
        self.transactions
            .as_ref()
            .is_some_and(Transactions::has_complete)
    }

    /// Whether there are uncommitted records, and all belong to complete Postgres transactions.
    pub(crate) fn has_only_complete(&self) -> bool {
        let transactions = self.transactions.as_ref();
        transactions.is_some_and(Transactions::has_only_complete)
    }

    /// Marks the end of a Postgres transaction, which restarts the count for
    /// `transaction.max.records`.
    pub(crate) fn source_committed(&mut self) {
        if let Some(transactions) = &mut self.transactions {
            transactions.mark_source_commit();
        }
    }

    /// Adds the `records` of an offset to the open transaction, or to a new one, and starts the
    /// commit. [`Producer::progressed`] returns the result; until then there is no room.
    ///
    /// # Errors
    /// The producer has failed and cannot be used again.
    pub(crate) fn commit(&mut self, records: &[PositionRecord]) -> Result<(), Failure> {
        let Some(transactions) = &mut self.transactions else {
            return Err(Failure::internal("commit without transactions"));
        };
        if transactions.is_committing() {
            return Err(Failure::internal(
                "commit while another commit is under way",
            ));
        }
        transactions.begin(&self.client)?;
        #[cfg(feature = "sabotage")]
        crate::common::sabotage::apart(self.client.client());
        let at = records.last().and_then(|record| record.at);
        let origin = Origin {
            lsn: at.map_or(Lsn::MIN, ResumePoint::lsn),
            table: TableIndex::POSITION,
            committed_us: None,
        };
        for position in records {
            let opaque = self.tracker.assign_opaque(origin);
            if let Err(code) = self.client.send_position(position, opaque) {
                let text = format!("store the offset in topic {:?}", position.topic);
                return Err(self
                    .transaction_failure(code)
                    .unwrap_or_else(|| offset_write_failure(&text, code)));
            }
            self.tracker
                .count_enqueued(position.key.len() + position.value.len());
        }
        self.tracker.seal(None);
        transactions.commit(at);
        self.dispatch();
        Ok(())
    }

    /// Commits as [`Producer::commit`] does, and waits for the result.
    ///
    /// # Errors
    /// The producer has failed and cannot be used again.
    pub(crate) async fn commit_now(
        &mut self,
        records: &[PositionRecord],
    ) -> Result<Committed, Failure> {
        self.commit(records)?;
        loop {
            if let Moved::Committed(committed) = self.progressed().await? {
                return Ok(committed);
            }
        }
    }

    /// Aborts the open transaction and commits the `records` of an offset in a new one.
    ///
    /// # Errors
    /// The producer has failed and cannot be used again.
    pub(crate) async fn replace(
        &mut self,
        records: &[PositionRecord],
    ) -> Result<Committed, Failure> {
        self.abort_when_acknowledged().await?;
        self.commit_now(records).await
    }

    /// Waits until Kafka has accepted or rejected the records of the open transaction, and aborts it.
    /// After `Ok` the producer can be used again, which it could not after purging records.
    pub(crate) async fn abort_when_acknowledged(&mut self) -> Result<(), Failure> {
        self.flush();
        let mut outcome = Ok(());
        while outcome.is_ok() && self.in_flight().records > 0 {
            outcome = self.progressed().await.map(drop);
        }
        self.abandon().await;
        outcome?;
        match &self.transactions {
            Some(transactions) => transactions.require_unbroken(&self.client),
            None => Ok(()),
        }
    }

    /// Whether the producer is still usable: no client, commit or abort has failed.
    pub(crate) fn is_sound(&self) -> bool {
        let broken = self
            .transactions
            .as_ref()
            .is_some_and(Transactions::is_broken);
        !broken && !self.dispatcher.pool.has_failed()
    }

    /// Aborts the open transaction, if any, so that none of it becomes visible. Without
    /// transactions, only checks whether the last records went to a recreated topic.
    pub(crate) async fn abandon(&mut self) {
        if let Some(transactions) = &mut self.transactions {
            // Records that are still queued must not reach a later transaction.
            if self.tracker.in_flight().records > 0 {
                self.client.fail();
            }
            transactions.abort(&self.client).await;
        } else {
            self.dispatcher.verify_before_closing().await;
        }
    }

    /// The client's fatal error or the transaction's error, if that is why producing failed with
    /// `code`.
    pub(in crate::producer) fn transaction_failure(&self, code: Code) -> Option<Failure> {
        let transactions = self.transactions.as_ref()?;
        match self.client.fatal() {
            Some((code, words)) => Some(transactions.failure_for("produce to Kafka", code, &words)),
            None if code == Code::State => transactions.pending_error(&self.client),
            None => None,
        }
    }
}
