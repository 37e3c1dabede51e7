//! The options of a source that compare its tables with Kafka.

use std::time::Duration;

use super::properties::OWN;
use super::settings::Settings;

/// Kept in [`super::Definition`], because [`super::SourceConnector`] is a released type.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecoveryOptions {
    /// `offset.gap.strategy` is `recover`.
    pub(crate) recovers_gaps: bool,
    pub(crate) verify_interval: Option<Duration>,
    pub(crate) version_column: Option<String>,
    pub(crate) sequence_column: Option<String>,
    pub(crate) time_column: Option<String>,
}

impl RecoveryOptions {
    pub(super) fn read(settings: &Settings) -> Self {
        let own = settings.view("", &OWN);
        let column = |property| own.optional(property).map(|name| name.trim().to_owned());
        Self {
            recovers_gaps: own.choice("offset.gap.strategy") == "recover",
            verify_interval: Some(own.millis("verify.interval.ms")).filter(|time| !time.is_zero()),
            version_column: column("outbox.version.column"),
            sequence_column: column("outbox.sequence.column"),
            time_column: column("outbox.time.column"),
        }
    }

    /// Whether `run` reads the connector's topics.
    pub(crate) fn reads_topics(&self) -> bool {
        self.recovers_gaps || self.verify_interval.is_some()
    }
}
