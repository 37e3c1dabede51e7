//! Peak memory beside a large table: of a connector that verifies in the background, and of `verify --all`.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use crate::harness::backlog::{PARTITIONS, Stage};
use crate::harness::options::Options;
use crate::harness::{contender, report};
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::outbox::{Outbox, counts};
use crate::support::plain::plain;
use crate::support::postgres::Shutdown;
use crate::support::{Scene, verification, wait};

const LIMIT: Duration = Duration::from_secs(1_800);

const CONNECTOR_TARGET_MB: u64 = 100;
const COMMAND_TARGET_MB: u64 = 200;

/// The name, type and value of each kind of id. Ascending UUIDs keep the index cheap to fill.
const IDS: [(&str, &str, &str); 2] = [
    ("serial", "bigint", "n"),
    ("uuid", "uuid", "lpad(to_hex(n), 32, '0')::uuid"),
];

/// The state of the rows, and what measures it.
type Case = (&'static str, fn(Table));

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let rows = options.memory_rows;
    for (name, id_type, id) in IDS {
        let cases: [Case; 2] = [("sent", old_sent_rows), ("published", published_rows)];
        for (state, measure) in cases {
            let name = format!("{name}-{state}");
            if options.memory_tables.is_empty() || options.memory_tables.contains(&name) {
                report::headline(&format!("memory: {name}, {rows} rows"));
                measure(Table::fill(stage, id_type, id, rows));
            }
        }
    }
}

/// The table of a polling relay, whose records are not in the topic.
fn old_sent_rows(mut table: Table) {
    let mark = "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)";
    table.outbox = (table.outbox)
        .set("mark.sent.statement", mark)
        .set("mark.unsent.condition", "sent_at IS NULL");
    table.report_connector("old rows marked as sent", false);
    table.restart_postgres();
    table.report_command("absent and marked as sent", "unknown");
}

fn published_rows(mut table: Table) {
    table.outbox = table.outbox.set("snapshot.mode", "initial");
    table.report_connector("initial snapshot of all rows", false);
    table.report_command("published", "published");
    table.restart_postgres();
    let kafka = &table.outbox.scene.kafka;
    let topic = table.outbox.topic();
    kafka.delete_topic(&topic);
    kafka.ensure_topic(&topic, PARTITIONS);
    table.report_connector("its topic deleted", true);
    table.report_command("its topic deleted", "missing");
}

struct Table {
    outbox: Outbox,
    /// The value of the id column for the number `n`.
    id: &'static str,
    old_rows: u64,
    new_rows: u64,
}

impl Table {
    fn fill(stage: &Stage, id_type: &str, id: &'static str, rows: u64) -> Self {
        let Scene {
            postgres, kafka, ..
        } = &stage.scene;
        let mut scene = Scene::bare("memory", Arc::clone(postgres), Arc::clone(kafka));
        scene.sql(&format!(
            "create table outbox (id {id_type} primary key, aggregatetype text, aggregateid text,
                 payload jsonb, created_at timestamptz default now(), sent_at timestamptz)"
        ));
        scene.sql(&insert(id, 1, rows, "now()"));
        scene.sql("vacuum analyze outbox");
        let outbox = Outbox::with(scene.connector().set("verify.interval.ms", "1000"), scene);
        kafka.create_topic(&outbox.topic(), PARTITIONS, &[]);
        Self {
            outbox,
            id,
            old_rows: rows,
            new_rows: 0,
        }
    }

    fn restart_postgres(&mut self) {
        self.outbox.scene.postgres.restart(Shutdown::Fast);
        self.outbox.scene.reconnect();
        self.report_connector("after a restart of Postgres", false);
    }

    /// Reports the peak of a new process, once it has verified a new row. A running one would pause for a hundred
    /// times as long as its last scan has taken.
    fn report_connector(&mut self, case: &str, is_log_lost: bool) {
        self.new_rows += 1;
        let n = self.old_rows + self.new_rows;
        self.outbox.scene.sql(&insert(self.id, n, n, "null"));
        let now = Some(verification::unix_seconds());
        let mut walpost = self.outbox.spawn().allowing_any_warning();
        let mut status = Value::Null;
        wait::until("a verification has finished", LIMIT, || {
            assert!(walpost.is_running(), "walpost ended:\n{}", walpost.log());
            status = verification::connector(&mut walpost)["verification"].take();
            verification::through(&status) > now
        });
        let missing = status["missing_events"].as_u64().unwrap();
        assert_eq!(missing >= self.old_rows, is_log_lost, "{status:#}");
        assert_eq!(missing == 0, !is_log_lost, "{status:#}");
        let seconds = walpost.started().elapsed().as_secs();
        let case = format!("connector, {case}, {seconds} s");
        print_peak(&case, walpost.peak_memory(), CONNECTOR_TARGET_MB);
        walpost.stop();
    }

    /// Fails unless `verify --all` finds the old rows in `state`.
    fn report_command(&self, case: &str, state: &str) {
        let mut command = plain(binary());
        command.args(["verify", "--all", "--format", "json"]);
        command.args(write_files(&self.outbox.worker, &[&self.outbox.connector]));
        let code = if state == "missing" { 3 } else { 0 };
        let (output, time, peak) =
            contender::command_with_code(command.stderr(Stdio::null()), code);
        let result: Value = serde_json::from_str(&output).unwrap();
        assert!(
            result[state].as_u64() >= Some(self.old_rows),
            "{}",
            counts(&result)
        );
        let case = format!("verify --all, {case}, {} s", time.as_secs());
        print_peak(&case, peak, COMMAND_TARGET_MB);
    }
}

fn insert(id: &str, first: u64, last: u64, sent_at: &str) -> String {
    format!(
        "insert into outbox (id, aggregatetype, aggregateid, payload, sent_at)
         select {id}, 'order', n::text, '1', {sent_at} from generate_series({first}, {last}) n"
    )
}

fn print_peak(case: &str, bytes: u64, target_mb: u64) {
    let megabytes = bytes / 1_000_000;
    println!("{case:<52} {megabytes:>5} MB (target: under {target_mb})");
}
