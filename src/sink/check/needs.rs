//! What a sink needs of its records: for each parameter of `apply.statement`, and for each mode.
//!
//! `check` and the tasks apply this one list. An unmet need only warns: a statement may handle NULL on purpose.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;
use serde_json::value::RawValue;

use super::placeholder;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::record::FastMap;
use crate::config::{Converter, SinkConnector, Statement, Versions};
use crate::sink::consume::event::Event;

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

/// Bounds the memory of [`Test::VersionChanges`].
const REMEMBERED_KEYS: usize = 10_000;

pub(super) struct Need {
    test: Test,
    /// One record that fails the test does harm, whatever the other records of its topic have.
    pub(super) is_strict: bool,
    /// The warning, which follows the topics' names.
    pub(super) problem: Diagnostic,
}

enum Test {
    HasKey,
    HasOwnId,
    /// This parameter is not NULL.
    Has(&'static str),
    /// This parameter is not a JSON string with its quotes.
    Unquoted(&'static str),
    /// This parameter is not JsonConverter's envelope.
    Unwrapped(&'static str),
    /// The payload has no placeholder for an unchanged TOAST value.
    NoPlaceholder,
    /// A key's next payload has another version. Holds hashes of each key's last version and payload.
    VersionChanges(FastMap<u64, (u64, u64)>),
}

impl Need {
    /// `None` if the event shows nothing.
    pub(super) fn is_met_by(&mut self, event: &Event<'_>) -> Option<bool> {
        Some(match &mut self.test {
            // The key itself is decoded only for some of its uses.
            Test::HasKey => event.key_hash.is_some(),
            Test::HasOwnId => event.has_own_id,
            Test::Has(name) => event.get(name).is_some(),
            Test::Unquoted(name) => !event.get(name).is_some_and(is_json_string),
            Test::Unwrapped(name) => !event.get(name).is_some_and(is_envelope),
            Test::NoPlaceholder => !placeholder::is_in_json(event.payload.as_deref()?),
            Test::VersionChanges(last) => {
                if last.len() >= REMEMBERED_KEYS {
                    last.clear();
                }
                let hasher = FixedState::default();
                let key = hasher.hash_one((&event.topic, event.key.as_ref()?));
                let version = hasher.hash_one(event.version.as_ref()?);
                let payload = hasher.hash_one((&event.payload, &event.value_digest));
                let before = last.insert(key, (version, payload))?;
                // A duplicate repeats its version.
                (before.1 != payload).then_some(before.0 != version)?
            }
        })
    }
}

pub(super) fn of(sink: &SinkConnector) -> Vec<Need> {
    let mut needs = presence(sink);
    needs.extend(changing_versions(sink));
    needs.extend(whole_rows(sink));
    needs.extend(sink.headers.custom_id().map(|name| {
        Need {
            test: Test::HasOwnId,
            is_strict: false,
            problem: Diagnostic::new(format!(
                "have no header {name}, so a duplicate is applied again"
            ))
            .detail("Correct apply.id.header."),
        }
    }));
    let converters = &sink.converters;
    for (name, converter, property) in [
        ("key", &converters.key, "key.converter"),
        ("type", &converters.header, "header.converter"),
        ("payload", &converters.value, "value.converter"),
    ] {
        let is_payload = name == "payload";
        let schemas = match converter {
            Converter::Json(json) => Some(json.schemas),
            _ => None,
        };
        let is_used = sink.uses(name) || is_payload && sink.needs_payload();
        if !is_used || converter.avro().is_some() || schemas == Some(true) {
            continue;
        }
        let parts = match name {
            "payload" => "values",
            "key" => "keys",
            _ => "headers",
        };
        let mut enveloped = Diagnostic::new(format!(
            "have {parts} in JsonConverter envelopes, so :{name} is the envelope and not its content"
        ));
        if is_payload {
            enveloped = enveloped.detail("Also set key.converter as in the source.");
        }
        needs.push(Need {
            test: Test::Unwrapped(name),
            is_strict: true,
            problem: enveloped.steps(json_converter_steps(property, "true")),
        });
        // A payload is JSON, and so may be a string.
        if schemas.is_none() && !is_payload {
            needs.push(Need {
                test: Test::Unquoted(name),
                is_strict: false,
                problem: Diagnostic::new(format!(
                    "have {parts} that are JSON strings, so :{name} includes the quotes"
                ))
                .steps(json_converter_steps(property, "false")),
            });
        }
    }
    needs
}

fn json_converter_steps(property: &str, has_schemas: &str) -> [Step; 2] {
    [
        Step::setting("Read them with JsonConverter", property, JSON_CONVERTER),
        Step::setting("", &format!("{property}.schemas.enable"), has_schemas),
    ]
}

/// The parts that a record may lack. `:id` and `:topic` always have a value, and a record without
/// `:payload` is a tombstone.
fn presence(sink: &SinkConnector) -> Vec<Need> {
    let versions = match sink.versions {
        Versions::None => None,
        Versions::Delta => Some("apply.versions=delta cannot order them"),
        Versions::Snapshot => Some("apply.versions=snapshot cannot skip outdated ones"),
    };
    let blocks = sink
        .errors
        .letters_in_use()
        .is_some_and(|letters| letters.by_aggregate && !letters.is_order_default);
    let blocks = blocks.then_some("errors.deadletterqueue.order=aggregate cannot keep their order");
    let placed =
        |what: String| format!("Add {what} to the source's table.fields.additional.placement");
    let names = &sink.headers;
    let version = format!(
        "{}, set the version in every outbox row, and repair the rows that were written without one. \
         If another header has the version, set apply.version.header",
        placed(format!("version:header:{}", names.version))
    );
    let event_type = placed(format!("type:header:{}", names.event_type))
        + ", set apply.type.header, or read the type from :payload";
    let key = "Set the column of the source's table.field.event.key in every outbox row".to_owned();
    let parts = [
        ("key", "key".to_owned(), [versions, blocks], key),
        (
            "type",
            format!("header {}", names.event_type),
            [None, None],
            event_type,
        ),
        (
            "version",
            format!("header {}", names.version),
            [versions, None],
            version,
        ),
    ];
    let needs = parts.into_iter().filter_map(|(name, part, modes, remedy)| {
        let null = format!("apply.statement uses :{name}, which is NULL");
        let parameter = sink.uses(name).then_some(&*null);
        let harms = Vec::from_iter(parameter.into_iter().chain(modes.into_iter().flatten()));
        (!harms.is_empty()).then(|| Need {
            test: match name {
                "key" => Test::HasKey,
                _ => Test::Has(name),
            },
            is_strict: name == "version" && compares_unchecked_version(&sink.statement),
            problem: Diagnostic::new(format!("have no {part}, so {}", harms.join(", and ")))
                .detail(format!("{remedy}.")),
        })
    });
    needs.collect()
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
fn changing_versions(sink: &SinkConnector) -> Option<Need> {
    let sql = condensed(&sink.statement);
    let excludes_equal = sql.replace("<=", "").replace(">=", "").contains(['<', '>']);
    (excludes_equal && sink.uses("version") && sink.versions == Versions::None).then(|| Need {
        test: Test::VersionChanges(FastMap::default()),
        is_strict: false,
        problem: Diagnostic::new(
            "repeat a key's version with another payload, so a comparison with :version skips them",
        )
        .detail("Send a version that increases with each event of a key."),
    })
}

/// A statement that mentions the placeholder is trusted to handle it.
fn whole_rows(sink: &SinkConnector) -> Option<Need> {
    let reads_values = sink.uses("payload") || sink.uses("value");
    (reads_values && !placeholder::is_mentioned_in(&sink.statement.sql)).then(|| Need {
        test: Test::NoPlaceholder,
        is_strict: true,
        problem: Diagnostic::new(format!(
            "have {} instead of an unchanged large value, and apply.statement may overwrite the real \
             value with it",
            placeholder::TEXT
        ))
        .detail(
            "Set REPLICA IDENTITY FULL on the source's table, repair the rows with an incremental snapshot \
             of that table, and restart the sink.",
        )
        .detail(
            "A walpost source needs no such identity once unavailable.value.placeholder is removed from it. It \
             then sends the placeholder only for a row that is deleted or published again later.",
        )
        .detail("If the statement keeps the old value or ignores that column, mention the placeholder in it.")
        .see("docs/change-events-records.md#unchanged-toast-values"),
    })
}

fn is_json_string(text: &str) -> bool {
    text.starts_with('"') && serde_json::from_str::<String>(text).is_ok()
}

/// Whether `json` has just the members `payload` and `schema`, the latter an object or null.
fn is_envelope(json: &str) -> bool {
    // This runs for every event, so the first member spares nearly all of them the parser.
    let first = json.strip_prefix('{').unwrap_or_default().trim_start();
    (first.starts_with("\"schema\"") || first.starts_with("\"payload\""))
        && serde_json::from_str::<BTreeMap<&str, &RawValue>>(json).is_ok_and(|members| {
            let schema = members.get("schema").map_or("", |schema| schema.get());
            members.len() == 2
                && members.contains_key("payload")
                && (schema == "null" || schema.starts_with('{'))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Parameter, SqlType};

    #[test]
    fn an_envelope_has_a_schema_a_payload_and_nothing_else() {
        for (json, expected) in [
            (r#"{"schema":{"type":"string"},"payload":"{}"}"#, true),
            (r#"{ "payload": {"a": 1}, "schema": null }"#, true),
            (r#"{"schema":"public","payload":{}}"#, false),
            (r#"{"schema":{},"payload":{},"id":1}"#, false),
            (r#"{"schema":{},"table":{}}"#, false),
            (r#"{"payload":{},"id":1}"#, false),
            (r#"[{},{}]"#, false),
        ] {
            assert_eq!(is_envelope(json), expected, "{json}");
        }
    }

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
