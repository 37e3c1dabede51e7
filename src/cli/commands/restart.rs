//! `walpost restart`: restarts a connector through the REST API, and reports whether it runs again.

use std::slice;
use std::time::{Duration, Instant};

use super::process::{self, Process};
use super::status::{NOT_WELL, fetch, render, render_connectors, verify_connectors};
use crate::cli::ListenerOptions;
use crate::common::diagnostic::Layout;
use crate::common::error::Failure;
use crate::common::log::{LogCode, progress};
use crate::observability::{RunStatus, Severity};
use crate::worker::verdict::{ConnectorVerdict, Verdict};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a state must last to count. A connector streams for a moment before it meets the same
/// poison event again, and the status shows a wait only after three seconds.
const SETTLED_SECONDS: f64 = 4.0;

const FILE_IS_NOT_READ: &str = "The connector keeps the settings that the process read at its start, \
                                so restart the process after you edit a file.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Streams,
    TakesSnapshot,
    Reconciles,
    Finished,
    StandsBy,
    Paused,
    Failed,
    TimedOut,
    /// The time is over, and the status shows no new run.
    NotBegun,
}

impl Outcome {
    /// What to say about connector `name`, and the exit code.
    fn report(self, name: &str) -> (String, u8) {
        let seconds = TIMEOUT.as_secs();
        let (words, code) = match self {
            Self::Streams => (", and streams again", 0),
            Self::TakesSnapshot => (", and takes its snapshot", 0),
            Self::Reconciles => (", and runs again", 0),
            Self::Finished => (", and has finished", 0),
            Self::StandsBy => (
                ", and stands by. Another process has the slot, and only its status shows whether events \
                 are delivered",
                0,
            ),
            Self::Paused => (", but stays paused", NOT_WELL),
            Self::Failed => (", but has failed", NOT_WELL),
            Self::TimedOut => {
                let text = format!("{name} was restarted, but does not stream after {seconds} s.");
                return (text, NOT_WELL);
            }
            Self::NotBegun => {
                let text = format!(
                    "The restart of {name} was accepted, but the status shows no new run after {seconds} s."
                );
                return (text, NOT_WELL);
            }
        };
        (format!("{name} was restarted{words}."), code)
    }
}

/// Returns the output and the exit code. `word` is the connector's file or name.
pub(crate) async fn restart(
    word: &str,
    options: &ListenerOptions,
) -> Result<(String, u8), Failure> {
    let process = process::for_one_connector(word, options).await?;
    let api = process.api(word)?;
    let name = api.connector();
    let (before, _) = fetch(&process).await?;
    verify_connectors(&process, slice::from_ref(&before))?;
    let connector = find(&before, name);
    let mut problems = connector.iter().flat_map(|connector| &connector.problems);
    // The route accepts the restart of these connectors, but starts nothing.
    if api.state().await? == "STOPPED"
        || problems.any(|note| note.code == LogCode::ConnectorUnsupported)
    {
        let text = Layout::stdout().paragraph(0, &format!("{name} was not restarted."));
        return Ok((text + &render(&before), NOT_WELL));
    }
    let earlier = connector.map(|connector| connector.runs.as_slice());
    let mut dismissed = connector.map(lost_events).unwrap_or_default();
    if !dismissed.is_empty() && !api.is_sink().await? {
        dismissed.clear();
    }
    let requested = Instant::now();
    progress!("requesting the restart, which waits for the connector to stop");
    api.restart().await?;
    let (outcome, verdict) = wait(&process, name, earlier.unwrap_or_default(), requested).await?;
    let (mut text, code) = render_outcome(outcome, &verdict, name, process.files.is_some());
    if !dismissed.is_empty() && outcome != Outcome::NotBegun {
        let sentence = format!("The restart has dismissed: {}.", dismissed.join("; "));
        text += &Layout::stdout().paragraph(0, &sentence);
    }
    Ok((text, code))
}

/// The titles of the warnings that the restart of a sink ends.
fn lost_events(connector: &ConnectorVerdict) -> Vec<&str> {
    connector
        .problems
        .iter()
        .filter(|note| note.code == LogCode::EventDropped || note.code == LogCode::DeadLettersLost)
        .map(|note| note.title.as_str())
        .collect()
}

/// Returns the output and the exit code.
fn render_outcome(
    outcome: Outcome,
    verdict: &Verdict,
    name: &str,
    is_from_file: bool,
) -> (String, u8) {
    let layout = Layout::stdout();
    let (sentence, code) = outcome.report(name);
    let mut text = layout.paragraph(0, &sentence);
    // The status names an edited file itself, but not a new secret in it.
    if is_from_file && verdict.edited_files.is_empty() {
        text += &layout.paragraph(0, FILE_IS_NOT_READ);
    }
    (text + &render_connectors(verdict), code)
}

