//! The latest actions that operators have requested from this process, and their results.
//!
//! They are kept apart from a connector's reports, which end with its configuration, and in which
//! errors would displace them.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::recent::{MAX_ENTRIES, RecentActivity};
use crate::common::redact::redact;
use crate::observability::clock::Now;

pub(super) const ACTION_KIND: &str = "action";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OperatorAction {
    Pause,
    Resume,
    Stop,
    Restart,
    Replay,
    Discard,
    Repair,
    Snapshot,
    StopSnapshot,
}

impl OperatorAction {
    fn label(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Replay => "replay",
            Self::Discard => "discard",
            Self::Repair => "repair",
            Self::Snapshot => "snapshot request",
            Self::StopSnapshot => "snapshot stop",
        }
    }

    fn runbook(self) -> &'static str {
        match self {
            Self::Pause | Self::Resume | Self::Stop => "docs/metrics.md#actions",
            Self::Restart => "docs/cli.md#restart-a-connector",
            Self::Replay | Self::Discard => "docs/dead-letter-queue.md#list-replay-and-discard",
            Self::Repair => "docs/recovery-reference.md#repair",
            Self::Snapshot | Self::StopSnapshot => "docs/incremental-snapshots.md#progress",
        }
    }
}

#[derive(Debug)]
struct ActionEntry {
    action: OperatorAction,
    /// When the action ended or, until then, when it began.
    at: Instant,
    result: Option<String>,
}

/// The latest actions of each connector, the newest first.
#[derive(Debug, Default)]
pub(crate) struct ActionLog(Mutex<HashMap<String, VecDeque<Arc<Mutex<ActionEntry>>>>>);

impl ActionLog {
    /// Lists `action` as in progress until the returned value reports its result.
    pub(crate) fn begin(&self, connector: &str, action: OperatorAction) -> RunningAction {
        let entry = Arc::new(Mutex::new(ActionEntry {
            action,
            at: Instant::now(),
            result: None,
        }));
        let mut connectors = self.0.lock();
        let entries = connectors.entry(connector.to_owned()).or_default();
        entries.push_front(Arc::clone(&entry));
        entries.truncate(MAX_ENTRIES);
        RunningAction(entry)
    }

    pub(crate) fn forget(&self, connector: &str) {
        self.0.lock().remove(connector);
    }

    pub(crate) fn list(&self, connector: &str) -> Vec<RecentActivity> {
        let now = Now::read();
        let connectors = self.0.lock();
        let entries = connectors.get(connector).into_iter().flatten();
        entries
            .map(|entry| {
                let entry = entry.lock();
                let result = entry.result.as_deref().unwrap_or("is in progress");
                RecentActivity {
                    kind: ACTION_KIND.to_owned(),
                    text: format!("{} {result}", entry.action.label()),
                    runbook: entry.action.runbook().to_owned(),
                    seconds_ago: now.since(entry.at).as_secs_f64(),
                }
            })
            .collect()
    }
}

/// Reports the result of an action. It belongs with the work, which may outlast its request.
pub(crate) struct RunningAction(Arc<Mutex<ActionEntry>>);

impl RunningAction {
    /// `result` must have no key or payload, because every client may read it.
    pub(crate) fn succeeded(self, result: impl fmt::Display) {
        self.end(&format!("succeeded: {result}"));
    }

    pub(crate) fn failed(self, cause: impl fmt::Display) {
        self.end(&format!("failed: {cause}"));
    }

    /// Keeps the first result.
    fn end(&self, result: &str) {
        let mut entry = self.0.lock();
        if entry.result.is_none() {
            entry.at = Instant::now();
            entry.result = Some(redact(result).replace('\n', "; "));
        }
    }
}

impl Drop for RunningAction {
    fn drop(&mut self) {
        self.end("has an unknown result, and may still take effect");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(log: &ActionLog, connector: &str) -> Vec<String> {
        let listed = log.list(connector).into_iter();
        listed.map(|activity| activity.text).collect()
    }

    #[test]
    fn each_action_is_listed_once_with_its_latest_state() {
        let log = ActionLog::default();
        let discard = log.begin("orders", OperatorAction::Discard);
        assert_eq!(texts(&log, "orders"), ["discard is in progress"]);
        for _ in 0..2 {
            log.begin("orders", OperatorAction::Replay)
                .succeeded("replayed 1\nwarning: late");
        }
        drop(log.begin("orders", OperatorAction::Repair));
        discard.failed("timed out");
        let expected = [
            "repair has an unknown result, and may still take effect",
            "replay succeeded: replayed 1; warning: late",
            "replay succeeded: replayed 1; warning: late",
            "discard failed: timed out",
        ];
        assert_eq!(texts(&log, "orders"), expected);
        assert!(log.list("other").is_empty());

        for _ in 0..MAX_ENTRIES {
            drop(log.begin("orders", OperatorAction::Pause));
        }
        assert_eq!(log.list("orders").len(), MAX_ENTRIES);
        log.forget("orders");
        assert!(log.list("orders").is_empty());
    }
}
