//! The Kafka record between router and producer. It borrows the row's bytes where it can.

use std::borrow::Cow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use smallvec::SmallVec;
use tokio::time::Instant;

use crate::common::event_id::decode_event_id;
use crate::common::lsn::Lsn;

/// Marks a change event with a placeholder that a later record of its key replaces.
pub(crate) const REPLACED_VALUE_HEADER: &str = "__walpost.value.replaced";

/// Marks a change event with a large value that a later change may have written.
pub(crate) const NEWER_VALUE_HEADER: &str = "__walpost.value.newer";

/// One record, ready to be produced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    /// Topic name, already checked against Kafka's rules.
    pub(crate) topic: Cow<'a, str>,
    /// Explicit partition; `None` lets the key decide, as Java's producer does.
    pub(crate) partition: Option<i32>,
    /// Key bytes; `None` is Kafka's null key.
    pub(crate) key: Option<Cow<'a, [u8]>>,
    /// Value bytes; `None` is a tombstone.
    pub(crate) value: Option<Cow<'a, [u8]>>,
    /// Headers in order; names may repeat.
    pub(crate) headers: SmallVec<Header<'a>, 4>,
    /// Milliseconds since the Unix epoch; `None` lets the producer take the wall clock.
    pub(crate) timestamp_ms: Option<i64>,
}

/// One record header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Header<'a> {
    /// Header name.
    pub(crate) name: Cow<'a, str>,
    /// Header bytes; `None` is a null header.
    pub(crate) value: Option<Cow<'a, [u8]>>,
}

impl Record<'_> {
    /// The same record with bytes of its own, to outlive the row it came from.
    pub(crate) fn into_owned(self) -> Record<'static> {
        let owned = |bytes: Cow<'_, [u8]>| Cow::Owned(bytes.into_owned());
        Record {
            topic: Cow::Owned(self.topic.into_owned()),
            partition: self.partition,
            key: self.key.map(owned),
            value: self.value.map(owned),
            headers: self
                .headers
                .into_iter()
                .map(|header| Header {
                    name: Cow::Owned(header.name.into_owned()),
                    value: header.value.map(owned),
                })
                .collect(),
            timestamp_ms: self.timestamp_ms,
        }
    }

    /// The id of the event, from its header, without the quotes or envelope of JsonConverter.
    pub(crate) fn event_id(&self) -> Option<String> {
        let id = self.headers.iter().find(|header| header.name == "id")?;
        Some(decode_event_id(id.value.as_deref()?).into_owned())
    }

    /// Bytes this record takes in memory while it waits: key, value and headers.
    pub(crate) fn size(&self) -> usize {
        let bytes = |value: &Option<Cow<'_, [u8]>>| value.as_ref().map_or(0, |v| v.len());
        bytes(&self.key)
            + bytes(&self.value)
            + self
                .headers
                .iter()
                .map(|h| h.name.len() + bytes(&h.value))
                .sum::<usize>()
    }
}

/// A map that is consulted for every row, where SipHash would be a noticeable cost.
pub(crate) type FastMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// Where a record came from, so that a refusal by Kafka names the row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    /// LSN of the row's change (of the slot's consistent point for a snapshot row).
    pub(crate) lsn: Lsn,
    /// Which of the connector's tables, as numbered by whoever publishes them.
    pub(crate) table: TableIndex,
    /// When its transaction was committed, in microseconds since the Unix epoch by the server's clock;
    /// `None` outside of the stream, and for whoever only needs to name the row.
    pub(crate) committed_us: Option<i64>,
}

/// Number of a table within one connector run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct TableIndex(pub(crate) u8);

impl TableIndex {
    /// No table: the record of a position, which travels among the events.
    pub(crate) const POSITION: Self = Self(u8::MAX);
    /// No table: a logical message, or a record that walpost generates.
    pub(crate) const NONE: Self = Self(u8::MAX - 1);
    /// A row of an incremental snapshot.
    pub(crate) const CHUNK: Self = Self(u8::MAX - 2);
}

/// One reading of both clocks. Reading them costs as much as routing a row, so consecutive records
/// share a reading. It must not be kept across an `await`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// For durations.
    pub(crate) monotonic: std::time::Instant,
    /// For comparison with commit times.
    pub(crate) unix_us: i64,
}

impl Now {
    pub(crate) fn read() -> Self {
        Self {
            monotonic: Instant::now().into_std(),
            unix_us: wall_clock_us(),
        }
    }

    pub(crate) fn instant(self) -> Instant {
        self.monotonic.into()
    }

    pub(crate) fn wall_ms(self) -> i64 {
        self.unix_us / 1000
    }

    pub(crate) fn since(self, earlier: std::time::Instant) -> Duration {
        self.monotonic.saturating_duration_since(earlier)
    }
}

/// Milliseconds since the epoch by this machine's clock; 0 before 1970.
pub(crate) fn wall_clock_ms() -> i64 {
    wall_clock_us() / 1000
}

pub(crate) fn wall_clock_us() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    i64::try_from(elapsed.unwrap_or_default().as_micros()).unwrap_or(i64::MAX)
}
