//! What a source writes to its offsets topic, and what a large offsets topic adds to a start.

use std::ops::Range;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::harness::backlog::Stage;
use crate::harness::options::Options;
use crate::harness::{init, report};
use crate::support::kafka::client_config;
use crate::support::{Kafka, Postgres, Record, Scene, Walpost, consumer, wait};
use crate::tables::Tables;

const EVENTS_PER_SECOND: u32 = 50;
const OUTBOX_SECONDS: u32 = 30;
const SECONDS_PER_DAY: f64 = 86_400.0;
const DAILY_TARGET_MB: f64 = 300.0;
/// Kafka's headers for a batch of one record.
const BATCH_OVERHEAD: usize = 70;

const TABLES: usize = 10_000;
const MORE_TABLES: usize = 12_000;
const COMMIT_TARGET_BYTES: f64 = 2_000.0;

/// Below the default `segment.bytes`, so Kafka compacts none of it.
const AGED_TOPIC_BYTES: usize = 1_000_000_000;
const LIMIT: Duration = Duration::from_secs(300);

pub(crate) fn measure(stage: &Stage, options: &Options) {
    report::headline("offsets: traffic, and starts with a large offsets topic");
    let kafka = &stage.scene.kafka;
    let mut outbox = InitOutbox::start(kafka);
    outbox.measure_traffic();
    outbox.measure_starts(options.rounds);
    outbox.walpost.stop();
    measure_many_tables(kafka);
}

pub(crate) fn print_target(what: &str, found: f64, limit: f64) {
    let verdict = if found <= limit { "met" } else { "MISSED" };
    println!("target {what} <= {limit:.2}: {found:.2}, {verdict}");
}

pub(crate) fn size(record: &Record) -> usize {
    let parts = record.key.iter().chain(&record.value);
    BATCH_OVERHEAD + parts.map(Vec::len).sum::<usize>()
}

pub(crate) fn read_offsets(scene: &Scene) -> Vec<Record> {
    consumer::read(&scene.kafka.bootstrap(), &[&scene.offset_topic()])
}

/// Runs `statement` at a steady rate, and returns the offset records that were written until it was confirmed.
fn offsets_of_load(scene: &mut Scene, statement: &str, seconds: u32) -> Vec<Record> {
    let before = read_offsets(scene).len();
    let began = Instant::now();
    for number in 0..seconds * EVENTS_PER_SECOND {
        let due = began + Duration::from_secs(number.into()) / EVENTS_PER_SECOND;
        sleep(due.saturating_duration_since(Instant::now()));
        scene.sql(statement);
    }
    let position = scene.position();
    scene.wait_confirmed_within(LIMIT, position);
    read_offsets(scene).split_off(before)
}

/// The table and the connector that `walpost init` creates.
struct InitOutbox {
    walpost: Walpost,
    scene: Scene,
}

impl InitOutbox {
    const INSERT: &str = "insert into outbox (aggregatetype, aggregateid, type, payload)
                          values ('order', '4711', 'OrderPlaced', '{}')";

    fn start(kafka: &Arc<Kafka>) -> Self {
        let scene = Scene::bare("offsets", Postgres::private(&[]), Arc::clone(kafka));
        let file = init::install(&scene, &[]);
        let file = file.to_str().unwrap();

        // The scene waits for the slot of its own name.
        let text = std::fs::read_to_string(file).unwrap();
        let mut connector: serde_json::Value = serde_json::from_str(&text).unwrap();
        connector["config"]["slot.name"] = scene.name.clone().into();
        std::fs::write(file, connector.to_string()).unwrap();

        let topic = scene.offset_topic();
        let environment = [
            ("CONNECT_LISTENERS", "http://127.0.0.1:0"),
            ("CONNECT_OFFSET_STORAGE_TOPIC", &topic),
            ("CONNECT_OFFSET_STORAGE_PARTITIONS", "1"),
        ];
        let mut walpost = Walpost::start_files(vec![file.to_owned()], &environment);
        walpost.wait_streaming();
        Self { walpost, scene }
    }

    fn measure_traffic(&mut self) {
        // The first commits are stored more often, and their offsets have a shorter history.
        offsets_of_load(&mut self.scene, Self::INSERT, 15);
        let began = Instant::now();
        let records = offsets_of_load(&mut self.scene, Self::INSERT, OUTBOX_SECONDS);
        let seconds = began.elapsed().as_secs_f64();
        let bytes: usize = records.iter().map(size).sum();
        println!(
            "outbox at {EVENTS_PER_SECOND} events/s: {:.2} offsets/s of {} bytes",
            records.len() as f64 / seconds,
            bytes / records.len()
        );
        let daily_mb = bytes as f64 / seconds * SECONDS_PER_DAY / 1e6;
        print_target("MB of offsets a day", daily_mb, DAILY_TARGET_MB);
    }

    fn measure_starts(&mut self, rounds: usize) {
        let new = self.median_starts(rounds);
        self.walpost.stop();
        self.fill_topic();
        self.walpost = self.walpost.again();
        self.walpost.wait_streaming();
        let aged = self.median_starts(rounds);
        for ((name, new), aged) in ["restart", "takeover"].into_iter().zip(new).zip(aged) {
            println!("{name}: {new:.2} s with a new topic, {aged:.2} s with 1 GB of offsets");
            print_target(&format!("seconds for a {name}"), aged, 1.5 * new + 1.0);
        }
    }

