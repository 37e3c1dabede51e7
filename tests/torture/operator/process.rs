//! One process of walpost, which a round can hold in its snapshot.

use serde_json::Value;

use super::deployment::Deployment;
use crate::support::advice::{describe, exit_message};
use crate::support::cleanup::Signal;
use crate::support::pause::{Pause, Pauses};
use crate::support::table_oracle::problems;
use crate::support::{Walpost, http, wait};

/// Begins the only alarm that asks for no operator.
pub(super) const AUTOMATIC_RECOVERY: &str = "an automatic recovery";

pub(super) struct Process {
    pub(super) walpost: Walpost,
    snapshot_pause: Option<Pause>,
}

impl Process {
    pub(super) fn start(deployment: &Deployment<'_>, holds_snapshot: bool) -> Self {
        let pauses = Pauses::new();
        let snapshot_pause = holds_snapshot.then(|| pauses.at("snapshot_batch"));
        let mut arguments = deployment.files().map(str::to_owned).to_vec();
        if deployment.plan.keeps_running {
            arguments.push("--keep-running".to_owned());
        }
        let mut walpost =
            Walpost::start_files(arguments, &[pauses.variable()]).allowing_any_warning();
        // A process that listens also handles signals.
        walpost.port();
        Self {
            walpost,
            snapshot_pause,
        }
    }

    pub(super) fn stop(&mut self, is_killed: bool) {
        if self.walpost.is_running() {
            self.walpost.signal(if is_killed {
                Signal::KILL
            } else {
                Signal::TERM
            });
            self.snapshot_pause = None;
            self.walpost.wait_exit(wait::SOON);
        }
    }

    /// `/status`, or null after an exit.
    fn status(&mut self) -> Value {
        http::get(self.walpost.port(), "/status").map_or(Value::Null, |answer| answer.json())
    }

    pub(super) fn is_streaming(&mut self) -> bool {
        self.status()["connectors"][0]["state"] == "streaming"
    }

    pub(super) fn is_held(&self) -> bool {
        self.snapshot_pause.as_ref().is_some_and(Pause::is_reached)
    }

    /// Whether it has exited, or gets no further without an operator.
    pub(super) fn is_stopped(&mut self) -> bool {
        !self.walpost.is_running()
            || problems(&self.status()).iter().any(|problem| {
                problem["level"] == "failed"
                    || (problem["fails_readiness"] == true && problem["steps"][0].is_object())
            })
    }

    /// Waits for `condition`, or for a stop.
    pub(super) fn wait_until(&mut self, what: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        wait::until(what, wait::SOON, || condition(self) || self.is_stopped());
    }

    /// Lets a snapshot read so many times, and waits until the connector is held again or streams.
    pub(super) fn advance(&mut self, reads: u8) {
        for read in 0..=reads {
            self.wait_until("the connector starts", |process| {
                process.is_held() || process.is_streaming()
            });
            if read < reads && self.is_held() {
                self.snapshot_pause.as_ref().unwrap().step();
            }
        }
    }

    /// Describes an exit, each problem that needs an operator, and an automatic recovery.
    pub(super) fn alarms(&mut self) -> Vec<String> {
        if !self.walpost.is_running() {
            return vec![exit_message(&mut self.walpost)];
        }
        let status = self.status();
        let mut alarms = Vec::new();
        for problem in problems(&status) {
            if problem["level"] == "attention" || problem["level"] == "failed" {
                alarms.push(describe(problem));
            }
        }
        let recovery = &status["connectors"][0]["recoveries"]["last"];
        if !recovery.is_null() {
            alarms.push(format!("{AUTOMATIC_RECOVERY}: {recovery}"));
        }
        alarms
    }
}
