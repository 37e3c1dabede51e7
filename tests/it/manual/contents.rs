//! The manual stays short, and keeps the addresses that releases know.

use fancy_regex::Regex;

use super::links::{is_markdown, resolves};
use super::{captures, files, read, root};

/// The parts of `docs/SUMMARY.md` that people read through, unlike the reference.
const GUIDES: [&str; 5] = ["Start", "Outbox", "Change events", "Sink", "Operate"];

/// The pages that the manual's word limit leaves out. The first is generated, and the second describes the code.
const UNCOUNTED_PAGES: [&str; 2] = ["configuration.md", "architecture.md"];

/// The header of the generated table that ends `docs/log-codes.md`.
const LOG_CODE_INDEX: &str = "| Code | Meaning | See |\n";

const MAX_GUIDE_WORDS: usize = 30_000;

const MAX_MANUAL_WORDS: usize = 58_000;

const MAX_ARCHITECTURE_WORDS: usize = 4_000;

/// Counts as `wc -w` does, with code and tables, but without the generated index of log codes.
fn count_words(page: &str) -> usize {
    let mut text = read(format!("docs/{page}"));
    if page == "log-codes.md" {
        let index = text.find(LOG_CODE_INDEX).expect("the index of log codes");
        text.truncate(index);
    }
    text.split_whitespace().count()
}

#[test]
fn the_manual_stays_within_its_word_limit() {
    let mut counts = Vec::new();
    for path in files("docs") {
        let page = path.file_name().unwrap().to_str().unwrap();
        if is_markdown(&path) && !UNCOUNTED_PAGES.contains(&page) {
            counts.push((count_words(page), page.to_owned()));
        }
    }
    assert!(counts.len() > 50, "only {} pages", counts.len());
    counts.sort_unstable();
    let total: usize = counts.iter().map(|(words, _)| words).sum();
    assert!(
        total <= MAX_MANUAL_WORDS,
        "{total} words; say things once, or move an exact rule beside its code: {counts:?}"
    );
}

#[test]
fn the_guides_stay_within_their_word_limit() {
    let summary = read("docs/SUMMARY.md");
    let link = Regex::new(r"\]\(([^)]+)\)").unwrap();
    let mut counts = Vec::new();
    for title in GUIDES {
        let (_, rest) = summary.split_once(&format!("\n# {title}\n")).unwrap();
        let pages = captures(&link, rest.split("\n# ").next().unwrap());
        assert!(!pages.is_empty(), "{title} has no pages");
        for page in pages {
            counts.push((count_words(page), page));
        }
    }
    counts.sort_unstable();
    let total: usize = counts.iter().map(|(words, _)| words).sum();
    assert!(
        total <= MAX_GUIDE_WORDS,
        "{total} words; say things once, or move details to the reference: {counts:?}"
    );
}

#[test]
fn the_architecture_stays_within_its_word_limit() {
    let total = count_words("architecture.md");
    assert!(
        total <= MAX_ARCHITECTURE_WORDS,
        "{total} words; move a reason that concerns one module to that module's comments"
    );
}

/// The list has what the alerts, messages and web UI of any release link to. If such a text moves, its
/// heading stays, with a link to the new place.
#[test]
fn the_links_of_released_versions_resolve() {
    let list = read("tests/it/manual/released-links.txt");
    let summary = root().join("docs/SUMMARY.md");
    let mut links: Vec<_> = list.lines().collect();
    assert!(links.len() > 50, "only {} links", links.len());
    links.retain(|link| !resolves(&summary, link));
    assert!(links.is_empty(), "broken links: {links:#?}");
}
