//! What follows an EndTxn request without a response.

use std::iter::repeat;

use super::fixture::{Event, Fixture, exactly_once, failing};
use crate::producer::batching::machine::{Error, Machine, Now, TransactionError};
use crate::producer::batching::wire::Api::{EndTxn, FindCoordinator, InitProducerId};
use crate::producer::batching::wire::{ProducerId, Response, code};

/// A producer that has lost its connection during the request that `end` causes.
fn unanswered(end: fn(&mut Machine<Event>, Now)) -> Fixture {
    let mut fixture = Fixture::warm(exactly_once());
    fixture.send(0, 1);
    fixture.run(100, |_| {});
    end(&mut fixture.machine, fixture.now);
    fixture.poll();
    let (connection, request) = fixture.unanswered.pop_front().unwrap();
    assert_eq!(request.api(), EndTxn);
    fixture.machine.on_disconnected(connection, fixture.now);
    fixture.sent.clear();
    fixture
}

fn assert_unknown(fixture: &Fixture, error: Error) {
    let result = &fixture.result;
    assert!(
        matches!(result, Some(Err(TransactionError::Unknown(fault))) if fault.error == error),
        "{result:?}"
    );
}

#[test]
fn a_commit_or_abort_is_repeated_before_the_epoch_is_bumped() {
    for mut fixture in [
        unanswered(Machine::commit_transaction),
        unanswered(Machine::abort_transaction),
    ] {
        fixture.run(
            1000,
            failing(InitProducerId, [code::CONCURRENT_TRANSACTIONS]),
        );
        assert_eq!(
            fixture.sent,
            [FindCoordinator, EndTxn, InitProducerId, InitProducerId]
        );
        assert_eq!(fixture.result, Some(Ok(())));
    }
}

#[test]
fn a_fenced_producer_requests_no_epoch() {
    let mut fixture = unanswered(Machine::commit_transaction);
    fixture.run(1000, failing(EndTxn, [code::PRODUCER_FENCED]));
    assert_unknown(&fixture, Error::Fenced);
    assert_eq!(fixture.sent, [FindCoordinator, EndTxn]);
}

#[test]
fn a_failed_producer_does_not_repeat_its_abort() {
    let mut fixture = unanswered(|machine, now| {
        machine.send(&"orders".into(), 0, vec![Event::Ordinary], now);
        machine.abort_transaction(now);
    });
    fixture.run(1000, |_| {});
    assert_unknown(&fixture, Error::Disconnected);
    assert_eq!(fixture.sent, []);
}

#[test]
fn a_failed_bump_fails_the_producer() {
    for (code, error) in [
        (code::PRODUCER_FENCED, Error::Fenced),
        (code::COORDINATOR_LOAD_IN_PROGRESS, Error::TimedOut),
    ] {
        let mut fixture = unanswered(Machine::commit_transaction);
        fixture.run(10_000, failing(InitProducerId, repeat(code)));
        assert_unknown(&fixture, error);
        assert_eq!(fixture.fatal, Some(error));
    }
}

#[test]
fn only_the_next_epoch_is_accepted() {
    for (id, epoch) in [(1, 0), (1, 2), (2, 0), (2, 1)] {
        let mut fixture = unanswered(Machine::commit_transaction);
        fixture.run(1000, |response| {
            if let Response::InitProducerId(response) = response {
                response.producer = ProducerId { id, epoch };
            }
        });
        assert_unknown(&fixture, Error::Fenced);
    }
}
