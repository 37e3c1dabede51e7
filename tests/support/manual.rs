//! Reads the manual's samples, so that a test runs what a user would copy.

use std::path::Path;

use fancy_regex::Regex;

use super::Scene;
use super::advice::paste;
use super::command::{Finished, run};
use super::connector::{Connector, Worker, write_files};
use super::postgres::USER;

/// The text of a file, by absolute path or relative to the repository.
pub(crate) fn read(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned()
}

/// The statement in the file at `path` that creates `table`.
pub(crate) fn create_table(path: &str, table: &str) -> String {
    let pattern = format!(r"(?i)create table (?:if not exists )?{table} \([^)]*\)");
    let text = read(path);
    let found = Regex::new(&pattern).unwrap().find(text.as_str()).unwrap();
    found.unwrap().as_str().to_owned()
}

/// The contents of the code blocks between `heading` and the next heading.
pub(crate) fn code_blocks<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let page = read(page);
    let (_, rest) = page.split_once(&format!("# {heading}\n")).unwrap();
    let section = rest.split("\n#").next().unwrap();
    let blocks = section.split("```").skip(1).step_by(2);
    let contents: Vec<String> = blocks
        .map(|block| block.split_once('\n').unwrap().1.to_owned())
        .collect();
    contents.try_into().unwrap()
}

/// The first inline or indented sample on `page` that begins with `start`. A line that ends with a comma continues.
#[track_caller]
pub(crate) fn snippet(page: &str, start: &str) -> String {
    let escaped = fancy_regex::escape(start);
    let pattern = Regex::new(&format!(r"(?:`|    )({escaped}(?:[^`\n]*,\n)*[^`\n]*)")).unwrap();
    let text = read(page);
    let Some(groups) = pattern.captures(text.as_str()).unwrap() else {
        panic!("{page} has no sample that begins with {start:?}");
    };
    groups.get(1).unwrap().as_str().to_owned()
}

/// The indented sample on `page` from `start` to the next empty line, without its indentation.
#[track_caller]
pub(crate) fn indented_block(page: &str, start: &str) -> String {
    let text = read(page);
    let Some(position) = text.find(&format!("    {start}")) else {
        panic!("{page} has no indented sample that begins with {start:?}");
    };
    let block = text[position..].split("\n\n").next().unwrap();
    block.lines().map(str::trim).collect::<Vec<_>>().join("\n")
}

/// Runs a command line in which `psql` connects to the scene's server as the superuser. It must succeed.
#[track_caller]
pub(crate) fn run_psql_sample(line: &str, scene: &Scene) -> Finished {
    let (host, port) = (scene.postgres.socket_folder(), scene.postgres.port());
    let script = format!(
        "set -o pipefail; export PSQLRC=/dev/null PGHOST='{}' PGPORT={port} PGUSER={USER} PGDATABASE={}; {line}",
        host.display(),
        scene.name
    );
    let finished = paste(&script, 0).expect(0);
    // `psql` continues after an error.
    assert!(!finished.stderr.contains("ERROR"), "{finished:#?}");
    finished
}

/// The arguments of a `walpost run` sample. `files` has the test's path for each file that the page names.
pub(crate) fn run_arguments(command: &str, files: &[(&str, &str)]) -> Vec<String> {
    let mut arguments = Vec::new();
    for word in command.strip_prefix("walpost run ").unwrap().split(' ') {
        let file = files.iter().find(|(name, _)| *name == word);
        arguments.push(file.map_or(word, |(_, path)| *path).to_owned());
    }
    arguments
}

/// Runs a `walpost` command without quotes, with the test's files in place of its own.
pub(crate) fn run_sample(command: &str, worker: &Worker, connector: &Connector) -> Finished {
    let files = write_files(worker, &[connector]);
    let command = command.replace(" -w worker.properties", "");
    let mut arguments = Vec::new();
    for word in command.strip_prefix("walpost ").unwrap().split_whitespace() {
        if word.ends_with(".json") {
            arguments.extend(files.iter().map(String::as_str));
        } else {
            arguments.push(word);
        }
    }
    run(&arguments)
}
