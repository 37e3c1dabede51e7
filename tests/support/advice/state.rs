//! Waits until only an operator can change a connector's state.

use std::time::{Duration, Instant};

use postgres::Client;
use serde_json::Value;

use super::Step;
use crate::support::sentinel::Sentinel;
use crate::support::table_oracle::{has_queued_its_snapshots, list, problems};
use crate::support::{Walpost, http, wait};

/// Allows for one interval of the background verification that `walpost init` configures.
const SETTLES_WITHIN: Duration = Duration::from_secs(90);

pub(crate) enum State {
    /// The connector is ready, and has delivered all commits and snapshots. This is its `/status`.
    Delivering(Value),
    /// The process has exited, or the connector has failed or is not ready.
    Stopped { message: String, steps: Vec<Step> },
}

/// Waits for a lasting state. A connector that has not failed gets time to notice the steps that were `taken`.
pub(crate) fn settle(
    walpost: &mut Walpost,
    client: &mut Client,
    taken: &[Step],
) -> Result<State, String> {
    let port = walpost.port();
    let sentinel = Sentinel::place(client);
    let began = Instant::now();
    let mut has_checked_catalog = false;
    while walpost.is_running() {
        let is_passed = sentinel.is_passed(client) == Some(true);
        let status = http::get(port, "/status").map_or(Value::Null, |answer| answer.json());
        if let Some(stopped) = stop(&status, taken) {
            return Ok(stopped);
        }
        if status["connectors"][0]["state"] == "streaming" {
            if !has_checked_catalog {
                walpost.check_catalog();
                has_checked_catalog = true;
            } else if is_passed && is_idle(&status, taken) {
                return Ok(State::Delivering(status));
            }
        }
        if began.elapsed() > SETTLES_WITHIN {
            return Err(format!(
                "the connector does not catch up, or has a problem without a further step: {}",
                status["verdict"]
            ));
        }
        wait::pause(began);
    }
    wait_for_disconnect(client);
    let message = exit_message(walpost);
    let steps = Step::logged_in(&message);
    Ok(State::Stopped { message, steps })
}

/// The error with which the process has exited.
pub(crate) fn exit_message(walpost: &mut Walpost) -> String {
    let status = walpost.wait_exit(wait::SOON);
    let last = walpost.complaints().pop().unwrap_or_default();
    let Ok(record) = serde_json::from_str::<Value>(&last) else {
        return format!("{status}: {last}");
    };
    let texts = ["message", "error"].map(|member| record[member].as_str().unwrap_or_default());
    format!("{status}: {}", texts.join(" "))
}

/// The sessions of a process keep its slot and its lock for a moment after its end.
pub(crate) fn wait_for_disconnect(client: &mut Client) {
    let query = "select not exists (select from pg_stat_activity
                 where datname = current_database() and application_name like 'walpost%')";
    wait::until("walpost's sessions end", wait::SOON, || {
        client.query_one(query, &[]).unwrap().get(0)
    });
}

fn stop(status: &Value, taken: &[Step]) -> Option<State> {
    for problem in problems(status) {
        // The operator believes it, and waits for the exit.
        if describe(problem).contains("The process is exiting") {
            return None;
        }
        let steps = Step::listed_in(problem);
        let has_new_step = steps
            .iter()
            .any(|step| step.is_remedy() && !step.is_among(taken));
        if problem["level"] == "failed" || (problem["fails_readiness"] == true && has_new_step) {
            let message = describe(problem);
            return Some(State::Stopped { message, steps });
        }
    }
    None
}

/// A problem of `/status` in one line.
pub(crate) fn describe(problem: &Value) -> String {
    ["code", "title", "cause", "next_step"]
        .map(|member| problem[member].as_str().unwrap_or_default())
        .join(" | ")
}

/// Whether the connector is ready, and has no snapshot or comparison ahead that changes its status.
fn is_idle(status: &Value, taken: &[Step]) -> bool {
    let connector = &status["connectors"][0];
    let awaits_comparison = problems(status).iter().any(|problem| {
        let steps = Step::listed_in(problem);
        match problem["code"].as_str() {
            Some("events_may_be_missing") => steps.is_empty(),
            // The connector notices a repair only in its next comparison.
            Some("events_missing") => steps.iter().all(|step| step.is_among(taken)),
            _ => false,
        }
    });
    !awaits_comparison
        && has_queued_its_snapshots(connector)
        && problems(status)
            .iter()
            .all(|problem| problem["level"] == "attention" && problem["fails_readiness"] != true)
        && list(&connector["incremental_snapshots"])
            .iter()
            .all(|snapshot| {
                matches!(
                    snapshot["state"].as_str(),
                    Some("completed" | "stopped" | "failed")
                )
            })
        && list(&connector["marked_tables"])
            .iter()
            .all(|table| table["awaits_snapshot"] != true)
}
