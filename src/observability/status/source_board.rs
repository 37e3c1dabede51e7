//! The latest reports of a source connector, and the replication lag that follows from them.
//! Functions take the time as an argument, so that tests control it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::concerns::{ConcernKind, Concerns};
use super::delivery_progress::DeliveryProgress;
use crate::common::diagnostic::Diagnostic;
use crate::common::log::{CodedMessage, OngoingError};
use crate::common::lsn::Lsn;
use crate::observability::clock::{Now, StallTimer, micros, seconds};
use crate::observability::reports::{
    Awaited, Lag, Progress, Queue, SAMPLE_INTERVAL, ServerHealth, SnapshotView, State, Trouble,
};

/// The age at which a [`ServerHealth`] sample expires, so that its values count as unknown.
const SAMPLE_MAX_AGE: Duration = SAMPLE_INTERVAL.saturating_mul(3);

/// The maximum number of sampled WAL positions that are kept until the stream reaches them. At the
/// limit, every second one is dropped, which makes the lag coarser but bounds memory.
pub(super) const WAL_SAMPLES_MAX: usize = 128;

/// The four stages through which a source moves each WAL position, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The changes up to an LSN have been read from Postgres.
    Received,
    /// Kafka has acknowledged the records up to an LSN.
    Delivered,
    /// An LSN is durably stored as the offset from which a restart resumes.
    Stored,
    /// An LSN has been confirmed to the replication slot.
    Confirmed,
}

impl Stage {
    pub(in crate::observability) const ALL: [Stage; 4] = [
        Stage::Received,
        Stage::Delivered,
        Stage::Stored,
        Stage::Confirmed,
    ];

    pub(in crate::observability) fn label(self) -> &'static str {
        match self {
            Stage::Received => "received",
            Stage::Delivered => "delivered",
            Stage::Stored => "stored",
            Stage::Confirmed => "confirmed",
        }
    }

    /// Returns the LSN that this stage has reached in `progress`.
    pub(super) fn position(self, progress: &Progress) -> Option<Lsn> {
        match self {
            Stage::Received => progress.received,
            Stage::Delivered => progress.delivered,
            Stage::Stored => progress.stored,
            Stage::Confirmed => progress.confirmed,
        }
    }

    /// Commit time of the oldest transaction that has begun to arrive and is not past this stage.
    fn pending_since_us(self, progress: &Progress) -> Option<i64> {
        let whole = match self {
            Stage::Received => None,
            Stage::Delivered => progress.undelivered_since_us,
            Stage::Stored => progress.unstored_since_us,
            Stage::Confirmed => progress.unconfirmed_since_us,
        };
        whole.or(progress.receiving_since_us)
    }
}

/// A WAL position of Postgres, with the time of the sample on the server's and on the local clock.
#[derive(Debug, Clone, Copy)]
pub(in crate::observability) struct WalSample {
    position: Lsn,
    server_us: i64,
    at: Instant,
}

/// The latest values that a source connector has reported about its stream, slot and producer.
#[derive(Debug)]
pub(in crate::observability) struct SourceBoard {
    pub(in crate::observability) awaited: Awaited,
    /// The connector's slot is consistent, and so captures every further commit. An outage does not
    /// change that.
    pub(in crate::observability) is_capturing: bool,
    progress: Progress,
    pub(in crate::observability) sample: Option<ServerHealth>,
    /// Since when every sample has had a forecast for the slot's WAL limit.
    pub(super) slot_growing_since: Option<Instant>,
    /// The time on the Postgres server minus the local time.
    skew_us: i64,
    /// The sampled WAL positions of Postgres that the stream has not yet reached, oldest first.
    pub(super) unreached: VecDeque<WalSample>,
    /// A Unix time on the clock of Postgres before which all committed transactions have been
    /// received.
    horizon_us: Option<i64>,
    storing: StallTimer,
    /// The next offset is an idle one that is not due yet, so it does not wait for the offset store.
    is_offset_deferred: bool,
    /// No event lies between the stored offset and this LSN, so the WAL before it is no lag.
    idle_lsn: Option<Lsn>,
    pub(in crate::observability) delivery_progress: DeliveryProgress,
    /// The highest LSN that was ever delivered. Delivering earlier records again after a retry does
    /// not count as progress.
    delivered_max: Option<Lsn>,
    pub(super) received_at: Instant,
    queue: Queue,
    snapshot: Option<SnapshotView>,
    /// The topic that must become available before a source can send its next record.
    pub(in crate::observability) awaited_topic: Option<String>,
    pub(in crate::observability) concerns: Concerns,
    troubles: BTreeMap<Trouble, OngoingError>,
    /// Whether a record has waited unusually long for a schema id from the registry.
    pub(in crate::observability) waits_for_registry: bool,
    /// Why Postgres withholds changes until a standby has them.
    pub(in crate::observability) standby_wait: Option<Diagnostic>,
    /// Since when a lock keeps the stream from reading large values, and whose it is.
    pub(in crate::observability) lock_wait: Option<(Instant, Diagnostic)>,
}

