//! `make demo-takeover`: the connectors of a real Kafka Connect cluster go from its worker to walpost and
//! back while events are written, and what either of them takes for the same work.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::support::connect::{self, Connect};
use crate::support::{Record, Scene, Tail, Walpost, cleanup, command, consumer, usage, wait};
use crate::{headline, seconds, thousands};

/// For so long each of them is watched.
const WATCHED: Duration = Duration::from_secs(20);
/// Between two events of one connector.
const PAUSE: Duration = Duration::from_millis(50);
/// A busy machine starts many connectors slowly.
const LONG: Duration = Duration::from_secs(400);

/// Who delivered an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Worker {
    Java,
    Walpost,
}

impl Worker {
    /// Only Debezium says by default where an event comes from.
    fn of(record: &Record) -> Self {
        match record.header("__debezium.context.connectorName") {
            Some(_) => Worker::Java,
            None => Worker::Walpost,
        }
    }
}

impl fmt::Display for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Worker::Java => "the Java worker",
            Worker::Walpost => "walpost",
        })
    }
}

/// What the same work took.
struct Share {
    start: Duration,
    events: f64,
    cores: f64,
    memory: u64,
}

/// One event after the other into each outbox, until told to stop.
struct Writers {
    stop: Arc<AtomicBool>,
    writers: Vec<JoinHandle<i64>>,
}

pub(crate) fn run(connectors: usize) {
    println!(
        "starting Postgres, Kafka and a Connect worker with {connectors} Debezium connectors …"
    );
    let mut scenes: Vec<Scene> = (0..connectors).map(|_| Scene::new("shop")).collect();
    scenes.iter_mut().for_each(Scene::create_slot);
    let worker = connect::worker(&scenes[0]);
    let jvm = ["-Xmx3g", "-XX:TieredStopAtLevel=4"];
    let mut java = Connect::start_with(&worker, &jvm);
    for scene in &scenes {
        java.create(&scene.connector().set("plugin.name", "pgoutput"));
    }
    java.stop();
    let writers = Writers::start(&scenes);
    let topics: Vec<String> = scenes.iter().map(|scene| scene.topic("order")).collect();
    let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
    let mut tail = Tail::new(&scenes[0].kafka.bootstrap(), &topics);

    headline("the Java worker");
    let started = Instant::now();
    let mut java = Connect::start_with(&worker, &jvm);
    scenes
        .iter()
        .for_each(|scene| java.wait_running(&scene.name));
    let theirs = watch(&mut tail, &writers, java.pid(), started.elapsed());
    println!("{theirs}");
    rehearse(&scenes[0]);
    java.stop();

    headline("switch: walpost, with the same worker file");
    let mut walpost = Walpost::start(&worker, &[])
        .allowing("Connect workers run in this cluster")
        .allowing("cannot verify that the slot's holder");
    wait::until("every connector streams", LONG, || {
        let status = walpost.get("/status").json();
        let states = status["connectors"].as_array().cloned().unwrap_or_default();
        let streaming = states.iter().filter(|one| one["state"] == "streaming");
        streaming.count() == connectors
    });
    let ours = watch(
        &mut tail,
        &writers,
        walpost.pid(),
        walpost.started().elapsed(),
    );
    println!("{ours}");
    walpost.stop();

    headline("roll back");
    let started = Instant::now();
    let mut java = Connect::start_with(&worker, &jvm);
    scenes
        .iter()
        .for_each(|scene| java.wait_running(&scene.name));
    println!(
        "  the Java worker runs all {connectors} again after {}",
        seconds(started)
    );
    let written = writers.finish();
    let (mut events, mut repeated) = (0, BTreeMap::new());
    for (scene, written) in scenes.iter().zip(written) {
        let written = usize::try_from(written).unwrap();
        scene.tail("order").within(written, LONG);
        let topic = scene.topic("order");
        let records = consumer::read(&scene.kafka.bootstrap(), &[&topic]);
        // Who delivered each event first.
        let mut first: Vec<Worker> = Vec::new();
        for record in &records {
            let number = record.json()["n"].as_u64().unwrap() as usize;
            let now = Worker::of(record);
            assert!(
                number <= first.len() + 1,
                "event {} of {topic} is missing",
                first.len() + 1
            );
            match first.get(number - 1) {
                None => first.push(now),
                Some(before) => *repeated.entry((*before, now)).or_insert(0) += 1,
            }
        }
        assert_eq!(first.len(), written, "the last event of {topic} is missing");
        events += written;
    }
    java.kill();
    println!(
        "  {} events over takeover and rollback: none missing, each key in order",
        thousands(events)
    );
    for ((before, now), count) in repeated {
        println!("  {count} duplicates: published by {before} and again by {now}");
    }

    headline("side by side");
    println!("                          Java worker      walpost");
    let line =
        |what: &str, java: String, walpost: String| println!("  {what:<22}{java:>13}{walpost:>13}");
    line("start to all running", secs(theirs.start), secs(ours.start));
    line(
        "events per second",
        format!("{:.0}", theirs.events),
        format!("{:.0}", ours.events),
    );
    line(
        "CPU cores",
        format!("{:.3}", theirs.cores),
        format!("{:.3}", ours.cores),
    );
    line(
        "resident memory",
        megabytes(theirs.memory),
        megabytes(ours.memory),
    );
    drop(tail);
    drop(scenes);
    cleanup::finish();
}

