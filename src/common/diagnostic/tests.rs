use std::process::Command;

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::common::error::{Class, Failure};
use crate::common::redact::Redactor;
use crate::common::shell;

fn files(worker: Option<&str>, connector: &str) -> ConnectorFiles {
    ConnectorFiles {
        worker: worker.map(str::to_owned),
        connector: connector.to_owned(),
        is_clustered: false,
    }
}

fn too_large() -> Diagnostic {
    Diagnostic::new("event 7 is too large for topic \"orders\"")
        .detail("It has 2,000 bytes, and the topic allows 1,000. Later events wait in the WAL.")
        .step(Step::command(
            "Raise the limit, and restart the connector",
            &[
                "kafka-configs.sh",
                "--alter",
                "--topic",
                "orders",
                "--add-config",
                "a=b",
            ],
        ))
        .step(Step::walpost("", &["restart"]))
        .see("docs/dead-letter-queue.md")
        .for_connector(&files(None, "shop.json"))
}

#[test]
fn a_terminal_wraps_the_prose_and_keeps_each_step_on_its_line() {
    let expected = "\
error: event 7 is too large for topic
  \"orders\"
  It has 2,000 bytes, and the topic
  allows 1,000. Later events wait in the
  WAL.
  Raise the limit, and restart the
  connector:
    kafka-configs.sh --alter --topic orders --add-config a=b
    walpost restart shop.json
  See docs/dead-letter-queue.md
";
    let layout = Layout::with_width(40);
    assert_eq!(layout.diagnostic("error: ", &too_large()), expected);
}

#[test]
fn a_log_gets_all_parts_in_one_line() {
    let expected = "event 7 is too large for topic \"orders\". It has 2,000 bytes, and the topic allows 1,000. \
        Later events wait in the WAL. Raise the limit, and restart the connector: \
        `kafka-configs.sh --alter --topic orders --add-config a=b`. Then: `walpost restart shop.json`. \
        See docs/dead-letter-queue.md";
    assert_eq!(too_large().to_string(), expected);
    assert_eq!(Diagnostic::new("timed out").to_string(), "timed out");
}

#[test]
fn a_setting_says_whether_to_keep_it() {
    let steps = [
        Step::setting("Set", "a.b", "1"),
        Step::temporary_setting("Also set", "c", "x y"),
    ];
    let expected = "Set:\n  a.b=1\nKeep this setting afterwards.\n\
        Also set:\n  c=x y\nChange this setting back afterwards.\n";
    assert_eq!(Layout::PIPE.steps(0, &steps), expected);
}

#[test]
fn the_settings_of_one_instruction_form_a_block() {
    let steps = [
        Step::setting("Set", "a", "1"),
        Step::setting("", "b", "2"),
        Step::temporary_setting("", "c", "3"),
    ];
    let expected = "Set:\n  a=1\n  b=2\nKeep the new settings afterwards.\n  c=3\n\
        Change this setting back afterwards.\n";
    assert_eq!(Layout::PIPE.steps(0, &steps), expected);
}

#[test]
fn every_form_has_the_steps_before_their_caveats_and_each_sentence_once() {
    let cause = Diagnostic::new("undecided")
        .caveat("It may take long.")
        .detail("A fact.")
        .step(Step::setting("Hide it", "a", "1"));
    let message = Diagnostic::new("start")
        .detail("A fact.")
        .caveat("Or give up.")
        .step(Step::setting("Or publish it", "b", "2"))
        .caused_by(cause)
        .caveat("It may take long.");
    let line = "start: undecided. A fact. Hide it: `a=1`. Or publish it: `b=2`. \
        It may take long. Or give up.";
    assert_eq!(message.to_string(), line);
    let lines = "start: undecided\n  A fact.\n  Hide it:\n    a=1\n  Or publish it:\n    b=2\n  \
        It may take long. Or give up.\n";
    assert_eq!(Layout::PIPE.diagnostic("", &message), lines);
}

