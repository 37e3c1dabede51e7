//! `walpost reconcile` where every key differs, without and with an index on the outbox's keys.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use super::print_linearity;
use crate::harness::backlog::Stage;
use crate::harness::contender;
use crate::support::command::{binary, run_files};
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::{Connector, Scene, postgres};

const TABLES: &str = "
    create table orders as
        select 'K-' || n as id, 1::bigint as version, 'PAID'::text as status
        from generate_series(1, KEYS) n;
    alter table orders add primary key (id);
    create table outbox as
        select id as aggregateid, version,
               jsonb_build_object('status', 'OPEN', 'note', repeat('x', 200)) as payload
        from orders;
    analyze orders, outbox";

const BUSINESS: &str = "SELECT id AS key, version, status AS state FROM orders";
const LOG: &str = "SELECT DISTINCT ON (aggregateid) aggregateid AS key, version, \
    payload->>'status' AS state FROM outbox ORDER BY aggregateid, version DESC";

/// The runs of one size.
struct IndexComparison {
    without_index: Duration,
    with_index: Duration,
    /// Whether `walpost check` has advised an index.
    is_advised: bool,
}

pub(super) fn measure(stage: &Stage) {
    let [usual, tenfold] = [50_000, 500_000].map(|keys| compare(stage, keys));
    if tenfold.is_advised {
        print_linearity(
            "reconcile with an index, which check advises",
            [usual.with_index, tenfold.with_index],
        );
    } else {
        print_linearity(
            "reconcile without an index, since check advises none",
            [usual.without_index, tenfold.without_index],
        );
    }
}

fn compare(stage: &Stage, keys: u64) -> IndexComparison {
    let mut scene = Scene::bare(
        "differences",
        Arc::clone(&stage.scene.postgres),
        Arc::clone(&stage.scene.kafka),
    );
    scene.sql(&TABLES.replace("KEYS", &keys.to_string()));
    let port = scene.postgres.port().to_string();
    let connector = Connector::new(
        &scene.name,
        &[
            ("database.hostname", "127.0.0.1"),
            ("database.port", &port),
            ("database.user", postgres::USER),
            ("database.password", postgres::PASSWORD),
            ("database.dbname", &scene.name),
            ("reconcile.business", BUSINESS),
            ("reconcile.log", LOG),
        ],
    );
    let worker = scene.worker();
    let checked = run_files(&["check"], &worker, &[&connector]);
    let is_advised = checked.text().contains("CREATE INDEX");
    let files = write_files(&worker, &[&connector]);
    let without_index = run(&files, keys, "without an index");
    scene.sql("create index on outbox (aggregateid)");
    IndexComparison {
        without_index,
        with_index: run(&files, keys, "with an index"),
        is_advised,
    }
}

fn run(files: &[String], keys: u64, label: &str) -> Duration {
    let mut command = plain(binary());
    command.arg("reconcile").args(files).stderr(Stdio::null());
    let (said, time, peak) = contender::command_with_code(&mut command, 3);
    let totals = format!("{keys} keys, {keys} differences, 0 in flight");
    assert_eq!(said.lines().next_back(), Some(totals.as_str()));
    println!(
        "{keys} differences, {label}: {:.1} s, peak {:.0} MB",
        time.as_secs_f64(),
        peak as f64 / 1e6
    );
    time
}
