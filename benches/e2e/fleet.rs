//! What one connector among many costs: a database each on one server, all in one process.

use std::time::{Duration, Instant};

use postgres::Client;

use crate::harness::backlog::{PUBLICATION, Stage};
use crate::harness::options::Options;
use crate::harness::report;
use crate::harness::workload::PLAIN;
use crate::latency::{self, Latency};
use crate::support::connector::write_files;
use crate::support::process::Walpost;
use crate::support::usage;

/// After the start, until threads and sessions that only it needed are gone.
const SETTLE: Duration = Duration::from_secs(15);

/// How long the idle process is watched.
const IDLE: Duration = Duration::from_secs(20);

/// Events that all connectors together get in a second.
const RATE: u64 = 400;

/// A process with its connectors.
pub(crate) struct Fleet {
    pub(crate) connectors: usize,
    /// From the start of the process until all stream.
    pub(crate) start: Duration,
    /// Resident memory when it has settled.
    pub(crate) memory: u64,
    pub(crate) threads: usize,
    /// On the server, beside the walsenders.
    pub(crate) sessions: i64,
    /// Processor time in a second without events, of all.
    pub(crate) idle: Duration,
    /// From commit to consumer, with events everywhere.
    pub(crate) latency: Latency,
}

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let (prefix, topic) = stage.topic("fleet");
    let (worker, connector) = stage.files(&PLAIN, &prefix, &prefix);
    let databases: Vec<String> = (0..options.fleet)
        .map(|number| format!("{prefix}_{number}"))
        .collect();
    let mut clients: Vec<Client> = databases.iter().map(|name| create(stage, name)).collect();
    // Behind the last database: each slot would have to read through what creating the later ones has written.
    for (client, name) in clients.iter_mut().zip(&databases) {
        let slot = format!("select pg_create_logical_replication_slot('{name}', 'pgoutput')");
        client.batch_execute(&slot).unwrap();
    }
    let connectors: Vec<_> = databases
        .iter()
        .map(|name| {
            let connector = connector.clone().named(name).set("database.dbname", name);
            connector.set("slot.name", name).set("topic.prefix", name)
        })
        .collect();
    let files = write_files(&worker, &connectors.iter().collect::<Vec<_>>());
    let mut walpost = Walpost::start_files(files, &[]).allowing("notice:");
    walpost.wait_ready();
    let start = walpost.started().elapsed();
    std::thread::sleep(SETTLE);
    let began = (Instant::now(), usage::cpu(walpost.pid()));
    std::thread::sleep(IDLE);
    let used = usage::cpu(walpost.pid()) - began.1;
    let idle = used.div_f64(began.0.elapsed().as_secs_f64());
    let sessions = "select count(*) from pg_stat_activity
                    where application_name like 'walpost%' and backend_type = 'client backend'";
    let sessions = clients[0].query_one(sessions, &[]).unwrap().get(0);
    let (memory, threads) = (usage::memory(walpost.pid()), usage::threads(walpost.pid()));
    let samples = RATE * options.latency_time.as_secs();
    let latency = latency::measure(stage, &topic, RATE, samples, |n| {
        let client = &mut clients[n as usize % options.fleet];
        let committing = Instant::now();
        client.batch_execute(&PLAIN.one(n)).unwrap();
        committing
    });
    walpost.stop();
    report::fleet(&Fleet {
        connectors: options.fleet,
        start,
        memory,
        threads,
        sessions,
        idle,
        latency,
    });
}

/// A database with its outbox.
fn create(stage: &Stage, name: &str) -> Client {
    let mut server = stage.connect();
    server
        .batch_execute(&format!("create database {name}"))
        .unwrap();
    let mut client = stage.scene.postgres.connect(name);
    client.batch_execute(&PLAIN.create()).unwrap();
    let publication = format!("create publication {PUBLICATION} for table outbox");
    client.batch_execute(&publication).unwrap();
    client
}
