//! How Kafka responds to a producer's mistakes, often with success.
//!
//! A unit test runs these scripts on the model, and `tests/it/kafka/protocol_traps.rs` runs them on a
//! real broker, so the model cannot be more forgiving than Kafka in any of them.

use super::broker::Answer::{self, Error, InvalidRecord, Offset};
use super::broker::Mode::{Idempotent, Transactional};
use super::broker::Outcome::{Abort, Commit};
use super::broker::{Batch, Broker, ErrorCode, Producer, Value};

const OUT_OF_ORDER_SEQUENCE_NUMBER: ErrorCode = 45;
const INVALID_PRODUCER_EPOCH: ErrorCode = 47;
const INVALID_TXN_STATE: ErrorCode = 48;
const PRODUCER_FENCED: ErrorCode = 90;

const INVALID: Value = -1;

/// Each script needs a [`Broker`] of its own.
pub(super) const TRAPS: &[fn(&mut dyn Broker)] = &[
    a_partition_twice_in_a_request_loses_the_first_batch,
    a_reused_sequence_gets_the_old_offset,
    a_batch_overtakes_a_rejected_first_batch,
    a_known_producer_cannot_skip_a_rejected_batch,
    only_the_last_five_batches_are_deduplicated,
    an_invalid_record_rejects_only_its_batch,
    sequences_wrap_to_zero,
    a_transaction_commits_without_its_rejected_batch,
    a_repeated_commit_ends_the_next_transaction,
    only_an_open_transaction_can_be_ended,
    a_new_epoch_fences_the_producer_and_aborts_its_transaction,
    an_epoch_bump_fences_a_late_commit,
    a_replaced_producer_cannot_bump_its_epoch,
];

fn batch(producer: Producer, partition: usize, sequence: i32, values: &[Value]) -> Batch {
    Batch {
        producer,
        partition,
        sequence,
        values: values.to_vec(),
    }
}

/// Sends one batch to partition 0.
fn send(broker: &mut dyn Broker, producer: Producer, sequence: i32, values: &[Value]) -> Answer {
    let answers = broker.produce(&[batch(producer, 0, sequence, values)]);
    assert_eq!(answers.len(), 1);
    answers[0]
}

fn a_partition_twice_in_a_request_loses_the_first_batch(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Idempotent);
    let batches = [
        batch(producer, 0, 0, &[1, 2, 3]),
        batch(producer, 0, 3, &[4]),
    ];
    assert_eq!(broker.produce(&batches), [Offset(0)]);
    assert_eq!(broker.committed(0), [4]);
}

fn a_reused_sequence_gets_the_old_offset(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Idempotent);
    assert_eq!(send(broker, producer, 0, &[1, 2]), Offset(0));
    assert_eq!(send(broker, producer, 0, &[3, 4]), Offset(0));
    let longer = send(broker, producer, 0, &[1, 2, 3]);
    assert_eq!(longer, Error(OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(broker.committed(0), [1, 2]);
}

fn a_batch_overtakes_a_rejected_first_batch(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Idempotent);
    assert_eq!(send(broker, producer, 0, &[INVALID]), InvalidRecord(0));
    assert_eq!(send(broker, producer, 1, &[2]), Offset(0));
    let overtaken = send(broker, producer, 0, &[1]);
    assert_eq!(overtaken, Error(OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(broker.committed(0), [2]);
}

fn a_known_producer_cannot_skip_a_rejected_batch(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Idempotent);
    assert_eq!(send(broker, producer, 0, &[1]), Offset(0));
    assert_eq!(send(broker, producer, 1, &[INVALID]), InvalidRecord(0));
    let behind = send(broker, producer, 2, &[3]);
    assert_eq!(behind, Error(OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(send(broker, producer, 1, &[2]), Offset(1));
    assert_eq!(send(broker, producer, 2, &[3]), Offset(2));
}

fn only_the_last_five_batches_are_deduplicated(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Idempotent);
    for sequence in 0..6 {
        let number = i64::from(sequence);
        assert_eq!(send(broker, producer, sequence, &[number]), Offset(number));
    }
    assert_eq!(send(broker, producer, 1, &[1]), Offset(1));
    let sixth_last = send(broker, producer, 0, &[0]);
    assert_eq!(sixth_last, Error(OUT_OF_ORDER_SEQUENCE_NUMBER));
}

fn an_invalid_record_rejects_only_its_batch(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Idempotent);
    let batches = [
        batch(producer, 0, 0, &[1, INVALID, 3]),
        batch(producer, 1, 0, &[4]),
    ];
    assert_eq!(broker.produce(&batches), [InvalidRecord(1), Offset(0)]);
    assert!(broker.committed(0).is_empty());
    assert_eq!(broker.committed(1), [4]);
}

fn sequences_wrap_to_zero(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Idempotent);
    assert_eq!(send(broker, producer, i32::MAX - 1, &[1, 2, 3]), Offset(0));
    let too_far = send(broker, producer, 2, &[4]);
    assert_eq!(too_far, Error(OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(send(broker, producer, 1, &[4]), Offset(3));
}

fn a_transaction_commits_without_its_rejected_batch(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Transactional);
    assert_eq!(broker.add_partition(producer, 0), Ok(()));
    assert_eq!(send(broker, producer, 0, &[1]), Offset(0));
    assert_eq!(send(broker, producer, 1, &[2, INVALID]), InvalidRecord(1));
    assert_eq!(broker.end_transaction(producer, Commit), Ok(()));
    assert_eq!(broker.committed(0), [1]);
}

fn a_repeated_commit_ends_the_next_transaction(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Transactional);
    assert_eq!(broker.add_partition(producer, 0), Ok(()));
    assert_eq!(send(broker, producer, 0, &[1]), Offset(0));
    assert_eq!(broker.end_transaction(producer, Commit), Ok(()));
    assert_eq!(broker.end_transaction(producer, Commit), Ok(()));

    // The sequence continues, and the marker has taken an offset.
    assert_eq!(broker.add_partition(producer, 0), Ok(()));
    assert_eq!(send(broker, producer, 1, &[2]), Offset(2));
    // Nothing in the request says which transaction it was sent for.
    assert_eq!(broker.end_transaction(producer, Commit), Ok(()));
    assert_eq!(
        broker.end_transaction(producer, Abort),
        Err(INVALID_TXN_STATE)
    );
    assert_eq!(broker.committed(0), [1, 2]);
}

