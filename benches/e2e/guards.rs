//! What a guarded row costs its writer.

use std::time::{Duration, Instant};

use postgres::Client;

use crate::harness::options::Options;
use crate::harness::report;
use crate::support::scene::file;
use crate::support::{Kafka, Postgres, Scene};

/// Orders of a transaction, each with its event.
const ORDERS: u64 = 100;

const TABLES: &str = "
    create table plain (id text primary key, status text);
    create table expected (like plain including all);
    create constraint trigger expect after insert or update of status or delete on expected
        deferrable initially deferred for each row execute function outbox_expect('order', 'id');
    create table guarded (like plain including all);
    create trigger states before update of status on guarded for each row
        execute function state_guard('status', 'NEW>PAID');";

const INSERT: &str = "
    with event as (insert into outbox (aggregatetype, aggregateid, type)
                   select 'order', 'O-' || n, 'Created' from generate_series(FIRST, LAST) n)
    insert into TABLE select 'O-' || n, 'NEW' from generate_series(FIRST, LAST) n";

const UPDATE: &str = "
    update TABLE set status = 'PAID' where id in (select 'O-' || n from generate_series(FIRST, LAST) n)";

/// Writes the same rows with and without each guard, in turns.
pub(crate) fn measure(options: &Options) {
    let rows = options.rows(100_000);
    report::headline(&format!("guards: {rows} rows, {ORDERS} a transaction"));
    println!("{:<34} {:>10} {:>10}", "", "us a row", "more");
    let mut scene = Scene::bare("guards", Postgres::shared(), Kafka::shared());
    for kit in ["outbox.sql", "guards.sql"] {
        scene.sql(&file(kit));
    }
    scene.sql(TABLES);
    for _ in 0..options.rounds {
        scene.sql("truncate plain, expected, guarded, outbox");
        let mut each = |statement, table| each(scene.client(), statement, table, rows);
        let (inserted, expected) = (each(INSERT, "plain"), each(INSERT, "expected"));
        each(INSERT, "guarded");
        let (updated, guarded) = (each(UPDATE, "plain"), each(UPDATE, "guarded"));
        line("insert with event", inserted, None);
        line("  outbox_expect", expected, Some(inserted));
        line("update", updated, None);
        line("  state_guard", guarded, Some(updated));
    }
}

/// Time for a row.
fn each(client: &mut Client, statement: &str, table: &str, rows: u64) -> Duration {
    let began = Instant::now();
    for first in (1..=rows).step_by(usize::try_from(ORDERS).unwrap()) {
        let last = (first + ORDERS - 1).min(rows);
        let statement = statement
            .replace("TABLE", table)
            .replace("FIRST", &first.to_string())
            .replace("LAST", &last.to_string());
        client.batch_execute(&statement).unwrap();
    }
    began.elapsed().div_f64(rows as f64)
}

fn line(what: &str, row: Duration, without: Option<Duration>) {
    let micros = |time: Duration| time.as_secs_f64() * 1e6;
    let more = without.map_or_else(String::new, |without| {
        format!("{:.1}", micros(row) - micros(without))
    });
    println!("{what:<34} {:>10.1} {more:>10}", micros(row));
}
