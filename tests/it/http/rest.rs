//! Kafka Connect's REST interface, as its tools use it.

use std::io::Write as _;
use std::process::Stdio;

use base64::Engine as _;
use serde_json::{Value, json};

use crate::cluster::takeover::distributed;
use crate::support::advice::paste;
use crate::support::http::{self, Answer};
use crate::support::manual::indented_block;
use crate::support::plain::plain;
use crate::support::tls::Authority;
use crate::support::{Scene, Walpost, ports, wait};

const JSON: &[(&str, &str)] = &[("Content-Type", "application/json")];

pub(crate) fn send(walpost: &mut Walpost, method: &str, path: &str, body: &str) -> Answer {
    let port = walpost.port();
    http::send(port, method, path, JSON, body).unwrap_or_else(|| panic!("{method} {path}"))
}

/// The state of a connector and those of its tasks.
fn states(walpost: &mut Walpost, name: &str) -> (String, Vec<String>) {
    let status = walpost.get(&format!("/connectors/{name}/status")).json();
    let state = |of: &Value| of["state"].as_str().unwrap().to_owned();
    let tasks = status["tasks"].as_array().unwrap().iter().map(state);
    (state(&status["connector"]), tasks.collect())
}

fn is(state: &str, tasks: &[&str]) -> (String, Vec<String>) {
    (
        state.to_owned(),
        tasks.iter().map(ToString::to_string).collect(),
    )
}

#[test]
fn connectors_of_files_are_read_paused_stopped_and_restarted_but_not_changed() {
    let mut scene = Scene::new("rest");
    let name = scene.name.clone();
    let path = format!("/connectors/{name}");
    let connector = scene
        .connector()
        .set("database.password", "${env:REST_PASSWORD}");
    let files = crate::support::connector::write_files(&scene.worker(), &[&connector]);
    let password = scene.connector().get("database.password").to_owned();
    let mut walpost = Walpost::start_files(files, &[("REST_PASSWORD", &password)]);
    let mut tail = scene.tail("order");
    scene.event("k", 1);
    tail.at_least(1);

    assert_eq!(walpost.get("/connectors/").json(), json!([name]));
    let info = walpost.get(&path).json();
    assert_eq!(info["config"]["database.password"], "${env:REST_PASSWORD}");
    assert_eq!(info["tasks"], json!([{ "connector": name, "task": 0 }]));
    assert_eq!(states(&mut walpost, &name), is("RUNNING", &["RUNNING"]));
    let topics = walpost.get(&format!("{path}/topics")).json();
    assert_eq!(topics[&name]["topics"], json!([scene.topic("order")]));
    assert!(walpost.get("/").json()["kafka_cluster_id"].is_string());

    let port = walpost.port();
    let sample = indented_block("docs/rest-api.md", "curl ")
        .replace("localhost:8083", &format!("127.0.0.1:{port}"))
        .replace("orders", &name);
    let (list, pause) = sample.split_once('\n').unwrap();
    let listed = paste(list, port).expect(0).json();
    assert_eq!(listed[&name]["status"]["connector"]["state"], "RUNNING");
    let pause = format!("{pause} -o /dev/null -w '%{{http_code}}'");
    assert_eq!(paste(&pause, port).expect(0).stdout, "202");
    assert_eq!(states(&mut walpost, &name), is("PAUSED", &["PAUSED"]));
    assert_eq!(
        send(&mut walpost, "PUT", &format!("{path}/resume"), "").status,
        202
    );
    let restart = format!("{path}/restart?includeTasks=true&onlyFailed=false");
    let answer = send(&mut walpost, "POST", &restart, "");
    assert_eq!(
        (answer.status, &answer.json()["connector"]["state"]),
        (202, &json!("RESTARTING"))
    );
    scene.event("k", 2);
    tail.at_least(2);

    let position = scene.position();
    scene.wait_confirmed(position);
    assert_eq!(
        send(&mut walpost, "DELETE", &format!("{path}/offsets"), "").status,
        400
    );
    assert_eq!(
        send(&mut walpost, "PUT", &format!("{path}/stop"), "").status,
        204
    );
    assert_eq!(states(&mut walpost, &name), is("STOPPED", &[]));
    let offsets = walpost.get(&format!("{path}/offsets")).json();
    let stored = &offsets["offsets"][0];
    assert_eq!(
        stored["partition"],
        json!({ "server": scene.connector().get("topic.prefix") })
    );
    assert!(stored["offset"]["lsn"].as_i64().unwrap() >= position);
    // What was read is taken back as it is.
    let same = send(
        &mut walpost,
        "PATCH",
        &format!("{path}/offsets"),
        &offsets.to_string(),
    );
    assert_eq!(same.status, 200, "{}", same.body);
    assert_eq!(walpost.get(&format!("{path}/offsets")).json(), offsets);

    let config = format!("{path}/config");
    for (method, path, body) in [
        ("POST", "/connectors", r#"{"name":"other","config":{}}"#),
        ("PUT", &config, "{}"),
        ("PATCH", &config, "{}"),
        ("DELETE", &path, ""),
    ] {
        let answer = send(&mut walpost, method, path, body);
        assert_eq!(answer.status, 403, "{method} {path}: {}", answer.body);
        let message = answer.json()["message"].to_string();
        assert!(message.contains("walpost run -w"), "{message}");
    }
    assert_eq!(
        send(&mut walpost, "PUT", &format!("{path}/resume"), "").status,
        202
    );
    scene.event("k", 3);
    tail.exactly(3);
}

/// Tools look at the task: a connector of Debezium's fails only there.
#[test]
fn a_failed_connector_says_why_and_a_restart_revives_it() {
    let mut scene = Scene::new("rest");
    let name = scene.name.clone();
    let connector = scene
        .connector()
        .set("publication.autocreate.mode", "disabled");
    let neighbour = Scene::new("rest");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector, &neighbour.connector()]);
    walpost.allow("publication");
    wait::until("it has failed", wait::SOON, || {
        states(&mut walpost, &name) == is("RUNNING", &["FAILED"])
    });
    let task = format!("/connectors/{name}/tasks/0/status");
    let trace = walpost.get(&task).json()["trace"].to_string();
    assert!(trace.contains("publication"), "{trace}");
    let publication = scene.connector().get("publication.name").to_owned();
    scene.sql(&format!(
        "create publication {publication} for table outbox"
    ));
    let restart = format!("/connectors/{name}/restart");
    assert_eq!(send(&mut walpost, "POST", &restart, "").status, 204);
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    assert_eq!(states(&mut walpost, &name), is("RUNNING", &["RUNNING"]));
}

