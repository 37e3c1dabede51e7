//! The transaction calls, and their requests to the coordinator.

use super::super::wire::{AddPartitionsToTxnResponse, ProducerId, Request, Response, code};
use super::discover::GET_PRODUCER_ID;
use super::errors::{retries_add, transactional_error};
use super::partitions::{PartitionIndex, Partitions};
use super::transaction::{Call, Decision, END_TRANSACTION, Ending};
use super::{Error, Fault, Identity, Machine, Now, Output, Record, TransactionError, timeout_ms};

/// The request that the coordinator is to get next.
pub(super) enum Step {
    Init,
    Add(ProducerId),
    End(ProducerId, Decision),
    BumpEpoch(ProducerId),
}

impl<R: Record> Machine<R> {
    /// Fences earlier producers with the same transactional id. Retries without a time limit.
    pub(crate) fn init_transactions(&mut self) {
        if self.transaction.is_some() && self.identity == Identity::Unrequested && !self.has_failed
        {
            self.identity = Identity::Requested;
        } else {
            self.effects
                .push(Output::Initialized(Err(invalid_state(GET_PRODUCER_ID))));
        }
    }

    /// Sends the transaction's records, and commits once all are acknowledged.
    pub(crate) fn commit_transaction(&mut self, now: Now) {
        self.flush();
        self.end_transaction(Decision::Commit, now);
    }

    /// Purges and aborts. The producer remains usable only if every record had been acknowledged.
    pub(crate) fn abort_transaction(&mut self, now: Now) {
        self.purge();
        self.end_transaction(Decision::Abort, now);
    }

    fn end_transaction(&mut self, decision: Decision, now: Now) {
        let error = match &mut self.transaction {
            _ if self.has_failed && decision == Decision::Commit => TransactionError::Undelivered,
            Some(transaction) if transaction.is_abandoned() => TransactionError::Undelivered,
            Some(transaction)
                if transaction.ending.is_none() && self.identity != Identity::Unrequested =>
            {
                let deadline = now.instant + transaction.settings.timeout;
                transaction.ending = Some(Ending {
                    decision,
                    deadline,
                    requests: 0,
                    needs_new_epoch: false,
                });
                return;
            }
            _ => invalid_state(END_TRANSACTION),
        };
        self.effects.push(decision.report(Err(error)));
    }

    /// Stops waiting for a producer id.
    pub(super) fn cancel_init(&mut self, error: TransactionError) {
        if self.identity == Identity::Requested {
            self.identity = Identity::Unrequested;
            if self.transaction.is_some() {
                self.effects.push(Output::Initialized(Err(error)));
            }
        }
    }

    /// Stops retrying once the coordinator would abort the transaction anyway.
    pub(super) fn enforce_transaction_timeout(&mut self, now: Now) {
        let Some(transaction) = &self.transaction else {
            return;
        };
        if let Some(since) = self.effects.pending_since() {
            if self
                .effects
                .poll_timer(since + transaction.settings.timeout, now)
            {
                self.stop(Error::TimedOut);
            }
        } else if let Some(ending) = &transaction.ending
            && self.effects.poll_timer(ending.deadline, now)
        {
            let fault = Fault::new(END_TRANSACTION, Error::TimedOut);
            self.finish_transaction(Err(TransactionError::Unknown(fault)));
        }
    }

    pub(super) fn next_step(&self) -> Option<Step> {
        let transaction = self.transaction.as_ref()?;
        if transaction.channel.in_flight() > 0 {
            return None;
        }
        let producer = match self.identity {
            Identity::Unrequested => return None,
            Identity::Requested => return Some(Step::Init),
            Identity::Assigned(producer) => producer,
        };
        // An unassigned record is about to need another partition, which can share the request.
        if !self.unassigned.is_empty() {
            return None;
        }
        if !self.has_failed && !transaction.missing().is_empty() {
            return Some(Step::Add(producer));
        }
        // The coordinator would also commit a transaction with a rejected or missing batch.
        let is_complete = self.effects.pending_since().is_none() || bug!(CommitUnacknowledged);
        let ending = transaction.ending.as_ref()?;
        if ending.needs_new_epoch && !transaction.is_open() {
            return Some(Step::BumpEpoch(producer));
        }
        is_complete.then_some(Step::End(producer, ending.decision))
    }

    pub(super) fn poll_coordinator(&mut self, now: Now) {
        let (Some(step), Some(transaction)) = (self.next_step(), &mut self.transaction) else {
            return;
        };
        if matches!(step, Step::End(..)) && !transaction.is_open() {
            return self.finish_transaction(Ok(()));
        }
        let Some(address) = &transaction.coordinator else {
            return;
        };
        let (channel, effects) = (&mut transaction.channel, &mut self.effects);
        if !channel.poll_ready(address, effects, now) || !transaction.backoff.poll(effects, now) {
            return;
        }
        let transactional_id = transaction.settings.id.clone();
        let (request, call) = match step {
            Step::Init => {
                let request = Request::InitProducerId {
                    transactional_id: Some(transactional_id),
                    transaction_timeout_ms: timeout_ms(transaction.settings.timeout),
                    current: None,
                };
                (request, Call::Init)
            }
            Step::BumpEpoch(producer) => {
                let request = Request::InitProducerId {
                    transactional_id: Some(transactional_id),
                    transaction_timeout_ms: timeout_ms(transaction.settings.timeout),
                    current: (!bug!(AnonymousBump)).then_some(producer),
                };
                (request, Call::BumpEpoch(producer))
            }
            Step::Add(producer) => {
                let missing: Vec<_> = transaction.missing().iter().copied().collect();
                let numbers = missing
                    .iter()
                    .map(|&index| (index, self.partitions[index].number));
                let topics = self.partitions.group_by_topic(numbers);
                let request = Request::AddPartitionsToTxn {
                    transactional_id,
                    producer,
                    topics,
                };
                (request, Call::Add(missing))
            }
            Step::End(producer, decision) => {
                if let Some(ending) = &mut transaction.ending {
                    ending.requests += 1;
                }
                let commit = decision == Decision::Commit;
                let request = Request::EndTxn {
                    transactional_id,
                    producer,
                    commit,
                };
                (request, Call::End)
            }
        };
        transaction.channel.send(request, call, effects, now);
    }

