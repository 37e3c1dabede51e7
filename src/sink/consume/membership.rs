//! The callbacks of a task's consumer. They run inside a poll and record what happened for the task
//! to act on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{
    BaseConsumer, CommitMode, Consumer as _, ConsumerContext, RebalanceProtocol,
};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList, TopicPartitionListElem};
use rdkafka::types::RDKafkaRespErr;
use tracing::info;

use crate::common::log::{CodedMessage, LogCode};
use crate::kafka::{
    LoggingContext, Rebootstrap, RebootstrapContext, code_of, explain_disconnect, is_refusal,
    log_code,
};
use crate::sink::credentials::AuthenticatedOnce;
use crate::sink::position::{Checkpoint, TopicPartition};

/// The consumer's rdkafka context, which handles rebalances and errors.
#[derive(Default)]
pub(super) struct Membership {
    /// Set by the first assignment.
    pub(super) authenticated: AuthenticatedOnce,
    pub(super) log: LoggingContext,
    pub(super) state: Mutex<ConsumerState>,
}

/// The consumer's state, shared by the callbacks and the task.
#[derive(Default)]
pub(in crate::sink) struct ConsumerState {
    /// Partitions that were assigned (`true`) or revoked, and that the task has not handled yet.
    pub(super) assignment_changes: Vec<(TopicPartition, bool)>,
    pub(in crate::sink) is_joined: bool,
    /// An assignment, possibly empty, has not been reported yet.
    pub(in crate::sink) was_assigned: bool,
    /// When partitions were revoked, until the next assignment.
    pub(super) revoked_at: Option<Instant>,
    /// The latest error of the consumer.
    pub(in crate::sink) error: Option<(Instant, CodedMessage)>,
    /// The consumer must be replaced.
    pub(in crate::sink) needs_replacement: bool,
    /// What the database has committed for our partitions.
    pub(in crate::sink) checkpoints: BTreeMap<TopicPartition, Checkpoint>,
    /// Partitions whose checkpoint is not yet committed to the consumer group.
    pub(in crate::sink) uncommitted: BTreeSet<TopicPartition>,
    has_logged_missing_topic: bool,
}

/// Copies the absolute offsets out of a list. A list from the client must not be kept: it
/// references the client, which waits for it when closing.
pub(super) fn offsets_of(list: &TopicPartitionList) -> BTreeMap<TopicPartition, i64> {
    let offsets = list
        .elements()
        .into_iter()
        .filter_map(|at| match at.offset() {
            Offset::Offset(offset) => Some((topic_partition_of(&at), offset)),
            _ => None,
        });
    offsets.collect()
}

fn topic_partition_of(at: &TopicPartitionListElem<'_>) -> TopicPartition {
    (at.topic().to_owned(), at.partition())
}

/// Commits each checkpoint's offset, with the whole checkpoint as commit metadata.
pub(super) fn commit<'c>(
    consumer: &BaseConsumer<Membership>,
    checkpoints: impl Iterator<Item = (&'c TopicPartition, &'c Checkpoint)>,
    mode: CommitMode,
) -> KafkaResult<()> {
    let mut list = TopicPartitionList::new();
    for ((topic, partition), checkpoint) in checkpoints {
        let mut at = list.add_partition(topic, *partition);
        at.set_offset(Offset::Offset(checkpoint.position.next))?;
        at.set_metadata(checkpoint.to_metadata());
    }
    match list.count() {
        0 => Ok(()),
        _ => consumer.commit(&list, mode),
    }
}

impl Membership {
    /// Asynchronously commits the uncommitted checkpoints. The client awaits the response before it
    /// rejoins or leaves.
    pub(super) fn flush(&self, consumer: &BaseConsumer<Self>) {
        let mut state = self.state.lock();
        let new = state
            .uncommitted
            .iter()
            .filter_map(|topic_partition| state.checkpoints.get_key_value(topic_partition));
        if commit(consumer, new, CommitMode::Async).is_ok() {
            state.uncommitted.clear();
        }
    }

    /// Assigns partitions paused, at a placeholder offset; the task then seeks to the stored
    /// offset. The placeholder must be absolute: librdkafka repeats the lookup of a logical offset
    /// that a seek has outdated, and that undoes the seek.
    fn assign(
        &self,
        consumer: &BaseConsumer<Self>,
        partitions: &mut TopicPartitionList,
    ) -> KafkaResult<()> {
        info!(partitions = partitions.count(), "partitions assigned");
        self.authenticated.record_success();
        partitions.set_all_offsets(Offset::Offset(0))?;
        // This pauses only partitions that the client already knows.
        consumer.pause(&partitions.clone())?;
        match consumer.rebalance_protocol() {
            RebalanceProtocol::Cooperative => consumer.incremental_assign(partitions),
            _ => consumer.assign(partitions),
        }?;
        consumer.pause(partitions)
    }

    fn revoke(
        &self,
        consumer: &BaseConsumer<Self>,
        partitions: &TopicPartitionList,
    ) -> KafkaResult<()> {
        info!(partitions = partitions.count(), "partitions revoked");
        self.flush(consumer);
        match consumer.rebalance_protocol() {
            RebalanceProtocol::Cooperative => consumer.incremental_unassign(partitions),
            _ => consumer.unassign(),
        }
    }
}

impl ClientContext for Membership {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.log.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = code_of(&error);
        // A topic is often created by its first event.
        if matches!(
            code,
            Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::UnknownPartition
        ) {
            if !std::mem::replace(&mut self.state.lock().has_logged_missing_topic, true) {
                info!("waiting for a topic: {reason}");
            }
            return;
        }
        // The text of an authentication error may quote a token endpoint's response.
        let text = match code {
            Code::Authentication if !is_refusal(reason) => error.to_string(),
            _ => explain_disconnect(self.rebootstrap(), code, reason),
        };
        let logged_as = if is_refusal(reason) {
            LogCode::KafkaUnreachable
        } else {
            log_code(code)
        };
        self.state.lock().error = Some((Instant::now(), CodedMessage::new(logged_as, text)));
        // The task finds out why an offset is out of range, and reports that.
        if code != Code::AutoOffsetReset {
            self.log.error(error, reason);
        }
    }
}

impl RebootstrapContext for Membership {
    fn rebootstrap(&self) -> &Rebootstrap {
        self.log.rebootstrap()
    }
}

impl ConsumerContext for Membership {
    fn rebalance(
        &self,
        consumer: &BaseConsumer<Self>,
        event: RDKafkaRespErr,
        partitions: &mut TopicPartitionList,
    ) {
        let assigned = event == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS;
        let done = if assigned {
            self.assign(consumer, partitions)
        } else {
            self.revoke(consumer, partitions)
        };
        let mut state = self.state.lock();
        for topic_partition in partitions.elements().iter().map(topic_partition_of) {
            state.checkpoints.remove(&topic_partition);
            state.assignment_changes.push((topic_partition, assigned));
        }
        state.is_joined = assigned;
        state.was_assigned |= assigned;
        state.revoked_at = (!assigned).then(Instant::now);
        state.error.take_if(|_| assigned);
        if let Err(error) = done {
            info!("rebalance failed; rejoining the consumer group: {error}");
            state.needs_replacement = true;
        }
    }
}
