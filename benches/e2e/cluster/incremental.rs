//! Incremental snapshots: their rate, their memory, and the latency of changes beside them.

use std::time::Instant;

use super::changes::snapshot_table;
use super::debezium::Debezium;
use super::results::{Results, TRANSACTIONAL, WALPOST};
use super::throughput::{PER_TRANSACTION, Route, figures};
use super::turns::{Contender, turns};
use crate::harness::audit::{self, Lookup};
use crate::harness::backlog::{Backlog, Delivery, PARTITIONS, PUBLICATION, Setup, Stage};
use crate::harness::contender::{self, Run, Watch};
use crate::harness::options::{Options, Step};
use crate::harness::workload::{self, CHANGE_SNAPSHOT, CHANGES};
use crate::latency::{self, Pace};
use crate::support::{Connector, Worker, random};

const ROWS: u64 = 50_000;
pub(super) const LOAD_ROWS: u64 = 300_000;
const LARGE_ROWS: u64 = 200;
const CHANGES_PER_SECOND: u64 = 500;

pub(super) const TUNED_CHUNK: u32 = 8_192;

/// A table of `rows` rows, and a published signal table.
fn prepare(stage: &Stage, rows: u64) -> Backlog<'_> {
    let table = snapshot_table(stage, rows);
    let sql = format!(
        "create table if not exists signals (id text primary key, type text, data text);
         alter publication {PUBLICATION} add table signals; analyze outbox"
    );
    stage.connect().batch_execute(&sql).unwrap();
    table
}

fn signal(table: &str) -> String {
    format!(
        r#"insert into signals values (gen_random_uuid(), 'execute-snapshot', '{{"data-collections": ["public.{table}"]}}')"#
    )
}

fn files(stage: &Stage, slot: &str, prefix: &str, chunk: Option<u32>) -> (Worker, Connector) {
    let (worker, connector) = stage.files(&CHANGES, slot, prefix);
    let mut connector = connector.set("signal.data.collection", "public.signals");
    if let Some(rows) = chunk {
        connector = connector.set("incremental.snapshot.chunk.size", &rows.to_string());
    }
    (worker, connector)
}

/// A slot whose first change is the signal.
fn signaled_slot(stage: &Stage) -> String {
    let slot = stage.create_slot();
    stage.connect().batch_execute(&signal("outbox")).unwrap();
    slot
}

/// Returns the run and its topic.
fn run_walpost(table: &Backlog<'_>, chunk: Option<u32>, setup: Setup) -> (Run, String) {
    let (stage, (prefix, topic)) = (table.stage, table.topic("walpost"));
    let slot = signaled_slot(stage);
    let start = || stage.start(files(stage, &slot, &prefix, chunk), setup);
    let run = contender::drain(table, &slot, &topic, start);
    stage.drop_slot(&slot);
    (run, topic)
}

/// Returns the run and its topic.
fn run_debezium(
    debezium: &mut Debezium<'_>,
    table: &Backlog<'_>,
    chunk: Option<u32>,
) -> (Run, String) {
    let (stage, (prefix, topic)) = (table.stage, table.topic("debezium"));
    let slot = signaled_slot(stage);
    // Debezium publishes the signals and its watermarks.
    (stage.scene.kafka).create_topic(&format!("{prefix}.public.signals"), 1, &[]);
    let (worker, connector) = files(stage, &slot, &prefix, chunk);
    let files = (worker, contender::for_throughput(connector));
    let watch = Watch::new(table, &topic);
    let follow = |pid| watch.follow(pid, Instant::now(), || ());
    let run = debezium.run(Delivery::AtLeastOnce, files, follow);
    stage.drop_slot(&slot);
    (run, topic)
}

pub(super) fn rate(
    stage: &Stage,
    options: &Options,
    mut debezium: Option<&mut Debezium<'_>>,
    chunk: Option<u32>,
    results: &mut Results,
) {
    let table = prepare(stage, options.rows(ROWS));
    for turn in turns(options, debezium.is_some()) {
        let (run, topic) = match (turn.contender, &mut debezium) {
            (Contender::Debezium, Some(debezium)) => run_debezium(debezium, &table, chunk),
            _ => run_walpost(&table, chunk, turn.setup(Setup::default())),
        };
        audit::records(&table, &topic);
        results.add(&turn.name(), &figures(run));
    }
}

