//! walpost with `mark.sent.statement`, beside a polling relay and the bare updates.

use std::time::{Duration, Instant};

use crate::harness::audit;
use crate::harness::backlog::{Backlog, PARTITIONS, PUBLICATION, Setup, Stage};
use crate::harness::options::Options;
use crate::harness::report::{self, median};
use crate::harness::workload::POLLED;
use crate::latency::{self, Latency};
use crate::support::poller::{PolledTable, Poller};
use crate::support::{Walpost, wait};

const RATE: u64 = 500;
const LIMIT: Duration = Duration::from_secs(600);

/// The rows in one of walpost's statements.
const BATCH_ROWS: u64 = 2_000;

/// The poller gets this fraction of the backlog, because it is slow.
const POLLER_SHARE: u64 = 4;

/// The statement that `walpost init` writes.
const MARK: &str =
    "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids) AND (sent_at IS NULL) IS TRUE";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Relay {
    Walpost,
    MarkingWalpost,
    Poller,
}

pub(crate) fn measure(stage: &Stage, options: &Options) {
    for round_trip_ms in [0, 5] {
        let setup = Setup {
            round_trip_ms,
            ..Setup::default()
        };
        compare_latencies(stage, options, setup);
        compare_backlogs(stage, options, setup);
    }
}

fn compare_latencies(stage: &Stage, options: &Options, setup: Setup) {
    let delay = setup.round_trip_ms;
    report::headline(&format!(
        "marking: latency at {RATE} events/s, {delay} ms round trip"
    ));
    report::latency_header();
    let samples = RATE * options.latency_time.as_secs();
    let ratios = (0..options.rounds).map(|_| {
        let [plain, marking, _] = [
            ("walpost", Relay::Walpost),
            ("walpost, marking", Relay::MarkingWalpost),
            ("poller", Relay::Poller),
        ]
        .map(|(name, relay)| {
            let latency = latency_of(stage, relay, samples, setup);
            report::latency(name, &latency);
            latency.at(0.5)
        });
        marking.div_duration_f64(plain)
    });
    println!(
        "p50 with marking / without: {:.2}",
        median(ratios.collect())
    );
}

fn latency_of(stage: &Stage, relay: Relay, samples: u64, setup: Setup) -> Latency {
    stage.prepare(&POLLED);
    prepare_for_polling(stage);
    let slot = stage.create_slot();
    let (prefix, topic) = stage.topic("marking");
    let poller = (relay == Relay::Poller).then(|| start_poller(stage, &topic, setup));
    let mut walpost = poller
        .is_none()
        .then(|| start_walpost(stage, relay, (&slot, &prefix), setup));
    walpost.iter_mut().for_each(Walpost::wait_ready);
    let mut client = stage.connect();
    let latency = latency::measure(stage, &topic, RATE, samples, |n| {
        (client.batch_execute(&format!("begin; {}", POLLED.one(n)))).unwrap();
        let committing = Instant::now();
        client.batch_execute("commit").unwrap();
        committing
    });
    walpost.iter_mut().for_each(Walpost::stop);
    poller.map(Poller::stop);
    assert_eq!(unsent_rows(stage) == 0, relay != Relay::Walpost);
    stage.drop_slot(&slot);
    latency
}

fn compare_backlogs(stage: &Stage, options: &Options, setup: Setup) {
    let (rows, delay) = (options.rows(300_000), setup.round_trip_ms);
    report::headline(&format!(
        "marking: backlog delivered and marked, {delay} ms round trip"
    ));
    let rounds = (0..options.rounds).map(|_| {
        let server = rate_of(stage, rows, update_in_server);
        let walpost = rate_of(stage, rows, |backlog| deliver_with_walpost(backlog, setup));
        let poller = rate_of(stage, rows / POLLER_SHARE, |backlog| poll(backlog, setup));
        println!(
            "rows/s: loop in the server {server:.0}, walpost {walpost:.0}, poller {poller:.0}"
        );
        (walpost / server, walpost / poller)
    });
    let (of_server, of_poller): (Vec<_>, Vec<_>) = rounds.unzip();
    println!(
        "walpost / loop in the server: {:.2}; walpost / poller: {:.1}",
        median(of_server),
        median(of_poller)
    );
}

