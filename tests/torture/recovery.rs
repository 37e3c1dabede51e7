//! Acts with `offset.gap.strategy=recover`: their load, the loss of their slot, and the comparison of
//! `walpost verify` with the checker.
//!
//! A recovery follows the order of harm. It never loses an event. It reorders a key only with a warning,
//! and on a compacted topic only if it is forced. It repeats only records that Kafka has deleted. It stops
//! for an operator only if it could overwrite newer state, reorder a key that has no versions or, with exactly-once
//! delivery, repeat an event.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::broker_faults::BrokerFault;
use crate::layout::{Layout, Table, TopicKind};
use crate::plan::{self, Fault, KEYS, Plan, Step, Work, generator, milliseconds};
use crate::stage::{LOOK, Stage};
use crate::support::Walpost;
use crate::support::checker::{Allowance, Promise};
use crate::support::cleanup::Signal;
use crate::support::command::Finished;

/// In walpost's log.
const BEGAN: &str = "comparing the outbox with Kafka";
const FINISHED: &str = "\"message\":\"recovered\"";
const UNORDERED: &str = "the order of recovered events is not guaranteed";
const UNKNOWN_ORDER: &str = "nothing to show the order";
const IN_DOUBT: [&str; 2] = ["Kafka lacks", "recover --force"];

/// A kill is given up if no recovery begins within this time.
const BEGINS_WITHIN: Duration = Duration::from_secs(30);

/// The most ids that `verify` lists.
const LISTED_IDS: usize = 1_000;

/// What makes an act a recovering one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Recovering {
    pub(crate) seed: u64,
    /// How many of its rounds lose the slot.
    pub(crate) loss_percent: u8,
}

impl Recovering {
    /// Removes what destroys a recovery's evidence, rows and topics, and may add the loss of the slot.
    pub(crate) fn adapt(self, plan: &mut Plan) {
        for writer in &mut plan.writers {
            writer.retain_mut(|work| match work {
                Work::Ddl(sql) => !plan::DDL_THAT_REMOVES_ROWS.contains(sql),
                Work::Transaction { steps, .. } => {
                    steps.retain(|step| !matches!(step, Step::Delete));
                    true
                }
            });
        }
        let faults = &mut plan.faults;
        faults.retain(|(_, one)| !matches!(one, Fault::Broker(BrokerFault::RecreateTopic { .. })));
        let mut rng = generator(self.seed ^ 0x5107, plan.round);
        if rng.u8(..100) >= self.loss_percent {
            return;
        }
        // The kill is timed by the log, which a full disk interrupts.
        let has_log = (faults.iter()).all(|(_, fault)| !matches!(fault, Fault::DiskFull(_)));
        let kill = (rng.u8(..3) == 0 && has_log).then(|| milliseconds(&mut rng, 0..600));
        let loss = rng.choice([SlotLoss::Drop, SlotLoss::Invalidate, SlotLoss::Recreate]);
        let fault = Fault::LoseSlot(loss.unwrap(), kill);
        faults.push((milliseconds(&mut rng, 0..200), fault));
        faults.sort_by_key(|(at, _)| *at);
        plan.writers.push(writer(&mut rng, kill.is_some()));
        plan.writers.push(overtaken_writer(&mut rng));
    }
}

/// Writes before, in and after the gap. A large gap takes several Kafka transactions.
fn writer(rng: &mut fastrand::Rng, is_large: bool) -> Vec<Work> {
    let transaction = |number| {
        let rows = if is_large && number == 8 { 900 } else { 2 };
        let (key, size) = (rng.u8(..KEYS), 20);
        let pause = Step::Sleep(milliseconds(rng, 20..40));
        Work::Transaction {
            steps: vec![Step::Emit { key, rows, size }, pause],
            commit: true,
        }
    };
    (0..25).map(transaction).collect()
}

