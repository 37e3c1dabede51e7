//! Back from any stop.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::cleanup::Signal;
use crate::support::codes::KAFKA_OUTAGE;
use crate::support::process::Walpost;
use crate::support::{Record, Scene, random, wait, weight};

/// Writers that never stop by themselves: each inserts its own keys with rising numbers, in
/// transactions of one to forty rows, some rolled back. Returns what was committed.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    writers: Vec<thread::JoinHandle<HashMap<String, i64>>>,
}

impl Load {
    pub(crate) fn start(scene: &Scene, writers: u64) -> Self {
        Self::with_pauses(scene, writers, 0.004)
    }

    /// Each transaction stays open for at most `longest` seconds before its end.
    pub(crate) fn with_pauses(scene: &Scene, writers: u64, longest: f32) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let write = |writer: u64| {
            let (mut client, stop) = (scene.connect(), Arc::clone(&stop));
            let mut rng = random::generator(&format!("{}-{writer}", scene.name));
            thread::spawn(move || {
                let mut committed = HashMap::new();
                while !stop.load(Ordering::Relaxed) {
                    let key = format!("w{writer}-k{}", rng.u8(..5));
                    let next = committed.get(&key).map_or(0, |last| last + 1);
                    let rows = if rng.u8(..8) == 0 { rng.i64(2..40) } else { 1 };
                    let rolled_back = rng.u8(..6) == 0;
                    let end = if rolled_back { "rollback" } else { "commit" };
                    let insert = format!(
                        "begin;
                         insert into outbox (aggregatetype, aggregateid, payload)
                         select 'order', '{key}', jsonb_build_object('n', n, 'ghost', {rolled_back})
                         from generate_series({next}, {next} + {rows} - 1) n order by n;
                         select pg_sleep({}); {end}",
                        rng.f32() * longest
                    );
                    client.batch_execute(&insert).unwrap();
                    if !rolled_back {
                        committed.insert(key, next + rows - 1);
                    }
                }
                committed
            })
        };
        Self {
            writers: (0..writers).map(write).collect(),
            stop,
        }
    }

    /// Ends the load; the last number committed for each key.
    pub(crate) fn finish(self) -> HashMap<String, i64> {
        self.stop.store(true, Ordering::Relaxed);
        self.writers
            .into_iter()
            .flat_map(|writer| writer.join().unwrap())
            .collect()
    }
}

/// Nothing lost, nothing that was rolled back.
pub(crate) fn check_complete(records: &[Record], committed: &HashMap<String, i64>) {
    let found: HashSet<(&str, i64)> = records
        .iter()
        .map(|record| (record.key_text(), record.json()["n"].as_i64().unwrap()))
        .collect();
    for (key, last) in committed {
        for number in 0..=*last {
            assert!(
                found.contains(&(key, number)),
                "event {number} of {key} is missing"
            );
        }
    }
    assert!(records.iter().all(|record| record.json()["ghost"] == false));
}

/// As [`check_complete`], and first deliveries of each key are in order.
pub(crate) fn check(records: &[Record], committed: &HashMap<String, i64>) {
    check_complete(records, committed);
    let mut partitions: HashMap<&str, i32> = HashMap::new();
    for record in records {
        let partition = *partitions
            .entry(record.key_text())
            .or_insert(record.partition);
        let number = &record.json()["n"];
        assert_eq!(
            record.partition,
            partition,
            "event {number} of {} moved",
            record.key_text()
        );
    }
    let mut newest: HashMap<&str, i64> = HashMap::new();
    let mut ids = HashSet::new();
    for record in records {
        let value = record.json();
        assert_eq!(value["ghost"], false, "a rolled back event was delivered");
        if ids.insert(record.header("id")) {
            let number = value["n"].as_i64().unwrap();
            let last = newest.entry(record.key_text()).or_insert(-1);
            assert_eq!(
                number,
                *last + 1,
                "first delivery of key {}",
                record.key_text()
            );
            *last = number;
        }
    }
    for (key, last) in committed {
        assert_eq!(newest.get(key.as_str()), Some(last), "last event of {key}");
    }
}

