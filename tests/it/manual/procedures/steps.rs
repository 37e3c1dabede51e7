//! Runs the numbered steps of a section of the manual, and compares their output with the page.
//!
//! In a `console` block, `$ ` begins a command, and the lines after it are its standard output, in
//! which `…` matches anything. A step whose text says "until" is repeated until the output matches.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use fancy_regex::Regex;

use crate::manual::read;
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::plain::plain;
use crate::support::postgres::{USER, as_server};
use crate::support::{Postgres, Walpost, cleanup, command, wait};

/// The file of the connector in each mode.
const FILES: [&str; 2] = ["shop.json", "shop.changes.json"];

const ANY_PORT: [(&str, &str); 1] = [("CONNECT_LISTENERS", "http://127.0.0.1:0")];

/// Each try starts programs.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Default)]
struct Step {
    text: String,
    commands: Vec<Example>,
}

struct Example {
    command: String,
    output: String,
}

pub(super) struct Procedure {
    steps: Vec<Step>,
    /// The numbers of the steps whose commands have not run.
    remaining: BTreeSet<usize>,
    /// The page's text, and what the test uses in its place.
    replacements: Vec<(String, String)>,
    directory: PathBuf,
    is_terminal: bool,
}

impl Procedure {
    pub(super) fn open(page: &str, heading: &str) -> Self {
        let steps = parse(&read(page), heading);
        let numbers = (1..=steps.len()).filter(|number| !steps[number - 1].commands.is_empty());
        let directory = cleanup::folder("procedure");
        // The user of Postgres writes logs there.
        fs::set_permissions(&directory, Permissions::from_mode(0o777)).unwrap();
        Self {
            remaining: numbers.collect(),
            steps,
            replacements: Vec::new(),
            directory,
            is_terminal: false,
        }
    }

    /// The page writes its own connector file, and its output includes stderr.
    pub(super) fn in_a_terminal(mut self) -> Self {
        self.is_terminal = true;
        self
    }

    /// A file that a step has written.
    pub(super) fn file(&self, name: &str, outbox: &Outbox) -> PathBuf {
        self.directory.join(self.adapt(name, outbox))
    }

    pub(super) fn replace(&mut self, text: &str, with: impl ToString) {
        self.replacements.push((text.to_owned(), with.to_string()));
    }

    /// Makes a variable the connection string of the outbox's database on `server`.
    pub(super) fn name_server(&mut self, variable: &str, server: &Postgres, outbox: &Outbox) {
        let (host, port) = (server.socket_folder().display(), server.port());
        let database = &outbox.scene.name;
        self.replace(
            variable,
            format!("host={host} port={port} dbname={database}"),
        );
    }

    /// Makes the page's slot that of the outbox's connector, which is named after its database.
    pub(super) fn name_slot(&mut self, slot: &str, outbox: &Outbox) {
        self.replace(&self.adapt(slot, outbox), &outbox.scene.name);
    }

    /// Runs a step whose commands must succeed.
    #[track_caller]
    pub(super) fn run(&mut self, number: usize, outbox: &Outbox) {
        self.run_with_exit_code(number, outbox, 0);
    }

