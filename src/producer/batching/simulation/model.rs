//! The model of Kafka's replicated state: partitions, and one transactional id under protocol V1.

use std::collections::{BTreeMap, BTreeSet};

use super::super::wire::code;
use super::broker::{Answer, Batch, Broker, ErrorCode, Mode, Outcome, Producer, Value};
use super::log::Log;

/// The highest epoch that a producer gets. The next producer gets a new producer id.
pub(super) const LAST_EPOCH: i16 = i16::MAX - 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transaction {
    Empty,
    Ongoing,
    /// The outcome is decided, and the markers are not written yet.
    Prepared(Outcome),
    Complete(Outcome),
}

pub(super) struct Model {
    pub(super) logs: Vec<Log>,
    last_producer_id: i64,
    /// The current owner of the transactional id.
    owner: Producer,
    /// The owner before its own epoch bump, by which a repeated request is recognized.
    bumped_from: Option<Producer>,
    transaction: Transaction,
    added: BTreeSet<usize>,
}

impl Model {
    /// `epoch` is that of the transactional id's previous owner.
    pub(super) fn new(partitions: usize, epoch: i16) -> Self {
        Self {
            logs: (0..partitions).map(|_| Log::default()).collect(),
            last_producer_id: 0,
            owner: Producer {
                id: 0,
                epoch,
                mode: Mode::Transactional,
            },
            bumped_from: None,
            transaction: Transaction::Empty,
            added: BTreeSet::new(),
        }
    }

    fn new_producer(&mut self, mode: Mode) -> Producer {
        self.last_producer_id += 1;
        Producer {
            id: self.last_producer_id,
            epoch: 0,
            mode,
        }
    }

    /// Aborts an open transaction, and fences its producer. Fails until the markers are written.
    fn require_no_transaction(&mut self) -> Result<(), ErrorCode> {
        if self.transaction == Transaction::Ongoing {
            self.bumped_from = None;
            self.owner.epoch += 1;
            self.transaction = Transaction::Prepared(Outcome::Abort);
        }
        if matches!(self.transaction, Transaction::Prepared(_)) {
            return Err(code::CONCURRENT_TRANSACTIONS);
        }
        Ok(())
    }

    pub(super) fn on_init_producer_id(&mut self, mode: Mode) -> Result<Producer, ErrorCode> {
        if mode == Mode::Idempotent {
            return Ok(self.new_producer(mode));
        }
        self.require_no_transaction()?;
        self.bumped_from = None;
        if self.owner.epoch >= LAST_EPOCH {
            self.owner = self.new_producer(mode);
        } else {
            self.owner.epoch += 1;
        }
        self.transaction = Transaction::Empty;
        Ok(self.owner)
    }

    pub(super) fn on_bump_epoch(&mut self, current: Producer) -> Result<Producer, ErrorCode> {
        self.require_no_transaction()?;
        if current == self.owner {
            self.on_init_producer_id(current.mode)?;
            self.bumped_from = Some(current);
        } else if self.bumped_from != Some(current) {
            return Err(code::PRODUCER_FENCED);
        }
        self.transaction = Transaction::Empty;
        Ok(self.owner)
    }

    fn check_owner(&self, producer: Producer) -> Result<(), ErrorCode> {
        if producer.id != self.owner.id {
            Err(code::INVALID_PRODUCER_ID_MAPPING)
        } else if producer.epoch != self.owner.epoch {
            Err(code::PRODUCER_FENCED)
        } else {
            Ok(())
        }
    }

    pub(super) fn on_add_partitions(
        &mut self,
        producer: Producer,
        partitions: &[usize],
    ) -> Result<(), ErrorCode> {
        self.check_owner(producer)?;
        if matches!(self.transaction, Transaction::Prepared(_)) {
            return Err(code::CONCURRENT_TRANSACTIONS);
        }
        self.transaction = Transaction::Ongoing;
        self.added.extend(partitions);
        Ok(())
    }

    pub(super) fn on_end_txn(
        &mut self,
        producer: Producer,
        outcome: Outcome,
    ) -> Result<(), ErrorCode> {
        self.check_owner(producer)?;
        match self.transaction {
            Transaction::Ongoing => {
                self.transaction = Transaction::Prepared(outcome);
                Ok(())
            }
            Transaction::Prepared(decided) if decided == outcome => {
                Err(code::CONCURRENT_TRANSACTIONS)
            }
            Transaction::Complete(decided) if decided == outcome => Ok(()),
            _ => Err(code::INVALID_TXN_STATE),
        }
    }

    /// Completes a prepared transaction. A coordinator does so after it has responded to EndTxn.
    pub(super) fn write_markers(&mut self) {
        if let Transaction::Prepared(outcome) = self.transaction {
            for partition in std::mem::take(&mut self.added) {
                self.logs[partition].write_marker(self.owner, outcome);
            }
            self.transaction = Transaction::Complete(outcome);
        }
    }

    /// Returns the answers by partition. A later batch of a partition replaces an earlier one.
    pub(super) fn on_produce(&mut self, batches: &[Batch]) -> BTreeMap<usize, Answer> {
        let last: BTreeMap<_, _> = batches
            .iter()
            .map(|batch| (batch.partition, batch))
            .collect();
        last.into_iter()
            .map(|(partition, batch)| (partition, self.append(batch)))
            .collect()
    }

    /// Since Kafka 3.6, a leader verifies a transaction's first batch with the coordinator. Older
    /// brokers are not modeled: they store a batch that arrives after its transaction's abort (KIP-890).
    fn append(&mut self, batch: &Batch) -> Answer {
        let is_first = !self.logs[batch.partition].has_open_transaction();
        if batch.producer.mode == Mode::Transactional
            && (is_first || batch.producer.id != self.owner.id)
        {
            match self.check_owner(batch.producer) {
                Ok(()) => {}
                Err(code::PRODUCER_FENCED) => return Answer::Error(code::INVALID_PRODUCER_EPOCH),
                Err(error) => return Answer::Error(error),
            }
            if matches!(self.transaction, Transaction::Prepared(_)) {
                return Answer::Error(code::NOT_ENOUGH_REPLICAS);
            }
            if !self.added.contains(&batch.partition) {
                return Answer::Error(code::INVALID_TXN_STATE);
            }
        }
        self.logs[batch.partition].append(batch)
    }
}

impl Broker for Model {
    fn init_producer_id(&mut self, mode: Mode) -> Producer {
        self.on_init_producer_id(mode).unwrap_or_else(|_| {
            self.write_markers();
            self.on_init_producer_id(mode).unwrap()
        })
    }

    fn bump_epoch(&mut self, current: Producer) -> Result<Producer, ErrorCode> {
        self.on_bump_epoch(current).or_else(|_| {
            self.write_markers();
            self.on_bump_epoch(current)
        })
    }

    fn add_partition(&mut self, producer: Producer, partition: usize) -> Result<(), ErrorCode> {
        self.write_markers();
        self.on_add_partitions(producer, &[partition])
    }

    fn produce(&mut self, batches: &[Batch]) -> Vec<Answer> {
        self.on_produce(batches).into_values().collect()
    }

    fn end_transaction(&mut self, producer: Producer, outcome: Outcome) -> Result<(), ErrorCode> {
        self.write_markers();
        self.on_end_txn(producer, outcome)
    }

    fn committed(&mut self, partition: usize) -> Vec<Value> {
        self.write_markers();
        self.logs[partition].committed()
    }
}
