//! The members that say where to resume: Debezium's, the identity and the tables. If one of them is
//! invalid, so is the offset.

use serde_json::{Map, Value, json};

use super::decode_mode;
use super::names::{self, TABLES};
use crate::common::lsn::{CommitInfo, Lsn, ResumePoint};
use crate::offset::{OffsetIdentity, OwnTables, Partial, SnapshotState, StoredOffset, ownership};

/// Encodes an offset and the delivered part of the next transaction.
///
/// Between transactions, all three of Debezium's LSN members hold the offset and the message type
/// is `COMMIT`. Debezium's search for the resume point then ends at the first message it receives.
pub(super) fn encode(at: ResumePoint, partial: Option<Partial>) -> Map<String, Value> {
    let commit = at.commit();
    let (lsn, message, xid) = match partial {
        Some(partial) => (partial.lsn, "INSERT", partial.xid),
        None => (at.lsn(), "COMMIT", commit.map(|commit| commit.xid)),
    };
    let events = partial.and_then(|partial| partial.events);
    let is_merged = partial.is_some_and(|partial| partial.is_merged);
    let members = [
        ("lsn_proc", Some(json!(lsn.as_u64()))),
        ("messageType", Some(json!(message))),
        ("lsn_commit", Some(json!(at.lsn().as_u64()))),
        ("lsn", Some(json!(lsn.as_u64()))),
        ("lsn_events_processed", events.map(|events| json!(events))),
        ("txId", xid.map(|xid| json!(xid))),
        ("ts_usec", commit.map(|commit| json!(commit.time_us))),
        (names::MERGED, is_merged.then_some(Value::Bool(true))),
    ];
    let known = |(name, value): (&str, Option<Value>)| Some((name.to_owned(), value?));
    members.into_iter().filter_map(known).collect()
}

pub(super) fn encode_unfinished_snapshot() -> Map<String, Value> {
    let mut members = Map::new();
    members.insert("last_snapshot_record".to_owned(), json!(false));
    members.insert("snapshot".to_owned(), json!("INITIAL"));
    members.insert("snapshot_completed".to_owned(), json!(false));
    members
}

pub(super) fn has_lsn(members: &Map<String, Value>) -> bool {
    members.contains_key("lsn") || members.contains_key("lsn_proc")
}

pub(super) fn debezium_snapshots(members: &Map<String, Value>) -> Option<&str> {
    members.get("incremental_snapshot_collections")?.as_str()
}

impl StoredOffset {
    /// Decodes an offset that walpost or Debezium stored.
    ///
    /// # Errors
    /// A message that names the invalid member.
    pub(crate) fn decode(members: &Map<String, Value>) -> Result<Self, String> {
        let lsn = |name: &str| -> Result<Option<Lsn>, String> {
            Ok(integer_member(members, name)?.and_then(Lsn::new))
        };
        let identity = decode_identity(members)?;
        let processed = match lsn("lsn_proc")? {
            Some(processed) => Some(processed),
            None => lsn("lsn")?,
        };
        let snapshot = decode_snapshot_state(members);
        let tables = decode_tables(members)?;
        if snapshot == SnapshotState::Unfinished {
            return Ok(Self {
                position: processed.map(|lsn| ResumePoint::restored(lsn, None)),
                partial: None,
                identity,
                snapshot,
                tables,
            });
        }
        let processed = processed.ok_or("it has neither lsn_proc nor lsn")?;
        let commit_lsn = lsn("lsn_commit")?.unwrap_or(processed);
        let xid = integer_member(members, "txId")?.map(|xid| xid as u32);
        let message_type = members.get("messageType").and_then(Value::as_str);
        let whole_transaction = match message_type {
            // Written at a commit, or before anything of the next transaction was delivered.
            Some("COMMIT" | "BEGIN") => true,
            // A message outside transactions, at its own position.
            Some("MESSAGE") => xid.is_none() && commit_lsn == processed,
            // Debezium 1.x stores no message type. Redelivering a transaction is safe; skipping one
            // is not.
            None => !is_debezium_1_row_offset(members),
            Some(_) => snapshot == SnapshotState::LastRecord,
        };
        let events = integer_member(members, "lsn_events_processed")?.filter(|&count| count > 1);
        let partial = (!whole_transaction).then_some(Partial {
            xid,
            lsn: processed,
            events,
            is_merged: members.get(names::MERGED) == Some(&Value::Bool(true)),
        });
        let position = match snapshot {
            SnapshotState::LastRecord => processed,
            _ => commit_lsn,
        };
        // The transaction id and time describe the offset only if it is at a commit.
        let commit = match (message_type, xid, integer_member(members, "ts_usec")?) {
            (Some("COMMIT"), Some(xid), Some(time)) => Some(CommitInfo {
                xid,
                time_us: i64::try_from(time).unwrap_or(i64::MAX),
            }),
            _ => None,
        };
        Ok(Self {
            position: Some(ResumePoint::restored(position, commit)),
            partial,
            identity,
            snapshot,
            tables,
        })
    }
}

