//! The existing rows of a connector's tables, as its snapshot would read them.

use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::source::row::{Details, Event};
use crate::source::{ChangeSnapshot, SnapshotProgress, SnapshotReader};

pub(super) enum Rows {
    Outbox(Box<SnapshotReader>),
    Changes(Box<ChangeSnapshot>),
}

impl Rows {
    pub(super) async fn new(
        reader: SnapshotReader,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        Ok(match connector.change_events {
            Some(_) => Self::Changes(Box::new(ChangeSnapshot::new(reader).await?)),
            None => Self::Outbox(Box::new(reader)),
        })
    }

    pub(super) fn progress(&self) -> SnapshotProgress {
        match self {
            Self::Outbox(rows) => rows.progress(),
            Self::Changes(rows) => rows.progress(),
        }
    }

    /// See [`SnapshotReader::ask`].
    pub(super) async fn ask(&mut self) -> Result<bool, Failure> {
        match self {
            Self::Outbox(rows) => rows.ask().await,
            Self::Changes(rows) => rows.ask().await,
        }
    }

    /// See [`SnapshotReader::next_event`].
    pub(super) fn next_event(&mut self) -> Result<Option<(Event<'_>, Details<'_>)>, Failure> {
        match self {
            Self::Outbox(rows) => Ok(rows.next_event()?.map(|event| (event, Details::default()))),
            Self::Changes(rows) => rows.next_with_details(),
        }
    }

    /// See [`SnapshotReader::fill`].
    pub(super) async fn fill(&mut self) -> Result<(), Failure> {
        match self {
            Self::Outbox(rows) => rows.fill().await,
            Self::Changes(rows) => rows.fill().await,
        }
    }

    pub(super) async fn close(self) {
        match self {
            Self::Outbox(rows) => rows.close().await,
            Self::Changes(rows) => rows.close().await,
        }
    }
}
