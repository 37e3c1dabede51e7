//! Reads and writes encoded offsets, in a topic or a file.

use super::draft::Draft;
use super::file::FileStore;
use super::kafka::KafkaStore;
use super::others::{ReadScope, StoreContents};
use crate::common::error::Failure;

pub(super) enum Backend {
    Kafka(Box<KafkaStore>),
    File(FileStore),
}

impl Backend {
    pub(super) async fn read(&self, scope: ReadScope) -> Result<StoreContents, Failure> {
        match self {
            Backend::Kafka(store) => store.read(scope).await,
            Backend::File(store) => store.read_all().await,
        }
    }

    /// `None` deletes the offset.
    pub(super) async fn write(&self, draft: Option<Draft>) -> Result<(), Failure> {
        match self {
            Backend::Kafka(store) => store.write(draft).await,
            Backend::File(store) => store.write(draft.map(Draft::into_members)).await,
        }
    }

    /// `of_all` also deletes a topic's offsets under other values of `topic.prefix`.
    pub(super) async fn delete(&self, of_all: bool) -> Result<(), Failure> {
        match self {
            Backend::Kafka(store) => store.delete(of_all).await,
            Backend::File(store) => store.write(None).await,
        }
    }
}