/// Its transactions get their id and time first, and their key's lock after others have committed.
fn overtaken_writer(rng: &mut fastrand::Rng) -> Vec<Work> {
    let transaction = |_| {
        let (key, rows, size) = (rng.u8(..KEYS), 1, 20);
        let steps = vec![
            Step::Sql("select pg_current_xact_id();"),
            Step::Sleep(milliseconds(rng, 40..100)),
            Step::Emit { key, rows, size },
        ];
        Work::Transaction {
            steps,
            commit: true,
        }
    };
    (0..8).map(transaction).collect()
}

/// What the checker accepts in a round that loses the slot.
pub(crate) fn allowance(layout: Layout, promise: Promise, is_forced: bool) -> Allowance {
    let is_unversioned = layout.table != Table::Versioned;
    let is_compacted = layout.topics == TopicKind::Compacted;
    Allowance {
        repeats_deleted: is_forced || promise == Promise::AtLeastOnce,
        reorders: is_unversioned && (is_forced || !is_compacted),
        omits_superseded: is_unversioned && is_compacted,
    }
}

/// Whether the stop that `log` ends with avoids a greater harm.
pub(crate) fn may_stop(layout: Layout, promise: Promise, log: &str) -> bool {
    let is_in_doubt = |line: &str| IN_DOUBT.iter().all(|text| line.contains(text));
    let can_harm = match layout.topics {
        TopicKind::Complete => false,
        TopicKind::Aged => promise == Promise::ExactlyOnce,
        TopicKind::Compacted => true,
    };
    // A rewrite of the table takes the commit timestamps from its rows.
    let lacks_order = layout.table != Table::Versioned && log.contains(UNKNOWN_ORDER);
    // A full disk cuts the log off.
    (can_harm || lacks_order) && (log.lines().any(is_in_doubt) || !log.contains("ERROR"))
}