fn find<'a>(verdict: &'a Verdict, name: &str) -> Option<&'a ConnectorVerdict> {
    let mut connectors = verdict.connectors.iter();
    connectors.find(|connector| connector.name == name)
}

/// Asks for the status until it shows the outcome of the restart, or the time is over.
async fn wait(
    process: &Process,
    name: &str,
    earlier: &[RunStatus],
    requested: Instant,
) -> Result<(Outcome, Verdict), Failure> {
    let deadline = Instant::now() + TIMEOUT;
    let mut shown = String::new();
    loop {
        let fetched = fetch(process).await;
        let (verdict, _) = fetched.map_err(|failure| failure.within("after the restart"))?;
        verify_connectors(process, slice::from_ref(&verdict))?;
        if let Some(outcome) = judge(&verdict, name, earlier, requested.elapsed()) {
            return Ok((outcome, verdict));
        }
        let has_begun = has_new_run(&verdict, name, earlier, requested.elapsed());
        if Instant::now() >= deadline {
            let outcome = if has_begun {
                Outcome::TimedOut
            } else {
                Outcome::NotBegun
            };
            return Ok((outcome, verdict));
        }
        let line = describe_wait(&verdict, name, has_begun);
        if line != shown {
            progress!("{line}");
            shown = line;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether `run` began before the restart, which was requested `elapsed` ago.
fn is_old(run: &RunStatus, earlier: &[RunStatus], elapsed: Duration) -> bool {
    // The age rules out another process behind a load balancer, which was not restarted.
    run.seconds > elapsed.as_secs_f64()
        || earlier.iter().any(|old| old.started_us == run.started_us)
}

fn has_new_run(verdict: &Verdict, name: &str, earlier: &[RunStatus], elapsed: Duration) -> bool {
    let runs = find(verdict, name).map(|connector| connector.runs.as_slice());
    runs.unwrap_or_default()
        .iter()
        .any(|run| !is_old(run, earlier, elapsed))
}

/// What the command waits for, with the problem that holds the connector up.
fn describe_wait(verdict: &Verdict, name: &str, has_begun: bool) -> String {
    let goal = if has_begun { "stream" } else { "start again" };
    let line = format!("waiting for the connector to {goal}");
    let mut notes = verdict.common_notes();
    if let Some(connector) = find(verdict, name) {
        notes.extend(&connector.problems);
    }
    let obstacle = notes
        .iter()
        .find(|note| matches!(note.level, Severity::Waiting | Severity::Stalled));
    match obstacle {
        Some(note) => format!("{line} ({})", note.title),
        None => line,
    }
}

/// Returns the outcome once `verdict` shows it. `earlier` has the runs from before the restart, which
/// was requested `elapsed` ago.
fn judge(
    verdict: &Verdict,
    name: &str,
    earlier: &[RunStatus],
    elapsed: Duration,
) -> Option<Outcome> {
    let connector = find(verdict, name)?;
    let runs = &connector.runs;
    if runs.iter().any(|run| is_old(run, earlier, elapsed)) {
        return None;
    }
    let active = runs.iter().find(|run| run.state != "standby");
    let run = active.or(runs.first())?;
    let notes = connector.problems.iter().chain(verdict.common_notes());
    let levels = Vec::from_iter(notes.map(|note| note.level));
    let has_failed = levels.contains(&Severity::Failed);
    let is_held_up =
        has_failed || levels.contains(&Severity::Stalled) || levels.contains(&Severity::Waiting);
    match run.state.as_str() {
        "stopped" if has_failed => Some(Outcome::Failed),
        "paused" => Some(Outcome::Paused),
        _ if is_held_up || run.state_seconds.min(run.seconds) < SETTLED_SECONDS => None,
        // An operator has stopped it in the meantime.
        "stopped" if levels.contains(&Severity::Paused) => None,
        "stopped" => Some(Outcome::Finished),
        "streaming" => Some(Outcome::Streams),
        "snapshotting" => Some(Outcome::TakesSnapshot),
        "reconciling" => Some(Outcome::Reconciles),
        "standby" => Some(Outcome::StandsBy),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn run(state: &str) -> Value {
        json!({ "started_us": 2, "seconds": 9.0, "state": state, "state_seconds": 5.0 })
    }

    /// The outcome ten seconds after the restart of the run with the id 1.
    fn outcome(runs: Value, level: Option<&str>) -> Option<Outcome> {
        let problems = Vec::from_iter(level.map(|level| json!({ "level": level })));
        let verdict = json!({ "level": "well", "connectors": [{ "name": "a", "runs": runs, "problems": problems }] });
        let earlier = RunStatus {
            started_us: 1,
            ..RunStatus::default()
        };
        let verdict = serde_json::from_value(verdict).unwrap();
        judge(&verdict, "a", &[earlier], Duration::from_secs(10))
    }

    #[test]
    fn only_a_settled_state_of_a_new_run_counts() {
        for (member, value) in [
            ("started_us", json!(1)),
            ("seconds", json!(11.0)),
            ("state_seconds", json!(1.0)),
        ] {
            let mut changed = run("streaming");
            changed[member] = value;
            assert_eq!(
                outcome(json!([changed, run("streaming")]), None),
                None,
                "{member}"
            );
        }
        assert_eq!(outcome(json!([]), Some("failed")), None);
        // A worker whose status is unavailable has no runs.
        assert_eq!(outcome(json!([]), Some("attention")), None);
    }

    fn verdict_with(runs: &[Value], problems: &[Value]) -> Verdict {
        let connector = json!({ "name": "a", "runs": runs, "problems": problems });
        serde_json::from_value(json!({ "level": "well", "connectors": [connector] })).unwrap()
    }

    #[test]
    fn only_a_connector_from_a_file_is_said_to_keep_its_settings() {
        let verdict = verdict_with(&[], &[]);
        for is_from_file in [true, false] {
            let (text, code) = render_outcome(Outcome::Streams, &verdict, "a", is_from_file);
            assert!(text.starts_with("a was restarted, and streams again.\n"));
            assert_eq!(text.contains(FILE_IS_NOT_READ), is_from_file);
            assert_eq!(code, 0);
        }
    }

    #[test]
    fn an_edited_file_is_named_in_place_of_the_general_sentence() {
        let edit =
            json!({ "message": { "summary": "file a.json was edited", "details": ["Restart."] } });
        let verdict = json!({ "level": "well", "edited_files": [edit] });
        let verdict = serde_json::from_value(verdict).unwrap();
        let (text, code) = render_outcome(Outcome::Streams, &verdict, "a", true);
        assert_eq!(
            text,
            "a was restarted, and streams again.\n  File a.json was edited\n    Restart.\n"
        );
        assert_eq!(code, 0);
    }

    #[test]
    fn without_a_new_run_the_connector_is_not_said_to_be_restarted() {
        let verdict = verdict_with(&[run("stopped")], &[]);
        assert!(has_new_run(&verdict, "a", &[], Duration::from_secs(10)));
        assert!(!has_new_run(&verdict, "a", &[], Duration::from_secs(8)));
        assert!(!has_new_run(&verdict_with(&[], &[]), "a", &[], TIMEOUT));
        let (text, code) = Outcome::NotBegun.report("a");
        assert!(text.contains("no new run") && !text.contains("was restarted"));
        assert_eq!(code, NOT_WELL);
    }

    #[test]
    fn the_wait_names_its_goal_and_its_obstacle() {
        let problems = [json!({ "level": "waiting", "title": "No Kafka" })];
        assert_eq!(
            describe_wait(&verdict_with(&[], &problems), "a", false),
            "waiting for the connector to start again (No Kafka)"
        );
        assert_eq!(
            describe_wait(&verdict_with(&[], &[]), "a", true),
            "waiting for the connector to stream"
        );
    }

    #[test]
    fn each_state_has_its_outcome() {
        for (states, level, expected) in [
            (&["streaming"][..], None, Some(Outcome::Streams)),
            (&["streaming"], Some("attention"), Some(Outcome::Streams)),
            (&["streaming"], Some("waiting"), None),
            // The status topic may still have the earlier failure.
            (&["streaming"], Some("failed"), None),
            (&["standby", "streaming"], None, Some(Outcome::Streams)),
            (&["standby"], None, Some(Outcome::StandsBy)),
            (&["snapshotting"], None, Some(Outcome::TakesSnapshot)),
            (&["reconciling"], None, Some(Outcome::Reconciles)),
            (&["paused"], Some("paused"), Some(Outcome::Paused)),
            (&["stopped"], Some("failed"), Some(Outcome::Failed)),
            (&["stopped"], Some("paused"), None),
            (&["stopped"], None, Some(Outcome::Finished)),
            (&["retrying"], None, None),
        ] {
            let runs = states.iter().map(|state| run(state)).collect();
            assert_eq!(outcome(runs, level), expected, "{states:?} {level:?}");
        }
    }
}
