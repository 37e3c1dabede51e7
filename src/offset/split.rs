//! Splits a large offset into two records, and joins them again. No I/O.
//!
//! The members that grow with the tables form one JSON object, the *table state*.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | Offset record | Connect's | The other members; `walpost_tables`, as `sha256:` and the hexadecimal hash of the table state; `walpost_tables_ms`, when the tables record was written |
//! | Tables record | `[name,{"server":prefix,"walpost_tables_of":prefix}]` | The same, but with the hash in `walpost_tables_sha256` instead of `walpost_tables`; `walpost_tables_zstd`, the table state as the base64 of one Zstandard frame |
//!
//! A tables record is thus a whole offset by itself. All values are primitive, as Connect requires.
//!
//! The hash is in `walpost_tables` because a reader that does not join the records stops unless that member is a
//! list. It would read an absent table state as empty, and forget which tables have lost a mask.
//!
//! The tables records of 0.9.0 and earlier also have a list of OIDs in `walpost_tables`, which is ignored.
//!
//! | Newest offset record | The stored offset |
//! |---|---|
//! | None, a tombstone, or without a hash | As that record says; a tables record only supplies what [outlasts a reset](super::kept) |
//! | A retained tables record has its hash | Both, joined |
//! | None has, after compaction and a crash or a frozen process | The newest tables record alone, which is checked against the slot as usual |
//! | The tables record is missing or damaged | An error; only an operator replaces such an offset |
//!
//! A rare case reports a false gap: with at-least-once delivery, a frozen process overwrites the tables record, the
//! active process crashes within five minutes, and Kafka then compacts the topic.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::backlog::Backlog;
use super::codec::names::{BACKLOG, COMPRESSED, HASH, TABLES, WORK, WRITTEN_MS};
use super::draft::{Draft, SharedMember};
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;

const HASH_PREFIX: &str = "sha256:";

/// An offset whose table state has at most this many bytes is one record.
const THRESHOLD: usize = 4096;

/// An unchanged tables record is repeated this often, in case a frozen former process has replaced
/// it. The right one must be the newest again before Kafka compacts the segment.
const REPEAT_INTERVAL: Duration = Duration::from_secs(300);

/// Bounds the memory for a damaged frame. A million tables have less.
const STATE_BYTES_MAX: u64 = 1 << 30;

/// How an offset record names its tables record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reference {
    pub(super) hash: String,
    /// Only a hint for the search, by the writer's clock.
    pub(super) written_ms: i64,
}

impl Reference {
    /// `None` if the offset is one record.
    pub(super) fn of(members: &Map<String, Value>) -> Option<Self> {
        let hash = members.get(TABLES)?.as_str()?.strip_prefix(HASH_PREFIX)?;
        let written_ms = members.get(WRITTEN_MS).and_then(Value::as_i64);
        Some(Self {
            hash: hash.to_owned(),
            written_ms: written_ms.unwrap_or_default(),
        })
    }

    /// Whether the offset record with this `value` names a tables record.
    pub(super) fn is_in(value: &[u8]) -> bool {
        serde_json::from_slice(value).is_ok_and(|members| Self::of(&members).is_some())
    }

    /// Decodes the value of a tables record if it has this hash, and is intact.
    pub(super) fn resolve(&self, value: &[u8]) -> Option<TablesRecord> {
        let members: Map<String, Value> = serde_json::from_slice(value).ok()?;
        if members.get(HASH)?.as_str()? != self.hash {
            return None;
        }
        TablesRecord::from_members(members)
    }

    fn add_to(&self, draft: &mut Draft) {
        let hash = format!("{HASH_PREFIX}{}", self.hash);
        let members = &mut draft.members;
        members.insert(TABLES.to_owned(), hash.into());
        members.insert(WRITTEN_MS.to_owned(), self.written_ms.into());
    }
}

/// Identifies a tables record, for [`Splitter::on_stored`].
#[derive(Debug)]
pub(crate) struct TablesReceipt {
    state: Vec<SharedMember>,
    reference: Reference,
    written_at: Instant,
    value: Vec<u8>,
}

impl TablesReceipt {
    fn is_current(&self, state: &[SharedMember]) -> bool {
        let is_same = |(old, new): (&SharedMember, &SharedMember)| {
            old.0 == new.0 && (Arc::ptr_eq(&old.1, &new.1) || old.1 == new.1)
        };
        self.written_at.elapsed() < REPEAT_INTERVAL
            && self.state.len() == state.len()
            && self.state.iter().zip(state).all(is_same)
    }
}

/// The values of the records that store one offset.
pub(super) struct RecordValues {
    /// Must be durable before the offset record, or in one transaction with it.
    pub(super) tables: Option<(Vec<u8>, TablesReceipt)>,
    pub(super) offset: Vec<u8>,
}

/// Decides which records a commit needs.
pub(super) struct Splitter {
    threshold: usize,
    /// The last tables record of this process, if it is known to be durable.
    stored: Option<TablesReceipt>,
}

impl Splitter {
    pub(super) fn new() -> Self {
        Self {
            threshold: threshold(),
            stored: None,
        }
    }

