//! The options of a source that compare its tables with Kafka.

use std::time::Duration;

use super::marking;
use super::properties::OWN;
use super::settings::Settings;
use super::statement::Statement;

#[derive(Debug, Clone)]
pub(crate) struct RecoveryOptions {
    /// `offset.gap.strategy` is `recover`.
    pub(crate) recovers_gaps: bool,
    pub(crate) verify_interval: Option<Duration>,
    pub(crate) version_column: Option<String>,
    pub(crate) sequence_column: Option<String>,
    pub(crate) time_column: Option<String>,
    pub(crate) mark_statement: Option<Statement>,
    /// `mark.unsent.condition`, in parentheses.
    pub(crate) unsent_condition: Option<String>,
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
            // Both are validated with the other properties of the source.
            mark_statement: marking::statement(&own).unwrap_or_default(),
            unsent_condition: marking::unsent_condition(&own).unwrap_or_default(),
        }
    }

    /// Whether `run` reads the connector's topics.
    pub(crate) fn reads_topics(&self) -> bool {
        self.recovers_gaps || self.verify_interval.is_some() || self.mark_statement.is_some()
    }
}
