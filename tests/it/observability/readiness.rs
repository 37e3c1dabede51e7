//! Readiness of a source that restarts with an old backlog.

use std::time::Duration;

use crate::support::codes::KAFKA_OUTAGE;
use crate::support::kafka::Options;
use crate::support::{Kafka, Postgres, Scene, Walpost, cleanup, wait};

#[test]
fn a_restart_with_an_old_backlog_is_unready_until_kafka_answers() {
    let mut scene = Scene::on(
        "lag",
        Postgres::private(&[]),
        Kafka::start(&Options::default()),
    );
    scene.create_slot();
    // A replication origin lets a session choose its commit timestamp.
    scene.sql(
        "select pg_replication_origin_create('past'), pg_replication_origin_session_setup('past')",
    );
    scene.sql("begin; select pg_replication_origin_xact_setup('0/1', now() - interval '1 hour')");
    scene.event("k", 1);
    scene.sql("commit");
    scene.kafka.freeze();
    let offsets = cleanup::folder("offsets").join("offsets");
    let worker = scene.worker().positions_in(&offsets);
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]).allowing_codes(KAFKA_OUTAGE);
    wait::until("the lag is reported", wait::SOON, || {
        let lag = walpost
            .metrics()
            .get("walpost_lag_seconds", &[("stage", "delivered")]);
        lag > Some(3_000.0)
    });
    // Well before the 30 s of the stall timer.
    wait::until("the lag is the reason", Duration::from_secs(20), || {
        walpost
            .get("/health/ready")
            .body
            .contains("oldest undelivered")
    });
    scene.kafka.thaw();
    scene.tail("order").at_least(1);
    walpost.wait_ready();
}
