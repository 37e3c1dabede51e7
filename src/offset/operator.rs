//! Shows, replaces and deletes an offset at an operator's request.

use serde_json::{Map, Value};

use super::draft::Draft;
use super::lineage::StartStamp;
use super::others::ReadScope;
use super::snapshots::KNOWN;
use super::{
    Backend, DriftCause, Horizon, Mode, OffsetStore, SnapshotLog, SnapshotState, StoredOffset,
    value, wal_evidence,
};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::{Lsn, ResumePoint};

/// What an operator gives up with the tables record.
const WITHOUT_TABLES: &str = "walpost then forgets renamed tables, outdated topics, unfinished incremental snapshots \
    and lost masks or filters; before any snapshot or repair, check that the table lists and column rules \
    match the current names";

impl OffsetStore {
    /// Deletes the offset. `of_all` also deletes offsets under other values of `topic.prefix`.
    ///
    /// # Errors
    /// The offset may still exist.
    pub async fn reset(&mut self, of_all: bool) -> Result<(), Failure> {
        match &self.backend {
            Backend::Kafka(store) => store.delete(of_all).await,
            Backend::File(store) => store.write(None).await,
        }
    }

    /// As [`OffsetStore::load_to_replace`], but an invalid offset counts as one that has lost both its
    /// position and its tables.
    pub(crate) async fn load_even_if_invalid(&mut self) -> Result<Option<StoredOffset>, Failure> {
        match self.load_to_replace().await {
            Err(failure) if failure.code() == LogCode::OffsetInvalid => {
                self.lacks_tables = true;
                Ok(None)
            }
            loaded => loaded,
        }
    }

    /// Overwrites the offset with an LSN that the operator chose.
    ///
    /// # Errors
    /// The offset may not be stored.
    pub async fn set(&mut self, at: Lsn) -> Result<(), Failure> {
        let at = ResumePoint::restored(at, None);
        self.note_move(Some(at));
        self.keep_stamp();
        // What is kept lets a verification find the events that the new offset skips.
        let loaded = self
            .loaded
            .as_ref()
            .and_then(|members| StoredOffset::decode(members).ok());
        if loaded.is_some_and(|loaded| loaded.identity == self.metadata.identity) {
            let loaded = self.loaded_horizon();
            let horizon = Horizon {
                checkpoints: loaded.checkpoints,
                verified: loaded.verified,
                uncompared: loaded.uncompared,
                open_cause: loaded.open_cause,
                routing: loaded.routing,
                ..Horizon::default()
            };
            self.metadata.horizon.reset(horizon, None);
            self.metadata.snapshots = SnapshotLog::recalled(self.loaded.as_ref());
        }
        self.replace(value::encode(at, None, &self.metadata)).await
    }

    /// Reads the stored offset without decoding it, in Debezium's format.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn written(&self) -> Result<Option<Map<String, Value>>, Failure> {
        match self.read(ReadScope::Own).await?.own {
            Some(own) if own.lacks_tables => {
                let stored = StoredOffset::decode(&own.members).ok();
                Err(self.missing_tables_failure(stored.as_ref()))
            }
            own => Ok(own.map(|own| own.members)),
        }
    }

    /// Overwrites the offset with a value in Debezium's format that the operator supplied.
    ///
    /// # Errors
    /// `Config` if the value is not a valid offset. After other errors it may not be stored.
    pub async fn put(&mut self, mut members: Map<String, Value>) -> Result<(), Failure> {
        let offset = StoredOffset::decode(&members).map_err(|problem| {
            Failure::config(format!("invalid offset: {problem}")).coded(LogCode::OffsetInvalid)
        })?;
        self.metadata
            .mode
            .verify(Mode::of_offset(&members), &self.connector)?;
        // A saved offset brings its tables back, though not what has happened to them since.
        if self.lacks_tables && members.contains_key(KNOWN) {
            self.lacks_tables = false;
            self.metadata.drift.raise(DriftCause::Gap);
        }
        self.note_move(offset.position);
        // An offset that was read from this server and edited keeps the part of its horizon that holds.
        if offset.identity == self.metadata.identity {
            let at = offset.position.map(ResumePoint::lsn);
            self.metadata
                .horizon
                .reset(value::decode_horizon(&members, at), at);
        } else {
            members.shift_remove(wal_evidence::MEMBER);
        }
        self.keep_stamp();
        let draft = value::with_metadata(members, &self.metadata, offset.position);
        self.replace(draft).await
    }

    /// An operator's write is no start, so the offset keeps its place among those of its slot.
    fn keep_stamp(&mut self) {
        if let Some(members) = &self.loaded
            && StoredOffset::decode(members).is_ok_and(|it| it.identity == self.metadata.identity)
        {
            self.metadata.stamp = StartStamp::of(members);
        }
    }

    /// An operator replaces the loaded offset with one at `to`, which may skip changes.
    fn note_move(&self, to: Option<ResumePoint>) {
        // An outbox's verification finds the skipped events.
        if self.metadata.mode == Mode::Outbox {
            return;
        }
        if self.lacks_tables {
            self.metadata.drift.raise(DriftCause::LostTables);
        }
        let Some(Ok(loaded)) = self.loaded.as_ref().map(StoredOffset::decode) else {
            return;
        };
        let skips = to.map(ResumePoint::lsn) > loaded.position.map(ResumePoint::lsn);
        if skips {
            // A killed run may have published some of the skipped changes, with later times.
            self.metadata.source_time.forget();
            self.metadata.drift.raise(DriftCause::Gap);
        }
    }

    async fn replace(&self, draft: Draft) -> Result<(), Failure> {
        match &self.backend {
            Backend::Kafka(store) => store.write_unsplit(draft).await?,
            Backend::File(store) => store.write(Some(draft.into_members())).await?,
        }
        if self.lacks_tables {
            warn!(
                LogCode::OffsetInvalid,
                connector = self.connector.as_str(),
                "replaced an offset whose tables were unreadable; {WITHOUT_TABLES}"
            );
        }
        Ok(())
    }

    /// The error for an offset whose tables record is missing or damaged.
    pub(super) fn missing_tables_failure(&self, stored: Option<&StoredOffset>) -> Failure {
        let streaming = stored.filter(|stored| stored.snapshot != SnapshotState::Unfinished);
        let remedy = match streaming.and_then(|stored| stored.position) {
            Some(at) => format!(
                "run \"walpost offsets set FILE {}\" (in a cluster, PATCH the connector's offsets with \
                 {{\"lsn\":{}}}), which skips nothing but repeats a partly delivered transaction",
                at.lsn(),
                at.lsn().as_u64()
            ),
            None => "run \"walpost offsets reset FILE\" and start once with snapshot.mode=always"
                .to_owned(),
        };
        Failure::gap(format!(
            "the tables record of the offset of {:?} in {} is missing or damaged; restore that record, whose \
             key has \"walpost_tables_of\", or {remedy}; {WITHOUT_TABLES}",
            self.connector,
            self.describe()
        ))
        .coded(LogCode::OffsetInvalid)
    }
}
