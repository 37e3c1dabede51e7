//! Registry responses by topic and Connect schema. Expanded JSON can have any number of shapes, so
//! the cache is bounded; when full, it starts over.

use std::collections::HashMap;
use std::sync::Arc;

use crate::avro::Registered;
use crate::outbox::schema::Schema;

const MAX_BYTES: usize = 16 << 20;
const ENTRY_OVERHEAD: usize = 512;

pub(super) struct Entry {
    pub(super) response: Result<Registered, String>,
    pub(super) fetched_ms: i64,
    pub(super) ttl_ms: u128,
}

#[derive(Default)]
pub(super) struct Cache {
    topics: HashMap<Box<str>, Topic>,
    bytes: usize,
}

#[derive(Default)]
struct Topic {
    by_schema: HashMap<Box<str>, Arc<Entry>>,
    /// Usually the next one too, and found without printing or hashing the schema.
    last: Option<(Arc<Schema>, Arc<Entry>)>,
}

impl Cache {
    pub(super) fn get(&mut self, topic: &str, schema: &Arc<Schema>, now_ms: i64) -> Option<&Entry> {
        let topic = self.topics.get_mut(topic)?;
        if !topic
            .last
            .as_ref()
            .is_some_and(|(last, _)| Arc::ptr_eq(last, schema))
        {
            let entry = topic.by_schema.get(schema.json(false))?;
            topic.last = Some((Arc::clone(schema), Arc::clone(entry)));
        }
        let (_, entry) = topic.last.as_ref()?;
        // The wall clock can also jump back.
        (u128::from(now_ms.abs_diff(entry.fetched_ms)) <= entry.ttl_ms).then_some(&**entry)
    }

    pub(super) fn insert(&mut self, topic: &str, schema: &Schema, entry: Entry) {
        let key = schema.json(false);
        let weight = |entry: &Entry| {
            ENTRY_OVERHEAD
                + key.len()
                + entry
                    .response
                    .as_ref()
                    .map_or(0, |found| found.schema.weight())
        };
        if self.bytes + weight(&entry) > MAX_BYTES {
            *self = Self::default();
        }
        self.bytes += weight(&entry);
        let topic = self.topics.entry(topic.into()).or_default();
        topic.last = None;
        if let Some(replaced) = topic.by_schema.insert(key.into(), Arc::new(entry)) {
            self.bytes -= weight(&replaced);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::schema::Kind;

    #[test]
    fn entries_expire_and_are_bounded() {
        let mut cache = Cache::default();
        let schema = Arc::new(Schema::new(Kind::String));
        for topic in (0..=MAX_BYTES / ENTRY_OVERHEAD).map(|number| number.to_string()) {
            cache.insert(
                &topic,
                &schema,
                Entry {
                    response: Err(String::new()),
                    fetched_ms: 0,
                    ttl_ms: 10,
                },
            );
            assert!(cache.get(&topic, &schema, 10).is_some());
            assert!(cache.get(&topic, &schema, 11).is_none());
        }
        assert!(cache.get("0", &schema, 0).is_none());
    }
}
