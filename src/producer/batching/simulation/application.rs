//! The machine's caller. It sends rounds of records, each of which is a transaction in transactional mode.
//!
//! It finishes a round even after a failure, and still tries to commit, because the machine must not
//! rely on how soon its caller notices.

use std::sync::Arc;

use fastrand::Rng;

use super::super::machine::{self, Error, Machine, Now, TransactionError};
use super::super::wire::{self, read_back::ReadRecord};
use super::broker::{Mode, Outcome, Value};
use super::cluster::PRODUCER_EXPIRATION;
use super::faults::{Fault, Faults};
use super::history::History;
use super::plan::{PARTITIONS, Plan, partition_of, pick, topic_of};
use super::{Millis, Verdict};

/// Years before the simulated clock.
pub(super) const OLD_TIMESTAMP_MS: i64 = 1;

/// Gets the record that ends each transaction.
const OFFSET_PARTITION: usize = PARTITIONS - 1;

pub(super) struct Record {
    pub(super) value: Value,
    key: [u8; 8],
    padding: Vec<u8>,
    timestamp_ms: Option<i64>,
    pub(super) is_alone: bool,
}

impl machine::Record for Record {
    fn content(
        &self,
        now_ms: i64,
    ) -> wire::Record<'_, impl ExactSizeIterator<Item = (&[u8], Option<&[u8]>)>> {
        wire::Record {
            key: Some(&self.key),
            value: Some(&self.padding),
            headers: std::iter::empty(),
            timestamp_ms: self.timestamp_ms.unwrap_or(now_ms),
        }
    }

    fn size(&self) -> usize {
        self.key.len() + self.padding.len()
    }

    fn is_alone(&self) -> bool {
        self.is_alone
    }
}

pub(super) fn value_of(record: &ReadRecord) -> Value {
    Value::from_be_bytes(record.key.as_deref().unwrap().try_into().unwrap())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Initializing,
    Sending {
        chunks_left: usize,
        next_at: Millis,
    },
    /// Waits for all reports, and then aborts the transaction if there is one.
    Draining,
    Committing,
    Aborting,
    BetweenRounds,
}

/// Lives as long as one producer.
pub(super) struct Application {
    pub(super) machine: Machine<Record>,
    pub(super) phase: Phase,
    pub(super) has_failed: bool,
    plan: Plan,
    rng: Rng,
}

impl Application {
    pub(super) fn start(plan: &Plan, rng: Rng) -> Self {
        let mut machine = Machine::new(plan.config.clone());
        let mut phase = Phase::BetweenRounds;
        if plan.mode == Mode::Transactional {
            machine.init_transactions();
            phase = Phase::Initializing;
        }
        Self {
            machine,
            phase,
            has_failed: false,
            plan: plan.clone(),
            rng,
        }
    }

    pub(super) fn begin_round(&mut self, now: Millis, history: &mut History) {
        history.begin_transaction();
        self.phase = Phase::Sending {
            chunks_left: self.rng.usize(..7),
            next_at: now + pick(&mut self.rng, &[0, 0, 20, PRODUCER_EXPIRATION]),
        };
    }

    /// When [`Application::step`] has something to do; `None` while it waits for the machine.
    pub(super) fn next_step_at(&self, now: Millis, history: &History) -> Option<Millis> {
        match self.phase {
            Phase::Sending { next_at, .. } => Some(next_at),
            Phase::Draining if history.pending == 0 => Some(now),
            _ => None,
        }
    }

    pub(super) fn step(&mut self, now: Now, history: &mut History, faults: &mut Faults) {
        self.phase = match self.phase {
            Phase::Sending { chunks_left: 0, .. } => self.end_round(now, history, faults),
            Phase::Sending {
                chunks_left,
                next_at,
            } => {
                self.send_chunk(now, history, faults);
                Phase::Sending {
                    chunks_left: chunks_left - 1,
                    next_at: next_at + pick(&mut self.rng, &[0, 0, 2, 30]),
                }
            }
            Phase::Draining if self.plan.mode == Mode::Transactional => {
                self.machine.abort_transaction(now);
                Phase::Aborting
            }
            Phase::Draining => Phase::BetweenRounds,
            waiting => waiting,
        };
    }

