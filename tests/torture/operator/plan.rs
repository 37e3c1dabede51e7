//! What the seed draws for a round.

use std::fmt;

use fastrand::Rng;

use super::tables::{Habit, Tables};
use crate::plan::mixed;
use crate::settings::Settings;
use crate::support::checker::Promise;

/// Who has written the connector's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum File {
    Init,
    /// It has only the default recovery, and walpost creates the publication.
    Debezium,
    /// It names only the database and the outbox, so every safety property has its default.
    Bare,
}

/// How far the connector gets before the operation. It may exit or fail earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It is not started, so that two operations share one downtime.
    Stopped,
    /// Its slot is in use, or is being created.
    Starting,
    /// It is held after so many reads of a snapshot. A start without a snapshot continues until it streams.
    Snapshot(u8),
    Streaming,
    /// Its advice has been followed, and it has passed the oracle.
    Judged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Kill,
    Rename,
    Reset,
    NewPrefix,
    WipeKafka,
    RestoreDisk {
        /// The run during which the backup is taken; `None` is before the first start.
        to_run: Option<usize>,
        /// Whether the new WAL passes the stored offset before walpost connects.
        passes_offset: bool,
    },
    RestoreDump {
        to_run: Option<usize>,
    },
    /// Commits a row that is too large for its topic, together with a good one.
    Poison,
    /// As `Poison`, after setting `errors.tolerance=all`.
    SkipEvent,
    /// Deletes the oldest records of the events' topics, as retention does.
    ExpireRecords,
    /// Stops Postgres without a checkpoint, which resets its statistics and can rewind the slot.
    Crash,
    /// Writes to a table while the publication lacks it.
    Unpublish,
    /// Sets the offset to the end of the WAL.
    SkipForward,
    DropSlot,
    RecreateSlot,
    /// Drops the schema, after which the application's migrations create its tables again.
    DropSchema,
    RenameDatabase,
    /// Gives the same server another `database.hostname`.
    NewHost,
    /// Tries again after a first start, with a new name, a new host and `snapshot.existing.slot=stream`.
    Redeploy,
    /// Copies the database to a new cluster with a dump.
    Move,
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Rename => "rename",
            Self::Reset => "reset",
            Self::NewPrefix => "new prefix",
            Self::WipeKafka => "wiped Kafka",
            Self::RestoreDisk { .. } => "restored disk",
            Self::RestoreDump { .. } => "restored dump",
            Self::Poison => "poison event",
            Self::SkipEvent => "skipped event",
            Self::ExpireRecords => "expired records",
            Self::Crash => "crashed Postgres",
            Self::Unpublish => "table outside the publication",
            Self::SkipForward => "forward offsets set",
            Self::DropSlot => "dropped slot",
            Self::RecreateSlot => "recreated slot",
            Self::DropSchema => "dropped schema",
            Self::RenameDatabase => "renamed database",
            Self::NewHost => "new host",
            Self::Redeploy => "second try on the slot",
            Self::Move => "new cluster",
        }
    }

    pub(super) fn is_restore(self) -> bool {
        matches!(self, Self::RestoreDisk { .. } | Self::RestoreDump { .. })
    }

    fn works_beside_walpost(self) -> bool {
        matches!(
            self,
            Self::RestoreDump { .. } | Self::Poison | Self::Unpublish | Self::DropSchema
        )
    }
}

/// One process of walpost, and the operation that ends it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) until: Phase,
    /// Otherwise it gets SIGTERM.
    pub(super) is_killed: bool,
    pub(super) operation: Operation,
    /// Whether the operation comes before the signal.
    pub(super) is_live: bool,
}

