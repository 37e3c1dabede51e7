//! Continues after an EndTxn request without a response.
//!
//! In protocol V1 all transactions of a producer have the same epoch, so a request that arrives late
//! would end the next transaction. The machine repeats the request to learn the outcome, then bumps
//! the epoch, and only then reports the result.
//!
//! The bump names the current producer id and epoch, so a replaced producer gets no new epoch. Kafka
//! aborts a successor's open transaction before it checks that epoch. The bump therefore only follows
//! a successful EndTxn, which shows that there was no successor yet.

use super::super::wire::{InitProducerIdResponse, ProducerId, code};
use super::errors::{retries_end, transactional_error};
use super::transaction::END_TRANSACTION;
use super::{Error, Fault, Identity, Machine, Now, Record};

const BUMP_EPOCH: &str = "bump the producer epoch";

/// After this epoch, the coordinator assigns a new producer id.
const LAST_EPOCH: i16 = i16::MAX - 1;

impl<R: Record> Machine<R> {
    pub(super) fn on_end_unanswered(&mut self) {
        if self.has_failed {
            // The next producer ends the transaction, and gets a new epoch anyway.
            self.fail_transaction(Fault::new(END_TRANSACTION, Error::Disconnected));
        } else if let Some(transaction) = &mut self.transaction
            && let Some(ending) = &mut transaction.ending
        {
            ending.needs_new_epoch = !bug!(RepeatEndTxn);
        }
    }

    pub(super) fn on_bump_response(
        &mut self,
        current: ProducerId,
        response: &InitProducerIdResponse,
        now: Now,
    ) {
        let Some(transaction) = &mut self.transaction else {
            return;
        };
        match response.error {
            code::NONE if is_next_epoch(current, response.producer) => {
                transaction.on_success();
                self.identity = Identity::Assigned(response.producer);
                for partition in self.partitions.iter_mut() {
                    partition.on_new_epoch();
                }
                self.finish_transaction(Ok(()));
            }
            // Another producer may have had an epoch in between, and stored a later offset.
            code::NONE => self.fail_transaction(Fault::new(BUMP_EPOCH, Error::Fenced)),
            code if retries_end(code) => transaction.retry(code, now),
            code => self.fail_transaction(Fault::new(BUMP_EPOCH, transactional_error(code))),
        }
    }
}

fn is_next_epoch(current: ProducerId, next: ProducerId) -> bool {
    if current.epoch >= LAST_EPOCH {
        next.id != current.id && next.epoch == 0
    } else {
        next.id == current.id && next.epoch == current.epoch + 1
    }
}