/// Waits until the newest event of each key is in Kafka.
pub(crate) fn wait_delivered(scene: &Scene, committed: &HashMap<String, i64>) {
    let mut tail = scene.tail("order");
    let mut newest: HashMap<String, i64> = HashMap::new();
    wait::until(
        "every committed event arrives",
        Duration::from_secs(120),
        || {
            for record in tail.drain(Duration::ZERO) {
                let number = record.json()["n"].as_i64().unwrap();
                let last = newest.entry(record.key_text().to_owned()).or_insert(-1);
                *last = number.max(*last);
            }
            committed
                .iter()
                .all(|(key, last)| newest.get(key) == Some(last))
        },
    );
}

#[test]
fn thirty_kills_under_load_lose_nothing_and_keep_each_key_in_order() {
    weight::heavy();
    let scene = Scene::new("kills");
    let mut rng = random::generator("kills");
    // Rows of a snapshot come in the table's order; the promise is about the stream.
    let mut walpost = scene.start();
    let load = Load::with_pauses(&scene, 50, 0.3);
    for _ in 0..30 {
        // From before the connection to well into the stream.
        let moment = Instant::now() + Duration::from_millis(rng.u64(0..1200));
        wait::until("the moment to kill", wait::SOON, || {
            Instant::now() >= moment
        });
        walpost.kill();
        walpost.allow("active");
        walpost = walpost.again();
    }
    walpost.wait_ready();
    let committed = load.finish();
    wait_delivered(&scene, &committed);
    let records = scene.records("order");
    assert!(records.len() > 500, "the load was real");
    check(&records, &committed);
}

/// Progress that is only in memory at the stop comes again.
#[test]
fn a_clean_stop_repeats_nothing() {
    let scene = Scene::new("restart");
    let mut walpost = scene.start();
    // Under continuous load, a stop finds events that are delivered but not yet covered by the offset.
    let load = Load::with_pauses(&scene, 2, 0.02);
    let mut tail = scene.tail("order");
    for _ in 0..6 {
        let seen = tail.now().len();
        tail.at_least(seen + 100);
        walpost.stop();
        walpost = walpost.again();
        walpost.wait_ready();
    }
    let committed = load.finish();
    wait_delivered(&scene, &committed);
    let events: i64 = committed.values().map(|last| last + 1).sum();
    let records = tail.exactly(usize::try_from(events).unwrap());
    check(records, &committed);
}

#[test]
fn sigterm_is_answered_in_every_state() {
    let mut scene = Scene::new("restart");
    // Idle, with SIGINT, and with the SIGHUP of a terminal that is closed.
    let mut walpost = scene.start();
    walpost.signal(Signal::INT);
    assert_eq!(walpost.wait_exit(wait::SOON).code(), Some(0));
    let mut walpost = walpost.again();
    walpost.wait_streaming();
    walpost.signal(Signal::HUP);
    assert_eq!(walpost.wait_exit(wait::SOON).code(), Some(0));
    // At once after the start.
    let mut walpost = walpost.again();
    walpost.wait_log("listening");
    assert_eq!(walpost.terminate().0, Some(0), "{}", walpost.log());
    // Under load.
    walpost.allow("snapshot");
    let load = Load::start(&scene, 2);
    let mut walpost = walpost.again();
    walpost.wait_ready();
    scene.tail("order").at_least(50);
    let (code, time) = walpost.terminate();
    assert_eq!(code, Some(0), "{}", walpost.log());
    assert!(time < Duration::from_secs(10), "{time:?}");
    load.finish();
    // The slot is free at once.
    let slot = scene.name.clone();
    let active =
        format!("select count(*) from pg_replication_slots where slot_name = '{slot}' and active");
    wait::until("the slot is free", Duration::from_secs(20), || {
        scene.number(&active) == Some(0)
    });
}

