//! Links within the repository lead to an existing file, and to a heading.
//! External URLs are not fetched.

use std::path::{Path, PathBuf};

use fancy_regex::Regex;

use super::{captures, files, read, root};

/// Everything that may refer to the manual.
const SEARCHED: &str = "README.md CHANGELOG.md Cargo.toml Makefile benches charts connector-configs \
                        docker docs kubernetes monitoring packaging sql src tests";

fn searched() -> impl Iterator<Item = PathBuf> {
    SEARCHED.split(' ').flat_map(files)
}

pub(super) fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// A page without its fenced code blocks.
fn prose(page: &Path) -> String {
    read(page).split("\n```").step_by(2).collect()
}

/// The anchor that GitHub derives from a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading
        .trim_start_matches('#')
        .trim()
        .to_lowercase()
        .replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
    anchor
}

pub(super) fn resolves(page: &Path, link: &str) -> bool {
    let (path, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = match path {
        "" => page.to_owned(),
        path => page.with_file_name(path),
    };
    target.exists() && (fragment.is_empty() || has_anchor(&prose(&target), fragment))
}

fn has_anchor(prose: &str, name: &str) -> bool {
    prose
        .lines()
        .any(|line| line.starts_with('#') && anchor(line) == name)
}

#[test]
fn a_missing_file_or_heading_is_detected() {
    let page = root().join("docs/cli.md");
    assert!(resolves(&page, "#exit-codes"));
    assert!(!resolves(&page, "#exit-code"));
    assert!(!resolves(&page, "kafka.md#exit-codes"));
    assert!(!resolves(&page, "missing.md"));
}

#[test]
fn markdown_links_resolve() {
    let pattern = Regex::new(r"\]\(([^):\s]+)\)").unwrap();
    let mut links = Vec::new();
    for page in searched().filter(|path| is_markdown(path)) {
        for link in captures(&pattern, &prose(&page)) {
            links.push((page.clone(), link.to_owned()));
        }
    }
    assert!(links.len() > 100, "only {} links found", links.len());
    links.retain(|(page, link)| !resolves(page, link));
    assert!(links.is_empty(), "broken links: {links:#?}");
}

#[test]
fn references_in_alerts_errors_and_the_web_ui_resolve() {
    let pattern = Regex::new(r"[^/a-z]docs/([a-z0-9-]+\.md(?:#[a-z0-9_-]+)?)").unwrap();
    let mut links = Vec::new();
    // What a release has recorded cannot be edited, and links to the manual of that release.
    let releases = root().join("tests/releases");
    for file in searched().filter(|file| !file.starts_with(&releases)) {
        for link in captures(&pattern, &read(&file)) {
            links.push((file.clone(), link.to_owned()));
        }
    }
    assert!(links.len() > 30, "only {} references found", links.len());
    links.retain(|(_, link)| !resolves(&root().join("docs/SUMMARY.md"), link));
    assert!(links.is_empty(), "broken references: {links:#?}");
}
