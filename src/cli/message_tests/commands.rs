//! The commands and options in messages, against clap's definition. Hidden ones exist too.

use std::sync::LazyLock;

use clap::Command;
use fancy_regex::Regex;

use super::{Message, assert_no_faults, captures, definition, messages, sources};
use crate::cli::commands::sql;

/// A text that names one of these has that program's options.
const OTHER_PROGRAMS: [&str; 6] = [
    "psql ",
    "patronictl ",
    // It joins the options of patronictl.
    "--pg",
    "kafka-consumer-groups ",
    "Cloud SQL Auth Proxy",
    // The server's options in a connection string.
    "-c name=value",
];

static OPTION: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?:^|[^\w-])--([a-z][a-z-]*)").unwrap());

/// The program's name with what precedes it, and the rest of its command line.
static MENTION: LazyLock<Regex> = LazyLock::new(|| {
    let start = r#"(?:[`"“]|run |  )?(?:walpost|\{program\})"#;
    Regex::new(&format!(r#"({start} [a-z](?: ?[^ `"”;,|\n])*)"#)).unwrap()
});

fn has_option(command: &Command, name: &str) -> bool {
    command
        .get_arguments()
        .any(|argument| argument.get_long() == Some(name))
}

fn has_option_anywhere(command: &Command, name: &str) -> bool {
    let mut subcommands = command.get_subcommands();
    has_option(command, name) || subcommands.any(|it| has_option_anywhere(it, name))
}

/// Unless `mention` is quoted, indented or follows "run", it may be a sentence about walpost.
fn fault_of_mention(root: &Command, mention: &str) -> Option<String> {
    let is_marked = !mention.starts_with("walpost");
    let line = mention.strip_prefix("run ").unwrap_or(mention);
    let words = line.split_whitespace().skip(1);
    let mut words = words
        .map(|it| it.trim_end_matches(['.', ':', ')']))
        .peekable();
    let mut command = root;
    while let Some(word) =
        words.next_if(|it| command.has_subcommands() && it.starts_with(char::is_lowercase))
    {
        match command.find_subcommand(word) {
            Some(subcommand) => command = subcommand,
            None if is_marked => return Some(format!("no command {word} in {mention}")),
            None => return None,
        }
    }
    let file = words.peek().filter(|it| it.starts_with(char::is_lowercase));
    if command.get_name() == "sql" && file.is_some_and(|it| sql::file(Some(it)).is_err()) {
        return Some(format!("no such file in {mention}"));
    }
    let mut options = captures(&OPTION, mention).into_iter();
    let unknown = options.find(|name| !has_option(command, name))?;
    Some(format!("no option --{unknown} in {mention}"))
}

fn faults(root: &Command, text: &str) -> Vec<String> {
    // An exit code's description is indented too, and the stream's `application_name` is quoted.
    let text = text
        .replace("  walpost is ", " ")
        .replace("walpost stream", "");
    let mentions = captures(&MENTION, &text).into_iter();
    let mut faults = Vec::from_iter(mentions.filter_map(|it| fault_of_mention(root, it)));
    if !OTHER_PROGRAMS.iter().any(|program| text.contains(program)) {
        let options = captures(&OPTION, &text).into_iter();
        let unknown = options.filter(|name| !has_option_anywhere(root, name));
        faults.extend(unknown.map(|name| format!("no option --{name}")));
    }
    faults
}

/// The commands that the code puts together from an array, such as `["verify", "--all"]`.
fn assembled_commands(root: &Command) -> Vec<Message> {
    let array = Regex::new(r#"[&!]\[\s*("[a-z]+"(?:,\s*"[a-z-]+")*)"#).unwrap();
    let mut commands = Vec::new();
    for Message { origin, text } in sources(".rs") {
        for words in captures(&array, &text) {
            let words = Vec::from_iter(words.split(',').map(|it| it.trim().trim_matches('"')));
            if root.find_subcommand(words[0]).is_some() {
                commands.push(Message {
                    origin: origin.clone(),
                    text: format!("`walpost {}`", words.join(" ")),
                });
            }
        }
    }
    commands
}

#[test]
fn every_command_and_option_in_a_message_exists() {
    let root = definition();
    let mut messages = messages();
    // This file puts the commands of Kafka's own tools together.
    messages.retain(|message| message.origin != "src/kafka/tools.rs");
    messages.extend(assembled_commands(&root));
    for Message { origin, text } in sources(".html") {
        // The quotes around an attribute's value mark no command.
        let text = text.replace('"', " ");
        messages.push(Message { origin, text });
    }
    assert_no_faults(&messages, |text| faults(&root, text));
}

#[test]
fn a_wrong_command_or_option_is_found() {
    let root = definition();
    for (text, is_right) in [
        ("walpost waits; run `walpost verify --all --repair`", true),
        ("run walpost offsets set FILE {lsn}, or give --force", true),
        ("“walpost sql inbox” and psql --quiet", true),
        ("run `walpost repair`", false),
        ("run walpost offsets clear FILE", false),
        ("Next:\n  {program} check --repair {file}", false),
        ("walpost dlq list --delete-old-keys", false),
        ("“walpost sql inboxes”", false),
        ("give --no-such-option", false),
    ] {
        assert_eq!(faults(&root, text).is_empty(), is_right, "{text}");
    }
}
