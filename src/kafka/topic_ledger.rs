//! How the keys of each topic of change events were placed, and whether it is still the same topic. No I/O.
//!
//! A key's last record is only its last within one partition. So a topic keeps the partition count and the partitioner
//! of its first records for as long as it has the same id, unless the operator confirms others. A copy in another
//! cluster keeps them too.
//!
//! The offset's member `walpost_topics` has the ledger as a JSON array of the cluster's id and an object with a
//! `StoredEntry` for each topic. It survives `offsets set`, `offsets adopt`, `offsets reset` and a move to another
//! database. Kafka does not record a topic's earlier partition count, so if the ledger is lost, keys are hashed over
//! all partitions without a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::sync::Notify;

use super::{KeyPartitioner, short_topic_id};
use crate::common::foreign::TopicDescription;

/// The id of a topic before its first lookup, and on brokers without topic ids.
const NO_ID: u32 = 0;

/// Each change of the text rewrites the offset's tables record, so more topics than this are encoded in batches.
const FEW_TOPICS: usize = 100;

/// How many deleted topics stay in the ledger although no table names them.
const MAX_DELETED: usize = 1_000;

const LACKS_ROWS: u8 = 1;
const IS_DELETED: u8 = 2;

/// A stored format: the short id, the partitions for keys, the index in [`KeyPartitioner::ALL`], and the flags.
type StoredEntry = (u32, u32, usize, u8);

