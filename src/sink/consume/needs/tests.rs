use rdkafka::Timestamp;
use rdkafka::message::{Header, OwnedHeaders, OwnedMessage};

use super::*;
use crate::config::{Connector, LoadRequest, load};
use crate::sink::consume::event::Decoder;
use crate::sink::position::history::IdSuffix;

const ALL: &str = "apply.statement=select :key, :type, :payload";
const TYPED: &[(&str, &str)] = &[("eventType", "T")];
const ENVELOPE: &str = r#"{"schema":{"type":"string"},"payload":"PRIVATE"}"#;
const QUOTED: &str = r#""PRIVATE""#;

fn sink_in_worker(properties: &str, worker: &str) -> SinkConnector {
    let folder = tempfile::tempdir().unwrap();
    let sink_file = folder.path().join("sink.properties");
    let worker_file = folder.path().join("worker.properties");
    let text = format!(
        "name=view\ntopics=t\nconnection.url=jdbc:postgresql://db/d\nconnection.username=u\n\
         connection.password=p\n{properties}\n"
    );
    std::fs::write(&sink_file, text).unwrap();
    let text = format!("bootstrap.servers=kafka:9092\n{worker}\n");
    std::fs::write(&worker_file, text).unwrap();
    let request = LoadRequest {
        connector_files: vec![sink_file],
        worker_file: Some(worker_file),
        ..LoadRequest::default()
    };
    let loaded = load(&request).unwrap_or_else(|problems| panic!("{problems:?}"));
    match &loaded.config.connectors[..] {
        [Connector::Sink(sink)] => SinkConnector::clone(sink),
        other => panic!("{other:?}"),
    }
}

fn sink_with(properties: &str) -> SinkConnector {
    sink_in_worker(properties, "")
}

/// Why the record is poison, or an empty message.
fn problem(
    sink: &SinkConnector,
    key: Option<&str>,
    headers: &[(&str, &str)],
    value: Option<&str>,
) -> Diagnostic {
    let mut all = OwnedHeaders::new();
    for &(key, value) in headers {
        let value = Some(value);
        all = all.insert(Header { key, value });
    }
    let record = OwnedMessage::new(
        value.map(Vec::from),
        key.map(Vec::from),
        "t".to_owned(),
        Timestamp::NotAvailable,
        0,
        0,
        Some(all),
    );
    let event = Decoder::new(sink)
        .read(&record, IdSuffix::default())
        .unwrap();
    let Err(failure) = require(sink, &event) else {
        return Diagnostic::default();
    };
    assert_eq!(failure.class(), Class::Poison);
    assert!(!failure.to_string().contains("PRIVATE"), "{failure}");
    failure.diagnostic()
}

#[test]
fn the_steps_for_a_wrapped_record_make_it_fit() {
    for (key, event_type, value, summary) in [
        (
            QUOTED,
            "T",
            Some("{}"),
            "the key has JsonConverter's quotes",
        ),
        (QUOTED, "T", None, "the key has JsonConverter's quotes"),
        (
            "k",
            QUOTED,
            Some("{}"),
            "the type header has JsonConverter's quotes",
        ),
        (
            ENVELOPE,
            "T",
            Some(ENVELOPE),
            "the key has JsonConverter's envelope, and the value has JsonConverter's envelope",
        ),
    ] {
        let headers = [("eventType", event_type)];
        let found = problem(&sink_with(ALL), Some(key), &headers, value);
        assert_eq!(found.summary, summary);
        let mut lines = vec![ALL];
        lines.extend(found.steps.iter().map(|step| step.text.as_str()));
        let corrected = sink_with(&lines.join("\n"));
        assert_eq!(problem(&corrected, Some(key), &headers, value).summary, "");
    }
}