/// The steps before a switch, for one connector, while Debezium runs it.
fn rehearse(scene: &Scene) {
    let worker = connect::worker(scene);
    let file = scene.connector().set("plugin.name", "pgoutput");
    let fixed = file.clone().set("extended.headers.enabled", "true");
    let shadow = &["shadow", "--events", "100"][..];
    for (title, words, connector, code) in [
        ("validate", &["validate"][..], &file, 0),
        ("check", &["check"], &file, 0),
        ("shadow, with Debezium's file", shadow, &file, 3),
        ("shadow, with that remedy", shadow, &fixed, 0),
    ] {
        headline(title);
        for line in command::run_files(words, &worker, &[connector])
            .expect(code)
            .stdout
            .lines()
        {
            println!("  {line}");
        }
    }
}

/// What the process takes while it delivers what is written, once it has caught up.
fn watch(tail: &mut Tail, writers: &Writers, pid: u32, start: Duration) -> Share {
    let mut seconds = 0;
    wait::until("it has caught up", LONG, || {
        let (begun, mut new) = (Instant::now(), 0);
        while begun.elapsed() < Duration::from_secs(1) {
            new += tail.drain(Duration::from_millis(100)).len();
        }
        // A backlog comes faster than anybody writes.
        let most = 1.1 * writers.writers.len() as f64 / PAUSE.as_secs_f64();
        seconds = if new as f64 <= most { seconds + 1 } else { 0 };
        seconds >= 3
    });
    let (began, cpu, mut events) = (Instant::now(), usage::cpu(pid), 0);
    while began.elapsed() < WATCHED {
        events += tail.drain(Duration::from_millis(500)).len();
    }
    let time = began.elapsed().as_secs_f64();
    Share {
        start,
        events: events as f64 / time,
        cores: (usage::cpu(pid) - cpu).as_secs_f64() / time,
        memory: usage::memory(pid),
    }
}

impl Writers {
    fn start(scenes: &[Scene]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let write = |scene: &Scene| {
            let (mut client, stop) = (scene.connect(), Arc::clone(&stop));
            let insert = client
                .prepare(
                    "insert into outbox (aggregatetype, aggregateid, payload)
                     values ('order', 'k', jsonb_build_object('n', $1::bigint))",
                )
                .unwrap();
            thread::spawn(move || {
                let mut written = 0;
                while !stop.load(Ordering::Relaxed) {
                    written += 1;
                    client.execute(&insert, &[&written]).unwrap();
                    thread::sleep(PAUSE);
                }
                written
            })
        };
        Self {
            writers: scenes.iter().map(write).collect(),
            stop,
        }
    }

    /// How many events each has written.
    fn finish(self) -> Vec<i64> {
        self.stop.store(true, Ordering::Relaxed);
        let writers = self.writers.into_iter();
        writers.map(|writer| writer.join().unwrap()).collect()
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "  all running {} after its start; then {:.0} events per second with {:.3} cores and {}",
            secs(self.start),
            self.events,
            self.cores,
            megabytes(self.memory)
        )
    }
}

fn secs(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes / 1_000_000)
}