/// Clones share their state.
#[derive(Debug, Clone, Default)]
pub(crate) struct TopicLedger {
    state: Arc<Mutex<LedgerState>>,
    changed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct LedgerState {
    /// The id of the cluster that has the topics; empty if it is unknown.
    cluster: String,
    /// Whether the topics are those of an offset that was reset.
    is_from_reset: bool,
    topics: BTreeMap<String, LedgerEntry>,
    partitioner: KeyPartitioner,
    /// `partitioning.confirmed`.
    confirmed: Vec<String>,
    text: Option<Arc<str>>,
    /// How many changes `text` lacks.
    unencoded: usize,
    /// Whether no offset has got `text` yet.
    is_unstored: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct LedgerEntry {
    id: u32,
    /// Keys are hashed over this many partitions.
    key_partitions: u32,
    /// How many partitions the topic had at its last lookup. It is not stored.
    partitions: u32,
    partitioner: KeyPartitioner,
    is_deleted: bool,
    rows: TopicRows,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum TopicRows {
    Kept,
    /// The topic was created again.
    Lost,
    /// Its tables are marked for that, but no offset has those marks yet.
    Marked,
}

/// A topic that has more partitions than its keys use.
#[derive(Debug, PartialEq)]
pub(crate) struct GrownTopic {
    pub(crate) name: String,
    pub(crate) key_partitions: u32,
    pub(crate) partitions: u32,
}

impl LedgerEntry {
    fn new(id: u32, partitions: u32, partitioner: KeyPartitioner) -> Self {
        Self {
            id,
            key_partitions: partitions,
            partitions,
            partitioner,
            is_deleted: false,
            rows: TopicRows::Kept,
        }
    }

    fn decode((id, key_partitions, partitioner, flags): StoredEntry) -> Option<Self> {
        let mut entry = Self::new(id, key_partitions, *KeyPartitioner::ALL.get(partitioner)?);
        entry.is_deleted = flags & IS_DELETED != 0;
        if flags & LACKS_ROWS != 0 {
            entry.rows = TopicRows::Lost;
        }
        (key_partitions > 0).then_some(entry)
    }

    fn encode(&self) -> StoredEntry {
        let mut flags = 0;
        if self.rows != TopicRows::Kept {
            flags |= LACKS_ROWS;
        }
        if self.is_deleted {
            flags |= IS_DELETED;
        }
        (
            self.id,
            self.key_partitions,
            self.partitioner as usize,
            flags,
        )
    }

    /// Follows a lookup that has found the topic. A new topic gets `partitioner`.
    fn follow(&mut self, id: u32, partitions: u32, partitioner: KeyPartitioner) {
        let has_ids = id != NO_ID && self.id != NO_ID;
        if has_ids && id != self.id {
            *self = Self::new(id, partitions, partitioner);
            self.rows = TopicRows::Lost;
        } else if (id == NO_ID && self.is_deleted) || (!has_ids && partitions < self.key_partitions)
        {
            // A lagging broker may have denied a topic that exists, and the earlier count is right in either case.
            self.key_partitions = self.key_partitions.min(partitions);
            self.partitioner = partitioner;
            self.rows = TopicRows::Lost;
        }
        if id != NO_ID {
            self.id = id;
        }
        self.partitions = partitions;
        self.is_deleted = false;
    }
}

impl LedgerState {
    fn is_confirmed(&self, topic: &str, partitions: u32) -> bool {
        self.confirmed.iter().any(|entry| {
            entry
                .rsplit_once(':')
                .is_some_and(|(name, count)| name == topic && count.parse() == Ok(partitions))
        })
    }

    fn accepts_partitioner_for(&self, key_partitions: u32) -> bool {
        let name = self.partitioner.name();
        key_partitions == 1 || self.confirmed.iter().any(|entry| entry == name)
    }
}

impl TopicLedger {
    /// Continues from the text of an offset. An invalid text counts as absent.
    pub(crate) fn decode(text: Option<Arc<str>>) -> Self {
        let (cluster, stored): (String, BTreeMap<String, StoredEntry>) = text
            .as_deref()
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default();
        let topics = stored
            .into_iter()
            .filter_map(|(name, entry)| Some((name, LedgerEntry::decode(entry)?)))
            .collect();
        let state = LedgerState {
            cluster,
            topics,
            text,
            ..LedgerState::default()
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            changed: Arc::default(),
        }
    }

    /// Continues from the text that a reset has kept.
    pub(crate) fn after_reset(text: Arc<str>) -> Self {
        let ledger = Self::decode(Some(text));
        ledger.state.lock().is_from_reset = true;
        ledger
    }

    /// Whether the topics are known to have been in another cluster than this one.
    pub(crate) fn has_left_for(&self, cluster: &str) -> bool {
        let state = self.state.lock();
        !state.cluster.is_empty() && !cluster.is_empty() && state.cluster != cluster
    }

    /// Follows a start in `cluster`, whose lookup has found the `topics`. The `copies` are those of them that have
    /// come from another cluster with their records. Call this before any other lookup.
    pub(crate) fn begin(
        &self,
        cluster: &str,
        topics: &[TopicDescription],
        copies: &BTreeSet<String>,
    ) {
        let has_moved = self.has_left_for(cluster);
        let mut state = self.state.lock();
        for topic in topics {
            let Some(mut entry) = state.topics.get(&topic.name).copied() else {
                continue;
            };
            let id = short_topic_id(topic.id);
            let partitions = topic.leaders.len() as u32;
            let exists = topic.error == Code::NoError && partitions > 0;
            let is_another =
                exists && (has_moved || (id != NO_ID && entry.id != NO_ID && id != entry.id));
            if exists && copies.contains(&topic.name) {
                entry.id = id;
                entry.key_partitions = entry.key_partitions.min(partitions);
            } else if state.is_from_reset
                && (is_another || topic.error == Code::UnknownTopicOrPartition)
            {
                // As at a first start, `snapshot.mode` alone decides whether a new topic gets the rows.
                state.topics.remove(&topic.name);
                state.unencoded += 1;
                continue;
            } else if is_another {
                entry = LedgerEntry::new(id, partitions, state.partitioner);
                entry.rows = TopicRows::Lost;
            }
            self.put(&mut state, &topic.name, entry);
        }
        if !cluster.is_empty() && state.cluster != cluster {
            cluster.clone_into(&mut state.cluster);
            state.unencoded += usize::from(!state.topics.is_empty());
        }
        self.encode(&mut state);
    }

    /// The text for the next offset; `None` without a topic.
    pub(crate) fn for_offset(&self) -> Option<Arc<str>> {
        let mut state = self.state.lock();
        state.is_unstored = false;
        state.text.clone()
    }

    pub(crate) fn is_unstored(&self) -> bool {
        self.state.lock().is_unstored
    }

    /// Resolves once there is something to store or to report. Cancel-safe.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Sets the connector's partitioner and confirmations. Call this before any lookup.
    pub(crate) fn configure(&self, partitioner: KeyPartitioner, confirmed: &[String]) {
        let mut state = self.state.lock();
        state.partitioner = partitioner;
        state.confirmed = confirmed.to_vec();
        for (name, entry) in state.topics.clone() {
            if state.accepts_partitioner_for(entry.key_partitions) {
                let accepted = LedgerEntry {
                    partitioner,
                    ..entry
                };
                self.put(&mut state, &name, accepted);
            }
        }
    }

    /// Records the result of a lookup, and returns the number of partitions for the topic's keys.
    pub(crate) fn observe(&self, topic: &str, id: u128, partitions: u32) -> u32 {
        let id = short_topic_id(id);
        let mut state = self.state.lock();
        let mut entry = match state.topics.get(topic) {
            Some(entry) => *entry,
            None => LedgerEntry::new(id, partitions, state.partitioner),
        };
        entry.follow(id, partitions, state.partitioner);
        if partitions > entry.key_partitions && state.is_confirmed(topic, partitions) {
            entry.key_partitions = partitions;
        }
        self.put(&mut state, topic, entry);
        entry.key_partitions
    }

    /// Records the results of a lookup of any topics, including their absence.
    pub(crate) fn observe_all(&self, topics: &[TopicDescription]) {
        for topic in topics {
            if topic.error == Code::NoError && !topic.leaders.is_empty() {
                self.observe(&topic.name, topic.id, topic.leaders.len() as u32);
            } else if topic.error == Code::UnknownTopicOrPartition {
                self.update(&topic.name, |entry| entry.is_deleted = true);
            }
        }
        self.encode(&mut self.state.lock());
    }

    /// Records that the records of a known topic were placed by `partitioner`, unless its change is accepted.
    pub(crate) fn set_earlier_partitioner(&self, topic: &str, partitioner: KeyPartitioner) {
        let is_accepted = self
            .key_partitions(topic)
            .is_none_or(|count| self.state.lock().accepts_partitioner_for(count));
        if !is_accepted {
            self.update(topic, |entry| entry.partitioner = partitioner);
        }
    }

    pub(crate) fn key_partitions(&self, topic: &str) -> Option<u32> {
        Some(self.state.lock().topics.get(topic)?.key_partitions)
    }

    /// The partitioner of the topic's records, unless it is the connector's.
    pub(crate) fn other_partitioner(&self, topic: &str) -> Option<KeyPartitioner> {
        let state = self.state.lock();
        let entry = state.topics.get(topic)?;
        (!entry.is_deleted && entry.partitioner != state.partitioner).then_some(entry.partitioner)
    }

    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.names_where(|_| true)
    }

    pub(crate) fn grown_topics(&self) -> Vec<GrownTopic> {
        let state = self.state.lock();
        state
            .topics
            .iter()
            .filter(|(_, entry)| !entry.is_deleted && entry.partitions > entry.key_partitions)
            .map(|(name, entry)| GrownTopic {
                name: name.clone(),
                key_partitions: entry.key_partitions,
                partitions: entry.partitions,
            })
            .collect()
    }

    /// The topics that were created again, and whose tables are not marked yet.
    pub(crate) fn recreated_topics(&self) -> BTreeSet<String> {
        self.names_where(|entry| entry.rows == TopicRows::Lost)
    }

    /// The tables of a recreated topic are marked. Offsets keep its loss until [`Self::on_marks_stored`].
    pub(crate) fn on_marked(&self, topic: &str) {
        self.update(topic, |entry| entry.rows = TopicRows::Marked);
    }

    pub(crate) fn on_marks_stored(&self) {
        for topic in self.names_where(|entry| entry.rows == TopicRows::Marked) {
            self.update(&topic, |entry| {
                if entry.rows == TopicRows::Marked {
                    entry.rows = TopicRows::Kept;
                }
            });
        }
        self.encode(&mut self.state.lock());
    }

    /// Forgets the deleted topics that are not among the `wanted` ones, once they are many.
    pub(crate) fn forget_deleted(&self, wanted: &BTreeSet<String>) {
        let mut deleted = self.names_where(|entry| entry.is_deleted);
        deleted.retain(|name| !wanted.contains(name));
        if deleted.len() > MAX_DELETED {
            let mut state = self.state.lock();
            state.topics.retain(|name, _| !deleted.contains(name));
            state.unencoded += deleted.len();
        }
    }

    fn names_where(&self, is_wanted: impl Fn(&LedgerEntry) -> bool) -> BTreeSet<String> {
        let state = self.state.lock();
        state
            .topics
            .iter()
            .filter(|(_, entry)| is_wanted(entry))
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn update(&self, topic: &str, change: impl FnOnce(&mut LedgerEntry)) {
        let mut state = self.state.lock();
        if let Some(mut entry) = state.topics.get(topic).copied() {
            change(&mut entry);
            self.put(&mut state, topic, entry);
        }
    }

    fn put(&self, state: &mut LedgerState, topic: &str, entry: LedgerEntry) {
        let earlier = state.topics.get(topic).copied();
        if earlier == Some(entry) {
            return;
        }
        state.topics.insert(topic.to_owned(), entry);
        if earlier.is_none_or(|earlier| earlier.encode() != entry.encode()) {
            state.unencoded += 1;
        }
        let count = state.topics.len();
        if count <= FEW_TOPICS || state.unencoded > count / 10 {
            self.encode(state);
        }
        if entry.rows == TopicRows::Lost || entry.partitions > entry.key_partitions {
            self.changed.notify_one();
        }
    }

    fn encode(&self, state: &mut LedgerState) {
        if std::mem::take(&mut state.unencoded) == 0 {
            return;
        }
        let stored: BTreeMap<&String, StoredEntry> = state
            .topics
            .iter()
            .map(|(name, entry)| (name, entry.encode()))
            .collect();
        let text = serde_json::to_string(&(&state.cluster, stored)).ok();
        state.text = text.map(Arc::from);
        state.is_unstored = true;
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::recorded;

    fn restarted(ledger: &TopicLedger) -> TopicLedger {
        TopicLedger::decode(ledger.for_offset())
    }

    fn delete(ledger: &TopicLedger) {
        ledger.observe_all(&[TopicDescription {
            name: "t".to_owned(),
            error: Code::UnknownTopicOrPartition,
            id: 0,
            leaders: Vec::new(),
            is_read_denied: false,
        }]);
    }

    #[test]
    fn a_topic_keeps_its_count_until_it_is_another_topic() {
        // The first id, whether the topic is seen to be absent, its next id and count, and the results.
        for (first_id, is_absent, id, partitions, expected, is_recreated) in [
            (7, false, 7, 5, 3, false),
            (7, true, 7, 5, 3, false),
            (7, false, 8, 5, 5, true),
            (7, false, 8, 3, 3, true),
            (7, false, 0, 5, 3, false),
            (0, false, 7, 5, 3, false),
            (0, false, 0, 5, 3, false),
            (0, false, 0, 2, 2, true),
            (0, true, 0, 5, 3, true),
            (0, true, 7, 3, 3, false),
        ] {
            let ledger = TopicLedger::default();
            assert_eq!(ledger.observe("t", first_id, 3), 3);
            if is_absent {
                delete(&ledger);
            }
            let ledger = restarted(&ledger);
            let case = format!("{first_id} {is_absent} {id} {partitions}");
            assert_eq!(ledger.observe("t", id, partitions), expected, "{case}");
            assert_eq!(
                ledger.recreated_topics().contains("t"),
                is_recreated,
                "{case}"
            );
            assert_eq!(
                ledger.grown_topics().is_empty(),
                partitions == expected,
                "{case}"
            );
        }
    }

    #[test]
    fn the_text_has_its_released_value() {
        let ledger = TopicLedger::default();
        ledger.configure(KeyPartitioner::Fnv1a, &[]);
        ledger.begin("a", &[], &BTreeSet::new());
        ledger.observe("t", 7, 3);
        ledger.observe("t", 8, 4);
        delete(&ledger);
        assert_eq!(
            ledger.for_offset().as_deref(),
            Some(r#"["a",{"t":[8,4,2,3]}]"#)
        );
    }

    #[test]
    fn a_confirmation_covers_only_its_topic_and_count() {
        let ledger = TopicLedger::default();
        ledger.configure(KeyPartitioner::Murmur2, &["t:5".to_owned()]);
        for (topic, partitions, expected) in [
            ("t", 3, 3),
            ("u", 3, 3),
            ("t", 4, 3),
            ("t", 5, 5),
            ("u", 5, 3),
            ("t", 6, 5),
        ] {
            assert_eq!(ledger.observe(topic, 7, partitions), expected);
        }
    }

    #[test]
    fn another_partitioner_needs_a_new_topic_or_its_confirmation() {
        for (partitions, confirmed, next_id, is_accepted) in [
            (3, "consistent_random", 7, false),
            (3, "t:3", 7, false),
            (3, "fnv1a_random", 7, true),
            (3, "", 8, true),
            (1, "", 7, true),
        ] {
            let ledger = TopicLedger::default();
            ledger.observe("t", 7, partitions);
            let ledger = restarted(&ledger);
            ledger.configure(KeyPartitioner::Fnv1a, &[confirmed.to_owned()]);
            ledger.observe("t", next_id, partitions);
            assert_eq!(ledger.other_partitioner("t").is_none(), is_accepted);
        }
    }

    #[test]
    fn a_loss_is_stored_until_its_marks_are() {
        let ledger = TopicLedger::default();
        ledger.observe("t", 7, 3);
        ledger.observe("t", 8, 3);
        ledger.on_marked("t");
        assert!(ledger.recreated_topics().is_empty());
        assert!(restarted(&ledger).recreated_topics().contains("t"));
        ledger.on_marks_stored();
        assert!(restarted(&ledger).recreated_topics().is_empty());
    }

    #[test]
    fn a_count_outlasts_a_reset_and_a_copy_but_not_its_topic() {
        // Whether the offset was reset, the next cluster and id, whether it is a copy, and the results.
        for (is_reset, cluster, id, is_copy, expected, lacks_rows) in [
            (false, "a", 7, false, 3, false),
            (false, "a", 8, false, 5, true),
            (false, "b", 8, true, 3, false),
            (false, "b", 8, false, 5, true),
            (false, "b", 0, false, 5, true),
            (true, "a", 7, false, 3, false),
            (true, "a", 8, false, 5, false),
            (true, "b", 8, true, 3, false),
            (true, "b", 8, false, 5, false),
        ] {
            let first = TopicLedger::default();
            first.begin("a", &[], &BTreeSet::new());
            first.observe("t", 7, 3);
            let ledger = if is_reset {
                TopicLedger::after_reset(first.for_offset().unwrap())
            } else {
                restarted(&first)
            };
            assert_eq!(ledger.has_left_for(cluster), cluster == "b");
            let topic = TopicDescription {
                name: "t".to_owned(),
                error: Code::NoError,
                id,
                leaders: vec![0; 5],
                is_read_denied: false,
            };
            let copies = BTreeSet::from_iter(is_copy.then(|| "t".to_owned()));
            ledger.begin(cluster, &[topic], &copies);

            let ledger = restarted(&ledger);
            let case = format!("{is_reset} {cluster} {id} {is_copy}");
            assert!(!ledger.has_left_for(cluster), "{case}");
            assert_eq!(ledger.observe("t", id, 5), expected, "{case}");
            assert_eq!(
                ledger.recreated_topics().contains("t"),
                lacks_rows,
                "{case}"
            );
        }
    }

    #[test]
    fn the_ledger_of_every_release_is_read_whole() {
        // A recreated topic, a deleted one, and one with three partitions, all under CRC-32.
        let facts = [",2,1,1]", ",1,1,2]", ",3,1,0]"];
        recorded::assert_read_whole("walpost_topics", &facts, |text| {
            let ledger = TopicLedger::decode(Some(text.into()));
            let mut state = ledger.state.lock();
            state.unencoded = 1;
            ledger.encode(&mut state);
            state.text.as_deref().unwrap().to_owned()
        });
    }
}
