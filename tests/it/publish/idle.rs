//! What moves while the outbox is quiet, and what must not.

use std::time::Duration;

use rustix::process::Signal;

use crate::support::codes::{KAFKA_OUTAGE, POSTGRES_OUTAGE};
use crate::support::kafka::Options;
use crate::support::postgres::Shutdown;
use crate::support::{Kafka, Postgres, Scene, Walpost, cleanup, wait};

/// Neighbours write, the outbox does not.
#[test]
fn the_slot_follows_while_only_other_tables_are_written() {
    let mut scene = Scene::new("idle");
    let mut walpost = scene.start();
    for _ in 0..3 {
        scene
            .sql("insert into other (note) select repeat('x', 500) from generate_series(1, 20000)");
        let position = scene.position();
        scene.wait_confirmed(position);
    }
    let metrics = walpost.metrics();
    let retained = metrics.get("walpost_slot_retained_bytes", &[]);
    assert!(retained.is_none_or(|bytes| bytes < 100e6), "{retained:?}");
    // Quiet for a moment: no lag.
    wait::until("lag is about zero", wait::SOON, || {
        let metrics = walpost.metrics();
        metrics
            .get("walpost_lag_bytes", &[("stage", "confirmed")])
            .is_some_and(|bytes| bytes < 5e6)
            && metrics
                .get("walpost_lag_seconds", &[("stage", "delivered")])
                .is_some_and(|age| age == 0.0)
    });
}

/// A crash or `walpost recover` leaves the slot behind the offset, and commands wait for the slot.
#[test]
fn a_start_confirms_its_offset_although_the_server_writes_nothing() {
    let postgres = Postgres::private(&[("autovacuum", "off")]);
    let mut scene = Scene::on("idle", postgres, Kafka::shared());
    // It would write a record within 15 s, which a later offset could follow.
    let background_writer = scene.background_writer();
    cleanup::signal(background_writer, Signal::STOP);
    for (exactly_once, events) in [(false, 1), (true, 2)] {
        let worker = scene.worker_for(exactly_once);
        let unconfirming = scene.connector().set("flush.lsn.source", "false");
        let mut walpost = Walpost::start(&worker, &[&unconfirming]);
        walpost.allow_codes(&["config_warning"]);
        walpost.wait_streaming();
        scene.sql("insert into other (note) values ('something to confirm')");
        let position = scene.position();
        scene.event("k", 1);
        scene.tail("order").at_least(events);
        walpost.stop();
        assert!(scene.confirmed().unwrap() < position);

        let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
        scene.wait_confirmed(position);
        walpost.stop();
    }
    cleanup::signal(background_writer, Signal::CONT);
}

/// A keepalive's position confirms nothing that still waits for Kafka. Positions are in a file: in a
/// topic of the same cluster none could be stored, right or wrong.
#[test]
fn a_frozen_kafka_holds_the_slot_before_the_waiting_row() {
    let kafka = Kafka::start(&Options::default());
    let mut scene = Scene::on("idle", Postgres::shared(), kafka);
    let connector = scene.connector().set("status.update.interval.ms", "200");
    let worker = scene
        .worker()
        .positions_in(&cleanup::folder("offsets").join("positions"));
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_streaming();
    walpost.allow_codes(KAFKA_OUTAGE);
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    let position = scene.position();
    scene.wait_confirmed(position);
    scene.kafka.freeze();
    scene.event("k", 2);
    let end = scene.position();
    let mut beats = 0;
    wait::throughout(
        "the slot stays before the row",
        Duration::from_secs(3),
        || {
            beats += 1;
            scene.sql("insert into other (note) values ('beat')");
            scene.confirmed().unwrap() < end
        },
    );
    assert!(beats > 20);
    wait::until(
        "what came and what is confirmed show apart",
        wait::SOON,
        || {
            let metrics = walpost.metrics();
            let lag = |stage| metrics.get("walpost_lag_bytes", &[("stage", stage)]);
            lag("received") < lag("confirmed")
        },
    );
    // The sentinel: a status update that follows all these commits.
    let now = scene.number("select (extract(epoch from clock_timestamp()) * 1e6)::bigint");
    let replied = format!(
        "select max(extract(epoch from reply_time) * 1e6)::bigint from pg_stat_replication
         join pg_replication_slots on active_pid = pid where slot_name = '{}'",
        scene.name
    );
    wait::until("a status update", wait::SOON, || {
        scene.number(&replied) > now
    });
    assert!(scene.confirmed().unwrap() < end);
    walpost.kill();
    scene.kafka.thaw();
    let mut walpost = walpost.again();
    walpost.wait_streaming();
    wait::until("the row arrives after all", wait::SOON, || {
        scene
            .records("order")
            .iter()
            .any(|record| record.json()["n"] == 2)
    });
}

