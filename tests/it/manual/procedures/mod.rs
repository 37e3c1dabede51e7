//! The manual's procedures, run from their pages with the least privileged role. Each must leave every
//! event in Kafka once, and each key in order.

mod blue_green;
mod change_a_setting;
mod failover;
mod getting_started;
mod mirror_maker;
mod outbox;
mod polling;
mod routines;
mod steps;
mod upgrades;

use std::path::Path;
use std::sync::Arc;

use super::samples::sample;
use crate::changes;
use crate::support::outbox::{Outbox, insert};
use crate::support::postgres::{DEBIAN_BIN, PASSWORD};
use crate::support::{Postgres, Walpost, consumer, scene, wait};
use steps::Procedure;

fn create_role(server: &Postgres) {
    let create = format!("create role walpost login replication password '{PASSWORD}'");
    server.connect("postgres").batch_execute(&create).unwrap();
}

/// The set-up of `docs/outbox.md` on a running server.
fn shop_on(server: &Arc<Postgres>) -> Outbox {
    create_role(server);
    let mut outbox = Outbox::on("manual", Arc::clone(server), "outbox.sql");
    outbox.scene.sql(&scene::file("publication.sql"));
    outbox.scene.sql(&scene::file("role.sql"));
    outbox.connector = (outbox.connector.set("database.user", "walpost"))
        .without("publication.name")
        .without("publication.autocreate.mode")
        .without("offset.gap.strategy");
    outbox
}

fn shop() -> Outbox {
    let server = Postgres::stopped(Path::new(DEBIAN_BIN));
    server.start();
    shop_on(&server)
}

/// Makes `server` the one that the test writes to. Patroni reports a leader before its promotion has ended.
fn write_to(outbox: &mut Outbox, server: &Arc<Postgres>) {
    wait::until("the server is a primary", wait::SOON, || {
        let client = server.try_connect("postgres");
        let row = client.and_then(|mut client| client.query_one("select pg_is_in_recovery()", &[]));
        row.is_ok_and(|row| !row.get::<_, bool>(0))
    });
    outbox.scene.postgres = Arc::clone(server);
    outbox.scene.reconnect();
}

/// Points the page's commands at the process, whose port is not the default one.
fn address_commands(page: &mut Procedure, commands: &[&str], walpost: &mut Walpost) {
    let port = walpost.port();
    for command in commands {
        page.replace(
            &format!("' {command} "),
            format!("' {command} --url 127.0.0.1:{port} "),
        );
    }
}

#[track_caller]
fn expect_recovery(walpost: &mut Walpost, cause: &str) -> String {
    let line = walpost.wait_log("\"message\":\"recovered\"");
    assert!(line.contains(cause), "{line}");
    line
}

#[test]
fn a_lost_slot() {
    let mut page = Procedure::open("docs/recovery.md", "With an outbox");
    let mut outbox = shop().with_faults().set("offset.gap.strategy", "stop");
    outbox.deliver(1..=6);
    outbox.insert(7..=9);
    outbox.scene.drop_slot();
    outbox.spawn().expect_exit(3, &["is gone"]);
    page.run(2, &outbox);
    page.run(3, &outbox);
    let mut walpost = page.start(4, &outbox);
    page.run(5, &outbox);
    address_commands(&mut page, &["status"], &mut walpost);
    page.run(6, &outbox);
    outbox.assert_exactly(1..=9);
}

#[test]
fn a_lost_slot_with_change_events() {
    let mut page = Procedure::open("docs/recovery.md", "With change events");
    let mut shop = Outbox::new("lost").with_faults();
    shop.scene.sql(changes::ORDERS);
    shop.scene.sql("insert into orders values (1), (2)");
    let topic = changes::topic(&shop.scene, "orders");
    shop.scene.kafka.create_topic(&topic, 1, &[]);
    shop.connector = changes::connector(&shop.scene);
    let mut walpost = shop.start();
    shop.catch_up();
    walpost.stop();
    shop.scene.sql("delete from orders where id = 2");
    shop.scene.drop_slot();
    shop.spawn().expect_exit(3, &["is gone"]);

    let shop = shop.set("snapshot.mode", "when_needed");
    let mut walpost = page.start(2, &shop);
    address_commands(&mut page, &["verify", "status"], &mut walpost);
    walpost.wait_streaming();
    page.run(4, &shop);
    page.run(5, &shop);
    let records = consumer::read(&shop.scene.kafka.bootstrap(), &[&topic]);
    assert_eq!(changes::summary(&records), "r1 r2 r1 d2 -2");
}

