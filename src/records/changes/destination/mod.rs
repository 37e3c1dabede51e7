//! Hashes the settings that decide which topic a table's change events go to, under which key and partition, and
//! which of them a transform drops.
//!
//! Each hash is the FNV-1a of a list of texts, joined by zero bytes. Offsets store the hashes, so those texts must not
//! change. A setting is left out if it cannot reach the table's key, so that its change outdates only the topics that it
//! affects. The key's columns and their types are no part of it, because the known tables compare those themselves.

mod key;
#[cfg(test)]
mod tests;

use crate::common::hash::fnv1a;
use crate::config::{
    ChangeTransform, DeleteHandling, DestinationSettings, Effect, Predicate, PredicateTest,
    SourceConnector, Transform, TransformKind,
};
use crate::kafka::KeyPartitioner;
use crate::records::columns::Table;
use crate::records::transform::{self, ChainStep};
use crate::source::ColumnRule;
use crate::source::row::{Relation, TableFacts};
use crate::source::tables::Destination;

/// A table, and the connector that publishes its change events.
pub(super) struct PublishedTable<'a> {
    pub(super) connector: &'a SourceConnector,
    pub(super) settings: &'a DestinationSettings,
    pub(super) relation: &'a Relation,
    pub(super) facts: &'a TableFacts,
    pub(super) rules: &'a [ColumnRule],
    pub(super) table: &'a Table,
}

impl PublishedTable<'_> {
    /// Also returns the key's hash under each of [`KeyPartitioner::ALL`], unless the records have no key.
    pub(super) fn destination(&self) -> (Destination, Vec<u32>) {
        let chain = &self.connector.routing.transforms;
        let steps = transform::possible_steps(chain, self.table.topic.clone());
        let drops = self.drop_texts(&steps);
        let key = key::texts(self, &steps).join("\0");
        let mut keys = Vec::new();
        if !key.is_empty() {
            for partitioner in KeyPartitioner::ALL {
                keys.push(fnv1a(
                    format!("{key}\0partitioner={}", partitioner.name()).as_bytes(),
                ));
            }
        }
        let configured = KeyPartitioner::of(&self.connector.delivery.producer);
        let destination = Destination {
            topic: fnv1a(self.topic_texts(&steps).join("\0").as_bytes()),
            key: keys
                .get(configured as usize)
                .copied()
                .unwrap_or_else(|| fnv1a(b"")),
            drops: if drops.is_empty() {
                0
            } else {
                fnv1a(drops.join("\0").as_bytes())
            },
        };
        (destination, keys)
    }

    /// The topic of the records that pass `chain`, unless it depends on the record. A filter changes no topic.
    fn topic_after(&self, chain: &[Transform]) -> Option<String> {
        let unfiltered = chain
            .iter()
            .filter(|transform| !matches!(transform.kind, TransformKind::Filter));
        transform::final_topic(unfiltered, self.table.topic.clone())
    }

    /// The transforms that can drop some of the table's changes, each with its predicate.
    fn drop_texts(&self, steps: &[ChainStep<'_>]) -> Vec<String> {
        let chain = &self.connector.routing.transforms;
        let has_tombstones = self
            .connector
            .change_events
            .as_ref()
            .is_some_and(|options| options.tombstones);
        let mut texts = Vec::new();
        for (at, transform) in chain.iter().enumerate() {
            let dropped = match &transform.kind {
                TransformKind::Filter => "drop=records",
                TransformKind::Change(ChangeTransform::Unwrap(options))
                    if options.deletes == DeleteHandling::Drop
                        && !(options.keeps_tombstones && has_tombstones) =>
                {
                    "drop=deletes"
                }
                _ => continue,
            };
            let step = steps
                .iter()
                .find(|step| step.transform.alias == transform.alias);
            let is_topic_known = self.topic_after(&chain[..at]).is_some()
                && step.is_none_or(|step| step.topic.is_some());
            if is_topic_known && step.is_none() {
                continue;
            }
            texts.push(dropped.to_owned());
            texts.extend(transform.predicate.as_ref().and_then(predicate_text));
            if !is_topic_known
                && let Some(settings) = self.settings.transforms.get(&transform.alias)
                && let (Some(predicate), Some(pattern)) =
                    (&transform.predicate, &settings.topic_pattern)
            {
                texts.push(format!("{}=topic:{pattern}", condition_word(predicate)));
            }
        }
        texts
    }

    /// The topic's name, or else the settings by which each record gets its topic.
    fn topic_texts(&self, steps: &[ChainStep<'_>]) -> Vec<String> {
        if let Some(topic) = self.topic_after(&self.connector.routing.transforms) {
            return vec![topic];
        }
        let mut texts = vec![self.table.topic.clone()];
        for step in steps {
            if let Some(transform) = self.settings.transforms.get(&step.transform.alias) {
                texts.extend(
                    transform
                        .options
                        .iter()
                        .filter(|option| option.effects.contains(&Effect::Topic))
                        .map(|option| option.text.clone()),
                );
            }
        }
        texts
    }
}

/// `None` for a predicate on the topic, which has already decided whether its transform applies to the table.
fn predicate_text(predicate: &Predicate) -> Option<String> {
    let word = condition_word(predicate);
    match &predicate.test {
        PredicateTest::TopicNameMatches(_) => None,
        PredicateTest::HasHeaderKey(name) => Some(format!("{word}=header:{name}")),
        PredicateTest::RecordIsTombstone => Some(format!("{word}=tombstone")),
    }
}

fn condition_word(predicate: &Predicate) -> &'static str {
    if predicate.negate { "unless" } else { "if" }
}