#[test]
fn a_second_signal_ends_at_once() {
    let kafka = crate::support::Kafka::start(&crate::support::kafka::Options::default());
    let mut scene = Scene::on("restart", crate::support::Postgres::shared(), kafka);
    let mut walpost = scene.start();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    scene.kafka.freeze();
    scene.event("k", 2);
    walpost.allow_codes(KAFKA_OUTAGE);
    walpost.signal(Signal::TERM);
    let log = |walpost: &Walpost| walpost.log().len();
    let before = log(&walpost);
    wait::until("the first signal is noticed", wait::SOON, || {
        log(&walpost) > before || !walpost.is_running()
    });
    let asked = Instant::now();
    walpost.signal(Signal::TERM);
    walpost.wait_exit(wait::SOON);
    // Otherwise it would wait for the shutdown timeout, 10 s.
    assert!(
        asked.elapsed() < Duration::from_secs(7),
        "{:?}",
        asked.elapsed()
    );
    scene.kafka.thaw();
}

/// Kafka rejects one large event, or a batch of small ones.
#[test]
fn a_survivable_rejection_during_shutdown_is_a_clean_stop() {
    let kafka = crate::support::Kafka::start(&crate::support::kafka::Options::default());
    for (tolerance, rows, hashes, delivered) in [("all", 1, 300, 2), ("none", 100, 1, 102)] {
        let mut scene = Scene::on("restart", crate::support::Postgres::shared(), kafka.clone());
        let topic = scene.topic("order");
        kafka.create_topic(&topic, 1, &[]);
        let connector = scene.connector().set("errors.tolerance", tolerance);
        let worker = (scene.worker()).set("task.shutdown.graceful.timeout.ms", "60000");
        let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
        walpost.wait_streaming();
        scene.event("k", 1);
        let position = scene.position();
        scene.wait_confirmed(position);
        kafka.set_topic(&topic, &[("max.message.bytes", "2000")]);
        // The broker applies the limit a moment after it has accepted the change.
        wait::throughout("walpost runs", Duration::from_secs(2), || {
            walpost.is_running()
        });
        kafka.freeze();
        scene.sql(&format!(
            "insert into outbox (aggregatetype, aggregateid, payload)
             select 'order', 'k', to_jsonb(string_agg(md5(random()::text), ''))
             from generate_series(1, {rows}) r, generate_series(1, {hashes}) group by r"
        ));
        wait::until("the records are in flight", wait::SOON, || {
            walpost.metrics().sum("walpost_queue_records", &[]) >= f64::from(rows)
        });
        let logged = walpost.log().len();
        walpost.signal(Signal::TERM);
        wait::until("the signal is noticed", wait::SOON, || {
            walpost.log().len() > logged
        });
        kafka.thaw();
        walpost.expect_exit(0, &[]);
        let _walpost = walpost.again();
        scene.event("k", 2);
        scene.tail("order").at_least(delivered);
    }
}

/// With no stored offset, the slot's own is the best one known: never the end of the WAL.
#[test]
fn a_lost_offset_is_made_good_by_the_slot() {
    let mut scene = Scene::new("restart");
    let folder = crate::support::cleanup::folder("offsets");
    let file = folder.join("offsets.json");
    let worker = scene.worker().positions_in(&file);
    let mut walpost = Walpost::start(&worker, &[&scene.connector().stopping_at_gaps()]);
    walpost.wait_ready();
    for n in 1..=10 {
        scene.event("k", n);
    }
    scene.tail("order").at_least(10);
    walpost.stop();
    for n in 11..=15 {
        scene.event("k", n);
    }
    std::fs::remove_file(&file).unwrap();
    walpost.again().expect_exit(
        3,
        &["has no stored offset", "snapshot.existing.slot=stream"],
    );
    let mut walpost = Walpost::start(&worker, &[&scene.connector().on_existing_slot()]);
    walpost.wait_ready();
    let said = walpost.log().matches("no stored offset").count();
    assert_eq!(said, 1, "{}", walpost.log());
    let mut tail = scene.tail("order");
    let numbers: Vec<_> = tail
        .exactly(15)
        .iter()
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect();
    assert_eq!(numbers, (1..=15).collect::<Vec<_>>());
}
