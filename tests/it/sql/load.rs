//! The SQL kit beside an application: its work grows linearly, and it never blocks inserts for long.

use crate::sql::file;
use crate::sql::resend::scene;
use crate::support::{Scene, random};

const OUTBOXES: [&str; 2] = ["outbox.sql", "outbox_partitioned.sql"];

const OLD_PARTITION: &str = "create table outbox_20200101 partition of outbox for values from ('2020-01-01Z') to ('2020-01-02Z')";

fn events(count: u32, age: &str) -> String {
    format!(
        "insert into outbox (aggregatetype, aggregateid, type, created_at)
         select 'order', n, 'T', now() - interval '{age}' from generate_series(1, {count}) n"
    )
}

/// Rows and index entries that this session has read and not yet reported to the statistics.
const READ: &str = "select sum(pg_stat_get_xact_tuples_returned(oid))::bigint from pg_class where relname like 'outbox%'";

#[test]
fn outbox_expect_reads_one_event_per_changed_row() {
    for outbox in OUTBOXES {
        for key_type in ["varchar(255)", "bigint"] {
            let mut scene = scene(&[outbox]);
            scene.sql(&format!(
                "alter table outbox alter aggregateid type {key_type} using null"
            ));
            scene.sql(&file("guards.sql"));
            scene.sql(
                "create table orders (id int);
                 create trigger expect after insert on orders
                     for each row execute function outbox_expect('order', 'id', 'refuse')",
            );
            scene.sql(&format!(
                "begin; {}; insert into orders select generate_series(1, 500)",
                events(500, "0")
            ));
            let read = scene.number(READ).unwrap();
            assert!((500..1500).contains(&read), "{outbox}, {key_type}: {read}");
        }
    }
}

#[test]
fn batched_deletes_stay_linear_beside_an_old_snapshot_and_skip_locked_rows() {
    for outbox in OUTBOXES {
        let mut scene = scene(&[outbox, "cleanup.sql"]);
        scene.sql(&events(5000, "9 days"));
        scene.sql(&events(10, "0"));
        let mut long = scene.connect();
        long.batch_execute("begin isolation level repeatable read; select from outbox where aggregateid = '77' for update").unwrap();
        // Statistics are reported between statements, so one statement must do both.
        scene.sql(&format!(
            "do $$ begin call outbox_delete_older_than('3 days', 50); create table work as {READ}; end $$"
        ));
        assert_eq!(scene.number("select count(*) from outbox"), Some(11));
        let read = scene.number("table work").unwrap();
        assert!((5000..30_000).contains(&read), "{outbox}: {read}");
    }
}

/// Runs `maintenance` behind a transaction that outlasts it; inserts must complete meanwhile.
fn times_out_behind(scene: &mut Scene, transaction: &str, maintenance: &str) {
    let (mut long, mut job) = (scene.connect(), scene.connect());
    long.batch_execute(&format!("begin; {transaction}"))
        .unwrap();
    let sql = maintenance.to_owned();
    let job = std::thread::spawn(move || job.batch_execute(&sql));
    scene.sql("set lock_timeout = '10s'");
    while !job.is_finished() {
        scene.sql(&events(1, "0"));
        std::thread::sleep(crate::support::wait::POLL);
    }
    let error = job.join().unwrap().unwrap_err();
    assert_eq!(error.code().unwrap().code(), "55P03", "{error:?}");
    long.batch_execute("commit").unwrap();
}

#[test]
fn partition_maintenance_behind_a_long_reader_lets_inserts_pass() {
    let mut scene = scene(&["outbox_partitioned.sql", "cleanup.sql"]);
    scene.sql(OLD_PARTITION);
    for call in [
        "outbox_create_partitions(9)",
        "outbox_drop_partitions_older_than('3 days')",
    ] {
        let call = format!("select {call}::bigint");
        times_out_behind(&mut scene, "select from outbox", &call);
        assert!(scene.number(&call) > Some(0));
    }
}

#[test]
fn installing_beside_a_long_writer_lets_inserts_pass() {
    for outbox in OUTBOXES {
        let mut scene = scene(&[outbox]);
        for name in ["cleanup.sql", "guards.sql"] {
            times_out_behind(&mut scene, &events(1, "0"), &file(name));
        }
        scene.sql(&file("cleanup.sql"));
        // With the index in place, no file waits at all.
        let mut long = scene.connect();
        long.batch_execute(&format!("begin; {}", events(1, "0")))
            .unwrap();
        for name in [
            outbox,
            "cleanup.sql",
            "guards.sql",
            "publication.sql",
            "monitoring.sql",
        ] {
            scene.sql(&file(name));
        }
    }
}

#[test]
fn the_default_partition_is_scanned_once_and_cleaned() {
    let mut scene = scene(&["outbox_partitioned.sql", "cleanup.sql"]);
    for (count, age) in [(1000, "9 days"), (2, "2 days"), (1, "-15 days")] {
        scene.sql(&events(count, age));
    }
    scene.sql("begin");
    assert!(scene.number("select outbox_create_partitions(30)::bigint") >= Some(22));
    assert!(scene.number(READ) < Some(3000));
    scene.sql("commit; select outbox_drop_partitions_older_than('3 days')");
    assert_eq!(scene.number("select count(*) from outbox_default"), Some(3));
}

#[test]
fn recording_a_cutoff_takes_the_delete_privilege_on_the_outbox_and_no_other() {
    let mut scene = scene(&["outbox.sql", "cleanup.sql"]);
    let job = random::name("job");
    scene.sql(&format!("create role {job}; set role {job}"));
    for call in ["outbox_record_cutoff(now())", "outbox_record_deletes(1)"] {
        let denied = scene.client().batch_execute(&format!("select {call}"));
        assert_eq!(denied.unwrap_err().code().unwrap().code(), "42501");
    }
    scene.sql(&format!(
        "reset role; grant select, update, delete on outbox to {job}; set role {job}"
    ));
    for age in ["72 hours", "9 days"] {
        scene.sql(&format!("call outbox_delete_older_than('{age}')"));
        assert_eq!(
            scene.number("select extract(day from now() - cutoff)::bigint from walpost_cleanup"),
            Some(3)
        );
    }
}
