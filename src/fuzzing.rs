//! The private parsers that the targets in `fuzz/` call. It is no part of the API.

use crate::avro::{Digits, TimeUnit, number};
use crate::config::syntax::key_list::{self, KeyColumn};
use crate::config::{DatePattern, SnapshotRequest};
pub use crate::offset::check_tables_record;
pub use crate::sink::check_commit_metadata;
use crate::source::pgoutput::streamed::{self, StreamMessage};
pub use crate::verify::changes::check_change_keys;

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

pub fn parse_date(pattern: &DatePattern, text: &str) -> Option<i64> {
    pattern.parse(text)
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

/// A message of pgoutput's protocol version 2, with its translation to version 1.
pub enum Streamed {
    Table(Vec<u8>),
    Row {
        relation: u32,
        message: Vec<u8>,
    },
    Commit {
        xid: u32,
        commit_lsn: u64,
        end_lsn: u64,
        time: i64,
        begin_and_commit: [Vec<u8>; 2],
    },
}

pub fn parse_streamed(bytes: &[u8], in_block: bool) -> Option<Streamed> {
    Some(match streamed::parse(bytes, in_block).ok()?? {
        StreamMessage::Relation(message) | StreamMessage::Truncate(message) => {
            Streamed::Table(message.to_version_1())
        }
        StreamMessage::Row { relation, message } => Streamed::Row {
            relation,
            message: message.to_version_1(),
        },
        StreamMessage::Commit(commit) => Streamed::Commit {
            xid: commit.xid.as_u32(),
            commit_lsn: commit.commit_lsn,
            end_lsn: commit.end_lsn,
            time: commit.time,
            begin_and_commit: [commit.begin_message(), commit.commit_message()],
        },
        _ => return None,
    })
}

pub fn check_kafka_responses(bytes: &[u8]) {
    crate::producer::check_responses(bytes);
}
