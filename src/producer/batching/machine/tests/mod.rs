//! Which requests the machine sends, and which errors it reports. The simulation checks its guarantees.

mod epoch;
mod failover;
mod fixture;
mod request_limit;

use std::iter::repeat;
use std::time::Duration;

use self::fixture::{Event, Fixture, PARTITIONS, at_least_once, exactly_once, failing};
use super::super::wire::Api::{
    AddPartitionsToTxn, EndTxn, FindCoordinator, InitProducerId, Metadata, Produce,
};
use super::super::wire::{ApiVersionsResponse, Response, code};
use super::Error::{self, Broker, Purged};
use super::{Config, FoundTopic, TransactionError};

#[test]
fn a_commit_takes_one_round_of_requests_and_no_timer() {
    let mut fixture = Fixture::warm(exactly_once());
    (0..PARTITIONS).for_each(|partition| fixture.send(partition, 1));
    fixture.run(20, |_| {});
    fixture
        .machine
        .send_by_hash(&"orders".into(), 3007, Event::Ordinary, fixture.now);
    fixture.commit();
    fixture.run(0, |_| {});
    assert_eq!(fixture.sent, [AddPartitionsToTxn, Produce, Produce, EndTxn]);
    assert!(fixture.delivered.contains(&(7, 2)));
    assert_eq!(fixture.result, Some(Ok(())));
    assert_eq!(fixture.poll(), None);
}

#[test]
fn concurrent_transactions_are_retried_quickly_but_not_for_long() {
    let mut fixture = Fixture::warm(exactly_once());
    let mut busy = failing(AddPartitionsToTxn, repeat(code::CONCURRENT_TRANSACTIONS));
    fixture.send(0, 1);
    fixture.commit();
    fixture.run(10, &mut busy);
    assert_eq!(fixture.sent, [AddPartitionsToTxn; 6]);
    fixture.run(10_000, busy);
    assert!(fixture.sent.len() < 300);
    assert_eq!(fixture.rejected, [Error::TimedOut]);
    assert_eq!(fixture.result, Some(Err(TransactionError::Undelivered)));
}

#[test]
fn partitions_take_turns_in_full_requests() {
    let mut fixture = Fixture::warm(Config {
        batch_records: 10,
        request_bytes: 2000,
        max_in_flight: 1,
        ..at_least_once()
    });
    for partition in [0, 2, 4] {
        fixture.send(partition, 30);
    }
    fixture.run(0, |_| {});
    assert_eq!(fixture.delivered, [(0, 10), (2, 10), (4, 10)].repeat(3));
}

#[test]
fn a_slow_broker_gets_a_full_pipeline_only_for_a_backlog() {
    for (records, requests) in [(1, 2), (2000, 5)] {
        let mut fixture = Fixture::warm(at_least_once());
        for _ in 0..10 {
            fixture.send(0, records);
            fixture.poll();
        }
        assert_eq!(fixture.unanswered.len(), requests);
    }
}

#[test]
fn a_distant_broker_gets_a_full_pipeline_of_small_requests() {
    let mut fixture = Fixture::warm(at_least_once());
    fixture.send(1, 1);
    fixture.poll();
    fixture.now.instant += Duration::from_millis(30);
    fixture.run(0, |_| {});
    for _ in 0..10 {
        fixture.send(1, 1);
        fixture.poll();
    }
    assert_eq!(fixture.unanswered.len(), 5);
}

#[test]
fn a_broker_that_is_slower_than_the_network_gets_one_small_request_at_a_time() {
    for (responses_ms, records, requests) in [
        ([5, 5, 11], 1, 1),
        ([5, 5, 9], 1, 5),
        ([5, 11, 5], 1, 5),
        ([5, 5, 11], 2000, 5),
    ] {
        let mut fixture = Fixture::warm(at_least_once());
        for millis in responses_ms {
            fixture.send(1, 1);
            fixture.poll();
            fixture.now.instant += Duration::from_millis(millis);
            fixture.run(0, |_| {});
        }
        for _ in 0..10 {
            fixture.send(1, records);
            fixture.poll();
        }
        assert_eq!(fixture.unanswered.len(), requests, "{responses_ms:?}");
    }
}

