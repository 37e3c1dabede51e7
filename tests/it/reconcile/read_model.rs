//! `walpost reconcile` with a read model: a consumer of another kind keeps it, in a database of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use postgres::Client;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use serde_json::Value;

use crate::cluster::takeover::times;
use crate::reconcile::{expect, reconcile, reconciliation};
use crate::sql::file;
use crate::sql::resend::PLACEMENT;
use crate::support::manual::{indented_block, run_sample, snippet};
use crate::support::pause::Pauses;
use crate::support::{
    Connector, Kafka, Postgres, Scene, Walpost, postgres as server, random, wait, weight,
};

const PARTITIONS: i32 = 3;

const LOANS_TABLE: &str = "
    create table biz_loan (loan_id text primary key, version bigint, status text, updated_at timestamptz default now())";

const LOANS: &str = "
    create function lend(id text, v bigint, state text, told bool = true) returns void language sql as $$
        insert into biz_loan values (id, v, state) on conflict (loan_id) do update
            set version = v, status = state, updated_at = now();
        insert into outbox (aggregatetype, aggregateid, type, payload, version)
            select 'loan', id, 'Loan', jsonb_build_object('status', state), v where told
    $$;";

const VIEW: &str = "
    create table read_model_loan (loan_id text primary key, version bigint, status text, updated_at timestamptz default now())";

const APPLY: &str = "
    insert into read_model_loan values ($1, $2, $3, now()) on conflict (loan_id) do update
        set version = excluded.version, status = excluded.status, updated_at = now()
        where read_model_loan.version < excluded.version";

/// A library: loans with their events, a connector, and a read model.
struct Library {
    scene: Scene,
    view: Client,
}

impl Library {
    fn new() -> Self {
        Self::on(Postgres::shared())
    }

    fn on(postgres: Arc<Postgres>) -> Self {
        let mut scene = Scene::bare("library", postgres, Kafka::shared());
        scene.sql(&file("outbox.sql"));
        scene.sql(&file("reconcile.sql"));
        scene.sql(LOANS_TABLE);
        scene.sql(LOANS);
        scene.sql(&format!("create database {}_view", scene.name));
        // The server may be told to wait for a standby; the read model is no part of that.
        scene.sql(&format!(
            "alter database {}_view set synchronous_commit = local",
            scene.name
        ));
        let mut view = scene.postgres.connect(&format!("{}_view", scene.name));
        view.batch_execute(VIEW).unwrap();
        scene
            .kafka
            .create_topic(&scene.topic("loan"), PARTITIONS, &[]);
        Self { scene, view }
    }

    fn connector(&self) -> Connector {
        let connector = self.scene.connector();
        connector.router("table.fields.additional.placement", PLACEMENT)
    }

    fn start(&self) -> Walpost {
        let mut walpost = Walpost::start(&self.scene.worker_for(true), &[&self.connector()]);
        walpost.wait_streaming();
        walpost
    }

    /// The reconciliation as it is published.
    fn file(&self) -> Connector {
        let scene = &self.scene;
        let url = format!(
            "jdbc:postgresql://127.0.0.1:{}/{}_view",
            scene.postgres.port(),
            scene.name
        );
        reconciliation(scene, "SELECT loan_id AS key, version, status AS state FROM biz_loan WHERE updated_at >= :since")
            .set("reconcile.log", "SELECT DISTINCT ON (aggregateid) aggregateid AS key, version, payload->>'status' AS state FROM outbox WHERE aggregatetype = 'loan' AND created_at >= :since ORDER BY aggregateid, version DESC")
            .set("reconcile.read", "SELECT loan_id AS key, version, status AS state FROM read_model_loan WHERE updated_at >= :since")
            .set("reconcile.repair.read", "INSERT INTO read_model_loan (loan_id, status, version, updated_at) VALUES (:key, :state, :version, now()) ON CONFLICT (loan_id) DO UPDATE SET status = excluded.status, version = excluded.version, updated_at = now() WHERE read_model_loan.version = :observed")
            .set("slot.name", &scene.name)
            .set("topics", &scene.topic("loan"))
            .set("consumer.override.group.id", &self.group())
            .set("connection.url", &url)
            .set("connection.username", server::USER)
            .set("connection.password", server::PASSWORD)
    }

    fn group(&self) -> String {
        format!("{}-view", self.scene.name)
    }

