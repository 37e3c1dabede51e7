//! Recognizes a commit of this process that has reached a recreated topic.
//!
//! Kafka deletes a topic's offsets with it, but commits by topic name, so a commit that is under way
//! can land on the next topic of that name. It then looks like an offset that was copied from another
//! cluster. Kafka accepts no such copy while the consumer group has a member.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Commit, PartitionLog, TopicId, TopicPartition};

/// The cluster id and topic id with which the sink's tasks have last started each partition.
type Started = BTreeMap<TopicPartition, (String, TopicId)>;

#[derive(Clone, Default)]
pub(in crate::sink) struct LateCommits(Arc<Mutex<Started>>);

impl LateCommits {
    pub(in crate::sink) fn record_start(
        &self,
        cluster: &str,
        partition: &TopicPartition,
        id: TopicId,
    ) {
        self.0
            .lock()
            .insert(partition.clone(), (cluster.to_owned(), id));
    }

    /// Whether the log's commit is for an earlier topic that this process has read in this cluster.
    pub(in crate::sink) fn is_late(
        &self,
        cluster: &str,
        partition: &TopicPartition,
        log: &PartitionLog,
    ) -> bool {
        let Some(Commit::Checkpointed(mark)) = &log.commit else {
            return false;
        };
        log.has_foreign_mark()
            && self
                .0
                .lock()
                .get(partition)
                .is_some_and(|(was, id)| was == cluster && *id == mark.position.topic_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_commit_for_a_topic_that_was_read_in_this_cluster_is_late() {
        let commits = LateCommits::default();
        commits.record_start("east", &("t".to_owned(), 0), TopicId(0xb));
        for (cluster, partition, topic_id, metadata, expected) in [
            ("east", 0, 0xa, "walpost/1 b 10 3 false", true),
            ("west", 0, 0xa, "walpost/1 b 10 3 false", false),
            ("east", 1, 0xa, "walpost/1 b 10 3 false", false),
            ("east", 0, 0xb, "walpost/1 b 10 3 false", false),
            ("east", 0, 0xa, "walpost/1 c 10 3 false", false),
            ("east", 0, 0xa, "walpost/1 b 12 3 false", false),
            ("east", 0, 0xa, "", false),
        ] {
            let log = PartitionLog {
                topic_id: TopicId(topic_id),
                partitions: 2,
                first: 0,
                end: 30,
                commit: Some(Commit::parse(10, metadata)),
            };
            assert_eq!(
                commits.is_late(cluster, &("t".to_owned(), partition), &log),
                expected,
                "{cluster} {partition} {topic_id} {metadata}"
            );
        }
    }
}