#[test]
fn an_outage_causes_no_busy_loop() {
    for config in [at_least_once(), exactly_once()] {
        let mut fixture = Fixture::warm(config);
        fixture.is_down = true;
        (0..PARTITIONS).for_each(|partition| fixture.send(partition, 1));
        fixture.run(9000, |_| {});
        assert!(fixture.polls < 300, "{} polls", fixture.polls);
        fixture.is_down = false;
        fixture.run(300, |_| {});
        assert_eq!(fixture.delivered.len(), PARTITIONS as usize);
    }
}

#[test]
fn a_silent_unregistered_or_outdated_broker_is_not_asked_forever() {
    let mut fixture = Fixture::new(at_least_once());
    fixture.send(0, 1);
    fixture.now.instant = fixture.poll().unwrap();
    fixture.run(100, |response| {
        if let Response::Metadata(metadata) = response {
            metadata.brokers.clear();
        }
    });
    assert_eq!(fixture.connected_ports, [0, 1]);
    fixture.run(3000, failing(Metadata, repeat(code::LEADER_NOT_AVAILABLE)));
    assert_eq!(fixture.connected_ports, [0, 1, 0, 1]);
    fixture.run(100, |_| {});
    assert_eq!(fixture.delivered, [(0, 1)]);
}

#[test]
fn the_leaders_of_another_cluster_get_no_records() {
    for config in [at_least_once(), exactly_once()] {
        let mut fixture = Fixture::warm(config);
        fixture
            .machine
            .send(&"payments".into(), 0, vec![Event::Ordinary], fixture.now);
        fixture.run(1000, |response| {
            if let Response::Metadata(metadata) = response {
                metadata.cluster_id = Some("second".to_owned());
            }
        });
        assert_eq!(fixture.sent, [Metadata]);
        assert_eq!(fixture.fatal, Some(Error::OtherCluster));
        assert_eq!(fixture.rejected, [Purged]);
    }
}

/// Sends a record to a topic that another client has looked up.
fn send_to_found_topic(fixture: &mut Fixture, cluster_id: &str, name: &str, leader: i32) {
    let topic = FoundTopic {
        cluster_id: Some(cluster_id.to_owned()),
        name: name.into(),
        leaders: vec![leader],
    };
    fixture.machine.add_topic(&topic);
    fixture
        .machine
        .send(&topic.name, 0, vec![Event::Ordinary], fixture.now);
}

#[test]
fn a_topic_that_was_found_in_another_cluster_gets_no_records() {
    for config in [at_least_once(), exactly_once()] {
        for mut fixture in [Fixture::new(config.clone()), Fixture::warm(config)] {
            send_to_found_topic(&mut fixture, "second", "payments", 0);
            fixture.run(1000, |_| {});
            assert!(!fixture.sent.contains(&Produce));
            assert_eq!(fixture.fatal, Some(Error::OtherCluster));
            assert_eq!(fixture.rejected, [Purged]);
        }
    }
}

#[test]
fn a_found_topic_is_looked_up_only_if_its_leader_has_no_address() {
    for (leader, sent) in [(0, vec![Produce]), (7, vec![Metadata, Produce])] {
        let mut fixture = Fixture::warm(at_least_once());
        send_to_found_topic(&mut fixture, "first", "payments", leader);
        fixture.run(1000, |_| {});
        assert_eq!(fixture.sent, sent);
        assert_eq!(fixture.delivered, [(0, 1)]);
    }
}

#[test]
fn only_a_response_replaces_a_leader() {
    let mut fixture = Fixture::warm(at_least_once());
    send_to_found_topic(&mut fixture, "first", "payments", 1);
    fixture.run(1000, failing(Produce, [code::NOT_LEADER_OR_FOLLOWER]));
    assert_eq!(fixture.sent, [Produce, Metadata, Produce]);
    assert_eq!(fixture.delivered, [(0, 1)]);
    send_to_found_topic(&mut fixture, "first", "payments", 1);
    assert_eq!(fixture.machine.cluster.leader("payments", 0), Some(0));
}