/// Writes a backlog, and returns how many of its rows `work` marks in a second.
fn rate_of(stage: &Stage, rows: u64, work: impl FnOnce(&Backlog<'_>) -> Duration) -> f64 {
    let backlog = Backlog::write(stage, &POLLED, rows, 100, PARTITIONS, 1);
    prepare_for_polling(stage);
    let time = work(&backlog);
    assert_eq!(unsent_rows(stage), 0);
    rows as f64 / time.as_secs_f64()
}

/// The ids are collected beforehand, so that only the updates count.
fn update_in_server(backlog: &Backlog<'_>) -> Duration {
    let mut client = backlog.stage.connect();
    let batches = format!(
        "set enable_seqscan = off; set jit = off; create temporary table batches as
         select array_agg(id) ids from outbox group by (position - 1) / {BATCH_ROWS} order by min(position)"
    );
    client.batch_execute(&batches).unwrap();
    let updates = format!(
        "do $$ declare batch uuid[]; begin
             for batch in select ids from batches loop {}; commit; end loop;
         end $$",
        MARK.replace(":ids", "batch")
    );
    let began = Instant::now();
    client.batch_execute(&updates).unwrap();
    began.elapsed()
}

/// From the start of the stream.
fn deliver_with_walpost(backlog: &Backlog<'_>, setup: Setup) -> Duration {
    let (prefix, topic) = backlog.topic("marking");
    let names = (backlog.slot(0), prefix.as_str());
    let mut walpost = start_walpost(backlog.stage, Relay::MarkingWalpost, names, setup);
    walpost.wait_streaming();
    let began = Instant::now();
    wait::until("the backlog is marked", LIMIT, || {
        std::thread::sleep(Duration::from_millis(20));
        walpost.metrics().sum("walpost_marked_rows_total", &[]) >= backlog.rows as f64
    });
    let time = began.elapsed();
    walpost.stop();
    audit::records(backlog, &topic);
    time
}

/// From its first batch.
fn poll(backlog: &Backlog<'_>, setup: Setup) -> Duration {
    let poller = start_poller(backlog.stage, &backlog.topic("poller").1, setup);
    wait::until("the poller is connected", LIMIT, || poller.sent() > 0);
    let began = Instant::now();
    wait::until("the backlog is marked", LIMIT, || {
        poller.sent() == backlog.rows
    });
    let time = began.elapsed();
    poller.stop();
    time
}

/// Adds the poller's index, and gives the publication the operations that `walpost init` does.
fn prepare_for_polling(stage: &Stage) {
    let sql = format!(
        "create index on outbox (position) where sent_at is null; analyze outbox;
         alter publication {PUBLICATION} set (publish = 'insert, update'); checkpoint"
    );
    stage.connect().batch_execute(&sql).unwrap();
}

fn unsent_rows(stage: &Stage) -> i64 {
    let sql = "select count(*) from outbox where sent_at is null";
    stage.connect().query_one(sql, &[]).unwrap().get(0)
}

fn start_walpost(
    stage: &Stage,
    relay: Relay,
    (slot, prefix): (&str, &str),
    setup: Setup,
) -> Walpost {
    let (worker, mut connector) = stage.files_for(&POLLED, slot, prefix, setup);
    if relay == Relay::MarkingWalpost {
        connector = connector
            .set("mark.sent.statement", MARK)
            .set("mark.unsent.condition", "sent_at IS NULL");
    }
    stage.start((worker, connector), setup)
}

fn start_poller(stage: &Stage, topic: &str, setup: Setup) -> Poller {
    let table = PolledTable {
        select: format!(
            "select ctid, '{topic}', aggregateid, payload::text, id::text from outbox
             where sent_at is null order by position"
        ),
        mark: "update outbox set sent_at = now()".to_owned(),
    };
    let bootstrap = stage.bootstrap(setup);
    let mut client = stage.connect_with_delay();
    // Nothing analyzes the table, which is empty when the statements are prepared.
    client.batch_execute("set enable_seqscan = off").unwrap();
    Poller::start(client, &bootstrap, &table)
}
