//! Recovery and verification while Kafka is unavailable.

use std::thread;

use crate::support::outbox::Outbox;
use crate::support::pause::Pauses;
use crate::support::relay::Weather;
use crate::support::{Postgres, Relay, wait};

/// New Kafka clients depend on the returned relay.
fn bootstrap_through_relay(outbox: &mut Outbox) -> Relay {
    let relay = Relay::to(outbox.scene.kafka.port());
    let address = format!("127.0.0.1:{}", relay.port());
    outbox.worker = outbox.scene.worker().set("bootstrap.servers", &address);
    relay
}

#[test]
fn a_slot_that_is_invalidated_during_an_outage_is_recovered_after_it() {
    let postgres = Postgres::private(&[("max_slot_wal_keep_size", "1MB")]);
    let mut outbox = Outbox::on("outage", postgres, "outbox.sql").with_faults();
    let relay = bootstrap_through_relay(&mut outbox);
    outbox.deliver(1..=1);
    relay.set(Weather::Down);
    for n in 2..=5 {
        outbox.insert([n]);
        outbox.scene.sql("select pg_switch_wal(); checkpoint");
    }
    let mut walpost = outbox.spawn();
    outbox.run(&["recover"]).expect(5);
    walpost.wait_log("will start again from the stored offset");
    relay.set(Weather::Fair);
    let recovered = walpost.wait_log("\"message\":\"recovered\"");
    assert!(recovered.contains("slot_invalidated"), "{recovered}");
    walpost.stop();
    outbox.assert_exactly(1..=5);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_verification_that_waits_for_kafka_blocks_no_migration() {
    let mut outbox = Outbox::new("outage")
        .with_faults()
        .set("verify.interval.ms", "100");
    let relay = bootstrap_through_relay(&mut outbox);
    let pauses = Pauses::new();
    let mut walpost = outbox.spawn_with(&pauses);
    walpost.wait_streaming();
    outbox.insert(1..=3);
    outbox.catch_up();
    // Each run has a new Kafka client, which needs the relay only to bootstrap.
    let run = pauses.at("verification_begins");
    run.wait();
    relay.set(Weather::Stall);
    let request = pauses.at("comparison_asks_kafka");
    run.release();
    request.release();
    outbox.scene.sql("begin; lock outbox nowait; commit");
    // This waits for every older snapshot.
    outbox.scene.sql("set lock_timeout = '5s'");
    (outbox.scene).sql("create index concurrently on outbox (type)");
    relay.set(Weather::Fair);
    walpost.stop();
}

#[test]
fn a_verification_that_is_still_reading_yields_to_a_migration() {
    let mut outbox = Outbox::new("outage").with_faults();
    outbox.deliver(1..=1);
    // The condition is evaluated only if a record is absent.
    outbox.lose(2..=2);
    let outbox = outbox.set("mark.unsent.condition", "pg_sleep(20) IS NULL");
    let mut client = outbox.scene.connect();
    let migration = thread::spawn(move || {
        let reading = "select from pg_stat_activity
            where datname = current_database() and wait_event = 'PgSleep'";
        wait::until("the verification reads", wait::SOON, || {
            !client.query(reading, &[]).unwrap().is_empty()
        });
        client.batch_execute("set lock_timeout = '10s'; alter table outbox add note text")
    });
    let verified = outbox.run(&["verify"]);
    migration.join().unwrap().unwrap();
    verified.expect(5).says(&["waiting for a lock"]);
}
