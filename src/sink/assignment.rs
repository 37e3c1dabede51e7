//! A task's partitions, and the records that it has fetched and decoded.
//!
//! A partition is either unresolved (paused, without an offset) or active. Every interruption makes all
//! partitions unresolved, so there is one way to resume: from the database.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rdkafka::message::{BorrowedMessage, Message as _};

use super::event::{Decoder, Event, Unreadable};
use super::group::Group;
use super::position::{Checkpoint, Place, Position, TopicId};
use super::progress::PartitionReport;
use crate::config::SinkConnector;
use crate::error::Failure;

/// Buffered bytes at which a batch is full.
const BATCH_BYTES: usize = 2 << 20;

/// Records that a blocked partition buffers before it is paused.
const BLOCKED_RECORDS: usize = 500;

/// A record and its event.
pub(super) struct Record<'g> {
    pub(super) message: BorrowedMessage<'g>,
    pub(super) event: Result<Event<'static>, Unreadable>,
}

impl Record<'_> {
    pub(super) fn size(&self) -> usize {
        self.message.payload_len() + self.message.key_len()
    }

    pub(super) fn time_ms(&self) -> Option<i64> {
        self.message.timestamp().to_millis()
    }
}

/// Consecutive records of one partition.
pub(super) struct Run<'g> {
    pub(super) place: Place,
    /// The stored position before the first of them.
    pub(super) from: Position,
    pub(super) records: Vec<Record<'g>>,
    /// The first record was rejected before.
    pub(super) blocked: Option<Blocked>,
}

/// A record waits for a row that another partition may bring.
pub(super) struct Blocked {
    pub(super) since: Instant,
    pub(super) retry_at: Instant,
    /// Records before this offset were fetched when the wait began, and have waited as long.
    pub(super) horizon: i64,
    pub(super) cause: String,
}

struct Active<'g> {
    checkpoint: Checkpoint,
    /// The offset after the last fetched record.
    fetched: i64,
    records: Vec<Record<'g>>,
    blocked: Option<Blocked>,
    is_paused: bool,
}

/// See the module.
pub(super) struct Assignment<'g> {
    pub(super) group: &'g Group,
    decoder: Decoder,
    /// A fetched record that waits for its Avro schema. Nothing is polled meanwhile.
    parked: Option<BorrowedMessage<'g>>,
    partitions: BTreeMap<Place, Option<Active<'g>>>,
    /// The topics that this consumer has read, and when their ids were last verified.
    pub(super) topic_ids: BTreeMap<String, TopicId>,
    pub(super) verified_at: Option<Instant>,
    /// Records and bytes fetched for the next batch.
    buffered: (usize, usize),
    /// Reused, so that a lookup allocates nothing.
    key: Place,
}

impl<'g> Assignment<'g> {
    pub(super) fn new(group: &'g Group, decoder: Decoder) -> Self {
        Self {
            group,
            decoder,
            parked: None,
            partitions: BTreeMap::new(),
            topic_ids: BTreeMap::new(),
            verified_at: None,
            buffered: (0, 0),
            key: Place::default(),
        }
    }

    fn active(&self) -> impl Iterator<Item = (&Place, &Active<'g>)> {
        self.partitions
            .iter()
            .filter_map(|(place, active)| Some((place, active.as_ref()?)))
    }

    pub(super) fn checkpoints(&self) -> impl Iterator<Item = (&Place, &Checkpoint)> {
        self.active()
            .map(|(place, active)| (place, &active.checkpoint))
    }

    pub(super) fn unresolved(&self) -> Vec<Place> {
        let unresolved = self
            .partitions
            .iter()
            .filter(|(_, active)| active.is_none());
        unresolved.map(|(place, _)| place.clone()).collect()
    }

    /// Starts to read partitions.
    pub(super) fn activate(
        &mut self,
        checkpoints: BTreeMap<Place, Checkpoint>,
    ) -> Result<(), Failure> {
        self.group.seek(&checkpoints)?;
        self.group.resume(checkpoints.keys())?;
        for (place, checkpoint) in checkpoints {
            self.group.stored(&place, &checkpoint);
            self.topic_ids
                .entry(place.0.clone())
                .or_insert(checkpoint.position.topic_id);
            let active = Active {
                fetched: checkpoint.position.next,
                checkpoint,
                records: Vec::new(),
                blocked: None,
                is_paused: false,
            };
            self.partitions.insert(place, Some(active));
        }
        Ok(())
    }

    /// Makes all partitions unresolved.
    pub(super) fn suspend(&mut self) -> Result<(), Failure> {
        self.parked = None;
        self.group.pause(self.active().map(|(place, _)| place))?;
        self.partitions
            .values_mut()
            .for_each(|active| *active = None);
        self.buffered = (0, 0);
        Ok(())
    }

    pub(super) fn is_full(&self, limit: usize) -> bool {
        self.buffered.0 >= limit || self.buffered.1 >= BATCH_BYTES
    }

    /// Fetches up to `limit` records. Waits at most `timeout`, and only while there is nothing to apply.
    pub(super) fn fill(&mut self, limit: usize, mut timeout: Duration) -> Result<(), Failure> {
        for (_, active) in self
            .active()
            .filter(|(_, active)| !active.records.is_empty())
        {
            let retry_in = |it: &Blocked| it.retry_at.saturating_duration_since(Instant::now());
            timeout = timeout.min(active.blocked.as_ref().map_or(Duration::ZERO, retry_in));
        }
        while !self.is_full(limit) && self.poll(std::mem::take(&mut timeout))? {}
        Ok(())
    }

