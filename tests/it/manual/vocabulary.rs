//! Terms that only the code defines stay out of what users read.

use fancy_regex::Regex;

use super::links::is_markdown;
use super::messages::product_texts;
use super::{captures, files, read, root};
use crate::support::command::run;

/// The page for contributors, which defines these terms.
const INTERNAL_PAGE: &str = "architecture.md";

/// A term does not count as part of an identifier, a path or a placeholder, such as `horizon_stalled`.
const INTERNAL_TERMS: &str =
    r"(?i)(?<![{:/.])\b(horizons?|witness(es)?|tables\s+records?|causes?\s+of\s+loss)\b";

/// The texts that use an internal term.
fn with_internal_terms<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let terms = Regex::new(INTERNAL_TERMS).unwrap();
    texts
        .filter(|&text| terms.is_match(text).unwrap())
        .collect()
}

#[track_caller]
fn expect_no_internal_terms(source: &str, text: &str) {
    let paragraphs = with_internal_terms(text.split("\n\n"));
    assert!(paragraphs.is_empty(), "{source}: {paragraphs:#?}");
}

/// Checks the help of a command and of its subcommands, and returns how many commands that is.
fn check_help(command: &[&str]) -> usize {
    let help = run(&[command, &["--help"]].concat()).expect(0).stdout;
    expect_no_internal_terms(&command.join(" "), &help);
    let subcommand = Regex::new(r"(?m)^  ([a-z]+)  +[A-Z]").unwrap();
    let (commands, _) = help.split_once("\nOptions:\n").unwrap();
    let mut checked = 1;
    for name in captures(&subcommand, commands) {
        if name != "help" {
            checked += check_help(&[command, &[name]].concat());
        }
    }
    checked
}

#[test]
fn an_internal_term_is_detected_in_prose_but_not_in_a_name() {
    let prose = ["The Horizon's age", "its tables\nrecord", "causes of loss"];
    assert_eq!(with_internal_terms(prose.into_iter()), prose);
    let names = ["`horizon_stalled`", "at {witness}", "recovery::horizon"];
    assert!(with_internal_terms(names.into_iter()).is_empty());
}

#[test]
fn the_manual_uses_no_internal_term() {
    let mut pages = files("docs");
    pages.retain(|page| is_markdown(page));
    pages.retain(|page| !page.ends_with(INTERNAL_PAGE));
    pages.push(root().join("README.md"));
    for page in pages {
        expect_no_internal_terms(&page.to_string_lossy(), &read(&page));
    }
}

#[test]
fn the_help_uses_no_internal_term() {
    let commands = check_help(&[]);
    assert!(commands > 20, "only {commands} commands");
}

#[test]
fn messages_and_the_web_ui_use_no_internal_term() {
    let texts = product_texts();
    // A single word is the name of a member, a column or a session.
    let messages = texts.iter().filter(|text| text.contains(' '));
    let found = with_internal_terms(messages.map(String::as_str));
    assert!(found.is_empty(), "{found:#?}");
    for file in files("src") {
        if file.extension().is_some_and(|kind| kind == "html") {
            expect_no_internal_terms(&file.to_string_lossy(), &read(&file));
        }
    }
}
