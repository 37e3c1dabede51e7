//! The repair of an outbox whose events have all been skipped, against the stream that delivers as many.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::{records, seconds};
use crate::harness::backlog::Stage;
use crate::harness::contender;
use crate::harness::workload::KEYS;
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::plain::plain;
use crate::support::{Scene, usage};

const PARTITIONS: i32 = 12;
const TARGET: f64 = 4.0;
const DRAIN_LIMIT: Duration = Duration::from_secs(300);

struct TableLayout {
    name: &'static str,
    /// Replaces the SQL kit's table.
    sql: &'static str,
    /// Without versions, nothing proves the order of a key's events, so the repair needs `--force`.
    has_versions: bool,
}

const LAYOUTS: [TableLayout; 3] = [
    TableLayout {
        name: "the SQL kit's table",
        sql: "",
        has_versions: true,
    },
    TableLayout {
        name: "Debezium's table",
        sql: "alter table outbox drop created_at, drop version, drop resend, drop seq",
        has_versions: false,
    },
    TableLayout {
        name: "bigint ids in partitions without an index",
        sql: "drop table outbox cascade;
            create table outbox (id bigserial, aggregatetype text, aggregateid text, type text, payload jsonb,
                created_at timestamptz not null default now(), version bigint) partition by hash (id);
            create table outbox_0 partition of outbox for values with (modulus 2, remainder 0);
            create table outbox_1 partition of outbox for values with (modulus 2, remainder 1)",
        has_versions: true,
    },
];

pub(super) fn repair(stage: &Stage, events: u64) {
    for layout in &LAYOUTS {
        let streaming = stream(stage, layout, events);
        let mut outbox = backlog(stage, layout, events);
        outbox.skip_backlog();
        let mut command = plain(binary());
        command.args(["verify", "--all", "--repair", "--format", "json"]);
        if !layout.has_versions {
            command.arg("--force");
        }
        command.args(write_files(&outbox.worker, &[&outbox.connector]));
        let postgres = stage.scene.postgres.pid();
        let before = usage::cpu_of_server(postgres);
        let (said, time, peak) = contender::command(&mut command);
        let result: Value = serde_json::from_str(&said).unwrap();
        assert_eq!(result["repaired"], events, "{result}");
        assert_eq!(records(stage, &outbox.topic()), events);
        let cpu = usage::cpu_of_server(postgres).saturating_sub(before);
        println!(
            "{}: stream {streaming:.1} s; repair {:.1} s, {:.1} s of CPU time in Postgres, peak {:.0} MB: \
             {:.1} times (target: at most {TARGET})",
            layout.name,
            time.as_secs_f64(),
            cpu.as_secs_f64(),
            peak as f64 / 1e6,
            time.as_secs_f64() / streaming
        );
        discard(outbox);
    }
}

/// The seconds from the connector's start until its slot has confirmed the backlog.
fn stream(stage: &Stage, layout: &TableLayout, events: u64) -> f64 {
    let mut outbox = backlog(stage, layout, events);
    let end = outbox.scene.position();
    let mut walpost = outbox.spawn().allowing_any_warning();
    let seconds = seconds(|| outbox.scene.wait_confirmed_within(DRAIN_LIMIT, end));
    walpost.stop();
    assert_eq!(records(stage, &outbox.topic()), events);
    discard(outbox);
    seconds
}

/// A stopped connector with an empty topic, and a backlog of 100 events per transaction.
fn backlog(stage: &Stage, layout: &TableLayout, events: u64) -> Outbox {
    let scene = Scene::bare(
        "incident",
        Arc::clone(&stage.scene.postgres),
        Arc::clone(&stage.scene.kafka),
    );
    let mut outbox = Outbox::in_scene(scene, "outbox.sql");
    outbox.scene.sql(layout.sql);
    let topic = outbox.topic();
    stage.scene.kafka.create_topic(&topic, PARTITIONS, &[]);
    outbox.start().allowing_any_warning().stop();
    let (column, value) = if layout.has_versions {
        (", version", ", n")
    } else {
        ("", "")
    };
    outbox.scene.sql(&format!(
        "do $$ begin
           for low in 1..{events} by 100 loop
             insert into outbox (aggregatetype, aggregateid, type, payload{column})
             select 'order', 'k' || n % {KEYS}, 'OrderPlaced',
                    jsonb_build_object('n', n, 'note', repeat('an ordinary note, ', 12)){value}
             from generate_series(low, least(low + 99, {events})) n;
             commit;
           end loop;
         end $$"
    ));
    outbox.scene.sql("vacuum analyze outbox");
    outbox
}

/// Frees the disk space of a large run.
fn discard(mut outbox: Outbox) {
    outbox.scene.sql("truncate outbox");
    outbox.scene.kafka.delete_topic(&outbox.topic());
}
