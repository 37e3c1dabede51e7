//! The records that store an offset in the Kafka transaction of its events.
//!
//! A large offset is [split](super::split) into several records.

use super::kafka::KafkaStore;
use super::{Backend, Metadata, OffsetStore, Partial, TablesReceipt, codec};
use crate::common::error::Failure;
use crate::common::lsn::ResumePoint;
use crate::producer::PositionRecord;

/// The records of one offset, which must be committed together.
pub(crate) struct OffsetRecords {
    pub(crate) records: Vec<PositionRecord>,
    /// For [`OffsetStore::on_tables_committed`], if one of them is a tables record.
    pub(crate) tables: Option<TablesReceipt>,
}

impl OffsetStore {
    /// Builds the offset to commit in one Kafka transaction with the events up to `at` and the
    /// `partial` part of the next Postgres transaction.
    ///
    /// # Errors
    /// `Config` if offsets are stored in a file.
    pub(crate) fn records(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<OffsetRecords, Failure> {
        let draft = self.state.encode(at, partial);
        self.topic_store()?.records(draft, Some(at))
    }

    /// Like [`OffsetStore::records`], for a poison event that stops the connector. `behind` is the
    /// part of its transaction that precedes the event.
    pub(crate) fn stop_records(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
        behind: Partial,
    ) -> Result<OffsetRecords, Failure> {
        let metadata = Metadata {
            stopped_behind: Some(behind),
            ..self.state.for_stream(at, partial)
        };
        let draft = codec::encode(at, partial, metadata);
        self.topic_store()?.records(draft, Some(at))
    }

    /// Builds the offset that marks a snapshot as in progress.
    pub(crate) fn snapshot_records(&self) -> Result<OffsetRecords, Failure> {
        self.topic_store()?.records(self.unfinished_offset(), None)
    }

    pub(crate) fn last_tables_record(&self) -> Result<Option<PositionRecord>, Failure> {
        Ok(self.topic_store()?.last_tables_record())
    }

    /// Lets later offsets refer to a committed tables record. Without this call, the next offset
    /// repeats it.
    pub(crate) fn on_tables_committed(&self, receipt: TablesReceipt) {
        if let Backend::Kafka(store) = &self.backend {
            store.splitter.lock().on_stored(receipt);
        }
    }

    fn topic_store(&self) -> Result<&KafkaStore, Failure> {
        match &self.backend {
            Backend::Kafka(store) => Ok(store),
            Backend::File(_) | Backend::Detached => Err(Failure::config(
                "exactly-once delivery needs an offsets topic, because a file cannot join a \
                 Kafka transaction; set offset.storage.topic",
            )),
        }
    }
}