impl SourceBoard {
    pub(in crate::observability) fn new(now: Now) -> Self {
        Self {
            awaited: Awaited::Postgres,
            is_capturing: false,
            progress: Progress::default(),
            sample: None,
            slot_growing_since: None,
            skew_us: 0,
            unreached: VecDeque::new(),
            horizon_us: None,
            storing: StallTimer::default(),
            is_offset_deferred: false,
            idle_lsn: None,
            delivery_progress: DeliveryProgress::default(),
            delivered_max: None,
            received_at: now.monotonic,
            queue: Queue::default(),
            snapshot: None,
            awaited_topic: None,
            concerns: Concerns::default(),
            troubles: BTreeMap::new(),
            waits_for_registry: false,
            standby_wait: None,
            lock_wait: None,
        }
    }

    /// Discards the reports that become outdated when a source enters the state `next`. `lasted` is
    /// the time that the source has spent in the state `previous`.
    pub(super) fn change_state(
        &mut self,
        previous: &State,
        lasted: Duration,
        next: &State,
        now: Now,
    ) {
        let has_failed = matches!(next, State::Starting | State::Retrying { .. })
            && match previous {
                State::Snapshotting => true,
                // Heartbeats are acknowledged too, but leave nothing to repeat.
                State::Streaming => Stage::Delivered.pending_since_us(&self.progress).is_some(),
                _ => false,
            };
        self.delivery_progress
            .interrupted(has_failed.then_some(lasted), now);
        if matches!(previous, State::Paused | State::Standby { .. }) || *next == State::Snapshotting
        {
            // The connector has not been reading, so Postgres is not to blame for the silence.
            self.received_at = now.monotonic;
        }
        match next {
            State::Standby { .. } | State::PausedWithoutSlot => {
                // The active process delivers what was pending here.
                self.progress = Progress::default();
                self.queue = Queue::default();
                self.horizon_us = None;
                self.snapshot = None;
                self.storing = StallTimer::default();
            }
            State::Starting => {
                // The slot monitor outlasts attempts, and withdraws its own report.
                self.troubles.retain(|with, _| *with == Trouble::Slot);
                self.awaited_topic = None;
                self.waits_for_registry = false;
                self.awaited = Awaited::Postgres;
            }
            State::Snapshotting | State::Streaming | State::Paused => self.is_capturing = true,
            _ => {}
        }
        if !matches!(next, State::Streaming | State::Paused | State::Stopping) {
            self.is_offset_deferred = false;
            self.idle_lsn = None;
        }
        self.storing.pause(now);
    }

    pub(in crate::observability) fn set_idle_lsn(&mut self, lsn: Option<Lsn>) {
        self.is_offset_deferred = lsn.is_some();
        self.idle_lsn = lsn.or(self.idle_lsn);
    }

    /// Records a source's WAL positions, and returns whether the delivered LSN is higher than ever.
    pub(in crate::observability) fn progress(&mut self, progress: &Progress, now: Now) -> bool {
        let last = std::mem::replace(&mut self.progress, *progress);
        if progress.received < last.received {
            // The stream has restarted from the stored offset, so later commits arrive again.
            self.horizon_us = Stage::Stored.pending_since_us(&last).or(self.horizon_us);
        }
        if progress.received > last.received {
            self.received_at = now.monotonic;
        }
        let moved = progress.delivered > self.delivered_max;
        // The received position stays behind during a transaction that began before the last commit.
        let is_reading = !self.queue.waits_for_kafka
            && (progress.received > last.received || progress.undelivered_since_us.is_none());
        self.delivery_progress
            .positions(progress, moved, is_reading, now);
        self.delivered_max = self.delivered_max.max(progress.delivered);
        self.storing.observe(
            progress.delivered > progress.stored && !self.is_offset_deferred,
            progress.stored > last.stored,
            now,
        );
        self.horizon_us = self.horizon_us.max(progress.received_commit_us);
        self.pass_wal_samples();
        if progress.delivered > last.delivered {
            let lag = self.lag(Stage::Delivered, now);
            self.delivery_progress.delivered(lag, now);
        }
        moved
    }

    pub(in crate::observability) fn queue(&mut self, queue: Queue, acknowledged: u64, now: Now) {
        self.queue = queue;
        self.delivery_progress.queue(queue, acknowledged, now);
    }

    pub(in crate::observability) fn waits_for_table(&self) -> bool {
        self.concerns.has(ConcernKind::AwaitedTable)
    }

    pub(in crate::observability) fn trouble(&mut self, with: Trouble, error: Option<OngoingError>) {
        match error {
            Some(error) => self.troubles.insert(with, error),
            None => self.troubles.remove(&with),
        };
    }

    pub(super) fn trouble_with(&self, with: Trouble) -> Option<&CodedMessage> {
        self.troubles.get(&with).map(|it| &it.message)
    }

