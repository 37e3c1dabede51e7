//! `walpost reconcile` over sides that agree: what a pass over all keys costs.

use std::process::Stdio;
use std::time::Duration;

use crate::harness::backlog::Stage;
use crate::harness::options::Options;
use crate::harness::{contender, report};
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::{Connector, postgres};

/// Keys a side.
const KEYS: u64 = 1_000_000;

const TABLES: &str = "
    drop table if exists business, events, view;
    create table business as
        select 'K-' || n as key, 1::bigint as version, 'PAID' as state from generate_series(1, KEYS) n;
    create table events as
        select key, version, jsonb_build_object('state', state) as payload from business;
    create table view as select * from business;
    analyze";

/// Time and memory of a run with three sides.
pub(crate) fn measure(stage: &Stage, options: &Options) {
    let keys = options.rows(KEYS);
    report::headline(&format!("reconcile: {keys} keys a side"));
    let mut client = stage.connect();
    client
        .batch_execute(&TABLES.replace("KEYS", &keys.to_string()))
        .unwrap();
    let scene = &stage.scene;
    let port = scene.postgres.port().to_string();
    let url = format!("postgresql://127.0.0.1:{port}/{}", scene.name);
    let log = "SELECT DISTINCT ON (key) key, version, payload->>'state' AS state FROM events ORDER BY key, version DESC";
    let file = Connector::new(
        "bench-reconcile",
        &[
            ("database.hostname", "127.0.0.1"),
            ("database.port", &port),
            ("database.user", postgres::USER),
            ("database.password", postgres::PASSWORD),
            ("database.dbname", &scene.name),
            ("topics", "bench"),
            ("consumer.override.group.id", "bench"),
            ("connection.url", &url),
            ("connection.username", postgres::USER),
            ("connection.password", postgres::PASSWORD),
            ("reconcile.business", "SELECT * FROM business"),
            ("reconcile.log", log),
            ("reconcile.read", "SELECT * FROM view"),
        ],
    );
    let files = write_files(&scene.worker(), &[&file]);
    for round in 1..=options.rounds {
        let (time, peak) = run(&files, keys);
        println!(
            "round {round}: {:.1} s, peak {:.0} MB",
            time.as_secs_f64(),
            peak as f64 / 1e6
        );
    }
}

/// How long a run takes, and its highest resident memory.
fn run(files: &[String], keys: u64) -> (Duration, u64) {
    let mut command = plain(binary());
    command.arg("reconcile").args(files).stderr(Stdio::null());
    let (said, time, peak) = contender::command(&mut command);
    assert_eq!(said, format!("{keys} keys, 0 differences, 0 in flight\n"));
    (time, peak)
}
