//! A rolling upgrade and a rollback: this build and the previous release take over from each other under load.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::changes;
use crate::producer::exactly_once::check_once;
use crate::publish::restart::{Load, check};
use crate::support::command::binary;
use crate::support::verification::wait_for;
use crate::support::{Connector, Record, Scene, Tail, Walpost, Worker, wait};

/// How many records each process publishes before it is stopped.
const RECORDS_PER_TURN: usize = 200;

/// Each writer of change events updates its own row.
const WRITERS: i64 = 3;

/// Each binary hands over to the other once after each kind of stop.
const STOPS: [fn(&mut Walpost); 4] = [Walpost::stop, Walpost::stop, Walpost::kill, Walpost::kill];

/// An active process and its standby, which always have different binaries.
struct Pair {
    worker: Worker,
    connector: Connector,
    /// The active process's binary comes first.
    binaries: [PathBuf; 2],
    active: Walpost,
}

impl Pair {
    /// The previous release begins, as in an upgrade.
    fn start(worker: Worker, connector: Connector) -> Self {
        let previous = std::env::var_os("WALPOST_PREVIOUS_BIN")
            .expect("WALPOST_PREVIOUS_BIN names the binary of the previous release");
        let binaries = [PathBuf::from(previous), binary()];
        let mut active = Walpost::start_binary(&binaries[0], &worker, &[&connector]);
        active.wait_streaming();
        Self {
            worker,
            connector,
            binaries,
            active,
        }
    }

    fn hand_over(&mut self, stop: fn(&mut Walpost), tail: &mut Tail) {
        let mut standby =
            Walpost::start_binary(&self.binaries[1], &self.worker, &[&self.connector]);
        wait_for(&mut standby, |status| status["state"] == "standby");
        wait_for_records(tail);
        stop(&mut self.active);
        standby.wait_streaming();
        self.active = standby;
        self.binaries.swap(0, 1);
        wait_for_records(tail);
        self.wait_well();
    }

    fn take_turns(&mut self, tail: &mut Tail) {
        for stop in STOPS {
            self.hand_over(stop, tail);
        }
    }

    fn wait_well(&mut self) {
        wait::until("all is well", wait::SOON, || {
            self.active.get("/status").json()["verdict"]["level"] == "well"
        });
    }

    /// Returns all records. The writers must have ended.
    fn finish(mut self, tail: &mut Tail) -> Vec<Record> {
        let records = tail.complete().to_vec();
        self.wait_well();
        self.active.stop();
        records
    }
}

fn wait_for_records(tail: &mut Tail) {
    let seen = tail.now().len();
    tail.at_least(seen + RECORDS_PER_TURN);
}

/// Returns the records of an outbox, and the last number that was committed for each key.
fn run_outbox(exactly_once: bool) -> (Vec<Record>, HashMap<String, i64>) {
    let scene = Scene::new("rolling");
    scene.kafka.create_topic(&scene.topic("order"), 3, &[]);
    let mut pair = Pair::start(scene.worker_for(exactly_once), scene.connector());
    let mut tail = scene.tail("order");
    let load = Load::with_pauses(&scene, 3, 0.02);
    pair.take_turns(&mut tail);
    let committed = load.finish();
    (pair.finish(&mut tail), committed)
}

#[test]
#[ignore = "needs the previous release's binary; see tests/releases/README.md"]
fn an_outbox_loses_nothing() {
    let (records, committed) = run_outbox(false);
    check(&records, &committed);
}

#[test]
#[ignore = "needs the previous release's binary; see tests/releases/README.md"]
fn an_exactly_once_outbox_loses_and_repeats_nothing() {
    let (records, committed) = run_outbox(true);
    check_once(&records, &committed);
}

/// Writes 1, 2, 3 and so on into the row `id` until `stop`. The thread returns `id` and the last number.
fn count_up(scene: &Scene, id: i64, stop: &Arc<AtomicBool>) -> JoinHandle<(i64, i64)> {
    let (mut client, stop) = (scene.connect(), Arc::clone(stop));
    thread::spawn(move || {
        let mut number = 0;
        while !stop.load(Ordering::Relaxed) {
            number += 1;
            let upsert = format!(
                "insert into orders values ({id}, '{number}') on conflict (id) do update set note = '{number}'"
            );
            client.batch_execute(&upsert).unwrap();
            thread::sleep(Duration::from_millis(5));
        }
        (id, number)
    })
}

#[test]
#[ignore = "needs the previous release's binary; see tests/releases/README.md"]
fn change_events_lose_nothing() {
    let scene = changes::scene("rolling");
    let mut pair = Pair::start(scene.worker(), changes::connector(&scene));
    let mut tail = changes::tail(&scene, "orders");
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..WRITERS).map(|id| count_up(&scene, id, &stop)).collect();
    pair.take_turns(&mut tail);
    stop.store(true, Ordering::Relaxed);
    let committed: HashMap<i64, i64> = writers
        .into_iter()
        .map(|writer| writer.join().unwrap())
        .collect();

    // A kill may repeat changes, but none may come before its predecessor.
    let mut newest: HashMap<i64, i64> = HashMap::new();
    let mut last = HashMap::new();
    for record in pair.finish(&mut tail) {
        let row = &record.json()["after"];
        let id = row["id"].as_i64().unwrap();
        let number: i64 = row["note"].as_str().unwrap().parse().unwrap();
        let seen = newest.entry(id).or_default();
        assert!(number <= *seen + 1, "row {id}: {number} follows {seen}");
        *seen = number.max(*seen);
        last.insert(id, number);
    }
    assert_eq!(last, committed);
}