fn only_an_open_transaction_can_be_ended(broker: &mut dyn Broker) {
    let producer = broker.init_producer_id(Transactional);
    assert_eq!(
        broker.end_transaction(producer, Commit),
        Err(INVALID_TXN_STATE)
    );
    assert_eq!(
        broker.end_transaction(producer, Abort),
        Err(INVALID_TXN_STATE)
    );
}

fn a_new_epoch_fences_the_producer_and_aborts_its_transaction(broker: &mut dyn Broker) {
    let old = broker.init_producer_id(Transactional);
    assert_eq!(broker.add_partition(old, 0), Ok(()));
    assert_eq!(send(broker, old, 0, &[1]), Offset(0));

    let new = broker.init_producer_id(Transactional);
    assert_eq!(new.id, old.id);
    assert!(new.epoch > old.epoch);
    assert_eq!(send(broker, old, 1, &[2]), Error(INVALID_PRODUCER_EPOCH));
    assert_eq!(broker.add_partition(old, 1), Err(PRODUCER_FENCED));
    assert_eq!(broker.end_transaction(old, Commit), Err(PRODUCER_FENCED));

    assert_eq!(broker.add_partition(new, 0), Ok(()));
    let continued = send(broker, new, 1, &[3]);
    assert_eq!(continued, Error(OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(send(broker, new, 0, &[3]), Offset(2));
    assert_eq!(broker.end_transaction(new, Commit), Ok(()));
    assert_eq!(broker.committed(0), [3]);
}

fn an_epoch_bump_fences_a_late_commit(broker: &mut dyn Broker) {
    let old = broker.init_producer_id(Transactional);
    assert_eq!(broker.add_partition(old, 0), Ok(()));
    assert_eq!(send(broker, old, 0, &[1]), Offset(0));
    assert_eq!(broker.end_transaction(old, Commit), Ok(()));

    let new = broker.bump_epoch(old).unwrap();
    assert_eq!((new.id, new.epoch), (old.id, old.epoch + 1));
    assert_eq!(broker.bump_epoch(old), Ok(new), "a repeated request");
    assert_eq!(broker.add_partition(new, 0), Ok(()));
    assert_eq!(send(broker, new, 0, &[2]), Offset(2));
    assert_eq!(broker.end_transaction(old, Commit), Err(PRODUCER_FENCED));
    assert_eq!(broker.end_transaction(new, Commit), Ok(()));
    assert_eq!(broker.committed(0), [1, 2]);
}

fn a_replaced_producer_cannot_bump_its_epoch(broker: &mut dyn Broker) {
    let old = broker.init_producer_id(Transactional);
    let successor = broker.init_producer_id(Transactional);
    assert_eq!(broker.bump_epoch(old), Err(PRODUCER_FENCED));
    assert_eq!(broker.add_partition(successor, 0), Ok(()));

    // The coordinator aborts an open transaction before it checks the request's epoch.
    assert_eq!(broker.bump_epoch(old), Err(PRODUCER_FENCED));
    assert_eq!(broker.add_partition(successor, 1), Err(PRODUCER_FENCED));
}
