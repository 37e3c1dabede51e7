//! The crashes and races of a sink: each event has had its effect once when all is over.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};

use crate::http::verdict::status_with;
use crate::sink::{EFFECT, INBOX_EVENTS, Writer, expect_effects, on, scene, sink, through, with};
use crate::support::cleanup::Signal;
use crate::support::codes::KAFKA_OUTAGE;
use crate::support::gateway::{Action, Gateway, JOIN_GROUP};
use crate::support::postgres::Shutdown;
use crate::support::relay::Weather;
use crate::support::{Connector, Kafka, Postgres, Relay, Scene, Walpost, kafka, wait};

/// Event E13 waits for whoever has the lock that the test can take.
const GATED: &str = "insert into effect (event_id, key)
    select :id, :key from (select case :id when 'E13' then pg_advisory_xact_lock(13) end) gate";

/// The group notices a lost member after 6 s instead of 45.
fn quick(connector: Connector) -> Connector {
    connector
        .set("consumer.override.session.timeout.ms", "6000")
        .set("consumer.override.heartbeat.interval.ms", "500")
}

/// Before COMMIT nothing stays, and the events come again.
#[test]
fn a_kill_before_the_commit_leaves_nothing() {
    let mut scene = scene("before");
    let writer = Writer::new(&scene, 1);
    let mut gate = scene.connect();
    gate.batch_execute("select pg_advisory_lock(13)").unwrap();
    writer.events(1, 20);
    let mut walpost = Walpost::start(&scene.worker(), &[&quick(sink(&scene, GATED))]);
    scene.wait_blocked(1);
    walpost.kill();
    gate.batch_execute("select pg_advisory_unlock(13)").unwrap();
    assert_eq!(scene.number("select count(*) from effect"), Some(0));
    assert_eq!(scene.number(INBOX_EVENTS), Some(0));
    let mut next = walpost.again();
    expect_effects(&mut scene, 20);
    next.stop();
}

/// After COMMIT, before the consumer group has the offsets: nothing is even read again.
#[test]
fn a_kill_between_commit_and_offsets_repeats_nothing() {
    let mut scene = scene("after");
    let writer = Writer::new(&scene, 2);
    let connector = quick(sink(&scene, EFFECT));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    for round in 0..3 {
        writer.events(round * 100 + 1, round * 100 + 100);
        expect_effects(&mut scene, round * 100 + 100);
        walpost.kill();
        walpost = walpost.again();
    }
    writer.events(301, 301);
    expect_effects(&mut scene, 301);
    assert_eq!(
        walpost.metrics().sum("walpost_duplicate_events_total", &[]),
        0.0
    );
    walpost.stop();
}

/// A member that leaves has fetched records that it will not apply.
#[test]
fn a_stop_in_the_midst_of_a_backlog_skips_nothing() {
    let mut scene = scene("backlog");
    let writer = Writer::new(&scene, 2);
    writer.events(1, 3000);
    // Each event takes 10 ms, so that the backlog lasts for all five runs.
    let slow = EFFECT.replace(":topic", "(select :topic from pg_sleep(0.01))");
    let connector = sink(&scene, &slow).set("batch.size", "10");
    for _ in 0..5 {
        let before = scene.number("select count(*) from effect");
        assert!(before < Some(3000), "the backlog has ended too early");
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        wait::until("some events took effect", wait::SOON, || {
            scene.number("select count(*) from effect") > before
        });
        walpost.stop();
    }
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]);
    // These are the last events of all ten keys, so any event that is missing then was skipped.
    let last = "select count(*) from effect where substr(event_id, 2)::int > 2990";
    wait::until("the backlog ends", wait::SOON, || {
        scene.number(last) >= Some(10)
    });
    assert_eq!(scene.number("select count(*) from effect"), Some(3000));
    expect_effects(&mut scene, 3000);
    walpost.stop();
}

/// Partitions move to a second process and back; a third comes when they are gone.
#[test]
fn partitions_move_between_processes_without_doubles() {
    move_partitions("RangeAssignor");
    move_partitions("CooperativeStickyAssignor");
}

fn move_partitions(assignor: &str) {
    let mut scene = scene("moves");
    let writer = Writer::new(&scene, 6);
    let connector = sink(&scene, EFFECT)
        .set("tasks.max", "2")
        .set("consumer.override.partition.assignment.strategy", assignor);
    let mut first = Walpost::start(&scene.worker(), &[&connector]);
    writer.events(1, 2000);
    let mut second = Walpost::start(&scene.worker(), &[&connector]);
    for part in 1..5 {
        writer.events(part * 2000 + 1, part * 2000 + 2000);
    }
    second.wait_log("partitions assigned");
    first.stop();
    writer.events(10_001, 10_500);
    expect_effects(&mut scene, 10_500);
    second.stop();
}

