//! What a round changes, drawn from its seed.

use fastrand::Rng;

use crate::support::checker::Promise;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Adds or removes `ExtractField$Key`.
    KeyTransform,
    KeyConverter,
    KeySchemas,
    /// Adds a column to the key with `message.key.columns`, or takes it out again.
    KeyColumns,
    /// Adds or removes a `RegexRouter`.
    Topic,
    Partitions,
    /// Sets or removes `producer.override.partitioner`.
    Partitioner,
    /// `skipped.operations` has this letter for a while.
    Skipped(&'static str),
    /// The publication has only these operations, until the test or walpost's advice restores the others.
    Published {
        operations: &'static str,
        is_restored: bool,
    },
    /// The primary key is deferrable for a while, and one statement shifts all its values.
    DeferrableKey,
    ValueSchemas,
    ValueDecimals,
}

impl Change {
    fn draw(rng: &mut Rng) -> Self {
        match rng.u8(..11) {
            0 => Self::KeyTransform,
            1 => Self::KeyConverter,
            2 => Self::KeySchemas,
            3 => Self::KeyColumns,
            4 => Self::Topic,
            5 => Self::Partitions,
            6 => Self::Skipped(rng.choice(["d", "d", "u", "c"]).unwrap()),
            7 => Self::Published {
                operations: rng
                    .choice(["insert, update", "insert, delete", "update, delete"])
                    .unwrap(),
                is_restored: rng.bool(),
            },
            8 => Self::DeferrableKey,
            9 => Self::Partitioner,
            _ => Self::draw_harmless(rng),
        }
    }

    fn draw_harmless(rng: &mut Rng) -> Self {
        rng.choice([Self::Partitions, Self::ValueSchemas, Self::ValueDecimals])
            .unwrap()
    }

    pub(super) fn is_harmless(self) -> bool {
        matches!(
            self,
            Self::Partitions | Self::ValueSchemas | Self::ValueDecimals
        )
    }
}

/// The state of walpost during a change and the writes around it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    Running,
    Stopped,
    Killed,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) promise: Promise,
    pub(super) has_full_identity: bool,
    pub(super) changes: Vec<(Change, Process)>,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng, promise: Promise) -> Self {
        let is_harmless = rng.u8(..8) == 0;
        let mut changes = Vec::new();
        for _ in 0..rng.u8(1..=3) {
            let change = if is_harmless {
                Change::draw_harmless(rng)
            } else {
                Change::draw(rng)
            };
            let process = match rng.u8(..4) {
                0 => Process::Stopped,
                1 => Process::Killed,
                _ => Process::Running,
            };
            changes.push((change, process));
        }
        Self {
            promise,
            has_full_identity: rng.bool(),
            changes,
        }
    }

    pub(super) fn is_harmless(&self) -> bool {
        self.changes.iter().all(|(change, _)| change.is_harmless())
    }

    /// Whether walpost must keep the topic right by itself. It fills a renamed topic, but a second rename returns to
    /// a topic that has missed deletes.
    pub(super) fn needs_no_step(&self) -> bool {
        let others: Vec<Change> = self
            .changes
            .iter()
            .map(|(change, _)| *change)
            .filter(|change| !change.is_harmless())
            .collect();
        matches!(others[..], [] | [Change::Topic])
    }
}