/// What is certainly delivered of a transaction of change events.
///
/// Debezium gives a delete, its tombstone and the create of a key change the same offset, and Connect can
/// store it after the first of them. Only an insert is known to have one record, so any other last change is
/// repeated. walpost's own offsets cover whole rows, and always say `INSERT`.
pub(super) fn whole_rows(partial: Partial, members: &Map<String, Value>) -> Option<Partial> {
    if members.get("messageType").and_then(Value::as_str) == Some("INSERT") {
        return Some(partial);
    }
    // WAL records are aligned, so no change has this LSN.
    Some(Partial {
        lsn: Lsn::new(partial.lsn.as_u64() - 1)?,
        events: None,
        ..partial
    })
}

/// Whether Debezium 1.x stored this after a row. At a commit its two LSNs differ. With transaction
/// metadata, whose BEGIN shares the LSN of the first row, `transaction_id` is not null.
fn is_debezium_1_row_offset(members: &Map<String, Value>) -> bool {
    members.get("transaction_id") == Some(&Value::Null)
        && members.contains_key("txId")
        && members.get("lsn") == members.get("lsn_proc")
}

/// Reads an optional integer member; an error if it has another type.
fn integer_member(members: &Map<String, Value>, name: &str) -> Result<Option<u64>, String> {
    match members.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => match (value.as_u64(), value.as_i64()) {
            (Some(number), _) => Ok(Some(number)),
            // Java has no unsigned integers. A timestamp before 1970 is irrelevant here.
            (None, Some(negative)) => Ok(Some(if name == "ts_usec" {
                0
            } else {
                negative as u64
            })),
            (None, None) => Err(format!("{name} is not a whole number")),
        },
    }
}

fn decode_snapshot_state(members: &Map<String, Value>) -> SnapshotState {
    let is_true = |name: &str| members.get(name).and_then(Value::as_bool) == Some(true);
    match members.get("snapshot") {
        None | Some(Value::Null | Value::Bool(false)) => SnapshotState::None,
        // Both kinds run while streaming, and do not cover the rows that predate the slot.
        Some(Value::String(kind)) if kind == "INCREMENTAL" || kind == "BLOCKING" => {
            SnapshotState::None
        }
        Some(_) if is_true("last_snapshot_record") || is_true("snapshot_completed") => {
            SnapshotState::LastRecord
        }
        Some(_) => SnapshotState::Unfinished,
    }
}

fn decode_tables(members: &Map<String, Value>) -> Result<OwnTables, String> {
    match members.get(TABLES) {
        None | Some(Value::Null) => Ok(OwnTables::new()),
        Some(value) => value
            .as_str()
            .and_then(ownership::decode)
            .ok_or_else(|| format!("{TABLES} is not a list of tables")),
    }
}

pub(super) fn decode_identity(
    members: &Map<String, Value>,
) -> Result<Option<OffsetIdentity>, String> {
    let Some(mode) = decode_mode(members) else {
        return Ok(None);
    };
    let [system_id, timeline, slot, database] = names::identity(mode);
    let text = |name: &str| -> Result<String, String> {
        members
            .get(name)
            .and_then(Value::as_str)
            .map(str::to_owned)
            .ok_or_else(|| format!("{name} is not a string"))
    };
    Ok(Some(OffsetIdentity {
        system_id: text(system_id)?,
        timeline: integer_member(members, timeline)?
            .and_then(|timeline| u32::try_from(timeline).ok())
            .ok_or_else(|| format!("{timeline} is not a timeline"))?,
        slot: text(slot)?,
        database: text(database)?,
    }))
}
