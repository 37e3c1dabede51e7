//! Updates that leave a 20 kB value unchanged: reading it from the table, beside `REPLICA IDENTITY FULL`.

use std::time::Instant;

use super::meter::{FAST_POLL, Figures, Meter};
use super::results::Results;
use crate::harness::audit;
use crate::harness::backlog::{PARTITIONS, PUBLICATION, Setup, Stage};
use crate::harness::options::Options;
use crate::harness::workload::CHANGES;
use crate::support::random;

const VALUE_BYTES: usize = 20_000;
const PER_TRANSACTION: u64 = 10;

const READ: &str = "read from the table";
const FULL: &str = "replica identity full";

/// One update of each row of a table, so that no read serves two events.
struct Updates {
    contender: &'static str,
    table: String,
    slot: String,
    rows: u64,
    /// What the updates have cost the server.
    written: Figures,
}

pub(super) fn compare(stage: &Stage, options: &Options, results: &mut Results) {
    let rows = options.rows(200_000) / 20;
    let publication =
        format!("drop publication if exists {PUBLICATION}; create publication {PUBLICATION}");
    stage.connect().batch_execute(&publication).unwrap();
    let mut tables = [(READ, "default"), (FULL, "full")]
        .map(|(contender, identity)| Updates::prepare(stage, contender, identity, rows));
    // Each table is drained before the other's updates enter the WAL, so no walsender decodes both.
    for updates in &mut tables {
        updates.write(stage);
        for _ in 0..options.rounds {
            results.add(updates.contender, &updates.drain(stage));
        }
        stage.drop_slot(&updates.slot);
        let drop = format!("drop table {}", updates.table);
        stage.connect().batch_execute(&drop).unwrap();
    }
    for figure in [
        "events_per_s",
        "wal_bytes_per_update",
        "write_us_per_update",
    ] {
        results.print_ratio(READ, figure, FULL);
    }
}

impl Updates {
    fn prepare(stage: &Stage, contender: &'static str, identity: &str, rows: u64) -> Self {
        let table = format!("documents_{identity}");
        let sql = format!(
            "create table {table} (id bigint primary key, views int not null, body text);
             alter table {table} alter body set storage external, replica identity {identity};
             insert into {table} select n, 0, repeat(md5(n::text), {VALUE_BYTES} / 32)
                 from generate_series(1, {rows}) n;
             analyze {table}"
        );
        stage.connect().batch_execute(&sql).unwrap();
        Self {
            contender,
            table,
            slot: String::new(),
            rows,
            written: Vec::new(),
        }
    }

    fn write(&mut self, stage: &Stage) {
        const WAL_END: &str = "select (pg_current_wal_insert_lsn() - '0/0')::bigint";
        let mut client = stage.connect();
        let publish = format!("alter publication {PUBLICATION} add table {}", self.table);
        client.batch_execute(&publish).unwrap();
        self.slot = stage.create_slot();
        let sql = format!(
            "do $$ begin for low in 1..{} by {PER_TRANSACTION} loop
                 update {} set views = 1 where id >= low and id < low + {PER_TRANSACTION}; commit;
             end loop; end $$",
            self.rows, self.table
        );
        let before: i64 = client.query_one(WAL_END, &[]).unwrap().get(0);
        let began = Instant::now();
        client.batch_execute(&sql).unwrap();
        let elapsed = began.elapsed();
        let after: i64 = client.query_one(WAL_END, &[]).unwrap().get(0);
        client.batch_execute("checkpoint").unwrap();
        let rows = self.rows as f64;
        self.written = vec![
            ("wal_bytes_per_update", (after - before) as f64 / rows),
            ("write_us_per_update", elapsed.as_secs_f64() * 1e6 / rows),
        ];
    }

    fn drain(&self, stage: &Stage) -> Figures {
        let kafka = &stage.scene.kafka;
        let slot = stage.copy_slot(&self.slot);
        let prefix = random::name("large");
        let topic = format!("{prefix}.public.{}", self.table);
        kafka.create_topic(&topic, PARTITIONS, &[]);
        let (worker, connector) = stage.files_for(&CHANGES, &slot, &prefix, Setup::default());
        let connector = connector.set("table.include.list", &format!("public.{}", self.table));
        let meter = Meter::new(stage, &topic, self.rows);
        let mut walpost = stage.start((worker, connector), Setup::default());
        let start = meter.start(walpost.pid());
        let mut figures = meter.finish(&start, FAST_POLL);
        walpost.stop();
        audit::large_values(&kafka.bootstrap(), &topic, self.rows, VALUE_BYTES);
        kafka.delete_topic(&topic);
        stage.drop_slot(&slot);
        figures.extend(&self.written);
        figures
    }
}
