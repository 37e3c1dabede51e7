//! The key and value of a stored offset, in the format that Debezium uses in Connect's offsets
//! topic.
//!
//! walpost adds members with the prefix `walpost_` for the server, the slot and the outbox tables.
//! Debezium ignores them.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::draft::Draft;
use super::drift::Drift;
use super::horizon::{Horizon, HorizonTracker};
use super::lineage::StartStamp;
use super::mode::Mode;
use super::ownership;
use super::ownership::{OwnTables, Ownership, Roots};
use super::publication_names::PublicationNames;
use super::snapshots::SnapshotLog;
use super::source_time::SourceTime;
use super::wal_evidence::EvidenceLog;
use super::write_requests::WriteRequests;
use crate::common::lsn::{CommitInfo, Lsn, ResumePoint};

/// The server, database and slot that an offset belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetIdentity {
    /// System identifier of the cluster.
    pub system_id: String,
    /// The server's timeline when the offset was stored.
    pub timeline: u32,
    /// Replication slot.
    pub slot: String,
    /// Database.
    pub database: String,
}

/// A position inside a transaction: the events up to `lsn` are delivered, the rest are not.
/// Debezium stores such offsets, and so does walpost when it commits a large transaction in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Partial {
    /// The transaction id, if Debezium recorded it.
    pub xid: Option<u32>,
    /// LSN of the last event that was delivered.
    pub lsn: Lsn,
    /// How many events at `lsn` are delivered; `None` means one. Events can share an LSN, because
    /// COPY writes many rows in one WAL record.
    pub events: Option<u64>,
}

/// The snapshot state recorded in an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SnapshotState {
    /// The offset was stored while streaming.
    #[default]
    None,
    /// A snapshot began and did not end.
    Unfinished,
    /// The snapshot's last record is delivered; the stream has not begun.
    LastRecord,
}

/// The decoded offset of an earlier run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredOffset {
    /// Where to resume. `None` only with [`SnapshotState::Unfinished`].
    pub position: Option<ResumePoint>,
    /// The part of the next transaction that is already delivered.
    pub partial: Option<Partial>,
    /// The server, database and slot of the offset; `None` if Debezium wrote it.
    pub identity: Option<OffsetIdentity>,
    /// Snapshot state.
    pub snapshot: SnapshotState,
    /// The connector's outbox tables; empty if Debezium wrote the offset.
    pub tables: OwnTables,
}

/// The member for the part of a transaction that precedes the poison event that stopped the
/// connector.
const STOPPED_BEHIND: &str = "walpost_stopped_behind";
pub(super) const TABLES: &str = "walpost_tables";
pub(super) const LOST_ROOTS: &str = "walpost_lost_roots";
pub(super) const HORIZON: &str = "walpost_horizon";

/// The text between the connector's name and `topic.prefix` in the key of an offset record.
const OFFSET_PARTITION: &str = r#",{"server":"#;
/// The further member in the key of a tables record. Connect may serialize a key that it deletes from a
/// Java `HashMap`, which also puts this name after `server`.
const TABLES_PARTITION: &str = r#","walpost_tables_of":"#;

/// What walpost stores with each offset in addition to Debezium's members.
#[derive(Debug, Default)]
pub(super) struct OffsetMetadata {
    pub(super) mode: Mode,
    pub(super) identity: Option<OffsetIdentity>,
    pub(super) ownership: Ownership,
    pub(super) horizon: HorizonTracker,
    pub(super) wal_evidence: EvidenceLog,
    pub(super) snapshots: SnapshotLog,
    pub(super) source_time: SourceTime,
    pub(super) drift: Drift,
    pub(super) stamp: StartStamp,
    pub(super) write_requests: WriteRequests,
    pub(super) publications: PublicationNames,
}

/// The connector's record key. It must match Connect's byte for byte, because the bytes decide the
/// partition and Connect compares them directly.
pub(super) fn key(connector: &str, topic_prefix: &str) -> Vec<u8> {
    encode_key(connector, &[OFFSET_PARTITION], topic_prefix)
}

/// The key of the connector's [tables record](super::split).
pub(super) fn tables_key(connector: &str, topic_prefix: &str) -> Vec<u8> {
    encode_key(
        connector,
        &[OFFSET_PARTITION, TABLES_PARTITION],
        topic_prefix,
    )
}

/// The connector's name and `topic.prefix` in the key of an offset record.
pub(super) fn decode_key(key: &[u8]) -> Option<(String, String)> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct SourcePartition {
        server: String,
    }
    let (connector, partition): (String, SourcePartition) = serde_json::from_slice(key).ok()?;
    Some((connector, partition.server))
}

