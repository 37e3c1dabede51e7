//! Runs `walpost check` before a start, and compares its verdict with what the start then does.
//!
//! `check` must fail exactly if the start stops, or stops at an event that was already waiting. A write between
//! the two can bring a new reason to stop, but removes none. Only a failed check proves something then.

use std::fs::read_to_string;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{describe, exit_message};
use crate::support::cleanup::{self, Service};
use crate::support::command::{binary, no_secret};
use crate::support::plain::plain;
use crate::support::table_oracle::{list, problems};
use crate::support::{Walpost, http, logs, wait};

const EXIT_GAP: i32 = 3;
const EXIT_RETRIABLE: i32 = 5;

const UNPUBLISHED: &str = "table_not_published";

/// A start may deliver before its first check of the catalog has finished.
const STOPS_WITHIN: Duration = Duration::from_secs(20);

static AGREED_STOPS: AtomicU64 = AtomicU64::new(0);
static AGREED_DELIVERIES: AtomicU64 = AtomicU64::new(0);
static EXCEPTIONS: AtomicU64 = AtomicU64::new(0);
static CHECKS: AtomicU64 = AtomicU64::new(0);

/// What may happen from the check until the start has stopped or has caught up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meanwhile {
    Nothing,
    /// Or anything else that can only add a reason to stop.
    Writes,
}

/// Counts a case in which `check` and a start may differ. `src/admin/check/mod.rs` lists these cases.
fn tolerate_exception() {
    EXCEPTIONS.fetch_add(1, Ordering::Relaxed);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Delivers,
    Stops,
    /// By an exception, the result says nothing about the start.
    Unknown,
}

/// The result of `walpost check` for the next start of a process with one connector.
#[derive(Debug)]
pub(crate) struct Prediction {
    verdict: Verdict,
    has_unread_events: bool,
    /// The log codes of the failed checks.
    codes: Vec<String>,
    meanwhile: Meanwhile,
    /// A line for each finding.
    pub(crate) findings: String,
}

impl Prediction {
    /// Takes the `arguments` of `walpost run`. No process of the connector may be working.
    pub(crate) fn make(arguments: &[String], meanwhile: Meanwhile) -> Self {
        CHECKS.fetch_add(1, Ordering::Relaxed);
        let mut prediction = Self {
            verdict: Verdict::Unknown,
            has_unread_events: false,
            codes: Vec::new(),
            meanwhile,
            findings: String::new(),
        };
        let Some((code, report)) = run_check(arguments) else {
            tolerate_exception();
            return prediction;
        };
        let checks = list(&report["checks"]);
        for check in checks {
            let [result, subject, message] =
                ["result", "subject", "message"].map(|member| check[member].as_str().unwrap());
            prediction.findings += &format!("  {result} {subject}: {message}\n");
            prediction
                .codes
                .extend(check["code"].as_str().map(str::to_owned));
            prediction.has_unread_events |=
                result == "skip" && matches!(subject, "events" | "records");
        }
        let has_failed = checks.iter().any(|check| check["result"] == "fail");
        assert_eq!(
            has_failed,
            code != 0,
            "check has ended with {code}: {report}"
        );
        let lacks_only_features = checks
            .iter()
            .filter(|check| check["result"] == "fail")
            .all(|check| check["subject"] == "marking" || check["subject"] == "comparison");
        match code {
            0 => prediction.verdict = Verdict::Delivers,
            EXIT_RETRIABLE => tolerate_exception(),
            _ if lacks_only_features => tolerate_exception(),
            _ => prediction.verdict = Verdict::Stops,
        }
        prediction
    }

    pub(crate) fn is_stop(&self) -> bool {
        self.verdict == Verdict::Stops
    }

