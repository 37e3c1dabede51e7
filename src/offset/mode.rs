//! Whether an offset belongs to outbox events or to change events. The same rows give different records, so
//! a connector never resumes from an offset of the other mode. Debezium's offsets fit both.

use std::fmt;

use serde_json::{Map, Value};

use super::OffsetStore;
use super::others::ReadScope;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::Worker;
use crate::config::internal::SourceConnector;
use crate::kafka::ReadEnd;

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

    /// The members for the system identifier, timeline, slot and database. Their names record the mode:
    /// 0.3.0 takes an offset of change events for Debezium's, and so does not apply its default router.
    pub(super) fn identity_members(self) -> [&'static str; 4] {
        match self {
            Mode::Outbox => [
                "walpost_system_id",
                "walpost_timeline",
                "walpost_slot",
                "walpost_database",
            ],
            Mode::ChangeEvents => [
                "walpost_changes_system_id",
                "walpost_changes_timeline",
                "walpost_changes_slot",
                "walpost_changes_database",
            ],
        }
    }

    /// Whether an offset was stored for an outbox or for change events; `None` if Debezium wrote
    /// it.
    pub(super) fn of_offset(members: &Map<String, Value>) -> Option<Self> {
        [Mode::Outbox, Mode::ChangeEvents]
            .into_iter()
            .find(|mode| members.contains_key(mode.identity_members()[0]))
    }

    /// Fails if `connector` publishes an outbox and its offset was stored for change events, or the
    /// reverse.
    pub(super) fn verify(self, stored: Option<Mode>, connector: &str) -> Result<(), Failure> {
        let Some(stored) = stored.filter(|stored| *stored != self) else {
            return Ok(());
        };
        let failure = Failure::config(format!("the offset of {connector:?} has another mode"))
            .coded(LogCode::RecordFormatWouldChange);
        Err(failure.caused_by(ModeMismatch {
            stored,
            configured: self,
        }))
    }
}

#[derive(Debug)]
pub(crate) struct ModeMismatch {
    stored: Mode,
    configured: Mode,
}

impl std::error::Error for ModeMismatch {}

impl fmt::Display for ModeMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stored, configured } = self;
        write!(
            f,
            "it was stored for {stored}, but the connector is configured for {configured}; to keep its \
             records, set change.events={}; to switch once the consumers expect {configured}, run \
             \"walpost offsets reset\"; undelivered changes are then published in the new mode",
            *stored == Mode::ChangeEvents
        )
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Outbox => "outbox events",
            Mode::ChangeEvents => "change events",
        })
    }
}

/// The mode of the connector's offset, if walpost has stored one. It does not wait for an open Kafka
/// transaction, so a start verifies the mode again.
pub(crate) async fn stored_mode(
    worker: &Worker,
    connector: &SourceConnector,
) -> Result<Option<Mode>, Failure> {
    let Some(mut store) = OffsetStore::open_if_exists(worker, connector).await? else {
        return Ok(None);
    };
    store.read_to(ReadEnd::LastStableOffset);
    let own = store.read(ReadScope::Own).await?.own;
    Ok(own.and_then(|own| Mode::of_offset(&own.members)))
}
