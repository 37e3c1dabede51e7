//! Adds a source's replayed events to the figures of their topics.
//!
//! A replay has its own producer, often in another process, so only its audit records tell the connector of it.

use std::collections::HashMap;

use crate::common::record::wall_clock_ms;
use crate::deadletter::Audit;
use crate::observability::Telemetry;

pub(super) struct ReplayCounter {
    telemetry: Telemetry,
    /// Like every other figure, the count leaves out what happened before the connector's start.
    started_ms: i64,
    /// The offset of the last counted record, by the audit topic's id and partition. The monitor reads the
    /// topic again after a deletion.
    counted: HashMap<(Option<u128>, i32), i64>,
}

impl ReplayCounter {
    pub(super) fn new(telemetry: &Telemetry) -> Self {
        Self {
            telemetry: telemetry.clone(),
            started_ms: wall_clock_ms(),
            counted: HashMap::new(),
        }
    }

    pub(super) fn count(
        &mut self,
        audit: &Audit,
        topic_id: Option<u128>,
        partition: i32,
        offset: i64,
    ) {
        let (Some(topic), Some(bytes)) = (&audit.outcome, audit.published_bytes) else {
            return;
        };
        let counted = self.counted.entry((topic_id, partition)).or_insert(-1);
        if offset > *counted && audit.time_ms >= self.started_ms {
            *counted = offset;
            self.telemetry.replayed(topic, bytes);
        }
    }
}
