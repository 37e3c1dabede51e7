//! Collects each connector's state and statistics for the status summary, from this process and
//! from the cluster's other workers.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use tokio::task::JoinSet;

use super::peers::{PeerError, Peers};
use crate::common::diagnostic::ConnectorFiles;
use crate::config::EditedFile;
use crate::observability::{ConnectorStatus, Direction};
use crate::worker::herder::{Herder, Kind, Refusal, State, Status};
use crate::worker::verdict::{ObservedConnector, figures};

pub(super) fn statuses(herder: &Herder) -> Result<Vec<Status>, Refusal> {
    let names = herder.names()?.into_iter();
    // A connector that is deleted concurrently is omitted.
    Ok(names
        .filter_map(|name| herder.status_or_starting(&name).ok())
        .collect())
}

/// Keeps the connectors that the `connector` parameters of `query` name. If there is no such parameter,
/// or one names an unknown connector, keeps all, so that the client sees what runs here instead.
pub(super) fn selected(mut statuses: Vec<Status>, query: &str) -> Vec<Status> {
    let values = query
        .split('&')
        .filter_map(|it| it.strip_prefix("connector="));
    let names = BTreeSet::from_iter(values.map(|it| percent_decode_str(it).decode_utf8_lossy()));
    let is_selected = |status: &Status| names.contains(status.name.as_str());
    let found = statuses.iter().filter(|it| is_selected(it)).count();
    if found > 0 && found == names.len() {
        statuses.retain(is_selected);
    }
    statuses
}

/// Pairs each of `statuses` with the connector's statistics, which are fetched from the worker that
/// runs it.
pub(super) async fn see(
    herder: &Herder,
    statuses: Vec<Status>,
    peers: &Peers,
) -> Vec<ObservedConnector> {
    see_with_edits(herder, statuses, peers, Vec::new())
        .await
        .connectors
}

/// Fetches one connector's statistics from the worker that runs it, with the client's credentials.
pub(super) async fn connector_figures(
    herder: &Herder,
    peers: &Peers,
    name: &str,
) -> Result<ConnectorStatus, Refusal> {
    let status = herder.status_or_starting(name)?;
    let mut seen = see(herder, vec![status], peers).await;
    seen.remove(0).figures.map_err(Refusal::Failed)
}

/// Some connectors, and the edited files that concern them.
pub(super) struct Gathered {
    pub(super) connectors: Vec<ObservedConnector>,
    pub(super) edited_files: Vec<EditedFile>,
}

/// As [`see`], and adds the edited files of the workers that it asks to this process's `edited_files`.
pub(super) async fn see_with_edits(
    herder: &Herder,
    statuses: Vec<Status>,
    peers: &Peers,
    mut edited_files: Vec<EditedFile>,
) -> Gathered {
    let own = figures::own(herder.observability());
    // After the figures, so that it covers each failure that they show.
    let is_process_exiting = herder.is_exiting();
    let mut asked = JoinSet::new();
    let mut by_worker = BTreeMap::from([(herder.worker_id().to_owned(), Ok(own))]);
    let cluster = herder.opened_cluster();
    let workers = workers_of(&statuses, |sink| {
        cluster.map_or_else(Vec::new, |cluster| cluster.sink_workers(sink))
    });
    for worker in workers {
        if worker != herder.worker_id() {
            asked.spawn(ask(peers.clone(), worker));
        }
    }
    let mut answers = asked.join_all().await;
    answers.sort_by(|one, other| one.worker.cmp(&other.worker));
    let is_cluster = !answers.is_empty();
    for answer in answers {
        if let Some(cluster) = cluster {
            cluster.record_status_request(&answer.worker, answer.figures.is_ok());
        }
        // The last worker of a stopped task, or an earlier worker of a sink, may be long gone. It
        // holds no partition then.
        let is_gone = matches!(answer.figures, Err(PeerError::Unreachable))
            && !has_running_task(&statuses, &answer.worker);
        if is_gone {
            continue;
        }
        by_worker.insert(answer.worker, answer.figures);
        edited_files.extend(answer.edited_files);
    }
    let connectors: Vec<ObservedConnector> = statuses
        .into_iter()
        .map(|status| {
            let worker = status.owner().to_owned();
            ObservedConnector {
                figures: of(&by_worker, &worker, &status.name),
                worker: is_cluster.then_some(worker),
                failure_code: herder.failure_code(&status.name),
                is_from_file: herder.has_files(),
                is_process_exiting,
                files: config_files(herder, &status.name),
                status,
            }
        })
        .collect();
    edited_files.retain(|edit| {
        edit.affects_all_connectors
            || connectors
                .iter()
                .any(|seen| seen.files.connector == edit.file)
    });
    Gathered {
        connectors,
        edited_files,
    }
}

