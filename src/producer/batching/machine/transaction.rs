//! What the coordinator knows of the current transaction, and what its responses mean.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::super::wire::{ProducerId, code};
use super::backoff::Backoff;
use super::channel::Channel;
use super::errors::{has_coordinator_moved, rejects_end, retries_end, transactional_error};
use super::partitions::PartitionIndex;
use super::{Config, Fault, Now, Output, TransactionConfig, TransactionError};
use crate::kafka::Address;

/// The backoff while the coordinator writes the previous transaction's markers, which delays most
/// transactions of a busy producer.
const CONCURRENT_BACKOFF: Duration = Duration::from_millis(2);

/// Markers that take more retries than this wait for a broker, so the normal backoff applies.
const MAX_FAST_RETRIES: u32 = 250;

pub(super) const END_TRANSACTION: &str = "end the transaction";

/// A request in flight to the coordinator. There is at most one.
pub(super) enum Call {
    Init,
    Add(Vec<PartitionIndex>),
    End,
    BumpEpoch(ProducerId),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Commit,
    Abort,
}

impl Decision {
    pub(super) fn report<R>(self, result: Result<(), TransactionError>) -> Output<R> {
        match self {
            Self::Commit => Output::Committed(result),
            Self::Abort => Output::Aborted(result),
        }
    }
}

/// A commit or abort in progress.
pub(super) struct Ending {
    pub(super) decision: Decision,
    pub(super) deadline: Instant,
    /// EndTxn requests sent so far.
    pub(super) requests: u32,
    /// One of the requests has had no response, and may still arrive.
    pub(super) needs_new_epoch: bool,
}

pub(super) struct Transaction {
    pub(super) settings: TransactionConfig,
    pub(super) coordinator: Option<Address>,
    pub(super) channel: Channel<Call>,
    pub(super) backoff: Backoff,
    pub(super) ending: Option<Ending>,
    fast_retries: u32,
    added: BTreeSet<PartitionIndex>,
    /// Partitions whose batches wait until they are added.
    missing: BTreeSet<PartitionIndex>,
    /// The coordinator may have begun the transaction.
    is_open: bool,
    is_abandoned: bool,
}

impl Transaction {
    pub(super) fn new(settings: TransactionConfig, config: &Config) -> Self {
        Self {
            settings,
            coordinator: None,
            channel: Channel::new(config),
            backoff: Backoff::new(config.retry_backoff),
            ending: None,
            fast_retries: 0,
            added: BTreeSet::new(),
            missing: BTreeSet::new(),
            is_open: false,
            is_abandoned: false,
        }
    }

    /// Whether the partition is in the transaction. If not, it will be added.
    pub(super) fn require(&mut self, index: PartitionIndex) -> bool {
        let is_added = self.added.contains(&index);
        if !is_added {
            self.missing.insert(index);
        }
        is_added
    }

    pub(super) fn missing(&self) -> &BTreeSet<PartitionIndex> {
        &self.missing
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Leaves the transaction to the next producer or to the coordinator's timeout.
    pub(super) fn abandon(&mut self) {
        self.is_abandoned = true;
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Withdraws a commit that has not been sent. Returns whether there was one.
    pub(super) fn cancel_commit(&mut self) -> bool {
        self.ending
            .take_if(|ending| ending.decision == Decision::Commit && ending.requests == 0)
            .is_some()
    }

    pub(super) fn on_success(&mut self) {
        self.backoff.on_success();
        self.fast_retries = 0;
    }

    pub(super) fn on_added(&mut self, partitions: &[PartitionIndex]) {
        self.on_success();
        self.is_open = true;
        for &index in partitions {
            self.missing.remove(&index);
            self.added.insert(index);
        }
    }

    /// Prepares to repeat a request that has failed with `code`.
    pub(super) fn retry(&mut self, code: i16, now: Now) {
        if has_coordinator_moved(code) {
            self.coordinator = None;
        }
        if code == code::CONCURRENT_TRANSACTIONS && self.fast_retries < MAX_FAST_RETRIES {
            self.fast_retries += 1;
            self.backoff.wait(CONCURRENT_BACKOFF, now);
        } else {
            self.backoff.on_failure(now);
        }
    }

    /// The result of the commit or abort, unless EndTxn is to be repeated or an epoch bump follows.
    pub(super) fn on_end_response(
        &mut self,
        code: i16,
        now: Now,
    ) -> Option<Result<(), TransactionError>> {
        if code == code::NONE {
            self.on_success();
            self.is_open = false;
            self.added.clear();
            let needs_new_epoch = self.ending.as_ref()?.needs_new_epoch;
            return (!needs_new_epoch).then_some(Ok(()));
        }
        if retries_end(code) {
            self.retry(code, now);
            return None;
        }
        let fault = Fault::new(END_TRANSACTION, transactional_error(code));
        // A coordinator can store the decision and still respond with a retriable error.
        if rejects_end(code) && self.ending.as_ref()?.requests == 1 {
            Some(Err(TransactionError::Rejected(fault)))
        } else {
            Some(Err(TransactionError::Unknown(fault)))
        }
    }

    /// Returns the request that was in flight.
    pub(super) fn on_disconnected(&mut self, now: Now) -> Option<Call> {
        self.coordinator = None;
        let call = self.channel.on_disconnected(now).pop();
        self.is_open |= matches!(call, Some(Call::Add(_)));
        call
    }

    /// Adds all partitions again, under a new epoch.
    #[cfg(test)]
    pub(super) fn restart(&mut self) {
        self.missing.append(&mut self.added);
    }
}
