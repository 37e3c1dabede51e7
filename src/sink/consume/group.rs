//! A task's consumer: its membership in the consumer group, its fetch positions and its commits.
//!
//! librdkafka partition lists reference their client and block its shutdown, so none outlives its
//! call.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::topic_partition_list::Offset;
use tracing::{Span, info};

use super::membership::{ConsumerState, Membership, commit, offsets_of};
use super::offset_client::check_partition_errors;
use super::topics;
use crate::common::error::{Class, Failure};
use crate::common::foreign::with_utf8_header_names;
use crate::common::log::{CodedMessage, LogCode, warn};
use crate::config::SinkConnector;
use crate::kafka::{
    CachedClusterId, Role, Settings, classify, failed, partition_list, rebootstrap_if_lost,
};
use crate::sink::credentials::AuthenticatedOnce;
use crate::sink::position::{Checkpoint, TopicPartition};

/// The default of `session.timeout.ms`.
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(45);

/// The minimum rebalance timeout.
const MIN_REBALANCE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the client may take to start fetching an assigned partition.
const SEEK_TIMEOUT: Duration = Duration::from_secs(2);

/// A task's consumer, as a member of the sink's consumer group.
pub(in crate::sink) struct Group {
    consumer: Arc<BaseConsumer<Membership>>,
    topics: topics::Subscription,
    rebalance_timeout: Duration,
    cluster_id: CachedClusterId,
}

impl Group {
    /// Creates the consumer and subscribes; it joins the group in the background. `number` is the
    /// task's index.
    pub(in crate::sink) fn join(
        sink: &SinkConnector,
        number: usize,
        authenticated: AuthenticatedOnce,
    ) -> Result<Self, Failure> {
        let mut settings = settings(sink, &number.to_string())?;
        settings.log_notices();
        if sink.tasks > 1
            && let Some(member) = settings.get("group.instance.id").map(str::to_owned)
        {
            settings.force("group.instance.id", &format!("{member}-{number}"));
        }
        let session = settings
            .get("session.timeout.ms")
            .and_then(|ms| ms.parse().ok());
        let session = session.map_or(DEFAULT_SESSION_TIMEOUT, Duration::from_millis);
        let membership = Membership {
            authenticated: authenticated.clone(),
            ..Membership::default()
        };
        let created = settings.create(membership);
        let consumer: Arc<BaseConsumer<Membership>> =
            created.map_err(|failure| authenticated.reclassify(failure))?;
        let group = Self {
            topics: topics::Subscription::new(&sink.topics),
            consumer,
            rebalance_timeout: (session * 2).max(MIN_REBALANCE_TIMEOUT),
            cluster_id: CachedClusterId::default(),
        };
        group.subscribe()?;
        Ok(group)
    }

    /// Updates the subscription if the set of matching topics has changed.
    pub(in crate::sink) fn subscribe(&self) -> Result<(), Failure> {
        let Some(names) = self.topics.changed(self.consumer.client()) else {
            return Ok(());
        };
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.consumer
            .subscribe(&names)
            .map_err(|error| failed("subscribe to the topics", &error))
    }

