//! Incremental snapshots.

mod changed;
mod debezium;
mod hidden_key;
mod incomplete;
mod keys;
mod load;
mod masked_offsets;
mod migrated;
mod partition_keys;
mod requests;
mod routine;
mod rule;
mod source_time;
mod tables;
mod writers;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{connector, json, tail};
use crate::support::http::{self, Answer};
use crate::support::{Connector, Record, Scene, Walpost, wait};

const PLACEHOLDER: &str = "__debezium_unavailable_value";

/// Without an initial snapshot, so that only an incremental one publishes the existing rows. Placeholders are
/// the harder case for its chunks.
fn without_rows(scene: &Scene) -> Connector {
    super::with_placeholder(connector(scene)).set("snapshot.mode", "no_data")
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_streaming();
    walpost
}

fn post(scene: &Scene, walpost: &mut Walpost, action: &str, body: &Value) -> Answer {
    let path = format!("/connectors/{}/snapshots{action}", scene.name);
    let headers = [("content-type", "application/json")];
    // A stalled machine may outlast the wait for the offset.
    wait::value("the request is answered", wait::SOON, || {
        http::send(walpost.port(), "POST", &path, &headers, &body.to_string())
            .filter(|it| it.status < 500)
    })
}

fn request(scene: &Scene, walpost: &mut Walpost, table: &str) {
    let answer = post(
        scene,
        walpost,
        "",
        &json!({ "tables": [format!("public.{table}")] }),
    );
    assert_eq!(answer.status, 202, "{}", answer.body);
}

/// Waits until the table's snapshot meets `condition`, and returns it.
fn wait_for(
    scene: &Scene,
    walpost: &mut Walpost,
    table: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let (path, table) = (
        format!("/connectors/{}/snapshots", scene.name),
        format!("public.{table}"),
    );
    wait::value("the snapshot gets there", wait::SOON, || {
        let snapshots = walpost.get(&path).json();
        let found = snapshots["snapshots"]
            .as_array()?
            .iter()
            .find(|it| it["table"] == table)?;
        condition(found).then(|| found.clone())
    })
}

fn wait_completed(scene: &Scene, walpost: &mut Walpost, table: &str) -> Value {
    wait_for(scene, walpost, table, |it| {
        assert_ne!(it["state"], "failed", "{it}");
        it["state"] == "completed"
    })
}

fn wait_cause(scene: &Scene, walpost: &mut Walpost, table: &str, (state, cause): (&str, &str)) {
    let has_cause = |it: &Value| it["cause"].as_str().is_some_and(|it| it.contains(cause));
    wait_for(scene, walpost, table, |it| {
        it["state"] == state && has_cause(it)
    });
}

/// The rows that a consumer of one partition ends up with, each as JSON.
fn fold(records: &[Record]) -> Vec<String> {
    let (mut rows, mut deleted) = (BTreeMap::<String, Value>::new(), None);
    for record in records {
        let mut value = json(&record.value);
        match value["op"].as_str() {
            Some("t") => rows.clear(),
            Some("d") => deleted = rows.remove(record.key_text()),
            None => {}
            Some(op) => {
                let previous = match op {
                    "c" => deleted.take(),
                    _ => rows.remove(record.key_text()),
                };
                let mut row = value["after"].take();
                for (name, cell) in row.as_object_mut().unwrap() {
                    if let Some(previous) = previous.as_ref().filter(|_| *cell == PLACEHOLDER) {
                        *cell = previous[name].clone();
                    }
                }
                rows.insert(record.key_text().to_owned(), row);
            }
        }
    }
    let mut rows = Vec::from_iter(rows.values().map(Value::to_string));
    rows.sort();
    rows
}

/// Returns the records.
pub(super) fn assert_fold_is_table(scene: &mut Scene, table: &str) -> Vec<Record> {
    let records = tail(scene, table).complete().to_vec();
    let rows = scene
        .client()
        .query(&format!("select to_json(t)::text from {table} t"), &[])
        .unwrap();
    let rows = rows
        .iter()
        .map(|row| serde_json::from_str::<Value>(row.get(0)).unwrap());
    let (mut rows, folded) = (
        Vec::from_iter(rows.map(|row| row.to_string())),
        fold(&records),
    );
    rows.sort();
    for (folded, row) in folded.iter().zip(&rows) {
        assert!(folded == row, "{table}: {folded:.120} for {row:.120}");
    }
    assert_eq!(folded.len(), rows.len(), "{table}");
    records
}
