//! Shows, replaces and deletes an offset at an operator's request. [`carry_over`](super::carry_over) says
//! what becomes of each member.

use serde_json::{Map, Value};

use super::draft::Draft;
use super::others::ReadScope;
use super::{DriftCause, Mode, OffsetStore, SnapshotState, StoredOffset, codec};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;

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
        self.backend.delete(of_all).await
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
        self.note_lost_tables();
        let draft = self.state.set(self.loaded.as_deref(), at);
        self.replace(draft).await
    }

    /// Reads the stored offset without decoding it, in Debezium's format.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn written(&self) -> Result<Option<Map<String, Value>>, Failure> {
        match self.backend.read(ReadScope::Own).await?.own {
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
    pub async fn put(&mut self, members: Map<String, Value>) -> Result<(), Failure> {
        let supplied = codec::decode(members);
        if let Err(problem) = &supplied.stored {
            let failure = Failure::config(format!("invalid offset: {problem}"));
            return Err(failure.coded(LogCode::OffsetInvalid));
        }
        self.state
            .mode
            .verify(supplied.metadata.mode, &self.connector)?;
        // A saved offset brings its tables back, though not what has happened to them since.
        if self.lacks_tables && supplied.members.has_known_tables() {
            self.lacks_tables = false;
            self.state.drift.raise(DriftCause::Gap);
        }
        self.note_lost_tables();
        let draft = self.state.put(self.loaded.as_deref(), supplied);
        self.replace(draft).await
    }

    fn note_lost_tables(&self) {
        if self.lacks_tables && self.state.mode == Mode::ChangeEvents {
            self.state.drift.raise(DriftCause::LostTables);
        }
    }

    async fn replace(&self, draft: Draft) -> Result<(), Failure> {
        self.backend.write_unsplit(draft).await?;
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
            "the record that lists the tables of the offset of {:?} in {} is missing or damaged; restore that \
             record, whose key has \"walpost_tables_of\", or {remedy}; {WITHOUT_TABLES}",
            self.connector,
            self.describe()
        ))
        .coded(LogCode::OffsetInvalid)
    }
}
