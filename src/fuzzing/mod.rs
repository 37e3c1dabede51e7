//! The bodies of the targets in `fuzz/`, and the private parsers that the others call.

mod postgres;

use std::path::Path;

use serde_json::Value;

pub use postgres::{check_pgoutput, check_query_rows, check_replication_stream};

use crate::avro::{Digits, TimeUnit, number};
use crate::common::keystore;
use crate::config::syntax::key_list::{self, KeyColumn};
use crate::config::{DatePattern, LoadRequest, SnapshotRequest, Validation};
use crate::deadletter::{Audit, Letter};
use crate::offset::StoredOffset;
use crate::worker::http::bodies;

pub fn is_same_number(one: &str, other: &str) -> bool {
    Digits::parse(one).is_some_and(|digits| digits.equals(other))
}

pub fn avro_integer(text: &str) -> Option<i64> {
    number::integer(text).ok()
}

pub fn avro_decimal(text: &str, scale: i32, precision: u64) -> Option<Vec<u8>> {
    let bytes = number::decimal(text, scale, Some(precision)).ok()?;
    Some(bytes.to_vec())
}

pub fn avro_floats(text: &str) -> (Option<f32>, Option<f64>) {
    (number::float(text).ok(), number::float(text).ok())
}

pub fn avro_time(base: &str, logical_type: &str, text: &str) -> Option<i64> {
    let unit = TimeUnit::of_type(base, &serde_json::json!({ "logicalType": logical_type }));
    unit.expect("a logical type").parse(text).ok()
}

pub fn count_aws_profile_sections(bytes: &[u8]) -> Result<usize, String> {
    crate::outbound::credentials::aws::ini::parse(bytes).map(|sections| sections.len())
}

/// Reads `text` by `pattern`, and reads the date again after writing it.
pub fn check_date(pattern: &str, text: &str) {
    if let Ok(pattern) = DatePattern::new(pattern)
        && let Some(epoch_ms) = pattern.parse(text)
    {
        pattern.parse(&pattern.format(epoch_ms));
    }
}

/// Panics unless each request in `text` is the same after it has been stored.
pub fn check_snapshot_requests(text: &str) {
    let kinds = ["execute-snapshot", "stop-snapshot"];
    let signals = kinds.map(|kind| SnapshotRequest::from_signal(kind, Some(text)).ok()?);
    let unfinished = SnapshotRequest::from_debezium_offset(text);
    for request in signals.into_iter().flatten().chain(unfinished) {
        let stored = serde_json::to_string(&request).expect("a request is JSON");
        assert_eq!(serde_json::from_str(&stored).ok().as_ref(), Some(&request));
        request.matcher().unmatched(&["public.orders"]);
    }
}

/// Panics unless each key of a list has a line of the list and a text for each column.
pub fn check_key_list(bytes: &[u8]) {
    let columns = [("id", false), ("code", true)].map(|(name, is_text)| KeyColumn {
        name: name.to_owned(),
        is_text,
    });
    for columns in [&columns[..1], &columns[1..], &columns] {
        for (line, key) in key_list::parse(bytes, columns).unwrap_or_default() {
            assert!((1..=bytes.len()).contains(&line) && key.len() == columns.len());
        }
    }
}

/// Panics if a computed column's JSON template gives invalid JSON for a row with `text`.
pub fn check_template(template: &str, text: &str) {
    crate::records::check_template(template, text);
}

pub fn check_kafka_responses(bytes: &[u8]) {
    crate::producer::check_responses(bytes);
}

pub fn check_tables_record(value: &[u8]) {
    crate::offset::check_tables_record(value);
}

pub fn check_commit_metadata(metadata: &str) {
    crate::sink::check_commit_metadata(metadata);
}

pub fn check_change_keys(text: &str) {
    crate::verify::changes::check_change_keys(text);
}

pub fn load_connector_file(file: &Path) {
    let _ = crate::config::load(&LoadRequest {
        worker_file: None,
        connector_files: vec![file.to_owned()],
        environment: vec![("NAME".to_owned(), "value".to_owned())],
    });
}

pub fn read_keystore(bytes: &[u8], password: &str) {
    let _ = keystore::certificates(bytes, Some(password));
    let _ = keystore::identity(bytes, Some(password), None);
}

/// `text` with `secret` and its words replaced by `${env:X}`.
pub fn redact_one(secret: &str, text: &str) -> String {
    crate::common::redact::redact_one(secret, text)
}

pub fn read_request_body(bytes: &[u8]) {
    let _ = bodies::creation(bytes);
    let _ = bodies::changes(bytes);
    let _ = bodies::offsets(bytes);
    let _ = bodies::level(bytes);
    if let Ok(config) = bodies::config(Some("orders"), bytes) {
        let _ = serde_json::to_string(&Validation::new(&config, &[]));
    }
}

/// Reads an offset, a dead letter and an audit record. Panics unless a dead letter is the same after it is written.
pub fn check_topic_record(bytes: &[u8]) {
    if let Ok(Value::Object(members)) = serde_json::from_slice(bytes) {
        let _ = StoredOffset::decode(&members);
    }
    if let Ok(letter) = Letter::decode(bytes) {
        let again = Letter::decode(&letter.encode()).expect("what was written can be read");
        assert_eq!(again, letter);
    }
    if let Ok(audit) = Audit::decode(bytes) {
        let _ = format!("{audit:?}");
    }
}
