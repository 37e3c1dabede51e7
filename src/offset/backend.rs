//! Reads and writes encoded offsets, in a topic or a file.

use serde_json::{Map, Value};

use super::draft::Draft;
use super::file::FileStore;
use super::kafka::KafkaStore;
use super::others::{ReadScope, StoreContents};
use crate::common::error::Failure;

pub(super) enum Backend {
    Kafka(Box<KafkaStore>),
    File(FileStore),
    /// Has nothing, and discards what is written.
    Detached,
}

impl Backend {
    pub(super) async fn read(&self, scope: ReadScope) -> Result<StoreContents, Failure> {
        match self {
            Backend::Kafka(store) => store.read(scope).await,
            Backend::File(store) => store.read_all().await,
            Backend::Detached => Ok(StoreContents::default()),
        }
    }

    /// `None` deletes the offset.
    pub(super) async fn write(&self, draft: Option<Draft>) -> Result<(), Failure> {
        match self {
            Backend::Kafka(store) => store.write(draft).await,
            Backend::File(store) => store.write(draft.map(Draft::into_members)).await,
            Backend::Detached => Ok(()),
        }
    }

    /// Stores the record that [outlasts a reset](super::kept). `None` deletes it.
    pub(super) async fn write_kept(
        &self,
        members: Option<Map<String, Value>>,
    ) -> Result<(), Failure> {
        match self {
            Backend::Kafka(store) => store.write_kept(members.map(to_bytes).as_deref()).await,
            Backend::File(store) => store.write_kept(members).await,
            Backend::Detached => Ok(()),
        }
    }

    /// Deletes the offset, and stores `kept` as [`Backend::write_kept`] does. `of_all` also deletes a topic's offsets
    /// under other values of `topic.prefix`.
    pub(super) async fn delete(
        &self,
        of_all: bool,
        kept: Option<Map<String, Value>>,
    ) -> Result<(), Failure> {
        match self {
            Backend::Kafka(store) => store.delete(of_all, kept.map(to_bytes).as_deref()).await,
            Backend::File(store) => store.delete(kept).await,
            Backend::Detached => Ok(()),
        }
    }
}

fn to_bytes(members: Map<String, Value>) -> Vec<u8> {
    Value::Object(members).to_string().into_bytes()
}
