//! When a task verifies and stores the sink's first start.

use std::collections::BTreeMap;

use tracing::debug;

use super::Task;
use crate::common::error::Failure;
use crate::sink::apply::read_model::ReadModel;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::resume::resets_to;
use crate::sink::position::store::{OffsetChanges, StoredOffsets};
use crate::sink::position::{PartitionLog, TopicPartition, first_start};

impl Task {
    /// Stores the start and the statement before the task has partitions, which it may not get for a long time.
    ///
    /// Whatever prevents a first start is left to [`Task::require_first_start`]. A consumer that closes in the middle of
    /// its join might remain a member, and the remedies need a consumer group without members.
    pub(super) fn record_start(&self, read_model: &ReadModel) -> Result<(), Failure> {
        let sink = &self.context.sink;
        let stored = self.block_on(StoredOffsets::read(read_model.db(), sink))?;
        if stored.has_started() {
            let mut changes = OffsetChanges::default();
            if changes.track_statement(&stored, &sink.statement) {
                self.block_on(read_model.store(&changes))?;
            }
            return Ok(());
        }
        let logs = match self.logs_for_first_start() {
            Ok(logs) => logs,
            // The sink must not be ready before it knows which records it skips.
            Err(failure) if resets_to(sink, "latest") => return Err(failure),
            Err(failure) => {
                debug!("store the first start: {failure}");
                return Ok(());
            }
        };
        match self.block_on(first_start::verify(sink, read_model, &stored, &logs)) {
            Ok(()) => self.block_on(first_start::record(sink, read_model, &stored, &logs)),
            Err(failure) if first_start::is_rejection(&failure) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    /// Stores a first start, or fails if the sink is not new. The inbox may also have been emptied under the task.
    pub(super) fn require_first_start(&mut self, stored: &StoredOffsets) -> Result<(), Failure> {
        let logs = self.logs_for_first_start();
        let Some(logs) = self.none_if_unavailable(logs)? else {
            return Ok(());
        };
        let sink = &self.context.sink;
        let read_model = self.read_model()?;
        self.block_on(first_start::verify(sink, read_model, stored, &logs))?;
        self.block_on(first_start::record(sink, read_model, stored, &logs))
    }

    fn logs_for_first_start(&self) -> Result<BTreeMap<TopicPartition, PartitionLog>, Failure> {
        let sink = &self.context.sink;
        if resets_to(sink, "latest") {
            // The records of an open transaction must not be skipped.
            let client = OffsetClient::with_isolation(sink)?;
            return self.block_on(client.run_once(sink, OffsetClient::logs_for_first_start));
        }
        self.ask_kafka(|client| client.logs_for_first_start(sink))
    }
}
