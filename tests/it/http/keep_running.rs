//! With `run --keep-running`, the process outlives the failure of its last connector.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use serde_json::Value;

use crate::sink::{self, EFFECT, Writer, expect_effects};
use crate::support::command::run;
use crate::support::connector::{Worker, write_files};
use crate::support::outbox::Outbox;
use crate::support::pause::Pauses;
use crate::support::{Connector, Scene, Walpost, cleanup, http, wait};

const LARGE_EVENT: &str = "insert into outbox (aggregatetype, aggregateid, type, payload)
    values ('order', 'k', 'T', jsonb_build_object('n', 0, 'text', repeat('x', 5000)))";

fn start_with(worker: &Worker, connectors: &[&Connector], environment: &[(&str, &str)]) -> Walpost {
    let mut arguments = write_files(worker, connectors);
    arguments.insert(0, "--keep-running".to_owned());
    Walpost::start_files(arguments, environment)
}

fn start(outbox: &Outbox) -> Walpost {
    start_with(&outbox.worker, &[&outbox.connector], &[])
}

/// Returns the problem that has stopped the connector.
#[track_caller]
fn wait_failed(walpost: &mut Walpost, name: &str) -> Value {
    let path = format!("/connectors/{name}/status");
    wait::until("the task has failed", wait::SOON, || {
        walpost.get(&path).json()["tasks"][0]["state"] == "FAILED"
    });
    assert_eq!(walpost.get("/health/live").status, 200);
    assert_eq!(walpost.get("/health/ready").status, 503);
    let status = walpost.get("/status").json();
    let mut connectors = status["verdict"]["connectors"].as_array().unwrap().iter();
    let connector = connectors.find(|it| it["name"] == name).unwrap();
    assert_eq!(connector["level"], "failed");
    connector["problems"][0].clone()
}

#[track_caller]
fn restart(walpost: &mut Walpost, name: &str) {
    let path = format!("/connectors/{name}/restart");
    let json = [("Content-Type", "application/json")];
    let answer = http::send(walpost.port(), "POST", &path, &json, "").unwrap();
    assert_eq!(answer.status, 204, "{answer:?}");
}

fn holds_nothing(scene: &mut Scene) -> bool {
    let locks = "select count(*) from pg_locks join pg_database d on d.oid = database
                 where locktype = 'advisory' and datname = current_database()";
    scene.walsender().is_none() && scene.number(locks) == Some(0)
}

fn retained(walpost: &mut Walpost) -> f64 {
    wait::value("the retained WAL is measured", wait::SOON, || {
        walpost.metrics().get("walpost_slot_retained_bytes", &[])
    })
}

#[test]
fn a_process_and_its_standby_outlive_a_poison_event_and_keep_measuring_the_slot() {
    for exactly_once in [false, true] {
        let mut outbox = Outbox::new("stay");
        outbox.worker = outbox.scene.worker_for(exactly_once);
        let name = outbox.scene.name.clone();
        let (topic, kafka) = (outbox.topic(), outbox.scene.kafka.clone());
        kafka.create_topic(&topic, 1, &[("max.message.bytes", "2000")]);
        let mut active = start(&outbox).allowing_codes(&["poison_event"]);
        active.wait_streaming();
        let mut standby = start(&outbox).allowing_codes(&["poison_event"]);
        standby.wait_ready();
        outbox.scene.sql(LARGE_EVENT);
        for walpost in [&mut active, &mut standby] {
            let problem = wait_failed(walpost, &name).to_string();
            assert!(problem.contains("max.message.bytes"), "{problem}");
            assert!(problem.contains("restart the connector"), "{problem}");
        }
        wait::until("slot and lock are free", wait::SOON, || {
            holds_nothing(&mut outbox.scene)
        });

        // The remedy alone restarts nothing.
        kafka.set_topic(&topic, &[("max.message.bytes", "100000")]);
        for walpost in [&mut active, &mut standby] {
            let before = retained(walpost);
            let write = "select pg_logical_emit_message(true, 'other', repeat('x', 1000000))";
            outbox.scene.sql(write);
            wait::until("the retained WAL grows", wait::SOON, || {
                assert!(holds_nothing(&mut outbox.scene));
                retained(walpost) >= before + 1e6
            });
        }
        run(&["status", &format!("127.0.0.1:{}", active.port())])
            .expect(3)
            .says(&["max.message.bytes", "Next step", "retained WAL"]);
        assert!(outbox.scene.records("order").is_empty());

        restart(&mut active, &name);
        active.wait_streaming();
        outbox.scene.tail("order").exactly(1);
        wait::until("the failed process reports no lag", wait::SOON, || {
            let delivered = [("stage", "delivered")];
            let metrics = standby.metrics();
            metrics.get("walpost_lag_seconds", &delivered).is_none()
        });
        active.stop();
        assert_eq!(standby.terminate().0, Some(4));
    }
}