/// A frozen process loses its partitions, and wakes with records that another has applied.
#[test]
fn a_process_that_was_frozen_meets_what_the_other_has_applied() {
    let mut scene = scene("frozen");
    let writer = Writer::new(&scene, 1);
    let connector = quick(sink(&scene, GATED));
    let mut gate = scene.connect();
    gate.batch_execute("select pg_advisory_lock(13)").unwrap();
    let mut first = Walpost::start(&scene.worker(), &[&connector]);
    writer.events(1, 20);
    scene.wait_blocked(1);
    // Inside its transaction, which blocks whoever comes next for ten seconds.
    first.signal(Signal::STOP);
    gate.batch_execute("select pg_advisory_unlock(13)").unwrap();
    let mut second = Walpost::start(&scene.worker(), &[&connector]);
    expect_effects(&mut scene, 20);
    first.allow("interrupted");
    first.signal(Signal::CONT);
    writer.events(21, 40);
    expect_effects(&mut scene, 40);
    first.stop();
    second.stop();
}

/// While the database is away partitions are paused. Here it comes back in the midst of a rebalance, which
/// takes as long as a frozen process is missed.
#[test]
fn partitions_that_come_back_after_an_outage_are_read_again() {
    let mut scene = scene("paused");
    let relay = Relay::to(scene.postgres.port());
    let writer = Writer::new(&scene, 4);
    let mut first = Walpost::start(
        &scene.worker(),
        &[&quick(through(&scene, relay.port(), EFFECT))],
    )
    .allowing("interrupted");
    writer.events(1, 100);
    expect_effects(&mut scene, 100);
    relay.set(Weather::Down);
    writer.events(101, 200);
    first.wait_log("interrupted");
    let direct = quick(sink(&scene, EFFECT));
    let mut second = Walpost::start(&scene.worker(), &[&direct]);
    second.wait_log("partitions assigned");
    second.signal(Signal::STOP);
    let gave_up = |walpost: &Walpost| walpost.log().matches("partitions revoked").count();
    let before = gave_up(&first);
    let mut third = Walpost::start(&scene.worker(), &[&direct]);
    wait::until("partitions are given up", wait::SOON, || {
        gave_up(&first) > before
    });
    relay.set(Weather::Fair);
    third.wait_log("partitions assigned");
    second.kill();
    writer.events(201, 300);
    expect_effects(&mut scene, 300);
    first.stop();
    third.stop();
}

/// The database is away, its connections are cut, its server crashes.
#[test]
fn a_database_that_goes_and_comes_back_is_waited_for() {
    let mut scene = on("outage", Postgres::private(&[]));
    let relay = Relay::to(scene.postgres.port());
    let writer = Writer::new(&scene, 2);
    let connector = through(&scene, relay.port(), EFFECT);
    let impatient = format!("{}?socketTimeout=2", connector.get("connection.url"));
    let connector = connector.set("connection.url", &impatient);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("interrupted");
    writer.events(1, 500);
    relay.cut();
    writer.events(501, 700);
    expect_effects(&mut scene, 700);
    // Somebody in between acknowledges what is sent, and nobody answers.
    relay.set(Weather::HalfOpen);
    writer.events(701, 1000);
    walpost.wait_log("socketTimeout");
    relay.set(Weather::Fair);
    expect_effects(&mut scene, 1000);
    relay.set(Weather::Down);
    writer.events(1001, 1500);
    walpost.wait_log("interrupted");
    std::thread::sleep(Duration::from_secs(1));
    relay.set(Weather::Fair);
    expect_effects(&mut scene, 1500);
    scene.postgres.restart(Shutdown::Immediate);
    scene.reconnect();
    writer.events(1501, 2000);
    expect_effects(&mut scene, 2000);
    walpost.stop();
}

