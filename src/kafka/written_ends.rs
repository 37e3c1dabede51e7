//! Lower bounds of the end offsets of a producer's topics, taken from its acknowledgements.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicEnds {
    /// See [`short_topic_id`].
    pub(crate) id: u32,
    /// By partition; 0 if nothing is known.
    pub(crate) ends: Vec<i64>,
}

/// Enough of a topic id to tell a topic from its predecessors.
pub(crate) fn short_topic_id(id: u128) -> u32 {
    id as u32
}

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct WrittenEnds(Arc<Mutex<BTreeMap<String, TopicEnds>>>);

impl WrittenEnds {
    pub(crate) fn set_topic(&self, name: &str, id: u128, ends: Vec<i64>) {
        let id = short_topic_id(id);
        self.0
            .lock()
            .insert(name.to_owned(), TopicEnds { id, ends });
    }

    /// Does nothing until the topic is set.
    pub(crate) fn set_partition(&self, name: &str, partition: usize, end: i64) {
        let mut topics = self.0.lock();
        if let Some(known) = topics
            .get_mut(name)
            .and_then(|topic| topic.ends.get_mut(partition))
        {
            *known = end;
        }
    }

    pub(crate) fn get(&self) -> BTreeMap<String, TopicEnds> {
        self.0.lock().clone()
    }
}