#[test]
fn a_suspect_is_alone_in_its_batch_and_in_flight() {
    let mut fixture = Fixture::warm(at_least_once());
    fixture.send(0, 2);
    fixture
        .machine
        .send(&"orders".into(), 0, vec![Event::Suspect], fixture.now);
    fixture.send(0, 3);
    fixture.run(0, failing(Produce, [code::NONE, code::INVALID_RECORD]));
    assert_eq!(fixture.sent, [Produce; 2]);
    assert_eq!(fixture.delivered, [(0, 2)]);
    assert_eq!(
        fixture.rejected,
        [Broker(code::INVALID_RECORD), Purged, Purged, Purged]
    );
}

#[test]
fn a_rejection_blames_only_the_named_records() {
    let invalid = Broker(code::INVALID_RECORD);
    for (named, other) in [(1, Error::OtherRecordInvalid), (2, invalid), (-1, invalid)] {
        let mut fixture = Fixture::warm(at_least_once());
        fixture.send(0, 2);
        fixture.send(2, 1);
        fixture.run(0, |response| {
            if let Response::Produce(response) = response {
                let result = &mut response.topics[0].partitions[0];
                result.error = code::INVALID_RECORD;
                result.invalid_records = vec![named];
            }
        });
        assert_eq!(fixture.rejected, [invalid, other]);
        assert_eq!(fixture.delivered, [(2, 1)]);
        assert_eq!(fixture.fatal, None);
    }
}

#[test]
fn an_overtaken_batch_is_unconfirmed() {
    let mut fixture = Fixture::warm(at_least_once());
    fixture.send(0, 1);
    fixture.poll();
    fixture.send(0, 1);
    let codes = [
        code::NOT_ENOUGH_REPLICAS,
        code::NONE,
        code::OUT_OF_ORDER_SEQUENCE_NUMBER,
    ];
    fixture.run(100, failing(Produce, codes));
    assert_eq!(fixture.rejected, [Error::Unconfirmed, Purged]);
}

#[test]
fn transient_errors_are_retried() {
    for (api, code) in [
        (Metadata, code::UNKNOWN_TOPIC_OR_PARTITION),
        (FindCoordinator, code::COORDINATOR_NOT_AVAILABLE),
        (InitProducerId, code::NOT_COORDINATOR),
        (AddPartitionsToTxn, code::UNKNOWN_TOPIC_OR_PARTITION),
        (Produce, code::CORRUPT_MESSAGE),
        (Produce, code::KAFKA_STORAGE_ERROR),
        (EndTxn, code::NOT_COORDINATOR),
    ] {
        let mut fixture = Fixture::new(exactly_once());
        fixture.send(0, 1);
        fixture.commit();
        fixture.run(1000, failing(api, [code; 2]));
        assert_eq!(fixture.sent.iter().filter(|sent| **sent == api).count(), 3);
        assert_eq!(fixture.sent.last(), Some(&EndTxn), "{api}");
        assert_eq!(fixture.result, Some(Ok(())), "{api}");
    }
}

