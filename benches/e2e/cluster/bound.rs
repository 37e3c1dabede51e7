//! What librdkafka achieves without Postgres and walpost.

use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use rdkafka::producer::Producer as _;

use super::latency::Load;
use crate::harness::backlog::Delivery;
use crate::harness::bare::Bare;
use crate::support::{random, wait};

/// As many as walpost's pool has at most.
const CLIENTS: usize = 8;

/// Gives `measure` a function that produces record `n`.
pub(super) fn with<T>(
    bootstrap: &str,
    load: Load,
    topics: &[String],
    measure: impl FnOnce(&mut dyn FnMut(u64)) -> T,
) -> T {
    let send = |clients: &[Bare], n: u64| {
        let place = fastrand::Rng::with_seed(n).usize(..load.partitions);
        let client = &clients[place % clients.len()];
        client.send_to(
            &topics[place % topics.len()],
            Some((place / topics.len()) as i32),
            n,
        );
        client.take_reports();
    };
    if load.setup.delivery == Delivery::AtLeastOnce {
        let clients: Vec<Bare> = (0..CLIENTS).map(|_| Bare::at(bootstrap, None)).collect();
        return measure(&mut |n| send(&clients, n));
    }
    let clients = [Bare::at(bootstrap, Some(&random::name("bare")))];
    let (sender, due) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| commit_continuously(&clients[0], due, |n| send(&clients, n)));
        let mut write = move |n| sender.send(n).unwrap();
        measure(&mut write)
    })
}

/// Each transaction holds the records that became due during the previous one.
fn commit_continuously(client: &Bare, due: Receiver<u64>, send: impl Fn(u64)) {
    let producer = &client.producer;
    producer.init_transactions(wait::SOON).unwrap();
    while let Ok(first) = due.recv() {
        producer.begin_transaction().unwrap();
        send(first);
        due.try_iter().for_each(&send);
        // rdkafka's own flush waits in steps of 100 ms.
        while producer.in_flight_count() > 0 {
            std::thread::sleep(Duration::from_micros(300));
            client.take_reports();
        }
        producer.commit_transaction(wait::SOON).unwrap();
    }
}
