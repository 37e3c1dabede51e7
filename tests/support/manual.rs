//! Reads the manual's samples, so that a test runs what a user would copy.

use std::path::Path;

use fancy_regex::Regex;

/// The text of a file, by absolute path or relative to the repository.
pub(crate) fn read(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned()
}

/// The statement in the file at `path` that creates `table`.
pub(crate) fn create_table(path: &str, table: &str) -> String {
    let pattern = format!(r"(?i)create table (?:if not exists )?{table} \([^)]*\)");
    let text = read(path);
    let found = Regex::new(&pattern).unwrap().find(text.as_str()).unwrap();
    found.unwrap().as_str().to_owned()
}

/// The contents of the code blocks between `heading` and the next heading.
pub(crate) fn code_blocks<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let page = read(page);
    let (_, rest) = page.split_once(&format!("# {heading}\n")).unwrap();
    let section = rest.split("\n#").next().unwrap();
    let blocks = section.split("```").skip(1).step_by(2);
    let contents: Vec<String> = blocks
        .map(|block| block.split_once('\n').unwrap().1.to_owned())
        .collect();
    contents.try_into().unwrap()
}
