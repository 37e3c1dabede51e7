//! The possible losses that no later check would find again, such as a skipped event, and their stored form.
//! `offset::possible_loss` owns them.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::record::wall_clock_ms;
use crate::common::table::Oid;

/// The names of the variants and their fields are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum LastingLoss {
    /// A comparison of the outbox with Kafka could not rule out that `incident` has lost events.
    Unproven {
        incident: Incident,
        /// Some of the tables that the incident is known to affect.
        oids: Vec<Oid>,
        reason: UnprovenReason,
        /// The table that seems to have entered the publication late has a column list there.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_column_list: bool,
    },
    /// Rows may have been deleted from a new outbox table before the waiting connector created its slot.
    DeletedBeforePublication { table: String },
    /// An outbox has continued after a gap that may have had events without a row.
    IncompleteGap,
    /// The changes of `table` were skipped, although it may have been a partition of `root`.
    UnknownTable { table: String, root: String },
    /// A record of `table` lacks a large value that no longer exists, and no delete may follow it.
    VanishedValue { table: String },
    /// The offset has disappeared while the connector was running.
    LostOffset,
    /// Poison or unroutable events were skipped.
    SkippedEvents,
    /// Kafka has deleted pending dead-letter records.
    LostDeadLetters,
    /// A whole entry that this release cannot read, and stores again as it was.
    #[serde(skip)]
    Unknown(Value),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Incident {
    /// This topic was truncated, deleted or recreated.
    LostLog(String),
    /// The tables in this list entered the publication after they may have had rows.
    PublishedLate(String),
    /// Postgres did not send the rows of these tables for a time. If there are none, any table may be affected.
    Unpublished(Vec<String>),
}

/// Why a comparison cannot account for all events. A text is the `schema.table` of an outbox table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UnprovenReason {
    TableGone,
    RowsDeleted(String),
    RowsUnknown(String),
    /// Rows whose records a topic may have lost were deleted or updated.
    VerifiedRowsChanged,
    /// A topic lacks records that retention may have removed.
    LostRecordsUnknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LossEntry {
    pub(crate) loss: LastingLoss,
    pub(crate) since_ms: i64,
    /// The number of events or records, for the kinds that count them.
    #[serde(default)]
    pub(crate) count: u64,
    /// The number of the last change to this entry; 0 if it was read from an offset.
    #[serde(skip)]
    pub(crate) changed_in: u64,
}

impl LossEntry {
    pub(crate) fn new(loss: LastingLoss) -> Self {
        Self {
            loss,
            since_ms: wall_clock_ms(),
            count: 0,
            changed_in: 0,
        }
    }

    pub(crate) fn encode_all(entries: &[Self]) -> Option<String> {
        if entries.is_empty() {
            return None;
        }
        let values = entries.iter().map(|entry| match &entry.loss {
            LastingLoss::Unknown(value) => value.clone(),
            _ => json!(entry),
        });
        Some(values.collect::<Value>().to_string())
    }

    /// Whatever is invalid still warns.
    pub(crate) fn decode_all(text: &str) -> Vec<Self> {
        let values: Vec<Value> = serde_json::from_str(text).unwrap_or_else(|_| vec![text.into()]);
        values
            .into_iter()
            .map(|value| {
                Self::deserialize(&value).unwrap_or_else(|_| Self {
                    since_ms: value["since_ms"].as_i64().unwrap_or_else(wall_clock_ms),
                    ..Self::new(LastingLoss::Unknown(value.clone()))
                })
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_keeps_its_stored_form_and_an_unknown_one_still_warns() {
        let text = [
            r#"{"kind":"unproven","incident":{"lost_log":"t"},"oids":[],"reason":"verified_rows_changed"}"#,
            r#"{"kind":"unproven","incident":{"lost_log":"u"},"oids":[],"reason":"lost_records_unknown"}"#,
            r#"{"kind":"unproven","incident":{"published_late":"a.b"},"oids":[7],"reason":{"rows_deleted":"a.b"}}"#,
            r#"{"kind":"unproven","incident":{"published_late":"a.c"},"oids":[8],"reason":"table_gone","has_column_list":true}"#,
            r#"{"kind":"unproven","incident":{"unpublished":["a.b"]},"oids":[7],"reason":{"rows_unknown":"a.b"}}"#,
            r#"{"kind":"unproven","incident":{"unpublished":[]},"oids":[7],"reason":"table_gone"}"#,
            r#"{"kind":"deleted_before_publication","table":"a.b"}"#,
            r#"{"kind":"unknown_table","table":"a.b","root":"a.c"}"#,
            r#"{"kind":"vanished_value","table":"a.b"}"#,
            r#"{"kind":"incomplete_gap"}"#,
            r#"{"kind":"lost_offset"}"#,
            r#"{"kind":"skipped_events"}"#,
            r#"{"kind":"lost_dead_letters"}"#,
            r#"{"kind":"unknown"}"#,
            r#"{"kind":"later","table":"a.b"}"#,
        ]
        .map(|loss| format!(r#"{{"loss":{loss},"since_ms":1,"count":2}}"#));
        let text = format!("[{}]", text.join(","));
        let entries = LossEntry::decode_all(&text);
        let unknown = entries
            .iter()
            .filter(|entry| matches!(entry.loss, LastingLoss::Unknown(_)));
        assert_eq!(unknown.count(), 2);
        assert_eq!(LossEntry::encode_all(&entries), Some(text));
        for invalid in ["", r#"[{"loss":{"kind":"later"},"since_ms":1}]"#] {
            let entries = LossEntry::decode_all(invalid);
            assert!(matches!(entries[0].loss, LastingLoss::Unknown(_)));
        }
    }
}