/// Runs `walpost recover --force`, and returns whether it has warned about the order.
pub(crate) fn force(stage: &Stage) -> Result<bool, String> {
    let deadline = Instant::now() + 3 * LOOK;
    let mut has_warned = false;
    loop {
        let finished = stage.run(&["recover", "--force"]);
        has_warned |= finished.text().contains(UNORDERED);
        match finished.code {
            Some(0) => return Ok(has_warned),
            // The server may not have released the slot yet, and a broker may still be starting.
            Some(2 | 5) if Instant::now() < deadline => {}
            _ => return Err(format!("recover --force failed: {finished:?}")),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotLoss {
    Drop,
    /// By `max_slot_wal_keep_size`.
    Invalidate,
    /// Dropped, and created again at the end of the WAL.
    Recreate,
}

impl SlotLoss {
    pub(crate) fn kind(self, with_kill: bool) -> &'static str {
        match (self, with_kill) {
            (Self::Drop, false) => "drop slot",
            (Self::Drop, true) => "drop slot+kill",
            (Self::Invalidate, false) => "invalidate slot",
            (Self::Invalidate, true) => "invalidate slot+kill",
            (Self::Recreate, false) => "recreate slot",
            (Self::Recreate, true) => "recreate slot+kill",
        }
    }

    /// Walpost is frozen meanwhile. Otherwise it could resume from the slot first, and repeat events.
    pub(crate) fn inflict(self, stage: &mut Stage) {
        stage.scene.postgres.thaw();
        stage.postgres_away = false;
        stage.walposts[0].signal(Signal::STOP);
        let name = stage.scene.name.clone();
        let slot = format!("from pg_replication_slots where slot_name = '{name}'");
        if self == Self::Invalidate {
            let limit = |stage: &mut Stage, value: &str| {
                stage.ask_surely(&format!(
                    "alter system set max_slot_wal_keep_size = {value}"
                ));
                stage.ask_surely("select '', count(pg_reload_conf())");
            };
            limit(stage, "0");
            let steps = [
                "insert into other (note) values ('x')",
                "select '', count(pg_switch_wal())",
                "checkpoint",
            ];
            repeat_while_any(stage, &format!("{slot} and wal_status <> 'lost'"), &steps);
            limit(stage, "default");
        } else {
            let steps = [
                &format!("select '', count(pg_terminate_backend(active_pid)) {slot}"),
                &format!("select '', count(pg_drop_replication_slot(slot_name)) {slot}"),
            ];
            repeat_while_any(stage, &slot, &steps.map(String::as_str));
        }
        if self == Self::Recreate {
            stage.ask_surely(&format!(
                "select '', count(pg_create_logical_replication_slot('{name}', 'pgoutput'))
                 where not exists (select {slot})"
            ));
        }
        stage.walposts[0].signal(Signal::CONT);
    }
}

/// Runs `steps`, which may fail, until the clause `from` selects no row.
fn repeat_while_any(stage: &mut Stage, from: &str, steps: &[&str]) {
    let deadline = Instant::now() + 3 * LOOK;
    while stage.ask_surely(&format!("select '', count(*) {from}"))[0].1 > 0 {
        assert!(Instant::now() < deadline, "{steps:?} leave a row {from}");
        for step in steps {
            stage.ask(step);
        }
    }
}

/// The recoveries in walpost's log.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Recoveries {
    pub(crate) began: usize,
    pub(crate) finished: usize,
    /// Warnings about the order.
    unordered: usize,
}

impl Recoveries {
    #[must_use]
    pub(crate) fn with_those_of(self, walpost: &Walpost) -> Self {
        let log = walpost.log();
        Self {
            began: self.began + log.matches(BEGAN).count(),
            finished: self.finished + log.matches(FINISHED).count(),
            unordered: self.unordered + log.matches(UNORDERED).count(),
        }
    }

    /// Whether a recovery since `before` has warned about the order.
    pub(crate) fn excuse_reordering(self, before: Self) -> bool {
        self.unordered > before.unordered
    }
}

/// Waits for the next recovery, to kill it after `delay` or at its first event in Kafka.
pub(crate) struct PendingKill {
    delay: Duration,
    before: Recoveries,
    deadline: Instant,
    /// The number of events in Kafka when the recovery began.
    events: Option<u64>,
}

impl PendingKill {
    pub(crate) fn new(stage: &Stage, delay: Duration) -> Self {
        Self {
            delay,
            before: stage.recoveries(),
            deadline: Instant::now() + BEGINS_WITHIN,
            events: None,
        }
    }

    pub(crate) fn is_due(&mut self, stage: &Stage, events: u64) -> bool {
        if self.events.is_none() && stage.recoveries().began > self.before.began {
            (self.events, self.deadline) = (Some(events), Instant::now() + self.delay);
        }
        Instant::now() >= self.deadline || self.events.is_some_and(|before| events > before)
    }

    /// Freezes walpost if it is still recovering. A kill of its stream could repeat events.
    pub(crate) fn freeze_in_recovery(self, stage: &Stage) -> bool {
        stage.walposts[0].signal(Signal::STOP);
        let is_recovering = stage.recoveries().finished == self.before.finished;
        if !is_recovering {
            stage.walposts[0].signal(Signal::CONT);
        }
        is_recovering
    }
}

/// Whether the result of `verify` has exactly the `absent` ones of `rows` missing, and the rest published.
/// Up to `removed` rows may be unknown instead.
pub(crate) fn agrees(
    verified: &Finished,
    (rows, removed): (usize, u64),
    absent: &BTreeSet<String>,
) -> bool {
    let result: Value = serde_json::from_str(&verified.stdout).unwrap_or_default();
    let listed = result["missing_ids"].as_array().into_iter().flatten();
    let listed: BTreeSet<String> = listed.flat_map(Value::as_str).map(str::to_owned).collect();
    let others = ["pending", "dead_lettered", "dropped"];
    let unknown = result["unknown"].as_u64().unwrap_or(u64::MAX);
    verified.code == Some(if absent.is_empty() { 0 } else { 3 })
        && unknown <= removed
        && result["published"] == rows - absent.len() - unknown as usize
        && result["missing"] == absent.len()
        && others.iter().all(|state| result[state] == 0)
        && listed.is_subset(absent)
        && listed.len() == absent.len().min(LISTED_IDS)
}