/// A first start with each `snapshot.method`, in alternating order.
pub(super) fn initial_load(stage: &Stage, options: &Options, route: Route, results: &mut Results) {
    let rows = options.rows(LOAD_ROWS);
    let table = Backlog::write(
        stage,
        &CHANGE_SNAPSHOT,
        rows,
        PER_TRANSACTION,
        route.partitions,
        0,
    );
    // Otherwise the first run would set the hint bits, and autovacuum would start during another.
    stage
        .connect()
        .batch_execute("vacuum analyze outbox")
        .unwrap();
    let mut methods = [(TRANSACTIONAL, "transaction"), (WALPOST, "incremental")];
    if options.runs(Step::WalpostWarmUp) {
        load_with(&table, "incremental", route.setup());
    }
    for _ in 0..options.rounds {
        for (name, method) in methods {
            results.add(name, &figures(load_with(&table, method, route.setup())));
        }
        methods.reverse();
    }
}

fn load_with(table: &Backlog<'_>, method: &str, setup: Setup) -> Run {
    let stage = table.stage;
    let (prefix, topic) = table.topic("walpost");
    let slot = random::name("slot");
    let (worker, connector) = stage.files_for(&CHANGE_SNAPSHOT, &slot, &prefix, setup);
    let connector = connector.set("snapshot.method", method);
    let start = || stage.start((worker, connector), setup);
    let run = contender::drain(table, &slot, &topic, start);
    audit::records(table, &topic);
    stage.scene.kafka.delete_topic(&topic);
    stage.drop_slot(&slot);
    run
}

/// Ten times the rows, and rows of 1 MB. The records are only counted.
pub(super) fn memory(stage: &Stage, options: &Options, results: &mut Results) {
    let enlarge = "update outbox set payload = to_jsonb(repeat(md5(id::text), 31250))";
    for (rows, change, figure) in [
        (10 * options.rows(ROWS), "", "peak_mb"),
        (LARGE_ROWS, enlarge, "large_values_peak_mb"),
    ] {
        let table = prepare(stage, rows);
        stage.connect().batch_execute(change).unwrap();
        let (run, topic) = run_walpost(&table, None, Setup::default());
        results.add(WALPOST, &[(figure, run.peak as f64 / 1e6)]);
        stage.scene.kafka.delete_topic(&topic);
    }
}

/// Inserts into one table, while the snapshot of another starts over and over.
pub(super) fn latency(stage: &Stage, options: &Options, results: &mut Results) {
    prepare(stage, 4 * options.rows(ROWS));
    let (mut client, kafka) = (stage.connect(), &stage.scene.kafka);
    let copy = format!(
        "drop table if exists existing; create table existing as table outbox;
         alter table existing add primary key (id); alter publication {PUBLICATION} add table existing"
    );
    client.batch_execute(&copy).unwrap();
    for _ in 0..options.rounds {
        client.batch_execute("truncate outbox").unwrap();
        let (slot, prefix) = (stage.create_slot(), random::name("latency"));
        let [changes, rows] =
            ["outbox", "existing"].map(|table| format!("{prefix}.public.{table}"));
        kafka.create_topics(
            &[(changes.clone(), PARTITIONS), (rows.clone(), PARTITIONS)],
            &[],
        );
        let (worker, connector) = files(stage, &slot, &prefix, None);
        let connector = connector.set("table.include.list", "public.outbox,public.existing");
        let mut walpost = stage.start((worker, connector), Setup::default());
        walpost.wait_streaming();
        let insert = client.prepare(&workload::spread_insert(1)).unwrap();
        let pace = Pace {
            rate: CHANGES_PER_SECOND,
            unmeasured: 2 * CHANGES_PER_SECOND,
            samples: CHANGES_PER_SECOND * options.latency_time.as_secs(),
        };
        let (consumer, began) = (
            audit::follower(&kafka.bootstrap(), &[changes]),
            Instant::now(),
        );
        let latency = latency::follow(&consumer, pace, |n| {
            if n.is_multiple_of(CHANGES_PER_SECOND) {
                client.batch_execute(&signal("existing")).unwrap();
            }
            let began = Instant::now();
            client.execute(&insert, &[&n.cast_signed()]).unwrap();
            began
        });
        let ends = Lookup::new(&kafka.bootstrap()).end_offsets(&rows, PARTITIONS);
        let rate = ends.iter().sum::<i64>() as f64 / began.elapsed().as_secs_f64();
        results.add_latency(WALPOST, &latency, &[("snapshot_rows_per_s", rate)]);
        walpost.stop();
        stage.drop_slot(&slot);
        kafka.delete_topic(&rows);
    }
}