#[test]
fn a_poison_event_is_kept_and_replayed() {
    const PAGE: &str = "docs/dead-letter-queue.md";
    let mut page = Procedure::open(PAGE, "Keep the event in a dead-letter queue");
    page.replace("key=4711", "key=k1");
    page.replace("--key 4711", "--key k1");
    let mut outbox = Outbox::new("poison").allowing_codes(&["event_dead_lettered"]);
    let topic = outbox.topic();
    let small_limit = [("max.message.bytes", "10000")];
    outbox.scene.kafka.create_topic(&topic, 1, &small_limit);
    outbox.deliver(1..=3);
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload, version)
         values ('order', 'k1', 'T', jsonb_build_object('n', 4, 'text', repeat('x', 20000)), 4)",
    );
    outbox.insert([5]);
    outbox.spawn().expect_exit(4, &["is too large"]);

    let settings = sample(PAGE, "properties").replace("shop", &outbox.scene.name);
    outbox.connector = outbox.connector.set_lines(&settings);
    let mut walpost = page.start(2, &outbox);
    page.run(3, &outbox);
    outbox.catch_up();
    outbox.assert_exactly([1, 2, 3, 5]);
    let large_limit = [("max.message.bytes", "100000")];
    outbox.scene.kafka.set_topic(&topic, &large_limit);
    page.run(5, &outbox);
    address_commands(&mut page, &["status"], &mut walpost);
    page.run(6, &outbox);
    outbox.assert_exactly(1..=5);
}

#[test]
fn an_event_did_not_arrive() {
    let mut page = Procedure::open("docs/missing-event.md", "A consumer lacks an outbox event");
    let mut outbox = shop().with_faults();
    outbox.deliver(1..=8);
    outbox.lose(9..=9);
    let lost = "select id::text from outbox where version = 9";
    let id: String = outbox.scene.client().query_one(lost, &[]).unwrap().get(0);
    page.replace("0c8fd0f3-51c3-447a-884a-26f0b672abd5", id);
    page.replace("--key 4711", "--key k0");
    let _walpost = outbox.start();
    outbox.catch_up();
    page.run(1, &outbox);
    page.run_with_exit_code(2, &outbox, 3);
    page.run(3, &outbox);
    page.run(4, &outbox);
    outbox.assert_exactly(1..=9);
}

#[test]
fn one_schema_per_tenant() {
    let mut page = Procedure::open("docs/outbox-reference.md", "One schema per tenant");
    let mut outbox = shop()
        .allowing_codes(&[
            "name_unmatched",
            "recovery_completed",
            "table_not_published",
            "table_published_late",
        ])
        .set("table.include.list", r"public\.outbox,t\d+\.outbox")
        .set("offset.gap.strategy", "recover");
    page.replace("'4711'", "'k1'");
    let mut walpost = page.start(1, &outbox);
    for step in 2..=4 {
        page.run(step, &outbox);
    }
    assert!(!walpost.log().contains("recovered"), "{}", walpost.log());

    // A migration that publishes its table too late.
    outbox.scene.sql(
        "create schema t2; create table t2.outbox (like public.outbox including all);
         grant usage on schema t2 to walpost; grant select on t2.outbox to walpost",
    );
    outbox.scene.sql(&insert("t2.outbox", [3, 6]));
    (outbox.scene).sql("alter publication dbz_publication add table t2.outbox");
    expect_recovery(&mut walpost, "late_table");
    outbox.scene.sql(&insert("t2.outbox", [9]));
    outbox.catch_up();
    outbox.assert_exactly([1, 3, 6, 9]);
}