pub(super) fn may_be_key_of_walpost(key: &[u8]) -> bool {
    let key = String::from_utf8_lossy(key);
    key.contains(OFFSET_PARTITION)
}

fn encode_key(connector: &str, partition: &[&str], topic_prefix: &str) -> Vec<u8> {
    let mut text = String::from("[");
    push_json_string(&mut text, connector);
    for member in partition {
        text.push_str(member);
        push_json_string(&mut text, topic_prefix);
    }
    text.push_str("}]");
    text.into_bytes()
}

/// Appends a JSON string, escaped as Jackson does: control characters and characters outside the
/// Basic Multilingual Plane in upper-case hexadecimal, everything else unchanged.
fn push_json_string(out: &mut String, text: &str) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\u{8}' => out.push_str("\\b"),
            '\t' => out.push_str("\\t"),
            '\n' => out.push_str("\\n"),
            '\u{c}' => out.push_str("\\f"),
            '\r' => out.push_str("\\r"),
            '\0'..='\u{1f}' | '\u{10000}'.. => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    out.push_str(&format!("\\u{unit:04X}"));
                }
            }
            c => out.push(c),
        }
    }
    out.push('"');
}

/// How a key in the offsets topic relates to a connector.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeyMatch {
    Ours,
    /// The same connector with another `topic.prefix`, or one of its tables records.
    OtherPrefix,
    Other,
    /// Not a key that Connect could have written.
    Malformed,
}

/// Classifies a key of the offsets topic relative to this connector and prefix.
pub(super) fn match_key(bytes: Option<&[u8]>, connector: &str, topic_prefix: &str) -> KeyMatch {
    let parsed = bytes.and_then(|bytes| serde_json::from_slice::<Value>(bytes).ok());
    let Some(Value::Array(parts)) = parsed else {
        return KeyMatch::Malformed;
    };
    match parts.as_slice() {
        [Value::String(name), Value::Object(partition)] => {
            let server = partition.get("server").and_then(Value::as_str);
            if name != connector {
                KeyMatch::Other
            } else if partition.len() == 1 && server == Some(topic_prefix) {
                KeyMatch::Ours
            } else {
                KeyMatch::OtherPrefix
            }
        }
        // Connect's REST API accepts an offset without a source partition.
        [Value::String(_), Value::Null] => KeyMatch::Other,
        _ => KeyMatch::Malformed,
    }
}

/// Encodes an offset and the delivered part of the next transaction.
///
/// Between transactions, all three of Debezium's LSN members hold the offset and the message type
/// is `COMMIT`. Debezium's search for the resume point then ends at the first message it receives.
pub(super) fn encode(
    at: ResumePoint,
    partial: Option<Partial>,
    metadata: &OffsetMetadata,
) -> Draft {
    let commit = at.commit();
    let (lsn, message, xid) = match partial {
        Some(partial) => (partial.lsn, "INSERT", partial.xid),
        None => (at.lsn(), "COMMIT", commit.map(|commit| commit.xid)),
    };
    let events = partial.and_then(|partial| partial.events);
    let members = [
        ("lsn_proc", Some(json!(lsn.as_u64()))),
        ("messageType", Some(json!(message))),
        ("lsn_commit", Some(json!(at.lsn().as_u64()))),
        ("lsn", Some(json!(lsn.as_u64()))),
        ("lsn_events_processed", events.map(|events| json!(events))),
        ("txId", xid.map(|xid| json!(xid))),
        ("ts_usec", commit.map(|commit| json!(commit.time_us))),
    ];
    let known = |(name, value): (&str, Option<Value>)| Some((name.to_owned(), value?));
    let mut members = members.into_iter().filter_map(known).collect();
    let partial_xid = partial.and_then(|partial| partial.xid);
    metadata
        .wal_evidence
        .add_to_offset(&mut members, at.lsn(), partial_xid);
    with_metadata(members, metadata, Some(at))
}

/// Adds the position of the poison event that stopped the connector. `behind` is the part of its
/// transaction that precedes it, and is not delivered.
pub(super) fn add_poison_position(members: &mut Map<String, Value>, behind: Partial) {
    let xid = behind.xid.unwrap_or_default();
    let events = behind.events.unwrap_or(1);
    let text = format!("{xid} {} {events}", behind.lsn);
    members.insert(STOPPED_BEHIND.to_owned(), json!(text));
}

