//! Recognizes the format of a configuration file by its content, and reads it into pairs of text.
//!
//! Puts no value into a message.
//!
//! A file has at most 500,000 JSON or YAML keys and values, and a YAML value at most 250,000 punctuation
//! characters. All files together have at most 200,000 list items, and 10,000 regular expressions of up to 64
//! KiB, which may compile to 128 MiB. There are at most 100,000 placeholders, with 32 MiB of values.
//!
//! In JSON and YAML, a key may be repeated only with the same value.

mod documents;
mod quarkus;
mod server;
#[cfg(test)]
mod tests;
mod text;
mod tree;

use std::path::Path;

pub(super) use text::{Pairs, limit, properties};

use super::connector::{POSTGRES_CLASSES, is_connector_property};
use super::loading::written::Properties;
use super::problem::Findings;
use crate::common::decoding::{Decoded, NOT_UTF8};
use documents::Entry;

const MAX_CONNECTORS: usize = 1000;

const ADD_LINE: &str = "add change.events=true to it or to the worker file";

const UNRECOGNIZED: &str = "unrecognized format: no connector found; expected Kafka Connect JSON or \
    .properties, a Strimzi KafkaConnector, Debezium Server's application.properties, or the output \
    of GET /connectors?expand=info";

const HAS_NUL: &str = "unrecognized format: it has NUL bytes, so it is binary, or UTF-16 without a byte \
    order mark; save the file as UTF-8";

const EMPTY_WORKER: &str = "the worker file is empty or has only comments, so the defaults apply; the \
    converters fall back to strings, unless a connector or a CONNECT_* variable sets them";

/// Reads the file at `path` with `parse`. If that fails, the problem goes to `findings`, and the result is empty.
pub(super) fn read_with<T: Default>(
    path: &Path,
    findings: &mut Findings,
    parse: impl FnOnce(&str, &[u8], &mut Findings) -> Result<T, String>,
) -> T {
    let origin = path.display().to_string();
    read(path)
        .and_then(|bytes| parse(&origin, &bytes, findings))
        .unwrap_or_else(|text| {
            findings.problem_of_file(&origin, text);
            T::default()
        })
}

/// The connectors in a file, each with its origin for messages. Of several, those that `runs` accepts.
pub(super) fn parse_connectors(
    origin: &str,
    bytes: &[u8],
    environment: &[(String, String)],
    runs: impl Fn(&Properties) -> bool,
    findings: &mut Findings,
) -> Result<Vec<(String, Pairs)>, String> {
    let entries = entries(origin, bytes, environment, findings)?;
    select(origin, entries, runs, findings)
}

/// The properties in a worker file.
pub(super) fn parse_worker(
    origin: &str,
    bytes: &[u8],
    findings: &mut Findings,
) -> Result<Pairs, String> {
    let decoded = decode(bytes)?;
    if tree::json(&decoded.text).is_some() || is_yaml(origin, &decoded.text) {
        return Err("unrecognized format: a worker file must be .properties".to_owned());
    }
    let pairs = text::parse(origin, &decoded, findings)?;
    if pairs.is_empty() {
        findings.warn_of_file(origin, EMPTY_WORKER);
    }
    Ok(pairs)
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    crate::common::file::read(path).map_err(|error| format!("cannot be read: {error}"))
}

fn decode(bytes: &[u8]) -> Result<Decoded<'_>, String> {
    let decoded = Decoded::new(bytes);
    if decoded.text.contains('\0') {
        return Err(HAS_NUL.to_owned());
    }
    Ok(decoded)
}

fn entries(
    origin: &str,
    bytes: &[u8],
    environment: &[(String, String)],
    findings: &mut Findings,
) -> Result<Vec<Entry>, String> {
    let decoded = decode(bytes)?;
    let text = &decoded.text;
    if let Some(tree) = tree::json(text).or_else(|| is_yaml(origin, text).then(|| tree::yaml(text)))
    {
        let tree = match tree {
            Ok(tree) => tree,
            Err(error) if decoded.is_intact() => return Err(error),
            Err(error) => return Err(format!("{error}; it also {NOT_UTF8}")),
        };
        let mut entries = documents::connectors(origin, &tree, findings);
        for entry in &mut entries {
            text::report_undecodable(origin, &decoded, &entry.pairs, &mut entry.findings);
        }
        return Ok(entries);
    }
    let mut entry = Entry::default();
    entry.pairs = text::parse(origin, &decoded, &mut entry.findings)?;
    if server::matches(&entry.pairs) {
        entry.pairs = server::translate(origin, &entry.pairs, environment, &mut entry.findings);
    } else if !entry
        .pairs
        .iter()
        .any(|(name, _)| is_connector_property(name))
    {
        return Err(UNRECOGNIZED.to_owned());
    }
    Ok(vec![entry])
}

/// A flat list of `name: value` is also valid `.properties`, and is read as that.
fn is_yaml(origin: &str, text: &str) -> bool {
    let by_name = origin.ends_with(".yaml") || origin.ends_with(".yml");
    text.split(['\n', '\r']).any(|line| {
        let key = line.trim_start_matches([' ', '-']);
        let opens_block = line
            .trim_end()
            .strip_suffix(':')
            .is_some_and(|key| key.chars().all(char::is_alphabetic) && !is_connector_property(key));
        key.starts_with("apiVersion:")
            || key.starts_with("kind:")
            || (by_name && (opens_block || line == "---"))
    })
}

/// Of several connectors, those that walpost cannot or should not run are skipped with a warning. A
/// single one is never skipped: its problems are errors.
fn select(
    origin: &str,
    entries: Vec<Entry>,
    runs: impl Fn(&Properties) -> bool,
    findings: &mut Findings,
) -> Result<Vec<(String, Pairs)>, String> {
    let several = match entries.len() {
        0 => return Err(UNRECOGNIZED.to_owned()),
        count @ ..=MAX_CONNECTORS => count > 1,
        _ => {
            return Err(format!(
                "too many connectors: the limit is {MAX_CONNECTORS}"
            ));
        }
    };
    let mut selected = Vec::new();
    for entry in entries {
        let properties = Properties(entry.pairs.iter().cloned().collect());
        let origin = if several {
            // Every setting and message has a copy.
            let name: String = properties.name().chars().take(255).collect();
            format!("{origin}[{}]", name.escape_debug())
        } else {
            origin.to_owned()
        };
        match entry.halted_by {
            _ if several && !runs(&properties) => {
                let text = if POSTGRES_CLASSES.contains(&properties.class().trim()) {
                    format!(
                        "skipped: it has no Event Router; to publish its change events, {ADD_LINE}"
                    )
                } else {
                    "skipped: not a Postgres connector".to_owned()
                };
                findings.warn(&origin, "connector.class", text);
            }
            Some(key) if several => {
                findings.warn(&origin, key, "skipped: the connector is paused or stopped")
            }
            Some(key) => findings.problem(
                &origin,
                key,
                "only RUNNING is supported; omit the file to keep the connector stopped",
            ),
            None => {
                findings.problems.extend(entry.findings.problems);
                findings.notices.extend(entry.findings.notices);
                selected.push((origin, entry.pairs));
            }
        }
    }
    if several && selected.is_empty() {
        return Err(format!(
            "contains no running Postgres connector with the Event Router; for one without it, {ADD_LINE}"
        ));
    }
    Ok(selected)
}
