//! The `.properties` syntax.

use encoding_rs::UTF_8;
use java_properties::PropertiesIter;

use crate::common::decoding::{Decoded, NOT_UTF8};
use crate::common::redact::is_ordinary;
use crate::config::check::belongs_to_worker;
use crate::config::computed::{self, ComputedKind};
use crate::config::connector::is_connector_property;
use crate::config::problem::{Findings, printable};

/// Names and values in the order of the file.
pub(in crate::config) type Pairs = Vec<(String, String)>;

/// Bounds the time spent on a file that is not a configuration.
const MAX_PROPERTIES: usize = 5000;

/// Bounds the memory for any `.properties` file, also one with users or secrets.
const MAX_ENTRIES: usize = 100_000;

/// Rejects more properties than a connector or a worker can have.
pub(in crate::config) fn limit(properties: usize) -> Result<(), String> {
    if properties > MAX_PROPERTIES {
        Err(format!(
            "too many properties: the limit is {MAX_PROPERTIES}"
        ))
    } else {
        Ok(())
    }
}

/// Calls `each` with every entry; an error names the line, where it is known.
pub(in crate::config) fn properties(
    text: &str,
    mut each: impl FnMut(String, String),
) -> Result<(), String> {
    let mut entries = 0;
    // The library assumes Windows-1252 unless it is given an encoding.
    PropertiesIter::new_with_encoding(text.as_bytes(), UTF_8)
        .read_into(|name, value| {
            entries += 1;
            if entries <= MAX_ENTRIES {
                each(name, value);
            }
        })
        .map_err(|error| match error.line_number() {
            Some(line) => format!(" (line {line})"),
            None => String::new(),
        })?;
    if entries > MAX_ENTRIES {
        Err(format!(" (too many entries: the limit is {MAX_ENTRIES})"))
    } else {
        Ok(())
    }
}

/// Adds a problem for each of `pairs` whose name or value could not be decoded.
pub(super) fn report_undecodable(
    origin: &str,
    decoded: &Decoded<'_>,
    pairs: &Pairs,
    findings: &mut Findings,
) {
    for (name, value) in pairs {
        if decoded.is_undecodable(name) {
            // If the separator is undecodable, the value has become a part of the name.
            let start = name
                .split(char::REPLACEMENT_CHARACTER)
                .next()
                .unwrap_or_default();
            let text = format!(
                "the name that starts with \"{}\" {NOT_UTF8}",
                printable(start)
            );
            findings.problem_of_file(origin, text);
        } else if decoded.is_undecodable(value) {
            findings.problem(origin, name, format!("its value {NOT_UTF8}"));
        }
    }
}

/// Reads a worker or connector file, with warnings for syntax that other formats have.
pub(super) fn parse(
    origin: &str,
    decoded: &Decoded<'_>,
    findings: &mut Findings,
) -> Result<Pairs, String> {
    let text = &decoded.text;
    let ends_entry =
        |line: &&str| !line.is_empty() && !line.starts_with(['#', '!']) && !line.ends_with('\\');
    limit(
        text.split(['\n', '\r'])
            .map(str::trim)
            .filter(ends_entry)
            .count(),
    )?;
    let mut entries = Pairs::new();
    properties(text, |name, value| entries.push((name, value)))
        .map_err(|line| format!("is not a valid .properties file{line}"))?;
    limit(entries.len())?;
    let mut pairs = Pairs::new();
    for (name, value) in without_pasted_secrets(origin, entries, findings) {
        if pairs.iter().any(|(known, _)| *known == name) {
            findings.notice(origin, &name, "is set twice; the last value applies");
            pairs.retain(|(known, _)| *known != name);
        }
        // Quotes belong to a JSON template, and its parser rejects a comment.
        let is_json = computed::kind_of(&name) == Some(ComputedKind::Json);
        if !is_json && let Some(text) = pitfall(value.trim_end()) {
            findings.warn(origin, &name, text);
        }
        pairs.push((name, value));
    }
    report_undecodable(origin, decoded, &pairs, findings);
    Ok(pairs)
}

/// A key that is pasted without backslashes turns into property names, which messages would quote.
fn without_pasted_secrets(origin: &str, entries: Pairs, findings: &mut Findings) -> Pairs {
    const STRAY: &str = "<text-without-a-value>";
    let mut kept: Pairs = Pairs::new();
    let mut in_pem: bool = false;
    for (name, value) in entries {
        let is_bare = value.trim_end().trim_matches('=').is_empty() && !name.contains('.');
        let is_known = name == "name" || is_connector_property(&name) || belongs_to_worker(&name);
        let is_pem = name.contains("-----") || (in_pem && !is_known && !name.contains('.'));
        let line = format!("{name} {value}");
        in_pem = (is_pem || line.contains("-----BEGIN ")) && !line.contains("-----END ");
        if is_pem
            && let Some((owner, start)) = kept.last()
            && start.contains("-----BEGIN ")
            && !start.contains("-----END ")
        {
            let text = "its PEM block is cut off; end each line but the last with \\n\\, or read the \
                        file with ${dir:/path:file}";
            findings.problem(origin, owner, text);
        }
        if is_pem || (is_bare && !is_known && !is_ordinary(&name)) {
            if kept.iter().all(|(name, _)| name != STRAY) {
                kept.push((STRAY.to_owned(), String::new()));
            }
            continue;
        }
        kept.push((name, value));
    }
    kept
}

fn pitfall(value: &str) -> Option<&'static str> {
    let quoted = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    // `#>` and `#-` are JSON operators in SQL, and a JAAS entry ends after its quoted password.
    let comment =
        |(at, _)| value[..at].ends_with([' ', '\t']) && !value[at + 1..].starts_with(['>', '-']);
    if quoted('"') || quoted('\'') {
        Some("the quotes are part of the value in a .properties file; remove them")
    } else if value.match_indices('#').any(comment) && !value.ends_with("\";") {
        Some(
            "a trailing # comment is part of the value in a .properties file; move it to its own line",
        )
    } else {
        None
    }
}