    /// Waits until the read model has so many loans.
    fn wait_loans(&mut self, count: i64) {
        wait::until("the read model follows", wait::SOON, || {
            let loans = "select count(*) from read_model_loan";
            self.view.query_one(loans, &[]).unwrap().get::<_, i64>(0) == count
        });
    }
}

/// Applies events until it is dropped, and commits their offsets behind them.
struct Reader {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Reader {
    fn start(library: &Library) -> Self {
        let scene = &library.scene;
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", scene.kafka.bootstrap())
            .set("group.id", library.group())
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "earliest")
            .set("fetch.wait.max.ms", "20")
            .set("log_level", "2")
            .create()
            .unwrap();
        let mut partitions = TopicPartitionList::new();
        for partition in 0..PARTITIONS {
            partitions
                .add_partition_offset(&scene.topic("loan"), partition, Offset::Stored)
                .unwrap();
        }
        consumer.assign(&partitions).unwrap();
        let topic = scene.topic("loan");
        let mut view = scene.postgres.connect(&format!("{}_view", scene.name));
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut applied = BTreeMap::new();
            while !stopped.load(Ordering::Relaxed) {
                // A commit for each event would queue up behind a slow broker.
                let polled = std::iter::from_fn(|| consumer.poll(Duration::from_millis(20)));
                for message in polled.take(50).flatten() {
                    apply(&mut view, &message);
                    applied.insert(message.partition(), Offset::Offset(message.offset() + 1));
                }
                let mut offsets = TopicPartitionList::new();
                for (partition, offset) in &applied {
                    offsets
                        .add_partition_offset(&topic, *partition, *offset)
                        .unwrap();
                }
                if !applied.is_empty() && consumer.commit(&offsets, CommitMode::Sync).is_ok() {
                    applied.clear();
                }
            }
        });
        Self {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.thread.take().unwrap().join();
        assert!(
            ended.is_ok() || std::thread::panicking(),
            "the reader failed"
        );
    }
}

fn apply(view: &mut Client, message: &rdkafka::message::BorrowedMessage<'_>) {
    use rdkafka::message::Headers as _;
    let text = |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap().to_vec()).unwrap();
    let headers = message.headers().unwrap();
    let version = headers.iter().find(|header| header.key == "version");
    let version: i64 = text(version.unwrap().value).parse().unwrap();
    let payload: Value = serde_json::from_slice(message.payload().unwrap()).unwrap();
    let status = payload["status"].as_str();
    view.execute(APPLY, &[&text(message.key()), &version, &status])
        .unwrap();
}

