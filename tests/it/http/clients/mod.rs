//! Programs that manage the connectors of a real Connect worker manage ours.

use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::cluster::takeover::distributed;
use crate::http::rest::send;
use crate::support::plain::plain;
use crate::support::{Scene, Walpost, services, wait};

/// A distributed worker without connectors, whose topics are read.
fn worker(scene: &Scene) -> Walpost {
    let mut walpost = Walpost::start(&distributed(scene), &[]).allowing("the connector is deleted");
    wait::until("the topics are read", wait::SOON, || {
        walpost.get("/connectors").status == 200
    });
    walpost
}

/// Has `program` lead a connector through its whole life, in which it publishes one event.
fn live(language: &str, program: impl FnOnce(String, &Scene) -> Command) {
    let mut scene = Scene::new("clients");
    scene.create_slot();
    scene.event("k", 1);
    let mut walpost = worker(&scene);
    let address = format!("http://127.0.0.1:{}", walpost.port());
    let Output {
        status,
        stdout,
        stderr,
    } = program(address, &scene).output().unwrap();
    let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(
        status.success() && said(&stdout).ends_with("done\n"),
        "{language}: {}{}",
        said(&stdout),
        said(&stderr)
    );
    assert_eq!(scene.records("order").len(), 1);
    walpost.stop();
}

#[test]
fn a_client_in_java_leads_a_connector_through_its_life() {
    let drivers = services::drivers("java");
    live("java", |address, scene| {
        let mut java = plain("java");
        java.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
            .arg(drivers.join("libs/*"))
            .arg(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/tests/it/http/clients/Life.java"
            ))
            .args([address, format!("{} & more", scene.name)]);
        for (property, value) in scene.connector().properties() {
            java.args([property, value]);
        }
        java
    });
}

#[test]
fn a_client_in_python_leads_a_connector_through_its_life() {
    let drivers = services::drivers("python");
    live("python", |address, scene| {
        let config: Value = serde_json::from_str(&scene.connector().json()).unwrap();
        let mut python = plain("python3");
        python
            .env("PYTHONPATH", drivers)
            .arg(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/tests/it/http/clients/life.py"
            ))
            .args([address, format!("{} für alle", scene.name)])
            .arg(config["config"].to_string());
        python
    });
}

/// Operators and Terraform look first, write only what differs, and compare again: whatever was added or
/// left out would have them write for ever.
#[test]
fn who_compares_what_is_there_with_what_is_wanted_comes_to_rest() {
    let scene = Scene::new("clients");
    let mut walpost = worker(&scene);
    let mut ask = |method: &str, path: &str, body: Value| -> (u16, Value) {
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let answer = send(&mut walpost, method, path, &body);
        (
            answer.status,
            serde_json::from_str(&answer.body).unwrap_or_default(),
        )
    };
    let path = format!("/connectors/{}", scene.name);
    let config = format!("{path}/config");
    let mut wanted: Value = serde_json::from_str(&scene.connector().json()).unwrap();
    assert_eq!(ask("GET", &config, Value::Null).0, 404);
    // Not meant to run yet.
    wanted["initial_state"] = json!("stopped");
    assert_eq!(ask("POST", "/connectors", wanted.clone()).0, 201);
    let mut wanted = wanted["config"].take();
    wanted["name"] = json!(scene.name);
    assert_eq!(ask("GET", &config, Value::Null), (200, wanted.clone()));

    wanted["tasks.max"] = json!("1");
    wanted["unknown.to.walpost"] = json!("yes");
    let (code, info) = ask("PUT", &config, wanted.clone());
    assert_eq!((code, &info["config"]), (200, &wanted));
    assert_eq!(ask("GET", &config, Value::Null), (200, wanted.clone()));
    let status = format!("{path}/status");
    wait::until("it is stopped", wait::SOON, || {
        ask("GET", &status, Value::Null).1["connector"]["state"] == "STOPPED"
    });
    assert_eq!(ask("PUT", &format!("{path}/resume"), Value::Null).0, 202);
    wait::until("it runs", wait::SOON, || {
        ask("GET", &status, Value::Null).1["tasks"][0]["state"] == "RUNNING"
    });
    let logger = "/admin/loggers/io.debezium?scope=cluster";
    assert_eq!(ask("PUT", logger, json!({ "level": "INFO" })).0, 204);
    assert_eq!(ask("DELETE", &path, Value::Null).0, 204);
    wait::until("it is gone", wait::SOON, || {
        ask("GET", &status, Value::Null).0 == 404
    });
    walpost.stop();
}
