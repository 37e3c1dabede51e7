//! The manual matches the product: its links resolve, its error texts exist and its samples run.

mod applications;
pub(crate) mod connector_configs;
mod contents;
mod embedded;
pub(crate) mod hosting;
mod layers;
mod links;
mod messages;
mod metrics;
mod orms;
mod procedures;
mod recipes;
pub(crate) mod references;
pub(crate) mod samples;
mod screenshots;
mod spring;
mod statements;
mod vocabulary;
mod web_ui;

use std::fs;
use std::path::{Path, PathBuf};

use fancy_regex::Regex;

pub(crate) use crate::support::manual::{create_table, read};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The file at `path`, or all files below it.
fn files(path: impl AsRef<Path>) -> Vec<PathBuf> {
    let path = root().join(path);
    if !path.is_dir() {
        return vec![path];
    }
    let entries = fs::read_dir(path).unwrap();
    entries
        .flat_map(|entry| files(entry.unwrap().path()))
        .collect()
}

/// The first group of every match.
fn captures<'a>(pattern: &Regex, text: &'a str) -> Vec<&'a str> {
    let matches = pattern.captures_iter(text);
    matches
        .map(|groups| groups.unwrap().get(1).unwrap().as_str())
        .collect()
}