/// Returns the connectors that this worker owns, and its share of each sink. It asks no other
/// worker, so that a scrape never waits. The list is empty until the cluster's topics are read.
pub(super) fn see_own(herder: &Herder) -> Vec<ObservedConnector> {
    let worker = herder.worker_id();
    let own = figures::own(herder.observability());
    let by_worker = BTreeMap::from([(worker.to_owned(), Ok(own))]);
    let is_process_exiting = herder.is_exiting();
    let mut seen = Vec::new();
    for status in statuses(herder).unwrap_or_default() {
        let figures = of(&by_worker, worker, &status.name);
        let is_sink = figures
            .as_ref()
            .is_ok_and(|it| it.direction == Direction::Sink);
        if is_sink || status.owner() == worker {
            seen.push(ObservedConnector {
                figures,
                worker: None,
                failure_code: herder.failure_code(&status.name),
                is_from_file: herder.has_files(),
                is_process_exiting,
                files: config_files(herder, &status.name),
                status,
            });
        }
    }
    seen
}

/// Returns the workers whose status may have a problem of these connectors. A sink also runs in the
/// workers that its status does not name.
fn workers_of(statuses: &[Status], sink_workers: impl Fn(&str) -> Vec<String>) -> BTreeSet<String> {
    let mut workers = BTreeSet::new();
    for status in statuses {
        workers.insert(status.owner().to_owned());
        for task in &status.tasks {
            workers.insert(task.standing.worker_id.clone());
        }
        if status.kind == Kind::Sink {
            workers.extend(sink_workers(&status.name));
        }
    }
    workers
}

fn has_running_task(statuses: &[Status], worker: &str) -> bool {
    let mut tasks = statuses.iter().flat_map(|status| &status.tasks);
    tasks.any(|task| task.standing.worker_id == worker && task.standing.state == State::Running)
}

fn config_files(herder: &Herder, name: &str) -> ConnectorFiles {
    // The connector may just have been deleted.
    let definition = herder.definition_of(name).ok();
    let file = definition.as_ref().and_then(|files| files.connector_path());
    ConnectorFiles {
        worker: definition.and_then(|files| files.worker_path()),
        is_clustered: file.is_none(),
        connector: file.unwrap_or_else(|| name.to_owned()),
    }
}

type PeerFigures = Result<Vec<ConnectorStatus>, PeerError>;
type FiguresByWorker = BTreeMap<String, PeerFigures>;

struct PeerAnswer {
    worker: String,
    figures: PeerFigures,
    edited_files: Vec<EditedFile>,
}

/// The member of `/status` that a worker without an edited file omits.
#[derive(Deserialize)]
struct PeerEdits {
    edited_files: Vec<EditedFile>,
}

async fn ask(peers: Peers, worker: String) -> PeerAnswer {
    let status = peers.status(&worker).await;
    let edits = status
        .as_ref()
        .ok()
        .and_then(|body| serde_json::from_slice::<PeerEdits>(body).ok());
    PeerAnswer {
        worker,
        figures: status.and_then(|body| figures::parse(&body).ok_or(PeerError::Unreadable)),
        edited_files: edits.map(|edits| edits.edited_files).unwrap_or_default(),
    }
}

