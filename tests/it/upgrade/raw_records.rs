//! What a sink with `:headers`, `:value` and `apply.id.header` stores: the headers and the value of a waiting event
//! and of a dead-letter record, the digest of a value that is not JSON, and the id header of its record history.

use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};

use super::fixtures::Stored;
use super::replay;
use super::scenario::{self, wait_body};
use crate::sink::{Writer, expect_effects};
use crate::support::command::run_files;
use crate::support::{Connector, Postgres, Scene, Walpost, random, wait};

pub(super) const FILE: &str = "raw-records.json";

/// A replay keeps this header only if the dead-letter record counts it among the event's own.
const ERROR_HEADER: &str = "__connect.errors.topic";

fn database(postgres: Arc<Postgres>, name: &str, release: &Path) -> Scene {
    let mut scene = scenario::database(postgres, name, release);
    scene.sql("alter table effect add headers jsonb, add value bytea");
    scene
}

fn sink(scene: &Scene) -> Connector {
    let statement = "insert into effect (event_id, headers, value) values (:id, :headers, :value)";
    scenario::sink(scene)
        .set("apply.statement", statement)
        .set("apply.id.header", "event-id")
}

/// An id is its key and its version.
fn send(writer: &Writer, ids: &[&'static str]) {
    for &id in ids {
        let (key, version) = id.split_at(1);
        let headers = [
            ("event-id", id),
            ("version", version),
            (ERROR_HEADER, "own"),
        ];
        let headers = headers.map(|(name, value)| (name, value.as_bytes()));
        writer.raw(&headers, |record| record.key(key).payload(id));
    }
}

/// A1 and C1 are applied, A3 waits for A2, and B1 is in the DLQ.
pub(super) fn record(release: &Path) {
    let mut scene = database(Postgres::private(&[]), &random::name("release"), release);
    scene.sql("alter table effect add check (event_id <> 'B1')");
    send(&Writer::new(&scene, 1), &["A1", "A3", "B1", "C1"]);
    let sink = sink(&scene);
    let mut walpost = Walpost::start(&scene.worker(), &[&sink]).allowing("dead-letter");
    expect_effects(&mut scene, 2);
    let path = format!("/connectors/{}/dead-letters", sink.name);
    wait_body(&mut walpost, &path, "B1");
    walpost.stop();
    let tables = ["inbox", "inbox_aggregate", "inbox_waiting"];
    Stored::collect(&mut scene, &tables, true).write(&release.join(FILE));
}

#[test]
fn the_headers_and_values_that_any_release_has_kept_are_applied() {
    for file in replay::recordings(FILE) {
        let release = file.parent().unwrap();
        let mut scene = Stored::read(&file).restore(|server, name| database(server, name, release));
        let sink = sink(&scene);
        run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&sink]).expect(0);
        // With another digest, C1 would be an id collision. A forgotten id header would cause a warning too.
        send(&Writer::to(&scene, "loan"), &["C1", "A2"]);
        let mut walpost = Walpost::start(&scene.worker(), &[&sink]);
        expect_effects(&mut scene, 3);
        wait::until("only C1 is a duplicate", wait::SOON, || {
            walpost.metrics().sum("walpost_duplicate_events_total", &[]) == 1.0
        });
        walpost.stop();

        let sql = "select headers::text, value from effect order by place";
        let rows = scene.client().query(sql, &[]).unwrap();
        for (row, id) in rows.iter().zip(["B1", "A2", "A3"]) {
            let headers: Value = serde_json::from_str(row.get(0)).unwrap();
            let expected = json!({ "event-id": id, "version": &id[1..], "eventType": "LoanChanged", ERROR_HEADER: "own" });
            assert_eq!(headers, expected);
            assert_eq!(row.get::<_, &[u8]>(1), id.as_bytes());
        }
    }
}
