//! `walpost snapshot`: starts, stops or lists the incremental snapshots of a running connector.

use serde_json::{Value, json};

use super::connector_api::ConnectorApi;
use super::snapshot_keys::snapshot_keys;
use super::snapshot_wait::wait_for_all;
use super::status::text;
use super::worker_url;
use crate::cli::snapshot::Snapshot;
use crate::common::error::Failure;

/// The exit code if a table is refused, or its snapshot has not completed.
pub(super) const INCOMPLETE: u8 = 3;

/// Returns the output and the exit code.
pub(crate) async fn snapshot(options: &Snapshot) -> Result<(String, u8), Failure> {
    let url = worker_url::or_default(options.url.as_deref());
    let api = ConnectorApi::new(&url, &options.connector);
    if options.tables.is_empty() && !options.stop {
        if options.wait {
            return wait_for_all(async || api.snapshot_listing().await).await;
        }
        return Ok((render_listing(&api.snapshot_listing().await?), 0));
    }
    if let Some(path) = &options.keys {
        return snapshot_keys(&api, options, path).await;
    }
    let body = json!({ "tables": options.tables, "condition": options.condition });
    let route = if options.stop {
        "snapshots/stop"
    } else {
        "snapshots"
    };
    let receipt = api.post(route, &body).await?.into_body()?;
    let mut output = text(&receipt, "message") + "\n";
    let mut is_complete = receipt["refused"][0].is_null();
    let tables = receipt["tables"].as_array().cloned().unwrap_or_default();
    if options.wait {
        let snapshots = api.wait_for_snapshots(&tables).await?;
        is_complete &= snapshots.iter().all(|it| it["state"] == "completed");
        output += &render(&snapshots);
    }
    Ok((output, if is_complete { 0 } else { INCOMPLETE }))
}

/// Renders the response to `GET …/snapshots`.
pub(super) fn render_listing(listing: &Value) -> String {
    let load = render_load(&listing["initial_load"]);
    let snapshots = listing["snapshots"].as_array().cloned().unwrap_or_default();
    if snapshots.is_empty() && !load.is_empty() {
        return load;
    }
    load + &render(&snapshots)
}

/// Returns a line for an incremental initial snapshot, if there is one.
pub(super) fn render_load(load: &Value) -> String {
    if load.is_null() {
        return String::new();
    }
    format!(
        "initial snapshot  {}  {} rows  {} of {} tables\n",
        text(load, "state"),
        load["rows"],
        load["tables_done"],
        load["tables"]
    )
}

pub(super) fn render(snapshots: &[Value]) -> String {
    if snapshots.is_empty() {
        return "no incremental snapshots\n".to_owned();
    }
    let lines = snapshots.iter().map(|it| {
        let [table, state, cause] = ["table", "state", "cause"].map(|member| text(it, member));
        let deletes = it["deletes"].as_u64().filter(|count| *count > 0);
        let deletes = deletes.map_or_else(String::new, |count| format!(", {count} deletes"));
        let line = format!("{table}  {state}  {} rows{deletes}  {cause}", it["rows"]);
        line.trim_end().to_owned() + "\n"
    });
    lines.collect()
}
