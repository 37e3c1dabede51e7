//! `walpost restart` reports the state after the restart, never the one before it.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use serde_json::{Value, json};

use super::rest::send;
use crate::cluster::takeover::distributed;
use crate::sink::{self, EFFECT, Writer, expect_effects};
use crate::support::command::{Finished, run};
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::{Scene, Walpost, ports, wait};

fn restart(walpost: &mut Walpost, connector: &str) -> Finished {
    let url = format!("127.0.0.1:{}", walpost.port());
    run(&["restart", "--url", &url, connector])
}

fn insert_large_event(outbox: &mut Outbox) {
    let limit = [("max.message.bytes", "2000")];
    outbox.scene.kafka.create_topic(&outbox.topic(), 1, &limit);
    outbox.scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload)
         values ('order', 'k', 'T', jsonb_build_object('text', repeat('x', 5000)))",
    );
}

#[test]
fn a_failed_connector_streams_again_only_once_its_cause_is_fixed() {
    let mut outbox = Outbox::new("restart");
    let mut arguments = write_files(&outbox.worker, &[&outbox.connector]);
    let file = arguments.last().unwrap().clone();
    arguments.insert(0, "--keep-running".to_owned());
    let mut walpost = Walpost::start_files(arguments, &[]).allowing_codes(&["poison_event"]);
    walpost.wait_streaming();
    insert_large_event(&mut outbox);
    let problem: Value = wait::value("the connector has failed", wait::SOON, || {
        let verdict = walpost.get("/status").json()["verdict"].clone();
        (verdict["level"] == "failed").then(|| verdict["connectors"][0]["problems"][0].clone())
    });
    let last_step = problem["steps"].as_array().unwrap().last().unwrap();
    let command = last_step["text"].as_str().unwrap();
    assert!(
        command.contains("walpost restart -w ") && command.ends_with(&file),
        "{command}"
    );

    let failed = restart(&mut walpost, &file).expect(3);
    let failed = failed.says(&["but has failed", "max.message.bytes"]);
    let mut lines = failed.stdout.lines();
    assert!(
        lines.any(|line| line.trim() == command),
        "{}",
        failed.stdout
    );
    assert_eq!(failed.stdout.matches("walpost restart").count(), 1);

    let limit = [("max.message.bytes", "100000")];
    outbox.scene.kafka.set_topic(&outbox.topic(), &limit);
    restart(&mut walpost, &file)
        .expect(0)
        .says(&["streams again"]);
    outbox.scene.tail("order").exactly(1);
}

#[test]
fn a_standby_a_paused_and_a_stopped_connector_are_not_reported_as_streaming() {
    let scene = Scene::new("restart");
    let (name, mut active) = (scene.name.clone(), scene.start());
    let mut standby = active.again();
    standby.wait_ready();
    restart(&mut standby, &name)
        .expect(0)
        .says(&["and stands by"]);
    standby.stop();
    for (action, words) in [("pause", "stays paused"), ("stop", "was not restarted")] {
        let answer = send(
            &mut active,
            "PUT",
            &format!("/connectors/{name}/{action}"),
            "",
        );
        assert!(answer.status < 300, "{answer:?}");
        restart(&mut active, &name)
            .expect(3)
            .says(&[words, "Resume the connector"]);
    }
    restart(&mut active, "other")
        .expect(2)
        .says(&["does not run connector"]);
}

#[test]
fn a_sink_is_not_reported_as_streaming_before_it_has_met_its_poison_record_again() {
    let mut scene = sink::scene("restart");
    let writer = Writer::new(&scene, 1);
    let view = sink::sink(&scene, EFFECT);
    let mut arguments = write_files(&scene.worker(), &[&view]);
    arguments.insert(0, "--keep-running".to_owned());
    let mut walpost = Walpost::start_files(arguments, &[]).allowing_codes(&["poison_event"]);
    writer.events(1, 3);
    expect_effects(&mut scene, 3);
    restart(&mut walpost, &view.name)
        .expect(0)
        .says(&["streams again"]);
    writer.send("first", "L", 0, "not JSON");
    wait::until("the sink has failed", wait::SOON, || {
        walpost.get("/status").json()["verdict"]["level"] == "failed"
    });
    restart(&mut walpost, &view.name)
        .expect(3)
        .says(&["but has failed"]);
}

#[test]
fn the_restart_of_a_sink_says_what_it_has_dismissed() {
    let mut scene = sink::scene("restart");
    let writer = Writer::new(&scene, 1);
    let view = sink::sink(&scene, EFFECT).set("errors.tolerance", "all");
    let mut walpost = Walpost::start(&scene.worker(), &[&view]).allowing_codes(&["event_dropped"]);
    writer.send("first", "L", 0, "not JSON");
    writer.events(1, 3);
    expect_effects(&mut scene, 3);
    restart(&mut walpost, &view.name)
        .expect(0)
        .says(&["has dismissed: 1 event skipped"]);
}

#[test]
fn a_connector_of_a_cluster_is_restarted_by_its_name() {
    let scene = Scene::new("restart");
    let mut walpost = Walpost::start(&distributed(&scene), &[]);
    wait::until("the topics are read", wait::SOON, || {
        walpost.get("/connectors").status == 200
    });
    let created = send(
        &mut walpost,
        "POST",
        "/connectors",
        &scene.connector().json(),
    );
    assert_eq!(created.status, 201, "{created:?}");
    walpost.wait_streaming();
    let started = |walpost: &mut Walpost| {
        let status = walpost.get("/status").json();
        status["connectors"][0]["runs"][0]["started_us"]
            .as_i64()
            .unwrap()
    };
    let before = started(&mut walpost);
    restart(&mut walpost, &scene.name)
        .expect(0)
        .says(&["streams again"]);
    assert!(started(&mut walpost) > before);
}

/// A listener that gives each of the `responses` once, and then closes.
fn serving(responses: Vec<(&'static str, Value)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for (status, body) in responses {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            let body = body.to_string();
            let length = body.len();
            let response = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    address
}

#[test]
fn a_restart_that_is_rejected_or_cannot_be_confirmed_is_no_success() {
    let verdict = json!({ "level": "well", "connectors": [{ "name": "a", "state": "streaming" }] });
    let well = ("200 OK", json!({ "verdict": verdict }));
    let running = ("200 OK", json!({ "connector": { "state": "RUNNING" } }));
    let accepted = ("202 Accepted", json!({}));
    let read_only = ("403 Forbidden", json!({ "message": "read-only" }));
    for (answers, code, words) in [
        (vec![read_only], 2, "read-only"),
        // The process exits.
        (vec![accepted.clone()], 5, "after the restart"),
        // The status after the restart is unreadable.
        (vec![accepted, ("200 OK", json!({}))], 2, "has no verdict"),
    ] {
        let url = serving([vec![well.clone(), running.clone()], answers].concat());
        run(&["restart", "--url", &url, "a"])
            .expect(code)
            .says(&[words]);
    }
    let closed = format!("127.0.0.1:{}", ports::free());
    run(&["restart", "--url", &closed, "a"])
        .expect(5)
        .says(&["reach a running walpost"]);
}
