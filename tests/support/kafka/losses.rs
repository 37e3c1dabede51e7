//! Ways in which a cluster loses what it had.

use rdkafka::admin::{AdminOptions, NewTopic, TopicReplication};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::{Kafka, block_on, settings, wait};

impl Kafka {
    /// Deletes the records of a partition before `offset`, as retention does; -1 deletes all.
    pub(crate) fn delete_records(&self, topic: &str, partition: i32, offset: i64) {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, partition, Offset::from_raw(offset))
            .unwrap();
        let deleted = block_on(self.admin().delete_records(&list, &AdminOptions::new())).unwrap();
        deleted.elements()[0].error().unwrap();
    }

    /// Deletes a consumer group once it is empty, as `offsets.retention.minutes` does.
    pub(crate) fn delete_group(&self, group: &str) {
        wait::until("the consumer group is deleted", wait::SOON, || {
            let deleted = block_on(self.admin().delete_groups(&[group], &AdminOptions::new()));
            matches!(
                deleted.as_deref(),
                Ok([Ok(_) | Err((_, Code::GroupIdNotFound))])
            )
        });
    }

    /// Creates `topic` with one replica unless it exists, also if the brokers are fenced at first.
    pub(crate) fn ensure_topic(&self, topic: &str, partitions: i32) {
        let wanted = [NewTopic::new(topic, partitions, TopicReplication::Fixed(1))];
        wait::until("all brokers have the topic", wait::SOON, || {
            let created = block_on(self.admin().create_topics(&wanted, &AdminOptions::new()));
            matches!(
                created.as_deref(),
                Ok([Ok(_) | Err((_, Code::TopicAlreadyExists))])
            ) && self.brokers_with_topic(topic) == self.nodes.len()
        });
    }

    /// Replaces a single node by an empty cluster with another id, at the same address.
    pub(crate) fn wipe(&self) {
        self.kill_node(0);
        std::fs::remove_dir_all(self.nodes[0].folder.join("data")).unwrap();
        settings::format_storage(&self.nodes[0], "YW5vdGhlci10ZXN0LWNsdQ");
        self.start_node(0);
    }
}
