//! Reports records that are about as old as their topic's retention.

use std::collections::HashSet;

use tracing::info;

use crate::common::log::{LogCode, warn};
use crate::observability::Telemetry;
use crate::producer::Lateness;

#[derive(Default)]
pub(super) struct LateRecords {
    /// Renewed timestamps that are not in the metrics yet.
    renewed: u64,
    logged: HashSet<(String, Lateness)>,
}

impl LateRecords {
    /// Counts a record, and logs the first one of each topic.
    pub(super) fn add(&mut self, topic: &str, lateness: Lateness) {
        if lateness == Lateness::Timely {
            return;
        }
        self.renewed += u64::from(lateness == Lateness::Renewed);
        if !self.logged.insert((topic.to_owned(), lateness)) {
            return;
        }
        if lateness == Lateness::Renewed {
            info!(
                topic,
                "late events get the current time as their timestamp, because the topic would soon \
                 delete them by their commit time"
            );
        } else {
            warn!(
                LogCode::EventsNearRetention,
                topic,
                "events are older than half of the topic's retention.ms by their timestamp column, so \
                 Kafka may delete them before they are consumed; raise retention.ms, or set \
                 message.timestamp.type=LogAppendTime"
            );
        }
    }

    pub(super) fn report(&mut self, telemetry: &Telemetry) {
        if self.renewed > 0 {
            telemetry.replaced("late_timestamp", std::mem::take(&mut self.renewed));
        }
    }
}