pub(super) struct Plan {
    number: u64,
    pub(super) tables: Tables,
    pub(super) file: File,
    pub(super) is_exactly_once: bool,
    /// With `--keep-running`, the steps after a stop come from the status instead of the exit message.
    pub(super) keeps_running: bool,
    /// Whether the operator takes only the steps that resume delivery. The status must then report the rest.
    pub(super) is_hasty: bool,
    /// The concurrent writers. Without any, the tables change only around the operations.
    pub(super) writers: u8,
    pub(super) habit: Habit,
    /// Whether the writers insert drafts of their events, and complete them in the same transaction.
    pub(super) updates_events: bool,
    /// Whether walpost marks the outbox's rows as sent.
    pub(super) is_marked: bool,
    /// Whether each operation drops the slot, and no row is deleted.
    pub(super) loses_only_its_slot: bool,
    /// From which run on the outbox's topic is due to grow, which it does once while the connector streams. The last
    /// judgement counts as a further run.
    pub(super) grows_from: Option<usize>,
    /// Whether the server has `track_commit_timestamp`, from which a recovery learns the order of commits.
    pub(super) tracks_commits: bool,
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
        // Few other rounds have only operations from which the connector must recover by itself.
        let loses_only_its_slot = number % 10 == 6 && settings.operation.is_none();
        let mut runs = Vec::new();
        // These matter only before another failure, and would rarely be drawn there.
        let preludes = [Operation::SkipEvent, Operation::ExpireRecords];
        let is_redeployed = settings.operation.as_deref() == Some(Operation::Redeploy.name());
        if !is_redeployed && !loses_only_its_slot && random.u8(..3) == 0 {
            runs.push(Run {
                until: Phase::Streaming,
                is_killed: random.bool(),
                operation: random.choice(preludes).unwrap(),
                is_live: false,
            });
        }
        for left in (0..random.u8(1..=3)).rev() {
            let mut operations = possible_operations(&mut random, &runs);
            if let Some(name) = &settings.operation {
                if left == 0 || Operation::Redeploy.name() == name {
                    operations.retain(|operation| operation.name() == name);
                } else {
                    // These could preclude the last operation.
                    operations.retain(|other| !other.is_restore() && *other != Operation::Redeploy);
                }
            }
            if loses_only_its_slot {
                operations = vec![Operation::DropSlot, Operation::RecreateSlot];
            }
            let operation = random
                .choice(operations)
                .expect("OPERATION names an operation of the summary");
            let until = if loses_only_its_slot && runs.is_empty() {
                Phase::Streaming
            } else {
                draw_phase(&mut random, tables, runs.last(), operation)
            };
            runs.push(Run {
                until,
                is_killed: operation == Operation::Kill || random.bool(),
                operation,
                is_live: operation.works_beside_walpost()
                    && matches!(until, Phase::Streaming | Phase::Judged)
                    && random.bool(),
            });
            // The property tells walpost to accept what a further operation could take from Kafka.
            if operation == Operation::Redeploy {
                break;
            }
        }
        let file = match number % 8 {
            0 | 1 | 5 => File::Init,
            4 => File::Bare,
            _ => File::Debezium,
        };
        // These go by the round's number, so that the first three outboxes have them all. Their periods are coprime,
        // so that a long run has every combination.
        let is_outbox = tables == Tables::Outbox;
        let updates_events = is_outbox && number / 2 % 5 < 2;
        let is_marked = is_outbox && file != File::Init && matches!(number / 2 % 7, 1 | 4);
        let grows = is_outbox && (number / 2 % 11).is_multiple_of(2);
        Self {
            number,
            tables,
            file,
            updates_events,
            is_marked,
            loses_only_its_slot,
            grows_from: grows.then(|| random.usize(..=runs.len())),
            is_exactly_once: match settings.delivery {
                Some(promise) => promise == Promise::ExactlyOnce,
                None => number % 3 == 2,
            },
            keeps_running: random.bool(),
            is_hasty: random.u8(..4) == 0,
            writers: if random.u8(..4) == 0 { 0 } else { 2 },
            runs,
            seed: random.u64(..),
            habit: random.choice(Habit::ALL).unwrap(),
            tracks_commits: random.bool(),
        }
    }

    /// The restore whose backup is taken during `run`.
    pub(super) fn restore_to(&self, run: Option<usize>) -> Option<Operation> {
        self.runs
            .iter()
            .map(|later| later.operation)
            .find(|operation| match operation {
                Operation::RestoreDisk { to_run, .. } | Operation::RestoreDump { to_run } => {
                    *to_run == run
                }
                _ => false,
            })
    }

    pub(super) fn setup(&self) -> String {
        let file = match self.file {
            File::Init => "init",
            File::Debezium => "Debezium",
            File::Bare => "a bare file",
        };
        let delivery = if self.is_exactly_once {
            "exactly once"
        } else {
            "at least once"
        };
        format!("{} from {file}, {delivery}", self.tables.name())
    }
}

