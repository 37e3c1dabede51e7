//! Two processes, one slot.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::http::rest::send;
use crate::support::command::run_files;
use crate::support::connector::write_files;
use crate::support::manual::{run_arguments, snippet};
use crate::support::pause::Pauses;
use crate::support::process::Walpost;
use crate::support::{Kafka, Postgres, Scene, wait, weight};

fn role(walpost: &mut Walpost) -> String {
    let status = walpost.get("/status").json();
    status["connectors"][0]["role"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

#[test]
fn a_standby_is_ready_and_takes_over_within_two_seconds_of_a_kill() {
    weight::heavy();
    let mut scene = Scene::new("standby");
    let mut tail = scene.tail("order");
    let command = snippet("docs/high-availability.md", "walpost run shop.json");
    let mut arguments = write_files(&scene.worker(), &[&scene.connector()]);
    let file = arguments.pop().unwrap();
    arguments.extend(run_arguments(&command, &[("shop.json", &file)]));
    let mut active = Walpost::start_files(arguments, &[]);
    active.wait_streaming();
    let mut times = Vec::new();
    // The promise is about walpost, not about a machine that is busy with other tests: the best
    // of three counts.
    for round in 0..3 {
        let seen = 3 * round;
        scene.event("k", 1);
        tail.at_least(seen + 1);
        let mut standby = active.again();
        standby.wait_ready();
        wait::until("the second waits", wait::SOON, || {
            role(&mut standby) == "standby"
        });
        assert_eq!(role(&mut active), "active");
        scene.event("k", 2);
        tail.exactly(seen + 2);
        // Both are stored, so nothing comes twice.
        let position = scene.position();
        scene.wait_confirmed(position);

        active.kill();
        let died = Instant::now();
        scene.event("k", 3);
        tail.within(seen + 3, Duration::from_secs(20));
        times.push(died.elapsed());
        wait::until("the second is active", wait::SOON, || {
            role(&mut standby) == "active"
        });
        active = standby;
        if times[round] < Duration::from_secs(2) {
            return;
        }
    }
    panic!("takeovers took {times:?}");
}

#[test]
fn a_paused_process_leaves_the_slot_to_others_until_it_is_resumed() {
    for exactly_once in [false, true] {
        let mut scene = Scene::new("standby");
        let name = scene.name.clone();
        let worker = scene.worker_for(exactly_once);
        let mut tail = scene.tail("order");
        let mut active = Walpost::start(&worker, &[&scene.connector()]).allowing_any_warning();
        active.wait_streaming();
        let mut paused = active.again().allowing_any_warning();
        paused.wait_ready();
        let request = |walpost: &mut Walpost, action: &str| {
            let answer = send(walpost, "PUT", &format!("/connectors/{name}/{action}"), "");
            assert_eq!(answer.status, 202, "{answer:?}");
        };
        request(&mut paused, "pause");

        active.kill();
        let locks = "select count(*) from pg_locks join pg_database d on d.oid = database
                     where locktype = 'advisory' and datname = current_database()";
        wait::until("the slot is free", wait::SOON, || {
            scene.walsender().is_none() && scene.number(locks) == Some(0)
        });
        wait::throughout("the slot is free", Duration::from_secs(2), || {
            scene.walsender().is_none() && scene.number(locks) == Some(0)
        });
        assert_eq!(role(&mut paused), "none");
        wait::value("the retained WAL is measured", wait::SOON, || {
            paused.metrics().get("walpost_slot_retained_bytes", &[])
        });
        let mut active = active.again().allowing_any_warning();
        scene.event("k", 1);
        tail.exactly(1);
        let position = scene.position();
        scene.wait_confirmed(position);

        // A paused process that loses its stream does not return to the slot.
        request(&mut active, "pause");
        wait::until("the pause has begun", wait::SOON, || {
            active.get("/status").json()["connectors"][0]["state"] == "paused"
        });
        request(&mut paused, "resume");
        scene.sql(
            "select pg_terminate_backend(active_pid) from pg_replication_slots
             where database = current_database()",
        );
        scene.event("k", 2);
        tail.exactly(2);
        wait::until("the roles have changed", wait::SOON, || {
            role(&mut active) == "none" && role(&mut paused) == "active"
        });
        active.stop();
    }
}

#[test]
fn a_standby_takes_over_from_a_clean_stop_without_a_repetition() {
    let mut scene = Scene::new("standby");
    let mut first = scene.start();
    let mut second = first.again();
    second.wait_ready();
    scene.events("order", "k", 1, 500);
    let mut tail = scene.tail("order");
    tail.at_least(1);
    first.stop();
    scene.events("order", "k", 501, 600);
    tail.exactly(600);
}

/// Asserts that walpost, as the only client that logs statements, settles on one session and 150 queries a minute.
fn assert_light(scene: &mut Scene) {
    let sessions = "select count(*) from pg_stat_activity where application_name like 'walpost%'";
    wait::until("one session is left", wait::SOON, || {
        scene.number(sessions) == Some(1)
    });
    // The first checks are closer together.
    wait::throughout("one session", Duration::from_millis(600), || {
        scene.number(sessions) == Some(1)
    });
    let began = Instant::now();
    let before = scene.postgres.log().len();
    wait::throughout("one session", Duration::from_secs(3), || {
        scene.number(sessions) == Some(1)
    });
    let log = scene.postgres.log().split_off(before);
    let limit = 1 + began.elapsed().as_millis() as usize / 400;
    assert!((1..=limit).contains(&log.lines().count()), "{log}");
    assert!(
        log.lines().all(|line| line.contains("statement: ")),
        "{log}"
    );
}

#[test]
fn a_standby_has_one_session_and_few_queries_whatever_it_waits_for() {
    let mut scene = Scene::on("standby", Postgres::private(&[]), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(
        "alter table outbox add sent_at timestamptz, add created_at timestamptz default now()",
    );
    scene.sql("create index on outbox (created_at) where sent_at is null");
    let mut holder = scene.connect();
    scene.sql(&format!("alter database {name} set log_statement = 'all'"));
    let lock = format!("(hashtext('walpost'), hashtext('{name}'))");
    holder
        .batch_execute(&format!("select pg_advisory_lock{lock}"))
        .unwrap();
    let statement = "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)";
    let connector = (scene.connector())
        .set("mark.sent.statement", statement)
        .set("mark.unsent.condition", "sent_at IS NULL");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing_any_warning();
    walpost.wait_log("another instance is setting up the slot");
    assert_light(&mut scene);

    holder
        .batch_execute(&format!("select pg_advisory_unlock{lock}"))
        .unwrap();
    walpost.wait_streaming();
    scene.event("k", 1);
    wait::until("the row is marked", wait::SOON, || {
        scene.number("select count(sent_at) from outbox") == Some(1)
    });

    // A process that has been active loses the slot. A temporary one is active while its session lives.
    walpost.signal(Signal::STOP);
    scene.sql("select pg_terminate_backend(active_pid) from pg_replication_slots");
    wait::until("the slot is free", wait::SOON, || {
        scene.walsender().is_none()
    });
    let replace = format!(
        "select pg_drop_replication_slot('{name}');
         select pg_create_logical_replication_slot('{name}', 'pgoutput', true)"
    );
    holder.batch_execute(&replace).unwrap();
    walpost.signal(Signal::CONT);
    walpost.wait_log("waiting as standby");
    assert_light(&mut scene);
}

#[test]
fn a_standby_stops_at_once() {
    let scene = Scene::new("standby");
    let first = scene.start();
    let mut second = first.again();
    second.wait_ready();
    let (code, time) = second.terminate();
    assert_eq!(code, Some(0), "{}", second.log());
    assert!(time < Duration::from_secs(5), "{time:?}");
}

/// Neither finds a slot. One makes it and stores a position before the other has read what is stored:
/// then no slot is gone.
#[test]
fn of_two_that_start_at_once_the_slower_one_becomes_the_standby() {
    let mut scene = Scene::new("standby");
    let (worker, connector) = (scene.worker(), scene.connector());
    let pauses = Pauses::new();
    let before_offset = pauses.at("startup_found_no_slot");
    let mut slower = pauses.start(&worker, &[&connector]);
    before_offset.wait();
    let mut faster = Walpost::start(&worker, &[&connector]);
    faster.wait_streaming();
    scene.event("k", 1);
    let position = scene.position();
    scene.wait_confirmed(position);
    before_offset.release();
    wait::until("it waits", wait::SOON, || role(&mut slower) == "standby");
    faster.stop();
    scene.event("k", 2);
    scene.tail("order").exactly(2);
}

/// The slot is also briefly free while the active instance changes its protocol version.
#[test]
fn a_slot_that_was_only_briefly_free_is_not_taken() {
    let scene = Scene::new("standby");
    let (worker, connector) = (scene.worker(), scene.connector());
    let mut active = Walpost::start(&worker, &[&connector]);
    active.wait_streaming();
    let pauses = Pauses::new();
    let before_lock_query = pauses.at("startup_found_free_slot");
    let mut standby = pauses.start(&worker, &[&connector]);
    standby.wait_log("waiting as standby");
    active.stop();
    before_lock_query.wait();
    let mut active = active.again();
    active.wait_streaming();
    before_lock_query.release();
    wait::until("it names the new holder", wait::SOON, || {
        standby.log().matches("waiting as standby").count() == 2
    });
    assert!(!standby.log().contains("resuming"), "{}", standby.log());
    standby.stop();
}

#[test]
fn a_different_connector_does_not_stand_by_for_the_slot() {
    let mut scene = Scene::new("standby");
    let other = crate::postgres::managed::unprivileged(&mut scene).named("other");
    let _active = scene.start();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    let said = ["in use by another connector", "slot.name"];
    run_files(&["check"], &scene.worker(), &[&other])
        .expect(2)
        .says(&said);
    Walpost::start(&scene.worker(), &[&other]).expect_exit(2, &said);
}

#[test]
fn an_unidentified_slot_holder_is_a_warning() {
    let mut scene = Scene::new("standby");
    let name = scene.name.clone();
    // A temporary slot is active for as long as its session lives.
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput', true)"
    ));
    let connector = scene.connector();
    let name = &connector.name;
    run_files(&["check"], &scene.worker(), &[&connector])
        .expect(0)
        .says(&[
            &format!("WARN {name}: start-up: cannot verify that the slot's holder"),
            &format!("ok   {name}: start-up: would wait as standby"),
        ]);
    let mut standby = scene.spawn().allowing("cannot verify");
    standby.wait_complaint(&["cannot verify that the slot's holder"]);
    standby.wait_ready();
}

#[test]
fn the_rest_api_rejects_a_second_connector_on_a_slot() {
    let scene = Scene::new("standby");
    let mut walpost = Walpost::start(&crate::cluster::takeover::distributed(&scene), &[]);
    wait::until("the topics are read", wait::SOON, || {
        walpost.get("/connectors").status == 200
    });
    let first = scene.connector();
    assert_eq!(
        send(&mut walpost, "POST", "/connectors", &first.json()).status,
        201
    );
    let second = first.named("second").set("database.hostname", "localhost");
    let flat: std::collections::BTreeMap<_, _> =
        second.properties().chain([("name", "second")]).collect();
    let flat = serde_json::to_string(&flat).unwrap();
    for (method, path, body, status) in [
        ("POST", "/connectors", &second.json(), 400),
        ("PUT", "/connectors/second/config", &flat, 400),
        (
            "PUT",
            "/connector-plugins/PostgresConnector/config/validate",
            &flat,
            200,
        ),
    ] {
        let answer = send(&mut walpost, method, path, body);
        assert_eq!(answer.status, status, "{}", answer.body);
        assert!(answer.body.contains("already used by connector"), "{path}");
    }
}