#[test]
fn steps_are_data_and_those_of_a_later_release_can_be_read() {
    let steps = vec![
        Step::sql("Analyze", "ANALYZE t"),
        Step::temporary_setting("Set", "a", "1"),
    ];
    let data = json!([
        { "kind": "sql", "instruction": "Analyze", "text": "ANALYZE t;" },
        { "kind": "setting", "instruction": "Set", "text": "a=1", "property": "a", "value": "1", "keep": false },
    ]);
    assert_eq!(json!(steps), data);
    assert_eq!(Vec::<Step>::deserialize(data).unwrap(), steps);
    let later = Step::deserialize(json!({ "kind": "new", "text": "x", "new": 1 })).unwrap();
    assert_eq!((later.kind, later.text.as_str()), (StepKind::Unknown, "x"));
}

#[test]
fn a_command_names_the_connector_of_its_thread_and_never_another() {
    let step = || Step::walpost_with_operands("Skip", &["offsets", "set"], &["0/1"]);
    assert_eq!(step().text, "walpost offsets set FILE 0/1");
    files(Some("w 1"), "-a").assign_to_thread();
    let mut step = step();
    step.complete(&files(None, "other.json"));
    assert_eq!(step.text, "walpost offsets set -w 'w 1' -- -a 0/1");
}

#[test]
fn in_a_cluster_a_command_gets_the_name_unless_it_covers_all_connectors() {
    let mut orders = files(Some("w"), "orders");
    orders.is_clustered = true;
    orders.assign_to_thread();
    let text = |words| Step::walpost("", words).text;
    assert_eq!(text(&["restart"]), "walpost restart -w w orders");
    assert_eq!(text(&["check"]), "walpost check -w w");
}

#[test]
fn a_failure_keeps_the_parts_of_its_causes() {
    let restart = || Step::walpost("Restart", &["restart"]);
    let denied = Failure::config("read the table")
        .caused_by("permission denied")
        .detail("The role lacks a privilege.")
        .step(restart())
        .step(Step::sql("Grant it", "GRANT SELECT ON t TO r"));
    let failure = Failure::gap("recover").step(restart()).caused_by(denied);
    let expected = "error: recover: read the table: permission denied\n  The role lacks a privilege.\n  \
        Grant it:\n    GRANT SELECT ON t TO r;\n  Restart:\n    walpost restart FILE\n";
    let diagnostic = failure.diagnostic();
    assert_eq!(Layout::PIPE.diagnostic("error: ", &diagnostic), expected);
    assert_eq!(failure.to_string(), diagnostic.to_string());
}

#[test]
fn a_secret_is_hidden_in_every_part_also_where_a_line_would_break_it() {
    let secret = "wrapped secret of a diagnostic";
    let mut redactor = Redactor::new();
    redactor.hide(secret, "${env:WRAPPED}");
    redactor.register();
    let diagnostic = Diagnostic::new(format!("some words in front of the {secret}"))
        .detail(secret)
        .step(Step::setting(secret, "a", secret));
    let laid_out = Layout::with_width(40).diagnostic("", &diagnostic);
    let as_data = json!(Failure::of(Class::Config, diagnostic).diagnostic());
    for text in [laid_out, as_data.to_string()] {
        assert!(!text.contains("wrapped"), "{text}");
    }
}

#[test]
fn odd_names_reach_the_shell_unchanged_from_one_printed_line() {
    let names = [
        "a b",
        "it's",
        "$(id)",
        "`id`",
        "a\"b",
        "a\\b",
        "!x",
        "*",
        "~",
        "a;b",
        "",
        "é€",
        "a\nb'\\",
        "\u{1b}[2J1",
        "a\u{202e}b",
    ];
    let mut words = vec!["printf", "%s\\0"];
    words.extend(names);
    let line = Layout::PIPE.steps(0, &[Step::command("", &words)]);
    assert_eq!(line.lines().count(), 1);
    let output = Command::new("bash").args(["-c", &line]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(Vec::from_iter(printed.split_terminator('\0')), names);
    assert_eq!(shell::join(&["a", "b c"]), "a 'b c'");
}

proptest! {
    #[test]
    fn wrapping_loses_no_word_and_bounds_each_line(prose in "([a-zé]{1,12} |[a-z]{150,260} ){1,30}", width in 0usize..300) {
        let text = Layout::with_width(width).item(4, prose.trim_end());
        for line in text.lines() {
            let is_one_word = !line.trim_start().contains(' ');
            let limit = if is_one_word { 200 } else { width.clamp(40, 200) };
            prop_assert!(line.chars().count() <= limit, "{line}");
        }
        prop_assert_eq!(text.replace([' ', '\n'], ""), prose.replace(' ', ""));
    }
}
