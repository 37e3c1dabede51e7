//! The records that store an offset in the Kafka transaction of its events.
//!
//! The public methods return the whole offset as one record, whatever its size. A connector uses those
//! that may [split](super::split) it.

use super::draft::Draft;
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
    /// Builds the offset record to commit in one Kafka transaction with the events up to `at` and
    /// the `partial` part of the next Postgres transaction.
    ///
    /// # Errors
    /// `Config` if offsets are stored in a file.
    pub(crate) fn record(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<PositionRecord, Failure> {
        let draft = self.state.encode(at, partial);
        Ok(self.topic_store()?.record(draft.into_bytes(), Some(at)))
    }

    /// Like [`OffsetStore::record`], for a poison event that stops the connector. `behind` is the
    /// part of its transaction that precedes the event.
    ///
    /// # Errors
    /// As [`OffsetStore::record`].
    pub(crate) fn stop_record(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
        behind: Partial,
    ) -> Result<PositionRecord, Failure> {
        let draft = self.stopped_offset(at, partial, behind);
        Ok(self.topic_store()?.record(draft.into_bytes(), Some(at)))
    }

    /// Builds the offset record that marks a snapshot as in progress.
    ///
    /// # Errors
    /// As [`OffsetStore::record`].
    pub(crate) fn snapshot_record(&self) -> Result<PositionRecord, Failure> {
        let draft = self.unfinished_offset();
        Ok(self.topic_store()?.record(draft.into_bytes(), None))
    }

    /// Like [`OffsetStore::record`], but splits a large offset.
    pub(crate) fn records(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
    ) -> Result<OffsetRecords, Failure> {
        let draft = self.state.encode(at, partial);
        self.topic_store()?.records(draft, Some(at))
    }

    /// Like [`OffsetStore::stop_record`], but splits a large offset.
    pub(crate) fn stop_records(
        &self,
        at: ResumePoint,
        partial: Option<Partial>,
        behind: Partial,
    ) -> Result<OffsetRecords, Failure> {
        let draft = self.stopped_offset(at, partial, behind);
        self.topic_store()?.records(draft, Some(at))
    }

    /// Like [`OffsetStore::snapshot_record`], but splits a large offset.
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
            store.splitter().on_stored(receipt);
        }
    }

    fn stopped_offset(&self, at: ResumePoint, partial: Option<Partial>, behind: Partial) -> Draft {
        let metadata = Metadata {
            stopped_behind: Some(behind),
            ..self.state.for_stream(at, partial)
        };
        codec::encode(at, partial, metadata)
    }

    fn topic_store(&self) -> Result<&KafkaStore, Failure> {
        match &self.backend {
            Backend::Kafka(store) => Ok(store),
            Backend::File(_) => Err(Failure::config(
                "exactly-once delivery needs an offsets topic, because a file cannot join a \
                 Kafka transaction; set offset.storage.topic",
            )),
        }
    }
}