    pub(in crate::observability) fn server(&mut self, sample: Option<ServerHealth>, now: Now) {
        if let Some(sample) = &sample {
            let since = self.slot_growing_since.unwrap_or(now.monotonic);
            self.slot_growing_since = sample.seconds_to_limit.map(|_| since);
            let age_us = micros(now.since(sample.at));
            if let Some(clock_us) = sample.clock_us {
                self.skew_us = clock_us.saturating_add(age_us).saturating_sub(now.unix_us);
            }
            if self.unreached.len() >= WAL_SAMPLES_MAX {
                let mut keep = false;
                self.unreached.retain(|_| {
                    keep = !keep;
                    keep
                });
            }
            self.unreached.push_back(WalSample {
                position: sample.wal_position,
                server_us: self.server_clock_us(now).saturating_sub(age_us),
                at: sample.at,
            });
        }
        self.sample = sample;
        self.pass_wal_samples();
    }

    /// Removes the sampled WAL positions that the stream has reached. Each proves that all commits
    /// before the time of its sample have been received.
    fn pass_wal_samples(&mut self) {
        let Some(received) = self.progress.received else {
            return;
        };
        while let Some(sample) = self
            .unreached
            .front()
            .filter(|sample| sample.position <= received)
        {
            self.horizon_us = self.horizon_us.max(Some(sample.server_us));
            self.unreached.pop_front();
        }
    }

    pub(in crate::observability) fn snapshot(&mut self, snapshot: Option<SnapshotView>, now: Now) {
        let done = |view: SnapshotView| (view.tables_done, view.rows);
        if snapshot.map(done) != self.snapshot.map(done) {
            self.received_at = now.monotonic;
        }
        self.snapshot = snapshot;
    }

    /// Estimates the current Unix time on the Postgres server, whose clock the commit times come
    /// from.
    pub(in crate::observability) fn server_clock_us(&self, now: Now) -> i64 {
        now.unix_us.saturating_add(self.skew_us)
    }

    /// Returns the latest sample of the server and its slot, unless it is older than
    /// [`SAMPLE_MAX_AGE`].
    pub(super) fn fresh_sample(&self, now: Now) -> Option<&ServerHealth> {
        self.sample
            .as_ref()
            .filter(|sample| now.since(sample.at) <= SAMPLE_MAX_AGE)
    }

    /// Returns the WAL position of Postgres: the sampled or the received LSN, whichever is higher.
    /// Without a recent sample, the position is unknown.
    pub(super) fn server_position(&self, now: Now) -> Option<Lsn> {
        let sampled = self.fresh_sample(now)?.wal_position;
        Some(
            self.progress
                .received
                .map_or(sampled, |lsn| lsn.max(sampled)),
        )
    }

    /// Returns how far `stage` is behind Postgres, in bytes of WAL and as the age of the oldest
    /// commit that has not passed the stage.
    ///
    /// If no received transaction is pending, the age is 0 once the server's position is reached.
    /// Until then, it counts from the latest time before which all commits are known to be
    /// received, or else from the first sample in which the server was ahead.
    pub(in crate::observability) fn lag(&self, stage: Stage, now: Now) -> Lag {
        #[cfg(feature = "sabotage")]
        if crate::common::sabotage::is("frozen") {
            let bytes = Some(0);
            let seconds = Some(0.0);
            return Lag { bytes, seconds };
        }
        let server = self.server_position(now);
        let age = |time_us: i64| seconds(self.server_clock_us(now).saturating_sub(time_us));
        let receiving = match (server, self.progress.received) {
            (Some(server), Some(received)) if received >= server => Some(0.0),
            (Some(_), Some(_)) => {
                let seen = || self.unreached.front().map(|sample| sample.server_us);
                self.horizon_us.or_else(seen).map(age)
            }
            _ => None,
        };
        let pending = stage.pending_since_us(&self.progress).map(age);
        let position = stage.position(&self.progress);
        Lag {
            bytes: server
                .zip(position.and(position.max(self.idle_lsn)))
                .map(|(server, position)| server.bytes_since(position)),
            // Commits arrive in their order, so one that is known is older than all that are not.
            seconds: pending.or(receiving),
        }
    }

    /// How long a delivered LSN has been waiting to be stored, without the stored offset advancing.
    pub(super) fn unstored_for(&self, now: Now) -> Duration {
        self.storing.duration(now)
    }

    /// How long Postgres has been ahead of the stream without sending anything. The time keeps
    /// growing if Postgres also stops answering the slot monitor.
    pub(super) fn starved_for(&self, now: Now) -> Duration {
        let ahead = self.unreached.front();
        ahead.map_or(Duration::ZERO, |sample| {
            now.since(sample.at.max(self.received_at))
        })
    }

    pub(super) fn positions(&self) -> &Progress {
        &self.progress
    }

    pub(in crate::observability) fn queue_now(&self) -> Queue {
        self.queue
    }

    pub(in crate::observability) fn snapshot_now(&self) -> Option<SnapshotView> {
        self.snapshot
    }

    pub(super) fn troubles(&self) -> impl Iterator<Item = (&Trouble, &OngoingError)> {
        self.troubles.iter()
    }
}
