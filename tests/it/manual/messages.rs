//! Operators search `docs/troubleshooting.md` for error texts, so its quotes must stay exact.

use fancy_regex::Regex;

use super::{captures, files, read, root};

/// Each code span in the page's "Message" columns, with the remedy beside it.
fn quotes(page: &str) -> Vec<(&str, &str)> {
    let tables = page
        .split("\n\n")
        .filter(|block| block.starts_with("| Message |"));
    let mut quotes = Vec::new();
    for row in tables.flat_map(|table| table.lines().skip(2)) {
        let (messages, remedy) = row.split_once(" | ").unwrap();
        let spans = messages.split('`').skip(1).step_by(2);
        quotes.extend(spans.map(|quote| (quote, remedy)));
    }
    quotes
}

/// Whether `text` contains `quote`, in which `…` matches anything.
fn contains(text: &str, quote: &str) -> bool {
    let mut parts = quote.split('…').map(str::trim);
    parts
        .try_fold(text, |rest, part| Some(rest.split_once(part)?.1))
        .is_some()
}

/// The remedies that a search of the page finds for an error message.
pub(super) fn remedies(message: &str) -> String {
    let page = read("docs/troubleshooting.md");
    let found = quotes(&page)
        .into_iter()
        .filter(|(quote, _)| contains(message, quote));
    found.map(|(_, remedy)| remedy).collect()
}

/// The string literals of `src/`, without comments and tests, and the lines of `sql/`.
pub(super) fn product_texts() -> Vec<String> {
    let token = Regex::new(r##"(?s)(//[^\n]*|r#".*?"#|'\\?.'|"(?:\\.|[^"\\])*")"##).unwrap();
    let mut texts = Vec::new();
    for file in files("src") {
        let name = file.strip_prefix(root()).unwrap().to_string_lossy();
        if name.contains("tests") {
            continue;
        }
        let source = read(&file);
        let code = source.split("\nmod tests {").next().unwrap();
        for literal in captures(&token, code) {
            if !literal.starts_with("//") {
                let joined: String = literal.split("\\\n").map(str::trim_start).collect();
                texts.push(joined.replace("\\\"", "\""));
            }
        }
    }
    for file in files("sql") {
        texts.extend(read(file).lines().map(str::to_owned));
    }
    texts
}

#[test]
fn every_quoted_message_exists_in_the_source() {
    let (page, texts) = (read("docs/troubleshooting.md"), product_texts());
    let mut quoted: Vec<_> = quotes(&page).into_iter().map(|(quote, _)| quote).collect();
    assert!(quoted.len() > 30, "only {} messages found", quoted.len());
    quoted.retain(|quote| !texts.iter().any(|text| contains(text, quote)));
    assert!(
        quoted.is_empty(),
        "quoted in docs/troubleshooting.md, but not in the source: {quoted:#?}"
    );
}