    /// The seconds of a restart and of a takeover.
    fn median_starts(&mut self, rounds: usize) -> [f64; 2] {
        [Self::restart, Self::take_over].map(|start| {
            let mut times = Vec::from_iter((0..rounds).map(|_| start(self)));
            times.sort_unstable();
            times[rounds / 2].as_secs_f64()
        })
    }

    fn restart(&mut self) -> Duration {
        self.walpost.stop();
        self.walpost = self.walpost.again();
        self.time_to_confirm()
    }

    fn take_over(&mut self) -> Duration {
        let mut standby = self.walpost.again();
        wait::until("the second process is a standby", LIMIT, || {
            standby.get("/status").json()["connectors"][0]["role"] == "standby"
        });
        self.walpost.kill();
        self.walpost = standby;
        self.time_to_confirm()
    }

    /// Writes an event, and waits until the slot has passed it.
    fn time_to_confirm(&mut self) -> Duration {
        let began = Instant::now();
        self.scene.sql(Self::INSERT);
        let position = self.scene.position();
        // `wait::until` would poll ever less often.
        while self.scene.confirmed() < Some(position) {
            assert!(began.elapsed() < LIMIT, "{}", self.walpost.log());
            sleep(wait::POLL);
        }
        began.elapsed()
    }

    /// Appends copies of the newest offset.
    fn fill_topic(&self) {
        let newest = read_offsets(&self.scene).pop().unwrap();
        let (key, value) = (newest.key_text(), newest.value_text());
        let config = client_config(&self.scene.kafka.bootstrap());
        let producer: BaseProducer = config.create().unwrap();
        let copies = AGED_TOPIC_BYTES / (key.len() + value.len());
        for number in 1..=copies {
            let record = BaseRecord::to(&newest.topic).key(key).payload(value);
            producer.send(record).map_err(|(error, _)| error).unwrap();
            if number.is_multiple_of(20_000) || number == copies {
                while producer.in_flight_count() > 0 {
                    producer.poll(Duration::from_millis(1));
                }
            }
        }
        let lookup: BaseConsumer = config.create().unwrap();
        #[expect(clippy::disallowed_methods, reason = "this client cannot fetch")]
        let ends = lookup.fetch_watermarks(&newest.topic, 0, LIMIT);
        assert!(ends.unwrap().1 > i64::try_from(copies).unwrap());
    }
}

fn measure_many_tables(kafka: &Arc<Kafka>) {
    // Creating a publication locks all of its tables.
    let settings = [("max_locks_per_transaction", "512"), ("autovacuum", "off")];
    let mut tables = Tables::on(Postgres::private(&settings), Arc::clone(kafka), 0);
    for added in [0..TABLES, TABLES..MORE_TABLES] {
        let count = added.end;
        create_tables(&mut tables.scene, added);
        for exactly_once in [false, true] {
            measure_commits(&mut tables, count, exactly_once);
        }
    }
}

fn create_tables(scene: &mut Scene, numbers: Range<usize>) {
    for number in numbers {
        scene.sql(&format!(
            "create table t{number} (id uuid primary key, note varchar(80), total numeric(8,2))"
        ));
    }
    scene.sql("analyze pg_class, pg_attribute, pg_index, pg_constraint, pg_type");
}

/// Runs the connector while rows are inserted into the newest of `count` tables.
fn measure_commits(tables: &mut Tables, count: usize, exactly_once: bool) {
    let connector = tables.connector().set("snapshot.mode", "no_data");
    let scene = &mut tables.scene;
    let walpost = Walpost::start(&scene.worker_for(exactly_once), &[&connector]);
    let mut walpost = walpost.allowing_any_warning();
    wait::until("the connector streams", LIMIT, || {
        assert!(walpost.is_running(), "walpost ended:\n{}", walpost.log());
        walpost.get("/status").json()["connectors"][0]["state"] == "streaming"
    });
    let startup = walpost.started().elapsed();
    let table = format!("t{}", count - 1);
    let insert = format!("insert into {table} values (gen_random_uuid(), 'a', 1)");
    // A start and a table's first row can change the state, so their commits are not ordinary.
    offsets_of_load(scene, &insert, 2);
    let records = offsets_of_load(scene, &insert, 3);
    walpost.stop();
    let rows = scene.number(&format!("select count(*) from {table}"));
    let events = scene.records(&format!("public.{table}")).len();
    assert_eq!(i64::try_from(events).ok(), rows);

    let delivery = if exactly_once {
        "exactly once"
    } else {
        "at least once"
    };
    let bytes: usize = records.iter().map(size).sum();
    let largest = read_offsets(scene).iter().map(size).max().unwrap();
    println!(
        "{count} tables, {delivery}: streams after {startup:.1?}; {} offset records with {bytes} bytes; \
         the topic's largest has {largest}",
        records.len()
    );
    let mean = bytes as f64 / records.len() as f64;
    print_target("bytes per commit", mean, COMMIT_TARGET_BYTES);
}
