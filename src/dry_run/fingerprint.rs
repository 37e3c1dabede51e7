//! What is kept of a record until its counterpart arrives: a randomly keyed digest of every byte
//! of key, value and headers, and enough about their encoding to explain a difference. Its size
//! does not depend on the payload's.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::rc::Rc;

use super::display;
use crate::common::event_id::decode_event_id;
use crate::common::record::{Origin, Record, wall_clock_ms};
use crate::kafka::KeyPartitioner;

/// Layouts come from data, so their cache is bounded.
const LAYOUTS_MAX: usize = 10_000;

/// Characters of an event id that reports show. Pairing uses all of it.
const ID_MAX: usize = 128;

const NO_ID: &str = "(no id header)";

const LOGICAL_NAME: &str = "__debezium.context.connectorLogicalName";

/// A fingerprint's share of a B-tree, plus the allocator's overhead.
const ENTRY_BYTES: usize = 200;

/// How far the clocks of Postgres, the live connector and shadow may differ.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The encoding of a key, value or header, judged by its first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Encoding {
    Null,
    /// A zero byte and a schema id.
    AvroFrame,
    /// `{"schema":…,"payload":…}`.
    WithSchema {
        structured: bool,
    },
    JsonString,
    /// As JsonConverter writes a struct; `jsonb` has a space after each colon.
    CompactJson,
    /// `Struct{…}`, as StringConverter writes a struct.
    StructText,
    Raw,
}

impl Encoding {
    fn of(bytes: Option<&[u8]>) -> Self {
        let Some(bytes) = bytes else {
            return Self::Null;
        };
        if let Some(kind) = bytes.strip_prefix(br#"{"schema":{"type":""#) {
            return Self::WithSchema {
                structured: kind.starts_with(b"struct") || kind.starts_with(b"array"),
            };
        }
        let compact = || {
            bytes
                .windows(3)
                .find(|three| three.starts_with(b"\":"))
                .is_some_and(|three| !three.ends_with(b" "))
        };
        match bytes {
            [0, _, _, _, _, ..] => Self::AvroFrame,
            [b'"', .., b'"'] => Self::JsonString,
            [b'{' | b'[', ..] if compact() => Self::CompactJson,
            _ if bytes.starts_with(b"Struct{") => Self::StructText,
            _ => Self::Raw,
        }
    }
}

/// What many records have in common.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) topic: String,
    pub(super) key: Encoding,
    pub(super) value: Encoding,
    pub(super) headers: Vec<(String, Encoding)>,
    /// The `topic.prefix` of the record's connector, if a context header has it.
    pub(super) connector: Option<String>,
}

/// What decides a record's partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    Partition(i32),
    KeyHash(u32),
    Any,
}

/// What is known about a record's timestamp, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) enum Time {
    /// That of a live record, or the value of a timestamp column.
    Exact(i64),
    /// This commit time, or the time of processing.
    Since(i64),
    Unknown,
}

impl Time {
    /// `now_ms` is the processing time with which `record` was built.
    pub(super) fn of_event(record: &Record<'_>, origin: Origin, now_ms: i64) -> Self {
        let commit_ms = origin.committed_us.map(|us| us / 1000);
        match record.timestamp_ms {
            // librdkafka replaces 0 with the current time.
            Some(ms @ 1..) if ms != now_ms && Some(ms) != commit_ms => Self::Exact(ms),
            _ => commit_ms.map_or(Self::Unknown, Self::Since),
        }
    }

    /// Whether an event with this time can have a record with the time `live`.
    pub(super) fn allows(self, live: Self) -> bool {
        match (self, live) {
            (Self::Exact(ours), Self::Exact(live)) => ours == live,
            (Self::Since(commit), Self::Exact(live)) => (commit - CLOCK_SKEW_MS
                ..commit.max(wall_clock_ms()) + CLOCK_SKEW_MS)
                .contains(&live),
            _ => true,
        }
    }
}

#[derive(Debug)]
pub(super) struct Fingerprint {
    /// Digest of the event id.
    pub(super) identity: u64,
    pub(super) id: Box<str>,
    pub(super) layout: Rc<Layout>,
    pub(super) placement: Placement,
    pub(super) time: Time,
    pub(super) key: u64,
    pub(super) value: u64,
    /// In the order of [`Layout::headers`].
    pub(super) headers: Box<[u64]>,
    /// The record as JSON, for `--show-values`.
    pub(super) content: Option<Box<str>>,
}

impl Fingerprint {
    pub(super) fn has_id(&self) -> bool {
        &*self.id != NO_ID
    }

    pub(super) fn memory(&self) -> usize {
        ENTRY_BYTES
            + self.id.len()
            + 8 * self.headers.len()
            + self.content.as_deref().map_or(0, str::len)
    }
}

#[derive(Default)]
pub(super) struct Fingerprinter {
    hasher: RandomState,
    layouts: HashMap<u64, Rc<Layout>>,
    partitioner: KeyPartitioner,
}

impl Fingerprinter {
    pub(super) fn new(partitioner: KeyPartitioner) -> Self {
        Self {
            partitioner,
            ..Self::default()
        }
    }

    pub(super) fn digest(&self, of: impl Hash) -> u64 {
        self.hasher.hash_one(of)
    }

    pub(super) fn take(&mut self, record: &Record<'_>, keep_content: bool) -> Fingerprint {
        let key = self.digest(&record.key);
        let value = self.digest(&record.value);
        let (identity, id) = match header_text(record, "id") {
            Some(id) => (self.digest(&id), id.chars().take(ID_MAX).collect()),
            // A transform dropped the header.
            None => (self.digest((key, value)), NO_ID.into()),
        };
        Fingerprint {
            identity,
            id,
            layout: self.layout(record),
            placement: match (record.partition, &record.key) {
                (Some(partition), _) => Placement::Partition(partition),
                (None, Some(key)) => self
                    .partitioner
                    .hash(key)
                    .map_or(Placement::Any, Placement::KeyHash),
                (None, None) => Placement::Any,
            },
            time: record.timestamp_ms.map_or(Time::Unknown, Time::Exact),
            key,
            value,
            headers: record
                .headers
                .iter()
                .map(|header| self.digest(&header.value))
                .collect(),
            content: keep_content.then(|| display::record(record).to_string().into()),
        }
    }

    fn layout(&mut self, record: &Record<'_>) -> Rc<Layout> {
        let key = Encoding::of(record.key.as_deref());
        let value = Encoding::of(record.value.as_deref());
        let headers = record
            .headers
            .iter()
            .map(|header| (&*header.name, Encoding::of(header.value.as_deref())));
        let mut hasher = self.hasher.build_hasher();
        let connector = header_text(record, LOGICAL_NAME);
        (&record.topic, key, value, &connector).hash(&mut hasher);
        headers.clone().for_each(|header| header.hash(&mut hasher));
        if self.layouts.len() >= LAYOUTS_MAX {
            self.layouts.clear();
        }
        let layout = self.layouts.entry(hasher.finish()).or_insert_with(|| {
            Rc::new(Layout {
                topic: record.topic.to_string(),
                key,
                value,
                headers: headers
                    .map(|(name, encoding)| (name.to_owned(), encoding))
                    .collect(),
                connector,
            })
        });
        Rc::clone(layout)
    }
}

/// A header without what JsonConverter adds, so that another `header.converter` shows as a
/// difference and not as missing events.
fn header_text(record: &Record<'_>, name: &str) -> Option<String> {
    let header = record.headers.iter().find(|header| header.name == name)?;
    Some(decode_event_id(header.value.as_deref()?).into_owned())
}