/// Reads what [`add_poison_position`] added. The member is only an optimization, so an invalid one
/// is ignored.
pub(super) fn decode_poison_position(members: &Map<String, Value>) -> Option<Partial> {
    let mut parts = members.get(STOPPED_BEHIND)?.as_str()?.split(' ');
    Some(Partial {
        xid: Some(parts.next()?.parse().ok()?),
        lsn: parts.next()?.parse().ok()?,
        events: Some(parts.next()?.parse().ok()?),
    })
}

/// Encodes the offset that marks a snapshot as in progress.
pub(super) fn encode_unfinished_snapshot(metadata: &OffsetMetadata) -> Draft {
    let mut members = Map::new();
    members.insert("last_snapshot_record".to_owned(), json!(false));
    members.insert("snapshot".to_owned(), json!("INITIAL"));
    members.insert("snapshot_completed".to_owned(), json!(false));
    // Repeating a snapshot does not delete the published rows that a restore has removed.
    if metadata.mode == Mode::ChangeEvents {
        metadata.wal_evidence.add_to_unfinished_offset(&mut members);
    }
    with_metadata(members, metadata, None)
}

/// Adds the `walpost_` members for the server, the slot and the outbox tables.
pub(super) fn with_metadata(
    mut members: Map<String, Value>,
    metadata: &OffsetMetadata,
    at: Option<ResumePoint>,
) -> Draft {
    if let Some(identity) = &metadata.identity {
        let [system_id, timeline, slot, database] = metadata.mode.identity_members();
        members.insert(system_id.to_owned(), json!(identity.system_id));
        members.insert(timeline.to_owned(), json!(identity.timeline));
        members.insert(slot.to_owned(), json!(identity.slot));
        members.insert(database.to_owned(), json!(identity.database));
    }
    metadata.publications.add_to_offset(&mut members);
    metadata.stamp.add_to_offset(&mut members);
    metadata.write_requests.on_encoded();
    let mut draft = Draft::from(members);
    if let Some(tables) = metadata
        .ownership
        .encode_for_offset(at.map(ResumePoint::lsn))
    {
        draft.share(TABLES, tables);
    }
    let ownership = &metadata.ownership;
    if let Some(roots) = ownership.encode_roots_for_offset(at.map(ResumePoint::lsn)) {
        draft.share(LOST_ROOTS, roots.into());
    }
    if metadata.mode == Mode::ChangeEvents {
        metadata
            .snapshots
            .add_to_offset(&mut draft, at.map(ResumePoint::lsn));
        metadata.source_time.add_to_offset(&mut draft.members);
    }
    metadata.drift.add_to_offset(&mut draft.members);
    let horizon = at.and_then(|at| metadata.horizon.encode_for_offset(at.lsn()));
    match horizon.filter(|_| metadata.mode == Mode::Outbox) {
        Some(horizon) => draft.members.insert(HORIZON.to_owned(), json!(horizon)),
        // An operator's offset may have been copied from another one, with its horizon.
        None => draft.members.shift_remove(HORIZON),
    };
    draft
}

/// The roots that partitions had when the changes after the offset were written, and no longer have.
pub(super) fn decode_lost_roots(members: &Map<String, Value>) -> Option<Roots> {
    ownership::decode_roots(members.get(LOST_ROOTS)?.as_str()?)
}

/// Decodes an offset's history of delivered and verified outbox rows. An invalid history counts as
/// empty, so that no recovery relies on it.
pub(super) fn decode_horizon(members: &Map<String, Value>, at: Option<Lsn>) -> Horizon {
    let text = members.get(HORIZON).and_then(Value::as_str);
    let mut horizon = text.and_then(Horizon::decode).unwrap_or_default();
    // Somebody may have rewound the offset by hand.
    horizon.samples.retain(|sample| Some(sample.lsn) <= at);
    for history in horizon.witnesses.values_mut() {
        history.retain(|witness| Some(witness.lsn) <= at);
    }
    horizon
}

impl StoredOffset {
    /// Decodes an offset that walpost or Debezium stored.
    ///
    /// # Errors
    /// A message that names the invalid member.
    pub fn decode(members: &Map<String, Value>) -> Result<Self, String> {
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
        xid: partial.xid,
        lsn: Lsn::new(partial.lsn.as_u64() - 1)?,
        events: None,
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

fn decode_identity(members: &Map<String, Value>) -> Result<Option<OffsetIdentity>, String> {
    let Some(mode) = Mode::of_offset(members) else {
        return Ok(None);
    };
    let [system_id, timeline, slot, database] = mode.identity_members();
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

#[cfg(test)]
#[path = "value_tests.rs"]
mod tests;
