//! Avro with a real schema registry. Confluent's Python client is the independent reader and writer.

mod access;
mod changes;
mod evolution;
mod expansion;
mod gateway;
mod golden;
mod java;
mod recovery;
mod registered;
mod registries;
mod sink;
mod source;
mod trust;

use serde_json::{Value, json};

use crate::support::plain::plain;
use crate::support::registry::{CONFLUENT_API, Registry, installed};
use crate::support::{Connector, Record, Scene};

/// Runs `client.py`.
fn python(action: &str, input: &Value) -> Value {
    let url = Registry::shared().url(CONFLUENT_API);
    script("client.py", &[action, &url, &input.to_string()])
}

/// Runs a Python script of this directory, which prints JSON.
fn script(name: &str, arguments: &[&str]) -> Value {
    let output = plain("python3")
        .env("PYTHONPATH", installed("drivers/avro"))
        .arg(format!(
            "{}/tests/it/avro/{name}",
            env!("CARGO_MANIFEST_DIR")
        ))
        .args(arguments)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).unwrap()
}

/// `[key, value]` of each record.
fn decoded(records: &[Record]) -> Value {
    let records = records
        .iter()
        .map(|record| json!([record.topic, record.key, record.value]));
    python("read", &records.collect())
}

fn expanded(scene: &Scene, port: u16) -> Connector {
    scene
        .connector()
        .confluent_avro(port)
        .router("table.expand.json.payload", "true")
}

fn with_dead_letters(connector: Connector) -> Connector {
    let topic = format!("{}-letters", connector.name);
    connector
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &topic)
        .set("errors.deadletterqueue.topic.replication.factor", "1")
        .set("errors.retry.delay.max.ms", "500")
}

/// Inserts the events in one transaction.
fn insert(scene: &mut Scene, key: &str, payloads: &[Value]) {
    let rows: Vec<_> = payloads
        .iter()
        .map(|payload| format!("('order', '{key}', '{payload}')"))
        .collect();
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload) values {}",
        rows.join(",")
    ));
}

fn subject(scene: &Scene, side: &str) -> String {
    format!("{}-{side}", scene.topic("order"))
}