/// Lines behind one another.
fn said<'a>(first: &[&'a str], then: &[&'a str]) -> Vec<&'a str> {
    [first, then].concat()
}

/// The six loans as they were published, with what is said of each.
#[test]
fn six_loans_are_told_apart_and_repaired() {
    let mut library = Library::new();
    let mut walpost = library.start();
    let reader = Reader::start(&library);
    library.scene.sql(
        "select lend('L-1001', 1, 'ON_LOAN'); select lend('L-1001', 2, 'RETURNED');
         select lend('L-1002', 1, 'ON_LOAN'); select lend('L-1002', 2, 'RETURNED', false);
         select lend('L-1003', 1, 'ON_LOAN'); delete from biz_loan where loan_id = 'L-1003';
         select lend('L-1004', 2, 'RETURNED'); update biz_loan set status = 'OVERDUE' where loan_id = 'L-1004';
         select lend('L-1006', 2, 'RETURNED')",
    );
    library.wait_loans(5);
    walpost.stop();
    library.scene.sql("select lend('L-1005', 1, 'ON_LOAN')");
    let wrong = "update read_model_loan set status = 'OVERDUE' where loan_id = 'L-1006'";
    library.view.batch_execute(wrong).unwrap();

    let file = library.file();
    let soon = file.clone().set("reconcile.wait.ms", "1000");
    let of_source = [
        "MISSING_EVENT   L-1002  business v2 RETURNED, log v1 ON_LOAN",
        "ORPHAN_EVENT    L-1003  business none, log v1 ON_LOAN",
        "MISMATCH_WRITE  L-1004  business v2 OVERDUE, log v2 RETURNED",
    ];
    let late = "IN_FLIGHT       L-1005  log v1 ON_LOAN, read none";
    let wrong = "MISMATCH_READ   L-1006  log v2 RETURNED, read v2 OVERDUE";
    let all = said(
        &of_source,
        &[late, wrong, "6 keys, 4 differences, 1 in flight"],
    );
    let sample = indented_block("docs/reconcile.md", "$ walpost reconcile")
        .replace(" 100", " L-100")
        .replace("PAID", "ON_LOAN")
        .replace("SHIPPED", "RETURNED")
        .replace("CANCELLED", "OVERDUE")
        .replace("2 differences", "4 differences");
    let (command, shown) = sample["$ ".len()..].split_once('\n').unwrap();
    expect(run_sample(command, &library.scene.worker(), &soon), 3, &all);
    assert!(shown.lines().all(|line| all.contains(&line)), "{shown}");
    let json = reconcile(&library.scene, &["--format", "json"], &soon).expect(3);
    let lines: Vec<&str> = json.stdout.lines().collect();
    assert_eq!(
        lines[4],
        r#"{"class":"MISMATCH_READ","key":"L-1006","business":{"version":2,"state":"RETURNED"},"log":{"version":2,"state":"RETURNED"},"read":{"version":2,"state":"OVERDUE"}}"#
    );

    let repaired = format!("{wrong} (repaired)");
    let left = "6 keys, 3 differences, 1 in flight";
    let repair = reconcile(&library.scene, &["--repair", "read"], &soon);
    expect(repair, 3, &said(&of_source, &[late, &repaired, left]));
    expect(
        reconcile(&library.scene, &[], &soon),
        3,
        &said(&of_source, &[late, left]),
    );

    let mut walpost = walpost.again();
    let caught_up = reconcile(&library.scene, &[], &file);
    expect(
        caught_up,
        3,
        &said(&of_source, &["6 keys, 3 differences, 0 in flight"]),
    );
    let lost = "delete from read_model_loan where loan_id = 'L-1005'";
    library.view.batch_execute(lost).unwrap();
    let lost = "MISMATCH_READ   L-1005  log v1 ON_LOAN, read none";
    let gone = reconcile(&library.scene, &[], &file);
    expect(
        gone,
        3,
        &said(&of_source, &[lost, "6 keys, 4 differences, 0 in flight"]),
    );
    walpost.stop();
    drop(reader);
}

/// Writers never stop: short and long transactions, some rolled back, some committed without waiting for the
/// disk. Only what was made wrong on purpose is ever called wrong.
#[test]
fn what_only_moves_is_no_difference() {
    weight::heavy();
    let mut library = Library::new();
    let mut walpost = library.start();
    let reader = Reader::start(&library);
    library.scene.sql(
        "select lend('missing', 1, 'ON_LOAN'); select lend('missing', 2, 'RETURNED', false);
         select lend('orphan', 1, 'ON_LOAN'); delete from biz_loan where loan_id = 'orphan';
         select lend('lost', 1, 'ON_LOAN'); select lend('twisted', 1, 'ON_LOAN')",
    );
    library.wait_loans(4);
    let planted = "delete from read_model_loan where loan_id = 'lost';
                   update read_model_loan set status = 'LOST' where loan_id = 'twisted'";
    library.view.batch_execute(planted).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..3)
        .map(|writer| {
            let (client, stop) = (library.scene.connect(), Arc::clone(&stop));
            std::thread::spawn(move || write_loans(client, writer, &stop))
        })
        .collect();
    let expected = [
        "MISMATCH_READ   lost  log v1 ON_LOAN, read none",
        "MISSING_EVENT   missing  business v2 RETURNED, log v1 ON_LOAN",
        "ORPHAN_EVENT    orphan  business none, log v1 ON_LOAN",
        "MISMATCH_READ   twisted  log v1 ON_LOAN, read v1 LOST",
    ];
    let file = library.file();
    for run in 0..times("COMPARISONS", 8) {
        let found = reconcile(&library.scene, &[], &file).expect(3);
        let differences = found
            .stdout
            .lines()
            .filter(|line| !line.starts_with("IN_FLIGHT"));
        let differences: Vec<&str> = differences.collect();
        let (totals, differences) = differences.split_last().unwrap();
        assert_eq!(differences, expected, "run {run}");
        assert!(totals.contains(", 4 differences, "), "{totals}");
    }
    stop.store(true, Ordering::Relaxed);
    let written: u64 = writers
        .into_iter()
        .map(|writer| writer.join().unwrap())
        .sum();
    assert!(written > 100, "{written} transactions");
    walpost.stop();
    drop(reader);
}

