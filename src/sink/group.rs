//! A task's consumer: its membership in the consumer group, its fetch positions and its commits.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, mpsc};
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::topic_partition_list::Offset;
use tracing::{Span, info, warn};

use super::access::Door;
use super::membership::{Membership, Notes, commit, offsets_of};
use super::position::{Checkpoint, Place};
use super::survey::{complete, list};
use super::topics;
use crate::config::SinkConnector;
use crate::error::{Class, Failure};
use crate::foreign::with_utf8_header_names;
use crate::kafka::{Role, Settings, code_of, failed, rebootstrap_if_lost, verdict};

/// The default of `session.timeout.ms`.
const SESSION: Duration = Duration::from_secs(45);

/// A rebalance is awaited at least this long.
const LEAST: Duration = Duration::from_secs(10);

/// How long the client may take to start fetching an assigned partition.
const SEEK: Duration = Duration::from_secs(2);

/// See the module.
pub(super) struct Group {
    consumer: Arc<BaseConsumer<Membership>>,
    topics: topics::Watch,
    /// How long a rebalance may take.
    patience: Duration,
}

impl Group {
    /// Joins the group, in the background. `number` tells the tasks of a connector apart.
    pub(super) fn join(sink: &SinkConnector, number: usize, door: Door) -> Result<Self, Failure> {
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
        let session = session.map_or(SESSION, Duration::from_millis);
        let membership = Membership {
            door: door.clone(),
            ..Membership::default()
        };
        let created = settings.create(membership);
        let consumer: Arc<BaseConsumer<Membership>> =
            created.map_err(|failure| door.judge(failure))?;
        let group = Self {
            topics: topics::Watch::new(&sink.topics),
            consumer,
            patience: (session * 2).max(LEAST),
        };
        group.subscribe()?;
        Ok(group)
    }

    /// Updates the subscription if other topics match by now.
    pub(super) fn subscribe(&self) -> Result<(), Failure> {
        let Some(names) = self.topics.changed(self.consumer.client()) else {
            return Ok(());
        };
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.consumer
            .subscribe(&names)
            .map_err(|error| failed("subscribe to the topics", &error))
    }

