//! The latest reports of a source connector, and the replication lag that follows from them.
//! Functions take the time as an argument, so that tests control it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::clock::{Now, Wait, micros, seconds};
use super::concerns::{ConcernKind, Concerns};
use super::delivery_progress::DeliveryProgress;
use super::reports::{
    Awaited, Progress, Queue, SAMPLE_INTERVAL, ServerHealth, SnapshotView, State, Trouble,
};
use crate::common::lsn::Lsn;

/// A sample older than this says nothing about now.
const SAMPLE_MAX_AGE: Duration = SAMPLE_INTERVAL.saturating_mul(3);

/// Positions of the server that we have not reached yet, remembered with their times. When full,
/// every second one goes: lag gets coarser, memory does not grow.
pub(super) const MARKS_MAX: usize = 128;

/// The reason shown while [`SourceBoard::waits_for_registry`] is set.
pub(super) const REGISTRY_WAIT: &str = "waiting for the schema registry";

/// The four stages that a position passes, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Read from the server.
    Received,
    /// Acknowledged by Kafka.
    Delivered,
    /// Durable as the place for a restart.
    Stored,
    /// Told to the slot.
    Confirmed,
}

impl Stage {
    pub(super) const ALL: [Stage; 4] = [
        Stage::Received,
        Stage::Delivered,
        Stage::Stored,
        Stage::Confirmed,
    ];

    pub(super) fn label(self) -> &'static str {
        match self {
            Stage::Received => "received",
            Stage::Delivered => "delivered",
            Stage::Stored => "stored",
            Stage::Confirmed => "confirmed",
        }
    }

    /// The position of this stage.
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

/// Distance of a stage from the server. `None` is "cannot be known now".
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Lag {
    pub(crate) bytes: Option<u64>,
    pub(crate) seconds: Option<f64>,
}

/// A position of the server, and when it had it by its own clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    position: Lsn,
    server_us: i64,
    at: Instant,
}

/// The latest values that a source connector has reported about its stream, slot and producer.
#[derive(Debug)]
pub(super) struct SourceBoard {
    awaited: Awaited,
    progress: Progress,
    pub(super) sample: Option<ServerHealth>,
    /// The server's clock minus ours.
    skew_us: i64,
    pub(super) marks: VecDeque<Mark>,
    /// Everything that committed before this time (server's clock) has been received.
    horizon_us: Option<i64>,
    storing: Wait,
    pub(super) delivery_progress: DeliveryProgress,
    /// The furthest that Kafka ever had everything. What is read again after it is no movement.
    delivered_max: Option<Lsn>,
    received_at: Instant,
    queue: Queue,
    snapshot: Option<SnapshotView>,
    /// The topic that a source's next record waits for.
    pub(super) awaited_topic: Option<String>,
    pub(super) concerns: Concerns,
    troubles: BTreeMap<Trouble, String>,
    /// A record has waited unusually long for a schema id.
    pub(super) waits_for_registry: bool,
    /// Outbox tables that the file has under a former name.
    pub(super) renamed_tables: usize,
    pub(super) synchronous_standby: bool,
    /// Why Postgres withholds changes until a standby has them.
    pub(super) standby_wait: Option<String>,
}