/// Lends and returns until told to stop; returns the number of transactions.
fn write_loans(mut client: Client, writer: u32, stop: &AtomicBool) -> u64 {
    let mut random = random::generator(&format!("loans-{writer}"));
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        let mut transaction = client.transaction().unwrap();
        if random.bool() {
            transaction
                .batch_execute("set local synchronous_commit = off")
                .unwrap();
        }
        for _ in 0..random.u32(1..5) {
            let loan = format!("{writer}-{}", random.u32(0..20));
            let lend = "select lend($1, coalesce((select version from biz_loan where loan_id = $1), 0) + 1, $2)";
            let state = ["ON_LOAN", "RETURNED"][random.usize(0..2)];
            transaction.execute(lend, &[&loan, &state]).unwrap();
            if random.u32(0..10) == 0 {
                std::thread::sleep(Duration::from_millis(random.u64(0..400)));
            }
        }
        match random.u32(0..5) {
            0 => transaction.rollback().unwrap(),
            _ => transaction.commit().unwrap(),
        }
        written += 1;
    }
    written
}

/// The read model is gone, and there is no log to read it from: the business rows are enough.
#[test]
fn a_lost_read_model_is_rebuilt_from_its_source() {
    let mut library = Library::new();
    let mut walpost = library.start();
    library.scene.sql("insert into biz_loan select n, 1, 'ON_LOAN', now() - interval '1 year' from generate_series(1, 2500) n");
    let row = "SELECT loan_id AS key, version, to_jsonb(row(status, version))::text AS state";
    let file = library
        .file()
        .without("reconcile.log")
        .set(
            "reconcile.business",
            &format!("{row} FROM biz_loan WHERE updated_at >= :since"),
        )
        .set(
            "reconcile.read",
            &format!("{row} FROM read_model_loan WHERE updated_at >= :since"),
        )
        .set(
            "reconcile.repair.read",
            "INSERT INTO read_model_loan SELECT :key, :version, :state::jsonb->>'f1', now()",
        );
    expect(
        reconcile(&library.scene, &[], &file),
        0,
        &["0 keys, 0 differences, 0 in flight"],
    );
    let rebuild = snippet("docs/sink-offsets.md", "walpost reconcile --all");
    let rebuilt = run_sample(&rebuild, &library.scene.worker(), &file).expect(0);
    assert!(
        rebuilt
            .stdout
            .ends_with("2500 keys, 0 differences, 0 in flight\n")
    );
    assert_eq!(rebuilt.stdout.matches(" (repaired)\n").count(), 2500);
    let again = reconcile(&library.scene, &["--all"], &file);
    expect(again, 0, &["2500 keys, 0 differences, 0 in flight"]);
    walpost.stop();
}

/// The statement has no condition on `:observed`, so only a second look keeps it from writing what is outdated.
#[test]
fn a_key_that_changes_while_thousands_are_repaired_is_judged_again() {
    let mut library = Library::new();
    let mut walpost = library.start();
    library
        .scene
        .sql("insert into biz_loan select n, 2, 'ON_LOAN' from generate_series(10001, 15004) n");
    library
        .view
        .batch_execute("alter table read_model_loan add check (loan_id <> '15003')")
        .unwrap();
    // The first repair stands for a consumer that corrects one later key and writes an old version of another.
    let repair = "WITH consumer AS (
            INSERT INTO read_model_loan SELECT id, version, 'ON_LOAN'
            FROM (VALUES ('15001', 2), ('15002', 1)) event (id, version) WHERE :key = '10001')
        INSERT INTO read_model_loan VALUES (:key, :version, :state)
        ON CONFLICT (loan_id) DO UPDATE SET version = excluded.version";
    let file = library
        .file()
        .without("reconcile.log")
        .set("reconcile.repair.read", repair);
    let repaired = reconcile(&library.scene, &["--repair", "read"], &file).expect(3);
    let lines: Vec<&str> = repaired.stdout.lines().skip(5000).collect();
    assert_eq!(
        lines,
        [
            "MISMATCH_READ   15002  business v2 ON_LOAN, read v1 ON_LOAN (repaired)",
            "MISMATCH_READ   15003  business v2 ON_LOAN, read none",
            "MISMATCH_READ   15004  business v2 ON_LOAN, read none (repaired)",
            "5004 keys, 1 difference, 0 in flight",
        ]
    );
    let correct = "select count(*) from read_model_loan where version = 2";
    let correct: i64 = library.view.query_one(correct, &[]).unwrap().get(0);
    assert_eq!(correct, 5003);
    walpost.stop();
}

