//! What differs on the newest versions of Postgres.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use crate::support::command::run_files;
use crate::support::outbox::Outbox;
use crate::support::postgres::Shutdown::Fast;
use crate::support::{Kafka, Postgres, Scene, wait};

#[test]
fn postgres_19_needs_no_restart_for_wal_level() {
    let postgres = Postgres::at_least(19, &[("wal_level", "replica")]);
    let mut outbox = Outbox::on("versions", postgres, "outbox.sql").with_faults();
    outbox.insert([1]);
    let report = outbox.run(&["check"]).expect(0).stdout;
    assert!(!report.contains("newest version"), "{report}");
    outbox.deliver(2..=3);
    outbox.insert([4]);
    outbox.deliver(5..=5);

    // Without a slot, the WAL cannot be decoded.
    outbox.scene.drop_slot();
    let level = "select (current_setting('effective_wal_level') = 'replica')::int::bigint";
    wait::until("the level falls", wait::SOON, || {
        outbox.scene.number(level) == Some(1)
    });
    outbox.insert([6]);
    outbox.deliver(7..=7);
    outbox.assert_exactly(1..=7);
}

#[test]
fn postgres_19_cannot_decode_a_minimal_wal() {
    let settings = [("wal_level", "minimal"), ("max_wal_senders", "0")];
    let outbox = Outbox::on("versions", Postgres::at_least(19, &settings), "outbox.sql");
    let checked = outbox.run(&["check"]);
    assert_ne!(checked.code, Some(0));
    checked.says(&["wal_level is minimal"]);
}

#[test]
fn a_standby_of_postgres_19_decodes_only_if_its_primary_does() {
    const PROBLEM: &str = "effective_wal_level is replica on this standby";
    let settings = [("wal_level", "replica")];
    let primary = Postgres::primary(19, &settings);
    let standby = primary.standby(&settings);
    let mut scene = Scene::on("versions", primary, Kafka::shared());
    scene.sql(&format!(
        "create publication {} for table outbox",
        scene.name
    ));
    let connector = (scene.connector()).set("database.port", &standby.port().to_string());
    let worker = scene.worker();
    let check = || run_files(&["check"], &worker, &[&connector]);
    wait::until("the problem is named", wait::SOON, || {
        check().stdout.contains(PROBLEM)
    });
    scene.sql("select pg_create_logical_replication_slot('other', 'pgoutput')");
    wait::until("the standby can decode", wait::SOON, || {
        check().code == Some(0)
    });
}

#[test]
fn check_warns_of_a_replica_without_feedback() {
    let primary = Postgres::primary(17, &[]);
    let standby = primary.standby(&[]);
    let scene = Scene::on("versions", primary, Kafka::shared());
    let is_warned = |server: &Postgres| {
        let connector = (scene.connector()).set("database.port", &server.port().to_string());
        let checked = run_files(&["check"], &scene.worker(), &[&connector]);
        checked.stdout.contains("hot_standby_feedback is off")
    };
    assert!(!is_warned(&scene.postgres));
    standby.set("hot_standby_feedback", "off");
    standby.restart(Fast);
    wait::until("check warns", wait::SOON, || is_warned(&standby));
    standby.set("hot_standby_feedback", "on");
    standby.restart(Fast);
    wait::until("the warning ends", wait::SOON, || !is_warned(&standby));
}

#[test]
fn the_slot_of_a_repack_does_not_count_as_used() {
    let postgres = Postgres::at_least(19, &[("max_replication_slots", "1")]);
    let mut scene = Scene::on("versions", postgres, Kafka::shared());
    scene.sql("create table big (id int primary key)");
    let (mut holder, mut repacker) = (scene.connect(), scene.connect());
    holder.batch_execute("begin; table big").unwrap();
    let repack = thread::spawn(move || repacker.batch_execute("repack (concurrently) big"));
    wait::until("the repack has a slot", wait::SOON, || {
        scene.number("select count(*) from pg_replication_slots") == Some(1)
    });
    run_files(&["check"], &scene.worker(), &[&scene.connector()]).expect(0);
    holder.batch_execute("commit").unwrap();
    repack.join().unwrap().unwrap();
}

/// The port of a proxy that reports `version` as that of Postgres 99.
fn disguised(postgres: &Postgres, version: i64) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, target) = (listener.local_addr().unwrap().port(), postgres.port());
    let forward = move |mut server: TcpStream, mut client: TcpStream| {
        // A column of a DataRow, with its length.
        let column = format!("\0\0\0\x06{version}").into_bytes();
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = server.read(&mut buffer) {
            let bytes = &mut buffer[..length];
            if let Some(at) = bytes.windows(column.len()).position(|it| it == column) {
                bytes[at + 4..at + 6].copy_from_slice(b"99");
            }
            let _ = client.write_all(bytes);
        }
        let _ = client.shutdown(Shutdown::Both);
    };
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(("127.0.0.1", target)).unwrap();
            let (from, to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || forward(from, to));
            thread::spawn(move || {
                let _ = io::copy(&mut client, &mut server);
                server.shutdown(Shutdown::Both)
            });
        }
    });
    port
}

#[test]
fn an_untested_version_causes_a_warning_and_is_not_streamed_from() {
    let settings = [("logical_decoding_work_mem", "64kB")];
    let mut outbox = Outbox::on("versions", Postgres::at_least(19, &settings), "outbox.sql")
        .allowing_codes(&["config_warning"]);
    let version = "select current_setting('server_version_num')::bigint";
    let version = outbox.scene.number(version).unwrap();
    let port = disguised(&outbox.scene.postgres, version);
    outbox = outbox.set("database.port", &port.to_string());
    let checked = outbox.run(&["check"]).expect(0);
    checked.warns(&["newest version that is tested"]);
    outbox.deliver(1..=1000);
    outbox.assert_exactly(1..=1000);
    let streamed = "select stream_txns from pg_stat_replication_slots where spill_txns > 0";
    let streamed = wait::value("the transaction has spilled", wait::SOON, || {
        outbox.scene.number(streamed)
    });
    assert_eq!(streamed, 0);
}
