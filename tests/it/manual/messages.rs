//! Operators search `docs/troubleshooting.md` for error texts, so its quotes must stay exact.

use fancy_regex::Regex;

use super::{captures, files, read, root};

/// The code spans that begin the items of the page's lists.
fn quotes(page: &str) -> Vec<&str> {
    let items = page.lines().filter_map(|line| line.strip_prefix("- `"));
    items.filter_map(|item| item.split('`').next()).collect()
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
    let mut quoted = quotes(&page);
    assert!(quoted.len() > 3, "only {} messages found", quoted.len());
    quoted.retain(|quote| !texts.iter().any(|text| text.contains(*quote)));
    assert!(
        quoted.is_empty(),
        "quoted in docs/troubleshooting.md, but not in the source: {quoted:#?}"
    );
}