/// A server that stops waits for its walsenders.
#[test]
fn an_idle_connector_does_not_hold_up_a_server_that_stops() {
    let mut scene = Scene::on("idle", Postgres::private(&[]), Kafka::shared());
    let mut walpost = scene.start();
    walpost.allow_codes(POSTGRES_OUTAGE);
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    scene.sql("insert into other (note) values ('something to confirm')");
    let took = scene.postgres.stop(Shutdown::Fast);
    // Held up, it would last until `wal_sender_timeout`, a minute.
    assert!(took < Duration::from_secs(40), "{took:?}");
    scene.postgres.start();
    scene.reconnect();
    scene.event("k", 2);
    scene.tail("order").at_least(2);
}

/// Sessions are dear to the server: beside the stream there is one, and one more only for a query of
/// the operator's or a check of the publication, which may take long.
#[test]
fn one_session_beside_the_stream_is_enough() {
    let mut scene = Scene::new("idle");
    let _walpost = scene.start();
    let sessions = "select count(*) from pg_stat_activity where datname = current_database() \
                    and application_name like 'walpost%' and backend_type = 'client backend'";
    // The first check of the publication has no catalog version to compare with.
    let lasting = format!("{sessions} and application_name <> 'walpost publication'");
    wait::until("one session is left", wait::SOON, || {
        scene.number(&lasting) == Some(1)
    });
    wait::throughout("none but the check's", Duration::from_secs(12), || {
        scene.number(&lasting) == Some(1)
    });
    wait::until("the check has ended", wait::SOON, || {
        scene.number(sessions) == Some(1)
    });
    // Longer than it takes until every look at the server was taken.
    wait::throughout("no other comes", Duration::from_secs(12), || {
        scene.number(sessions) == Some(1)
    });
}

#[test]
fn heartbeats_are_sent_and_their_query_is_run() {
    let mut scene = Scene::new("idle");
    let connector = scene.connector().set("heartbeat.interval.ms", "100").set(
        "heartbeat.action.query",
        "insert into other (note) values ('heartbeat')",
    );
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    wait::until("the query is run", wait::SOON, || {
        scene.number("select count(*) from other where note = 'heartbeat'") >= Some(3)
    });
    let topic = format!("__debezium-heartbeat.{}", scene.name);
    let mut tail = crate::support::Tail::new(&scene.kafka.bootstrap(), &[&topic]);
    tail.at_least(3);
    assert!(scene.records("order").is_empty());
}

/// The heartbeat topic is first missing, and then on a broker that stops.
#[test]
fn an_unavailable_heartbeat_topic_delays_no_event() {
    let kafka = Kafka::start(&Options {
        nodes: 3,
        properties: &[
            ("auto.create.topics.enable", "false"),
            ("broker.session.timeout.ms", "3000"),
            ("broker.heartbeat.interval.ms", "500"),
        ],
        ..Options::default()
    });
    for exactly_once in [false, true] {
        let mut scene = Scene::on("idle", Postgres::shared(), kafka.clone());
        let heartbeats = format!("__debezium-heartbeat.{}", scene.name);
        let offsets = format!("{}-own-offsets", scene.name);
        kafka.create_topic_on(&scene.topic("order"), 0);
        kafka.create_topic(&offsets, 1, &[("cleanup.policy", "compact")]);
        let worker = (scene.worker_for(exactly_once)).set("offset.storage.topic", &offsets);
        let connector = scene.connector().set("heartbeat.interval.ms", "100");
        let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(KAFKA_OUTAGE);
        walpost.wait_streaming();
        let mut delivers = |walpost: &mut Walpost, n: i64, cause: &str| {
            walpost.wait_complaint(&["skipping a heartbeat", cause]);
            scene.event("k", n);
            let position = scene.position();
            scene.wait_confirmed(position);
            assert_eq!(scene.records("order").len() as i64, n);
            assert_eq!(walpost.get("/health/ready").status, 200);
        };
        delivers(&mut walpost, 1, &heartbeats);

        kafka.create_topic_on(&heartbeats, 2);
        crate::support::Tail::new(&kafka.bootstrap(), &[&heartbeats]).at_least(2);
        kafka.stop_node(2);
        delivers(&mut walpost, 2, "has not acknowledged");

        // Heartbeats must not hide a stall of the events either.
        kafka.start_node(2);
        kafka.stop_node(0);
        scene.event("k", 3);
        walpost.wait_readiness(503);
        kafka.start_node(0);
        scene.tail("order").at_least(3);
        walpost.stop();
    }
}

#[test]
fn a_converter_that_cannot_write_a_heartbeat_is_a_configuration_error() {
    let scene = Scene::new("idle");
    let connector = scene.connector().set("heartbeat.interval.ms", "100").set(
        "value.converter",
        "org.apache.kafka.connect.converters.ByteArrayConverter",
    );
    let mut walpost =
        Walpost::start(&scene.worker(), &[&connector]).allowing("write a heartbeat record");
    walpost.expect_exit(2, &["write a heartbeat record"]);
}

#[test]
fn a_heartbeat_statement_that_fails_is_named_once() {
    let scene = Scene::new("idle");
    let connector = scene
        .connector()
        .set("heartbeat.interval.ms", "100")
        .set("heartbeat.action.query", "insert into nowhere values (1)");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("nowhere");
    let said = walpost.wait_complaint(&["nowhere"]);
    assert_eq!(said.matches("heartbeat.action.query").count(), 1, "{said}");
}