/// Returns the statistics that `worker` has reported for connector `name`, merged with those of the
/// other workers. The error explains to the user why they are unavailable.
fn of(by_worker: &FiguresByWorker, worker: &str, name: &str) -> Result<ConnectorStatus, String> {
    let all = by_worker
        .get(worker)
        .unwrap_or(&Err(PeerError::Unreachable))
        .as_ref();
    let all = all.map_err(|error| format!("Its worker {worker} {error}."))?;
    let found = all.iter().find(|figures| figures.name == name);
    let missing = || format!("Its worker {worker} does not report this connector.");
    let mut figures = found.cloned().ok_or_else(missing)?;
    let others = by_worker.iter().filter(|(other, _)| *other != worker);
    let others = others.flat_map(|(_, all)| all.iter().flatten());
    for other in others.filter(|other| other.name == name) {
        figures.merge(other);
    }
    // A sink runs in every worker, so a missing status may hide its only problem.
    if figures.direction == Direction::Sink && figures.reported_problems.is_empty() {
        for (other, answer) in by_worker {
            match answer {
                Ok(_) | Err(PeerError::Foreign) => {}
                Err(error) => return Err(format!("Its worker {other} {error}.")),
            }
        }
    }
    Ok(figures)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::log::LogCode;
    use crate::observability::{Problem, Severity};
    use crate::worker::verdict::Verdict;
    use crate::worker::verdict::tests::{seen, working};

    #[test]
    fn a_connector_in_a_worker_with_an_unreadable_status_is_not_well() {
        for (direction, owner, expected) in [
            (Direction::Source, "peer", Severity::Attention),
            (Direction::Sink, "peer", Severity::Attention),
            (Direction::Sink, "here", Severity::Attention),
            (Direction::Source, "here", Severity::Well),
        ] {
            let by_worker = BTreeMap::from([
                ("here".to_owned(), Ok(vec![working(direction)])),
                ("peer".to_owned(), Err(PeerError::Unreadable)),
            ]);
            let mut connector = seen("orders", State::Running, working(direction));
            connector.figures = of(&by_worker, owner, "orders");
            let verdict = Verdict::new(Ok(&[connector]), None);
            assert_eq!(verdict.level, expected, "{direction:?} on {owner}");
            if expected != Severity::Well {
                let problem = &verdict.connectors[0].problems[0];
                assert_eq!(problem.code, LogCode::StatusUnavailable);
                assert!(problem.remedy.contains("worker peer sends"), "{problem:?}");
            }
        }
    }

    #[test]
    fn a_sink_that_is_stuck_in_a_worker_without_a_task_is_not_well() {
        let mut connector = seen("orders", State::Running, working(Direction::Sink));
        let workers =
            |status: &Status| workers_of(std::slice::from_ref(status), |_| vec!["peer".to_owned()]);
        assert!(!workers(&connector.status).contains("peer"), "a source");
        connector.status.kind = Kind::Sink;

        let mut by_worker = FiguresByWorker::new();
        for worker in workers(&connector.status) {
            let mut figures = working(Direction::Sink);
            if worker == "peer" {
                let mut stall = Problem::new("stalled", "", LogCode::SinkStalled);
                stall.is_obstacle = true;
                figures.reported_problems.push(stall);
            }
            by_worker.insert(worker, Ok(vec![figures]));
        }
        connector.figures = of(&by_worker, connector.status.owner(), "orders");
        let verdict = Verdict::new(Ok(&[connector]), None);
        assert_eq!(verdict.level, Severity::Stalled);
    }

    #[test]
    fn the_last_event_and_the_delivery_time_of_a_sink_cover_every_worker() {
        // The age of the last event, the event rate and the delivery time.
        for (here, peer, expected) in [
            ((90.0, 0.0, 5.0), (1.0, 2.0, 1.0), (1.0, 1.0)),
            ((90.0, 0.0, 5.0), (70.0, 0.0, 1.0), (70.0, 1.0)),
            ((1.0, 1.0, 5.0), (2.0, 3.0, 1.0), (1.0, 2.0)),
        ] {
            let mut by_worker = FiguresByWorker::new();
            by_worker.insert("idle".to_owned(), Ok(vec![working(Direction::Sink)]));
            for (worker, (age, rate, seconds)) in [("here", here), ("peer", peer)] {
                let mut figures = working(Direction::Sink);
                figures.last_delivered_seconds_ago = Some(age);
                figures.events_per_second = rate;
                figures.recent_delivery_seconds = Some(seconds);
                by_worker.insert(worker.to_owned(), Ok(vec![figures]));
            }
            for owner in by_worker.keys() {
                let merged = of(&by_worker, owner, "orders").unwrap();
                assert_eq!(merged.last_delivered_seconds_ago, Some(expected.0));
                assert_eq!(merged.recent_delivery_seconds, Some(expected.1));
            }
        }
    }

    #[test]
    fn the_lag_that_failed_workers_have_measured_counts_once() {
        let mut by_worker = FiguresByWorker::new();
        for (worker, lag, has_failed) in [
            ("a", 4, false),
            ("b", 9, true),
            ("c", 5, false),
            ("d", 9, true),
        ] {
            let mut figures = working(Direction::Sink);
            figures.sink.lag_records = Some([("orders".to_owned(), lag)].into());
            figures.sink.is_lag_total = has_failed;
            by_worker.insert(worker.to_owned(), Ok(vec![figures]));
        }
        for owner in by_worker.keys() {
            let merged = of(&by_worker, owner, "orders").unwrap();
            assert_eq!(merged.sink.lag_records.unwrap()["orders"], 9, "{owner}");
        }
    }

    #[test]
    fn a_sink_is_not_well_without_the_status_of_a_worker_that_may_run_it() {
        for (error, is_known) in [
            (PeerError::Unreachable, false),
            (PeerError::Unverified, false),
            (PeerError::Unauthorized, false),
            (PeerError::Foreign, true),
        ] {
            let by_worker = BTreeMap::from([
                ("here".to_owned(), Ok(vec![working(Direction::Sink)])),
                ("peer".to_owned(), Err(error)),
            ]);
            let figures = of(&by_worker, "here", "orders");
            assert_eq!(figures.is_ok(), is_known, "{error}");
        }
    }
}
