//! The first load beside an application.
//!
//! The application changes a second captured table, so that a consumer can time the changes without
//! spending CPU time on the load's records.

use std::fmt;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;
use rdkafka::Message as _;
use rdkafka::consumer::BaseConsumer;
use serde_json::Value;

use super::changes::snapshot_table;
use super::incremental::LOAD_ROWS;
use super::meter::{Figures, LIMIT, Meter};
use super::results::{BASELINE, Results, TRANSACTIONAL, WALPOST};
use crate::harness::audit;
use crate::harness::backlog::{Backlog, Delivery, PUBLICATION, Setup, Stage};
use crate::harness::options::{Options, Step};
use crate::harness::workload::CHANGE_SNAPSHOT;
use crate::support::{random, wait};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Application {
    Writer,
    /// Its row lock writes WAL that nothing flushes until it commits.
    LockingWorker,
}

impl Application {
    fn commit_interval(self) -> Duration {
        match self {
            Self::Writer => Duration::from_millis(50),
            Self::LockingWorker => Duration::from_secs(2),
        }
    }

    /// Updates the job until the sender of `stop` is dropped, and then marks it as done. Returns the
    /// time at which each version was committed.
    fn run(self, mut client: Client, stop: &Receiver<()>) -> Vec<Instant> {
        let mut commits = Vec::new();
        let mut due = Instant::now();
        loop {
            let mut transaction = client.transaction().unwrap();
            if self == Self::LockingWorker {
                transaction
                    .batch_execute("select from job for update")
                    .unwrap();
            }
            due += self.commit_interval();
            let pause = due.saturating_duration_since(Instant::now());
            let is_done = stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);
            let update = format!(
                "update job set version = {}, done = {is_done}",
                commits.len()
            );
            transaction.batch_execute(&update).unwrap();
            commits.push(Instant::now());
            transaction.commit().unwrap();
            if is_done {
                return commits;
            }
        }
    }
}

impl fmt::Display for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Writer => "20 updates/s",
            Self::LockingWorker => "a worker that locks a row for 2 s",
        })
    }
}

pub(super) fn compare(
    stage: &Stage,
    options: &Options,
    application: Application,
    delivery: Delivery,
    results: &mut Results,
) {
    let rows = match application {
        Application::Writer => options.rows(LOAD_ROWS),
        // A shorter load would end within one transaction of the worker.
        Application::LockingWorker => options.rows(LOAD_ROWS).max(LOAD_ROWS),
    };
    let table = snapshot_table(stage, rows);
    let create = format!(
        "drop table if exists job; create table job (id int primary key, version int, done boolean);
         insert into job values (1); alter publication {PUBLICATION} add table job"
    );
    let mut client = stage.connect();
    client.batch_execute(&create).unwrap();
    // Otherwise the first run would set the hint bits.
    client.batch_execute("vacuum analyze outbox").unwrap();
    let setup = Setup::from(delivery);
    let mut contenders = vec![
        (TRANSACTIONAL, "transaction", setup),
        (WALPOST, "incremental", setup),
    ];
    if options.baseline.is_some() {
        contenders.push((
            BASELINE,
            "incremental",
            Setup {
                baseline: true,
                ..setup
            },
        ));
    }
    if options.runs(Step::WalpostWarmUp) {
        load(&table, application, "transaction", setup);
    }
    for _ in 0..options.rounds {
        for &(name, method, setup) in &contenders {
            results.add(name, &load(&table, application, method, setup));
        }
        contenders.reverse();
    }
    results.print_ratio(BASELINE, "events_per_s", TRANSACTIONAL);
}

fn load(table: &Backlog<'_>, application: Application, method: &str, setup: Setup) -> Figures {
    let stage = table.stage;
    let kafka = &stage.scene.kafka;
    let (prefix, topic) = table.topic("walpost");
    let (slot, job_topic) = (random::name("slot"), format!("{prefix}.public.job"));
    kafka.create_topic(&job_topic, 1, &[]);
    let (worker, connector) = stage.files_for(&CHANGE_SNAPSHOT, &slot, &prefix, setup);
    let connector = connector
        .set("snapshot.method", method)
        .set("table.include.list", "public.job,public.outbox");
    let meter = Meter::new(stage, &topic, table.rows);
    let consumer = audit::follower(&kafka.bootstrap(), &[job_topic]);
    let client = stage.connect();
    let (running, stop) = mpsc::channel();
    let writing = thread::spawn(move || application.run(client, &stop));
    let consuming = thread::spawn(move || consume_updates(&consumer));

    let mut walpost = stage.start((worker, connector), setup);
    walpost.allow_codes(&["snapshot_committed_in_parts"]);
    let start = meter.start(walpost.pid());
    let mut figures = meter.finish(&start, wait::POLL);
    drop(running);
    let (commits, arrivals) = (writing.join().unwrap(), consuming.join().unwrap());
    let longest = longest_wait(&commits, &arrivals, start.time);
    figures.push(("longest_wait_ms", longest.as_secs_f64() * 1e3));

    if setup.delivery == Delivery::ExactlyOnce {
        // The meter may have taken transaction markers for the last few rows.
        wait::until("the load is complete", wait::SOON, || {
            audit::count(&kafka.bootstrap(), &topic) >= table.rows
        });
    }
    walpost.stop();
    audit::records(table, &topic);
    kafka.delete_topic(&topic);
    stage.drop_slot(&slot);
    figures
}

/// The version and arrival time of each update, until the job is done.
fn consume_updates(consumer: &BaseConsumer) -> Vec<(usize, Instant)> {
    let mut arrivals = Vec::new();
    loop {
        let message = consumer.poll(LIMIT).expect("an update arrives").unwrap();
        let event: Value = serde_json::from_slice(message.payload().unwrap()).unwrap();
        if event["op"] == "u" {
            let version = event["after"]["version"].as_u64().unwrap();
            arrivals.push((version as usize, Instant::now()));
            if event["after"]["done"] == true {
                return arrivals;
            }
        }
    }
}

/// Checks that each update since `began` has arrived once and in order. Earlier updates either
/// precede the slot or have waited for the connector's start.
fn longest_wait(commits: &[Instant], arrivals: &[(usize, Instant)], began: Instant) -> Duration {
    let first = commits.partition_point(|commit| *commit < began);
    let during_load = arrivals.iter().filter(|(version, _)| *version >= first);
    let versions = during_load.clone().map(|(version, _)| *version);
    assert!(
        versions.eq(first..commits.len()),
        "each update arrives once, in order"
    );
    let waits = during_load.map(|(version, arrival)| *arrival - commits[*version]);
    waits.max().unwrap()
}
