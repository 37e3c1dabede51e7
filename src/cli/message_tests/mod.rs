//! Every property, command and option that a message names exists, so that its advice can be pasted.

mod commands;
mod properties;

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory as _};
use fancy_regex::Regex;

use super::Cli;

/// A text that a user can get to see, and where it is written.
struct Message {
    origin: String,
    text: String,
}

/// clap's definition, with the global options copied to the subcommands.
fn definition() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

fn files(path: PathBuf) -> Vec<PathBuf> {
    match fs::read_dir(&path) {
        Ok(entries) => entries
            .flat_map(|entry| files(entry.unwrap().path()))
            .collect(),
        Err(_) => vec![path],
    }
}

/// The files of `src/` with this extension, without tests.
fn sources(extension: &str) -> Vec<Message> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut sources = Vec::new();
    for file in files(root.join("src")) {
        let origin = file.strip_prefix(root).unwrap().display().to_string();
        if origin.ends_with(extension) && !origin.contains("tests") {
            let source = fs::read_to_string(&file).unwrap();
            let text = source.split("\nmod tests {").next().unwrap().to_owned();
            sources.push(Message { origin, text });
        }
    }
    sources
}

/// The first group of every match.
fn captures<'a>(pattern: &Regex, text: &'a str) -> Vec<&'a str> {
    let matches = pattern.captures_iter(text);
    let groups = matches.filter_map(|groups| Some(groups.unwrap().get(1)?.as_str()));
    groups.collect()
}

/// The string literals of the source, and the help of each command.
fn messages() -> Vec<Message> {
    let token = Regex::new(r##"(?s)//[^\n]*|'\\?.'|(r#".*?"#|"(?:\\.|[^"\\])*")"##).unwrap();
    let mut messages = Vec::new();
    for source in sources(".rs") {
        for literal in captures(&token, &source.text) {
            let quoted = literal.trim_start_matches("r#").trim_end_matches('#');
            let lines = quoted[1..quoted.len() - 1].split("\\\n");
            let joined: String = lines.map(str::trim_start).collect();
            messages.push(Message {
                origin: source.origin.clone(),
                text: joined.replace("\\\"", "\"").replace("\\n", "\n"),
            });
        }
    }
    add_help(&definition(), &mut messages);
    assert!(messages.len() > 5_000, "only {} found", messages.len());
    messages
}

fn add_help(command: &Command, messages: &mut Vec<Message>) {
    let of_arguments = command
        .get_arguments()
        .map(|it| it.get_long_help().or(it.get_help()));
    let about = command.get_long_about().or(command.get_about());
    messages.extend(of_arguments.chain([about]).flatten().map(|text| Message {
        origin: format!("the help of {}", command.get_name()),
        text: text.to_string(),
    }));
    for subcommand in command.get_subcommands() {
        add_help(subcommand, messages);
    }
}

/// Fails with everything that `faults` finds in `messages`.
#[track_caller]
fn assert_no_faults(messages: &[Message], faults: impl Fn(&str) -> Vec<String>) {
    let mut found = Vec::new();
    for Message { origin, text } in messages {
        let faults = faults(text).into_iter();
        found.extend(faults.map(|fault| format!("{origin}: {fault}")));
    }
    assert!(found.is_empty(), "{found:#?}");
}