/// The second run says so; a side that is away is another matter, and neither leaves a report.
#[test]
fn a_run_that_cannot_compare_says_why_and_leaves_no_report() {
    let mut library = Library::new();
    let mut walpost = library.start();
    walpost.stop();
    library.scene.sql("select lend('1', 1, 'ON_LOAN')");
    let file = library.file();
    let pauses = Pauses::new();
    let waiting = pauses.at("reconcile_waits_for_connector");
    let first = pauses.run(&["reconcile"], &library.scene.worker(), &[&file]);
    waiting.release();
    let second = reconcile(&library.scene, &[], &file).expect(2);
    second.says(&["another run of", "is in progress"]);
    let reader = Reader::start(&library);
    let mut walpost = walpost.again();
    expect(
        first.join().unwrap(),
        0,
        &["1 key, 0 differences, 0 in flight"],
    );
    walpost.stop();
    drop(reader);
    let nowhere = file.set("connection.url", "postgresql://127.0.0.1:1/view");
    reconcile(&library.scene, &[], &nowhere).expect(5);
    let reports = "select count(*) from reconcile_report";
    assert_eq!(library.scene.number(reports), Some(1));
}

/// It would show differences that there are none.
#[test]
fn a_side_on_a_standby_is_refused() {
    let primary = Postgres::primary(13, &[]);
    let standby = primary.standby(&[]);
    let library = Library::on(primary);
    let name = format!("{}_view", library.scene.name);
    let copied = format!("select count(*) from pg_database where datname = '{name}'");
    let mut client = standby.connect("postgres");
    wait::until("the standby has it", wait::SOON, || {
        client.query_one(&copied, &[]).unwrap().get::<_, i64>(0) == 1
    });
    let url = format!("postgresql://127.0.0.1:{}/{name}", standby.port());
    for file in [
        library.file().set("connection.url", &url),
        library
            .file()
            .set("database.port", &standby.port().to_string()),
    ] {
        let refused = reconcile(&library.scene, &[], &file).expect(2);
        refused.says(&["it is a standby", "connect to its primary"]);
    }
}

/// A commit that waits for a standby is published before anybody can see it at the source.
#[test]
fn what_waits_for_a_standby_is_no_difference() {
    // Only who asks for it waits. The server takes its time to load this.
    let server = Postgres::private(&[("synchronous_commit", "local")]);
    let library = Library::on(server);
    still_unseen(library, "on", "nobody", |scene| {
        scene.sql("alter system reset synchronous_standby_names");
        scene.sql("select pg_reload_conf()");
    });
}

#[test]
fn what_waits_until_a_standby_shows_it_is_no_difference() {
    let server = Postgres::primary(13, &[("synchronous_commit", "local")]);
    let standby = server.standby(&[]);
    let library = Library::on(server);
    let mut replica = standby.connect("postgres");
    replica
        .batch_execute("select pg_wal_replay_pause()")
        .unwrap();
    still_unseen(library, "remote_apply", "standby", |_| {
        replica
            .batch_execute("select pg_wal_replay_resume()")
            .unwrap();
    });
}

/// A loan whose commit waits as `commit` has it for `standby`, until `release`.
fn still_unseen(
    mut library: Library,
    commit: &str,
    standby: &str,
    release: impl FnOnce(&mut Scene),
) {
    let names = format!("alter system set synchronous_standby_names = '{standby}'");
    library.scene.sql(&names);
    library.scene.sql("select pg_reload_conf()");
    let mut walpost = library.start();
    let reader = Reader::start(&library);
    library.scene.sql("select lend('1', 1, 'ON_LOAN')");
    library.wait_loans(1);
    let mut lender = library.scene.connect();
    lender
        .batch_execute(&format!("set synchronous_commit = {commit}"))
        .unwrap();
    let late = std::thread::spawn(move || lender.batch_execute("select lend('2', 1, 'ON_LOAN')"));
    library.wait_loans(2);
    let loans = "select count(*) from biz_loan";
    assert_eq!(library.scene.number(loans), Some(1));
    let file = library.file().set("reconcile.wait.ms", "1000");
    let found = reconcile(&library.scene, &[], &file);
    let early = "IN_FLIGHT       2  log none, read v1 ON_LOAN";
    expect(found, 0, &[early, "2 keys, 0 differences, 1 in flight"]);

    release(&mut library.scene);
    late.join().unwrap().unwrap();
    let found = reconcile(&library.scene, &[], &library.file());
    expect(found, 0, &["2 keys, 0 differences, 0 in flight"]);
    walpost.stop();
    drop(reader);
}