#[test]
fn recover_and_offsets_set_work_beside_a_failed_connector() {
    for has_file in [false, true] {
        let mut outbox = Outbox::new("stay").set("offset.gap.strategy", "stop");
        if has_file {
            let file = cleanup::folder("offsets").join("offsets");
            outbox.worker = outbox.worker.positions_in(&file);
        }
        let name = outbox.scene.name.clone();
        let (topic, kafka) = (outbox.topic(), outbox.scene.kafka.clone());
        kafka.create_topic(&topic, 1, &[("max.message.bytes", "2000")]);
        outbox.deliver(1..=2);
        outbox.scene.drop_slot();
        outbox.insert(3..=4);

        let mut walpost = start(&outbox).allowing_any_warning();
        assert_eq!(wait_failed(&mut walpost, &name)["code"], "slot_missing");
        outbox.run(&["recover"]).expect(0);
        // The monitor finds the new slot.
        retained(&mut walpost);
        restart(&mut walpost, &name);
        walpost.wait_streaming();

        outbox.scene.sql(LARGE_EVENT);
        assert_eq!(wait_failed(&mut walpost, &name)["code"], "poison_event");
        wait::until("slot and lock are free", wait::SOON, || {
            holds_nothing(&mut outbox.scene)
        });
        outbox.skip_backlog();
        restart(&mut walpost, &name);
        walpost.wait_streaming();
        outbox.insert([5]);
        outbox.catch_up();
        outbox.assert_exactly(1..=5);
        walpost.stop();
    }
}

#[test]
fn a_poison_row_of_the_first_snapshot_leaves_the_process_live_and_the_slot_measured() {
    let mut outbox = Outbox::new("stay")
        .set("slot.retained.wal.drop.bytes", "50000000")
        .set("slot.retained.wal.drop.after.ms", "1000");
    let name = outbox.scene.name.clone();
    (outbox.scene.kafka).create_topic(&outbox.topic(), 1, &[("max.message.bytes", "2000")]);
    outbox.scene.sql(LARGE_EVENT);
    let socket = cleanup::folder("notify").join("socket");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(wait::SOON)).unwrap();
    let environment = [
        ("NOTIFY_SOCKET", socket.to_str().unwrap()),
        ("WATCHDOG_USEC", "2000000"),
    ];
    let mut walpost =
        start_with(&outbox.worker, &[&outbox.connector], &environment).allowing_any_warning();
    let stopped = format!("STATUS=not ready: {name}: stopped");
    for wanted in [&*stopped, "WATCHDOG=1", "WATCHDOG=1"] {
        wait::until(wanted, wait::SOON, || {
            let mut message = [0; 2048];
            let size = manager.recv(&mut message).unwrap();
            message[..size].starts_with(wanted.as_bytes())
        });
    }
    wait_failed(&mut walpost, &name);
    wait::until("slot and lock are free", wait::SOON, || {
        holds_nothing(&mut outbox.scene)
    });
    wait::until("the drop threshold is no limit", wait::SOON, || {
        let metrics = walpost.metrics();
        metrics.get("walpost_slot_retained_bytes", &[]).is_some()
            && metrics.get("walpost_slot_limit_bytes", &[]) != Some(5e7)
    });

    // The measurement outlasts its session.
    outbox.scene.sql(
        "select pg_terminate_backend(pid) from pg_stat_activity
         where datname = current_database() and application_name like '%slot monitor%'",
    );
    let before = retained(&mut walpost);
    outbox
        .scene
        .sql("select pg_logical_emit_message(true, 'other', repeat('x', 100000))");
    wait::until("the retained WAL grows", wait::SOON, || {
        retained(&mut walpost) >= before + 1e5
    });
    assert_eq!(walpost.terminate().0, Some(4));
}