    fn record(&mut self, partition: usize, history: &mut History, faults: &mut Faults) -> Record {
        let mut value = history.next_value();
        if faults.occurs(Fault::InvalidRecord) {
            value = -value;
        }
        history.on_sent(value, partition);
        let is_old = self.rng.u8(..100) < self.plan.old_timestamp_percent;
        Record {
            value,
            key: value.to_be_bytes(),
            padding: vec![0; pick(&mut self.rng, &[0, 10, 80])],
            timestamp_ms: is_old.then_some(OLD_TIMESTAMP_MS),
            is_alone: self.rng.u8(..100) < 2,
        }
    }

    fn send_chunk(&mut self, now: Now, history: &mut History, faults: &mut Faults) {
        let index = self.rng.usize(..self.plan.busy_partitions);
        let count = pick(&mut self.rng, &[1, 1, 2, 8]);
        let records = (0..count)
            .map(|_| self.record(index, history, faults))
            .collect();
        self.machine.send(
            &Arc::from(topic_of(index)),
            partition_of(index),
            records,
            now,
        );
        if self.rng.bool() {
            self.machine.flush();
        }
    }

    fn end_round(&mut self, now: Now, history: &mut History, faults: &mut Faults) -> Phase {
        if self.plan.mode == Mode::Idempotent {
            return Phase::Draining;
        }
        if self.rng.u8(..100) < 20 {
            if !faults.occurs(Fault::EarlyAbort) {
                return Phase::Draining;
            }
            self.machine.abort_transaction(now);
            return Phase::Aborting;
        }
        if self.rng.bool() {
            let record = self.record(OFFSET_PARTITION, history, faults);
            let hash = u32::try_from(OFFSET_PARTITION).unwrap();
            self.machine
                .send_by_hash(&Arc::from(topic_of(OFFSET_PARTITION)), hash, record, now);
        }
        history.expect_outcome(None);
        self.machine.commit_transaction(now);
        Phase::Committing
    }

    /// Takes the result of the call that began the phase `call`.
    pub(super) fn on_result(
        &mut self,
        call: Phase,
        result: &Result<(), TransactionError>,
        faults: &Faults,
    ) -> Verdict {
        if self.phase != call {
            return Err(format!(
                "{result:?} for {call:?} arrived in {:?}",
                self.phase
            ));
        }
        self.phase = match result {
            Err(_) if call == Phase::Committing => Phase::Draining,
            _ => Phase::BetweenRounds,
        };
        match result {
            Ok(()) => Ok(()),
            Err(TransactionError::Undelivered) => self.on_failure(Error::Purged, faults),
            Err(TransactionError::Rejected(fault) | TransactionError::Unknown(fault)) => {
                self.on_failure(fault.error, faults)
            }
        }
    }

    pub(super) fn on_failure(&mut self, error: Error, faults: &Faults) -> Verdict {
        // Transient faults can use up the transaction's time.
        let is_interrupted = self.plan.mode == Mode::Transactional
            && error == Error::TimedOut
            && faults.any_occurred();
        if !self.has_failed && !is_interrupted && !faults.explain_failure(self.plan.mode) {
            return Err(format!("the producer failed needlessly with {error:?}"));
        }
        self.has_failed = true;
        Ok(())
    }
}

/// What the result of a commit promises about the transaction.
pub(super) fn promised_outcome(result: &Result<(), TransactionError>) -> Option<Outcome> {
    match result {
        Ok(()) => Some(Outcome::Commit),
        Err(TransactionError::Undelivered | TransactionError::Rejected(_)) => Some(Outcome::Abort),
        Err(TransactionError::Unknown(_)) => None,
    }
}