    pub(super) fn on_coordinator_response(&mut self, call: Call, response: Response, now: Now) {
        #[cfg(test)]
        if bug!(InitAgain) && self.init_again_if_fenced(&response) {
            return;
        }
        let Some(transaction) = &mut self.transaction else {
            return;
        };
        match (call, response) {
            (Call::Init, _) if self.has_failed => {}
            (Call::Init, Response::InitProducerId(response)) if response.error == code::NONE => {
                transaction.on_success();
                self.identity = Identity::Assigned(response.producer);
                self.effects.push(Output::Initialized(Ok(())));
            }
            (Call::Init, Response::InitProducerId(response)) => {
                transaction.retry(response.error, now);
                self.on_initialization_error(GET_PRODUCER_ID, response.error);
            }
            (Call::Add(requested), Response::AddPartitionsToTxn(response)) => {
                match add_outcome(&self.partitions, &requested, &response) {
                    AddOutcome::Added => {
                        transaction.on_added(&requested);
                        for index in requested {
                            self.schedule(index, now);
                        }
                    }
                    AddOutcome::Retry(code) => {
                        transaction.retry(code, now);
                        if code == code::UNKNOWN_TOPIC_OR_PARTITION {
                            self.cluster.refresh_all();
                        }
                    }
                    AddOutcome::Failed(fault) => self.fail(fault),
                }
            }
            (Call::End, Response::EndTxn(response)) => {
                if let Some(result) = transaction.on_end_response(response.error, now) {
                    self.finish_transaction(result);
                }
            }
            (Call::BumpEpoch(current), Response::InitProducerId(response)) => {
                self.on_bump_response(current, &response, now);
            }
            _ => self.fail_transaction(Fault::new(
                "call the transaction coordinator",
                Error::BadResponse,
            )),
        }
    }

    #[cfg(test)]
    fn init_again_if_fenced(&mut self, response: &Response) -> bool {
        let code = match response {
            Response::AddPartitionsToTxn(response) => response.topics[0].partitions[0].error,
            Response::EndTxn(response) => response.error,
            _ => code::NONE,
        };
        let is_fenced = transactional_error(code) == Error::Fenced && !self.has_failed;
        if is_fenced && let Some(transaction) = &mut self.transaction {
            self.identity = Identity::Requested;
            transaction.restart();
            for partition in self.partitions.iter_mut() {
                partition.batcher.restart_sequences();
            }
        }
        is_fenced
    }

    /// Fails the producer, and does not ask the coordinator again.
    pub(super) fn fail_transaction(&mut self, fault: Fault) {
        self.fail(fault.clone());
        self.finish_transaction(Err(TransactionError::Unknown(fault)));
    }

    /// Reports the result of the commit or abort in progress. An error fails the producer.
    pub(super) fn finish_transaction(&mut self, result: Result<(), TransactionError>) {
        let Some(transaction) = &mut self.transaction else {
            return;
        };
        if let Some(ending) = transaction.ending.take() {
            self.effects.push(ending.decision.report(result.clone()));
        }
        match result {
            Err(TransactionError::Unknown(fault)) => {
                transaction.abandon();
                transaction.channel.close(&mut self.effects);
                self.fail(fault);
            }
            Err(TransactionError::Rejected(fault)) => self.fail(fault),
            Ok(()) | Err(TransactionError::Undelivered) => {}
        }
    }
}

fn invalid_state(attempt: &str) -> TransactionError {
    TransactionError::Rejected(Fault::new(attempt, Error::InvalidState))
}

enum AddOutcome {
    Added,
    Retry(i16),
    Failed(Fault),
}

/// The coordinator adds all partitions of a request or none, so the worst entry decides.
fn add_outcome<R: Record>(
    partitions: &Partitions<R>,
    requested: &[PartitionIndex],
    response: &AddPartitionsToTxnResponse,
) -> AddOutcome {
    let entries = partitions.index_entries(&response.topics, |entry| entry.partition);
    let mut retry = None;
    for index in requested {
        let error = match entries.get(index).map(|entry| entry.error) {
            Some(code::NONE) => continue,
            Some(code::OPERATION_NOT_ATTEMPTED) if retry.is_some() => continue,
            Some(code) if retries_add(code) => {
                retry = Some(code);
                continue;
            }
            Some(code) => transactional_error(code),
            None => Error::BadResponse,
        };
        let attempt = format!(
            "add topic {:?} to the transaction",
            partitions[*index].topic
        );
        return AddOutcome::Failed(Fault::new(attempt, error));
    }
    retry.map_or(AddOutcome::Added, AddOutcome::Retry)
}
