//! The callbacks of a task's consumer. They run inside a poll and only take notes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{
    BaseConsumer, CommitMode, Consumer as _, ConsumerContext, RebalanceProtocol,
};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList, TopicPartitionListElem};
use rdkafka::types::RDKafkaRespErr;
use tracing::info;

use super::access::Door;
use super::position::{Checkpoint, Place};
use crate::kafka::{ClientLog, Rebootstrap, Rebootstraps, THROTTLED, code_of};

/// The consumer's context.
#[derive(Default)]
pub(super) struct Membership {
    /// Opens with the first assignment.
    pub(super) door: Door,
    pub(super) log: ClientLog,
    pub(super) notes: Mutex<Notes>,
}

/// What the callbacks and the task share.
#[derive(Default)]
pub(super) struct Notes {
    /// Partitions that were assigned (`true`) or revoked since the task last looked.
    pub(super) rebalanced: Vec<(Place, bool)>,
    pub(super) is_joined: bool,
    /// An assignment, possibly empty, has not been reported yet.
    pub(super) was_assigned: bool,
    /// When partitions were revoked, until the next assignment.
    pub(super) revoked_at: Option<Instant>,
    /// The latest error of the consumer.
    pub(super) error: Option<(Instant, String)>,
    /// The consumer must be replaced.
    pub(super) is_spent: bool,
    /// What the database has committed for our partitions.
    pub(super) checkpoints: BTreeMap<Place, Checkpoint>,
    /// Those that the consumer group does not have yet.
    pub(super) uncommitted: BTreeSet<Place>,
    has_logged_missing_topic: bool,
}

/// The absolute offsets in a list. A client's own lists refer to the client, which waits for them when it
/// closes, so none is kept.
pub(super) fn offsets_of(list: &TopicPartitionList) -> BTreeMap<Place, i64> {
    let offsets = list
        .elements()
        .into_iter()
        .filter_map(|at| match at.offset() {
            Offset::Offset(offset) => Some((place_of(&at), offset)),
            _ => None,
        });
    offsets.collect()
}

pub(super) fn place_of(at: &TopicPartitionListElem<'_>) -> Place {
    (at.topic().to_owned(), at.partition())
}

/// Commits checkpoints with their marks.
pub(super) fn commit<'c>(
    consumer: &BaseConsumer<Membership>,
    checkpoints: impl Iterator<Item = (&'c Place, &'c Checkpoint)>,
    mode: CommitMode,
) -> KafkaResult<()> {
    let mut list = TopicPartitionList::new();
    for ((topic, partition), checkpoint) in checkpoints {
        let mut at = list.add_partition(topic, *partition);
        at.set_offset(Offset::Offset(checkpoint.position.next))?;
        at.set_metadata(checkpoint.mark());
    }
    match list.count() {
        0 => Ok(()),
        _ => consumer.commit(&list, mode),
    }
}

impl Membership {
    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Commits what is new, asynchronously. The client awaits the response before it rejoins or leaves.
    pub(super) fn flush(&self, consumer: &BaseConsumer<Self>) {
        let mut notes = self.notes();
        let new = notes
            .uncommitted
            .iter()
            .filter_map(|place| notes.checkpoints.get_key_value(place));
        if commit(consumer, new, CommitMode::Async).is_ok() {
            notes.uncommitted.clear();
        }
    }

    /// Partitions begin paused, and the task seeks to the stored offset. The placeholder must be absolute:
    /// librdkafka repeats the lookup of a logical offset that a seek has outdated, and that undoes the seek.
    fn assign(
        &self,
        consumer: &BaseConsumer<Self>,
        partitions: &mut TopicPartitionList,
    ) -> KafkaResult<()> {
        info!(partitions = partitions.count(), "partitions assigned");
        self.door.opened();
        partitions.set_all_offsets(Offset::Offset(0))?;
        // This reaches only partitions that the client knows already.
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
            if !std::mem::replace(&mut self.notes().has_logged_missing_topic, true) {
                info!("waiting for a topic: {reason}");
            }
            return;
        }
        // The text of an authentication error may quote a token endpoint's response.
        let text = match code {
            Code::Authentication if reason.contains(THROTTLED) => THROTTLED.to_owned(),
            Code::Authentication => error.to_string(),
            _ => reason.to_owned(),
        };
        self.notes().error = Some((Instant::now(), text));
        // The task finds out why an offset is out of range, and reports that.
        if code != Code::AutoOffsetReset {
            self.log.error(error, reason);
        }
    }
}

impl Rebootstraps for Membership {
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
        let done = match assigned {
            true => self.assign(consumer, partitions),
            false => self.revoke(consumer, partitions),
        };
        let mut notes = self.notes();
        for place in partitions.elements().iter().map(place_of) {
            notes.checkpoints.remove(&place);
            notes.rebalanced.push((place, assigned));
        }
        notes.is_joined = assigned;
        notes.was_assigned |= assigned;
        notes.revoked_at = (!assigned).then(Instant::now);
        notes.error.take_if(|_| assigned);
        if let Err(error) = done {
            info!("rebalance failed; rejoining the consumer group: {error}");
            notes.is_spent = true;
        }
    }

    fn commit_callback(&self, result: KafkaResult<()>, offsets: &TopicPartitionList) {
        let offsets = offsets.elements();
        match result.and_then(|()| offsets.iter().try_for_each(|at| at.error())) {
            Ok(()) => self.log.trouble().clear(),
            Err(error) => {
                info!("offset commit failed and will be retried: {error}");
                let notes = &mut *self.notes();
                notes.uncommitted.extend(notes.checkpoints.keys().cloned());
            }
        }
    }
}
