//! The producer's protocol, as a state machine without I/O or a clock.
//!
//! Commands and connection events change its state. [`Machine::poll`] then decides what to send.
//! Every record gets one report, and every transaction call one result.
//!
//! The machine retries transient errors, but never recovers from any other: it rejects all records,
//! and can only abort its transaction. The next producer starts from the stored offset.
//!
//! `produce`, `discover` and `transact` each handle one kind of connection. The other modules hold
//! the state that they share.

/// Whether a unit test has injected the bug.
#[cfg(test)]
macro_rules! bug {
    ($name:ident) => {
        $crate::producer::batching::machine::Bug::$name.is_injected()
    };
}

#[cfg(not(test))]
macro_rules! bug {
    ($name:ident) => {
        false
    };
}

mod backoff;
mod batcher;
#[cfg(test)]
mod bugs;
mod channel;
mod cluster;
mod discover;
mod effects;
mod epoch;
mod errors;
mod failover;
mod interface;
mod leader;
mod linger;
mod lookup;
mod partition;
mod partitions;
mod produce;
mod request_limit;
#[cfg(test)]
mod tests;
mod transact;
mod transaction;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::backoff::Backoff;
#[cfg(test)]
pub(crate) use self::bugs::Bug;
use self::cluster::Cluster;
use self::effects::Effects;
pub(crate) use self::interface::*;
use self::leader::Leader;
use self::linger::Linger;
use self::lookup::Lookup;
use self::partitions::{PartitionIndex, Partitions};
use self::transaction::{Call, Transaction};
use super::wire::{Compressor, ProducerId, Response};

/// The partition in the report of a record that never got one.
const NO_PARTITION: i32 = -1;

/// The producer id is obtained once. A second such request would fence this producer's successor.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Identity {
    Unrequested,
    Requested,
    Assigned(ProducerId),
}

/// A record that waits for its topic's partition count.
struct Unassigned<R> {
    topic: Arc<str>,
    hash: u32,
    record: R,
}

pub(crate) struct Machine<R> {
    config: Config,
    effects: Effects<R>,
    has_failed: bool,
    identity: Identity,
    /// Delays the next request for the coordinator or, without transactions, for the producer id.
    identity_backoff: Backoff,
    cluster: Cluster,
    lookup: Lookup,
    /// When a silent connection last caused a request for the list of brokers.
    silence_checked_at: Option<Instant>,
    unassigned: Vec<Unassigned<R>>,
    partitions: Partitions<R>,
    linger: Linger,
    /// Partitions that wait to resend their batches, by the end of their backoff.
    retries: BTreeSet<(Instant, PartitionIndex)>,
    /// By broker id.
    leaders: BTreeMap<i32, Leader>,
    compressor: Compressor,
    transaction: Option<Transaction>,
}

impl<R: Record> Machine<R> {
    /// Nothing connects before the first record, [`Machine::connect`] or [`Machine::init_transactions`].
    pub(crate) fn new(config: Config) -> Self {
        let transactions = config.transactions.clone();
        Self {
            effects: Effects::new(),
            has_failed: false,
            identity: Identity::Unrequested,
            identity_backoff: Backoff::new(config.retry_backoff),
            cluster: Cluster::new(&config),
            lookup: Lookup::new(&config),
            silence_checked_at: None,
            unassigned: Vec::new(),
            partitions: Partitions::new(),
            linger: Linger::new(&config),
            retries: BTreeSet::new(),
            leaders: BTreeMap::new(),
            compressor: Compressor::new(config.compression),
            transaction: transactions.map(|settings| Transaction::new(settings, &config)),
            config,
        }
    }

    /// Lets a test reach the end of the sequence numbers.
    #[cfg(test)]
    pub(crate) fn start_sequences_at(&mut self, sequence: i32) {
        self.partitions.first_sequence = sequence;
    }

    /// Queues records. With transactions, the first record begins one.
    pub(crate) fn send(&mut self, topic: &Arc<str>, partition: i32, records: Vec<R>, now: Now) {
        if records.is_empty() {
            return;
        }
        self.accept(records.len(), now);
        if self.has_failed {
            return self
                .effects
                .reject(topic, partition, Error::Purged, records);
        }
        self.enqueue(topic, partition, records, now);
    }

    /// Queues a record for the partition `hash` modulo the topic's partition count.
    pub(crate) fn send_by_hash(&mut self, topic: &Arc<str>, hash: u32, record: R, now: Now) {
        self.accept(1, now);
        if self.has_failed {
            return self
                .effects
                .reject(topic, NO_PARTITION, Error::Purged, vec![record]);
        }
        let topic = Arc::clone(topic);
        self.assign(
            Unassigned {
                topic,
                hash,
                record,
            },
            now,
        );
    }

    /// Ends the lingering of the records that are queued now.
    pub(crate) fn flush(&mut self) {
        self.linger.flush();
    }

    /// Discards the records that have no report yet. If there are any, the producer has failed.
    pub(crate) fn purge(&mut self) {
        if self.effects.pending_since().is_some() {
            self.stop(Error::Purged);
        }
    }

