use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::LogCode;
use super::codes::{Entry, TABLE};

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

/// The source files below `directory`, without tests and without this module.
fn sources(directory: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let file = entry.unwrap().path();
        let is_test = file
            .file_name()
            .unwrap()
            .to_string_lossy()
            .contains("tests");
        if is_test || file.ends_with("common/log") {
            continue;
        }
        if file.is_dir() {
            found.extend(sources(&file));
        } else if file.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&file).unwrap();
            let product = text.split("\nmod tests {").next().unwrap();
            found.push((file, product.to_owned()));
        }
    }
    found
}

/// The names that follow `prefix` in `source`, alone or in braces.
fn names_after<'a>(source: &'a str, prefix: &str) -> Vec<&'a str> {
    let ends_name = |c: char| !c.is_alphanumeric() && c != '_' && c != '*';
    let mut names = Vec::new();
    for rest in source.split(prefix).skip(1) {
        if rest.starts_with('{') {
            names.extend(rest.split(';').next().unwrap().split(ends_name));
        } else {
            names.extend(rest.split(ends_name).next());
        }
    }
    names
}

fn can_log_without_a_code(source: &str) -> bool {
    let mut names = names_after(source, "tracing::").into_iter();
    names.any(|name| matches!(name, "warn" | "error" | "event" | "instrument" | "*"))
}

#[test]
fn no_warning_or_error_is_logged_without_a_code() {
    assert!(can_log_without_a_code("tracing::event!(level, x)"));
    assert!(can_log_without_a_code("use tracing::{info,\n warn};"));
    assert!(!can_log_without_a_code("tracing::info!(error, x)"));
    for (file, source) in sources(&path("src")) {
        assert!(
            !can_log_without_a_code(&source),
            "{}: use the macros of common::log",
            file.display()
        );
    }
}

#[test]
fn every_code_is_used() {
    let sources = sources(&path("src"));
    let used: BTreeSet<&str> = sources
        .iter()
        .flat_map(|(_, source)| names_after(source, "LogCode::"))
        .collect();
    for Entry { code, .. } in TABLE {
        assert!(used.contains(format!("{code:?}").as_str()), "{code:?}");
    }
}

#[test]
fn no_code_is_renamed_or_removed() {
    const PINNED: &str = "tests/support/log-codes.txt";
    let list = fs::read_to_string(path(PINNED)).unwrap();
    let pinned: BTreeSet<&str> = list.lines().collect();
    for name in &pinned {
        assert!(LogCode::NAMES.contains(name), "alerts depend on {name}");
    }
    for name in LogCode::NAMES {
        assert!(pinned.contains(name), "add {name} to {PINNED}");
        let is_snake_case = name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        assert!(is_snake_case, "{name}");
    }
    assert_eq!(pinned.len(), LogCode::NAMES.len(), "a name occurs twice");
}

#[test]
fn every_code_survives_json_and_has_a_specific_link() {
    for Entry { code, section, .. } in TABLE {
        let json = serde_json::to_value(code).unwrap();
        assert_eq!(json, code.name());
        assert_eq!(serde_json::from_value::<LogCode>(json).unwrap(), *code);
        assert_eq!(code.runbook(), format!("docs/{section}"));
        assert!(!section.ends_with("#symptoms"), "{code:?}");
    }
}

/// The heading that a link into the manual leads to.
fn heading(section: &str) -> String {
    let (page, fragment) = section.split_once('#').unwrap_or((section, ""));
    let text = fs::read_to_string(path("docs").join(page)).unwrap();
    for line in text.lines().filter(|line| line.starts_with('#')) {
        let heading = line.trim_start_matches(['#', ' ']);
        let mut anchor = heading.to_lowercase().replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        if fragment.is_empty() || anchor == fragment {
            return heading.to_owned();
        }
    }
    panic!("the manual has no section {section}");
}

/// The section of `docs/log-codes.md` about one code.
fn described(entry: &Entry) -> String {
    let name = entry.code.name();
    let meaning = entry.meaning.trim();
    let remedy = entry.remedy;
    let section = entry.section;
    assert!(remedy.ends_with('.'), "the remedy of {name} is no sentence");
    let text = format!("\n### `{name}`\n\n{meaning}\n{remedy}\n");
    if section.starts_with("log-codes.md") {
        text
    } else {
        format!("{text}See [{}]({section}).\n", heading(section))
    }
}

#[test]
fn the_log_codes_page_ends_with_the_index_of_codes() {
    let file = path("docs/log-codes.md");
    let page = fs::read_to_string(&file).unwrap();
    let (introduction, _) = page.split_once("\n## ").unwrap();
    let mut parts = vec![introduction.to_owned()];
    for group in TABLE.chunk_by(|one, next| one.group == next.group) {
        parts.push(format!("\n## {}\n", group[0].group));
        let mut entries: Vec<&Entry> = group.iter().collect();
        entries.sort_by_key(|entry| entry.code.name());
        parts.extend(entries.into_iter().map(described));
    }
    let expected = parts.concat();
    if std::env::var_os("WALPOST_WRITE_DOCS").is_some() {
        fs::write(&file, expected).unwrap();
    } else {
        assert!(
            page == expected,
            "the index is outdated; run this test with WALPOST_WRITE_DOCS=1"
        );
    }
}
