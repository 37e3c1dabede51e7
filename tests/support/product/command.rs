//! Walpost's commands, run to their end.

use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::connector::{Connector, Worker, write_files};
use crate::support::plain::plain;
use crate::support::{kafka, postgres, timing, wait};

/// Text that must stay inside: passwords that the kit's servers really use, and a marker that
/// tests put into payloads, keys and headers of events that go wrong.
pub(crate) const PLANTED: [&str; 4] = [
    postgres::PASSWORD,
    kafka::PASSWORD,
    PAYLOAD_MARKER,
    "planted-",
];

/// Put this into an event to prove that no message repeats it.
pub(crate) const PAYLOAD_MARKER: &str = "planted-payload";

/// The binary under test: this build's, or `WALPOST_BIN`.
pub(crate) fn binary() -> PathBuf {
    std::env::var_os("WALPOST_BIN").map_or_else(
        || PathBuf::from(env!("CARGO_BIN_EXE_walpost")),
        PathBuf::from,
    )
}

/// Walpost, by way of a program that becomes it or starts it.
pub(super) fn through(program: &[String], arguments: &[String]) -> Command {
    let mut command = plain(&program[0]);
    command.args(&program[1..]).arg(binary()).args(arguments);
    command
}

/// What a command said and how it ended.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Finished {
    /// Both streams, for a search.
    pub(crate) fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Both streams, with each message in one line: an indented line is joined to the line above it.
    pub(crate) fn unwrapped(&self) -> String {
        unwrapped(&self.text())
    }

    /// Panics unless the command ended with `code`.
    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> Self {
        // The summary of `.ci/run` has only the first lines of a failure.
        let error = self.stderr.lines().find(|line| line.starts_with("error"));
        let error = error.unwrap_or_default();
        assert_eq!(self.code, Some(code), "{error}\n{self:#?}");
        self
    }

    /// Standard output, which must be one JSON value.
    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }

    /// The warnings of `walpost check`.
    pub(crate) fn warnings(&self) -> String {
        let findings = unwrapped(&self.stdout);
        let lines = findings.lines().filter(|it| it.starts_with("WARN "));
        lines.collect::<Vec<_>>().join("\n")
    }

    /// The findings of `walpost check`, each in one line.
    pub(crate) fn findings(&self) -> String {
        unwrapped(&self.stdout)
    }

    /// For each finding of `walpost check` whose first line has `text`, the statements of its steps as one script.
    /// Findings without a statement are left out.
    pub(crate) fn scripts(&self, text: &str) -> Vec<String> {
        let mut scripts = Vec::new();
        let mut is_wanted = false;
        for line in self.stdout.lines() {
            if !line.starts_with(' ') {
                is_wanted = line.contains(text);
                scripts.push(String::new());
            } else if is_wanted && line.starts_with("    ") && line.ends_with(';') {
                *scripts.last_mut().unwrap() += line;
            }
        }
        scripts.retain(|script| !script.is_empty());
        scripts
    }

    /// Panics unless all of `texts` are in the warnings of `walpost check`.
    #[track_caller]
    pub(crate) fn warns(self, texts: &[&str]) -> Self {
        let warnings = self.warnings();
        for text in texts {
            assert!(
                warnings.contains(text),
                "no warning has {text:?}: {self:#?}"
            );
        }
        self
    }

    /// Panics unless all of `texts` were said, wherever the layout has broken their lines.
    #[track_caller]
    pub(crate) fn says(self, texts: &[&str]) -> Self {
        let said = self.text() + &self.unwrapped();
        for text in texts {
            assert!(said.contains(text), "{text:?} is not in {self:#?}");
        }
        self
    }
}

/// The statements among the steps of a message in one line, as one script.
#[track_caller]
pub(crate) fn script_in(line: &str) -> String {
    let texts = line.split('`').skip(1).step_by(2);
    let script = String::from_iter(texts.filter(|text| text.ends_with(';')));
    assert!(!script.is_empty(), "no statement is in {line:?}");
    script
}

pub(crate) fn unwrapped(output: &str) -> String {
    let mut text = String::new();
    for line in output.lines() {
        if line.starts_with(' ') && text.pop().is_some() {
            text.push(' ');
        }
        text += line.trim_start();
        text.push('\n');
    }
    text
}

/// Runs `walpost ARGUMENTS` to its end.
pub(crate) fn run(arguments: &[&str]) -> Finished {
    run_with(arguments, &[])
}

/// As [`run`], with environment variables.
pub(crate) fn run_with(arguments: &[&str], environment: &[(&str, &str)]) -> Finished {
    let finished = run_unchecked(arguments, environment);
    no_secret(&finished.text());
    finished
}

/// As [`run_with`], for a command that is asked to print what no other may.
fn run_unchecked(arguments: &[&str], environment: &[(&str, &str)]) -> Finished {
    let mut child = plain(binary())
        .args(arguments)
        .envs(environment.iter().copied())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut stderr = child.stderr.take().unwrap();
    let errors = thread::spawn(move || {
        let mut text = String::new();
        stderr.read_to_string(&mut text).map(|_| text)
    });
    let mut out = child.stdout.take().unwrap();
    let output = thread::spawn(move || {
        let mut text = String::new();
        out.read_to_string(&mut text).map(|_| text)
    });
    let deadline = Instant::now() + Duration::from_secs(60);
    let code = loop {
        if let Some(status) = timing::try_wait(&mut child) {
            break status.code();
        }
        if Instant::now() > deadline {
            eprintln!("killing `walpost {}` after 60 s", arguments.join(" "));
            child.kill().unwrap();
            break child.wait().unwrap().code();
        }
        thread::sleep(wait::POLL);
    };
    Finished {
        code,
        stdout: output.join().unwrap().expect("UTF-8"),
        stderr: errors.join().unwrap().expect("UTF-8"),
    }
}

/// `walpost COMMAND` with files of these contents.
pub(crate) fn run_files(words: &[&str], worker: &Worker, connectors: &[&Connector]) -> Finished {
    let files = write_files(worker, connectors);
    run(&with_files(words, &files))
}

/// As [`run_files`], for a command that is asked to print what no other may.
pub(crate) fn show_files(words: &[&str], worker: &Worker, connectors: &[&Connector]) -> Finished {
    let files = write_files(worker, connectors);
    run_unchecked(&with_files(words, &files), &[])
}

fn with_files<'a>(words: &[&'a str], files: &'a [String]) -> Vec<&'a str> {
    let files = files.iter().map(String::as_str);
    words.iter().copied().chain(files).collect()
}

/// The commands that a help text lists between its usage and its options.
pub(crate) fn listed_commands(help: &str) -> Vec<&str> {
    let lines = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    let lines = lines.take_while(|line| !["Arguments:", "Options:"].contains(line));
    let words = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    words.filter(|word| !["", "help"].contains(word)).collect()
}

/// Panics if `text` repeats something planted.
pub(crate) fn no_secret(text: &str) {
    for planted in PLANTED {
        if let Some(at) = text.find(planted) {
            let from = text[..at].rfind('\n').map_or(0, |line| line + 1);
            let line = text[from..].lines().next().unwrap_or_default();
            panic!("a planted secret was said: {line}");
        }
    }
}