    /// Compares it with the process that was started next. `has_caught_up` says whether that has delivered all events
    /// that were waiting. A process that has neither done so nor stopped proves nothing.
    pub(crate) fn compare(&self, walpost: &mut Walpost, has_caught_up: bool) -> Result<(), String> {
        match self.verdict {
            Verdict::Unknown => Ok(()),
            Verdict::Stops => self.expect_stop(walpost, has_caught_up),
            Verdict::Delivers if has_caught_up => {
                AGREED_DELIVERIES.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Verdict::Delivers if self.meanwhile == Meanwhile::Writes => Ok(()),
            Verdict::Delivers => self.expect_no_stop(walpost),
        }
    }

    fn expect_stop(&self, walpost: &mut Walpost, has_caught_up: bool) -> Result<(), String> {
        let began = Instant::now();
        while Stop::of(walpost).is_none() {
            if !has_caught_up {
                return Ok(());
            }
            if self.codes.iter().all(|code| code == UNPUBLISHED)
                && problems(&status(walpost))
                    .iter()
                    .any(|problem| problem["code"] == UNPUBLISHED)
            {
                tolerate_exception();
                return Ok(());
            }
            if began.elapsed() > STOPS_WITHIN {
                return Err(format!(
                    "check has failed, but the start has delivered every event\n{}",
                    self.findings
                ));
            }
            wait::pause(began);
        }
        AGREED_STOPS.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn expect_no_stop(&self, walpost: &mut Walpost) -> Result<(), String> {
        let Some(stop) = Stop::of(walpost) else {
            return Ok(());
        };
        let is_exception = if stop.is_gap {
            self.findings.contains("tries the recovery again")
        } else {
            self.has_unread_events
        };
        if is_exception || stop.is_from_statement() {
            tolerate_exception();
        } else {
            return Err(format!(
                "check has passed, but the start has stopped: {}\n{}",
                stop.message, self.findings
            ));
        }
        Ok(())
    }

    /// How the predictions of this program have turned out.
    pub(crate) fn summary() -> String {
        let [checks, stops, deliveries, exceptions] =
            [&CHECKS, &AGREED_STOPS, &AGREED_DELIVERIES, &EXCEPTIONS]
                .map(|count| count.load(Ordering::Relaxed));
        format!(
            "check ran before {checks} starts, and predicted {stops} stops and {deliveries} deliveries; \
             {exceptions} were known exceptions, and the rest proved nothing"
        )
    }
}

/// Returns the exit code and the report. Returns `None` if `check` waits for the Kafka transaction of a killed process.
/// That would take until its timeout, and leave the start nothing to abort.
fn run_check(arguments: &[String]) -> Option<(i32, Value)> {
    let folder = cleanup::folder("check");
    let [stdout, stderr] = ["stdout", "stderr"].map(|name| folder.join(name));
    let mut command = plain(binary());
    command
        .args(["check", "--format", "json"])
        .args(arguments.iter().filter(|word| *word != "--keep-running"))
        .stdout(logs::open(&stdout))
        .stderr(logs::open(&stderr));
    let mut check = Service::start(&mut command, "KILL");
    let status = wait::value("check ends", 2 * wait::SOON, || {
        let is_waiting =
            read_to_string(&stderr).is_ok_and(|log| log.contains("open transaction hides"));
        let status = check.ended();
        (is_waiting || status.is_some()).then_some(status)
    });
    let Some(status) = status else {
        check.kill();
        return None;
    };
    let [report, log] = [stdout, stderr].map(|path| read_to_string(path).unwrap());
    no_secret(&report);
    no_secret(&log);
    match (status.code(), serde_json::from_str(&report)) {
        (Some(code), Ok(report)) => Some((code, report)),
        _ => panic!("check has ended with {status}, and without a report:\n{report}{log}"),
    }
}

/// `/status`, or null after an exit.
fn status(walpost: &mut Walpost) -> Value {
    http::get(walpost.port(), "/status").map_or(Value::Null, |answer| answer.json())
}

/// Why a process has exited, or its connector has failed.
struct Stop {
    message: String,
    is_gap: bool,
}

impl Stop {
    /// Whether a constraint or a function has rejected an event while a sink ran its statement.
    fn is_from_statement(&self) -> bool {
        self.message.contains(" violation: ") || self.message.contains(" raised an exception")
    }

    fn of(walpost: &mut Walpost) -> Option<Self> {
        if !walpost.is_running() {
            return Some(Self {
                is_gap: walpost.wait_exit(Duration::ZERO).code() == Some(EXIT_GAP),
                message: exit_message(walpost),
            });
        }
        let status = status(walpost);
        let problem = problems(&status)
            .iter()
            .find(|problem| problem["level"] == "failed")?;
        Some(Self {
            is_gap: status["connectors"][0]["last_error"]["class"] == "gap",
            message: describe(problem),
        })
    }
}