/// The same worker file as for Java's workers; the connector comes by HTTP.
#[test]
fn a_distributed_worker_takes_changes_and_gives_up_connectors() {
    let mut scene = Scene::new("rest");
    let name = scene.name.clone();
    let mut walpost = Walpost::start(&distributed(&scene), &[]).allowing("topics: ignored");
    let path = format!("/connectors/{name}");
    wait::until("the topics are read", wait::SOON, || {
        walpost.get("/connectors").status == 200
    });
    // What a class does not know changes nothing, whatever other classes make of it.
    let connector = scene.connector().set("topics", "left-over");
    let created = send(&mut walpost, "POST", "/connectors/", &connector.json());
    assert_eq!(created.status, 201, "{}", created.body);
    assert_eq!(created.json()["type"], "source");
    let again = send(&mut walpost, "POST", "/connectors", &connector.json());
    assert_eq!(again.status, 409, "{}", again.body);
    let running = is("RUNNING", &["RUNNING"]);
    wait::until("it runs", wait::SOON, || {
        walpost.get(&format!("{path}/status")).status == 200
            && states(&mut walpost, &name) == running
    });
    let mut tail = scene.tail("order");
    scene.event("k", 1);
    tail.at_least(1);

    // Somebody's tool has masked what it took for a secret, and sends it back.
    let stored = format!("{path}/config");
    let mut config = send(&mut walpost, "GET", &stored, "").json();
    let password = config["database.password"].clone();
    let elsewhere = [("Host", "elsewhere:8083")];
    let port = walpost.port();
    let shown = http::send(port, "GET", &stored, &elsewhere, "")
        .unwrap()
        .json();
    assert_eq!(
        shown["database.password"], "******",
        "for one who may not write"
    );
    config["database.password"] = json!("******");
    config["poll.interval.ms"] = json!(100);
    let changed = send(
        &mut walpost,
        "PUT",
        &format!("{path}/config"),
        &config.to_string(),
    );
    assert_eq!(changed.status, 200, "{}", changed.body);
    assert_eq!(changed.json()["config"]["database.password"], password);
    let invalid = send(
        &mut walpost,
        "PATCH",
        &format!("{path}/config"),
        r#"{"slot.name":"No Slot"}"#,
    );
    assert_eq!(invalid.status, 400, "{}", invalid.body);
    scene.event("k", 2);
    tail.exactly(2);

    walpost.allow("the connector is deleted");
    assert_eq!(send(&mut walpost, "DELETE", &path, "").status, 204);
    let statement = format!("SELECT pg_drop_replication_slot('{name}')");
    walpost.wait_complaint(&["slot remains", "disk is full", &statement]);
    assert_eq!(walpost.get(&path).status, 404);
    wait::until("its slot is free", wait::SOON, || {
        scene.walsender().is_none()
    });
}