#[test]
fn a_failed_sink_outweighs_other_failures_which_alone_end_the_process() {
    let mut scene = sink::scene("stay");
    let writer = Writer::new(&scene, 1);
    let view = sink::sink(&scene, EFFECT);
    let misconfigured = scene.connector().set("database.password", "wrong");
    start_with(&scene.worker(), &[&misconfigured], &[]).expect_exit(2, &["password"]);

    writer.send("first", "L", 0, "not JSON");
    writer.events(1, 3);
    let mut walpost = start_with(&scene.worker(), &[&view, &misconfigured], &[])
        .allowing_codes(&["poison_event", "postgres_authentication_failed"]);
    wait_failed(&mut walpost, &view.name);
    restart(&mut walpost, &misconfigured.name);
    wait_failed(&mut walpost, &misconfigured.name);
    wait::throughout("the process runs", Duration::from_secs(1), || {
        walpost.is_running()
    });
    let page = format!("/page/connectors/{}", view.name);
    wait::until("the page has the lag", wait::SOON, || {
        walpost
            .get(&page)
            .body
            .contains("<dt>Lag</dt><dd>4 records")
    });

    let files = write_files(&scene.worker(), &[&view]);
    let offset = format!("{}:0=1", scene.topic("loan"));
    let mut arguments = vec!["offsets", "set"];
    arguments.extend(files.iter().map(String::as_str));
    arguments.push(&offset);
    run(&arguments).expect(0);
    restart(&mut walpost, &view.name);
    expect_effects(&mut scene, 3);
    assert_eq!(walpost.terminate().0, Some(2));
}

#[test]
fn any_failure_of_a_connector_that_has_run_keeps_the_process() {
    let mut scene = sink::scene("stay");
    let writer = Writer::new(&scene, 1);
    let view = sink::sink(&scene, EFFECT);
    let mut walpost = start_with(&scene.worker(), &[&view], &[])
        .allowing_codes(&["config_invalid", "postgres_object_missing"]);
    writer.events(1, 1);
    expect_effects(&mut scene, 1);
    scene.sql("alter table effect rename status to state");
    writer.events(2, 2);
    let problem = wait_failed(&mut walpost, &view.name).to_string();
    assert!(problem.contains("status"), "{problem}");

    // A restart that fails at once does not end the process either.
    restart(&mut walpost, &view.name);
    wait_failed(&mut walpost, &view.name);
    scene.sql("alter table effect rename state to status");
    restart(&mut walpost, &view.name);
    expect_effects(&mut scene, 2);
    walpost.stop();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn a_process_that_is_about_to_exit_offers_no_restart() {
    let scene = Scene::new("exiting");
    let connector = scene.connector().set("table.include.list", "public.absent");
    let pauses = Pauses::new();
    let end = pauses.at("source_has_ended");
    let mut walpost = start_with(&scene.worker(), &[&connector], &[pauses.variable()]);
    end.wait();
    let problem = &walpost.get("/status").json()["verdict"]["connectors"][0]["problems"][0];
    assert_eq!(problem["level"], "failed");
    let next_step = problem["next_step"].as_str().unwrap();
    assert!(
        next_step.contains("The process is exiting") && !next_step.contains("restart"),
        "{next_step}"
    );
    let page = walpost.get(&format!("/page/connectors/{}", connector.name));
    assert_eq!(page.status, 200);
    assert!(!page.body.contains("/restart"), "{}", page.body);
    end.release();
    walpost.expect_exit(2, &[]);
}
