//! `docs/failover.md`.

use std::path::Path;
use std::sync::Arc;

use super::{Procedure, expect_recovery, shop_on, write_to};
use crate::changes;
use crate::support::cleanup::{self, Signal};
use crate::support::outbox::Outbox;
use crate::support::patroni::{PATIENCE, Patroni};
use crate::support::postgres::{DEBIAN_BIN, PASSWORD, Shutdown, USER};
use crate::support::{Postgres, consumer, wait};

const PAGE: &str = "docs/failover.md";

fn with_hosts(mut outbox: Outbox, servers: [&Postgres; 2]) -> Outbox {
    let hosts = servers.map(|server| format!("127.0.0.1:{}", server.port()));
    outbox.connector = outbox.connector.without("database.port");
    outbox.set("database.hostname", &hosts.join(","))
}

fn wait_replayed(outbox: &mut Outbox, standby: &Postgres) {
    let position = outbox.scene.position();
    let replayed = "select (pg_last_wal_replay_lsn() - '0/0')::bigint";
    wait::until("the standby has replayed", wait::SOON, || {
        let client = standby.try_connect("postgres");
        let row = client.and_then(|mut client| client.query_one(replayed, &[]));
        row.is_ok_and(|row| row.get::<_, Option<i64>>(0) >= Some(position))
    });
}

/// A primary with the outbox, and a standby without a physical slot.
fn pair(page: &mut Procedure, major: u32) -> (Outbox, Arc<Postgres>) {
    let primary = Postgres::at_least(major, &[("wal_keep_size", "256MB")]);
    let standby = primary.stopped_standby();
    let port = primary.port();
    let upstream =
        format!("host=127.0.0.1 port={port} user={USER} password={PASSWORD} dbname=postgres");
    standby.set("primary_conninfo", &upstream);
    standby.set("wal_retrieve_retry_interval", "200ms");
    standby.set("wal_receiver_status_interval", "1s");
    standby.start();
    let mut outbox = with_hosts(shop_on(&primary).with_faults(), [&primary, &standby]);
    page.name_server("$PRIMARY", &primary, &outbox);
    page.name_server("$REPLICA", &standby, &outbox);
    page.name_slot("shop_outbox", &outbox);
    page.name_slot("shop_changes", &outbox);
    wait_replayed(&mut outbox, &standby);
    (outbox, standby)
}

fn verify_outbox(outbox: &Outbox) {
    Procedure::open(PAGE, "After you have failed over").run(2, outbox);
}

/// Makes the connector publish the change events of `orders`, which has the rows 1 and 2.
fn with_change_events(mut shop: Outbox, servers: [&Postgres; 2]) -> Outbox {
    shop.scene.sql(&format!(
        "{}; insert into orders values (1, 'old'), (2, 'old');
         grant select on orders to walpost; create publication {} for table orders",
        changes::ORDERS,
        shop.scene.name
    ));
    let topic = changes::topic(&shop.scene, "orders");
    shop.scene.kafka.create_topic(&topic, 1, &[]);
    shop.connector = changes::connector(&shop.scene)
        .without("publication.autocreate.mode")
        .set("database.user", "walpost")
        .set("migration.strategy", "report")
        .set("migration.snapshot.max.rows", "0")
        .set("snapshot.mode", "when_needed");
    with_hosts(shop, servers)
}

fn change_events(shop: &Outbox) -> String {
    let topic = changes::topic(&shop.scene, "orders");
    changes::summary(&consumer::read(&shop.scene.kafka.bootstrap(), &[&topic]))
}

#[test]
fn a_synchronized_slot() {
    let mut page = Procedure::open(PAGE, "Postgres 17 and later");
    let (outbox, standby) = pair(&mut page, 17);
    let mut outbox = outbox.set("slot.failover", "true");
    for step in 1..=3 {
        page.run(step, &outbox);
    }
    let _walpost = page.start(4, &outbox);
    page.run(5, &outbox);
    outbox.insert(1..=6);
    outbox.catch_up();
    outbox.scene.postgres.stop(Shutdown::Immediate);
    page.run(6, &outbox);
    write_to(&mut outbox, &standby);
    outbox.insert(7..=9);
    outbox.catch_up();
    verify_outbox(&outbox);
    outbox.assert_exactly(1..=9);
}

#[test]
fn a_synchronized_slot_with_change_events() {
    let mut page = Procedure::open(PAGE, "Postgres 17 and later");
    let (shop, standby) = pair(&mut page, 17);
    let primary = Arc::clone(&shop.scene.postgres);
    let mut shop = with_change_events(shop, [&primary, &standby]).set("slot.failover", "true");
    for step in 1..=3 {
        page.run(step, &shop);
    }
    let _walpost = page.start(4, &shop);
    page.run(5, &shop);
    shop.scene.sql("insert into orders values (3, 'new')");
    shop.catch_up();
    primary.stop(Shutdown::Immediate);
    page.run(6, &shop);
    write_to(&mut shop, &standby);
    shop.scene.sql("delete from orders where id = 2");
    shop.catch_up();
    assert_eq!(change_events(&shop), "r1 r2 c3 d2 -2");
}

#[test]
fn no_slot_synchronization() {
    let mut page = Procedure::open(PAGE, "With an outbox");
    let (mut outbox, standby) = pair(&mut page, 14);
    let mut walpost = page.start(1, &outbox);
    outbox.insert(1..=6);
    outbox.catch_up();
    outbox.scene.postgres.stop(Shutdown::Fast);
    // The applications reach the new primary first.
    walpost.signal(Signal::STOP);
    page.run(2, &outbox);
    write_to(&mut outbox, &standby);
    outbox.insert(7..=9);
    walpost.signal(Signal::CONT);
    expect_recovery(&mut walpost, "\"published\":3");
    verify_outbox(&outbox);
    outbox.assert_exactly(1..=9);
}