/// Sends a request over TLS, with a password or without; gives the whole answer.
pub(crate) fn ask_safely(
    authority: &Authority,
    port: u16,
    request: &str,
    login: Option<&str>,
) -> String {
    let mut command = plain("openssl");
    command
        .args(["s_client", "-quiet", "-verify_return_error", "-CAfile"])
        .arg(authority.certificate())
        .args(["-connect", &format!("127.0.0.1:{port}")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut client = command.spawn().expect("openssl is installed");
    let login = login.map(|login| {
        let encoded = base64::prelude::BASE64_STANDARD.encode(login);
        format!("Authorization: Basic {encoded}\r\n")
    });
    let login = login.unwrap_or_default();
    let text = format!("{request} HTTP/1.1\r\nHost: localhost\r\n{login}\r\n");
    let mut input = client.stdin.take().unwrap();
    input.write_all(text.as_bytes()).unwrap();
    let output = client.wait_with_output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_interface_can_ask_for_a_login_and_speak_tls() {
    let (scene, authority) = (Scene::new("rest"), Authority::new());
    let identity = authority.sign("localhost", "127.0.0.1");
    let folder = tempfile::tempdir().unwrap();
    let (store, users) = (folder.path().join("store.pem"), folder.path().join("users"));
    let read = |path| std::fs::read_to_string(path).unwrap();
    std::fs::write(&store, read(&identity.key) + &read(&identity.certificate)).unwrap();
    std::fs::write(&users, "ann=first\n").unwrap();
    let sample = indented_block("docs/security.md", "rest.extension.classes=")
        .replace(":8083", "127.0.0.1:0")
        .replace(":8084", &format!(":{}", ports::free()))
        .replace("/etc/walpost/rest.pem", store.to_str().unwrap())
        .replace("/etc/walpost/users", users.to_str().unwrap());
    let mut worker = scene.worker();
    for line in sample.lines() {
        let (property, value) = line.split_once('=').unwrap();
        worker = worker.set(property, value);
    }
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
    let port = walpost.port();
    let status = |request: &str, login| {
        let answer = ask_safely(&authority, port, request, login);
        answer.get(9..12).unwrap_or_default().to_owned()
    };
    assert_eq!(status("GET /metrics", None), "200");
    assert_eq!(status("GET /health/live", None), "200");
    for path in ["/", "/status", "/connectors/", "/nowhere"] {
        assert_eq!(status(&format!("GET {path}"), None), "401", "{path}");
    }
    assert_eq!(status("GET /connectors", Some("ann:first")), "200");
    assert_eq!(status("GET /connectors", Some("ann:second")), "401");
    // A changed password counts at once.
    std::fs::write(&users, "ann=second\n").unwrap();
    assert_eq!(status("GET /connectors", Some("ann:second")), "200");
    assert_eq!(status("GET /connectors", Some("ann:first")), "401");
}