#[test]
fn a_permanent_error_is_reported_for_the_record_or_the_producer() {
    use code::{
        CLUSTER_AUTHORIZATION_FAILED as FORBIDDEN, OUT_OF_ORDER_SEQUENCE_NUMBER as DISORDER,
        TOPIC_AUTHORIZATION_FAILED as NO_ACL, UNKNOWN_TOPIC_OR_PARTITION as MISSING,
    };
    for (api, code, rejected, fatal) in [
        (Metadata, MISSING, Broker(MISSING), None),
        (Metadata, NO_ACL, Broker(NO_ACL), None),
        (FindCoordinator, FORBIDDEN, Purged, Some(Broker(FORBIDDEN))),
        (InitProducerId, FORBIDDEN, Purged, Some(Broker(FORBIDDEN))),
        (AddPartitionsToTxn, NO_ACL, Purged, Some(Broker(NO_ACL))),
        (Produce, NO_ACL, Broker(NO_ACL), None),
        (Produce, DISORDER, Broker(DISORDER), Some(Broker(DISORDER))),
        (
            Produce,
            code::DUPLICATE_SEQUENCE_NUMBER,
            Error::Unconfirmed,
            None,
        ),
        (
            Produce,
            code::INVALID_PRODUCER_EPOCH,
            Purged,
            Some(Error::Fenced),
        ),
    ] {
        let mut fixture = Fixture::new(exactly_once());
        fixture.send(0, 1);
        fixture
            .machine
            .send_by_hash(&"orders".into(), 0, Event::Ordinary, fixture.now);
        fixture.commit();
        fixture.run(4000, failing(api, repeat(code)));
        assert_eq!(fixture.rejected, [rejected; 2], "{api} {code}");
        assert_eq!(fixture.fatal, fatal, "{api} {code}");
        assert_eq!(fixture.result, Some(Err(TransactionError::Undelivered)));
        assert!(!fixture.sent.contains(&EndTxn));
    }
}

#[test]
fn only_a_commit_that_had_no_effect_can_be_aborted() {
    for (codes, can_abort) in [
        (vec![code::INVALID_PRODUCER_ID_MAPPING], true),
        (
            vec![code::NOT_COORDINATOR, code::INVALID_PRODUCER_ID_MAPPING],
            false,
        ),
        (vec![code::PRODUCER_FENCED], false),
        (vec![code::COORDINATOR_LOAD_IN_PROGRESS; 100], false),
    ] {
        let mut fixture = Fixture::warm(exactly_once());
        fixture.send(0, 1);
        fixture.commit();
        fixture.run(10_000, failing(EndTxn, codes));
        let error = fixture.result.take().unwrap().unwrap_err();
        assert_eq!(matches!(error, TransactionError::Rejected(_)), can_abort);
        fixture.machine.abort_transaction(fixture.now);
        fixture.run(1000, |_| {});
        assert_eq!(fixture.result.unwrap().is_ok(), can_abort);
    }
}

#[test]
fn the_producer_survives_an_abort_only_if_it_discards_no_record() {
    for (pending, result) in [(0, Ok(())), (1, Err(TransactionError::Undelivered))] {
        let mut fixture = Fixture::warm(exactly_once());
        fixture.send(0, 1);
        fixture.run(25, |_| {});
        fixture.send(0, pending);
        fixture.machine.abort_transaction(fixture.now);
        fixture.run(0, |_| {});
        assert_eq!(fixture.sent, [AddPartitionsToTxn, Produce, EndTxn]);
        assert_eq!(fixture.result.take(), Some(Ok(())));
        fixture.send(0, 1);
        fixture.commit();
        fixture.run(0, |_| {});
        assert_eq!(fixture.result, Some(result));
    }
}

#[test]
fn calls_out_of_order_send_nothing() {
    let mut fixture = Fixture::warm(exactly_once());
    fixture.machine.init_transactions();
    fixture.poll();
    assert!(matches!(
        fixture.result,
        Some(Err(TransactionError::Rejected(_)))
    ));
    fixture.commit();
    fixture.send(0, 1);
    fixture.run(100, |_| {});
    assert_eq!(fixture.fatal, Some(Error::InvalidState));
    assert_eq!(fixture.sent, []);
}

#[test]
fn a_response_of_the_wrong_kind_fails_the_producer() {
    for wrong in 0..6 {
        let mut fixture = Fixture::new(exactly_once());
        fixture.send(0, 1);
        fixture.commit();
        let mut responses = 0..;
        fixture.run(0, |response| {
            if responses.next() == Some(wrong) {
                *response = Response::ApiVersions(ApiVersionsResponse {
                    error: code::NONE,
                    apis: Vec::new(),
                });
            }
        });
        assert_eq!(fixture.fatal, Some(Error::BadResponse));
        assert!(fixture.result.unwrap().is_err());
    }
}
