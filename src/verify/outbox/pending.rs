//! Which outbox rows the connector has yet to deliver.
//!
//! A row's transaction id cannot prove that the slot will send the row. An operator may have set the offset past
//! its commit, and an update gives a skipped row a new transaction id. Only the slot's own events are proof.

use std::sync::Arc;

use super::Comparison;
use super::horizon::ServerReading;
use super::rows::{Routed, Row, SlotItem};
use crate::common::error::Failure;
use crate::common::xid::FullXid;
use crate::config::SourceConnector;
use crate::postgres::{Session, is_missing_publication};
use crate::records::route_table;
use crate::source::{Server, UndeliveredChanges};
use crate::start::SlotStart;

/// The rows that count as `pending` if Kafka lacks them.
#[derive(Debug, Clone, Default)]
pub(crate) enum PendingRows {
    #[default]
    None,
    /// The connector may not have reached the rows of this transaction and later ones.
    From(FullXid),
    /// The slot has exactly these events.
    InSlot(Arc<SlotEvents>),
}

/// The committed events in a slot.
#[derive(Debug, Default)]
pub(crate) struct SlotEvents {
    /// The fingerprints of the records and the letter keys of the poison events, sorted.
    hashes: Vec<u64>,
    count: u64,
}

impl PendingRows {
    pub(super) fn contains(&self, row: &Row) -> bool {
        match self {
            Self::None => false,
            Self::From(xid) => row.order.xid >= *xid,
            Self::InSlot(events) => events.contains(row),
        }
    }
}

impl SlotEvents {
    pub(super) fn add(&mut self, routed: &Routed, letter_key: u64) {
        match routed {
            Routed::Record(record) => {
                let fingerprints = record.fingerprints();
                self.hashes
                    .extend(fingerprints.map(|fingerprint| fingerprint.to_stored()));
            }
            Routed::Poison => self.hashes.push(letter_key),
            Routed::Dropped => return,
        }
        self.count += 1;
    }

    fn append(&mut self, transaction: &mut Self) {
        self.hashes.append(&mut transaction.hashes);
        self.count += std::mem::take(&mut transaction.count);
    }

    /// Call this after the last event was added.
    pub(super) fn sort(&mut self) {
        self.hashes.sort_unstable();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn contains(&self, row: &Row) -> bool {
        row.fingerprints()
            .map(|fingerprint| fingerprint.to_stored())
            .chain([row.letter_key])
            .any(|hash| self.hashes.binary_search(&hash).is_ok())
    }
}

impl Comparison {
    /// Decodes the idle slot. Call this before the topics are read, because a connector that starts meanwhile
    /// moves events from the slot to the topics.
    pub(crate) async fn read_slot(&mut self, start: &SlotStart) -> Result<PendingRows, Failure> {
        let mut events = SlotEvents::default();
        self.collect_events(start, &mut events).await?;
        Ok(PendingRows::InSlot(Arc::new(events)))
    }

    /// The events that a start would deliver before it meets a change from a time without the publication.
    pub(super) async fn read_slot_until_gap(
        &mut self,
        start: &SlotStart,
    ) -> Result<SlotEvents, Failure> {
        let mut events = SlotEvents::default();
        match self.collect_events(start, &mut events).await {
            Err(failure) if !is_missing_publication(&failure) => Err(failure),
            _ => Ok(events),
        }
    }

    /// Whether the selected rows include one for each of `events`.
    pub(super) async fn has_rows_of(&mut self, events: &SlotEvents) -> Result<bool, Failure> {
        let mut found = 0;
        self.for_each_row(|row, _| found += u64::from(events.contains(row)))
            .await?;
        Ok(found >= events.count)
    }

    /// After a failure, `events` has those of the transactions before it.
    async fn collect_events(
        &mut self,
        start: &SlotStart,
        events: &mut SlotEvents,
    ) -> Result<(), Failure> {
        let mut changes = open_slot(&self.router.session, &self.connector, start).await?;
        let mut topics = Vec::new();
        let mut transaction = SlotEvents::default();
        let reading = self
            .router
            .route_slot(&mut changes, &mut topics, |item| match item {
                SlotItem::Event(routed, letter_key, _) => transaction.add(&routed, letter_key),
                // No row matches a logical message.
                SlotItem::Message => transaction.count += 1,
                SlotItem::Commit(_) => events.append(&mut transaction),
            });
        let result = reading.await;
        events.sort();
        changes.close().await?;
        result.map_err(|failure| failure.within("read the events in the slot"))
    }
}

/// Opens the idle slot, to read it up to the server's current position.
pub(super) async fn open_slot(
    session: &Session,
    connector: &SourceConnector,
    start: &SlotStart,
) -> Result<UndeliveredChanges, Failure> {
    let publication = &connector.publication.name;
    let reading = ServerReading::take(session, publication, session.version().await?).await?;
    // An asynchronous commit is visible before the slot can send it.
    Server::new(session).request_wal_flush(reading.lsn).await?;
    let tables = start.tables.clone();
    UndeliveredChanges::open(
        session,
        connector,
        route_table,
        tables,
        start.offset,
        reading.lsn,
    )
    .await
}
