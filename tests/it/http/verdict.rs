//! `walpost status`, `/status` and the web UI agree, and say "All is well" only if nothing waits for a person.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use serde_json::{Value, json};

use super::rest::send;
use crate::support::codes::KAFKA_OUTAGE;
use crate::support::command::{Finished, run};
use crate::support::kafka::Options;
use crate::support::{Kafka, Postgres, Scene, Walpost, cleanup, http, ports, wait};

/// Waits until `walpost status` prints `text`.
pub(crate) fn status_with(url: &str, text: &str) -> Finished {
    wait::value(text, wait::SOON, || {
        Some(run(&["status", url])).filter(|status| status.stdout.contains(text))
    })
}

fn insert_oversized(scene: &mut Scene) {
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, payload)
         values ('order', 'k', to_jsonb(repeat('x', 3000000)))",
    );
}

#[test]
fn a_skipped_event_or_a_pause_is_not_well_until_an_operator_acts() {
    let mut scene = Scene::new("verdict");
    let connector = scene.connector().set("errors.tolerance", "all");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("skipping");
    walpost.wait_ready();
    let (port, name) = (walpost.port(), scene.name.clone());
    let url = format!("127.0.0.1:{port}");
    status_with(&url, "All is well. The connector has caught up.")
        .expect(0)
        .says(&["; not compared yet"])
        .says(&[&format!("{name}  streaming  0 events/s, lag 0 s")]);

    insert_oversized(&mut scene);
    let headline = format!("{name} needs attention");
    status_with(&url, "1 event skipped")
        .expect(3)
        .says(&[&headline, "Next step: Find the cause in the log"])
        .says(&["Code: event_dropped"]);
    let printed = run(&["status", "--format", "json", &url]).expect(3);
    let printed: Value = serde_json::from_str(&printed.stdout).unwrap();
    assert_eq!(printed["level"], "attention");
    assert_eq!(printed["headline"], headline.as_str());
    let served = walpost.get("/status").json();
    assert_eq!(served["verdict"]["summary"], printed["summary"]);
    let page = walpost.get("/page/fleet").body;
    assert!(page.contains(&headline));
    assert!(page.contains("<code>event_dropped</code>"), "{page}");

    let act = |method: &str, action: &str| {
        let path = format!("/connectors/{name}/{action}");
        assert!(http::send(port, method, &path, &[], "").unwrap().status < 300);
    };
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    act("POST", "restart");
    status_with(&url, &format!("{name}  streaming"))
        .expect(3)
        .says(&["1 event skipped"]);
    act("POST", "drift/clear");
    status_with(&url, "All is well").expect(0);
    act("PUT", "pause");
    status_with(&url, &format!("{name} is paused"))
        .expect(3)
        .says(&["its slot retains WAL"]);
}

#[test]
fn a_standby_says_so_and_forgets_the_lag_that_it_had_while_active() {
    let mut scene = Scene::new("verdict");
    let (name, mut first) = (scene.name.clone(), scene.start());
    let mut second = first.again();
    let stands_by = |walpost: &mut Walpost| {
        let url = format!("127.0.0.1:{}", walpost.port());
        let status = status_with(&url, &format!("{name} stands by. Another process"));
        assert!(!status.expect(0).stdout.contains("All is well"));
        walpost.get("/status").json()
    };
    let act = |walpost: &mut Walpost, action: &str| {
        let answer = send(walpost, "PUT", &format!("/connectors/{name}/{action}"), "");
        assert!(answer.status < 300, "{answer:?}");
    };
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    stands_by(&mut second);
    act(&mut first, "stop");
    second.wait_streaming();
    act(&mut second, "pause");
    scene.event("k", 2);
    act(&mut first, "resume");
    let status = stands_by(&mut first);
    // A standby does not sample the server, so its lag would also expire by itself.
    let positions = &status["connectors"][0]["positions"];
    assert_eq!(positions.get("delivered"), Some(&Value::Null));
    assert_eq!(status["verdict"]["level"], "well");
    let lag = &status["connectors"][0]["lag"]["delivered"];
    assert_eq!(*lag, json!({"bytes": null, "seconds": null}));
}

#[test]
fn status_needs_a_running_walpost_and_its_credentials() {
    let closed = format!("http://127.0.0.1:{}", ports::free());
    run(&["status", &closed]).expect(5).says(&[
        "reach a running walpost",
        "its log",
        "walpost check",
    ]);

    for (response, code, text) in [("200 OK", 2, "has no verdict"), ("502 No", 5, "HTTP 502")] {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = other.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = other.accept().unwrap();
            assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            write!(
                stream,
                "HTTP/1.1 {response}\r\nContent-Length: 2\r\n\r\n{{}}"
            )
            .unwrap();
        });
        run(&["status", &address]).expect(code).says(&[text]);
    }

    let scene = Scene::new("verdict");
    let users = cleanup::folder("users").join("users");
    std::fs::write(&users, "u=planted@1\n").unwrap();
    let worker = scene
        .worker()
        .set("rest.users.file", users.to_str().unwrap());
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
    let url = |password: &str, port: u16| format!("http://u:{password}@127.0.0.1:{port}/");
    let rejected = run(&["status", &url("planted-wrong", walpost.port())]).expect(2);
    assert!(
        !rejected
            .says(&["authentication failed"])
            .text()
            .contains("planted")
    );
    status_with(&url("planted%401", walpost.port()), "All is well").expect(0);
}

#[test]
fn status_notices_a_kafka_outage_although_no_event_waits() {
    let kafka = Kafka::start(&Options::default());
    let scene = Scene::on("verdict", Postgres::shared(), Arc::clone(&kafka));
    let mut walpost = scene.start().allowing_codes(KAFKA_OUTAGE);
    let url = format!("127.0.0.1:{}", walpost.port());
    status_with(&url, "All is well").expect(0);
    kafka.kill_node(0);
    run(&["status", &url]).expect(3).says(&[
        "Kafka is unreachable",
        "no broker at ",
        "of WAL waits",
    ]);
    wait::until("the outage has its code", wait::SOON, || {
        walpost.get("/status").json()["verdict"]["kafka"]["code"] == "kafka_unreachable"
    });
}

/// The stored offset can explain a missing table, so the start asks Kafka before it reports one.
#[test]
fn a_start_that_needs_its_offset_to_judge_a_table_does_not_blame_postgres() {
    let scene = Scene::new("verdict");
    let no_kafka = format!("127.0.0.1:{}", ports::free());
    let worker = scene.worker().set("bootstrap.servers", &no_kafka);
    let connector = scene.connector().set("table.include.list", "public.outbx");
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_any_warning();
    let obstacle = wait::value("the start waits", wait::SOON, || {
        let status = walpost.get("/status").json();
        Some(
            status["connectors"][0]["obstacles"][0]["what"]
                .as_str()?
                .to_owned(),
        )
    });
    assert!(obstacle.contains("waiting for kafka"), "{obstacle}");
    walpost.kill();
}
