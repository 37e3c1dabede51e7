//! The state that a connector stores with each offset. No I/O.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::draft::Draft;
use super::hidden_names::CurrentNames;
use super::lineage::StartStamp;
use super::source_time::SourceTime;
use super::value::Release;
use super::write_requests::WriteRequests;
use super::{
    EvidenceLog, HorizonTracker, Metadata, Mode, OffsetIdentity, Ownership, Partial,
    PossibleLosses, PublicationNames, SnapshotLog, codec,
};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::SourceConnector;
use crate::kafka::TopicLedger;

/// The live counterpart of [`Metadata`]. The stream is ahead of the stored offset, so several parts keep
/// a version for each LSN.
#[derive(Debug, Default)]
pub(super) struct OffsetState {
    pub(super) mode: Mode,
    pub(super) identity: Option<OffsetIdentity>,
    /// The timeline that a replica has reached since `identity` was read, or 0.
    pub(super) later_timeline: AtomicU32,
    pub(super) ownership: Ownership,
    pub(super) hidden_names: CurrentNames,
    pub(super) horizon: HorizonTracker,
    pub(super) wal_evidence: EvidenceLog,
    pub(super) snapshots: SnapshotLog,
    pub(super) topics: TopicLedger,
    pub(super) source_time: SourceTime,
    pub(super) possible_losses: PossibleLosses,
    pub(super) stamp: StartStamp,
    pub(super) write_requests: WriteRequests,
    pub(super) publications: PublicationNames,
    pub(super) former_databases: Vec<String>,
}

impl OffsetState {
    pub(super) fn new(connector: &SourceConnector) -> Self {
        Self {
            mode: Mode::of(connector),
            stamp: StartStamp {
                routing: connector.recovery.routing_checksum,
                host: Some(connector.recovery.host_checksum),
                release: Release::parse(env!("CARGO_PKG_VERSION")),
                ..StartStamp::default()
            },
            ..Self::default()
        }
    }

    pub(super) fn has_unstored_changes(&self) -> bool {
        self.ownership.is_owed()
            || self.write_requests.is_due()
            || self.possible_losses.has_unstored_changes()
            || self.horizon.has_unstored_changes()
            || (self.mode == Mode::ChangeEvents && self.snapshots.has_unstored())
    }

    pub(super) fn has_urgent_changes(&self, at: Lsn) -> bool {
        self.ownership.is_owed()
            || self.write_requests.is_due()
            || self.possible_losses.has_unstored_changes()
            || self.horizon.has_urgent_changes(at)
            || (self.mode == Mode::ChangeEvents && self.snapshots.has_later_version())
    }

    /// Encodes the offset at `at`, with the delivered part of the next transaction.
    pub(super) fn encode(&self, at: ResumePoint, partial: Option<Partial>) -> Draft {
        codec::encode(at, partial, self.for_stream(at, partial))
    }

    /// [`OffsetState::advance_to`] for an offset that the stream has reached.
    pub(super) fn for_stream(&self, at: ResumePoint, partial: Option<Partial>) -> Metadata {
        let partial_xid = partial.and_then(|partial| partial.xid);
        Metadata {
            wal_evidence: self.wal_evidence.advance_to(at.lsn(), partial_xid),
            ..self.advance_to(Some(at.lsn()))
        }
    }

    /// [`OffsetState::advance_to`] for the offset that marks a snapshot as in progress.
    pub(super) fn for_unfinished_snapshot(&self) -> Metadata {
        let wal_evidence = match self.mode {
            Mode::Outbox => None,
            // Repeating a snapshot does not delete the published rows that a restore has removed.
            Mode::ChangeEvents => self.wal_evidence.newest(),
        };
        Metadata {
            wal_evidence,
            ..self.advance_to(None)
        }
    }

    /// Returns what holds at the LSN `at`, and forgets earlier versions. The caller must store the result,
    /// because its changes no longer count as unstored.
    pub(super) fn advance_to(&self, at: Option<Lsn>) -> Metadata {
        // First, so that a request never counts as served by an offset that lacks its change.
        self.write_requests.on_encoded();
        self.ownership.advance_to(at);
        let mut metadata = Metadata {
            mode: Some(self.mode),
            identity: self.identity.clone().map(|identity| OffsetIdentity {
                timeline: identity.timeline.max(self.later_timeline.load(Relaxed)),
                ..identity
            }),
            publications: self.publications.clone(),
            former_databases: self.former_databases.clone(),
            stamp: self.stamp,
            tables: self.ownership.encoded_tables(),
            lost_roots: self.ownership.encoded_roots().map(Arc::from),
            hidden_names: self.hidden_names.for_offset(),
            ..Metadata::default()
        };
        if self.mode == Mode::ChangeEvents {
            metadata.snapshots = self.snapshots.advance_to(at);
            metadata.topics = self.topics.for_offset();
            metadata.source_time_us = self.source_time.greatest_us();
        }
        metadata.possible_losses = self.possible_losses.stored();
        // The tracker must advance in both modes, or its changes would stay due.
        let horizon = match at {
            Some(at) => self.horizon.encode_for_offset(at),
            None => self.horizon.encode_for_snapshot(),
        };
        metadata.horizon = horizon.filter(|_| self.mode == Mode::Outbox);
        // After the horizon, so that a loss that is moving from there to this list is in at least one of them.
        metadata.lasting_losses = self.possible_losses.list_for_offset();
        metadata
    }
}
