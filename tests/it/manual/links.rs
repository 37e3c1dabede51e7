//! Links within the repository lead to an existing file and heading. External URLs are not fetched.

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
    let is_target = |line: &str| line.starts_with('#') && anchor(line) == fragment;
    target.exists() && (fragment.is_empty() || prose(&target).lines().any(is_target))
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
    let pattern = Regex::new(r"[^/a-z](docs/[a-z0-9-]+\.md(?:#[a-z0-9_-]+)?)").unwrap();
    let mut links = Vec::new();
    for file in searched() {
        for link in captures(&pattern, &read(&file)) {
            links.push((file.clone(), link.to_owned()));
        }
    }
    assert!(links.len() > 30, "only {} references found", links.len());
    links.retain(|(_, link)| !resolves(&root().join("README.md"), link));
    assert!(links.is_empty(), "broken references: {links:#?}");
}

#[test]
fn every_page_is_in_the_table_of_contents_or_redirected() {
    let (summary, book) = (read("docs/SUMMARY.md"), read("packaging/book.toml"));
    for page in files("docs").iter().filter(|path| is_markdown(path)) {
        let name = page.file_stem().unwrap().to_str().unwrap();
        let is_listed = name == "SUMMARY" || summary.contains(&format!("]({name}.md)"));
        let is_redirected = book.contains(&format!("\"/docs/{name}.html\" = "));
        assert_ne!(
            is_listed, is_redirected,
            "{name}.md must be either in SUMMARY.md or redirected in book.toml"
        );
    }
}

/// The book has no page for a redirected file, so each of that file's sections needs a redirect too.
#[test]
fn the_redirects_of_the_book_keep_every_section() {
    let book = read("packaging/book.toml");
    let pages = Regex::new(r#"(?m)^"/docs/([a-z-]+)\.html" = "#).unwrap();
    let pages = captures(&pages, &book);
    assert!(pages.contains(&"operations"), "{pages:?}");
    for name in pages {
        let page = read(format!("docs/{name}.md"));
        for heading in page.lines().filter(|line| line.starts_with("##")) {
            let source = format!("\"/docs/{name}.html#{}\" = ", anchor(heading));
            assert!(book.contains(&source), "book.toml lacks {source}");
        }
    }
    let targets = Regex::new(r#"(?m)^"/docs/[^"]+" = "([^"]+)""#).unwrap();
    let summary = root().join("docs/SUMMARY.md");
    for target in captures(&targets, &book) {
        assert!(
            resolves(&summary, &target.replace(".html", ".md")),
            "{target}"
        );
    }
}