/// A round has at most one restore, whose backup has the database's current name and cluster.
fn possible_operations(random: &mut Rng, earlier: &[Run]) -> Vec<Operation> {
    let mut operations = vec![
        Operation::Kill,
        Operation::Rename,
        Operation::Reset,
        Operation::NewPrefix,
        Operation::WipeKafka,
        Operation::Poison,
        Operation::SkipEvent,
        Operation::ExpireRecords,
        Operation::Crash,
        Operation::Unpublish,
        Operation::SkipForward,
        Operation::DropSlot,
        Operation::RecreateSlot,
        Operation::DropSchema,
        Operation::RenameDatabase,
        Operation::NewHost,
        Operation::Move,
    ];
    if earlier.is_empty() {
        operations.push(Operation::Redeploy);
    }
    if !earlier.iter().any(|run| run.operation.is_restore()) {
        let moved = earlier
            .iter()
            .rposition(|run| matches!(run.operation, Operation::RenameDatabase | Operation::Move));
        let to_run = match moved {
            Some(run) => Some(random.usize(run + 1..=earlier.len())),
            None => (random.u8(..5) > 0).then(|| random.usize(..=earlier.len())),
        };
        let passes_offset = random.u8(..3) > 0;
        operations.push(Operation::RestoreDump { to_run });
        operations.push(Operation::RestoreDisk {
            to_run,
            passes_offset,
        });
    }
    operations
}

fn draw_phase(
    random: &mut Rng,
    tables: Tables,
    previous: Option<&Run>,
    operation: Operation,
) -> Phase {
    let is_first = previous.is_none();
    // The connector must reach the event in order to skip it.
    if previous.is_some_and(|run| run.operation == Operation::SkipEvent) {
        return random.choice([Phase::Streaming, Phase::Judged]).unwrap();
    }
    let snapshot = Phase::Snapshot(random.u8(..tables.snapshot_reads()));
    if operation == Operation::Redeploy {
        return snapshot;
    }
    match random.u8(..10) {
        0 => Phase::Starting,
        1..=2 => snapshot,
        3..=4 if operation == Operation::Kill => snapshot,
        3..=4 if !is_first => Phase::Stopped,
        5..=7 if !is_first => Phase::Judged,
        _ => Phase::Streaming,
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let setup = self.setup();
        write!(
            f,
            "round {} ({setup}, {} writers",
            self.number, self.writers
        )?;
        if self.tables == Tables::Outbox {
            write!(f, " that {}", self.habit.name())?;
        }
        if self.updates_events {
            f.write_str(" and update their events")?;
        }
        if self.is_marked {
            f.write_str(", marking")?;
        }
        if let Some(run) = self.grows_from {
            write!(f, ", a growth from run {run} on")?;
        }
        if self.tracks_commits {
            f.write_str(", commit timestamps")?;
        }
        if self.keeps_running {
            f.write_str(", --keep-running")?;
        }
        f.write_str(if self.is_hasty { ", hasty)" } else { ")" })?;
        for run in &self.runs {
            let signal = if run.is_killed { "SIGKILL" } else { "SIGTERM" };
            if run.is_live {
                write!(f, "; {:?}, {:?}, {signal}", run.until, run.operation)?;
            } else {
                write!(f, "; {:?}, {signal}, {:?}", run.until, run.operation)?;
            }
        }
        Ok(())
    }
}
