//! `walpost reconcile --repair read` of an emptied read model, against the sink that has filled it.

use super::loans::{APPLIED, HEALTHY, LoanSink, payload};
use super::print_target;
use crate::harness::backlog::Stage;
use crate::harness::contender;
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::scene::file;
use crate::support::{Connector, Walpost};

const PARTITIONS: i32 = 12;
const PAYLOAD_BYTES: usize = 240;

const REPAIR: &str = "INSERT INTO loan (loan_id, status, version) VALUES (:key, :state, :version)
    ON CONFLICT (loan_id) DO UPDATE SET status = excluded.status, version = excluded.version
    WHERE loan.version = :observed";

pub(super) fn measure(stage: &Stage) {
    for keys in [20_000, 200_000] {
        let ratio = rebuild(stage, keys);
        print_target(
            &format!("{keys} keys, rate of the repair / the sink's >= 0.33"),
            ratio,
            ratio >= 1.0 / 3.0,
        );
    }
}

/// The rate of the repair, relative to that of the sink.
fn rebuild(stage: &Stage, keys: i64) -> f64 {
    let mut sink = LoanSink::new(stage, PARTITIONS, &[]);
    let value = payload(HEALTHY, PAYLOAD_BYTES);
    for number in 0..keys {
        sink.send(number, 1, &value);
    }
    let mut walpost = sink.start();
    sink.wait_count(&mut walpost, APPLIED, keys);
    walpost.stop();
    let applying = sink.applying_seconds();

    sink.scene.sql(&file("outbox.sql"));
    sink.scene.sql(
        "create table business as select loan_id, version, status from loan;
         alter table business add primary key (loan_id);
         analyze business;
         truncate loan",
    );
    // The run waits for this connector's slot, as it does in production.
    let name = format!("{}-source", sink.scene.name);
    let connector = sink.scene.connector().named(&name);
    let mut source = Walpost::start(&sink.scene.worker(), &[&connector]);
    source.wait_streaming();
    let files = write_files(&sink.scene.worker(), &[&reconciliation(&sink)]);
    let mut command = plain(binary());
    command.args(["reconcile", "--all", "--repair", "read"]);
    let (said, time, peak) = contender::command(command.args(files));
    source.stop();
    let totals = format!("{keys} keys, 0 differences, 0 in flight");
    assert_eq!(said.lines().next_back(), Some(totals.as_str()));
    assert_eq!(sink.scene.number(APPLIED), Some(keys));
    println!(
        "{keys} keys: sink {applying:.1} s; repair {:.1} s, peak {:.0} MB",
        time.as_secs_f64(),
        peak as f64 / 1e6
    );
    applying / time.as_secs_f64()
}

fn reconciliation(sink: &LoanSink) -> Connector {
    let name = &sink.scene.name;
    let query = "SELECT loan_id AS key, version, status AS state FROM";
    Connector::new(
        &format!("{name}-reconcile"),
        &[
            ("database.hostname", "127.0.0.1"),
            ("database.port", &sink.scene.postgres.port().to_string()),
            ("database.user", USER),
            ("database.password", PASSWORD),
            ("database.dbname", name),
            ("slot.name", name),
            ("topics", sink.connector.get("topics")),
            ("consumer.override.group.id", &format!("connect-{name}")),
            ("connection.url", sink.connector.get("connection.url")),
            ("connection.username", USER),
            ("connection.password", PASSWORD),
            ("reconcile.business", &format!("{query} business")),
            ("reconcile.read", &format!("{query} loan")),
            ("reconcile.repair.read", REPAIR),
        ],
    )
}