#[test]
fn no_slot_synchronization_with_change_events() {
    let mut page = Procedure::open(PAGE, "With change events");
    let (shop, standby) = pair(&mut page, 14);
    let primary = Arc::clone(&shop.scene.postgres);
    let mut shop = with_change_events(shop, [&primary, &standby]);
    let mut walpost = page.start(1, &shop);
    shop.catch_up();
    primary.stop(Shutdown::Fast);
    // The applications reach the new primary first.
    walpost.signal(Signal::STOP);
    page.run(2, &shop);
    write_to(&mut shop, &standby);
    let gap = "delete from orders where id = 2; insert into orders values (3, 'new')";
    shop.scene.sql(gap);
    walpost.signal(Signal::CONT);
    walpost.wait_log("taking a new snapshot");
    page.run(3, &shop);
    shop.scene.sql("insert into orders values (4, 'new')");
    shop.catch_up();
    assert_eq!(change_events(&shop), "r1 r2 r1 r3 c4");
    page.replace(
        "--repair",
        format!("--repair --url 127.0.0.1:{}", walpost.port()),
    );
    page.run(4, &shop);
    assert_eq!(change_events(&shop), "r1 r2 r1 r3 c4 d2 -2");

    let mut page = Procedure::open("docs/verification.md", "With change events");
    page.replace(
        "' verify ",
        format!("' verify --url 127.0.0.1:{} ", walpost.port()),
    );
    shop.scene
        .sql("truncate orders; insert into orders values (1, 'old'), (3, 'new')");
    shop.catch_up();
    shop.scene
        .sql("alter table orders add state text default 'open'");
    page.run_with_exit_code(1, &shop, 3);
    page.run(2, &shop);
}

#[test]
fn patroni_switches_over_recreates_the_slot_and_promotes_a_lagging_replica() {
    let mut page = Procedure::open(PAGE, "Patroni");
    let db1 = Postgres::stopped(Path::new(DEBIAN_BIN));
    let db2 = db1.stopped_standby();
    let mut patroni = Patroni::start();
    db1.hand_over();
    db2.hand_over();
    patroni.add("db1", &db1);
    patroni.add("db2", &db2);
    let mut outbox = with_hosts(shop_on(&db1).with_faults(), [&db1, &db2])
        .set("offset.gap.strategy", "recover")
        .set("snapshot.existing.slot", "snapshot");
    page.name_slot("shop_outbox", &outbox);
    page.replace("patronictl", patroni.patronictl());
    page.name_server("$PRIMARY", &db1, &outbox);
    page.name_server("$REPLICA", &db2, &outbox);
    outbox.insert(1..=3);
    page.run(1, &outbox);
    page.run(2, &outbox);
    let mut walpost = page.start(3, &outbox);
    outbox.insert(4..=6);
    outbox.catch_up();

    // Patroni declines if the candidate's status is late, which a busy machine can cause.
    wait::until("Patroni switches over", PATIENCE, || {
        patroni.is_leader("db2") || page.try_once(4, &outbox, 0).is_ok()
    });
    write_to(&mut outbox, &db2);
    outbox.insert(7..=9);
    outbox.catch_up();
    verify_outbox(&outbox);
    outbox.assert_exactly(1..=9);
    assert!(!walpost.log().contains("recovered"), "{}", walpost.log());

    walpost.stop();
    outbox.insert(10..=12);
    outbox.scene.drop_slot();
    wait::until("Patroni recreates the slot", wait::SOON, || {
        outbox.scene.confirmed().is_some()
    });
    let mut walpost = outbox.start();
    expect_recovery(&mut walpost, "slot_ahead");
    walpost.stop();
    outbox.assert_exactly(1..=12);

    patroni.wait_streaming("db1");
    wait_replayed(&mut outbox, &db1);
    let mut walpost = outbox.start();
    lose_leader_with_undelivered_wal(&mut outbox, &mut patroni);
    wait::until("Patroni promotes db1", PATIENCE, || {
        patroni.is_leader("db1")
    });
    write_to(&mut outbox, &db1);
    outbox.insert(13..=15);
    let line = expect_recovery(&mut walpost, "timeline_fork");
    assert!(line.contains("\"removed_rows\":3"), "{line}");
    outbox.insert([16]);
    outbox.catch_up();
    outbox.assert_exactly((1..=12).chain(101..=103).chain(13..=16));
}

/// Events 101 to 103 reach Kafka, but not the replica.
fn lose_leader_with_undelivered_wal(outbox: &mut Outbox, patroni: &mut Patroni) {
    let sender = "select pid::bigint from pg_stat_replication
                  where application_name = 'db1' and state = 'streaming'";
    let sender = wait::value("db1 has a WAL sender", wait::SOON, || {
        outbox.scene.number(sender)
    });
    let sender = u32::try_from(sender).unwrap();
    cleanup::signal(sender, Signal::STOP);
    outbox.insert(101..=103);
    outbox.catch_up();
    patroni.kill("db2");
    let leader = &outbox.scene.postgres;
    // A stopped postmaster cannot start another WAL sender.
    let postmaster = leader.postmaster().unwrap();
    cleanup::signal(postmaster, Signal::STOP);
    cleanup::signal(postmaster, Signal::QUIT);
    cleanup::signal(sender, Signal::KILL);
    cleanup::signal(postmaster, Signal::CONT);
    leader.stop_external();
    patroni.expire_leader_key();
}