/// Ready unless records wait and nothing is committed.
#[test]
fn only_records_that_wait_in_vain_make_a_sink_unready() {
    let mut scene = scene("ready");
    let relay = Relay::to(scene.postgres.port());
    let writer = Writer::new(&scene, 1);
    let connector = through(&scene, relay.port(), EFFECT);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("interrupted");
    writer.events(1, 10);
    expect_effects(&mut scene, 10);
    walpost.wait_ready();
    relay.set(Weather::Down);
    writer.events(11, 20);
    walpost.wait_log("interrupted");
    assert_eq!(
        walpost.get("/health/ready").status,
        200,
        "it may be back at once"
    );
    walpost.wait_readiness(503);
    let reasons = walpost.get("/health/ready").body;
    assert!(
        reasons.contains("records are pending, and nothing was committed"),
        "{reasons}"
    );
    relay.set(Weather::Fair);
    expect_effects(&mut scene, 20);
    walpost.wait_ready();
    walpost.stop();
}

/// It answers each attempt, or lets the first one wait.
#[test]
fn a_database_that_answers_and_takes_nothing_makes_a_sink_unready() {
    let stall_with = |answer: &str| {
        let mut scene = scene("full");
        scene.sql(&format!(
            "create function busy() returns trigger language plpgsql as $$ begin {answer}; return null; end $$;
             create trigger busy before insert on effect execute function busy();
             select pg_advisory_lock(1)"
        ));
        let writer = Writer::new(&scene, 1);
        writer.events(1, 10);
        let connector = sink(&scene, EFFECT);
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("interrupted");
        walpost.wait_ready();
        walpost.wait_readiness(503);
        let status = walpost.get("/status").json()["connectors"][0].clone();
        assert!(
            status["reasons"]
                .to_string()
                .contains("records are pending"),
            "{status}"
        );
        assert!(
            status["retries"].as_u64() < Some(20),
            "not ever more often: {status}"
        );
        scene.sql("select pg_advisory_unlock(1); drop trigger busy on effect");
        expect_effects(&mut scene, 10);
        walpost.wait_ready();
        walpost.stop();
    };
    // Concurrently, because each waits 30 s.
    std::thread::scope(|scope| {
        scope.spawn(|| stall_with("raise exception 'no space' using errcode = '53100'"));
        stall_with("perform pg_advisory_xact_lock(1)");
    });
}

/// Whoever writes read models for others has such roles, and such URLs.
#[test]
fn neither_a_read_only_default_nor_an_odd_schema_stops_a_sink() {
    let mut scene = scene("default");
    scene.sql(&format!(
        "insert into inbox (consumer, event_id, applied_at)
             values ('{name}-view', 'old', now() - interval '99 days');
         create schema \"my-schema\"; alter table effect set schema \"my-schema\";
         alter database {name} set default_transaction_read_only = on",
        name = scene.name
    ));
    let writer = Writer::new(&scene, 1);
    writer.events(1, 10);
    let connector = sink(&scene, EFFECT);
    let url = format!(
        "{}?currentSchema=my-schema,public",
        connector.get("connection.url")
    );
    let topic = scene.topic("loan");
    scene
        .kafka
        .set_topic(&topic, &[("retention.ms", "86400000")]);
    let connector = connector
        .set("connection.url", &url)
        .set("topics", &format!("{topic},{topic}"));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    let count = |table: &str| format!("select count(*) from {table}");
    wait::until(
        "events take effect, and old ones are forgotten",
        wait::SOON,
        || {
            scene.number(&count("\"my-schema\".effect")) == Some(10)
                && scene.number(INBOX_EVENTS) == Some(10)
        },
    );
    walpost.stop();
}

