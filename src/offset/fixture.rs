//! Offsets for the tests of other modules.

use std::path::Path;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::lineage::StartStamp;
use super::others::FoundOffset;
use super::{
    Backend, FileStore, Horizon, LoadedOffsets, Location, Metadata, Mode, OffsetIdentity,
    OffsetState, OffsetStore, OtherOffset, Ownership, PossibleLosses, SnapshotMembers, WalEvidence,
    codec,
};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::SourceConnector;

pub(crate) struct TestOffset {
    pub(crate) identity: OffsetIdentity,
    /// `None` for an unfinished snapshot.
    pub(crate) lsn: Option<Lsn>,
    pub(crate) horizon: Horizon,
    pub(crate) wal_evidence: Option<WalEvidence>,
    pub(crate) snapshots: SnapshotMembers,
}

impl TestOffset {
    /// What `reader` loads after `writer` has stored this offset.
    pub(crate) fn load(
        self,
        writer: &SourceConnector,
        reader: &SourceConnector,
        here: Location,
    ) -> LoadedOffsets {
        let metadata = Metadata {
            mode: Some(Mode::of(writer)),
            identity: Some(self.identity),
            stamp: StartStamp {
                started_ms: 1,
                ..OffsetState::new(writer).stamp
            },
            horizon: Some(self.horizon.encode()),
            wal_evidence: self.wal_evidence,
            snapshots: self.snapshots,
            ..Metadata::default()
        };
        let draft = match self.lsn {
            Some(lsn) => codec::encode(ResumePoint::restored(lsn, None), None, metadata),
            None => codec::encode_unfinished_snapshot(metadata),
        };
        let mut offsets = LoadedOffsets::none(here);
        offsets.host = Some(reader.recovery.host_checksum);
        let key = codec::key(&writer.name, &writer.topic_prefix);
        if key == codec::key(&reader.name, &reader.topic_prefix) {
            offsets.own = Some(Arc::new(codec::decode(draft.into_members())));
        } else {
            let key = String::from_utf8(key).unwrap();
            let found = FoundOffset::whole(draft.into_members());
            offsets
                .others
                .push(OtherOffset::decode(&key, found, &reader.slot.name).unwrap());
        }
        offsets
    }
}

impl OffsetStore {
    /// A store in the file at `path`, for a connector that has started from an offset with `members`.
    pub(crate) async fn started_from(
        path: &Path,
        connector: &SourceConnector,
        members: Value,
        losses: &PossibleLosses,
    ) -> Self {
        let backend = Backend::File(FileStore::open(path, connector).await.unwrap());
        let mut store = Self::new(connector, backend);
        let offset = codec::decode(serde_json::from_value(members).unwrap());
        let stored = offset.position_in(store.state.mode);
        store.loaded = Some(Arc::new(offset));
        store.state.possible_losses = losses.clone();
        store.recall(Ownership::default(), stored.as_ref());
        store
    }

    /// The offset that the stream would store at `at`.
    pub(crate) fn members_at(&self, at: Lsn) -> Map<String, Value> {
        let draft = self.state.encode(ResumePoint::restored(at, None), None);
        draft.into_members()
    }
}
