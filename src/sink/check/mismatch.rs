//! The warnings of a sink: what can make its read model wrong, although no single record is known to be wrong.
//!
//! A record that is known to be wrong is poison instead; see `consume::needs`.

use std::collections::HashMap;

use crate::common::diagnostic::Diagnostic;
use crate::common::log::{CodedMessage, LogCode};
use crate::config::{SinkConnector, Statement, Versions};
use crate::sink::consume::event::Event;

/// What the events since the connector's start, and the catalog, have shown.
pub(in crate::sink) struct Mismatches {
    headers: Vec<ExpectedHeader>,
    /// Of `targets::durability_warning`.
    pub(in crate::sink) durability: Option<Diagnostic>,
    /// Of `id_header::change_warning`.
    pub(in crate::sink) id_header: Option<String>,
}

/// A header that the sink is configured to use, but without which it still applies an event.
struct ExpectedHeader {
    is_in: fn(&Event<'_>) -> bool,
    /// One record without the header does harm. Otherwise the sink may get records of both kinds, and warns only
    /// until a record has the header.
    is_needed_in_each: bool,
    /// The warning, whose summary follows the topic's name.
    problem: Diagnostic,
    was_present: bool,
    /// The topic of the first record without the header.
    missing_in: Option<String>,
}

impl ExpectedHeader {
    fn observe(&mut self, event: &Event<'_>) {
        if (self.is_in)(event) {
            self.was_present = true;
        } else if self.missing_in.is_none() {
            self.missing_in = Some(event.topic.to_string());
        }
    }

    fn warning(&self) -> Option<Diagnostic> {
        let topic = self.missing_in.as_ref()?;
        if self.was_present && !self.is_needed_in_each {
            return None;
        }
        Some(Diagnostic {
            summary: format!("records of topic {topic:?} {}", self.problem.summary),
            ..self.problem.clone()
        })
    }
}

impl Mismatches {
    pub(in crate::sink) fn new(sink: &SinkConnector) -> Self {
        let headers = [expected_version(sink), expected_id(sink)];
        Self {
            headers: headers.into_iter().flatten().collect(),
            durability: None,
            id_header: None,
        }
    }

