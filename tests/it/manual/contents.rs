//! The manual stays short, and keeps the addresses that releases know.

use fancy_regex::Regex;

use super::links::resolves;
use super::{captures, read, root};

/// The parts of `docs/SUMMARY.md` that people read through, unlike the reference.
const GUIDES: [&str; 5] = ["Start", "Outbox", "Change events", "Sink", "Operate"];

/// As `wc -w` counts them, with code and tables.
const MOST_WORDS: usize = 30_000;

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
            let words = read(format!("docs/{page}")).split_whitespace().count();
            counts.push((words, page));
        }
    }
    counts.sort_unstable();
    let total: usize = counts.iter().map(|(words, _)| words).sum();
    assert!(
        total <= MOST_WORDS,
        "{total} words; say things once, or move details to the reference: {counts:?}"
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
