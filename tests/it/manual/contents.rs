//! The table of contents is complete, and its guides are few.

use fancy_regex::Regex;

use super::links::is_markdown;
use super::{captures, files, read};

fn listed_pages(summary: &str) -> Vec<&str> {
    captures(&Regex::new(r"\]\(([^)]+)\)").unwrap(), summary)
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let summary = read("docs/SUMMARY.md");
    let listed = listed_pages(&summary);
    let mut pages = files("docs");
    pages.retain(|page| is_markdown(page) && !page.ends_with("SUMMARY.md"));
    pages.retain(|page| !listed.iter().any(|name| page.ends_with(name)));
    assert!(pages.is_empty(), "SUMMARY.md lacks {pages:#?}");
}

/// The limit is on subjects. A limit on words would be met by compressing sentences.
#[test]
fn the_guides_have_at_most_30_pages() {
    let summary = read("docs/SUMMARY.md");
    let (guides, _) = summary.split_once("\n# Reference\n").unwrap();
    assert_eq!(
        captures(&Regex::new(r"\n# (.+)").unwrap(), guides),
        ["Start", "Outbox", "Change events", "Sink", "Operate"]
    );
    let pages = listed_pages(guides);
    assert!(pages.len() <= 30, "{} pages: {pages:#?}", pages.len());
}
