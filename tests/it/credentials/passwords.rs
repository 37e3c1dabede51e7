//! Rotation of Kafka passwords.

use std::sync::Arc;

use crate::sink::{self, expect_effects};
use crate::sql;
use crate::support::codes::KAFKA_OUTAGE;
use crate::support::tls::Authority;
use crate::support::{Postgres, Scene, Walpost, kafka, wait};
use crate::tls::sasl_cluster;

/// Rotated in Kafka first: wait, say so, go on with whatever is right again.
#[test]
fn a_kafka_password_that_changes_is_an_outage_and_no_end() {
    const OTHER: &str = "planted-rotated";
    let authority = Authority::new();
    let cluster = sasl_cluster(&authority);
    let mut scene = Scene::on("tls", Postgres::shared(), Arc::clone(&cluster));
    scene.sql(&sql::file("inbox.sql"));
    scene.sql(sink::VIEW);
    // A locked-out consumer cannot leave its group, so its successor waits for the session timeout.
    let sink = sink::sink(&scene, sink::UNTYPED_EFFECT)
        .set("topics", &scene.topic("order"))
        .set("consumer.override.session.timeout.ms", "6000");
    let folder = crate::support::cleanup::folder("secrets");
    let file = folder.join("password");
    std::fs::write(&file, kafka::PASSWORD).unwrap();
    let placeholder = format!("${{dir:{}:password}}", folder.display());
    let worker = scene
        .worker()
        .over_tls("SASL_SSL", &cluster.secure_bootstrap(), &authority)
        .sasl("SCRAM-SHA-512", kafka::USER, &placeholder);
    let mut walpost = Walpost::start(&worker, &[&scene.connector(), &sink]);
    walpost.wait_streaming();
    scene.event("k", 1);
    let mut tail = scene.tail("order");
    tail.at_least(1);
    expect_effects(&mut scene, 1);

    // A restart of the broker ends the connections that are logged in.
    let rotate = |password: &str| {
        cluster.set_password("SCRAM-SHA-512", kafka::USER, password);
        cluster.stop_node(0);
        cluster.start_node(0);
    };
    walpost.allow_any_warning();
    rotate(OTHER);
    scene.event("k", 2);
    walpost.wait_complaint(&["uthenticat"]);
    walpost.wait_complaint(&["interrupted, will try again", "read the topics"]);
    walpost.wait_readiness(503);
    assert_eq!(walpost.get("/health/live").status, 200);

    // The new one in the file is all that it needs.
    std::fs::write(&file, OTHER).unwrap();
    tail.at_least(2);
    expect_effects(&mut scene, 2);
    walpost.wait_ready();

    // Taken back: what is in the file is right again.
    rotate(kafka::PASSWORD);
    scene.event("k", 3);
    walpost.wait_readiness(503);
    rotate(OTHER);
    scene.tail("order").at_least(3);
    expect_effects(&mut scene, 3);
    walpost.wait_ready();
    assert!(walpost.is_running());
}

#[test]
fn a_kafka_password_rejected_in_the_first_snapshot_is_retried() {
    let authority = Authority::new();
    let cluster = sasl_cluster(&authority);
    let mut scene = Scene::on("tls", Postgres::private(&[]), Arc::clone(&cluster));
    scene.event("k", 1);
    let worker = scene
        .worker()
        .over_tls("SASL_SSL", &cluster.secure_bootstrap(), &authority)
        .sasl("SCRAM-SHA-512", kafka::USER, kafka::PASSWORD);
    // An open transaction delays the slot, and with it the snapshot.
    let mut blocker = scene.connect();
    blocker
        .batch_execute("begin; select txid_current()")
        .unwrap();
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]).allowing_codes(KAFKA_OUTAGE);
    wait::until("slot creation has begun", wait::SOON, || {
        scene.number("select count(*) from pg_replication_slots") == Some(1)
    });
    cluster.set_password("SCRAM-SHA-512", kafka::USER, "planted-rotated");
    cluster.stop_node(0);
    cluster.start_node(0);
    blocker.batch_execute("commit").unwrap();
    walpost.wait_complaint(&["interrupted", "sasl.jaas.config"]);
    cluster.set_password("SCRAM-SHA-512", kafka::USER, kafka::PASSWORD);
    scene.tail("order").at_least(1);
}
