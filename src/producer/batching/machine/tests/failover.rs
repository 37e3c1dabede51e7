//! Brokers that freeze. At first, broker 0 leads partition 0 and is the coordinator.

use super::fixture::{Fixture, at_least_once, exactly_once};
use crate::producer::batching::wire::{Api, Response};

fn without_broker_0(response: &mut Response) {
    match response {
        Response::Metadata(metadata) => {
            metadata.brokers.remove(0);
            for topic in &mut metadata.topics {
                topic.partitions[0].leader = 1;
            }
        }
        Response::FindCoordinator(found) => found.coordinator.port = 1,
        _ => {}
    }
}

#[test]
fn records_follow_a_move_that_another_client_has_seen_until_a_response_corrects_it() {
    let mut fixture = Fixture::warm(at_least_once());
    fixture.connected_ports.clear();
    fixture.machine.move_leader("orders", 0, 1, fixture.now);
    fixture.send(0, 1);
    fixture.poll();
    assert_eq!(fixture.connected_ports, [1]);
    fixture.run(200, |_| {});
    assert_eq!(fixture.machine.cluster.leader("orders", 0), Some(0));
}

#[test]
fn a_silent_leader_or_coordinator_is_left_once_the_metadata_omits_it() {
    for config in [at_least_once(), exactly_once()] {
        let mut fixture = Fixture::warm(config);
        fixture.send(0, 1);
        fixture.machine.flush();
        fixture.poll();
        fixture.unanswered.clear();
        fixture.sent.clear();
        fixture.connected_ports.clear();
        fixture.run(3000, |_| {});
        assert_eq!(fixture.sent, [Api::Metadata; 3]);
        fixture.run(2000, without_broker_0);
        assert_eq!(fixture.delivered, [(0, 1)]);
        assert!(!fixture.connected_ports.contains(&0));
        assert_eq!(fixture.poll(), None);
    }
}