    /// The next record, if one arrives within `timeout`. After an error the consumer must be
    /// replaced.
    pub(in crate::sink) fn poll(
        &self,
        timeout: Duration,
    ) -> Result<Option<BorrowedMessage<'_>>, Failure> {
        match self.consumer.poll(timeout) {
            Some(Ok(record)) => return Ok(Some(with_utf8_header_names(record))),
            Some(Err(error)) => self
                .handle_poll_error(&error)
                .inspect_err(|_| self.state().needs_replacement = true)?,
            None => {
                rebootstrap_if_lost(self.consumer.client());
                self.time_out_rebalance();
            }
        }
        Ok(None)
    }

    /// Marks the consumer for replacement if a rebalance takes too long. A member whose partitions
    /// were revoked while the coordinator was unavailable can wait forever: seen with librdkafka
    /// 2.16.0, once in hundreds of broker crashes. By the timeout, dead members have expired, and a
    /// slow member would delay a new consumer just as much.
    fn time_out_rebalance(&self) {
        let mut state = self.state();
        if state
            .revoked_at
            .take_if(|at| at.elapsed() > self.rebalance_timeout)
            .is_some()
        {
            warn!(
                LogCode::ConsumerRebalanceTimedOut,
                seconds = self.rebalance_timeout.as_secs(),
                "the rebalance timed out; rejoining the consumer group"
            );
            state.needs_replacement = true;
        }
    }

    /// Fails unless the task can continue after `error`.
    fn handle_poll_error(&self, error: &KafkaError) -> Result<(), Failure> {
        const ATTEMPT: &str = "read the topics";
        match self.membership().log.polled_code(error) {
            // The partition cannot be restarted by a seek. The next consumer compares log and offset.
            Code::AutoOffsetReset => {
                info!("an offset is out of range; rejoining the consumer group");
                self.state().needs_replacement = true;
                Ok(())
            }
            Code::PollExceeded => {
                warn!(
                    LogCode::ConsumerPollIntervalExceeded,
                    "a batch took longer than max.poll.interval.ms, so its partitions were reassigned; \
                     lower batch.size or raise consumer.override.max.poll.interval.ms"
                );
                Ok(())
            }
            // The client would skip the corrupt records.
            Code::BadMessage | Code::BadCompression | Code::NotImplemented => {
                Err(Failure::retriable(format!(
                    "{ATTEMPT}: records do not match their checksum, or cannot be decompressed"
                ))
                .coded(LogCode::KafkaError))
            }
            Code::Fatal | Code::FencedInstanceId => Err(Failure::retriable(format!(
                "{ATTEMPT}: another process has this group.instance.id"
            ))
            .coded(LogCode::ConsumerGroupConflict)),
            code if classify(code).0 == Class::Retriable => Ok(()),
            _ => Err(self
                .membership()
                .authenticated
                .reclassify(failed(ATTEMPT, error))),
        }
    }

    /// The consumer's latest error, unless it is older than the default session timeout and the
    /// consumer is in the group.
    pub(in crate::sink) fn recent_error(&self) -> Option<CodedMessage> {
        let (at, error) = self.state().error.clone()?;
        // Outside the group, some errors are reported only once.
        (at.elapsed() < DEFAULT_SESSION_TIMEOUT || !self.state().is_joined).then_some(error)
    }

    /// Sets the fetch positions of paused partitions.
    pub(super) fn seek(&self, offsets: &BTreeMap<TopicPartition, i64>) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let offsets = offsets.iter().map(|(topic_partition, offset)| {
                (topic_partition.clone(), Offset::Offset(*offset))
            });
            match self
                .consumer
                .seek_partitions(offsets.collect(), SEEK_TIMEOUT)
                .and_then(check_partition_errors)
            {
                Ok(_) => return Ok(()),
                // The client starts new partitions asynchronously.
                Err(_) if began.elapsed() < SEEK_TIMEOUT => {
                    std::thread::sleep(Duration::from_millis(20))
                }
                Err(error) => {
                    self.state().needs_replacement = true;
                    return Err(Failure::retriable("seek to the stored offsets")
                        .coded(LogCode::KafkaError)
                        .caused_by(error));
                }
            }
        }
    }

    pub(super) fn pause<'p>(
        &self,
        topic_partitions: impl IntoIterator<Item = &'p TopicPartition>,
    ) -> Result<(), Failure> {
        let paused = self
            .consumer
            .pause(&partition_list(topic_partitions, Offset::Invalid));
        paused.map_err(|error| failed("pause the partitions", &error))
    }

    pub(super) fn resume<'p>(
        &self,
        topic_partitions: impl IntoIterator<Item = &'p TopicPartition>,
    ) -> Result<(), Failure> {
        let resumed = self
            .consumer
            .resume(&partition_list(topic_partitions, Offset::Invalid));
        resumed.map_err(|error| failed("resume the partitions", &error))
    }

    /// The consumer's positions, which also advance over transaction markers.
    pub(super) fn positions(&self) -> BTreeMap<TopicPartition, i64> {
        offsets_of(&self.consumer.position().unwrap_or_default())
    }

    /// Records a checkpoint that the database has committed, for the next [`Group::commit`].
    pub(super) fn record_stored(&self, topic_partition: &TopicPartition, checkpoint: &Checkpoint) {
        let mut state = self.state();
        state
            .checkpoints
            .insert(topic_partition.clone(), checkpoint.clone());
        state.uncommitted.insert(topic_partition.clone());
    }

    /// Asynchronously commits to the consumer group the checkpoints that are new.
    pub(in crate::sink) fn commit(&self) {
        self.membership().flush(&self.consumer);
    }

    /// Commits checkpoints and waits for the response.
    pub(in crate::sink) fn commit_now<'c>(
        &self,
        checkpoints: impl Iterator<Item = (&'c TopicPartition, &'c Checkpoint)>,
    ) -> Result<(), Failure> {
        let committed = commit(&self.consumer, checkpoints, CommitMode::Sync);
        committed.map_err(|error| {
            Failure::retriable("commit the consumer group's offsets")
                .coded(LogCode::ConsumerCommitFailed)
                .caused_by(error)
        })
    }

    /// Injects a fault: commits the offsets of records that are fetched but not yet applied.
    #[cfg(feature = "sabotage")]
    pub(in crate::sink) fn sabotage_commit_early(&self) {
        if crate::common::sabotage::is("hurry") {
            crate::common::sabotage::store_taken(&self.consumer);
        }
    }

    /// Returns the partitions that were assigned (`true`) or revoked since the last call.
    pub(super) fn assignment_changes(&self) -> Vec<(TopicPartition, bool)> {
        std::mem::take(&mut self.state().assignment_changes)
    }

    /// Known once the consumer has any metadata, so before it is assigned a partition.
    pub(in crate::sink) fn cluster_id(&self) -> Option<String> {
        self.cluster_id.get(self.consumer.client())
    }

    /// Whether the consumer must be replaced by a new one.
    pub(in crate::sink) fn needs_replacement(&self) -> bool {
        self.state().needs_replacement
    }

    /// Commits and leaves the consumer group. Closing can hang if the cluster is unreachable, so it
    /// runs on another thread and is awaited for at most `timeout`.
    pub(in crate::sink) fn leave(self, timeout: Duration) {
        self.commit();
        let (closing, closed) = mpsc::channel::<()>();
        let span = Span::current();
        std::thread::spawn(move || span.in_scope(|| drop((self, closing))));
        if closed.recv_timeout(timeout) == Err(mpsc::RecvTimeoutError::Timeout) {
            info!("timed out waiting for a broker while leaving the consumer group");
        }
    }

    pub(in crate::sink) fn state(&self) -> MutexGuard<'_, ConsumerState> {
        self.membership().state.lock()
    }

    fn membership(&self) -> &Membership {
        self.consumer.client().context()
    }
}

/// The consumer settings of the sink. `task` is the suffix of the client ID.
pub(in crate::sink) fn settings(sink: &SinkConnector, task: &str) -> Result<Settings, Failure> {
    let client_id = format!("connector-consumer-{}-{task}", sink.name);
    let mut settings = Settings::translate(&sink.consumer, Role::Consumer, &client_id)?;
    for (name, value) in [
        ("enable.auto.commit", "false"),
        ("enable.auto.offset.store", "false"),
        ("allow.auto.create.topics", "false"),
        // The sink applies the user's policy itself, and never skips records silently.
        ("auto.offset.reset", "error"),
    ] {
        settings.force(name, value);
    }
    for (name, value) in [
        ("isolation.level", "read_committed"),
        ("check.crcs", "true"),
        // Discover new topics and partitions quickly.
        ("topic.metadata.refresh.interval.ms", "5000"),
        // About one batch is prefetched. The byte limit also becomes the default of fetch.max.bytes.
        ("queued.min.messages", "5000"),
        ("queued.max.messages.kbytes", "2048"),
        // By default, a full queue stops fetching for a second.
        ("fetch.queue.backoff.ms", "20"),
    ] {
        settings.default(name, value);
    }
    Ok(settings)
}