    /// Fetches what has arrived while a transaction is in flight, and lets that use its socket.
    pub(super) async fn prefetch(&mut self, limit: usize) -> Result<(), Failure> {
        loop {
            tokio::task::yield_now().await;
            for _ in 0..64 {
                if self.is_full(limit) || !self.poll(Duration::ZERO)? {
                    return Ok(());
                }
            }
        }
    }

    /// Serves the consumer once. Returns whether it had a record.
    pub(super) fn poll(&mut self, timeout: Duration) -> Result<bool, Failure> {
        if self.parked.is_some() {
            return Ok(false);
        }
        let polled = self.group.poll(timeout);
        for (place, assigned) in self.group.rebalanced() {
            match assigned {
                true => self.partitions.insert(place, None),
                false => self.partitions.remove(&place),
            };
        }
        let Some(message) = polled? else {
            return Ok(false);
        };
        let lacks_schema = self.decoder.lacks_schema(&message);
        self.buffer(message, lacks_schema).map(|()| true)
    }

    pub(super) fn waits_for_schema(&self) -> bool {
        self.parked.is_some()
    }

    /// Fetches the schemas of the parked record, and buffers it.
    pub(super) async fn unpark(&mut self, sink: &SinkConnector) -> Result<(), Failure> {
        if let Some(message) = &self.parked {
            self.decoder.fetch_schemas(sink, message).await?;
        }
        self.parked
            .take()
            .map_or(Ok(()), |message| self.buffer(message, false))
    }

    fn buffer(&mut self, message: BorrowedMessage<'g>, park: bool) -> Result<(), Failure> {
        message.topic().clone_into(&mut self.key.0);
        self.key.1 = message.partition();
        let active = self.partitions.get_mut(&self.key).and_then(Option::as_mut);
        let Some(active) = active.filter(|active| message.offset() >= active.fetched) else {
            return Ok(());
        };
        if park {
            self.parked = Some(message);
            return Ok(());
        }
        active.fetched = message.offset() + 1;
        let event = self
            .decoder
            .read(&message, active.checkpoint.recreated_as());
        let record = Record {
            event: event.map(Event::into_owned),
            message,
        };
        self.buffered = (self.buffered.0 + 1, self.buffered.1 + record.size());
        active.records.push(record);
        if active.blocked.is_some() && !active.is_paused {
            let bytes: usize = active.records.iter().map(Record::size).sum();
            if active.records.len() >= BLOCKED_RECORDS || bytes >= BATCH_BYTES / 8 {
                self.group.pause([&self.key])?;
                active.is_paused = true;
            }
        }
        Ok(())
    }

    /// Takes all records that can be tried now.
    pub(super) fn take(&mut self) -> Result<Vec<Run<'g>>, Failure> {
        self.buffered = (0, 0);
        let (mut runs, now) = (Vec::new(), Instant::now());
        for (place, active) in &mut self.partitions {
            let Some(active) = active else { continue };
            if active.records.is_empty() {
                if std::mem::take(&mut active.is_paused) {
                    self.group.resume([place])?;
                }
            } else if active.blocked.as_ref().is_none_or(|it| it.retry_at <= now) {
                runs.push(Run {
                    place: place.clone(),
                    from: active.checkpoint.position,
                    records: std::mem::take(&mut active.records),
                    blocked: active.blocked.take(),
                });
            }
        }
        Ok(runs)
    }

    /// Returns what is left of a run to the front of its partition.
    pub(super) fn put_back(&mut self, run: Run<'g>) {
        if let Some(Some(active)) = self.partitions.get_mut(&run.place) {
            active.blocked = run.blocked.filter(|_| !run.records.is_empty());
            active.records.splice(..0, run.records);
        }
    }

    /// The database has committed `next` for a partition, which may have been revoked meanwhile.
    pub(super) fn advanced(&mut self, place: &Place, next: i64) {
        if let Some(Some(active)) = self.partitions.get_mut(place) {
            active.checkpoint.position.next = next;
            self.group.stored(place, &active.checkpoint);
        }
    }

    /// A record of `time_ms` was applied. Younger blocked records get their full time again, because their
    /// parents may still be in that backlog.
    pub(super) fn extend_waits(&mut self, time_ms: i64) {
        for active in self.partitions.values_mut().flatten() {
            if let Some(blocked) = &mut active.blocked
                && active.records.first().and_then(Record::time_ms) > Some(time_ms)
            {
                blocked.since = Instant::now();
            }
        }
    }

    /// Partitions whose consumer position has passed transaction markers or aborted records, with that
    /// position. Unless it is stored, their deletion would look like a gap.
    pub(super) fn skipped(&self) -> Vec<(Place, Position, i64)> {
        // The consumer position has also passed a parked record.
        if self.parked.is_some() {
            return Vec::new();
        }
        let positions = self.group.positions();
        let idle = self
            .active()
            .filter(|(_, active)| active.fetched <= active.checkpoint.position.next);
        let skipped = idle.filter_map(|(place, active)| {
            let (from, next) = (active.checkpoint.position, *positions.get(place)?);
            (next > from.next).then(|| (place.clone(), from, next))
        });
        skipped.collect()
    }

    pub(super) fn report(&self) -> BTreeMap<Place, PartitionReport> {
        let notes = self.group.notes();
        let reports = self.partitions.iter().map(|(place, active)| {
            let blocked = active.as_ref().and_then(|active| active.blocked.as_ref());
            let report = PartitionReport {
                position: notes.checkpoints.get(place).map(|it| it.position),
                blocked: blocked.map(|blocked| blocked.cause.clone()),
            };
            (place.clone(), report)
        });
        reports.collect()
    }
}