    pub(crate) fn on_connected(&mut self, connection: ConnectionId) {
        if self.lookup.channel.has(connection) {
            self.lookup.channel.on_connected();
        } else if let Some(transaction) = self.transaction_on(connection) {
            transaction.channel.on_connected();
        } else if let Some(leader) = self.leader_on(connection) {
            leader.channel.on_connected();
        }
    }

    /// Takes the response to the connection's oldest request.
    pub(crate) fn on_response(&mut self, connection: ConnectionId, response: Response, now: Now) {
        if self.lookup.channel.has(connection) {
            self.on_lookup_response(response, now);
        } else if let Some(transaction) = self.transaction_on(connection) {
            if let Some(call) = transaction.channel.on_response(&response, now) {
                self.on_coordinator_response(call, response, now);
            }
        } else if let Some(leader) = self.leader_on(connection)
            && let Some(partitions) = leader.channel.on_response(&response, now)
        {
            self.on_produce_response(&partitions, response, now);
        }
    }

    /// The connection was lost or could not be opened. Its requests may still take effect.
    pub(crate) fn on_disconnected(&mut self, connection: ConnectionId, now: Now) {
        self.suspect_request_size(connection, now);
        if self.lookup.channel.has(connection) {
            self.on_lookup_lost(now);
        } else if let Some(transaction) = self.transaction_on(connection) {
            if let Some(Call::End) = transaction.on_disconnected(now) {
                self.on_end_unanswered();
            }
        } else if let Some(leader) = self.leader_on(connection) {
            for index in leader.channel.on_disconnected(now).into_iter().flatten() {
                self.cluster.refresh(&self.partitions[index].topic);
                self.retry(index, now);
            }
        }
    }

    /// Sends what is due. Returns when to call it again, if no input arrives before then.
    pub(crate) fn poll(&mut self, now: Now) -> Option<Instant> {
        self.enforce_transaction_timeout(now);
        if !self.has_failed {
            self.poll_leaders(now);
        }
        self.poll_coordinator(now);
        self.poll_silence(now);
        self.poll_lookup(now);
        self.effects.take_deadline()
    }

    pub(crate) fn next_output(&mut self) -> Option<Output<R>> {
        self.effects.pop()
    }

    fn transaction_on(&mut self, connection: ConnectionId) -> Option<&mut Transaction> {
        let transaction = self.transaction.as_mut();
        transaction.filter(|transaction| transaction.channel.has(connection))
    }

    fn leader_on(&mut self, connection: ConnectionId) -> Option<&mut Leader> {
        let mut leaders = self.leaders.values_mut();
        leaders.find(|leader| leader.channel.has(connection))
    }

    /// Counts new records, and fails the producer if it cannot take any now.
    fn accept(&mut self, records: usize, now: Now) {
        self.effects.expect_reports(records, now);
        self.cluster.refresh_if_old(now);
        match &self.transaction {
            Some(transaction) if transaction.ending.is_some() => {
                self.fail(Fault::new(
                    "produce while a transaction ends",
                    Error::InvalidState,
                ));
            }
            None if self.identity == Identity::Unrequested => self.identity = Identity::Requested,
            _ => {}
        }
    }

    fn assign(&mut self, unassigned: Unassigned<R>, now: Now) {
        let topic = &unassigned.topic;
        if let Some(partition) = self.cluster.partition_for(topic, unassigned.hash) {
            self.enqueue(topic, partition, vec![unassigned.record], now);
        } else {
            self.cluster.refresh(topic);
            self.unassigned.push(unassigned);
        }
    }

    /// Fails the producer for a cause other than a record.
    fn fail(&mut self, fault: Fault) {
        self.report_fatal(fault);
        self.stop(Error::Purged);
    }

    /// Reports the first cause of a failure. [`Machine::stop`] must follow.
    fn report_fatal(&mut self, fault: Fault) {
        if let Some(transaction) = &mut self.transaction
            && fault.error == Error::Fenced
        {
            transaction.abandon();
        }
        if !self.has_failed {
            self.has_failed = true;
            self.cancel_init(TransactionError::Rejected(fault.clone()));
            self.effects.push(Output::Fatal(fault));
        }
    }

    /// Stops producing for good, and rejects the remaining records with `error`.
    fn stop(&mut self, error: Error) {
        self.has_failed = true;
        for mut leader in std::mem::take(&mut self.leaders).into_values() {
            leader.channel.close(&mut self.effects);
        }
        for partition in self.partitions.iter_mut() {
            partition.reject_all(error, &mut self.effects);
        }
        for Unassigned { topic, record, .. } in self.unassigned.drain(..) {
            self.effects
                .reject(&topic, NO_PARTITION, error, vec![record]);
        }
        self.cancel_init(TransactionError::Undelivered);
        if self
            .transaction
            .as_mut()
            .is_some_and(Transaction::cancel_commit)
        {
            self.effects
                .push(Output::Committed(Err(TransactionError::Undelivered)));
        }
    }
}

/// A timeout as a request states it.
fn timeout_ms(timeout: Duration) -> i32 {
    timeout.as_millis().try_into().unwrap_or(i32::MAX)
}
