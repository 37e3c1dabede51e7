//! Splits a large offset into two records, and joins them again. No I/O.
//!
//! The members that grow with the tables form one JSON object, the *table state*.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | Offset record | Connect's | The other members; `walpost_tables`, as `sha256:` and the hexadecimal hash of the table state; `walpost_tables_ms`, when the tables record was written |
//! | Tables record | `[name,{"walpost_tables_of":prefix}]` | The same, and `walpost_tables_zstd`: the table state as the base64 of one Zstandard frame |
//!
//! A tables record is thus a whole offset by itself. All values are primitive, as Connect requires.
//!
//! The hash is in `walpost_tables` because earlier releases stop unless that member is a list. They
//! would read an absent table state as empty, and forget which tables have lost a mask.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::draft::{Draft, SharedMember};
use super::snapshots::WORK;
use super::value::TABLES;
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;
use crate::common::text::hex_digits;

const WRITTEN_MS: &str = "walpost_tables_ms";
const COMPRESSED: &str = "walpost_tables_zstd";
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

    /// Whether the value of a tables record has this hash, and is intact.
    pub(super) fn matches(&self, tables_record: &[u8]) -> bool {
        let members = serde_json::from_slice(tables_record).unwrap_or_default();
        Self::of(&members).is_some_and(|other| other.hash == self.hash)
            && table_state(&members).is_some_and(|json| hash(&json) == self.hash)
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
        // The progress of a snapshot changes with each chunk, so a short one stays in the offset record.
        state.retain(|(name, text)| *name != WORK || text.len() > self.threshold);
        let bytes: usize = state.iter().map(|(_, text)| text.len()).sum();
        let mut tables = None;
        if bytes > self.threshold {
            for (name, _) in &state {
                draft.remove(name);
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
    reference.add_to(&mut draft);
    draft
        .members
        .insert(COMPRESSED.to_owned(), compressed.into());
    let receipt = TablesReceipt {
        state,
        reference,
        written_at: Instant::now(),
    };
    Ok((draft.into_bytes(), receipt))
}

/// The whole offset; `None` if the tables record is damaged.
///
/// A table state holds only for the positions that were stored with it. If the hashes differ, the
/// result is therefore the offset in the tables record. Like any offset, it is then checked against
/// the slot.
pub(super) fn join(
    offset_record: &Map<String, Value>,
    tables_record: &[u8],
) -> Option<Map<String, Value>> {
    let tables_record: Map<String, Value> = serde_json::from_slice(tables_record).ok()?;
    let json = table_state(&tables_record)?;
    let hash = hash(&json);
    let has_hash = |record: &&Map<String, Value>| {
        Reference::of(record).is_some_and(|reference| reference.hash == hash)
    };
    let record = [offset_record, &tables_record].into_iter().find(has_hash)?;
    let mut members = without_reference(record.clone());
    members.extend(serde_json::from_slice::<Map<String, Value>>(&json).ok()?);
    Some(members)
}

/// The members of either record, without those that stand for the table state.
pub(super) fn without_reference(mut members: Map<String, Value>) -> Map<String, Value> {
    for name in [TABLES, WRITTEN_MS, COMPRESSED] {
        members.shift_remove(name);
    }
    members
}

fn table_state(tables_record: &Map<String, Value>) -> Option<Vec<u8>> {
    decompress(tables_record.get(COMPRESSED)?.as_str()?)
}

fn hash(json: &[u8]) -> String {
    hex_digits(&Sha256::digest(json))
}

fn compress(json: &[u8]) -> Result<String, Failure> {
    let mut frame = vec![0; zstd_safe::compress_bound(json.len())];
    let length = zstd_safe::compress(frame.as_mut_slice(), json, zstd_safe::CLEVEL_DEFAULT)
        .map_err(|_| Failure::internal("compress the offset's table state"))?;
    Ok(STANDARD.encode(&frame[..length]))
}

fn decompress(text: &str) -> Option<Vec<u8>> {
    let frame = STANDARD.decode(text).ok()?;
    let length = zstd_safe::get_frame_content_size(&frame).ok()?;
    let length = length.filter(|length| *length <= STATE_BYTES_MAX)?;
    let mut json = vec![0; usize::try_from(length).ok()?];
    zstd_safe::decompress(json.as_mut_slice(), &frame).ok()?;
    Some(json)
}

/// Panics if `value` reads as a tables record although it names no hash.
#[cfg(feature = "fuzzing")]
pub fn check_tables_record(value: &[u8]) {
    if join(&Map::new(), value).is_some() {
        let members = serde_json::from_slice(value).expect("a tables record is an object");
        assert!(Reference::of(&members).is_some_and(|it| it.matches(value)));
    }
}

#[cfg(test)]
#[path = "split_tests.rs"]
mod tests;
