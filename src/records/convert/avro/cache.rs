//! Registry responses. Expanded JSON can have any number of shapes, so the cache is bounded; when
//! full, it starts over.
//!
//! A budget bounds the requests for a subject's latest version. An event does not wait for it,
//! which would slow every stream that omits a field.

use std::sync::Arc;

use super::WriteError;
use crate::avro::{Registered, Subject};
use crate::common::record::FastMap;
use crate::records::schema::Schema;

const MAX_BYTES: usize = 16 << 20;
const ENTRY_OVERHEAD: usize = 512;
/// In the long run, an entry is refreshed at most once in this time for each [`Cause`].
const REFRESH_INTERVAL_MS: i64 = 1000;
/// Requests that may come sooner, so that a schema which was registered just now is found.
const REFRESH_BURST: i64 = 5;

pub(super) enum Key<'k> {
    /// The latest or a fixed schema of a subject.
    Subject(&'k Subject),
    /// The event's own schema, by topic and Connect schema.
    Derived(&'k str, &'k Arc<Schema>),
}

impl Key<'_> {
    fn outer(&self) -> &str {
        match self {
            Key::Subject(subject) => &subject.name,
            Key::Derived(topic, _) => topic,
        }
    }

    fn inner(&self) -> &str {
        match self {
            Key::Subject(subject) => subject.group.as_deref().unwrap_or_default(),
            Key::Derived(_, schema) => schema.json(false),
        }
    }
}

/// Why the registry is asked. Each cause has its own budget, so that a topic which always omits a
/// field cannot turn an event of a new schema version into poison.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// Also the first request.
    Omission,
    Rejection,
}

/// The requests for one cause.
#[derive(Clone, Copy, Default)]
struct Pace {
    last_ms: i64,
    /// When the requests so far would have ended at one per interval.
    paced_ms: i64,
}

pub(super) struct Entry {
    pub(super) response: Result<Registered, WriteError>,
    /// When the request began.
    fetched_ms: i64,
    ttl_ms: u128,
    /// By [`Cause`].
    paces: [Pace; 2],
}

impl Entry {
    /// Whether to ask the registry again before an event is rejected or loses a field.
    pub(super) fn may_refresh(&self, cause: Cause, committed_ms: i64, now_ms: i64) -> bool {
        let pace = self.paces[cause as usize];
        let is_due = (now_ms - pace.last_ms).abs() >= REFRESH_INTERVAL_MS;
        let within_burst = pace.paced_ms - now_ms <= (REFRESH_BURST - 1) * REFRESH_INTERVAL_MS;
        // The schema of an event that was committed before the request is in the response. The two
        // clocks may differ, so this only decides who gets the burst.
        now_ms != self.fetched_ms && (is_due || (within_burst && committed_ms >= self.fetched_ms))
    }
}

#[derive(Default)]
pub(super) struct Cache {
    groups: FastMap<Box<str>, Group>,
    bytes: usize,
}

/// The entries of one topic or subject name.
#[derive(Default)]
struct Group {
    entries: FastMap<Box<str>, Arc<Entry>>,
    /// Usually the next one too, and found without printing or hashing the schema.
    last: Option<(Arc<Schema>, Arc<Entry>)>,
}

impl Cache {
    pub(super) fn get(&mut self, key: &Key<'_>, now_ms: i64) -> Option<&Entry> {
        let group = self.groups.get_mut(key.outer())?;
        let entry = match key {
            Key::Subject(_) => group.entries.get(key.inner())?,
            Key::Derived(_, schema) => {
                let last = group.last.as_ref();
                if !last.is_some_and(|(last, _)| Arc::ptr_eq(last, schema)) {
                    let entry = group.entries.get(key.inner())?;
                    group.last = Some((Arc::clone(schema), Arc::clone(entry)));
                }
                &group.last.as_ref()?.1
            }
        };
        // The wall clock can also jump back.
        (u128::from(now_ms.abs_diff(entry.fetched_ms)) <= entry.ttl_ms).then_some(&**entry)
    }

    pub(super) fn insert(
        &mut self,
        key: &Key<'_>,
        cause: Cause,
        response: Result<Registered, WriteError>,
        now_ms: i64,
        ttl_ms: u128,
    ) {
        let old = self.get(key, now_ms);
        let mut paces = old.map(|old| old.paces).unwrap_or_default();
        let latest_ms = now_ms + (REFRESH_BURST - 1) * REFRESH_INTERVAL_MS;
        let pace = &mut paces[cause as usize];
        pace.last_ms = now_ms;
        pace.paced_ms = pace.paced_ms.clamp(now_ms, latest_ms) + REFRESH_INTERVAL_MS;
        let entry = Entry {
            response,
            fetched_ms: now_ms,
            ttl_ms,
            paces,
        };
        let weight = |entry: &Entry| {
            let response = entry.response.as_ref();
            ENTRY_OVERHEAD + key.inner().len() + response.map_or(0, |found| found.schema.weight())
        };
        if self.bytes + weight(&entry) > MAX_BYTES {
            *self = Self::default();
        }
        self.bytes += weight(&entry);
        let group = self.groups.entry(key.outer().into()).or_default();
        group.last = None;
        if let Some(replaced) = group.entries.insert(key.inner().into(), Arc::new(entry)) {
            self.bytes -= weight(&replaced);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::schema::Kind;

    #[test]
    fn entries_expire_and_are_bounded() {
        let mut cache = Cache::default();
        let schema = Arc::new(Schema::new(Kind::String));
        for topic in (0..=MAX_BYTES / ENTRY_OVERHEAD).map(|number| number.to_string()) {
            let key = Key::Derived(&topic, &schema);
            cache.insert(&key, Cause::Omission, Err("".into()), 0, 10);
            assert!(cache.get(&key, 10).is_some());
            assert!(cache.get(&key, 11).is_none());
        }
        assert!(cache.get(&Key::Derived("0", &schema), 0).is_none());
    }

    #[test]
    fn refreshes_are_immediate_at_first_and_bounded_afterwards() {
        let requests = |committed_ms: fn(i64) -> i64| {
            let mut cache = Cache::default();
            let subject = Subject {
                group: None,
                name: "orders-value".to_owned(),
            };
            let key = Key::Subject(&subject);
            let cause = Cause::Rejection;
            let mut times = Vec::new();
            for now_ms in 0..3500 {
                let entry = cache.get(&key, now_ms);
                if entry.is_none_or(|entry| entry.may_refresh(cause, committed_ms(now_ms), now_ms))
                {
                    cache.insert(&key, cause, Err("".into()), now_ms, u128::MAX);
                    times.push(now_ms);
                }
            }
            times
        };
        assert_eq!(requests(|now_ms| now_ms), [0, 1, 2, 3, 4, 1000, 2000, 3000]);
        assert_eq!(requests(|_| -1), [0, 1000, 2000, 3000]);
    }
}