/// Both sides send their keys in the order of the same bytes, whatever is on their disks.
#[test]
fn a_database_in_an_old_encoding_can_be_compared() {
    let mut library = Library::new();
    let old = format!("{}_old", library.scene.name);
    library.scene.sql(&format!(
        "create database {old} encoding 'WIN1250' locale 'C' template template0"
    ));
    let loans =
        "insert into {table} select key, 1, 'ON_LOAN' from unnest('{a,z,š,ž,Ž,€,„,ˇ}'::text[]) key";
    let mut source = library.scene.postgres.connect(&old);
    source.batch_execute(LOANS_TABLE).unwrap();
    source
        .batch_execute(&loans.replace("{table}", "biz_loan"))
        .unwrap();
    let view = &mut library.view;
    view.batch_execute(&loans.replace("{table}", "read_model_loan"))
        .unwrap();
    let file = library
        .file()
        .set("database.dbname", &old)
        .without("reconcile.log");
    let found = reconcile(&library.scene, &[], &file);
    expect(found, 0, &["8 keys, 0 differences, 0 in flight"]);
    drop(source);
    library.scene.sql(&format!("drop database {old}"));
}

/// A sink that applies versions in order has an inbox, which a repair has to move along.
#[test]
fn a_view_of_our_own_sink_is_repaired_together_with_its_inbox() {
    let mut library = Library::new();
    library.view.batch_execute(&file("inbox.sql")).unwrap();
    let view = format!("{}-sink", library.scene.name);
    let file = library
        .file()
        .set("consumer.override.group.id", &format!("connect-{view}"))
        .set(
            "reconcile.repair.read",
            &format!(
                "INSERT INTO read_model_loan (loan_id, status, version, updated_at)
                 SELECT :key, :state, :version, now() WHERE inbox_repair('{view}', :key, :observed, :version)
                 ON CONFLICT (loan_id) DO UPDATE SET status = excluded.status, version = excluded.version,
                     updated_at = now() WHERE read_model_loan.version = :observed"
            ),
        );
    let apply = "INSERT INTO read_model_loan VALUES (:key, :version, :payload->>'status', now())
        ON CONFLICT (loan_id) DO UPDATE SET version = excluded.version, status = excluded.status, updated_at = now()";
    let mut sink = Connector::new(
        &view,
        &[("apply.versions", "delta"), ("apply.statement", apply)],
    );
    for property in [
        "topics",
        "connection.url",
        "connection.username",
        "connection.password",
    ] {
        sink = sink.set(property, file.get(property));
    }
    let worker = library.scene.worker_for(true);
    // Beside them it repeats by itself.
    let name = format!("{}-reconcile", library.scene.name);
    let repeated = file
        .clone()
        .named(&name)
        .set("reconcile.interval.ms", "500");
    let mut walpost = Walpost::start(&worker, &[&library.connector(), &sink, &repeated]);
    walpost.wait_ready();
    for loan in ["1", "2"] {
        library
            .scene
            .sql(&format!("select lend('{loan}', 1, 'ON_LOAN')"));
        library
            .scene
            .sql(&format!("select lend('{loan}', 2, 'RETURNED')"));
    }
    expect(
        reconcile(&library.scene, &[], &file),
        0,
        &["2 keys, 0 differences, 0 in flight"],
    );
    let broken = "update read_model_loan set status = 'LOST' where loan_id = '1';
                  delete from read_model_loan where loan_id = '2'";
    library.view.batch_execute(broken).unwrap();
    let repaired = [
        "MISMATCH_READ   1  log v2 RETURNED, read v2 LOST (repaired)",
        "MISMATCH_READ   2  log v2 RETURNED, read none (repaired)",
        "2 keys, 0 differences, 0 in flight",
    ];
    expect(
        reconcile(&library.scene, &["--repair", "read"], &file),
        0,
        &repaired,
    );
    library
        .scene
        .sql("select lend('1', 3, 'ON_LOAN'); select lend('2', 3, 'ON_LOAN')");
    expect(
        reconcile(&library.scene, &[], &file),
        0,
        &["2 keys, 0 differences, 0 in flight"],
    );
    let followed = "select count(*) from read_model_loan where version = 3";
    assert_eq!(
        library
            .view
            .query_one(followed, &[])
            .unwrap()
            .get::<_, i64>(0),
        2
    );
    walpost.stop();
}
