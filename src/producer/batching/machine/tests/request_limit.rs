//! Brokers that close the connection on a large request.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::{Config, Error};
use super::fixture::{Fixture, at_least_once, exactly_once, failing, success};
use crate::producer::batching::wire::{Api, Request, code};

/// Serves requests of up to `limit` bytes, and returns how many records each partition has stored.
fn serve(fixture: &mut Fixture, limit: usize) -> Vec<usize> {
    let mut stored: BTreeMap<i32, usize> = BTreeMap::new();
    let end = fixture.now.instant + Duration::from_secs(60);
    loop {
        let deadline = fixture.poll();
        let Some((connection, request)) = fixture.unanswered.pop_front() else {
            match deadline {
                Some(deadline) if deadline < end => fixture.now.instant = deadline,
                _ => return stored.into_values().collect(),
            }
            continue;
        };
        if let Request::Produce { topics, .. } = &request {
            let entries = &topics[0].partitions;
            if entries.iter().map(|it| it.batch.size()).sum::<usize>() > limit {
                fixture.unanswered.retain(|(id, _)| *id != connection);
                fixture.machine.on_disconnected(connection, fixture.now);
                continue;
            }
            for entry in entries {
                let batch = entry.batch.read();
                let length = stored.entry(entry.partition).or_default();
                assert_eq!(batch.identity.base_sequence as usize, *length);
                *length += batch.records.len();
            }
        }
        fixture
            .machine
            .on_response(connection, success(request), fixture.now);
    }
}

#[test]
fn requests_shrink_until_they_are_accepted_and_records_keep_their_sequence_numbers() {
    for config in [at_least_once(), exactly_once()] {
        for (partitions, records) in [(1, 20_000), (6, 5000), (200, 100)] {
            for limit in [512 << 10, 40_000] {
                let mut fixture = Fixture::new(Config {
                    batch_records: 100_000,
                    ..config.clone()
                });
                (0..partitions).for_each(|partition| fixture.send(partition, records));
                assert_eq!(
                    serve(&mut fixture, limit),
                    vec![records; partitions as usize]
                );
                assert_eq!(fixture.rejected, []);
            }
        }
    }
}

/// Sends a batch, whose connection is lost `times` times, each `millis` after the request.
fn after_disconnects(times: usize, millis: u64) -> Fixture {
    let mut fixture = Fixture::warm(at_least_once());
    fixture.send(0, 1000);
    disconnect(&mut fixture, times, millis);
    fixture
}

fn disconnect(fixture: &mut Fixture, times: usize, millis: u64) {
    for _ in 0..times {
        fixture.poll();
        let mut requests = fixture.unanswered.iter();
        let &(connection, _) = requests.rfind(|(_, it)| it.api() == Api::Produce).unwrap();
        fixture.unanswered.retain(|(id, _)| *id != connection);
        fixture.now.instant += Duration::from_millis(millis);
        fixture.machine.on_disconnected(connection, fixture.now);
        fixture.now.instant += Duration::from_millis(250);
    }
}

#[test]
fn only_repeated_early_disconnects_split_a_batch_and_the_limit_expires() {
    for (times, millis, is_split) in [(2, 0, false), (3, 30_000, false), (3, 0, true)] {
        let mut fixture = after_disconnects(times, millis);
        fixture.run(300_000, |_| {});
        assert_eq!(fixture.delivered[0].1 < 1000, is_split);
        fixture.delivered.clear();
        fixture.send(0, 1000);
        fixture.run(0, |_| {});
        assert_eq!(fixture.delivered, [(0, 1000)]);
    }
}

#[test]
fn a_stored_batch_that_was_split_is_sent_whole_again() {
    // Every third disconnect splits the first part again, and each rejection undoes one split.
    for (disconnects, rejections, is_whole) in [(3, 1, true), (6, 1, false), (6, 2, true)] {
        let mut fixture = after_disconnects(disconnects, 0);
        fixture.send(0, 7);
        let errors = vec![code::OUT_OF_ORDER_SEQUENCE_NUMBER; rejections];
        fixture.run(2000, failing(Api::Produce, errors));
        assert_eq!(fixture.fatal, None);
        assert_eq!(fixture.delivered.pop(), Some((0, 7)));
        assert_eq!(fixture.delivered.len() == 1, is_whole);
        assert_eq!(fixture.delivered.iter().map(|it| it.1).sum::<usize>(), 1000);
    }
}

#[test]
fn a_whole_batch_that_is_out_of_order_too_fails_the_producer() {
    let mut fixture = after_disconnects(3, 0);
    let error = code::OUT_OF_ORDER_SEQUENCE_NUMBER;
    fixture.run(1000, failing(Api::Produce, [error; 2]));
    assert_eq!(fixture.fatal, Some(Error::Broker(error)));
    assert_eq!(fixture.rejected.len(), 1000);
}

#[test]
fn a_batch_that_is_too_large_and_out_of_order_fails_the_producer() {
    let mut fixture = after_disconnects(3, 0);
    let error = code::OUT_OF_ORDER_SEQUENCE_NUMBER;
    fixture.run(0, failing(Api::Produce, [error]));
    fixture.now.instant += Duration::from_millis(250);
    disconnect(&mut fixture, 3, 0);
    fixture.run(1000, failing(Api::Produce, [error]));
    assert_eq!(fixture.fatal, Some(Error::Broker(error)));
    assert_eq!(fixture.rejected.len(), 1000);
}

#[test]
fn each_lower_limit_is_reported_once() {
    for (disconnects, reductions) in [(1, 0), (2, 1), (3, 1), (4, 2)] {
        let mut fixture = after_disconnects(disconnects, 0);
        fixture.poll();
        assert_eq!(fixture.reductions, reductions);
    }
}
