//! Whether an offset belongs to outbox events or to change events. The same rows give different records, so
//! a connector never resumes from an offset of the other mode. Debezium's offsets fit both.

use std::fmt;

use super::others::ReadScope;
use super::{OffsetStore, codec};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{SourceConnector, Worker};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mode {
    #[default]
    Outbox,
    ChangeEvents,
}

impl Mode {
    pub(crate) fn of(connector: &SourceConnector) -> Self {
        match connector.change_events {
            Some(_) => Mode::ChangeEvents,
            None => Mode::Outbox,
        }
    }

    /// Fails if `connector` publishes an outbox and its offset was stored for change events, or the
    /// reverse.
    pub(super) fn verify(self, stored: Option<Mode>, connector: &str) -> Result<(), Failure> {
        let Some(stored) = stored.filter(|stored| *stored != self) else {
            return Ok(());
        };
        let failure = Failure::config(format!("the offset of {connector:?} has another mode"))
            .coded(LogCode::RecordFormatWouldChange)
            .caveat(format!(
                "To switch once the consumers expect {self}, reset the offset instead. \
                 Undelivered changes are then published in the new mode."
            ))
            .step(Step::setting(
                "Keep the format of the records",
                "change.events",
                &(stored == Mode::ChangeEvents).to_string(),
            ))
            .see("docs/debezium-compatibility.md#changing-the-mode");
        Err(failure.caused_by(ModeMismatch {
            stored,
            configured: self,
        }))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("it was stored for {stored}, but the connector is configured for {configured}")]
pub(crate) struct ModeMismatch {
    stored: Mode,
    configured: Mode,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Outbox => "outbox events",
            Mode::ChangeEvents => "change events",
        })
    }
}

/// The mode of the connector's offset, if walpost has stored one. It reads only
/// [one partition](ReadScope::OwnPartition), so a start verifies the mode again.
pub(crate) async fn stored_mode(
    worker: &Worker,
    connector: &SourceConnector,
) -> Result<Option<Mode>, Failure> {
    let Some(store) = OffsetStore::open_if_exists(worker, connector).await? else {
        return Ok(None);
    };
    let own = store.backend.read(ReadScope::OwnPartition).await?.own;
    Ok(own.and_then(|own| codec::decode_mode(&own.members)))
}