    /// Returns `None` if `events` change no warning, or else the new warnings. Tombstones prove nothing.
    pub(in crate::sink) fn observe(&mut self, events: &[&Event<'_>]) -> Option<Vec<Diagnostic>> {
        let mut has_changed = false;
        let mut new = Vec::new();
        for header in &mut self.headers {
            let before = header.warning();
            for event in events.iter().filter(|event| !event.is_tombstone()) {
                header.observe(event);
            }
            let after = header.warning();
            if after != before {
                has_changed = true;
                new.extend(after);
            }
        }
        has_changed.then_some(new)
    }

    /// The warnings that apply now.
    pub(in crate::sink) fn current(&self) -> Vec<CodedMessage> {
        let mut warnings = Vec::new();
        for warning in self.headers.iter().filter_map(ExpectedHeader::warning) {
            warnings.push(CodedMessage::new(LogCode::SinkRecordsMismatch, warning));
        }
        if let Some(warning) = self.durability.clone() {
            warnings.push(CodedMessage::new(LogCode::SinkTableUnlogged, warning));
        }
        if let Some(warning) = self.id_header.clone() {
            warnings.push(CodedMessage::new(LogCode::SinkIdHeaderChanged, warning));
        }
        warnings
    }
}

fn expected_id(sink: &SinkConnector) -> Option<ExpectedHeader> {
    let name = sink.headers.custom_id()?;
    let summary = format!("have no header {name}, so a duplicate is applied again");
    Some(ExpectedHeader {
        is_in: |event| event.has_own_id,
        is_needed_in_each: true,
        problem: Diagnostic::new(summary).detail("Correct apply.id.header."),
        was_present: false,
        missing_in: None,
    })
}

fn expected_version(sink: &SinkConnector) -> Option<ExpectedHeader> {
    let mut harms = Vec::new();
    if sink.uses("version") {
        harms.push("apply.statement uses :version, which is NULL");
    }
    match sink.versions {
        Versions::None => {}
        Versions::Delta => harms.push("apply.versions=delta cannot order them"),
        Versions::Snapshot => harms.push("apply.versions=snapshot cannot skip outdated ones"),
    }
    if harms.is_empty() {
        return None;
    }
    let name = &sink.headers.version;
    let summary = format!("have no header {name}, so {}", harms.join(", and "));
    let remedy = format!(
        "Add version:header:{name} to the source's table.fields.additional.placement, set the version in \
         every outbox row, and repair the rows that were written without one. If another header has the \
         version, set apply.version.header."
    );
    Some(ExpectedHeader {
        is_in: |event| event.version.is_some(),
        is_needed_in_each: compares_unchecked_version(&sink.statement),
        problem: Diagnostic::new(summary).detail(remedy),
        was_present: false,
        missing_in: None,
    })
}

/// The statement in lower case, without white space and the operators that only look like `<` or `>`.
fn condensed(statement: &Statement) -> String {
    let sql: String = statement.sql.to_lowercase().split_whitespace().collect();
    let others = ["->>", "->", "#>>", "#>", "=>", "<>", "@>", "<@"].iter();
    others.fold(sql, |sql, operator| sql.replace(operator, "."))
}

/// Whether the statement uses `:version` and a comparison, without testing it for NULL. A single
/// NULL can then freeze a row for good.
fn compares_unchecked_version(statement: &Statement) -> bool {
    let Some(index) = statement
        .parameters
        .iter()
        .position(|it| it.name == "version")
    else {
        return false;
    };
    let sql = condensed(statement);
    let version = format!("${}", index + 1);
    let tests = [format!("{version}is"), format!("coalesce({version}")];
    sql.contains(['<', '>']) && !tests.iter().any(|test| sql.contains(test))
}

/// A comparison that excludes equality skips every event after the first if the header is, say, the
/// version of a schema. With `apply.versions`, the inbox rejects such events.
pub(super) fn repeated_versions(sink: &SinkConnector, events: &[Event<'_>]) -> Option<Diagnostic> {
    let sql = condensed(&sink.statement);
    let excludes_equal = sql.replace("<=", "").replace(">=", "").contains(['<', '>']);
    if !excludes_equal || !sink.uses("version") || sink.versions != Versions::None {
        return None;
    }
    let mut contents = HashMap::new();
    for event in events.iter().filter(|event| !event.is_tombstone()) {
        let (Some(key), Some(version)) = (&event.key, &event.version) else {
            continue;
        };
        let content = (&event.payload, &event.value_digest);
        let earlier = contents.insert((&event.topic, key, version), content);
        // A duplicate repeats its version too.
        if earlier.is_some_and(|earlier| earlier != content) {
            let summary = format!(
                "records of topic {:?} repeat a key's version with another payload, so a comparison with \
                 :version skips them",
                event.topic
            );
            let remedy = "Send a version that increases with each event of a key.";
            return Some(Diagnostic::new(summary).detail(remedy));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Parameter, SqlType};

    #[test]
    fn a_comparison_needs_every_version_unless_the_statement_tests_for_null() {
        let offered = ["payload", "version"].map(|name| Parameter::new(name, SqlType::Text));
        for (sql, expected) in [
            ("UPDATE t SET a = :payload->>'a' WHERE v < :version", true),
            ("UPDATE t SET a = :payload->>'a', v = :version", false),
            ("UPDATE t SET a = :payload WHERE v < 1", false),
            (
                "UPDATE t SET a = 1 WHERE :version IS NULL OR v < :version",
                false,
            ),
            (
                "UPDATE t SET a = 1 WHERE v <= COALESCE( :version, v)",
                false,
            ),
        ] {
            let statement = Statement::new(sql, &offered).unwrap();
            assert_eq!(compares_unchecked_version(&statement), expected, "{sql}");
        }
    }
}