    #[track_caller]
    pub(super) fn run_with_exit_code(&mut self, number: usize, outbox: &Outbox, code: i32) {
        let repeats = self.steps[number - 1].text.contains("until");
        let began = Instant::now();
        while let Err(difference) = self.try_once(number, outbox, code) {
            assert!(
                repeats && began.elapsed() < 2 * wait::SOON,
                "step {number}: {difference}"
            );
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Runs a step that starts the connector, and waits until it streams.
    #[track_caller]
    pub(super) fn start(&mut self, number: usize, outbox: &Outbox) -> Walpost {
        let commands = &self.steps[number - 1].commands;
        let starts = FILES.map(|file| format!("walpost run {file} &"));
        assert!(matches!(&commands[..], [one] if starts.contains(&one.command)));
        self.remaining.remove(&number);
        outbox.start()
    }

    /// As [`Procedure::start`], with the files that earlier steps have written.
    pub(super) fn start_with_own_file(&mut self, number: usize, outbox: &Outbox) -> Walpost {
        let [example] = &self.steps[number - 1].commands[..] else {
            panic!("step {number} has one command");
        };
        let names = example.command.strip_prefix("walpost run ").unwrap();
        let files = names
            .trim_end_matches(" &")
            .split(' ')
            .map(|name| self.file(name, outbox).display().to_string())
            .collect();
        self.remaining.remove(&number);
        let mut walpost = Walpost::start_files(files, &ANY_PORT);
        walpost.wait_streaming();
        walpost
    }

    /// Runs the commands where those of `earlier` have left their files.
    pub(super) fn share_directory(&mut self, earlier: &Self) {
        self.directory.clone_from(&earlier.directory);
    }

    pub(super) fn try_once(
        &mut self,
        number: usize,
        outbox: &Outbox,
        code: i32,
    ) -> Result<(), String> {
        let commands = &self.steps[number - 1].commands;
        assert!(!commands.is_empty(), "step {number} has no command");
        self.remaining.remove(&number);
        (commands.iter()).try_for_each(|example| self.execute(example, outbox, code))
    }

    /// Repeats the only command of a `console` block that is not a step, until its output matches.
    #[track_caller]
    pub(super) fn run_block(&self, block: &str, outbox: &Outbox) {
        let (command, output) = block["$ ".len()..].split_once('\n').unwrap();
        let example = Example {
            command: command.to_owned(),
            output: output.to_owned(),
        };
        wait::until(block, wait::SOON, || {
            self.execute(&example, outbox, 0).is_ok()
        });
    }

    fn execute(&self, example: &Example, outbox: &Outbox, code: i32) -> Result<(), String> {
        let bash = Path::new("bash");
        // `pg_ctl` and `pg_upgrade` refuse to run as root.
        let mut shell = if example.command.contains("_BIN/") {
            as_server(bash)
        } else {
            plain(bash)
        };
        let server = &outbox.scene.postgres;
        let redirect = if self.is_terminal { "exec 2>&1; " } else { "" };
        let finished = shell
            .args(["-o", "pipefail", "-c"])
            .arg(redirect.to_owned() + &self.adapt(&example.command, outbox))
            .envs(ANY_PORT)
            .env("PGHOST", server.socket_folder())
            .env("PGPORT", server.port().to_string())
            .env("PGUSER", USER)
            .env("HOME", &self.directory)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&finished.stdout);
        let expected = self.adapt(&example.output, outbox);
        if finished.status.code() == Some(code) && matches(&expected, &printed) {
            return Ok(());
        }
        Err(format!(
            "{}\nshould exit with {code} and print:\n{expected}\nbut ended with {} and printed:\n{printed}\n{}",
            example.command,
            finished.status,
            String::from_utf8_lossy(&finished.stderr)
        ))
    }

    /// Puts in the test's files and names.
    fn adapt(&self, text: &str, outbox: &Outbox) -> String {
        let name = &outbox.scene.name;
        let mut text = if self.is_terminal {
            text.replace("shop", name)
        } else {
            let files = write_files(&outbox.worker, &[&outbox.connector]).join(" ");
            let mark = |text: String, file| text.replace(file, "\0");
            let marked = FILES.into_iter().fold(text.to_owned(), mark);
            marked.replace("shop", name).replace('\0', &files)
        };
        if let Some(arguments) = text.strip_prefix("walpost ") {
            text = format!(
                "exec -a walpost '{}' {arguments}",
                command::binary().display()
            );
        }
        let replace = |text: String, (from, to): &(String, String)| text.replace(from, to);
        self.replacements.iter().fold(text, replace)
    }
}

impl Drop for Procedure {
    fn drop(&mut self) {
        let untested = &self.remaining;
        assert!(
            untested.is_empty() || std::thread::panicking(),
            "steps {untested:?} were not run"
        );
    }
}

fn parse(page: &str, heading: &str) -> Vec<Step> {
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    let (mut steps, mut in_block) = (Vec::<Step>::new(), false);
    for line in section.lines().take_while(|line| !line.starts_with('#')) {
        if line.starts_with(&format!("{}. ", steps.len() + 1)) {
            steps.push(Step::default());
        } else if !line.is_empty() && !line.starts_with(' ') && !steps.is_empty() {
            break;
        }
        let Some(step) = steps.last_mut() else {
            continue;
        };
        let line = line.trim_start();
        if line.starts_with("```") {
            in_block = line == "```console";
        } else if !in_block {
            step.text += line;
        } else if let Some(command) = line.strip_prefix("$ ") {
            step.commands.push(Example {
                command: command.to_owned(),
                output: String::new(),
            });
        } else {
            let example = step.commands.last_mut().unwrap();
            if example.command.ends_with('\\') {
                example.command += &format!("\n{line}");
            } else {
                example.output += &format!("{line}\n");
            }
        }
    }
    assert!(!steps.is_empty(), "{heading} has no steps");
    steps
}

/// Ignores indentation and empty lines.
fn matches(expected: &str, printed: &str) -> bool {
    let compact = |text: &str| {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        lines.collect::<Vec<_>>().join("\n")
    };
    let expected = compact(expected);
    let parts: Vec<_> = expected.split('…').map(fancy_regex::escape).collect();
    let pattern = Regex::new(&format!("(?s)^{}$", parts.join(".*"))).unwrap();
    pattern.is_match(&compact(printed)).unwrap()
}

#[test]
fn only_an_ellipsis_matches_other_output() {
    assert!(matches(
        "gap …\n…\nmissing 3\n",
        "gap x\na\nb\n missing 3\n\n"
    ));
    assert!(!matches("missing 3\n", "missing 30\n"));
    assert!(!matches("", "t\n"));
}