impl SourceBoard {
    pub(super) fn new(now: Now) -> Self {
        Self {
            awaited: Awaited::Postgres,
            progress: Progress::default(),
            sample: None,
            skew_us: 0,
            marks: VecDeque::new(),
            horizon_us: None,
            storing: Wait::default(),
            delivery_progress: DeliveryProgress::default(),
            delivered_max: None,
            received_at: now.monotonic,
            queue: Queue::default(),
            snapshot: None,
            awaited_topic: None,
            concerns: Concerns::default(),
            troubles: BTreeMap::new(),
            waits_for_registry: false,
            renamed_tables: 0,
            synchronous_standby: false,
            standby_wait: None,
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
        if matches!(previous, State::Paused | State::Standby { .. }) {
            // The connector has not been reading, so Postgres is not to blame for the silence.
            self.received_at = now.monotonic;
        }
        match next {
            State::Standby { .. } => {
                // The active process delivers what was pending here.
                self.progress = Progress::default();
                self.queue = Queue::default();
                self.horizon_us = None;
                self.snapshot = None;
                self.storing = Wait::default();
            }
            State::Starting => {
                // The slot monitor outlasts attempts, and withdraws its own report.
                self.troubles.retain(|with, _| *with == Trouble::Slot);
                self.awaited_topic = None;
                self.waits_for_registry = false;
                self.awaited = Awaited::Postgres;
            }
            _ => {}
        }
        self.storing.pause(now);
    }

    /// Records a source's WAL positions, and returns whether the delivered LSN is higher than ever.
    pub(super) fn progress(&mut self, progress: &Progress, now: Now) -> bool {
        let last = std::mem::replace(&mut self.progress, *progress);
        if progress.received < last.received {
            // Begun again from the stored position: whatever was not stored is still to come.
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
            progress.delivered > progress.stored,
            progress.stored > last.stored,
            now,
        );
        self.horizon_us = self.horizon_us.max(progress.received_commit_us);
        self.pass_marks();
        if progress.delivered > last.delivered {
            let lag = self.lag(Stage::Delivered, now);
            self.delivery_progress.delivered(lag, now);
        }
        moved
    }

    pub(super) fn queue(&mut self, queue: Queue, acknowledged: u64, now: Now) {
        self.queue = queue;
        self.delivery_progress.queue(queue, acknowledged, now);
    }

    pub(super) fn waits_for_table(&self) -> bool {
        self.concerns.has(ConcernKind::AwaitedTable)
    }

    pub(super) fn awaits(&mut self, whom: Awaited) {
        self.awaited = whom;
    }

    pub(super) fn awaited(&self) -> Awaited {
        self.awaited
    }

    pub(super) fn trouble(&mut self, with: Trouble, text: Option<String>) {
        match text {
            Some(text) => self.troubles.insert(with, text),
            None => self.troubles.remove(&with),
        };
    }

    pub(super) fn trouble_with(&self, with: Trouble) -> Option<&str> {
        self.troubles.get(&with).map(String::as_str)
    }

    pub(super) fn server(&mut self, sample: Option<ServerHealth>, now: Now) {
        if let Some(sample) = &sample {
            let age_us = micros(now.since(sample.at));
            if let Some(clock_us) = sample.clock_us {
                self.skew_us = clock_us.saturating_add(age_us).saturating_sub(now.unix_us);
            }
            if self.marks.len() >= MARKS_MAX {
                let mut keep = false;
                self.marks.retain(|_| {
                    keep = !keep;
                    keep
                });
            }
            self.marks.push_back(Mark {
                position: sample.wal_position,
                server_us: self.server_clock_us(now).saturating_sub(age_us),
                at: sample.at,
            });
        }
        self.sample = sample;
        self.pass_marks();
    }

    /// A position of the server that we have received was ahead of every commit before its time.
    fn pass_marks(&mut self) {
        let Some(received) = self.progress.received else {
            return;
        };
        while let Some(mark) = self.marks.front().filter(|mark| mark.position <= received) {
            self.horizon_us = self.horizon_us.max(Some(mark.server_us));
            self.marks.pop_front();
        }
    }

    pub(super) fn snapshot(&mut self, snapshot: Option<SnapshotView>, now: Now) {
        if snapshot.map(|view| view.rows) != self.snapshot.map(|view| view.rows) {
            self.received_at = now.monotonic;
        }
        self.snapshot = snapshot;
    }

    /// Now by the clock that commit times are of, as far as it is known.
    pub(super) fn server_clock_us(&self, now: Now) -> i64 {
        now.unix_us.saturating_add(self.skew_us)
    }

    /// The sample, unless it is too old to say anything about now.
    pub(super) fn fresh_sample(&self, now: Now) -> Option<&ServerHealth> {
        self.sample
            .as_ref()
            .filter(|sample| now.since(sample.at) <= SAMPLE_MAX_AGE)
    }

    /// Where the server is. What it has sent us may be newer than the sample.
    pub(super) fn server_position(&self, now: Now) -> Option<Lsn> {
        let sampled = self.fresh_sample(now)?.wal_position;
        Some(
            self.progress
                .received
                .map_or(sampled, |lsn| lsn.max(sampled)),
        )
    }

    /// Bytes: the server's position minus the stage's.
    ///
    /// Seconds: the age of the oldest commit that is not past the stage. It is known once its
    /// transaction has begun to arrive. Of what has not, it is estimated: none once the server's
    /// position was reached, else the newest moment of which we know that all commits before it have
    /// come, or the first at which the server was seen to be ahead.
    pub(super) fn lag(&self, stage: Stage, now: Now) -> Lag {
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
                let seen = || self.marks.front().map(|mark| mark.server_us);
                self.horizon_us.or_else(seen).map(age)
            }
            _ => None,
        };
        let pending = stage.pending_since_us(&self.progress).map(age);
        Lag {
            bytes: server
                .zip(stage.position(&self.progress))
                .map(|(server, position)| server.bytes_since(position)),
            // Commits arrive in their order, so one that is known is older than all that are not.
            seconds: pending.or(receiving),
        }
    }

    /// How long a delivered position has waited to be stored.
    pub(super) fn unstored_for(&self, now: Now) -> Duration {
        self.storing.duration(now)
    }

    /// How long the server has been ahead of us while nothing arrived. It remains ahead when it stops
    /// answering the slot monitor too.
    pub(super) fn starved_for(&self, now: Now) -> Duration {
        let ahead = self.marks.front();
        ahead.map_or(Duration::ZERO, |mark| {
            now.since(mark.at.max(self.received_at))
        })
    }

    pub(super) fn positions(&self) -> &Progress {
        &self.progress
    }

    pub(super) fn queue_now(&self) -> Queue {
        self.queue
    }

    pub(super) fn snapshot_now(&self) -> Option<SnapshotView> {
        self.snapshot
    }

    pub(super) fn known_troubles(&self) -> impl Iterator<Item = &str> {
        let registry = self.waits_for_registry.then_some(REGISTRY_WAIT);
        registry
            .into_iter()
            .chain(self.troubles.values().map(String::as_str))
    }
}
