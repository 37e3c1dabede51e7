//! Ways in which a cluster loses what it had.

use rdkafka::admin::AdminOptions;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::{Kafka, block_on, java, wait};

impl Kafka {
    /// Deletes the records of a partition before `offset`, as retention does.
    pub(crate) fn delete_records(&self, topic: &str, partition: i32, offset: i64) {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, partition, Offset::Offset(offset))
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

    /// Replaces a single node by an empty cluster with another id, at the same address.
    pub(crate) fn wipe(&self) {
        self.kill_node(0);
        let file = self.nodes[0].folder.join("server.properties");
        let text = std::fs::read_to_string(&file).unwrap();
        let data = text
            .lines()
            .find_map(|line| line.trim().strip_prefix("log.dirs="));
        std::fs::remove_dir_all(data.unwrap()).unwrap();
        let format = [
            "kafka.tools.StorageTool",
            "format",
            "-t",
            "YW5vdGhlci10ZXN0LWNsdQ",
            "-c",
        ];
        let output = java().args(format).arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        self.start_node(0);
    }
}
