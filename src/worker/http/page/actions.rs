//! The web UI's buttons that pause, resume and restart a connector, with their confirmation texts.

use super::ObservedConnector;
use super::words::{bytes, duration};
use crate::observability::{ConnectorStatus, Direction};
use crate::worker::herder::{Kind, State};
use crate::worker::http::connect::encoded;

/// A button of the web UI, with the REST request that it sends after the user has confirmed the
/// described effect.
#[derive(Debug)]
pub(super) struct Action {
    pub(super) label: &'static str,
    pub(super) method: &'static str,
    /// The path of the button's REST request, relative to the root of the web UI.
    pub(super) path: String,
    pub(super) effect: String,
}

/// Returns the buttons that apply to a connector in its current state.
pub(super) fn actions(seen: &ObservedConnector) -> Vec<Action> {
    let name = encoded(&seen.status.name);
    let action = |label, method, verb, effect| Action {
        label,
        method,
        path: format!("connectors/{name}/{verb}"),
        effect,
    };
    let state = seen.status.connector.state;
    let failed = seen
        .status
        .tasks
        .iter()
        .any(|task| task.standing.state == State::Failed);
    match state {
        _ if seen.is_process_exiting => Vec::new(),
        State::Paused | State::Stopped => {
            vec![action("Resume", "PUT", "resume", resume(seen, state))]
        }
        _ if failed => vec![action(
            "Restart",
            "POST",
            "restart",
            seen.with_file_advice(RESTART_FAILED),
        )],
        State::Unassigned => Vec::new(),
        _ => vec![
            action("Pause", "PUT", "pause", pause(seen)),
            action(
                "Restart",
                "POST",
                "restart",
                seen.with_file_advice(&restart(seen)),
            ),
        ],
    }
}

const RESTART_FAILED: &str = "The connector restarts from its stored offset. It fails again \
                              unless the cause is fixed.";

fn direction(seen: &ObservedConnector) -> Option<Direction> {
    match &seen.figures {
        Ok(figures) => Some(figures.direction),
        Err(_) => (seen.status.kind == Kind::Sink).then_some(Direction::Sink),
    }
}

fn pause(seen: &ObservedConnector) -> String {
    let extent = if seen.is_from_file {
        "The pause is not stored. It ends when you resume the connector or restart the process, and \
         other processes are not paused."
    } else {
        "The pause is stored. It lasts on all workers until you resume the connector, also if they restart."
    };
    format!("{} {extent}", pause_effect(seen))
}

fn pause_effect(seen: &ObservedConnector) -> String {
    let is_standby = seen.figures.as_ref().is_ok_and(ConnectorStatus::is_standby);
    if is_standby && seen.is_from_file {
        return "This process is a standby, so the active process keeps publishing.".to_owned();
    }
    match direction(seen) {
        Some(Direction::Sink) => {
            "The sink stops applying events; records stay in Kafka. Nothing is lost.".to_owned()
        }
        Some(Direction::Reconciliation) => "Reconciliation stops.".to_owned(),
        _ => {
            let source = seen.figures.as_ref().ok().map(|figures| &figures.source);
            let slot = source.and_then(|source| source.slot.as_ref());
            let held = slot.and_then(|slot| slot.retained_bytes).map(bytes);
            let limit = source
                .and_then(|source| source.wal_limit_bytes())
                .map(bytes);
            let held = match (held, limit) {
                (Some(held), Some(limit)) => format!(": currently {held}, with a limit of {limit}"),
                (Some(held), None) => format!(": currently {held}, limited only by disk space"),
                _ => String::new(),
            };
            format!(
                "The connector stops publishing and keeps its slot, so no standby takes over. \
                 During the pause, Postgres retains all WAL{held}."
            )
        }
    }
}

fn resume(seen: &ObservedConnector, state: State) -> String {
    let lag = seen
        .figures
        .as_ref()
        .ok()
        .and_then(|figures| figures.source.delivered_lag().seconds);
    let behind = lag.filter(|lag| *lag > 1.0).map(duration);
    let behind = behind.map_or(String::new(), |lag| format!(" Its lag is {lag}."));
    let begins = match state {
        State::Stopped => "The connector starts from its stored offset.",
        _ => "The connector resumes where it was paused.",
    };
    format!("{begins}{behind}")
}

fn restart(seen: &ObservedConnector) -> String {
    match direction(seen) {
        Some(Direction::Reconciliation) => {
            "Any running reconciliation is canceled, and a new one starts.".to_owned()
        }
        Some(Direction::Sink) => {
            "The sink finishes its current batch and restarts from there.".to_owned()
        }
        _ => "The connector finishes its current transaction and restarts from there. Nothing is \
              lost, and a standby may take over."
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::verdict::tests::{seen, working};

    #[test]
    fn a_paused_connector_can_be_resumed() {
        let paused = seen("orders", State::Paused, working(Direction::Source));
        assert_eq!(actions(&paused)[0].label, "Resume");
    }

    #[test]
    fn a_pause_outlasts_the_process_only_in_cluster_mode() {
        for direction in [
            Direction::Source,
            Direction::Sink,
            Direction::Reconciliation,
        ] {
            let mut running = seen("orders", State::Running, working(direction));
            for (is_from_file, text) in [(true, "restart the process"), (false, "pause is stored")]
            {
                running.is_from_file = is_from_file;
                let effect = &actions(&running)[0].effect;
                assert!(effect.contains(text), "{effect}");
            }
        }
    }
}