/// Published twice, delivered three times, applied once.
#[test]
fn copies_and_redeliveries_of_an_event_count_once() {
    let mut scene = scene("copies");
    scene.sql("create table payment (order_id text primary key, amount bigint)");
    let writer = Writer::new(&scene, 1);
    for _ in 0..2 {
        writer.send("E1", "O-1", 0, r#"{"amount": 10}"#);
    }
    writer.flush();
    let add = "insert into payment values (:key, (:payload->>'amount')::bigint)
               on conflict (order_id) do update set amount = payment.amount + excluded.amount";
    let connector = quick(sink(&scene, add));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    wait::until("the first is applied", wait::SOON, || {
        scene.number("select amount from payment") == Some(10)
    });
    walpost.kill();
    let mut next = walpost.again();
    writer.send("E2", "O-2", 0, r#"{"amount": 1}"#);
    writer.flush();
    wait::until("all are behind", wait::SOON, || {
        scene.number("select amount from payment where order_id = 'O-2'") == Some(1)
    });
    assert_eq!(
        scene.number("select amount from payment where order_id = 'O-1'"),
        Some(10)
    );
    assert_eq!(
        scene.number("select count(*) from inbox where event_id = 'E1'"),
        Some(1)
    );
    next.stop();
}

/// A backup is restored under the running sink, then while it is stopped.
#[test]
fn what_a_restored_database_has_lost_is_applied_again() {
    let mut scene = on("restored", Postgres::private(&[]));
    let writer = Writer::new(&scene, 2);
    let mut walpost =
        Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]).allowing_any_warning();
    writer.events(1, 100);
    expect_effects(&mut scene, 100);
    scene.postgres.stop(Shutdown::Fast);
    let backup = scene.postgres.backup();
    scene.postgres.start();
    scene.reconnect();
    writer.events(101, 200);
    expect_effects(&mut scene, 200);
    let restore = |scene: &mut Scene| {
        scene.postgres.stop(Shutdown::Fast);
        scene.postgres.restore(&backup);
        scene.postgres.start();
        scene.reconnect();
    };
    restore(&mut scene);
    walpost.wait_complaint(&["has lost its latest commits"]);
    expect_effects(&mut scene, 200);
    walpost.stop();
    restore(&mut scene);
    assert_eq!(scene.number("select count(*) from effect"), Some(100));
    let mut next = walpost.again().allowing_any_warning();
    expect_effects(&mut scene, 200);
    next.stop();
}

/// The brokers are away, and come back; one that stays away holds up no stop.
#[test]
fn a_kafka_that_is_away_is_waited_for_and_holds_up_no_stop() {
    let kafka = Kafka::start(&kafka::Options::default());
    let mut scene = with("brokers", Postgres::shared(), kafka);
    let writer = Writer::new(&scene, 2);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink(&scene, EFFECT)]).allowing("kafka: ");
    writer.events(1, 100);
    expect_effects(&mut scene, 100);
    scene.kafka.kill_node(0);
    std::thread::sleep(Duration::from_secs(2));
    scene.kafka.start_node(0);
    writer.events(101, 200);
    expect_effects(&mut scene, 200);
    scene.kafka.kill_node(0);
    walpost.stop();
}

/// After a long outage, the group waits a whole session timeout for the sink's former membership.
#[test]
fn an_outage_gets_no_advice_on_the_protocol_and_is_not_reported_after_its_end() {
    let mut scene = scene("returned");
    let writer = Writer::new(&scene, 1);
    let gateway = Gateway::to(&scene.kafka);
    let worker = scene
        .worker()
        .set("bootstrap.servers", &gateway.bootstrap());
    let connector = quick(sink(&scene, EFFECT));
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(KAFKA_OUTAGE);
    writer.events(1, 1);
    expect_effects(&mut scene, 1);
    gateway.set(|_| Action::Disconnect);
    walpost.wait_code("kafka_unreachable");
    walpost.wait_log("partitions revoked");
    gateway.set(|request| match request.api() {
        JOIN_GROUP => Action::Ignore,
        _ => Action::Forward,
    });
    let address = format!("127.0.0.1:{}", walpost.port());
    status_with(&address, "waiting for the rebalance to finish");
    let complaints = walpost.complaints().join("\n");
    assert!(!complaints.contains("security.protocol"), "{complaints}");
}

/// Here it is a neighbour that holds the group up; a member that the client has forgotten looks the same.
#[test]
fn a_member_without_an_answer_from_its_group_joins_it_anew() {
    let mut scene = scene("unanswered");
    let writer = Writer::new(&scene, 2);
    let connector = sink(&scene, EFFECT).set("consumer.override.session.timeout.ms", "6000");
    let mut walpost =
        Walpost::start(&scene.worker(), &[&connector]).allowing("the rebalance timed out");
    writer.events(1, 10);
    expect_effects(&mut scene, 10);
    let neighbour = || -> BaseConsumer {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", scene.kafka.bootstrap())
            .set("group.id", format!("connect-{}", connector.name))
            .create()
            .unwrap();
        consumer.subscribe(&[&scene.topic("loan")]).unwrap();
        consumer
    };
    let still = neighbour();
    wait::until("the neighbour has a partition", wait::SOON, || {
        still.poll(Duration::from_millis(50));
        still.assignment().unwrap().count() > 0
    });
    let another = neighbour();
    another.poll(Duration::from_millis(100));
    walpost.wait_log("the rebalance timed out");
    drop((still, another));
    writer.events(11, 20);
    expect_effects(&mut scene, 20);
    walpost.stop();
}
