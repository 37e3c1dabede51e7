//! After a change of the routing, delivered events are not missing, and later losses are.

use super::continuous::lose;
use crate::support::outbox::{Outbox, counts};

#[test]
fn only_the_events_that_are_lost_after_a_change_of_the_topic_are_repaired() {
    const REPAIR: [&str; 3] = ["verify", "--all", "--repair"];
    let mut outbox = Outbox::new("rerouted").allowing_codes(&["events_missing"]);
    let mut walpost = outbox.start();
    outbox.insert(1..=3);
    outbox.catch_up();
    let other = outbox.scene.topic("other");
    outbox.scene.kafka.create_topic(&other, 1, &[]);
    outbox.connector = outbox.connector.router("route.topic.replacement", &other);
    // The connector still runs with the previous file.
    let result = outbox.json(&REPAIR, 0);
    assert_eq!(counts(&result), "unknown 3");
    assert_eq!(result["verdict"], "nothing_verified");
    walpost.stop();

    let mut walpost = outbox.start();
    outbox.insert([4]);
    lose(&mut outbox, [5]);
    outbox.catch_up();
    let result = outbox.json(&REPAIR, 0);
    assert_eq!(counts(&result), "published 1, unknown 3, missing 1");
    let id = result["unknown_reasons"]["rerouted"]["ids"][0]
        .as_str()
        .unwrap();
    outbox
        .run(&["locate", "--id", id])
        .says(&["source: unknown"]);
    walpost.stop();
    outbox.run(&["recover", "--since", "1h"]).expect(0);
    assert_eq!(outbox.scene.records("other").len(), 2);
}