#[test]
fn only_the_sinks_own_converter_accepts_what_it_does_not_unwrap() {
    let strings = "key.converter=StringConverter\nvalue.converter=StringConverter";
    let enveloped = "key.converter=JsonConverter\nvalue.converter=JsonConverter";
    let plain = format!(
        "{enveloped}\nkey.converter.schemas.enable=false\nvalue.converter.schemas.enable=false"
    );
    for (own, worker, key, value, is_poison) in [
        (strings, "", QUOTED, ENVELOPE, false),
        (plain.as_str(), "", ENVELOPE, ENVELOPE, false),
        ("key.converter=StringConverter", "", QUOTED, ENVELOPE, true),
        ("", strings, QUOTED, "{}", true),
        ("", plain.as_str(), QUOTED, "{}", false),
        ("", plain.as_str(), QUOTED, ENVELOPE, true),
        ("", enveloped, ENVELOPE, ENVELOPE, false),
    ] {
        let sink = sink_in_worker(&format!("{ALL}\n{own}"), worker);
        let found = problem(&sink, Some(key), TYPED, Some(value));
        assert_eq!(found.has_parts(), is_poison, "{own}; {worker}: {found}");
    }
}

#[test]
fn a_part_that_the_sink_does_not_use_may_be_anything() {
    for statement in ["select :id", "select :value, :headers"] {
        let sink = sink_with(&format!("apply.statement={statement}"));
        let quoted_type = [("eventType", QUOTED)];
        let wrapped = problem(&sink, Some(QUOTED), &quoted_type, Some(ENVELOPE));
        assert_eq!(wrapped.summary, "");
        assert_eq!(problem(&sink, None, &[], Some("{}")).summary, "");
    }
}

#[test]
fn a_key_and_a_type_are_needed_where_a_record_can_have_them() {
    const NO_KEY: &str = "the record has no key, but apply.statement uses :key";
    const NO_TYPE: &str = "the record has no header eventType, but apply.statement uses :type";
    let sink = sink_with("apply.statement=select :key, :type, :version, :payload");
    for (key, headers, value, summary) in [
        (Some("k"), TYPED, Some(QUOTED), ""),
        (Some(r#"{"id":1}"#), TYPED, Some("{}"), ""),
        (Some("k"), &[][..], None, ""),
        (Some("k"), &[][..], Some("null"), NO_TYPE),
        (Some("k"), &[][..], Some("{}"), NO_TYPE),
        (None, TYPED, Some("{}"), NO_KEY),
        (None, TYPED, None, NO_KEY),
        (None, TYPED, Some(r#"{"source":{},"op":"c"}"#), NO_KEY),
        (None, TYPED, Some(r#"{"source":{},"op":"t"}"#), ""),
    ] {
        let found = problem(&sink, key, headers, value);
        assert_eq!(found.summary, summary, "{key:?} {value:?}");
    }
}

#[test]
fn the_inbox_needs_the_key_of_an_event_with_a_version() {
    let sink = sink_with("apply.statement=select :id\napply.versions=snapshot");
    for key in [None, Some(QUOTED)] {
        assert!(problem(&sink, key, &[("version", "1")], Some("{}")).has_parts());
        assert_eq!(problem(&sink, key, &[], Some("{}")).summary, "");
    }
}

#[test]
fn a_placeholder_is_poison_unless_the_statement_mentions_it_or_reads_no_value() {
    let row = format!(r#"{{"name":"PRIVATE","note":"{}"}}"#, placeholder::TEXT);
    let aware = format!("select :payload /* {} */", placeholder::TEXT);
    for (statement, is_poison) in [
        ("select :payload", true),
        ("select :value", true),
        (aware.as_str(), false),
        ("select :key", false),
    ] {
        let sink = sink_with(&format!("apply.statement={statement}"));
        let found = problem(&sink, Some("k"), &[], Some(&row));
        assert_eq!(found.has_parts(), is_poison, "{statement}");
    }
}

#[test]
fn an_envelope_has_a_schema_of_connect_a_payload_and_nothing_else() {
    for (json, expected) in [
        (r#"{"schema":{"type":"string"},"payload":"{}"}"#, true),
        (r#"{ "payload": {"a": 1}, "schema": null }"#, true),
        (r#"{"schema":"public","payload":{}}"#, false),
        (r#"{"schema":{"name":"order"},"payload":{}}"#, false),
        (r#"{"schema":{"type":"object"},"payload":{}}"#, false),
        (r#"{"schema":null,"payload":{},"id":1}"#, false),
        (r#"{"schema":null,"table":{}}"#, false),
        (r#"{"payload":{},"id":1}"#, false),
        (r#"{"payload":{}}"#, false),
        (r#"[{},{}]"#, false),
    ] {
        assert_eq!(is_envelope(json), expected, "{json}");
    }
}
