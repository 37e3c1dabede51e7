//! Acts with 96 partitions behind network latency, in which the producer's client pool grows and shrinks.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use crate::plan::{KEYS, Step, Work, generator};
use crate::stage::Stage;

/// Of each of the two topics.
pub(crate) const PARTITIONS: i32 = 48;

/// Makes walpost log the size of its pool.
pub(crate) const LOG: (&str, &str) = (
    "WALPOST_LOG",
    "info,walpost::producer::dispatcher::pool=debug",
);

const GREW: &str = "pool grew";
const SHRANK: &str = "pool shrank";

/// A new pool shrinks within this time.
const SHRINKS_WITHIN: Duration = Duration::from_secs(12);

pub(crate) struct PoolLoad {
    pub(crate) round_trip: Duration,
    /// The log lines about the pool; those of a process that was killed in the same round are missed.
    changes: BTreeSet<String>,
}

impl PoolLoad {
    /// Two acts in three have it.
    pub(crate) fn of_act(seed: u64, number: u64) -> Option<Self> {
        (!number.is_multiple_of(3)).then(|| Self {
            round_trip: Duration::from_millis(generator(seed ^ 0xDE1A, number).u64(2..=12)),
            changes: BTreeSet::new(),
        })
    }

    /// A writer that keeps many partitions busy while the round's faults happen.
    pub(crate) fn writer() -> Vec<Work> {
        let emit = |key| Step::Emit {
            key,
            rows: 1,
            size: 20,
        };
        let pause = Step::Sleep(Duration::from_millis(50));
        let steps = (KEYS..=u8::MAX).map(emit).chain([pause]).collect();
        vec![
            Work::Transaction {
                steps,
                commit: true
            };
            6
        ]
    }

    /// Writes to a single key until a pool that has grown shrinks under it.
    pub(crate) fn trickle(stage: &mut Stage) {
        let deadline = Instant::now() + SHRINKS_WITHIN;
        let is_large = |log: String| log.contains(GREW) && !log.contains(SHRANK);
        while is_large(stage.walposts[0].log()) && Instant::now() < deadline {
            stage.ask_surely("select key, n from emit('a-0', 2, 0, false)");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub(crate) fn observe(&mut self, stage: &Stage) {
        let log = stage.walposts[0].log();
        let changes = log
            .lines()
            .filter(|line| line.contains(GREW) || line.contains(SHRANK));
        self.changes.extend(changes.map(str::to_owned));
    }
}

impl fmt::Display for PoolLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let grew = self
            .changes
            .iter()
            .filter(|line| line.contains(GREW))
            .count();
        write!(
            f,
            "{} partitions at {:?}, the pool grew {grew} times and shrank {} times",
            2 * PARTITIONS,
            self.round_trip,
            self.changes.len() - grew
        )
    }
}
