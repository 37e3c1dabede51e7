//! The Markdown and SVG files of `docs/`.
//!
//! A release build embeds them, so that its runbooks match the version and need no internet access. A debug build
//! reads them from its checkout, so that an edit recompiles nothing.
//!
//! `tests/it/manual/embedded.rs` compiles this file alone, so it may use only the standard library.

use std::collections::BTreeMap;
use std::fs;
use std::sync::LazyLock;

/// The name and text of each file, as listed by `build.rs`; `None` in a debug build.
const EMBEDDED: Option<&[(&str, &str)]> = include!(concat!(env!("OUT_DIR"), "/manual.rs"));

static IN_CHECKOUT: LazyLock<BTreeMap<String, String>> = LazyLock::new(read_checkout);

/// Returns the text of a page or picture of the manual, by its name in `docs/`.
pub(super) fn file(name: &str) -> Option<&'static str> {
    match EMBEDDED {
        Some(files) => {
            let (_, text) = files.iter().find(|(file, _)| *file == name)?;
            Some(*text)
        }
        None => IN_CHECKOUT.get(name).map(String::as_str),
    }
}

/// Reads all files at once, so that the name in a request never becomes a path. A debug binary that cannot read
/// its checkout has no manual.
fn read_checkout() -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    let Ok(entries) = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/docs")) else {
        return files;
    };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.')
            && (name.ends_with(".md") || name.ends_with(".svg"))
            && let Ok(text) = fs::read_to_string(entry.path())
        {
            files.insert(name, text);
        }
    }
    files
}
