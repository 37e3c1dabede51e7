//! Steady traffic of small transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use crate::support::gateway::{Action, Gateway};
use crate::support::{Scene, Walpost};

#[test]
fn frequent_commits_share_requests_and_keep_their_order() {
    const EVENTS: i64 = 3_000;
    let mut scene = Scene::new("steady");
    let topic = scene.topic("order");
    scene.kafka.create_topic(&topic, 1, &[]);
    let gateway = Gateway::to(&scene.kafka);
    let requests = Arc::new(AtomicI64::new(0));
    let counter = Arc::clone(&requests);
    gateway.set(move |request| {
        let partitions = request.produces_to();
        if partitions.iter().any(|partition| partition.topic == topic) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        Action::Forward
    });
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
    walpost.wait_streaming();
    // A fixed schedule keeps the average rate on a busy machine.
    scene.sql(&format!(
        "do $$ declare began timestamptz := clock_timestamp(); begin
           for n in 1..{EVENTS} loop
             perform pg_sleep_until(began + n * interval '1 ms');
             insert into outbox (aggregatetype, aggregateid, payload)
             values ('order', 'k', jsonb_build_object('n', n));
             commit;
           end loop;
         end $$"
    ));
    let position = scene.position();
    scene.wait_confirmed(position);
    let numbers: Vec<i64> = scene
        .records("order")
        .iter()
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect();
    assert_eq!(numbers, (1..=EVENTS).collect::<Vec<i64>>());
    let requests = requests.load(Ordering::Relaxed);
    assert!(requests < EVENTS * 2 / 5, "{requests} Produce requests");
}
