//! What the seed draws for a round.

use std::fmt;

use fastrand::Rng;

use super::tables::Tables;
use crate::plan::mixed;
use crate::settings::Settings;
use crate::support::checker::Promise;

/// How far the connector gets before the operator stops it. It may exit earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It is not started, so that two steps share one downtime.
    Stopped,
    /// Its slot is in use, or is being created.
    Starting,
    /// It is held after so many reads of a snapshot. A start without a snapshot continues until it streams.
    Snapshot(u8),
    Streaming,
    /// It has passed the oracle, after any remedies.
    Judged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Kill,
    Rename,
    Reset,
    NewPrefix,
    WipeKafka,
    Restore {
        /// The run during which the disk snapshot is taken; `None` is before the first start.
        to_run: Option<usize>,
        /// Whether the new WAL passes the stored offset before walpost connects.
        passes_offset: bool,
    },
}

impl Step {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Rename => "rename",
            Self::Reset => "reset",
            Self::NewPrefix => "new prefix",
            Self::WipeKafka => "wiped Kafka",
            Self::Restore { .. } => "restore",
        }
    }
}

/// One process of walpost, and what the operator does after it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) until: Phase,
    /// Otherwise it gets SIGTERM.
    pub(super) is_killed: bool,
    pub(super) step: Step,
}

pub(super) struct Plan {
    number: u64,
    pub(super) tables: Tables,
    pub(super) is_exactly_once: bool,
    /// The concurrent writers. Without any, the tables change only around the steps.
    pub(super) writers: u8,
    pub(super) runs: Vec<Run>,
    /// Draws the writes.
    pub(super) seed: u64,
}

impl Plan {
    pub(super) fn draw(settings: &Settings, number: u64) -> Self {
        let mut random = mixed(settings.seed, number);
        let tables = if number.is_multiple_of(2) {
            Tables::Outbox
        } else {
            Tables::ChangeEvents
        };
        let mut runs = Vec::new();
        for _ in 0..random.u8(1..=3) {
            let step = draw_step(&mut random, &runs);
            runs.push(Run {
                until: draw_phase(&mut random, tables, runs.is_empty(), step),
                is_killed: step == Step::Kill || random.bool(),
                step,
            });
        }
        Self {
            number,
            tables,
            is_exactly_once: match settings.delivery {
                Some(promise) => promise == Promise::ExactlyOnce,
                None => number % 3 == 2,
            },
            writers: if random.u8(..4) == 0 { 0 } else { 2 },
            runs,
            seed: random.u64(..),
        }
    }

    pub(super) fn restores_to(&self, run: Option<usize>) -> bool {
        let mut steps = self.runs.iter().map(|it| it.step);
        steps.any(|step| matches!(step, Step::Restore { to_run, .. } if to_run == run))
    }

    pub(super) fn setup(&self) -> String {
        let delivery = if self.is_exactly_once {
            "exactly once"
        } else {
            "at least once"
        };
        format!("{}, {delivery}", self.tables.name())
    }
}

/// A round has at most one restore.
fn draw_step(random: &mut Rng, earlier: &[Run]) -> Step {
    let mut steps = vec![
        Step::Kill,
        Step::Rename,
        Step::Rename,
        Step::Reset,
        Step::NewPrefix,
        Step::WipeKafka,
    ];
    if !earlier
        .iter()
        .any(|run| matches!(run.step, Step::Restore { .. }))
    {
        let restore = Step::Restore {
            to_run: (random.u8(..5) > 0).then(|| random.usize(..=earlier.len())),
            passes_offset: random.u8(..3) > 0,
        };
        steps.extend([restore; 2]);
    }
    random.choice(steps).unwrap()
}

fn draw_phase(random: &mut Rng, tables: Tables, is_first: bool, step: Step) -> Phase {
    let snapshot = Phase::Snapshot(random.u8(..tables.snapshot_reads()));
    match random.u8(..10) {
        0 => Phase::Starting,
        1..=2 => snapshot,
        3..=4 if is_first || step == Step::Kill => snapshot,
        3..=4 => Phase::Stopped,
        5..=6 if !is_first => Phase::Judged,
        _ => Phase::Streaming,
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "round {} ({}, {} writers)",
            self.number,
            self.setup(),
            self.writers
        )?;
        for run in &self.runs {
            let signal = if run.is_killed { "SIGKILL" } else { "SIGTERM" };
            write!(f, "; {:?}, {signal}, {:?}", run.until, run.step)?;
        }
        Ok(())
    }
}
