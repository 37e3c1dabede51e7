//! `walpost snapshot --wait` without a table: waits until a connector has no unfinished snapshot.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::connector_api::WaitLog;
use super::snapshot::{INCOMPLETE, render_listing, render_load};
use crate::common::error::{Class, Failure};
use crate::observability::{InitialLoad, SnapshotPhase, TableSnapshot};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long the connector may be unreachable, stopped or a standby, as it is around a restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// The response to `GET …/snapshots`.
#[derive(Deserialize)]
struct Listing {
    connector_state: String,
    /// The status warns that Kafka may lack records, for example of a skipped row or a withheld table.
    #[serde(default)]
    may_lack_rows: bool,
    /// A table that the initial snapshot has left to an incremental one may not be queued yet.
    #[serde(default)]
    is_listing_tables: bool,
    initial_load: Option<InitialLoad>,
    snapshots: Vec<TableSnapshot>,
}

/// Polls `list`, and returns the output and the exit code.
pub(super) async fn wait_for_all(
    list: impl AsyncFn() -> Result<Value, Failure>,
) -> Result<(String, u8), Failure> {
    let mut seen_at = Instant::now();
    let mut log = WaitLog::default();
    loop {
        let listing = list().await;
        if let Ok(body) = &listing
            && let Some(snapshots) = body["snapshots"].as_array()
        {
            log.report(snapshots);
        }
        match listing.and_then(|body| outcome(&body)) {
            Ok(Some(outcome)) => return Ok(outcome),
            Ok(None) => seen_at = Instant::now(),
            Err(failure) => {
                if failure.class() != Class::Retriable || seen_at.elapsed() >= RESTART_TIMEOUT {
                    return Err(failure);
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// `None` while a snapshot may be unfinished. Only a streaming connector knows that none is.
fn outcome(body: &Value) -> Result<Option<(String, u8)>, Failure> {
    let listing = Listing::deserialize(body).map_err(|_| {
        Failure::config("--wait without --table needs the URL of walpost 0.7 or later")
    })?;
    match listing.connector_state.as_str() {
        "streaming" if !listing.is_listing_tables => {}
        state @ ("standby" | "stopped") => {
            return Err(Failure::retriable(format!(
                "this process does not stream the connector, whose state is {state}; see `walpost status`"
            )));
        }
        _ => return Ok(None),
    }
    let mut states = Vec::from_iter(listing.snapshots.iter().map(|it| it.state));
    states.extend(listing.initial_load.map(|it| it.state));
    if !states.iter().all(|state| state.has_ended()) {
        return Ok(None);
    }
    if listing.may_lack_rows || states.contains(&SnapshotPhase::Failed) {
        let output =
            render_listing(body) + "Kafka may lack rows or deletes; see `walpost status`\n";
        return Ok(Some((output, INCOMPLETE)));
    }
    let output = render_load(&body["initial_load"]) + "no snapshot is in progress\n";
    Ok(Some((output, 0)))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use serde_json::json;

    use super::*;

    fn listing(connector: &str, load: Option<&str>, table: &str) -> Value {
        let load = load.map(|state| {
            json!({ "state": state, "tables": 2, "tables_done": 1, "tables_failed": 0, "rows": 7 })
        });
        let snapshot = json!({ "table": "public.orders", "state": table, "rows": 1 });
        json!({ "connector_state": connector, "initial_load": load, "snapshots": [snapshot] })
    }

    #[test]
    fn only_a_streaming_connector_without_unfinished_snapshots_ends_the_wait() {
        for (connector, load, table, expected) in [
            ("starting", None, "completed", None),
            ("snapshotting", None, "completed", None),
            ("retrying", Some("completed"), "completed", None),
            ("streaming", Some("running"), "failed", None),
            ("streaming", Some("completed"), "queued", None),
            ("streaming", Some("completed"), "stopped", Some(0)),
            ("streaming", None, "completed", Some(0)),
            ("streaming", Some("failed"), "stopped", Some(INCOMPLETE)),
            ("streaming", None, "failed", Some(INCOMPLETE)),
        ] {
            let body = listing(connector, load, table);
            let code = outcome(&body).unwrap().map(|(_, code)| code);
            assert_eq!(code, expected, "{body}");
        }
        let mut unlisted = listing("streaming", None, "completed");
        unlisted["is_listing_tables"] = true.into();
        assert_eq!(outcome(&unlisted).unwrap(), None);
        let mut abandoned = listing("streaming", None, "completed");
        abandoned["may_lack_rows"] = true.into();
        assert_eq!(outcome(&abandoned).unwrap().unwrap().1, INCOMPLETE);
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_outlasts_a_late_restart() {
        let polls = Cell::new(0);
        let list = async || match polls.replace(polls.get() + 1) {
            0..100 => Ok(listing("streaming", Some("running"), "running")),
            100..120 => Err(Failure::retriable("connection refused")),
            _ => Ok(listing("streaming", Some("completed"), "completed")),
        };
        assert_eq!(wait_for_all(list).await.unwrap().1, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_cannot_know_the_end_is_an_error() {
        for (body, class) in [
            (listing("standby", None, "completed"), Class::Retriable),
            (listing("stopped", None, "completed"), Class::Retriable),
            (json!({ "snapshots": [] }), Class::Config),
        ] {
            let failure = wait_for_all(async || Ok(body.clone())).await.unwrap_err();
            assert_eq!(failure.class(), class, "{body}");
        }
    }
}
