//! Checks that the status of a connector with change events is true: if it is `well`, the folded topics equal
//! their tables, and otherwise its commands make them so.

pub(crate) mod advice;
mod fold;

use std::collections::BTreeMap;
use std::time::Instant;

use serde_json::Value;

use super::{Connector, Scene, Walpost, http, wait};
use advice::Shell;
use fold::Fold;

/// No record may have a column of this name.
pub(crate) const HIDDEN_COLUMN: &str = "secret";

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

/// How often the status may ask for commands. A changed key takes several steps.
const MAX_PASSES: usize = 3;

/// Turns a scene's connector into one whose records the oracle can read, for an existing publication.
pub(crate) fn configure(connector: Connector) -> Connector {
    connector
        .without("transforms")
        .without("transforms.outbox.type")
        .without("transforms.outbox.route.topic.replacement")
        .without("table.include.list")
        .set("change.events", "true")
        .set("publication.autocreate.mode", "disabled")
        .set("key.converter", JSON_CONVERTER)
        .set("key.converter.schemas.enable", "false")
        .set("value.converter", JSON_CONVERTER)
        .set("value.converter.schemas.enable", "false")
}

pub(crate) struct TableOracle {
    fold: Fold,
}

impl TableOracle {
    pub(crate) fn new(scene: &Scene) -> Self {
        Self {
            fold: Fold::new(scene),
        }
    }

    pub(crate) fn records_read(&self) -> u64 {
        self.fold.records_read
    }

    /// Waits for the automatic snapshots and comparisons, and runs no command. Describes one difference, or else the
    /// false alarm, of each table that has any.
    pub(crate) fn differences(
        &mut self,
        scene: &mut Scene,
        walpost: &mut Walpost,
        tables: &[String],
    ) -> Result<BTreeMap<String, String>, String> {
        let began = Instant::now();
        let mut status = settle(scene, walpost)?;
        while !is_settled(&status) || !status["connectors"][0]["pending_comparisons"].is_null() {
            if began.elapsed() > 2 * wait::SOON {
                return Err(format!("a comparison does not end: {status}"));
            }
            wait::pause(began);
            status = walpost.get("/status").json();
        }
        let mut differences = self.fold.differences(scene, tables);
        for mark in list(&status["connectors"][0]["marked_tables"]) {
            let label = mark["table"].as_str().unwrap();
            if let Some(table) = tables
                .iter()
                .find(|table| label == format!("public.{table}"))
            {
                differences
                    .entry(table.clone())
                    .or_insert(format!("the status has {mark}"));
            }
        }
        Ok(differences)
    }

    /// Judges these `tables` of the schema `public`, and returns how many of them the commands have repaired.
    /// The connector must have confirmed the last write.
    pub(crate) fn check(
        &mut self,
        scene: &mut Scene,
        walpost: &mut Walpost,
        tables: &[String],
    ) -> Result<usize, String> {
        let mut shell = Shell::default();
        let mut repaired = 0;
        let mut passes = 0;
        loop {
            let status = settle(scene, walpost).map_err(|text| shell.with_transcript(&text))?;
            let verdict = &status["verdict"];
            let is_well = verdict["level"] == "well";
            let marks = list(&status["connectors"][0]["marked_tables"]);
            let differences = self.fold.differences(scene, tables);
            // Another table's mark is no excuse, although its command may repair this table too.
            for (table, difference) in &differences {
                let label = format!("public.{table}");
                if is_well || !marks.iter().any(|it| it["table"] == label) {
                    let text = format!(
                        "the status does not report {label}, although {difference}: {verdict}"
                    );
                    return Err(shell.with_transcript(&text));
                }
            }
            if is_well {
                return Ok(repaired);
            }
            if passes == MAX_PASSES {
                let text = format!(
                    "its commands do not clear the status: {verdict}; differences: {differences:?}"
                );
                return Err(shell.with_transcript(&text));
            }
            passes += 1;
            repaired = differences.len().max(repaired);
            let commands = problems(&status)
                .iter()
                .flat_map(advice::commands)
                .collect();
            let followed = shell.follow(scene, walpost, commands);
            followed.map_err(|text| shell.with_transcript(&text))?;
        }
    }
}

/// Waits until the connector has seen today's catalog, and only an operator can change its status. Returns
/// `/status`.
pub(crate) fn settle(scene: &Scene, walpost: &mut Walpost) -> Result<Value, String> {
    // Any request for snapshots lists the tables, which saves the wait for the periodic check.
    let path = format!("/connectors/{}/snapshots/stop", scene.name);
    let headers = [("content-type", "application/json")];
    let port = walpost.port();
    wait::until("the connector lists its tables", wait::SOON, || {
        let answer = http::send(port, "POST", &path, &headers, r#"{"tables": ["absent"]}"#);
        answer.is_some_and(|it| it.status == 200)
    });
    let began = Instant::now();
    loop {
        let status = walpost.get("/status").json();
        if is_settled(&status) {
            return Ok(status);
        }
        if began.elapsed() > wait::SOON {
            return Err(format!(
                "a snapshot does not end, or a problem has no command: {status}"
            ));
        }
        wait::pause(began);
    }
}

fn is_settled(status: &Value) -> bool {
    let connector = &status["connectors"][0];
    let has_ended = |it: &Value| it["state"] == "completed" || it["state"] == "stopped";
    let marks = list(&connector["marked_tables"]);
    has_queued_its_snapshots(connector)
        && matches!(
            status["verdict"]["level"].as_str(),
            Some("well" | "attention")
        )
        && list(&connector["incremental_snapshots"])
            .iter()
            .all(has_ended)
        && marks.iter().all(|it| it["awaits_snapshot"] != true)
        && problems(status)
            .iter()
            .all(|it| !advice::commands(it).is_empty())
}

/// Only the stream's first listing queues the snapshot of a table that is new at a start.
pub(crate) fn has_queued_its_snapshots(connector: &Value) -> bool {
    connector["state"] == "streaming" && connector["is_listing_tables"] != true
}

pub(crate) fn problems(status: &Value) -> &[Value] {
    list(&status["verdict"]["connectors"][0]["problems"])
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}