    pub(super) fn split(&mut self, mut draft: Draft) -> Result<RecordValues, Failure> {
        let mut state = draft.shared().to_vec();
        // The progress of a running snapshot changes with each chunk, so it stays in the offset record.
        let is_running = draft.backlog.is_some();
        state.retain(|(name, text)| *name != WORK || (!is_running && text.len() > self.threshold));
        draft.backlog.take_if(|it| it.text.is_empty());
        if let Some(backlog) = &draft.backlog {
            state.push((BACKLOG, Arc::clone(&backlog.text)));
        }
        let bytes: usize = state.iter().map(|(_, text)| text.len()).sum();
        let mut tables = None;
        if bytes > self.threshold {
            for (name, _) in &state {
                draft.remove(name);
            }
            if let Some(backlog) = draft.backlog.take() {
                backlog.add_positions(&mut draft.members);
            }
            self.stored.take_if(|stored| !stored.is_current(&state));
            match &mut self.stored {
                Some(stored) => {
                    stored.reference.add_to(&mut draft);
                    // The next commit then compares only addresses.
                    stored.state = state;
                }
                None => {
                    let (value, receipt) = tables_record(draft.clone(), state)?;
                    receipt.reference.add_to(&mut draft);
                    tables = Some((value, receipt));
                }
            }
        }
        Ok(RecordValues {
            tables,
            offset: draft.into_bytes(),
        })
    }

    /// The value of the tables record that later offsets refer to.
    pub(super) fn stored_value(&self) -> Option<&[u8]> {
        self.stored.as_ref().map(|stored| &stored.value[..])
    }

    /// Lets later offsets refer to a tables record. Until then each offset gets its own, because a
    /// write can be cancelled, and a transaction aborted.
    pub(super) fn on_stored(&mut self, receipt: TablesReceipt) {
        self.stored = Some(receipt);
    }
}

/// In a debug build, tests can split the offsets of a few tables.
fn threshold() -> usize {
    #[cfg(debug_assertions)]
    if let Ok(text) = std::env::var("WALPOST_OFFSET_SPLIT_BYTES") {
        return text
            .parse()
            .expect("WALPOST_OFFSET_SPLIT_BYTES is a number");
    }
    THRESHOLD
}

fn tables_record(
    mut draft: Draft,
    state: Vec<SharedMember>,
) -> Result<(Vec<u8>, TablesReceipt), Failure> {
    let json = Value::from_iter(state.iter().map(|(name, text)| (*name, &**text))).to_string();
    let compressed = compress(json.as_bytes())?;
    let reference = Reference {
        hash: hash(json.as_bytes()),
        written_ms: wall_clock_ms(),
    };
    let members = &mut draft.members;
    members.insert(HASH.to_owned(), reference.hash.as_str().into());
    members.insert(WRITTEN_MS.to_owned(), reference.written_ms.into());
    members.insert(COMPRESSED.to_owned(), compressed.into());
    let value = draft.into_bytes();
    let receipt = TablesReceipt {
        state,
        reference,
        written_at: Instant::now(),
        value: value.clone(),
    };
    Ok((value, receipt))
}

/// An intact tables record.
pub(super) struct TablesRecord {
    members: Map<String, Value>,
    hash: String,
    state: Map<String, Value>,
}

impl TablesRecord {
    /// `None` if the record is damaged.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        Self::from_members(serde_json::from_slice(value).ok()?)
    }

    pub(super) fn from_members(members: Map<String, Value>) -> Option<Self> {
        let json = decompress(members.get(COMPRESSED)?.as_str()?)?;
        let hash = hash(&json);
        if members.get(HASH)?.as_str()? != hash {
            return None;
        }
        let state = serde_json::from_slice(&json).ok()?;
        Some(Self {
            members,
            hash,
            state,
        })
    }

    /// The whole offset.
    ///
    /// A table state holds only for the positions that were stored with it. If the hashes differ, the
    /// result is therefore the offset in the tables record. Like any offset, it is then checked against
    /// the slot.
    pub(super) fn join(self, offset_record: Map<String, Value>) -> Map<String, Value> {
        let is_pair = Reference::of(&offset_record).is_some_and(|it| it.hash == self.hash);
        let mut members = without_reference(if is_pair { offset_record } else { self.members });
        members.extend(self.state);
        if let Some(backlog) = Backlog::take_from(&mut members) {
            backlog.insert_into(&mut members);
        }
        members
    }
}

/// The members of either record, without those that stand for the table state.
pub(super) fn without_reference(mut members: Map<String, Value>) -> Map<String, Value> {
    for name in [TABLES, HASH, WRITTEN_MS, COMPRESSED] {
        members.shift_remove(name);
    }
    members
}

fn hash(json: &[u8]) -> String {
    faster_hex::hex_string(&Sha256::digest(json))
}

pub(super) fn compress(json: &[u8]) -> Result<String, Failure> {
    let mut frame = vec![0; zstd_safe::compress_bound(json.len())];
    let length = zstd_safe::compress(frame.as_mut_slice(), json, zstd_safe::CLEVEL_DEFAULT)
        .map_err(|_| Failure::internal("compress the offset's table state"))?;
    Ok(STANDARD.encode(&frame[..length]))
}

pub(super) fn decompress(text: &str) -> Option<Vec<u8>> {
    let frame = STANDARD.decode(text).ok()?;
    let length = zstd_safe::get_frame_content_size(&frame).ok()?;
    let length = length.filter(|length| *length <= STATE_BYTES_MAX)?;
    let mut json = vec![0; usize::try_from(length).ok()?];
    zstd_safe::decompress(json.as_mut_slice(), &frame).ok()?;
    Some(json)
}

/// Panics if `value` reads as a tables record that its own hash does not find.
#[cfg(feature = "fuzzing")]
pub(crate) fn check_tables_record(value: &[u8]) {
    if let Some(TablesRecord { hash, .. }) = TablesRecord::decode(value) {
        let reference = Reference {
            hash,
            written_ms: 0,
        };
        assert!(reference.resolve(value).is_some());
    }
}

#[cfg(test)]
#[path = "split_tests.rs"]
mod tests;