    /// The next record, if one arrives within `timeout`. After an error the consumer is spent.
    pub(super) fn poll(&self, timeout: Duration) -> Result<Option<BorrowedMessage<'_>>, Failure> {
        match self.consumer.poll(timeout) {
            Some(Ok(record)) => return Ok(Some(with_utf8_header_names(record))),
            Some(Err(error)) => self
                .tolerate(&error)
                .inspect_err(|_| self.notes().is_spent = true)?,
            None => {
                rebootstrap_if_lost(self.consumer.client());
                self.time_out_rebalance();
            }
        }
        Ok(None)
    }

    /// A member whose partitions were revoked while the coordinator was unavailable can wait forever: seen
    /// with librdkafka 2.16.0, once in hundreds of broker crashes. Dead members have expired by now, and a
    /// slow one delays a new member just as much.
    fn time_out_rebalance(&self) {
        let mut notes = self.notes();
        if notes
            .revoked_at
            .take_if(|at| at.elapsed() > self.patience)
            .is_some()
        {
            warn!(
                seconds = self.patience.as_secs(),
                "the rebalance timed out; rejoining the consumer group"
            );
            notes.is_spent = true;
        }
    }

    /// Fails unless the task can continue after `error`.
    fn tolerate(&self, error: &KafkaError) -> Result<(), Failure> {
        const ATTEMPT: &str = "read the topics";
        match code_of(error) {
            // The partition cannot be restarted by a seek. The next consumer compares log and offset.
            Code::AutoOffsetReset => {
                info!("an offset is out of range; rejoining the consumer group");
                self.notes().is_spent = true;
                Ok(())
            }
            Code::PollExceeded => {
                warn!(
                    "a batch took longer than max.poll.interval.ms, so its partitions were reassigned; \
                     lower batch.size or raise consumer.override.max.poll.interval.ms"
                );
                Ok(())
            }
            // The client would skip them.
            Code::BadMessage | Code::BadCompression | Code::NotImplemented => {
                Err(Failure::retriable(format!(
                    "{ATTEMPT}: records do not match their checksum, or cannot be decompressed"
                )))
            }
            Code::Fatal | Code::FencedInstanceId => Err(Failure::retriable(format!(
                "{ATTEMPT}: another process has this group.instance.id"
            ))),
            code if verdict(code).0 == Class::Retriable => Ok(()),
            _ => Err(self.membership().door.judge(failed(ATTEMPT, error))),
        }
    }

    /// The fetch position at which the client detected a log truncation, and the offset at which the logs
    /// diverge. rdkafka passes them on only as text.
    pub(super) fn truncation(&self) -> Option<(i64, i64)> {
        let error = self.recent_error()?;
        let number = |label| error.split_once(label)?.1.split(' ').next()?.parse().ok();
        number("log truncation detected at offset ").zip(number("broker end offset is "))
    }

    pub(super) fn recent_error(&self) -> Option<String> {
        let (at, text) = self.notes().error.clone()?;
        // Outside the group, some errors are reported only once.
        (at.elapsed() < SESSION || !self.notes().is_joined).then_some(text)
    }

    /// Sets the fetch positions of paused partitions.
    pub(super) fn seek(&self, checkpoints: &BTreeMap<Place, Checkpoint>) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let offsets = checkpoints
                .iter()
                .map(|(place, it)| (place.clone(), Offset::Offset(it.position.next)));
            match self
                .consumer
                .seek_partitions(offsets.collect(), SEEK)
                .and_then(complete)
            {
                Ok(_) => return Ok(()),
                // The client starts new partitions asynchronously.
                Err(_) if began.elapsed() < SEEK => std::thread::sleep(Duration::from_millis(20)),
                Err(error) => {
                    self.notes().is_spent = true;
                    return Err(Failure::retriable("seek to the stored offsets").caused_by(error));
                }
            }
        }
    }

    pub(super) fn pause<'p>(
        &self,
        places: impl IntoIterator<Item = &'p Place>,
    ) -> Result<(), Failure> {
        let paused = self.consumer.pause(&list(places, Offset::Invalid));
        paused.map_err(|error| failed("pause the partitions", &error))
    }

    pub(super) fn resume<'p>(
        &self,
        places: impl IntoIterator<Item = &'p Place>,
    ) -> Result<(), Failure> {
        let resumed = self.consumer.resume(&list(places, Offset::Invalid));
        resumed.map_err(|error| failed("resume the partitions", &error))
    }

    /// The consumer's positions, which also advance over transaction markers.
    pub(super) fn positions(&self) -> BTreeMap<Place, i64> {
        offsets_of(&self.consumer.position().unwrap_or_default())
    }

    /// Notes what the database has committed, for the next [`Group::commit`].
    pub(super) fn stored(&self, place: &Place, checkpoint: &Checkpoint) {
        let mut notes = self.notes();
        notes.checkpoints.insert(place.clone(), checkpoint.clone());
        notes.uncommitted.insert(place.clone());
    }

    /// Copies new offsets to the consumer group, and those whose commit has failed.
    pub(super) fn commit(&self) {
        self.membership().flush(&self.consumer);
    }

    /// Commits checkpoints and waits for the response.
    pub(super) fn commit_now<'c>(
        &self,
        checkpoints: impl Iterator<Item = (&'c Place, &'c Checkpoint)>,
    ) -> Result<(), Failure> {
        let committed = commit(&self.consumer, checkpoints, CommitMode::Sync);
        committed.map_err(|error| {
            Failure::retriable("commit the consumer group's offsets").caused_by(error)
        })
    }

    /// Commits the offsets of records that are only fetched.
    #[cfg(feature = "sabotage")]
    pub(super) fn hurry(&self) {
        if crate::sabotage::is("hurry") {
            crate::sabotage::store_taken(&self.consumer);
        }
    }

    /// Partitions that were assigned (`true`) or revoked since the last call.
    pub(super) fn rebalanced(&self) -> Vec<(Place, bool)> {
        std::mem::take(&mut self.notes().rebalanced)
    }

    /// Whether a new consumer must take its place.
    pub(super) fn is_spent(&self) -> bool {
        self.notes().is_spent
    }

    /// Commits and leaves. A client whose cluster is gone may never finish, so it closes on another thread.
    pub(super) fn leave(self, timeout: Duration) {
        self.commit();
        let ((closing, closed), span) = (mpsc::channel::<()>(), Span::current());
        std::thread::spawn(move || span.in_scope(|| drop((self, closing))));
        if closed.recv_timeout(timeout) == Err(mpsc::RecvTimeoutError::Timeout) {
            info!("timed out waiting for a broker while leaving the consumer group");
        }
    }

    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.membership().notes()
    }

    fn membership(&self) -> &Membership {
        self.consumer.client().context()
    }
}

/// Settings of a client of the group; `task` tells it from others in the broker's log.
pub(super) fn settings(sink: &SinkConnector, task: &str) -> Result<Settings, Failure> {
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
        // A topic or a partition that comes later is soon found.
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
