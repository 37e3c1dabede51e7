//! What transforms derive from a schema or a topic, computed once.
//!
//! A derived schema must stay the same `Arc`, because its JSON text and its Avro id are cached with it.

use std::collections::hash_map::Entry;
use std::sync::{Arc, Weak};

use crate::common::record::FastMap;
use crate::records::problem::RowProblem;
use crate::records::schema::Schema;

/// The entries of dropped schemas are also removed after schemas of this [`Schema::weight`] were added. Otherwise
/// many small live schemas would allow as many large dropped ones.
const SWEEP_AFTER_BYTES: usize = 4 << 20;

/// Values by the address of a schema. A value must not hold that schema, or it is never removed.
#[derive(Debug)]
pub(super) struct SchemaCache<T> {
    /// The `Weak` keeps the address from being reused.
    entries: FastMap<usize, (Weak<Schema>, T)>,
    /// At this size, the entries of dropped schemas are removed. Expanded payloads can have a new
    /// schema for each row.
    sweep_at: usize,
    /// The weight of the schemas that were added since the last removal.
    added_bytes: usize,
}

impl<T> Default for SchemaCache<T> {
    fn default() -> Self {
        Self {
            entries: FastMap::default(),
            sweep_at: 0,
            added_bytes: 0,
        }
    }
}

impl<T> SchemaCache<T> {
    pub(super) fn get(
        &mut self,
        schema: &Arc<Schema>,
        derive: impl FnOnce() -> Result<T, RowProblem>,
    ) -> Result<&mut T, RowProblem> {
        if self.entries.len() >= self.sweep_at || self.added_bytes >= SWEEP_AFTER_BYTES {
            self.entries.retain(|_, (key, _)| key.strong_count() > 0);
            self.sweep_at = 2 * self.entries.len() + 8;
            self.added_bytes = 0;
        }
        let (_, value) = match self.entries.entry(Arc::as_ptr(schema).addr()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                self.added_bytes += schema.weight();
                entry.insert((Arc::downgrade(schema), derive()?))
            }
        };
        Ok(value)
    }
}

/// Values by topic. Beyond this many all are forgotten, since a topic can come from a column.
const TOPICS_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct ByTopic<T> {
    positions: FastMap<Box<str>, usize>,
    values: Vec<T>,
}

impl<T> Default for ByTopic<T> {
    fn default() -> Self {
        Self {
            positions: FastMap::default(),
            values: Vec::new(),
        }
    }
}

impl<T> ByTopic<T> {
    pub(super) fn get(
        &mut self,
        topic: &str,
        derive: impl FnOnce() -> Result<T, RowProblem>,
    ) -> Result<&mut T, RowProblem> {
        if let Some(&at) = self.positions.get(topic) {
            return Ok(&mut self.values[at]);
        }
        if self.values.len() >= TOPICS_MAX {
            *self = Self::default();
        }
        let at = self.values.len();
        self.values.push(derive()?);
        self.positions.insert(topic.into(), at);
        Ok(&mut self.values[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::schema::Kind;

    #[test]
    fn a_live_schema_is_derived_once_and_dropped_ones_leave() {
        let schema = || Arc::new(Schema::new(Kind::String));
        let mut cache = SchemaCache::default();
        let live = schema();
        for number in 0..1000 {
            assert_eq!(cache.get(&live, || Ok(number)), Ok(&mut 0));
            assert_eq!(*cache.get(&schema(), || Ok(number)).unwrap(), number);
            assert!(cache.entries.len() <= 12);
        }
    }

    #[test]
    fn large_dropped_schemas_leave_although_many_are_live() {
        let mut cache = SchemaCache::default();
        let live: Vec<_> = (0..1000)
            .map(|_| Arc::new(Schema::new(Kind::String)))
            .collect();
        for schema in &live {
            cache.get(schema, || Ok(())).unwrap();
        }
        for _ in 0..20 {
            let mut large = Schema::new(Kind::String);
            large.name = Some("n".repeat(1 << 20).into());
            cache.get(&Arc::new(large), || Ok(())).unwrap();
            assert!(cache.entries.len() <= live.len() + 4);
        }
    }

    #[test]
    fn the_number_of_topics_is_bounded() {
        let mut cache = ByTopic::default();
        for number in 0..=TOPICS_MAX {
            let topic = number.to_string();
            cache.get(&topic, || Ok(number)).unwrap();
            assert_eq!(*cache.get(&topic, || Ok(0)).unwrap(), number);
        }
        assert_eq!(cache.values.len(), 1);
    }
}
