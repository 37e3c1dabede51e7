//! `walpost snapshot --wait` without a table: waits until a connector has no unfinished snapshot.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::connector_api::WaitLog;
use super::snapshot::{Outcome, render_load};
use crate::common::error::{Class, Failure};
use crate::observability::SnapshotPhase;
use crate::worker::http::snapshot_bodies::Listing;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long the connector may be unreachable, stopped or a standby, as it is around a restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// Polls `list` until the outcome is known.
pub(super) async fn wait_for_all(
    list: impl AsyncFn() -> Result<Listing, Failure>,
) -> Result<Outcome, Failure> {
    let mut seen_at = Instant::now();
    let mut log = WaitLog::default();
    loop {
        let listing = list().await;
        if let Ok(listing) = &listing {
            log.report(&listing.snapshots);
        }
        match listing.and_then(outcome) {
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
fn outcome(listing: Listing) -> Result<Option<Outcome>, Failure> {
    match listing.connector_state.as_str() {
        "streaming" if !listing.is_listing_tables => {}
        state @ ("standby" | "stopped") => {
            return Err(Failure::retriable(format!(
                "this process does not stream the connector, whose state is {state}"
            )));
        }
        _ => return Ok(None),
    }
    let mut states = Vec::from_iter(listing.snapshots.iter().map(|it| it.state));
    states.extend(listing.initial_load.as_ref().map(|it| it.state));
    if !states.iter().all(|state| state.has_ended()) {
        return Ok(None);
    }
    let is_incomplete = listing.may_lack_rows || states.contains(&SnapshotPhase::Failed);
    let mut outcome = Outcome::of_listing(listing);
    outcome.is_incomplete = is_incomplete;
    let message = if is_incomplete {
        "Kafka may lack rows or deletes; the connector's status has the cause"
    } else {
        outcome.text = render_load(outcome.initial_load.as_ref());
        "no snapshot is in progress"
    };
    Ok(Some(outcome.with_message(message.to_owned())))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use serde_json::{Value, json};

    use super::*;

    fn listing(connector: &str, load: Option<&str>, table: &str) -> Value {
        let load = load.map(|state| {
            json!({ "state": state, "tables": 2, "tables_done": 1, "tables_failed": 0, "rows": 7 })
        });
        let snapshot = json!({ "table": "public.orders", "state": table, "rows": 1 });
        json!({ "connector_state": connector, "initial_load": load, "snapshots": [snapshot] })
    }

    fn parse(body: &Value) -> Listing {
        serde_json::from_value(body.clone()).unwrap()
    }

    fn is_incomplete(body: &Value) -> Option<bool> {
        outcome(parse(body)).unwrap().map(|it| it.is_incomplete)
    }

    #[test]
    fn only_a_streaming_connector_without_unfinished_snapshots_ends_the_wait() {
        for (connector, load, table, expected) in [
            ("starting", None, "completed", None),
            ("snapshotting", None, "completed", None),
            ("retrying", Some("completed"), "completed", None),
            ("streaming", Some("running"), "failed", None),
            ("streaming", Some("completed"), "queued", None),
            ("streaming", Some("completed"), "stopped", Some(false)),
            ("streaming", None, "completed", Some(false)),
            ("streaming", Some("failed"), "stopped", Some(true)),
            ("streaming", None, "failed", Some(true)),
        ] {
            let body = listing(connector, load, table);
            assert_eq!(is_incomplete(&body), expected, "{body}");
        }
        let mut unlisted = listing("streaming", None, "completed");
        unlisted["is_listing_tables"] = true.into();
        assert_eq!(is_incomplete(&unlisted), None);
        let mut abandoned = listing("streaming", None, "completed");
        abandoned["may_lack_rows"] = true.into();
        assert_eq!(is_incomplete(&abandoned), Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_outlasts_a_late_restart() {
        let polls = Cell::new(0);
        let list = async || match polls.replace(polls.get() + 1) {
            0..100 => Ok(parse(&listing("streaming", Some("running"), "running"))),
            100..120 => Err(Failure::retriable("connection refused")),
            _ => Ok(parse(&listing("streaming", Some("completed"), "completed"))),
        };
        assert!(!wait_for_all(list).await.unwrap().is_incomplete);
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_cannot_know_the_end_is_an_error() {
        for state in ["standby", "stopped"] {
            let body = listing(state, None, "completed");
            let failure = wait_for_all(async || Ok(parse(&body))).await.unwrap_err();
            assert_eq!(failure.class(), Class::Retriable, "{body}");
        }
    }
}
